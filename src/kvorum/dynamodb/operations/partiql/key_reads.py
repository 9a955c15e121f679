"""Finds the keys that a SELECT names, so that it reads only those instead of whole partitions."""

from typing import NamedTuple

from kvorum.dynamodb.operations.errors import Failure
from kvorum.dynamodb.operations.expressions.key_conditions import joined_by
from kvorum.dynamodb.operations.expressions.parser import OperatorCall
from kvorum.dynamodb.operations.partiql.translate import Statement, values_of
from kvorum.dynamodb.operations.schema.attribute_values import Value
from kvorum.dynamodb.operations.schema.key_encoding import (
    RANGE_BYTES_MAX,
    KeyAttribute,
    KeySchema,
    key_bytes,
)


class KeyRead(NamedTuple):
    """One Query of a SELECT. Its items must still be filtered by the WHERE clause."""

    condition: OperatorCall
    is_full_key: bool = False  # Whether the condition names one value of every key attribute.


def key_reads(statement: Statement, schema: KeySchema) -> list[KeyRead] | None:
    """Return a read for each key or partition that WHERE lists, or None if that saves nothing.

    This covers lists of sort keys, and alternatives that each name their partition key. The sort
    keys of a partition are in reading order.
    """
    if statement.where is None:
        return None
    hash_key, sort_key = schema.hashes[0], schema.ranges[0] if schema.ranges else None
    branches = joined_by("OR", statement.where.root)
    partitions: dict[bytes, Value] = {}
    # The sort keys to read in each partition, or None to read the whole partition.
    wanted: dict[bytes, dict[bytes, Value] | None] = {}
    for branch in branches:
        tests = joined_by("AND", branch)
        named, sort_keys = _listed(hash_key, tests), _listed(sort_key, tests)
        if not named:
            return None
        partitions |= named
        for partition in named:
            known = wanted.get(partition, {})
            wanted[partition] = known | sort_keys if sort_keys and known is not None else None
    if len(branches) == 1 and not any(wanted.values()):
        return None  # ``Statement.partitions`` also narrows such a read to a range of sort keys.
    reads: list[KeyRead] = []
    for partition, value in partitions.items():
        equal, keys = OperatorCall("=", ((hash_key.name,), value)), wanted[partition]
        if keys is None or sort_key is None:
            reads.append(KeyRead(OperatorCall("AND", (equal,))))
            continue
        for encoded in sorted(keys, reverse=dict(statement.order).get(sort_key.name, False)):
            sort_test = OperatorCall("=", ((sort_key.name,), keys[encoded]))
            reads.append(KeyRead(OperatorCall("AND", (equal, sort_test)), True))
    return reads


def _listed(attribute: KeyAttribute | None, tests: list[OperatorCall]) -> dict[bytes, Value]:
    """Return the values that ``tests`` allow for a key attribute, by their encoding.

    The result is empty if the tests list no values, or a value that a Query would reject.
    """
    if attribute is None:
        return {}
    name = attribute.name
    values = next(filter(None, (values_of(name, test) for test in tests)), [])
    if any(attribute.kind not in value for value in values):
        return {}
    try:
        encoded = {key_bytes(name, value): value for value in values}
    except Failure:
        return {}
    return encoded if all(len(key) <= RANGE_BYTES_MAX for key in encoded) else {}
