"""Validates the GlobalSecondaryIndexUpdates of UpdateTable, and applies them to a description."""

from typing import Any

import msgspec

from kvorum.dynamodb.errors import Failure, invalid, invalid_parameter
from kvorum.dynamodb.schema.request_types import (
    GlobalSecondaryIndexUpdate,
    UpdateGlobalSecondaryIndexAction,
    UpdateTable,
)
from kvorum.dynamodb.store.catalog import IndexRecord, TableRecord, not_found
from kvorum.dynamodb.tables.index_definitions import GLOBAL_MAX, check_defined, index_record
from kvorum.dynamodb.tables.throughput import (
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
    updates = request.global_secondary_index_updates or []
    changed = [update for update in updates if update.update is None]
    filling = [index.name for index in record.indexes if index.filled_to is not None]
    deleted = [update.delete.index_name for update in changed if update.delete is not None]
    if len(changed) > 1 or (changed and filling and filling != deleted):
        raise Failure(
            "LimitExceededException",
            "Subscriber limit exceeded: Only 1 online index can be created or deleted"
            " simultaneously per table",
        )
    for update in updates:
        record = _with_update(record, request, update, now)
    for index in record.indexes:
        if record.billing != ON_DEMAND and index.is_global and not index.read_units:
            raise invalid_parameter(
                f"ProvisionedThroughput must be specified for index: {index.name}"
            )
    return record


def _with_update(
    record: TableRecord, request: UpdateTable, update: GlobalSecondaryIndexUpdate, now: float
) -> TableRecord:
    indexes = {index.name: index for index in record.indexes}
    changes: dict[str, Any] = {}
    if update.create is not None:
        number = record.last_index + 1
        if update.create.index_name in indexes:
            raise invalid("Attempting to create an index which already exists")
        definitions = {
            definition.attribute_name: definition.attribute_type
            for definition in request.attribute_definitions or ()
        }
        check_defined(update.create.key_schema, list(definitions))
        created = index_record(update.create, number, record.keys, record.billing, record.indexes)
        used = {key: definitions[key] for key in created.keys}
        if any(record.definitions.get(key, kind) != kind for key, kind in used.items()):
            raise invalid(
                "Attributes cannot be redefined. Please check that your attribute has the same type"
                " as previously defined."
            )
        created.created, created.filled_to = now, ""
        indexes[created.name] = created
        if len([index for index in indexes.values() if index.is_global]) > GLOBAL_MAX:
            raise Failure(
                "LimitExceededException",
                "Subscriber limit exceeded: Number of global secondary indexes exceeds per-table"
                f" limit of {GLOBAL_MAX}",
            )
        changes = {"definitions": record.definitions | used, "last_index": number}
    else:
        action = update.delete or update.update
        assert action is not None
        name = action.index_name
        existing = indexes.get(name)
        if existing is None or not existing.is_global:
            if update.delete is not None:
                raise not_found(name)
            raise _blocked()
        if update.delete is not None:
            del indexes[name]
            keys = {key for index in indexes.values() for key in index.keys} | set(record.keys)
            remaining = {key: kind for key, kind in record.definitions.items() if key in keys}
            changes = {
                "definitions": remaining,
                "is_repairing": record.is_repairing and bool(indexes),
            }
        elif update.update is not None:
            indexes[name] = _with_units(record, existing, update.update, now)
    return msgspec.structs.replace(record, indexes=list(indexes.values()), **changes)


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
