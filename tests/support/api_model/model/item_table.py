"""A DynamoDB table with a single caller, so that every response can be predicted exactly.

The rules are those of AWS's developer guide, including the capacity units that it charges.
"""

from collections import Counter
from typing import Any, NamedTuple

from tests.support.api_model.model.item_expressions import Invalid, updated
from tests.support.api_model.model.items import are_equal, only, size_of_item, typed, typed_item

READ_UNIT_BYTES = 4096
WRITE_UNIT_BYTES = 1024
# In a ``Counter`` of capacity units, the table has this name, and each index has its own.
TABLE = ""
CONDITION_FAILED = "ConditionalCheckFailed"
INVALID = "ValidationError"


class Index(NamedTuple):
    name: str
    is_global: bool
    keys: tuple[str, ...]
    # The attributes that the index includes, or None for all.
    attributes: frozenset | None

    def entry(self, item):
        """Return what the index has of an item, or None if the item lacks one of its keys."""
        if item is None or not all(name in item for name in self.keys):
            return None
        return item if self.attributes is None else only(item, self.attributes)


class Write(NamedTuple):
    kind: str  # Put, Update, Delete or ConditionCheck
    key: dict
    # The item of a put, or the actions of an update.
    content: Any = None
    condition: Any = None


class Effect(NamedTuple):
    """The item before and after a write. ``failure`` says why the write is refused, if it is."""

    old: dict | None
    new: dict | None
    failure: str = ""


def read_units(size, is_consistent):
    return max(1, -(-size // READ_UNIT_BYTES)) / (1 if is_consistent else 2)


def _write_units(*items):
    return max(1, -(-max(map(size_of_item, items)) // WRITE_UNIT_BYTES))


class ItemTable:
    def __init__(self, name, types, keys, indexes=()):
        self.name = name
        # The types of the key attributes of the table and of its indexes.
        self.types = types
        self.keys = keys
        self.indexes = list(indexes)
        # The view type of the stream, if one is enabled, and the changes that it must contain.
        self.view = None
        self.changes = []
        self._items = {}

    def _identity(self, item):
        return tuple(item[name] for name in self.keys)

    def get(self, key):
        return self._items.get(self._identity(key))

    def items(self, index=None):
        return [item for item in self._items.values() if index is None or index.entry(item)]

    def effect(self, write):
        old = self.get(write.key)
        if write.condition is not None and not write.condition.holds(old or {}):
            return Effect(old, old, CONDITION_FAILED)
        if write.kind != "Update":
            return Effect(old, old if write.kind == "ConditionCheck" else write.content)
        if old is None and all(one.operator in ("REMOVE", "DELETE") for one in write.content):
            return Effect(None, None)
        try:
            return Effect(old, updated(old or write.key, write.content))
        except Invalid:
            return Effect(old, old, INVALID)

    def apply(self, effect):
        old, new, _ = effect
        if are_equal(old, new):
            return
        if new is None:
            del self._items[self._identity(old)]
        else:
            self._items[self._identity(new)] = new
        self.changes.append(effect)

    # Capacity and metrics.

    def write_usage(self, effect, is_transaction=False):
        """A transaction costs double, except in global indexes, which it does not include."""
        factor = 2 if is_transaction else 1
        usage = Counter({TABLE: factor * _write_units(effect.old, effect.new)})
        for index in self.indexes:
            old, new = index.entry(effect.old), index.entry(effect.new)
            if are_equal(old, new):
                continue
            if old and new and only(old, index.keys) == only(new, index.keys):
                units = _write_units(old, new)
            else:
                units = sum(_write_units(entry) for entry in (old, new) if entry)
            usage[index.name] = units * (1 if index.is_global else factor)
        return usage

    def read_usage(self, key, is_consistent):
        return Counter({TABLE: read_units(size_of_item(self.get(key)), is_consistent)})

    def capacity(self, mode, usage, kind=""):
        """Return a ConsumedCapacity. Transactions repeat its units as ``kind``, Read or Write."""

        def members(units):
            return {"CapacityUnits": units, f"{kind}CapacityUnits": units}

        capacity = {"TableName": self.name} | members(usage.total())
        if mode == "INDEXES":
            capacity["Table"] = members(usage[TABLE])
            for index in self.indexes:
                if usage[index.name]:
                    group = f"{'Global' if index.is_global else 'Local'}SecondaryIndexes"
                    capacity.setdefault(group, {})[index.name] = members(usage[index.name])
        return capacity

    def collection_metrics(self, key):
        """Return the ItemCollectionMetrics of a write, which need a local index."""
        if all(index.is_global for index in self.indexes):
            return None
        name = self.keys[0]
        return {"ItemCollectionKey": {name: typed(key[name])}, "SizeEstimateRangeGB": [0, 1]}

    # The stream.

    def stream_record(self, effect):
        """Return the event name of a change, and the images that the stream shows of it."""
        old, new, _ = effect
        images = {"Keys": only(new or old, self.keys)}
        if new and "NEW" in self.view:
            images["NewImage"] = new
        if old and "OLD" in self.view:
            images["OldImage"] = old
        return {name: typed_item(image) for name, image in images.items()} | {
            "eventName": "INSERT" if old is None else "REMOVE" if new is None else "MODIFY",
            "SizeBytes": sum(map(size_of_item, images.values())),
            "StreamViewType": self.view,
        }
