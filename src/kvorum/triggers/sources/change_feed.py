"""The source for an atomic table, which reads the same feed as ``changes()``.

A new trigger must receive all existing keys. It starts with the oldest stored change if the feed
still has the last write of every record. Otherwise it notes the end of the feed, delivers a listing
of the records that are older than that position (``older_records.py``), and continues from there.
A record that is written during the listing is left to the feed, so its changes stay in order.

The position is saved as an ordinary one only after the listing. Until then it is saved together
with the progress of the listing. A successor must not choose a later position, because it would
miss the deletes of keys that were already delivered.
"""

from collections import deque
from contextlib import suppress
from enum import Enum, auto
from itertools import islice
from typing import Any, Final

from kvorum.base.durations import OVERTIME
from kvorum.base.overrides import override
from kvorum.client.arguments import BYTES, Codec
from kvorum.client.changes import Batch, make_changes_request
from kvorum.client.sync_client import Client
from kvorum.errors import ChangesLost, QuorumNotMet, UnknownTable
from kvorum.model.tables import CONSUMERS, LEASES
from kvorum.triggers.event import Event
from kvorum.triggers.log import logger
from kvorum.triggers.source_table import SourceTable
from kvorum.triggers.sources.idle_watch import IdleWatch
from kvorum.triggers.sources.leased import SAVE_INTERVAL_US, LeasedSource
from kvorum.triggers.sources.older_records import ListedRecord, OlderRecords, resolve_position
from kvorum.triggers.sources.source import EVERY_CHANGE, Start
from kvorum.triggers.state.feed_position import FeedPosition
from kvorum.triggers.state.migration import legacy_feed_position, legacy_position_key
from kvorum.triggers.state.records import StateRecords
from kvorum.wire.messages.changes import NOW, OLDEST

# All atomic tables share the logs, so the position also advances while the table is idle.
IDLE_SAVE_INTERVAL_US: Final = 60_000_000
IDLE_SEARCH_INTERVAL_US: Final = 5_000_000


class _Phase(Enum):
    """How far a trigger has got with the keys that existed at its first start."""

    CHECKING = auto()  # It searches for a record that the stored changes lack.
    INCOMPLETE = auto()  # It has found that the stored changes are not enough.
    LISTING = auto()  # Some older records have yet to be acknowledged.
    FEED = auto()  # Only the feed remains.


class ChangeFeedSource(LeasedSource):
    """Every change of an atomic table."""

    promise = EVERY_CHANGE

    def __init__(
        self, client: Client, table: SourceTable, name: str, codec: Codec[Any], start: Start
    ) -> None:
        super().__init__(client, table, name, codec, start)
        self._records = StateRecords(client, LEASES, table.id, name, self.check)
        self._stored: FeedPosition | None = None  # Set while this process has the lease.
        self._batch = Batch.empty([OLDEST], BYTES)
        self._watch = IdleWatch(client, table.id, IDLE_SEARCH_INTERVAL_US)
        self._saved_at = 0
        self._has_unsaved_changes = False
        self._phase = _Phase.FEED
        self._older: OlderRecords | None = None  # Set while checking and while listing.
        self._listed: deque[ListedRecord] = deque()  # Unacknowledged, and ahead of ``_batch``.
        self._listed_until = b""  # The engine key of the last acknowledged record.

    @property
    def _position(self) -> FeedPosition:
        if self._stored is None:
            self._stored = FeedPosition(self.lease, self._records)
        return self._stored

    @override
    def _copy_legacy_position(self, payload: bytes) -> None:
        with suppress(UnknownTable):
            key = legacy_position_key(self.table, self.name)
            if found := self.client.table(CONSUMERS).get(key, sloppy=False):
                self._position.save(legacy_feed_position(self.table, self.name, found))

    @override
    def _begin(self, at_latest: bool) -> None:
        position = resolve_position(self.client, self.source_table, [NOW if at_latest else OLDEST])
        self._enter(_Phase.FEED if at_latest else _Phase.CHECKING, position)

    @override
    def _resume(self) -> None:
        position, listed_until = self._position.load()
        if listed_until is None:
            self._enter(_Phase.FEED, position)
        else:
            # If the feed cannot continue from the position, the rest of the listing is useless.
            position = resolve_position(self.client, self.source_table, position)
            self._enter(_Phase.LISTING, position, listed_until)

    def _enter(self, phase: _Phase, position: list[int], listed_until: bytes = b"") -> None:
        self._phase, self._batch = phase, Batch.empty(position, BYTES)
        self._older, self._listed, self._listed_until = None, deque(), listed_until
        if phase is not _Phase.FEED:
            self._older = OlderRecords(self.client, self.source_table, position, listed_until)

    @override
    def _save(self) -> None:
        if self._phase is _Phase.FEED:
            self._position.save(self._batch.position())
        elif self._phase is _Phase.LISTING:
            self._position.save(self._batch.position(), self._listed_until)
        else:
            self._position.clear()  # Nothing was delivered, so a successor starts as a new trigger.
        self._saved_at, self._has_unsaved_changes = self.client.runtime.now(), False

    @property
    @override
    def is_listing(self) -> bool:
        return self._phase is not _Phase.FEED

    @override
    def read(self, limit: int) -> list[Event]:
        if self._phase is _Phase.CHECKING:
            self._check_stored_changes()
        if self._phase is _Phase.INCOMPLETE:
            self._begin_listing()
        if self._phase is _Phase.LISTING and not self._listed:
            self._list_more()
        interval = SAVE_INTERVAL_US if self._has_unsaved_changes else IDLE_SAVE_INTERVAL_US
        if self.client.runtime.now() >= self._saved_at + interval:
            self._save()
        if self._phase is _Phase.FEED and self._batch.handled == len(self._batch.changes):
            self._watch.search_unless_quiet(self._search, self.is_endless)
        listed = [record.event for record in islice(self._listed, limit)]
        return listed + self._changes(limit - len(listed))

    def _check_stored_changes(self) -> None:
        """Check one more page of the table, and start the feed if no record is older than it."""
        assert self._older is not None
        try:
            if self._older.next_page():
                self._phase = _Phase.INCOMPLETE
            elif self._older.is_done:
                self._fetch(0)  # The oldest changes may have been discarded during the check.
                self._position.save(self._batch.position())
                self._end_listing()
        except ChangesLost:
            self._phase = _Phase.INCOMPLETE

    def _begin_listing(self) -> None:
        # The oldest changes are about to be discarded, so they would not outlast the listing.
        position = resolve_position(self.client, self.source_table, [NOW])
        self._position.save(position, listed_until=b"")
        self._enter(_Phase.LISTING, position)
        logger.info(
            "the table's earlier changes are no longer stored, so the trigger first delivers the "
            "current value of each key"
        )

    def _list_more(self) -> None:
        assert self._older is not None
        self._listed += self._older.next_page()
        self._end_listing_if_acknowledged()

    def _end_listing_if_acknowledged(self) -> None:
        if self._older is not None and self._older.is_done and not self._listed:
            self._end_listing()

    def _end_listing(self) -> None:
        self._phase, self._older, self._has_unsaved_changes = _Phase.FEED, None, True

    def _changes(self, limit: int) -> list[Event]:
        batch = self._batch
        return [
            Event(
                change.key,
                change.sort_key,
                str(change.index),
                () if change.data is None else (change.data,),
                deleted=change.deleted,
                expired=change.expired,
                old_value=change.old_value,
            )
            for change in batch.changes[batch.handled : batch.handled + limit]
        ]

    def _search(self, wait_us: int) -> bool:
        """Fetch until there are changes or all logs have ended. Return whether there are none."""
        while True:
            before = self._batch.end
            if self._fetch(wait_us, confirms_end=not self.is_endless) or self._batch.changes:
                return not self._batch.changes
            if self._batch.end == before:
                raise QuorumNotMet(
                    f"some partitions of table {self.table!r} have no reachable replica, so there "
                    "may be more changes that cannot be read yet"
                )
            wait_us = 0

    def _fetch(self, wait_us: int, confirms_end: bool = False) -> bool:
        """Fetch more changes, and return whether every log has been read to its end."""
        request = make_changes_request(
            self.table, self._batch.end, wait_us, self._watch.node, self.is_endless, confirms_end
        )
        request.hedge_delay_us = wait_us + OVERTIME.us
        request.timeout = wait_us + self.client.runtime.timeout_us
        answer = self.client.runtime.run(request)
        self.source_table.check_id(request.table_id)
        self._batch = self._batch.followed_by(answer, BYTES)
        return not answer.unread

    @override
    def read_ahead(self) -> None:
        if self._older is None or self._older.is_done:
            self._fetch(0)
        else:
            self._list_more()

    @override
    def acknowledge(self, count: int) -> None:
        listed = min(count, len(self._listed))
        for _ in range(listed):
            self._listed_until = self._listed.popleft().engine_key
        self._batch.handled += count - listed
        self._has_unsaved_changes = True
        self._end_listing_if_acknowledged()

    @override
    def release(self) -> None:
        super().release()
        self._watch.wake()
        self._stored = None
