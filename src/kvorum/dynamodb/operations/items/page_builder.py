"""Builds one page of a Query or Scan, and decodes only the attributes that the request needs."""

from collections.abc import Iterable, Iterator
from functools import partial
from typing import Any, Final

import msgspec

from kvorum.base.thresholds import ITEM_PAGE_BYTES, SKIPPED_MAX
from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.expressions.conditions import Condition
from kvorum.dynamodb.operations.expressions.document_paths import Projection
from kvorum.dynamodb.operations.hooks import PageView
from kvorum.dynamodb.operations.items.pagination import position_key
from kvorum.dynamodb.operations.leader_functions import decode_item, encode, json_of
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.schema.attribute_values import Item, size_of
from kvorum.dynamodb.operations.schema.item_json import attributes_in, estimated_size
from kvorum.dynamodb.operations.schema.request_types import Page
from kvorum.dynamodb.operations.store.catalog import DynamoTable, SecondaryIndex
from kvorum.dynamodb.operations.store.consumed_capacity import (
    READ_BYTES,
    consumed_capacity_of,
    read_units,
)

# Evaluating this many operators or functions takes about as long as decoding an item.
CALLS_AT_ONCE: Final = 2
# Items are decoded in groups of this size, which are usually too small to need a thread.
GROUP_BYTES: Final = 32 << 10


class PageBuilder:
    """Collects the items of one page."""

    def __init__(
        self,
        request: Page,
        table: DynamoTable,
        index: SecondaryIndex | None,
        condition: Condition | None,
        projection: Projection | None,
        view: PageView | None = None,
    ) -> None:
        self.table = table
        self.index = index
        self.limit = request.limit or 0  # The number of items to evaluate, or 0 for no limit.
        self.is_full = False
        self.skipped = 0  # Counts toward ``SKIPPED_MAX``.
        self._request = request
        self._filter = condition
        self._projection = projection
        self._view = view
        self._is_cut_short = False  # Whether the view has ended the page.
        # The attributes that the index includes, or None for all.
        self._projected = None if index is None else index.attributes
        used = {name for part in (condition, projection) if part for name in part.attributes}
        # Whether the request needs attributes that its local index does not include.
        self._fetches = (
            index is not None
            and index.attributes is not None
            and not index.is_global
            and (request.select == "ALL_ATTRIBUTES" or not used.issubset(index.attributes))
        )
        self._decoded = {*used, *(self._projected or ())}
        # Capacity units need exact sizes. The page's size limit can do with an estimate.
        self._is_exact = self._fetches or request.return_consumed_capacity not in (None, "NONE")
        self._clear()

    def _clear(self) -> None:
        self._items: list[msgspec.Raw] = []
        self._count = 0
        self._scanned_count = 0
        self._size = 0  # Of the evaluated items, with only the attributes that the index includes.
        # The size and the capacity units of the items that a local index fetches from its table.
        self._fetched_size = 0
        self._fetched_units = 0.0
        self._last = b""  # The JSON of the last evaluated item.
        self._last_key: Item | None = None
        if self._view is not None:
            self._view.restart()

    @property
    def attributes_used(self) -> dict[str, None] | None:
        """The only attributes of an item that affect the page, or None if all may do so."""
        return None if self._fetches else self._projected

    @property
    def has_view(self) -> bool:
        """Whether an emulator may hide or hold back the items that are added."""
        return self._view is not None

    def wanted(self, most: int) -> int:
        """Return how many records to read next. The number grows if many have been skipped."""
        if not self.limit:
            return most
        held = 0 if self._view is None else self._view.held_count
        return min(most, self.limit - self._scanned_count + self.skipped + held)

    def add(self, call: ApiCall, values: list[bytes]) -> Steps[None]:
        """Evaluate stored items until the page is full."""
        view = self._view
        if view is None:
            return self._add(call, values)
        return self._add_from_view(call, view, view.replace(values))

    def _add_from_view(self, call: ApiCall, view: PageView, values: list[bytes]) -> Steps[None]:
        while values and not self.is_full:
            room = len(values) if view.items_max is None else view.items_max - self._scanned_count
            if room:
                yield from self._add(call, values[:room])
                values = values[room:]
            else:
                self.is_full = self._is_cut_short = True

    def _add(self, call: ApiCall, values: list[bytes]) -> Steps[None]:
        if self._decoded or self._is_exact:
            times = 1 if self._filter is None else 1 + len(self._filter.calls) // CALLS_AT_ONCE
            for group in _in_groups(values):
                if not self.is_full:
                    yield from call.compute(b"".join(group), partial(self._evaluate, group), times)
        else:
            self._evaluate(values)

    def rebuild(self, call: ApiCall, values: list[bytes]) -> Steps[None]:
        """Start again with more items from the same range. The page may then end earlier."""
        was_full, last_key = self.is_full, self._last_key
        self.is_full = False
        self._clear()
        yield from self.add(call, values)
        self.is_full |= was_full
        if not self._last:
            self._last_key = last_key

    def _evaluate(self, values: list[bytes]) -> None:
        item: Item = {}
        for value in values:
            json = json_of(value)
            if self._is_exact:
                item = decode_item(json)
            elif self._decoded:
                item = attributes_in(json, self._decoded)
            self._last = json
            self._scanned_count += 1
            json = self._measure(json, item)
            if self._filter is None or self._filter.holds(item):
                self._count += 1
                if self._projection is not None:
                    json = encode(self._projection.of(item))
                if self._request.select != "COUNT":
                    self._items.append(msgspec.Raw(json))
            size = self._size + self._fetched_size
            if self._scanned_count == self.limit or ITEM_PAGE_BYTES.is_reached_by(size):
                self.is_full = True
                return

    def _measure(self, json: bytes, item: Item) -> bytes:
        """Count an item's size, and return the JSON of the attributes that Select asks for."""
        entry, entry_json = item, json
        if self._projected is not None:
            entry = {name: value for name, value in item.items() if name in self._projected}
            entry_json = encode(entry)
        self._size += size_of(entry) if self._is_exact else estimated_size(entry_json)
        if self._fetches:
            size = size_of(item)
            self._fetched_units += read_units(size, self._request.consistent_read)
            # DynamoDB rounds fetched items up to whole read units.
            self._fetched_size += -(-size // READ_BYTES) * READ_BYTES
        return json if self._request.select == "ALL_ATTRIBUTES" else entry_json

    def limit_work(self, call: ApiCall, position: bytes) -> None:
        """End the page if it has cost too much. ``position`` is where the read has arrived."""
        if self._view is not None and self._view.sorted_range is not None:
            return  # The next page would have to repeat this work.
        if self._last and call.is_in_debt:
            self.is_full = True
        if not SKIPPED_MAX.is_reached_by(self.skipped):
            return
        self.is_full = True
        if not self._last:
            self._last_key = position_key(position)

    def response(self, call: ApiCall) -> Steps[bytes]:
        """Return the response, with LastEvaluatedKey if more items may follow."""
        request, index, view = self._request, self.index, self._view
        if view is not None:
            yield from self._add_from_view(call, view, view.remaining())
        response: dict[str, Any] = {"Count": self._count, "ScannedCount": self._scanned_count}
        if request.select != "COUNT":
            response["Items"] = self._items
        if self.is_full and self._last_key is None:
            names = self.table.schema.names + (index.schema.names if index else [])
            key = yield from call.compute(self._last, partial(attributes_in, self._last, names))
            self._last_key = {name: key[name] for name in names}
        if view is not None:
            view.on_end(self._last_key, self._is_cut_short)
        if self._last_key is not None:
            response["LastEvaluatedKey"] = self._last_key
        units = read_units(self._size, request.consistent_read)
        mode = request.return_consumed_capacity
        if index is None:
            capacity = consumed_capacity_of(mode, request.table_name, units)
        else:
            by_index = {index.name: (index.is_global, units)}
            capacity = consumed_capacity_of(mode, request.table_name, self._fetched_units, by_index)
        if capacity is not None:
            response["ConsumedCapacity"] = capacity
        return encode(response)


def _in_groups(values: Iterable[bytes]) -> Iterator[list[bytes]]:
    """Split stored items into consecutive groups of about ``GROUP_BYTES``."""
    group: list[bytes] = []
    size = 0
    for value in values:
        group.append(value)
        size += len(value)
        if size >= GROUP_BYTES:
            yield group
            group, size = [], 0
    if group:
        yield group
