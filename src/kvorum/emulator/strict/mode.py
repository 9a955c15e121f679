"""Passes calls through the behaviors of strict mode that are switched on."""

from collections.abc import Callable
from typing import Final

import msgspec

from kvorum.dynamodb.api_call import ApiCall, Operation
from kvorum.dynamodb.errors import Failure
from kvorum.dynamodb.hooks import Hooks, PageView
from kvorum.dynamodb.leader_functions import encode
from kvorum.dynamodb.runtime import Steps
from kvorum.dynamodb.schema.request_types import Page, UpdateTable
from kvorum.dynamodb.schema.request_validation import decode
from kvorum.dynamodb.store.catalog import DynamoTable, SecondaryIndex
from kvorum.emulator import unprocessed
from kvorum.emulator.behaviors import Behavior
from kvorum.emulator.explanations import Explanations
from kvorum.emulator.item_calls import (
    BATCHES,
    ITEM_OPERATIONS,
    PAGES,
    STATEMENTS,
    Document,
    ItemCall,
    current_items,
    read_call,
)
from kvorum.emulator.records import without_client
from kvorum.emulator.selection import tables_in
from kvorum.emulator.strict import stream_pages
from kvorum.emulator.strict.batches import Batches
from kvorum.emulator.strict.capacity import Capacity, is_provisioned
from kvorum.emulator.strict.conflicts import Conflicts
from kvorum.emulator.strict.late_expiry import explain_expired, set_late_expiry
from kvorum.emulator.strict.new_tables import NewTables
from kvorum.emulator.strict.pages import Pages, StrictPage
from kvorum.emulator.strict.stale_gets import show_old_images
from kvorum.emulator.strict.stale_reads import StaleReads
from kvorum.overrides import override
from kvorum.protocol.node import Node

STALE: Final = frozenset((Behavior.STALE_READS, Behavior.STALE_INDEXES))
FAILED_CONDITION: Final = "ConditionalCheckFailedException"


class StrictMode(Hooks):
    """The behaviors that are switched on, and their state."""

    def __init__(
        self, node: Node, explanations: Explanations, connections: Callable[[], int]
    ) -> None:
        self.behaviors = frozenset[Behavior]()
        self._explanations = explanations
        self._new_tables = NewTables(node.env, explanations)
        self._stale = StaleReads(node)
        self._pages = Pages(node.env, self._stale, explanations)
        self._batches = Batches(explanations)
        self._conflicts = Conflicts(explanations, connections)
        self._capacity = Capacity(node.env, explanations)

    def configure(self, call: ApiCall, behaviors: frozenset[Behavior]) -> Steps[None]:
        """Switch these behaviors on, and all others off."""
        self.behaviors = behaviors
        call.api.hooks = self if behaviors else None
        self.settle()
        yield from set_late_expiry(call, Behavior.LATE_EXPIRY in behaviors)

    def settle(self) -> None:
        """Behave as if all earlier calls had been made long ago."""
        self._new_tables.clear()
        self._stale.clear()
        self._pages.clear()
        self._batches.clear()
        self._conflicts.clear()
        self._capacity.clear()

    def run(self, call: ApiCall, name: str, operation: Operation) -> Steps[bytes]:
        """Run the operation ``name``."""
        if self.behaviors and name in ITEM_OPERATIONS:
            items = yield from read_call(call, name)
            if items is not None:
                return (yield from self._run_on_items(call, items, operation))
        elif name == "GetRecords":
            if Behavior.EMPTY_STREAM_PAGES in self.behaviors:
                return (yield from stream_pages.get_records(call, operation, self._explanations))
        elif Behavior.NEW_TABLES in self.behaviors and name not in STATEMENTS:
            return (yield from self._run_on_table(call, name, operation))
        return (yield from operation(call))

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
    ) -> PageView:
        return StrictPage(self._pages, self.behaviors, request, (table, index), bounds, reverse)

    def _run_on_table(self, call: ApiCall, name: str, operation: Operation) -> Steps[bytes]:
        body = call.body
        table = next(iter(tables_in(body)), "")
        self._new_tables.check_table_call(name, table)
        response = yield from operation(call)
        if name in ("CreateTable", "RestoreTableFromBackup"):
            self._new_tables.add(table)
        elif name == "DescribeTable":
            self._new_tables.activate(table)
        elif name == "UpdateTable":
            for update in decode(UpdateTable, body).global_secondary_index_updates or ():
                if update.create is not None:
                    self._new_tables.add(table, update.create.index_name)
        return response

    def _run_on_items(self, call: ApiCall, items: ItemCall, operation: Operation) -> Steps[bytes]:
        self._new_tables.check_item_call(items)
        is_metered = Behavior.CAPACITY in self.behaviors and is_provisioned(items)
        wanted_capacity = items.request.return_consumed_capacity
        withheld = self._batches.withhold(items, self.behaviors)
        if is_metered:
            if throttled := self._capacity.admit(items, call.client.region()):
                withheld += unprocessed.remove(items, throttled)
            items.request.return_consumed_capacity = "INDEXES"
        if withheld or is_metered:
            call.body = encode(items.request)
        try:
            body = yield from self._run_observed(call, items, operation)
        except Failure as failure:
            if is_metered and failure.name == FAILED_CONDITION:
                self._capacity.charge_failed_condition(items)
            raise
        if not is_metered and items.name not in ("GetItem", *BATCHES):
            return body
        response: Document = msgspec.json.decode(body)
        if is_metered:
            self._capacity.charge(items, response, wanted_capacity)
        if items.name in ("GetItem", "BatchGetItem"):
            yield from show_old_images(call, items, response, self._stale, self._explanations)
        if items.name == "BatchGetItem" and Behavior.BATCH_ORDER in self.behaviors:
            self._batches.reverse(response, bool(withheld))
        unprocessed.report(items, withheld, response)
        return encode(response)

    def _run_observed(self, call: ApiCall, items: ItemCall, operation: Operation) -> Steps[bytes]:
        """Run an operation, and look at its items before and after it where a behavior needs to."""
        leaves_images = items.is_write and not STALE.isdisjoint(self.behaviors)
        may_see_expired = Behavior.LATE_EXPIRY in self.behaviors and any(
            part.table.record.expiry for part in items.parts
        )
        before: list[bytes | None] = []
        if leaves_images or (may_see_expired and items.name not in PAGES):
            before = yield from current_items(call, items.parts)
        if may_see_expired and items.depends_on_items:
            for part, value in zip(items.parts, before, strict=False):
                subject = f"{items.name} on {part.table.name}"
                explain_expired(self._explanations, subject, part.table, [value], call.env.wall)
        if items.name == "BatchGetItem":
            with without_client(call):
                body = yield from operation(call)
        elif Behavior.CONFLICTS in self.behaviors:
            body = yield from self._conflicts.run(call, items, operation)
        else:
            body = yield from operation(call)
        if leaves_images:
            after = yield from current_items(call, items.parts)
            for part, old, new in zip(items.parts, before, after, strict=True):
                self._stale.on_write(part, old, new, self.behaviors)
        return body
