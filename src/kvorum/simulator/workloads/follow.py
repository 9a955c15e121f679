"""Consumers of ``follow()`` that keep a copy of a table, and the check of those copies.

Each consumer has two workers, which run the client's own code. They crash, and they hang for longer
than their lease, often between a delivery and its receipt. All workers are gone while the cluster
converges and reaps its tombstones. Then one worker runs until it is idle, and the copy must equal
the table.

Workers may raise ``ChangesLost`` only after a failover or a loss of data on several machines. The
copy is then not compared. Otherwise, a key may differ only if a loss of data has destroyed the
cluster's record of its last delivery (``checks/readers/lost_deliveries.py``).
"""

import logging
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from kvorum.client.arguments import BYTES
from kvorum.client.follow.async_worker import BATCH_KEYS, AsyncWorker
from kvorum.client.follow.requests import RecordKey
from kvorum.client.follow.results import LatestChange
from kvorum.client.ops.requests import Get, make_get
from kvorum.errors import TRANSIENT_ERRORS, ChangesLost, KvorumError
from kvorum.model.consumers import ConsumerId, internal_table_id
from kvorum.model.key_hashing import SPACE_RECORDS, engine_key, table_id_of
from kvorum.simulator.allowances import COMPLETION_TIMEOUT_US
from kvorum.simulator.checks.availability.calls import Call
from kvorum.simulator.checks.availability.needs import Majority, Need, Read
from kvorum.simulator.checks.readers.lost_deliveries import Delivery, LostDeliveryChecker
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.plans.plan import SECOND
from kvorum.simulator.progress import Progress
from kvorum.simulator.runtime.coroutine_client import CoroutineClient
from kvorum.simulator.workloads.key_value import SimulatedClient, key_name

if TYPE_CHECKING:
    from kvorum.simulator.runtime.process import Process
    from kvorum.simulator.simulation import World

NAME: Final = "copy"
LEASE_US: Final = SECOND
RETRY_US: Final = SECOND // 4
EXPIRY_RETRIES: Final = 3
# The probabilities that a worker crashes or hangs, before and after each delivery.
CRASH_SHARE: Final = 0.04
HANG_SHARE: Final = 0.03
SILENT: Final = logging.Logger("simulated consumer", logging.CRITICAL)


class SimulatedConsumer:
    """One consumer, and its copy of the table."""

    def __init__(self, world: "World", table: str) -> None:
        self._world = world
        self.table = table
        self._is_atomic = any(plan.atomic and plan.name == table for plan in world.plan.tables)
        self._random = world.schedule.random_for(f"consumer/{table}")
        self.copy: dict[RecordKey, tuple[bytes, ...]] = {}
        self._indexes: dict[RecordKey, int] = {}
        self._requested_at: dict[int, int] = {}  # When each batch was requested, by its index.
        self.losses = LostDeliveryChecker(world)
        self.excused: list[RecordKey] = []  # The keys that differ because of a loss of data.
        self.reported_loss = ""  # The text of the error ``ChangesLost``, if a worker has raised it.
        self._processes: list[CoroutineClient] = []
        self._last_error = "it keeps receiving changes or standing by"

    def apply(self, change: LatestChange[bytes]) -> None:
        """Handle a change as an application should, by ignoring one with a lower index."""
        key, values = change.record_key, tuple(sorted(change.values))
        is_outdated = change.index < self._indexes.get(key, 0)
        name = b"/".join(filter(None, key)).decode()
        shown = " | ".join(value[:24].decode() for value in values) or "deleted"
        line = f"consumer  {'ignores' if is_outdated else 'receives'} {name} = {shown}"
        if self._world.formatter is not None:
            self._world.formatter.delivered(line)
        self._world.count("outdated deliveries" if is_outdated else "deliveries")
        if not is_outdated:
            self.copy[key], self._indexes[key] = values, change.index

    # Workers with faults.

    def begin(self, duration: int) -> None:
        """Start two workers. Some consumers are created only in the middle of the run."""
        random, world = self._random, self._world
        for _ in range(2):
            delay = random.choice((0, 0, random.randrange(duration)))
            world.schedule.after(delay, self._start_worker, world.add_client())

    def _start_worker(self, client: SimulatedClient) -> None:
        if not client.session.closed:
            process = CoroutineClient(client, self._world.plan.client_timeout)
            self._processes.append(process)
            process.start(self._work(process, client))

    def worker(self, process: CoroutineClient) -> AsyncWorker[bytes]:
        worker = AsyncWorker(process, self.table, NAME, BYTES, lease_us=LEASE_US)
        worker.logger = SILENT
        return worker

    async def _take(
        self, worker: AsyncWorker[bytes], limit: int, wait: int
    ) -> list[LatestChange[bytes]]:
        requested_at = self._world.schedule.now
        changes = await worker.take(limit, wait)
        if changes:
            self._requested_at.setdefault(changes[0].index, requested_at)
        return changes

    def _call(self, client: SimulatedClient) -> Call:
        """A consumer reads its table, and keeps its lease and its receipts in atomic tables."""
        needs: tuple[Need, ...] = (Majority.OF_OWNERS, Majority.OF_VOTERS)
        needs += tuple(Read(one.r) for one in self._world.plan.tables if one.name == self.table)
        return Call(f"a consumer of {self.table}", client, needs, self.table, writes=True)

    async def _work(self, process: CoroutineClient, client: SimulatedClient) -> None:
        worker, random = self.worker(process), self._random
        while True:
            call = self._call(client)
            try:
                changes = await self._take(worker, random.choice((1, 4, 256)), SECOND)
                for change in changes:
                    if not await self._survives(process, client):
                        return
                    self.apply(change)
                    if not await self._survives(process, client):
                        return
                call = self._call(client)
                await worker.confirm([change for change in changes if random.random() < 0.9])
            except KvorumError as error:
                if not isinstance(error, ChangesLost):  # It recurs, and ``problems`` judges it.
                    self._world.availability.on_end(call, error)
                self._world.schedule.note(f"consumer of {self.table}: {error}")
                await process.sleep(RETRY_US)

    async def _survives(self, process: CoroutineClient, client: SimulatedClient) -> bool:
        """Take some time, and sometimes hang. Return False if the worker crashes."""
        world, random = self._world, self._random
        dice = random.random()
        if dice < CRASH_SHARE:
            world.count("workers crashed")
            world.schedule.after(random.randrange(2 * SECOND), self._start_worker, client)
            return False
        if dice < CRASH_SHARE + HANG_SHARE:
            world.count("workers hung")
            await process.sleep(random.randrange(3 * LEASE_US))
        await process.sleep(random.choice((0, 0, 1_000, 20_000)))
        return True

    def stop(self) -> None:
        """Kill all workers."""
        for process in self._processes:
            process.kill()

    # The final check.

    def drain(self, client: SimulatedClient) -> bool:
        """Run a worker without faults until it is idle. Return False if it does not get there."""
        progress = self._world.new_progress()
        process = CoroutineClient(client, self._world.plan.client_timeout)
        process.start(self._drain(process, progress))
        is_idle = progress.run_until(lambda: not process.is_running)
        process.kill()
        return is_idle

    async def _drain(self, process: CoroutineClient, progress: Progress) -> None:
        worker = self.worker(process)
        while True:
            try:
                changes = await self._take(worker, BATCH_KEYS, 0)
                for change in changes:
                    self.apply(change)
                    progress.reach(change.record_key, *change.values)
                if changes:
                    await worker.confirm(changes)
                elif worker.is_active:
                    await worker.release()
                    return
                else:
                    await process.sleep(RETRY_US)
            except ChangesLost as error:
                self.reported_loss = str(error)
                return
            except KvorumError as error:
                self._last_error = str(error)
                await process.sleep(RETRY_US)

    def problems(self, client: SimulatedClient) -> list[str]:
        """Drain the consumer, and describe how its copy differs from the table."""
        is_idle = self.drain(client)
        problems, self.excused = [], []
        if self.reported_loss:
            self._world.count("consumers that reported a loss")
            if self._world.exemptions.use(self._world.data_loss.of_consumer(), self.table):
                return []
            return [f"the consumer of {self.table} raises a false alarm: {self.reported_loss}"]
        has_corrupt_key = False
        for key in self._keys():
            get = self._read(client, key)
            name = f"{self.table}/{b'/'.join(filter(None, key)).decode()}"
            if self._is_corrupt(name, get):
                has_corrupt_key = True
            elif get.error is not None:
                problems.append(f"{name} cannot be read: {get.error}")
            elif (values := tuple(sorted(get.outcome().data))) != self.copy.get(key, ()):
                if self._world.exemptions.use(self._loss_of(key), name):
                    self.excused.append(key)
                    continue
                problems.append(
                    f"the consumer has {[value[:24] for value in self.copy.get(key, ())]} for "
                    f"{name}, but the table has {[value[:24] for value in values]}"
                )
        # A worker keeps reporting an error while a key of its open batch cannot be read.
        if not is_idle and not has_corrupt_key:
            return [f"the consumer of {self.table} never becomes idle: {self._last_error}"]
        return problems

    def _is_corrupt(self, name: str, get: Get[bytes]) -> bool:
        """Return whether the table itself has no intact replica of a key."""
        world = self._world
        if world.atomic is not None and self._is_atomic:
            key = engine_key(world.ring.hash_key, get.table_id, get.partition_key, b"")
            exemption = world.data_loss.of_unreadable_atomic_key(key)
            return get.error is not None and world.exemptions.use(exemption, name)
        return world.checks.excuse_corruption(name)

    def _loss_of(self, key: RecordKey) -> Exemption | None:
        index = self._indexes.get(key)
        if index is None:
            return None
        return self.losses.loss_of(key, Delivery(index, self._requested_at[index]))

    def _read(self, client: SimulatedClient, key: RecordKey) -> Get[bytes]:
        """Read a key from its owners. A fallback node would stand in for a merely slow owner."""
        get = self._read_once(client, key)
        # The first request of a connection to another region can exceed a short timeout.
        return self._read_once(client, key) if isinstance(get.error, TRANSIENT_ERRORS) else get

    def _read_once(self, client: SimulatedClient, key: RecordKey) -> Get[bytes]:
        get = make_get(self.table, *key, None, None if self._is_atomic else False)
        client.call_session(lambda session: session.submit(get))
        schedule = self._world.schedule
        schedule.run_until(schedule.now + COMPLETION_TIMEOUT_US, lambda: get.done)
        return get

    def _keys(self) -> list[RecordKey]:
        """Return every key that the workloads may have written, or that was delivered."""
        world = self._world
        names = {key_name(number, world.plan.keys) for number in range(world.plan.keys)}
        if self._is_atomic:
            names = {f"{kind}{number}" for kind in "kn" for number in range(world.plan.keys)}
        for write in world.history.writes.values():
            if write.table.name == self.table:
                names.add(write.name.partition("/")[2])
        split = (name.encode().partition(b"/") for name in names)
        return sorted({(key, sort_key) for key, _, sort_key in split} | set(self.copy))


class FollowWorkload:
    """The consumers of one simulation."""

    def __init__(self, world: "World") -> None:
        self._world = world
        self.consumers = [SimulatedConsumer(world, table) for table in world.plan.followed]
        self.internal_ids: set[bytes] = set()
        # By the id of an internal table: its checker, and the method that observes its records.
        self._observers: dict[
            bytes, tuple[LostDeliveryChecker, Callable[[Process, bytes, bytes], None]]
        ] = {}

    def learn_tables(self) -> None:
        """Compute the ids of the consumers' internal tables, once the followed tables exist."""
        world = self._world
        checkers = {consumer.table: consumer.losses for consumer in self.consumers}
        for process in world.running:
            for table in process.node.registry.tables():
                consumer = ConsumerId(table.id, NAME, 0)
                receipts, lease = (
                    internal_table_id(world.ring.hash_key, name)
                    for name in (consumer.receipts_table, consumer.lease_table)
                )
                self.internal_ids.update((receipts, lease))
                if checker := checkers.get(table.name):
                    self._observers[receipts] = checker, checker.on_receipt
                    self._observers[lease] = checker, checker.on_lease

    def owns(self, key: bytes) -> bool:
        """Return whether an engine key is that of a receipt or a lease, or of a hint for one."""
        return table_id_of(key) in self.internal_ids

    def on_write(self, process: "Process", key: bytes, stored: bytes | None) -> None:
        """Observe a write of a key for which ``owns`` is true. None stands for its removal."""
        if key.startswith(SPACE_RECORDS) and table_id_of(key) in self._observers:
            checker, on_record = self._observers[table_id_of(key)]
            if stored is None:
                checker.on_removed(process, key)
            else:
                on_record(process, key, stored)

    def begin(self, duration: int) -> None:
        self.learn_tables()
        for consumer in self.consumers:
            consumer.begin(duration)

    def stop(self) -> None:
        for consumer in self.consumers:
            consumer.stop()

    def check_final_state(self, client: SimulatedClient) -> None:
        world = self._world
        expiring = [table.name for table in world.plan.tables if table.ttl_seconds]
        for consumer in self.consumers:
            if self._is_table_lost(consumer.table):
                world.count("followed tables lost with their disks")
                continue
            problems = consumer.problems(client)
            # A value may have expired between the end of the consumer's run and the comparison.
            for _ in range(EXPIRY_RETRIES if consumer.table in expiring else 0):
                problems = problems and consumer.problems(client)
            world.count("copies checked")
            if consumer.excused:
                world.count("copies with a delivery that was lost with its replicas")
            for problem in problems:
                world.fail(f"follow: {problem}")

    def _is_table_lost(self, table: str) -> bool:
        """Return whether the table itself was lost, in which case its workers raise an error."""
        world = self._world
        is_known = any(process.node.registry.by_name(table) for process in world.running)
        return not is_known and world.exemptions.use(world.data_loss.of_table(table), table)
