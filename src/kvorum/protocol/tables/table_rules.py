"""Validates requests to create, change and drop tables, and computes the requested settings.

These functions store and send nothing. They raise a subclass of ``Refused`` for an invalid request.
"""

from collections.abc import Callable, Container
from typing import Final

from msgspec.structs import replace

from kvorum.base.config import RECORD_BYTES
from kvorum.errors import BadRequest, Overloaded, QuorumNotMet, UnknownTable
from kvorum.model.cluster.regions import primary_region_of, region_name
from kvorum.model.quorum import Durability, Resolution
from kvorum.model.rate_limits import limit_text, subject_of
from kvorum.model.table_options import FIXED_AT_CREATION, FIXED_FOR_ATOMIC
from kvorum.model.table_registry import TableRegistry
from kvorum.model.tables import (
    DEFAULT_TABLE,
    DEFAULT_TABLE_ID,
    UPGRADE_PENDING,
    TableSettings,
    awaits_higher_durability,
    creation_version,
    difference,
    encode_settings,
    extra_options_of,
    is_dynamodb_storage,
    is_internal,
    new_table,
    option_of,
    own_table_error,
    settings_error,
    table_name_error,
    with_chosen_durability,
    with_extra_options,
    with_options,
)
from kvorum.model.users import UserRegistry
from kvorum.protocol.feature import UNSUPPORTED_KIND, UnsupportedKind
from kvorum.protocol.shared_state import SharedState
from kvorum.protocol.tables import table_ids
from kvorum.wire.messages import OptionsRestore, TableCreate, TableDrop, TableSet

TABLES_MAX: Final = 10_000  # Maximum number of tables in a cluster. Dropped tables do not count.
SETTINGS_BYTES_MAX: Final = 2048  # Limits unknown options, which a node cannot validate.
RESERVED_PATH_SEGMENTS: Final = (".", "..")  # Names that cannot be used as a segment of a URL path.

NextVersion = Callable[[TableSettings], tuple[int, int]]


def _check_name(name: str) -> None:
    if name in RESERVED_PATH_SEGMENTS:
        raise BadRequest(
            f"{name!r} cannot be used as a table name, because it has a special meaning in "
            "URL paths"
        )
    if problem := table_name_error(name):
        raise problem


def requested_table(shared: SharedState, create: TableCreate) -> TableSettings:
    """Return the settings that a request would give to a new table. Raises ``BadRequest``."""
    registry, hash_key, name = shared.registry, shared.ring.hash_key, create.name
    default = registry.live(DEFAULT_TABLE_ID)
    assert default is not None
    version = creation_version(shared.env.wall, shared.me)
    try:
        settings = new_table(default, name, b"", create.options, version)
    except ValueError as error:
        raise BadRequest(str(error)) from None
    if create.id_from_name:
        table_ids.check_not_restored(registry, hash_key, name, create.began_at, shared.env.wall)
    is_atomic = settings.resolution == Resolution.ATOMIC
    if is_atomic:
        quorum, asked = shared.ring.n // 2 + 1, settings
        settings = replace(asked, r=quorum, w=quorum, durability=Durability.QUORUM, sloppy=False)
        _check_fixed(settings, asked, create.options)
    elif "durability" in create.options or not awaits_higher_durability(default):
        settings = with_chosen_durability(settings)
    if is_atomic or create.id_from_name:
        # Applications that create an atomic table on nodes that cannot reach each other must get
        # the same id. With two separate tables, conflicting conditional writes could both succeed.
        return replace(settings, id=next(table_ids.ids_from_name(registry, hash_key, name)))
    return replace(settings, id=table_ids.new_id(registry, hash_key, settings))


def check_new_table(shared: SharedState, settings: TableSettings) -> None:
    """Check that this node may create a table whose name it does not know."""
    _check_name(settings.name)
    if problem := own_table_error(settings):
        raise problem
    if isinstance(shared.kinds.get(settings.resolution), UnsupportedKind):
        raise BadRequest(UNSUPPORTED_KIND)  # This node runs without the necessary feature.
    if shared.registry.table_count >= TABLES_MAX:
        raise Overloaded(f"the cluster has reached its limit of {TABLES_MAX} tables")
    topology = shared.ring.topology
    primary = primary_region_of(topology.members, topology.voters)
    primary_members = [member.id for member in topology.members if member.region == primary]
    if primary != shared.ring.region and not any(map(shared.env.reaches, primary_members)):
        raise QuorumNotMet(
            f"table {settings.name} was not created, because the primary region "
            f"({region_name(primary)}) is unreachable and may already have a table of that name. "
            "Retry when it is reachable"
        )


def check_equal(
    held: TableSettings, wanted: TableSettings, create: TableCreate, users: UserRegistry
) -> None:
    """Check that an existing table has the settings and rate limits that a request specifies.

    An operator may have changed the others, and that must not break an application that creates its
    tables at every start.
    """
    if (held.durability, wanted.durability) == (Durability.QUORUM, Durability.ONE):
        # An upgrade has raised the durability of such tables, which still gives what was asked for.
        wanted = replace(wanted, durability=held.durability)
    differences = difference(held, wanted, create.options) or ", ".join(
        f"its limit is {limit_text(kind, current) if current else 'none'}, "
        f"not {limit_text(kind, limit)}"
        for kind, limit in create.limits
        if (current := users.limit(subject_of(held.id), kind)) != limit
    )
    if differences:
        advice = "set_table() or kvorum table set can change them"
        if difference(held, wanted, create.options.keys() & FIXED_AT_CREATION):
            advice = (
                f"the {', '.join(FIXED_AT_CREATION)} cannot be changed, so use another name, "
                "or drop the table, which deletes its records"
            )
        raise BadRequest(
            f"table {create.name!r} already exists with different settings ({advice}): "
            f"{differences}"
        )


def _check_fixed(table: TableSettings, wanted: TableSettings, specified: Container[str]) -> None:
    """Check that the client does not change a fixed setting of an atomic table."""
    fixed = [name for name in FIXED_FOR_ATOMIC if name in specified]
    differences = [name for name in fixed if option_of(table, name) != option_of(wanted, name)]
    if differences:
        raise BadRequest(
            f"{' and '.join(differences)}: an atomic table always writes to the disks of a "
            "majority of owners; omit this setting"
        )


def check_members_know(
    shared: SharedState, settings: TableSettings, specified: Container[str]
) -> None:
    """Refuse to enable an option that some member would not enforce.

    A member that is connected only on demand is skipped, because it may have been upgraded
    since its last handshake.
    """
    for name in extra_options_of(settings):
        outdated = [
            member.name
            for member in shared.ring.topology.members
            if member.id not in shared.env.on_demand
            and shared.peer_features.lacks_option(member.id, name)
        ]
        if outdated and name in specified:
            raise BadRequest(
                f"{name} cannot be set yet, because some nodes would not enforce it. Upgrade "
                f"these nodes first: {', '.join(outdated)}"
            )


def check_settings(shared: SharedState, settings: TableSettings) -> None:
    """Check that settings are valid in this cluster."""
    current, wanted = shared.registry.by_id(settings.id), settings.max_record_bytes
    # Always accept the table's current record size limit, even if the limit is above this
    # node's maximum. The limit might have been set through a node that allows larger records.
    current_max = 0 if current is None else current.max_record_bytes
    allowed = shared.config.record_bytes_max
    if wanted > max(allowed, RECORD_BYTES, current_max):
        raise BadRequest(
            f"max_record_bytes={wanted} is too large: this node's settings allow {allowed}, "
            "because larger records could not be sent to other nodes. To allow more, raise "
            "value_bytes_max on all nodes"
        )
    if problem := settings_error(settings, shared.ring.n):
        raise problem


def _changeable(table: TableSettings | None, name: str) -> TableSettings:
    """Return the table that was found for a request, if clients may change it under this name."""
    if table is None or table.name != name or is_internal(table):
        raise UnknownTable(f"there is no table {name!r}")
    return table


def after_set(shared: SharedState, update: TableSet, next_version: NextVersion) -> TableSettings:
    """Return a table's settings with the requested options and name."""
    current = _changeable(shared.registry.by_name(update.name), update.name)
    if update.new_name:
        if update.name == DEFAULT_TABLE:
            raise BadRequest(f"the built-in table {DEFAULT_TABLE!r} cannot be renamed")
        if shared.registry.by_name(update.new_name) is not None:
            raise BadRequest(f"table {update.new_name!r} already exists")
        _check_name(update.new_name)
    try:
        settings = with_options(current, update.options, next_version(current))
    except ValueError as error:
        raise BadRequest(str(error)) from None
    for name in FIXED_AT_CREATION:
        if option_of(settings, name) != option_of(current, name):
            raise BadRequest(f"the {name} of an existing table cannot be changed")
    check_members_know(shared, settings, update.options)
    if current.resolution == Resolution.ATOMIC:
        _check_fixed(current, settings, update.options)
    if "durability" in update.options:
        settings = with_chosen_durability(settings)
    return replace(settings, name=update.new_name or current.name)


def after_restore(
    registry: TableRegistry, restore: OptionsRestore, next_version: NextVersion
) -> TableSettings:
    """Return a table's settings with the extra options from a backup."""
    current = _changeable(registry.by_name(restore.name), restore.name)
    if is_dynamodb_storage(current):
        raise BadRequest(
            f"table {restore.name!r} belongs to the DynamoDB API, so its settings cannot be changed"
        )
    options = dict.fromkeys(extra_options_of(current)) | restore.options
    # Compatibility with data of 0.8.0: its backups can have this option, which describes a cluster.
    options.pop(UPGRADE_PENDING, None)
    settings = with_extra_options(current, options, next_version(current))
    if len(encode_settings(settings)) > SETTINGS_BYTES_MAX:
        raise BadRequest(
            f"the settings of table {restore.name!r} must not exceed {SETTINGS_BYTES_MAX} bytes"
        )
    return settings


def table_to_drop(registry: TableRegistry, drop: TableDrop) -> TableSettings:
    if not drop.table_id and (conflicts := registry.conflicts(drop.name)):
        ids = ", ".join(settings.id.hex() for settings in conflicts)
        raise BadRequest(
            f"several tables have the name {drop.name!r}; specify which to drop by its id: {ids}"
        )
    found = registry.live(drop.table_id) if drop.table_id else registry.by_name(drop.name)
    table = _changeable(found, drop.name)
    if table.name == DEFAULT_TABLE:
        raise BadRequest(f"the built-in table {DEFAULT_TABLE!r} cannot be dropped")
    return table
