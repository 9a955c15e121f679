"""A node with damaged files gives no wrong answer, harms no replica, and refills itself."""

from contextlib import suppress

import pytest

from kvorum.admin.restart_check import check_restart
from kvorum.admin.status import faults_of
from kvorum.errors import Conflict, KvorumError
from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.atomic.raft.cross_checks import CrossChecks
from kvorum.features.atomic.raft.log import raft_state_key
from kvorum.model.key_hashing import engine_key
from kvorum.model.keyspace import SPACE_LOG
from kvorum.model.merkle import leaf_of, leaf_start
from kvorum.protocol.replicas.read_checks import read_checked
from kvorum.protocol.replicas.scanner import Scanner
from kvorum.simulator.runtime import machine as machines
from kvorum.storage.wal_replay import segment_number
from kvorum.testing import Cluster
from kvorum.thresholds import CHECKED_ROWS_PER_SECOND, lowered
from tests.support.job_costs import count_costs


class Damaged:
    """A cluster with the key ``k`` in an atomic table and in the default table."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.client = cluster.client()
        self.client.create_table("accounts", resolution="atomic")
        self.accounts = self.client.table("accounts")
        self.accounts.set("k", b"1")
        self.client.table("default").set("k", b"old")
        self.flush()
        self.partition = self.node("a").ring.partition_of_engine_key(self.key("accounts"))
        owners = self.node("a").ring.owners(self.partition)
        self.leader, *self.followers = ("abc"[owner - 1] for owner in owners)
        self.old_rows = {name: dict(self.machine(name).engine.records) for name in self.names}
        self.accounts.set("k", b"1000")
        self.client.table("default").set("k", b"new")
        self.flush()

    @property
    def names(self):
        return "abc"[: len(self.cluster.addresses)]

    def machine(self, name):
        return self.cluster._machine(name)

    def node(self, name):
        return self.machine(name).process.node

    def key(self, table):
        node = self.node("a")
        return engine_key(node.ring.hash_key, node.registry.by_name(table).id, b"k", b"")

    def flush(self):
        self.cluster.sleep(1.5)
        for name in self.names:
            self.node(name).store.buffer.flush_requested = True
            self.machine(name).process.keep_disk_busy()
        self.cluster.sleep(0.1)

    def damage(self, name, key, kind="hidden"):
        machine = self.machine(name)
        machine.has_damaged_files = True
        if kind == "unreadable":
            machine.engine.unreadable.append((key, key + b"\0"))
        else:
            machine.engine.wrong_rows[key] = self.old_rows[name][key] if kind == "old" else None

    def refilled(self):
        self.cluster.sleep(5)
        return [
            name for name in self.names if f"{name}: sets its files aside" in self.cluster.trace
        ]


@pytest.fixture
def lab(monkeypatch):
    monkeypatch.setattr(machines, "SUMMARY_LOSS_PERIOD", 1_000)
    with Cluster() as cluster:
        yield Damaged(cluster)


@pytest.fixture
def under_load():
    """Leave no budget for local checks, so that only a second replica can reveal damage."""
    with lowered({CHECKED_ROWS_PER_SECOND.name: 0}):
        yield


def fails_condition(lab):
    with pytest.raises(Conflict):
        lab.accounts.put("k", b"0", if_absent=True)
    return True


def reads_in_batch(lab):
    """Read on the damaged node without a leader, before and after it finds the damage."""
    key, results = lab.key("accounts"), []
    node = lab.node(lab.leader)
    table_id = node.registry.by_name("accounts").id
    for _ in range(2):
        reads = node.feature(AtomicTables).replica_reads
        if process := lab.machine(lab.leader).process:
            process.defer(lambda reads=reads: reads.read(table_id, [(key, b"")], results.append))
        lab.cluster.sleep(0.05)
    return all(result == {0: None} for result in results) and lab.accounts["k"] == b"1000"


REQUESTS = {
    "get": lambda lab: lab.accounts["k"] == b"1000",
    "add": lambda lab: lab.accounts.add("k").value == b"1001",
    "withdraw": lambda lab: lab.accounts.add("k", -5, at_least=0).value == b"995",
    "condition": fails_condition,
    "batch": reads_in_batch,
}


@pytest.mark.parametrize("kind", ["hidden", "old", "unreadable"])
@pytest.mark.parametrize("request_name", REQUESTS)
def test_damaged_leader_decides_nothing(lab, under_load, kind, request_name):
    lab.damage(lab.leader, lab.key("accounts"), kind)
    assert REQUESTS[request_name](lab)
    assert lab.refilled() == [lab.leader]
    assert len({lab.machine(name).stored(lab.key("accounts")) for name in "abc"}) == 1


@pytest.mark.pure
def test_balance_is_lost_without_the_followers_check(lab, under_load, monkeypatch):
    monkeypatch.setattr(CrossChecks, "of_key", lambda self, key: b"")
    lab.damage(lab.leader, lab.key("accounts"))
    assert lab.accounts.add("k").value == b"1"


def test_unconfirmed_entry_is_checked_again_in_the_leaders_next_term(lab, under_load):
    lab.damage(lab.leader, key := lab.key("accounts"))
    groups = lab.node(lab.leader).feature(AtomicTables).groups
    leader = groups.leaders[lab.partition]
    for follower in leader.followers:
        follower.checks_from = 1 << 60
    process = lab.machine(lab.leader).process
    process.schedule.after(50_000, process.defer, lambda: groups.campaign(leader.log))
    assert lab.accounts.add("k").value == b"1001"
    assert lab.refilled() == [lab.leader]
    assert lab.machine(lab.leader).stored(key).endswith(b"1001")


def test_intact_leader_outlasts_a_damaged_follower(lab, under_load):
    lab.damage(lab.followers[0], lab.key("accounts"))
    assert lab.accounts.add("k").value == b"1001"
    assert lab.refilled() == lab.followers[:1]


def test_leader_with_a_corrupt_value_lets_another_owner_serve_it(lab):
    lab.machine(lab.leader).rot(lab.key("accounts"))
    assert lab.accounts["k"] == b"1000"
    assert lab.node(lab.leader).env.counters.gets_ok == 0
    assert lab.refilled() == []
    assert lab.machine(lab.leader).stored(lab.key("accounts")).endswith(b"1000")


def test_corrupt_key_is_not_mistaken_for_a_corrupt_value(lab):
    key, machine = lab.key("default"), lab.machine("b")
    lab.cluster.kill("b")
    flipped = key[:-1] + bytes([key[-1] ^ 1])
    machine.engine.commit([], [key], [(flipped, machine.engine.records[key])])
    machine.has_damaged_files = True
    machine.start()
    assert lab.refilled() == ["b"]


def test_old_row_does_not_revive_a_deleted_key(lab):
    table = lab.client.table("default")
    table.delete("k")
    lab.cluster.sleep(5)
    lab.flush()
    assert lab.key("default") not in lab.machine("b").engine.records
    lab.damage("b", lab.key("default"), "old")
    for _ in range(3):
        with pytest.raises((KeyError, KvorumError)):
            table.get("k", r=3).value or table["k"]
    assert lab.refilled() == ["b"]
    assert not table.get("k", r=3)


@pytest.mark.parametrize("row", ["vote", "last entry"])
def test_node_that_has_lost_a_row_of_its_raft_state_refills(lab, row):
    lab.cluster.kill("b")
    entries = [key for key in lab.machine("b").engine.records if key.startswith(SPACE_LOG)]
    lab.damage("b", raft_state_key(lab.partition) if row == "vote" else max(entries))
    lab.machine("b").start()
    assert lab.refilled() == ["b"]


def sell_without_c(lab):
    """Commit a write on a and b only. Return a's segment and its size before that."""
    lab.cluster.kill("c")
    disk = lab.machine("a").disk
    name = max(name for name in disk.names() if segment_number(name) >= 0)
    size = disk.size(name)
    lab.accounts.set("k", b"sold")
    return name, size


def test_log_that_has_lost_its_end_does_not_vote(lab):
    name, size = sell_without_c(lab)
    lab.cluster.kill("ab", at_once=True)
    machine = lab.machine("a")
    machine.disk.write(name, machine.disk.read(name)[:size])
    machine.note_log_damage()
    lab.cluster.start("ac", at_once=True)
    assert lab.refilled() == []
    client = lab.cluster.client("c")
    with pytest.raises(KvorumError):
        client.table("accounts").get("k")
    status = client.status("c")
    assert [(one.name, one.stage) for one in status.damage] == [("a", "waiting")]
    assert status.unrepaired_nodes == 1
    assert any("node a has damaged files" in fault for fault in faults_of(status))
    lab.cluster.start("b", at_once=True)
    assert lab.refilled() == ["a"]
    assert lab.accounts["k"] == b"sold"
    assert not client.status("c").damage


def test_two_nodes_serve_without_the_third_after_a_power_loss(lab):
    sell_without_c(lab)
    lab.cluster.lose_power("ab", at_once=True)
    lab.cluster.start("ac", at_once=True)
    assert lab.refilled() == []
    assert lab.accounts["k"] == b"sold"


def test_questions_of_a_damaged_node_are_not_logged_as_refused_handshakes(lab):
    lab.damage(lab.leader, lab.key("accounts"), "unreadable")
    assert lab.accounts["k"] == b"1000"
    assert lab.refilled() == [lab.leader]
    assert "peer_damaged" in lab.cluster.trace
    assert "handshake_refused" not in lab.cluster.trace


def test_three_damaged_nodes_keep_their_files(lab):
    lab.cluster.kill("abc", at_once=True)
    for name in "abc":
        marks = [key for key in lab.machine(name).engine.records if key.startswith(b"\0start")]
        lab.damage(name, marks[0])
    lab.cluster.start("abc", at_once=True)
    assert lab.refilled() == []
    assert lab.accounts["k"] == b"1000"
    check = check_restart(lab.client.topology, lab.client.statuses(), [])
    assert sum("still uses them" in reason for reason in check.reasons) == 3


def test_single_node_reports_damage_and_keeps_serving():
    with Cluster(nodes=1) as cluster:
        lab = Damaged(cluster)
        lab.damage("a", lab.key("default"))
        lab.client.table("default").get("k")
        assert lab.refilled() == []
        assert lab.accounts["k"] == b"1000"
        assert lab.client.status("a").damage_found


def test_scan_of_anti_entropy_finds_an_old_row_without_a_budget(lab, under_load):
    table = lab.client.table("default")
    table.delete("k")
    lab.cluster.sleep(5)
    lab.flush()
    lab.damage("b", key := lab.key("default"), "old")
    node, leaf = lab.node("b"), leaf_of(key)
    scanner = Scanner(node.store, leaf_start(leaf), leaf_start(leaf + 1))
    read_checked(scanner, 10, node.store.buffer, node.records.trees)
    assert lab.refilled() == ["b"]


def rows_read_for(lab, monkeypatch, request):
    costs = count_costs(monkeypatch)
    request()
    monkeypatch.undo()
    return costs["rows"] + costs["checked rows"]


@pytest.mark.pure
@pytest.mark.parametrize("name", ["default", "accounts"])
def test_requests_under_a_large_key_do_not_read_its_other_records(lab, monkeypatch, name):
    table = lab.client.table(name)
    for number in range(100):
        table.set("large", b"old", sort_key=f"{number:03}")
    lab.flush()
    # The replicas of an ordinary table learn that the key is large.
    table.set("large", b"new", sort_key="001")
    assert rows_read_for(lab, monkeypatch, lambda: table.get("large", sort_key="050")) <= 6
    assert rows_read_for(lab, monkeypatch, lambda: table.set("large", b"", sort_key="060")) <= 15


@pytest.mark.parametrize("kind", ["hidden", "old"])
def test_damage_under_a_large_key_decides_nothing_in_an_atomic_table(lab, kind):
    for number in range(100):
        lab.accounts.set("k", b"other", sort_key=f"{number:03}")
    lab.flush()
    lab.damage(lab.leader, lab.key("accounts"), kind)
    assert lab.accounts.add("k").value == b"1001"
    assert lab.refilled() == [lab.leader]


@pytest.mark.parametrize(
    "read", [lambda table: table.get("k", r=3), lambda table: [*table.items()]]
)
@pytest.mark.filterwarnings("ignore::kvorum.errors.IncompleteReadWarning")
def test_read_under_a_small_key_finds_damage_in_an_ordinary_table(lab, read):
    table = lab.client.table("default")
    table.set("k", b"other", sort_key="other")
    lab.flush()
    lab.damage("a", lab.key("default"), "old")
    with suppress(KvorumError):
        read(lab.cluster.client("a").table("default"))
    assert lab.refilled() == ["a"]


def test_one_lost_disk_beside_a_replica_that_is_only_behind_keeps_the_stored_changes(lab):
    behind, intact = lab.followers
    lab.cluster.kill(lab.leader, at_once=True)
    log = lab.node(behind).feature(AtomicTables).groups.open(lab.partition)
    log.restart_after(log.last_index, log.last_term, lab.node(behind).env.wall)
    lab.machine(lab.leader).wipe()
    lab.cluster.start(lab.leader)
    assert lab.accounts.add("k").value == b"1001"
    changes = lab.cluster.client(intact).table("accounts").changes("all", timeout_seconds=3)
    assert [change.value for change in changes] == [b"1", b"1000", b"1001"]


def test_first_commit_of_a_log_is_quick_while_a_check_is_open(under_load):
    with Cluster() as cluster:
        client = cluster.client()
        client.create_table("accounts", resolution="atomic")
        assert client.table("accounts").add("k").value == b"1"
