"""A command with a partial result never exits with 0, unless the operator has asked for that.

Every command must be listed in this file, so whoever adds one has to say whether its result can be
partial. Each function in ``PARTIAL`` causes a partial result on a new cluster.
"""

import json
from collections.abc import Callable
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import NamedTuple

import pytest

from kvorum.backup.continuous.periods import GapCause
from kvorum.backup.creation.snapshot_cut import SnapshotCut
from kvorum.cli.backup.undo import command as undo_command
from kvorum.cli.framework import registry
from kvorum.dynamodb.native_access import run_operation
from kvorum.testing import Cluster
from tests.outages.cluster import OutageCluster
from tests.outages.situations import THREE, THREE_MACHINES
from tests.support.command_line import connect_commands_to, kvorum
from tests.support.undo import Incident

ROOT = Path(__file__).parents[3]

# These commands need real nodes or a long history, so other tests cause their partial results.
CHECKED_ELSEWHERE = {
    "dynamodb compare": [
        "cluster/dynamodb/test_compare.py:test_item_that_never_rests_differs_only_if_the_target",
        "cluster/dynamodb/test_compare.py:test_table_is_not_reported_as_equal_to_itself",
    ],
    "dynamodb move": [
        "cluster/dynamodb/test_move.py:test_move_that_is_stopped_before_its_cutover_fails",
        "cluster/dynamodb/test_move.py:test_write_after_the_cutover_is_reported",
    ],
    "aside restore": ["unit/cli/cluster/test_stale_copies.py:test_restore_fails_if_an_unreachable"],
    "dead-letters retry": ["unit/triggers/test_state.py:test_superseded_dead_letter_is_retried"],
    "trigger": [
        "unit/cli/data/test_trigger.py:test_run_until_idle_fails_if_a_change_becomes_a_dead_letter",
        "unit/cli/data/test_trigger.py:test_signal_is_a_failure_only_for_a_run_until_idle",
    ],
    "watch": ["unit/cli/data/test_consumers.py:test_watch_fails_when_another_process_holds"],
}
NEVER_PARTIAL = {
    "makes one change, which succeeds, fails, or exits with 4 because its outcome is unknown": (
        "table drop, consumer drop, user remove"
    ),
    "stops with an error at the first part that it cannot read, write or delete": (
        "migrate-engine, dead-letters discard, backup accept-loss, backup history"
    ),
    "waits until all data has moved, and fails otherwise": (
        "leave, spread, set-node, region promote"
    ),
    "loses data by its nature, and asks for confirmation": (
        "remove, region failover, region remove, region split, topology"
    ),
}
OTHERS = (
    "up, dynamodb, dynamodb run, dynamodb check, demo, get, put, add, touch, keys, range, "
    "table create, table list, table show, table set, status, top, explain, trace get, trace put, "
    "consumer list, dead-letters list, backup list, backup keygen, init, serve, "
    "compile, settings, secure init, secure node, secure balancer, secure ca, secure rotate, "
    "user add, user list, user set, user key, plan, region list, inspect, "
    "aside list, clear-rollback, bench, bench-engine, simulate, evaluate"
)


class Partial(NamedTuple):
    """A command line whose result is partial, and the options with which it exits with 0."""

    words: str
    choice: str


def unreachable_write(cluster: Cluster, patch: pytest.MonkeyPatch) -> Partial:
    cluster.client().create_table("t", w=1)
    cluster.kill("c")
    return Partial("backup backups", "--incomplete")


def no_snapshot(cluster: Cluster, patch: pytest.MonkeyPatch) -> Partial:
    def without_space(cut: SnapshotCut, *facts: object) -> None:
        cut.failure = GapCause.NO_SPACE

    patch.setattr(SnapshotCut, "_take_point", without_space)
    return Partial("backup backups", "--incomplete")


def verified_incomplete_backup(cluster: Cluster, patch: pytest.MonkeyPatch) -> Partial:
    unreachable_write(cluster, patch)
    assert kvorum("backup", "backups", "--incomplete").code == 0
    return Partial("backup verify backups", "--incomplete")


def restored_incomplete_backup(cluster: Cluster, patch: pytest.MonkeyPatch) -> Partial:
    verified_incomplete_backup(cluster, patch)
    return Partial("restore backups --table t --as copy", "--incomplete")


def restored_items_without_snapshot(cluster: Cluster, patch: pytest.MonkeyPatch) -> Partial:
    create_item_table(cluster)
    no_snapshot(cluster, patch)
    assert kvorum("backup", "backups", "--incomplete").code == 0
    assert kvorum("restore", "backups", "--table", "default", "--as", "native").code == 0
    return Partial("restore backups --table dynamodb.items --as dynamodb.copy", "--incomplete")


def undo_with_conflict(cluster: Cluster, patch: pytest.MonkeyPatch) -> Partial:
    def now() -> datetime:
        return datetime(2026, 1, 1, tzinfo=UTC) + timedelta(microseconds=cluster.now)

    patch.setattr(undo_command, "now_in_utc", now)
    table = cluster.client().table("default")
    with closing(Incident(cluster.client(), Path("backups"), now, 1_000_000)) as incident:
        table.set_many({"alice": b"100", "bob": b"100"})
        with incident.period():
            table.set_many({"alice": b"0", "bob": b"200"})
    table.set("bob", b"201")
    return Partial(" ".join(incident.words("--table", "default", "--yes")), "--skip-conflicts")


def scan_without_last_page(cluster: Cluster, patch: pytest.MonkeyPatch) -> Partial:
    create_item_table(cluster)
    item = {"id": {"S": "a"}}
    Path("page.json").write_text(json.dumps({"Items": [item], "LastEvaluatedKey": item}))
    return Partial("import page.json --table dynamodb.items", "--incomplete")


def etcd_lease(cluster: Cluster, patch: pytest.MonkeyPatch) -> Partial:
    Path("etcd.json").write_text(json.dumps({"header": {}, "kvs": [{"key": "YQ==", "lease": 7}]}))
    return Partial("import etcd.json", "--incomplete")


def export_with_sloppy_reads(cluster: Cluster, patch: pytest.MonkeyPatch) -> Partial:
    cluster.client().create_table("cache", sloppy_reads=True)
    cluster.kill("bc")
    return Partial("export cache.jsonl --table cache", "--allow-incomplete")


def delete_with_one_owner(cluster: Cluster, patch: pytest.MonkeyPatch) -> Partial:
    cluster.client().create_table("t", w=1)
    cluster.client().table("t").set_many({"a1": b"", "b1": b""}, w=3)
    cluster.kill("bc")
    return Partial("delete --table t --prefix a --yes", "--prefix b --w 1")


def stale_copies_exported(cluster: Cluster, patch: pytest.MonkeyPatch) -> Partial:
    cluster.kill("c")
    return Partial("aside export copies.jsonl", "--node a")


def stale_copies_discarded(cluster: Cluster, patch: pytest.MonkeyPatch) -> Partial:
    cluster.kill("c")
    return Partial("aside discard --all --yes", "--node a")


PARTIAL: dict[str, list[Callable[[Cluster, pytest.MonkeyPatch], Partial]]] = {
    "backup": [unreachable_write, no_snapshot],
    "backup verify": [verified_incomplete_backup],
    "restore": [restored_incomplete_backup, restored_items_without_snapshot],
    "undo": [undo_with_conflict],
    "import": [scan_without_last_page, etcd_lease],
    "export": [export_with_sloppy_reads],
    "delete": [delete_with_one_owner],
    "aside export": [stale_copies_exported],
    "aside discard": [stale_copies_discarded],
}


def create_item_table(cluster: Cluster) -> None:
    definition = {
        "TableName": "items",
        "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
        "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
        "BillingMode": "PAY_PER_REQUEST",
    }
    run_operation(cluster.client(), "CreateTable", definition, writes=True)
    item = {"TableName": "items", "Item": {"id": {"S": "first"}}}
    run_operation(cluster.client(), "PutItem", item, writes=True)


@pytest.fixture(autouse=True)
def _own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))


def test_every_command_is_listed_once():
    listed = [
        *PARTIAL,
        *CHECKED_ELSEWHERE,
        *", ".join([*NEVER_PARTIAL.values(), OTHERS]).split(", "),
    ]
    commands = [name for name, one in registry.NAMES.items() if isinstance(one, registry.Command)]
    assert sorted(listed) == sorted(commands)


@pytest.mark.parametrize("test", [test for tests in CHECKED_ELSEWHERE.values() for test in tests])
def test_check_in_another_file_exists(test):
    file, name = test.split(":")
    assert f"def {name}" in (ROOT / "tests" / file).read_text()


@pytest.mark.parametrize(
    ("name", "cause"),
    [
        pytest.param(name, one, id=one.__name__)
        for name, causes in PARTIAL.items()
        for one in causes
    ],
)
def test_partial_result_exits_with_0_only_by_choice(name, cause, monkeypatch):
    with OutageCluster(THREE) as cluster:
        connect_commands_to(cluster, monkeypatch)
        words, choice = (text.split() for text in cause(cluster, monkeypatch))
        assert registry.find_command(words)[0] == name
        refused = kvorum(*words)
        assert refused.code in (1, 2), refused
        assert not refused.out.startswith("ok")
        Path("copies.jsonl").unlink(missing_ok=True)  # ``aside export`` replaces no file.
        accepted = kvorum(*words, *choice)
        assert accepted.code == 0, accepted


def test_restore_of_a_damaged_backup_never_says_ok(monkeypatch):
    with Cluster() as cluster:
        connect_commands_to(cluster, monkeypatch)
        cluster.client().table("default").set("key", b"value")
        assert kvorum("backup", "backups").code == 0
        (data,) = Path("backups").glob("*.data")
        data.write_bytes(bytes(data.stat().st_size))
        result = kvorum("restore", "backups", "--table", "default", "--as", "copy", "--incomplete")
    assert (result.code, result.out.partition(":")[0]) == (1, "incomplete")


@pytest.mark.parametrize("shape", [THREE, THREE_MACHINES], ids=lambda shape: shape.name)
@pytest.mark.parametrize("seconds", [0, 30])
def test_commands_succeed_with_default_tables_and_one_machine_down(shape, seconds, monkeypatch):
    with OutageCluster(shape) as cluster:
        connect_commands_to(cluster, monkeypatch)
        create_item_table(cluster)
        cluster.client().table("default").set("key", b"value")
        cluster.sleep(2)  # The nodes of a new cluster first exchange their disk marks.
        assert kvorum("backup", "backups").code == 0
        cluster.kill(shape.machines[-1], at_once=True)
        cluster.sleep(seconds)
        for line in (
            "backup backups --keep 1d",
            "backup verify backups",
            "restore backups --table dynamodb.items --as dynamodb.copy",
            "export default.jsonl",
            "import default.jsonl",
            "delete --prefix k --yes",
        ):
            result = kvorum(*line.split())
            assert (result.code, result.out[:3]) == (0, "ok:"), result


def test_backup_of_the_memory_engine_succeeds_although_it_is_no_snapshot(terminal):
    assert terminal.run("backup", "backups") == 0
    assert "memory engine" in terminal.stderr


def test_request_for_a_complete_backup_is_not_taken_for_a_typo_of_its_opposite():
    result = kvorum("backup", "backups", "--require-complete")
    assert (result.code, "--incomplete" in result.err) == (2, False)
