"""A node with damaged files gives no wrong answer, harms no replica, and refills itself."""

from contextlib import suppress
from functools import partial

import pytest

from kvorum.base.thresholds import CHECKED_ROWS_PER_SECOND, lowered
from kvorum.errors import ChangesLost, Conflict, KvorumError, QuorumNotMet
from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.atomic.raft import cross_checks
from kvorum.features.atomic.raft.cross_checks import CrossChecks
from kvorum.features.atomic.raft.log import raft_state_key
from kvorum.model.key_hashing import engine_key, table_id_of
from kvorum.model.keyspace import KEY_DISK_PROBE, SPACE_HINTS, SPACE_LOG, SPACE_RECORDS
from kvorum.model.merkle import leaf_of, leaf_start
from kvorum.protocol.background.scheduler import BackgroundScheduler
from kvorum.protocol.replicas.read_checks import read_checked
from kvorum.protocol.replicas.scanner import Scanner
from kvorum.protocol.requests.local_get import local_get
from kvorum.simulator.runtime import machine as machines
from kvorum.status.node_states import faults_of
from kvorum.status.restart_check import check_restart
from kvorum.storage.wal_replay import segment_name, segment_number
from kvorum.testing import Cluster
from kvorum.wire.client_frames import LEADER_SCAN, get_frame
from kvorum.wire.messages import DamageStatus
from kvorum.wire.scan_result import decode_scan_result
from tests.support.job_costs import count_costs
from tests.unit.features.atomic.test_change_feed import compact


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
        self.old_rows = {name: self.machine(name).rows for name in self.names}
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

    def key(self, table, key=b"k"):
        node = self.node("a")
        return engine_key(node.ring.hash_key, node.registry.by_name(table).id, key, b"")

    def rows_of(self, name, table):
        table_id = self.node(name).registry.by_name(table).id
        keys = [key for key in self.machine(name).rows if key.startswith(SPACE_RECORDS)]
        return sorted(key for key in keys if table_id_of(key) == table_id)

    def verify(self, name, key):
        """Make a node meet the damage at a key."""
        scrub = self.node(name).scrub
        self.machine(name).process.defer(lambda: scrub.verify(key, key + b"\0", None))
        self.cluster.sleep(1)

    def reap_in_every_partition(self):
        table, keys = self.client.table("default"), [f"gone-{number}" for number in range(200)]
        table.set_many(dict.fromkeys(keys, b"value"))
        for key in keys:
            table.delete(key)
        self.cluster.sleep(5)

    def flush(self, names=None):
        self.cluster.sleep(1.5)
        for name in names or self.names:
            self.node(name).store.buffer.flush_requested = True
            self.machine(name).process.keep_disk_busy()
        self.cluster.sleep(0.1)

    def damage(self, name, key, kind="hidden"):
        machine = self.machine(name)
        machine.has_damaged_files = True
        place = machine.place_of(key)
        if kind == "unreadable":
            machine.engine.unreadable.append((place, place + b"\0"))
        else:
            machine.engine.misdirect(place, self.old_rows[name][key] if kind == "old" else None)

    def refilled(self):
        self.cluster.sleep(5)
        return [
            name for name in self.names if f"{name}: sets its files aside" in self.cluster.trace
        ]


@pytest.fixture
def lab(monkeypatch):
    monkeypatch.setattr(machines, "SUMMARY_LOSS_PERIOD", 1_000)
    cluster = Cluster(engine="lmdb")  # Only an engine without checksums returns wrong rows.
    with cluster:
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
    process.schedule.after(
        50_000,
        process.defer,
        lambda: process.node.feature(AtomicTables).elections.campaign(leader.log),
    )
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


def flip_last_byte(lab, name, key):
    rows, place = lab.machine(name).engine.records, lab.machine(name).place_of(key)
    rows[place] = rows[place][:-1] + bytes([rows[place][-1] ^ 1])


def test_corrupt_value_with_a_sort_key_is_copied_again(lab):
    table = lab.client.table("default")
    table.set_many({("list", f"{number}"): b"value" for number in range(5)}, w=3)
    lab.flush()
    key = max(lab.rows_of("a", "default"), key=len)
    flip_last_byte(lab, "a", key)
    lab.verify("a", key)
    lab.cluster.sleep(20)
    assert lab.refilled() == []
    assert lab.machine("a").stored(key).endswith(b"value")


@pytest.mark.parametrize("position", range(3), ids=["empty entry", "change", "last change"])
def test_corrupt_log_entry_is_copied_again(lab, position):
    machine = lab.machine(lab.leader)
    key = sorted(key for key in machine.engine.records if key.startswith(SPACE_LOG))[position]
    flip_last_byte(lab, lab.leader, key)
    machine.process.defer(lambda: machine.process.store.scan(key, key + b"\0", 1))
    assert lab.refilled() == []
    assert lab.node(lab.leader).store.buffer.quarantine_count == 1
    assert machine.stored(key)
    lab.cluster.kill(lab.followers[0])
    changes = lab.cluster.client(lab.leader).table("accounts").changes("all", timeout_seconds=3)
    assert [change.value for change in changes] == [b"1", b"1000"]


def make_entries_unreadable(lab, positions):
    """Compact the log, and damage one of its entries on each node."""
    compact(lab.cluster)
    lab.flush()
    keys = sorted(key for key in lab.machine("a").engine.records if key.startswith(SPACE_LOG))
    for name, position in zip(lab.names, positions, strict=True):
        lab.damage(name, keys[position], "unreadable")
    for _ in range(20):  # A node restarts when it finds damage, and then must find it again.
        for name, position in zip(lab.names, positions, strict=True):
            if process := lab.machine(name).process:
                process.defer(partial(process.store.get, keys[position]))
        lab.cluster.sleep(0.1)
    lab.cluster.sleep(3)


@pytest.mark.parametrize("positions", [(1, 2), (2, 1)], ids=str)
def test_two_nodes_with_different_unreadable_entries_refill_and_keep_all_changes(positions):
    with Cluster(nodes=2) as cluster:
        lab = Damaged(cluster)
        make_entries_unreadable(lab, positions)
        assert lab.refilled() == ["a", "b"]
        changes = lab.accounts.changes("all", timeout_seconds=3)
        assert [change.value for change in changes] == [b"1", b"1000"]


def test_two_nodes_do_not_wait_for_an_entry_that_both_have_lost():
    with Cluster(nodes=2) as cluster:
        lab = Damaged(cluster)
        make_entries_unreadable(lab, (2, 2))
        assert lab.refilled() == ["a", "b"]
        assert lab.accounts.get("k").value == b"1000"


def test_consumer_gets_an_error_at_a_corrupt_change_that_no_replica_has():
    with Cluster(nodes=1) as cluster:
        lab = Damaged(cluster)
        entries = [key for key in lab.machine("a").engine.records if key.startswith(SPACE_LOG)]
        flip_last_byte(lab, "a", sorted(entries)[1])
        with pytest.raises(ChangesLost):
            list(lab.accounts.changes("all", timeout_seconds=3))


def test_corrupt_key_is_not_mistaken_for_a_corrupt_value(lab):
    machine = lab.machine("b")
    key = machine.place_of(lab.key("default"))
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
    assert lab.key("default") not in lab.machine("b").rows
    lab.damage("b", lab.key("default"), "old")
    for _ in range(3):
        with pytest.raises((KeyError, KvorumError)):
            table.get("k", r=3).value or table["k"]
    assert lab.refilled() == ["b"]
    assert not table.get("k", r=3)


def test_old_row_of_a_dropped_table_does_not_stay_in_damaged_files(lab):
    key = lab.key("accounts")
    lab.client.drop_table("accounts")
    lab.flush()
    lab.flush()
    assert key not in lab.machine("b").rows
    lab.cluster.kill("c")  # This postpones the refill.
    lab.damage("b", key, "old")
    # Only a start looks for the rows of a table that had none left.
    lab.machine("b").stop_clean()
    lab.cluster.start("b", at_once=True)
    lab.verify("b", key)
    assert lab.machine("b").repair.report.is_in_place
    assert lab.node("b").store.get(key) is None


@pytest.mark.parametrize("row", ["vote", "last entry"])
def test_node_that_has_lost_a_row_of_its_raft_state_refills(lab, row):
    # The write-ahead log would restore the row if the last flush had not deleted its segment yet.
    lab.flush("b")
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
    with pytest.raises(QuorumNotMet):
        client.table("default").get("k")
    assert client.table("default").get("k", sloppy=True).value == b"new"
    status = client.status("a")
    assert [(one.name, one.stage) for one in status.damage] == [("a", "found")]
    assert status.unrepaired_nodes == 1
    assert any("files were damaged" in fault for fault in faults_of(status))
    lab.cluster.start("b", at_once=True)
    assert lab.refilled() == ["a"]
    assert lab.accounts["k"] == b"sold"
    assert not client.status("a").unrepaired_nodes


def test_deleted_values_of_a_forgotten_reap_round_do_not_delay_the_refill_after_a_restart(lab):
    machine = lab.machine("a")
    name = max(name for name in machine.disk.names() if segment_number(name) >= 0)
    size = machine.disk.size(name)
    lab.client.table("default").delete("k")
    lab.cluster.sleep(5)
    lab.cluster.kill("a", at_once=True)
    machine.disk.write(name, machine.disk.read(name)[:size])
    machine.note_log_damage()
    lab.cluster.start("a", at_once=True)
    lab.cluster.sleep(0.7)
    assert lab.client.status("a").records_aside
    lab.cluster.kill("a", at_once=True)
    lab.cluster.start("a", at_once=True)
    assert lab.refilled() == ["a"]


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
    assert "handshake_refused" not in lab.cluster.trace


def test_three_damaged_nodes_refill_one_at_a_time(lab):
    lab.cluster.kill("abc", at_once=True)
    for name in "abc":
        marks = [key for key in lab.machine(name).engine.records if key.startswith(b"\0start")]
        lab.damage(name, marks[0])
    lab.cluster.start("abc", at_once=True)
    assert lab.accounts["k"] == b"1000"
    check = check_restart(lab.client.topology, lab.client.statuses(), [])
    assert sum("still uses them" in reason for reason in check.reasons) == 3
    lab.cluster.sleep(10)
    assert lab.refilled() == ["a", "b", "c"]
    changes = lab.accounts.changes("all", timeout_seconds=3)
    assert [change.value for change in changes] == [b"1", b"1000"]


def write_on_a_alone(lab, keys):
    """Write keys that only node a has, in its engine. The other nodes are down."""
    lab.client.create_table("readings", w=1, r=1)
    lab.cluster.sleep(1)
    lab.cluster.kill("bc")
    table = lab.cluster.client("a").table("readings")
    table.set_many(dict.fromkeys(keys, b"value"))
    lab.flush("a")
    lab.client.table("default").put("later", b"The next sync removes the flushed log.", w=1)
    lab.cluster.sleep(1)


def count_stored(lab, keys):
    return sum(map(bool, lab.client.table("readings").get_many(keys, r=3)))


@pytest.mark.parametrize("kind", ["hidden", "unreadable"])
@pytest.mark.parametrize("is_found_alone", [True, False])
def test_refill_keeps_the_writes_that_only_the_damaged_node_has(lab, kind, is_found_alone):
    keys = [(f"device-{number}", "0") for number in range(50)]
    write_on_a_alone(lab, keys)
    lab.damage("a", key := lab.rows_of("a", "readings")[0], kind)
    if is_found_alone:
        lab.verify("a", key)
        assert lab.refilled() == []
    lab.cluster.start("bc")
    lab.cluster.sleep(5)
    assert lab.refilled() == ["a"]
    assert count_stored(lab, keys) == len(keys) - 1


def test_records_beside_a_hidden_one_are_kept_if_nothing_was_ever_reaped(lab):
    keys = [("device", f"{number}") for number in range(20)]
    write_on_a_alone(lab, keys)
    lab.damage("a", key := lab.rows_of("a", "readings")[0])
    lab.verify("a", key)
    lab.cluster.start("bc")
    assert lab.refilled() == ["a"]
    assert count_stored(lab, keys) == len(keys) - 1


def test_refill_waits_for_the_review_of_records_that_may_have_been_deleted(lab):
    keys = [("device", f"{number}") for number in range(20)]
    lab.reap_in_every_partition()
    write_on_a_alone(lab, keys)
    lab.damage("a", key := lab.rows_of("a", "readings")[0])
    lab.verify("a", key)
    lab.cluster.start("bc")
    assert lab.refilled() == []
    assert lab.client.status("a").records_aside == len(keys) - 1


def test_set_aside_records_that_the_other_owners_have_do_not_delay_the_refill(lab):
    keys = [("device", f"{number}") for number in range(20)]
    lab.reap_in_every_partition()
    lab.client.create_table("readings")
    lab.client.table("readings").set_many(dict.fromkeys(keys, b"value"), w=3)
    lab.flush()
    lab.damage("a", key := lab.rows_of("a", "readings")[0])
    lab.verify("a", key)
    assert lab.refilled() == ["a"]
    assert count_stored(lab, keys) == len(keys)


def test_damaged_node_serves_writes_and_sloppy_reads_while_another_node_is_down(lab):
    other = "bc"[lab.leader == "b"]
    lab.client.table("default").set("hidden", b"value", w=3)
    lab.flush()
    lab.cluster.kill(other)
    lab.damage("a", key := lab.key("default", b"hidden"))
    lab.verify("a", key)
    assert lab.refilled() == []
    with pytest.raises(QuorumNotMet):  # The damage may have taken a write that only two nodes had.
        lab.client.table("default").get("hidden")
    assert lab.client.table("default").get("hidden", sloppy=True).value == b"value"
    lab.client.table("default").set("k", b"newer")
    assert lab.accounts.add("k").value == b"1001"
    lab.cluster.start(other)
    assert lab.refilled() == ["a"]


def test_unrepaired_damage_makes_a_restart_unsafe(lab):
    statuses = lab.client.statuses()
    statuses["a"].damage = [DamageStatus("a", "found", "a lost row", 1)]
    assert any(
        "a lost row" in one for one in check_restart(lab.client.topology, statuses, []).reasons
    )


def test_node_that_lacks_a_record_passes_its_entries_to_an_intact_successor(lab):
    damaged, behind = lab.followers
    lab.cluster.kill(behind)
    lab.accounts.set("k", b"sold")
    lab.flush([damaged])
    lab.cluster.sleep(6)
    lab.cluster.kill(lab.leader, at_once=True)
    key = next(iter(lab.rows_of(damaged, "accounts")))
    lab.damage(damaged, key)
    lab.verify(damaged, key)
    lab.cluster.start(behind, at_once=True)
    assert lab.cluster.client(behind).table("accounts")["k"] == b"sold"


def lose_middle_of_log(lab):
    """Make node a's files unusable."""
    disk = lab.machine("a").disk
    name = max(name for name in disk.names() if segment_number(name) >= 0)
    disk.write(segment_name(segment_number(name) + 2), disk.read(name))
    lab.machine("a").note_log_damage()


def test_node_with_unusable_files_refills_at_once_if_the_owners_had_caught_up(lab):
    lab.cluster.kill("a", at_once=True)
    lose_middle_of_log(lab)
    lab.cluster.sleep(0.1)
    lab.cluster.start("a", at_once=True)
    assert lab.refilled() == ["a"]
    assert "a: archives its files" not in lab.cluster.trace


@pytest.mark.parametrize("absence", ["down", "restarted", "network partition"])
def test_node_with_unusable_files_archives_them_if_an_owner_may_lack_writes(lab, absence):
    if absence == "network partition":
        lab.cluster.partition("a", "bc")
    else:
        lab.cluster.kill("c")
    lab.cluster.sleep(15)
    lab.cluster.kill("a", at_once=True)
    lose_middle_of_log(lab)
    if absence == "restarted":
        lab.cluster.start("c", at_once=True)
    elif absence == "network partition":
        lab.cluster.heal(at_once=True)
    lab.cluster.start("a", at_once=True)
    assert lab.refilled() == []
    assert [(one.name, one.stage) for one in lab.client.status("b").damage] == [("a", "waiting")]
    lab.cluster.sleep(3)
    assert lab.refilled() == ["a"]
    assert "a: archives its files" in lab.cluster.trace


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
    return costs["rows"]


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


def fill_queue(lab, jobs):
    lab.accounts.put_many((("k", f"{number:04}"), b"job") for number in range(jobs))
    lab.flush()


@pytest.mark.pure
def test_read_that_no_follower_confirms_does_not_wait_for_the_background_share(lab, monkeypatch):
    """Followers give no opinion on a queue with more new tombstones than they skip at once."""
    monkeypatch.setattr(cross_checks, "CHUNKS_MAX", 0)
    monkeypatch.setattr(BackgroundScheduler, "_step", lambda _: None)
    fill_queue(lab, 200)
    counters = lab.node(lab.leader).env.counters
    before = counters.records_scanned
    assert len(list(lab.accounts.range("k", limit=10))) == 10
    assert counters.records_scanned - before > 200


def finish_jobs(lab, count):
    """Leave tombstones for the first jobs of the queue, except for the job 0020."""
    fill_queue(lab, count + 1)
    lab.accounts.delete("k")
    for number in range(count):
        if number != 20:
            lab.accounts.delete("k", sort_key=f"{number:04}")
    lab.flush()
    return lab.key("accounts") + b"0020"


def first_job(lab):
    return next(iter(lab.accounts.range("k", limit=1))).sort_key


def test_disputed_scan_leaves_no_range_that_later_scans_skip(lab, under_load):
    lab.damage(lab.leader, finish_jobs(lab, 40))
    confirmed = lab.node(lab.leader).replica_handler.chunks.confirmed_ranges
    assert first_job(lab) == b"0020"
    assert confirmed.bounds() == []
    assert lab.refilled() == [lab.leader]


@pytest.mark.pure
def test_responses_pass_a_scan_that_awaits_its_check(lab, under_load, monkeypatch):
    finish_jobs(lab, 40)
    scrubs, scanned = [], []
    monkeypatch.setattr(cross_checks, "CHUNKS_MAX", 0)
    monkeypatch.setattr(CrossChecks, "scrub", lambda _, checks, done: scrubs.append(done))
    node, process, start = (
        lab.node(lab.leader),
        lab.machine(lab.leader).process,
        lab.key("accounts"),
    )
    frame = get_frame(0, LEADER_SCAN, table_id_of(start), start, start + b"9", 0, 1)
    process.defer(lambda: local_get(node, frame, scanned.append))
    lab.cluster.sleep(0.2)
    lab.accounts.put("k", b"new job", sort_key="0100")
    assert lab.accounts.get("k", sort_key="0100").value == b"new job"
    assert scanned == []
    process.defer(scrubs[0])
    lab.cluster.sleep(0.01)
    assert decode_scan_result(scanned[0].values[0].data).rows[0][0] == start + b"0020"
    assert node.replica_handler.chunks.confirmed_ranges.bounds() == []


def test_waiting_verifications_of_one_leaf_share_a_scan(lab):
    fill_queue(lab, 30)
    node, verified = lab.node(lab.leader), []
    keys, before = lab.rows_of(lab.leader, "accounts"), node.env.counters.records_scanned

    def verify_each():
        for key in keys:
            node.scrub.verify(key, key + b"\0", partial(verified.append, key))

    lab.machine(lab.leader).process.defer(verify_each)
    lab.cluster.sleep(1)
    assert verified == keys
    assert node.env.counters.records_scanned - before < 3 * len(keys)


@pytest.mark.parametrize("position", [0, 5, -1])
def test_node_with_an_unreadable_hint_delivers_the_others_before_it_refills(monkeypatch, position):
    monkeypatch.setattr(machines, "SUMMARY_LOSS_PERIOD", 1_000)
    with Cluster(nodes=4) as cluster:
        machine = cluster._machine("a")
        cluster.kill("b")
        cluster.client().table("default").set_many({f"k{n}": b"value" for n in range(100)})
        for _ in range(3):  # Until the write-ahead log no longer has the hints.
            cluster.sleep(1.5)
            machine.process.node.store.delete(KEY_DISK_PROBE)
            machine.process.node.store.buffer.flush_requested = True
            machine.process.keep_disk_busy()
        cluster.sleep(0.1)
        hints = sorted(key for key in machine.rows if key.startswith(SPACE_HINTS))
        cluster.kill("a")
        machine.has_damaged_files = True
        machine.engine.unreadable.append((hints[position], hints[position] + b"\0"))
        cluster.start("a")
        cluster.sleep(1)
        assert machine.process.node.hints.count == len(hints) - 1
        counters = machine.process.env.counters
        cluster.start("b")
        cluster.sleep(10)
        assert counters.hints_handed == len(hints) - 1
        assert "a: sets its files aside" in cluster.trace


def test_engine_with_checksums_is_not_sampled_and_proves_atomic_scans_by_hashing(monkeypatch):
    checks, of_chunk = [], CrossChecks.of_chunk
    monkeypatch.setattr(
        CrossChecks, "of_chunk", lambda *scan: checks.append(of_chunk(*scan)) or checks[-1]
    )
    with Cluster() as cluster:
        lab = Damaged(cluster)
        checks.clear()
        assert [record.value for record in lab.accounts.range("k")] == [b"1000"]
        assert checks == [b""]
        assert not any(lab.node(name).store.buffer.notes_reads for name in lab.names)
        # A follower still confirms a result that does not match its Merkle leaf.
        leader, key = lab.machine(lab.leader), lab.key("accounts")
        leader.engine.wrong_rows[leader.place_of(key)] = lab.old_rows[lab.leader][key]
        leader.has_damaged_files = True
        assert [record.value for record in lab.accounts.range("k")] == [b"1000"]
        assert any(checks)
