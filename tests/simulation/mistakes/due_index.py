"""Deliberate mistakes that lose rows of the due index."""

from collections.abc import Callable
from dataclasses import replace

from msgspec import structs

from kvorum.protocol.replicas.due_index import EXAMINE, DueIndex, DueRow
from kvorum.protocol.replicas.due_work import DueWork
from kvorum.protocol.replicas.record_store import RecordStore
from kvorum.simulator.plans.generate import draw_plan
from kvorum.simulator.plans.plan import Plan
from tests.simulation.mistakes.core import Patch, caught_by


def draw_without_scrub(seed: int) -> Plan:
    """The scrub would restore the rows before the checker looks for them."""
    plan = draw_plan(seed)
    return replace(plan, config=structs.replace(plan.config, scrub_interval_s=86_400))


@caught_by("due index", draw=draw_without_scrub)
def adds_no_row_when_a_record_is_replaced(patch: Patch) -> None:
    original = RecordStore.add_due_rows

    def add(self: RecordStore, key: bytes, held: bytes | None, stored: bytes) -> None:
        if not held:
            original(self, key, held, stored)

    patch.setattr(RecordStore, "add_due_rows", add)


@caught_by("due index", seed=11, draw=draw_without_scrub)
def deletes_a_due_row_instead_of_moving_it(patch: Patch) -> None:
    def examine(self: DueWork, _: int, rows: list[DueRow], done: Callable[[bool], None]) -> None:
        for row in rows:
            self._index.remove(EXAMINE, row.at, row.key)
        done(True)

    patch.setattr(DueWork, "_examine", examine)


@caught_by("due index", seed=2, draw=draw_without_scrub)
def overlooks_stored_rows_after_a_restart(patch: Patch) -> None:
    patch.setattr(DueIndex, "_find_starts", lambda self: None)
