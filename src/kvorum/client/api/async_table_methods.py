"""The methods of a table, as coroutines.

``python -m scripts.unasync`` generates the blocking versions in ``sync_table_methods.py`` from this
file. The signatures are written out in full for editors and type checkers. The requests themselves
are implemented in ``client/ops/requests.py`` and ``client/ops/multi_request.py``.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable
from typing import TYPE_CHECKING, Any, Literal, overload

from kvorum.base.durations import LONG_POLL
from kvorum.client.arguments import (
    CURRENT_VALUES,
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
    absent_context,
    flag,
    lease_microseconds,
    no_default,
    no_such_argument,
    put_options,
    timeout_microseconds,
    wait_microseconds,
)
from kvorum.client.listing import KeyWalk, RangeWalk, Record, range_query
from kvorum.client.ops import control_requests, multi_request, requests
from kvorum.client.ops.outage_limit import OutageLimit
from kvorum.client.record_listing import ReadRow, RecordWalk, records_of
from kvorum.client.results import AnyTable, Found, Stored
from kvorum.client.runtime.async_interface import AsyncRuntime
from kvorum.client.runtime.call_deadline import CallDeadline
from kvorum.errors import TRANSIENT_ERRORS, BadRequest, KvorumError
from kvorum.model.quorum import DurabilityName
from kvorum.wire.client_frames import READ_FIRST

if TYPE_CHECKING:
    from kvorum.client.async_feed import AsyncChangeFeed
    from kvorum.client.follow.async_iterator import AsyncFollower


class AsyncTableCalls(AnyTable[V]):
    """The methods that read and write the records of one table."""

    def __init__(self, runtime: AsyncRuntime, name: str, values: Codec[V]) -> None:
        AnyTable.__init__(self, name, values)
        self._runtime = runtime

    async def __getitem__(self, key: Key) -> V:
        """Return the value of a key.

        Raises ``KeyError`` if the key has no value, and ``SiblingsError`` if it has several.
        """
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
        """Read a key, and return a ``Found`` with its values and the context for the next write.

        A missing key is not an error: the result is then false, and its ``value`` is None.

        - ``sort_key``: selects one of the key's records. The default is the record without a sort
          key.
        - ``r``: how many owners must respond. The default is the table's setting.
        - ``sloppy``: whether to accept a possibly outdated result while fewer than ``r`` owners are
          available. The default is the table's setting ``sloppy_reads``.
        - ``after``: the context of an earlier get or write of this key. The result then reflects
          every write that the context includes (read-your-writes).

        Raises ``QuorumNotMet`` if too few owners respond, or if ``after`` cannot be satisfied in
        time.
        """
        if default:
            raise no_default("await table.get(key)")
        if unknown:
            raise no_such_argument(self.get, unknown)
        if after is not None:
            return await self._runtime.run(
                control_requests.make_get_after(
                    self.name, key, sort_key, after, r, sloppy, self._values
                )
            )
        return await self._runtime.run(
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
        retry: bool | None = None,
        **unknown: NoSuchArgument,
    ) -> Stored[V]:
        """Write a value that replaces the key's current values, and return a ``Stored``.

        The coordinator reads the key and writes the value in a single request. In a table that
        keeps siblings, a concurrent write by another client is not replaced, and remains as a
        sibling.

        The options and errors are as in ``put``. Use ``put`` for a conditional write.
        """
        if unknown:
            raise no_such_argument(self.set, unknown)
        stored_type = content_type or self._values.content_type
        options = put_options(w, durability, sloppy, retry, ttl_seconds, stored_type)
        return await self._runtime.run(
            requests.make_put(
                self.name, key, value, None, sort_key, options, READ_FIRST, self._values
            )
        )

    async def put(
        self,
        key: Key,
        value: V,
        *,
        context: Context | None = CURRENT_VALUES,
        sort_key: Key = b"",
        ttl_seconds: Lifetime | None = None,
        w: int | None = None,
        durability: DurabilityName | None = None,
        sloppy: bool | None = None,
        content_type: str = "",
        retry: bool | None = None,
        if_absent: bool = False,
        **unknown: NoSuchArgument,
    ) -> Stored[V]:
        """Write a value, and return a ``Stored``.

        If ``context`` is omitted, the value replaces the key's current values, as with ``set``.

        - ``context``: the context from an earlier get or write of this key. In a table that keeps
          siblings, the put replaces only the versions in that context. In a last-write-wins table,
          it replaces later values too. In an atomic table, it succeeds only if the key has not
          changed since then (compare-and-set). ``context=None`` makes a blind write, which reads
          nothing: in a table that keeps siblings, the value is stored beside the existing values.
        - ``if_absent``: in an atomic table, write only if the key has no value.
        - ``sort_key``: selects one of the key's records.
        - ``ttl_seconds``: the value's time to live, as a number, a ``timedelta`` or
          ``kvorum.FOREVER``.
        - ``w``: how many replicas must acknowledge the write.
        - ``durability``: how many of those must have synced it to disk: ``"none"``, ``"one"``,
          ``"quorum"`` or ``"all"``.
        - ``sloppy``: whether fallback nodes count toward ``w``.
        - ``content_type``: stored with the value for HTTP clients. The default is the codec's.
        - ``retry``: if the node does not respond, send the put to another node. This is the default
          in last-write-wins tables. In a table with siblings, a duplicate of the value can appear
          as a sibling of a later write.

        ``ttl_seconds``, ``w``, ``durability`` and ``sloppy`` default to the table's settings.

        Raises ``Conflict`` if the condition fails; its ``found`` is the key's current state. That
        and every other subclass of ``Refused`` means that nothing was written. ``OutcomeUnknown``
        means that the write may or may not have been applied.
        """
        if unknown:
            raise no_such_argument(self.put, unknown)
        stored_type = content_type or self._values.content_type
        options = put_options(w, durability, sloppy, retry, ttl_seconds, stored_type)
        if if_absent and flag("if_absent", if_absent):
            context = absent_context(context)
        return await self._runtime.run(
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
        """Atomically add ``number`` to the number under a key. The table must be atomic.

        A missing key counts as 0, and numbers are stored as decimal text. The addition is applied
        only once, however often the client has to resend it. ``sort_key`` and ``ttl_seconds`` are
        as in ``put``.

        Returns a ``Stored`` whose ``value`` is the sum, decoded by the table's codec. Raises
        ``Conflict`` and changes nothing if the sum would be below ``at_least`` or above
        ``at_most``.
        """
        if unknown:
            raise no_such_argument(self.add, unknown)
        options = put_options(None, None, None, True, ttl_seconds, self._values.content_type)
        return await self._runtime.run(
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
        retry: bool | None = None,
        **unknown: NoSuchArgument,
    ) -> Stored[V]:
        """Delete a record, and return a ``Stored``.

        With ``context``, only the versions in that context are deleted, so a value that was written
        after that read remains. Without it, the coordinator reads the record first and deletes all
        values that it finds. A missing key is not an error. Records with other sort keys are not
        affected. A counter is reset to 0, and refuses a context with ``BadRequest``.

        The options and errors are as in ``put``.
        """
        if unknown:
            raise no_such_argument(self.delete, unknown)
        options = put_options(w, durability, sloppy, retry)
        batch = requests.make_delete(self.name, key, context, sort_key, options)
        batch.codec = self._values
        return await self._runtime.run(batch)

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
        retry: bool | None = None,
        **unknown: NoSuchArgument,
    ) -> Stored[V] | None:
        """Restart the time to live of a key's value, without changing the value.

        The value expires ``ttl_seconds`` from now, or never with ``kvorum.FOREVER``. The default is
        the table's time to live, and ``BadRequest`` is raised if the table has none. A concurrent
        write or delete wins over the touch. The other options are as in ``put``. A set or map is
        touched as a whole. Counters cannot be touched.

        Returns a ``Stored``, or None if the key has no value. Raises ``TooManySiblings`` if the key
        has several values, which must be merged first. In an atomic table, raises ``Conflict`` if
        ``context`` is given and the key has changed since.
        """
        if unknown:
            raise no_such_argument(self.touch, unknown)
        options = put_options(w, durability, sloppy, retry, ttl_seconds)
        batch = requests.make_touch(self.name, key, context, sort_key, options)
        batch.codec = self._values
        stored: Stored[V] = await self._runtime.run(batch)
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
        keep_ttl: bool | None = None,
        **unknown: NoSuchArgument,
    ) -> Stored[V]:
        """Read a key, pass the tuple of its values to ``merge``, and write the result.

        The tuple is empty if the key has no value. To delete the key, ``merge`` returns
        ``kvorum.DELETE``. A result of None raises ``BadRequest``. Returns the ``Stored`` of the
        write. The options and errors are as in ``get`` and ``put``.

        The read needs ``r`` replicas even if ``w`` is lower, because ``merge`` computes from it. In
        a last-write-wins table, ``QuorumNotMet`` is raised if the read lacks a write that this
        client has left on fallback nodes.

        The result keeps the stored fields that the table's model class does not know. It also keeps
        the latest expiry of the values that were read, unless ``ttl_seconds`` or the table gives a
        time to live. ``keep_ttl=True`` keeps that expiry even then, and False never keeps it.

        The update is retried in two cases:

        - In an atomic or last-write-wins table, if another write comes first, ``merge`` is called
          again after a random pause, so it should have no side effects. ``Conflict`` is raised at
          the client's timeout.
        - If the outcome of the write is unknown, the same write is resent, up to five attempts in
          all, so that it is applied once. ``OutcomeUnknown`` is raised if that stays unknown.

        All this must fit into the client's timeout, not counting the time spent in ``merge``. An
        explicit ``attempts`` sets a maximum number of writes instead, and each has its own timeout.
        """
        if unknown:
            raise no_such_argument(self.update, unknown)
        stored_type = content_type or self._values.content_type
        options = put_options(w, durability, sloppy, True, ttl_seconds, stored_type)
        get = requests.make_get(self.name, key, sort_key, r, sloppy, self._values)
        keeps = None if keep_ttl is None else flag("keep_ttl", keep_ttl)
        update = multi_request.Update(get, merge, options, attempts, keeps)
        return await self._runtime.run_update(update)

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
        """Wait until a key changes, and return its new state as a ``Found``.

        ``found`` is the result of an earlier get, and the call returns when a get would find
        something different. Without ``found``, it waits until the key has a value.

        Reaching ``timeout_seconds`` is not an error: the call then returns the key's current state,
        changed or not. The timeout includes the call's requests, but they get at least two seconds.
        The other options and the errors are as in ``get``.
        """
        if found is not None and not isinstance(found, Found):
            raise BadRequest(f"found={found!r}: must be the result of a get, or None")
        runtime = self._runtime
        deadline = CallDeadline(runtime, timeout_microseconds(timeout_seconds))
        current: Found[V] | None = None
        mark, wait_us = None, 0
        while True:
            # Fetch the key's change marker (a number that changes with each write) before reading
            # the key. In the opposite order, a write between the two requests would be missed.
            poll = control_requests.make_wait_request(self.name, key, sort_key, mark, wait_us)
            get = requests.make_get(self.name, key, sort_key, r, sloppy, self._values)
            try:
                deadline.apply(poll, min(wait_us, LONG_POLL.us))
                mark = (await runtime.run(poll)).mark
                deadline.note_response()
                deadline.apply(get)
                read_at = runtime.now()
                current = latest = await runtime.run(get)
            except TRANSIENT_ERRORS:
                if current is None or not deadline.has_cut_last_attempt:
                    raise
                break
            if bool(latest) if found is None else latest != found:
                return latest
            deadline.note_response()
            deadline.note_read(runtime.now() - read_at)
            if not (wait_us := deadline.wait_left_us()):
                break
        if left_us := deadline.timeout_left_us:
            await runtime.idle(left_us)
        return current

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
        """Read many keys in a pipeline, and return a list of ``Found`` in the order of the keys.

        Each key may be a ``(key, sort_key)`` pair. ``after`` is a dict from keys to contexts. It
        has the same effect as in ``get``, and so do ``r`` and ``sloppy``.

        Every key is read even if some reads fail, and the first failure is raised at the end. With
        ``return_exceptions``, the list contains the exception for each failed key instead.

        Like the other ``_many`` calls, this has no overall time limit. Once no node has responded
        for the client's timeout, however, the remaining keys fail with ``NoNodeReachable``.
        """
        batch = multi_request.gets_of(self.name, keys, r, sloppy, self._values, after)
        return await self._runtime.run_bulk(batch, return_exceptions, writes=False)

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
        retry: bool | None = None,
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
        retry: bool | None = None,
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
        retry: bool | None = None,
        return_exceptions: bool = False,
        **unknown: NoSuchArgument,
    ) -> list[Stored[V]] | list[Stored[V] | KvorumError]:
        """Run ``set`` for many keys in a pipeline, and return a list of ``Stored`` in order.

        ``items`` is a dict, or an iterable of ``(key, value)`` pairs. Each key may be a
        ``(key, sort_key)`` pair. If a key occurs twice, the later value wins. The options are as in
        ``put``.

        The batch is not atomic. Every item is attempted. If some fail, ``BatchFailed`` is raised at
        the end, with each item's result. If all are refused, the first refusal is raised. With
        ``return_exceptions``, the list contains the exception for each failed item instead.
        """
        if unknown:
            raise no_such_argument(self.set_many, unknown)
        stored_type = content_type or self._values.content_type
        options = put_options(w, durability, sloppy, retry, ttl_seconds, stored_type)
        batch = multi_request.puts_of(self.name, items, options, READ_FIRST, self._values)
        return await self._runtime.run_bulk(batch, return_exceptions, writes=True)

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
        retry: bool | None = None,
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
        retry: bool | None = None,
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
        retry: bool | None = None,
        return_exceptions: bool = False,
        **unknown: NoSuchArgument,
    ) -> list[Stored[V]] | list[Stored[V] | KvorumError]:
        """Run ``put`` for many keys in a pipeline, and return a list of ``Stored`` in order.

        ``items`` is a dict, or an iterable of ``(key, value)`` or ``(key, value, context)`` tuples.
        An item without a context replaces the key's current values, and one with the context None
        is a blind write. Each key may be a ``(key, sort_key)`` pair. The writes of different keys
        may be applied in any order. The options are as in ``put``.

        The batch is not atomic. Every item is attempted. If some fail, ``BatchFailed`` is raised at
        the end, with each item's result. If all are refused, the first refusal is raised. With
        ``return_exceptions``, the list contains the exception for each failed item instead.
        """
        if unknown:
            raise no_such_argument(self.put_many, unknown)
        stored_type = content_type or self._values.content_type
        options = put_options(w, durability, sloppy, retry, ttl_seconds, stored_type)
        batch = multi_request.puts_of(self.name, items, options, 0, self._values)
        return await self._runtime.run_bulk(batch, return_exceptions, writes=True)

    @overload
    async def delete_many(
        self,
        keys: Iterable[RecordKey],
        *,
        w: int | None = None,
        durability: DurabilityName | None = None,
        sloppy: bool | None = None,
        retry: bool | None = None,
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
        retry: bool | None = None,
        return_exceptions: bool = False,
    ) -> list[Stored[V] | KvorumError]: ...
    async def delete_many(
        self,
        keys: Iterable[RecordKey],
        *,
        w: int | None = None,
        durability: DurabilityName | None = None,
        sloppy: bool | None = None,
        retry: bool | None = None,
        return_exceptions: bool = False,
        **unknown: NoSuchArgument,
    ) -> list[Stored[V]] | list[Stored[V] | KvorumError]:
        """Run ``delete`` for many keys in a pipeline, and return a list of ``Stored`` in order.

        Each key may be a ``(key, sort_key)`` pair. The options are as in ``put``.

        The batch is not atomic. Every key is attempted. If some fail, ``BatchFailed`` is raised at
        the end, with each key's result. If all are refused, the first refusal is raised. With
        ``return_exceptions``, the list contains the exception for each failed key instead.
        """
        if unknown:
            raise no_such_argument(self.delete_many, unknown)
        options = put_options(w, durability, sloppy, retry)
        batch = multi_request.deletes_of(self.name, keys, options)
        return await self._runtime.run_bulk(batch, return_exceptions, writes=True)

    async def keys(
        self,
        *,
        prefix: Key = b"",
        r: int | None = None,
        sloppy: bool | None = None,
        first_page_size: int | None = None,
    ) -> AsyncIterator[Any]:
        """Yield each key that begins with ``prefix`` once, in no particular order.

        The listing has every key that a ``get`` with ``r`` would find the whole time. Keys are
        ``bytes``, or ``str`` if the table was opened with ``values=`` and they are valid UTF-8.

        Keys that this client creates during the iteration are not yielded. Keys are fetched in
        pages. If you expect to stop early, pass the approximate number of keys that you need as
        ``first_page_size``.

        Raises ``QuorumNotMet`` if a partition has fewer than ``r`` available owners. With
        ``sloppy=True``, one owner is enough. A listing that may lack keys issues an
        ``IncompleteReadWarning``. Raises ``UnknownTable`` if the table is missing or is dropped.
        """
        walk = KeyWalk(self.name, prefix, self._values, r, sloppy, first_page_size)
        outage = OutageLimit(self._runtime)
        with self._runtime.iterating(walk):
            while not walk.done:
                for result in await self._runtime.run_many(
                    [walk.next_page()], True, waits_for_limits=True, outage=outage
                ):
                    for key in walk.take_keys(result):
                        yield key

    async def items(
        self,
        *,
        prefix: Key = b"",
        r: int | None = None,
        sloppy: bool | None = None,
        first_page_size: int | None = None,
    ) -> AsyncIterator[tuple[Any, Found[V]]]:
        """Yield a ``(key, Found)`` pair for each key that begins with ``prefix``.

        Keys are listed as in ``keys``, and each value is as up to date as a ``get`` with ``r`` and
        ``sloppy`` would return it. Records that have a sort key are skipped; use ``records`` to
        include them.
        """
        walk = RecordWalk(self.name, prefix, r, sloppy, self._values, True, first_page_size)
        outage = OutageLimit(self._runtime)
        with self._runtime.iterating(walk):
            while (rows := await self._next_rows(walk, outage)) is not None:
                for record in records_of(rows, self._values):
                    yield record.key, record.found

    async def records(
        self,
        *,
        prefix: Key = b"",
        r: int | None = None,
        sloppy: bool | None = None,
        first_page_size: int | None = None,
    ) -> AsyncIterator[Record[V]]:
        """Yield a ``Record`` for each record whose key begins with ``prefix``.

        Unlike ``items``, this includes records that have a sort key. Keys are listed as in
        ``keys``, and each value is as up to date as a ``get`` with ``r`` and ``sloppy`` would
        return it.
        """
        walk = RecordWalk(self.name, prefix, r, sloppy, self._values, False, first_page_size)
        outage = OutageLimit(self._runtime)
        with self._runtime.iterating(walk):
            while (rows := await self._next_rows(walk, outage)) is not None:
                for record in records_of(rows, self._values):
                    yield record

    async def _next_rows(self, walk: RecordWalk, outage: OutageLimit) -> list[ReadRow] | None:
        """Run the next requests of a listing. Return the new rows, or None at the end."""
        runtime = self._runtime
        if walk.pause_us:
            await runtime.sleep(walk.pause_us)
        routes = runtime.routes
        batch = walk.next_requests(routes)
        if not batch:
            return None
        return walk.read_page(await runtime.run_many(batch, True, outage=outage))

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
        first_page_size: int | None = None,
    ) -> AsyncIterator[Record[V]]:
        """Yield the records of one key as ``Record`` objects, in the order of their sort keys.

        - ``start``: the lowest sort key to include.
        - ``end``: the sort key at which to stop. It is not included.
        - ``reverse``: yield the same records in descending order.
        - ``limit``: the maximum number of records.
        - ``first_page_size``: fetch only this many records at first, which makes it cheap to stop
          early. Later pages grow to the full size.

        Records are fetched in pages of up to 1,000. Each record is as up to date as a get would
        have returned it when the iteration began, but together they are not a snapshot. Records
        that this client creates during the iteration are not yielded.

        ``r``, ``sloppy`` and the errors are as in ``get``. A sloppy read that may lack records
        issues an ``IncompleteReadWarning``.
        """
        query = range_query(key, start, end, flag("reverse", reverse), r, sloppy)
        walk = RangeWalk(self.name, query, limit, self._values, first_page_size)
        with self._runtime.iterating(walk):
            while not walk.done:
                for record in walk.read_page(await self._runtime.run_page(walk.next_page())):
                    yield record

    def changes(
        self, name: str = "", *, anew: bool = False, timeout_seconds: Lifetime | None = None
    ) -> AsyncChangeFeed[V]:
        """Return an iterator over the changes of an atomic table, in order for each key.

        Without a ``name``, the iterator yields the changes that are made after this call. With a
        ``name``, it resumes from the position that was saved under that name. It starts with the
        oldest stored change if no position was saved, or if ``anew`` is true. Changes can be
        delivered twice, but none is skipped. Consumers with the same name each receive every
        change: they do not share the work.

        The iterator retries during an outage. With ``timeout_seconds`` the iteration ends when no
        change has arrived for that long, and can be resumed. If an outage lasts that long, its
        error is raised. Changes are kept for a day; an older position raises ``BadRequest``.
        """
        # Imported here because few applications use change feeds.
        from kvorum.client.async_feed import AsyncChangeFeed
        from kvorum.client.changes import Consumer

        timeout = None if timeout_seconds is None else wait_microseconds(timeout_seconds)
        return AsyncChangeFeed(
            self._runtime, Consumer(self.name, name, self._values, flag("anew", anew)), timeout
        )

    def follow(
        self,
        name: str,
        *,
        skip_existing: bool = False,
        anew: bool = False,
        timeout_seconds: Lifetime | None = None,
        lease_seconds: Lifetime = 30,
    ) -> AsyncFollower[V]:
        """Return an iterator over the latest state of each changed key, for any kind of table.

        Once a key stops changing, its last ``LatestChange`` has its current state, including a
        delete or an expiry, however long the consumer was away. Intermediate states may be skipped,
        a state may be delivered twice, and there is no order between keys.

        - ``name``: identifies the consumer. The first call creates it, and delivers all keys.
        - ``skip_existing``: a new consumer does not deliver the keys that already exist.
        - ``anew``: drop the consumer and create it again. This is required after a restore.
        - ``timeout_seconds``: end the iteration when no change has arrived for this long. If an
          outage lasts that long, its error is raised. If another worker has the lease then, the
          iterator raises ``LockTimeout``, or ``LockLost`` if it had the lease and changes remain.
          By default, the iterator waits and retries.
        - ``lease_seconds``: only one worker of a name is active. Another one takes over this
          long after the active one has died. Handling a change must take less than half as long.

        Raises ``UnknownTable`` if the table or the consumer is dropped, and ``BadRequest`` if a
        node is too old to support consumers (``QuorumNotMet`` if all nodes are).
        """
        # Imported here because few applications need them.
        from kvorum.client.follow.async_iterator import AsyncFollower
        from kvorum.client.follow.async_worker import AsyncWorker

        timeout = None if timeout_seconds is None else wait_microseconds(timeout_seconds)
        worker = AsyncWorker(
            self._runtime,
            self.name,
            name,
            self._values,
            skip_existing=flag("skip_existing", skip_existing),
            anew=flag("anew", anew),
            lease_us=lease_microseconds(lease_seconds),
        )
        return AsyncFollower(worker, timeout)
