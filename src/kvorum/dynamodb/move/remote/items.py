"""Decides which items and keys are equal, and which items have expired."""

import time
from collections.abc import Hashable, Iterable
from decimal import Decimal
from typing import Any

import msgspec

from kvorum.dynamodb.operations.schema.attribute_values import SETS, Item, Value
from kvorum.dynamodb.operations.store.index_maintenance import FIVE_YEARS_SECONDS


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
