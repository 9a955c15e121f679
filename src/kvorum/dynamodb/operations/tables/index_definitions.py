"""Validates the definitions of secondary indexes, and describes indexes in responses."""

from collections.abc import Sequence
from typing import Any, Final

from kvorum.dynamodb.operations.errors import invalid, invalid_parameter
from kvorum.dynamodb.operations.schema.request_types import (
    CreateTable,
    GlobalSecondaryIndex,
    KeySchemaElement,
    LocalSecondaryIndex,
    Projection,
)
from kvorum.dynamodb.operations.store.catalog import IndexRecord
from kvorum.dynamodb.operations.tables.throughput import (
    ON_DEMAND,
    check_bounds,
    described_units,
    described_warm_throughput,
    updated_on_demand_limits,
    updated_warm_throughput,
)

LOCAL_MAX: Final = 5
GLOBAL_MAX: Final = 20
INCLUDED_MAX: Final = 100  # Maximum total number of NonKeyAttributes over all indexes of a table.
# Maximum number of attributes in the partition key, or in the sort key, of a global index.
KEY_ATTRIBUTES_MAX: Final = 4

IndexDefinition = LocalSecondaryIndex | GlobalSecondaryIndex


def index_records(request: CreateTable, keys: list[str], billing: str) -> list[IndexRecord]:
    """Validate the indexes of a CreateTable request, and return their records."""
    local, global_indexes = request.local_secondary_indexes, request.global_secondary_indexes
    for kind, listed in (("Local", local), ("Global", global_indexes)):
        if listed is not None and not listed:
            raise invalid_parameter(f"List of {kind}SecondaryIndexes is empty")
    if len(local or ()) > LOCAL_MAX:
        raise invalid_parameter(
            f"Number of LocalSecondaryIndexes exceeds per-table limit of {LOCAL_MAX}"
        )
    if len(global_indexes or ()) > GLOBAL_MAX:
        raise invalid_parameter(
            f"GlobalSecondaryIndex count exceeds the per-table limit of {GLOBAL_MAX}"
        )
    if local and len(keys) < 2:
        raise invalid_parameter(
            "Table KeySchema does not have a range key, which is required when specifying a"
            " LocalSecondaryIndex"
        )
    records: list[IndexRecord] = []
    definitions: list[IndexDefinition] = [*(local or []), *(global_indexes or [])]
    defined = [definition.attribute_name for definition in request.attribute_definitions or ()]
    for definition in definitions:
        check_defined(definition.key_schema, defined)
        records.append(index_record(definition, len(records) + 1, keys, billing, records))
    return records


def check_defined(schema: list[KeySchemaElement], defined: list[str]) -> None:
    """Raise ``Failure`` if a key attribute is missing from the request's AttributeDefinitions."""
    names = [element.attribute_name for element in schema]
    if set(names) <= set(defined) and len(names) <= len(defined):
        return
    if 0 < len(defined) < len(names):
        raise invalid("Invalid KeySchema: Some index key attribute have no definition")
    raise invalid_parameter(
        "Some index key attributes are not defined in AttributeDefinitions."
        f" Keys: [{', '.join(names)}], AttributeDefinitions: [{', '.join(defined)}]"
    )


def index_record(
    definition: IndexDefinition,
    number: int,
    keys: list[str],
    billing: str,
    others: Sequence[IndexRecord],
) -> IndexRecord:
    """Validate one index against the table's keys and other indexes, and return its record."""
    name = definition.index_name
    if any(name == other.name for other in others):
        raise invalid_parameter(f"Duplicate index name: {name}")
    is_global = isinstance(definition, GlobalSecondaryIndex)
    index_keys, hashes = (
        composite_keys(definition.key_schema) if is_global else (keys_of(definition.key_schema), 1)
    )
    if not is_global:
        if len(index_keys) < 2:
            raise invalid_parameter(f"Index KeySchema does not have a range key for index: {name}")
        if index_keys[0] != keys[0]:
            raise invalid_parameter(
                "Index KeySchema does not have the same leading hash key as table KeySchema for"
                f" index: {name}. index hash key: {index_keys[0]}, table hash key: {keys[0]}"
            )
    check_projection(definition.projection)
    record = IndexRecord(
        number,
        name,
        index_keys,
        definition.projection.projection_type or "ALL",
        definition.projection.non_key_attributes or [],
        is_global,
        hashes=hashes,
    )
    included = len(record.attributes) + sum(other.projected_count for other in others)
    if included > INCLUDED_MAX:
        raise invalid_parameter(
            f"Total number of NonKeyAttributes must not exceed {INCLUDED_MAX}; they are {included}"
        )
    if isinstance(definition, GlobalSecondaryIndex):
        throughput = definition.provisioned_throughput
        if billing == ON_DEMAND and throughput is not None:
            raise invalid_parameter(
                f"ProvisionedThroughput should not be specified for index: {name} when BillingMode"
                " is PAY_PER_REQUEST"
            )
        if billing != ON_DEMAND:
            if throughput is None:
                raise invalid_parameter(
                    f"ProvisionedThroughput must be specified for index: {name}"
                )
            check_bounds(throughput, name)
            record.read_units = throughput.read_capacity_units
            record.write_units = throughput.write_capacity_units
        record.on_demand = updated_on_demand_limits(
            {}, definition.on_demand_throughput, billing, is_new=True
        )
        record.warm = updated_warm_throughput(record, definition.warm_throughput)
    return record


def keys_of(schema: list[KeySchemaElement]) -> list[str]:
    """Validate a KeySchema and return the attribute names, with the partition key first."""
    if schema[0].key_type != "HASH":
        raise invalid("Invalid KeySchema: The first KeySchemaElement is not a HASH key type")
    if len(schema) == 2:
        if schema[1].key_type != "RANGE":
            raise invalid("Invalid KeySchema: The second KeySchemaElement is not a RANGE key type")
        if schema[0].attribute_name == schema[1].attribute_name:
            raise invalid(
                "Both the Hash Key and the Range Key element in the KeySchema have the same name"
            )
    return [element.attribute_name for element in schema]


def composite_keys(schema: list[KeySchemaElement]) -> tuple[list[str], int]:
    """Return a global index's key attribute names, and how many of them form the partition key.

    Both the partition key and the sort key may consist of several attributes. Raises ``Failure`` if
    the schema is invalid.
    """
    kinds = [element.key_type for element in schema]
    hashes = kinds.count("HASH")
    if len(schema) <= 2 and hashes < 2:
        return keys_of(schema), 1
    if kinds != sorted(kinds):
        raise invalid(
            "Invalid KeySchema: All HASH key elements must come before RANGE key elements"
        )
    if not 1 <= hashes <= KEY_ATTRIBUTES_MAX or len(schema) - hashes > KEY_ATTRIBUTES_MAX:
        raise invalid(
            f"Invalid KeySchema: An index has 1 to {KEY_ATTRIBUTES_MAX} HASH and at most"
            f" {KEY_ATTRIBUTES_MAX} RANGE key elements"
        )
    names = [element.attribute_name for element in schema]
    for position, name in enumerate(names):
        if name in names[:position]:
            raise invalid(f"Invalid KeySchema: Duplicate attribute name: {name}")
    return names, hashes


def check_projection(projection: Projection) -> None:
    """Raise ``Failure`` if the type of a projection does not fit its attributes."""
    kind, included = projection.projection_type, projection.non_key_attributes
    if kind is None:
        raise invalid_parameter("Unknown ProjectionType: null")
    if kind == "INCLUDE" and included is None:
        raise invalid_parameter("ProjectionType is INCLUDE, but NonKeyAttributes is not specified")
    if kind != "INCLUDE" and included is not None:
        raise invalid_parameter(f"ProjectionType is {kind}, but NonKeyAttributes is specified")
    for name in included or ():
        if (included or []).count(name) > 1:
            raise invalid_parameter(f"Duplicate attribute in NonKeyAttributes: {name}")


def described_keys(keys: list[str], hashes: int = 1) -> list[dict[str, str]]:
    """Return the KeySchema of a table or index."""
    return [
        {"AttributeName": name, "KeyType": "HASH" if position < hashes else "RANGE"}
        for position, name in enumerate(keys)
    ]


def described_projection(index: IndexRecord) -> dict[str, Any]:
    included = {"NonKeyAttributes": index.attributes} if index.attributes else {}
    return {"ProjectionType": index.projection, **included}


def described_index(
    index: IndexRecord, arn: str, size: tuple[int, int], status: str, now: float
) -> dict[str, Any]:
    """Describe an index for a response. ``arn`` and ``status`` are those of its table."""
    description: dict[str, Any] = {
        "IndexName": index.name,
        "KeySchema": described_keys(index.keys, index.hashes),
        "Projection": described_projection(index),
        "IndexSizeBytes": size[1],
        "ItemCount": size[0],
        "IndexArn": f"{arn}/index/{index.name}",
    }
    if index.is_global:
        description["IndexStatus"] = status if status in ("CREATING", "DELETING") else "ACTIVE"
        if index.filled_to is not None:
            description |= {"IndexStatus": "CREATING", "Backfilling": status == "ACTIVE"}
        description["ProvisionedThroughput"] = described_units(index, now)
        if index.on_demand:
            description["OnDemandThroughput"] = index.on_demand
        if description["IndexStatus"] == "ACTIVE" or index.warm:
            description["WarmThroughput"] = described_warm_throughput(index)
    return description
