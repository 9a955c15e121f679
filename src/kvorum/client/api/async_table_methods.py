"""What a table can be asked, as coroutines; ``sync_table_methods.py`` has the same for the blocking client.

These methods are written here and in ``async_admin_methods.py`` alone: ``python -m
scripts.unasync`` makes the blocking ones of them. The signatures stand in full, for editors and
type checkers. What the methods do stands in ``client/ops/requests.py`` and ``client/ops/multi_request.py``.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import AsyncIterator, Iterable
from typing import TYPE_CHECKING, Any, Literal, TypeVar, overload

from kvorum.client.arguments import (
    DEFAULT_ATTEMPTS,
    After,
    Codec,
    Context,
    Items,
    Key,
    Lifetime,
    Merge,
    NoSuchArgument,
    Number,
    PutItems,
    RecordKey,
    V,
    absent,
    no_default,
    no_such_argument,
    put_options,
    timeout_microseconds,
    wait_microseconds,
)
from kvorum.client.listing import KeyWalk, RangeWalk, Record, RecordWalk, range_query
from kvorum.client.ops import control_requests, multi_request, requests
from kvorum.client.ops.requests import Call, Request
from kvorum.client.ops.runtime import AsyncRuntime
from kvorum.client.results import AnyTable, Found, Stored
from kvorum.errors import BadRequest, KvorumError
from kvorum.model.quorum import DurabilityName
from kvorum.wire.client_frames import READ_FIRST

if TYPE_CHECKING:
    from kvorum.client.async_feed import AsyncChangeFeed

T = TypeVar("T")


class AsyncCalls(AsyncRuntime):
    """Runs the requests of one client."""

    _call: type[Call]  # who waits for requests

    @abstractmethod
    def _submit(self, made: list[Any], call: Any) -> None:
        """Send requests, and count them as open for the call."""

    @abstractmethod
    async def _wait(self, call: Any, made: list[Any]) -> None:
        """Wait until no more than ``call.enough`` of the requests ``made`` are open."""

    @abstractmethod
    def _release(self, puts: Iterable[requests.Put[Any]]) -> None:
        """Forget puts that are not sent again."""

    async def _save_positions(self) -> None:
        """Save the positions of all change feeds. Called before the client is closed."""
        for reader in list(self._readers):
            await reader.save_or_warn()

    async def _run(self, request: Request[T]) -> T:
        if self._starting_feeds:
            await self._wait_for_feeds()
        call = self._call()
        self._submit([request], call)
        await self._wait(call, [request])
        return request.outcome()

    async def _run_many(
        self,
        made: Iterable[Request[Any] | KvorumError],
        return_exceptions: bool,
        window: int = multi_request.WINDOW,
    ) -> list[Any]:
        """Return the results in order; errors among them, or else the first one is raised."""
        if self._starting_feeds:
            await self._wait_for_feeds()
        pipeline = multi_request.Pipeline(made, window)
        call = self._call()
        while not pipeline.finished:
            for part in pipeline.refill():
                self._submit(part, call)
            call.enough = call.open // 2
            await self._wait(call, pipeline.open_requests())
        results = pipeline.results()
        return results if return_exceptions else multi_request.all_succeeded(results)

    async def _run_update(self, update: multi_request.Update[V]) -> Stored[V]:
        if self._starting_feeds:
            await self._wait_for_feeds()
        deadline = self._now() + self._timeout
        try:
            while True:
                call = self._call()
                self._submit([update.request], call)
                await self._wait(call, [update.request])
                if not update.advance(is_in_time=self._now() < deadline):
                    return update.outcome()
                if update.backoff:
                    left = max(0, deadline - self._now())
                    await self._sleep(min(self._random_below(update.backoff), left))
        finally:
            self._release(update.puts)


class AsyncTableCalls(AnyTable[V]):
    """Reads and writes of the keys of one table."""

    __slots__ = ("_client",)

    def __init__(self, client: AsyncCalls, name: str, values: Codec[V]) -> None:
        AnyTable.__init__(self, name, values)
        self._client = client

    async def __getitem__(self, key: Key) -> V:
        """Return the one value. Raises ``KeyError`` for none, ``SiblingsError`` for several."""
        return self._one_value(key, await self.get(key))

    async def get(
        self,
        key: Key,
        *default: NoSuchArgument,
        sort_key: Key = b"",
        r: int | None = None,
        sloppy: bool | None = None,
        after: Context | None = None,
        **unknown: NoSuchArgument,
    ) -> Found[V]:
        """Read a key from ``r`` replicas: its values, and the context to write with.

        With ``after``, the context of a get or write of this key, the answer has seen all that this
        has. If that cannot be found in time it raises ``QuorumNotMet``.
        """
        if default:
            raise no_default("await table.get(key)")
        if unknown:
            raise no_such_argument(self.get, unknown)
        if after is not None:
            return await self._client._run(
                control_requests.ask_after(self.name, key, sort_key, after, r, sloppy, self._values)
            )
        return await self._client._run(
            requests.make_get(self.name, key, sort_key, r, sloppy, self._values)
        )

    async def set(
        self,
        key: Key,
        value: V,
        *,
        sort_key: Key = b"",
        ttl_seconds: Lifetime | None = None,
        w: int | None = None,
        durability: DurabilityName | None = None,
        sloppy: bool | None = None,
        content_type: str = "",
        retry: bool = False,
        **unknown: NoSuchArgument,
    ) -> Stored[V]:
        """Write a value in place of all that a read would find now.

        The node reads first, in the same request. What others write meanwhile is not replaced: it
        stays as a sibling. ``retry`` is as in ``put``.
        """
        if unknown:
            raise no_such_argument(self.set, unknown)
        kind = content_type or self._values.content_type
        options = put_options(w, durability, sloppy, retry, ttl_seconds, kind)
        return await self._client._run(
            requests.make_put(
                self.name, key, value, None, sort_key, options, READ_FIRST, self._values
            )
        )

    async def put(
        self,
        key: Key,
        value: V,
        *,
        context: Context | None = None,
        sort_key: Key = b"",
        ttl_seconds: Lifetime | None = None,
        w: int | None = None,
        durability: DurabilityName | None = None,
        sloppy: bool | None = None,
        content_type: str = "",
        retry: bool = False,
        if_absent: bool = False,
        **unknown: NoSuchArgument,
    ) -> Stored[V]:
        """Write a value over what ``context`` has seen.

        Without a context this is a blind write: a sibling of whatever is there. With ``retry``
        a put whose outcome is in doubt is sent to other nodes too, under the same put id.

        An atomic table raises ``Conflict``, with what is there, if that is not what ``context`` has
        seen; or with ``if_absent``, if the key has any value.
        """
        if unknown:
            raise no_such_argument(self.put, unknown)
        kind = content_type or self._values.content_type
        options = put_options(w, durability, sloppy, retry, ttl_seconds, kind)
        if if_absent:
            context = absent(context)
        return await self._client._run(
            requests.make_put(self.name, key, value, context, sort_key, options, 0, self._values)
        )

    async def add(
        self,
        key: Key,
        number: Number = 1,
        *,
        at_least: Number | None = None,
        at_most: Number | None = None,
        sort_key: Key = b"",
        ttl_seconds: Lifetime | None = None,
        **unknown: NoSuchArgument,
    ) -> Stored[V]:
        """Add a number to the one that an atomic table has there, or to 0; return the sum.

        It counts once, however often it has to be sent. Raises ``Conflict``, and changes nothing,
        if the sum would be below ``at_least`` or above ``at_most``. Numbers are decimal texts.
        """
        if unknown:
            raise no_such_argument(self.add, unknown)
        options = put_options(None, None, None, True, ttl_seconds, self._values.content_type)
        return await self._client._run(
            requests.make_add(
                self.name, key, number, at_least, at_most, sort_key, options, self._values
            )
        )

    async def delete(
        self,
        key: Key,
        context: Context | None = None,
        *,
        sort_key: Key = b"",
        w: int | None = None,
        durability: DurabilityName | None = None,
        sloppy: bool | None = None,
        retry: bool = False,
        **unknown: NoSuchArgument,
    ) -> Stored[V]:
        """Delete what ``context`` has seen; without one, all that the node reads first."""
        if unknown:
            raise no_such_argument(self.delete, unknown)
        options = put_options(w, durability, sloppy, retry)
        made = requests.make_delete(self.name, key, context, sort_key, options)
        made.codec = self._values
        return await self._client._run(made)

    async def touch(
        self,
        key: Key,
        ttl_seconds: Lifetime | None = None,
        *,
        context: Context | None = None,
        sort_key: Key = b"",
        w: int | None = None,
        durability: DurabilityName | None = None,
        sloppy: bool | None = None,
        retry: bool = False,
        **unknown: NoSuchArgument,
    ) -> Stored[V] | None:
        """Give the value of a key another time to live, from now on; None if there is no value.

        Without ``ttl_seconds`` it is that of the table. What others write meanwhile stays. With the
        ``context`` of a get or put, in an atomic table, it is done only if the key has not changed
        since, and raises ``Conflict`` else. Raises ``TooManySiblings`` if there are several values,
        which have to be merged first.
        """
        if unknown:
            raise no_such_argument(self.touch, unknown)
        options = put_options(w, durability, sloppy, retry, ttl_seconds)
        made = requests.make_touch(self.name, key, context, sort_key, options)
        made.codec = self._values
        stored: Stored[V] = await self._client._run(made)
        return stored if stored.acks else None

    async def update(
        self,
        key: Key,
        merge: Merge[V],
        *,
        sort_key: Key = b"",
        ttl_seconds: Lifetime | None = None,
        r: int | None = None,
        w: int | None = None,
        durability: DurabilityName | None = None,
        sloppy: bool | None = None,
        content_type: str = "",
        attempts: int = DEFAULT_ATTEMPTS,
        **unknown: NoSuchArgument,
    ) -> Stored[V]:
        """Read the key, pass the tuple of its values to ``merge``, and write the result.

        A result of None deletes the key. ``merge`` may be called more than once:

        - In an atomic table, if another write comes first, the update is retried after a random
          pause. ``Conflict`` is raised when the client's timeout has passed.
        - If the outcome of the write is unknown and a read does not find it, the update is
          retried, up to five times in all.

        An explicit ``attempts`` replaces both limits with a maximum number of calls of ``merge``.
        """
        if unknown:
            raise no_such_argument(self.update, unknown)
        kind = content_type or self._values.content_type
        options = put_options(w, durability, sloppy, True, ttl_seconds, kind)
        get = requests.make_get(self.name, key, sort_key, r, sloppy, self._values)
        return await self._client._run_update(multi_request.Update(get, merge, options, attempts))

    async def wait(
        self,
        key: Key,
        found: Found[V] | None = None,
        timeout_seconds: float = 30.0,
        *,
        sort_key: Key = b"",
        r: int | None = None,
        sloppy: bool | None = None,
    ) -> Found[V]:
        """Wait until a get would find something else than ``found``, and return that.

        Without ``found`` this waits until there is a value. If the time is over, it returns what
        is there then.
        """
        if found is not None and not isinstance(found, Found):
            raise BadRequest(f"found={found!r}: must be what a get has returned, or None")
        limit = timeout_microseconds(timeout_seconds)
        began = -1
        question = control_requests.ask_mark(self.name, key, sort_key)
        while True:
            # The mark comes first, so that no write between the two is missed.
            mark = (await self._client._run(question)).mark
            began = question.submitted_at if began < 0 else began
            get = requests.make_get(self.name, key, sort_key, r, sloppy, self._values)
            present: Found[V] = await self._client._run(get)
            left = began + limit - get.submitted_at
            if left <= 0 or (bool(present) if found is None else present != found):
                return present
            question = control_requests.ask_mark(self.name, key, sort_key, mark, left)

    @overload
    async def get_many(
        self,
        keys: Iterable[RecordKey],
        *,
        r: int | None = None,
        sloppy: bool | None = None,
        after: After | None = None,
        return_exceptions: Literal[False] = False,
    ) -> list[Found[V]]: ...
    @overload
    async def get_many(
        self,
        keys: Iterable[RecordKey],
        *,
        r: int | None = None,
        sloppy: bool | None = None,
        after: After | None = None,
        return_exceptions: bool = False,
    ) -> list[Found[V] | KvorumError]: ...
    async def get_many(
        self,
        keys: Iterable[RecordKey],
        *,
        r: int | None = None,
        sloppy: bool | None = None,
        after: After | None = None,
        return_exceptions: bool = False,
    ) -> list[Found[V]] | list[Found[V] | KvorumError]:
        """Read many keys, pipelined; the answers stand in the order of the keys.

        A key may be a pair of key and sort key. ``after`` maps keys to contexts, as in ``get``.
        All are read. If any failed the first failure is raised at the end, unless
        ``return_exceptions`` asks for the exceptions in the places of their answers.
        """
        made = multi_request.gets_of(self.name, keys, r, sloppy, self._values, after)
        return await self._client._run_many(made, return_exceptions)

    @overload
    async def set_many(
        self,
        items: Items[V],
        *,
        ttl_seconds: Lifetime | None = None,
        w: int | None = None,
        durability: DurabilityName | None = None,
        sloppy: bool | None = None,
        content_type: str = "",
        retry: bool = False,
        return_exceptions: Literal[False] = False,
    ) -> list[Stored[V]]: ...
    @overload
    async def set_many(
        self,
        items: Items[V],
        *,
        ttl_seconds: Lifetime | None = None,
        w: int | None = None,
        durability: DurabilityName | None = None,
        sloppy: bool | None = None,
        content_type: str = "",
        retry: bool = False,
        return_exceptions: bool = False,
    ) -> list[Stored[V] | KvorumError]: ...
    async def set_many(
        self,
        items: Items[V],
        *,
        ttl_seconds: Lifetime | None = None,
        w: int | None = None,
        durability: DurabilityName | None = None,
        sloppy: bool | None = None,
        content_type: str = "",
        retry: bool = False,
        return_exceptions: bool = False,
        **unknown: NoSuchArgument,
    ) -> list[Stored[V]] | list[Stored[V] | KvorumError]:
        """Write many values in place of what is there, pipelined, as ``set`` does with one.

        Of a key that comes twice the later value stays. Failures are told as by ``get_many``.
        """
        if unknown:
            raise no_such_argument(self.set_many, unknown)
        kind = content_type or self._values.content_type
        options = put_options(w, durability, sloppy, retry, ttl_seconds, kind)
        made = multi_request.puts_of(self.name, items, options, READ_FIRST, self._values)
        return await self._client._run_many(made, return_exceptions)

    @overload
    async def put_many(
        self,
        items: PutItems[V],
        *,
        ttl_seconds: Lifetime | None = None,
        w: int | None = None,
        durability: DurabilityName | None = None,
        sloppy: bool | None = None,
        content_type: str = "",
        retry: bool = False,
        return_exceptions: Literal[False] = False,
    ) -> list[Stored[V]]: ...
    @overload
    async def put_many(
        self,
        items: PutItems[V],
        *,
        ttl_seconds: Lifetime | None = None,
        w: int | None = None,
        durability: DurabilityName | None = None,
        sloppy: bool | None = None,
        content_type: str = "",
        retry: bool = False,
        return_exceptions: bool = False,
    ) -> list[Stored[V] | KvorumError]: ...
    async def put_many(
        self,
        items: PutItems[V],
        *,
        ttl_seconds: Lifetime | None = None,
        w: int | None = None,
        durability: DurabilityName | None = None,
        sloppy: bool | None = None,
        content_type: str = "",
        retry: bool = False,
        return_exceptions: bool = False,
        **unknown: NoSuchArgument,
    ) -> list[Stored[V]] | list[Stored[V] | KvorumError]:
        """Write many (key, value) or (key, value, context), pipelined, in no promised order.

        All are sent. Failures are told as by ``get_many``.
        """
        if unknown:
            raise no_such_argument(self.put_many, unknown)
        kind = content_type or self._values.content_type
        options = put_options(w, durability, sloppy, retry, ttl_seconds, kind)
        made = multi_request.puts_of(self.name, items, options, 0, self._values)
        return await self._client._run_many(made, return_exceptions)

    @overload
    async def delete_many(
        self,
        keys: Iterable[RecordKey],
        *,
        w: int | None = None,
        durability: DurabilityName | None = None,
        sloppy: bool | None = None,
        retry: bool = False,
        return_exceptions: Literal[False] = False,
    ) -> list[Stored[V]]: ...
    @overload
    async def delete_many(
        self,
        keys: Iterable[RecordKey],
        *,
        w: int | None = None,
        durability: DurabilityName | None = None,
        sloppy: bool | None = None,
        retry: bool = False,
        return_exceptions: bool = False,
    ) -> list[Stored[V] | KvorumError]: ...
    async def delete_many(
        self,
        keys: Iterable[RecordKey],
        *,
        w: int | None = None,
        durability: DurabilityName | None = None,
        sloppy: bool | None = None,
        retry: bool = False,
        return_exceptions: bool = False,
        **unknown: NoSuchArgument,
    ) -> list[Stored[V]] | list[Stored[V] | KvorumError]:
        """Delete all that is there under many keys, pipelined, as ``delete`` does with one.

        Failures are told as by ``get_many``.
        """
        if unknown:
            raise no_such_argument(self.delete_many, unknown)
        options = put_options(w, durability, sloppy, retry)
        made = multi_request.deletes_of(self.name, keys, options)
        return await self._client._run_many(made, return_exceptions)

    async def keys(self, *, prefix: Key = b"") -> AsyncIterator[Any]:
        """Yield every key that begins with ``prefix``, once, in no order that means anything.

        They are asked for as they are needed, and are what single replicas hold. Keys are bytes
        where values are; with ``values=`` they are text, but for those that are not UTF-8.
        """
        walk = KeyWalk(self.name, prefix, self._values)
        while not walk.done:
            for result in await self._client._run_many([walk.next_page()], True):
                for key in walk.take_keys(result):
                    yield key

    async def items(
        self, *, prefix: Key = b"", r: int | None = None, sloppy: bool | None = None
    ) -> AsyncIterator[tuple[Any, Found[V]]]:
        """Yield every key as ``keys`` gives it, and what ``get`` finds there.

        What stands under sort keys is left out; ``records`` has it.
        """
        walk = RecordWalk(self.name, prefix, r, sloppy, self._values, True)
        while made := walk.next_requests():
            for record in walk.read_page(await self._client._run_many(made, True)):
                yield record.key, record.found

    async def records(
        self, *, prefix: Key = b"", r: int | None = None, sloppy: bool | None = None
    ) -> AsyncIterator[Record[V]]:
        """Yield every record: key, sort key and what ``get`` finds there."""
        walk = RecordWalk(self.name, prefix, r, sloppy, self._values, False)
        while made := walk.next_requests():
            for record in walk.read_page(await self._client._run_many(made, True)):
                yield record

    async def range(
        self,
        key: Key,
        *,
        start: Key | None = None,
        end: Key | None = None,
        reverse: bool = False,
        limit: int | None = None,
        r: int | None = None,
        sloppy: bool | None = None,
    ) -> AsyncIterator[Record[V]]:
        """Yield the records of a key from sort key ``start`` up to ``end``, excluded, in order.

        With ``reverse`` the last ones come first. Each is what ``get`` would find; together they
        are not a snapshot. They are asked for as they are needed, ``limit`` at most.
        """
        query = range_query(key, start, end, reverse, r, sloppy)
        walk = RangeWalk(self.name, query, limit, self._values)
        while not walk.done:
            for record in walk.read_page(await self._client._run(walk.next_page())):
                yield record

    def changes(
        self, name: str = "", *, anew: bool = False, timeout_seconds: Lifetime | None = None
    ) -> AsyncChangeFeed[V]:
        """Return an iterator over the changes of an atomic table, in order for each key.

        Without a ``name`` it starts at this call. With a ``name`` it resumes from the position that
        was saved under that name, or starts with the oldest stored change; ``anew`` starts there in
        any case. Changes can be delivered twice, but none is skipped. Consumers with the same name
        each receive every change: they do not share the work.

        The iterator retries during an outage. With ``timeout_seconds`` the iteration ends when no
        change has arrived for that long, and can be resumed. If an outage lasts that long, its
        error is raised. Changes are kept for a day; an older position raises ``BadRequest``.
        """
        # Imported here because few programs need them.
        from kvorum.client.async_feed import AsyncChangeFeed
        from kvorum.client.changes import Consumer

        timeout = None if timeout_seconds is None else wait_microseconds(timeout_seconds)
        return AsyncChangeFeed(self._client, Consumer(self.name, name, self._values, anew), timeout)
