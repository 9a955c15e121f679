"""The source for an atomic table, which reads the same feed as ``changes()``."""

from contextlib import suppress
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
from kvorum.triggers.sources.source import EVERY_CHANGE, Start
from kvorum.triggers.state.feed_position import FeedPosition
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
        self._batch = Batch.empty([NOW if at_latest else OLDEST], BYTES)
        self._fetch(0)

    @override
    def _resume(self) -> None:
        self._batch = Batch.empty(self._position.load(), BYTES)

    @override
    def _save(self) -> None:
        self._position.save(self._batch.position())
        self._saved_at, self._has_unsaved_changes = self.client.runtime.now(), False

    @override
    def read(self, limit: int) -> list[Event]:
        interval = SAVE_INTERVAL_US if self._has_unsaved_changes else IDLE_SAVE_INTERVAL_US
        if self.client.runtime.now() >= self._saved_at + interval:
            self._save()
        if self._batch.handled == len(self._batch.changes):
            self._watch.search_unless_quiet(self._search, self.is_endless)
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
        self._fetch(0)

    @override
    def acknowledge(self, count: int) -> None:
        self._batch.handled += count
        self._has_unsaved_changes = True

    @override
    def release(self) -> None:
        super().release()
        self._watch.wake()
        self._stored = None
