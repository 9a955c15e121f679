"""Validates the definitions of vector indexes, adds and removes them, and describes them."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from kvorum.dynamodb.operations.errors import Failure, invalid, invalid_parameter
from kvorum.dynamodb.operations.schema.request_types import (
    DIMENSIONS_MAX,
    CreateTable,
    DynamoTableSpec,
    UpdateTable,
    VectorIndex,
)
from kvorum.dynamodb.operations.store.catalog import (
    IndexRecord,
    TableRecord,
    VectorRecord,
    not_found,
)
from kvorum.dynamodb.operations.tables.index_definitions import (
    INCLUDED_MAX,
    check_projection,
    described_projection,
)
from kvorum.dynamodb.operations.tables.index_updates import (
    check_one_at_a_time,
    with_index,
    without_index,
)
from kvorum.dynamodb.operations.tables.throughput import ON_DEMAND

VECTOR_INDEXES_MAX: Final = 5
FILTERS_MAX: Final = 18
# The number of shards of a new index without a HASH attribute. More shards would spread the index
# over more nodes, but each shard costs every search two requests.
SHARDS: Final = 8


def vector_records(request: CreateTable, others: Sequence[IndexRecord]) -> list[IndexRecord]:
    """Validate the vector indexes of a CreateTable request, and return their records."""
    definitions = request.vector_indexes or []
    if len(definitions) > VECTOR_INDEXES_MAX:
        raise invalid_parameter(
            f"VectorIndex count exceeds the per-table limit of {VECTOR_INDEXES_MAX}"
        )
    records = list(others)
    for definition in definitions:
        if any(definition.index_name == other.name for other in records):
            raise invalid_parameter(f"Duplicate index name: {definition.index_name}")
        records.append(_vector_record(definition, len(records) + 1, _types_in(request), records))
    return records[len(others) :]


def _types_in(request: DynamoTableSpec) -> dict[str, str]:
    return {one.attribute_name: one.attribute_type for one in request.attribute_definitions or ()}


def _vector_record(
    definition: VectorIndex, number: int, types: Mapping[str, str], others: Sequence[IndexRecord]
) -> IndexRecord:
    attribute, dimensions = definition.vector_attribute.attribute_name, definition.dimensions
    if dimensions > DIMENSIONS_MAX:
        raise invalid_parameter(
            f"Number of dimensions must be between 1 and {DIMENSIONS_MAX} inclusive."
        )
    for other in others:
        if other.vector and other.keys[0] == attribute and other.vector.dimensions != dimensions:
            raise invalid_parameter(
                f"Conflicting attribute definition for '{attribute}'. All VectorIndexes on the same"
                " vector attribute must use the same dimensions."
            )
    schema = definition.search_schema or []
    names = [element.attribute_name for element in schema]
    hashes = [one.attribute_name for one in schema if one.search_schema_element_type == "HASH"]
    if len(set(names)) < len(names):
        raise invalid_parameter("SearchSchema must not name an attribute twice")
    if len(hashes) > 1 or len(names) - len(hashes) > FILTERS_MAX:
        raise invalid_parameter(
            f"SearchSchema can have at most 1 HASH and {FILTERS_MAX} INLINE_FILTER elements"
        )
    if not set(names) <= types.keys():
        raise invalid_parameter(
            "One element in SearchSchema is not defined in attribute definitions"
        )
    check_projection(definition.projection)
    record = IndexRecord(
        number,
        definition.index_name,
        [attribute, *names],
        definition.projection.projection_type or "ALL",
        definition.projection.non_key_attributes or [],
        vector=VectorRecord(
            dimensions, definition.distance_function, "".join(hashes), 1 if hashes else SHARDS
        ),
    )
    included = sum(index.projected_count for index in (record, *others))
    if included > INCLUDED_MAX:
        raise invalid_parameter(
            "Total number of NonKeyAttributes, vector attributes and INLINE_FILTER attributes must"
            f" not exceed {INCLUDED_MAX}; they are {included}"
        )
    return record


def check_vector_table(
    indexes: Sequence[IndexRecord], types: Mapping[str, str], billing: str
) -> None:
    """Raise ``Failure`` if a table's vector indexes conflict with its keys or its billing mode."""
    for attribute in [index.keys[0] for index in indexes if index.vector]:
        if billing != ON_DEMAND:
            raise invalid_parameter("Vector indexes are only supported for PAY_PER_REQUEST tables")
        if attribute in types:
            raise invalid_parameter(
                f"Conflicting attribute definition for '{attribute}'. A vector attribute cannot be"
                " a key, be in a SearchSchema, or appear in AttributeDefinitions."
            )


def with_vector_updates(record: TableRecord, request: UpdateTable, now: float) -> TableRecord:
    """Apply a request's VectorIndexUpdates to a table description. Raises ``Failure``."""
    for update in request.vector_index_updates or ():
        create, delete = update.create, update.delete
        if (create is None) == (delete is None):
            raise invalid_parameter(
                "Exactly one of VectorIndexUpdate.Create and VectorIndexUpdate.Delete must be set"
            )
        check_one_at_a_time(record, request)
        vector_names = [index.name for index in record.indexes if index.vector]
        if delete is not None:
            if delete.index_name not in vector_names:
                raise not_found(delete.index_name)
            record = without_index(record, delete.index_name)
        elif create is not None:
            if any(index.name == create.index_name for index in record.indexes):
                raise invalid("Attempting to create an index which already exists")
            if len(vector_names) >= VECTOR_INDEXES_MAX:
                raise Failure(
                    "LimitExceededException",
                    "Subscriber limit exceeded: Number of vector secondary indexes exceeds"
                    f" per-table limit of {VECTOR_INDEXES_MAX}",
                )
            types = record.definitions | _types_in(request)
            created = _vector_record(create, record.last_index + 1, types, record.indexes)
            record = with_index(record, msgspec.structs.replace(created, created=now), types)
    return record


def vector_definition(index: IndexRecord) -> dict[str, Any]:
    """Return a vector index in the form in which CreateTable accepts it."""
    vector = index.vector
    assert vector is not None
    schema = [
        {
            "AttributeName": name,
            "SearchSchemaElementType": "HASH" if name == vector.hash_key else "INLINE_FILTER",
        }
        for name in index.defined_keys
    ]
    return {
        "IndexName": index.name,
        "VectorAttribute": {"AttributeName": index.keys[0]},
        **({"SearchSchema": schema} if schema else {}),
        "Projection": described_projection(index),
        "Dimensions": vector.dimensions,
        "DistanceFunction": vector.distance,
    }


def described_vector_index(
    index: IndexRecord, arn: str, size: tuple[int, int], status: str
) -> dict[str, Any]:
    """Describe an index for a response. ``arn`` and ``status`` are those of its table."""
    description = vector_definition(index) | {
        "IndexStatus": status if status in ("CREATING", "DELETING") else "ACTIVE",
        "IndexSizeBytes": size[1],
        "ItemCount": size[0],
        "IndexArn": f"{arn}/index/{index.name}",
    }
    if index.filled_to is not None and status != "DELETING":
        description |= {"IndexStatus": "CREATING", "Backfilling": status == "ACTIVE"}
    return description
