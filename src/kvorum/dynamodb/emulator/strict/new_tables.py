"""Keeps new tables and indexes in the state CREATING until they are described, or for a second.

A description never reports that state, because boto3's waiter would then sleep for 20 seconds.
"""

from typing import Final, NamedTuple

from kvorum.dynamodb.emulator.behaviors import Behavior
from kvorum.dynamodb.emulator.explanations import Explainer
from kvorum.dynamodb.emulator.item_calls import ItemCall
from kvorum.dynamodb.emulator.trial import Clock
from kvorum.dynamodb.operations.errors import RESOURCE_NOT_FOUND, Failure
from kvorum.dynamodb.operations.store.catalog import backfilling, not_found

CREATING_US: Final = 1_000_000
# The errors of the operations on tables that need an active table.
ERRORS: Final = {
    "CreateBackup": "TableInUseException",
    "DeleteTable": "ResourceInUseException",
    "UpdateTable": "ResourceInUseException",
    "UpdateTimeToLive": RESOURCE_NOT_FOUND,
}
ADVICE: Final = "wait until DescribeTable reports it as ACTIVE"


class _Creation(NamedTuple):
    active_at: int
    explainer: Explainer  # Of the call that has created the table or index.


class NewTables:
    """The tables, global indexes and vector indexes that are not active yet."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        # By table name and index name. A table has no index name.
        self._creations: dict[tuple[str, str], _Creation] = {}

    def add(self, explainer: Explainer, table: str, index: str = "") -> None:
        now = self._clock.now
        self._creations = {key: one for key, one in self._creations.items() if one.active_at > now}
        self._creations[table, index] = _Creation(now + CREATING_US, explainer)

    def activate(self, table: str) -> None:
        """Make a table and its indexes active."""
        self._creations = {key: one for key, one in self._creations.items() if key[0] != table}

    def clear(self) -> None:
        self._creations.clear()

    def check_table_call(self, operation: str, table: str, user: Explainer) -> None:
        """Raise ``Failure`` if an operation on a table has to wait until the table is active."""
        if operation in ERRORS and self._refuses(user, f"{operation} on {table}", table):
            if ERRORS[operation] == RESOURCE_NOT_FOUND:
                raise not_found(table)
            text = "Attempt to change a resource which is still in use: Table is being created"
            raise Failure(ERRORS[operation], f"{text}: {table}")

    def check_item_call(self, items: ItemCall, user: Explainer) -> None:
        """Raise ``Failure`` if a call uses a table or index that is not active."""
        for part in items.parts:
            table, index = part.table.name, items.index_name
            if self._refuses(user, f"{items.name} on {table}", table):
                raise not_found()
            if index and self._refuses(user, items.subject, table, index):
                raise backfilling(index, is_vector=False)

    def check_search(self, table: str, index: str, user: Explainer) -> None:
        """Raise ``Failure`` if a SearchVectors uses a table or index that is not active."""
        if self._refuses(user, f"SearchVectors on {table}", table):
            raise not_found()
        if self._refuses(user, f"SearchVectors on {table}", table, index):
            raise backfilling(index, is_vector=True)

    def _refuses(self, user: Explainer, subject: str, table: str, index: str = "") -> bool:
        """Return whether a call must fail, and blame the line that should have waited."""
        creation = self._creations.get((table, index))
        if creation is None or self._clock.now >= creation.active_at:
            return False
        what = f"index {index}" if index else "table"
        problem = f"{subject} failed, because the {what} was still being created"
        creator = creation.explainer
        is_between_calls = user.is_other_call(creator.program_call)
        is_refused = creator.misbehave(Behavior.NEW_TABLES, problem, ADVICE, (), is_between_calls)
        if is_refused and self._clock.is_stopped:
            del self._creations[table, index]  # A program that retries would otherwise never end.
        return is_refused
