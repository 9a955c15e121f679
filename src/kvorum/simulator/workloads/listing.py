"""Lists all records of a table, as ``Table.records`` does, while faults are injected.

Each record is checked like the result of a get that began when the listing began. The records must
also come in ring order, so none comes twice. A listing may omit a key that one replica lacks, but
not a key that every owner has stored with a value since before the listing began.
"""

from functools import partial
from typing import TYPE_CHECKING, Any

from kvorum.client.arguments import BYTES
from kvorum.client.listing import Record
from kvorum.client.ops.requests import Request
from kvorum.client.record_listing import RecordWalk, records_of
from kvorum.errors import TRANSIENT_ERRORS, UnknownTable
from kvorum.model.key_hashing import engine_key, table_id_of
from kvorum.simulator.plans.plan import TablePlan

if TYPE_CHECKING:
    from kvorum.simulator.workloads.key_value import SimulatedClient


class SimulatedListing:
    """One listing of a table by one client."""

    def __init__(self, client: "SimulatedClient", table: TablePlan, r: int | None) -> None:
        self._client = client
        self._world = client.world
        self._table = table
        self._walk = RecordWalk(table.name, b"", r, None, BYTES, False)
        self._started_at = client.world.schedule.now
        self._table_id = b""
        self._keys: list[bytes] = []  # The engine keys of the records so far.
        self._open = 0  # The number of unfinished requests in the current round.

    def advance(self) -> None:
        """Send the next round of requests, or finish the listing."""
        batch = self._walk.next_requests(self._client.session.routes)
        self._open = len(batch)
        for request in batch:
            self._client.ask(request, partial(self._on_done, batch))
        if not batch:
            self._world.count("listings")
            self._world.schedule.tell(f"{self._client.name} listed {len(self._keys)} records")
            self._check_omitted()

    def _on_done(self, batch: list[Request[Any]]) -> None:
        self._open -= 1
        if self._open:
            return
        self._table_id = self._table_id or batch[0].table_id
        results = [request.error or request.result for request in batch]
        try:
            rows = self._walk.read_page(results, self._client.session.routes)
        except (*TRANSIENT_ERRORS, UnknownTable) as error:
            self._world.count(f"listing {type(error).__name__}")
            return
        for record in records_of(rows, BYTES):
            self._check(record)
        self._world.schedule.after(self._walk.pause_us, self.advance)

    def _check(self, record: Record[bytes]) -> None:
        world = self._world
        key = engine_key(world.ring.hash_key, self._table_id, record.key, record.sort_key)
        name = "/".join(
            filter(None, (self._table.name, record.key.decode(), record.sort_key.decode()))
        )
        if self._keys and key <= self._keys[-1]:
            world.fail(f"listing: {name} is listed twice or out of order")
        self._keys.append(key)
        if not world.all_machines[record.found.coordinator].is_declared_lost:
            world.checks.check_get(key, self._table, name, self._started_at, record.found)

    def _check_omitted(self) -> None:
        world, table = self._world, self._table
        if (
            table.ttl_seconds
            or table.doomed
            or world.plan.regions
            or not world.agrees_since(self._started_at)
        ):
            return
        for key, history in world.history.keys.items():
            if table_id_of(key) != self._table_id or key in self._keys:
                continue
            if any(mint.write.tombstone for mint in history.mints):
                continue
            owners = world.ring.owners_of_engine_key(key)
            if all(list(history.held_before(self._started_at, (owner,))) for owner in owners):
                name = history.mints[0].write.name
                world.fail(f"listing: {name} is omitted, although all its owners have it")
