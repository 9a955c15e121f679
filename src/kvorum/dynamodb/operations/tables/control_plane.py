"""Operations on tables and their settings, which AWS calls the control plane.

kvorum does not encrypt tables itself. A cluster accepts and reports that setting only if its
operator has declared the disks encrypted. A description that already has the setting, from an
earlier release or a backup, keeps it, and the table works as any other. The emulator always
pretends to encrypt.
"""

from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Any, Final, TypeVar
from unicodedata import category
from uuid import UUID

import msgspec

from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.errors import Failure, invalid, invalid_parameter
from kvorum.dynamodb.operations.leader_functions import TABLE_CHANGED, encode
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.schema import request_types
from kvorum.dynamodb.operations.schema.request_types import (
    CreateTable,
    DynamoTableSpec,
    NamedTable,
    SSESpecification,
    UpdateTable,
)
from kvorum.dynamodb.operations.schema.request_validation import (
    ACCOUNT,
    decode,
    refuse,
    table_arn,
    table_named,
    validation_error,
)
from kvorum.dynamodb.operations.store.catalog import (
    UPDATE_ATTEMPTS,
    IndexRecord,
    TableRecord,
    not_found,
)
from kvorum.dynamodb.operations.streams.shard_order import expire_orders
from kvorum.dynamodb.operations.tables import deleted_tables
from kvorum.dynamodb.operations.tables.alternatives import not_supported
from kvorum.dynamodb.operations.tables.backfill import fill_if_small
from kvorum.dynamodb.operations.tables.index_definitions import (
    check_defined,
    described_index,
    described_keys,
    index_records,
    keys_of,
)
from kvorum.dynamodb.operations.tables.index_updates import (
    check_updates,
    creations_and_deletions,
    with_updates,
)
from kvorum.dynamodb.operations.tables.stream_specification import (
    check_specification,
    described_streams,
    with_stream,
)
from kvorum.dynamodb.operations.tables.throughput import (
    ON_DEMAND,
    check_bounds,
    described_units,
    described_warm_throughput,
    updated_on_demand_limits,
    updated_warm_throughput,
    with_provisioned_throughput,
)
from kvorum.dynamodb.operations.tables.vector_definitions import (
    check_vector_table,
    described_vector_index,
    vector_records,
    with_vector_updates,
)
from kvorum.dynamodb.operations.vectors.requirements import check_cluster
from kvorum.model.users import AccessLevel

T = TypeVar("T", bound=request_types.Shape)
TableRequestT = TypeVar("TableRequestT", CreateTable, UpdateTable)
LISTED_MAX: Final = 100
TAGS_MAX: Final = 50
# Minimum interval between two changes of a table's time-to-live setting.
TTL_CHANGE_INTERVAL_SECONDS: Final = 3600
# Members that are omitted from the description of a table that is being deleted.
OMITTED_WHEN_DELETING: Final = (
    "AttributeDefinitions", "KeySchema", "CreationDateTime", "LocalSecondaryIndexes",
    "GlobalSecondaryIndexes", "VectorIndexes", "SSEDescription",
)  # fmt: skip
# Parameters that have an effect in AWS. kvorum rejects them, because it cannot provide that effect.
UNSUPPORTED_PARAMETERS: Final = (
    "GlobalTableSourceArn", "GlobalTableWitnessUpdates", "ReplicaUpdates", "ResourcePolicy",
)  # fmt: skip


def read(call: ApiCall, kind: type[T]) -> Steps[T]:
    """Decode and validate the body of a call. Raises ``Failure`` if it is invalid."""
    return (yield from call.compute(call.body, partial(decode, kind, call.body)))


def _read_table_request(call: ApiCall, kind: type[TableRequestT]) -> Steps[TableRequestT]:
    """Decode a CreateTable or UpdateTable request, and reject unsupported parameters."""
    request = yield from read(call, kind)
    parameters = msgspec.json.decode(call.body or b"{}")
    for name in UNSUPPORTED_PARAMETERS:
        if parameters.get(name):
            raise invalid(not_supported(name))
    return request


def checked_name(name: str | None, is_new: bool = False) -> str:
    """Validate a request's TableName, which may be an ARN, and return the plain name."""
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


def _check_billing(request: DynamoTableSpec, billing: str) -> None:
    """Raise ``Failure`` if the requested throughput does not fit the table's new billing mode."""
    throughput = request.provisioned_throughput
    if billing == ON_DEMAND:
        if throughput is not None:
            raise invalid_parameter(
                "Neither ReadCapacityUnits nor WriteCapacityUnits can be specified when BillingMode"
                " is PAY_PER_REQUEST"
            )
    elif throughput is None:
        missing = "ReadCapacityUnits and WriteCapacityUnits must both"
        if isinstance(request, UpdateTable):
            missing = "ProvisionedThroughput must"
        raise invalid_parameter(f"{missing} be specified when BillingMode is PROVISIONED")
    else:
        check_bounds(throughput)


def _check_keys(request: CreateTable) -> list[str]:
    """Validate a new table's key schema, and return the names of its key attributes."""
    missing = [
        f"Value null at '{name}' failed to satisfy constraint: Member must not be null"
        for name, value in (
            ("attributeDefinitions", request.attribute_definitions),
            ("keySchema", request.key_schema),
        )
        if value is None
    ]
    if missing:
        raise validation_error(missing)
    assert request.key_schema is not None
    assert request.attribute_definitions is not None
    defined = [definition.attribute_name for definition in request.attribute_definitions]
    if len(set(defined)) < len(defined):
        duplicate = next(name for name, count in Counter(defined).items() if count > 1)
        raise invalid(f"Attribute Name is duplicated: {duplicate}")
    check_defined(request.key_schema, defined)
    return keys_of(request.key_schema)


def _types_of_keys(
    definitions: list[request_types.AttributeDefinition],
    keys: list[str],
    indexes: list[IndexRecord],
) -> dict[str, str]:
    """Return the types of the key attributes. Raises ``Failure`` if a definition is unused."""
    defined = [definition.attribute_name for definition in definitions]
    used = list(dict.fromkeys([*keys, *[name for index in indexes for name in index.defined_keys]]))
    if len(defined) > len(used):
        raise invalid_parameter(
            "Some AttributeDefinitions are not used. AttributeDefinitions:"
            f" [{', '.join(defined)}], keys used: [{', '.join(used)}]"
            if indexes
            else "Number of attributes in KeySchema does not exactly match number of attributes"
            " defined in AttributeDefinitions"
        )
    return {definition.attribute_name: definition.attribute_type for definition in definitions}


def _with_settings(
    record: TableRecord, request: DynamoTableSpec, now: float, is_new: bool = False
) -> TableRecord:
    """Apply a request's settings to a table description. Raises ``Failure`` if they are invalid."""
    billing = request.billing_mode or record.billing
    changes: dict[str, Any] = {
        "on_demand": updated_on_demand_limits(
            record.on_demand, request.on_demand_throughput, billing, is_new
        )
    }
    if request.billing_mode is not None:
        changes["billing"] = request.billing_mode
        if request.billing_mode == ON_DEMAND:
            changes |= {"read_units": 0, "write_units": 0}
        if request.billing_mode == ON_DEMAND != record.billing:
            changes["on_demand_from"] = now
        changes["indexes"] = [
            msgspec.structs.replace(index, read_units=0, write_units=0, on_demand={})
            if request.billing_mode != record.billing and not is_new
            else index
            for index in record.indexes
        ]
    if request.deletion_protection_enabled is not None:
        changes["is_protected"] = request.deletion_protection_enabled
    if request.table_class is not None:
        changes["table_class"] = request.table_class
    if request.sse_specification is not None:
        key = request.sse_specification.kms_master_key_id or record.id
        changes["key_arn"] = key if request.sse_specification.enabled else ""
    updated = msgspec.structs.replace(record, **changes)
    units = request.provisioned_throughput
    if units is not None and is_new:
        updated.read_units, updated.write_units = (
            units.read_capacity_units,
            units.write_capacity_units,
        )
    elif units is not None:
        updated = with_provisioned_throughput(updated, units, now)
    updated.warm = updated_warm_throughput(updated, request.warm_throughput, is_new)
    return updated


def table_description(call: ApiCall, record: TableRecord, status: str) -> dict[str, Any]:
    """Build the TableDescription of a response."""
    catalog = call.api.catalog
    records, size = catalog.size_of(record.stored_in)
    now = call.env.wall / 1_000_000
    description: dict[str, Any] = {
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
            since = record.on_demand_from or record.created
            summary["LastUpdateToPayPerRequestDateTime"] = since
        description["BillingModeSummary"] = summary
    if record.on_demand:
        description["OnDemandThroughput"] = record.on_demand
    if status != "CREATING" or record.warm:
        warming = "UPDATING" if status == "CREATING" else "ACTIVE"
        description["WarmThroughput"] = described_warm_throughput(record, warming)
    description |= described_encryption(call, record)
    for index in record.indexes:
        _add_index(description, index, catalog.size_of(record.entries_in(index)), status, now)
    description |= described_streams(record, description["TableArn"])
    if record.table_class:
        description["TableClassSummary"] = {"TableClass": record.table_class}
    return description


def _add_index(
    description: dict[str, Any], index: IndexRecord, size: tuple[int, int], status: str, now: float
) -> None:
    """Add an index to the TableDescription's list for its kind of index."""
    arn = description["TableArn"]
    if index.vector is not None:
        member, described = "VectorIndexes", described_vector_index(index, arn, size, status)
    else:
        member = "GlobalSecondaryIndexes" if index.is_global else "LocalSecondaryIndexes"
        described = described_index(index, arn, size, status, now)
    description.setdefault(member, []).append(described)


def arn_of(call: ApiCall, name: str) -> str:
    return table_arn(call.client.region(), name)


# Operations.


def _checked_definition(request: CreateTable) -> TableRecord:
    """Return a new table with its keys, indexes and tags, but without an id or other settings."""
    name = checked_name(request.table_name, is_new=True)
    billing = request.billing_mode or "PROVISIONED"
    _check_billing(request, billing)
    check_specification(request.stream_specification)
    keys = _check_keys(request)
    indexes = index_records(request, keys, billing)
    indexes += vector_records(request, indexes)
    definitions = _types_of_keys(request.attribute_definitions or [], keys, indexes)
    check_vector_table(indexes, definitions, billing)
    tags = with_tags({}, request.tags or [])
    return TableRecord(
        name, "", 0.0, definitions, keys, tags=tags, indexes=indexes, last_index=len(indexes)
    )


def defined_table(request: CreateTable) -> TableRecord:
    """Return the table that a request defines, without an id or a stream. Raises ``Failure``."""
    return _with_settings(_checked_definition(request), request, 0.0, is_new=True)


def create_table(call: ApiCall) -> Steps[bytes]:
    """CreateTable: store the table's description, and create its storage tables."""
    request = yield from _read_table_request(call, CreateTable)
    initial = _checked_definition(request)
    name = initial.name
    catalog = call.api.catalog
    _, record = yield from catalog.read(call, name, AccessLevel.ADMIN)
    # A retry may find the table that its first attempt has created, but not a different one.
    if record is not None and not (call.is_retry and _schema_of(record) == _schema_of(initial)):
        raise _already_exists(name)
    if record is None:
        check_encryption(call, request.sse_specification)
        if request.vector_indexes:
            check_cluster(call.node)
        yield from deleted_tables.check_name_reusable(call, name)
        initial.id = str(UUID(bytes=call.next_put_id(), version=4))
        initial.created = call.env.wall // 1000 / 1000
        record = _with_settings(initial, request, initial.created, is_new=True)
        if request.stream_specification is not None and request.stream_specification.stream_enabled:
            ends = yield from call.api.catalog.log_ends(call)
            record = with_stream(call, record, request.stream_specification, ends)
        try:
            record.version = yield from catalog.replace(call, name, None, record)
        except Failure as failure:
            raise _already_exists(name) if failure.name == TABLE_CHANGED else failure from None
    yield from catalog.open(call, record)
    return encode({"TableDescription": table_description(call, record, "CREATING")})


def _schema_of(record: TableRecord) -> object:
    """Return the keys and indexes of a table, in a form that can be compared."""
    indexes = [
        (one.name, one.keys, one.projection, one.attributes, one.vector) for one in record.indexes
    ]
    return record.keys, record.definitions, indexes


def _already_exists(name: str) -> Failure:
    return Failure("ResourceInUseException", f"Table already exists: {name}")


def describe_table(call: ApiCall) -> Steps[bytes]:
    """DescribeTable: describe a table. For a small table, first finish building its indexes."""
    record = yield from _requested_table(call)
    if any(index.filled_to is not None for index in record.indexes):
        record = yield from fill_if_small(call, record)
    return encode({"Table": table_description(call, record, "ACTIVE")})


def delete_table(call: ApiCall) -> Steps[bytes]:
    """DeleteTable: delete a table and its indexes. Its streams stay readable for a day."""
    name = checked_name((yield from read(call, NamedTable)).table_name)
    for _ in range(UPDATE_ATTEMPTS - 1):
        try:
            return (yield from _delete(call, name))
        except Failure as failure:
            # Retry if the description has changed, for example because an index backfill saved its
            # position.
            if failure.name != TABLE_CHANGED:
                raise
    return (yield from _delete(call, name))


def _delete(call: ApiCall, name: str) -> Steps[bytes]:
    stored, record = yield from call.api.catalog.read(call, name, AccessLevel.ADMIN)
    if record is None:
        raise not_found(name)
    if record.is_protected:
        raise invalid(
            "Resource cannot be deleted as it is currently protected against deletion. Disable"
            " deletion protection first."
        )
    description = table_description(call, record, "DELETING")
    for member in OMITTED_WHEN_DELETING:
        description.pop(member, None)
    yield from deleted_tables.delete(call, stored, record)
    return encode({"TableDescription": description})


def update_table(call: ApiCall) -> Steps[bytes]:
    """UpdateTable: change a table's settings, global or vector indexes, or stream."""
    request = yield from _read_table_request(call, UpdateTable)
    name = checked_name(request.table_name)
    check_specification(request.stream_specification)
    settings = (
        request.billing_mode,
        request.provisioned_throughput,
        request.stream_specification,
        request.sse_specification,
        request.table_class,
        request.deletion_protection_enabled,
        request.on_demand_throughput,
        request.warm_throughput,
        request.global_secondary_index_updates or None,
        request.vector_index_updates or None,
    )
    if all(setting is None for setting in settings):
        raise invalid(
            "At least one of ProvisionedThroughput, BillingMode, UpdateStreamEnabled,"
            " GlobalSecondaryIndexUpdates or SSESpecification or ReplicaUpdates is required"
        )

    check_updates(request.global_secondary_index_updates or [])
    if request.stream_specification is not None and request.provisioned_throughput is not None:
        raise invalid_parameter("You cannot modify stream status while updating table IOPS")
    ends: list[int] = []
    if request.stream_specification is not None:
        ends = yield from call.api.catalog.log_ends(call)

    def changed(record: TableRecord) -> TableRecord:
        check_vector_table(record.indexes, {}, request.billing_mode or record.billing)
        if request.billing_mode is not None or request.provisioned_throughput is not None:
            _check_billing(request, request.billing_mode or record.billing)
        now = call.env.wall / 1_000_000
        updated = with_updates(_with_settings(record, request, now), request, now)
        updated = with_vector_updates(updated, request, now)
        check_vector_table(updated.indexes, updated.definitions, updated.billing)
        if request.stream_specification is not None:
            updated = with_stream(call, updated, request.stream_specification, ends)
        return updated

    stored, old = yield from call.api.catalog.read(call, name, AccessLevel.ADMIN)
    if stored is None or old is None:
        raise not_found(name)
    check_encryption(call, request.sse_specification)
    if any(update.create for update in request.vector_index_updates or ()):
        check_cluster(call.node)
    if creations_and_deletions(request):
        old = yield from fill_if_small(call, old)
    record = yield from change(call, name, changed)
    if record.needs_backfill:
        call.api.backfills.schedule(name)
    if request.stream_specification is not None and record.streams[-1].ended:
        table = yield from call.api.catalog.open(call, record)
        yield from expire_orders(call, table.id.hex(), record.streams[-1])
    description = table_description(call, record, "UPDATING")
    now = call.env.wall / 1_000_000
    # As in AWS, report the old throughput while the table is UPDATING, unless the billing mode has
    # changed.
    reported = old if old.billing == record.billing else record
    description["ProvisionedThroughput"] = described_units(reported, now)
    for index in old.indexes:
        if index.number not in [remaining.number for remaining in record.indexes]:
            _add_index(description, index, (0, 0), "DELETING", now)
            yield from call.api.catalog.drop_table(call, record.entries_in(index))
    updates = [
        update.update for update in request.global_secondary_index_updates or () if update.update
    ]
    units = {index.name: described_units(index, now) for index in reported.indexes}
    for index_description in description.get("GlobalSecondaryIndexes", ()):
        if index_description["IndexName"] in [update.index_name for update in updates]:
            index_description["IndexStatus"] = "UPDATING"
            index_description["ProvisionedThroughput"] = units[index_description["IndexName"]]
    return encode({"TableDescription": description})


def list_tables(call: ApiCall) -> Steps[bytes]:
    """ListTables: return a page of table names in sorted order."""
    request = yield from read(call, request_types.ListTables)
    limit = request.limit or LISTED_MAX
    after = request.exclusive_start_table_name or ""
    records = yield from call.api.catalog.records(call, after, limit + 1)
    names = [record.name for record in records]
    response: dict[str, Any] = {"TableNames": names[:limit]}
    if len(names) > limit:
        response["LastEvaluatedTableName"] = names[limit - 1]
    return encode(response)


def change(
    call: ApiCall, name: str, changed: Callable[[TableRecord], TableRecord]
) -> Steps[TableRecord]:
    """Update and return a table's description. Requires admin rights. Raises ``Failure``."""
    return (yield from call.api.catalog.update(call, name, AccessLevel.ADMIN, changed))


def _requested_table(call: ApiCall) -> Steps[TableRecord]:
    """Return the description of the table that a request names. Raises ``Failure``."""
    name = checked_name((yield from read(call, NamedTable)).table_name)
    return (yield from call.api.catalog.last_known(call, name))


# Time to live.


def update_time_to_live(call: ApiCall) -> Steps[bytes]:
    """UpdateTimeToLive: enable or disable expiry. A backfill updates the existing items."""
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
        now = call.env.wall / 1_000_000
        if now < record.expiry_set + TTL_CHANGE_INTERVAL_SECONDS:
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


def describe_time_to_live(call: ApiCall) -> Steps[bytes]:
    """DescribeTimeToLive: report a table's time-to-live attribute and status."""
    record = yield from _requested_table(call)
    if record.expiry_filled_to is not None:
        record = yield from fill_if_small(call, record)
    is_done = record.expiry_filled_to is None
    description = {"TimeToLiveStatus": "DISABLED" if is_done else "DISABLING"}
    if record.expiry:
        status = "ENABLED" if is_done else "ENABLING"
        description = {"TimeToLiveStatus": status, "AttributeName": record.expiry}
    return encode({"TimeToLiveDescription": description})


def _is_valid_tag_character(character: str) -> bool:
    # Marks (category M) are allowed, because some letters consist of a base character and combining
    # marks.
    return character in "+-=._:/@" or character.isspace() or category(character)[0] in "LMN"


def with_tags(tags: dict[str, str], added: list[request_types.Tag]) -> dict[str, str]:
    """Return ``tags`` with more tags added. Raises ``Failure`` if they are invalid or too many."""
    if any(tag.key.startswith("aws:") for tag in added):
        raise invalid("Tag keys that begin with aws: are reserved")
    for character in "".join([tag.key + tag.value for tag in added]):
        if not _is_valid_tag_character(character):
            raise invalid(
                "Tags may contain only letters, digits, white space and + - = . _ : / @, but not "
                f"{character!r}"
            )
    for key, count in Counter([tag.key for tag in added]).items():
        if count > 1:
            raise invalid_parameter(f"Duplicate Tag Keys provided as input: {key}")
    merged = tags | {tag.key: tag.value for tag in added}
    if len(merged) > TAGS_MAX:
        raise invalid(f"A table can have at most {TAGS_MAX} tags")
    return merged


def _is_encrypted(call: ApiCall) -> bool:
    return call.node.config.disk_encryption == "external" or call.api.runtime.is_emulator


def check_encryption(call: ApiCall, wanted: SSESpecification | None) -> None:
    """Raise ``Failure`` if a request asks for encryption, but the disks may have plain text."""
    if wanted is not None and wanted.enabled and not _is_encrypted(call):
        raise invalid(
            "SSESpecification is not supported by this cluster, because kvorum does not encrypt its"
            " files. Remove the parameter, or encrypt the disks of all nodes and restart them with"
            ' the setting disk_encryption = "external"'
        )


def described_encryption(call: ApiCall, record: TableRecord) -> dict[str, Any]:
    """Return the members of a TableDescription that describe the table's encryption."""
    key = record.key_arn
    if not key or not _is_encrypted(call):
        return {}
    if not key.startswith("arn:"):
        key = f"arn:aws:kms:{call.client.region()}:{ACCOUNT}:key/{key}"
    return {"SSEDescription": {"Status": "ENABLED", "SSEType": "KMS", "KMSMasterKeyArn": key}}
