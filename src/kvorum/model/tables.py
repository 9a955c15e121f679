"""Table settings, and the rule by which all members merge them.

``TableSettings`` is the form that nodes store. ``TableOptions`` is the form in which users request
settings in Python, on the command line, over HTTP and on the wire. It includes the bounds and the
description of each setting. All other handling of settings is derived from these two classes.

A table consists of a name, a random id that is hashed into every key, and versioned settings.
Settings spread through handshakes and gossip, and a node adopts any newer version that it receives.
The settings of one id form a register whose states are totally ordered. ``merge`` keeps the higher
state, so it is commutative, associative and idempotent. States are compared by:

1. Whether the table is dropped. A drop is permanent, and wins over everything else.
2. The resolution, with ``siblings`` ranking highest. It is fixed when the table is created. If a
   faulty node changes it anyway, the cluster converges on the resolution that loses no write.
3. The version (hybrid clock timestamp, member id), and finally the encoded bytes.

If both sides of a network partition create a table with the same name, both ids are kept, and are
reported as a conflict until an operator drops one. The table ``default`` always exists and has a
fixed id.
"""

import re
from collections.abc import Callable, Container, Iterable, Mapping
from datetime import timedelta
from typing import Annotated, Any, Final, TypedDict, get_args, get_type_hints

import msgspec
from msgspec import Meta

from kvorum.config import RECORD_BYTES
from kvorum.errors import BadRequest
from kvorum.model.consumers import INTERNAL_PREFIX, consumer_of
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
LOCKS: Final = "kvorum.locks"  # The default table of ``client.lock``.
LEASES: Final = "kvorum.leases"  # Decides which process of a consumer or trigger is active.
DEAD_LETTERS: Final = "kvorum.dead-letters"  # The changes that triggers have failed to handle.
# Clients create these tables on first use, for which the right to write to them is enough.
CREATED_ON_FIRST_USE: Final = (CONSUMERS, LEGACY_CONSUMERS, LOCKS, LEASES, DEAD_LETTERS)

MAX_SIBLINGS: Final = 100
MAX_ELEMENTS: Final = 1000  # The default ``max_siblings`` of a new set or map table.
MAX_RECORD_BYTES: Final = RECORD_BYTES
LONGEST_TTL_SECONDS: Final = 100 * 366 * 86_400
SIBLINGS_MAX: Final = 10_000
QUORUM_MAX: Final = 254

VERSION_BYTES: Final = 8

# The settings that cannot be chosen for an atomic table.
FIXED_FOR_ATOMIC: Final = ("r", "w", "durability", "sloppy")
FIXED_FOR_ATOMIC_TEXT: Final = (
    "an atomic table always writes to the disks of a majority of owners; omit this setting"
)

TABLE_NAME: Final = re.compile(r"[A-Za-z0-9_.-]{1,128}")


class TableSettings(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One version of a table's settings.

    This struct is encoded as an array, so new fields must be added at the end.
    """

    name: str
    id: bytes
    r: int
    w: int
    resolution: Resolution = Resolution.SIBLINGS
    durability: Durability = Durability.ONE
    sloppy: bool = True
    ttl_seconds: int = 0  # 0 means that values do not expire by default.
    max_siblings: int = MAX_SIBLINGS
    max_record_bytes: int = MAX_RECORD_BYTES
    # The hybrid clock timestamp of the change, and the id of the member that made it.
    version: tuple[int, int] = (0, 0)
    dropped: bool = False


RELEASED_FIELDS: Final = 12  # The number of ``TableSettings`` fields that every release knows.


def bounded(least: int, most: int, description: str) -> Meta:
    """Return the msgspec metadata for an integer setting with inclusive bounds."""
    return Meta(ge=least, le=most, description=description)


class TableChanges(TypedDict, total=False):
    """The table settings that can be changed at any time. None leaves a setting unchanged."""

    r: (
        Annotated[
            int, bounded(1, QUORUM_MAX, "The number of replicas that must respond to a read.")
        ]
        | None
    )
    w: (
        Annotated[
            int, bounded(1, QUORUM_MAX, "The number of replicas that must acknowledge a write.")
        ]
        | None
    )
    durability: (
        Annotated[
            DurabilityName,
            Meta(description="How many replicas must have a write on disk before it succeeds."),
        ]
        | None
    )
    sloppy: (
        Annotated[
            bool,
            Meta(
                description=(
                    "Whether fallback nodes (stand-ins for unavailable replicas) may count toward "
                    "a quorum."
                )
            ),
        ]
        | None
    )
    ttl_seconds: (
        Annotated[
            int, bounded(0, LONGEST_TTL_SECONDS, "Seconds until values expire, or 0 for never.")
        ]
        | timedelta
        | None
    )
    max_siblings: (
        Annotated[
            int,
            bounded(
                1,
                SIBLINGS_MAX,
                "The maximum number of siblings (concurrent values) or of set or map "
                "elements per key.",
            ),
        ]
        | None
    )
    max_record_bytes: (
        Annotated[
            int, bounded(1024, 1 << 30, "The maximum total size of a key's values, in bytes.")
        ]
        | None
    )


class TableOptions(TableChanges, total=False):
    """The settings of a new table. A setting that is None is taken from the table ``default``."""

    resolution: (
        Annotated[
            ResolutionName,
            Meta(
                description="How concurrent writes are resolved: all are kept (siblings), the "
                "last one wins (lww), they are merged (set, map, counter), or they are serialized "
                "(atomic)."
            ),
        ]
        | None
    )


# The type of each setting in JSON and in messages, with its bounds and description.
_hints = get_type_hints(TableOptions, include_extras=True)
OPTION_TYPES: Final[dict[str, Any]] = {
    name: get_args(_hints[name])[0] for name in TableSettings.__struct_fields__ if name in _hints
}
_ENUM_SETTINGS: Final[dict[str, Any]] = {"resolution": Resolution, "durability": Durability}


def checked_options(options: Mapping[str, object]) -> dict[str, Any]:
    """Validate options and convert them for a message. Raises ``ValueError`` if one is invalid."""
    return {name: _check_option(name, option) for name, option in options.items()}


def _check_option(name: str, option: object) -> Any:
    if name not in OPTION_TYPES:
        raise ValueError(
            f"a table has no setting {name!r}; the settings are {', '.join(OPTION_TYPES)}"
        )
    if isinstance(option, timedelta) and not option.microseconds:
        option = option.days * 86_400 + option.seconds
    try:
        return msgspec.convert(option, OPTION_TYPES[name])
    except msgspec.ValidationError:
        raise ValueError(_option_error(name, option)) from None


def _option_error(name: str, option: object) -> str:
    kind, bounds = get_args(OPTION_TYPES[name])
    if kind is int:
        return f"{name}={option!r}: must be a whole number from {bounds.ge} to {bounds.le}"
    if kind is bool:
        return f"{name}={option!r}: must be true or false"
    *others, last = get_args(kind)
    return f"{name} {option!r}: must be {', '.join(others)} or {last}"


def with_options(settings: TableSettings, options: Mapping[str, object]) -> TableSettings:
    """Return ``settings`` with the options applied. Raises ``ValueError`` if one is invalid."""
    checked = checked_options(options)
    for name in _ENUM_SETTINGS:
        if name in checked:
            checked[name] = _ENUM_SETTINGS[name][checked[name].upper()]
    return msgspec.structs.replace(settings, **checked)


def options_of(settings: TableSettings) -> dict[str, Any]:
    """Return all settings as options, with the names and values that users see."""
    return {
        name: getattr(settings, name).name.lower()
        if name in _ENUM_SETTINGS
        else getattr(settings, name)
        for name in OPTION_TYPES
    }


def table_name_error(name: str) -> BadRequest | None:
    """Return why an application's table cannot have this name, or None if it can."""
    if TABLE_NAME.fullmatch(name) is None:
        return BadRequest(
            f"table name {name!r}: must be 1 to 128 characters, each a letter of the English "
            "alphabet, a digit, an underscore, a dot or a hyphen"
        )
    return None


def is_internal(settings: TableSettings) -> bool:
    """Return whether a table holds the receipts or the lease of a consumer."""
    return settings.name.startswith(INTERNAL_PREFIX)


def settings_error(settings: TableSettings, n: int) -> BadRequest | None:
    """Return why settings are invalid for the replication factor ``n``, or None."""
    if consumer_of(settings.name) is None and (problem := table_name_error(settings.name)):
        return problem
    if len(settings.id) != TABLE_ID_BYTES:
        return BadRequest(f"table id: must be {TABLE_ID_BYTES} bytes, not {len(settings.id)}")
    if settings.dropped and settings.id == DEFAULT_TABLE_ID:
        return BadRequest(f"table {DEFAULT_TABLE!r} cannot be dropped")
    for letter, quorum in (("r", settings.r), ("w", settings.w)):
        if not 1 <= quorum <= n:
            return BadRequest(
                f"{letter}={quorum}: must lie between 1 and n={n}, the cluster's replication factor"
            )
    if settings.resolution is Resolution.COUNTER and settings.ttl_seconds:
        return BadRequest(
            f"ttl_seconds={settings.ttl_seconds}: counters do not expire, so omit this setting"
        )
    clock, member = settings.version
    if not (0 <= clock < 1 << 63 and 0 <= member <= 0xFFFF):
        return BadRequest(f"version {settings.version}: the timestamp or member id is out of range")
    try:
        for name in OPTION_TYPES:
            if name not in _ENUM_SETTINGS:  # The decoder has already validated the enum settings.
                _check_option(name, getattr(settings, name))
    except ValueError as error:
        return BadRequest(str(error))
    return None


def difference(
    held: TableSettings, wanted: TableSettings, names: Container[str] = OPTION_TYPES
) -> str:
    """Describe how two tables differ in the settings ``names``. Empty if they do not differ."""
    old, new = options_of(held), options_of(wanted)
    return ", ".join(
        f"{name} is {old[name]}, not {new[name]}"
        for name in old
        if name in names and old[name] != new[name]
    )


def default_table(r: int, w: int, durability: Durability) -> TableSettings:
    """Return the initial settings (version zero) of the table ``default``."""
    return TableSettings(DEFAULT_TABLE, DEFAULT_TABLE_ID, r, w, durability=durability)


def _rank(settings: TableSettings) -> tuple[bool, int, tuple[int, int], bytes]:
    return (settings.dropped, -settings.resolution, settings.version, encode_settings(settings))


def encode_settings(settings: TableSettings) -> bytes:
    """Encode settings in the canonical form that members use to compare them.

    Fields that were added in later releases are omitted while they have their default values, so
    that members that do not know these fields compute the same bytes. Any other value makes the
    encoding longer, and makes it rank higher.
    """
    fields = msgspec.structs.astuple(settings)
    # Only the trailing fields have defaults, so this tuple is indexed from the end.
    defaults = settings.__struct_defaults__
    count = len(fields)
    while count > RELEASED_FIELDS and fields[count - 1] == defaults[count - 1 - len(fields)]:
        count -= 1
    return msgspec.msgpack.encode(fields[:count])


class TableRegistry:
    """All tables that this node knows, including dropped ones.

    Two registries that have merged the same settings are equal, regardless of the order of the
    merges.
    """

    def __init__(self, known: Iterable[TableSettings] = ()) -> None:
        self._by_id: dict[bytes, TableSettings] = {}
        self._live: dict[bytes, TableSettings] = {}
        self._internal: dict[bytes, TableSettings] = {}  # The live tables of consumers.
        # Looks up a table by id, and returns None if it is unknown or dropped.
        self.live: Callable[[bytes], TableSettings | None] = self._live.get
        # For each existing table, by id, the settings that every request needs. Atomic tables are
        # left out, because their requests take a separate code path.
        self.plain: dict[bytes, RequestSettings] = {}
        # The ids of the live tables that order writes by timestamp.
        self.timestamp_ordered_ids: dict[bytes, None] = {}
        # The ids of dropped tables. They are kept separately for fast lookups, because the table of
        # every outgoing record is checked against them.
        self.dropped_ids: dict[bytes, None] = {}
        # The ids of the live tables with each name, in ascending order. Several ids mean a name
        # conflict.
        self._by_name: dict[str, list[bytes]] = {}
        self._version = 0  # The cached ``version``, or 0 if it must be recomputed.
        for settings in known:
            self.merge(settings)

    def merge(self, settings: TableSettings) -> bool:
        """Merge a table's settings into the registry; return whether they replaced
        the known ones.
        """
        if settings.id == DEFAULT_TABLE_ID and (settings.dropped or settings.name != DEFAULT_TABLE):
            # Ignore an update that drops or renames the table ``default``. Only a faulty node would
            # send one.
            return False
        current = self._by_id.get(settings.id)
        if current is not None and _rank(settings) <= _rank(current):
            return False
        self._by_id[settings.id] = settings
        self._version = 0
        if current is not None and not current.dropped:
            self._forget_name(current)
        if settings.dropped:
            self.dropped_ids[settings.id] = None
        else:
            self._live[settings.id] = settings
            if is_internal(settings):
                self._internal[settings.id] = settings
            if settings.resolution != Resolution.ATOMIC:
                self.plain[settings.id] = RequestSettings(settings)
            if settings.resolution in (Resolution.LWW, Resolution.MAP):
                self.timestamp_ordered_ids[settings.id] = None
            ids = self._by_name.setdefault(settings.name, [])
            ids.append(settings.id)
            ids.sort()
        return True

    def _forget_name(self, settings: TableSettings) -> None:
        del self._live[settings.id]
        self._internal.pop(settings.id, None)
        outdated = self.plain.pop(settings.id, None)
        if outdated is not None:
            outdated.is_current = False
        self.timestamp_ordered_ids.pop(settings.id, None)
        ids = self._by_name[settings.name]
        ids.remove(settings.id)
        if not ids:
            del self._by_name[settings.name]

    def by_id(self, table_id: bytes) -> TableSettings | None:
        """Return the settings of a table id, even if the table was dropped."""
        return self._by_id.get(table_id)

    def by_name(self, name: str) -> TableSettings | None:
        """Return the existing table with this name, or None.

        If several tables have the name, every node picks the one with the lowest id.
        """
        ids = self._by_name.get(name)
        return None if ids is None else self._live[ids[0]]

    def conflicts(self, name: str) -> tuple[TableSettings, ...]:
        """Return the tables that share this name, or an empty tuple if there is no conflict."""
        ids = self._by_name.get(name, [])
        return tuple(self._live[table_id] for table_id in ids) if len(ids) > 1 else ()

    def tables(self) -> list[TableSettings]:
        """Return the live tables except the internal ones, sorted by name and id for display."""
        visible = [table for table in self._live.values() if table.id not in self._internal]
        return sorted(visible, key=lambda table: (table.name, table.id))

    @property
    def table_count(self) -> int:
        """The number of tables that ``tables`` returns."""
        return len(self._live) - len(self._internal)

    def internal_tables(self) -> list[TableSettings]:
        """Return the live internal tables of consumers."""
        return list(self._internal.values())

    @property
    def version(self) -> int:
        """A hash of all settings, which is equal on nodes that know the same settings."""
        if not self._version:
            encoded = msgspec.msgpack.encode(
                [msgspec.Raw(encode_settings(settings)) for settings in self.all_settings()]
            )
            digest = blake2b(encoded, digest_size=VERSION_BYTES).digest()
            self._version = int.from_bytes(digest, "little") | 1
        return self._version

    def all_settings(self) -> list[TableSettings]:
        """Return the settings of all tables, including dropped ones, sorted by id.

        Members exchange this list in the handshake.
        """
        return [self._by_id[table_id] for table_id in sorted(self._by_id)]
