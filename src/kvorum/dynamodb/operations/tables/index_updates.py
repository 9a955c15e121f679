"""Validates the GlobalSecondaryIndexUpdates of UpdateTable, and applies them to a description."""

from collections.abc import Mapping

import msgspec

from kvorum.dynamodb.operations.errors import Failure, invalid, invalid_parameter
from kvorum.dynamodb.operations.schema.request_types import (
    GlobalSecondaryIndexUpdate,
    UpdateGlobalSecondaryIndexAction,
    UpdateTable,
    VectorIndexUpdate,
)
from kvorum.dynamodb.operations.store.catalog import IndexRecord, TableRecord, not_found
from kvorum.dynamodb.operations.tables.index_definitions import (
    GLOBAL_MAX,
    check_defined,
    index_record,
)
from kvorum.dynamodb.operations.tables.throughput import (
    ON_DEMAND,
    UNITS_MAX,
    updated_on_demand_limits,
    updated_warm_throughput,
    with_provisioned_throughput,
)


def check_updates(updates: list[GlobalSecondaryIndexUpdate]) -> None:
    """Raise ``Failure`` for index updates that would be invalid for any table."""
    names: list[str] = []
    for update in updates:
        actions = [
            action for action in (update.update, update.create, update.delete) if action is not None
        ]
        if len(actions) != 1:
            raise invalid_parameter(
                "One of GlobalSecondaryIndexUpdate.Update, GlobalSecondaryIndexUpdate.Create,"
                " GlobalSecondaryIndexUpdate.Delete must not be null"
            )
        names.append(actions[0].index_name)
        if names.count(names[-1]) > 1:
            raise invalid_parameter(
                "Only one global secondary index update per index is allowed simultaneously."
                f" Index: {names[-1]}"
            )


def with_updates(record: TableRecord, request: UpdateTable, now: float) -> TableRecord:
    """Apply a request's global index updates to a table description. Raises ``Failure``."""
    for update in request.global_secondary_index_updates or ():
        if update.update is None:
            check_one_at_a_time(record, request)
        record = _with_update(record, request, update, now)
    for index in record.indexes:
        if record.billing != ON_DEMAND and index.is_global and not index.read_units:
            raise invalid_parameter(
                f"ProvisionedThroughput must be specified for index: {index.name}"
            )
    return record


def creations_and_deletions(
    request: UpdateTable,
) -> list[GlobalSecondaryIndexUpdate | VectorIndexUpdate]:
    """Return the updates that add or remove an index of any kind."""
    updates = request.global_secondary_index_updates or []
    return [*[one for one in updates if one.update is None], *(request.vector_index_updates or ())]


def check_one_at_a_time(record: TableRecord, request: UpdateTable) -> None:
    """Raise ``Failure`` if a request would add or remove an index while another one changes."""
    changed = creations_and_deletions(request)
    filling = [index.name for index in record.indexes if index.filled_to is not None]
    deleted = [update.delete.index_name for update in changed if update.delete is not None]
    if len(changed) > 1 or (filling and filling != deleted):
        raise Failure(
            "LimitExceededException",
            "Subscriber limit exceeded: Only 1 online index can be created or deleted"
            " simultaneously per table",
        )


def with_index(record: TableRecord, index: IndexRecord, types: Mapping[str, str]) -> TableRecord:
    """Add an index that needs a backfill. ``types`` has the types of its attributes."""
    used = {key: types[key] for key in index.defined_keys}
    if any(record.definitions.get(key, kind) != kind for key, kind in used.items()):
        raise invalid(
            "Attributes cannot be redefined. Please check that your attribute has the same type"
            " as previously defined."
        )
    return msgspec.structs.replace(
        record,
        indexes=[*record.indexes, msgspec.structs.replace(index, filled_to="")],
        definitions=record.definitions | used,
        last_index=index.number,
    )


def without_index(record: TableRecord, name: str) -> TableRecord:
    """Remove an index, and the attribute definitions that only this index has used."""
    indexes = [index for index in record.indexes if index.name != name]
    keys = {key for index in indexes for key in index.keys} | set(record.keys)
    return msgspec.structs.replace(
        record,
        indexes=indexes,
        definitions={key: kind for key, kind in record.definitions.items() if key in keys},
        is_repairing=record.is_repairing and bool(indexes),
    )


def _with_update(
    record: TableRecord, request: UpdateTable, update: GlobalSecondaryIndexUpdate, now: float
) -> TableRecord:
    global_names = [one.name for one in record.indexes if one.is_global and one.vector is None]
    if update.create is not None:
        if any(index.name == update.create.index_name for index in record.indexes):
            raise invalid("Attempting to create an index which already exists")
        types = {
            definition.attribute_name: definition.attribute_type
            for definition in request.attribute_definitions or ()
        }
        check_defined(update.create.key_schema, list(types))
        number = record.last_index + 1
        created = index_record(update.create, number, record.keys, record.billing, record.indexes)
        record = with_index(record, msgspec.structs.replace(created, created=now), types)
        if len(global_names) >= GLOBAL_MAX:
            raise Failure(
                "LimitExceededException",
                "Subscriber limit exceeded: Number of global secondary indexes exceeds per-table"
                f" limit of {GLOBAL_MAX}",
            )
        return record
    if update.delete is not None:
        if update.delete.index_name not in global_names:
            raise not_found(update.delete.index_name)
        return without_index(record, update.delete.index_name)
    action = update.update
    assert action is not None
    if action.index_name not in global_names:
        raise _blocked()
    indexes = [
        _with_units(record, index, action, now) if index.name == action.index_name else index
        for index in record.indexes
    ]
    return msgspec.structs.replace(record, indexes=indexes)


def _with_units(
    record: TableRecord, index: IndexRecord, request: UpdateGlobalSecondaryIndexAction, now: float
) -> IndexRecord:
    """Return the index with the requested throughput settings."""
    on_demand = updated_on_demand_limits(
        index.on_demand, request.on_demand_throughput, record.billing
    )
    index = msgspec.structs.replace(index, on_demand=on_demand)
    units = request.provisioned_throughput
    if units is not None:
        if max(units.read_capacity_units, units.write_capacity_units) > UNITS_MAX:
            raise _blocked()
        if record.billing == ON_DEMAND:
            raise invalid_parameter(
                f"ProvisionedThroughput should not be specified for index: {index.name} when"
                " BillingMode is PAY_PER_REQUEST"
            )
        index = with_provisioned_throughput(index, units, now)
    index.warm = updated_warm_throughput(index, request.warm_throughput)
    return index


def _blocked() -> Failure:
    return invalid(
        "This operation cannot be performed with given input values. Please contact DynamoDB"
        " service team for more info: Action Blocked: IndexUpdate"
    )
