"""Decides which table definitions, items and keys are equal, and which items have expired."""

import time
from collections.abc import Hashable, Iterable
from decimal import Decimal
from typing import Any, Final

import msgspec

from kvorum.dynamodb.operations.schema.attribute_values import SETS, Item, Value
from kvorum.dynamodb.operations.store.index_maintenance import FIVE_YEARS_SECONDS

KEY: Final = "key"
INDEX_KINDS: Final = {
    "GlobalSecondaryIndexes": "global index",
    "LocalSecondaryIndexes": "local index",
    "VectorIndexes": "vector index",
}


def canonical(value: Value | None) -> Any:
    """Return a form that is equal for equal values: sets are unordered, and numbers are exact."""
    if value is None:
        return None
    ((kind, content),) = value.items()
    if kind == "N":
        content = Decimal(content).as_integer_ratio()
    elif kind in SETS:
        content = sorted(canonical({SETS[kind]: member}) for member in content)
    elif kind == "L":
        content = [canonical(member) for member in content]
    elif kind == "M":
        content = sorted((name, canonical(member)) for name, member in content.items())
    return kind, content


def are_equal(left: Item | None, right: Item | None) -> bool:
    if left is None or right is None or left == right:
        return left == right
    return bool(canonical({"M": left}) == canonical({"M": right}))


def has_expired(item: Item, attribute: str, margin_seconds: float = 0) -> bool:
    """Return whether time to live may delete the item. DynamoDB ignores very old times."""
    number, now = item.get(attribute, {}).get("N"), time.time()
    if number is None:
        return False
    return now - FIVE_YEARS_SECONDS <= float(number) // 1 <= now + margin_seconds


def key_text(key: Item) -> str:
    return msgspec.json.encode(key).decode()


class Keys:
    """The key attributes of a table."""

    def __init__(self, description: dict[str, Any]) -> None:
        self.names = [key["AttributeName"] for key in description["KeySchema"]]

    def of(self, item: Item) -> Item:
        return {name: item[name] for name in self.names}

    def index(self, items: Iterable[Item]) -> dict[Hashable, Item]:
        """Return items or keys by a value that is equal for equal keys."""
        return {tuple([canonical(item[name]) for name in self.names]): item for item in items}


def definition_of(description: dict[str, Any], expiry_attribute: str) -> dict[str, str]:
    """Return a text for each part of a definition. Equal parts have equal texts."""
    types = {
        one["AttributeName"]: one["AttributeType"] for one in description["AttributeDefinitions"]
    }

    def attributes(schema: list[dict[str, str]], role: str = "KeyType") -> list[str]:
        return [
            f"{one['AttributeName']} ({types[one['AttributeName']]}, {one[role]})" for one in schema
        ]

    parts = {KEY: ", ".join(attributes(description["KeySchema"]))}
    for member, kind in INDEX_KINDS.items():
        for index in description.get(member, ()):
            words = attributes(index.get("KeySchema", []))
            if "VectorAttribute" in index:
                vector = index["VectorAttribute"]["AttributeName"]
                words.append(f"{vector} ({index['Dimensions']}, {index['DistanceFunction']})")
                words += sorted(
                    attributes(index.get("SearchSchema", []), "SearchSchemaElementType")
                )
            projection = index["Projection"]
            words.append(f"projection {projection['ProjectionType']}")
            words += sorted(projection.get("NonKeyAttributes", ()))
            parts[f"{kind} {index['IndexName']}"] = ", ".join(words)
    return parts | ({"time to live": expiry_attribute} if expiry_attribute else {})


def stream_of(description: dict[str, Any]) -> str:
    """Return the view type of a table's stream, or ``none``."""
    stream = description.get("StreamSpecification", {})
    return str(stream["StreamViewType"]) if stream.get("StreamEnabled") else "none"
