"""Makes calls fail that overlap with a transaction on the same item, instead of letting them wait.

A transaction on this node is over before a second thread has sent its request. Each transaction
therefore holds its items for a moment first. So that correct programs stay fast, holds draw on a
budget of time, and end with the first conflict.
"""

from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from kvorum.dynamodb.emulator.behaviors import Behavior
from kvorum.dynamodb.emulator.explanations import Explainer
from kvorum.dynamodb.emulator.item_calls import SINGLE_WRITES, TRANSACTIONS, ItemCall
from kvorum.dynamodb.operations.api_call import ApiCall, Operation
from kvorum.dynamodb.operations.errors import CONFLICT, Failure
from kvorum.dynamodb.operations.items.transactions import cancelled
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.store.index_maintenance import StorageKey
from kvorum.model.token_bucket import TokenBucket

POLL_SECONDS: Final = 0.001
HOLD_US: Final = 25_000  # On a busy machine, threads miss each other if the hold is half as long.
BUDGET_US: Final = 2 * HOLD_US
BUDGET_US_PER_SECOND: Final = 50_000
ONGOING: Final = "Transaction is ongoing for the item"


@dataclass(slots=True)
class _Transaction:
    token: str | None
    has_conflicted: bool = False


class Conflicts:
    """The items of the running transactions."""

    def __init__(self, connections: Callable[[], int]) -> None:
        """``connections`` returns the number of open client connections."""
        self._connections = connections
        self._holders: dict[tuple[bytes, StorageKey], _Transaction] = {}
        self._budgets = defaultdict[bytes, TokenBucket](TokenBucket)  # By the id of the table.

    def clear(self) -> None:
        self._budgets.clear()

    def run(
        self, call: ApiCall, items: ItemCall, operation: Operation, explainer: Explainer
    ) -> Steps[bytes]:
        """Run an operation. Raises ``Failure`` if it conflicts with a running transaction."""
        overlaps = items.name in (*SINGLE_WRITES, *TRANSACTIONS) and self._check(items, explainer)
        if overlaps or items.name != "TransactWriteItems":
            return (yield from operation(call))
        transaction = _Transaction(items.request.client_request_token)
        keys = [(part.table.id, part.key) for part in items.parts]
        self._holders |= dict.fromkeys(keys, transaction)
        try:
            yield from self._hold(call, transaction, self._budgets[items.parts[0].table.id])
            return (yield from operation(call))
        finally:
            for key in keys:
                del self._holders[key]

    def _hold(self, call: ApiCall, transaction: _Transaction, budget: TokenBucket) -> Steps[None]:
        began = call.env.now
        available = budget.available(began, BUDGET_US_PER_SECOND, BUDGET_US)
        if available < HOLD_US:
            return
        call.api.call_limit.forget(call)  # The pause is no sign of overload.
        while call.env.now < began + HOLD_US and not transaction.has_conflicted:
            yield from call.pause(POLL_SECONDS)
            # With a single connection, a second one may be about to open. That is less likely than
            # a call on an open connection, so part of the budget is saved for later.
            if self._connections() == 1 and available < BUDGET_US:
                return
        budget.take(min(call.env.now - began, HOLD_US))

    def _check(self, items: ItemCall, explainer: Explainer) -> bool:
        """Raise ``Failure`` for a conflict, or return whether a trial has prevented one."""
        holders = [self._holders.get((part.table.id, part.key)) for part in items.parts]
        if not any(holders):
            return False
        token = getattr(items.request, "client_request_token", None)
        for holder in filter(None, holders):
            if token is not None and holder.token == token and explainer.allows(Behavior.CONFLICTS):
                text = "The transaction with the given request token is already in progress"
                raise Failure("TransactionInProgressException", text)
            holder.has_conflicted = True
        if not explainer.misbehave(
            Behavior.CONFLICTS,
            f"{items.subject} overlapped with a transaction on the same item",
            "SDKs do not retry a TransactionConflict, so retry the call yourself, with backoff",
        ):
            return True
        conflict = Failure(CONFLICT, ONGOING)
        if items.name in SINGLE_WRITES:
            raise conflict
        raise cancelled([conflict.summary() if one else {"Code": "None"} for one in holders])
