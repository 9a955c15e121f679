"""A simulated process, which drives the real node, store and links with an event loop.

Each event loop iteration (a "turn") sets the clocks, handles the input that has arrived and fires
the timers that are due. It ends with one write to the log, followed by the output of each
connection. A sync takes virtual time, and completes in a separate iteration that sends the
durability notifications. Frozen memtables are flushed to the engine between iterations. A process
can be killed at any point, even while an iteration is ending.

An iteration takes no virtual time unless the plan assigns a cost to messages or background work. In
that case its log write and output are delayed by that cost, and input that arrives in the meantime
waits for the next iteration.
"""

from collections.abc import Callable
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any, Final

from kvorum.base.config import NodeConfig
from kvorum.base.overrides import override
from kvorum.base.probes import probe
from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.registry import FEATURES
from kvorum.model.cluster.peer_selection import on_demand_members
from kvorum.model.cluster.ring import Ring
from kvorum.model.cluster.topology import Topology
from kvorum.model.keyspace import SPACE_HINTS, SPACE_RECORDS
from kvorum.protocol.connections.authorization import Access
from kvorum.protocol.connections.inbound import STOPPED, CleanShutdown, InboundSessions
from kvorum.protocol.connections.session import RefusedWrites
from kvorum.protocol.environment import Environment
from kvorum.protocol.node import Node
from kvorum.protocol.topology.sync import newest_topology
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.plans.plan import SECRET
from kvorum.simulator.runtime.connections import (
    SimulatedConnection,
    SimulatedInboundConnection,
    SimulatedOutboundConnection,
    SimulatedPeers,
)
from kvorum.simulator.runtime.disk import SyncSnapshot
from kvorum.simulator.runtime.engine import SimulatedEngine
from kvorum.simulator.runtime.network import End
from kvorum.storage.engine import EngineDamaged, EngineFull
from kvorum.storage.flush import MemtableFlush, sync_now
from kvorum.storage.store import Store
from kvorum.storage.wal import WalSyncTicket
from kvorum.storage.write_buffer import ENTRY_OVERHEAD_BYTES, strip_checksum

if TYPE_CHECKING:
    from kvorum.simulator.runtime.machine import Machine

FLUSH_SLICE_DELAY_US: Final = 200  # The delay between two chunks of a memtable flush.
ENGINE_FULL_PAUSE_US: Final = 100_000
# A node runs the steps of a clean shutdown at this interval, whether or not they have work.
STOP_STEP_US: Final = 10_000

# Log events that no injected fault can explain. If a node logs one, the simulation fails.
UNEXPECTED_EVENTS: Final = ("bad_frames", "client_cut_off")
ALIVE: Final = 0
DIES_BEFORE_LOG: Final = 1
DIES_AFTER_LOG: Final = 2
DIES_HALF_FLUSHED: Final = 3


class ProcessDied(Exception):
    """Raised to unwind an event loop iteration in which the process is killed."""


class SimulatedEnvironment(Environment):
    """The environment of one simulated process."""

    def __init__(self, process: "Process") -> None:
        self._process = process
        machine = process.machine
        super().__init__(process.config)
        self.now = process.steady()
        self.wall = machine.wall()
        self.random = machine.random
        self.faults = machine.faults
        others = [member for member in process.topology.members if member.id != machine.member]
        mesh_limit = process.config.mesh_members_max
        self.on_topology(others, on_demand_members(process.topology, machine.member, mesh_limit))

    @override
    def random_of(self, part: str) -> Random:
        machine = self._process.machine
        return machine.world.schedule.random_for(f"machine/{machine.member}/{part}")

    @override
    def free_disk_space(self) -> int | None:
        # Without a size, the fault ``full_disk`` strikes unannounced, as a disk quota does.
        machine = self._process.machine
        return machine.disk.free_space() if machine.world.plan.disk_bytes else None

    @override
    def entropy(self, size: int) -> bytes:
        return self._process.machine.draw(size)

    @override
    def report(self, event: str, **detail: Any) -> None:
        machine = self._process.machine
        if machine.world.formatter is not None:
            machine.world.formatter.reported(machine.name, event, detail)
        self._process.machine.note(f"{event} {detail}" if detail else event)
        if event in UNEXPECTED_EVENTS:
            self._process.report_failure(f"{event}: {detail}")
        machine.has_caught_up |= event == "caught_up" and not detail["still_behind"]
        if event == "changes_forgotten" and machine.world.plan.started_by_hand:
            members = machine.world.all_machines.values()
            machine.forgot_changes_early |= not all(one.has_caught_up for one in members)
        # A record that a damaged engine has hidden or brought back can lack its due row.
        lacks_rows = event == "due_rows_restored" and not machine.has_damaged(
            SPACE_RECORDS, SPACE_HINTS
        )
        if lacks_rows and not machine.world.exemptions.use(
            Exemption.UNCORRECTABLE_CLOCKS.when(machine.was_clock_set_back)
        ):
            machine.world.fail(f"due index: the scrub of {machine.name} has restored missing rows")
        if event == "disk_rolled_back":
            machine.world.ledger.on_rollback_revealed(machine, machine.world.schedule.now)
        if event == "topology_in_force":
            machine.world.on_topology(machine, self._process.node.ring.topology)

    @override
    def leave(self, reason: str) -> None:
        machine = self._process.machine
        if machine.should_run:
            machine.note(f"leaves: {reason}")
            machine.should_run = False
            machine.has_left = True
            machine.world.schedule.after(0, machine.stop)

    @override
    def stop(self, reason: str) -> None:
        self._process.report_failure(f"the node stopped itself: {reason}")


class Process:
    """The lifetime of a node's process, from opening its store to its death or clean stop."""

    def __init__(self, machine: "Machine", store: Store, config: NodeConfig) -> None:
        self.machine = machine
        self.world = machine.world
        self.schedule = machine.world.schedule
        self.config = config
        self.store = store
        self.alive = True
        self.stopping: CleanShutdown | None = None
        # The write-ahead log position at which this process stored each write, by dot (write id).
        self.dot_positions: dict[bytes, int] = {}
        # The value that the node's eviction counter had when a hint was last removed. If the
        # counter is higher at the next removal, that removal was an eviction.
        self.hints_shed = 0
        # Whether a checker is reading the store. No faults are injected into such reads.
        self.is_being_inspected = False
        # The point in the next event loop iteration at which the process will be killed, if any.
        self.dies = ALIVE
        self.peers: SimulatedPeers  # The connections to other members. Set by ``begin``.
        self.unsent: list[SimulatedConnection] = []
        # Connections whose remaining input is deferred until all new input has been handled.
        self.put_off: dict[SimulatedConnection, None] = {}
        self._deferred: list[Callable[[], None]] = []
        # By key, the checks of this iteration's writes that rest on a wrong row. They run only if
        # the node overlooks the damage, because the writes are otherwise neither logged nor sent.
        self.unchecked_writes: dict[bytes, list[Callable[[], None]]] = {}
        self.close_after_turn: list[SimulatedConnection] = []
        self._inbox: list[tuple[SimulatedConnection, Callable[[bytes], None], bytes]] = []
        self._turn_at = -1
        self._syncing: WalSyncTicket | None = None
        self._sync_is_slow = False  # Whether the sync in progress began while the disk was slow.
        self._flushing = False
        self._refused_writes = RefusedWrites()
        # The last time at which all writes had reached the write-ahead log.
        self.logged_at = self.schedule.now
        self.messages = 0  # The number of messages received so far.
        # Whether an event loop iteration has run, but its simulated CPU time has not elapsed yet.
        self._in_turn = False
        # Jobs that wait for the end of the current iteration.
        self._after_turn: list[Callable[[], None]] = []
        self._timer_slack = machine.world.plan.timer_slack
        self._gather = machine.world.plan.gather
        self._started_at = self.schedule.now - machine.random.randrange(1, 1 << 32)
        self.topology: Topology = newest_topology(store, machine.topology)
        self._damage: list[str] = []  # The store's damage reports in this iteration.
        store.buffer.on_damage = self._damage.append
        self.world.observer.watch(self)
        self.env = SimulatedEnvironment(self)
        self.node: Node = Node(
            self.env,
            store,
            Ring(self.topology),
            config,
            machine.member,
            FEATURES,
            given=machine.topology,
        )
        self.accepted: InboundSessions = InboundSessions(self.node, config)
        if machine.world.plan.users:
            self.accepted.access = Access(self.node, (SECRET,), True)
        if machine.world.plan.dynamodb or machine.world.plan.backup_service_starts:
            # Imported here, so that other simulated clusters start without loading the API.
            from kvorum.simulator.runtime.dynamodb import SimulatedApiRuntime

            SimulatedApiRuntime(self).start()

    def stored(self, key: bytes) -> bytes | None:
        """Read a key from the store on behalf of a checker, without injecting any faults."""
        buffer = self.store.buffer
        if self.machine.has_damaged_files and not buffer.overrides(key):
            # A checker must neither believe the damaged engine, nor reveal the damage to the node.
            row = self.machine.true_row(key)
            return None if row is None else strip_checksum(key, row)
        self.is_being_inspected = True
        notes_reads, buffer.notes_reads = buffer.notes_reads, False
        entry = self.store.get(key)
        buffer.notes_reads = notes_reads
        self.is_being_inspected = False
        return entry

    def _memtable_bytes(self) -> int:
        """Return the memtable size. If it is full, add the Raft entries that it must still take."""
        buffer = self.store.buffer
        size = buffer.bytes
        if size >= buffer.limit_bytes:
            groups = self.node.feature(AtomicTables).groups
            for log in filter(None, map(groups.loaded, groups.active_logs)):
                size += sum(len(entry) + ENTRY_OVERHEAD_BYTES for entry, _ in log.unapplied)
        return size

    def cannot_read(self, key: bytes) -> bool:
        """Return whether a key's row is in an unreadable part of the engine, and nowhere else."""
        engine = self.machine.engine
        return (
            isinstance(engine, SimulatedEngine)
            and self.machine.place_of(key) in engine.unreadable_rows
            and not self.store.buffer.overrides(key)
        )

    def may_misread(self, key: bytes) -> bool:
        """Return whether a damaged engine may have misled this iteration about a key."""
        buffer = self.store.buffer
        if buffer.was_misled if self.machine.repair.current.tolerates_damage else buffer.damage:
            return True
        return key in self.unchecked_writes or self.has_wrong_row(key)

    def has_wrong_row(self, key: bytes) -> bool:
        """Return whether a read of a key would now miss its row, or return an outdated one."""
        engine = self.machine.engine
        return (
            isinstance(engine, SimulatedEngine)
            and self.machine.place_of(key) in engine.wrong_rows
            and not self.store.buffer.overrides(key)
        )

    def steady(self) -> int:
        return self.schedule.now - self._started_at

    def moment_of(self, steady: int) -> int:
        """Convert a reading of this process's monotonic clock to simulation time."""
        return steady + self._started_at

    def report_failure(self, text: str) -> None:
        """Report a failure because the node did something that no injected fault explains."""
        self.world.fail(f"{self.machine.name}: {text}")

    def begin(self) -> None:
        """Start accepting connections, and connect to the other members."""
        self.world.network.listen(self.machine.member, self._on_accepted)
        self.env.peers = self.peers = SimulatedPeers(self)
        topology = self.node.ring.topology
        # Report the stored topology to the simulation. The node's previous process stored this
        # topology, but died before it could report it.
        if topology.epoch > self.world.ring.epoch:
            self.world.on_topology(self.machine, topology)
        self.wake(self.schedule.now)

    # Connections.

    def _on_accepted(self, end: End) -> None:
        SimulatedInboundConnection(self, end).session.begin()

    def arrived(
        self, connection: SimulatedConnection, job: Callable[[bytes], None], data: bytes
    ) -> None:
        """Queue input for the next event loop iteration.

        The input is skipped if the connection has closed by then.
        """
        if self.alive:
            self._inbox.append((connection, job, data))
            self.wake(self.schedule.now + self._gather)

    # The event loop.

    def wake(self, time: int) -> None:
        if self.alive and (self._turn_at < 0 or time < self._turn_at):
            if time < self.schedule.now:
                time = self.schedule.now
            self._turn_at = time
            self.schedule.at(time, self._turn)

    def defer(self, job: Callable[[], None]) -> None:
        """Run a job after the input of the current event loop iteration, or of the next one."""
        self._deferred.append(job)
        self.wake(self.schedule.now)

    def _turn(self) -> None:
        if not self.alive or self._in_turn or self._turn_at != self.schedule.now:
            return
        if self.machine.paused:
            self._turn_at = -1
            return
        self.run_turn(None)

    def run_turn(self, result: Callable[[], None] | None) -> None:
        """Run one event loop iteration. If ``result`` is given, it is called before any input."""
        env = self.env
        env.now = self.steady()
        env.wall = self.machine.wall() + env.clock_correction
        self.node.peer_clocks.refresh()
        messages, units = self.messages, self.node.background.spent
        buffered = self._memtable_bytes()
        try:
            if result is not None:
                result()
            inbox, self._inbox = self._inbox, []
            for connection, job, data in inbox:
                if not connection.closed:
                    job(data)
            deadline = self.node.next_deadline()
            if 0 <= deadline <= env.now:
                self.node.advance()
            while self.put_off or self._deferred:
                deferred, self._deferred = self._deferred, []
                for deferred_job in deferred:
                    deferred_job()
                put_off, self.put_off = self.put_off, {}
                for connection in put_off:
                    connection.go_on()
            self.node.read_checks.check_reads()
            self._stop_if_damaged()
        except ProcessDied:
            return
        except EngineDamaged:
            self._on_engine_damaged()
            return
        while self.unchecked_writes:
            for check in self.unchecked_writes.popitem()[1]:
                check()
        self.world.observe(self.machine)
        self.world.observer.on_turn(self, buffered)
        plan = self.world.plan
        cost = (self.messages - messages) * plan.message_cost
        cost += (self.node.background.spent - units) * plan.unit_cost
        if cost:
            env.busy_us += cost
            self._in_turn = True
            self._turn_at = self.schedule.now
            self.schedule.after(cost, self._work_is_done)
        else:
            self._finish_turn()

    def _after(self, delay: int, job: Callable[..., object], *arguments: Any) -> None:
        """Run a job between two event loop iterations, as soon as possible after ``delay``."""
        self.schedule.after(delay, self._act, job, *arguments)

    def _act(self, job: Callable[..., object], *arguments: Any) -> None:
        if not self.alive:
            return
        if self.machine.paused:
            self.machine.when_resumed.append(partial(self._act, job, *arguments))
        elif self._in_turn:
            self._after_turn.append(partial(self._act, job, *arguments))
        else:
            job(*arguments)

    def _work_is_done(self) -> None:
        if not self.alive:
            return
        if self.machine.paused:
            self.machine.when_resumed.append(self._work_is_done)
            return
        self._finish_turn()
        waiting, self._after_turn = self._after_turn, []
        for job in waiting:
            job()

    def _finish_turn(self) -> None:
        self._in_turn = False
        try:
            self._end_turn()
        except ProcessDied:
            return
        self._turn_at = -1
        self.node.stop_idle_sweep()
        if self.unsent or self.env.dirty or self._inbox or self.put_off or self._deferred:
            self.wake(self.schedule.now + self._gather)
        else:
            deadline = self.node.next_deadline()
            if deadline >= 0:
                self.wake(deadline + self._started_at + self._timer_slack)

    def _end_turn(self) -> None:
        if self.dies == DIES_BEFORE_LOG:
            self._die()
        logged = self.store.end_turn()
        if logged:
            self.logged_at = self.schedule.now
        if logged and not (self.unsent or self.env.dirty or self.dies or self.close_after_turn):
            if self.store.position > self.store.durable_position:
                self.keep_disk_busy()
            return
        if not logged:
            self.world.count("turns not logged")
            self._refused_writes.on_refused(self.node, self.unsent)
        elif self.dies == DIES_AFTER_LOG:
            self._die()
        env = self.env
        dirty, env.dirty[:] = list(env.dirty), []
        for link in dirty:
            self.peers.write(link, link.take_frames(env.now))
        unsent, self.unsent[:] = list(self.unsent), []
        if self.dies == DIES_HALF_FLUSHED:
            del unsent[len(unsent) // 2 :]
        for connection in unsent:
            connection.flush()
        if self.dies:
            self._die()
        for finished in self.close_after_turn:
            finished.hang_up()
        self.close_after_turn.clear()
        self.keep_disk_busy()

    def _stop_if_damaged(self) -> None:
        """End the process before any effect of this iteration, if the repair asks for that."""
        if self._damage and self.alive:
            self.machine.repair.on_damage(self._damage[-1], self.store.buffer.was_misled)
            self._damage.clear()
        if not self.alive:
            raise ProcessDied

    def _on_engine_damaged(self) -> None:
        """Handle an error that has aborted some work. A real node would have stopped before."""
        self.machine.repair.on_damage("a block of the engine has a wrong checksum", True)
        if self.alive:
            self.machine.repair.restart()

    def _die(self) -> None:
        self.machine.kill()
        raise ProcessDied

    # Disk activity.

    def keep_disk_busy(self) -> None:
        """Start a log sync and a memtable flush, if they are needed."""
        buffer = self.store.buffer
        if buffer.wants_freeze:
            buffer.freeze()
        ticket = None if buffer.is_sync_postponed else buffer.begin_sync()
        if ticket is not None:
            self._syncing = ticket
            self._sync_is_slow = self.machine.slowness > 1
            moment = self.machine.disk.moment()
            self._after(self.machine.sync_delay(), self._sync_ends, ticket, moment)
        if buffer.frozen is not None and not self._flushing and not buffer.failed:
            frozen = buffer.flushable
            if frozen is not None:
                self._flushing = True
                self._after(
                    FLUSH_SLICE_DELAY_US, self._flush_slice, MemtableFlush(buffer.layout, frozen)
                )

    def sync_setup(self) -> None:
        """Make durable what a workload has stored directly in the node, before any fault."""
        self.store.end_turn()
        sync_now(self.store.buffer)
        if self._syncing is not None:  # That sync began earlier, and has prevented another one.
            probe("simulator.setup_during_sync")
            disk = self.machine.disk
            for name in disk.names():
                disk.open(name).sync()
            disk.sync_folder()

    @property
    def syncs_slowly(self) -> bool:
        """Whether a sync is in progress that began while the disk was slow."""
        return self._syncing is not None and self._sync_is_slow

    def _sync_ends(self, ticket: WalSyncTicket, moment: SyncSnapshot) -> None:
        if self._syncing is not ticket:
            return
        self._syncing = None
        error = None
        try:
            self.machine.disk.as_of(moment, ticket.run)
        except OSError as failure:
            error = failure
        self.run_turn(lambda: self._synced(ticket, error))

    def _synced(self, ticket: WalSyncTicket, error: OSError | None) -> None:
        self.store.buffer.finish_sync(ticket, error)
        if error:
            self.world.count("failed syncs")
            return
        self.node.on_durable()
        self.accepted.on_durable()

    def _flush_slice(self, commit: MemtableFlush) -> None:
        if not commit.done:
            try:
                commit.commit_chunk()
            except EngineDamaged:
                self._on_engine_damaged()
                return
            except EngineFull:
                self.world.count("engine full")
                self._after(ENGINE_FULL_PAUSE_US, self._flush_slice, commit)
                return
            self._after(FLUSH_SLICE_DELAY_US, self._flush_slice, commit)
            return
        self._flushing = False
        self.store.buffer.retire()
        self.world.count("memtables moved into the engine")
        self.keep_disk_busy()

    # Shutdown.

    def stop(self) -> None:
        """Shut down gracefully, as on SIGTERM, after responding to the open requests."""
        if self.stopping is None:
            self.world.network.listen(self.machine.member, None)
            self.stopping = CleanShutdown(self.accepted, self.config.stop_timeout_ms * 1000)
            self._act(self._stop_on)

    def _stop_on(self) -> None:
        """Run the next step of a graceful shutdown in its own event loop iteration."""
        self.run_turn(self._take_stop_step)

    def _take_stop_step(self) -> None:
        assert self.stopping is not None
        pause = self.stopping.advance_stop()
        if pause == STOPPED:
            self.machine.repair.on_drained()
            self._stop_if_damaged()
            self._after(0, self.machine.stop_clean)
        else:
            self._after(pause and STOP_STEP_US, self._stop_on)

    def stop_clean(self) -> bool:
        """Stop immediately, after syncing all data and writing the clean-stop marker."""
        if self._in_turn and not self.dies:
            self._finish_turn()
        ticket = self._syncing
        self._syncing = None
        env = self.env
        env.now = self.steady()
        env.wall = self.machine.wall() + env.clock_correction
        self.node.peer_clocks.refresh()
        if ticket is not None:
            error = None
            try:
                ticket.run()
            except OSError as failure:
                error = failure
            self.store.buffer.finish_sync(ticket, error)
        self.node.membership.leave()
        clean = self.store.close_clean(self.node.clock.last, self.node.checkpoint())
        if clean:
            for connection in self.peers.connections:
                assert isinstance(connection, SimulatedConnection)
                connection.flush()
        self.leave(power=False)
        return clean

    def leave(self, power: bool) -> None:
        """End the process and its connections. ``power`` is true if the machine lost power."""
        self.alive = False
        self.world.network.listen(self.machine.member, None)
        open_here = [session.connection for session in self.accepted.open]
        for connection in (*open_here, *self.peers.connections, *self.close_after_turn):
            assert isinstance(connection, SimulatedConnection)
            connection.closed = connection.gone = True
            if isinstance(connection, SimulatedOutboundConnection):
                connection.attempt.abandoned = True
            if connection.socket is not None:
                if power:
                    connection.socket.vanish()
                else:
                    connection.socket.close()
        self.world.add_counters(self)
