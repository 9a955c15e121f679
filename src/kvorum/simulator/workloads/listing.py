"""Lists a table as ``Table.keys``, ``Table.records`` and exports do, while faults are injected.

The listings run the client's own code. ``checks/readers/listings.py`` checks what they return.
"""

from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

from kvorum.client.arguments import BYTES
from kvorum.client.listing import Listing
from kvorum.client.ops.requests import Request
from kvorum.client.record_listing import RecordWalk, records_of
from kvorum.errors import KvorumError
from kvorum.simulator.checks.availability.calls import Call
from kvorum.simulator.checks.availability.needs import Majority, Read
from kvorum.simulator.checks.readers.listings import ListingChecker
from kvorum.simulator.plans.plan import TablePlan

if TYPE_CHECKING:
    from kvorum.simulator.workloads.key_value import SimulatedClient


class SimulatedListing:
    """One listing of a table by one client."""

    def __init__(
        self, client: "SimulatedClient", table: TablePlan, r: int | None, with_values: bool = True
    ) -> None:
        self._client = client
        self._table = table
        self._world = client.world
        self._checker = ListingChecker(client.world, table, r or table.r)
        self._walk = (
            RecordWalk(table.name, b"", r, None, BYTES, False)
            if with_values
            else Listing(table.name, b"", r)
        )
        if isinstance(self._walk, Listing) and self._world.schedule.now % 2:
            self._walk.skips_sort_keys = self._checker.skips_sort_keys = True
        self._walk.caveats.warn = self._checker.on_warning
        need = Majority.OF_OWNERS if table.atomic else Read(r or table.r)
        self._call = Call(
            f"a listing of {table.name} by {client.name}", client, (need,), table.name
        )
        self._call.own_quorum, self._call.is_page = r or 0, True
        self._asked_at = 0  # When the current round began.
        self._open = 0  # The number of unfinished requests in the current round.

    def advance(self) -> None:
        """Send the next round of requests, or finish the listing."""
        if self._client.session.closed:
            return
        walk = self._walk
        if isinstance(walk, RecordWalk):
            batch = walk.next_requests(self._client.session.routes)
        else:
            batch = [] if walk.done else [walk.next_page()]
        self._open, self._asked_at = len(batch), self._world.schedule.now
        for request in batch:
            self._client.ask(request, partial(self._on_done, batch))
        if not batch:
            self._world.count("listings")
            count = len(self._checker.listed)
            self._world.schedule.note(f"{self._client.name} listed {count} records")
            self._checker.check_omitted()

    def _on_done(self, batch: list[Request[Any]]) -> None:
        self._open -= 1
        if self._open or self._client.session.closed:
            return
        for request in batch:
            if request.error is None:
                self._checker.on_response(
                    request.table_id, self._client.ring_that_answered(request)
                )
        try:
            pause_us = self._read([request.error or request.result for request in batch])
        except KvorumError as error:
            self._world.availability.on_end(self._call, error)
            self._world.count(f"listing {type(error).__name__}")
            self._world.schedule.note(f"{self._client.name} listing: {error}")
            return
        if not any(request.error for request in batch):
            self._world.availability.on_end(replace(self._call, began=self._asked_at), None)
        self._world.schedule.after(pause_us, self.advance)

    def _read(self, results: list[Any]) -> int:
        """Check the results of one round, and return the pause before the next round."""
        walk = self._walk
        if isinstance(walk, Listing):
            for key, sort_key in walk.read_page(results[0]):
                self._checker.check_row(key, sort_key, None)
            return 0
        for record in records_of(walk.read_page(results), BYTES):
            self._checker.check_row(*record)
        return walk.pause_us
