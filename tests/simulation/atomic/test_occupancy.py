"""Occupancy queries under faults: a scan may skip a partition only if its keys have no values.

Skipping a partition amounts to reading each of its keys and finding no value. These reads are added
to the histories of the keys, which must stay linearizable.
"""

from collections.abc import Callable
from functools import partial

import pytest

import kvorum.simulator.simulation
from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.atomic.occupancy import Occupancy, OccupancyQueries
from kvorum.protocol.peers.queries import NoResponse
from kvorum.simulator.checks.linearizable import READ, HistoryOperation
from kvorum.simulator.plans.plan import Plan, PlannedWork
from kvorum.simulator.workloads.atomic_table import TABLE_ID, AtomicWorkload
from kvorum.simulator.workloads.key_value import SimulatedClient
from kvorum.wire.messages.occupancy import OccupancyQuery, OccupancyResponse
from tests.support.plans import draw_atomic, draw_home
from tests.support.seeds import assert_seeds_pass
from tests.support.stored_plans.guards import assert_checker_catches

SEEDS = 4


@pytest.fixture
def skipped(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Run a query with each planned operation. Return the keys that the queries have skipped."""
    names: list[str] = []

    class QueryingWorkload(AtomicWorkload):
        def work(self, client: SimulatedClient, work: PlannedWork) -> None:
            super().work(client, work)
            processes = [process for process in self._world.running if not process.machine.paused]
            if processes:
                process = processes[work.dice % len(processes)]
                queries = process.node.feature(AtomicTables).occupancy
                on_done = partial(self._on_found, self._world.schedule.now)
                process.run_turn(partial(queries.find, TABLE_ID, 0, on_done))

        def _on_found(self, began: int, found: Occupancy) -> None:
            world = self._world
            for name, key in self._keys.items():
                partition = world.ring.partition_of_engine_key(key)
                if partition < found.end and partition not in found.occupied:
                    read = HistoryOperation(READ, began=began, ended=world.schedule.now)
                    self._histories[name].append(read)
                    names.append(name)

    monkeypatch.setattr(kvorum.simulator.simulation, "AtomicWorkload", QueryingWorkload)
    return names


@pytest.mark.long
@pytest.mark.parametrize("draw", [draw_atomic, draw_home])
def test_skipped_partitions_have_no_values(skipped: list[str], draw: Callable[[int], Plan]) -> None:
    assert_seeds_pass(draw, SEEDS)
    assert skipped


def takes_an_unreachable_owner_for_empty(patch: pytest.MonkeyPatch) -> None:
    original = OccupancyQueries._combine

    def combine(
        self: OccupancyQueries,
        query: OccupancyQuery,
        results: dict[int, OccupancyResponse | NoResponse],
    ) -> Occupancy:
        usable = results.copy()
        for member, result in results.items():
            if isinstance(result, NoResponse) or result.end <= query.first:
                del usable[member]
        return original(self, query, usable)

    patch.setattr(OccupancyQueries, "_combine", combine)


@pytest.mark.long
@pytest.mark.usefixtures("skipped")
def test_checker_catches_a_query_that_takes_an_unreachable_owner_for_empty(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    takes_an_unreachable_owner_for_empty(monkeypatch)
    assert_checker_catches("takes_an_unreachable_owner_for_empty", draw_atomic, "not atomic")
