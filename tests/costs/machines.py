"""The costs that must not grow with the cluster: three nodes, beside three machines of eight.

An idle minute of 24 nodes takes seconds to simulate, so the work that an operation leaves behind is
counted only briefly. The rows of three nodes are measured in the same way, for comparison.
"""

from functools import partial
from pathlib import Path
from typing import Final

from kvorum.simulator.plans.plan import SECOND
from tests.costs import busy_operations, measure, stored_file
from tests.costs.cluster import REPLICAS
from tests.costs.meter import Cost
from tests.costs.operations import Operation

PATH: Final = Path(__file__).with_name("stored_machines.txt")
HEADER: Final = """\
# What operations cost on three simulated machines, with one node and with eight nodes on each.
# "python -m tests.costs --machines --write" writes this file, and tests/costs/__init__.py
# explains it. A busy cluster has 32 requests in flight for each node.
"""
NODES_PER_MACHINE: Final = (1, 8)
LOAD_AFTERMATH_US: Final = 30 * SECOND
AFTERMATH_US: Final = 5 * SECOND
# The names of the rows, and those of the same operations in ``stored.txt``.
SHARED: Final = {
    "get": "get, lww",
    "put": "put, lww",
    "put, atomic": "put, atomic",
    "put_many of 100": "put_many of 100, lww",
    "PutItem": "PutItem",
    "BatchWriteItem of 25": "BatchWriteItem of 25",
    "Query of 100": "Query of 100",
    "Scan of 1,500": "Scan of 1,500",
    "listing of 1,000": "all 1,000 records, siblings",
    "trigger's event, lww": "trigger's event, lww",
    "trigger's event, atomic": "trigger's event, atomic",
}
RUNS: Final = {name: measure.OPERATIONS[shared].run for name, shared in SHARED.items()} | {
    "busy get": partial(busy_operations.native, table="lww", is_put=False),
    "busy put": partial(busy_operations.native, table="lww", is_put=True),
    "busy put, atomic": partial(busy_operations.native, table="atomic", is_put=True),
    "busy PutItem": busy_operations.put_items,
    "a minute of a quiet feed": busy_operations.wait_for_changes,
}
IDLING: Final = "a minute of idling"
NAMES: Final = (*RUNS, IDLING)


def row_name(name: str, nodes_per_machine: int) -> str:
    return f"{name}, {REPLICAS * nodes_per_machine} nodes"


def measure_rows(names: list[str]) -> dict[str, Cost]:
    """Return the costs of some operations at both sizes, by the names of their rows."""
    idling = measure.OPERATIONS[IDLING]
    operations = [
        idling if name == IDLING else Operation(name, idling.minimum, RUNS[name], AFTERMATH_US)
        for name in names
    ]
    return {
        row_name(name, nodes): cost
        for nodes in NODES_PER_MACHINE
        for name, cost in measure.measure(operations, nodes, LOAD_AFTERMATH_US).items()
    }


def render(costs: dict[str, Cost]) -> str:
    rows = [row_name(name, nodes) for name in NAMES for nodes in NODES_PER_MACHINE]
    return stored_file.render_rows(HEADER, {row: costs[row] for row in rows if row in costs})
