"""The exit code of a backup in outages that leave every acknowledged write readable."""

from pathlib import Path

import pytest

from kvorum.backup.continuous.periods import GapCause
from kvorum.backup.creation.snapshot_cut import SnapshotCut
from kvorum.backup.formats.manifest import read_manifest
from kvorum.backup.repository import find_backup
from tests.outages.cluster import OutageCluster
from tests.outages.situations import THREE, Situation
from tests.support.command_line import connect_commands_to, kvorum

KEYS = [f"key{number}".encode() for number in range(24)]
ITEMS = {
    "TableName": "items",
    "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
    "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
    "BillingMode": "PAY_PER_REQUEST",
}


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with OutageCluster(THREE) as cluster:
        connect_commands_to(cluster, monkeypatch)
        cluster.client().create_table("accounts", resolution="atomic")
        cluster.sleep(2)
        yield cluster


def write(cluster, value):
    accounts = cluster.client().table("accounts")
    for key in KEYS:
        accounts.set(key, value)


def assert_snapshot_has(cluster, value):
    assert read_manifest(find_backup(Path("backups"))).snapshot_at
    name = f"copy-{value.decode()}"
    assert kvorum("restore", "backups", "--table", "accounts", "--as", name).code == 0
    copy = cluster.client().table(name)
    assert [copy[key] for key in KEYS] == [value] * len(KEYS)


@pytest.mark.parametrize("w", [1, 2])
def test_backup_is_complete_and_prompt_with_one_broken_link(cluster, w):
    cluster.client().create_table("other", w=w)
    write(cluster, b"before")  # The followers have not applied the last entries yet.
    cluster.inject(Situation(THREE, "one link broken", "b", broken_link="ab"))
    for value in (b"before", b"during"):
        began = cluster.now
        assert kvorum("backup", "backups").code == 0
        assert cluster.now - began < 2_000_000
        assert_snapshot_has(cluster, value)
        write(cluster, b"during")
    cluster.repair()
    write(cluster, b"after")


def test_backup_that_has_waited_for_nodes_ends_with_a_snapshot(cluster):
    write(cluster, b"value")
    cluster.inject(Situation(THREE, "two dead briefly", "a", dead="bc", short=True))
    result = kvorum("backup", "backups")
    assert (result.code, result.out[:3]) == (0, "ok:")
    assert_snapshot_has(cluster, b"value")


def test_verify_accepts_only_what_restore_accepts(cluster, monkeypatch):
    def without_space(cut, *facts):
        cut.failure = GapCause.NO_SPACE

    monkeypatch.setattr(SnapshotCut, "_take_point", without_space)
    assert kvorum("backup", "backups", "--incomplete").code == 0
    assert kvorum("backup", "verify", "backups").code == 0
    cluster.dynamodb(cluster.client(), "CreateTable", **ITEMS)
    assert kvorum("backup", "backups", "--incomplete").code == 0
    refused = kvorum("backup", "verify", "backups")
    assert (refused.code, refused.out.partition(":")[0]) == (1, "incomplete")
    assert kvorum("backup", "verify", "backups", "--incomplete").code == 0
