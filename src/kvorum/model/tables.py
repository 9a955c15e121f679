"""Table settings, and the rule by which all members merge them.

``TableSettings`` is the form that nodes store. ``table_options.py`` declares the options that
users can choose.

A table consists of a name, an id that is hashed into every key, and versioned settings.
Settings spread through handshakes and gossip, and a node adopts any newer version that it receives.
The settings of one id form a register whose states are totally ordered. ``merged`` keeps the higher
state, so it is commutative, associative and idempotent. States are compared by:

1. Whether the table is dropped. A drop is permanent, and wins over everything else.
2. The resolution, with ``siblings`` ranking highest. It is fixed when the table is created. If a
   faulty node changes it anyway, the cluster converges on the resolution that loses no write.
3. The version (hybrid clock timestamp, member id), and finally the encoded bytes.

Each extra option (one that is not in ``BASIC_OPTIONS``) is a register of its own, in which the
higher version wins. A node stores and merges it without needing to know its meaning. An absent
option always loses, so a change that omits an option cannot reset it.

Nodes derive the id from the name and the resolution, so that independent creations yield one table
(``protocol/tables/table_ids.py``). Several ids can still have one name, above all if an earlier
release has created them. The lowest id is then in use, and the others are *hidden* until an
operator drops them. The table ``default`` always exists and has a fixed id.
"""

import re
from collections.abc import Container, Iterable, Mapping
from typing import Any, Final

import msgspec

from kvorum.errors import BadRequest
from kvorum.model.consumers import INTERNAL_PREFIX, consumer_of
from kvorum.model.dynamodb_names import is_storage_name
from kvorum.model.key_hashing import TABLE_ID_BYTES
from kvorum.model.quorum import Durability, Resolution
from kvorum.model.table_options import (
    BASIC_OPTIONS,
    MAX_RECORD_BYTES,
    MAX_SIBLINGS,
    OPTIONS,
    OptionValue,
    checked_options,
)

DEFAULT_TABLE: Final = "default"
DEFAULT_TABLE_ID: Final = b"default\0"
# The nonexistent table id that the liveness probes of clients ask about. Nodes refuse it at once.
NO_TABLE: Final = b"\xff" * 8
# The tables in which consumers of change feeds store their positions (``client/changes.py``).
CONSUMERS: Final = "kvorum.consumers"
LEGACY_CONSUMERS: Final = "consumers"
LOCKS: Final = "kvorum.locks"  # The default table of ``client.lock``.
LEASES: Final = "kvorum.leases"  # Decides which process of a consumer or trigger is active.
DEAD_LETTERS: Final = "kvorum.dead-letters"  # The changes that triggers have failed to handle.
# kvorum's own tables, which all users share, and the resolutions with which each works. The first
# one is the default.
OWN_TABLES: Final = {
    CONSUMERS: ("siblings", "lww", "atomic"),
    LOCKS: ("atomic",),
    LEASES: ("atomic",),
    DEAD_LETTERS: ("atomic",),
}
# Clients create these tables on first use, for which the right to write to them is enough.
CREATED_ON_FIRST_USE: Final = (*OWN_TABLES, LEGACY_CONSUMERS)

# The version of a new table is this number minus the time of its creation in milliseconds. That is
# lower than any timestamp in microseconds, so creating a table again on a node that has not heard
# of it overrides neither an earlier creation nor a change of the settings.
CREATION_VERSION_END: Final = 1 << 43

# Three extra options that only nodes use (``protocol/tables/upgrade.py``).
# The version of this option of the table ``default`` says whether all members run this release.
UPGRADE_ROUND: Final = "upgrade_round_2"
# Compatibility with data of 0.8.0: the table ``default`` has this option if the cluster has run
# that release. While it is True, nodes of 0.9.0 behave as 0.8.0 did, so it must not be reused.
UPGRADE_PENDING: Final = "upgrade_pending"
# This one never has a value. Its presence shows that a client has chosen the durability ``one``.
DURABILITY_CHOSEN: Final = "durability_chosen"

TABLE_NAME: Final = re.compile(r"[A-Za-z0-9_.-]{1,128}")
_OPTION_NAME: Final = re.compile(r"[a-z][a-z0-9_]{0,63}")


class ExtraOption(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One version of an option that has no field in ``TableSettings``."""

    name: str
    value: OptionValue | None  # None if the option was reset to its default.
    version: tuple[int, int]  # The version of the table's settings that set this value.


class TableSettings(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One version of a table's settings. To encode it, use ``encodable``."""

    name: str
    id: bytes
    r: int
    w: int
    resolution: Resolution = Resolution.SIBLINGS
    durability: Durability = Durability.QUORUM
    sloppy: bool = True
    ttl_seconds: int = 0  # 0 means that values do not expire by default.
    max_siblings: int = MAX_SIBLINGS
    max_record_bytes: int = MAX_RECORD_BYTES
    # The hybrid clock timestamp of the change, and the id of the member that made it. A new table
    # has a ``creation_version`` instead.
    version: tuple[int, int] = (0, 0)
    dropped: bool = False
    extra: tuple[ExtraOption, ...] = ()  # Sorted by name.


_ENUM_SETTINGS: Final[dict[str, Any]] = {"resolution": Resolution, "durability": Durability}


def option_of(settings: TableSettings, name: str) -> Any:
    """Return the value of a declared option, in the form that users see."""
    if name in BASIC_OPTIONS:
        value = getattr(settings, name)
        return value.name.lower() if name in _ENUM_SETTINGS else value
    for option in settings.extra:
        if option.name == name and option.value is not None:
            return option.value
    return OPTIONS[name].default


def options_of(settings: TableSettings) -> dict[str, Any]:
    """Return the values of all declared options."""
    return {name: option_of(settings, name) for name in OPTIONS}


def extra_options_of(settings: TableSettings) -> dict[str, OptionValue]:
    """Return the extra options that differ from their defaults, including unknown options."""
    extra = without_upgrade_state(settings).extra
    return {option.name: option.value for option in extra if option.value is not None}


def with_options(
    settings: TableSettings, options: Mapping[str, object], version: tuple[int, int]
) -> TableSettings:
    """Return a new version with the options applied. Raises ``ValueError`` if one is invalid."""
    basic: dict[str, Any] = {}
    extra: dict[str, OptionValue | None] = {}
    for name, value in checked_options(options).items():
        if name in _ENUM_SETTINGS:
            basic[name] = _ENUM_SETTINGS[name][value.upper()]
        elif name in BASIC_OPTIONS:
            basic[name] = value
        else:
            extra[name] = None if value == OPTIONS[name].default else value
    return with_extra_options(msgspec.structs.replace(settings, **basic), extra, version)


def with_extra_options(
    settings: TableSettings, options: Mapping[str, OptionValue | None], version: tuple[int, int]
) -> TableSettings:
    """Return a new version with extra options, which may be unknown. None resets an option."""
    changed = [ExtraOption(name, value, version) for name, value in options.items()]
    extra = _newest([*settings.extra, *changed])
    return msgspec.structs.replace(settings, version=version, extra=extra)


def new_table(
    default: TableSettings,
    name: str,
    table_id: bytes,
    options: Mapping[str, object],
    version: tuple[int, int],
) -> TableSettings:
    """Return the settings of a new table. Raises ``ValueError`` if an option is invalid.

    An unknown option of the table ``default`` is not inherited, because it might not suit the new
    table. Tables of the DynamoDB API inherit no extra options, because users could not reset them.
    """
    options = {**own_options(name), **options}
    empty = TableSettings(name, table_id, default.r, default.w)
    chosen = with_options(empty, options, version)
    resolution = option_of(chosen, "resolution")
    implied: dict[str, object] = {}
    for setting in BASIC_OPTIONS if is_dynamodb_storage(chosen) else OPTIONS:
        option = OPTIONS[setting]
        if resolution in option.initial:
            implied[setting] = option.initial[resolution]
        elif option.is_inherited and resolution not in option.unsupported:
            implied[setting] = option_of(default, setting)
    return without_resets(with_options(empty, {**implied, **options}, version))


def creation_version(wall: int, member: int) -> tuple[int, int]:
    """Return the version of a table that a member creates at the time ``wall``."""
    return max(CREATION_VERSION_END - wall // 1000, 1), member


def changed_at(settings: TableSettings) -> int:
    """Return when a table was created or last changed, in microseconds since 1970."""
    clock = settings.version[0]
    return (CREATION_VERSION_END - clock) * 1000 if 0 < clock <= CREATION_VERSION_END else clock


def is_created_near(settings: TableSettings, wall: int, margin_us: int) -> bool:
    """Return whether a table was created within ``margin_us`` of ``wall``, and is unchanged."""
    is_unchanged = settings.version[0] <= CREATION_VERSION_END
    return is_unchanged and abs(changed_at(settings) - wall) < margin_us


def own_options(name: str) -> dict[str, OptionValue]:
    """Return the options with which kvorum creates one of its own tables. Others have none."""
    return {"resolution": OWN_TABLES[name][0], "ttl_seconds": 0} if name in OWN_TABLES else {}


def own_table_error(settings: TableSettings) -> BadRequest | None:
    """Return an error if a new table has the name of one of kvorum's own, but would not work."""
    resolution, usable = option_of(settings, "resolution"), OWN_TABLES.get(settings.name)
    if usable is None or resolution in usable:
        return None
    return BadRequest(
        f"kvorum itself uses the table {settings.name!r}, and cannot do so with the resolution "
        f"{resolution}; omit the resolution, or choose another name"
    )


def is_dynamodb_storage(settings: TableSettings) -> bool:
    """Return whether a table belongs to the DynamoDB API."""
    return settings.resolution == Resolution.ATOMIC and is_storage_name(settings.name)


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
    for version in (settings.version, *(option.version for option in settings.extra)):
        clock, member = version
        if not (0 <= clock < 1 << 63 and 0 <= member <= 0xFFFF):
            return BadRequest(f"version {version}: the timestamp or member id is out of range")
    return _options_error(settings)


def _options_error(settings: TableSettings) -> BadRequest | None:
    for extra in settings.extra:
        if extra.name in settings.__struct_fields__ or not _OPTION_NAME.fullmatch(extra.name):
            return BadRequest(f"{extra.name!r} cannot be the name of an extra table option")
    if settings.extra and settings.extra != _newest(settings.extra):
        return BadRequest("the extra options of a table must be unique and sorted by name")
    try:
        values = checked_options(options_of(settings))
    except ValueError as error:
        return BadRequest(str(error))
    for name, option in OPTIONS.items():
        reason = option.unsupported.get(values["resolution"])
        if reason and values[name] != option.default:
            return BadRequest(f"{name}={values[name]}: {reason}, so omit this setting")
    return None


def difference(held: TableSettings, wanted: TableSettings, names: Container[str] = OPTIONS) -> str:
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
    basic = encode_settings(msgspec.structs.replace(settings, extra=()))
    return (settings.dropped, -settings.resolution, settings.version, basic)


def _newest(options: Iterable[ExtraOption]) -> tuple[ExtraOption, ...]:
    """Return the highest version of each option, sorted by name."""
    ascending = sorted(
        options, key=lambda option: (option.name, option.version, msgspec.msgpack.encode(option))
    )
    return tuple({option.name: option for option in ascending}.values())


def merged(current: TableSettings, received: TableSettings) -> TableSettings:
    """Return the merge of two states of one table. A dropped table has no extra options."""
    winner = current if current == received else max(current, received, key=_rank)
    if not (current.extra or received.extra):
        return winner
    extra = () if winner.dropped else _newest(current.extra + received.extra)
    return winner if extra == winner.extra else msgspec.structs.replace(winner, extra=extra)


def without_resets(settings: TableSettings) -> TableSettings:
    if not settings.extra:
        return settings
    extra = tuple(option for option in settings.extra if option.value is not None)
    return msgspec.structs.replace(settings, extra=extra)


def extra_option(settings: TableSettings, name: str) -> ExtraOption | None:
    """Return the newest version of an extra option, even if that version is a reset."""
    return next((option for option in settings.extra if option.name == name), None)


def awaits_higher_durability(default: TableSettings) -> bool:
    """Return whether an upgrade has yet to raise the durability of old tables."""
    option = extra_option(default, UPGRADE_PENDING)
    return option is not None and option.value is not None


def with_chosen_durability(settings: TableSettings) -> TableSettings:
    """Return the settings with a mark that keeps an upgrade from raising their durability."""
    if settings.durability != Durability.ONE:
        return settings
    return with_extra_options(settings, {DURABILITY_CHOSEN: None}, settings.version)


def has_earlier_default_durability(settings: TableSettings) -> bool:
    """Return whether a table has the durability ``one`` from 0.8.0 or an earlier release."""
    is_chosen = extra_option(settings, DURABILITY_CHOSEN) is not None
    return settings.durability == Durability.ONE and not is_chosen


def without_upgrade_state(settings: TableSettings) -> TableSettings:
    """Return the settings that concern users, without the options that only nodes use."""
    if not settings.extra:
        return settings
    hidden = UPGRADE_ROUND, UPGRADE_PENDING, DURABILITY_CHOSEN
    extra = tuple(option for option in settings.extra if option.name not in hidden)
    return msgspec.structs.replace(settings, extra=extra)


def encodable(settings: TableSettings) -> tuple[object, ...]:
    """Return the fields to store or send: format 2 with extra options, and otherwise format 1.

    Format 1 lacks the last field, which msgspec cannot omit by itself.
    """
    fields = msgspec.structs.astuple(settings)
    return fields if settings.extra else fields[:-1]


def encode_settings(settings: TableSettings) -> bytes:
    """Encode settings in the canonical form that members store and compare."""
    return msgspec.msgpack.encode(encodable(settings))
