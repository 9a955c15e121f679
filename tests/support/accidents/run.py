"""Runs the clients of one plan, and judges their results. The package describes the checks."""

import logging
from contextlib import suppress
from random import Random

from kvorum.base.config import NodeConfig
from kvorum.cli.cluster.node_statuses import tables_of
from kvorum.client.inspection_results import answers_in
from kvorum.errors import KvorumError, NoNodeReachable
from kvorum.model.key_hashing import engine_key
from kvorum.model.keyspace import SPACE_ASIDE
from kvorum.protocol.health.verdict import Reason
from kvorum.simulator.checks.availability.needs import Group, Read, Replicas, Write
from kvorum.simulator.checks.replicas.convergence import pending_moves
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.plans.plan import SECOND
from kvorum.simulator.runtime.damage_repair import RESTART_US
from kvorum.status.availability import atomic_outages, unavailable_tables
from kvorum.status.fault_tolerance import margin_of
from kvorum.status.node_states import available_members
from kvorum.status.read_quorums import readers_of
from kvorum.storage.damage_report import RepairStage
from kvorum.testing import Cluster
from kvorum.testing.clients import SimulatedClient
from tests.support.accidents.faults import Faults

# The options of each table. All acknowledged copies are on disk.
TABLES = {
    "one": {"r": 1, "w": 1, "durability": "quorum"},
    "sloppy": {"r": 2, "w": 2, "durability": "quorum"},
    "strict": {"r": 2, "w": 2, "durability": "quorum", "sloppy": False},
    "atomic": {"resolution": "atomic"},
}
FIRST_KEYS = 16
REACTION_SECONDS = 14  # The slowest reaction is the replacement of files that cannot be opened.
STALL_SECONDS = 30  # Longer than every timeout of the repair.


class Run:
    """One plan's cluster, and the writes that its client has seen acknowledged."""

    def __init__(self, plan):
        self.plan, self.failures = plan, []
        self.random = Random(f"{plan.seed}/run")
        self.cluster = Cluster(nodes=plan.nodes, seed=plan.seed, engine=plan.engine)
        self.world = self.cluster._world
        if any(accident.kind == "replacement" for accident in plan.accidents):
            self.world.plan.config = NodeConfig(replace_after_s=2)
        self.faults = Faults(self.cluster, self.random, plan)
        # An operator must replace a disk that cannot be opened, if other disks are damaged too.
        is_unusable = any(accident.kind == "unusable files" for accident in plan.accidents)
        self.world.plan.inside = not (is_unusable and len(plan.accidents) > 1)
        self.expected = {name: {} for name in TABLES}  # The value of each key, or None if deleted.
        self._key_count = 0

    def run(self):
        """Return the failures, each of which begins with the name of its check and a colon."""
        logger = logging.getLogger("kvorum.client")
        was_disabled, logger.disabled = logger.disabled, True
        try:
            with self.cluster:
                self._fill()
                self._have_accidents()
                self._check_reactions()
                self._check_healing()
                self._check_deletions()
                self.failures += self.world.failures
                self.world.failures.clear()
        finally:
            logger.disabled = was_disabled
        return self.failures

    def fail(self, text):
        self.cluster.record_step(f"FAILURE {text}")
        self.failures.append(text)

    # The client.

    def _connect(self):
        """Connect to the nodes that are up, on the larger side of a network partition."""
        machines = [
            one for one in self.world.machines.values() if one.member not in self.faults.down
        ]
        addresses = [self.cluster.address(machine.name) for machine in machines]
        try:
            self.client = SimulatedClient(self.cluster, addresses, timeout_seconds=3)
        except NoNodeReachable:
            self.world.exemptions.use(Exemption.FAILED_REQUEST)
            self.cluster.sleep(2 * RESTART_US / 1_000_000)  # The only node has just found damage.
            self.client = SimulatedClient(self.cluster, addresses, timeout_seconds=3)

    def _new_keys(self, count):
        """Return unused keys. Half of them share their partition keys with others."""
        numbers = range(self._key_count, self._key_count + count)
        self._key_count += count
        return [(f"k{n}", "0") if n % 2 else (f"list{n % 6}", f"{n}") for n in numbers]

    def _write(self, name, count):
        """Write new keys, and return those that have failed."""
        values = {key: repr(key).encode() for key in self._new_keys(count)}
        try:
            results = self.client.table(name).put_many(values, return_exceptions=True)
        except KvorumError:
            return list(values)
        failed = [
            key for key, one in zip(values, results, strict=True) if isinstance(one, Exception)
        ]
        self.expected[name] |= {key: value for key, value in values.items() if key not in failed}
        return failed

    def _read(self, name, **options):
        """Return the value, None or the error of each key. Each key is a request of its own."""
        keys = list(self.expected[name])
        try:
            results = self.client.table(name).get_many(keys, return_exceptions=True, **options)
        except KvorumError as error:
            results = [error] * len(keys)
        values = [
            one if isinstance(one, Exception) else one.value if one else None for one in results
        ]
        return dict(zip(keys, values, strict=True))

    def _unreadable(self, name):
        found = self._read(name)
        for key, value in found.items():
            if name == "atomic" and not isinstance(value, Exception):
                self._check_value(name, key, value)
        return {key: value for key, value in found.items() if isinstance(value, Exception)}

    def _work(self, seconds):
        """Write for a while. An atomic write that waits for a hung disk would block reads."""
        end = self.cluster.now + seconds * 1_000_000
        while self.cluster.now < end:
            name = self.random.choice(list(TABLES))
            self._write("one" if self.faults.hung else name, 4)
            self.cluster.sleep(0.2)

    # The phases.

    def _fill(self):
        self._connect()
        for name, options in TABLES.items():
            self.client.create_table(name, **options)
            assert not self._write(name, FIRST_KEYS)
        self.table_ids = {
            name: self.world.running[0].node.registry.by_name(name).id for name in TABLES
        }
        self.faults.remember_rows()
        for name, expected in self.expected.items():
            for key in self.random.sample(list(expected), 3):
                self.client.table(name).delete(key[0], sort_key=key[1])
                expected[key] = None
        self.cluster.sleep(self.random.choice((0.5, 4)))  # Tombstones are reaped in between.

    def _have_accidents(self):
        for accident in self.plan.accidents:
            if accident.after_seconds is None:
                self._await_cutover(accident.node)
            else:
                self._work(accident.after_seconds)
            self.faults.inject(accident)
            if accident.kind == "network partition":
                self._connect()
        self._work(1)

    def _await_cutover(self, name):
        members = {one.member for one in self.world.machines.values() if one.name == name}
        for _ in range(4_000):
            entries = [entry for entry in self.world.ring.entries if entry.last_owners]
            if any(not members or members & {*one.owners, *one.last_owners} for one in entries):
                return
            self.cluster.sleep(0.005)

    def _check_reactions(self):
        # Only the reaction to a hung disk comes late enough to compare with the time before it.
        is_compared = bool(self.faults.hung) and not self.faults.touched and not self._is_moving
        before = self._unreadable("atomic") if is_compared else None
        self.cluster.sleep(STALL_SECONDS if self.plan.stalls_refills else REACTION_SECONDS)
        for name in TABLES:
            is_claimed = name in self._available_in_status()
            errors = self._unreadable(name)
            failed = [(key, "read") for key in errors]
            for key in errors if name == "atomic" and before is not None else ():
                if key not in before:
                    self.fail(f"worse: {name} {key} can no longer be read: {errors[key]}")
            failed += [(key, "written") for key in self._write(name, 8)]
            is_claimed &= bool(failed) and name in self._available_in_status()
            for key, verb in failed:
                if not self.world.exemptions.use(self._why_unavailable(name, key, verb)):
                    self.fail(f"unavailable: {name} {key} cannot be {verb}: {errors.get(key, '')}")
                elif is_claimed and not self._touched_replicas(name, key):
                    self.fail(f"status: {name} is called available, but {key} cannot be {verb}")

    def _check_healing(self):
        self.faults.heal()
        self.cluster.sleep(3)

        def wait():
            self._make_room()
            self.cluster.sleep(1)

        progress = self.world.new_progress(REACTION_SECONDS * SECOND)
        for text in progress.resolve(self._unhealed, wait):
            self.fail(f"unhealed: {text}")
        self.world.exemptions.use(Exemption.AWAITED_REVIEW.when(self._needs_review))
        self._connect()
        for name in TABLES:
            options = {} if name == "atomic" else {"r": min(3, len(self.world.machines))}
            for key, value in self._read(name, **options).items():
                self._check_value(name, key, value)

    def _make_room(self):
        """Enlarge the disks of nodes that refuse to rely on a single other replica."""
        for member, files in self.faults.files.items():
            survey = self.world.all_machines[member].repair.current.survey
            files.is_roomy |= survey is not None and survey.reason is Reason.NO_ROOM

    def _check_deletions(self):
        for member, files in self.faults.files.items():
            machine = self.world.all_machines[member]
            if files.has_deleted_archive:
                self.fail(f"early deletion: {machine.name} has deleted archived files")
            for key in sorted(files.deleted_early - self.faults.touched.keys()):
                if machine.stored(key) and not machine.took_over(key, files.set_aside_at):
                    self.fail(f"early deletion: {machine.name} received {key.hex()} only later")

    def _unhealed(self):
        problems = (
            ["partitions are moving", *pending_moves(self.world.ring)] if self._is_moving else []
        )
        for machine in self.world.machines.values():
            node = machine.process and machine.process.node
            if not node:
                problems.append(f"{machine.name} is down")
            elif node.catch_up.count or node.hints.count:
                problems.append(
                    f"{machine.name} is catching up: {node.catch_up.count} partitions, "
                    f"{node.hints.count} hints"
                )
            elif machine.repair.report.stage is not RepairStage.DONE and not self._needs_review:
                problems.append(f"{machine.name} has not refilled itself")
        return problems

    # The judgments.

    @property
    def _needs_review(self):
        """Whether a refill waits for an operator. Those of other nodes wait for that one."""
        damaged = [one for one in self.world.running if one.machine.repair.report.is_in_place]
        return any(one.node.stale_copies.count and not self._may_discard(one) for one in damaged)

    def _may_discard(self, process):
        """Return whether a node whose log was rolled back can rely on an undamaged owner."""
        node, faults = process.node, self.faults
        damaged = faults.forgetful.union(*faults.touched.values()) | {node.me}
        return (node.refills.has_lost_state or node.rollbacks.detected_at) and not any(
            set(entry.owners) <= damaged for entry in self.world.ring.entries
        )

    @property
    def _is_moving(self):
        requests = self.world.membership_requests
        return any(entry.others for entry in self.world.ring.entries) or not all(
            one.done for one in requests
        )

    def _row_key(self, name, key):
        parts = [part.encode() for part in key]
        return engine_key(self.world.ring.hash_key, self.table_ids[name], *parts)

    def _touched_replicas(self, name, key):
        return self.faults.touched.get(self._row_key(name, key), set())

    def _why_unavailable(self, name, key, verb):
        faults, ring = self.faults, self.world.ring
        partition = ring.partition_of_engine_key(self._row_key(name, key))
        entry = ring.entries[partition]
        bad = faults.down | faults.hung | faults.full | self._touched_replicas(name, key)
        non_voting = faults.forgetful | faults.stalled | faults.unreadable_logs[partition]
        bad |= non_voting if name == "atomic" else faults.lost_logs
        incomplete = faults.forgetful.union(faults.stalled, *faults.touched.values())
        group = Group(frozenset(self.world.all_machines) - bad, frozenset(incomplete))
        size = 1 if name == "one" else 2
        unopened = faults.lost_logs - {one.machine.member for one in self.world.running}
        is_read = name != "atomic" and verb == "read" and (faults.down | unopened) & {*entry.owners}
        need = Read(size) if is_read else Write(size, sloppy=False)
        owner_sets = filter(None, (entry.owners, entry.others))
        if not all(need.is_met(Replicas(frozenset(owners)), group) for owners in owner_sets):
            return Exemption.FAILED_REQUEST
        return Exemption.NO_COMPLETE_LEADER.when(
            name == "atomic" and set(entry.owners) <= bad | faults.stalled_in(partition)
        )

    def _check_value(self, name, key, value):
        expected = self.expected[name][key]
        acknowledged, use = 1 if name == "one" else 2, self.world.exemptions.use
        loss = self.world.data_loss.of_synced_copies(self._row_key(name, key), acknowledged)
        if value == expected or use(loss):
            return
        is_kept = expected is not None and self._is_recoverable(self._row_key(name, key))
        if not use(Exemption.SET_ASIDE_RECORD.when(is_kept)):
            self.fail(f"lost: {name} {key} is {value!r} instead of {expected!r}")

    def _is_recoverable(self, row_key):
        """Return whether a node keeps a record for an operator, and its status says so."""
        if any(one.stored(SPACE_ASIDE + row_key) for one in self.world.running):
            return True
        faults = self.faults
        # An unreadable Raft log is discarded, with the entries that were not applied yet.
        has_lost_log = bool(
            faults.unreadable_logs[self.world.ring.partition_of_engine_key(row_key)]
        )
        members = faults.lost_logs if has_lost_log else set()
        watched = [
            files for one, files in faults.files.items() if one in faults.without_source | members
        ]
        return any(files.keeps(row_key) and files.are_reported() for files in watched)

    def _available_in_status(self):
        """Return the tables that neither ``kvorum status`` nor the metrics call unavailable."""
        with suppress(KvorumError):
            statuses = self.client.statuses()
            tables, topology = tables_of(self.client, statuses), self.client.learn_topology()
            up = available_members(topology, statuses)
            has_outage = bool(atomic_outages(topology, statuses, tables))
            margin = margin_of(topology, tables, up, has_outage, readers_of(topology, statuses))
            if "remain available" in margin.text:
                return set(TABLES)
            # Status cannot name the tables if all responding nodes have new disks.
            are_known = any(status.tables > 1 for status in answers_in(statuses).values())
            return set(TABLES if are_known else [table.name for table in tables]).difference(
                *unavailable_tables(topology, statuses, tables, up).values()
            )
        return set()
