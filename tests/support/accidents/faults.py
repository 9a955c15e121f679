"""Injects accidents into a simulated cluster, and records which replicas they have touched."""

from collections import defaultdict
from contextlib import suppress

from kvorum.model.keyspace import SPACE_LOG, SPACE_RAFT_STATE, SPACE_RECORDS
from kvorum.protocol.health.survey import is_refilled
from kvorum.protocol.inspection.status import summary_of
from kvorum.simulator.faults.membership_changes import add_member, decommission
from kvorum.simulator.plans.plan import SECOND, PlannedFault
from kvorum.simulator.runtime.fault_points import SimulatedFaults
from kvorum.simulator.runtime.ledger import Cause
from kvorum.simulator.runtime.machine import SUMMARY_LOSS_PERIOD, UNLIMITED_BYTES, Machine
from kvorum.storage.damage_report import DamageReport, RepairStage, write_damage_report
from kvorum.storage.engine import EngineDamaged
from kvorum.storage.wal_replay import segment_name, segment_number
from tests.support.accidents.files import WatchedFiles
from tests.support.accidents.plans import ALL

HUNG_SECONDS = 150  # Longer than the checks take.
LATE_STAGES = (RepairStage.CONFIRMED, RepairStage.REFILLING)
ROW_SPACES = {
    "corrupt change": SPACE_LOG,
    "unreadable change": SPACE_LOG,
    "lost vote": SPACE_RAFT_STATE,
}


class _StalledAntiEntropy(SimulatedFaults):
    def __init__(self, machine, is_stalled):
        super().__init__(machine)
        self._is_stalled = is_stalled

    def hit(self, name):
        return name == "exchange.question_lost" and self._is_stalled()


class Faults:
    """The accidents of one run. Nodes are identified by their member ids."""

    def __init__(self, cluster, random, plan):
        self._cluster, self._world, self._random = cluster, cluster._world, random
        self.down, self.hung, self.full = set(), set(), set()
        self.forgetful = set()  # The nodes that may have lost any part of their Raft state.
        self.touched = defaultdict(set)  # By the key of a row, the nodes on which it is damaged.
        self.unreadable_logs = defaultdict(set)  # The nodes, by the partition of the Raft log.
        self.lost_logs = set()  # The nodes that may have lost any write.
        # The nodes that were being refilled when another lost data. They must keep old files.
        self.without_source = set()
        self._worn = set()  # The nodes that have reached their limit of refills.
        self._first_rows, self._first_logs = {}, {}
        self._stalls_refills = plan.stalls_refills
        self.files = {}
        for member, machine in self._world.machines.items():
            self.files[member] = WatchedFiles(
                machine, plan.crashes, plan.loses_power, plan.has_room
            )
            machine.faults = _StalledAntiEntropy(machine, lambda: bool(self.stalled))
        self._new_disks = set()
        # With this, a node on an engine without checksums keeps the summary of its records.
        self._world.plan.faults = tuple(PlannedFault(0, "hidden_rows", one) for one in range(1, 9))

    @property
    def stalled(self):
        """The nodes that have new files, if no anti-entropy may fill them."""
        if not self._stalls_refills:
            return set()
        return self._new_disks | {one for one in self.files if self.files[one].set_aside_at >= 0}

    def stalled_in(self, partition):
        """Return the nodes whose damaged rows in a partition no anti-entropy may repair."""
        ring = self._world.ring
        return {
            member
            for key, members in self.touched.items()
            if self.stalled and key.startswith(SPACE_RECORDS)
            if ring.partition_of_engine_key(key) == partition
            for member in members
        }

    def remember_rows(self):
        """Keep the current rows and logs, so that an accident can bring them back."""
        for machine in self._world.machines.values():
            self._first_logs[machine.member] = machine.snapshot()
            self._flush(machine)
            self._first_rows[machine.member] = machine.rows

    def inject(self, accident):
        world = self._world
        self._cluster.record_step(f"accident: {accident}")
        # A node that has given up its files is not an intact replica until it has caught up.
        self.forgetful |= {one.member for one in world.machines.values() if _is_refilling(one)}
        if accident.kind == "join":
            add_member(world)
            return
        for machine in list(world.machines.values()):
            if accident.node in (ALL, machine.name) and machine.member not in self.down:
                self._strike(machine, accident.kind)

    def _strike(self, machine, kind):
        cluster, member = self._cluster, machine.member
        match kind:
            case "kill" | "replacement" | "power loss":
                (machine.lose_power if kind == "power loss" else machine.kill)()
                self.down.add(member)
            case "network partition":
                cluster.partition(machine.name, at_once=True)
                self.down.add(member)
            case "restart" | "upgrade":
                self._restart(machine, keeps_summary=kind == "restart" or machine.has_damaged_files)
            case "wrong clock":
                cluster.clock(machine.name, self._random.choice((-3600, 3600)), at_once=True)
            case "hung disk":
                machine.sync_delay = lambda: HUNG_SECONDS * SECOND
                self.hung.add(member)
            case "full disk":
                machine.disk.free_bytes = 0
                self.full.add(member)
            case "leave":
                decommission(self._world, machine)
            case "lost log end":
                self._lose_writes(machine, self._cut_log)
            case "unusable files":
                self._lose_writes(machine, _skip_segment)
            case "new disk":
                self._new_disks.add(member)
                self._lose_writes(machine, Machine.wipe)
            case "torn copy":
                self._flush(machine)
                log = self._first_logs[member]
                copy = log._replace(records=dict(machine.engine.records), is_damaged=True)
                self._lose_writes(machine, lambda machine: machine.restore(copy))
            case "worn disk":
                self._wear_out(machine)
            case _:
                self._damage_row(machine, kind)

    def _restart(self, machine, keeps_summary):
        if machine.member in self.hung:
            return  # A node cannot stop cleanly or start on a disk that hangs.
        plan, faults = self._world.plan, self._world.plan.faults
        machine.stop_clean()
        self._cluster.sleep(0.2)
        if not keeps_summary:
            plan.faults, machine._start_attempts = (), SUMMARY_LOSS_PERIOD - machine.member - 1
        machine.start()
        plan.faults = faults

    def _note_lost_source(self):
        machines = self._world.machines.values()
        self.without_source |= {one.member for one in machines if _is_refilling(one)}

    def _lose_writes(self, machine, damage):
        self._note_lost_source()
        machine.kill()
        self.lost_logs.add(machine.member)
        self.forgetful.add(machine.member)
        if _segments(machine):  # A crash can have interrupted the move to new files.
            damage(machine)
        machine.start()

    def _cut_log(self, machine):
        name = max(_segments(machine))
        content = machine.disk.read(name)
        machine.disk.write(name, content[: self._random.randrange(len(content) + 1)])
        machine.note_log_damage()

    def _wear_out(self, machine):
        """Damage a disk that has been refilled too often already."""
        if machine.repair.report.stage is RepairStage.DONE:
            refills = (machine.wall() // SECOND,) * self._world.plan.config.refills_per_day_max
            write_damage_report(machine.disk, DamageReport(refills=refills))
            self._worn.add(machine.member)
        self._damage_row(machine, "hidden row")

    def _flush(self, machine):
        if machine.process is not None:
            machine.process.store.buffer.flush_requested = True
            machine.process.keep_disk_busy()
            self._cluster.sleep(0.1)

    def _damage_row(self, machine, kind):
        self._flush(machine)
        engine, old = machine.engine, self._first_rows.get(machine.member, {})
        keys = sorted(old if kind == "old row" else machine.rows)
        keys = [key for key in keys if key.startswith(ROW_SPACES.get(kind, SPACE_RECORDS))]
        if kind == "old row":
            keys = [key for key in keys if old[key] != machine.true_row(key)]
        if not keys:
            return
        key = self._random.choice(keys)
        place = machine.place_of(key)
        self.touched[key].add(machine.member)
        machine.note_loss(Cause.MISREAD_ROW, key)
        self._note_lost_source()
        machine.has_damaged_files = True
        if kind == "unreadable change":
            self.unreadable_logs[int.from_bytes(key[1:3], "big")].add(machine.member)
        if kind in ("corrupt value", "corrupt change"):
            machine.rot(key)
        elif kind.startswith("unreadable"):
            engine.unreadable.append((place, place + b"\0"))
        else:
            engine.misdirect(place, old[key] if kind == "old row" else None)
        if kind == "lost vote":
            self.forgetful.add(machine.member)
            self._restart(machine, keeps_summary=True)
        elif process := machine.process:
            process.defer(lambda: _read_row(process, key))

    def heal(self):
        self._cluster.heal(at_once=True)
        self._stalls_refills = False
        for machine in map(self._world.machines.get, sorted(self._worn)):
            self._lose_writes(machine, Machine.wipe)  # The manual says to replace such a disk.
        for machine in list(self._world.machines.values()):
            machine.skew, machine.disk.free_bytes = 0, UNLIMITED_BYTES
            if vars(machine).pop("sync_delay", None):
                machine.kill()  # The sync that hangs would not return for a long time.
            machine.start()
        self.down, self.hung, self.full = set(), set(), set()


def _segments(machine):
    return [name for name in machine.disk.names() if segment_number(name) >= 0]


def _skip_segment(machine):
    """Leave a gap in the write-ahead log, so that the store cannot be opened."""
    name = max(_segments(machine))
    machine.disk.write(segment_name(segment_number(name) + 2), machine.disk.read(name))
    machine.note_log_damage()


def _is_refilling(machine):
    process = machine.process
    if process is None or process.stopping is not None:
        return process is not None or machine.repair.report.stage in LATE_STAGES
    return process.store.start_count == 1 and not is_refilled(summary_of(process.node))


def _read_row(process, key):
    """Make a node meet its damage, as a range read or a change feed would."""
    if key.startswith(SPACE_RECORDS):
        process.node.scrub.verify(key, key + b"\0", None)
    else:
        with suppress(EngineDamaged):
            process.store.scan(key, key + b"\0", 1)
