"""Creates tables of sets, maps and counters in the middle of a run, and adds to one key of each.

Write number n adds the element n to a set or a map, or 4**n to a counter, so that a value shows
which writes it contains. The history does not track these tables.
"""

from typing import TYPE_CHECKING, Any, Final, NamedTuple

from kvorum.client.api.crdt_types import AsyncCounter, AsyncElementTable, AsyncMap, AsyncSet
from kvorum.client.arguments import JSON
from kvorum.client.ops.control_requests import make_create_table
from kvorum.client.sync_client import Client
from kvorum.errors import KvorumError
from kvorum.model.key_hashing import engine_key, table_id_of
from kvorum.model.quorum import ResolutionName
from kvorum.model.table_options import TableOptions
from kvorum.simulator.checks.availability.calls import Call
from kvorum.simulator.checks.availability.needs import Majority, Write
from kvorum.simulator.runtime.client_io import SimulatedIoAdapter
from kvorum.simulator.runtime.coroutine_client import CoroutineClient

if TYPE_CHECKING:
    from kvorum.simulator.simulation import World

KINDS: Final[tuple[ResolutionName, ...]] = ("set", "map", "counter")  # Also the tables' names.
KEY: Final = b"collection"
WRITES: Final = 12


class Addition(NamedTuple):
    """An acknowledged write."""

    table: str
    number: int
    acked_at: int
    key: bytes  # The engine key.
    table_created_at: int


class CollectionWorkload:
    """Runs one writer for each kind of collection."""

    def __init__(self, world: "World") -> None:
        self._world = world
        self._random = world.schedule.random_for("collections")
        self._processes: list[CoroutineClient] = []
        self.acknowledged: list[Addition] = []

    def owns(self, key: bytes) -> bool:
        """Return whether the engine key of a record or a hint belongs to this workload."""
        prefix = engine_key(self._world.ring.hash_key, table_id_of(key), KEY, b"")
        return key[1:].startswith(prefix[1:])

    def begin(self) -> None:
        world = self._world
        for kind in KINDS:
            client = world.add_client()
            process = CoroutineClient(client, world.plan.client_timeout)
            self._processes.append(process)
            process.start(self._write(client, process, kind))

    def stop(self) -> None:
        for process in self._processes:
            process.kill()

    async def _write(
        self, client: SimulatedIoAdapter, process: CoroutineClient, kind: ResolutionName
    ) -> None:
        world = self._world
        await process.sleep(self._random.randrange(world.plan.duration // 2 + 1))
        created_at = world.schedule.now
        call = Call(f"the creation of {kind}", client, (Majority.OF_VOTERS,), writes=True)
        try:
            options = TableOptions(resolution=kind, durability="all")
            created = await process.run(make_create_table(kind, options))
        except KvorumError as error:
            world.availability.on_end(call, error)
            world.count("collection tables not created")
            return
        key = engine_key(world.ring.hash_key, created.tables[0].id, KEY, b"")
        world.exemptions.keys.add(f"{kind}/{KEY.decode()}")
        w = world.plan.n // 2 + 1
        for number in range(WRITES):
            call = Call(
                f"addition {number} to {kind}", client, (Write(w, disks=w),), kind, writes=True
            )
            try:
                await _add(process, kind, number)
            except KvorumError as error:
                world.availability.on_end(call, error)
                world.count("collection writes failed")
            else:
                self.acknowledged.append(
                    Addition(kind, number, world.schedule.now, key, created_at)
                )
            await process.sleep(self._random.randrange(world.plan.duration // WRITES + 1))


async def _add(process: CoroutineClient, kind: str, number: int) -> None:
    if kind == "set":
        await AsyncElementTable(AsyncSet[Any], process, kind, JSON)[KEY].add(number)
    elif kind == "map":
        await AsyncElementTable(AsyncMap[Any], process, kind, JSON)[KEY].update({str(number): 1})
    else:
        await AsyncElementTable(AsyncCounter, process, kind, JSON)[KEY].add(4**number)


def read_additions(client: Client, table: str) -> set[int]:
    """Return the numbers of the writes that a table contains."""
    if table == "set":
        return client.sets(table)[KEY].read()
    if table == "map":
        return set(map(int, client.maps(table)[KEY].read()))
    total = client.counters(table)[KEY].read()
    return {number for number in range(WRITES) if total // 4**number % 4}
