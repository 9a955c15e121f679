"""Remembers the state before the last write of each item, for eventually consistent reads.

A write leaves an *old image* at each position of the table and its indexes whose content it has
changed: the item that was there before, or None if there was none. The first eventually consistent
read that covers the position gets the old image, and removes it. A program that polls therefore
succeeds at its second attempt.
"""

from collections import OrderedDict
from typing import Final, NamedTuple

from kvorum.dynamodb.leader_functions import decode_item
from kvorum.dynamodb.schema.attribute_values import Item
from kvorum.dynamodb.store.catalog import DynamoTable, SecondaryIndex
from kvorum.dynamodb.store.index_maintenance import StorageKey, digest_of, index_entry_key
from kvorum.emulator.behaviors import Behavior
from kvorum.emulator.item_calls import Part
from kvorum.protocol.node import Node

# A write becomes visible after this long. AWS usually needs less than a second, and the margin
# keeps a slow test from missing the old image.
SETTLE_US: Final = 2_000_000
# The oldest writes become visible earlier if a table or index has this many changed items, or old
# images of this size. These limits bound the memory, and the time that each page spends looking for
# old images.
CHANGES_MAX: Final = 10_000
BYTES_MAX: Final = 64 << 20

OldImages = dict[bytes, bytes | None]  # The JSON of items, by the engine key of their position.


class _Change(NamedTuple):
    """The last write of one item."""

    time: int
    positions: list[bytes]
    size: int  # Of the old image.


class _Lag:
    """The changes that one table or index does not show yet."""

    def __init__(self) -> None:
        self.images: OldImages = {}
        self._changes = OrderedDict[StorageKey, _Change]()  # The oldest is first.
        self._size = 0

    def add(self, key: StorageKey, images: OldImages, now: int) -> None:
        self.show(key)
        size = sum(len(image or b"") for image in images.values())
        self.images |= images
        self._changes[key] = _Change(now, [*images], size)
        self._size += size

    def show(self, key: StorageKey) -> None:
        """Make the last write of an item visible."""
        if change := self._changes.pop(key, None):
            self._size -= change.size
            for position in change.positions:
                self.images.pop(position, None)

    def catch_up(self, until: int) -> None:
        """Make the writes up to a time visible, and the oldest ones that exceed the limits."""
        while self._changes:
            key, change = next(iter(self._changes.items()))
            if change.time > until and len(self._changes) < CHANGES_MAX and self._size < BYTES_MAX:
                return
            self.show(key)


def stale_behavior(index: SecondaryIndex | None) -> Behavior:
    """Return the behavior that makes reads of a table or index stale."""
    is_global = index is not None and index.is_global
    return Behavior.STALE_INDEXES if is_global else Behavior.STALE_READS


class StaleReads:
    """The old images of all tables and indexes."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._lags: dict[bytes, _Lag] = {}  # By the id of the storage table.

    def clear(self) -> None:
        self._lags.clear()

    def images(self, table: DynamoTable, index: SecondaryIndex | None) -> OldImages:
        """Return the old images of a table or index. A reader removes those that it uses."""
        self._settle()
        lag = self._lags.get((index or table).id)
        return {} if lag is None else lag.images

    def position(self, table: DynamoTable, index: SecondaryIndex | None, item: Item) -> bytes:
        """Return the engine key of an item in a table or index, or b"" if the index lacks it."""
        key = table.schema.key_in(item)
        entry = key if index is None else index_entry_key(index.schema, item, digest_of(key))
        engine_key = self._node.requests.locator.engine_key
        return b"" if entry is None else engine_key((index or table).id, *entry)

    def on_write(
        self, part: Part, old: bytes | None, new: bytes | None, behaviors: frozenset[Behavior]
    ) -> None:
        """Record that an item has changed from the JSON ``old`` to ``new``."""
        self._settle()
        table, items = part.table, [decode_item(json) if json else None for json in (old, new)]
        for index in (None, *table.indexes):
            before, after = (self._entry(table, index, item) for item in items)
            if before == after or stale_behavior(index) not in behaviors:
                continue
            images: OldImages = {after[0]: None, before[0]: old}
            images.pop(b"", None)
            lag = self._lags.setdefault((index or table).id, _Lag())
            lag.add(part.key, images, self._node.env.now)

    def show(self, part: Part, behaviors: frozenset[Behavior]) -> None:
        """Make an item current in the table and indexes whose behavior is not in ``behaviors``."""
        for index in (None, *part.table.indexes):
            lag = self._lags.get((index or part.table).id)
            if lag is not None and stale_behavior(index) not in behaviors:
                lag.show(part.key)

    def _entry(
        self, table: DynamoTable, index: SecondaryIndex | None, item: Item | None
    ) -> tuple[bytes, Item | None]:
        """Return an item's position in a table or index, and its attributes there."""
        position = b"" if item is None else self.position(table, index, item)
        if not position:
            return b"", None
        return position, item if index is None else index.keys.project(item)

    def _settle(self) -> None:
        for lag in self._lags.values():
            lag.catch_up(self._node.env.now - SETTLE_US)
        self._lags = {storage: lag for storage, lag in self._lags.items() if lag.images}
