"""Returns the items of small tables in the order of their keys, as moto does.

AWS defines no order for the partitions of a Scan, or for items that have the same key in an index.
The node stores both in the order of a hash. Many tests rely on moto's order, so the emulator sorts
these items, and strict mode reverses them.

Sorting makes each page of a Scan read the whole table, so larger tables keep the stored order.
"""

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial
from typing import Final

from kvorum.base.overrides import override
from kvorum.dynamodb.operations.hooks import PageView
from kvorum.dynamodb.operations.items.pagination import position_in
from kvorum.dynamodb.operations.leader_functions import json_of
from kvorum.dynamodb.operations.schema.attribute_values import Item, checked_item
from kvorum.dynamodb.operations.schema.item_json import attributes_in
from kvorum.dynamodb.operations.schema.key_encoding import DIGEST_BYTES, key_bytes
from kvorum.dynamodb.operations.schema.request_types import Page, Scan
from kvorum.dynamodb.operations.store.catalog import DynamoTable, SecondaryIndex
from kvorum.dynamodb.operations.store.index_maintenance import (
    ATTRIBUTE_END,
    escaped,
    index_position,
)
from kvorum.dynamodb.operations.store.table_scan import ring_segment_start
from kvorum.protocol.node import Node

SORTED_ITEMS_MAX: Final = 1000
SORTED_BYTES_MAX: Final = 16 << 20
REMEMBERED_MAX: Final = 10_000
INVERTED: Final = bytes(reversed(range(256)))


class Order(Enum):
    """An order for the items whose order AWS leaves open."""

    STORED = auto()
    BY_KEY = auto()
    REVERSED = auto()


@dataclass(slots=True)
class PageRead:
    """What one page of a Query or Scan reads."""

    request: Page
    table: DynamoTable
    index: SecondaryIndex | None
    bounds: tuple[bytes, bytes]  # The engine keys that remain after ExclusiveStartKey.
    reverse: bool

    @property
    def is_scan(self) -> bool:
        return isinstance(self.request, Scan)

    @property
    def storage(self) -> bytes:
        """The id of the native table that has the items or index entries."""
        return (self.index or self.table).id

    @property
    def key_names(self) -> list[str]:
        return (self.index.schema.names if self.index else []) + self.table.schema.names

    @property
    def source_name(self) -> str:
        name = self.table.name
        return name if self.index is None else f"the index {self.index.name} of {name}"

    @property
    def subject(self) -> str:
        """The operation and its source, with which an explanation begins."""
        return f"{type(self.request).__name__} on {self.source_name}"

    def keys_in(self, value: bytes) -> Item:
        """Return the key attributes of a stored item."""
        return attributes_in(json_of(value), self.key_names)

    def rank(self, order: Order, item: Item) -> bytes:
        """Return bytes that sort like the item in the pages of this read."""
        table, index = self.table.schema, self.index and self.index.schema
        # The keys of the first and third part are in no defined order, and those of the others are.
        parts = [(index or table).hashes, (index or table).ranges, table.attributes * bool(index)]
        rank = b""
        for attributes, is_open in zip(parts, (True, False, True), strict=True):
            key = b"".join(
                escaped(key_bytes(name, item[name])) + ATTRIBUTE_END for name, _ in attributes
            )
            is_inverted = (is_open and order is Order.REVERSED) != self.reverse
            rank += key.translate(INVERTED) if is_inverted else key
        return rank


class PageOrder:
    """The order of one page, and the place at which the page starts in it."""

    def __init__(self, read: PageRead, order: Order, start: Item | None) -> None:
        self._read = read
        self.order = order
        self._start = b"" if start is None else read.rank(order, start)
        # The range that must be read, because stored items before the start may be sorted after it.
        low, high = read.bounds
        if isinstance(read.request, Scan):
            low = ring_segment_start(read.request.segment or 0, read.request.total_segments or 1)
        elif start is not None and read.reverse:
            high = high[:-DIGEST_BYTES] + b"\xff" * (DIGEST_BYTES + 1)
        elif start is not None:
            low = low[: -DIGEST_BYTES - 1]
        self.bounds = low, high

    def covers(self, item: Item, last_key: Item | None) -> bool:
        """Return whether an item belongs to the page that has ended with ``last_key``."""
        rank = partial(self._read.rank, self.order)
        return self._start < rank(item) and (last_key is None or rank(item) <= rank(last_key))

    def sorted(self, values: list[tuple[Item, bytes]]) -> list[bytes]:
        """Sort values, which are paired with their keys, and omit those of earlier pages."""
        ranked = sorted((self._read.rank(self.order, keys), value) for keys, value in values)
        return [value for rank, value in ranked if rank > self._start]


class ItemOrders:
    """Chooses the order of each page.

    All pages of one read must have the same order, or items would be lost or repeated. That must
    also hold if the table outgrows the limits, or if strict mode applies to only some of the pages.
    """

    def __init__(self, node: Node) -> None:
        self._node = node
        # By the id of the storage table and the rank of a LastEvaluatedKey. The oldest is first.
        self._continuations: dict[tuple[bytes, bytes], Order] = {}
        # Whether the latest first page of each storage table was sorted. This decides for a
        # starting key that the program has made itself.
        self._is_sorted: dict[bytes, bool] = {}

    def clear(self) -> None:
        self._continuations.clear()
        self._is_sorted.clear()

    def choose(self, read: PageRead, wanted: Order) -> PageOrder | None:
        """Return the order of a page, or None for the stored order."""
        start = read.request.exclusive_start_key
        if position_in(read.table, start) is not None:
            return None  # Only a page in the stored order ends with such a key.
        if start is None or read.storage not in self._is_sorted:
            items, size = self._node.records.table_stats.of(read.table.id)
            self._is_sorted[read.storage] = items <= SORTED_ITEMS_MAX and size <= SORTED_BYTES_MAX
        order = wanted if self._is_sorted[read.storage] else Order.STORED
        if start is not None:
            start = checked_item(start)
            order = self._continuations.get(_continuation(read, start), order)
        return None if order is Order.STORED else PageOrder(read, order, start)

    def on_page_end(self, read: PageRead, order: Order, last_key: Item) -> None:
        if position_in(read.table, last_key) is None:
            continuation = _continuation(read, last_key)
            self._continuations.pop(continuation, None)
            self._continuations[continuation] = order
            if len(self._continuations) > REMEMBERED_MAX:
                del self._continuations[next(iter(self._continuations))]


def _continuation(read: PageRead, key: Item) -> tuple[bytes, bytes]:
    return read.storage, read.rank(Order.BY_KEY, key)


class OrderedPage(PageView):
    """Sorts the items of a page, after the view ``inner`` has replaced some of them."""

    def __init__(
        self,
        orders: ItemOrders,
        read: PageRead,
        order: PageOrder | None,
        inner: PageView | None = None,
        on_open_order: Callable[[], None] | None = None,
    ) -> None:
        """``on_open_order`` is called once if the page has items whose order AWS leaves open."""
        self._orders = orders
        self._read = read
        self._order = order
        self._inner = inner
        self._on_open_order = on_open_order
        # The items that wait for others with which they must be sorted, each with its keys.
        self._held: list[tuple[Item, bytes]] = []
        self.items_max = inner.items_max if inner else None
        self.sorted_range = order.bounds if order else None

    @override
    def restart(self) -> None:
        self._held, self.held_count = [], 0
        if self._inner:
            self._inner.restart()

    @override
    def replace(self, values: list[bytes]) -> list[bytes]:
        return self._sort(self._inner.replace(values) if self._inner else values, is_last=False)

    @override
    def remaining(self) -> list[bytes]:
        return self._sort(self._inner.remaining() if self._inner else [], is_last=True)

    @override
    def on_end(self, last_key: Item | None, is_cut_short: bool) -> None:
        if last_key is not None:
            order = self._order.order if self._order else Order.STORED
            self._orders.on_page_end(self._read, order, last_key)
        if self._inner:
            self._inner.on_end(last_key, is_cut_short)

    def _sort(self, values: list[bytes], is_last: bool) -> list[bytes]:
        """Return the items whose places are certain, and hold back the others."""
        if self._order is None:
            return values
        held, index = self._held, self._read.index
        held += [(self._read.keys_in(value), value) for value in values]
        count = len(held) if is_last else 0
        if held and index is not None and not is_last and not self._read.is_scan:
            # A Query need not read on, except for the items that have the same index key.
            entries = [index_position(index.schema, keys, b"") for keys, _ in held]
            count = entries.index(entries[-1])
        ready, self._held = held[:count], held[count:]
        self.held_count = count + len(self._held)
        if self._on_open_order and self._has_open_order([keys for keys, _ in ready]):
            self._on_open_order()
            self._on_open_order = None
        return self._order.sorted(ready)

    def _has_open_order(self, items: list[Item]) -> bool:
        by_key, reverse = (
            sorted(items, key=partial(self._read.rank, order))
            for order in (Order.BY_KEY, Order.REVERSED)
        )
        return by_key != reverse
