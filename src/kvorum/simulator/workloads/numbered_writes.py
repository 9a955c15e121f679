"""Writes unique numbers to every kind of table, for ``checks/backup/restore_points.py``.

The kinds of planned operations are ``write``, ``delete``, and ``expire``, which is a write with a
time to live. An operation on a DynamoDB table is a transaction.
"""

from random import Random
from typing import Any, Final

from kvorum.client.api.async_table_methods import AsyncTableCalls
from kvorum.client.api.crdt_types import AsyncCounter, AsyncElementTable, AsyncMap, AsyncSet
from kvorum.client.arguments import JSON
from kvorum.client.results import Stored
from kvorum.errors import Conflict, KvorumError, Refused
from kvorum.model.dynamodb_names import PREFIX
from kvorum.model.key_hashing import SPACE_HINTS, engine_key
from kvorum.model.table_options import TableOptions
from kvorum.simulator.checks.availability.calls import Call
from kvorum.simulator.checks.availability.needs import Majority, Read, Write
from kvorum.simulator.checks.backup.restore_points import (
    COUNTER_BASE,
    COUNTER_WRITES_MAX,
    ITEM_TABLES,
    TABLES,
    Key,
    NumberedWrite,
    RestorePointChecker,
)
from kvorum.simulator.plans.plan import SECOND, PlannedWork
from kvorum.simulator.runtime.coroutine_client import CoroutineClient
from kvorum.simulator.simulation import World
from kvorum.simulator.workloads.dynamodb_calls import appending
from kvorum.simulator.workloads.dynamodb_sdk import CallFailed, Sdk
from kvorum.simulator.workloads.key_value import SimulatedClient

COLLECTIONS: Final = ("set", "map", "counter")
TTL_SECONDS: Final = 1
LONG_TTL_SECONDS: Final = 10 * 365 * 86_400
ITEMS: Final = [Key(table, b"item%d" % number) for table in ITEM_TABLES for number in range(3)]


def table_options() -> dict[str, TableOptions]:
    """Return the native tables that the workload needs, besides the default table."""
    tables = {}
    for name, resolution in TABLES.items():
        if resolution in COLLECTIONS:
            # With strict quorums, a removal sees the additions that its region has acknowledged.
            tables[name] = TableOptions(resolution=resolution, sloppy=False, durability="quorum")
        elif name not in ("default", *ITEM_TABLES):
            tables[name] = TableOptions(resolution=resolution)
    return tables


async def create_item_tables(sdk: Sdk) -> None:
    for name in ITEM_TABLES:
        await sdk.create_table(name.removeprefix(PREFIX), {})
        await sdk.sleep(SECOND // 2)  # The next call may go to a node in another region.


def items_of(dice: int) -> list[Key]:
    """Return the items of a planned transaction."""
    return sorted(Random(dice).sample(ITEMS, 2))


class NumberedWrites:
    """Runs each planned operation as a coroutine of its own."""

    def __init__(self, world: World, checker: RestorePointChecker) -> None:
        self._world = world
        self._checker = checker
        self._processes: list[CoroutineClient] = []

    def start(self, client: SimulatedClient, work: PlannedWork) -> CoroutineClient:
        self._world.operations += 1
        process = Sdk(self._world, client)
        self._processes.append(process)
        process.start(_Operation(self._world, self._checker, client, process, work).run())
        return process

    def stop(self) -> None:
        for process in self._processes:
            process.kill()


class _Operation:
    """One planned operation. Most read their key first, and then replace what they have read."""

    def __init__(
        self,
        world: World,
        checker: RestorePointChecker,
        client: SimulatedClient,
        process: Sdk,
        work: PlannedWork,
    ) -> None:
        self._world = world
        self._checker = checker
        self._client = client
        self._process = process
        self._work = work
        self._key = Key(work.table, b"k%d" % work.key)
        self._ttl_seconds = TTL_SECONDS if work.kind == "expire" else None
        self._write: NumberedWrite | None = None

    async def run(self) -> None:
        table, n = self._work.table, self._world.plan.n
        planned = [one for one in self._world.plan.tables if one.name == table]
        r, w = (planned[0].r, planned[0].w) if planned else (n // 2 + 1, n // 2 + 1)
        needs = (Majority.OF_OWNERS, Read(r), Write(w, sloppy=False))
        call = Call(str(self._work), self._client, needs, table, writes=True)
        try:
            if table in ITEM_TABLES:
                await self._transact()
            elif table == "counter":
                await self._change_counter()
            elif table in ("set", "map"):
                await self._change_elements()
            else:
                await self._replace_value()
        except KvorumError as error:
            self._world.availability.on_end(call, None if isinstance(error, Conflict) else error)
            self._world.count("numbered writes failed")
            self._world.schedule.note(f"{self._write or self._work} has failed: {error!r}")
            if self._write is not None and isinstance(error, Refused):
                self._write.may_remove = set()

    async def _transact(self) -> None:
        write = self._checker.begin(items_of(self._work.dice))
        updates = [
            appending(key.name.decode(), write.number)
            | {"TableName": key.table.removeprefix(PREFIX)}
            for key in write.keys
        ]
        try:
            items = [{"Update": update} for update in updates]
            await self._process.call("TransactWriteItems", TransactItems=items)
            write.acked_at = self._process.now()
        except CallFailed as failure:
            self._world.count("numbered writes failed")
            write.is_aborted = not failure.is_uncertain

    def _on_stored(self, stored: Stored[Any] | None) -> None:
        """Record an acknowledgment. ``stored`` is None if there was nothing to write."""
        world, write = self._world, self._write
        if write is None or stored is None:
            return
        write.acked_at = world.schedule.now
        # A client turns to another region while its own is unavailable.
        write.region = world.all_machines[stored.coordinator].region
        if self._key.table in COLLECTIONS:
            writes = self._checker.writes
            write.removes = {each for each in write.removes if writes[each].region == write.region}
        world.schedule.note(f"{write} is acknowledged")

    def _begin(self, removes: set[int], may_remove: set[int]) -> NumberedWrite:
        write = self._write = self._checker.begin([self._key])
        write.is_delete, write.expires = self._work.kind == "delete", bool(self._ttl_seconds)
        write.removes, write.may_remove = removes, may_remove
        return write

    def _acknowledged(self) -> set[int]:
        """Return the key's writes that have been acknowledged."""
        return {
            write.number
            for write in self._checker.by_key.get(self._key, ())
            if write.acked_at < self._world.schedule.now
        }

    def _is_absent_everywhere(self) -> bool:
        world = self._world
        if len(world.running) < len(world.all_machines):
            return False
        table = world.running[0].node.registry.by_name(self._key.table)
        if table is None:
            return False
        key = engine_key(world.ring.hash_key, table.id, self._key.name, b"")
        places = (key, SPACE_HINTS + key[1:])
        return all(process.stored(place) is None for process in world.running for place in places)

    async def _replace_value(self) -> None:
        table, key = AsyncTableCalls(self._process, self._key.table, JSON), self._key.name
        found = await table.get(key, sloppy=True)  # The write must also work without owners.
        write = self._begin(set(found.values), set(found.values))
        if self._key.table == "lww":
            # An unfinished write is concurrent with this one, and wins if it moves to another node.
            write.removes &= self._acknowledged()
        if write.is_delete:
            self._on_stored(await table.delete(key, found.context))
        else:
            self._on_stored(
                await table.put(
                    key, write.number, context=found.context, ttl_seconds=self._ttl_seconds
                )
            )

    async def _change_elements(self) -> None:
        name = self._key.table
        kind: Any = AsyncSet if name == "set" else AsyncMap
        elements = AsyncElementTable(kind, self._process, name, JSON)[self._key.name]
        removed = sorted(map(int, await elements.read()))
        if self._work.kind != "delete":
            del removed[-1:]
        write = self._begin(set(removed) & self._acknowledged(), set(removed))
        if self._is_absent_everywhere():
            # The earlier elements were reaped. A new element must not bring back the expired ones.
            write.removes |= self._acknowledged()
        added = [] if write.is_delete else [write.number]
        # The checker expects a write that does not expire to outlive all others. It must therefore
        # neither inherit the short lifetime of its key, nor be given one later.
        lifetime = {"ttl_seconds": self._ttl_seconds or LONG_TTL_SECONDS, "extend_only": True}
        options = lifetime if added else {}
        if name == "set":
            self._on_stored(await elements.change(added, removed, **options))
        else:
            fields = dict.fromkeys(map(str, added), 1)
            self._on_stored(await elements.change(fields, list(map(str, removed)), **options))

    async def _change_counter(self) -> None:
        counter = AsyncElementTable(AsyncCounter, self._process, "counter", JSON)[self._key.name]
        place = len(self._checker.by_key.get(self._key, ()))
        if self._work.kind == "delete":
            self._begin(self._acknowledged(), set())
            self._on_stored(
                await AsyncTableCalls(self._process, "counter", JSON).delete(self._key.name)
            )
        elif place < COUNTER_WRITES_MAX:
            self._begin(set(), set()).expires = False
            self._on_stored(await counter.add(COUNTER_BASE**place))
