"""A lease on a key of an atomic table; ``lease.py`` is generated from this file.

Every write of a lease is a conditional put, so a former holder cannot overwrite its successor. A
lease whose holder has died ends in one of two ways:

- A waiting process takes the lease when it has seen the same version of the record for a full time
  to live. This does not depend on the clocks of the nodes.
- The nodes let the record expire, but only after an additional allowance for the skew of their
  clocks. A payload must survive for the next holder, so a record with a payload does not expire.

The holder counts the time to live from the moment at which it *sent* its last successful write, and
subtracts a margin for clock errors. It therefore gives up before another process can take over.

The lease of a lock (``has_queue``) is granted in order. Its waiters stand in a line at a node,
which tells only the first of them about a release (``features/locks/lock_line.py``). A client that
waits at another node, or does not wait at all, could still be faster again and again. So after a
while, the first waiter adds itself to a queue in the record. A release then names it as the holder
for a short time. That grants nothing until the waiter has written the record itself, but it keeps
others out, also older clients.

A client that takes the lease over from a dead holder or waiter discards the queue, because the
other waiters may have died too. The waiters that are alive join the queue again.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

from kvorum.base.backoff import Backoff
from kvorum.base.durations import LOCK_EXPIRY_MARGIN, LONG_POLL
from kvorum.client.api.async_table_methods import AsyncTableCalls
from kvorum.client.arguments import BYTES, PutOptions, absent_context
from kvorum.client.locks.renewal import AsyncRenewal
from kvorum.client.ops import control_requests, requests
from kvorum.client.results import Found, Stored, live_versions
from kvorum.client.runtime.call_deadline import OUTAGE_AFTER_US, UNLIMITED_US, CallDeadline
from kvorum.errors import (
    TRANSIENT_ERRORS,
    BadContext,
    BadRequest,
    Conflict,
    KvorumError,
    LockLost,
    NoNodeReachable,
    QuorumNotMet,
    UnknownTable,
)
from kvorum.model.lease_record import LONGEST_WAIT_US, QUEUE_AFTER_US, RESERVED, LeaseRecord
from kvorum.model.quorum import Resolution
from kvorum.model.table_options import LONGEST_TTL_SECONDS, TableOptions
from kvorum.wire.client_frames import ABSOLUTE_EXPIRY
from kvorum.wire.messages.changes import BEHIND, FREE

if TYPE_CHECKING:
    from kvorum.client.runtime.async_interface import AsyncRuntime

T = TypeVar("T")
RENEWALS_PER_TTL: Final = 3
# Timers stop while the machine is suspended, so a holder compares the clock at least this often.
RENEWAL_CHECK_US: Final = 1_000_000
CLOCK_MARGIN_DIVISOR: Final = 10  # The holder does not rely on the last tenth of the time to live.
# The pauses stay short, so that a renewal has many attempts before it is late.
LEASE_PAUSE_MAX_US: Final = 200_000
QUEUE_PAUSE_US: Final = 10_000  # The first pause after a conflicting write of the queue.
WAITERS_MAX: Final = 100
HANDOVER_US: Final = 2 * LONGEST_WAIT_US  # How long the lease is reserved for the first waiter.
RELEASE_TIMEOUT_US: Final = 3_000_000  # Kept short, so that an outage does not delay a shutdown.
ABSENT: Final[Found[bytes]] = Found([], b"", 0, 0, ())
# A context becomes invalid if the table is dropped and another process creates it again.
TABLE_DROPPED: Final = (UnknownTable, BadContext)
# If the table is dropped while a process waits, the next attempt creates the table again.
ACQUIRE_RETRIES_ON: Final = (*TRANSIENT_ERRORS, *TABLE_DROPPED)

logger: Final = logging.getLogger("kvorum.locks")


def _record_in(found: Found[bytes]) -> LeaseRecord | None:
    return LeaseRecord.decode(found.data[0]) if found else None


class AsyncLease:
    """The exclusive right to a key, renewed in the background until it is released or lost.

    An object stands for one acquisition. To acquire the lease again, create a new object.
    """

    def __init__(
        self,
        runtime: AsyncRuntime,
        table: str,
        key: str,
        ttl_us: int,
        *,
        sort_key: str = "",
        description: str = "",
        on_lost: Callable[[], object] | None = None,
        has_queue: bool = False,
        predecessor: AsyncLease | None = None,
    ) -> None:
        """``has_queue`` is only for leases without a payload or a sort key.

        If ``predecessor`` has ended but is still in the record, this lease need not wait for it.
        """
        self.table = table
        self.key = key
        self.payload = b""  # After ``acquire``, the payload that the previous holder has left.
        self.token = 0  # The index of the write that acquired the lease.
        self.other_holder = ""  # The description of the holder that ``acquire`` last waited for.
        self.loss: str | None = None  # Why the lease was lost, once that has been noticed.
        self._sort_key = sort_key
        self._runtime = runtime
        self._ttl_us = ttl_us
        self._description = description
        self._on_lost = on_lost
        self._holder = runtime.draw_id().hex()
        self._own_ids = [self._holder]
        if predecessor is not None and predecessor.has_ended:
            self._own_ids.append(predecessor._holder)
        self._process = os.getpid()
        self._renewal = AsyncRenewal(runtime)
        self._has_queue = has_queue
        self._waiters: tuple[str, ...] = ()  # The other waiters in the record with ``_context``.
        self._write_count = 0
        self._context = b""
        self._valid_until = 0
        self._is_released = False
        self._may_be_stored = False  # Whether a write to acquire the lease may have been applied.
        self._deadline = CallDeadline(runtime, None)  # Of the current acquisition or release.
        self._mark: int | None = control_requests.NO_MARK
        self._is_first = False  # Whether no other waiter was ahead in the node's line.
        self._was_contended = False  # Whether the lease was found to be held by somebody else.

    @property
    def remaining_us(self) -> int:
        """How long the lease remains valid without another renewal; 0 if it is not held."""
        if self._is_released or self._process != os.getpid():
            return 0
        if self.token and self.loss is None and self._runtime.lease_now() >= self._valid_until:
            self.loss = "it could not be renewed within its time to live"
        return 0 if self.loss else max(0, self._valid_until - self._runtime.lease_now())

    @property
    def has_ended(self) -> bool:
        """Whether the lease was released, or is known to be lost."""
        return self._is_released or self.loss is not None

    def check(self) -> None:
        """Raise ``LockLost`` unless the lease is held. This sends no request."""
        if not self.remaining_us:
            raise self._lost_error()

    def _lost_error(self) -> LockLost:
        state = f"was lost, because {self.loss}" if self.loss else "is not held"
        return LockLost(f"the lock {self.key!r} {state}; another process may hold it now")

    async def _run(self, request: requests.Request[T], wait_us: int = 0) -> T:
        self._deadline.apply(request, wait_us)
        result = await self._runtime.run(request)
        self._deadline.note_response()
        return result

    async def _read(self) -> Found[bytes]:
        get, began = (
            requests.make_get(self.table, self.key, self._sort_key, None, None),
            self._runtime.now(),
        )
        found: Found[bytes] = await self._run(get)
        self._deadline.note_read(self._runtime.now() - began)
        return found

    # Acquiring.

    async def acquire(self, timeout_us: int | None = None) -> bool:
        """Wait for the lease, and return False if it is still taken after the timeout.

        Transient errors are retried, and raised after the timeout. The table is created if needed.
        The timeout limits only the wait, and each request has the client's timeout.
        """
        return await self.acquire_by(CallDeadline(self._runtime, timeout_us, UNLIMITED_US))

    async def acquire_by(self, deadline: CallDeadline) -> bool:
        """Like ``acquire``, but the requests end by the deadline too."""
        assert not self.token, "a lease object is acquired only once"
        self._deadline = deadline
        try:
            return await self._acquire_with_retries(deadline)
        except BaseException as error:
            is_timeout = isinstance(error, TRANSIENT_ERRORS) and deadline.has_cut_last_attempt
            if self._may_be_stored:
                # If the lease was already acquired, mark it as released, which stops its renewals.
                # If it was not, this object stays usable for another attempt.
                self._is_released = self.token != 0
                await self._clean_up(deadline)
            if not is_timeout:
                raise
        return False

    async def _clean_up(self, deadline: CallDeadline) -> None:
        """Undo an attempt. If the call has too little time left, that goes on in the background."""
        left_us = deadline.limit_left_us
        await self._renewal.clean_up(
            self._abandon, left_us if left_us < RELEASE_TIMEOUT_US else None
        )

    async def _acquire_with_retries(self, deadline: CallDeadline) -> bool:
        runtime = self._runtime
        backoff = Backoff(longest_us=LEASE_PAUSE_MAX_US, random_below=runtime.random_below)
        refusal: QuorumNotMet | None = None
        while True:
            began = runtime.now()
            try:
                return await self._acquire(deadline)
            except ACQUIRE_RETRIES_ON as error:
                if not (left_us := deadline.wait_left_us()):
                    # The last attempt may have been too short for a healthy node to refuse it.
                    is_short = runtime.now() - began < OUTAGE_AFTER_US
                    if refusal is not None and is_short and isinstance(error, NoNodeReachable):
                        raise refusal from None
                    raise
                refusal = error if isinstance(error, QuorumNotMet) else None
                if not backoff.is_retrying:
                    logger.warning("cannot acquire the lock %r, retrying: %s", self.key, error)
                await runtime.idle(backoff.next_pause_us(error, at_most_us=left_us))

    async def _acquire(self, deadline: CallDeadline) -> bool:
        runtime = self._runtime
        wait_us = deadline.wait_left_us()
        if wait_us and runtime.observed_leases.has_just_released(
            self.table, self.key, runtime.now()
        ):
            found = await self._wait_in_line(wait_us, follows_release=True)
        elif runtime.observed_leases.guess_free(self.table, self.key, runtime.now()):
            found = ABSENT  # If the guess is wrong, the put's conflict returns the record.
        else:
            found = await self._read_or_create_table()
        backoff = Backoff(QUEUE_PAUSE_US, LEASE_PAUSE_MAX_US, runtime.random_below)
        join_at = deadline.began + QUEUE_AFTER_US
        while True:
            payload = self._payload_if_free(found)
            if payload is not None:
                try:
                    if await self._take(found, payload):
                        return True
                    found = await self._read()
                except Conflict as conflict:
                    deadline.note_response()
                    found = conflict.found
                continue
            self._was_contended = True
            is_waiting = deadline.wait_left_us() > 0
            may_join = self._is_first and runtime.now() >= join_at
            try:
                if self._has_queue and (may_join or not is_waiting):
                    await self._queue(found, is_waiting)
            except Conflict:
                # Pause, so that many waiters cannot keep the holder from renewing its lease.
                pause_us = backoff.next_pause_us(at_most_us=deadline.limit_left_us)
                join_at = runtime.now() + pause_us
                if is_waiting:
                    # Outside of the line, this waiter could lose every race to faster clients.
                    found = await self._wait_in_line(max(1, deadline.wait_left_us(pause_us)))
                else:
                    await runtime.sleep(pause_us)
                    found = await self._read()
                continue
            except TRANSIENT_ERRORS:
                if is_waiting:
                    raise
                # Otherwise the place in the queue would delay the next holder by ``HANDOVER_US``.
                await self._clean_up(deadline)
            if not is_waiting:
                return False
            found = await self._wait(found, deadline)

    async def _read_or_create_table(self) -> Found[bytes]:
        try:
            found = await self._read()
        except UnknownTable:
            options = TableOptions(resolution="atomic", ttl_seconds=0)
            await self._run(control_requests.make_create_table(self.table, options))
            try:
                found = await self._read()
            except UnknownTable:
                raise QuorumNotMet(
                    f"some nodes have not heard of the new table {self.table!r} yet. Try again "
                    "when they are reachable"
                ) from None
        if found.resolution is not Resolution.ATOMIC:
            raise BadRequest(
                f"the table {self.table!r} cannot hold locks, because it is not atomic; use a "
                'table that was created with resolution="atomic"'
            )
        return found

    async def _take(self, found: Found[bytes], payload: bytes) -> bool:
        """Replace ``found`` with this lease. Return False if the response took too long.

        Raises ``Conflict`` if the record has changed since it was found.
        """
        record = _record_in(found)
        is_own_turn = record is not None and record.holder in self._own_ids
        self._context = found.context if found else absent_context(None)
        self._waiters = self._other_waiters(found) if is_own_turn else ()
        self._may_be_stored = True
        timeout_us = max(1, min(self._runtime.timeout_us, self._deadline.limit_left_us))
        self._deadline.note_request()
        stored = await self._renewal.shielded(partial(self._put, payload, timeout_us))
        if self._runtime.lease_now() >= self._valid_until:
            return False
        self.token = stored.index
        self._renewal.start(self._renew, self._time_to_renewal())
        return True

    async def _wait(self, found: Found[bytes], deadline: CallDeadline) -> Found[bytes]:
        """Wait until another attempt may succeed, and return the record's state."""
        record, wait = _record_in(found), LONGEST_WAIT_US
        if record is not None and self._has_queue:
            wait = self._time_to_takeover(record, found)
        wait = max(1, deadline.wait_left_us(wait))
        if self._has_queue:
            return await self._wait_in_line(wait)
        table = AsyncTableCalls(self._runtime, self.table, BYTES)
        return await table.wait(self.key, found, wait / 1_000_000, sort_key=self._sort_key)

    async def _wait_in_line(self, wait_us: int, follows_release: bool = False) -> Found[bytes]:
        waited_us = self._runtime.now() - self._deadline.began
        wait_us = min(wait_us, LONG_POLL.us)
        # A node that keeps no line for the lock responds when the key's marker has changed. Each
        # marker is older than the read that follows it, so no write is missed.
        response = await self._run(
            control_requests.make_lock_wait_request(
                self.table, self.key, self._mark, wait_us, self._holder, waited_us, follows_release
            ),
            wait_us,
        )
        self._mark, self._is_first = response.mark, response.advice != BEHIND
        return ABSENT if response.advice == FREE else await self._read_or_create_table()

    async def _queue(self, found: Found[bytes], is_waiting: bool) -> None:
        """Join or leave the queue in another holder's record, unless that is done already.

        Raises ``Conflict`` if the record has changed since it was found.
        """
        record = _record_in(found)
        if record is None or is_waiting == (self._holder in record.waiters):
            return
        waiters = self._other_waiters(found)
        if is_waiting:
            if not record.renewal or len(waiters) >= WAITERS_MAX:
                return
            waiters = (*waiters, self._holder)
            self._may_be_stored = True
        # The record keeps its expiry, so that waiters do not prolong the lease of a dead holder.
        options = PutOptions(retry=True, ttl=ABSOLUTE_EXPIRY + live_versions(found)[0].expiry)
        value = record._replace(waiters=waiters).encode()
        put = requests.make_put(self.table, self.key, value, found.context, self._sort_key, options)
        put.timeout = min(RELEASE_TIMEOUT_US, self._runtime.timeout_us)
        await self._run(put)

    def _other_waiters(self, found: Found[bytes]) -> tuple[str, ...]:
        record = _record_in(found)
        return tuple(each for each in record.waiters if each != self._holder) if record else ()

    def _payload_if_free(self, found: Found[bytes]) -> bytes | None:
        """Return the payload to take over, or None if another process holds the lease."""
        if not found:
            return b""
        record = LeaseRecord.decode(found.data[0])
        if record is None:
            return None  # The application has locked the key with a put of its own.
        # The holder is this object if the response to an earlier attempt was lost.
        if not record.holder or record.holder in self._own_ids:
            return record.payload
        self.other_holder = record.description
        return record.payload if self._time_to_takeover(record, found) <= 0 else None

    def _time_to_takeover(self, record: LeaseRecord, found: Found[bytes]) -> int:
        """Return for how much longer the record must stay unchanged before it may be replaced."""
        version = (record.holder, record.renewal or found.context)
        unchanged_us = self._runtime.observed_leases.unchanged_for_us(
            self.table, self.key, version, self._runtime.now()
        )
        return record.ttl_us - unchanged_us

    async def is_taken(self) -> bool:
        """Return whether an attempt to acquire the lease would have to wait."""
        try:
            found = await self._read()
        except UnknownTable:
            return False
        return self._payload_if_free(found) is None

    # Writing.

    async def write(self, payload: bytes) -> int:
        """Replace the payload and renew the lease. Returns the index of the write.

        Transient errors are retried for as long as the lease is valid. Raises ``LockLost`` if the
        lease is lost; the next holder may then find either the old or the new payload.
        """
        async with self._renewal.mutex:
            return await self._write(payload)

    async def _write(self, payload: bytes) -> int:
        last_error: KvorumError | None = None
        backoff = Backoff(longest_us=LEASE_PAUSE_MAX_US, random_below=self._runtime.random_below)
        while remaining := self.remaining_us:
            try:
                stored = await self._put(payload, min(remaining, self._runtime.timeout_us))
            except Conflict as conflict:
                if not self._adopt(conflict.found):
                    self.loss = "it has expired, or another process has taken or deleted it"
            except TRANSIENT_ERRORS as error:
                last_error = error
                pause = backoff.next_pause_us(error, at_most_us=self.remaining_us)
                await self._runtime.sleep(pause)
            else:
                self.check()
                return stored.index
        raise self._lost_error() from last_error

    async def _put(self, payload: bytes, timeout_us: int) -> Stored[bytes]:
        self._write_count += 1
        renewal = self._write_count if self._has_queue else 0
        record = LeaseRecord(
            self._holder, self._description, self._ttl_us, payload, renewal, self._waiters
        )
        expiry_us = min(self._ttl_us + LOCK_EXPIRY_MARGIN.us, LONGEST_TTL_SECONDS * 1_000_000)
        options = PutOptions(retry=True, ttl=0 if payload else expiry_us)
        put = requests.make_put(
            self.table, self.key, record.encode(), self._context, self._sort_key, options
        )
        put.timeout = timeout_us
        sent_at = self._runtime.lease_now()
        stored: Stored[bytes] = await self._runtime.run(put)
        self._context = stored.context
        self.payload = payload
        self._valid_until = sent_at + self._ttl_us - self._ttl_us // CLOCK_MARGIN_DIVISOR
        return stored

    def _adopt(self, found: Found[bytes]) -> bool:
        """Continue from ``found`` if it names this holder.

        A waiter has then changed the queue, or the response to a write of this holder was lost.
        """
        record = _record_in(found)
        if record is None or record.holder != self._holder:
            return False
        self._context = found.context
        self.payload = record.payload
        self._waiters = self._other_waiters(found)
        return True

    def _time_to_renewal(self) -> int:
        """Return 0 if a renewal is due, and otherwise how long to pause before checking again."""
        sent_at = self._valid_until + self._ttl_us // CLOCK_MARGIN_DIVISOR - self._ttl_us
        due_at = sent_at + self._ttl_us // RENEWALS_PER_TTL
        return max(0, min(due_at - self._runtime.lease_now(), RENEWAL_CHECK_US))

    async def _renew(self) -> int | None:
        """Renew the lease if that is due. Returns the time until the next check, or None."""
        try:
            async with self._renewal.mutex:
                self.check()
                if not self._time_to_renewal():
                    await self._write(self.payload)
        except KvorumError as error:
            if self._is_released:
                return None
            self.loss = self.loss or f"its renewal failed: {error}"
            logger.warning("the lock %r was lost, because %s", self.key, self.loss)
            if self._on_lost is not None:
                self._on_lost()
            return None
        return self._time_to_renewal()

    # Releasing.

    async def release(self) -> None:
        """Stop renewing, and let the next process acquire the lease. The payload is kept.

        A failure is only logged, because the lease then ends after its time to live. If the lease
        turns out to have been lost, ``loss`` says why. A forked child releases nothing.
        """
        if not self.token or self._is_released or self._process != os.getpid():
            return
        was_held = self.remaining_us > 0
        self._is_released = True
        call = CallDeadline(self._runtime, 0, self._runtime.timeout_us)
        try:
            await self._renewal.stop()
            async with self._renewal.mutex:
                limit_us = min(RELEASE_TIMEOUT_US, call.limit_left_us)
                self._deadline = CallDeadline(self._runtime, 0, limit_us)
                if not await self._clear() and was_held:
                    self.loss = "it has expired, or another process has taken or deleted it"
            if self._has_queue:
                self._runtime.observed_leases.note_release(
                    self.table, self.key, self._runtime.now(), self._was_contended
                )
        except TABLE_DROPPED:
            self.loss = self.loss or "its table was dropped"
        except KvorumError as error:
            if was_held:
                self._warn_not_released(error)
        except BaseException:
            await self._clean_up(call)
            raise

    async def _abandon(self) -> None:
        """Free the lease or leave its queue after an interruption. Only a read can tell which."""
        self._deadline = CallDeadline(self._runtime, 0, RELEASE_TIMEOUT_US)
        try:
            found = await self._read()
            while not self._adopt(found):
                try:
                    await self._queue(found, False)
                    return
                except Conflict as conflict:
                    found = conflict.found
            await self._clear()
        except KvorumError as error:
            self._warn_not_released(error)

    def _warn_not_released(self, error: KvorumError) -> None:
        logger.warning(
            "cannot release the lock %r, so it may stay taken until it expires: %s", self.key, error
        )

    async def _clear(self) -> bool:
        """Remove this holder from the record. Returns False if the record is no longer its own."""
        options = PutOptions(retry=True)
        while True:
            request: requests.Put[Any]
            if self.payload:
                value = LeaseRecord("", "", 0, self.payload).encode()
                request = requests.make_put(
                    self.table, self.key, value, self._context, self._sort_key, options
                )
            elif self._waiters:
                first, others = self._waiters[0], self._waiters[1:]
                value = LeaseRecord(first, "", HANDOVER_US, b"", RESERVED, others).encode()
                # If the waiter is gone, another one takes over before the queue expires.
                expiring = PutOptions(retry=True, ttl=HANDOVER_US + 2 * LONGEST_WAIT_US)
                request = requests.make_put(
                    self.table, self.key, value, self._context, self._sort_key, expiring
                )
            else:
                request = requests.make_delete(
                    self.table, self.key, self._context, self._sort_key, options
                )
            try:
                await self._run(request)
            except Conflict as conflict:
                if not self._adopt(conflict.found):
                    return False
            else:
                return True
