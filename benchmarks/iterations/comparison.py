"""Measure how long each iteration of a node's event loop keeps requests waiting during each job.

Compiled LMDB nodes with flushed records serve 500 gets and puts a second while the jobs run. The
first table has the CPU time of the iterations of all nodes, which hardly depends on other
processes, and the longest waits within an iteration for the interpreter lock, the disk and a core.

The second table divides the iterations by the kind of work that took most of their CPU time: a
background task, the handler of a message, a new topology, received runs of records, or a garbage
collection. "timers" is the remaining work of an iteration in which a timer fired, and "requests"
that of any other iteration. Times are in milliseconds, and are medians of the rounds.
"""

import subprocess
import sys
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Annotated, Any, Final, NamedTuple

import typer
from rich.console import Console

from benchmarks.everyday.session import Session
from benchmarks.harness.c_programs import FLAGS
from benchmarks.harness.options import Build, Check, Records, Results, Rounds
from benchmarks.harness.results import RESULTS, append, show
from benchmarks.latency.jobs import NODES_MAX, TABLE, Jobs, select_jobs
from benchmarks.latency.tail_latency import client_program
from scripts import compiled

BY_JOB: Final = "Iterations of the event loop, by job"
BY_KIND: Final = "Iterations of the event loop, by kind of work"
JOBS: Final = (
    "expiry", "backup", "export", "catch_up", "refill", "join", "leave", "drop", "index",
    "conversion",
)  # fmt: skip
REQUESTS: Final = "requests"
# The limits of ``--check`` for the CPU time of an iteration.
P99_LIMIT_MS: Final = 2.0
MAX_LIMIT_MS: Final = 5.0
SHOWN_MIN_MS: Final = 1.5  # A kind of work is listed if one of its iterations takes this long.
HERE: Final = Path(__file__).parent


class Plan(NamedTuple):
    """The directory with the build's package, and the parameters."""

    build: Path
    jobs: tuple[str, ...] = JOBS
    rounds: int = 5
    records: int = 250_000
    nodes: int = 3
    rate: int = 500
    rest_seconds: float = 3.0
    profiled: tuple[str, ...] = ()


class Iteration(NamedTuple):
    """One line of a node's log. ``began`` is a ``time.monotonic``."""

    began: float
    cpu_ms: float
    lock_ms: float
    disk_ms: float
    core_ms: float
    kind: str


def parse_iteration(line: str) -> Iteration:
    fields = line.rstrip("\n").split("\t")
    began_us, cpu_us, lock_us, disk_us, core_us = map(int, fields[:5])
    kinds = Counter({REQUESTS: cpu_us})
    for kind, own_us in zip(fields[5::2], map(int, fields[6::2]), strict=True):
        kinds[REQUESTS] -= own_us
        kinds[kind or REQUESTS] += own_us
    times_ms = [us / 1000 for us in (cpu_us, lock_us, disk_us, core_us)]
    return Iteration(began_us / 1e6, *times_ms, kinds.most_common(1)[0][0])


def _read_logs(folder: Path) -> Iterator[Iteration]:
    for log in folder.glob("*.tsv"):
        with log.open() as lines:
            yield from (parse_iteration(line) for line in lines if line.endswith("\n"))


def figures_of(iterations: Sequence[Iteration]) -> dict[str, float]:
    cpu_ms = sorted(iteration.cpu_ms for iteration in iterations)
    return {
        "iterations": len(cpu_ms),
        "cpu_total": sum(cpu_ms),
        "cpu_p99": cpu_ms[len(cpu_ms) * 99 // 100],
        "cpu_max": cpu_ms[-1],
        "lock_max": max(iteration.lock_ms for iteration in iterations),
        "disk_max": max(iteration.disk_ms for iteration in iterations),
        "core_max": max(iteration.core_ms for iteration in iterations),
    }


def _probe_command(logs: Path, build_folder: Path, profiled: Sequence[str]) -> list[str]:
    library = build_folder / "loop_clock.so"
    source = HERE / "loop_clock.c"
    subprocess.run(["gcc", *FLAGS, "-shared", "-fPIC", "-o", library, source, "-ldl"], check=True)
    probe = [sys.executable, str(HERE / "probe.py"), str(logs), ",".join(profiled)]
    return ["env", f"LD_PRELOAD={library}", *probe]


def measure(plan: Plan, console: Console) -> list[dict[str, Any]]:
    """Return one row for each job, and one for each kind of work in each job."""
    names = ("rest", *plan.jobs)
    periods = []
    with (
        TemporaryDirectory(prefix="kvorum-bench-") as folder,
        # The logs are in memory, so that writing them never waits for the disk.
        TemporaryDirectory(prefix="kvorum-bench-", dir="/dev/shm") as logs,
    ):
        command = _probe_command(Path(logs), Path(folder), plan.profiled)
        with closing(Session(Path(folder), plan.records, plan.build, command)) as session:
            jobs = Jobs(session, plan.rest_seconds, plan.nodes)
            for number in range(1, plan.rounds + 1):
                console.log(f"round {number} of {plan.rounds}")
                jobs.prepare(names)
                with client_program("steady", TABLE, session.addresses, plan.rate, plan.records):
                    periods += jobs.run(names).items()
        iterations = list(_read_logs(Path(logs)))
    # The figures of each round, by job and kind of work. The empty kind stands for all of them.
    samples: dict[tuple[str, str], list[dict[str, float]]] = defaultdict(list)
    for job, (began, ended) in periods:
        by_kind = defaultdict(list)
        for iteration in iterations:
            if began <= iteration.began < ended:
                by_kind[""].append(iteration)
                by_kind[iteration.kind].append(iteration)
        for kind, own in by_kind.items():
            samples[job, kind].append(figures_of(own))
    rows = [
        {"figure": BY_KIND if kind else BY_JOB, "job": job, "kind": kind}
        | {column: median(figures[column] for figures in rounds) for column in rounds[0]}
        for (job, kind), rounds in samples.items()
    ]
    return sorted(rows, key=lambda row: (names.index(row["job"]), -row["cpu_max"]))


def run(plan: Plan, console: Console, results: Path) -> list[dict[str, Any]]:
    """Run the benchmark, print and save the results, and return the rows of the jobs."""
    rows = measure(plan, console)
    jobs = [{name: row[name] for name in row if name != "kind"} for row in rows if not row["kind"]]
    show(BY_JOB, jobs, console)
    if kinds := [row for row in rows if row["kind"] and row["cpu_max"] >= SHOWN_MIN_MS]:
        show(BY_KIND, kinds, console)
    size = {"records": plan.records, "nodes": plan.nodes}
    append("iterations", [row | size for row in rows], results)
    return jobs


def command(
    build: Build = None,
    rounds: Rounds = 5,
    records: Records = 250_000,
    nodes: Annotated[int, typer.Option(min=3, max=NODES_MAX, help="Number of nodes.")] = 3,
    only: Annotated[
        list[str] | None,
        typer.Option(help="Add the jobs with this text, such as refill or backup. Repeatable."),
    ] = None,
    profile: Annotated[
        list[str] | None,
        typer.Option(help="Count each function of this uncompiled module as a kind. Repeatable."),
    ] = None,
    check: Check = False,
    results: Results = RESULTS,
) -> None:
    """Measure the CPU time and the waits of each event loop iteration during each job."""
    jobs = select_jobs(JOBS, only)
    source = build.parent if build else compiled.folder()
    plan = Plan(source, jobs, rounds, records, nodes, profiled=tuple(profile or ()))
    rows = run(plan, Console(), results)
    is_met = all(row["cpu_p99"] <= P99_LIMIT_MS and row["cpu_max"] <= MAX_LIMIT_MS for row in rows)
    if check and not is_met:
        raise typer.Exit(1)
