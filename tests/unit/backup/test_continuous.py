"""The continuous backup service on a simulated cluster: what it restores, and where it has gaps."""

import errno
from contextlib import closing
from datetime import timedelta
from itertools import count, groupby
from shutil import copytree

import pytest

from kvorum.backup.continuous import jobs, log_builder, service
from kvorum.backup.continuous.log_file import log_name
from kvorum.backup.continuous.log_reader import LogFiles
from kvorum.backup.continuous.periods import GapCause
from kvorum.backup.continuous.service import Intervals
from kvorum.backup.continuous.timeline import NotRestorable, Timeline
from kvorum.backup.continuous.verification import check_log
from kvorum.backup.creation.create import copy_cluster, make_backup
from kvorum.backup.pruning.retention import remove_older
from kvorum.backup.repository import Backup, BackupRepository, backups_in, find_backup
from kvorum.backup.restoring.newest_state import ChoiceRequired, newest_state
from kvorum.backup.restoring.restore import Restore
from kvorum.backup.restoring.state import BackupState
from kvorum.backup.scratch import Scratch, ScratchFailed
from kvorum.backup.stores.folder import FolderStore
from kvorum.backup.undo.changes import Scope, changes_between
from kvorum.errors import InUse
from kvorum.features.backup.log_server import LogServer
from kvorum.features.backup.reader import BackupReader
from kvorum.simulator.faults.membership_changes import add_member, declare_lost
from kvorum.storage.flush import drain
from kvorum.testing import Cluster
from kvorum.wire.codec import encode
from kvorum.wire.messages.backup_log import FramesAnswer, FramesQuery, LogState
from tests.support.cluster_time import set_cluster_time
from tests.support.continuous_backup import SECOND, SteppedService, values_in
from tests.support.mentions import assert_mentions

OLD = {"old": [b"1"]}
BOTH = OLD | {"new": [b"2"]}


@pytest.fixture
def cluster():
    with Cluster() as cluster:
        yield cluster


@pytest.fixture
def backup(cluster, tmp_path):
    """A running service, whose base has the key "old"."""
    cluster.client().table("default").set("old", b"1")
    with closing(SteppedService(cluster, tmp_path)) as backup:
        backup.first = backup.mark()
        yield backup


def test_every_second_has_the_older_writes_and_no_later_write(backup):
    written = []
    for number in range(20):
        began = backup.now()
        backup.client.table("default").set("count", b"%d" % number)
        written.append((began, backup.now()))
        backup.run(1)
        assert backup.now() - backup.service.reported < 12 * SECOND
    backup.mark()
    for seconds in range(3, 20):
        time = written[0][0] + seconds * SECOND
        [value] = backup.values_at(time)["count"]
        least = sum(ended < time - 2 * SECOND for _, ended in written)
        assert least <= int(value) + 1 <= sum(began <= time for began, _ in written)
    assert backup.values_at(backup.first) == {"old": [b"1"]}
    assert not backup.timeline().gaps()


def write_new(backup):
    backup.client.table("default").set("new", b"2")


def refusal(backup, time, table="default"):
    with pytest.raises(NotRestorable) as refused:
        backup.values_at(time, table)
    return refused.value


def time_during(backup, polls=14):
    """Run until the present has been saved, whether or not it is restorable, and return it."""
    time = backup.now() + 3 * SECOND
    backup.run(polls)
    return time


def state_at(backup, time):
    point = backup.timeline().point_at(time, backup.now())
    return closing(BackupState.at_point(backup.location, point))


def test_restore_has_every_kind_of_table_as_it_was(cluster, tmp_path):
    client = cluster.client()
    for kind in ("lww", "set", "map", "counter", "atomic"):
        client.create_table(kind, resolution=kind)

    def write(number):
        for name in ("default", "lww", "atomic"):
            client.table(name).set("k", b"%d" % number)
            client.table(name).set(f"only {number}", b"")
            client.table(name).delete(f"only {number - 1}")
        client.sets("set")["k"].add(number)
        client.sets("set")["k"].discard(number - 1)
        client.maps("map")["k"].update({"f": number})
        client.counters("counter")["k"].add(10)

    write(1)
    client.create_table("dropped")
    with closing(SteppedService(cluster, tmp_path)) as backup:
        backup.mark()
        write(2)
        client.drop_table("dropped")
        client.create_table("added", w=3)
        client.set_table("added", limits={"requests": 700})
        time = backup.mark()
        write(3)
        client.drop_table("lww")
        client.create_table("later")
        backup.mark()
    with state_at(backup, time) as state, Cluster() as other:
        new = other.client()
        names = Restore(new, state).run().tables
        assert names == ["added", "atomic", "counter", "default", "lww", "map", "set"]
        assert (new.tables()[0].w, new.tables()[0].limits) == (3, {"requests": 700})
        for name in ("default", "lww", "atomic"):
            found = {row.key: row.found.value for row in new.table(name).records()}
            assert found == {b"k": b"2", b"only 2": b""}
        assert new.sets("set")["k"].read() == {2}
        assert new.maps("map")["k"].read() == {"f": 2}
        assert new.counters("counter")["k"].read() == 20


def test_expired_elements_stay_removed_after_they_were_reaped(cluster, backup):
    client = backup.client
    for kind in ("set", "map"):
        client.create_table(kind, resolution=kind, ttl_seconds=3600)
    client.sets("set")["k"].add("expired")
    client.maps("map")["k"].update({"expired": 1})
    backup.run(2)
    cluster.later(30 * 86_400)
    files = LogFiles(backup.location)
    for _ in range(30):
        backup.mark()
        batches = files.batches(1, files.numbers()[-1])
        if len({row[0] for batch in batches for row in batch.reap_notes}) == 2:
            break
    else:
        pytest.fail("the records were not reaped")
    client.sets("set")["k"].add("added")
    client.maps("map")["k"].update({"added": 1})
    time = backup.mark()
    for kind in ("set", "map"):
        [element] = backup.values_at(time, kind)["k"]
        assert b"added" in element


def test_replicas_of_a_write_are_saved_once_but_overwritten_versions_are_kept(cluster, backup):
    for number in range(5):
        backup.client.table("default").set("hot", b"%d" % number, w=3)
    backup.mark()
    files = LogFiles(backup.location)
    rows = [row for batch in files.batches(1, files.numbers()[-1]) for row in batch.records]
    assert [row[2][-1:] for row in rows if row[1] == b"hot"] == [b"0", b"1", b"2", b"3", b"4"]


def test_changes_between_two_points_have_the_records_at_both(backup):
    table = backup.client.table("default")
    table.set("same", b"0")
    since = backup.mark()
    write_new(backup)
    table.set("old", b"3")
    times = since, backup.mark()
    points = [backup.timeline().point_at(time, backup.now()) for time in times]
    scope = Scope(backup.client.topology.hash_key, {backup.client.tables()[0].table_id})
    changes = changes_between(backup.location, *points, scope)
    found = {key: (old and old[-1:], new[-1:]) for _, key, old, new in changes}
    assert found == {b"old": (b"1", b"3"), b"new": (None, b"2")}


# Faults of nodes.


def test_rolling_restart_leaves_no_gap_and_needs_no_base(cluster, backup):
    for node in "abc":
        backup.client.table("default").set(node, b"", w=3)
        assert cluster._machine(node).stop_clean()
        backup.run(2)
        cluster.start(node, at_once=True)
        backup.run(6)
    assert backup.values_at(backup.mark()).keys() == {"old", *"abc"}
    assert (backup.timeline().gaps(), len(backups_in(backup.location))) == ([], 1)


@pytest.mark.parametrize("fault", ["lose_power", "pause"])
def test_failures_of_one_node_at_a_time_leave_no_gap(cluster, backup, fault):
    for node in "bc":
        getattr(cluster, fault)(node, at_once=True)
        backup.run(3)
        write_new(backup)
        cluster.start(node, at_once=True)
        backup.run(20)
    assert backup.values_at(backup.mark()) == BOTH
    assert not backup.timeline().gaps()
    assert (len(backups_in(backup.location)) > 1) == (fault == "lose_power")


def test_two_crashed_nodes_cause_a_gap_that_a_new_base_ends(cluster, backup):
    write_new(backup)
    crashed_at = backup.now()
    cluster.lose_power("bc", at_once=True)
    time = time_during(backup)
    assert backup.service.reported <= crashed_at
    assert backup.client.status("a").restorable.latest == backup.service.reported.timestamp()
    cluster.start("bc", at_once=True)
    backup.mark()
    error = refusal(backup, time)
    assert backup.timeline().gaps()[0][2:] == (error.cause, ("b", "c"))
    assert error.cause is GapCause.UNREACHABLE
    assert [backup.values_at(error.before), backup.values_at(error.after)] == [OLD, BOTH]


def test_gap_affects_only_tables_whose_write_quorum_was_ever_that_low(cluster, backup):
    backup.client.create_table("weak", w=1)
    backup.client.set_table("weak", w=2)
    backup.run(2)
    cluster.kill("c")
    time = time_during(backup)
    assert backup.values_at(time) == OLD
    assert refusal(backup, time, "weak").cause is GapCause.UNREACHABLE


def test_moving_partitions_lose_no_record_and_leave_no_gap(cluster, backup):
    keys = {f"key {number}": [b"1"] for number in range(40)}
    backup.client.table("default").set_many([(key, b"1") for key in keys])
    add_member(cluster._world)
    times = [backup.mark() for _ in range(4)]
    assert any(4 in entry.owners for entry in backup.client.topology.partitions)
    assert [backup.values_at(time) for time in times] == [OLD | keys] * 4
    assert not backup.timeline().gaps()


def test_unreachable_region_spares_atomic_tables_and_its_loss_requires_a_base(tmp_path):
    with (
        Cluster(regions=("eu", "us")) as cluster,
        closing(SteppedService(cluster, tmp_path)) as backup,
    ):
        backup.client.create_table("seats", resolution="atomic")
        backup.mark()
        cluster.kill("def")
        write_new(backup)
        backup.client.table("seats").set("12A", b"ann")
        time = time_during(backup)
        assert backup.values_at(time, "seats") == {"12A": [b"ann"]}
        assert refusal(backup, time).cause is GapCause.UNREACHABLE
        assert backup.values_at(time, allow_incomplete=True) == {"new": [b"2"]}
        point = backup.timeline().last_point(allow_incomplete=True)
        assert point.manifest.missing_regions == ["us"]
        declare_lost(cluster._world, "eu", ["us"])
        backup.mark()
        assert backup.timeline().gaps()[-1].cause is GapCause.FAILOVER
        assert backup.timeline().last_point().base != point.base


def test_burst_of_writes_is_saved_in_small_files_without_a_gap(backup, monkeypatch):
    monkeypatch.setattr(service, "FILE_BYTES", 100_000)
    backup.client.table("default").set_many([(str(key), bytes(50_000)) for key in range(40)])
    assert len(backup.values_at(backup.mark())) == 41
    assert not backup.timeline().gaps()
    assert max(file.stat().st_size for file in (backup.location / "log").iterdir()) < 1_000_000


def delay_frames(node):
    """Make a node take half a second for each page of its log."""
    handler, core = node.request_handlers[FramesQuery], node.feature(LogServer)._core

    def delayed(client, query):
        core.timers.at(core.env.now + 500_000, lambda: handler.handle(client, query))

    node.request_handlers[FramesQuery] = handler._replace(handle=delayed)


@pytest.mark.parametrize("slow", ["c", "abc"])
def test_backlog_leaves_no_gap_and_delays_points_only_if_they_need_it(cluster, backup, slow):
    for name in slow:
        delay_frames(cluster._machine(name).process.node)
    for key in range(30):
        backup.client.table("default").set(str(key), bytes(140_000), w=3)
    written_at = backup.now()
    assert len(backup.values_at(backup.mark())) == 31
    assert (backup.now() - written_at > 15 * SECOND) == (slow == "abc")
    assert not backup.timeline().gaps()


def test_overflow_of_the_nodes_logs_causes_a_gap_that_a_new_base_ends(cluster, backup):
    write_new(backup)
    cluster.sleep(0.01)  # A buffer cannot be drained during a sync.
    for node in "abc":
        buffer = cluster._machine(node).process.store.buffer
        buffer.log.retention.bytes_max = 0
        assert drain(buffer)
    cluster.sleep(0.9)
    assert backup.values_at(backup.mark()) == BOTH
    assert [gap.cause for gap in backup.timeline().gaps()] == [GapCause.LOG_BROKEN]


def test_backlog_of_a_log_that_has_broken_is_skipped(cluster, backup):
    """Fetching it would keep the service at the end of the retention, where logs break again."""
    nodes = [cluster._machine(name).process.node for name in "abc"]
    for node in nodes:
        delay_frames(node)
    for poll in range(5):
        backup.client.table("default").set_many([(f"{poll}/{n}", bytes(140_000)) for n in range(6)])
        backup.run(1)
    handler, later_queries = nodes[0].request_handlers[FramesQuery], []

    def serve(client, query):
        later_queries.append(query)
        handler.handle(client, query)

    def report_discarded(client, query):
        client.send(encode(FramesAnswer(query.request, LogState.DISCARDED, query.until)))
        nodes[0].request_handlers[FramesQuery] = handler._replace(handle=serve)

    nodes[0].request_handlers[FramesQuery] = handler._replace(handle=report_discarded)
    backup.mark()
    assert nodes[0].request_handlers[FramesQuery].handle is serve
    assert len(later_queries) < 6


def test_restore_of_a_base_notices_the_writes_before_the_next_point(cluster, backup, monkeypatch):
    """A point is listed only after the next poll, and so in a later file than its writes."""
    monkeypatch.setattr(service, "FILE_BYTES", 1)
    backup.close()
    cluster.sleep(5)
    make_backup(cluster.client(), backup.location, "", now=backup.now)
    write_new(backup)
    cluster.lose_power("bc", at_once=True)
    cluster.sleep(10)
    backup.start()
    backup.run(30)
    with pytest.raises(ChoiceRequired):
        newest_state(backup.location, [], allow_incomplete=False)


def test_restore_mentions_the_writes_that_only_a_last_base_has(cluster, backup, monkeypatch):
    def copy_and_fail(client, location, software, allow_incomplete, poll, *further, **options):
        def write_after_a_point(percent, records):
            if backup.client.table("default").get("new").values:
                return
            for _ in range(3):
                cluster.sleep(1)
                poll(percent, records)
            write_new(backup)

        arguments = client, location, software, allow_incomplete, write_after_a_point, *further
        base = copy_cluster(*arguments, **options)
        cluster.lose_power("abc", at_once=True)
        monkeypatch.undo()
        return base

    monkeypatch.setattr(jobs, "copy_cluster", copy_and_fail)
    backup.close()
    backup.options["intervals"] = Intervals(base_us=5_000_000)
    backup.start()
    backup.run(40)
    chosen, note = newest_state(backup.location, [], allow_incomplete=False)
    assert backup.values_at(chosen.ended) == OLD
    latest = newest_state(backup.location, [], allow_incomplete=True).chosen
    assert backup.values_at(latest.ended, allow_incomplete=True) == BOTH
    assert_mentions(note, "--incomplete")


# Faults of the service.


@pytest.mark.parametrize(
    "loss", ["nothing", "nodes' logs", "last file", "earlier file", "data file", "index file"]
)
def test_killed_service_continues_and_makes_a_base_only_if_it_must(cluster, backup, loss):
    backup.mark()
    write_new(backup)
    backup.run(2)
    backup.close()
    stopped_at = backup.now()
    if loss == "nodes' logs":
        for node in "abc":
            cluster._machine(node).process.store.buffer.log.retention.pass_time(1 << 40)
    elif loss == "last file":
        (backup.location / log_name(2)).write_bytes(b"")
    elif loss == "earlier file":
        (backup.location / log_name(1)).unlink()
    elif loss != "nothing":
        find_backup(backup.location).with_suffix("." + loss.split()[0]).unlink()
    cluster.sleep(5)
    backup.start()
    assert backup.values_at(backup.mark()) == BOTH
    assert refusal(backup, stopped_at + 3 * SECOND).cause is GapCause.NOT_POLLED
    assert len(backups_in(backup.location)) == (1 if loss == "nothing" else 2)
    assert len(backup.failures) == loss.endswith("file")


def test_service_that_starts_as_the_cluster_fails_keeps_the_saved_tables(cluster, backup):
    backup.close()
    backup.start()
    cluster.lose_power("abc", at_once=True)
    backup.run(40)
    last = backup.timeline().last_point(allow_incomplete=True)
    assert not last.manifest.is_complete
    assert backup.values_at(last.ended, allow_incomplete=True) == OLD


def test_running_service_replaces_a_base_whose_data_has_disappeared(backup, monkeypatch):
    monkeypatch.setattr(service, "UPKEEP_INTERVAL", SECOND)
    backup.close()
    backup.start()
    backup.mark()
    find_backup(backup.location).with_suffix(".data").unlink()
    backup.run(10)
    assert (backup.values_at(backup.mark()), len(backup.failures)) == (OLD, 1)


def test_stopping_saves_every_acknowledged_write(backup):
    write_new(backup)
    backup.service.stop()
    assert backup.values_at(backup.timeline().last_point().ended) == BOTH


@pytest.mark.parametrize("is_written", [False, True])
def test_failed_write_of_a_log_file_is_retried(backup, monkeypatch, is_written):
    create = FolderStore.create

    def fail_once(*arguments):
        monkeypatch.setattr(FolderStore, "create", create)
        if is_written:
            create(*arguments)
        raise OSError(errno.EIO, "no response")

    monkeypatch.setattr(FolderStore, "create", fail_once)
    write_new(backup)
    assert backup.values_at(backup.mark()) == BOTH
    assert len(backup.failures) == 1


def test_second_service_is_refused_by_the_lock_or_by_the_next_file(cluster, backup):
    with pytest.raises(InUse):
        SteppedService(cluster, backup.location)
    (backup.location / log_name(2)).write_bytes(b"of another service")
    with pytest.raises(InUse, match="000002"):
        backup.mark()


@pytest.mark.parametrize("jump", [-6, 3600])
def test_times_that_a_clock_jump_repeats_or_skips_are_refused(backup, jump):
    backup.run(10)
    time = backup.now() + jump * SECOND / 2
    backup.clock_offset = jump * SECOND
    write_new(backup)
    backup.run(20)
    error = refusal(backup, time)
    assert error.cause is (GapCause.CLOCK if jump < 0 else GapCause.NOT_POLLED)
    assert [backup.values_at(error.before), backup.values_at(error.after)] == [OLD, BOTH]


def test_listing_finds_all_gaps_although_a_header_has_only_the_latest(cluster, backup, monkeypatch):
    monkeypatch.setattr(log_builder, "SPANS_PER_HEADER", 3)
    for _ in range(8):
        cluster.sleep(3)
        backup.run(2)
    backup.mark()
    timeline = backup.timeline()
    assert len(timeline.files.header(timeline.last_file).spans) < 8 == len(timeline.gaps())
    assert all(backup.values_at(time) == OLD for period in timeline.periods() for time in period)


# Pruning.


def test_pruning_that_is_killed_at_any_step_keeps_all_listed_times(cluster, tmp_path, monkeypatch):
    folder, written = tmp_path / "all", {}
    intervals = Intervals(save_us=4_000_000, base_us=8_000_000)
    with closing(SteppedService(cluster, folder, intervals=intervals)) as backup:
        for number in range(5):
            backup.client.table("default").set(str(number), b"")
            written[backup.mark()] = {str(key) for key in range(number + 1)}
    oldest, cluster_id = list(written)[2], backup.client.topology.cluster_id.hex()
    unlink = type(folder).unlink
    for step in count():
        backup.location, left = copytree(folder, tmp_path / str(step)), iter(range(step))

        def unlink_or_die(path, missing_ok=False, left=left):
            if path.exists() and next(left, None) is None:
                raise KeyboardInterrupt
            unlink(path, missing_ok)

        with (
            closing(BackupRepository(backup.location, cluster_id, backup.now)) as repository,
            monkeypatch.context() as patch,
        ):
            patch.setattr(type(folder), "unlink", unlink_or_die)
            try:
                removed = remove_older(repository, backup.now() - oldest)
            except KeyboardInterrupt:
                removed = None
        [period] = backup.timeline().periods()
        assert period.start <= oldest
        assert backup.values_at(period.start)
        for time, keys in written.items():
            assert time < period.start or backup.values_at(time).keys() == keys
        with closing(Backup(find_backup(backup.location))) as newest:
            assert not check_log(newest, lambda records: None).problems
        if removed is not None:
            break
    assert min(removed, step, backup.timeline().files.numbers()[0] - 1) > 0


def test_service_prunes_and_reports_the_new_earliest_time(cluster, tmp_path):
    options = {"keep": 10 * SECOND, "intervals": Intervals(base_us=10_000_000)}
    with closing(SteppedService(cluster, tmp_path, **options)) as backup:
        set_cluster_time(cluster, backup.now())
        first = backup.mark()
        backup.run(50)
    [period] = backup.timeline().periods()
    assert first < period.start < backup.now() - 10 * SECOND
    assert backup.client.status("a").restorable.earliest > first.timestamp()
    assert cluster._machine("a").process.node.feature(BackupReader).restorable.keep_seconds == 10
    assert refusal(backup, first).cause is GapCause.BEFORE_FIRST
    assert not backup.failures


def test_older_base_bridges_a_failure_and_is_later_pruned_without_leaving_a_gap(cluster, tmp_path):
    intervals = Intervals(base_us=20_000_000)
    with closing(SteppedService(cluster, tmp_path, intervals=intervals)) as backup:
        backup.run(19)
        assert cluster._machine("c").stop_clean()
        backup.run(6)
        # The second base lacks c. Another command's lock prevents a third, which would include c.
        cluster_id = backup.client.topology.cluster_id.hex()
        with closing(BackupRepository(tmp_path, cluster_id, backup.now)):
            for started, stopped in [("c", "b"), ("b", "")]:
                cluster.start(started, at_once=True)
                backup.run(6)
                assert not stopped or cluster._machine(stopped).stop_clean()
                backup.run(3)
        backup.mark()
        first, second = [path.name for path in backups_in(tmp_path)[:2]]
        used = [span.verdict.base.name for span in backup.timeline().spans]
        assert [name for name, _ in groupby(used)][:4] == [first, second, first, second]
        (tmp_path / first).unlink()
        assert not backup.timeline().gaps()


def test_log_of_a_stopped_service_expires_only_after_a_newer_backup(backup):
    def prune():
        cluster_id = backup.client.topology.cluster_id.hex()
        with closing(BackupRepository(backup.location, cluster_id, backup.now)) as repository:
            return remove_older(repository, timedelta(days=1))

    make_backup(backup.client, backup.location, "", now=backup.now)
    time = backup.mark()
    backup.clock_offset = timedelta(days=9)
    assert (prune(), backup.values_at(time)) == (0, OLD)
    make_backup(backup.client, backup.location, "", now=backup.now)
    assert (prune(), Timeline(backup.location).files.numbers()) == (2, [])


# One-time backups.


@pytest.mark.parametrize("obstacle", ["", "one node down", "no_temporary_space"])
def test_one_time_backup_has_the_writes_made_after_their_partitions_were_copied(
    cluster, tmp_path, monkeypatch, obstacle
):
    def fail(*_):
        raise ScratchFailed

    monkeypatch.setattr("kvorum.backup.creation.partition_copier.PARTITIONS_PER_GROUP", 4)
    if obstacle == "one node down":
        cluster.kill("c")
    elif obstacle:
        monkeypatch.setattr(Scratch, "write", fail)
    table, keys = cluster.client().table("default"), [str(key) for key in range(12)]
    written = set()

    def write(percent, records):
        if percent not in written:
            written.add(percent)
            table.set_many([(key, b"%d" % percent) for key in keys])

    path, manifest = make_backup(cluster.client(), tmp_path, "", progress=write)
    with closing(BackupState(Backup(path))) as state:
        is_snapshot = values_in(state) == {key: [b"%d" % max(written)] for key in keys}
    assert is_snapshot == bool(manifest.snapshot_at) == (obstacle != "no_temporary_space")
    assert manifest.no_snapshot_cause == ("" if is_snapshot else obstacle)
    assert not cluster._machine("a").process.store.buffer.log.retention.readers.by_id
