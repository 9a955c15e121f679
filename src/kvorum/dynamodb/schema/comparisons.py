"""Comparisons of attribute values: equality, ordering and containment."""

from decimal import Decimal
from typing import Any, Final

from kvorum.dynamodb.schema.attribute_values import SETS, Value, decoded, type_of

ORDERED: Final = ("S", "N", "B")


def equal(one: Value | None, other: Value | None) -> bool:
    """Return whether both values exist and are equal. The order within sets is ignored."""
    if one is None or other is None:
        return False
    if one == other:
        return True
    kind = type_of(one)
    if kind != type_of(other):
        return False
    mine, theirs = one[kind], other[kind]
    if kind in SETS:
        return len(mine) == len(theirs) and set(mine) == set(theirs)
    if kind == "M":
        return mine.keys() == theirs.keys() and all(equal(mine[k], theirs[k]) for k in mine)
    if kind == "L":
        return len(mine) == len(theirs) and all(map(equal, mine, theirs))
    return False


def sort_key(value: Value) -> Any:
    """Return a key by which strings, numbers or binary values can be sorted."""
    ((kind, content),) = value.items()
    if kind == "N":
        return Decimal(content)
    return decoded(content) if kind == "B" else content


def less(one: Value | None, other: Value | None, or_equal: bool = False) -> bool:
    """Return whether the first value is less than the second. False if their types differ."""
    if one is None or other is None:
        return False
    kind = type_of(one)
    if kind != type_of(other) or kind not in ORDERED:
        return False
    first, second = sort_key(one), sort_key(other)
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
    kind, wanted = type_of(value), type_of(member)
    if kind == "L":
        return any(equal(element, member) for element in value["L"])
    if kind in SETS:
        return wanted == SETS[kind] and member[wanted] in value[kind]
    if kind != wanted:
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
