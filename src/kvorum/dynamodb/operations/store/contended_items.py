"""Remembers the items of the transactions that recently had to give way on this node.

Further transactions on these items lock in key order from the start. Their parallel first attempts
would otherwise keep taking items from the transactions that are about to finish.
"""

from typing import Final, TypeAlias

ItemKey: TypeAlias = tuple[bytes, bytes, bytes]  # The table id, partition key and sort key.

REMEMBERED_US: Final = 10_000_000
ITEMS_MAX: Final = 1024


class ContendedItems:
    """A hint that affects only speed."""

    def __init__(self) -> None:
        self._until: dict[ItemKey, int] = {}  # Oldest first.

    def add(self, keys: list[ItemKey], now: int) -> None:
        for key in keys:
            self._until.pop(key, 0)
            self._until[key] = now + REMEMBERED_US
        while len(self._until) > ITEMS_MAX:
            del self._until[next(iter(self._until))]

    def may_deadlock(self, keys: list[ItemKey], now: int) -> bool:
        """Return whether several of the keys are contended. A single one causes no deadlock."""
        return sum(self._until.get(key, now) > now for key in keys) > 1
