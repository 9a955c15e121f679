"""Deliberate mistakes in ``follow()``, at least one for each rule in ``features/follow/``.

``tests/simulation/change_feeds/test_follow_rules.py`` shows that each of them is caught.
"""

from collections.abc import Iterable
from typing import Any

from kvorum.client.arguments import BYTES
from kvorum.client.follow import async_worker, worker
from kvorum.client.ops.requests import make_get
from kvorum.features.follow.backlog import Backlog, _Partition
from kvorum.model import consumers
from kvorum.model.records.liveness import live_until
from kvorum.model.records.stored_record import record_offset
from kvorum.protocol.replicas.record_store import RecordStore
from kvorum.protocol.requests import put
from kvorum.simulator.workloads.follow import SimulatedConsumer
from tests.simulation.mistakes.core import Patch

WORKERS = (worker.Worker, async_worker.AsyncWorker)


# Rule 1: a key that differs from its receipt is noted, or a scan is due.


def notes_only_the_puts_that_it_coordinates(patch: Patch) -> None:
    """Records from replication, repair and hints raise no note."""
    original = RecordStore.notify

    def notify(self: RecordStore, key: bytes) -> None:
        stored = self.get(key)
        own = self._shared.store.store_id
        if not stored or own in stored or consumers.DELIVERED_DOT in stored:
            original(self, key)

    patch.setattr(RecordStore, "notify", notify)


def receipts_raise_no_note(patch: Patch) -> None:
    patch.setattr(Backlog, "note_receipt", lambda self, key: None)


def forgets_an_overflow(patch: Patch) -> None:
    patch.setattr(_Partition, "overflow", lambda self: None)


def waits_for_the_repair_of_a_damaged_receipt(patch: Patch) -> None:
    original = Backlog._compare

    def compare(self: Backlog, key: bytes) -> Any:
        candidate = original(self, key)
        return None if candidate and candidate[2] == consumers.REDELIVER else candidate

    patch.setattr(Backlog, "_compare", compare)


def is_not_told_of_an_expiry(patch: Patch) -> None:
    original = Backlog.note_record

    def note(self: Backlog, key: bytes) -> None:
        stored = self._records.get(key)
        if not stored or not 0 < live_until(stored, record_offset(stored)) <= self._clocks.wall:
            original(self, key)

    patch.setattr(Backlog, "note_record", note)


# Rule 2: all scans are due after a start.


def does_not_scan_after_a_start(patch: Patch) -> None:
    original = _Partition.__init__

    def init(self: _Partition, notes_max: int) -> None:
        original(self, notes_max)
        self.needs_scan = self.in_first_scan = False

    patch.setattr(_Partition, "__init__", init)


def scans_only_the_records(patch: Patch) -> None:
    """A receipt whose record has been reaped is never found."""
    original = Backlog._begin_scan

    def begin_scan(self: Backlog, number: int, partition: _Partition) -> bool:
        has_begun = original(self, number, partition)
        del partition.scanners[:-1]
        return has_begun

    patch.setattr(Backlog, "_begin_scan", begin_scan)


# Rule 3: a receipt describes the delivered state, and the index orders deliveries.


def confirms_the_present_state(patch: Patch) -> None:
    original = worker.Worker.mark_handled

    def mark_handled(self: Any, changes: Iterable[Any]) -> None:
        changes = list(changes)
        for change in changes:
            change.found = self._run(make_get(self.table, *change.record_key, None, None, BYTES))
        original(self, changes)

    patch.setattr(worker.Worker, "mark_handled", mark_handled)


def copy_ignores_the_index(patch: Patch) -> None:
    """The application's mistake, which shows that the checks include workers that hang."""
    original = SimulatedConsumer.apply

    def apply(self: SimulatedConsumer, change: Any) -> None:
        self._indexes.clear()
        original(self, change)

    patch.setattr(SimulatedConsumer, "apply", apply)


def never_raises_the_index(patch: Patch) -> None:
    for kind in WORKERS:
        patch.setattr(kind, "_index", property(lambda self: 1, lambda self, _: None), raising=False)


# Rule 4: the open keys of a lease are delivered again.


def ignores_the_open_batch(patch: Patch) -> None:
    for kind in WORKERS:
        patch.setattr(kind, "_adopt_open_keys", lambda self, lease: None)


# Rule 5: a delayed receipt cannot outlive its replacement.


def accepts_late_receipts(patch: Patch) -> None:
    patch.setattr(put, "check_receipt", lambda put, table, wall: None)


def reaps_the_receipt_of_a_delete_at_once(patch: Patch) -> None:
    def receipt_record(digest: bytes, index: int, deadline: int, max_clock_skew: int) -> bytes:
        # A negative skew moves the expiry back to the time of the delivery.
        return consumers.receipt_record(digest, index, deadline, -consumers.RECEIPT_WINDOW_US)

    patch.setattr(worker, "receipt_record", receipt_record)
