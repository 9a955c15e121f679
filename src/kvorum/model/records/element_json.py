"""The JSON form in which HTTP clients and the command line see the elements of a set or map.

These clients do not know how an element is stored, so they name it by this form to remove it.
Several stored elements can have the same form, such as the JSON string and the plain text ``vip``.
"""

import json
from base64 import b64encode
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

import msgspec

from kvorum.model.records.merge import CONTENT_AT
from kvorum.model.records.record import Value, split_values


def json_of(data: bytes, has_content_type: bool) -> Any:
    """Decode an element as JSON or text. Other bytes become ``{"base64": ...}``."""
    try:
        if has_content_type:
            return data.decode()
        try:
            return msgspec.json.decode(data)
        except (msgspec.DecodeError, ValueError, RecursionError):
            value = json.loads(data)  # This is slower, but accepts more, such as NaN and UTF-16.
        json.dumps(value, ensure_ascii=False).encode()  # Fails for an unpaired surrogate.
        return value
    except ValueError:
        return {"base64": b64encode(data).decode()}


def canonical_json(data: bytes, has_content_type: bool = False) -> bytes:
    """Return bytes that are the same for all elements with an equal JSON form.

    The order of an object's keys does not matter, and 5.0 equals 5, because many JSON libraries
    preserve neither.
    """
    is_plain_string = data[:1] == data[-1:] == b'"' and data.isascii() and b"\\" not in data
    if not has_content_type and (is_plain_string or data.isdigit()):
        return data
    with suppress(RecursionError):
        text = json.dumps(json_of(data, has_content_type))
        return json.dumps(json.loads(text, parse_float=_number), sort_keys=True).encode()
    return data


def _number(text: str) -> float:
    number = float(text)
    return int(number) if number.is_integer() else number


def with_equal_removals(
    elements: dict[bytes, bytes], records: Iterable[bytes]
) -> dict[bytes, bytes]:
    """Extend a decoded change of a set, so that it removes every element with an equal form."""
    removals = [
        Value(bytes(CONTENT_AT) + name) for name, content in elements.items() if not content
    ]
    forms = {canonical_json(value.data, bool(value.content_type)) for value in removals}
    equal = {}
    for encoded in dict.fromkeys(each for record in records for each in split_values(record)):
        value = Value(encoded)
        if not value.tombstone and canonical_json(value.data, bool(value.content_type)) in forms:
            equal[encoded[CONTENT_AT:]] = b""
    return equal | elements
