"""Holds the parts of the emulator, and passes each call through those that are in use."""

from collections.abc import Callable
from functools import partial
from typing import Final

from kvorum.dynamodb.api_call import ApiCall, Operation
from kvorum.dynamodb.runtime import Steps
from kvorum.emulator.backups import Backups
from kvorum.emulator.explanations import Explanations
from kvorum.emulator.faults import Faults
from kvorum.emulator.item_calls import STATEMENTS, WRITES
from kvorum.emulator.replica_settings import replica_operations
from kvorum.emulator.settings_store import SettingsStore
from kvorum.emulator.strict.mode import StrictMode
from kvorum.emulator.table_operations import TableOperations
from kvorum.emulator.table_settings import TableSettings
from kvorum.emulator.write_pause import WritePause
from kvorum.protocol.node import Node

WRITE_TRANSACTIONS: Final = ("TransactWriteItems", "ExecuteTransaction")


class Emulator:
    """The state of the emulator."""

    def __init__(self, node: Node, connections: Callable[[], int]) -> None:
        """``connections`` returns the number of open connections to the DynamoDB port."""
        self.explanations = Explanations(node.env)
        self.faults = Faults(self.explanations)
        self.strict = StrictMode(node, self.explanations, connections)
        self.settings = SettingsStore()
        self._pause = WritePause()
        table_settings = TableSettings(self.settings)
        # The operations that the emulator adds or replaces.
        self.operations = (
            table_settings.operations()
            | TableOperations(self.settings, table_settings).operations()
            | replica_operations(self.settings)
            | Backups(self._pause, self.settings).operations()
        )

    def wrap(self, name: str, operation: Operation) -> Operation:
        """Return what to run for a call. That is ``operation`` itself while no part is in use."""
        is_in_use = self.faults.rules or self.strict.behaviors or self._pause.is_wanted
        if is_in_use or name in WRITE_TRANSACTIONS:
            return partial(self._run, name, operation)
        return operation

    def _run(self, name: str, operation: Operation, call: ApiCall) -> Steps[bytes]:
        operation = partial(self.strict.run, name=name, operation=operation)
        if name in WRITES or name in STATEMENTS:
            operation = partial(self._pause.run_write, operation=operation)
        return self.faults.run(call, name, operation)
