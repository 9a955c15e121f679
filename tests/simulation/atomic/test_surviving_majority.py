"""After a power loss from which one machine does not return, atomic tables can be read in full.

Listings, exports and backups may be refused or marked incomplete, but must otherwise show exactly
the acknowledged writes. The expected contents come from the calls alone.
"""

from contextlib import closing
from datetime import timedelta
from itertools import count
from random import Random

import pytest

from kvorum import KvorumError
from kvorum.backup.continuous.service import Intervals
from kvorum.backup.creation.create import make_backup
from kvorum.backup.creation.survey import Surveyor
from kvorum.backup.repository import Backup
from kvorum.backup.restoring.state import BackupState
from kvorum.errors import CommandFailed
from kvorum.features.atomic.feature import AtomicTables
from kvorum.simulator.plans.plan import SECOND
from kvorum.storage.flush import drain
from kvorum.testing import Cluster
from tests.outages.cluster import OutageCluster
from tests.outages.situations import THREE_MACHINES
from tests.simulation.mistakes import surviving_majority as mistakes
from tests.support.continuous_backup import SteppedService, values_in
from tests.support.mentions import assert_mentions

KEYS = [f"seat {number}" for number in range(24)]


class Scene:
    """Three machines with an atomic table. The third one does not return."""

    def __init__(self, cluster, folder, seed=1, machines=("a", "b", "c")):
        self.cluster, self.folder, self.machines = cluster, folder, machines
        self.random, self.numbers = Random(seed), count()
        self.client = cluster.client()
        self.client.create_table("seats", resolution="atomic")
        self.seats = self.client.table("seats")
        self.expected = {}

    def write(self, times=24):
        for key in self.random.sample(KEYS, times):
            if key in self.expected and self.random.random() < 0.4:
                self.seats.delete(key)
                del self.expected[key]
            else:
                value = b"%d" % next(self.numbers)
                self.seats.set(key, value)
                self.expected[key] = value

    def lose_power(self, is_one_behind, new_disks=""):
        """Cut the power just after some writes, whose records no node has synced yet."""
        first, second, _ = self.machines
        if not new_disks:  # Old entries that cannot be applied would cause refusals by themselves.
            self.write()
        if is_one_behind:
            self.cluster.partition(second, at_once=True)
            self.cluster.sleep(10)
        self.write()
        self.seats.set("last seat", b"taken")
        self.expected["last seat"] = b"taken"
        self.cluster.lose_power("".join(self.machines), at_once=True)
        self.cluster.heal(at_once=True)
        for node in new_disks:
            self.cluster._machine(node).wipe()
        self.cluster.start(first + second, at_once=True)

    def listed(self):
        """Return what each survivor lists, with None for a refusal."""
        results = []
        for machine in self.machines[:2]:
            try:
                seats = self.cluster.client(machine[0]).table("seats")
                results.append(sorted(map(bytes.decode, seats.keys())))
            except KvorumError:
                results.append(None)
        return results

    def backed_up(self):
        """Return the table in a new backup, or None if the backup does not vouch for it."""
        path, self.manifest = make_backup(self.client, self.folder, "", allow_incomplete=True)
        if not self.manifest.for_table("seats").is_complete:
            return None
        with closing(BackupState(Backup(path))) as state:
            return {key: value for key, [value] in values_in(state, "seats").items()}

    def wrong_results(self):
        """Keep reading from the first moment on, and return the kinds of wrong results."""
        wrong, until = set(), self.cluster.now + 6 * SECOND
        while self.cluster.now < until:
            self.cluster.sleep(self.random.uniform(0, 0.3))
            if any(keys not in (None, sorted(self.expected)) for keys in self.listed()):
                wrong.add("listing")
        if self.backed_up() not in (None, self.expected):
            wrong.add("backup")
        return wrong

    def assert_everything_is_read(self):
        assert self.listed() == [sorted(self.expected)] * 2
        assert {key.decode(): found.value for key, found in self.seats.items()} == self.expected
        assert self.backed_up() == self.expected
        assert self.manifest.incomplete_tables == ["default"]
        assert self.manifest.snapshot_at


@pytest.fixture
def scene(tmp_path):
    with Cluster() as cluster:
        yield Scene(cluster, tmp_path)


@pytest.mark.long
@pytest.mark.parametrize("is_one_behind", [False, True])
@pytest.mark.parametrize("seed", [1, 2])
def test_two_survivors_list_and_back_up_exactly_the_acknowledged_writes(
    tmp_path, seed, is_one_behind
):
    with Cluster(seed=seed) as cluster:
        scene = Scene(cluster, tmp_path, seed)
        scene.lose_power(is_one_behind)
        assert not scene.wrong_results()
        scene.assert_everything_is_read()


@pytest.mark.long
def test_two_surviving_machines_do_the_same(tmp_path):
    with OutageCluster(THREE_MACHINES) as cluster:
        scene = Scene(cluster, tmp_path, machines=THREE_MACHINES.machines)
        scene.lose_power(is_one_behind=True)
        assert not scene.wrong_results()
        scene.assert_everything_is_read()


@pytest.mark.long
def test_survivor_with_a_new_disk_does_not_count(scene):
    scene.lose_power(is_one_behind=True, new_disks="a")
    assert not scene.wrong_results()
    assert scene.listed() == [None, None]
    assert scene.backed_up() is None


@pytest.mark.long
@pytest.mark.pure
@pytest.mark.parametrize(
    ("mistake", "wrong"),
    [
        (mistakes.trusts_every_replica_that_is_catching_up, {"listing", "backup"}),
        (mistakes.one_survivor_is_enough, {"backup"}),
    ],
)
def test_missed_write_is_caught(scene, monkeypatch, mistake, wrong):
    mistake(monkeypatch)
    scene.lose_power(is_one_behind=True, new_disks="a")
    assert scene.wrong_results() == wrong


@pytest.mark.long
@pytest.mark.pure
def test_listing_that_misses_an_unapplied_write_is_caught(tmp_path, monkeypatch):
    """That needs a power loss that takes the last record, and a listing before the election."""

    def is_caught(seed):
        with Cluster(seed=seed) as cluster:
            scene = Scene(cluster, tmp_path / str(seed), seed)
            scene.lose_power(is_one_behind=True)
            return scene.wrong_results() == {"listing"}

    mistakes.listing_ignores_raft_entries(monkeypatch)
    assert any(map(is_caught, range(4, 40)))


@pytest.mark.long
@pytest.mark.pure
@pytest.mark.parametrize("has_mistake", [False, True])
def test_backup_does_not_vouch_for_writes_that_are_only_raft_entries(
    scene, monkeypatch, has_mistake
):
    if has_mistake:
        mistakes.backup_ignores_raft_entries(monkeypatch)
    scene.lose_power(is_one_behind=True)
    scene.cluster.sleep(2)
    scene.cluster._world.network.cut([(1, 2), (2, 1)])  # The survivors cannot elect a leader.
    scene.cluster.sleep(5)
    assert (scene.backed_up() not in (None, scene.expected)) == has_mistake


@pytest.mark.long
def test_survivor_that_has_lost_a_record_does_not_count(scene):
    scene.lose_power(is_one_behind=False)
    scene.cluster.sleep(10)
    node = scene.cluster._machine("a").process.node
    node.catch_up.on_record_lost(0)
    assert scene.listed() == [None, None]
    assert scene.backed_up() is None


def corrupt_the_only_surviving_replica(scene):
    """Delete a key while b is down. On a, compact the entry and corrupt the tombstone."""
    cluster, machine = scene.cluster, scene.cluster._machine("a")
    scene.seats.set("seat", b"taken")
    # The pauses let the nodes save their applied indexes. Entries that seem unapplied after the
    # crash would cause an election, after which b would not count anyway.
    cluster.sleep(150)
    cluster.kill("b")
    scene.seats.delete("seat")
    cluster.sleep(20)
    node = machine.process.node
    row = node.requests.locator.engine_key(node.registry.by_name("seats").id, b"seat", b"")
    log = node.feature(AtomicTables).groups.find(node.ring.partition_of_engine_key(row))
    log.compact_past(log.applied_index)
    drain(machine.process.store.buffer)
    machine.rot(row)
    return row


@pytest.mark.long
@pytest.mark.pure
@pytest.mark.parametrize("stop", ["kill", "stop_clean"])
def test_survivor_remembers_a_replaced_corrupt_record_until_it_has_caught_up(scene, stop):
    cluster, machine = scene.cluster, scene.cluster._machine("a")
    row = corrupt_the_only_surviving_replica(scene)
    cluster.kill("ac", at_once=True)
    cluster.start("ab", at_once=True)
    cluster.sleep(10)
    assert b"taken" in machine.process.node.records.get(row)  # The old version, from b.
    getattr(machine, stop)()
    cluster.start("a", at_once=True)
    cluster.sleep(10)
    assert scene.listed() == [None, None]
    assert scene.backed_up() is None
    cluster.start("c")
    cluster.sleep(10)
    scene.lose_power(is_one_behind=False)
    cluster.sleep(10)
    scene.assert_everything_is_read()


@pytest.mark.long
def test_backup_has_the_atomic_tables_although_every_round_sees_writes(scene, monkeypatch):
    scene.lose_power(is_one_behind=False)
    scene.cluster.sleep(10)
    survey = Surveyor.survey

    def survey_and_write(surveyor, partitions, on_wait):
        surveys = survey(surveyor, partitions, on_wait)
        scene.write(8)
        return surveys

    monkeypatch.setattr(Surveyor, "survey", survey_and_write)
    assert scene.backed_up() == scene.expected


@pytest.mark.parametrize(("new_disks", "tables", "seconds"), [("", "default", 7), ("a", "any", 12)])
def test_backup_fails_at_once_and_names_the_missing_node(scene, new_disks, tables, seconds):
    scene.lose_power(False, new_disks)
    scene.cluster.sleep(10)
    client = scene.cluster.client(timeout_seconds=60)  # Two requests to c time out after 3 s each.
    began = client.runtime.now()
    with pytest.raises(CommandFailed) as failure:
        make_backup(client, scene.folder, "")
    assert client.runtime.now() - began < seconds * SECOND
    assert_mentions(str(failure.value), "without c ", tables, "--incomplete")
    assert "seats" not in str(failure.value)


@pytest.mark.long
def test_continuous_backup_has_a_gap_only_for_the_other_tables(scene):
    cluster, carts = scene.cluster, scene.client.table("default")
    with closing(SteppedService(cluster, scene.folder)) as service:
        service.mark()
        scene.lose_power(is_one_behind=True)
        service.run(20)
        scene.write()
        carts.put("alice", b"book")
        service.run(3)
        time = service.now()
        bases = sorted(scene.folder.glob("2*.json"))
        service.run(150)
        seats = service.values_at(time, "seats")
        assert {key: value for key, [value] in seats.items()} == scene.expected
        with pytest.raises(KvorumError) as refusal:
            service.values_at(time)
        assert_mentions(str(refusal.value), "(missing nodes: c)")
        assert service.values_at(time, allow_incomplete=True) == {"alice": [b"book"]}
        assert sorted(scene.folder.glob("2*.json")) == bases  # Further bases would add nothing.
        cluster.start("c")
        assert service.values_at(service.mark()) == {"alice": [b"book"]}
        assert not service.failures


@pytest.mark.long
def test_incomplete_bases_do_not_displace_the_last_complete_one(scene):
    cluster, keep = scene.cluster, timedelta(seconds=10)
    options = {"keep": keep, "intervals": Intervals(base_us=10 * SECOND)}
    scene.client.table("default").put("alice", b"book")
    with closing(SteppedService(cluster, scene.folder, **options)) as service:
        before = service.mark()
        cluster.kill("abc", at_once=True)
        cluster.start("ab", at_once=True)
        service.run(50)
        assert len(list(scene.folder.glob("2*.json"))) > 3
        assert service.values_at(before) == {"alice": [b"book"]}
