"""Holds the parts of the emulator, and passes each call through those that are in use."""

from collections.abc import Callable
from functools import partial
from typing import Final
from urllib.parse import unquote

from kvorum.base.overrides import override
from kvorum.dynamodb.emulator import request_headers
from kvorum.dynamodb.emulator.backups import Backups, WritePause
from kvorum.dynamodb.emulator.behaviors import Behavior, behaviors_without
from kvorum.dynamodb.emulator.explanations import Explainer, Explanations
from kvorum.dynamodb.emulator.faults import Faults
from kvorum.dynamodb.emulator.item_calls import PAGES, STATEMENTS, WRITES
from kvorum.dynamodb.emulator.item_order import ItemOrders, Order, OrderedPage, PageRead
from kvorum.dynamodb.emulator.replica_settings import replica_operations
from kvorum.dynamodb.emulator.settings_store import SettingsStore
from kvorum.dynamodb.emulator.strict.mode import StrictCall, StrictMode
from kvorum.dynamodb.emulator.table_operations import TableOperations
from kvorum.dynamodb.emulator.table_settings import TableSettings
from kvorum.dynamodb.emulator.undo_log import UndoLog
from kvorum.dynamodb.operations.api_call import ApiCall, Operation
from kvorum.dynamodb.operations.errors import invalid
from kvorum.dynamodb.operations.hooks import Hooks, PageView
from kvorum.dynamodb.operations.runtime import ApiRuntime, Steps
from kvorum.dynamodb.operations.schema.request_types import Page
from kvorum.dynamodb.operations.store.catalog import DynamoTable, SecondaryIndex

WRITE_TRANSACTIONS: Final = ("TransactWriteItems", "ExecuteTransaction")
PAGED_READS: Final = (*PAGES, "ExecuteStatement")
CALLER_BYTES_MAX: Final = 1000


class CallHooks(Hooks):
    """The hooks of one call. ``strict`` is None unless strict mode is on."""

    def __init__(self, orders: ItemOrders, undo_log: UndoLog, strict: StrictCall | None) -> None:
        self._orders = orders
        self._undo_log = undo_log
        self._strict = strict

    def run(self, call: ApiCall, name: str, operation: Operation) -> Steps[bytes]:
        """Run the operation ``name``."""
        if self._undo_log.is_recording:
            operation = partial(self._undo_log.run, name=name, operation=operation)
        return self._strict.run(call, name, operation) if self._strict else operation(call)

    @override
    def run_statement(self, call: ApiCall, name: str, operation: Operation) -> Steps[bytes]:
        return self.run(call, name, operation)

    @override
    def page_view(
        self,
        request: Page,
        table: DynamoTable,
        index: SecondaryIndex | None,
        bounds: tuple[bytes, bytes],
        reverse: bool,
    ) -> PageView | None:
        read, strict = PageRead(request, table, index, bounds, reverse), self._strict
        if index is None and not read.is_scan:  # The sort key defines the whole order.
            return strict.page_view(read, None) if strict else None
        if strict is None:
            return OrderedPage(self._orders, read, self._orders.choose(read, Order.BY_KEY))
        order = self._orders.choose(read, strict.item_order)
        view = strict.page_view(read, order)
        return OrderedPage(self._orders, read, order, view, strict.order_observer(read))


class Emulator:
    """The state of the emulator."""

    def __init__(self, runtime: ApiRuntime, connections: Callable[[], int]) -> None:
        """``connections`` returns the number of open connections to the DynamoDB port."""
        self.explanations = Explanations(runtime)
        self.faults = Faults()
        self.strict = StrictMode(runtime.node, connections)
        self.settings = SettingsStore()
        self.orders = ItemOrders(runtime.node)
        self.undo_log = UndoLog()
        self._plain_hooks = CallHooks(self.orders, self.undo_log, None)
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
        if is_in_use or self.undo_log.is_recording or name in WRITE_TRANSACTIONS:
            return partial(self._run, name, operation)
        return partial(self._run_in_order, operation) if name in PAGED_READS else operation

    def _run_in_order(self, operation: Operation, call: ApiCall) -> Steps[bytes]:
        call.hooks = self._plain_hooks
        return operation(call)

    def _run(self, name: str, operation: Operation, call: ApiCall) -> Steps[bytes]:
        caller = unquote(_header(call, request_headers.CALLER)[:CALLER_BYTES_MAX])
        program_call = _header(call, request_headers.PROGRAM_CALL)
        explainer = Explainer(self.explanations, caller, program_call, self.strict.trial)
        hooks = self._plain_hooks
        if self.strict.behaviors:
            behaviors = self.strict.behaviors & _allowed_behaviors(call)
            strict = StrictCall(self.strict, behaviors, explainer)
            hooks = CallHooks(self.orders, self.undo_log, strict)
        call.hooks = hooks
        operation = partial(hooks.run, name=name, operation=operation)
        if name in WRITES or name in STATEMENTS:
            operation = partial(self._pause.run_write, operation=operation)
        return (yield from self.faults.run(call, name, operation, explainer))


def _header(call: ApiCall, name: str) -> str:
    return call.client.header(name.lower().encode()).decode(errors="replace").strip()


def _allowed_behaviors(call: ApiCall) -> frozenset[Behavior]:
    """Return the behaviors that a request has not switched off. Raises ``Failure``."""
    without = _header(call, request_headers.WITHOUT)
    if without.lower() == request_headers.ALL:
        return frozenset()
    try:
        return behaviors_without([without])
    except ValueError as error:
        raise invalid(f"The header {request_headers.WITHOUT} is invalid: {error}") from None
