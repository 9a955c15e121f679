"""Client objects for sets, maps and counters, which the nodes merge automatically (CRDTs).

``client.maps("carts")["alice"]`` is the map under one key. A change names only the elements that it
affects, and the node merges it with concurrent changes. The client reads first only to remove
elements from a set, because nodes compare their bytes, and equal values can have different bytes.
"""

from __future__ import annotations

import operator
from collections.abc import (
    AsyncIterator,
    Callable,
    ItemsView,
    Iterable,
    Iterator,
    KeysView,
    Mapping,
    MutableMapping,
    MutableSet,
    ValuesView,
)
from collections.abc import Set as AbstractSet
from contextlib import suppress
from numbers import Number
from typing import TYPE_CHECKING, Any, ClassVar, Final, Generic, Protocol, Self, TypeVar

import msgspec

from kvorum.base.overrides import override
from kvorum.client.api.async_table_methods import AsyncTableCalls
from kvorum.client.api.map_views import (
    CopiedFields,
    FieldItems,
    FieldNames,
    FieldValues,
    calling_instruction,
)
from kvorum.client.api.sync_table_methods import TableCalls
from kvorum.client.arguments import (
    INTEGER_MAX,
    JSON,
    After,
    Codec,
    Context,
    Key,
    Lifetime,
    PutOptions,
    RecordKey,
    V,
    checked_elements,
    checked_keys,
    codec_of,
    flag,
    integer_argument,
    number,
    put_ttl,
    split_key,
    table_name,
)
from kvorum.client.ops import requests
from kvorum.client.ops.control_requests import make_get_after
from kvorum.client.ops.requests import Request
from kvorum.client.results import WRITE_ORDER, Found, Stored, as_element, elements_of, live_versions
from kvorum.client.runtime.turns import Turns
from kvorum.errors import BadRequest, Overloaded, UndecodableValue
from kvorum.model.quorum import Resolution
from kvorum.model.records.crdt_set_map import (
    EXACT_LIFETIME,
    NAME_BYTES_MAX,
    encode_element_removal,
    encode_element_write,
    pack_field,
    unpack_field,
    with_option,
)
from kvorum.model.records.element_json import json_of
from kvorum.wire.client_frames import NO_EXPIRY

if TYPE_CHECKING:
    from kvorum.client.follow.async_iterator import AsyncFollower
    from kvorum.client.follow.iterator import Follower
    from kvorum.client.runtime.async_interface import AsyncRuntime
    from kvorum.client.runtime.interface import Runtime

E = TypeVar("E", covariant=True)
R = TypeVar("R", covariant=True)
T = TypeVar("T")
# The options of other writes, which ``Map.update`` would store as fields.
_OPTION_NAMES: Final = (
    "ttl_seconds",
    "extend_only",
    "keep_ttl",
    "durability",
    "sloppy",
    "if_absent",
)
# Options that are also ordinary names of fields, as in ``update(w=640, h=480)``. They are taken
# for options only beside a positional argument that has the fields.
_ORDINARY_OPTION_NAMES: Final = (
    "r", "w", "retry", "attempts", "context", "content_type", "sort_key", "remove",
)  # fmt: skip
# Stores the results of ``parse_element``. The bytes are those of ``JSON``, except that numbers keep
# their text.
EXACT_JSON: Final[Codec[Any]] = Codec(msgspec.json.encode, JSON.decode, JSON.content_type)
SET_CHANGE_TOO_LATE: Final = (
    "the set was not changed, because reading it, or waiting for this client's earlier changes of "
    "it, took the whole timeout. Try again, or raise timeout_seconds"
)


class _Contents(Protocol[R]):
    """A set, map or counter whose contents are of type ``R``."""

    def _contents(self, found: Found[Any]) -> R: ...


class AnyElementTable(Generic[E]):
    """The part of ``ElementTable`` that is the same in both clients."""

    _table_class: ClassVar[type]

    def __init__(
        self,
        kind: Callable[[Any, str, Key, Key, Codec[V]], E],
        runtime: Any,
        name: str,
        values: Codec[V],
    ) -> None:
        self._kind = kind
        self._runtime = runtime
        self._name = table_name(name)
        self._values = codec_of(values)
        self._table = self._table_class(runtime, self._name, self._values)

    def __getitem__(self, key: RecordKey) -> E:
        """Return the set, map or counter under a key, without sending a request."""
        partition_key, sort_key = split_key(key)
        return self._kind(self._runtime, self._name, partition_key, sort_key, self._values)

    def __setitem__(self, key: RecordKey, changed: AnyElements[Any]) -> None:
        """Allow ``tags["alice"] |= {"vip"}``, after which Python assigns the result back.

        Any other assignment is rejected.
        """
        current: Any = self[key]
        if not isinstance(changed, AnyElements) or changed.place != current.place:
            name = f"{self._name}[{key!r}]"
            raise TypeError(
                f"{name} cannot be assigned to; change it with its methods, such as {name}.clear()"
            )

    # Without ``__iter__``, Python would iterate by trying the keys 0, 1, 2 and so on.
    if not TYPE_CHECKING:

        def __iter__(self):
            raise TypeError("a table is not iterable: use its keys() or items()")


class ElementTable(AnyElementTable[E]):
    """A table that has a set, map or counter under each key, such as ``carts["alice"]``.

    ``client.sets``, ``client.maps`` and ``client.counters`` return it. A key may be a
    ``(key, sort_key)`` pair. ``items`` and ``get_many`` return the contents as a plain ``set``,
    ``dict`` or ``int``.
    """

    _table_class = TableCalls

    def keys(self, *, prefix: Key = b"", first_page_size: int | None = None) -> Iterator[Any]:
        """Iterate over the keys that begin with ``prefix``, in no particular order."""
        keys: Iterator[Any] = self._table.keys(prefix=prefix, first_page_size=first_page_size)
        return keys

    def items(
        self: ElementTable[_Contents[T]], *, prefix: Key = b"", first_page_size: int | None = None
    ) -> Iterator[tuple[Any, T]]:
        """Iterate over ``(key, contents)`` pairs for the keys that begin with ``prefix``.

        Records that have a sort key are skipped.
        """
        for key, found in self._table.items(prefix=prefix, first_page_size=first_page_size):
            yield key, self[key]._contents(found)

    def get_many(
        self: ElementTable[_Contents[T]], keys: Iterable[RecordKey], *, after: After | None = None
    ) -> list[T]:
        """Read many keys, and return their contents in the order of the keys.

        A missing key gives an empty set or dict, or 0. ``after`` is as in ``Table.get_many``.
        """
        keys = list(checked_keys(keys))
        results = self._table.get_many(keys, after=after)
        return [self[key]._contents(found) for key, found in zip(keys, results, strict=True)]

    def follow(
        self,
        name: str,
        *,
        skip_existing: bool = False,
        anew: bool = False,
        timeout_seconds: Lifetime | None = None,
        lease_seconds: Lifetime = 30,
    ) -> Follower[Any]:
        """Return an iterator over the latest contents of each changed key, as ``Table.follow``."""
        follower: Follower[Any] = self._table.follow(
            name,
            skip_existing=skip_existing,
            anew=anew,
            timeout_seconds=timeout_seconds,
            lease_seconds=lease_seconds,
        )
        return follower


class AsyncElementTable(AnyElementTable[E]):
    """The asyncio form of ``ElementTable``."""

    _table_class = AsyncTableCalls

    def keys(self, *, prefix: Key = b"", first_page_size: int | None = None) -> AsyncIterator[Any]:
        """Iterate over the keys that begin with ``prefix``, in no particular order."""
        keys: AsyncIterator[Any] = self._table.keys(prefix=prefix, first_page_size=first_page_size)
        return keys

    async def items(
        self: AsyncElementTable[_Contents[T]],
        *,
        prefix: Key = b"",
        first_page_size: int | None = None,
    ) -> AsyncIterator[tuple[Any, T]]:
        """Iterate over ``(key, contents)`` pairs for the keys that begin with ``prefix``.

        Records that have a sort key are skipped.
        """
        async for key, found in self._table.items(prefix=prefix, first_page_size=first_page_size):
            yield key, self[key]._contents(found)

    async def get_many(
        self: AsyncElementTable[_Contents[T]],
        keys: Iterable[RecordKey],
        *,
        after: After | None = None,
    ) -> list[T]:
        """Read many keys, and return their contents in the order of the keys.

        A missing key gives an empty set or dict, or 0. ``after`` is as in ``Table.get_many``.
        """
        keys = list(checked_keys(keys))
        results = await self._table.get_many(keys, after=after)
        return [self[key]._contents(found) for key, found in zip(keys, results, strict=True)]

    def follow(
        self,
        name: str,
        *,
        skip_existing: bool = False,
        anew: bool = False,
        timeout_seconds: Lifetime | None = None,
        lease_seconds: Lifetime = 30,
    ) -> AsyncFollower[Any]:
        """Return an iterator over the latest contents of each changed key, as ``Table.follow``."""
        follower: AsyncFollower[Any] = self._table.follow(
            name,
            skip_existing=skip_existing,
            anew=anew,
            timeout_seconds=timeout_seconds,
            lease_seconds=lease_seconds,
        )
        return follower


def parts_of(table: TableCalls[Any] | ElementTable[Any]) -> tuple[Runtime, str, Codec[Any]]:
    """Return the runtime, the name and the codec with which a blocking table was opened."""
    name = table._name if isinstance(table, ElementTable) else table.name
    return table._runtime, name, table._values


class AnyElements(Generic[V]):
    """Builds the requests of a set, map or counter, for both clients.

    A change is never retried on another node, because applying it twice could undo a later change.
    For example, a duplicate add would bring back an element that another client has since removed.
    """

    # The table type (``resolution``) that this class needs. Tables of other types refuse its
    # changes.
    _kind = b""

    def __init__(self, runtime: Any, table: str, key: Key, sort_key: Key, values: Codec[V]) -> None:
        self._runtime = runtime
        self._table = table
        self._key = key
        self._sort_key = sort_key
        self._values = values

    @property
    def place(self) -> tuple[str, Key, Key]:
        """The table name, key and sort key that this object refers to."""
        return self._table, self._key, self._sort_key

    def _get(self, after: Context | None) -> Request[Any]:
        table, key, sort_key = self.place
        if after is not None:
            return make_get_after(table, key, sort_key, after, None, None, self._values)
        return requests.make_get(table, key, sort_key, None, None, self._values)

    def _checked(self, found: Found[V]) -> Found[V]:
        """Raise ``BadRequest`` if a read shows that the table is of the wrong type.

        Reading a table of plain values as a counter is not detected, because the responses look the
        same.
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

    def _change(
        self, change: bytes, ttl_seconds: Lifetime | None = None, extend_only: bool = False
    ) -> requests.Put[Any]:
        """Return the request for a change. If the change is empty, it only sets the lifetime."""
        options = PutOptions(ttl=put_ttl(ttl_seconds), content_type=self._kind)
        extend_only = flag("extend_only", extend_only)
        if not change:
            if extend_only:
                raise BadRequest("extend_only=True needs an element to add, write or remove")
            return requests.make_touch(self._table, self._key, None, self._sort_key, options)
        if options.ttl and (not extend_only or options.ttl == NO_EXPIRY):
            change = with_option(change, EXACT_LIFETIME)
        return requests.make_change(self._table, self._key, self._sort_key, change, options)

    def _delete(self) -> requests.Put[Any]:
        return requests.make_delete(self._table, self._key, None, self._sort_key)

    @override
    def __repr__(self) -> str:
        return f"{type(self).__name__}({self._table!r}, {self._key!r})"


def _if_written(stored: Stored[V]) -> Stored[V] | None:
    """Return None for the result of a touch that has found no elements."""
    return stored if stored.acks else None


def set_change(
    values: Codec[V],
    add: Iterable[V],
    remove: Iterable[V | UndecodableValue],
    *,
    for_python: bool = False,
) -> bytes:
    """Encode a change of a set. Raises ``BadRequest`` if an element cannot be encoded.

    The sets of HTTP clients may contain JSON objects, but those ``for_python`` may not.
    """
    kind = _element_content_type(values)
    parts = [
        encode_element_removal(element.content_type, element.data)
        if isinstance(element, UndecodableValue)
        else encode_element_removal(kind, values.encoded(element))
        for element in remove
    ]
    for element in add:
        data = values.encoded(element)
        if for_python and not (values is JSON and type(element) in (str, int)):
            _check_readable(values, element, data)
        parts.append(encode_element_write(kind, data))
    return b"".join(parts)


def _removals_of(found: Found[V], values: Codec[V], remove: list[V | UndecodableValue]) -> bytes:
    """Encode the removal of elements in every form in which the set stores them.

    A stored element can differ from today's encoding of an equal one, for example if its model has
    gained a field since, or if another codec or time zone was used.
    """
    forms: dict[object, list[bytes]] = {}
    unhashable: list[tuple[object, bytes]] = []
    for version in live_versions(found):
        try:
            stored = as_element(values.decode(version.data))
        except Exception:  # An application's codec may raise anything.
            continue  # Reading the set reports this element.
        removal = encode_element_removal(version.content_type, version.data)
        try:
            forms.setdefault(stored, []).append(removal)
        except TypeError:
            unhashable.append((stored, removal))
    parts: list[bytes] = []
    for element in remove:
        wanted = as_element(element)
        equal = [removal for stored, removal in unhashable if stored == wanted]
        with suppress(TypeError):
            equal += forms.get(wanted, [])
        try:
            # The node may find the element although this client's read has missed it.
            equal.append(set_change(values, (), [element]))
        except BadRequest:
            if not equal:
                raise
        parts += equal
    return b"".join(dict.fromkeys(parts))


def _check_readable(values: Codec[V], element: V, data: bytes) -> None:
    """Refuse an element that would make every later read of its set fail."""
    try:
        hash(as_element(values.decode(data)))
    except Exception as error:  # An application's codec may raise anything.
        raise BadRequest(
            f"the {type(element).__name__} was not added, because it could not be read back as an "
            f"element of a set: {error}. Use tuples and frozen classes, or store it in a map"
        ) from error


def _element_content_type(values: Codec[Any]) -> bytes:
    """Return the content type to store with an element.

    No content type is stored for JSON, because the type's name would be longer than a typical
    element.
    """
    kind = values.content_type or "application/octet-stream"
    return b"" if kind == JSON.content_type else kind.encode()


def map_change(values: Codec[V], write: Mapping[str, V], remove: Iterable[str]) -> bytes:
    """Encode a change of a map. Raises ``BadRequest`` for an invalid field name or value."""
    if not hasattr(write, "items"):
        raise BadRequest(f"the fields to write must be a dict, not a {type(write).__name__}")
    if isinstance(remove, str | bytes):
        raise BadRequest(
            f"the argument `remove` must be a list of field names, not the single name {remove!r}"
        )
    kind = _element_content_type(values)
    parts = [encode_element_removal(b"", pack_field(_name_bytes(name), b"")) for name in remove]
    for name, value in write.items():
        parts.append(
            encode_element_write(kind, pack_field(_name_bytes(name), values.encoded(value)))
        )
    return b"".join(parts)


def _updated_fields(fields: tuple[Any, ...], named: dict[str, Any]) -> dict[str, Any]:
    """Return the fields of a call of ``update``, and reject keywords that look like options."""
    for name in named:
        if name in _OPTION_NAMES or (fields and name in _ORDINARY_OPTION_NAMES):
            advice = "a change of a map does not have this option"
            if name in ("ttl_seconds", "extend_only"):
                advice = f"for the option, call change(fields, {name}=...)"
            raise BadRequest(
                f"update() cannot tell whether {name} is an option or a field, so nothing was "
                f"written. For a field, call update({{{name!r}: ...}}); {advice}"
            )
    return dict(*fields, **named)


def _name_bytes(name: str) -> bytes:
    if not isinstance(name, str):
        raise BadRequest(f"a field name must be a str, not {type(name).__name__}")
    try:
        encoded = name.encode("utf-8", "surrogateescape")
    except UnicodeEncodeError:
        raise BadRequest(f"the field name {name!r} cannot be encoded as UTF-8") from None
    if len(encoded) > NAME_BYTES_MAX:
        raise BadRequest(f"the field name has {len(encoded)} bytes; the limit is {NAME_BYTES_MAX}")
    return encoded


def counter_change(amount: int) -> bytes:
    """Encode a change of a counter. Raises ``BadRequest`` unless the amount is an integer."""
    given = number("amount", amount)
    integer = integer_argument("amount", given, -INTEGER_MAX, INTEGER_MAX, "9223372036854775807")
    # A ``Decimal`` or ``Fraction`` can have a fraction that its conversion to a float has lost.
    if isinstance(amount, Number) and integer != amount:
        raise BadRequest(f"amount={amount!r}: must be a whole number")
    return b"%d" % integer


def document_of(found: Found[bytes]) -> Any:
    """Return a set as a list, or a map as a dict, which msgspec encodes without rounding."""
    versions = sorted(live_versions(found), key=WRITE_ORDER)
    if found.resolution is not Resolution.MAP:
        # Concurrent additions of one element leave a value each.
        elements = dict.fromkeys([(version.data, version.content_type) for version in versions])
        return [json_of(data, bool(kind)) for data, kind in elements]
    document = {}
    for version in versions:
        name, data = unpack_field(version.data)
        document[name.decode("utf-8", "replace")] = json_of(data, bool(version.content_type))
    return document


class AnySet(AnyElements[V]):
    _kind = b"set"

    def _contents(self, found: Found[V]) -> set[V]:
        return elements_of(self._checked(found))

    def _get_before_removal(self) -> requests.Get[V]:
        return requests.make_get(*self.place, None, None, self._values).before_write(0)

    def _until(self, deadline: int, put: requests.Put[Any]) -> requests.Put[Any]:
        """Give a change the time that is left of its call's timeout."""
        put.timeout = deadline - self._runtime.now()
        if put.timeout <= 0:
            raise Overloaded(SET_CHANGE_TOO_LATE)
        return put


class AnyMap(AnyElements[V]):
    _kind = b"map"

    def _contents(self, found: Found[V]) -> dict[str, V]:
        return self._checked(found).fields


class AnyCounter(AnyElements[int]):
    _kind = b"counter"

    def _contents(self, found: Found[int]) -> int:
        return self._checked(found).value or 0


class Set(AnySet[V], MutableSet[V]):
    """The set under one key, as returned by ``client.sets(name)[key]``.

    It supports the operations of a Python set. Each of them reads the current elements. To test
    many elements with one request, call ``read`` and use its result.
    """

    _runtime: Runtime

    def read(self, *, after: Context | None = None) -> set[V]:
        """Fetch the elements, and return them as a plain set. A missing key gives an empty set.

        ``after`` is as in ``Table.get``. Raises ``BadRequest`` if this is not a table of sets.
        """
        return self._contents(self._runtime.run(self._get(after)))

    def change(
        self,
        add: Iterable[V] = (),
        remove: Iterable[V | UndecodableValue] = (),
        *,
        ttl_seconds: Lifetime | None = None,
        extend_only: bool = False,
    ) -> Stored[V] | None:
        """Add and remove elements in one write. Readers see all of the change or none of it.

        An add wins over a concurrent remove. With ``ttl_seconds``, the whole set expires after
        that time, even if no elements are given. With ``extend_only``, a longer lifetime is kept.
        Without ``ttl_seconds``, the lifetime is extended to the table's time to live, if any.

        Returns a ``Stored``, or None if there was nothing to change. Raises ``OutcomeUnknown`` if
        the change may or may not have been applied.
        """
        change = set_change(self._values, checked_elements("add", add), (), for_python=True)
        remove = list(checked_elements("remove", remove))
        deadline = self._runtime.now() + self._runtime.timeout_us
        if remove:
            found = self._checked(self._runtime.run(self._get_before_removal()))
            change = _removals_of(found, self._values, remove) + change
        if not change and ttl_seconds is None:
            return None
        put = self._change(change, ttl_seconds, extend_only)
        return _if_written(self._runtime.run(self._until(deadline, put)))

    @override
    def add(self, *elements: V) -> None:
        """Add elements in one request. See ``change``."""
        self.change(elements)

    @override
    def discard(self, *elements: V | UndecodableValue) -> None:
        """Read the set, and remove elements in one write. Missing elements are ignored.

        To remove an element that cannot be decoded, pass the error that reading it has raised.
        """
        self.change(remove=elements)

    @override
    def clear(self) -> None:
        """Remove all elements. Elements that other clients add concurrently are kept."""
        self._runtime.run(self._delete())

    @override
    def __contains__(self, element: object) -> bool:
        return element in self.read()

    @override
    def __iter__(self) -> Iterator[V]:
        return iter(self.read())

    @override
    def __len__(self) -> int:
        return len(self.read())

    # mypy requires ``|=`` to accept every operand that ``|`` accepts. That is not possible here,
    # because ``|`` creates a new set and so allows elements of other types. Python's built-in sets
    # break this rule too.
    @override
    def __ior__(self, others: Iterable[V]) -> Self:  # type: ignore[override]
        self.add(*checked_elements("the operand of |=", others))
        return self

    @override
    def __isub__(self, others: Iterable[V]) -> Self:
        self.discard(*checked_elements("the operand of -=", others))
        return self

    @override
    def __ixor__(self, others: Iterable[V]) -> Self:  # type: ignore[override]
        toggled, present = self._from_iterable(others), self.read()
        self.change(toggled - present, toggled & present)
        return self

    # The inherited forms of the following operators would read once for each element.

    @override
    def __and__(self, others: Iterable[Any]) -> Any:
        present = self.read()
        return {each for each in checked_elements("the operand of &", others) if each in present}

    __rand__ = __and__

    @override
    def __sub__(self, others: Iterable[Any]) -> Any:
        return self.read() - self._from_iterable(others)

    def __rsub__(self, others: Iterable[Any]) -> Any:
        return self._from_iterable(others) - self.read()

    @override
    def __xor__(self, others: Iterable[Any]) -> Any:
        return self.read() ^ self._from_iterable(others)

    __rxor__ = __xor__

    @override
    def isdisjoint(self, other: Iterable[Any]) -> bool:
        return self.read().isdisjoint(other)

    def _compare(self, holds: Callable[[Any, Any], bool], other: object) -> Any:
        return holds(self.read(), set(other)) if isinstance(other, AbstractSet) else NotImplemented

    @override
    def __eq__(self, other: object) -> Any:
        return self._compare(operator.eq, other)

    @override
    def __le__(self, other: AbstractSet[Any]) -> Any:
        return self._compare(operator.le, other)

    @override
    def __lt__(self, other: AbstractSet[Any]) -> Any:
        return self._compare(operator.lt, other)

    @override
    def __ge__(self, other: AbstractSet[Any]) -> Any:
        return self._compare(operator.ge, other)

    @override
    def __gt__(self, other: AbstractSet[Any]) -> Any:
        return self._compare(operator.gt, other)

    @override
    def __or__(self, others: Iterable[Any]) -> Any:
        return self.read().union(checked_elements("the operand of |", others))

    @classmethod
    @override
    def _from_iterable(cls, elements: Iterable[Any]) -> Any:
        # The inherited operators convert their operand with this method.
        return set(checked_elements("the operand", elements))


class Map(AnyMap[V], MutableMapping[str, V]):
    """The map under one key, as returned by ``client.maps(name)[key]``.

    It supports the operations of a Python dict, with ``str`` field names as its keys. Each of them
    reads the current fields. To look up many fields with one request, call ``read`` and use its
    result.
    """

    _runtime: Runtime

    def __init__(self, runtime: Any, table: str, key: Key, sort_key: Key, values: Codec[V]) -> None:
        super().__init__(runtime, table, key, sort_key, values)
        self._copied: CopiedFields[V] = CopiedFields()

    def read(self, *, after: Context | None = None) -> dict[str, V]:
        """Fetch the fields, and return them as a plain dict. A missing key gives an empty dict.

        ``after`` is as in ``Table.get``. Raises ``BadRequest`` if this is not a table of maps.
        """
        return self._contents(self._runtime.run(self._get(after)))

    def change(
        self,
        write: Mapping[str, V] = {},
        remove: Iterable[str] = (),
        *,
        ttl_seconds: Lifetime | None = None,
        extend_only: bool = False,
    ) -> Stored[V] | None:
        """Write and remove fields in one request. Readers see all of the change or none of it.

        The later of two writes to a field wins, and a write wins over a concurrent remove. With
        ``ttl_seconds``, the whole map expires after that time, even if no fields are given. With
        ``extend_only``, a longer lifetime is kept. Without ``ttl_seconds``, the lifetime is
        extended to the table's time to live, if any.

        Returns a ``Stored``, or None if there was nothing to change. Raises ``OutcomeUnknown`` if
        the change may or may not have been applied.
        """
        change = map_change(self._values, write, remove)
        if not change and ttl_seconds is None:
            return None
        return _if_written(self._runtime.run(self._change(change, ttl_seconds, extend_only)))

    @override
    def clear(self) -> None:
        """Remove all fields. Fields that other clients write concurrently are kept."""
        self._runtime.run(self._delete())

    @override
    def update(self, *fields: Any, **named: V) -> None:
        """Write several fields in one request. The arguments are those of ``dict.update``.

        A keyword that looks like an option raises ``BadRequest``. For a lifetime, use ``change``.
        """
        self.change(_updated_fields(fields, named))

    @override
    def keys(self) -> KeysView[str]:
        return FieldNames(self, self.read, self._copied)

    @override
    def values(self) -> ValuesView[V]:
        return FieldValues(self, self.read)

    @override
    def items(self) -> ItemsView[str, V]:
        return FieldItems(self, self.read)

    @override
    def __getitem__(self, name: str) -> V:
        return (self._copied.take(calling_instruction(), name) or self.read())[name]

    @override
    def __setitem__(self, name: str, value: V) -> None:
        self.change({name: value})

    @override
    def __delitem__(self, name: str) -> None:
        """Remove a field. Unlike with a dict, a missing field is not an error."""
        self.change(remove=[name])

    @override
    def __iter__(self) -> Iterator[str]:
        return iter(self.read())

    @override
    def __len__(self) -> int:
        return len(self.read())


class Counter(AnyCounter):
    """The counter under one key, as returned by ``client.counters(name)[key]``."""

    _runtime: Runtime

    def read(self, *, after: Context | None = None) -> int:
        """Return the counter's value, or 0 for a missing key. ``after`` is as in ``Table.get``."""
        return self._contents(self._runtime.run(self._get(after)))

    __int__ = read

    def add(self, amount: int = 1) -> Stored[int]:
        """Add an integer, which may be negative, and return a ``Stored``.

        Concurrent additions all count. The result does not contain the new total; call ``read`` for
        that. Raises ``OutcomeUnknown`` if the addition may or may not have been applied, for
        example because its coordinator has failed.
        """
        return self._runtime.run(self._change(counter_change(amount)))

    def clear(self) -> None:
        """Reset the counter to 0. Concurrent additions by other clients are kept."""
        self._runtime.run(self._delete())


class AsyncSet(AnySet[V]):
    """The set under one key, as returned by ``client.sets(name)[key]`` with asyncio.

    It does not support ``in``, ``len`` or iteration. Call ``read`` to get a plain set.
    """

    _runtime: AsyncRuntime

    async def read(self, *, after: Context | None = None) -> set[V]:
        """Fetch the elements, and return them as a plain set. A missing key gives an empty set.

        ``after`` is as in ``Table.get``. Raises ``BadRequest`` if this is not a table of sets.
        """
        return self._contents(await self._runtime.run(self._get(after)))

    async def change(
        self,
        add: Iterable[V] = (),
        remove: Iterable[V | UndecodableValue] = (),
        *,
        ttl_seconds: Lifetime | None = None,
        extend_only: bool = False,
    ) -> Stored[V] | None:
        """Add and remove elements in one write. Readers see all of the change or none of it.

        An add wins over a concurrent remove. With ``ttl_seconds``, the whole set expires after
        that time, even if no elements are given. With ``extend_only``, a longer lifetime is kept.
        Without ``ttl_seconds``, the lifetime is extended to the table's time to live, if any.

        Returns a ``Stored``, or None if there was nothing to change. Raises ``OutcomeUnknown`` if
        the change may or may not have been applied.
        """
        change = set_change(self._values, checked_elements("add", add), (), for_python=True)
        remove = list(checked_elements("remove", remove))
        deadline = self._runtime.now() + self._runtime.timeout_us
        change = await self._removals_in_turn(remove, deadline) + change
        if not change and ttl_seconds is None:
            return None
        put = self._change(change, ttl_seconds, extend_only)
        return _if_written(await self._runtime.run(self._until(deadline, put)))

    async def add(self, *elements: V) -> None:
        """Add elements in one request. See ``change``."""
        await self.change(elements)

    async def discard(self, *elements: V | UndecodableValue) -> None:
        """Read the set, and remove elements in one write. Missing elements are ignored.

        To remove an element that cannot be decoded, pass the error that reading it has raised.
        """
        await self.change(remove=elements)

    async def clear(self) -> None:
        """Remove all elements. Elements that other clients add concurrently are kept."""
        deadline = self._runtime.now() + self._runtime.timeout_us
        await self._removals_in_turn([], deadline)
        await self._runtime.run(self._until(deadline, self._delete()))

    async def _removals_in_turn(self, remove: list[V | UndecodableValue], deadline: int) -> bytes:
        """Encode removals, and wait until the client has sent its earlier changes of this set.

        Otherwise a later addition would overtake a removal that is still reading the set. The
        caller must send its change without awaiting anything else first.
        """
        runtime = self._runtime
        if not remove and not runtime.unsent_set_changes:
            return b""
        get = self._get_before_removal()
        place = (self._table, get.partition_key, get.sort_key)
        with runtime.unsent_set_changes.setdefault(place, Turns(are_instant=True)).join() as turn:
            removals = b""
            if remove:
                removals = _removals_of(self._checked(await runtime.run(get)), self._values, remove)
            await runtime.wait_for(turn, deadline - runtime.now())
            if not turn.is_first:
                raise Overloaded(SET_CHANGE_TOO_LATE)
            return removals


class AsyncMap(AnyMap[V]):
    """The map under one key, as returned by ``client.maps(name)[key]`` with asyncio.

    It does not support indexing or iteration. Call ``read`` to get a plain dict.
    """

    _runtime: AsyncRuntime

    async def read(self, *, after: Context | None = None) -> dict[str, V]:
        """Fetch the fields, and return them as a plain dict. A missing key gives an empty dict.

        ``after`` is as in ``Table.get``. Raises ``BadRequest`` if this is not a table of maps.
        """
        return self._contents(await self._runtime.run(self._get(after)))

    async def change(
        self,
        write: Mapping[str, V] = {},
        remove: Iterable[str] = (),
        *,
        ttl_seconds: Lifetime | None = None,
        extend_only: bool = False,
    ) -> Stored[V] | None:
        """Write and remove fields in one request. Readers see all of the change or none of it.

        The later of two writes to a field wins, and a write wins over a concurrent remove. With
        ``ttl_seconds``, the whole map expires after that time, even if no fields are given. With
        ``extend_only``, a longer lifetime is kept. Without ``ttl_seconds``, the lifetime is
        extended to the table's time to live, if any.

        Returns a ``Stored``, or None if there was nothing to change. Raises ``OutcomeUnknown`` if
        the change may or may not have been applied.
        """
        change = map_change(self._values, write, remove)
        if not change and ttl_seconds is None:
            return None
        return _if_written(await self._runtime.run(self._change(change, ttl_seconds, extend_only)))

    async def update(self, *fields: Any, **named: V) -> None:
        """Write several fields in one request. The arguments are those of ``dict.update``.

        A keyword that looks like an option raises ``BadRequest``. For a lifetime, use ``change``.
        """
        await self.change(_updated_fields(fields, named))

    async def clear(self) -> None:
        """Remove all fields. Fields that other clients write concurrently are kept."""
        await self._runtime.run(self._delete())


class AsyncCounter(AnyCounter):
    """The counter under one key, as returned by ``client.counters(name)[key]`` with asyncio."""

    _runtime: AsyncRuntime

    async def read(self, *, after: Context | None = None) -> int:
        """Return the counter's value, or 0 for a missing key. ``after`` is as in ``Table.get``."""
        return self._contents(await self._runtime.run(self._get(after)))

    async def add(self, amount: int = 1) -> Stored[int]:
        """Add an integer, which may be negative, and return a ``Stored``.

        Concurrent additions all count. The result does not contain the new total; call ``read`` for
        that. Raises ``OutcomeUnknown`` if the addition may or may not have been applied, for
        example because its coordinator has failed.
        """
        return await self._runtime.run(self._change(counter_change(amount)))

    async def clear(self) -> None:
        """Reset the counter to 0. Concurrent additions by other clients are kept."""
        await self._runtime.run(self._delete())
