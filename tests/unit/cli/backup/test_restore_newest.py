"""What ``kvorum restore`` does without ``--at`` if the backup ends badly."""

import json
import shlex
from contextlib import closing
from itertools import pairwise

import pytest

from kvorum.backup.continuous.service import Intervals
from kvorum.backup.creation.create import make_backup
from kvorum.backup.formats.manifest import read_manifest
from kvorum.backup.pruning.retention import remove_older
from kvorum.backup.repository import BackupRepository, backups_in
from kvorum.client.ops.control_requests import ControlRequest
from kvorum.testing import Cluster
from kvorum.wire.messages.membership_changes import MemberChange, MemberChanged
from tests.support.command_line import connect_commands_to, kvorum
from tests.support.continuous_backup import SECOND, SteppedService


@pytest.fixture
def backup(request, tmp_path):
    """A running service, whose base has the key "early" in the table "orders"."""
    with Cluster(**getattr(request, "param", {})) as cluster:
        cluster.client().create_table("orders")
        cluster.client().table("orders").set("early", b"", w=3)
        with closing(SteppedService(cluster, tmp_path / "my backups")) as backup:
            backup.mark()
            yield backup


@pytest.fixture
def restore(backup, monkeypatch):
    """Returns the restored orders or, after a refusal, a list with those of each choice."""

    def run(*words):
        with Cluster(1, seed=2) as new:
            connect_commands_to(new, monkeypatch)
            restore.result = result = kvorum(*words)
            if result.code == 0:
                return {key.decode() for key, _ in new.client().table("orders").items()}
            assert (result.code, len(new.client().tables())) == (2, 1), result
        commands = [line for line in result.err.splitlines() if line.startswith("    kvorum")]
        return [run(*shlex.split(command)[1:]) for command in commands]

    def restore(*options):
        return run("restore", str(backup.location), *options)

    return restore


def replace_disks(cluster, nodes):
    cluster.kill(nodes, at_once=True)
    for node in nodes:
        cluster._machine(node).wipe()
    cluster.start(nodes, at_once=True)


def listed(backup, kind):
    entries = json.loads(kvorum("backup", "list", str(backup.location), "--json").out)
    return [entry[kind] for entry in entries if kind in entry]


def write_during_gap_of_carts(backup, polls):
    backup.client.create_table("carts", w=1)
    backup.run(3)
    backup.cluster.kill("c", at_once=True)
    backup.client.table("orders").set("late", b"")
    backup.run(polls)


def test_gap_with_saved_writes_needs_a_choice_only_for_the_affected_tables(backup, restore):
    write_during_gap_of_carts(backup, 20)
    assert restore("--table", "orders") == restore("--incomplete") == {"early", "late"}
    assert restore() == [{"early"}, {"early", "late"}]
    assert [gap["tables"] for gap in listed(backup, "gap")] == [["carts"]]


def test_gap_while_the_cluster_died_needs_only_a_note(backup, restore):
    write_during_gap_of_carts(backup, 3)
    backup.cluster.kill("ab", at_once=True)
    backup.run(30)
    assert restore() == {"early"}
    assert "--incomplete" in restore.result.err


def test_long_gap_without_writes_needs_only_a_note(backup, restore):
    backup.cluster.kill("bc", at_once=True)
    backup.run(30)
    assert restore() == {"early"}
    assert "gap" in restore.result.err


def test_writes_that_only_a_base_after_a_power_loss_has_need_a_choice(backup, restore):
    backup.cluster.kill("abc", at_once=True)
    backup.cluster.start("ab", at_once=True)
    backup.cluster.sleep(30)
    backup.client.table("orders").set("late", b"")
    backup.run(30)
    assert restore() == [{"early"}, {"early", "late"}]


def test_base_after_a_power_loss_needs_no_choice_if_it_has_only_earlier_writes(backup, restore):
    backup.client.table("orders").set("logged", b"")
    backup.mark()
    backup.cluster.kill("abc", at_once=True)
    backup.cluster.start("ab", at_once=True)
    backup.run(30)
    assert restore() == {"early", "logged"}
    assert "gap" in restore.result.err


def test_base_during_a_gap_needs_no_choice_for_a_table_that_is_unchanged(backup, restore):
    backup.client.set_table("orders", w=1)
    backup.close()
    backup.options["intervals"] = Intervals(base_us=12_000_000)
    backup.start()
    backup.mark()
    backup.cluster.kill("c", at_once=True)
    backup.run(3)
    for number in range(30):
        backup.client.table("default").set("clock", b"%d" % number)
        backup.run(1)
    assert not read_manifest(backups_in(backup.location)[-1]).is_complete
    assert restore("--table", "orders") == {"early"}
    assert restore() == [{"early"}] * 2, "the table default has changed"


def test_suspected_loss_needs_no_choice_for_a_table_that_has_all_its_records(backup, restore):
    backup.close()
    make_backup(backup.client, backup.location, "", now=backup.now)
    for node in "abc":
        replace_disks(backup.cluster, node)
        backup.cluster.sleep(10)
    client = backup.cluster.client()
    client.table("default").set("later", b"")
    make_backup(client, backup.location, "", now=backup.now)
    assert listed(backup, "data_loss")
    assert restore("--table", "orders") == {"early"}
    assert restore() == [{"early"}] * 2, "the table default has changed"


def test_incomplete_backup_needs_a_choice_and_each_offered_command_works(backup, restore):
    backup.client.set_table("orders", w=1)
    backup.close()
    make_backup(backup.client, backup.location, "", now=backup.now)
    backup.cluster.kill("c")
    backup.client.table("orders").set("late", b"")
    path, _ = make_backup(backup.client, backup.location, "", now=backup.now)
    assert restore() == restore("--at", path.name) == [{"early"}, {"early", "late"}]


def test_list_merges_brief_gaps_and_keeps_a_long_one_of_other_tables_apart(backup):
    write_during_gap_of_carts(backup, 65)
    for node in "ab":
        backup.cluster.kill(node, at_once=True)
        backup.run(3)
    backup.cluster.start("abc", at_once=True)
    backup.mark()
    gaps = listed(backup, "gap")
    assert len(backup.timeline().gaps()) > 3
    assert [(gap["tables"], gap["nodes"]) for gap in gaps] == [(["carts"], ["c"]), (None, [*"abc"])]
    assert all(earlier["to"] == later["from"] for earlier, later in pairwise(gaps))


@pytest.mark.parametrize("service", ["running", "restarted", "restarted with a damaged file"])
def test_loss_of_all_disks_is_reported_and_protected_until_it_is_accepted(backup, restore, service):
    def prune():
        cluster_id = backup.client.topology.cluster_id.hex()
        with closing(BackupRepository(backup.location, cluster_id, backup.now)) as repository:
            return remove_older(repository, SECOND)

    backup.mark()
    replace_disks(backup.cluster, "abc")
    if service != "running":
        backup.close()
        if "damaged" in service:
            max((backup.location / "log").iterdir()).write_bytes(b"")
        backup.start()
    backup.mark()
    client = backup.cluster.client()
    client.create_table("orders")
    client.table("orders").set("afterward", b"")
    backup.mark()
    assert {*backup.losses} == {("a", "b", "c")}
    assert [loss["nodes"] for loss in listed(backup, "data_loss")] == [[*"abc"]]
    assert prune() == 0
    choices = restore("--table", "orders")
    assert (choices[0], choices[-1]) == ({"early"}, {"afterward"})
    assert kvorum("backup", "accept-loss", str(backup.location)).code == 2
    assert isinstance(restore("--incomplete"), list)
    assert kvorum("backup", "accept-loss", str(backup.location), "--yes").code == 0
    assert restore("--table", "orders") == {"afterward"}
    assert prune() > 0


def test_loss_of_the_two_disks_that_had_a_write_is_reported(backup, restore):
    backup.cluster.kill("c", at_once=True)
    backup.client.table("orders").set("late", b"")
    backup.run(4)
    replace_disks(backup.cluster, "ab")
    backup.cluster.start("c", at_once=True)
    backup.mark()
    choices = restore()
    assert (choices[0], choices[-1]) == ({"early", "late"}, {"early"})


def test_rollback_of_all_disks_is_a_loss(backup):
    machines = backup.cluster._machines("abc")
    snapshots = [machine.snapshot(image=True) for machine in machines]
    backup.client.table("orders").set("late", b"", w=3)
    backup.mark()
    for machine, snapshot in zip(machines, snapshots, strict=True):
        machine.kill()
        machine.restore(snapshot)
    backup.cluster.start("abc", at_once=True)
    backup.mark()
    assert {*backup.losses} == {("a", "b", "c")}


@pytest.mark.long
@pytest.mark.parametrize("backup", [{"nodes": 5}], indirect=True)
@pytest.mark.parametrize(("nodes", "losses"), [("e", set()), ("de", {("d", "e")})])
def test_forced_removal_of_most_replicas_is_a_loss(backup, nodes, losses):
    backup.cluster.kill(nodes)
    for node in nodes:
        change = MemberChange(0, node, "lose", fewer_copies=True)
        backup.client.runtime.run(ControlRequest(change, MemberChanged))
        backup.run(4)
    backup.mark()
    assert {*backup.losses} == losses


def test_power_loss_and_disks_that_are_replaced_in_turn_are_no_loss(backup, restore):
    backup.cluster.lose_power("abc", at_once=True)
    backup.cluster.start("abc", at_once=True)
    for node in "abc":
        backup.mark()
        replace_disks(backup.cluster, node)
    backup.mark()
    assert (backup.losses, restore()) == ([], {"early"})


def test_empty_one_time_backup_after_others_needs_a_choice(backup, restore):
    replace_disks(backup.cluster, "abc")
    backup.cluster.sleep(5)
    client = backup.cluster.client()
    client.create_table("orders")
    make_backup(client, backup.location, "", now=backup.now)
    assert restore() == [{"early"}, set()]
