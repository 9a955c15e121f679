"""Remembers the state before the last write of each item, for eventually consistent reads.

A write leaves an *old image* at each position of the table and its indexes whose content it has
changed: the item that was there before, or None if there was none. The first eventually consistent
read that covers the position gets the old image, and removes it. A program that polls therefore
succeeds at its second attempt.
"""

from collections import OrderedDict
from collections.abc import Iterable
from typing import Final, NamedTuple

from kvorum.dynamodb.emulator.behaviors import Behavior
from kvorum.dynamodb.emulator.explanations import Explainer
from kvorum.dynamodb.emulator.item_calls import Part
from kvorum.dynamodb.emulator.trial import Clock
from kvorum.dynamodb.operations.leader_functions import decode_item
from kvorum.dynamodb.operations.schema.attribute_values import Item
from kvorum.dynamodb.operations.store.catalog import DynamoTable, SecondaryIndex
from kvorum.dynamodb.operations.store.index_maintenance import StorageKey, digest_of, index_position
from kvorum.protocol.node import Node

# A write becomes visible after this long. AWS usually needs less than a second, and the margin
# keeps a slow test from missing the old image.
SETTLE_US: Final = 2_000_000
# The oldest writes become visible earlier if a table or index has this many changed items, or old
# images of this size. These limits bound the memory, and the time that each page spends looking for
# old images.
CHANGES_MAX: Final = 10_000
BYTES_MAX: Final = 64 << 20


class OldImage(NamedTuple):
    """The content of a position before its last write."""

    json: bytes | None
    writer: str  # The call of the program that made the write, if its request has named it.


OldImages = dict[bytes, OldImage]  # By the engine key of their position.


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
        size = sum(len(image.json or b"") for image in images.values())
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


def is_shown(image: OldImage, index: SecondaryIndex | None, reader: Explainer) -> bool:
    """Return whether the running trial, if any, lets a read return an old image."""
    return reader.allows(stale_behavior(index), reader.is_other_call(image.writer))


def explain_stale(
    images: Iterable[OldImage], index: SecondaryIndex | None, reader: Explainer, subject: str
) -> None:
    """Explain that a read has covered these old images."""
    behavior = stale_behavior(index)
    problem = f"{subject} returned the state before the last write"
    advice = "pass ConsistentRead=True"
    if behavior is Behavior.STALE_INDEXES:
        kind = "global" if index is None or index.keys.vector is None else "vector"
        advice = f"{kind} indexes are eventually consistent, so repeat the read, or read the table"
    kinds = {bool(reader.trial) and reader.is_other_call(image.writer) for image in images}
    for is_between_calls in sorted(kinds):
        reader.misbehave(behavior, problem, advice, (), is_between_calls)


class StaleReads:
    """The old images of all tables and indexes."""

    def __init__(self, node: Node, clock: Clock) -> None:
        self._node = node
        self._clock = clock
        self._lags: dict[bytes, _Lag] = {}  # By the id of the storage table.

    def clear(self) -> None:
        self._lags.clear()

    def images(self, table: DynamoTable, index: SecondaryIndex | None) -> OldImages:
        """Return the old images of a table or index. A reader removes those that it uses."""
        self._settle()
        lag = self._lags.get((index or table).id)
        return {} if lag is None else lag.images

    def position(self, table: DynamoTable, index: SecondaryIndex | None, item: Item) -> bytes:
        """Return the engine key of an item in a table or index, or b"" if the index lacks it.

        A vector index has no order, so its positions are the digests of the items' keys.
        """
        key = table.schema.key_in(item)
        if index is not None and index.keys.vector is not None:
            return b"" if index.keys.project(item) is None else digest_of(key)
        entry = key if index is None else index_position(index.schema, item, digest_of(key))
        engine_key = self._node.requests.locator.engine_key
        return b"" if entry is None else engine_key((index or table).id, *entry)

    def on_write(
        self,
        part: Part,
        old: bytes | None,
        new: bytes | None,
        behaviors: frozenset[Behavior],
        writer: str,
    ) -> None:
        """Record that an item has changed from the JSON ``old`` to ``new``."""
        self._settle()
        table, items = part.table, [decode_item(json) if json else None for json in (old, new)]
        for index in (None, *table.indexes):
            before, after = (self._entry(table, index, item) for item in items)
            if before == after or stale_behavior(index) not in behaviors:
                continue
            images = {after[0]: OldImage(None, writer), before[0]: OldImage(old, writer)}
            images.pop(b"", None)
            lag = self._lags.setdefault((index or table).id, _Lag())
            lag.add(part.key, images, self._clock.now)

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
            lag.catch_up(self._clock.now - SETTLE_US)
        self._lags = {storage: lag for storage, lag in self._lags.items() if lag.images}
