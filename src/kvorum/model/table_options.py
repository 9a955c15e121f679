"""The declaration of every table option.

To add an option, add a field to ``TableChanges``, or to ``TableOptions`` if it is fixed when the
table is created. Its type must be ``bool``, ``int`` or a ``Literal`` of strings. The validation,
the keyword argument, the command-line flag, the HTTP schema, the displays, the entry in backups and
the reference page are derived from the field. ``tables.py`` stores and merges the values.

Enforce the option in ``protocol/requests/put.py`` and ``features/atomic/requests.py``. A restore
sets it before it writes. Nodes of the last release do not enforce it, so a node refuses to set it
while a connected member's handshake lacks it. That check misses absent members and later rollbacks.
"""

from collections.abc import Mapping
from datetime import timedelta
from typing import Annotated, Any, Final, NamedTuple, TypedDict, get_args, get_type_hints

import msgspec

from kvorum.base.config import RECORD_BYTES
from kvorum.model.quorum import DurabilityName, ResolutionName

MAX_SIBLINGS: Final = 100
MAX_ELEMENTS: Final = 1000  # The default ``max_siblings`` of a new set or map table.
MAX_RECORD_BYTES: Final = RECORD_BYTES
LONGEST_TTL_SECONDS: Final = 100 * 366 * 86_400
LONGEST_TTL_US: Final = LONGEST_TTL_SECONDS * 1_000_000
SIBLINGS_MAX: Final = 10_000
QUORUM_MAX: Final = 254

OptionValue = bool | int | str


class Option(NamedTuple):
    """The properties of a table option. A name that ends in _bytes or _seconds gives its unit."""

    description: str
    # The value of a table that does not store the option. It must keep the behavior of earlier
    # releases, and can never change. None if every table stores a value.
    default: OptionValue | None = None
    # The inclusive bounds of an integer. Nodes refuse a table that violates them, so they cannot
    # change once they are released.
    min: int | None = None
    max: int | None = None
    flag: str = ""  # The command-line flag, if it differs from the option's name.
    label: str = ""  # The row in ``kvorum table show``, if it differs from the option's name.
    template: str = "{}"  # The text of that row.
    is_inherited: bool = True  # Whether a new table copies the value of the table ``default``.
    # The value with which a new table starts instead, by resolution.
    initial: Mapping[str, OptionValue] = {}
    # The resolutions that allow only the default, each with the reason.
    unsupported: Mapping[str, str] = {}
    # Whether this is a quorum setting, which nodes choose themselves for an atomic table.
    is_fixed_for_atomic: bool = False


class TableChanges(TypedDict, total=False):
    """The table settings that can be changed at any time. None leaves a setting unchanged."""

    r: Annotated[
        int | None,
        Option(
            "The number of replicas that must respond to a read.",
            min=1,
            max=QUORUM_MAX,
            is_fixed_for_atomic=True,
        ),
    ]
    w: Annotated[
        int | None,
        Option(
            "The number of replicas that must acknowledge a write.",
            min=1,
            max=QUORUM_MAX,
            is_fixed_for_atomic=True,
        ),
    ]
    durability: Annotated[
        DurabilityName | None,
        Option(
            "How many replicas must have a write on disk before it succeeds.",
            is_fixed_for_atomic=True,
        ),
    ]
    sloppy: Annotated[
        bool | None,
        Option(
            "Whether fallback nodes (stand-ins for unavailable replicas) may count toward "
            "a write quorum.",
            default=True,
            flag="--sloppy/--strict",
            is_fixed_for_atomic=True,
        ),
    ]
    ttl_seconds: Annotated[
        int | timedelta | None,
        Option(
            "Seconds until values expire, or 0 for never.",
            default=0,
            min=0,
            max=LONGEST_TTL_SECONDS,
            flag="--ttl",
            label="ttl",
            is_inherited=False,
            unsupported={"counter": "counters do not expire"},
        ),
    ]
    max_siblings: Annotated[
        int | None,
        Option(
            "The maximum number of siblings (concurrent values) or of set or map elements per key.",
            default=MAX_SIBLINGS,
            min=1,
            max=SIBLINGS_MAX,
            label="siblings",
            template="at most {}",
            initial={"set": MAX_ELEMENTS, "map": MAX_ELEMENTS},
        ),
    ]
    max_record_bytes: Annotated[
        int | None,
        Option(
            "The maximum total size of a key's values, in bytes.",
            default=MAX_RECORD_BYTES,
            min=1024,
            max=1 << 30,
            label="record",
            template="at most {}",
        ),
    ]
    sloppy_reads: Annotated[
        bool | None,
        Option(
            "Whether gets and ranges return a possibly outdated result instead of failing while "
            "too few owners are available.",
            default=False,
            flag="--sloppy-reads/--strict-reads",
            label="sloppy reads",
            is_inherited=False,
            unsupported={"atomic": "the reads of an atomic table are always current"},
        ),
    ]


class TableOptions(TableChanges, total=False):
    """The settings of a new table. A setting that is None is taken from the table ``default``."""

    resolution: Annotated[
        ResolutionName | None,
        Option(
            "How concurrent writes are resolved: all are kept (siblings), the last one wins (lww), "
            "they are merged (set, map, counter), or they are serialized (atomic).",
            default="siblings",
        ),
    ]


# The options that every release knows. Each has a field of its own in ``TableSettings`` and in
# ``TableDescription``. This list never grows: all other options are called extra options.
BASIC_OPTIONS: Final = (
    "r", "w", "resolution", "durability", "sloppy", "ttl_seconds", "max_siblings",
    "max_record_bytes",
)  # fmt: skip

_hints: Final[dict[str, Any]] = get_type_hints(TableOptions, include_extras=True)
# All options that this release knows, in the order in which they are displayed.
OPTIONS: Final[dict[str, Option]] = {
    name: get_args(_hints[name])[1] for name in (*BASIC_OPTIONS, *_hints)
}
# The type of each option in JSON and in messages, with its bounds and description.
OPTION_TYPES: Final[dict[str, Any]] = {
    name: Annotated[
        get_args(get_args(_hints[name])[0])[0],
        msgspec.Meta(ge=option.min, le=option.max, description=option.description),
    ]
    for name, option in OPTIONS.items()
}
EXTRA_OPTIONS: Final = [name for name in OPTIONS if name not in BASIC_OPTIONS]
FIXED_AT_CREATION: Final = [name for name in OPTIONS if name not in TableChanges.__annotations__]
FIXED_FOR_ATOMIC: Final = [name for name in OPTIONS if OPTIONS[name].is_fixed_for_atomic]


def type_of(name: str) -> Any:
    """Return the type of an option's values: ``bool``, ``int`` or a ``Literal``."""
    return get_args(OPTION_TYPES[name])[0]


def unit_of(name: str) -> str:
    """Return "bytes", "seconds", or an empty string for an option without a unit."""
    suffix = name.rpartition("_")[2]
    return suffix if suffix in ("bytes", "seconds") else ""


def checked_options(options: Mapping[str, object]) -> dict[str, Any]:
    """Validate options and convert them for a message. Raises ``ValueError`` if one is invalid."""
    return {name: _check_option(name, value) for name, value in options.items()}


def _check_option(name: str, value: object) -> Any:
    if name not in OPTIONS:
        raise ValueError(f"a table has no setting {name!r}; the settings are {', '.join(OPTIONS)}")
    if isinstance(value, timedelta) and not value.microseconds:
        value = value.days * 86_400 + value.seconds
    try:
        return msgspec.convert(value, OPTION_TYPES[name])
    except msgspec.ValidationError:
        raise ValueError(_option_error(name, value)) from None


def _option_error(name: str, value: object) -> str:
    kind, option = type_of(name), OPTIONS[name]
    if kind is int:
        return f"{name}={value!r}: must be a whole number from {option.min} to {option.max}"
    if kind is bool:
        return f"{name}={value!r}: must be true or false"
    *others, last = get_args(kind)
    return f"{name} {value!r}: must be {', '.join(others)} or {last}"
