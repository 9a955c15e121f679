"""Sets, maps and counters that merge by themselves.

``client.maps("carts")["alice"]`` is the map under a key. A change names its elements alone, and the
node merges it with those of others. Nothing is read for it here.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import (
    AsyncIterator,
    Callable,
    Iterable,
    Iterator,
    Mapping,
    MutableMapping,
    MutableSet,
)
from typing import TYPE_CHECKING, Any, Generic, Protocol, Self, TypeVar, cast

from kvorum.client.arguments import (
    JSON,
    WHOLE_MAX,
    After,
    Codec,
    Context,
    Key,
    Lifetime,
    PutOptions,
    RecordKey,
    V,
    codec_of,
    number,
    several,
    split_key,
    table_name,
    ttl_microseconds,
    whole,
)
from kvorum.client.ops import requests
from kvorum.client.ops.control_requests import ask_after
from kvorum.client.ops.requests import Request
from kvorum.client.results import Found, Stored, oldest_first
from kvorum.errors import BadRequest
from kvorum.model.quorum import Resolution
from kvorum.model.records.crdt_set_map import (
    NAME_BYTES_MAX,
    pack_field,
    removed,
    unpack_field,
    written,
)

if TYPE_CHECKING:
    from kvorum.client.api.async_table_methods import AsyncCalls
    from kvorum.client.api.sync_table_methods import Calls

E = TypeVar("E", covariant=True)
R = TypeVar("R", covariant=True)
T = TypeVar("T")


class _Contents(Protocol[R]):
    """A set, map or counter whose contents are of type ``R``."""

    def _contents(self, found: Found[Any]) -> R: ...


class AnyElementTable(Generic[E]):
    """The part of ``ElementTable`` that is the same in both clients."""

    __slots__ = ("_client", "_kind", "_name", "_values")

    def __init__(
        self,
        kind: Callable[[Any, str, Key, Key, Codec[V]], E],
        client: Any,
        name: str,
        values: Codec[V],
    ) -> None:
        self._kind = kind
        self._client = client
        self._name = table_name(name)
        self._values = codec_of(values)

    def __getitem__(self, key: RecordKey) -> E:
        partition_key, sort_key = split_key(key)
        return self._kind(self._client, self._name, partition_key, sort_key, self._values)

    def __setitem__(self, key: RecordKey, changed: AnyElements[Any]) -> None:
        """Accept the assignment that ends ``tags["alice"] |= {"vip"}``, and refuse any other."""
        there: Any = self[key]
        if not isinstance(changed, AnyElements) or changed.place != there.place:
            name = f"{self._name}[{key!r}]"
            raise TypeError(
                f"{name} cannot be replaced: change it by its methods, as {name}.clear()"
            )

    @property
    def _table(self) -> Any:
        return self._client.table(self._name, values=self._values)

    if not TYPE_CHECKING:  # Without it, Python would try the keys 0, 1, 2 and so on.

        def __iter__(self):
            raise TypeError("a table is not a list of keys: use its keys() or items()")


class ElementTable(AnyElementTable[E]):
    """A table that has a set, map or counter under each key: ``carts["alice"]``.

    A key may be a pair of key and sort key. ``items`` and ``get_many`` return the contents as a
    plain ``set``, ``dict`` or ``int``.
    """

    __slots__ = ()

    def keys(self, *, prefix: Key = b"") -> Iterator[Any]:
        """Iterate over the keys that begin with ``prefix``, in no particular order."""
        keys: Iterator[Any] = self._table.keys(prefix=prefix)
        return keys

    def items(self: ElementTable[_Contents[T]], *, prefix: Key = b"") -> Iterator[tuple[Any, T]]:
        """Iterate over the keys and their contents, leaving out records with a sort key."""
        for key, found in self._table.items(prefix=prefix):
            yield key, self[key]._contents(found)

    def get_many(
        self: ElementTable[_Contents[T]], keys: Iterable[RecordKey], *, after: After | None = None
    ) -> list[T]:
        """Return the contents of many keys in their order; a missing key is empty or 0."""
        keys = list(several(keys))
        results = self._table.get_many(keys, after=after)
        return [self[key]._contents(found) for key, found in zip(keys, results, strict=True)]


class AsyncElementTable(AnyElementTable[E]):
    """The asyncio form of ``ElementTable``."""

    __slots__ = ()

    def keys(self, *, prefix: Key = b"") -> AsyncIterator[Any]:
        """Iterate over the keys that begin with ``prefix``, in no particular order."""
        keys: AsyncIterator[Any] = self._table.keys(prefix=prefix)
        return keys

    async def items(
        self: AsyncElementTable[_Contents[T]], *, prefix: Key = b""
    ) -> AsyncIterator[tuple[Any, T]]:
        """Iterate over the keys and their contents, leaving out records with a sort key."""
        async for key, found in self._table.items(prefix=prefix):
            yield key, self[key]._contents(found)

    async def get_many(
        self: AsyncElementTable[_Contents[T]],
        keys: Iterable[RecordKey],
        *,
        after: After | None = None,
    ) -> list[T]:
        """Return the contents of many keys in their order; a missing key is empty or 0."""
        keys = list(several(keys))
        results = await self._table.get_many(keys, after=after)
        return [self[key]._contents(found) for key, found in zip(keys, results, strict=True)]


class AnyElements(Generic[V]):
    """The requests of a set, map or counter, which both clients have in common.

    None is repeated at another node. Made twice, a change could undo what came after it: a copy of
    an add, for example, would bring back what somebody has removed meanwhile.
    """

    __slots__ = ("_client", "_key", "_sort_key", "_table", "_values")

    _kind = b""  # the table's ``resolution``; a table of another one refuses a change

    def __init__(self, client: Any, table: str, key: Key, sort_key: Key, values: Codec[V]) -> None:
        self._client = client
        self._table = table
        self._key = key
        self._sort_key = sort_key
        self._values = values

    @property
    def place(self) -> tuple[str, Key, Key]:
        """Table, key and sort key."""
        return self._table, self._key, self._sort_key

    def _get(self, after: Context | None) -> Request[Any]:
        table, key, sort_key = self.place
        if after is not None:
            return ask_after(table, key, sort_key, after, None, None, self._values)
        return requests.make_get(table, key, sort_key, None, None, self._values)

    def _checked(self, found: Found[V]) -> Found[V]:
        """Refuse the response from a table of another kind, as a write would be refused.

        Responses do not tell counters from plain values.
        """
        actual = found.resolution.name.lower() if found.resolution >= Resolution.SET else ""
        wanted = self._kind.decode()
        if actual == wanted or (wanted == "counter" and not actual):
            return found
        if actual:
            raise BadRequest(
                f"table {self._table!r} has a {actual} under each key, not a {wanted}: use "
                f"client.{actual}s({self._table!r})"
            )
        raise BadRequest(
            f"table {self._table!r} has plain values or counters, not {wanted}s: use "
            f"client.table({self._table!r}), or create the table with resolution {wanted}"
        )

    def _change(self, change: bytes, ttl_seconds: Lifetime | None = None) -> requests.Put[Any]:
        options = PutOptions(ttl=ttl_microseconds(ttl_seconds), content_type=self._kind)
        return requests.make_change(self._table, self._key, self._sort_key, change, options)

    def _delete(self) -> requests.Put[Any]:
        return requests.make_delete(self._table, self._key, None, self._sort_key)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self._table!r}, {self._key!r})"


def set_change(values: Codec[V], add: Iterable[V], remove: Iterable[V]) -> bytes:
    """Return a change of a set. Raises ``BadRequest`` for what cannot be an element."""
    kind = _kind_of(values)
    parts = [removed(kind, values.encoded(element)) for element in remove]
    return b"".join(parts + [written(kind, values.encoded(element)) for element in add])


def _kind_of(values: Codec[Any]) -> bytes:
    """Return the content type of an element. JSON has none: it would be most of a short element."""
    kind = values.content_type or "application/octet-stream"
    return b"" if kind == JSON.content_type else kind.encode()


def elements_of(found: Found[V]) -> set[V]:
    """Return the elements of a set; lists among them become tuples."""
    return {cast(V, _hashable(value)) for value in found.values}


def _hashable(value: object) -> object:
    return tuple(map(_hashable, value)) if isinstance(value, list) else value


def map_change(values: Codec[V], write: Mapping[str, V], remove: Iterable[str]) -> bytes:
    """Return a change of a map. Raises ``BadRequest`` for what cannot be a name or value."""
    if isinstance(remove, str):
        raise BadRequest(f"remove is a list of names, not the one name {remove!r}")
    kind = _kind_of(values)
    parts = [removed(b"", pack_field(_name_bytes(name), b"")) for name in remove]
    for name, value in write.items():
        parts.append(written(kind, pack_field(_name_bytes(name), values.encoded(value))))
    return b"".join(parts)


def _name_bytes(name: str) -> bytes:
    if not isinstance(name, str):
        raise BadRequest(f"the name of a field is a str, not {type(name).__name__}")
    try:
        encoded = name.encode("utf-8", "surrogateescape")
    except UnicodeEncodeError:
        raise BadRequest(f"the name of a field {name!r} cannot be written as UTF-8") from None
    if len(encoded) > NAME_BYTES_MAX:
        raise BadRequest(f"the name of a field has {len(encoded)} bytes; {NAME_BYTES_MAX} at most")
    return encoded


def counter_change(amount: int) -> bytes:
    """Return a change of a counter. Raises ``BadRequest`` for anything but a whole number."""
    given = number("amount", amount)
    return b"%d" % whole("amount", given, -WHOLE_MAX, WHOLE_MAX, "9223372036854775807")


def document_of(found: Found[bytes]) -> Any:
    """Return the elements under a key as JSON shows them: a list or an object."""
    alive = [(each, each.value) for each in oldest_first(found) if each.value is not None]
    if found.resolution is not Resolution.MAP:
        return [_plain(data, each.content_type) for each, data in alive]
    fields = [(*unpack_field(data), each.content_type) for each, data in alive]
    return {name.decode("utf-8", "replace"): _plain(data, kind) for name, data, kind in fields}


def _plain(data: bytes, content_type: str) -> Any:
    """Return what JSON says, or else a text; other bytes are ``{"base64": ...}``."""
    try:
        return data.decode() if content_type else JSON.decode(data)
    except ValueError:
        return {"base64": b64encode(data).decode()}


class AnySet(AnyElements[V]):
    __slots__ = ()

    _kind = b"set"

    def _contents(self, found: Found[V]) -> set[V]:
        return elements_of(self._checked(found))


class AnyMap(AnyElements[V]):
    __slots__ = ()

    _kind = b"map"

    def _contents(self, found: Found[V]) -> dict[str, V]:
        return self._checked(found).fields


class AnyCounter(AnyElements[int]):
    __slots__ = ()

    _kind = b"counter"

    def _contents(self, found: Found[int]) -> int:
        return self._checked(found).value or 0


class Set(AnySet[V], MutableSet[V]):
    """The set under a key, as Python's own sets are used.

    It is read when it is first looked at, and again after a change of its own; take it anew, as
    ``client.sets(name)[key]``, to see what others have changed.
    """

    _client: Calls
    _held: set[V] | None = None  # what was read last

    def read(self, *, after: Context | None = None) -> set[V]:
        """Read the set now; ``after`` is as in ``table.get``."""
        self._held = self._contents(self._client._run(self._get(after)))
        return set(self._held)

    def change(
        self,
        add: Iterable[V] = (),
        remove: Iterable[V] = (),
        *,
        ttl_seconds: Lifetime | None = None,
    ) -> Stored[V] | None:
        """Add and remove elements, in one request that others see as a whole.

        An add wins over a remove at the same time. What is added keeps the whole
        set alive for ``ttl_seconds``, or as long as the table says.
        """
        self._held = None
        change = set_change(self._values, add, remove)
        return self._client._run(self._change(change, ttl_seconds)) if change else None

    def add(self, *elements: V) -> None:
        """Add elements, in one request."""
        self.change(elements)

    def discard(self, *elements: V) -> None:
        """Remove elements, in one request; those that are not there do not matter."""
        self.change(remove=elements)

    def clear(self) -> None:
        """Remove everything that is there."""
        self._held = None
        self._client._run(self._delete())

    @property
    def _elements(self) -> set[V]:
        return self.read() if self._held is None else self._held

    def __contains__(self, element: object) -> bool:
        return element in self._elements

    def __iter__(self) -> Iterator[V]:
        return iter(self._elements)

    def __len__(self) -> int:
        return len(self._elements)

    # mypy wants ``|=`` to take whatever ``|`` takes. But ``|`` makes a new set, which may have
    # elements of other types, so Python's own sets break that rule, too.
    def __ior__(self, others: Iterable[V]) -> Self:  # type: ignore[override, misc]
        self.add(*others)
        return self

    @classmethod
    def _from_iterable(cls, elements: Iterable[Any]) -> Any:
        return set(elements)


class Map(AnyMap[V], MutableMapping[str, V]):
    """The map under a key, as Python's own dictionaries are used.

    It is read when it is first looked at, and again after a change of its own; take it anew, as
    ``client.maps(name)[key]``, to see what others have changed.
    """

    _client: Calls
    _held: dict[str, V] | None = None  # what was read last

    def read(self, *, after: Context | None = None) -> dict[str, V]:
        """Read the map now; ``after`` is as in ``table.get``."""
        self._held = self._contents(self._client._run(self._get(after)))
        return dict(self._held)

    def change(
        self,
        write: Mapping[str, V] = {},
        remove: Iterable[str] = (),
        *,
        ttl_seconds: Lifetime | None = None,
    ) -> Stored[V] | None:
        """Write and remove fields, in one request that others see as a whole.

        The later of two writes to one field wins, and a write over a remove at the same time. What
        is written keeps the whole map alive for ``ttl_seconds``, or as long as the table says.
        """
        self._held = None
        change = map_change(self._values, write, remove)
        return self._client._run(self._change(change, ttl_seconds)) if change else None

    def clear(self) -> None:
        """Remove everything that is there."""
        self._held = None
        self._client._run(self._delete())

    def update(self, *fields: Any, **named: V) -> None:
        """Write several fields in one request, given as ``dict.update`` takes them."""
        self.change(dict(*fields, **named))

    @property
    def _fields(self) -> dict[str, V]:
        return self.read() if self._held is None else self._held

    def __getitem__(self, name: str) -> V:
        return self._fields[name]

    def __setitem__(self, name: str, value: V) -> None:
        self.change({name: value})

    def __delitem__(self, name: str) -> None:
        """Remove a field; one that is not there does not matter."""
        self.change(remove=[name])

    def __iter__(self) -> Iterator[str]:
        return iter(self._fields)

    def __len__(self) -> int:
        return len(self._fields)


class Counter(AnyCounter):
    """The counter under a key."""

    __slots__ = ()

    _client: Calls

    def read(self, *, after: Context | None = None) -> int:
        """Return the sum of all that was added; 0 if nothing was. ``after`` is as in ``get``."""
        return self._contents(self._client._run(self._get(after)))

    __int__ = read

    def add(self, amount: int = 1) -> Stored[int]:
        """Add a number, which may be negative. Others may add at the same time.

        Raises ``OutcomeUnknown`` if the node that should add it has gone: it may have been added.
        """
        return self._client._run(self._change(counter_change(amount)))

    def clear(self) -> None:
        """Begin at 0 again. What others add at the same time stays."""
        self._client._run(self._delete())


# The same for asyncio. They keep nothing, since Python cannot wait where it looks into a set.


class AsyncSet(AnySet[V]):
    """The set under a key."""

    __slots__ = ()

    _client: AsyncCalls

    async def read(self, *, after: Context | None = None) -> set[V]:
        """Read the set; ``after`` is as in ``table.get``."""
        return self._contents(await self._client._run(self._get(after)))

    async def change(
        self,
        add: Iterable[V] = (),
        remove: Iterable[V] = (),
        *,
        ttl_seconds: Lifetime | None = None,
    ) -> Stored[V] | None:
        """Add and remove elements, in one request that others see as a whole.

        An add wins over a remove at the same time. What is added keeps the whole
        set alive for ``ttl_seconds``, or as long as the table says.
        """
        change = set_change(self._values, add, remove)
        if not change:
            return None
        return await self._client._run(self._change(change, ttl_seconds))

    async def add(self, *elements: V) -> None:
        """Add elements, in one request."""
        await self.change(elements)

    async def discard(self, *elements: V) -> None:
        """Remove elements, in one request; those that are not there do not matter."""
        await self.change(remove=elements)

    async def clear(self) -> None:
        """Remove everything that is there."""
        await self._client._run(self._delete())


class AsyncMap(AnyMap[V]):
    """The map under a key."""

    __slots__ = ()

    _client: AsyncCalls

    async def read(self, *, after: Context | None = None) -> dict[str, V]:
        """Read the map; ``after`` is as in ``table.get``."""
        return self._contents(await self._client._run(self._get(after)))

    async def change(
        self,
        write: Mapping[str, V] = {},
        remove: Iterable[str] = (),
        *,
        ttl_seconds: Lifetime | None = None,
    ) -> Stored[V] | None:
        """Write and remove fields, in one request that others see as a whole.

        The later of two writes to one field wins, and a write over a remove at the same time. What
        is written keeps the whole map alive for ``ttl_seconds``, or as long as the table says.
        """
        change = map_change(self._values, write, remove)
        if not change:
            return None
        return await self._client._run(self._change(change, ttl_seconds))

    async def update(self, *fields: Any, **named: V) -> None:
        """Write several fields in one request, given as ``dict.update`` takes them."""
        await self.change(dict(*fields, **named))

    async def clear(self) -> None:
        """Remove everything that is there."""
        await self._client._run(self._delete())


class AsyncCounter(AnyCounter):
    """The counter under a key."""

    __slots__ = ()

    _client: AsyncCalls

    async def read(self, *, after: Context | None = None) -> int:
        """Return the sum of all that was added; 0 if nothing was. ``after`` is as in ``get``."""
        return self._contents(await self._client._run(self._get(after)))

    async def add(self, amount: int = 1) -> Stored[int]:
        """Add a number, which may be negative. Others may add at the same time.

        Raises ``OutcomeUnknown`` if the node that should add it has gone: it may have been added.
        """
        return await self._client._run(self._change(counter_change(amount)))

    async def clear(self) -> None:
        """Begin at 0 again. What others add at the same time stays."""
        await self._client._run(self._delete())
