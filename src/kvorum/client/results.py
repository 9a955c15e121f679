"""The types of what a client gives back.

The blocking client returns the values below, the asyncio client coroutines of them. Times and
durations that a user meets carry their unit in the name. Programs that annotate what they give to
a client import those types from here, too.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, NoReturn, cast

from kvorum.client.arguments import BYTES, Codec, V
from kvorum.client.arguments import Context as Context
from kvorum.client.arguments import Items as Items
from kvorum.client.arguments import Key as Key
from kvorum.client.arguments import Lifetime as Lifetime
from kvorum.client.arguments import MemberAction as MemberAction
from kvorum.client.arguments import Merge as Merge
from kvorum.client.arguments import PutItem as PutItem
from kvorum.client.arguments import PutItems as PutItems
from kvorum.errors import BadRequest, SiblingsError, UndecodableValue
from kvorum.model.quorum import DurabilityName as DurabilityName
from kvorum.model.quorum import Resolution
from kvorum.model.records.crdt_set_map import unpack_field
from kvorum.model.records.record import Value, data_of
from kvorum.text_encoding import to_base64url
from kvorum.wire.client_frames import FALLBACK_READ, FOUND, MAY_MISS, RESOLUTION_SHIFT

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
LEVEL_NAMES = ("memory", "os", "disk")


class Ack(NamedTuple):
    """One replica that holds a write, and how durably it did when the answer was sent."""

    member: int
    level: str  # "memory", "os" (survives the process) or "disk" (synced)
    fallback: bool  # it stands in for an owner, with a hint


@dataclass(frozen=True, slots=True)
class Stored(Generic[V]):
    """A write that is done: what to go on from, and who holds it."""

    # The context given, and this write: for this writer's next put, and for ``get(after=)``.
    context: bytes
    acks: tuple[Ack, ...]
    w: int  # the acks that were needed
    coordinator: int
    put_id: bytes
    # What was written; None for a delete or touch, and where many were written at once.
    value: V | None = field(default=None, hash=False)
    # Other values that stand beside what was written; 255: so many or more.
    sibling_count: int = 0

    @property
    def context_text(self) -> str:
        """The context as text, for a cookie, a URL or JSON; every ``context=`` takes it, too."""
        return to_base64url(self.context).decode()

    @property
    def index(self) -> int:
        """A number that only grows with the writes of a key, in an atomic table; 0 for a delete.

        Whoever guards something with a lock can refuse a holder with a lower one.
        """
        from kvorum.model.records.causal_context import context_clock

        return context_clock(self.context)

    @property
    def replicas(self) -> tuple[int, ...]:
        """The members that held the write when the answer was sent."""
        return tuple(ack.member for ack in self.acks)

    @property
    def primaries_acked(self) -> int:
        """The number of the key's owners that held the write."""
        return sum(not ack.fallback for ack in self.acks)

    @property
    def fallbacks_acked(self) -> int:
        """The number of fallbacks that held it for an owner, which gets it when it is back."""
        return sum(ack.fallback for ack in self.acks)

    @property
    def on_disk(self) -> int:
        """The number of them that had it on disk; others may have followed since."""
        return sum(ack.level == "disk" for ack in self.acks)


@dataclass(frozen=True, slots=True)
class Sibling(Generic[V]):
    """One value alive under a key, a delete among them, with all that is known of its write."""

    value: V | None  # None: a delete
    dot: bytes
    clock: int  # hybrid clock of the write, microseconds since the Unix epoch
    expiry: int  # when it ends, microseconds since the Unix epoch; 0: never
    content_type: str
    put_id: bytes


class Found(Generic[V]):
    """The answer to a get: the values alive under a key, and the context to write with.

    It is true if there is a value. A key that was never written, and one that was deleted, both
    have none; the second has a context all the same, and a put should carry it. Two are equal if
    they found the same writes, whichever nodes were asked.
    """

    __slots__ = ("_codec", "_flags", "_key", "_values", "_versions", "context", "coordinator",
                 "data", "replicas")  # fmt: skip

    def __init__(
        self,
        versions: list[Value],
        context: bytes,
        flags: int,
        coordinator: int,
        replicas: tuple[int, ...],
        codec: Codec[Any] = BYTES,
        key: bytes = b"",
    ) -> None:
        """``flags`` are those of the node's answer (``wire/client_frames.py``)."""
        self._versions = versions
        self._codec = codec
        self._key = key
        self.data = data_of(versions)
        # Decoded when they are asked for, so that one that cannot be is in no other's way.
        self._values: Any = self.data if codec is BYTES else None
        self.context = context
        self._flags = flags
        self.coordinator = coordinator
        self.replicas = replicas  # the members that were read

    @property
    def context_text(self) -> str:
        """The context as text, for a cookie, a URL or JSON; every ``context=`` takes it, too."""
        return to_base64url(self.context).decode()

    @property
    def known(self) -> bool:
        """True if the key has a record, if only of a delete."""
        return self._flags & FOUND != 0

    @property
    def may_miss_acknowledged(self) -> bool:
        """True if an owner was counted that is still catching up after an unclean stop."""
        return self._flags & MAY_MISS != 0

    @property
    def fallback_read(self) -> bool:
        """True if too few owners answered, and a fallback was counted in an owner's stead."""
        return self._flags & FALLBACK_READ != 0

    @property
    def resolution(self) -> Resolution:
        """``SET`` or ``MAP`` if the values are elements."""
        return Resolution(self._flags >> RESOLUTION_SHIFT)

    @property
    def values(self) -> tuple[V, ...]:
        """All current values. Raises ``UndecodableValue``; ``data`` still has their bytes.

        With a codec, the one value of a map is the dict of its fields.
        """
        if self._values is None:
            if self.resolution is Resolution.MAP:
                self._values = (self.fields,) if self.data else ()
            else:
                self._values = tuple(map(self._decode, self.data))
        values: tuple[V, ...] = self._values
        return values

    @property
    def value(self) -> V | None:
        """The one value; None if there is none. Raises ``SiblingsError`` if there are several."""
        values = self.values
        if len(values) > 1:
            error = SiblingsError(values, self.context)
            if self.resolution >= Resolution.SET:
                kind = self.resolution.name.lower()
                error.add_note(
                    f"They are the elements of a {kind}: read client.{kind}s(TABLE)[KEY]"
                )
            raise error
        return values[0] if values else None

    @property
    def fields(self) -> dict[str, V]:
        """The fields of a map. Of concurrent writes to one field, the latest is shown."""
        if self.resolution is not Resolution.MAP:
            raise BadRequest("only a table with resolution map has fields; read .value instead")
        versions = sorted(self._versions, key=lambda version: (version.clock, version.dot))
        stored = dict(unpack_field(each.data) for each in versions if not each.tombstone)
        return {
            name.decode("utf-8", "surrogateescape"): self._decode(data)
            for name, data in stored.items()
        }

    @property
    def deleted(self) -> bool:
        """True if the key was written once and has no value now."""
        return self.known and not self.data

    @property
    def siblings(self) -> tuple[Sibling[V], ...]:
        """Everything alive under the key in detail, deletes included."""
        values: Iterator[Any]
        if self.resolution is Resolution.MAP and self._codec is not BYTES:
            values = (
                {name.decode("utf-8", "surrogateescape"): self._decode(data)}
                for name, data in map(unpack_field, self.data)
            )
        else:
            values = iter(self.values)
        return tuple(
            sibling_of(version, None if version.tombstone else next(values))
            for version in self._versions
        )

    @property
    def expires_at(self) -> datetime | None:
        """The time when the value expires, in UTC, or the first of several; None: it does not.

        Elements expire together, with the last one.
        """
        ends = [one.expiry for one in self._versions if not one.tombstone]
        if self.resolution >= Resolution.SET:
            end = max(ends, default=0) if all(ends) else 0
        else:
            end = min(filter(None, ends), default=0)
        return EPOCH + timedelta(microseconds=end) if end else None

    @property
    def put_ids(self) -> tuple[bytes, ...]:
        """The ids of the puts and deletes that left what is alive under the key."""
        return tuple(version.put_id for version in self._versions)

    def _decode(self, data: bytes) -> V:
        try:
            value: V = self._codec.decode(data)
        except Exception as error:
            key = self._key.decode("utf-8", "backslashreplace")
            raise UndecodableValue(
                f"the value of key {key!r} cannot be read: {error}; .data has its bytes",
                data,
                self.context,
                key if key.encode() == self._key else self._key,
            ) from error
        return value

    def __bool__(self) -> bool:
        return bool(self.data)

    def _writes(self) -> tuple[object, ...]:
        return (self.known, self.data, *(version.dot for version in self._versions))

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Found):
            return NotImplemented
        return self._codec == other._codec and self._writes() == other._writes()

    def __hash__(self) -> int:
        return hash(self._writes())

    def __repr__(self) -> str:
        try:
            return f"Found(values={self.values!r}, deleted={self.deleted})"
        except UndecodableValue:
            return f"Found(data={self.data!r}, deleted={self.deleted})"


def sibling_of(version: Value, value: V | None) -> Sibling[V]:
    """Return what is known of one version, whose decoded value is ``value``."""
    return Sibling(
        value,
        version.dot,
        version.clock,
        version.expiry,
        version.content_type.decode("utf-8", "replace"),
        version.put_id,
    )


def oldest_first(found: Found[V]) -> list[Sibling[V]]:
    """Return the siblings in the order of their clocks, which is the one that people expect."""
    return sorted(found.siblings, key=lambda sibling: (sibling.clock, sibling.dot))


class AnyTable(Generic[V]):
    """The common part of the tables of both clients."""

    __slots__ = ("_values", "name")

    def __init__(self, name: str, values: Codec[V]) -> None:
        self.name = name
        self._values = values

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.name!r})"

    def _one_value(self, key: Key, found: Found[V]) -> V:
        if not found:
            raise KeyError(key)
        return cast(V, found.value)  # None is a value too, where the codec knows it.

    if not TYPE_CHECKING:
        # Without it, Python would try the keys 0, 1, 2 and so on.
        def __iter__(self):
            raise TypeError("a table is not a list of keys: use table.keys() or table.items()")


Table = AnyTable  # what annotates the tables of either client


class Store:
    """The common part of both clients: a cluster as its users see it."""

    def __reduce__(self) -> NoReturn:
        raise TypeError(
            "a client cannot be sent to another process: connect there, with kvorum.connect()"
        )

    def __dir__(self) -> list[str]:
        kind = vars(type(self))
        return [name for name in super().__dir__() if not isinstance(kind.get(name), _OfTables)]


class _OfTables:
    """Stands on a client for a method of tables, and says so.

    Not ``__getattr__``: with that, Python looks up each attribute of a client the slow way.
    """

    def __init__(self, name: str) -> None:
        self._name = name
        self.__doc__ = f"Not a method of clients: write client.table(name).{name}(...)."

    def __get__(self, client: object, kind: type) -> NoReturn:
        raise AttributeError(
            f"{kind.__name__!r} object has no attribute {self._name!r}: keys are in tables, so "
            f"write client.table('default').{self._name}(...)"
        )


def refer_to_tables(client: type[Store], table: type[AnyTable[Any]]) -> None:
    """Let clients of a class say of the methods that only their tables have where these are."""
    for name in dir(table):
        if (
            not name.startswith("_")
            and callable(getattr(table, name))
            and not hasattr(client, name)
        ):
            setattr(client, name, _OfTables(name))
