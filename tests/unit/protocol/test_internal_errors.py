"""An unexpected exception fails its own request, and the cluster keeps serving.

The tests inject exceptions into each feature of a simulated cluster, whose nodes are told to
survive them as a server does.
"""

from contextlib import closing, contextmanager
from pathlib import Path
from pkgutil import resolve_name

import pytest

from kvorum import InternalError, OutcomeUnknown
from kvorum.backup.creation.create import make_backup
from kvorum.backup.repository import Backup, backups_in
from kvorum.backup.restoring.record_writer import _run_request
from kvorum.backup.restoring.restore import Restore
from kvorum.base.thresholds import RESTORE_RUN_RECORDS, lowered
from kvorum.client.ops.control_requests import ControlRequest, make_top_request
from kvorum.features.registry import FEATURES
from kvorum.simulator.runtime.process import SimulatedEnvironment
from kvorum.testing import Cluster
from kvorum.triggers import run_trigger
from kvorum.wire.messages.activity import ActivityAnswer, ActivityQuery
from kvorum.wire.messages.backup_log import FramesAnswer, FramesQuery, LogAnswer, LogQuery
from kvorum.wire.messages.listing import KeysAnswer, KeysQuery
from tests.support.command_line import connect_commands_to, kvorum

KEYS = sorted(b"key %d" % number for number in range(60))


@contextmanager
def bug(target, error=ZeroDivisionError, only_if=lambda *arguments: True):
    """Make a function raise. ``target`` has the form ``module:Class.method``."""
    owner, _, name = f"kvorum.{target}".replace(":", ".").rpartition(".")
    original = getattr(resolve_name(owner), name)

    def broken(*arguments, **options):
        if only_if(*arguments):
            raise error("a secret value")
        return original(*arguments, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(resolve_name(owner), name, broken)
        yield


@pytest.fixture
def logged(monkeypatch):
    """Let nodes survive internal errors, and provide the list of those errors."""
    errors = []
    monkeypatch.setattr(
        SimulatedEnvironment, "on_internal_error", lambda env, _, error: errors.append(error)
    )
    return errors


@pytest.fixture
def cluster(logged, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with Cluster() as running:
        yield running
        running.sleep(6)  # Timers that belong to the failed requests must do no harm.
        statuses = running.client().statuses().values()
        assert sum(status.counters["internal_errors"] for status in statuses) == len(logged)
        assert {type(error) for error in logged} == {ZeroDivisionError}
        for process in running._world.running:
            assert not process.node.has_pending_requests
            assert not any(session.connection.in_flight for session in process.accepted.open)


@pytest.fixture
def client(cluster):
    connected = cluster.client()
    connected.table("default").set_many(dict.fromkeys(KEYS, b"value"), w=3)
    return connected


def get(client):
    assert client.table("default").get(KEYS[0]).value == b"value"


def put(client):
    client.table("default").put(KEYS[0], b"value", retry=True)


def get_after(client):
    table = client.table("default")
    assert table.get("new", after=table.set("new", b"1").context).value == b"1"


def read_range(client):
    assert len(list(client.table("default").range(KEYS[0]))) == 1


def wait(client):
    table = client.table("default")
    assert table.wait(KEYS[0], table.get(KEYS[0]), timeout_seconds=1).value == b"value"


def list_keys(client):
    assert sorted(client.table("default").keys()) == KEYS


def list_records(client):
    assert sorted(key for key, _ in client.table("default").items()) == KEYS


def trace_get(client):
    assert client.trace("default", KEYS[0]).events


def trace_put(client):
    assert client.trace("default", KEYS[0], b"value").events


def back_up(client):
    make_backup(client, Path("backups"), "a test")


def read_log(client):
    end = client.runtime.run(ControlRequest(LogQuery(0, b"reader", 1), LogAnswer, target=1)).end
    assert (
        client.runtime.run(ControlRequest(FramesQuery(0, end, end), FramesAnswer, target=1)).next
        == end
    )


def restore(client):
    back_up(client)
    with (
        lowered({RESTORE_RUN_RECORDS.name: 2}),
        closing(Backup(backups_in(Path("backups"))[-1])) as backup,
    ):
        Restore(client, backup).run_table("default", name := f"copy-{len(client.tables())}")
    assert sorted(client.table(name).keys()) == KEYS


def follow(client):
    with closing(client.table("default").follow("copy", timeout_seconds=3)) as changes:
        assert sorted({change.key for change in changes}) == KEYS


def read_changes(client):
    client.create_table("seats", resolution="atomic")
    client.table("seats").set("1A", b"ann")
    with closing(client.table("seats").changes("copy", timeout_seconds=1)) as changes:
        assert {change.key for change in changes} == {b"1A"}


def wait_for_write(client):
    client.runtime.run(ControlRequest(ActivityQuery(0, b"", [], 0), ActivityAnswer, "default"))


def measure_keys(client):
    client.runtime.run(make_top_request(1, 0.1, 10))


def change_member(client):
    client.change_member("c", "set", weight=2)


def delete(client):
    client.table("default").delete(KEYS[0], client.table("default").set(KEYS[0], b"1").context)


FAILING_REQUESTS = [
    ("protocol.requests.admission:Requests.begin_get", get, InternalError),
    ("protocol.requests.put:PutCoordinator.begin", put, OutcomeUnknown),
    ("features.read_your_writes:ReadYourWrites._replicas", get_after, InternalError),
    ("features.read_your_writes:has_seen", get_after, InternalError),
    ("features.ranges.range_read:RangeReads._read_chunk", read_range, InternalError),
    ("features.ranges.range_read:RangePage.add_chunk", read_range, InternalError),
    ("features.locks.watch:KeyWatches._change_token", wait, InternalError),
    ("features.listing.key_survey:KeySurvey._ask", list_keys, InternalError),
    ("features.listing.key_scans:KeyScans._read_chunk", list_keys, InternalError),
    ("features.listing.list_keys:KeyPage._add_keys", list_keys, InternalError),
    ("features.listing.key_scans:KeyScans.work_for", list_keys, InternalError),
    ("features.request_tracing:RequestTrace._record_local_operation", trace_get, InternalError),
    ("features.request_tracing:TraceAnswer", trace_put, OutcomeUnknown),
    ("features.atomic.change_feed:ChangeFeeds.read", read_changes, InternalError),
    ("features.hot_keys.feature:TopAnswer", measure_keys, InternalError),
    ("features.table_activity:ActivityAnswer", wait_for_write, InternalError),
    ("features.follow.catalog:Catalog.create", follow, OutcomeUnknown),
    ("features.follow.feature:CandidatesAnswer", follow, InternalError),
    (
        "features.rebalancing.controller:RebalanceController.on_request",
        change_member,
        OutcomeUnknown,
    ),
]
# These operations involve several nodes at once.
FAILING_OPERATIONS = [
    ("features.backup.log_server:LogServer._state", read_log),
    ("features.backup.log_server:LogServer._page", read_log),
    ("features.backup.log_server:LogServer.work_for", read_log),
    ("features.backup.reader:BackupReader._hashes", back_up),
    ("features.backup.reader:BackupReader._send_page", back_up),
    ("features.backup.reader:BackupReader.work_for", back_up),
    ("features.follow.backlog:Backlog._scan", follow),
    ("features.follow.backlog:Backlog.report", follow),
]
# The client completes these operations with gets or puts if their bulk requests fail.
OPERATIONS_WITH_FALLBACK = [
    ("features.listing.record_pages:RecordPages._add_rows", list_records),
    ("features.listing.record_pages:RecordPages._advance_check", list_records),
    ("features.listing.record_pages:RecordPages._deliver", list_records),
    ("features.listing.record_pages:RecordPages.work_for", list_records),
    ("features.backup.run_writer:RunWriter._stored_records", restore),
    ("features.backup.run_writer:_RunReplication.begin", restore),
    ("features.backup.run_writer:RunWriter.work_for", restore),
]
TRIGGER_CLEANUP = "features.trigger_cleanup:TriggerCleanup._delete"
FATAL = [
    ("features.load.feature:LoadMonitor.on_probe_interval", delete, ZeroDivisionError),
    ("features.slow_peers:SlowPeers.on_probe_interval", delete, ZeroDivisionError),
    ("features.tombstones.reap_rounds:ReapRounds.work_for", delete, ZeroDivisionError),
    ("features.atomic.raft.upkeep:LogUpkeep.check_logs", read_changes, ZeroDivisionError),
    ("features.listing.key_scans:KeyScans._read_chunk", list_keys, AssertionError),
]


def test_every_feature_gets_an_injected_exception():
    cases = [*FAILING_REQUESTS, *FAILING_OPERATIONS, *OPERATIONS_WITH_FALLBACK, *FATAL]
    cases.append((TRIGGER_CLEANUP,))
    for feature in FEATURES:
        name = feature.__module__.removeprefix("kvorum.").removesuffix(".feature")
        assert any(target.startswith(name) for target, *_ in cases), name


@pytest.mark.parametrize(("target", "operation", "error"), FAILING_REQUESTS)
def test_request_fails_and_is_not_sent_to_another_node(client, logged, target, operation, error):
    with bug(target), pytest.raises(error, match="ZeroDivisionError") as caught:
        operation(client)
    assert len(logged) == 1
    assert "secret" not in str(caught.value)
    operation(client)


@pytest.mark.parametrize(("target", "operation"), FAILING_OPERATIONS)
def test_operation_fails_and_works_again_without_the_bug(cluster, client, target, operation):
    with bug(target), pytest.raises(InternalError, match="ZeroDivisionError"):
        operation(client)
    cluster.sleep(2)
    operation(client)


@pytest.mark.parametrize(("target", "operation"), OPERATIONS_WITH_FALLBACK)
def test_operation_completes_without_its_failing_bulk_requests(client, target, operation):
    with bug(target):
        operation(client)
    operation(client)


def test_cleanup_of_triggers_is_repeated_after_a_failure(cluster, client):
    client.create_table("jobs", resolution="atomic")
    run_trigger(client.table("jobs"), "mail", print, until_idle=True)
    with bug(TRIGGER_CLEANUP):
        client.drop_table("jobs")
        cluster.sleep(2)
    cluster.sleep(3)
    assert list(client.table("kvorum.leases").keys()) == []


def test_exception_in_a_timer_fails_the_waiting_request(client):
    def is_polling(watches, key):
        return len(watches.requests) > 0

    target = "features.locks.watch:KeyWatches._change_token"
    with bug(target, only_if=is_polling), pytest.raises(InternalError):
        wait(client)
    wait(client)


def test_other_requests_of_the_same_feature_are_served(client):
    requests = [
        ControlRequest(KeysQuery(0, b"", prefix, b"", 100), KeysAnswer, "default", target=1)
        for prefix in (b"key", b"bad", b"key")
    ]

    def is_bad(scans, scan, pending, records):
        return scan.query.prefix == b"bad"

    with bug("features.listing.key_scans:KeyScans._read_chunk", only_if=is_bad):
        before, bad, after = client.runtime.run_many(requests, True)
    assert isinstance(bad, InternalError)
    assert len(before.keys) == len(after.keys) == len(KEYS)


@pytest.mark.parametrize(
    ("target", "error"),
    [("RunWriter._stored_records", InternalError), ("_RunReplication.begin", OutcomeUnknown)],
)
def test_restore_request_is_refused_only_before_it_has_written(client, target, error):
    back_up(client)
    with closing(Backup(backups_in(Path("backups"))[-1])) as backup:
        row = next(row for snapshot in backup.contents for row in backup.rows(snapshot))
    with bug(f"features.backup.run_writer:{target}"), pytest.raises(error):
        client.runtime.run(_run_request("default", [row]))


@pytest.mark.parametrize("target", ["backlog:Backlog._note", "feature:Consumers._observe_tables"])
def test_consumer_receives_the_writes_that_were_made_during_a_failure(cluster, client, target):
    follow(client)
    with bug(f"features.follow.{target}"):
        client.set_table("default", max_siblings=50)
        client.table("default").set_many(dict.fromkeys(KEYS, b"new"), w=3)
    cluster.sleep(2)
    follow(client)


def test_status_names_the_node_but_allows_its_restart(cluster, client, monkeypatch):
    with bug("features.listing.key_scans:KeyScans._read_chunk"), pytest.raises(InternalError):
        list_keys(client)
    cluster.sleep(6)  # The check refuses nodes that have only just started.
    connect_commands_to(cluster, monkeypatch)
    assert "1 internal error" in kvorum("status").out
    assert kvorum("status", "--check").code == 0


def run_with_bug(target, operation, error):
    with Cluster() as cluster, bug(target, error):
        operation(cluster.client())
        cluster.sleep(30)


@pytest.mark.parametrize(("target", "operation", "error"), FATAL)
def test_node_stops_if_its_state_is_in_doubt(logged, target, operation, error):
    with pytest.raises(error, match="secret"):
        run_with_bug(target, operation, error)
    assert not logged


def test_simulator_fails_on_an_error_that_a_server_would_survive():
    with pytest.raises(KeyError, match="secret"):
        run_with_bug("features.listing.key_scans:KeyScans._read_chunk", list_keys, KeyError)
