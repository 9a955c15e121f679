"""Connects the parts of the emulator to the hooks of one call."""

from functools import partial

from kvorum.base.overrides import override
from kvorum.dynamodb.emulator.item_order import ItemOrders, Order, OrderedPage, PageRead
from kvorum.dynamodb.emulator.strict.mode import StrictCall
from kvorum.dynamodb.emulator.undo_log import UndoLog
from kvorum.dynamodb.operations.api_call import ApiCall, Operation
from kvorum.dynamodb.operations.hooks import Hooks, PageView
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.schema.request_types import Page
from kvorum.dynamodb.operations.store.catalog import DynamoTable, SecondaryIndex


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
