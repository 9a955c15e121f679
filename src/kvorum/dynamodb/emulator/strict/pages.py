"""Ends the pages of a Query or Scan early, and shows them the old images of changed items.

For a stream, GetRecords returns an empty page before each run of pages with records.
"""

from collections.abc import Callable
from typing import Final

import msgspec

from kvorum.base.overrides import override
from kvorum.dynamodb.emulator.behaviors import Behavior
from kvorum.dynamodb.emulator.explanations import Explainer
from kvorum.dynamodb.emulator.item_order import PageOrder, PageRead
from kvorum.dynamodb.emulator.strict.late_expiry import explain_expired
from kvorum.dynamodb.emulator.strict.stale_reads import (
    OldImages,
    StaleReads,
    explain_stale,
    is_shown,
    stale_behavior,
)
from kvorum.dynamodb.operations.api_call import ApiCall, Operation
from kvorum.dynamodb.operations.hooks import PageView
from kvorum.dynamodb.operations.items.pagination import position_in
from kvorum.dynamodb.operations.leader_functions import encode
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.schema.attribute_values import Item
from kvorum.dynamodb.operations.schema.request_types import Query, Scan
from kvorum.dynamodb.operations.schema.request_validation import decode
from kvorum.dynamodb.operations.streams.consumer_calls import GetRecords
from kvorum.protocol.environment import Environment

# The number of items in a short page. AWS's page of 1 MB has room for two items of any size.
PAGE_ITEMS: Final = 2
FIX: Final = (
    "continue until a page has no LastEvaluatedKey (in PartiQL, no NextToken), even after an empty "
    "page"
)
# The middle field of a shard iterator, which the API ignores. The second form marks an iterator
# that has had its empty page.
PLAIN: Final = "|1|"
MARKED: Final = "|2|"


class Pages:
    """The state that all pages share."""

    def __init__(self, env: Environment, stale: StaleReads) -> None:
        self.env = env
        self.stale = stale
        # The tables and indexes of which a second page has been short. That catches programs that
        # continue only once, and is done only once, because it costs every program another request.
        self.cut_twice: set[bytes] = set()

    def clear(self) -> None:
        self.cut_twice.clear()


class StrictPage(PageView):
    """One page in strict mode. It receives and returns the items in their stored order."""

    def __init__(
        self,
        pages: Pages,
        behaviors: frozenset[Behavior],
        explainer: Explainer,
        read: PageRead,
        order: PageOrder | None,
    ) -> None:
        """``order`` is the one into which the items will be sorted afterwards, if any."""
        request, table, index, reverse = read.request, read.table, read.index, read.reverse
        low, high = read.bounds
        self._pages = pages
        self._explainer = explainer
        self._read = read
        self._order = order
        self._may_see_expired = Behavior.LATE_EXPIRY in behaviors and bool(table.record.expiry)
        self._is_first = request.exclusive_start_key is None
        may_be_short = self._is_first or read.storage not in pages.cut_twice
        if Behavior.SHORT_PAGES in behaviors and may_be_short:
            self.items_max = PAGE_ITEMS
        if Behavior.SHORT_PAGES in behaviors and not _needs_one_page(read):
            end = "1 MB" if request.limit is None else "its Limit, which applies before the filter"
            problem = f"{read.subject} returns only one page, which ends at {end}"
            explainer.add_possible(Behavior.SHORT_PAGES, problem, FIX)
        self._is_before: Callable[[bytes, bytes], bool] = bytes.__gt__ if reverse else bytes.__lt__
        may_be_stale = stale_behavior(index) in behaviors and not request.consistent_read
        self._all_images = pages.stale.images(table, index) if may_be_stale else {}
        if behaviors:
            explainer.on_follow_up((reverse, high if reverse else low))
        low, high = order.bounds if order else read.bounds
        # A copy, because other calls change the table's images while this page is being read.
        self._images: OldImages = {
            position: image
            for position, image in self._all_images.items()
            if low <= position < high
        }
        self._shown = {
            position: image.json
            for position, image in self._images.items()
            if is_shown(image, index, explainer)
        }
        self._current_keys: dict[bytes, Item] = {}  # Of the items at the positions of the images.
        self._unread: list[bytes] = []  # The positions of shown images. The next one is last.

    @override
    def restart(self) -> None:
        self._unread = sorted(self._shown, reverse=not self._read.reverse)

    @override
    def replace(self, values: list[bytes]) -> list[bytes]:
        read = self._read
        if self._may_see_expired:
            explain_expired(self._explainer, read.subject, read.table, values, self._pages.env.wall)
        if not self._images:
            return values
        shown: list[bytes | None] = []
        for value in values:
            keys = read.keys_in(value)
            position = self._position_of(keys)
            if position in self._images:
                self._current_keys[position] = keys
            while self._unread and not self._is_before(position, self._unread[-1]):
                shown.append(self._shown[self._unread.pop()])
            if position not in self._shown:
                shown.append(value)
        return list(filter(None, shown))

    @override
    def remaining(self) -> list[bytes]:
        return list(filter(None, [self._shown[position] for position in reversed(self._unread)]))

    @override
    def on_end(self, last_key: Item | None, is_cut_short: bool) -> None:
        read, end = self._read, b""
        if last_key is not None:
            end = position_in(read.table, last_key) or self._position_of(last_key)
            if is_cut_short:
                self._on_cut_short(end)
        covered = [position for position in self._images if self._covers(position, last_key, end)]
        for position in covered:
            if position in self._shown:
                self._all_images.pop(position, None)
        explain_stale(
            map(self._images.__getitem__, covered), read.index, self._explainer, read.subject
        )

    def _covers(self, position: bytes, last_key: Item | None, end: bytes) -> bool:
        """Return whether an image belongs to this page. ``end`` is the position of ``last_key``."""
        if self._order is None:
            return last_key is None or not self._is_before(end, position)
        json = self._images[position].json
        keys = self._read.keys_in(json) if json else self._current_keys.get(position)
        return keys is not None and self._order.covers(keys, last_key)

    def _on_cut_short(self, end: bytes) -> None:
        if not self._is_first:
            self._pages.cut_twice.add(self._read.storage)
        # The next page is recognized by where it starts, so a program may also continue with a key
        # condition instead of ExclusiveStartKey.
        next_page = self._read.reverse, end if self._read.reverse else end + b"\0"
        self._explainer.add(
            Behavior.SHORT_PAGES,
            f"{self._read.subject} returned only part of its result, as if the items were large",
            FIX,
            [next_page],
        )

    def _position_of(self, item: Item) -> bytes:
        return self._pages.stale.position(self._read.table, self._read.index, item)


def _needs_one_page(read: PageRead) -> bool:
    """Return whether a read names a whole primary key, or has a Limit on the items it returns."""
    request, (low, high) = read.request, read.bounds
    if isinstance(request, Query):
        if read.index is None and (not read.table.schema.ranges or high == low + b"\0"):
            return True
        legacy_filter = request.query_filter
    else:
        legacy_filter = request.scan_filter if isinstance(request, Scan) else None
    return request.limit is not None and not (request.filter_expression or legacy_filter)


class _Page(msgspec.Struct, rename="pascal"):
    records: list[msgspec.Raw]
    next_shard_iterator: str | msgspec.UnsetType = msgspec.UNSET


def get_records(call: ApiCall, operation: Operation, explainer: Explainer) -> Steps[bytes]:
    """Run GetRecords, and withhold its records unless the iterator is marked."""
    iterator = decode(GetRecords, call.body).shard_iterator
    response = yield from operation(call)
    explainer.on_follow_up(iterator)
    page = msgspec.json.decode(response, type=_Page)
    if not page.records:
        return response
    if PLAIN in iterator:
        page = _Page([], iterator)
        explainer.add(
            Behavior.EMPTY_STREAM_PAGES,
            f"GetRecords on {iterator.partition('/')[2].partition('/')[0]} returned an empty page "
            "before its records",
            "continue with NextShardIterator, because an empty page does not mean that the shard "
            "has no more records",
            [iterator.replace(PLAIN, MARKED)],
        )
    if page.next_shard_iterator is not msgspec.UNSET:
        page.next_shard_iterator = page.next_shard_iterator.replace(PLAIN, MARKED)
    return encode(page)
