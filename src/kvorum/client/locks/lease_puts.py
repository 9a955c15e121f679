"""Builds the conditional puts with which one acquisition takes, renews and frees a lease.

The lease of a lock (``has_queue``) is granted in order. Its waiters stand in a line at a node,
which tells only the first of them about a release (``features/locks/lock_line.py``). A client that
waits at another node, or does not wait at all, could still be faster again and again. So after a
while, the first waiter adds itself to a queue in the record. A release then names it as the holder
for a short time. That grants nothing until the waiter has written the record itself, but it keeps
others out.

A client that takes the lease over from a dead holder or waiter discards the queue, because the
other waiters may have died too. The waiters that are alive join the queue again.
"""

from dataclasses import dataclass
from typing import Any, Final

from kvorum.base.durations import LOCK_EXPIRY_MARGIN
from kvorum.client.arguments import PutOptions, absent_context
from kvorum.client.ops.requests import Put, make_delete, make_put
from kvorum.client.results import Found, live_versions
from kvorum.model.lease_record import LONGEST_WAIT_US, RESERVED, LeaseRecord
from kvorum.model.table_options import LONGEST_TTL_SECONDS
from kvorum.wire.client_frames import ABSOLUTE_EXPIRY

WAITERS_MAX: Final = 100
HANDOVER_US: Final = 2 * LONGEST_WAIT_US  # How long the lease is reserved for the first waiter.


def record_in(found: Found[bytes]) -> LeaseRecord | None:
    return LeaseRecord.decode(found.data[0]) if found else None


@dataclass
class LeasePuts:
    """The version of the record that an acquisition will replace, and what to write instead."""

    table: str
    key: str
    sort_key: str
    # The record that this acquisition has last written or adopted, without itself as a waiter.
    record: LeaseRecord
    has_queue: bool
    predecessor: str | None  # The id of an ended acquisition that this one need not wait for.
    context: bytes = b""

    def is_own(self, holder: str) -> bool:
        return holder in (self.record.holder, self.predecessor)

    def begin_from(self, found: Found[bytes]) -> None:
        """Prepare to replace a record that is free, reserved for this acquisition, or outdated."""
        record = record_in(found)
        waiters = self._others_in(record) if record and self.is_own(record.holder) else ()
        self.context = found.context if found else absent_context(None)
        self.record = self.record._replace(waiters=waiters)

    def adopt(self, found: Found[bytes]) -> bool:
        """Continue from ``found`` if it names this holder.

        A waiter has then changed the queue, or the response to a write of this holder was lost.
        """
        record = record_in(found)
        if record is None or record.holder != self.record.holder:
            return False
        self.context = found.context
        self.record = self.record._replace(payload=record.payload, waiters=self._others_in(record))
        return True

    def to_hold(self, payload: bytes) -> Put[Any]:
        """Return the put that acquires or renews the lease. Call ``on_stored`` if it succeeds."""
        if self.has_queue:
            self.record = self.record._replace(renewal=self.record.renewal + 1)
        expiry_us = min(self.record.ttl_us + LOCK_EXPIRY_MARGIN.us, LONGEST_TTL_SECONDS * 1_000_000)
        record = self.record._replace(payload=payload)
        return self._put(
            record, self.context, PutOptions(retry=True, ttl=0 if payload else expiry_us)
        )

    def on_stored(self, payload: bytes, context: bytes) -> None:
        self.record, self.context = self.record._replace(payload=payload), context

    def to_free(self) -> Put[Any]:
        """Return the put that removes this holder, and keeps the payload or the queue."""
        payload, waiters, options = self.record.payload, self.record.waiters, PutOptions(retry=True)
        if payload:
            return self._put(LeaseRecord("", "", 0, payload), self.context, options)
        if not waiters:
            return make_delete(self.table, self.key, self.context, self.sort_key, options)
        reserved = LeaseRecord(waiters[0], "", HANDOVER_US, b"", RESERVED, waiters[1:])
        # If the waiter is gone, another one takes over before the queue expires.
        expiring = PutOptions(retry=True, ttl=HANDOVER_US + 2 * LONGEST_WAIT_US)
        return self._put(reserved, self.context, expiring)

    def to_queue(self, found: Found[bytes], is_waiting: bool) -> Put[Any] | None:
        """Return the put that joins or leaves another holder's queue, if one is needed."""
        record, own_id = record_in(found), self.record.holder
        if record is None or is_waiting == (own_id in record.waiters):
            return None
        waiters = self._others_in(record)
        if is_waiting:
            if not record.renewal or len(waiters) >= WAITERS_MAX:
                return None
            waiters = (*waiters, own_id)
        # The record keeps its expiry, so that waiters do not prolong the lease of a dead holder.
        options = PutOptions(retry=True, ttl=ABSOLUTE_EXPIRY + live_versions(found)[0].expiry)
        return self._put(record._replace(waiters=waiters), found.context, options)

    def _others_in(self, record: LeaseRecord) -> tuple[str, ...]:
        return tuple(each for each in record.waiters if each != self.record.holder)

    def _put(self, record: LeaseRecord, context: bytes, options: PutOptions) -> Put[Any]:
        return make_put(self.table, self.key, record.encode(), context, self.sort_key, options)
