"""Queues one node's updates of a contended item, and lets them share their round trips.

If an index key is computed from the item, each update needs an entry that depends on the update
before it. Only the first update of a queue asks the leader for its turn
(``features/atomic/key_turns.py``), and receives the current item with it. The node then predicts
the results of the waiting updates, claims all of their entries at once, and sends the updates
together. The leader still evaluates each update, so a wrong prediction only wastes a claim.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Final

from kvorum.dynamodb.operations.errors import Failure
from kvorum.dynamodb.operations.leader_functions import (
    PREDICTED_BYTES_MAX,
    decode_item,
    update_item,
)
from kvorum.dynamodb.operations.node_call import NodeRequest
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.schema.attribute_values import Item
from kvorum.dynamodb.operations.store.pending_write import PendingWrite
from kvorum.dynamodb.operations.store.work_estimate import is_long_work

GROUP_SIZE_MAX: Final = 32


class ItemQueue:
    """The updates that wait behind the one that is running, oldest first."""

    def __init__(self) -> None:
        self._waiting: dict[PendingWrite, Callable[[bool], None]] = {}

    def wait(self, pending: PendingWrite) -> Steps[bool]:
        """Return True when the update is the first in the queue, or False if it has left it."""
        is_first: bool = yield from pending.call.wait_for(
            partial(self._waiting.__setitem__, pending)
        )
        return is_first

    def remove(self, pending: PendingWrite) -> None:
        self._waiting.pop(pending)(False)

    def remove_all(self) -> None:
        for pending in list(self._waiting):
            self.remove(pending)

    def advance(self) -> bool:
        """Let the next update run. Return False if there is none."""
        if not self._waiting:
            return False
        self._waiting.pop(next(iter(self._waiting)))(True)
        return True

    def claims_after(
        self, first: PendingWrite, item: bytes
    ) -> Steps[dict[PendingWrite, list[NodeRequest]]]:
        """Return the updates that can follow ``first`` on an item, each with its claims."""
        followers = list(islice(self._waiting, GROUP_SIZE_MAX - 1))
        if not followers:
            return {}
        updates = [pending.write.argument for pending in (first, *followers)]
        items = yield from first.call.compute(
            item + max(updates, key=len), partial(_predict, item, updates), len(updates)
        )
        return {
            pending: pending.claim_expected(tuple(pending.write.table.indexes), old, new)
            for pending, old, new in zip(followers, items, items[1:], strict=False)
        }


def _predict(item: bytes, updates: list[bytes]) -> list[Item | None]:
    """Return the item after each update, as far as that is cheap to compute."""
    items: list[Item | None] = []
    for update in updates:
        if len(item) > PREDICTED_BYTES_MAX or is_long_work(item, update):
            break
        with suppress(Failure):  # The leader will refuse the update, which changes nothing.
            item = update_item(item or None, update).value or b""
        items.append(decode_item(item) if item else None)
    return items
