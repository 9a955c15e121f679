"""The worker of a consumer: takes batches of changed keys, and confirms them with receipts.

``features/follow/__init__.py`` has the rules that this implements. ``python -m scripts.unasync``
generates the blocking version in ``worker.py`` from this file.

The lease only keeps a second worker from doing the same work. Correctness does not depend on its
timing, because every batch is opened with a conditional put, which fails for a former holder.

Two workers could take the lease from each other forever if one change outlasts it. A worker that
has handled a slow change and lost the lease therefore asks for a longer one until that key is done.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any, Final, Generic, NamedTuple

from kvorum.base.backoff import Backoff
from kvorum.base.durations import LONG_POLL
from kvorum.client.arguments import Codec, Key, V, key_bytes, sort_key_bytes
from kvorum.client.follow import requests
from kvorum.client.follow.requests import LEASE_KEY, Lease, RecordKey, decode_lease
from kvorum.client.follow.results import LatestChange
from kvorum.client.ops.consumer_polls import ServingNode
from kvorum.client.ops.control_requests import NO_MARK, make_wait_request
from kvorum.client.ops.outage_limit import OutageLimit
from kvorum.client.ops.requests import Get, Request, make_get
from kvorum.client.results import Found
from kvorum.client.runtime.call_deadline import CallDeadline
from kvorum.errors import (
    TRANSIENT_ERRORS,
    BadRequest,
    ChangesLost,
    Conflict,
    KvorumError,
    OutcomeUnknown,
    QuorumNotMet,
    Throttled,
    UnknownTable,
    is_caused_by_bug,
)
from kvorum.model.consumers import (
    NO_VALUE,
    RECEIPT_WINDOW_US,
    REDELIVER,
    ConsumerId,
    receipt_record,
    state_digest,
)
from kvorum.wire.messages.consumers import CANDIDATES_MAX, CandidatesAnswer, ConsumerAnswer

if TYPE_CHECKING:
    from kvorum.client.runtime.async_interface import AsyncRuntime

BATCH_KEYS: Final = 256
LEASE_US: Final = 30_000_000
# For a slow change, the lease is this many times as long as the change took. It grows by at most
# the second factor in one step, because the worker's machine may only have been suspended.
SLOW_CHANGE_LEASE_FACTOR: Final = 3
LEASE_GROWTH_MAX: Final = 4
# Limits on the keys in the lease. They include keys whose reads or receipts keep failing.
OPEN_KEYS_MAX: Final = 2 * CANDIDATES_MAX
OPEN_BYTES_MAX: Final = 256 << 10
# A confirmed batch is removed from the lease after this time, unless the next batch replaces it.
CLOSE_DELAY_US: Final = 500_000
# A worker on standby reads the lease at most this often, because a busy holder writes it for each
# batch.
STANDBY_READ_INTERVAL_US: Final = 250_000
PACED_GETS: Final = 8  # Under a rate limit, this many gets are sent together: two for each key.
# This is shorter than the default, because a consumer also pauses while a change is on its way.
SHORTEST_PAUSE_US: Final = 20_000
RETRYABLE: Final = (*TRANSIENT_ERRORS, UnknownTable)  # A node may not have heard of a table yet.

logger: Final = logging.getLogger("kvorum.follow")


class _State(NamedTuple):
    """What was read for one key."""

    found: Found[Any]
    digest: bytes
    delivered: bytes  # The digest in the key's receipt.
    receipt_index: int


class AsyncWorker(Generic[V]):
    """One process's part in a consumer. Its methods must not be called concurrently."""

    def __init__(
        self,
        runtime: AsyncRuntime,
        table: str,
        name: str,
        values: Codec[V],
        *,
        skip_existing: bool = False,
        anew: bool = False,
        lease_us: int = LEASE_US,
    ) -> None:
        self.runtime = runtime
        self.table = table
        self.name = requests.checked_name(name)
        self.is_active = False  # Whether this worker holds the lease, as far as it knows.
        self.is_stopping = False  # Makes ``take`` return as soon as its current request ends.
        # Whether the caller always calls ``take`` again, so that an empty result need not be exact.
        self.is_endless = False
        # Limits all requests while the application waits for a change with a timeout.
        self.call: CallDeadline | None = None
        self.node = ServingNode()
        self.logger = logger
        self._values = values
        self._skip_existing = skip_existing
        self._anew = anew
        self._lease_us = lease_us
        self._id = b""
        self._consumer: ConsumerId | None = None
        # A node that has missed the drop for ``anew`` would still list the dropped consumer.
        self._needs_voters = anew
        # Whether only one node has said that the consumer exists, and the lease is still unread.
        self._may_be_dropped = False
        self._created = 0
        self._is_atomic = False
        self._max_clock_skew = 0
        self._wall_offset = 0  # The nodes' wall clock minus ``lease_now``.
        # The lease.
        self._context = b""
        self._unchanged_since = 0  # When another worker's lease was first seen with ``_context``.
        self._read_at = 0  # When the lease was last read in order to take it.
        self._takeover_at = 0  # When the other worker's lease ends, unless it is renewed.
        self._mark: int | None = NO_MARK  # The lease's change marker from before that read.
        self._renewed_at = 0  # When the last successful put of the lease was begun.
        self._receipt_deadline = 0
        self._stored_duration = lease_us
        # The key of a slow change that may have to be delivered again, and the lease that it needs.
        self.slow_key: RecordKey | None = None
        self._slow_lease_us = 0
        self._stored_keys = 0  # The number of keys in the stored lease.
        self._stored_index = 0  # The index in the last lease that this worker has written.
        self._footprint = self._stored_footprint = b""  # ``features/follow/receipt_losses.py``
        self._index = 0
        self._skip_before = 0
        # The open keys. The unconfirmed ones are delivered again by the next batch, whatever their
        # receipts say. The confirmed ones have a digest and an index, but no receipt yet.
        self._unconfirmed: dict[RecordKey, None] = {}
        self._confirmed: dict[RecordKey, tuple[bytes, int]] = {}
        self._backoff = Backoff(SHORTEST_PAUSE_US, random_below=runtime.random_below)
        self._in_outage = False
        self._is_throttled = False  # Whether a rate limit has cut the last batch short.

    # The interface.

    async def open(self, create: bool = True) -> None:
        """Look up the consumer, and create it if necessary. Errors are raised without a retry."""
        if self._consumer is not None:
            return
        if self._anew:
            await self._run(requests.make_drop_request(self.table, self.name))
            self._anew = False
        answer = await self._look_up(create)
        if not answer.consumers:
            raise BadRequest(f"table {self.table!r} has no consumer {self.name!r}")
        self._id = self.runtime.draw_id()
        self._created = answer.consumers[0].created
        self._is_atomic = answer.consumers[0].is_atomic
        self._max_clock_skew = answer.max_clock_skew
        self._wall_offset = answer.wall - self.runtime.lease_now()
        self._consumer = requests.consumer_in(answer)

    async def open_despite_outages(self, deadline: int | None) -> None:
        """Like ``open``, but retry transient errors until the deadline or ``is_stopping``."""
        while self._consumer is None and not self.is_stopping:
            try:
                await self.open()
            except TRANSIENT_ERRORS as error:
                # A drop for ``anew`` that is still on its way could hit the new consumer.
                if (self._anew and isinstance(error, OutcomeUnknown)) or is_caused_by_bug(error):
                    raise
                await self._on_failure(error, deadline)

    async def take(self, limit: int = BATCH_KEYS, wait: int | None = None) -> list[LatestChange[V]]:
        """Return the next batch of at most ``limit`` changes, each of a different key.

        Keys of earlier batches that were not confirmed are delivered again, in their current state.

        The result is empty if no change has arrived within ``wait`` microseconds, or if another
        worker has held the lease for that long. Transient errors are retried until then, and raised
        afterwards. The call takes longer while nodes are still searching for changes.
        """
        runtime = self.runtime
        deadline = None if wait is None else runtime.now() + wait
        progress_at = runtime.now()
        while not self.is_stopping:
            if self._consumer is None:
                await self.open_despite_outages(deadline)
                progress_at = runtime.now()
                continue
            try:
                if not self.is_active and not await self._acquire():
                    if deadline is not None and runtime.now() >= deadline:
                        break
                    await self._wait_for_lease(deadline)
                    continue
                is_last = deadline is not None and deadline <= runtime.now() + LONG_POLL.us
                is_repeated = self.is_endless or not is_last
                answer = await self._poll(min(limit, CANDIDATES_MAX), deadline, is_repeated)
                if not self.is_active:
                    continue
                index = self._index
                changes = await self._open_batch(answer, limit)
            except RETRYABLE as error:
                await self._on_failure(error, deadline)
                continue
            if self._in_outage:
                self._in_outage = False
                self.logger.info("consumer %r of table %r can continue", self.name, self.table)
            if changes:
                self._backoff.reset()
                return changes
            if self._index != index:  # Existing keys were skipped.
                self._backoff.reset()
                progress_at = runtime.now()
                continue
            if answer.is_searching and not answer.candidates:
                progress_at = runtime.now()
            is_blocked = bool(answer.unread or self._unconfirmed or self._confirmed)
            is_settled = not (is_blocked or answer.candidates or answer.is_searching)
            if is_last and deadline is not None and runtime.now() >= deadline:
                if is_settled:
                    break
                # Candidates that turn out to be unchanged mean that replicas differ. That usually
                # ends within moments, and may reveal a change.
                if runtime.now() >= progress_at + runtime.timeout_us:
                    raise QuorumNotMet(
                        f"some replicas of table {self.table!r} are unreachable or still being "
                        "repaired, so there may be more changes that cannot be read yet; try "
                        "again later"
                    )
            if is_settled:
                self._backoff.reset()
            elif answer.is_searching and not answer.candidates:
                await runtime.sleep(SHORTEST_PAUSE_US)
            else:
                await self._back_off(None)
        return []

    def mark_handled(self, changes: Iterable[LatestChange[V]]) -> None:
        """Note that changes of the latest batch were handled, without sending a request."""
        for change in changes:
            if change.index == self._index and change.record_key in self._unconfirmed:
                del self._unconfirmed[change.record_key]
                digest = state_digest(change.found._versions)
                self._confirmed[change.record_key] = digest, change.index

    def note_duration(self, change: LatestChange[V], duration_us: int) -> None:
        """Note how long the handling of a change took without a renewal of the lease."""
        if duration_us > self._lease_us // 2:
            self.slow_key = change.record_key
            self._slow_lease_us = min(
                SLOW_CHANGE_LEASE_FACTOR * duration_us, LEASE_GROWTH_MAX * self._stored_duration
            )

    async def confirm(self, changes: Iterable[LatestChange[V]] = ()) -> bool:
        """Write the receipts of handled changes. Return False if the lease has been lost.

        If this raises a transient error, the next call of any method writes the receipts.
        """
        self.mark_handled(changes)
        if not self._confirmed:
            return self.is_active
        is_stale = self._wall() >= self._receipt_deadline - RECEIPT_WINDOW_US // 2
        if is_stale and not await self.renew():
            return False
        confirmed = list(self._confirmed.items())
        puts = [self._receipt(key, *state, self._receipt_deadline) for key, state in confirmed]
        results = await self._run_many(puts, True, waits_for_limits=True)
        errors = []
        for (key, _), result in zip(confirmed, results, strict=True):
            if isinstance(result, KvorumError):
                errors.append(result)
            else:
                self._confirmed.pop(key, None)
        if errors:
            raise errors[0]
        return True

    @property
    def is_renewal_due(self) -> bool:
        """Whether a third of the lease has passed, so that ``renew`` should be called."""
        return self.is_active and self.runtime.lease_now() >= self._renewed_at + self._lease_us // 3

    @property
    def has_valid_lease(self) -> bool:
        """Whether the lease was renewed so recently that no other worker can have taken it."""
        return (
            self.is_active
            and self.runtime.lease_now() < self._renewed_at + self._lease_us * 9 // 10
        )

    async def renew(self) -> bool:
        """Extend the lease. Return False if another worker has taken it."""
        return self.is_active and await self._write_lease(self._id)

    async def release(self) -> None:
        """Write the outstanding receipts, and let another worker take over at once."""
        if await self.confirm():
            await self._write_lease(b"")
            self._give_up_lease()

    async def has_nothing_left(self) -> bool:
        """Return whether the consumer is known to have handled all changes. This needs no lease."""
        answer = await self._ask(1, 0, confirms_end=True)
        if answer.candidates or answer.unread or answer.is_searching or answer.loss:
            return False
        lease = decode_lease(await self._read_lease())
        return lease is not None and not (lease.open_keys or lease.must_start_anew)

    async def redeliver(self, keys: Iterable[tuple[Key, Key]]) -> None:
        """Have the current state of ``(key, sort_key)`` pairs delivered again, by any worker."""
        await self.open(create=False)
        deadline = self._wall() + RECEIPT_WINDOW_US
        lease = decode_lease(await self._read_lease()) or Lease()
        puts = [
            self._receipt((key_bytes(key), sort_key_bytes(sort)), REDELIVER, lease.index, deadline)
            for key, sort in keys
        ]
        await self._run_many(puts, False, waits_for_limits=True)

    async def mark_restored(self) -> None:
        """Create the consumer in a state in which workers must pass ``anew``."""
        await self.open()
        context = (await self._read_lease()).context
        await self._run(requests.make_lease_put(self._opened, Lease(must_start_anew=True), context))

    async def _look_up(self, create: bool) -> ConsumerAnswer:
        """Ask the voters for the consumer or, without them, any node that knows it."""
        answer: ConsumerAnswer
        self._may_be_dropped = False
        try:
            request = requests.make_open_request(self.table, self.name, create, self._skip_existing)
            answer = await self._run(request)
        except QuorumNotMet:
            if self._needs_voters:
                raise
            answer = await self._run(requests.make_list_request(self.table, with_backlog=False))
            answer.consumers = requests.entries_named(answer, self.name)
            if not answer.consumers:
                raise
            self._may_be_dropped = True
        return answer

    # The lease.

    async def _read_lease(self) -> Found[bytes]:
        get = make_get(self._opened.lease_table, LEASE_KEY, b"", None, None)
        found: Found[bytes] = await self._run(get)
        return found

    async def _acquire(self) -> bool:
        """Take the lease with its open keys, unless another worker holds it."""
        found = await self._read_lease()
        self._may_be_dropped = False
        has_receipts = not found and (await self._ask(1, 0)).has_receipts
        if has_receipts:
            found = await self._read_lease()  # Another worker may have begun in the meantime.
        lease = decode_lease(found) or Lease(skip_before=self._created * self._skip_existing)
        if lease.must_start_anew:
            raise self._loss_error(lease.loss or "the table was restored from a backup")
        if (has_receipts and not found) or lease.index < self._stored_index:
            await self._stop_after_loss("the consumer's lease has lost writes", found.context)
            return False
        if self.slow_key not in lease.open_keys:
            self.slow_key = None
        now = self._read_at = self._takeover_at = self.runtime.now()
        if found.context != self._context:
            self._context, self._unchanged_since = found.context, now
        # The second limit ends a lease whose holder was told a wrong time.
        left_us = min(lease.ends_at - self._wall(), self._unchanged_since + lease.duration - now)
        if lease.holder not in (b"", self._id) and left_us > 0:
            self._takeover_at = now + left_us
            return False
        self._index = max(self._index, lease.index)
        self._skip_before, self._footprint = lease.skip_before, lease.footprint
        self._adopt_open_keys(lease)
        self.is_active = await self._write_lease(self._id)
        return self.is_active

    async def _stop_after_loss(self, loss: str, context: bytes) -> None:
        """Raise ``ChangesLost``, and make later workers raise it too, because evidence can fade.

        If the lease has changed since ``context``, the evidence may be outdated. The worker then
        only gives up the lease, and judges again when it has taken the current one.
        """
        self._give_up_lease()
        lease = Lease(must_start_anew=True, loss=loss)
        try:
            await self._run(requests.make_lease_put(self._opened, lease, context))
        except Conflict:
            self._takeover_at = self.runtime.now()
        else:
            raise self._loss_error(loss)

    def _loss_error(self, loss: str) -> ChangesLost:
        return ChangesLost(
            f"{loss}, so the consumer {self.name!r} of table {self.table!r} may have received "
            "changes that will never be corrected. Delete the data that the consumer has built "
            "from the table. Then start the consumer once with anew=True (--anew) to receive all "
            "keys again"
        )

    async def _wait_for_lease(self, deadline: int | None) -> None:
        """Wait until the other worker's lease is written or has ended, or until the deadline."""
        runtime = self.runtime
        until = self._takeover_at if deadline is None else min(self._takeover_at, deadline)
        wait_us = min(until - runtime.now(), LONG_POLL.us)
        if wait_us <= 0:
            return
        is_first = self._mark == NO_MARK
        watch = make_wait_request(self._opened.lease_table, LEASE_KEY, b"", self._mark, wait_us)
        self._mark = (await self._run(watch)).mark
        pause_us = min(until, self._read_at + STANDBY_READ_INTERVAL_US) - runtime.now()
        if pause_us > 0 and not is_first:
            await runtime.idle(pause_us)

    def _adopt_open_keys(self, lease: Lease) -> None:
        self._unconfirmed = dict.fromkeys(lease.open_keys)

    async def _write_lease(self, holder: bytes) -> bool:
        """Store the open keys and the index. Return False if another worker has taken the lease."""
        began_at, wall = self.runtime.lease_now(), self._wall()
        keys = [*self._unconfirmed, *self._confirmed]
        is_slow = self.slow_key in self._unconfirmed
        duration = self._slow_lease_us if is_slow else self._lease_us
        lease = Lease(holder, wall + duration, duration, self._index, keys, self._skip_before)
        lease.footprint = self._footprint
        while True:
            try:
                put = requests.make_lease_put(self._opened, lease, self._context)
                self._context = (await self._run(put)).context
                break
            except Conflict as conflict:
                current = decode_lease(conflict.found)
                if (
                    current is None
                    or current.holder != self._id
                    or current.index < self._stored_index
                ):
                    if self.is_active:
                        self.logger.warning(
                            "another worker has taken over consumer %r of table %r; if handling "
                            "a change takes longer than the lease, increase lease_seconds",
                            self.name,
                            self.table,
                        )
                    self._give_up_lease()
                    return False
                # An earlier put of this worker, whose outcome was unknown, has been applied.
                self._context = conflict.found.context
        self._renewed_at, self._receipt_deadline = began_at, wall + RECEIPT_WINDOW_US
        self._stored_keys, self._stored_duration = len(keys), duration
        self._stored_index, self._stored_footprint = lease.index, lease.footprint
        if not is_slow:
            self.slow_key = None
        return True

    def _give_up_lease(self) -> None:
        self.is_active = False
        self._unconfirmed, self._confirmed = {}, {}

    # Batches.

    async def _poll(self, limit: int, deadline: int | None, is_repeated: bool) -> CandidatesAnswer:
        """Write the outstanding receipts, and ask for candidates."""
        try:
            await self.confirm()
        except TRANSIENT_ERRORS as error:
            # Other keys can still be delivered. These stay in the lease until the next attempt.
            self.logger.debug(
                "consumer %r cannot yet record that it has handled some changes: %s",
                self.name,
                error,
            )
        now = self.runtime.now()
        wait = min(LONG_POLL.us, self._renewed_at + self._lease_us // 3 - self.runtime.lease_now())
        if self._stored_keys or self._skip_before:
            wait = min(wait, CLOSE_DELAY_US)
        if deadline is not None:
            wait = min(wait, deadline - now)
        wait = 0 if self._unconfirmed else max(0, wait)
        answer = await self._ask(limit, wait, is_repeated, confirms_end=not is_repeated)
        if answer.loss:
            await self._stop_after_loss(answer.loss, self._context)
        self._footprint = answer.footprint or self._footprint
        return answer

    async def _ask(
        self, limit: int, wait: int, is_repeated: bool = False, confirms_end: bool = False
    ) -> CandidatesAnswer:
        request = requests.make_candidates_request(
            self._opened,
            limit,
            wait,
            self.runtime.timeout_us,
            self.node,
            self._footprint,
            is_repeated,
            confirms_end,
        )
        answer: CandidatesAnswer = await self._run(request)
        self._wall_offset = answer.wall - self.runtime.lease_now()
        return answer

    async def _open_batch(self, answer: CandidatesAnswer, limit: int) -> list[LatestChange[V]]:
        """Read the open keys and the candidates, and write those to be delivered into the lease."""
        existing = {(key, sort_key): digest for key, sort_key, digest in answer.candidates}
        states = await self._read(self._choose_keys(existing, limit), existing)
        due = {
            key: state
            for key, state in states.items()
            if key in self._unconfirmed or state.digest != state.delivered
        }
        skipped = {key: due[key] for key in due if self._is_skipped(key, due[key], existing)}
        batch = [(key, state) for key, state in due.items() if key not in skipped][:limit]
        has_skipped_all = self._skip_before and not (answer.in_first_scan or answer.unread)
        if has_skipped_all:
            self._skip_before = 0
        if due:
            # The time and the receipts keep the index growing even if the lease was lost with a
            # region, or if the consumer has started anew.
            highest = max(state.receipt_index for state in due.values())
            self._index = max(self._index + 1, highest + 1, self._wall() // 1000)
        self._unconfirmed.update((key, None) for key, _ in batch)
        open_keys = len(self._unconfirmed) + len(self._confirmed)
        has_changed = open_keys != self._stored_keys or self._footprint != self._stored_footprint
        must_write = due or has_skipped_all or self.is_renewal_due or has_changed
        if must_write and not await self.renew():
            return []
        # Skipped keys need not be in the lease, because nothing is delivered for them.
        puts = [
            self._receipt(key, state.digest, self._index, self._receipt_deadline)
            for key, state in skipped.items()
        ]
        await self._run_many(puts, False, waits_for_limits=True)
        return [
            LatestChange(
                key, state.found, self._index, bool(state.found) and state.delivered == NO_VALUE
            )
            for key, state in batch
        ]

    def _choose_keys(self, candidates: Iterable[RecordKey], limit: int) -> list[RecordKey]:
        """Return up to ``limit`` open keys, and the candidates for which the lease has room."""
        open_keys = [*self._unconfirmed, *self._confirmed]
        keys = open_keys[: min(limit, len(self._unconfirmed))]
        for key in keys:  # Keys that cannot be read must not hold up the others.
            self._unconfirmed[key] = self._unconfirmed.pop(key)
        count, size = len(open_keys), sum(len(key) + len(sort) for key, sort in open_keys)
        for key in candidates:
            if key not in self._unconfirmed and key not in self._confirmed:
                if count >= OPEN_KEYS_MAX or size >= OPEN_BYTES_MAX:
                    break
                count, size = count + 1, size + len(key[0]) + len(key[1])
                keys.append(key)
        return keys

    async def _run_gets(self, gets: list[Get[Any]]) -> list[Any]:
        """Return the results of gets. Under a rate limit, only the first ones may be sent.

        A whole batch would mostly be refused, and waiting for all of it could outlast the lease.
        """
        runtime = self.runtime
        if not self._is_throttled:
            results = await self._run_many(gets, True)
            self._is_throttled = any(isinstance(result, Throttled) for result in results)
            return results
        results, until = [], runtime.now() + self._lease_us // 10
        while len(results) < len(gets) and (not results or runtime.now() < until):
            part = gets[len(results) : len(results) + PACED_GETS]
            results += await self._run_many(part, True, waits_for_limits=True)
        self._is_throttled = len(results) < len(gets)
        return results

    async def _read(
        self, keys: list[RecordKey], candidates: dict[RecordKey, bytes]
    ) -> dict[RecordKey, _State]:
        """Read records and receipts from a majority of owners. Unreadable keys are omitted.

        If an owner has reported a receipt as damaged and it cannot be read, the key is due.
        """
        topology = self.runtime.routes.topology
        r = None if topology is None or self._is_atomic else topology.n // 2 + 1
        sloppy = None if self._is_atomic else False
        receipts_table = self._opened.receipts_table
        gets: list[Get[Any]] = []
        for key in keys:
            gets.append(make_get(self.table, *key, r, sloppy, self._values))
            gets.append(make_get(receipts_table, *key, None, False))
        results = await self._run_gets(gets)
        errors = [result for result in results if isinstance(result, KvorumError)]
        states = {}
        for key, get, found, receipt in zip(
            keys, gets[::2], results[::2], results[1::2], strict=False
        ):
            is_receipt_unread = isinstance(receipt, KvorumError)
            if isinstance(found, KvorumError) or (
                is_receipt_unread and candidates.get(key) != REDELIVER
            ):
                continue
            if get.table_id != self._opened.table_id:
                raise UnknownTable(f"the name {self.table!r} now belongs to another table")
            # A tombstone or an expired value proves a removal. A missing record does not, if the
            # replicas that responded are still catching up.
            if not found.known and found.may_miss_acknowledged:
                continue
            delivered, index = REDELIVER, 0
            if not is_receipt_unread:
                delivered = receipt.data[0] if receipt else NO_VALUE
                index = max((version.clock for version in receipt._versions), default=0)
            states[key] = _State(found, state_digest(found._versions), delivered, index)
        for error in errors:
            if not states or not isinstance(error, RETRYABLE):
                raise error
        return states

    def _is_skipped(self, key: RecordKey, state: _State, existing: dict[RecordKey, bytes]) -> bool:
        """Return whether ``skip_existing`` applies, because the state predates the consumer."""
        if not self._skip_before or key in self._unconfirmed or state.receipt_index:
            return False
        if existing[key] != state.digest:
            return False
        # The clock of a value in an atomic table is a log index, and says nothing about its age.
        return self._is_atomic or all(
            version.clock <= self._skip_before for version in state.found._versions
        )

    def _receipt(self, key: RecordKey, digest: bytes, index: int, deadline: int) -> Request[Any]:
        record = receipt_record(digest, index, deadline, self._max_clock_skew)
        return requests.make_receipt_put(self._opened, key, record)

    # Requests and failures.

    @property
    def _opened(self) -> ConsumerId:
        assert self._consumer is not None
        return self._consumer

    def _wall(self) -> int:
        """Return the time by the nodes' clocks. The client's own wall clock may be wrong."""
        return self.runtime.lease_now() + self._wall_offset

    async def _run_many(
        self, batch: Sequence[Request[Any]], return_exceptions: bool, waits_for_limits: bool = False
    ) -> list[Any]:
        runtime, call = self.runtime, self.call
        if call is None:
            return await runtime.run_many(
                batch, return_exceptions, waits_for_limits=waits_for_limits
            )
        for request in batch:
            call.apply(request)
        try:
            return await runtime.run_many(
                batch,
                return_exceptions,
                waits_for_limits=waits_for_limits,
                outage=OutageLimit(runtime),
            )
        finally:
            if any(one.done and not isinstance(one.error, TRANSIENT_ERRORS) for one in batch):
                call.note_progress()

    async def _run(self, request: Request[Any]) -> Any:
        return (await self._run_many([request], False))[0]

    async def _on_failure(self, error: KvorumError, deadline: int | None) -> None:
        """Pause after an error, or raise it if it is permanent or the deadline has passed."""
        if isinstance(error, UnknownTable):
            try:
                current_name = (await self._ask(1, 0)).table
            except TRANSIENT_ERRORS:
                current_name = self.table
            except UnknownTable:
                self._give_up_lease()
                if not self._may_be_dropped:
                    raise
                # The drop may be older than this worker, which must then use the successor.
                self._consumer, self._needs_voters = None, True
                return
            if current_name != self.table:
                raise UnknownTable(f"table {self.table!r} has been renamed to {current_name!r}")
            error = QuorumNotMet(f"a node has not heard of the consumer {self.name!r} yet")
        if deadline is not None and self.runtime.now() >= deadline:
            raise error
        if not self._in_outage:
            self._in_outage = True
            self.logger.warning(
                "consumer %r of table %r is paused, retrying: %s", self.name, self.table, error
            )
        await self._back_off(deadline, error)

    async def _back_off(self, deadline: int | None, *errors: KvorumError) -> None:
        left = None if deadline is None else deadline - self.runtime.now()
        await self.runtime.idle(self._backoff.next_pause_us(*errors, at_most_us=left))
