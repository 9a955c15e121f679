"""Passes calls through the behaviors of strict mode that are switched on."""

from collections.abc import Callable
from functools import partial
from typing import Final

import msgspec

from kvorum.dynamodb.emulator import unprocessed
from kvorum.dynamodb.emulator.behaviors import Behavior
from kvorum.dynamodb.emulator.explanations import Explainer
from kvorum.dynamodb.emulator.item_calls import (
    BATCHES,
    ITEM_OPERATIONS,
    PAGES,
    STATEMENTS,
    Document,
    ItemCall,
    current_items,
    read_call,
    tables_in,
)
from kvorum.dynamodb.emulator.item_order import Order, PageOrder, PageRead
from kvorum.dynamodb.emulator.records import without_client
from kvorum.dynamodb.emulator.strict import pages
from kvorum.dynamodb.emulator.strict.batches import Batches, reverse_batch
from kvorum.dynamodb.emulator.strict.capacity import Capacity, is_provisioned
from kvorum.dynamodb.emulator.strict.conflicts import Conflicts
from kvorum.dynamodb.emulator.strict.late_expiry import (
    delete_expired,
    explain_expired,
    set_late_expiry,
)
from kvorum.dynamodb.emulator.strict.new_tables import NewTables
from kvorum.dynamodb.emulator.strict.pages import Pages, StrictPage
from kvorum.dynamodb.emulator.strict.stale_reads import StaleReads
from kvorum.dynamodb.emulator.strict.stale_responses import show_old_images, stale_response
from kvorum.dynamodb.emulator.trial import Clock, Trial
from kvorum.dynamodb.operations.api_call import ApiCall, Operation
from kvorum.dynamodb.operations.errors import Failure
from kvorum.dynamodb.operations.leader_functions import encode
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.schema.request_types import SearchVectors, UpdateTable
from kvorum.dynamodb.operations.schema.request_validation import decode, table_named
from kvorum.model.dynamodb_names import COPY_HEADER
from kvorum.protocol.node import Node

STALE: Final = frozenset((Behavior.STALE_READS, Behavior.STALE_INDEXES))
# A trial that does not allow one of these behaviors at a line switches it off for the line's calls.
# The other behaviors ask at each opportunity, so that the trial can report what it has prevented.
SWITCHED_BY_TRIALS: Final = (
    Behavior.SHORT_PAGES,
    Behavior.UNPROCESSED_ITEMS,
    Behavior.EMPTY_STREAM_PAGES,
    Behavior.LATE_EXPIRY,
)
FAILED_CONDITION: Final = "ConditionalCheckFailedException"


class StrictMode:
    """The behaviors that are switched on, and their state."""

    def __init__(self, node: Node, connections: Callable[[], int]) -> None:
        self.behaviors = frozenset[Behavior]()
        self.trial: Trial | None = None
        self._clock = Clock(node.env)
        self.new_tables = NewTables(self._clock)
        self.stale = StaleReads(node, self._clock)
        self.pages = Pages(node.env, self.stale)
        self.batches = Batches()
        self.conflicts = Conflicts(connections)
        self.capacity = Capacity(self._clock)

    def configure(
        self, call: ApiCall, behaviors: frozenset[Behavior], trial: Trial | None = None
    ) -> Steps[None]:
        """Switch these behaviors on, as far as a ``trial`` allows them, and all others off."""
        self.behaviors, self.trial = behaviors, trial
        self._clock.is_stopped = trial is not None
        self.settle()
        yield from set_late_expiry(call, Behavior.LATE_EXPIRY in behaviors)

    def settle(self) -> None:
        """Behave as if all earlier calls had been made long ago."""
        self.new_tables.clear()
        self.stale.clear()
        self.pages.clear()
        self.batches.clear()
        self.conflicts.clear()
        self.capacity.clear()


class StrictCall:
    """One call in strict mode.

    Its request may have switched off some or all ``behaviors``. Such a call still passes through
    this class, because the items and tables that it writes must count as old for other calls.
    """

    def __init__(
        self, mode: StrictMode, behaviors: frozenset[Behavior], explainer: Explainer
    ) -> None:
        self._mode = mode
        prevented = {one for one in SWITCHED_BY_TRIALS if not explainer.allows(one)}
        self._behaviors = behaviors - prevented
        self._explainer = explainer

    def run(self, call: ApiCall, name: str, operation: Operation) -> Steps[bytes]:
        """Run the operation ``name``."""
        if name in ITEM_OPERATIONS:
            items = yield from read_call(call, name)
            if items is not None:
                return (yield from self._run_on_items(call, items, operation))
        elif name == "SearchVectors":
            return (yield from self._search(call, operation))
        elif name == "DescribeEndpoints":
            if Behavior.CAPACITY in self._behaviors and call.client.header(COPY_HEADER):
                # A move or comparison ignores the capacity of kvorum's tables unless it is told.
                response: Document = msgspec.json.decode((yield from operation(call)))
                return encode(response | {"EnforcesCapacity": True})
        elif name == "GetRecords":
            if Behavior.EMPTY_STREAM_PAGES in self._behaviors:
                return (yield from pages.get_records(call, operation, self._explainer))
        elif Behavior.NEW_TABLES in self._mode.behaviors and name not in STATEMENTS:
            return (yield from self._run_on_table(call, name, operation))
        return (yield from operation(call))

    def page_view(self, read: PageRead, order: PageOrder | None) -> StrictPage:
        return StrictPage(self._mode.pages, self._behaviors, self._explainer, read, order)

    @property
    def item_order(self) -> Order:
        behavior = Behavior.SCAN_ORDER
        is_reversed = behavior in self._behaviors and self._explainer.allows(behavior)
        return Order.REVERSED if is_reversed else Order.BY_KEY

    def order_observer(self, read: PageRead) -> Callable[[], None] | None:
        """Return the function that explains ``item_order``, unless an earlier page has done so."""
        if Behavior.SCAN_ORDER not in self._behaviors or read.request.exclusive_start_key:
            return None
        items = "its items" if read.is_scan else "the items that have the same index key"
        problem = f"{read.subject} did not return {items} in the order of their primary keys"
        fix = "sort the items, or ignore their order in the test"
        return partial(self._explainer.add, Behavior.SCAN_ORDER, problem, fix)

    def _run_on_table(self, call: ApiCall, name: str, operation: Operation) -> Steps[bytes]:
        body, new_tables = call.body, self._mode.new_tables
        table = next(iter(tables_in(body)), "")
        is_strict = Behavior.NEW_TABLES in self._behaviors
        if is_strict:
            new_tables.check_table_call(name, table, self._explainer)
        response = yield from operation(call)
        if name in ("DescribeTable", "DeleteTable"):
            new_tables.activate(table)
        elif is_strict and name in ("CreateTable", "RestoreTableFromBackup"):
            new_tables.add(self._explainer, table)
        elif is_strict and name == "UpdateTable":
            request = decode(UpdateTable, body)
            created = [one.create for one in request.global_secondary_index_updates or ()]
            vectors = [one.create for one in request.vector_index_updates or ()]
            for index in (*created, *vectors):
                if index is not None:
                    new_tables.add(self._explainer, table, index.index_name)
        return response

    def _search(self, call: ApiCall, operation: Operation) -> Steps[bytes]:
        with without_client(call):
            response = yield from operation(call)  # This also validates the request.
            request = decode(SearchVectors, call.body)
            if Behavior.NEW_TABLES in self._behaviors:
                table = table_named(request.table_name)
                self._mode.new_tables.check_search(table, request.index_name, self._explainer)
            if Behavior.STALE_INDEXES not in self._behaviors:
                return response
            stale = self._mode.stale
            return (yield from stale_response(call, request, response, stale, self._explainer))

    def _run_on_items(self, call: ApiCall, items: ItemCall, operation: Operation) -> Steps[bytes]:
        if Behavior.NEW_TABLES in self._behaviors:
            self._mode.new_tables.check_item_call(items, self._explainer)
        # A fully exempt call is a test's own. It must not resend items or delete expired ones on
        # behalf of the program.
        if self._behaviors:
            for part in items.parts:
                self._explainer.on_follow_up(unprocessed.follow_up(items, part))
            if Behavior.LATE_EXPIRY in self._mode.behaviors - self._behaviors:
                records = {part.table.id: part.table.record for part in items.parts}
                with without_client(call):
                    yield from delete_expired(call, records.values())
        is_metered = Behavior.CAPACITY in self._behaviors and is_provisioned(items)
        wanted_capacity = items.request.return_consumed_capacity
        withheld = self._mode.batches.withhold(items, self._behaviors, self._explainer)
        if is_metered:
            if throttled := self._mode.capacity.admit(call, items, self._explainer):
                withheld += unprocessed.remove(items, throttled)
            items.request.return_consumed_capacity = "INDEXES"
        if withheld or is_metered:
            call.body = encode(items.request)
        try:
            body = yield from self._run_observed(call, items, operation)
        except Failure as failure:
            if is_metered and failure.name == FAILED_CONDITION:
                self._mode.capacity.charge_failed_condition(items)
            raise
        if not is_metered and items.name not in ("GetItem", *BATCHES):
            return body
        response: Document = msgspec.json.decode(body)
        if is_metered:
            self._mode.capacity.charge(items, response, wanted_capacity)
        if items.name in ("GetItem", "BatchGetItem") and Behavior.STALE_READS in self._behaviors:
            yield from show_old_images(call, items, response, self._mode.stale, self._explainer)
        if items.name == "BatchGetItem" and Behavior.BATCH_ORDER in self._behaviors:
            reverse_batch(response, bool(withheld), self._explainer)
        unprocessed.report(items, withheld, response)
        return encode(response)

    def _run_observed(self, call: ApiCall, items: ItemCall, operation: Operation) -> Steps[bytes]:
        """Run an operation, and look at its items before and after it where a behavior needs to."""
        leaves_images = items.is_write and not STALE.isdisjoint(self._behaviors)
        may_see_expired = Behavior.LATE_EXPIRY in self._behaviors and any(
            part.table.record.expiry for part in items.parts
        )
        before: list[bytes | None] = []
        if leaves_images or (may_see_expired and items.name not in PAGES):
            before = yield from current_items(call, items.parts)
        if may_see_expired and items.depends_on_items:
            for part, value in zip(items.parts, before, strict=False):
                subject = f"{items.name} on {part.table.name}"
                explain_expired(self._explainer, subject, part.table, [value], call.env.wall)
        if items.name == "BatchGetItem":
            with without_client(call):
                body = yield from operation(call)
        elif Behavior.CONFLICTS in self._behaviors:
            body = yield from self._mode.conflicts.run(call, items, operation, self._explainer)
        else:
            body = yield from operation(call)
        if items.is_write:
            for part in items.parts:
                self._mode.stale.show(part, self._behaviors)
        if leaves_images:
            after = yield from current_items(call, items.parts)
            for part, old, new in zip(items.parts, before, after, strict=True):
                writer = self._explainer.program_call
                self._mode.stale.on_write(part, old, new, self._behaviors, writer)
        return body
