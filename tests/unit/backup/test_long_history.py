"""What a long continuous backup reads, merges, copies and prunes, also with a wrong clock."""

from collections import Counter
from contextlib import closing
from datetime import timedelta
from itertools import islice
from random import Random
from threading import Barrier
from types import SimpleNamespace

import pytest

from kvorum.backup.continuous import base_schedule, jobs, log_merger, service
from kvorum.backup.continuous.log_file import log_name
from kvorum.backup.continuous.log_merger import merge_log
from kvorum.backup.continuous.log_reader import LogFiles
from kvorum.backup.continuous.periods import GapCause
from kvorum.backup.continuous.service import Intervals
from kvorum.backup.continuous.timeline import NotRestorable, Timeline
from kvorum.backup.continuous.transactions import TransactionTables
from kvorum.backup.continuous.verification import check_log_of, unusable_bases
from kvorum.backup.creation.create import make_backup
from kvorum.backup.formats.data_file import DataFile
from kvorum.backup.pruning.retention import prune
from kvorum.backup.repository import backups_in
from kvorum.backup.stores.folder import FolderStore
from kvorum.backup.stores.parallel import READ_AHEAD_BYTES, run_ahead
from kvorum.backup.undo.changes import Scope, changes_between
from kvorum.model.dynamodb_locks import COMMITTED, Lock, commit_record_key, locked
from kvorum.model.key_hashing import engine_key
from kvorum.testing import Cluster
from tests.support.command_line import kvorum
from tests.support.continuous_backup import SECOND, START, SteppedService

DAY = timedelta(days=1)
FAST = Intervals(save_us=1)  # A log file for each poll.


@pytest.fixture
def cluster():
    with Cluster() as cluster:
        yield cluster


@pytest.fixture
def serve(cluster, tmp_path):
    """A function that starts the service."""
    started = []

    def start(keep=None, **intervals):
        started.append(
            SteppedService(cluster, tmp_path, keep=keep, intervals=FAST._replace(**intervals))
        )
        return started[-1]

    yield start
    for backup in started:
        backup.close()


def write_versions(backup, count=6):
    """Return the expected contents of the table by time."""
    expected = {}
    for number in range(count):
        backup.client.table("default").set("key", b"%d" % number)
        expected[backup.mark()] = {"key": [b"%d" % number]}
    return expected


def check(backup, expected):
    assert {time: backup.values_at(time) for time in expected} == expected


def calls_of(monkeypatch, owner, name):
    calls, method = [], getattr(owner, name)

    def record(self, *arguments):
        calls.append(arguments)
        return method(self, *arguments)

    monkeypatch.setattr(owner, name, record)
    return calls


def changes(backup, since, until, table, key=None):
    points = [backup.timeline().point_at(time, backup.now()) for time in (since, until)]
    [table_id] = [each.table_id for each in backup.client.tables() if each.name == table]
    hash_key = backup.client.topology.hash_key
    scope = Scope(hash_key, {table_id}, key and {engine_key(hash_key, table_id, key, b"")})
    found = changes_between(backup.location, *points, scope)
    return ((key, before[-1:], after[-1:]) for _, key, before, after in found)


# Reading.


def test_requests_overlap_up_to_the_memory_limit():
    together, items = Barrier(4, timeout=60), iter(range(12))
    store, size = SimpleNamespace(parallel_requests=64), READ_AHEAD_BYTES // 4
    with closing(run_ahead(store, lambda _: together.wait(), items, lambda _: size)) as results:
        item, wait = next(results)
        wait()
    assert (item, next(items)) == (0, 4)


def test_older_log_is_listed_and_verified_only_when_it_is_needed(serve, tmp_path):
    backup = serve(base_us=12_000_000)
    _, early, *_, late = write_versions(backup)
    (tmp_path / log_name(3)).unlink()
    timeline = Timeline(tmp_path)
    assert timeline.listed[0].first > 10
    with pytest.raises(NotRestorable) as refused:
        timeline.point_at(early, backup.now())
    assert refused.value.cause is GapCause.FILE_MISSING
    assert timeline.spans == Timeline(tmp_path, list_all=True).spans
    verify = "backup", "verify", str(tmp_path)
    assert (kvorum(*verify).code, kvorum(*verify, "--at", late.isoformat()).code) == (1, 0)
    file = tmp_path / log_name(timeline.point_at(late, backup.now()).file)
    file.write_bytes(file.read_bytes()[:-1])
    result = kvorum(*verify, "--at", late.isoformat())
    assert (result.code, file.name in result.err) == (1, True)


def test_base_that_is_retired_during_the_upkeep_is_not_reported_as_damaged(serve, tmp_path):
    write_versions(serve(base_us=12_000_000))
    timeline = Timeline(tmp_path)
    retired = next(span.verdict.base for span in timeline.spans if span.verdict.base)
    assert retired.name not in timeline.bases_in_use
    assert not unusable_bases(tmp_path, timeline, [retired], timeline.last_file)
    (tmp_path / log_name(timeline.last_file - 1)).unlink()
    assert unusable_bases(tmp_path, Timeline(tmp_path), [retired], timeline.last_file)


def test_changes_of_one_key_read_one_leaf_and_each_log_file_once(cluster, serve, monkeypatch):
    table, keys = cluster.client().table("default"), [str(key) for key in range(20)]
    table.set_many([(key, b"a") for key in keys])
    backup, times = serve(), []
    backup.mark()
    for value in (b"b", b"c"):
        table.set_many([(key, value) for key in keys])
        times.append(backup.mark())
    found = changes(backup, *times, "default", b"7")
    reads, leaves = (
        calls_of(monkeypatch, FolderStore, "read"),
        calls_of(monkeypatch, DataFile, "rows"),
    )
    assert list(found) == [(b"7", b"b", b"c")]
    assert (set(Counter(reads).values()), len(set(leaves))) == ({1}, 1)


@pytest.mark.parametrize(("key", "base_us"), [(None, None), (b"item", None), (b"item", 3_000_000)])
def test_item_that_is_locked_in_the_base_changes_with_its_commit_record(
    cluster, serve, monkeypatch, key, base_us
):
    client = cluster.client()
    for name in ("commits", "items"):
        client.create_table(name, resolution="atomic")
    ids = {table.name: {table.table_id} for table in client.tables()}
    tables = TransactionTables(ids["commits"], ids["items"])
    monkeypatch.setattr(TransactionTables, "among", lambda _: tables)
    client.table("items").set("item", locked(b"a", Lock(b"id", 0, b"b")))
    backup = serve(base_us=base_us)
    since = backup.mark()
    client.table("commits").set(commit_record_key(b"id")[0], COMMITTED)
    assert list(changes(backup, since, backup.mark(), "items", key)) == [(b"item", b"a", b"b")]


# Merging.


def test_service_merges_its_log_and_continues_it_after_a_restart(serve, monkeypatch, tmp_path):
    monkeypatch.setattr(service, "UPKEEP_INTERVAL", 10 * SECOND)
    backup = serve(recent_files=1)
    expected = write_versions(backup)
    backup.close()
    backup.start()
    check(backup, expected | write_versions(backup))
    log = LogFiles(tmp_path)
    assert len(log.all_stored()) < len(log.numbers()) / 2
    assert (len(backups_in(tmp_path)), backup.failures) == (1, [])
    assert kvorum("backup", "verify", str(tmp_path)).code == 0


def test_merge_changes_nothing_for_readers_even_if_it_is_interrupted(serve, monkeypatch, tmp_path):
    expected, log = write_versions(backup := serve()), LogFiles(tmp_path)
    points = list(backup.timeline().points())
    files = [(header.points, batches) for header, batches in log.read_range(1, 18)]
    reader = ((header.points, batches) for header, batches in log.read_range(1, 18))
    read = list(islice(reader, 4))
    with monkeypatch.context() as patch:
        patch.setattr(log_merger, "delete_all", lambda store, names: store.delete(log_name(7)))
        merge_log(log, 2, 16)
    assert read + list(reader) == files
    check(backup, expected)
    merge_log(log, 2, 16)
    assert [file[:2] for file in log.all_stored(1, 17)] == [(1, 1), (2, 16), (17, 17)]
    assert list(backup.timeline().points()) == points
    log.remove_before(16)
    assert log.numbers()[0] == 2


def test_changes_of_one_key_skip_the_merged_files_without_its_leaf(serve, monkeypatch, tmp_path):
    backup, log = serve(), LogFiles(tmp_path)
    backup.mark()
    backup.client.table("default").set("large", Random(0).randbytes(100_000))
    backup.run(10)
    middle = log.numbers()[-1]
    since, *_, until = write_versions(backup)
    merge_log(log, 1, middle)
    merge_log(log, middle + 1, log.numbers()[-2])
    found = changes(backup, since, until, "default", b"key")
    reads, large = calls_of(monkeypatch, FolderStore, "read"), log.stored()[0]
    assert list(found) == [(b"key", b"0", b"5")]
    assert sum(read[2] for read in reads if read[0] == large.name) < large.size / 20


@pytest.mark.parametrize("offset", [0, 40, 300, -1])
def test_damage_is_reported_before_and_after_a_merge(serve, tmp_path, offset):
    def damage(name):
        data = bytearray((tmp_path / name).read_bytes())
        data[offset] ^= 1
        (tmp_path / name).write_bytes(data)

    write_versions(backup := serve())
    log, point = LogFiles(tmp_path), list(backup.timeline().points())[-1]
    damage(log_name(10))
    merge_log(log, 1, 20)
    _, single, merged = log.all_stored(1, 20)
    damage(merged.name)
    problems = check_log_of(tmp_path, point, lambda records: None).problems
    assert [text.partition(": ")[0] for text in problems] == [
        str(tmp_path / file.name) for file in (single, merged)
    ]


# Base backups.


@pytest.mark.long
@pytest.mark.parametrize("reason", ["large log", "many files", "raised quorum", "keep"])
def test_base_is_repeated_only_for_a_reason(cluster, serve, monkeypatch, tmp_path, reason):
    monkeypatch.setattr(base_schedule, "DAY_US", 4_000_000)
    monkeypatch.setattr(service, "UPKEEP_INTERVAL", 2 * SECOND)
    table = cluster.client().table("default")
    table.set("large", Random(0).randbytes(100_000))
    backup = serve(keep=(3 if reason == "keep" else 35) * DAY)
    table.set("small", b"change")
    backup.run(14)
    assert len(backups_in(tmp_path)) == 1
    if reason == "large log":
        # A second key makes the new base larger than this write, which its log can begin with.
        table.set("another", Random(1).randbytes(100_000), w=3)
    elif reason == "many files":
        monkeypatch.setattr(base_schedule, "LOG_FILES_MAX", 15)
    elif reason == "raised quorum":
        backup.client.set_table("default", w=3)
    backup.run(12)
    assert len(backups_in(tmp_path)) == 2


# Clocks.


@pytest.mark.parametrize("days", [-60, 60])
def test_jump_of_the_services_clock_is_reported_and_removes_nothing(serve, days):
    backup, leads = serve(keep=35 * DAY), []
    backup.on_wrong_clock = leads.append
    expected = write_versions(backup, 1)
    for offset in (days * DAY, timedelta()):
        backup.clock_offset = offset
        backup.run(15)
    check(backup, expected)
    assert {round(lead / DAY) for lead in leads} == {days}


def test_jump_of_all_clocks_delays_pruning_until_a_restart(serve, monkeypatch, tmp_path):
    monkeypatch.setattr(jobs, "clock_lead", lambda client, now: timedelta())
    backup, jumps = serve(keep=35 * DAY, base_us=5_000_000), []
    backup.on_clock_jump = jumps.append
    expected = write_versions(backup, 3)
    first = backups_in(tmp_path)[0]
    backup.clock_offset = 60 * DAY
    backup.run(8)
    check(backup, expected)
    assert set(jumps) == {60 * DAY}
    backup.close()
    backup.start()
    backup.run(1)
    assert not first.exists()


def test_backup_that_a_wrong_clock_has_dated_expires_at_its_true_age(cluster, tmp_path):
    client = cluster.client()
    make_backup(client, tmp_path, "", now=lambda: START - 60 * DAY)
    _, manifest = make_backup(client, tmp_path, "", now=lambda: START + DAY)
    arguments = tmp_path, manifest.cluster, 35 * DAY
    assert prune(*arguments, lambda: START + 34 * DAY, timedelta()) == 0
    assert prune(*arguments, lambda: START + 36 * DAY, timedelta()) == 1
