"""Leaves items of batches unprocessed, and changes the order of the items that a batch reads."""

from kvorum.dynamodb.emulator import unprocessed
from kvorum.dynamodb.emulator.behaviors import Behavior
from kvorum.dynamodb.emulator.explanations import Explainer
from kvorum.dynamodb.emulator.item_calls import BATCHES, Document, ItemCall, Part
from kvorum.dynamodb.operations.schema.request_validation import table_named


class Batches:
    """Leaves one item of every batch unprocessed, unless it is the only one.

    The first larger batch of a table loses two items, and so needs two retries. That catches
    programs that retry only once, and is within the default limit of PynamoDB.
    """

    def __init__(self) -> None:
        self._retried_twice: set[tuple[bytes, str]] = set()  # Table ids and operations.

    def clear(self) -> None:
        self._retried_twice.clear()

    def withhold(
        self, items: ItemCall, behaviors: frozenset[Behavior], explainer: Explainer
    ) -> list[Part]:
        """Remove the parts that are to stay unprocessed from a call, and return them."""
        parts = items.parts
        if items.name not in BATCHES or Behavior.UNPROCESSED_ITEMS not in behaviors or not parts:
            return []
        member = "UnprocessedItems" if items.is_write else "UnprocessedKeys"
        fix = f"send {member} again until it is empty"
        if len(parts) == 1:
            problem = f"{items.subject} may leave items unprocessed if it has more than one"
            explainer.add_possible(Behavior.UNPROCESSED_ITEMS, problem, fix)
            return []
        count, kind = 1, (parts[0].table.id, items.name)
        if len(parts) > 2 and kind not in self._retried_twice:
            self._retried_twice.add(kind)
            count = 2
        # A read loses its first keys, so that the items of all retries together are out of order.
        # A write loses its last items. boto3's batch writer sends unprocessed items first in its
        # next request, so the first ones would be left out again and again.
        is_reordered = Behavior.BATCH_ORDER in behaviors and explainer.allows(Behavior.BATCH_ORDER)
        withheld = parts[:count] if is_reordered and not items.is_write else parts[-count:]
        explainer.add(
            Behavior.UNPROCESSED_ITEMS,
            f"{items.subject} left some items unprocessed",
            fix,
            [unprocessed.follow_up(items, part) for part in withheld],
        )
        return unprocessed.remove(items, withheld)


def reverse_batch(response: Document, is_partial: bool, explainer: Explainer) -> None:
    """Reverse the items in the response to a BatchGetItem."""
    for name, found in response["Responses"].items():
        has_order = len(found) > 1 or (found and is_partial)
        if has_order and explainer.misbehave(
            Behavior.BATCH_ORDER,
            f"BatchGetItem on {table_named(name)} did not return the items in the order of the "
            "request",
            "match them by their keys",
        ):
            found.reverse()
