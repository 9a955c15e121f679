"""Lets only one process at a time write a table's copy, and saves that process's progress.

A new process always takes over, by naming itself as the owner in the progress item. The previous
owner notices that at its next save, finishes its writes, and confirms that it has stopped. Without
a confirmation, as after ``kill -9``, the new owner waits until the previous lease has run out and
the last writes can no longer be applied. Only durations are compared, so clocks may differ.
"""

import time
from typing import TYPE_CHECKING, Any, Final
from uuid import uuid4

from kvorum.dynamodb.move.progress import Progress, progress_key
from kvorum.dynamodb.move.remote.errors import IN_DOUBT_SECONDS, RequestFailed
from kvorum.errors import InUse

if TYPE_CHECKING:
    from kvorum.dynamodb.move.remote.endpoint import Endpoint

SAVE_SECONDS: Final = 1.0
LEASE_SECONDS: Final = 10.0  # Writes may begin for this long after the start of a successful save.
POLL_SECONDS: Final = 0.1


class Lease:
    """The right of this process to write one table of the target."""

    def __init__(self, target: "Endpoint", table: str) -> None:
        self._target = target
        self._table = table
        self._owner = {"S": uuid4().hex}
        self._valid_until = 0.0
        self._is_held = False

    def acquire(self) -> Progress | None:
        """Take over from any other process, and return the progress that it has saved."""
        old = self._update("SET #owner = :me", {}, ReturnValues="ALL_OLD").get("Attributes", {})
        previous = old.get("owner")
        if previous not in (None, old.get("stopped")):
            seconds = LEASE_SECONDS + IN_DOUBT_SECONDS
            self._target.out.note(
                f"{self._table}: waiting up to {seconds:g} s for the previous process to stop"
            )
            deadline = time.monotonic() + seconds
            while time.monotonic() < deadline and self._stopped_owner() != previous:
                self._target.pause(POLL_SECONDS)
        self._is_held = True
        return Progress.in_item(old)

    def _stopped_owner(self) -> object:
        request = progress_key(self._table) | {"ConsistentRead": True}
        return self._target.call("GetItem", request).get("Item", {}).get("stopped")

    def save(self, progress: Progress | None) -> None:
        """Save or delete the progress, and renew the lease. Raises ``InUse`` if it is lost."""
        began = time.monotonic()
        # The time keeps a delayed request from replacing the progress that a later one has saved.
        values = {":at": {"N": str(time.monotonic_ns())}}
        expression = "SET savedBy = :me, savedAt = :at"
        if progress is None:
            expression += " REMOVE progress"
        else:
            expression += ", progress = :progress"
            values[":progress"] = progress.encoded()
        condition = "#owner = :me AND NOT (savedBy = :me AND savedAt > :at)"
        try:
            self._update(expression, values, ConditionExpression=condition)
        except RequestFailed as error:
            if error.name != "ConditionalCheckFailedException":
                raise
            self._valid_until = 0.0
            raise InUse(f"another process has taken over the move of {self._table}") from None
        self._valid_until = began + LEASE_SECONDS

    def wait_until_valid(self) -> None:
        """Return when a write may begin. Raises ``Stopped`` if the command is stopping."""
        self._target.pause(0)
        while time.monotonic() >= self._valid_until:
            self._target.pause(POLL_SECONDS)

    def release(self) -> None:
        """Tell the next process that it need not wait. All writes must have ended."""
        if self._is_held:
            self._is_held = False
            self._update("SET stopped = :me", {})

    def _update(self, expression: str, values: dict[str, Any], **options: str) -> Any:
        request = progress_key(self._table) | options
        request["UpdateExpression"] = expression
        request["ExpressionAttributeValues"] = values | {":me": self._owner}
        if "#owner" in expression + options.get("ConditionExpression", ""):
            request["ExpressionAttributeNames"] = {"#owner": "owner"}
        return self._target.call("UpdateItem", request)
