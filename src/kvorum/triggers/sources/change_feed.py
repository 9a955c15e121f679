"""The source for an atomic table, which reads the same feed as ``changes()``.

A new trigger starts with the oldest stored change, and must also receive the existing records that
are older (``older_records.py``). It lists them whenever it has caught up with the feed, because the
oldest changes would not outlast a long listing. The feed has no earlier change of a listed record,
and a record that is written before its turn is left to the feed, so each record stays in order.

Until the listing is over, its progress is saved together with the position.
"""

from collections import deque
from contextlib import suppress
from itertools import islice
from typing import Any, Final

from kvorum.base.durations import OVERTIME
from kvorum.base.overrides import override
from kvorum.client.arguments import BYTES, Codec
from kvorum.client.changes import Batch, make_changes_request
from kvorum.client.sync_client import Client
from kvorum.errors import QuorumNotMet, UnknownTable
from kvorum.model.tables import CONSUMERS, LEASES
from kvorum.triggers.event import Event
from kvorum.triggers.source_table import SourceTable
from kvorum.triggers.sources.idle_watch import IdleWatch
from kvorum.triggers.sources.leased import SAVE_INTERVAL_US, LeasedSource
from kvorum.triggers.sources.older_records import ListedRecord, OlderRecords
from kvorum.triggers.sources.source import EVERY_CHANGE, WAIT_US, Start
from kvorum.triggers.state.feed_position import FeedPosition, Listing
from kvorum.triggers.state.migration import legacy_feed_position, legacy_position_key
from kvorum.triggers.state.records import StateRecords
from kvorum.wire.messages.changes import NOW, OLDEST

# All atomic tables share the logs, so the position also advances while the table is idle.
IDLE_SAVE_INTERVAL_US: Final = 60_000_000
IDLE_SEARCH_INTERVAL_US: Final = 5_000_000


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
        self._older: OlderRecords | None = None  # Set until all pages have been read.
        # The unacknowledged events in order. None stands for the next change of ``_batch``.
        self._queue: deque[ListedRecord | None] = deque()
        self._listing: Listing | None = None  # Set until all listed records are acknowledged.
        self._listed_count = 0  # The number of listed records in the queue.
        # The first read begins the listing, so that a small table needs no unfinished one.
        self._is_first_read = True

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
        self._enter([NOW if at_latest else OLDEST], None)
        self._fetch(0)
        if not at_latest:
            self._list(Listing(self._batch.position(), b""))

    @override
    def _resume(self) -> None:
        self._enter(*self._position.load())

    def _enter(self, position: list[int], listing: Listing | None) -> None:
        self._batch, self._queue = Batch.empty(position, BYTES), deque()
        self._listing, self._older, self._listed_count = None, None, 0
        if listing is not None:
            self._list(listing)

    def _list(self, listing: Listing) -> None:
        self._listing, self._older = listing, OlderRecords(self.client, self.source_table, *listing)

    @override
    def _save(self) -> None:
        self._position.save(self._batch.position(), self._listing)
        self._saved_at, self._has_unsaved_changes = self.client.runtime.now(), False

    @property
    @override
    def is_listing(self) -> bool:
        return self._listing is not None

    @override
    def read(self, limit: int) -> list[Event]:
        interval = SAVE_INTERVAL_US if self._has_unsaved_changes else IDLE_SAVE_INTERVAL_US
        if self.client.runtime.now() >= self._saved_at + interval:
            self._save()
        if self._older is not None and (self._is_first_read or not self._queue):
            self.read_ahead()
        self._is_first_read = False
        if not self._queue and self._older is None:
            self._watch.search_unless_quiet(self._search, self.is_endless)
        changes = iter(self._changes(limit))
        return [next(changes) if one is None else one.event for one in islice(self._queue, limit)]

    def _list_more(self, older: OlderRecords) -> None:
        """Read pages until one has older records, but leave the feed alone only for a moment."""
        runtime = self.client.runtime
        until = runtime.now() + WAIT_US
        page: list[ListedRecord] = []
        while not (page or older.is_done) and runtime.now() < until:
            page = older.next_page()
        self._queue += page
        self._listed_count += len(page)
        if older.is_done:
            self._older = None
            self._end_listing_if_acknowledged()

    def _end_listing_if_acknowledged(self) -> None:
        if self._listing is not None and self._older is None and not self._listed_count:
            self._listing, self._has_unsaved_changes = None, True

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
        self._queue += [None] * len(answer.changes)
        return not answer.unread

    @override
    def read_ahead(self) -> None:
        known = len(self._queue)
        has_caught_up = self._fetch(0) or len(self._queue) == known
        if self._older is not None and has_caught_up:
            self._list_more(self._older)

    @override
    def acknowledge(self, count: int) -> None:
        for _ in range(count):
            record = self._queue.popleft()
            if record is None:
                self._batch.handled += 1
            else:
                assert self._listing is not None
                self._listing = self._listing._replace(listed_until=record.engine_key)
                self._listed_count -= 1
        self._has_unsaved_changes = True
        self._end_listing_if_acknowledged()

    @override
    def release(self) -> None:
        super().release()
        self._watch.wake()
        self._stored = None
