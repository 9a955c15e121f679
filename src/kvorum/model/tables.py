"""The settings of tables, and the rule by which they merge on all members.

``TableSettings`` is what nodes store. ``TableOptions`` is what people and programs may ask for, in
Python, on the command line, over HTTP and on the wire, with the bounds and a description of each
setting. Everything else about settings is made of these two.

A table is a name, a random id that is hashed into every key, and settings with a version.
Settings travel in handshakes and gossip; whoever meets a newer version takes it over. Each id
is one register whose states are totally ordered, and ``merge`` takes the higher state, so it
is commutative, associative and idempotent. In that order:

- dropped beats everything: a drop ends the id for good;
- then the resolution, ``siblings`` above all. It is fixed when a table is created and no node
  ever changes it; should a broken one try, the cluster agrees on what loses no write;
- then the version (hybrid clock, member id), and at last the encoded bytes.

Two ids under one name, created on two sides of a cut, are both kept and shown as a conflict
until a person drops one. The table ``default`` is always there and has a fixed id.
"""

import re
from collections.abc import Callable, Container, Iterable, Mapping
from datetime import timedelta
from typing import Annotated, Any, Final, TypedDict, get_args, get_type_hints

import msgspec
from msgspec import Meta

from kvorum.config import RECORD_BYTES
from kvorum.model.key_hashing import TABLE_ID_BYTES, blake2b
from kvorum.model.quorum import (
    Durability,
    DurabilityName,
    RequestSettings,
    Resolution,
    ResolutionName,
)

DEFAULT_TABLE: Final = "default"
DEFAULT_TABLE_ID: Final = b"default\0"
# The tables in which consumers of change feeds store their positions (``client/changes.py``).
CONSUMERS: Final = "kvorum.consumers"
LEGACY_CONSUMERS: Final = "consumers"

MAX_SIBLINGS: Final = 100
MAX_ELEMENTS: Final = 1000  # ``max_siblings`` of a new table of sets or maps
MAX_RECORD_BYTES: Final = RECORD_BYTES
LONGEST_TTL_SECONDS: Final = 100 * 366 * 86_400
SIBLINGS_MAX: Final = 10_000
QUORUM_MAX: Final = 254

VERSION_BYTES: Final = 8

FIXED: Final = ("r", "w", "durability", "sloppy")  # settings that an atomic table does not have
FIXED_TEXT: Final = "an atomic table always uses the disks of most owners; leave this out"

TABLE_NAME: Final = re.compile(r"[A-Za-z0-9_.-]{1,128}")


class TableSettings(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One version of a table's settings. Fields are only ever added at the end."""

    name: str
    id: bytes
    r: int
    w: int
    resolution: Resolution = Resolution.SIBLINGS
    durability: Durability = Durability.ONE
    sloppy: bool = True
    ttl_seconds: int = 0  # 0: values do not expire by themselves
    max_siblings: int = MAX_SIBLINGS
    max_record_bytes: int = MAX_RECORD_BYTES
    version: tuple[int, int] = (0, 0)  # hybrid clock, id of the member that made it
    dropped: bool = False


RELEASED_FIELDS: Final = 12  # that every release knows


def bounded(least: int, most: int, description: str) -> Meta:
    """Return the bounds of a setting and what it means."""
    return Meta(ge=least, le=most, description=description)


class TableChanges(TypedDict, total=False):
    """Settings that can be changed at any time. One that is None stays as it is."""

    r: Annotated[int, bounded(1, QUORUM_MAX, "Answers that a get needs.")] | None
    w: Annotated[int, bounded(1, QUORUM_MAX, "Acks that a put needs.")] | None
    durability: (
        Annotated[DurabilityName, Meta(description="How many of the acks must be on disk.")] | None
    )
    sloppy: Annotated[bool, Meta(description="Whether fallbacks may count.")] | None
    ttl_seconds: (
        Annotated[int, bounded(0, LONGEST_TTL_SECONDS, "When values expire; 0: never.")]
        | timedelta
        | None
    )
    max_siblings: (
        Annotated[int, bounded(1, SIBLINGS_MAX, "Concurrent values or elements of one key.")] | None
    )
    max_record_bytes: (
        Annotated[int, bounded(1024, 1 << 30, "Bytes of all values of one key.")] | None
    )


class TableOptions(TableChanges, total=False):
    """The settings of a new table. One that is None is as in the table ``default``."""

    resolution: (
        Annotated[
            ResolutionName,
            Meta(
                description="What becomes of concurrent writes: all stay as siblings, the last one "
                "wins, they merge, or each follows the one before (atomic)."
            ),
        ]
        | None
    )


# The type of each setting as it stands in JSON and in messages, with its bounds and description.
_hints = get_type_hints(TableOptions, include_extras=True)
OPTION_TYPES: Final[dict[str, Any]] = {
    name: get_args(_hints[name])[0] for name in TableSettings.__struct_fields__ if name in _hints
}
_STORED: Final[dict[str, Any]] = {"resolution": Resolution, "durability": Durability}


def checked_options(options: Mapping[str, object]) -> dict[str, Any]:
    """Return the options as messages have them. Raises ``ValueError`` for one that cannot be."""
    return {name: _checked(name, option) for name, option in options.items()}


def _checked(name: str, option: object) -> Any:
    if name not in OPTION_TYPES:
        raise ValueError(f"a table has no setting {name!r}: there are {', '.join(OPTION_TYPES)}")
    if isinstance(option, timedelta) and not option.microseconds:
        option = option.days * 86_400 + option.seconds
    try:
        return msgspec.convert(option, OPTION_TYPES[name])
    except msgspec.ValidationError:
        raise ValueError(_refusal(name, option)) from None


def _refusal(name: str, option: object) -> str:
    kind, bounds = get_args(OPTION_TYPES[name])
    if kind is int:
        return f"{name}={option!r}: must be a whole number from {bounds.ge} to {bounds.le}"
    if kind is bool:
        return f"{name}={option!r}: must be true or false"
    *others, last = get_args(kind)
    return f"{name} {option!r}: must be {', '.join(others)} or {last}"


def with_options(settings: TableSettings, options: Mapping[str, object]) -> TableSettings:
    """Return the settings with these options. Raises ``ValueError`` for one that cannot be."""
    checked = checked_options(options)
    for name in _STORED:
        if name in checked:
            checked[name] = _STORED[name][checked[name].upper()]
    return msgspec.structs.replace(settings, **checked)


def options_of(settings: TableSettings) -> dict[str, Any]:
    """Return all settings as people and programs name them."""
    return {
        name: getattr(settings, name).name.lower() if name in _STORED else getattr(settings, name)
        for name in OPTION_TYPES
    }


def settings_problem(settings: TableSettings, n: int) -> str:
    """Return what is wrong with settings in a cluster that keeps ``n`` copies; empty if nothing."""
    if TABLE_NAME.fullmatch(settings.name) is None:
        return (
            f"table name {settings.name!r}: must be 1 to 128 characters, each a letter of the "
            "English alphabet, a digit, or one of _ . -"
        )
    if len(settings.id) != TABLE_ID_BYTES:
        return f"table id: must be {TABLE_ID_BYTES} bytes, not {len(settings.id)}"
    if settings.dropped and settings.id == DEFAULT_TABLE_ID:
        return f"table {DEFAULT_TABLE!r} cannot be dropped"
    for letter, wanted in (("r", settings.r), ("w", settings.w)):
        if not 1 <= wanted <= n:
            return f"{letter}={wanted}: must lie between 1 and n={n}, the copies this cluster keeps"
    if settings.resolution is Resolution.COUNTER and settings.ttl_seconds:
        return f"ttl_seconds={settings.ttl_seconds}: counters do not expire, so leave it out"
    clock, member = settings.version
    if not (0 <= clock < 1 << 63 and 0 <= member <= 0xFFFF):
        return f"version {settings.version}: no clock and member are like that"
    try:
        for name in OPTION_TYPES:
            if name not in _STORED:  # The decoder has checked those.
                _checked(name, getattr(settings, name))
    except ValueError as error:
        return str(error)
    return ""


def difference(
    held: TableSettings, wanted: TableSettings, names: Container[str] = OPTION_TYPES
) -> str:
    """Return in which of these settings two tables differ, as text; empty if they are equal."""
    old, new = options_of(held), options_of(wanted)
    return ", ".join(
        f"{name} is {old[name]}, not {new[name]}"
        for name in old
        if name in names and old[name] != new[name]
    )


def default_table(r: int, w: int, durability: Durability) -> TableSettings:
    """Return the settings of the table ``default`` as the topology gives them, version zero."""
    return TableSettings(DEFAULT_TABLE, DEFAULT_TABLE_ID, r, w, durability=durability)


def _rank(settings: TableSettings) -> tuple[bool, int, tuple[int, int], bytes]:
    return (settings.dropped, -settings.resolution, settings.version, encode_settings(settings))


def encode_settings(settings: TableSettings) -> bytes:
    """Return settings as members compare them.

    Fields of later releases are left out while they have their defaults, so that members which do
    not know them agree with the others. With another value the bytes are longer, and rank higher.
    """
    fields = msgspec.structs.astuple(settings)
    defaults = settings.__struct_defaults__  # of the last fields
    count = len(fields)
    while count > RELEASED_FIELDS and fields[count - 1] == defaults[count - 1 - len(fields)]:
        count -= 1
    return msgspec.msgpack.encode(fields[:count])


class TableRegistry:
    """All tables that this node has heard of, those dropped included.

    Two registries that have merged the same settings, in whatever order, are equal.
    """

    __slots__ = ("_by_id", "_by_name", "_live", "_version", "clocked", "dropped_ids",
                 "live", "plain")  # fmt: skip

    def __init__(self, known: Iterable[TableSettings] = ()) -> None:
        self._by_id: dict[bytes, TableSettings] = {}
        self._live: dict[bytes, TableSettings] = {}
        # A table by its id, unless it is unknown or dropped.
        self.live: Callable[[bytes], TableSettings | None] = self._live.get
        # The same for requests, unless the table is atomic: its requests go their own way.
        self.plain: dict[bytes, RequestSettings] = {}
        self.clocked: dict[bytes, None] = {}  # live ones in which the last write wins
        self.dropped_ids: dict[bytes, None] = {}  # ended for good; asked for every record sent
        self._by_name: dict[str, list[bytes]] = {}  # live ids, ascending; more than one: conflict
        self._version = 0  # 0: not worked out since the last change
        for settings in known:
            self.merge(settings)

    def merge(self, settings: TableSettings) -> bool:
        """Merge settings; return whether they were newer than the known ones."""
        if settings.id == DEFAULT_TABLE_ID and (settings.dropped or settings.name != DEFAULT_TABLE):
            return False  # No honest node sends this; the default table is always there.
        held = self._by_id.get(settings.id)
        if held is not None and _rank(settings) <= _rank(held):
            return False
        self._by_id[settings.id] = settings
        self._version = 0
        if held is not None and not held.dropped:
            self._forget_name(held)
        if settings.dropped:
            self.dropped_ids[settings.id] = None
        else:
            self._live[settings.id] = settings
            if settings.resolution != Resolution.ATOMIC:
                self.plain[settings.id] = RequestSettings(settings)
            if settings.resolution in (Resolution.LWW, Resolution.MAP):
                self.clocked[settings.id] = None
            ids = self._by_name.setdefault(settings.name, [])
            ids.append(settings.id)
            ids.sort()
        return True

    def _forget_name(self, held: TableSettings) -> None:
        del self._live[held.id]
        outdated = self.plain.pop(held.id, None)
        if outdated is not None:
            outdated.is_current = False
        self.clocked.pop(held.id, None)
        ids = self._by_name[held.name]
        ids.remove(held.id)
        if not ids:
            del self._by_name[held.name]

    def by_id(self, table_id: bytes) -> TableSettings | None:
        """Return what is known of an id, dropped or not."""
        return self._by_id.get(table_id)

    def by_name(self, name: str) -> TableSettings | None:
        """Return the live table of a name; in a conflict that of the lowest id, on every node."""
        ids = self._by_name.get(name)
        return None if ids is None else self._live[ids[0]]

    def unknown_to(self, resolutions: int) -> TableSettings | None:
        """Return a table whose resolution is not among these, a bit for each; None: there is none.

        A member that does not know it could not even read the settings.
        """
        for settings in self._by_id.values():
            if not resolutions >> settings.resolution & 1:
                return settings
        return None

    def conflicts(self, name: str) -> tuple[TableSettings, ...]:
        """Return all live tables of a name if there is more than one, else nothing."""
        ids = self._by_name.get(name, [])
        return tuple(self._live[table_id] for table_id in ids) if len(ids) > 1 else ()

    def tables(self) -> list[TableSettings]:
        """Return the live tables by name, then id, for people."""
        return sorted(self._live.values(), key=lambda table: (table.name, table.id))

    @property
    def version(self) -> int:
        """A hash over all settings, which is equal on two nodes that know the same."""
        if not self._version:
            known = msgspec.msgpack.encode(
                [msgspec.Raw(encode_settings(settings)) for settings in self.all_settings()]
            )
            digest = blake2b(known, digest_size=VERSION_BYTES).digest()
            self._version = int.from_bytes(digest, "little") | 1
        return self._version

    def all_settings(self) -> list[TableSettings]:
        """Return everything known, by id, dropped ids too: what a handshake hands over."""
        return [self._by_id[table_id] for table_id in sorted(self._by_id)]
