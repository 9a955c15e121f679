"""The points at which ``emulator/`` changes what operations do. Clusters have no hooks."""

from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Any

from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.schema.attribute_values import Item
from kvorum.dynamodb.operations.schema.request_types import Page
from kvorum.dynamodb.operations.store.catalog import DynamoTable, SecondaryIndex


class PageView(ABC):
    """Decides which items one page of a Query or Scan sees, and how many it may evaluate."""

    # The page ends before it evaluates more items than this. None stands for the usual limits.
    items_max: int | None = None
    # If the view sorts the items: the engine keys between which it needs them all. They replace the
    # page's own bounds, and the view omits the items before ExclusiveStartKey.
    sorted_range: tuple[bytes, bytes] | None = None
    # The number of items that the view has held back, which the page should read in addition.
    held_count = 0

    @abstractmethod
    def restart(self) -> None:
        """Prepare to receive the page's items from the beginning."""

    @abstractmethod
    def replace(self, values: list[bytes]) -> list[bytes]:
        """Return the items to evaluate in place of the next stored ones, in reading order."""

    @abstractmethod
    def remaining(self) -> list[bytes]:
        """Return the items that follow the last stored item of the range."""

    @abstractmethod
    def on_end(self, last_key: Item | None, is_cut_short: bool) -> None:
        """Receive the page's LastEvaluatedKey, and whether ``items_max`` has ended the page."""


class Hooks(ABC):
    """What an emulator adds to one call."""

    @abstractmethod
    def run_statement(
        self, call: Any, name: str, operation: Callable[[Any], Steps[bytes]]
    ) -> Steps[bytes]:
        """Run the operation ``name``, to which a PartiQL statement has been translated.

        ``call`` is an ``ApiCall``. That class depends on this module, and cannot be imported here.
        """

    @abstractmethod
    def page_view(
        self,
        request: Page,
        table: DynamoTable,
        index: SecondaryIndex | None,
        bounds: tuple[bytes, bytes],
        reverse: bool,
    ) -> PageView | None:
        """Return the view, if any, for a page that reads between two engine keys."""
