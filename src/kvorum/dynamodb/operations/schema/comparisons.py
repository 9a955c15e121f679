"""Comparisons of attribute values: equality, ordering and containment."""

from decimal import Decimal
from typing import Any, Final

from kvorum.dynamodb.operations.schema.attribute_values import SETS, Value, decoded, type_of

ORDERED: Final = ("S", "N", "B")


def equal(left: Value | None, right: Value | None) -> bool:
    """Return whether both values exist and are equal. The order within sets is ignored."""
    if left is None or right is None:
        return False
    if left == right:
        return True
    kind = type_of(left)
    if kind != type_of(right):
        return False
    left_content, right_content = left[kind], right[kind]
    if kind in SETS:
        return len(left_content) == len(right_content) and set(left_content) == set(right_content)
    if kind == "M":
        return left_content.keys() == right_content.keys() and all(
            equal(left_content[k], right_content[k]) for k in left_content
        )
    if kind == "L":
        return len(left_content) == len(right_content) and all(
            map(equal, left_content, right_content)
        )
    return False


def sort_key(value: Value) -> Any:
    """Return a key by which strings, numbers or binary values can be sorted."""
    ((kind, content),) = value.items()
    if kind == "N":
        return Decimal(content)
    return decoded(content) if kind == "B" else content


def less(left: Value | None, right: Value | None, or_equal: bool = False) -> bool:
    """Return whether the first value is less than the second. False if their types differ."""
    if left is None or right is None:
        return False
    kind = type_of(left)
    if kind != type_of(right) or kind not in ORDERED:
        return False
    first, second = sort_key(left), sort_key(right)
    return bool(first < second or (or_equal and first == second))


def begins_with(value: Value | None, start: Value | None) -> bool:
    """Return whether a string or binary value starts with ``start``."""
    if value is None or start is None or type_of(value) != type_of(start):
        return False
    if "S" in value:
        return bool(value["S"].startswith(start["S"]))
    return "B" in value and decoded(value["B"]).startswith(decoded(start["B"]))


def contains(value: Value | None, member: Value | None) -> bool:
    """Return whether ``member`` is a substring of ``value``, or an element of a set or list."""
    if value is None or member is None:
        return False
    kind, member_kind = type_of(value), type_of(member)
    if kind == "L":
        return any(equal(element, member) for element in value["L"])
    if kind in SETS:
        return member_kind == SETS[kind] and member[member_kind] in value[kind]
    if kind != member_kind:
        return False
    if kind == "S":
        return member["S"] in value["S"]
    return kind == "B" and decoded(member["B"]) in decoded(value["B"])


def size(value: Value | None) -> Value | None:
    """Evaluate ``size()``. Strings are measured in UTF-16 code units, binary values in bytes."""
    if value is None:
        return None
    ((kind, content),) = value.items()
    if kind in ("N", "BOOL", "NULL"):
        return None
    if kind == "S" and not content.isascii():
        length = len(content.encode("utf-16-le", "surrogatepass")) // 2
    else:
        length = len(decoded(content) if kind == "B" else content)
    return {"N": str(length)}
