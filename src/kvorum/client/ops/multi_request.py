"""Operations that consist of several requests: read-modify-write, and pipelined bulk requests.

An operation only decides which requests to send next and processes their results. The client does
the waiting, so the same code serves the blocking client and the asyncio client.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, Generic, TypeVar

from msgspec.structs import replace

from kvorum.base.backoff import doubled_pause_us
from kvorum.client.arguments import (
    BYTES,
    CURRENT_VALUES,
    DEFAULT_ATTEMPTS,
    TABLE_DEFAULTS,
    Codec,
    Delete,
    Merge,
    PutOptions,
    V,
    checked_keys,
    contexts_by_key,
    number,
    refuse_context_in_delete_many,
    split_key,
)
from kvorum.client.ops.bulk_window import BulkWindow
from kvorum.client.ops.control_requests import make_get_after
from kvorum.client.ops.outage_limit import OutageLimit
from kvorum.client.ops.requests import Get, Given, Put, Request, make_delete, make_get, make_put
from kvorum.client.results import Found, Stored, after_read, live_versions
from kvorum.errors import BadRequest, Conflict, KvorumError, OutcomeUnknown, Throttled
from kvorum.model.quorum import Resolution
from kvorum.model.records.record import Value
from kvorum.wire.client_frames import ABSOLUTE_EXPIRY, LWW, NO_EXPIRY, READ_FIRST, TABLE_TTL_FIRST

WINDOW: Final = 256  # The maximum number of requests in flight.
# Requests are submitted in batches of at least ``WINDOW`` divided by this number.
BATCHES_PER_WINDOW: Final = 16
# The maximum bytes of the requests in flight and their expected responses.
WINDOW_BYTES: Final = 8 << 20
# The limit shrinks by the size of each response that took longer than ``RESPONSE_TARGET_US``, so
# that the client's other requests do not wait behind a long download. Faster responses restore it.
WINDOW_BYTES_MIN: Final = 128 << 10
RESPONSE_TARGET_US: Final = 1_000_000
# The assumed size of a get's response, until responses have arrived.
ASSUMED_RESPONSE_BYTES: Final = 512 << 10
# The initial upper limit of the random pause after a conflict, in microseconds. The limit doubles
# with each conflict.
FIRST_BACKOFF_US: Final = 4_000
LONGEST_BACKOFF_US: Final = 500_000
# A conflict is not retried in the last tenth of the timeout, or if less time is left than two
# rounds would take. A put that the timeout cuts off would have an unknown outcome.
RESERVE_DIVISOR: Final = 10
RESERVE_ROUNDS: Final = 2
# The download of a value of at least this size does not count toward the timeout of an update, as
# far as the slowest supported link explains it. Each transfer only has to fit into the timeout.
LARGE_VALUE_BYTES: Final = 16 << 10
SLOW_LINK_US_PER_BYTE: Final = 8

RETURNED_NONE: Final = (
    "the function of update() returned None; nothing was written. Return the new value, or "
    "kvorum.DELETE to delete the key"
)

T = TypeVar("T")


def _timestamp_of(read: tuple[Value, object]) -> int:
    return read[0].clock


class Update(Generic[V]):
    """A read-modify-write: a get, a merge and a put, with retries.

    The client runs ``request`` and calls ``advance``, and repeats this until ``advance`` returns
    False.

    In atomic and last-write-wins tables the put is conditional, and a conflict starts a new round.
    In any table, so does the expiry of a value whose lifetime the put would inherit.

    A put with an unknown outcome may have been applied and then replaced, so ``merge`` is not
    called again. The same put is resent instead, and the session remembers its id until the update
    ends (``Put.held``). In an atomic table, the leader recognizes the id. In other tables, the key
    is read first, and the outcome stays unknown if another write may have replaced the put.
    """

    def __init__(
        self,
        get: Get[V],
        merge: Merge[V],
        options: PutOptions,
        attempts: Given,
        keep_ttl: bool | None = None,
    ) -> None:
        # Without an explicit limit, all attempts share the client's timeout, and conflicts are
        # retried until it ends. Otherwise each attempt has a timeout of its own.
        self.has_one_timeout = attempts is DEFAULT_ATTEMPTS
        if number("attempts", attempts) < 1:
            raise BadRequest(f"attempts={attempts}: must be at least 1")
        self._options = options
        self._keep_ttl = keep_ttl
        self._merge = merge
        self._attempts = attempts
        self._conflicts = 0
        self.backoff_us = 0  # The upper bound of the next pause, in microseconds.
        # All puts of this update. The session remembers their ids until the update ends.
        self.puts: list[Put[Any]] = []
        self._put_in_doubt: Put[V] | None = None  # The last put, if its outcome is unknown.
        self._found: Found[V] | None = None  # The versions that the last put replaces.
        # The update's first get request. Later reads are made with copies of it.
        self._get = get.for_update(options.w)
        self.request: Get[V] | Put[V] = get

    def advance(self, is_in_time: bool = True, has_time_left: bool = True) -> bool:
        """Process the finished ``request`` and prepare the next one. Returns False at the end.

        If ``backoff_us`` is not 0 afterwards, the caller pauses for a random time below it.
        ``is_in_time`` says that there is time for another round after a conflict, and
        ``has_time_left`` that there is any time for resending a put.
        """
        request = self.request
        self.backoff_us = 0
        if isinstance(request, Get):
            if request.error is not None:
                return False
            if self._put_in_doubt is None:
                self._prepare_put(request)
                return True
            self.request = self._put_in_doubt
            return self._may_resend(self._put_in_doubt, request.outcome().put_ids)
        if isinstance(request.error, Conflict):
            self._put_in_doubt = None  # A conflict proves that no attempt of the put was applied.
            self._conflicts += 1
            if self.has_one_timeout:
                # Do not count this attempt, because retries after a conflict are limited only by
                # the timeout.
                self._attempts += 1
            if not self._attempts or (self.has_one_timeout and not is_in_time):
                return False
            self.backoff_us = doubled_pause_us(
                FIRST_BACKOFF_US, LONGEST_BACKOFF_US, self._conflicts - 1
            )
            self.request = self._get.clone()
            return True
        if isinstance(request.error, OutcomeUnknown):
            self._put_in_doubt = request
            if self._attempts and (has_time_left or not self.has_one_timeout):
                self._attempts -= 1
                if not request.is_idempotent:
                    self.request = self._get.clone()
                return True
        return False

    def _may_resend(self, put: Put[V], found_ids: tuple[bytes, ...]) -> bool:
        """Return whether a read shows that no later write has replaced a put that is in doubt.

        A put that the read has found is resent too, so that the response confirms the quorum.
        """
        assert self._found is not None
        merged_ids = self._found.put_ids
        return (
            not found_ids
            or put.put_id in found_ids
            or any(put_id in merged_ids for put_id in found_ids)
        )

    def _prepare_put(self, request: Get[V]) -> None:
        found = request.outcome()
        self._attempts -= 1
        self._found = found
        table, key, sort_key = request.table, request.partition_key, request.sort_key
        context = found.context
        values, versions, codec = found.values, live_versions(found), request.codec
        # The values of a set or map do not correspond to its versions, and its put is refused.
        newest_first = sorted(zip(versions, values, strict=False), key=_timestamp_of, reverse=True)
        read = [] if found.resolution in (Resolution.SET, Resolution.MAP) else newest_first
        with_undecoded = codec._undecoded_parts([(one.data, value) for one, value in read])
        merged = self._merge(values)
        write: Put[V]
        if merged is None:
            raise BadRequest(RETURNED_NONE)
        if isinstance(merged, Delete):
            options = replace(self._options, ttl=0, content_type=b"")
            write = make_delete(table, key, context, sort_key, options)
        else:
            options = self._options_for(versions)
            write = make_put(table, key, merged, context, sort_key, options, 0, codec)
            write.value = with_undecoded(write.value, merged)
            is_inherited = options is not self._options and options.ttl != NO_EXPIRY
            write.keeps_expiry = is_inherited and found.resolution is not Resolution.ATOMIC
        if found._flags & LWW:
            write.flags |= READ_FIRST  # Together with a context, this makes the put conditional.
        write.held = True
        self.puts.append(write)
        self.request = write

    def _options_for(self, replaced: list[Value]) -> PutOptions:
        """Return the options of the put, with the lifetime that it inherits from these values."""
        options, ends = self._options, [version.expiry for version in replaced]
        if not ends:
            return options
        kept = ABSOLUTE_EXPIRY + max(ends) if all(ends) else NO_EXPIRY
        if self._keep_ttl:
            return replace(options, ttl=kept)
        if self._keep_ttl is None and not options.ttl and kept != NO_EXPIRY:
            return replace(options, ttl=TABLE_TTL_FIRST + kept)
        return options

    def outcome(self) -> Stored[V]:
        request = self.request
        if request.error is not None and isinstance(request, Get):
            self._check_doubt(request.error)
        if isinstance(request.error, Conflict):
            limit = "timeout_seconds of the client" if self.has_one_timeout else "attempts"
            raise Conflict(
                f"{request.error}. update() gave up after {self._conflicts} conflicting "
                f"write(s): try again, or raise {limit}. For a number, use add() in an atomic "
                "table instead",
                request.error.found,
            )
        if isinstance(request, Get):
            request.outcome()
            raise AssertionError(
                "internal error in kvorum: update() did not write after a successful read; "
                "please report this bug"
            )
        return after_read(request.outcome(), self._found)

    def _check_doubt(self, error: KvorumError) -> None:
        """Raise ``OutcomeUnknown`` instead of ``error`` if an earlier put may have been applied."""
        doubted = self._put_in_doubt
        if doubted is not None:
            raise OutcomeUnknown(
                "an earlier attempt of this update may have been applied, and the read before the "
                f"next attempt failed: {error}. Read the key before you repeat the update",
                doubted.put_id,
            ) from error


class UpdateClock:
    """Divides the client's timeout among the requests and pauses of an update."""

    def __init__(self, now: int, timeout_us: int) -> None:
        self._timeout_us = timeout_us
        self.deadline = now + timeout_us
        # Time that the requests get back, because ``merge`` or a large download has taken it.
        self._credit_us = 0
        self._reserve_us = timeout_us // RESERVE_DIVISOR

    def restart(self, now: int) -> None:
        self.deadline, self._credit_us = now + self._timeout_us, 0

    def left_us(self, now: int) -> int:
        """Return the time that is left for requests."""
        return self.deadline + self._credit_us - now

    def retry_left_us(self, now: int) -> int:
        """Return for how much longer a new round may begin."""
        return min(self.deadline - now, self.left_us(now) - self._reserve_us)

    def note_merge(self, duration_us: int) -> None:
        self._credit_us += duration_us

    def note_request(self, request: Request[Any], duration_us: int) -> None:
        # A round consists of two requests.
        self._reserve_us = max(
            self._timeout_us // RESERVE_DIVISOR,
            min(2 * RESERVE_ROUNDS * duration_us, self._timeout_us // 2),
        )
        if isinstance(request, Get) and request.answer_bytes >= LARGE_VALUE_BYTES:
            self._credit_us += min(duration_us, request.answer_bytes * SLOW_LINK_US_PER_BYTE)


class Pipeline(Generic[T]):
    """Runs many requests, with a limited number in flight at once.

    The client submits the requests that ``refill`` yields, waits until some have finished, and
    repeats this until ``finished`` is true. An item with invalid arguments counts as a refused
    request. Writes of one key can be in flight together, because the session keeps them in order
    (``client/core/key_order.py``).

    The bytes in flight are limited too. A put counts with the size of its value. The size of a
    get's response is estimated as the largest recent response, and this estimate decays by a
    quarter with each response.
    """

    def __init__(
        self,
        requests: Iterable[Request[T] | KvorumError],
        window: int = WINDOW,
        congestion: BulkWindow | None = None,
        outage: OutageLimit | None = None,
    ) -> None:
        self._outage = outage
        self._window = window  # The maximum number of requests in flight.
        self._congestion = congestion or BulkWindow()
        self._batch_min = max(1, window // BATCHES_PER_WINDOW)
        self._source: Iterator[Request[T] | KvorumError] = iter(requests)
        self._results: list[T | KvorumError | None] = []
        # The unfinished requests, by their index in the results.
        self._open: dict[int, Request[T]] = {}
        self._exhausted = False
        # Whether ``refill`` has done nothing, so that the caller can resend throttled requests.
        self.is_throttled = False
        self._gets = 0  # The number of unfinished gets.
        self._answer_bytes = ASSUMED_RESPONSE_BYTES
        self._window_bytes = WINDOW_BYTES

    def refill(self, now: int = 0, stops_if_throttled: bool = False) -> Iterator[list[Request[T]]]:
        """Yield batches of requests to submit, until the window is full.

        Batches let the nodes start working while the next requests are being built. Each batch
        costs system calls, so batches grow with the number of requests that the nodes already have.
        """
        # Another thread can finish requests meanwhile. Only those that were done before the search
        # for throttled requests are collected.
        requests = self.open_requests()[::-1]
        done = [request.done for request in requests]
        self.is_throttled = stops_if_throttled and any(
            isinstance(request.error, Throttled) for request in requests
        )
        if self.is_throttled:
            return
        size = self._take_results(now, done)
        window = self._congestion.size(self._window, now)
        outage = self._outage
        left_us = None if outage is None else outage.time_left_us()
        if outage is not None and left_us == 0:
            self._fail_unsent(outage.error())
        batch: list[Request[T]] = []
        while (
            not self._exhausted
            and len(self._open) < window
            and size + self._gets * self._answer_bytes < self._window_bytes
        ):
            candidate = next(self._source, None)
            if candidate is None:
                self._exhausted = True
                break
            if isinstance(candidate, KvorumError):
                self._results.append(candidate)
                continue
            request: Request[Any] = candidate
            request.waits_for_link = True
            if left_us is not None:
                request.timeout = left_us
            self._gets += isinstance(request, Get)
            self._open[len(self._results)] = request
            self._results.append(None)
            batch.append(request)
            size += request.size
            if len(batch) >= self._batch_min and 2 * len(batch) >= len(self._open):
                yield batch
                batch = []
        if batch:
            yield batch

    def _fail_unsent(self, error: KvorumError) -> None:
        for item in self._source:
            self._results.append(item if isinstance(item, KvorumError) else error)
        self._exhausted = True

    def _take_results(self, now: int, done: list[bool]) -> int:
        """Collect the results of finished requests, to free their memory.

        ``done`` says which open requests to collect, from the last to the first. Returns the total
        size in bytes of the others.
        """
        size, last_sent_at, is_congested = 0, -1, False
        has_results = any(done)
        failed: list[Request[Any]] = []
        for index, request in list(self._open.items()):
            if done.pop():
                last_sent_at = max(last_sent_at, request.sent_at)
                is_congested = is_congested or request.met_congestion
                error = request.error
                self._results[index] = error if error is not None else request.outcome()
                del self._open[index]
                if error is not None:
                    failed.append(request)
                if isinstance(request, Get):
                    self._gets -= 1
                    if error is None:
                        self._answer_bytes -= self._answer_bytes >> 2
                        self._answer_bytes = max(self._answer_bytes, request.answer_bytes)
                        self._adapt_window(request.answer_bytes, now - request.sent_at)
            else:
                size += request.size
        if has_results and self._outage is not None:
            self._outage.note_round(failed)
        if is_congested:
            self._congestion.on_congestion(self._window, last_sent_at, now)
        return size

    def _adapt_window(self, size: int, elapsed_us: int) -> None:
        if elapsed_us > RESPONSE_TARGET_US:
            self._window_bytes = max(self._window_bytes - size, WINDOW_BYTES_MIN)
        elif self._window_bytes < WINDOW_BYTES:
            self._window_bytes = min(self._window_bytes + size, WINDOW_BYTES)

    @property
    def finished(self) -> bool:
        return self._exhausted and not self._open

    def open_requests(self) -> list[Request[T]]:
        return list(self._open.values())

    def submitted_requests(self) -> list[Request[T]]:
        """Return the open requests, without those that the client has yet to submit."""
        return [request for request in self._open.values() if request.deadline]

    def abort(self, error: KvorumError) -> list[T | KvorumError]:
        """Return the results of writes after ``error`` has ended the call early.

        The error is the result of each write that was not submitted. One more copy stands for the
        items that were never taken from the source.
        """
        for index, request in self._open.items():
            if request.done:
                failure = request.error
                self._results[index] = failure if failure is not None else request.outcome()
            elif request.deadline:
                text = f"the call ended before the response arrived: {error}"
                self._results[index] = OutcomeUnknown(text, request.put_id)
            else:
                self._results[index] = error
        if not self._exhausted:
            self._results.append(error)
        return self.results()

    def results(self) -> list[T | KvorumError]:
        """Return results and errors in the order of the requests."""
        return [result for result in self._results if result is not None]


def all_succeeded(results: list[T | KvorumError]) -> list[T]:
    """Return the results, or raise the first error among them."""
    succeeded: list[T] = []
    for result in results:
        if isinstance(result, KvorumError):
            raise result
        succeeded.append(result)
    return succeeded


def gets_of(
    table: str,
    keys: Given,
    r: Given,
    sloppy: Given,
    codec: Codec[Any] = BYTES,
    after: Given = None,
) -> Iterator[Request[Any] | KvorumError]:
    contexts = {} if after is None else contexts_by_key(after)
    for given in checked_keys(keys):
        try:
            key, sort_key = split_key(given) if isinstance(given, tuple) else (given, b"")
            get = make_get(table, key, sort_key, r, sloppy, codec)
            context = contexts.get((get.partition_key, get.sort_key)) if contexts else None
            if context is None:
                yield get
            else:
                yield make_get_after(table, key, sort_key, context, r, sloppy, codec)
        except KvorumError as error:
            yield error


def deletes_of(table: str, keys: Given, options: PutOptions) -> Iterator[Put[Any] | KvorumError]:
    if isinstance(keys, Mapping):
        for value in keys.values():
            refuse_context_in_delete_many(value)
    for given in checked_keys(keys):
        try:
            key, sort_key = split_key(given) if isinstance(given, tuple) else (given, b"")
            refuse_context_in_delete_many(sort_key)
            yield make_delete(table, key, None, sort_key, options)
        except KvorumError as error:
            yield error


def puts_of(
    table: str,
    items: Given,
    options: PutOptions = TABLE_DEFAULTS,
    flags: int = 0,
    codec: Codec[Any] = BYTES,
) -> Iterator[Put[Any] | KvorumError]:
    for item in items.items() if isinstance(items, Mapping) else items:
        try:
            if not isinstance(item, tuple | list) or len(item) not in (2, 3):
                raise BadRequest(
                    f"an item must be (key, value) or (key, value, context), not {item!r}"
                )
            given, value = item[0], item[1]
            key, sort_key = split_key(given) if isinstance(given, tuple) else (given, b"")
            # ``flags`` has ``READ_FIRST`` for ``set_many``, and is 0 for ``put_many``.
            context = item[2] if len(item) == 3 else None if flags else CURRENT_VALUES
            # With a context, the put replaces the versions in it, and not all that a read finds.
            item_flags = 0 if context else flags
            put = make_put(table, key, value, context, sort_key, options, item_flags, codec)
            # Drop the reference to the value. Otherwise the list of results would keep all written
            # values in memory.
            put.given = None
            yield put
        except KvorumError as error:
            yield error
