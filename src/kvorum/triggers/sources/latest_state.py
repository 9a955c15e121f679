"""The source for all tables that are not atomic, which is a consumer of ``follow()``.

The consumer has the trigger's name, and its own lease. Its worker does nothing between calls, so a
thread renews that lease while the handler runs or the trigger waits to retry.
"""

import copy
from collections import deque
from itertools import islice
from typing import Any, Final

from kvorum.base.overrides import override
from kvorum.client.arguments import Codec
from kvorum.client.follow.results import LatestChange
from kvorum.client.follow.worker import Worker
from kvorum.client.locks.renewal import Renewal
from kvorum.client.sync_client import Client
from kvorum.errors import KvorumError, LockLost
from kvorum.model.quorum import Resolution
from kvorum.triggers.event import Event, RecordKey
from kvorum.triggers.log import logger
from kvorum.triggers.source_table import SourceTable
from kvorum.triggers.sources.idle_watch import IdleWatch
from kvorum.triggers.sources.source import LEASE_TTL_US, WAIT_US, Source, Start

RENEWAL_CHECK_US: Final = 500_000
IDLE_SEARCH_INTERVAL_US: Final = 2_000_000  # Short, because values expire without a write.


class LatestStateSource(Source):
    """The latest state of each changed key."""

    is_log = False
    promise = (
        "the latest state of each changed key is delivered at least once; states in between may "
        "be skipped"
    )

    def __init__(
        self,
        client: Client,
        table: SourceTable,
        name: str,
        codec: Codec[Any],
        start: Start,
    ) -> None:
        super().__init__(client, table, name, codec)
        self.has_siblings = table.resolution is Resolution.SIBLINGS
        self._worker = Worker(
            client.runtime,
            table.name,
            name,
            codec,
            skip_existing=start.skip_existing,
            anew=start.anew,
            lease_us=LEASE_TTL_US,
        )
        self._watch = IdleWatch(client, table.id, IDLE_SEARCH_INTERVAL_US)
        self._worker.node = self._watch.node
        self._renewal = Renewal(client.runtime)  # Its mutex is held during each call of the worker.
        self._pending: deque[LatestChange[Any]] = deque()  # The rest of the current batch.
        self._batch: dict[tuple[bytes, bytes], LatestChange[Any]] = {}

    @override
    def prepare(self) -> None:
        self._worker.open()

    @override
    def acquire(self, description: str) -> bool:
        self._take()
        if not self._worker.is_active:
            return False
        self._renewal.start(self._renew, RENEWAL_CHECK_US)
        return True

    @property
    @override
    def active_process(self) -> str:
        return ""

    def _take(self, wait_us: int = WAIT_US) -> bool:
        """Take the next batch, and return whether it is empty."""
        with self._renewal.mutex:
            self._worker.is_endless = self.is_endless
            self._pending = deque(self._worker.take(wait=wait_us))
        self._batch = {change.record_key: change for change in self._pending}
        return not self._pending

    def _renew(self) -> int:
        # If the mutex is taken, the worker is running, and renews the lease itself.
        if self._renewal.mutex.acquire(blocking=False):
            try:
                if self._worker.is_renewal_due:
                    try:
                        self._worker.confirm()  # So that a crash repeats less of a slow batch.
                    finally:
                        self._worker.renew()
            except KvorumError as error:
                # ``check`` stops the deliveries if this keeps failing.
                logger.debug("cannot renew the lease yet: %s", error)
            finally:
                self._renewal.mutex.release()
        return RENEWAL_CHECK_US

    @override
    def check(self) -> None:
        if not self._worker.has_valid_lease:
            raise LockLost(f"the lease of the consumer {self.name!r} has ended")

    @override
    def read(self, limit: int) -> list[Event]:
        if not self._pending:
            self._watch.search_unless_quiet(self._take, self.is_endless)
            self.check()  # Otherwise an empty batch would look as if no change were left.
        return [
            Event(
                *change.record_key,
                str(change.index),
                change.found.data,
                deleted=change.deleted,
                is_new=change.is_new,
            )
            for change in islice(self._pending, limit)
        ]

    @override
    def read_ahead(self) -> None:
        self._take()  # This also returns the unacknowledged keys, in their current state.
        self.check()

    @override
    def acknowledge_key(self, key: RecordKey) -> None:
        at = next(at for at, change in enumerate(self._pending) if change.record_key == key)
        del self._pending[at]
        self._pending.appendleft(self._batch[key])
        self.acknowledge(1)

    @override
    def acknowledge(self, count: int) -> None:
        with self._renewal.mutex:
            self._worker.mark_handled([self._pending.popleft() for _ in range(count)])

    @override
    def release(self) -> None:
        self._renewal.stop()
        self._renewal = Renewal(self.client.runtime)
        self._pending.clear()
        self._watch.wake()
        try:
            self._worker.release()
        except KvorumError as error:
            # The lease then ends by itself, and the next holder repeats the open batch.
            logger.debug("cannot release the lease: %s", error)

    @override
    def event_to_retry(self, event: Event) -> None:
        """Have the key's current state delivered, so that an old state never replaces a new one."""
        with self._renewal.mutex:
            self._worker.redeliver([(event.key, event.sort_key)])
        self._watch.wake()

    @override
    def change_of(self, event: Event) -> LatestChange[Any]:
        change = self._batch[event.key, event.sort_key]
        # Only copies are decoded, so that a retry does not see what a handler did to the value.
        return LatestChange(change.record_key, copy.copy(change.found), change.index, change.is_new)
