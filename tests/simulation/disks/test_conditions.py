"""For every condition of ``protocol/health/conditions.py``, status agrees with the clients.

Each scenario puts node b into its condition, once with all nodes up and once while c is down.
"""

from itertools import count
from unittest import mock

import pytest
from msgspec.structs import replace

from kvorum.cli.cluster.node_statuses import tables_of
from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.atomic.raft.groups import RaftGroups
from kvorum.model.keyspace import SPACE_LOG
from kvorum.protocol.health.conditions import Condition
from kvorum.protocol.replicas import actions
from kvorum.protocol.replicas.partition_state import ReplicaState, ReplicaUse
from kvorum.simulator.plans.plan import SECOND
from kvorum.status.availability import atomic_outages, unavailable_tables
from kvorum.status.fault_tolerance import margin_of
from kvorum.status.node_states import available_members
from kvorum.status.read_quorums import readers_of
from kvorum.status.restart_check import check_restart
from kvorum.storage.space import SpaceLevel
from kvorum.storage.wal_replay import segment_number
from kvorum.testing import Cluster
from kvorum.testing.clients import SimulatedClient
from kvorum.wire.messages.listing import Standing

pytestmark = [pytest.mark.long, pytest.mark.pure]
TABLES = {
    "atomic": {"resolution": "atomic"},
    "strict": {"durability": "quorum", "sloppy": False},
    "sloppy": {"durability": "quorum"},
}
SAMPLE_US = 2_000


class Lab:
    """Three nodes, with one key of each table in every partition."""

    def __init__(self, cluster, condition, is_alone):
        self.condition, self.has_met_condition = condition, False
        self.cluster, self.world, self.is_alone = cluster, cluster._world, is_alone
        self.b = cluster._machine("b")
        self.client = cluster.client(timeout_seconds=2)
        self.keys = {}
        for name, options in TABLES.items():
            self.client.create_table(name, **options)
            self.keys[name] = self._key_of_each_partition(name)
        assert not self.failing_tables()
        cluster.sleep(1.5)
        self.flush()
        self.led = next(iter(self.node.feature(AtomicTables).groups.leaders))
        self._keep_sampling()

    @property
    def node(self):
        return self.b.process.node

    def row_of(self, table, key):
        table_id = self.node.registry.by_name(table).id
        return self.node.requests.locator.engine_key(table_id, key.encode(), b"")

    def _key_of_each_partition(self, table):
        keys, ring = {}, self.node.ring
        for key in map(str, count()):
            keys[ring.partition_of_engine_key(self.row_of(table, key))] = key
            if len(keys) == ring.partitions:
                return keys

    def _keep_sampling(self):
        self.sample()
        self.world.schedule.after(SAMPLE_US, self._keep_sampling)

    def sample(self):
        if self.b.process is not None and self.node.conditions.has(self.condition, self.led):
            self.has_met_condition = True
            self._check_fast_paths(self.node, self.led)

    def _check_fast_paths(self, node, partition):
        """The code that does not ask the table, for speed, must allow nothing that it forbids."""
        if node.fencing.by is not None:
            return  # A fenced node admits no request and no peer.
        partitions, groups = node.partitions, node.feature(AtomicTables).groups
        derived = partitions.forbidden[partition]
        node.conditions.changed(partition)
        assert partitions.forbidden[partition] == derived, "a change of a condition was missed"
        for action, is_allowed in {
            actions.READ: partitions.serves(partition),
            actions.READ_QUORUM: partitions.standing(partition) is Standing.COMPLETE,
            actions.HAND_OVER: partitions.serves(partition, ReplicaUse.COPY),
            actions.REPORT: groups.may_report_to(node.me) and groups.is_reliable(partition),
            actions.VOTE: node.store.writable
            and groups.primary_region.accepts_entries(partition)
            and groups.is_loaded(partition)
            and groups.open_to_follow(partition) is not None,
        }.items():
            assert not (is_allowed and node.conditions.find(action, partition))
        if groups.may_report_to(node.me) and groups.voting_logs(partition, 1) != [None]:
            # A hung disk delays a vote, but has lost no entry.
            assert not node.conditions.find(actions.MAJORITY, partition, Condition.HUNG_DISK)

    # Steps of the scenarios.

    def flush(self):
        self.node.store.buffer.flush_requested = True
        self.b.process.keep_disk_busy()
        self.cluster.sleep(0.1)

    def lose_c(self):
        if not self.is_alone:
            self.cluster.kill("c", at_once=True)

    def restart(self, while_stopped=lambda: None):
        self.b.stop_clean()
        self.lose_c()
        while_stopped()
        self.b.start()
        self.sample()

    def stall_anti_entropy(self):
        """Keep b from catching up, as if it had very much to fetch."""
        for process in self.world.running:
            process.node.anti_entropy.sessions.clear()

    def last_entry(self):
        prefix = SPACE_LOG + self.led.to_bytes(2, "big")
        self.b.has_damaged_files = True
        return max(key for key in self.b.engine.records if key.startswith(prefix))

    def set_space_level(self, level):
        meter = self.node.space.meter

        def measure(data_bytes):
            meter.level = meter.lasting_level = level

        meter.measure = measure
        self.cluster.sleep(1.5)
        self.lose_c()

    # Checks of the responses and of the status.

    def failing_tables(self):
        failing = set()
        for name, keys in self.keys.items():
            table = self.client.table(name)
            results = table.put_many(dict.fromkeys(keys.values(), b"v"), return_exceptions=True)
            results += table.get_many(list(keys.values()), return_exceptions=True)
            if any(isinstance(result, Exception) for result in results):
                failing.add(name)
        return failing

    def claims(self):
        """Return the tables that status calls unavailable."""
        statuses, topology = self.client.statuses(), self.world.ring.topology
        tables = [table for table in tables_of(self.client, {}) if table.name in TABLES]
        up = available_members(topology, statuses)
        unavailable = set().union(*unavailable_tables(topology, statuses, tables, up).values())
        outages = atomic_outages(topology, statuses, tables)
        margin = margin_of(topology, tables, up, bool(outages), readers_of(topology, statuses))
        assert "atomic" in unavailable or not outages
        assert not (unavailable and "remain available" in margin.text)
        if getattr(statuses["b"], "restrictions", True):
            assert not check_restart(topology, statuses, tables).safe
        return unavailable


def fence(lab):
    lab.lose_c()
    topology = lab.node.ring.topology
    by = replace(topology, removals=(lab.node.ring.region,))
    lab.b.process.defer(lambda: lab.node.fencing.begin(by))


def fail_writes(lab):
    lab.b.disk.free_bytes = 0
    lab.failing_tables()
    lab.lose_c()


def fill_write_buffer(lab):
    lab.node.store.buffer.limit_bytes = 0
    lab.lose_c()


def hang_disk(lab):
    lab.b.sync_delay = lambda: 1_000 * SECOND
    lab.failing_tables()
    lab.cluster.sleep(8)
    lab.lose_c()


def await_verification(lab):
    lab.lose_c()
    for partition in lab.node.partitions.held():
        lab.node.partitions.set_state(partition, ReplicaState.VERIFYING)


def lose_power(lab):
    lab.b.lose_power()
    lab.lose_c()
    lab.b.start()
    lab.stall_anti_entropy()


def replace_disk(lab):
    lab.restart(lab.b.wipe)
    lab.stall_anti_entropy()


def make_record_unreadable(lab):
    # A second flush removes the record from the write-ahead log, which would otherwise restore it.
    lab.client.table("sloppy").put("other", b"v", w=3)
    lab.flush()
    row = lab.row_of("atomic", lab.keys["atomic"][lab.led])
    lab.lose_c()
    lab.b.has_damaged_files = True
    place = lab.b.place_of(row)
    lab.b.engine.unreadable.append((place, place + b"\0"))
    lab.b.process.defer(lambda: lab.node.scrub.verify(row, row + b"\0", None))


def corrupt_change(lab):
    row = lab.last_entry()
    lab.lose_c()
    lab.b.rot(row)
    lab.b.process.defer(lambda: lab.node.store.scan(row, row + b"\0", 1))


def lose_end_of_log(lab):
    lab.failing_tables()
    lab.b.kill()
    lab.lose_c()
    name = max(name for name in lab.b.disk.names() if segment_number(name) >= 0)
    content = lab.b.disk.read(name)
    lab.b.disk.write(name, content[: len(content) // 2])
    lab.b.note_log_damage()
    lab.b.start()


def copy_directory(lab):
    lab.restart(lambda: lab.b.restore(lab.b.snapshot()))


def make_log_unreadable(lab):
    """A node that may refill itself would restart, and discard the log."""
    plan = lab.b.world.plan
    plan.config = replace(plan.config, refills_per_day_max=0)
    row = lab.last_entry()
    lab.restart(lambda: lab.b.engine.unreadable.append((row, row + b"\0")))


def isolate(lab):
    lab.lose_c()
    lab.cluster.partition("b", at_once=True)


def corrupt_record(lab):
    key = lab.keys["atomic"][lab.led]
    row = lab.row_of("atomic", key)
    lab.b.rot(row)
    with pytest.MonkeyPatch.context() as patch:  # As if the log had no entry of the key any more.
        patch.setattr(RaftGroups, "repair", lambda groups, row: None)
        assert lab.client.table("atomic")[key] == b"v"
    lab.lose_c()


def take_over(lab):
    """Make b compare all partitions, as in a failover, when none has a Raft log yet."""
    atomic = lab.node.feature(AtomicTables)
    lab.lose_c()
    with mock.patch.object(type(atomic.groups), "has_log", return_value=False):
        lab.b.process.run_turn(atomic._takeover.begin)
    lab.sample()


SCENARIOS = {
    Condition.FENCED: fence,
    Condition.STORAGE_FAULT: fail_writes,
    Condition.SLOW_FLUSH: fill_write_buffer,
    Condition.DISK_FULL: lambda lab: lab.set_space_level(SpaceLevel.FULL),
    Condition.DISK_EXHAUSTED: lambda lab: lab.set_space_level(SpaceLevel.CRITICAL),
    Condition.HUNG_DISK: hang_disk,
    Condition.UNVERIFIED: await_verification,
    Condition.CATCHING_UP: lose_power,
    Condition.REFILLING: replace_disk,
    Condition.MISSING_DATA: replace_disk,
    Condition.INCOMPLETE: replace_disk,
    Condition.NON_VOTING: replace_disk,
    Condition.LOST_RECORDS: make_record_unreadable,
    Condition.DAMAGED_AND_BEHIND: make_record_unreadable,
    Condition.CORRUPT_CHANGE: corrupt_change,
    Condition.LOST_STATE: lose_end_of_log,
    Condition.UNCONFIRMED_COPY: copy_directory,
    Condition.UNCONFIRMED_START: Lab.restart,
    Condition.CLOCK_IN_DOUBT: Lab.restart,
    Condition.UNREADABLE_LOG: make_log_unreadable,
    Condition.NO_MAJORITY: isolate,
    Condition.TAKING_OVER: take_over,
    Condition.CORRUPT_RECORD: corrupt_record,
}


@pytest.mark.parametrize("is_alone", [True, False], ids=["alone", "with c down"])
@pytest.mark.parametrize("condition", Condition, ids=lambda condition: condition.name)
def test_status_calls_exactly_those_tables_unavailable_that_fail(condition, is_alone):
    with Cluster() as cluster:
        lab = Lab(cluster, condition, is_alone)
        SCENARIOS[condition](lab)
        compared = 0
        for _ in range(3):
            cluster.sleep(2)
            claimed, failing = lab.claims(), lab.failing_tables()
            if claimed == lab.claims():  # Otherwise, the condition has changed in between.
                assert claimed == failing
                assert not (is_alone and failing)
                compared += 1
        assert compared
        assert lab.has_met_condition


def test_owner_with_an_unreadable_log_passes_its_requests_on():
    with Cluster() as cluster:
        lab = Lab(cluster, Condition.UNREADABLE_LOG, is_alone=True)
        make_log_unreadable(lab)
        cluster.sleep(0.6)
        client = SimulatedClient(cluster, cluster.address("b"), only_given=True)
        began = cluster.now
        client.table("atomic").set(lab.keys["atomic"][lab.led], b"new")
        assert cluster.now - began < SECOND
        assert lab.node.conditions.has(Condition.UNREADABLE_LOG, lab.led)
