"""Operations on tables and their settings."""

from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Any, Final, TypeVar
from unicodedata import category
from uuid import UUID

import msgspec

from kvorum.dynamodb.api_call import Call, Steps
from kvorum.dynamodb.errors import Failure, invalid, invalid_parameter
from kvorum.dynamodb.leader_functions import TABLE_CHANGED, encode
from kvorum.dynamodb.schema import request_types
from kvorum.dynamodb.schema.request_types import CreateTable, NamedTable, TableWish, UpdateTable
from kvorum.dynamodb.schema.request_validation import complaint_of, decode, refuse, table_named
from kvorum.dynamodb.store.catalog import UPDATE_ATTEMPTS, IndexRecord, TableRecord, not_found
from kvorum.dynamodb.store.log_reader import log_ends
from kvorum.dynamodb.streams.shard_order import forget_orders
from kvorum.dynamodb.tables import deleted_tables
from kvorum.dynamodb.tables.backfill import fill_if_small
from kvorum.dynamodb.tables.index_definitions import (
    check_defined,
    described_index,
    described_keys,
    index_records,
    keys_of,
)
from kvorum.dynamodb.tables.index_updates import check_updates, with_updates
from kvorum.dynamodb.tables.stream_specification import (
    check_specification,
    described_streams,
    with_stream,
)
from kvorum.dynamodb.tables.throughput import (
    ON_DEMAND,
    check_bounds,
    described_units,
    described_warmth,
    limited,
    provisioned,
    warmed,
)
from kvorum.model.users import Level

T = TypeVar("T", bound=request_types.Shape)
Wish = TypeVar("Wish", CreateTable, UpdateTable)
ACCOUNT: Final = "000000000000"
LISTED_MAX: Final = 100
TAGS_MAX: Final = 50
# Minimum interval between two changes of a table's time-to-live setting.
EXPIRY_SETTLED: Final = 3600
# Members that are omitted from the description of a table that is being deleted.
GONE_FIRST: Final = (
    "AttributeDefinitions", "KeySchema", "CreationDateTime", "LocalSecondaryIndexes",
    "GlobalSecondaryIndexes", "SSEDescription",
)  # fmt: skip
# Parameters that have an effect in AWS. kvorum rejects them, because it cannot provide that effect.
NOT_OFFERED: Final = (
    "GlobalTableSourceArn", "GlobalTableWitnessUpdates", "ReplicaUpdates", "ResourcePolicy",
    "VectorIndexUpdates", "VectorIndexes",
)  # fmt: skip


def read(call: Call, kind: type[T]) -> Steps[T]:
    """Decode and validate the body of a call. Raises ``Failure`` if it is invalid."""
    return (yield from call.apart(call.body, partial(decode, kind, call.body)))


def _read_wish(call: Call, kind: type[Wish]) -> Steps[Wish]:
    """Decode a CreateTable or UpdateTable request, and reject unsupported parameters."""
    wish = yield from read(call, kind)
    given = msgspec.json.decode(call.body or b"{}")
    for name in NOT_OFFERED:
        if given.get(name):
            raise invalid(f"kvorum does not support {name}. Remove it from the request")
    return wish


def checked_name(name: str | None, is_new: bool = False) -> str:
    """Validate the TableName of a table operation, which may be an ARN, and return
    the plain name.
    """
    if name is None:
        raise invalid("The parameter 'TableName' is required but was not present in the request")
    name = table_named(name)
    if not is_new and not 3 <= len(name) <= 255:
        raise invalid(
            "TableName must be at least 3 characters long and at most 255 characters long"
        )
    refuse(request_types.Name, name, "tableName")
    return name


# Validating and describing table settings.


def _check_billing(wish: TableWish, billing: str) -> None:
    """Raise ``Failure`` if the requested throughput does not fit the table's new billing mode."""
    throughput = wish.provisioned_throughput
    if billing == ON_DEMAND:
        if throughput is not None:
            raise invalid_parameter(
                "Neither ReadCapacityUnits nor WriteCapacityUnits can be specified when BillingMode"
                " is PAY_PER_REQUEST"
            )
    elif throughput is None:
        missing = "ReadCapacityUnits and WriteCapacityUnits must both"
        if isinstance(wish, UpdateTable):
            missing = "ProvisionedThroughput must"
        raise invalid_parameter(f"{missing} be specified when BillingMode is PROVISIONED")
    else:
        check_bounds(throughput)


def _check_keys(wish: CreateTable) -> list[str]:
    """Validate a new table's key schema, and return the names of its key attributes."""
    missing = [
        f"Value null at '{name}' failed to satisfy constraint: Member must not be null"
        for name, given in (
            ("attributeDefinitions", wish.attribute_definitions),
            ("keySchema", wish.key_schema),
        )
        if given is None
    ]
    if missing:
        raise complaint_of(missing)
    assert wish.key_schema is not None
    assert wish.attribute_definitions is not None
    defined = [each.attribute_name for each in wish.attribute_definitions]
    if len(set(defined)) < len(defined):
        again = next(name for name, count in Counter(defined).items() if count > 1)
        raise invalid(f"Attribute Name is duplicated: {again}")
    check_defined(wish.key_schema, defined)
    return keys_of(wish.key_schema)


def _types_of_keys(
    definitions: list[request_types.AttributeDefinition],
    keys: list[str],
    indexes: list[IndexRecord],
) -> dict[str, str]:
    """Return the types of the key attributes. Raises ``Failure`` if a definition is unused."""
    defined = [each.attribute_name for each in definitions]
    used = list(dict.fromkeys([*keys, *[name for index in indexes for name in index.keys]]))
    if len(defined) > len(used):
        raise invalid_parameter(
            "Some AttributeDefinitions are not used. AttributeDefinitions:"
            f" [{', '.join(defined)}], keys used: [{', '.join(used)}]"
            if indexes
            else "Number of attributes in KeySchema does not exactly match number of attributes"
            " defined in AttributeDefinitions"
        )
    return {each.attribute_name: each.attribute_type for each in definitions}


def _with(record: TableRecord, wish: TableWish, now: float, is_new: bool = False) -> TableRecord:
    """Apply a request's settings to a table description. Raises ``Failure`` if they are invalid."""
    billing = wish.billing_mode or record.billing
    changes: dict[str, Any] = {
        "on_demand": limited(record.on_demand, wish.on_demand_throughput, billing, is_new)
    }
    if wish.billing_mode is not None:
        changes["billing"] = wish.billing_mode
        if wish.billing_mode == ON_DEMAND:
            changes |= {"read_units": 0, "write_units": 0}
        if wish.billing_mode == ON_DEMAND != record.billing:
            changes["on_demand_from"] = now
        changes["indexes"] = [
            msgspec.structs.replace(index, read_units=0, write_units=0, on_demand={})
            if wish.billing_mode != record.billing
            else index
            for index in record.indexes
        ]
    if wish.deletion_protection_enabled is not None:
        changes["is_protected"] = wish.deletion_protection_enabled
    if wish.table_class is not None:
        changes["table_class"] = wish.table_class
    if wish.sse_specification is not None:
        key = wish.sse_specification.kms_master_key_id or record.id
        changes["key_arn"] = key if wish.sse_specification.enabled else ""
    made = msgspec.structs.replace(record, **changes)
    units = wish.provisioned_throughput
    if units is not None and is_new:
        made.read_units, made.write_units = units.read_capacity_units, units.write_capacity_units
    elif units is not None:
        made = provisioned(made, units, now)
    made.warm = warmed(made, wish.warm_throughput, is_new)
    return made


def described(call: Call, record: TableRecord, status: str) -> dict[str, Any]:
    """Build the TableDescription of a response."""
    catalog = call.api.catalog
    records, size = catalog.size_of(record.stored_in)
    now = call.connection.turns.env.wall / 1_000_000
    found: dict[str, Any] = {
        "AttributeDefinitions": [
            {"AttributeName": name, "AttributeType": kind}
            for name, kind in sorted(record.definitions.items())
        ],
        "TableName": record.name,
        "KeySchema": described_keys(record.keys),
        "TableStatus": status,
        "CreationDateTime": record.created,
        "ProvisionedThroughput": described_units(record, now),
        "TableSizeBytes": size,
        "ItemCount": records,
        "TableArn": arn_of(call, record.name),
        "TableId": record.id,
        "DeletionProtectionEnabled": record.is_protected,
    }
    if record.billing == ON_DEMAND or record.on_demand_from:
        summary: dict[str, Any] = {"BillingMode": record.billing}
        if status != "CREATING":
            from_then = record.on_demand_from or record.created
            summary["LastUpdateToPayPerRequestDateTime"] = from_then
        found["BillingModeSummary"] = summary
    if record.on_demand:
        found["OnDemandThroughput"] = record.on_demand
    if status != "CREATING" or record.warm:
        warming = "UPDATING" if status == "CREATING" else "ACTIVE"
        found["WarmThroughput"] = described_warmth(record, warming)
    if record.key_arn:
        key = record.key_arn
        if not key.startswith("arn:"):
            key = f"arn:aws:kms:{call.region}:{ACCOUNT}:key/{key}"
        found["SSEDescription"] = {"Status": "ENABLED", "SSEType": "KMS", "KMSMasterKeyArn": key}
    for kind, is_global in (("Global", True), ("Local", False)):
        own = [each for each in record.indexes if each.is_global == is_global]
        if own:
            found[f"{kind}SecondaryIndexes"] = [
                described_index(
                    each, found["TableArn"], catalog.size_of(record.entries_in(each)), status, now
                )
                for each in own
            ]
    found |= described_streams(record, found["TableArn"])
    if record.table_class:
        found["TableClassSummary"] = {"TableClass": record.table_class}
    return found


def arn_of(call: Call, name: str) -> str:
    return f"arn:aws:dynamodb:{call.region}:{ACCOUNT}:table/{name}"


# Operations.


def create_table(call: Call) -> Steps[bytes]:
    """CreateTable: store the table's description, and create its storage tables."""
    wish = yield from _read_wish(call, CreateTable)
    name = checked_name(wish.table_name, is_new=True)
    billing = wish.billing_mode or "PROVISIONED"
    _check_billing(wish, billing)
    check_specification(wish.stream_specification)
    keys = _check_keys(wish)
    indexes = index_records(wish, keys, billing)
    definitions = _types_of_keys(wish.attribute_definitions or [], keys, indexes)
    tags = with_tags({}, wish.tags or [])
    catalog = call.api.catalog
    _, there = yield from catalog.read(call, name, Level.ADMIN)
    if there is not None and not call.is_repeated:
        raise _already_exists(name)
    if there is None:
        env = call.connection.turns.env
        made = TableRecord(
            name,
            str(UUID(bytes=call.next_put_id(), version=4)),
            env.wall // 1000 / 1000,
            definitions,
            keys,
            tags=tags,
            indexes=indexes,
            last_index=len(indexes),
        )
        there = _with(made, wish, made.created, is_new=True)
        if wish.stream_specification is not None and wish.stream_specification.stream_enabled:
            there = with_stream(call, there, wish.stream_specification, (yield from log_ends(call)))
        try:
            yield from catalog.replace(call, name, None, there)
        except Failure as failure:
            raise _already_exists(name) if failure.name == TABLE_CHANGED else failure from None
    yield from catalog.open(call, there)
    return encode({"TableDescription": described(call, there, "CREATING")})


def _already_exists(name: str) -> Failure:
    return Failure("ResourceInUseException", f"Table already exists: {name}")


def describe_table(call: Call) -> Steps[bytes]:
    """DescribeTable: describe a table, after running any pending index backfill if it is small."""
    record = yield from _named(call)
    if any(each.filled_to is not None for each in record.indexes):
        record = yield from fill_if_small(call, record)
    return encode({"Table": described(call, record, "ACTIVE")})


def delete_table(call: Call) -> Steps[bytes]:
    """DeleteTable: delete a table with its items and indexes. Its streams stay
    readable for a day.
    """
    name = checked_name((yield from read(call, NamedTable)).table_name)
    for _ in range(UPDATE_ATTEMPTS - 1):
        try:
            return (yield from _delete(call, name))
        except Failure as failure:
            if failure.name != TABLE_CHANGED:  # A backfill may have saved its position.
                raise
    return (yield from _delete(call, name))


def _delete(call: Call, name: str) -> Steps[bytes]:
    stored, record = yield from call.api.catalog.read(call, name, Level.ADMIN)
    if record is None:
        raise not_found(name)
    if record.is_protected:
        raise invalid(
            "Resource cannot be deleted as it is currently protected against deletion. Disable"
            " deletion protection first."
        )
    told = described(call, record, "DELETING")
    for member in GONE_FIRST:
        told.pop(member, None)
    yield from deleted_tables.delete(call, stored, record)
    return encode({"TableDescription": told})


def update_table(call: Call) -> Steps[bytes]:
    """UpdateTable: change a table's settings, global indexes or stream."""
    wish = yield from _read_wish(call, UpdateTable)
    name = checked_name(wish.table_name)
    check_specification(wish.stream_specification)
    settings = (
        wish.billing_mode,
        wish.provisioned_throughput,
        wish.stream_specification,
        wish.sse_specification,
        wish.table_class,
        wish.deletion_protection_enabled,
        wish.on_demand_throughput,
        wish.warm_throughput,
        wish.global_secondary_index_updates or None,
    )
    if all(each is None for each in settings):
        raise invalid(
            "At least one of ProvisionedThroughput, BillingMode, UpdateStreamEnabled,"
            " GlobalSecondaryIndexUpdates or SSESpecification or ReplicaUpdates is required"
        )

    check_updates(wish.global_secondary_index_updates or [])
    if wish.stream_specification is not None and wish.provisioned_throughput is not None:
        raise invalid_parameter("You cannot modify stream status while updating table IOPS")
    ends = (yield from log_ends(call)) if wish.stream_specification is not None else []

    def changed(record: TableRecord) -> TableRecord:
        if wish.billing_mode is not None or wish.provisioned_throughput is not None:
            _check_billing(wish, wish.billing_mode or record.billing)
        now = call.connection.turns.env.wall / 1_000_000
        made = with_updates(_with(record, wish, now), wish, now, complete)
        if wish.stream_specification is not None:
            made = with_stream(call, made, wish.stream_specification, ends)
        return made

    stored, old = yield from call.api.catalog.read(call, name, Level.ADMIN)
    if stored is None or old is None:
        raise not_found(name)
    if any(each.update is None for each in wish.global_secondary_index_updates or ()):
        old = yield from fill_if_small(call, old)
    complete = [each.name for each in old.indexes if each.filled_to is None]
    record = yield from change(call, name, changed)
    if record.needs_backfill:
        call.api.maintenance.schedule(name)
    if wish.stream_specification is not None and record.streams[-1].ended:
        table = yield from call.api.catalog.open(call, record)
        yield from forget_orders(call, table.id.hex(), record.streams[-1])
    told = described(call, record, "UPDATING")
    now = call.connection.turns.env.wall / 1_000_000
    # As in AWS, report the old throughput while the table is UPDATING, unless the billing mode has
    # changed.
    so_far = old if old.billing == record.billing else record
    told["ProvisionedThroughput"] = described_units(so_far, now)
    for index in old.indexes:
        if index.number not in [each.number for each in record.indexes]:
            gone = described_index(index, told["TableArn"], (0, 0), "DELETING", now)
            told.setdefault("GlobalSecondaryIndexes", []).append(gone)
            yield from call.api.catalog.drop_table(call, record.entries_in(index))
    updates = [each.update for each in wish.global_secondary_index_updates or () if each.update]
    units = {each.name: described_units(each, now) for each in so_far.indexes}
    for shown in told.get("GlobalSecondaryIndexes", ()):
        if shown["IndexName"] in [each.index_name for each in updates]:
            shown["IndexStatus"] = "UPDATING"
            shown["ProvisionedThroughput"] = units[shown["IndexName"]]
    return encode({"TableDescription": told})


def list_tables(call: Call) -> Steps[bytes]:
    """ListTables: return a page of table names in sorted order."""
    request = yield from read(call, request_types.ListTables)
    limit = request.limit or LISTED_MAX
    after = request.exclusive_start_table_name or ""
    records = yield from call.api.catalog.records(call, after, limit + 1)
    names = [record.name for record in records]
    answer: dict[str, Any] = {"TableNames": names[:limit]}
    if len(names) > limit:
        answer["LastEvaluatedTableName"] = names[limit - 1]
    return encode(answer)


def change(
    call: Call, name: str, changed: Callable[[TableRecord], TableRecord]
) -> Steps[TableRecord]:
    """Update a table's description, which needs admin rights, and return it. Raises ``Failure``."""
    return (yield from call.api.catalog.update(call, name, Level.ADMIN, changed))


def _named(call: Call) -> Steps[TableRecord]:
    """Return the description of the table that a request names. Raises ``Failure``."""
    name = checked_name((yield from read(call, NamedTable)).table_name)
    _, record = yield from call.api.catalog.read(call, name, Level.READ)
    if record is None:
        raise not_found(name)
    return record


# Time to live.


def update_time_to_live(call: Call) -> Steps[bytes]:
    """UpdateTimeToLive: enable or disable expiry. A backfill applies the change to
    existing items.
    """
    request = yield from read(call, request_types.UpdateTimeToLive)
    wanted = request.time_to_live_specification

    def changed(record: TableRecord) -> TableRecord:
        if record.expiry not in ("", wanted.attribute_name):
            raise invalid(
                "TimeToLive is active on a different AttributeName: current AttributeName is"
                f" {record.expiry}"
            )
        if wanted.enabled == bool(record.expiry):
            raise invalid(f"TimeToLive is already {'enabled' if wanted.enabled else 'disabled'}")
        now = call.connection.turns.env.wall / 1_000_000
        if now < record.expiry_set + EXPIRY_SETTLED:
            raise invalid("Time to live has been modified multiple times within a fixed interval")
        return msgspec.structs.replace(
            record,
            expiry=wanted.attribute_name if wanted.enabled else "",
            expiry_set=now,
            expiry_filled_to="",
        )

    record = yield from change(call, request.table_name, changed)
    yield from fill_if_small(call, record)
    return encode({"TimeToLiveSpecification": wanted})


def describe_time_to_live(call: Call) -> Steps[bytes]:
    """DescribeTimeToLive: report a table's time-to-live attribute and status."""
    record = yield from _named(call)
    if record.expiry_filled_to is not None:
        record = yield from fill_if_small(call, record)
    is_done = record.expiry_filled_to is None
    told = {"TimeToLiveStatus": "DISABLED" if is_done else "DISABLING"}
    if record.expiry:
        status = "ENABLED" if is_done else "ENABLING"
        told = {"TimeToLiveStatus": status, "AttributeName": record.expiry}
    return encode({"TimeToLiveDescription": told})


def _may_be_in_tags(character: str) -> bool:
    # Marks (category M) are allowed, because some letters consist of a base character and combining
    # marks.
    return character in "+-=._:/" or character.isspace() or category(character)[0] in "LMN"


def with_tags(tags: dict[str, str], added: list[request_types.Tag]) -> dict[str, str]:
    """Return ``tags`` with more tags added. Raises ``Failure`` if they are invalid or too many."""
    if any(tag.key.startswith("aws:") for tag in added):
        raise invalid("Tag keys that begin with aws: are reserved")
    for character in "".join([tag.key + tag.value for tag in added]):
        if not _may_be_in_tags(character):
            raise invalid(
                "Tags may contain only letters, digits, white space and + - = . _ : /, but not "
                f"{character!r}"
            )
    made = tags | {tag.key: tag.value for tag in added}
    if len(made) > TAGS_MAX:
        raise invalid(f"A table can have at most {TAGS_MAX} tags")
    return made
