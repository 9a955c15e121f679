"""Ends the pages of a Query or Scan early, and shows them the old images of changed items."""

from collections.abc import Callable
from typing import Final

from kvorum.dynamodb.hooks import PageView
from kvorum.dynamodb.items.pagination import position_in
from kvorum.dynamodb.leader_functions import json_of
from kvorum.dynamodb.schema.attribute_values import Item
from kvorum.dynamodb.schema.item_json import attributes_in
from kvorum.dynamodb.schema.request_types import Page
from kvorum.dynamodb.store.catalog import DynamoTable, SecondaryIndex
from kvorum.emulator.behaviors import Behavior
from kvorum.emulator.explanations import Explainer
from kvorum.emulator.strict.late_expiry import explain_expired
from kvorum.emulator.strict.stale_reads import OldImages, StaleReads, stale_behavior
from kvorum.overrides import override
from kvorum.protocol.environment import Environment

# The number of items in a short page. AWS's page of 1 MB has room for two items of any size.
PAGE_ITEMS: Final = 2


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
    """One page in strict mode."""

    def __init__(
        self,
        pages: Pages,
        behaviors: frozenset[Behavior],
        explainer: Explainer,
        request: Page,
        source: tuple[DynamoTable, SecondaryIndex | None],
        bounds: tuple[bytes, bytes],
        reverse: bool,
    ) -> None:
        table, index = source
        self._pages = pages
        self._explainer = explainer
        self._reverse = reverse
        self._table, self._index = source
        self._storage = (index or table).id
        self._name = table.name if index is None else f"the index {index.name} of {table.name}"
        self._subject = f"{type(request).__name__} on {self._name}"
        self._may_see_expired = Behavior.LATE_EXPIRY in behaviors and bool(table.record.expiry)
        self._is_first = request.exclusive_start_key is None
        may_be_short = self._is_first or self._storage not in pages.cut_twice
        if Behavior.SHORT_PAGES in behaviors and may_be_short:
            self.items_max = PAGE_ITEMS
        self._is_before: Callable[[bytes, bytes], bool] = bytes.__gt__ if reverse else bytes.__lt__
        may_be_stale = stale_behavior(index) in behaviors and not request.consistent_read
        self._all_images = pages.stale.images(table, index) if may_be_stale else {}
        low, high = bounds
        if behaviors:
            explainer.on_follow_up((reverse, high if reverse else low))
        # A copy, because other calls change the table's images while this page is being read.
        self._images: OldImages = {
            position: image
            for position, image in self._all_images.items()
            if low <= position < high
        }
        # The positions of the images, from the last to be read to the first.
        self._positions = sorted(self._images, reverse=not reverse)
        self._unread: list[bytes] = []

    @override
    def restart(self) -> None:
        self._unread = self._positions.copy()

    @override
    def replace(self, values: list[bytes]) -> list[bytes]:
        if self._may_see_expired:
            explain_expired(self._explainer, self._subject, self._table, values, self._wall)
        if not self._images:
            return values
        names = self._table.schema.names + (self._index.schema.names if self._index else [])
        shown: list[bytes | None] = []
        for value in values:
            position = self._position_of(attributes_in(json_of(value), names))
            while self._unread and not self._is_before(position, self._unread[-1]):
                shown.append(self._images[self._unread.pop()])
            if position not in self._images:
                shown.append(value)
        return list(filter(None, shown))

    @override
    def remaining(self) -> list[bytes]:
        return list(filter(None, [self._images[position] for position in reversed(self._unread)]))

    @override
    def on_end(self, last_key: Item | None, is_cut_short: bool) -> None:
        covered = self._positions
        if last_key is not None:
            end = position_in(self._table, last_key) or self._position_of(last_key)
            covered = [position for position in covered if not self._is_before(end, position)]
            if is_cut_short:
                self._on_cut_short(end)
        for position in covered:
            self._all_images.pop(position, None)
        if covered:
            explain_stale(self._explainer, self._subject, self._index)

    def _on_cut_short(self, end: bytes) -> None:
        if not self._is_first:
            self._pages.cut_twice.add(self._storage)
        # The next page is recognized by where it starts, so a program may also continue with a key
        # condition instead of ExclusiveStartKey.
        next_page = self._reverse, end if self._reverse else end + b"\0"
        self._explainer.add(
            Behavior.SHORT_PAGES,
            f"{self._subject} returned only part of its result, as if the items were large",
            "continue until a page has no LastEvaluatedKey (in PartiQL, no NextToken), even after "
            "an empty page",
            [next_page],
        )

    @property
    def _wall(self) -> int:
        return self._pages.env.wall

    def _position_of(self, item: Item) -> bytes:
        return self._pages.stale.position(self._table, self._index, item)


def explain_stale(explainer: Explainer, subject: str, index: SecondaryIndex | None) -> None:
    """Explain that a read has returned an old image."""
    behavior = stale_behavior(index)
    advice = "pass ConsistentRead=True"
    if behavior is Behavior.STALE_INDEXES:
        advice = "global indexes are eventually consistent, so repeat the read, or read the table"
    explainer.add(behavior, f"{subject} returned the state before the last write", advice)
