"""Formats the attributes of a DynamoDB item as short texts for the data page."""

from collections.abc import Sequence
from typing import Any, Final

import msgspec

from kvorum.client.dynamodb import Item

ATTRIBUTES_MAX: Final = 100
VALUE_CHARACTERS_MAX: Final = 500


class Attribute(msgspec.Struct, forbid_unknown_fields=True):
    """One attribute of a DynamoDB item, formatted for display."""

    name: str
    type: str  # The DynamoDB type, for example "S", "N" or "M".
    value: str  # Lists, maps and sets look like JSON. Binary values are in base64.
    truncated: bool  # Only the beginning of the value is included.


def attributes_of(item: Item, key_names: Sequence[str]) -> list[Attribute]:
    """Return the key attributes, then the others by name, up to ``ATTRIBUTES_MAX`` in total."""
    names = [*key_names, *sorted(item.keys() - key_names)]
    attributes = []
    for name in names[:ATTRIBUTES_MAX]:
        [(type_name, content)] = item[name].items()
        text = content if type_name in ("S", "B") else _format(item[name])
        truncated = len(text) > VALUE_CHARACTERS_MAX
        attributes.append(Attribute(name, type_name, text[:VALUE_CHARACTERS_MAX], truncated))
    return attributes


def _format(value: dict[str, Any]) -> str:
    """Format a value without its DynamoDB type tags. Numbers are not rounded."""
    [(type_name, content)] = value.items()
    if type_name == "N":
        return str(content)
    if type_name == "NULL":
        return "null"
    if type_name == "M":
        fields = (f"{_json(name)}: {_format(field)}" for name, field in sorted(content.items()))
        return "{" + ", ".join(fields) + "}"
    if type_name == "L":
        return "[" + ", ".join(map(_format, content)) + "]"
    if type_name in ("SS", "NS", "BS"):
        return "[" + ", ".join(_format({type_name[0]: element}) for element in content) + "]"
    return _json(content)


def _json(content: str | bool) -> str:
    return msgspec.json.encode(content).decode()
