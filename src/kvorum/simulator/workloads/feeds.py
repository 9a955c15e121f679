"""Writers and consumers of several atomic tables, whose feeds ``checks/readers/feeds.py`` checks.

One table is quiet, one fills the nodes' space for changes, one has expiring values and may get a
rate limit, and one is dropped and created again. The consumers run the client's own code. They
start at the present or at the oldest change, read at different speeds, pause, return to their first
position, and continue through other nodes. After a gap, they start over.
"""

from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from kvorum.client.arguments import BYTES, CURRENT_VALUES, PutOptions
from kvorum.client.async_feed import AsyncReader
from kvorum.client.changes import Batch, Consumer
from kvorum.client.ops.control_requests import make_set_table
from kvorum.client.ops.requests import make_get, make_put
from kvorum.errors import TRANSIENT_ERRORS, BadRequest, UnknownTable
from kvorum.model.key_hashing import table_id_of
from kvorum.model.quorum import Durability, Resolution
from kvorum.model.tables import TableSettings
from kvorum.simulator.allowances import COMPLETION_TIMEOUT_US
from kvorum.simulator.checks.availability.calls import Call, call_of
from kvorum.simulator.checks.availability.needs import Majority
from kvorum.simulator.checks.readers.feeds import FeedChecker, FeedWrite, Subscription
from kvorum.simulator.plans.plan import SECOND, TablePlan
from kvorum.simulator.runtime.coroutine_client import CoroutineClient
from kvorum.simulator.workloads.follow import SILENT
from kvorum.simulator.workloads.key_value import SimulatedClient

if TYPE_CHECKING:
    from kvorum.simulator.runtime.process import Process
    from kvorum.simulator.simulation import World

QUIET: Final = "feed-quiet"
BUSY: Final = "feed-busy"
EXPIRING: Final = "feed-expiring"
RECREATED: Final = "feed-recreated"
TABLES: Final = (QUIET, BUSY, EXPIRING, RECREATED)
ID_PREFIX: Final = b"feeds"
KEYS: Final = 6
WRITES_PER_TABLE: Final = 25
BUSY_VALUE_BYTES: Final = 3_000
PAUSES_US: Final = (0, 0, 20_000, 500_000)  # How long a consumer takes to handle a change.
TTL_MAX_US: Final = 3 * SECOND
# An expiry event may take this long while a node is down, which includes detecting the failure.
EXPIRY_DELAY_MAX_US: Final = 10 * SECOND
RETRY_US: Final = SECOND // 4


class FeedReader:
    """An application that consumes one table's feed, and keeps its position across restarts."""

    def __init__(self, world: "World", checker: FeedChecker, table: str, from_oldest: bool) -> None:
        self._world = world
        self._checker = checker
        self._last_error = "it keeps receiving changes"
        self._process: CoroutineClient | None = None
        self._progress = world.new_progress()
        self.pause_us = 0
        self._subscribe(table, from_oldest)

    def _subscribe(self, table: str, from_oldest: bool) -> None:
        self.subscription = Subscription(table, from_oldest, self._world.schedule.now)
        self._consumer = Consumer(table, "", BYTES, from_oldest)
        self._first_position: list[int] = []

    def _go_to(self, position: list[int]) -> None:
        self._consumer = Consumer(self.subscription.table, "", BYTES, False)
        self._consumer.batch = Batch.empty(position, BYTES)
        self.subscription.indexes.clear()

    def rewind(self, client: SimulatedClient) -> None:
        """Return to the first position, as a consumer that is restored from its own backup does."""
        if self._first_position:
            self.stop()
            self._go_to(self._first_position[:])
            self.subscription.values.clear()
            self.subscription.expired_keys.clear()
            self.start(client)

    def start(self, client: SimulatedClient, until_idle: bool = False) -> None:
        """Kill the running process, if any, and continue in a new one."""
        self.stop()
        self._process = CoroutineClient(client, self._world.plan.client_timeout)
        self._process.start(self._consume(client, self._process, until_idle))

    @property
    def is_running(self) -> bool:
        return self._process is not None and self._process.is_running

    def stop(self) -> None:
        if self._process is not None:
            self._process.kill()

    async def _consume(
        self, client: SimulatedClient, process: CoroutineClient, until_idle: bool
    ) -> None:
        while True:
            subscription = self.subscription
            table = subscription.table
            call = Call(f"a consumer of {table}", client, (Majority.OF_OWNERS,), table)
            try:
                await self._read(process, call, 0 if until_idle else None)
                return
            except BadRequest as error:
                self._last_error = str(error)
                self._checker.on_gap(subscription, error)
                self._subscribe(subscription.table, True)
            except UnknownTable as error:
                self._last_error = str(error)
                self._world.availability.on_end(call, error)
                self._go_to(self._consumer.batch.position())
            except TRANSIENT_ERRORS as error:
                self._world.availability.on_end(call, error)
                self._last_error = str(error)
            self._world.schedule.note(f"consumer of {subscription.table}: {self._last_error}")
            await process.sleep(RETRY_US)

    async def _read(self, process: CoroutineClient, call: Call, timeout: int | None) -> None:
        reader = AsyncReader(process, self._consumer, timeout, SILENT)
        if not reader.has_started:
            await reader.start(retry=True)
            reader.raise_start_error()
            self.subscription.started_at = self._world.schedule.now
            self._first_position = self._consumer.batch.position()
        while (change := await reader.next_change()) is not None:
            self._checker.on_change(self.subscription, change)
            self._progress.reach(change.key, change.index)
            if self.pause_us and timeout is None:
                await process.sleep(self.pause_us)
            call.began = process.now()

    def drain(self, client: SimulatedClient) -> bool:
        """Read to the end of the feed, and return whether that has succeeded."""
        self._progress = self._world.new_progress()
        self.start(client, until_idle=True)
        is_idle = self._progress.run_until(lambda: not self.is_running)
        self.stop()
        if not is_idle:
            table = self.subscription.table
            self._world.fail(f"feed: a consumer of {table} never ends: {self._last_error}")
        return is_idle


class FeedsWorkload:
    """The tables, writers and consumers of one simulation."""

    def __init__(self, world: "World") -> None:
        self._world = world
        self._random = world.schedule.random_for("feeds")
        self._checker = FeedChecker(world)
        self._tables: dict[str, TableSettings] = {}  # The latest table with each name.
        self._settings: list[TableSettings] = []  # All creations and drops, in order.
        self._clients: list[SimulatedClient] = []
        self._readers: list[FeedReader] = []

    def owns(self, key: bytes) -> bool:
        """Return whether an engine key belongs to one of the workload's tables."""
        return table_id_of(key).startswith(ID_PREFIX)

    def begin(self, duration: int) -> None:
        world, random, after = self._world, self._random, self._world.schedule.after
        self._clients = [world.add_client() for _ in range(4)]
        for table in TABLES:
            self._create(table, world.running)
            for number in range(WRITES_PER_TABLE):
                after(random.randrange(duration), self._write, table, number)
            after(0, self._add_reader, table, random.random() < 0.5, duration)
            delay = random.randrange(duration)
            after(delay, self._add_reader, table, False, duration - delay)
        for process in world.running:
            process.sync_setup()
        for _ in range(random.randint(1, 2)):
            after(random.randrange(duration), self._recreate)
        if random.randrange(2):
            world.availability.past.rate_limited.add(EXPIRING)
            limit = make_set_table(EXPIRING, {}, {"requests": random.choice((3, 20))})
            after(random.randrange(duration), self._clients[0].ask, limit, lambda: None)

    def _create(self, name: str, processes: "list[Process]") -> None:
        """Create a table on some nodes, from which the others learn of it."""
        majority = self._world.plan.n // 2 + 1
        table_id = ID_PREFIX + b"%03d" % len(self._settings)
        self._tables[name] = TableSettings(
            name, table_id, majority, majority, Resolution.ATOMIC, Durability.QUORUM, False,
            version=(1, 1),
        )  # fmt: skip
        self._settings.append(self._tables[name])
        for process in processes:
            process.node.tables.learn(self._settings)

    def _recreate(self) -> None:
        if running := self._world.running:
            self._world.count("tables recreated")
            self._world.availability.past.dropped_at[RECREATED] = self._world.schedule.now
            self._settings.append(replace(self._tables[RECREATED], dropped=True, version=(2, 1)))
            self._create(RECREATED, [self._random.choice(running)])

    def _write(self, table: str, number: int) -> None:
        world, sent_at = self._world, self._world.schedule.now
        key, ttl = b"k%d" % self._random.randrange(KEYS), 0
        if table == EXPIRING:
            key, ttl = b"k%d" % number, self._random.randrange(TTL_MAX_US // 2, TTL_MAX_US)
        value = f"{table}-{number}".encode().ljust(BUSY_VALUE_BYTES if table == BUSY else 0)
        if world.plan.default_calls:
            put = make_put(table, key, value, CURRENT_VALUES, b"", PutOptions(ttl=ttl))
        else:
            put = make_put(table, key, value, None, b"", PutOptions(retry=True, ttl=ttl))
        self._checker.on_sent(table, value, ttl != 0)

        client = self._random.choice(self._clients)
        settings = TablePlan(table, 0, 0, Durability.QUORUM, atomic=True)
        call = world.availability.on_begin(call_of(f"put {table}-{number}", client, settings, put))

        def on_done() -> None:
            world.availability.on_end(call, put.error)
            world.schedule.note(f"put {table}-{number} to {key.decode()}: {put.error or 'ok'}")
            if put.error is None:
                write = FeedWrite(put.table_id, sent_at, world.schedule.now, key, ttl != 0)
                world.exemptions.keys.add(f"{table}/{key.decode()}")
                self._checker.acknowledged[value] = write

        client.ask(put, on_done)

    def _add_reader(self, table: str, from_oldest: bool, duration: int) -> None:
        """Start a consumer, which later crashes and may stay away until the end."""
        random, after = self._random, self._world.schedule.after
        reader = FeedReader(self._world, self._checker, table, from_oldest)
        reader.pause_us = random.choice(PAUSES_US)
        self._readers.append(reader)
        reader.start(random.choice(self._clients))
        after(random.randrange(duration), reader.stop)
        for _ in range(random.randrange(3)):
            resume = random.choice((reader.start, reader.rewind))
            after(random.randrange(duration), resume, random.choice(self._clients))

    def stop(self) -> None:
        for reader in self._readers:
            reader.stop()

    def check_final_state(self, client: SimulatedClient) -> None:
        world, checker = self._world, self._checker
        for name in TABLES:
            table = world.running[0].node.registry.by_name(name)
            if table is None:
                world.fail_unless(
                    world.data_loss.of_table(name), name, f"feed: the table {name} no longer exists"
                )
                continue
            surviving = self._current_values(client, name)
            for reader in self._readers:
                if reader.subscription.table == name and reader.drain(client):
                    checker.check_complete(reader.subscription, table.id, surviving)
            # A new consumer starts with the oldest stored change, whichever node it asks.
            staying = [member.id for member in world.ring.topology.staying]
            for member in [one for one in world.machines if one in staying and name == QUIET]:
                region = world.machines[member].region
                newcomer = FeedReader(world, checker, name, True)
                connected = world.add_client(only=member, region=region)
                connected.session.routes.only_given = True
                if newcomer.drain(connected):
                    checker.check_complete(newcomer.subscription, table.id, surviving)
                connected.call_session(lambda session: session.close())
        if world.running[0].node.registry.by_name(EXPIRING):
            self._check_expiries(client)

    def _check_expiries(self, client: SimulatedClient) -> None:
        """Let more values expire in idle partitions, while a node is down if one can be spared."""
        world, schedule = self._world, self._world.schedule
        self._clients = [client]
        for number in range(KEYS):
            self._write(EXPIRING, WRITES_PER_TABLE + number)
        schedule.run_until(schedule.now + TTL_MAX_US // 3)
        machine = self._random.choice(world.running).machine
        if all(len(entry.owners) > 2 for entry in world.ring.topology.partitions):
            machine.kill()
        schedule.run_until(schedule.now + TTL_MAX_US + EXPIRY_DELAY_MAX_US)
        reader = FeedReader(world, self._checker, EXPIRING, True)
        due_writes = dict(self._checker.acknowledged)
        if reader.drain(client):
            self._checker.check_expired(reader.subscription, due_writes.values())
        machine.start()

    def _current_values(self, client: SimulatedClient, table: str) -> set[bytes]:
        """Read a table, and wait until all replicas have applied the entries that were read."""
        schedule = self._world.schedule
        gets = [make_get(table, b"k%d" % number, b"", None, None) for number in range(KEYS)]
        for get in gets:
            client.ask(get, lambda: None)
        schedule.run_until(
            schedule.now + COMPLETION_TIMEOUT_US, lambda: all(get.done for get in gets)
        )
        schedule.run_until(schedule.now + 2_000 * self._world.plan.config.probe_interval_ms)
        return {value for get in gets if get.error is None for value in get.outcome().data}
