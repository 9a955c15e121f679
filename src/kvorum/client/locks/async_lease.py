"""A lease on a key of an atomic table; ``lease.py`` is generated from this file.

Every write of a lease is a conditional put, so a former holder cannot overwrite its successor. A
lease whose holder has died ends in one of two ways:

- A waiting process takes the lease when it has seen the same version of the record for a full time
  to live. This does not depend on the clocks of the nodes.
- The nodes let the record expire, but only after an additional allowance for the skew of their
  clocks. A payload must survive for the next holder, so a record with a payload does not expire.

``tenure.py`` says how long the holder may rely on the lease, and ``lease_puts.py`` builds the puts,
including those of the queue of waiters. This module sends the requests, and waits between them.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final, TypeVar

from kvorum.base.backoff import Backoff
from kvorum.base.durations import LONG_POLL
from kvorum.client.api.async_table_methods import AsyncTableCalls
from kvorum.client.arguments import BYTES
from kvorum.client.locks.lease_puts import LeasePuts, record_in
from kvorum.client.locks.renewal import AsyncRenewal
from kvorum.client.locks.tenure import Phase, Tenure
from kvorum.client.ops import control_requests, requests
from kvorum.client.results import Found, Stored
from kvorum.client.runtime.call_deadline import OUTAGE_AFTER_US, UNLIMITED_US, CallDeadline
from kvorum.errors import (
    TRANSIENT_ERRORS,
    BadContext,
    BadRequest,
    Conflict,
    KvorumError,
    NoNodeReachable,
    QuorumNotMet,
    UnknownTable,
)
from kvorum.model.lease_record import LONGEST_WAIT_US, QUEUE_AFTER_US, LeaseRecord
from kvorum.model.quorum import Resolution
from kvorum.model.table_options import TableOptions
from kvorum.wire.messages.changes import BEHIND, FREE

if TYPE_CHECKING:
    from kvorum.client.runtime.async_interface import AsyncRuntime

T = TypeVar("T")
# The pauses stay short, so that a renewal has many attempts before it is late.
LEASE_PAUSE_MAX_US: Final = 200_000
QUEUE_PAUSE_US: Final = 10_000  # The first pause after a conflicting write of the queue.
RELEASE_TIMEOUT_US: Final = 3_000_000  # Kept short, so that an outage does not delay a shutdown.
ABSENT: Final[Found[bytes]] = Found([], b"", 0, 0, ())
# A context becomes invalid if the table is dropped and another process creates it again.
TABLE_DROPPED: Final = (UnknownTable, BadContext)
# If the table is dropped while a process waits, the next attempt creates the table again.
ACQUIRE_RETRIES_ON: Final = (*TRANSIENT_ERRORS, *TABLE_DROPPED)

logger: Final = logging.getLogger("kvorum.locks")


class AsyncLease(Tenure):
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
        super().__init__(key, ttl_us, runtime)
        self.table = table
        self.other_holder = ""  # The description of the holder that ``acquire`` last waited for.
        self._runtime = runtime
        self._on_lost = on_lost
        record = LeaseRecord(runtime.draw_id().hex(), description, ttl_us, b"")
        ended = predecessor._puts.record.holder if predecessor and predecessor.has_ended else None
        self._puts: LeasePuts = LeasePuts(table, key, sort_key, record, has_queue, ended)
        self._renewal = AsyncRenewal(runtime)
        self._deadline = CallDeadline(runtime, None)  # Of the current acquisition or release.
        self._mark: int | None = control_requests.NO_MARK
        self._is_first = False  # Whether no other waiter was ahead in the node's line.
        self._was_contended = False  # Whether the lease was found to be held by somebody else.

    @property
    def payload(self) -> bytes:
        """After ``acquire``, the payload that the previous holder has left."""
        return self._puts.record.payload

    async def _run(self, request: requests.Request[T], wait_us: int = 0) -> T:
        self._deadline.apply(request, wait_us)
        result = await self._runtime.run(request)
        self._deadline.note_response()
        return result

    async def _read(self) -> Found[bytes]:
        get = requests.make_get(self.table, self.key, self._puts.sort_key, None, None)
        began = self._runtime.now()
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
            if self._phase is not Phase.UNWRITTEN:
                # If the lease was already acquired, mark it as released, which stops its renewals.
                # If it was not, this object stays usable for another attempt.
                if self._phase is Phase.ACQUIRED:
                    self._phase = Phase.RELEASED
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
                if self._puts.has_queue and (may_join or not is_waiting):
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
        self._puts.begin_from(found)
        self._phase = Phase.ATTEMPTED
        timeout_us = max(1, min(self._runtime.timeout_us, self._deadline.limit_left_us))
        self._deadline.note_request()
        stored = await self._renewal.shielded(partial(self._put, payload, timeout_us))
        if self._has_run_out:
            return False
        self.token, self._phase = stored.index, Phase.ACQUIRED
        self._renewal.start(self._renew, self._time_to_renewal())
        return True

    async def _wait(self, found: Found[bytes], deadline: CallDeadline) -> Found[bytes]:
        """Wait until another attempt may succeed, and return the record's state."""
        record, wait = record_in(found), LONGEST_WAIT_US
        if record is not None and self._puts.has_queue:
            wait = self._time_to_takeover(record, found)
        wait = max(1, deadline.wait_left_us(wait))
        if self._puts.has_queue:
            return await self._wait_in_line(wait)
        table = AsyncTableCalls(self._runtime, self.table, BYTES)
        return await table.wait(self.key, found, wait / 1_000_000, sort_key=self._puts.sort_key)

    async def _wait_in_line(self, wait_us: int, follows_release: bool = False) -> Found[bytes]:
        waiter, waited_us = self._puts.record.holder, self._runtime.now() - self._deadline.began
        wait_us = min(wait_us, LONG_POLL.us)
        # A node that keeps no line for the lock responds when the key's marker has changed. Each
        # marker is older than the read that follows it, so no write is missed.
        request = control_requests.make_lock_wait_request(
            self.table, self.key, self._mark, wait_us, waiter, waited_us, follows_release
        )
        response = await self._run(request, wait_us)
        self._mark, self._is_first = response.mark, response.advice != BEHIND
        return ABSENT if response.advice == FREE else await self._read_or_create_table()

    async def _queue(self, found: Found[bytes], is_waiting: bool) -> None:
        """Join or leave the queue in another holder's record, unless that is done already.

        Raises ``Conflict`` if the record has changed since it was found.
        """
        if put := self._puts.to_queue(found, is_waiting):
            if is_waiting:
                self._phase = Phase.ATTEMPTED
            put.timeout = min(RELEASE_TIMEOUT_US, self._runtime.timeout_us)
            await self._run(put)

    def _payload_if_free(self, found: Found[bytes]) -> bytes | None:
        """Return the payload to take over, or None if another process holds the lease."""
        if not found:
            return b""
        record = LeaseRecord.decode(found.data[0])
        if record is None:
            return None  # The application has locked the key with a put of its own.
        # The holder is this object if the response to an earlier attempt was lost.
        if not record.holder or self._puts.is_own(record.holder):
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
                if not self._puts.adopt(conflict.found):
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
        put = self._puts.to_hold(payload)
        put.timeout = timeout_us
        sent_at = self._runtime.lease_now()
        stored: Stored[bytes] = await self._runtime.run(put)
        self._puts.on_stored(payload, stored.context)
        self._extend(sent_at)
        return stored

    async def _renew(self) -> int | None:
        """Renew the lease if that is due. Returns the time until the next check, or None."""
        try:
            async with self._renewal.mutex:
                self.check()
                if not self._time_to_renewal():
                    await self._write(self.payload)
        except KvorumError as error:
            if self._phase is Phase.RELEASED:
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
        if self._phase is not Phase.ACQUIRED or self._is_forked:
            return
        was_held = self.remaining_us > 0
        self._phase = Phase.RELEASED
        call = CallDeadline(self._runtime, 0, self._runtime.timeout_us)
        try:
            await self._renewal.stop()
            async with self._renewal.mutex:
                limit_us = min(RELEASE_TIMEOUT_US, call.limit_left_us)
                self._deadline = CallDeadline(self._runtime, 0, limit_us)
                if not await self._clear() and was_held:
                    self.loss = "it has expired, or another process has taken or deleted it"
            if self._puts.has_queue:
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
            while not self._puts.adopt(found):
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
        while True:
            try:
                await self._run(self._puts.to_free())
            except Conflict as conflict:
                if not self._puts.adopt(conflict.found):
                    return False
            else:
                return True
