"""A partition's only owner refuses to read the keys that it knows to be damaged."""

import pytest

from kvorum.errors import NoNodeReachable, Overloaded, QuorumNotMet
from kvorum.testing import Cluster
from tests.simulation.disks.test_damage import Damaged
from tests.support.command_line import Terminal, connect_commands_to
from tests.support.mentions import assert_mentions


@pytest.fixture
def lab():
    with Cluster(nodes=1, engine="lmdb") as cluster:
        lab = Damaged(cluster)
        lab.client.table("default").set("other", b"intact")
        lab.flush()
        yield lab


def restart(lab):
    lab.cluster.kill("a")
    lab.cluster.start("a")


def meet_damage(lab, name, kind):
    """Damage the key ``k``. The read that finds the damage restarts the node, and gets no value."""
    lab.damage("a", lab.key(name), kind)
    with pytest.raises(NoNodeReachable):
        lab.client.table(name).get("k")
    lab.cluster.sleep(5)


def assert_refused(read):
    with pytest.raises((QuorumNotMet, Overloaded)):
        read()


@pytest.mark.parametrize("kind", ["hidden", "old"])
@pytest.mark.parametrize("name", ["default", "accounts"])
def test_damaged_key_is_refused_until_a_put_replaces_it(lab, name, kind):
    table = lab.client.table(name)
    lab.cluster.sleep(200)  # The Raft log is compacted meanwhile.
    lab.flush()
    meet_damage(lab, name, kind)
    for _ in range(2):
        assert_refused(lambda: table.get("k"))
        assert_refused(lambda: table.update("k", lambda old: b"computed"))
        assert_refused(lambda: list(table.range("k")))
        assert_refused(lambda: list(table.keys()))
        assert_refused(lambda: list(table.items()))
        assert lab.client.table("default")["other"] == b"intact"
        [damage] = lab.client.status("a").damage
        assert_mentions(damage.reason, "1 of 65536", "aside discard")
        restart(lab)
    table.put("k", b"replaced")
    assert table["k"] == b"replaced"
    restart(lab)
    assert table["k"] == b"replaced"


@pytest.mark.parametrize("name", ["default", "accounts"])
def test_deleted_key_stays_readable_after_its_tombstone_is_reaped(lab, name):
    table, key = lab.client.table(name), lab.key(name)
    lab.damage("a", key, "old")
    lab.verify("a", key)
    lab.cluster.sleep(5)
    table.delete("k")
    lab.cluster.sleep(200)
    restart(lab)
    assert lab.node("a").store.get(key) is None
    assert table.get("k").value is None


def test_atomic_record_is_repaired_while_the_raft_log_has_it(lab):
    meet_damage(lab, "accounts", "old")
    assert lab.accounts["k"] == b"1000"


def test_revived_value_is_removed_because_the_hash_identifies_it(lab):
    table = lab.client.table("default")
    table.delete("k")
    lab.cluster.sleep(5)
    lab.flush()
    meet_damage(lab, "default", "old")
    assert table.get("k").value is None
    assert list(table.keys()) == [b"other"]


def test_backup_is_refused_until_the_operator_accepts_the_loss(
    lab, tmp_path, monkeypatch, capfdbinary
):
    table, terminal = lab.client.table("default"), Terminal(capfdbinary)
    connect_commands_to(lab.cluster, monkeypatch)
    meet_damage(lab, "default", "old")
    with pytest.raises(QuorumNotMet, match="damaged"):
        table.get("k")
    assert terminal.run("backup", str(tmp_path / "first")) == 1
    assert len(lab.client.list_aside("a")) == 1
    assert terminal.run("aside", "discard", "--all", "--yes") == 0
    assert table.get("k").value is None
    assert terminal.run("backup", str(tmp_path / "second")) == 0
    restart(lab)
    assert lab.client.status("a").damage == []


def test_discarding_no_copies_does_not_accept_the_loss(lab):
    meet_damage(lab, "default", "hidden")
    assert lab.client.list_aside("a") == []
    assert lab.client.discard_aside("a", []) == 0
    assert_refused(lambda: lab.client.table("default").get("k"))
