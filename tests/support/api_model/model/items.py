"""The values of DynamoDB items: their JSON form, their size, and the parts that paths select.

An item is a dict of Python values. A path is a tuple of attribute names and list indexes.
"""

from base64 import b64encode
from decimal import Decimal

# The value of a path that an item lacks. None stands for DynamoDB's NULL.
MISSING = object()
TYPES = {
    str: "S", int: "N", Decimal: "N", bytes: "B", bool: "BOOL", type(None): "NULL", list: "L",
    dict: "M",
}  # fmt: skip
ORDERED = ("S", "N", "B")


def type_of(value):
    if isinstance(value, frozenset):
        return f"{type_of(min(value))}S"
    return TYPES.get(type(value))


def typed(value):
    """Return a value in the JSON form of the API, with the members of sets in sorted order."""
    match kind := type_of(value):
        case "N":
            content = str(value) if isinstance(value, int) else f"{value.normalize():f}"
        case "B":
            content = b64encode(value).decode()
        case "SS" | "NS" | "BS":
            content = sorted(typed(member)[kind[0]] for member in value)
        case "L":
            content = list(map(typed, value))
        case "M":
            content = typed_item(value)
        case _:
            content = True if value is None else value
    return {kind: content}


def typed_item(item):
    return {name: typed(value) for name, value in item.items()}


def are_equal(one, other):
    """Compare as DynamoDB does. Python's own comparison would take 1 for True."""
    return one is not MISSING and other is not MISSING and typed(one) == typed(other)


def size_of(value):
    match type_of(value):
        case "S":
            return len(value.encode())
        case "B":
            return len(value)
        case "N":
            return _size_of_number(value)
        case "SS" | "NS" | "BS":
            return sum(map(size_of, value))
        case "L":
            return 3 + len(value) + sum(map(size_of, value))
        case "M":
            return 3 + len(value) + size_of_item(value)
    return 1


def _size_of_number(number):
    """A number takes a byte for each significant pair of digits, one more, and one for a minus."""
    whole, _, fraction = typed(number)["N"].lstrip("-").partition(".")
    digits = "0" * (len(whole) % 2) + whole + fraction + "0" * (len(fraction) % 2)
    significant = [at for at in range(len(digits) // 2) if digits[2 * at : 2 * at + 2] != "00"]
    return 2 + significant[-1] - significant[0] + (number < 0) if significant else 1


def size_of_item(item):
    return sum(size_of(name) + size_of(value) for name, value in (item or {}).items())


def value_at(value, path):
    for part in path:
        if isinstance(part, str):
            value = value.get(part, MISSING) if isinstance(value, dict) else MISSING
        else:
            value = value[part] if isinstance(value, list) and part < len(value) else MISSING
    return value


def only(item, names):
    return {name: value for name, value in item.items() if name in names}


def project(item, paths):
    """Return the parts of an item that paths select, or the whole item if ``paths`` is None."""
    if paths is None:
        return item
    return _select(item, [path for path in paths if value_at(item, path) is not MISSING])


def _select(value, paths):
    if () in paths:
        return value
    parts = {
        first: _select(value[first], [path[1:] for path in paths if path[0] == first])
        for first in sorted({path[0] for path in paths})
    }
    return list(parts.values()) if isinstance(value, list) else parts
