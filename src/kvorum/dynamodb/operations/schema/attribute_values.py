"""Validates, normalizes and measures DynamoDB attribute values.

An attribute value is a JSON object with one member, whose name is the type: ``{"S": "text"}``,
``{"N": "12.5"}`` or ``{"L": [{"BOOL": true}]}``. Items are stored as this JSON, in the normal form
that ``checked`` returns. Binary content stays in Base64.
"""

import re
import sys
from base64 import b64decode, b64encode
from collections.abc import Iterable
from decimal import Decimal
from typing import Any, Final, TypeAlias

from kvorum.dynamodb.operations.errors import (
    INVALID_PARAMETER,
    AmbiguousType,
    Failure,
    invalid,
    malformed,
)
from kvorum.dynamodb.operations.schema import numbers

Value: TypeAlias = dict[str, Any]
Item: TypeAlias = dict[str, Value]

DEPTH_MAX: Final = 32
ITEM_BYTES_MAX: Final = 400 * 1024
NAME_BYTES_MAX: Final = 65535
# JSON with more quote characters than this is too large to process on the event loop. Counting
# quotes is a cheap way to bound the number of values, because each value has at least two quotes.
QUOTES_MAX: Final = 30_000
TYPES: Final = ("S", "N", "B", "SS", "NS", "BS", "M", "L", "NULL", "BOOL")
_NOT_BASE64: Final = re.compile(r"[^A-Za-z0-9+/=]|=[^=]")
_NULL_MEMBERS: Final = {
    "SS": "An string set may not have a null string as a member",
    "NS": "Numeric sets may not contain null",
    "BS": "Binary sets may not contain null or empty values",
}
# DynamoDB's names for JSON scalars in type errors.
_SCALARS: Final[dict[type, str]] = {
    str: "STRING_VALUE",
    int: "NUMBER_VALUE",
    float: "DECIMAL_VALUE",
    bool: "TRUE_VALUE",
}
# The element type of each set type. The order of a set's elements is not significant.
SETS: Final = {"SS": "S", "NS": "N", "BS": "B"}


def typed(value: Any, depth: int = 1, name: str | None = None) -> Value:
    """Convert arbitrary JSON to an attribute value, dropping the members that DynamoDB ignores.

    The result reuses the lists and maps of the JSON, because copies would double the memory of a
    large request. Raises ``Failure`` if any part of the JSON has an unexpected type.
    """
    if depth > DEPTH_MAX:
        raise too_deep()
    if value is None:
        detail = "" if name is None else f": {name} is null"
        raise invalid(f"The supplied Item contains a null AttributeValue{detail}")
    result: Value = value if type(value) is dict else expect(value, dict, "structure")
    has_ignored = False
    for kind, content in result.items():
        if kind not in TYPES or content is None:
            has_ignored = True
        elif kind == "M" or kind == "L":
            is_map = kind == "M"
            expect(content, dict if is_map else list, "map" if is_map else "list")
            for key, child in content.items() if is_map else enumerate(content):
                # Fast path: a call for each string and number would double the time.
                is_single = type(child) is dict and len(child) == 1 and depth < DEPTH_MAX
                if not (is_single and type(child.get("S") or child.get("N")) is str):
                    content[key] = typed(child, depth + 1, str(key) if is_map else None)
        elif kind in SETS:
            if None in expect(content, list, "list"):
                raise invalid(f"{INVALID_PARAMETER}{_NULL_MEMBERS[kind]}")
            for child in content:
                if kind == "BS" or type(child) is not str:
                    _expect_text(child, SETS[kind])
        elif kind in ("NULL", "BOOL"):
            expect(content, bool, "Boolean")
        else:
            _expect_text(content, kind)
    if has_ignored:
        return {kind: one for kind, one in result.items() if kind in TYPES and one is not None}
    return result


def _expect_text(content: Any, kind: str) -> None:
    """Raise ``Failure`` unless the content has the JSON form of the type S, N or B."""
    if kind == "B":
        _check_binary(expect(content, str, "ByteBuffer"))
    else:
        expect(content, str, "String")


def expect(content: Any, expected: type, name: str) -> Any:
    """Return ``content`` if it has the expected type. ``name`` is the type's name in errors."""
    if type(content) is expected:
        return content
    if isinstance(content, dict):
        raise unserializable("Start of structure or map found where not expected")
    if isinstance(content, list):
        if name in ("structure", "map"):
            raise unserializable("Start of list found where not expected")
        package = "java.nio" if name == "ByteBuffer" else "java.lang"
        raise unserializable(f"Unrecognized collection type class {package}.{name}")
    if name in ("map", "list"):
        raise unserializable("Unexpected field type")
    if name == "structure":
        raise unserializable("Unexpected value type in payload")
    if name == "ByteBuffer":
        raise unserializable("only base-64-encoded strings are convertible to bytes")
    if name == "Boolean" and isinstance(content, str):
        raise unserializable("Unexpected token received from parser")
    scalar_name = _SCALARS[type(content)]
    if isinstance(content, bool):
        scalar_name = "TRUE_VALUE" if content else "FALSE_VALUE"
    raise unserializable(f"{scalar_name} cannot be converted to {name}")


def unserializable(message: str) -> Failure:
    """Return the error for a request whose JSON has the wrong types."""
    return Failure("SerializationException", message)


def too_deep() -> Failure:
    """Return the error for a request whose values are nested too deeply."""
    return invalid(
        "Nesting Levels have exceeded supported limits: Attributes in the item have nested levels"
        " beyond supported limit"
    )


def decoded(binary: str) -> bytes:
    """Decode Base64. Raises ``Failure`` if it is malformed."""
    try:
        return b64decode(binary, validate=True)
    except ValueError as error:
        raise _not_binary(binary) from error


def _check_binary(binary: str) -> None:
    """Reject Base64 that is malformed or is not the canonical encoding of its bytes."""
    if b64encode(decoded(binary)).decode() != binary:
        raise _not_binary(binary)


def _not_binary(binary: str) -> Failure:
    bad_character = _NOT_BASE64.search(binary)
    if len(binary) % 4:
        fault = f"Base64 encoded length is expected a multiple of 4 bytes but found: {len(binary)}"
    elif bad_character:
        fault = f"Invalid Base64 character: '{bad_character[0][0]}'"
    else:
        fault = "Invalid last non-pad Base64 character dectected"
    return unserializable(fault)


def has_many_values(json: bytes, times: int = 1) -> bool:
    """Return whether ``times`` passes over this JSON would block the event loop for too long."""
    return times * json.count(b'"') > QUOTES_MAX


def checked_item(item: Item) -> Item:
    """Validate an item, normalize it in place, and return it. Raises ``Failure``."""
    if not _has_plain_names(item):
        for name in item:
            check_name(name)
    _check_members(item.values(), 1)
    return item


def _check_members(values: Iterable[Value], depth: int) -> None:
    """Call ``checked`` for each value, except that the common valid cases need no call."""
    for value in values:
        if len(value) != 1 or depth > DEPTH_MAX:
            checked(value, depth)
        elif "S" in value:
            continue
        elif "N" in value:
            value["N"] = numbers.normal(value["N"])
        elif "M" in value and _has_plain_names(members := value["M"]):
            _check_members(members.values(), depth + 1)
        else:
            checked(value, depth)


def _has_plain_names(members: Item) -> bool:
    """Return True only if ``check_name`` accepts all names. A character has up to four bytes."""
    return "" not in members and len("".join(members)) <= NAME_BYTES_MAX // 4


def check_name(name: str) -> None:
    """Raise ``Failure`` if an attribute name is empty or too long."""
    if not name:
        raise malformed("Empty attribute name")
    if len(name.encode()) > NAME_BYTES_MAX:
        raise malformed("Attribute name is too large, must be less than 65536 bytes")


def checked(value: Value, depth: int = 1) -> Value:
    """Validate a value, normalize it in place, and return it.

    Raises ``Failure`` if the value is invalid or nested too deeply.
    """
    if depth > DEPTH_MAX:
        raise too_deep()
    if not value:
        raise invalid(
            "Supplied AttributeValue is empty, must contain exactly one of the supported datatypes",
            AmbiguousType,
        )
    for kind, content in value.items():
        if kind == "N":
            value[kind] = numbers.normal(content)
        elif kind == "M":
            for name, member in content.items():
                check_name(name)
                _check_members((member,), depth + 1)
        elif kind == "L":
            _check_members(content, depth + 1)
        elif kind in SETS:
            value[kind] = _checked_set(kind, content)
        elif kind == "NULL" and not content:
            raise malformed(
                f"{INVALID_PARAMETER}Null attribute value types must have the value of true"
            )
        elif kind == "B":
            _check_binary(content)
    if len(value) > 1:
        raise invalid(
            "Supplied AttributeValue has more than one datatypes set, must contain exactly one of"
            " the supported datatypes",
            AmbiguousType,
        )
    return value


def _checked_set(kind: str, members: list[str]) -> list[str]:
    if not members:
        fault = f"An {'string' if kind == 'SS' else 'number'} set  may not be empty"
        raise malformed(
            f"{INVALID_PARAMETER}{'Binary sets should not be empty' if kind == 'BS' else fault}"
        )
    if kind == "NS":
        members = [numbers.normal(number) for number in members]
        if len(set(members)) < len(members):
            raise malformed("Input collection contains duplicates")
    elif kind == "BS":
        for member in members:
            _check_binary(member)
    if len(set(members)) < len(members):
        shown = f"[{', '.join(members)}]{'of type BS' if kind == 'BS' else ''}"
        raise malformed(f"{INVALID_PARAMETER}Input collection {shown} contains duplicates.")
    return in_order(kind, members)


def in_order(kind: str, members: list[str]) -> list[str]:
    """Sort the elements of a set by value, as DynamoDB does, so that equal sets are identical.

    Earlier releases stored the elements in the order of the request.
    """
    keys = {"SS": None, "NS": Decimal, "BS": b64decode}
    return sorted(members, key=keys[kind])


def check_depth(value: Value, depth: int) -> None:
    """Reject a value that would be nested too deeply if it were placed at ``depth``."""
    if depth > DEPTH_MAX:
        raise too_deep()
    members = value["M"].values() if "M" in value else value.get("L", ())
    for member in members:
        if "M" in member or "L" in member or depth == DEPTH_MAX:
            check_depth(member, depth + 1)


def size_of(item: Item, limit: int = sys.maxsize) -> int:
    """Return the size of an item in bytes, as DynamoDB counts it for limits and capacity.

    Counting stops as soon as the size exceeds ``limit``.
    """
    return _add_sizes(_text_size("".join(item)), item.values(), limit)


def size_of_value(value: Value, limit: int = sys.maxsize) -> int:
    """Return the size of a value without its name. ``limit`` works as in ``size_of``."""
    return _add_sizes(0, (value,), limit)


def _add_sizes(size: int, values: Iterable[Value], limit: int) -> int:
    """Add the sizes of values to ``size``, until it exceeds ``limit``."""
    for value in values:
        (kind,) = value
        content = value[kind]
        if kind == "S":
            size += _text_size(content)
        elif kind == "N":
            size += numbers.size(content)
        elif kind == "M":
            size += 3 + len(content) + _text_size("".join(content))
            size = _add_sizes(size, content.values(), limit)
        elif kind == "L":
            size = _add_sizes(size + 3 + len(content), content, limit)
        elif kind in SETS:
            member_size = {"SS": _text_size, "NS": numbers.size, "BS": binary_size}[kind]
            size += sum(map(member_size, content))
        else:
            size += binary_size(content) if kind == "B" else 1
        if size > limit:
            break
    return size


def binary_size(binary: str) -> int:
    """Return the decoded length of a Base64 string."""
    return len(binary) // 4 * 3 - binary.endswith("=") - binary.endswith("==")


def _text_size(text: str) -> int:
    return len(text) if text.isascii() else len(text.encode())


def type_of(value: Value) -> str:
    """Return the name of a value's type, such as "S"."""
    return next(iter(value))
