"""Compare the nodes' CPU time per request in an atomic table and in the ``default`` table.

Three LMDB nodes on one core hold both tables, and the load alternates between the tables. Puts into
``default`` use durability ``quorum``, because puts into atomic tables always do. Each request goes
to the first owner of its key, as it would from a real client.
"""

import os
import statistics
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final, NamedTuple

from rich.console import Console

from benchmarks.harness.clusters import Cluster, kvorum_cluster
from benchmarks.harness.load import TABLE_DURABILITY, Load, Step
from benchmarks.harness.options import IsCompiled, Keys, Results, Rounds, Seconds
from benchmarks.harness.results import RESULTS, append, show
from benchmarks.requests.macro import VALUE_BYTES, settle
from kvorum.client.sync_client import Client
from kvorum.model.cluster.topology import Topology
from kvorum.model.key_hashing import locate, partition_of, partition_shift
from kvorum.model.quorum import Durability
from kvorum.model.tables import DEFAULT_TABLE_ID
from scripts import compiled

FIGURE: Final = "Node CPU time per request: atomic table and default table"
LEADING_KEYS: Final = 15_000  # enough to put some keys into each of 1,024 partitions
LOADS: Final = {"put": 100, "get": 0}


class Plan(NamedTuple):
    """The parameters of the benchmark."""

    rounds: int = 9
    seconds: float = 2.0
    keys: int = 10_000
    connections: int = 64
    warm_seconds: float = 0.3
    is_compiled: bool = False


def run(plan: Plan, console: Console, results: Path) -> list[dict[str, Any]]:
    """Run the benchmark, print and save the results, and return them."""
    cores = sorted(os.sched_getaffinity(0))
    costs: dict[str, list[tuple[float, float]]] = {load: [] for load in LOADS}
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kvorum-bench-")))
        source = compiled.folder() if plan.is_compiled else None
        cluster = stack.enter_context(kvorum_cluster("lmdb", cores[0], folder, source=source))
        atomic_table, topology = create_atomic_table(cluster)
        tables = {DEFAULT_TABLE_ID: Durability.QUORUM, atomic_table: TABLE_DURABILITY}
        loads = [
            stack.enter_context(
                Load(
                    cluster,
                    cores[-1],
                    plan.keys,
                    VALUE_BYTES,
                    durability,
                    table,
                    first_owners(topology, table, plan.keys),
                )
            )
            for table, durability in tables.items()
        ]
        for load in loads:
            load.fill()
        for number in range(1, plan.rounds + 1):
            console.log(f"round {number} of {plan.rounds}")
            for name, put_percent in LOADS.items():
                step = Step(plan.connections, 1, put_percent, plan.warm_seconds, plan.seconds)
                cost_by_load = {}
                for load in loads if number % 2 else loads[::-1]:
                    settle(cluster.pids)
                    cost_by_load[load] = load.run(step)["server_cpu_us_per_op"]
                costs[name].append((cost_by_load[loads[0]], cost_by_load[loads[1]]))
    rows = [_row(name, pairs) for name, pairs in costs.items()]
    show(FIGURE, rows, console)
    append("atomic", rows, results)
    return rows


def create_atomic_table(cluster: Cluster) -> tuple[bytes, Topology]:
    """Create an atomic table, and return its id and the topology.

    The function writes to every partition so that each has elected a leader. This is necessary
    because the load generator treats a refused request as an error.
    """
    with Client([f"127.0.0.1:{port}" for port in cluster.ports], timeout_seconds=60) as client:
        table = client.create_table("seats", resolution="atomic").table_id
        client.table("seats").put_many((str(number), b"") for number in range(LEADING_KEYS))
        return table, client.topology


def first_owners(topology: Topology, table: bytes, keys: int) -> bytes:
    """Return, for each key of the load generator, the index of the node that is its first owner."""
    shift = partition_shift(len(topology.partitions))
    indexes = []
    for number in range(keys):
        position = locate(topology.hash_key, table, b"k%015d" % number)
        indexes.append(topology.partitions[partition_of(position, shift)].owners[0] - 1)
    return bytes(indexes)


def _row(load: str, costs: list[tuple[float, float]]) -> dict[str, Any]:
    """Return the median costs, and the median and range of the per-round ratios."""
    ratios = [atomic / default for default, atomic in costs]
    return {
        "figure": FIGURE,
        "load": load,
        "rounds": len(costs),
        "default_us": statistics.median(default for default, _ in costs),
        "atomic_us": statistics.median(atomic for _, atomic in costs),
        "ratio": statistics.median(ratios),
        "lowest": min(ratios),
        "highest": max(ratios),
    }


def command(
    seconds: Seconds = 2.0,
    rounds: Rounds = 9,
    keys: Keys = 10_000,
    is_compiled: IsCompiled = False,
    results: Results = RESULTS,
) -> None:
    """Compare the CPU time of puts and gets in an atomic table and an ordinary table."""
    plan = Plan(rounds, seconds, keys, is_compiled=is_compiled)
    run(plan, Console(), results)
