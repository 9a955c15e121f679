"""Measures each operation in its own forked copy of the prepared cluster."""

import gc
import multiprocessing
from collections.abc import Iterable
from typing import Final, NamedTuple

from kvorum.base.operating_system import usable_cores
from tests.costs import (
    contended_operations,
    data,
    dynamodb_operations,
    maintenance_operations,
    native_operations,
    stream_operations,
)
from tests.costs.cluster import LONG_AFTERMATH_US, MeteredCluster
from tests.costs.meter import Cost
from tests.costs.operations import Operation

SECTIONS: Final = (
    native_operations.single,
    native_operations.bulk,
    contended_operations.section,
    native_operations.tables,
    dynamodb_operations.section,
    maintenance_operations.jobs,
    stream_operations.section,
    maintenance_operations.idling,
)
OPERATIONS: Final = {one.name: one for section in SECTIONS for one in section.operations}

# A worker inherits the cluster and the operations when it is forked. They cannot be pickled.
_prepared: list[tuple[MeteredCluster, dict[str, Operation]]] = []


class _Run(NamedTuple):
    """The readings of the meter before an operation, and after the work that it left behind."""

    first: Cost
    last: Cost
    waited_ms: float
    repetitions: int


@data.seeded_table_ids()
def measure(
    operations: list[Operation],
    nodes_per_machine: int = 1,
    load_aftermath_us: int = LONG_AFTERMATH_US,
) -> dict[str, Cost]:
    """Return the cost of one repetition of each operation."""
    cluster = MeteredCluster(nodes_per_machine)
    data.load(cluster, load_aftermath_us)
    _prepared[:] = [(cluster, {operation.name: operation for operation in operations})]
    gc.freeze()  # Otherwise each worker would copy and traverse the whole heap.
    # The slowest operations are listed last, and should start first.
    names = [operation.name for operation in reversed(operations)]
    with multiprocessing.get_context("fork").Pool(usable_cores(), maxtasksperchild=1) as pool:
        runs = dict(zip(names, pool.map(_run, names, chunksize=1), strict=True))
    moments = {reading.ms for run in runs.values() for reading in (run.first, run.last)}
    idle = _readings_while_idle(cluster, moments)
    costs = {}
    for operation in operations:
        run = runs[operation.name]
        total = run.last.minus(run.first)
        if operation.aftermath_us:
            total = total.minus(idle[run.last.ms].minus(idle[run.first.ms]))
        costs[operation.name] = total._replace(ms=run.waited_ms).times(1 / run.repetitions)
    return costs


def _run(name: str) -> _Run:
    ((cluster, operations),) = _prepared
    operation = operations[name]
    try:
        operation.run(cluster)
        if operation.aftermath_us:
            cluster.settle(operation.aftermath_us)
    except Exception as error:
        error.add_note(f"in the operation {name!r}")
        raise
    assert cluster.first_reading is not None, f"{name!r} has measured nothing"
    reading = cluster.meter.read()
    return _Run(cluster.first_reading, reading, cluster.waited_us / 1000, cluster.repetitions)


def _readings_while_idle(cluster: MeteredCluster, moments_ms: Iterable[float]) -> dict[float, Cost]:
    """Leave the cluster alone, and read its meter at the same times as the operations did."""
    readings = {}
    for moment_ms in sorted(moments_ms):
        cluster.schedule.run_until(round(moment_ms * 1000))
        readings[moment_ms] = cluster.meter.read()
    return readings
