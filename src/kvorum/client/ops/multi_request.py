"""What takes several requests: a read-modify-write, and many requests in a window.

An operation says which requests to make next and takes note of what became of them; the
shells wait. So it is written once for both.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, Generic, TypeVar

from msgspec.structs import replace

from kvorum.client.arguments import (
    AS_THE_TABLE,
    BYTES,
    DEFAULT_ATTEMPTS,
    Codec,
    Merge,
    PutOptions,
    V,
    contexts_by_key,
    number,
    several,
    split_key,
)
from kvorum.client.ops.control_requests import ask_after
from kvorum.client.ops.requests import Get, Given, Put, Request, make_delete, make_get, make_put
from kvorum.client.results import Stored
from kvorum.errors import BadRequest, Conflict, KvorumError, OutcomeUnknown
from kvorum.wire.client_frames import READ_FIRST

WINDOW: Final = 256  # requests in flight at once
PARTS: Final = 16  # a window is so many times the smallest part
WINDOW_BYTES: Final = 8 << 20  # and the keys and values in them, and in their answers
ANSWER_BYTES: Final = 512 << 10  # what is expected of the first gets, until one is answered
# Limits of the random pause after a conflict, in microseconds. The limit doubles each time.
FIRST_BACKOFF: Final = 4_000
LONGEST_BACKOFF: Final = 500_000

T = TypeVar("T")


class Update(Generic[V]):
    """Get, merge, put; and where the put's outcome stays in doubt, find out or do it again.

    The shell runs ``request`` until it is done and calls ``advance``, again and again until
    that says False. The put is held: it may be sent to any owner and asked for again under its
    put id, which is one write wherever that id is met.
    """

    def __init__(self, get: Get[V], merge: Merge[V], options: PutOptions, attempts: Given) -> None:
        # Without an explicit limit, conflicts are retried until the client's timeout.
        self._retries_conflicts = attempts is DEFAULT_ATTEMPTS
        if number("attempts", attempts) < 1:
            raise BadRequest(f"attempts={attempts}: must be at least 1")
        self._options = options
        self._merge = merge
        self._attempts = attempts
        self._conflicts = 0
        self.backoff = 0  # in microseconds
        self.puts: list[Put[Any]] = []  # every one made; released when all is over
        self._doubted: Put[V] | None = None  # the last one whose outcome was unknown
        self._get = get  # the first one
        self.request: Get[V] | Put[V] = get

    def advance(self, is_in_time: bool = True) -> bool:
        """Take note that ``request`` is done; return False if it was the last one.

        If ``backoff`` is not 0 afterwards, the caller pauses for a random time below it.
        """
        request = self.request
        self.backoff = 0
        if isinstance(request, Get):
            if request.error is not None:
                return False
            self._go_on_from(request)
            return True
        if isinstance(request.error, Conflict):
            self._conflicts += 1
            if self._retries_conflicts:
                self._attempts += 1  # Only the time limits these retries.
            if not self._attempts or (self._retries_conflicts and not is_in_time):
                return False
            self.backoff = min(FIRST_BACKOFF << min(self._conflicts - 1, 16), LONGEST_BACKOFF)
            self.request = self._get.anew()
            return True
        if isinstance(request.error, OutcomeUnknown):
            self._doubted = request
            if self._attempts:
                self.request = self._get.anew()
                return True
        return False

    def _go_on_from(self, request: Get[V]) -> None:
        found = request.outcome()
        self._attempts -= 1
        shown = found.put_ids
        for put in self.puts[::-1]:
            if put.put_id in shown:
                # It is there; asked for again, it is answered when as many hold it as was wanted.
                self.request = put
                return
        table, key, sort_key = request.table, request.partition_key, request.sort_key
        context = found.context
        try:
            merged = self._merge(found.values)
            made: Put[V]
            if merged is None:
                options = replace(self._options, ttl=0, content_type=b"")
                made = make_delete(table, key, context, sort_key, options)
            else:
                options = self._options
                made = make_put(table, key, merged, context, sort_key, options, 0, request.codec)
        except KvorumError as error:
            self._check_doubt(error)
            raise
        made.held = True
        self.puts.append(made)
        self.request = made

    def outcome(self) -> Stored[V]:
        request = self.request
        if request.error is not None:
            self._check_doubt(request.error)
        if isinstance(request.error, Conflict):
            limit = "timeout_seconds of the client" if self._retries_conflicts else "attempts"
            raise Conflict(
                f"{request.error}. update() gave up after {self._conflicts} conflicting write(s): "
                f"try again, raise {limit}, or use add() for a number",
                request.error.found,
            )
        if isinstance(request, Get):
            request.outcome()
            raise AssertionError("a get that succeeds is followed by a put")
        return request.outcome()

    def _check_doubt(self, error: KvorumError) -> None:
        """Raise ``OutcomeUnknown`` for ``error`` if an earlier put may have been written."""
        doubted = self._doubted
        if doubted is not None and not isinstance(error, OutcomeUnknown):
            what = "it could not be read again" if isinstance(self.request, Get) else "at last"
            raise OutcomeUnknown(f"in doubt; {what}: {error}", doubted.put_id) from error


class Pipeline(Generic[T]):
    """Many requests, of which a bounded number is in flight at once.

    The shell submits what ``refill`` yields, waits until some are done, and begins again, until
    ``finished``. A request that could not even be made counts as one that was refused.

    A put counts with its value. What a get will bring nobody knows, so it counts with what the
    last ones have brought: the most of them, which is forgotten a quarter with each answer.
    """

    def __init__(self, requests: Iterable[Request[T] | KvorumError], window: int = WINDOW) -> None:
        self._window = window  # requests in flight at once
        self._part = max(1, window // PARTS)
        self._source: Iterator[Request[T] | KvorumError] = iter(requests)
        self._results: list[T | KvorumError | None] = []
        self._open: dict[int, Request[T]] = {}  # by index in the results
        self._exhausted = False
        self._gets = 0  # of those that are open
        self._next: Request[Any] | KvorumError | None = None  # waits for another of its key
        self._replaced: set[tuple[bytes, bytes]] = set()  # keys that open ones read and write
        self._answer_bytes = ANSWER_BYTES

    def refill(self) -> Iterator[list[Request[T]]]:
        """Yield the next requests to submit, until the window is full.

        They come in parts, so that nodes work on one while the next is made. Each part costs system
        calls, so it is as large as what the nodes have to work on meanwhile.
        """
        size = self._take_results()
        made: list[Request[T]] = []
        while (
            not self._exhausted
            and len(self._open) < self._window
            and size + self._gets * self._answer_bytes < WINDOW_BYTES
        ):
            following = self._next or next(self._source, None)
            self._next = None
            if following is None:
                self._exhausted = True
                break
            if isinstance(following, Put) and following.flags & READ_FIRST:
                # Two of one key at a time would not see each other, and leave two values.
                place = (following.partition_key, following.sort_key)
                if place in self._replaced:
                    self._next = following
                    break
                self._replaced.add(place)
            elif isinstance(following, KvorumError):
                self._results.append(following)
                continue
            request: Request[Any] = following
            self._gets += isinstance(request, Get)
            self._open[len(self._results)] = request
            self._results.append(None)
            made.append(request)
            size += request.size
            if len(made) >= self._part and 2 * len(made) >= len(self._open):
                yield made
                made = []
        if made:
            yield made

    def _take_results(self) -> int:
        """Put by what is done, so that its bytes are let go; return the bytes still open."""
        size = 0
        for index, request in list(self._open.items()):
            if request.done:
                error = request.error
                self._results[index] = error if error is not None else request.outcome()
                del self._open[index]
                if isinstance(request, Put):
                    self._replaced.discard((request.partition_key, request.sort_key))
                elif isinstance(request, Get):
                    self._gets -= 1
                    if error is None:
                        self._answer_bytes -= self._answer_bytes >> 2
                        self._answer_bytes = max(self._answer_bytes, request.answer_bytes)
            else:
                size += request.size
        return size

    @property
    def finished(self) -> bool:
        return self._exhausted and not self._open

    def open_requests(self) -> list[Request[T]]:
        return list(self._open.values())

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
    for given in several(keys):
        try:
            key, sort_key = split_key(given) if isinstance(given, tuple) else (given, b"")
            get = make_get(table, key, sort_key, r, sloppy, codec)
            context = contexts.get((get.partition_key, get.sort_key)) if contexts else None
            if context is None:
                yield get
            else:
                yield ask_after(table, key, sort_key, context, r, sloppy, codec)
        except KvorumError as error:
            yield error


def deletes_of(table: str, keys: Given, options: PutOptions) -> Iterator[Put[Any] | KvorumError]:
    for given in several(keys):
        try:
            key, sort_key = split_key(given) if isinstance(given, tuple) else (given, b"")
            yield make_delete(table, key, None, sort_key, options)
        except KvorumError as error:
            yield error


def puts_of(
    table: str,
    items: Given,
    options: PutOptions = AS_THE_TABLE,
    flags: int = 0,
    codec: Codec[Any] = BYTES,
) -> Iterator[Put[Any] | KvorumError]:
    for item in items.items() if isinstance(items, Mapping) else items:
        try:
            if not isinstance(item, tuple | list) or len(item) not in (2, 3):
                raise BadRequest(f"an item is (key, value) or (key, value, context), not {item!r}")
            key, value = item[0], item[1]
            context = item[2] if len(item) == 3 else None
            made = make_put(table, key, value, context, b"", options, flags, codec)
            made.given = None  # Else the list of all answers would keep all values in memory.
            yield made
        except KvorumError as error:
            yield error
