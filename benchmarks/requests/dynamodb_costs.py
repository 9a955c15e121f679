"""Measure the CPU time that three default nodes spend on the requests of DynamoDB applications.

Each workload runs in turn on the nodes and on dynalite, which keeps one copy in memory.
"""

import re
import tempfile
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any, Final, NamedTuple

from rich.console import Console

from benchmarks.harness.clusters import kvorum_cluster
from benchmarks.harness.cpu_time import settle
from benchmarks.harness.other_stores import NotInstalled, wait_until
from benchmarks.harness.results import append, show
from benchmarks.requests import dynamodb_scenarios as scenarios
from benchmarks.requests.dynamodb_client import Sample, Servers
from benchmarks.requests.dynamodb_throughput import EMULATOR, create_table, emulator
from benchmarks.requests.dynamodb_workloads import STREAM, Workload, create, prepare, workloads
from kvorum.server.disk.engine_registry import default_engine
from scripts import compiled

FIGURE: Final = "The costs of DynamoDB applications on three durable nodes"
Row = dict[str, Any]


class Plan(NamedTuple):
    """The parameters of the benchmark."""

    rounds: int = 5
    only: str = ""  # A regular expression that selects rows by name.
    scale: float = 1.0  # Multiplies the numbers of requests, jobs and imported items.
    partitions: int = 1024
    is_compiled: bool = False

    def selects(self, name: str) -> bool:
        return re.search(self.only, name) is not None

    def scaled(self, amount: int) -> int:
        return max(1, round(amount * self.scale))


def run(plan: Plan, console: Console, results: Path) -> list[Row]:
    """Run the benchmark, print and save the results, and return them."""
    source = compiled.folder() if plan.is_compiled else compiled.SOURCE
    with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as name:
        rows = _on_default_nodes(plan, Path(name), source, console)
    if plan.selects("Latency of a transaction"):
        with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as name:
            rows += map(_ratio_row, scenarios.transaction_syncs(Path(name), source, plan.rounds))
    if rows:
        show(FIGURE, rows, console)
        append("dynamodb", rows, results)
    return rows


def _on_default_nodes(plan: Plan, folder: Path, source: Path, console: Console) -> list[Row]:
    with ExitStack() as stack:
        options = ["--partitions", str(plan.partitions)]
        cluster = kvorum_cluster(
            default_engine(), None, folder, 3, "--dynamodb", source, init_options=options
        )
        targets = [nodes := Servers(stack.enter_context(cluster))]
        try:
            targets.append(Servers(stack.enter_context(emulator(folder))))
        except NotInstalled as error:
            console.print(f"not measured: {EMULATOR}: {error}")
        for servers in targets:
            wait_until(partial(create_table, servers.cluster.http_ports[0]), "the table")
        # Enabling a stream elects the leader of every partition.
        create(nodes, "warm-up", [], StreamSpecification=STREAM)
        selected = [workload for workload in workloads() if plan.selects(workload.name)]
        for table in dict.fromkeys(workload.table for workload in selected):
            for servers in targets[:1] if table == "streamed" else targets:
                prepare(servers, table)
        rows = []
        for workload in selected:
            console.log(workload.name)
            rows.append(_compare(plan, workload, targets if workload.is_emulated else [nodes]))
        for name, scenario in {
            "GetRecords": partial(scenarios.stream_polls, nodes, plan.scaled(2000), plan.rounds),
            "Adding an index": partial(scenarios.added_index, nodes, plan.scaled(10_000), folder),
            "Queue poll": partial(scenarios.queue_poll, nodes, plan.scaled(50_000), plan.rounds),
        }.items():
            if plan.selects(name):
                console.log(name)
                rows += map(_ratio_row, scenario())
        return rows


def _compare(plan: Plan, workload: Workload, targets: list[Servers]) -> Row:
    """Return the nodes' median cost, and its median ratio to the emulator's in the same round."""
    settle(targets[0].cluster.pids)
    rounds: list[list[Sample]] = []
    for _ in range(plan.rounds):
        requests = [workload.build(workload.table) for _ in range(plan.scaled(workload.requests))]
        rounds.append([servers.measure(requests, workload.connections) for servers in targets])
    ratios = [own.cpu_us / other.cpu_us for own, *others in rounds for other in others]
    return {
        "figure": FIGURE,
        "workload": workload.name,
        "cost": median(samples[0].cpu_us for samples in rounds),
        "unit": "CPU µs",
        "ratio": median(ratios) if ratios else "not measured",
        "relative_to": EMULATOR,
        "failed": sum(samples[0].failed for samples in rounds),
    }


def _ratio_row(ratio: scenarios.Ratio) -> Row:
    return {
        "figure": FIGURE,
        "workload": ratio.name,
        "cost": ratio.value,
        "unit": ratio.unit,
        "ratio": ratio.value / ratio.baseline,
        "relative_to": ratio.baseline_name,
        "failed": 0,  # A scenario ends with an error if one of its measured requests fails.
    }
