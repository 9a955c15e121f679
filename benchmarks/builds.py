"""Compare the CPU time and memory of the compiled build and the pure Python build.

Both builds run at the same time and are measured alternately, so other load on the machine affects
both. Both also simulate the same seeds, which must produce identical traces.
"""

import json
import os
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Annotated, Any, Final, NamedTuple

import psutil
import typer
from rich.console import Console

from benchmarks.harness.clusters import kvorum_cluster
from benchmarks.harness.load import Load, Step
from benchmarks.harness.options import Keys, Results, Rounds, Seconds
from benchmarks.harness.results import RESULTS, append, show
from benchmarks.requests.macro import DURABILITIES, LOADS, settle
from scripts import compiled

ENGINE: Final = "memory"
CONNECTIONS: Final = 256
FIGURE: Final = "The compiled build compared with pure Python"
SEEDS_PROGRAM: Final = """
import json, sys, time
from kvorum.simulator.run import run_seed
first, count = map(int, sys.argv[1:])
run_seed(first)  # warm-up, which triggers the lazy imports
began = time.process_time()
digests = [run_seed(seed).digest for seed in range(first, first + count)]
print(json.dumps([time.process_time() - began, digests]))
"""


class Plan(NamedTuple):
    """The parameters of the benchmark."""

    rounds: int = 5
    seconds: float = 2.0
    warm_seconds: float = 0.5
    keys: int = 20_000
    value_bytes: int = 256
    seeds: int = 10  # in each round
    first_seed: int = 1


class TracesDiffer(RuntimeError):
    """The two builds produced different traces for the same seed."""


def measure(plan: Plan, console: Console) -> list[dict[str, Any]]:
    """Return a result row for each load, one for memory use, and one for the simulator."""
    builds = {"pure": compiled.SOURCE, "compiled": compiled.folder()}
    return [*_measure_nodes(plan, builds, console), _measure_simulator(plan, builds, console)]


def _measure_nodes(plan: Plan, builds: dict[str, Path], console: Console) -> list[dict[str, Any]]:
    cores = sorted(os.sched_getaffinity(0))
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kvorum-bench-")))
        targets = {}
        for build, source in builds.items():
            build_folder = folder / build
            build_folder.mkdir()
            cluster = stack.enter_context(
                kvorum_cluster(ENGINE, cores[0], build_folder, source=source)
            )
            load = stack.enter_context(
                Load(cluster, cores[-1], plan.keys, plan.value_bytes, DURABILITIES[ENGINE])
            )
            load.fill()
            settle(cluster.pids)
            targets[build] = cluster, load

        def cost(build: str, put_percent: int) -> float:
            cluster, load = targets[build]
            step = Step(CONNECTIONS, 1, put_percent, plan.warm_seconds, plan.seconds)
            sample = load.run(step)
            settle(cluster.pids)
            return float(sample["server_cpu_us_per_op"])

        def memory(build: str) -> float:
            pids = targets[build][0].pids
            return sum(psutil.Process(pid).memory_info().rss for pid in pids) / len(pids) / 2**20

        rows = [
            _alternate(
                plan,
                console,
                f"µs per operation, {CONNECTIONS}x1 {name}",
                lambda build, percent=percent: cost(build, percent),
            )
            for name, percent in LOADS.items()
        ]
        return [*rows, _alternate(plan, console, "MiB of memory per node", memory)]


def _measure_simulator(plan: Plan, builds: dict[str, Path], console: Console) -> dict[str, Any]:
    digests: dict[str, list[str]] = {}

    def cost(build: str) -> float:
        command = [sys.executable, "-c", SEEDS_PROGRAM, str(plan.first_seed), str(plan.seeds)]
        environment = os.environ | {"PYTHONPATH": str(builds[build])}
        output = subprocess.run(command, env=environment, stdout=subprocess.PIPE, check=True).stdout
        cpu_seconds, digests[build] = json.loads(output)
        return float(cpu_seconds) * 1000 / plan.seeds

    row = _alternate(plan, console, "ms per simulated seed", cost)
    if digests["pure"] != digests["compiled"]:
        raise TracesDiffer(f"the builds' traces differ for a seed from {plan.first_seed} on")
    return row


def _alternate(
    plan: Plan, console: Console, label: str, cost: Callable[[str], float]
) -> dict[str, Any]:
    """Measure both builds in each round. Return the medians and the median per-round ratio."""
    pure: list[float] = []
    compiled: list[float] = []
    for number in range(1, plan.rounds + 1):
        console.log(f"round {number} of {plan.rounds}: {label}")
        order = [(pure, "pure"), (compiled, "compiled")]
        for samples, build in order if number % 2 else order[::-1]:
            samples.append(cost(build))
    ratios = [after / before for before, after in zip(pure, compiled, strict=True)]
    return {
        "figure": FIGURE,
        "measured": label,
        "rounds": plan.rounds,
        "pure": statistics.median(pure),
        "compiled": statistics.median(compiled),
        "ratio": statistics.median(ratios),
        "lowest": min(ratios),
        "highest": max(ratios),
    }


def run(plan: Plan, console: Console, results: Path) -> list[dict[str, Any]]:
    """Run the benchmark, print and save the results, and return them."""
    rows = measure(plan, console)
    show(FIGURE, rows, console)
    append("builds", rows, results)
    return rows


def command(
    seconds: Seconds = 2.0,
    rounds: Rounds = 5,
    keys: Keys = 20_000,
    value_bytes: Annotated[int, typer.Option(help="Size of each value.")] = 256,
    seeds: Annotated[int, typer.Option(help="Seeds to simulate in each round.")] = 10,
    results: Results = RESULTS,
) -> None:
    """Compare the compiled build with pure Python, on real nodes and in the simulator."""
    plan = Plan(rounds, seconds, keys=keys, value_bytes=value_bytes, seeds=seeds)
    run(plan, Console(), results)
