"""Profiles puts on both sides, and in control experiments that each change one factor."""

import tempfile
from collections import Counter
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final, NamedTuple

from rich.console import Console

from benchmarks.harness.atomic_table import first_owners
from benchmarks.harness.clusters import NODES, Cluster
from benchmarks.harness.load import TABLE_DURABILITY, Load, Step
from benchmarks.harness.results import append, show
from benchmarks.requests.dynamodb_client import Servers
from benchmarks.requests.macro import settle
from benchmarks.requests.many_nodes.profile import EVENTS, PARTS, read_recording, recording
from benchmarks.requests.many_nodes.sides import (
    CONNECTIONS,
    DEPTH,
    KEYS,
    VALUE_BYTES,
    WARM_SECONDS,
    Plan,
    Side,
    ports_of,
    run_together,
)
from kvorum.local.child_processes import LocalCluster

FIGURE: Final = "Microseconds and events for each put"
TOTAL: Final = "CPU clock"
# With one request on each, a small cluster sends about as many messages for a put as 24 nodes do.
FEW_CONNECTIONS: Final = 4 * NODES
NO_PORT: Final = 255  # The load generator never uses a key with this index of a port.


class Case(NamedTuple):
    """A load of puts, and the nodes that serve it."""

    clusters: list[LocalCluster]
    generators: list[Load]
    connections: int = CONNECTIONS
    depth: int = DEPTH

    def run(self, seconds: int) -> int:
        return run_together(self.generators, Step(self.connections, self.depth, 100, 0, seconds))


def _for_three_nodes_each(stack: ExitStack, side: Side, tables: list[bytes]) -> list[Load]:
    """Return generators for the large cluster that each use three nodes, as on the other side."""
    (cluster,) = side.clusters
    keys, everything = KEYS * len(cluster.processes), ports_of(side.clusters)
    owners = {table: first_owners(cluster.topology, table, keys) for table in set(tables)}
    generators = []
    for first, table in enumerate(tables):
        chosen = range(first, len(everything.ports), len(tables))  # One node in each zone.
        ports = Cluster([everything.ports[i] for i in chosen], [everything.pids[i] for i in chosen])
        indexes = bytes(chosen.index(one) if one in chosen else NO_PORT for one in owners[table])
        load = Load(ports, None, keys, VALUE_BYTES, TABLE_DURABILITY, table, indexes)
        generators.append(stack.enter_context(load))
    return generators


def _cases(stack: ExitStack, plan: Plan, folder: Path) -> dict[str, Case]:
    one, many = (Side(stack, plan, count, folder) for count in (1, plan.groups))
    small = Case(many.clusters, many.generators["lww"])
    alone = Case(small.clusters[:1], small.generators[:1])
    one_table = one.tables[:1] * plan.groups
    return {
        "one cluster": Case(one.clusters, one.generators["lww"]),
        "3 nodes a client": Case(one.clusters, _for_three_nodes_each(stack, one, one.tables)),
        "and one table": Case(one.clusters, _for_three_nodes_each(stack, one, one_table)),
        "small clusters": small,
        "few in flight": small._replace(connections=FEW_CONNECTIONS, depth=1),
        "one alone": alone,
        "alone, few": alone._replace(connections=FEW_CONNECTIONS, depth=1),
    }


def _profile(case: Case, seconds: int, folder: Path) -> tuple[int, float]:
    """Record one run, and return its number of puts and the nodes' CPU time in microseconds."""
    nodes = ports_of(case.clusters)
    settle(nodes.pids)
    with recording(nodes.pids, folder):
        before = Servers(nodes).cpu_us()
        puts = case.run(seconds)
        return puts, Servers(nodes).cpu_us() - before


def run(plan: Plan, console: Console, results: Path) -> list[dict[str, Any]]:
    """Run all cases in turn, print and save their means over all rounds, and return those."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kvorum-bench-")))
        cases = _cases(stack, plan, folder)
        puts: Counter[str] = Counter()
        sums: dict[str, Counter[str]] = {name: Counter() for name in cases}
        for case in cases.values():
            case.run(WARM_SECONDS)
        for number in range(plan.rounds):
            for name, case in cases.items():
                console.log(f"{name}: round {number + 1} of {plan.rounds}")
                files = folder / f"{name} {number}"
                count, cpu_us = _profile(case, plan.seconds, files)
                times, events = read_recording(files)
                puts[name] += count
                sums[name] += times + events + Counter({TOTAL: round(cpu_us)})
    rows = [
        {"figure": FIGURE, "nodes": NODES * plan.groups, "part": part}
        | {name: sums[name][part] / puts[name] for name in cases}
        for part in (TOTAL, *PARTS, *EVENTS)
    ]
    show(FIGURE, rows, console)
    append("many_nodes_explained", rows, results)
    return rows
