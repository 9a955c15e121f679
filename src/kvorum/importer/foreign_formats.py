"""Converts the JSON exports of DynamoDB, MongoDB and etcd to plain fields.

DynamoDB and MongoDB wrap values in type annotations, and etcd encodes them in base64. A format is
converted only if it can be recognized unambiguously. Consul's values are base64 too, but nothing in
its documents says so, so the user has to convert them.
"""

import re
from collections.abc import Iterable
from typing import Any, Final, TypeAlias

from msgspec import DecodeError, Raw
from msgspec.json import Decoder, decode, encode

Field: TypeAlias = str | bytes | Raw  # Text, bytes, or unparsed JSON from the file.
Fields: TypeAlias = dict[str, Field]
# For each DynamoDB type, the characters with which its JSON value can begin.
_TYPES: Final = {
    "S": b'"', "N": b'"', "B": b'"', "M": b"{", "L": b"[", "SS": b"[", "NS": b"[", "BS": b"[",
    "BOOL": b"tf", "NULL": b"tf",
}  # fmt: skip
# MongoDB wraps values whose types JSON lacks, as in {"$oid": ...}. These wrappers are converted to
# plain strings. Unknown wrappers are imported unchanged.
_MONGO_TEXT: Final = ("$oid", "$date", "$symbol")
_MONGO_NUMBER: Final = ("$numberInt", "$numberLong", "$numberDouble", "$numberDecimal")
JSON_NUMBER: Final = re.compile(r"-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?")
INCREMENTAL_EXPORT: Final = (
    "an incremental export can be imported only into a DynamoDB table, by naming the folder with "
    "its manifests"
)
# The field with the records of a response, and the field that says that more records follow.
_CONTINUATIONS: Final = (
    ("Items", "LastEvaluatedKey"),
    ("Items", "NextToken"),
    ("Responses", "UnprocessedKeys"),
    ("kvs", "more"),
)
_PUTS: Final = re.compile(rb'\[\s*\{\s*"PutRequest"')
_object: Final = Decoder(dict[str, Raw]).decode
_list: Final = Decoder(list[Raw]).decode


class LeasedKey(dict[str, Field]):
    """The fields of an etcd key that has a lease, whose remaining time is not in the export."""


def records_in(fields: Fields) -> Iterable[Fields]:
    """Return the records in a document. Most documents are a single record."""
    if "_id" in fields:
        return (_from_mongo(fields),)
    fields = without_request_wrapper(fields)
    first = next(iter(fields.values()), None)
    if not isinstance(first, Raw) or bytes(first)[:1] not in (b"{", b"["):
        return (fields,)
    item, items, pairs = fields.get("Item"), fields.get("Items"), fields.get("kvs")
    # The document is a line from a DynamoDB export to S3.
    if isinstance(item, Raw) and len(fields) == 1:
        return (_untyped_all(_object(item)),)
    # The document is the output of "aws dynamodb scan" or "aws dynamodb query".
    if isinstance(items, Raw) and "Count" in fields:
        return map(_record, map(_object, _list(items)))
    responses = fields.get("Responses")
    # The document is the output of "aws dynamodb batch-get-item".
    if isinstance(responses, Raw) and len(tables := _object(responses)) == 1:
        return map(_record, map(_object, _list(*tables.values())))
    # The document is the input of "aws dynamodb batch-write-item".
    if len(fields) == 1 and _PUTS.match(bytes(first)):
        return map(_from_put_request, map(_object, _list(first)))
    # The document is the output of "etcdctl get -w json".
    if isinstance(pairs, Raw) and "header" in fields:
        return map(_from_etcd, map(_object, _list(pairs)))
    return (_record(fields),)


def without_request_wrapper(fields: Fields) -> Fields:
    """Return the ``RequestItems`` of a BatchWriteItem request, or any other document unchanged."""
    wrapped = fields.get("RequestItems")
    options = {"RequestItems", "ReturnConsumedCapacity", "ReturnItemCollectionMetrics"}
    if not isinstance(wrapped, Raw) or bytes(wrapped)[:1] != b"{" or fields.keys() - options:
        return fields
    tables = _object(wrapped)
    if len(tables) > 1:
        raise ValueError(f"the batch writes to {', '.join(tables)}; use one file for each table")
    return {**tables}


def is_page(fields: Fields) -> bool:
    """Return whether a document is a response of DynamoDB or etcd that others may continue."""
    return any(records in fields for records, _ in _CONTINUATIONS)


def continuation_field(fields: Fields) -> str | None:
    """Return the field by which a response of DynamoDB or etcd says that more records follow."""
    for records, name in _CONTINUATIONS:
        if records in fields and name in fields and decode(fields[name]):
            return name
    return None


def typed_collection(cell: str) -> dict[str, Raw] | None:
    """Convert a CSV cell such as ``[{"S":"new"}]`` to a DynamoDB list or map, or return None."""
    if cell[:1] not in ("[", "{"):
        return None
    try:
        kind, elements = ("L", _list(cell)) if cell[0] == "[" else ("M", [*_object(cell).values()])
        return {kind: Raw(cell.encode())} if elements and all(map(is_typed, elements)) else None
    except (DecodeError, ValueError, RecursionError):
        return None


def _record(fields: Any) -> Fields:
    """Remove DynamoDB's type annotations from a record, if every field is annotated."""
    if all(isinstance(field, Raw) and is_typed(field) for field in fields.values()):
        return _untyped_all(fields)
    return {**fields}


def _from_put_request(request: dict[str, Raw]) -> Fields:
    if "PutRequest" not in request:
        raise ValueError(
            "only PutRequest can be imported, but the batch contains a "
            f"{next(iter(request), 'request without a name')}"
        )
    return _untyped_all(_object(_object(request["PutRequest"])["Item"]))


def is_typed(field: Raw) -> bool:
    """Return whether a JSON value is a DynamoDB attribute value, such as ``{"S": "book"}``."""
    if bytes(field)[:1] != b"{":
        return False
    kind, *others = (named := _object(field)) or [""]
    return not others and kind in _TYPES and bytes(named[kind])[:1] in _TYPES[kind]


def _untyped_all(item: dict[str, Raw]) -> Fields:
    return {name: Raw(encode(_untyped(field))) for name, field in item.items()}


def _untyped(field: Raw) -> Any:
    [(kind, value)] = _object(field).items()
    if kind == "M":
        return {name: _untyped(element) for name, element in _object(value).items()}
    if kind == "L":
        return [_untyped(element) for element in _list(value)]
    if kind == "N":
        return Raw(decode(value, type=str).encode())
    if kind == "NS":
        return [Raw(element.encode()) for element in decode(value, type=list[str])]
    return None if kind == "NULL" else value


def _from_mongo(fields: Fields) -> Fields:
    return {
        name: Raw(encode(_plain(field)))
        if isinstance(field, Raw) and b'"$' in bytes(field)
        else field
        for name, field in fields.items()
    }


def _plain(field: Raw) -> Any:
    """Convert a value from MongoDB's extended JSON to plain JSON."""
    text = bytes(field)
    if text[:1] == b"[":
        return [_plain(element) for element in _list(field)]
    if text[:1] != b"{":
        return field
    named = _object(field)
    kind, value = next(iter(named.items()), ("", field))
    if len(named) == 1 and bytes(value)[:1] == b'"':
        if kind in _MONGO_TEXT:
            return value
        if kind in _MONGO_NUMBER and JSON_NUMBER.fullmatch(number := decode(value, type=str)):
            return Raw(number.encode())
    return {name: _plain(element) for name, element in named.items()}


def _from_etcd(pair: dict[str, Raw]) -> Fields:
    value = pair.get("value")  # etcd omits empty values.
    fields: Fields = {
        "key": decode(pair["key"], type=bytes),
        "value": decode(value, type=bytes) if value is not None else b"",
    }
    # etcd's HTTP gateway writes the id of a lease as a string.
    has_lease = "lease" in pair and decode(pair["lease"]) not in (0, "0", None)
    return LeasedKey(fields) if has_lease else fields
