"""The simulated computer of one member, with its disk, its clock and their faults.

The disk and the engine outlive the machine's processes, but a power loss destroys unsynced data.
The wall clock can be skewed and can jump. A process that dies is restarted when the fault that
killed it is healed, or at the end of the run.
"""

from collections.abc import Callable
from random import Random
from typing import TYPE_CHECKING, Final, NamedTuple

from kvorum.base.probes import probe
from kvorum.model.cluster.ring import Ring
from kvorum.model.cluster.topology import Topology
from kvorum.model.key_hashing import SPACE_RECORDS
from kvorum.protocol.replicas.catch_up import mark_first_store
from kvorum.protocol.replicas.record_summary import update_summary
from kvorum.protocol.topology.sync import newest_topology
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.plans.generate_damage import WRONG_ROWS
from kvorum.simulator.runtime.damage_repair import SimulatedRepair
from kvorum.simulator.runtime.disk import Disk
from kvorum.simulator.runtime.engine import EngineWithoutChecksums, SimulatedEngine, key_of_place
from kvorum.simulator.runtime.fault_points import SimulatedFaults
from kvorum.simulator.runtime.ledger import STORE, Cause, Loss
from kvorum.simulator.runtime.process import Process
from kvorum.simulator.runtime.troubles import LATE_US, Trouble, TroubleLog
from kvorum.storage.damage_report import is_damage
from kvorum.storage.engine import EngineDamaged, StorageError
from kvorum.storage.engines.memory import MemoryEngine
from kvorum.storage.store import open_store
from kvorum.storage.stored_keys import table_key
from kvorum.storage.wal_replay import segment_number

if TYPE_CHECKING:
    from kvorum.simulator.checks.key_history import AcknowledgedCopy
    from kvorum.simulator.runtime.node_world import NodeWorld

# The wall clock time at which every simulation begins: 2026-01-01.
EPOCH: Final = 1_767_225_600_000_000
START_RETRY_US: Final = 300_000  # Delay before a failed start is retried.
UNLIMITED_BYTES: Final = 1 << 40
# One in this many starts ignores the stored summary of the records, as an earlier release does, so
# that the node must recompute its Merkle leaves.
SUMMARY_LOSS_PERIOD: Final = 4


class Snapshot(NamedTuple):
    """A backup of a machine's disk, which can be restored later."""

    disk: Disk
    records: dict[bytes, bytes]
    taken_at: int
    earlier_losses: int  # The machine's number of entries in the ledger at that time.
    is_image: bool
    is_damaged: bool


class Machine:
    """A simulated computer. ``process`` is the node that runs on it, or None if it is down."""

    def __init__(self, world: "NodeWorld", member: int, volatile: bool, topology: Topology) -> None:
        """Create a machine whose node will be started with ``topology``.

        If the node's store has a newer topology, the node uses the stored topology instead.
        """
        self.world = world
        self.member = member
        self.topology = topology
        own = next(candidate for candidate in topology.members if candidate.id == member)
        self.name, self.region = own.name, own.region
        self.volatile = volatile
        self.random = world.schedule.random_for(f"machine/{member}")
        self.disk = Disk(capacity=world.plan.disk_bytes)
        self.engine: MemoryEngine = self._new_engine()
        self.faults = SimulatedFaults(self)
        self.process: Process | None = None
        # Whether the next start is the member's first, in a cluster that is known to be new.
        self.founding = False
        # Whether the node is meant to run, and so is restarted after it dies.
        self.should_run = True
        self._start_attempts = 0
        self.has_left = False  # Whether the member has been decommissioned.
        self.is_forgotten = False  # Whether the cluster has removed the member as dead.
        self.is_declared_lost = False  # Whether the member's region has been declared lost.
        self.paused = False
        self.when_resumed: list[Callable[[], None]] = []
        self._skew: int = world.skipped_us
        self.clock_error = 0  # A further error, which the peers must correct (``clock_faults.py``).
        self.was_clock_set_back = False
        self.slowness = 1  # The factor by which disk syncs are slowed down.
        self.copies: list[AcknowledgedCopy] = []
        # By partition: when the member last started or stopped receiving the partition's writes as
        # a replica.
        self.role_changed_at: dict[int, int] = {}
        # The topologies that this node has applied, each with the time at which it was applied.
        self._applied_topologies: list[tuple[int, Topology]] = []
        # By partition: the epoch in which this member last stopped having any role for the
        # partition.
        self.released_in_epoch: dict[int, int] = {}
        self.started_at = -1
        self.has_caught_up = False  # Whether the node has ever finished catching up.
        # Whether the node has reported lost changes before all members had first caught up.
        self.forgot_changes_early = False
        self.has_damaged_files = False  # Whether a fault has damaged the current disk.
        self.repair = SimulatedRepair(self)
        self.troubles = TroubleLog()
        for trouble in (Trouble.DOWN, Trouble.NO_DATA):
            self.troubles.set(trouble, True, world.schedule.now)

    def _new_engine(self) -> SimulatedEngine:
        return (SimulatedEngine if self.world.plan.checksummed else EngineWithoutChecksums)(self)

    def put_in_force(self, topology: Topology) -> None:
        """Record that the node has applied a topology."""
        self._applied_topologies.append((self.world.schedule.now, topology))

    def has_damaged(self, lo: bytes, hi: bytes) -> bool:
        return isinstance(self.engine, SimulatedEngine) and self.engine.has_damaged(lo, hi)

    @property
    def newest_topology(self) -> Topology:
        return self._applied_topologies[-1][1] if self._applied_topologies else self.topology

    def fewest_owners(self, key: bytes, since: int) -> int:
        """Return the lowest number of owners that a key has had since the time ``since``.

        Only the topologies that this node has applied are considered.
        """
        rings = [
            Ring(topology, self.member) for at, topology in self._applied_topologies if at >= since
        ]
        before = [topology for at, topology in self._applied_topologies if at < since]
        rings.append(Ring(before[-1] if before else self.topology, self.member))
        return min(len(ring.owners_of_engine_key(key)) for ring in rings)

    def draw(self, size: int) -> bytes:
        return self.world.schedule.random_for(f"ids/{self.member}").randbytes(size)

    def wall(self) -> int:
        return EPOCH + self.world.schedule.now + self._skew + self.clock_error

    @property
    def skew(self) -> int:
        """The error of the wall clock, in microseconds."""
        return self._skew

    @skew.setter
    def skew(self, skew: int) -> None:
        self.was_clock_set_back |= skew < self._skew
        self._skew = skew

    def note(self, text: str) -> None:
        self.world.schedule.note(f"{self.name}: {text}")

    def sync_delay(self) -> int:
        delay, now = self.world.plan.disk_delay, self.world.schedule.now
        if not self.world.plan.steady:
            delay = delay // 2 + self.random.randrange(delay)
            if self.random.random() < 0.02:
                delay *= 10
        delay *= self.slowness
        if delay >= LATE_US:
            self.troubles.note(Trouble.LATE_SYNC, now, now + delay)
        return delay

    def stored(self, key: bytes) -> bytes | None:
        """Return a key's stored value, or None if the key is absent or the node is down."""
        return self.process.stored(key) if self.process is not None else None

    @property
    def rows(self) -> dict[bytes, bytes]:
        """The rows of the engine by their engine keys, disregarding faults that mislead reads."""
        return {key_of_place(place): row for place, row in self.engine.records.items()}

    def place_of(self, key: bytes) -> bytes:
        """Return the key under which the engine holds a row, or would hold a new one."""
        return table_key(key) if key.startswith(SPACE_RECORDS) and not self.volatile else key

    def true_row(self, key: bytes) -> bytes | None:
        """Return ``rows.get(key)``, without building that dict."""
        return self.engine.records.get(self.place_of(key)) or None

    # Starting and stopping.

    def start(self) -> None:
        """Start the node unless it is running. If the start fails, retry it later."""
        if not self.should_run:
            return
        if self.process is not None and self.process.stopping is not None:
            # Finish a shutdown that is still in progress, so that the node can start now.
            self.stop_clean()
        if self.process is not None:
            return
        world = self.world
        plan = world.plan
        world.network.power_on(self.member)
        if not self.repair.may_start():
            return
        if self.volatile:
            self.engine = MemoryEngine()
        self._start_attempts += 1
        try:
            store = open_store(
                None if self.volatile else self.disk,
                self.engine,
                cluster_id=world.ring.cluster_id,
                member_id=self.member,
                member_name=self.name,
                draw=self.draw,
                freeze_bytes=plan.freeze_bytes,
                limit_bytes=plan.limit_bytes,
                faults=self.faults,
                update_summary=update_summary if self._keeps_summary() else None,
                tolerates_damage=self.repair.current.tolerates_damage,
            )
        except OSError as error:
            self.note(f"cannot start: {error}")
            world.count("starts that failed")
            world.schedule.after(START_RETRY_US, self.start)
            return
        except StorageError as error:
            if is_damage(error):
                self.repair.on_failed_start(str(error), has_opened=False)
                return
            world.fail(f"no start: {self.name}: {error}")
            self.should_run = False
            return
        topology = newest_topology(store, self.topology)
        if self.founding:
            mark_first_store(store, Ring(topology))
            self.founding, self.has_caught_up = False, True
        if all(candidate.id != self.member for candidate in topology.members):
            self.note("does not start: it has left the cluster")
            self.should_run = False
            self.has_left = True
            world.schedule.after(0, world.depart, self)
            return
        self.note(
            f"starts as {store.store_id.hex()} ({'clean' if store.clean_start else 'new id'})"
        )
        self.started_at = world.schedule.now
        world.observer.on_start(self)
        try:
            self.process = process = Process(self, store, plan.config)
        except EngineDamaged as error:
            self.repair.on_failed_start(str(error), has_opened=True)
            return
        self.repair.attach(process)
        if self.repair.report.is_in_place and isinstance(self.engine, SimulatedEngine):
            struck = [*self.engine.wrong_rows, *self.engine.unreadable_rows]
            self.engine.forget_hidden_rows()
            for key in map(key_of_place, struck):
                # The node has discarded or masked the row, and its log had no newer one.
                if key.startswith(SPACE_RECORDS) and not process.stored(key):
                    probe("simulator.wrong_row_discarded")
                    self.note_loss(Cause.SET_ASIDE, key)
        process.begin()

    def _keeps_summary(self) -> bool:
        """Return whether this start uses the stored summary of the records."""
        if (self._start_attempts + self.member) % SUMMARY_LOSS_PERIOD:
            return True
        plan = self.world.plan
        kinds = [fault.kind for fault in plan.faults if fault.node == self.member]
        if plan.checksummed or not any(kind in WRONG_ROWS for kind in kinds):
            return False
        # Recomputed leaves would describe the wrong rows, so the node could never find those.
        self.world.exemptions.avoid(Exemption.UNNOTICED_DAMAGE)
        return True

    def kill(self) -> None:
        """Kill the process. Everything that it has written to its files is kept."""
        self._end(power=False)

    def restart_if_failed(self) -> None:
        """Restart the process if its store has failed, as an operator would."""
        if self.process is not None and self.process.store.failed:
            self.kill()
        self.start()

    def lose_power(self) -> None:
        """Cut the machine's power, which loses some or all of its unsynced data."""
        self._end(power=True)
        self.disk.crash(self.random)
        self.world.network.power_off(self.member)

    def _end(self, power: bool) -> None:
        process = self.process
        self.paused = False
        self.when_resumed.clear()
        self.world.observer.on_death(self, power)
        if power:
            self.note_loss(Cause.POWER_LOSS)
        self.repair.reset()
        if process is None:
            return
        self.note("loses power" if power else "is killed")
        self._note_stop(process)
        process.leave(power)
        process.store.close_abruptly()
        self.process = None
        self.world.observe(self)
        if self.has_left:  # The node was shutting down, and will not be started again.
            probe("simulator.killed_after_leaving")
            self.world.depart(self)

    def _note_stop(self, process: Process) -> None:
        self.world.exemptions.use(Exemption.RESTARTED_BY_OPERATOR.when(bool(process.store.failed)))
        self.note_loss(Cause.MEMORY if self.volatile else Cause.STOP)

    def stop(self) -> None:
        """Shut the node down gracefully, so that it first responds to its open requests."""
        if self.process is not None and not self.paused:
            self.process.stop()

    def stop_clean(self) -> bool:
        """Stop the node cleanly and immediately. Return whether it wrote its clean-stop marker."""
        process = self.process
        if process is None or self.paused:
            return False
        clean = process.stop_clean()
        self._note_stop(process)
        self.note("stops cleanly" if clean else "stops without a clean-stop marker")
        self.world.observer.on_death(self, False)
        self.process = None
        self.world.observe(self)
        self.repair.reset()
        if self.has_left:
            self.world.depart(self)
        return clean

    def pause(self) -> None:
        self.paused = True
        self.world.observe(self)

    def resume(self) -> None:
        """Resume a paused process, unless the machine is meant to remain unavailable."""
        if (self.should_run or self.has_left) and self.paused:
            self.paused = False
            jobs, self.when_resumed = self.when_resumed, []
            if self.process is not None:
                self.process.wake(self.world.schedule.now)
            for job in jobs:
                job()

    # Disk faults.

    def wipe(self) -> None:
        """Replace the disk with an empty one. The node must be down."""
        self.disk = Disk(capacity=self.disk.capacity)
        self.repair.reset()
        self.lose_data(Cause.NEW_DISK)
        self.topology = self.world.topology_for_new_disk(self)

    def lose_data(self, cause: Cause) -> None:
        """Give the machine an empty engine, and tell the checkers that all its data is gone."""
        assert self.process is None
        self.has_damaged_files = False
        self.engine = self._new_engine()
        self.note_loss(cause)

    def snapshot(self, image: bool = False) -> Snapshot:
        """Return a backup of the disk, which lacks the writes that have not reached the log.

        See ``Disk.copied`` for the meaning of ``image``.
        """
        moment = self.world.schedule.now
        process = self.process
        if process is not None and process.store.written_position < process.store.position:
            probe("simulator.backup_lacks_buffered_writes")
            moment = process.logged_at
        return Snapshot(
            self.disk.copied(image),
            dict(self.engine.records),
            moment,
            self.world.ledger.count(self),
            image,
            self.has_damaged_files,
        )

    def restore(self, snapshot: Snapshot) -> None:
        """Roll the disk back to a snapshot, as restoring a backup would."""
        assert self.process is None
        self.disk = snapshot.disk
        self.has_damaged_files = snapshot.is_damaged
        self.repair.reset()
        self.disk.free_bytes = UNLIMITED_BYTES
        self.engine = self._new_engine()
        self.engine.commit([], [], sorted(snapshot.records.items()))
        # Peers learn of a node's writes only once in each probe interval.
        age_us = self.world.schedule.now - snapshot.taken_at
        is_recent = 0 < age_us < self.world.plan.config.probe_interval_ms * 1000
        loss = Loss(
            Cause.ROLLBACK,
            self.world.schedule.now,
            kept_until=snapshot.taken_at,
            earlier_losses=snapshot.earlier_losses,
            is_silent=snapshot.is_image or is_recent,
        )
        self._record(loss)

    def flip_log_bit(self, random: Random) -> str:
        """Flip a bit in the write-ahead log of a stopped node, and describe its location."""
        assert self.process is None
        names = [name for name in self.disk.names() if segment_number(name) >= 0]
        if not names:
            return ""
        name = random.choice(names)
        at = self.disk.flip(name, random)
        self.note_log_damage()
        return f"{name} at {at}"

    def note_log_damage(self) -> None:
        self.has_damaged_files = True
        self.note_loss(Cause.DAMAGED_LOG)

    def note_loss(self, cause: Cause, key: bytes = b"") -> None:
        """Enter a loss into the ledger. ``key`` limits it to one record."""
        self._record(Loss(cause, self.world.schedule.now, key))

    def _record(self, loss: Loss) -> None:
        self.world.ledger.record(self, loss)
        if loss.cause in STORE:
            self.troubles.set(Trouble.NO_DATA, True, loss.at)
        self.world.observer.on_loss(self, loss)

    def took_over(self, key: bytes, since: int) -> bool:
        """Return whether the member has gained or lost a key's partition since ``since``.

        Until the member has caught up with such a change, its earlier data for the key may be in a
        hint or on other nodes.
        """
        return self.role_changed_at.get(self.world.ring.partition_of_engine_key(key), -1) >= since

    def rot(self, key: bytes) -> None:
        """Flip a bit of one record in the engine."""
        place = self.place_of(key)
        stored = bytearray(self.engine.records[place])
        at = self.random.randrange(len(stored))
        stored[at] ^= 1 << self.random.randrange(8)
        self.engine.records[place] = bytes(stored)
        self.has_damaged_files = True
        self.note_lost_record(key)

    def note_lost_record(self, key: bytes) -> None:
        """Tell the checkers that damage has destroyed this machine's copy of a record."""
        self.note_loss(Cause.CORRUPT_RECORD, SPACE_RECORDS + key[1:])
