"""A new trigger on an atomic table receives all existing keys, also if their changes are gone."""

import threading
from contextlib import closing

import pytest

import kvorum
from kvorum.backup.creation.create import make_backup
from kvorum.backup.repository import Backup, find_backup
from kvorum.backup.restoring.restore import Restore
from kvorum.base.thresholds import RAFT_LOG_BYTES, RECORD_PAGE_BYTES, RETENTION_US
from kvorum.client.locks.renewal import Renewal
from kvorum.status.consumers import consumer_state
from kvorum.testing import Cluster
from kvorum.triggers import DeadLetters, TriggerResult, run_trigger
from kvorum.triggers.sources.selection import source_for
from kvorum.triggers.sources.source import Start
from kvorum.triggers.state import feed_position

RECORDS = {(f"k{number}", sort_key): number for number in range(6) for sort_key in ("", "s")}


@pytest.fixture(autouse=True)
def _small_limits(monkeypatch):
    """Compact the logs at once, so that their entries can expire, and list in several pages."""
    monkeypatch.setattr(RAFT_LOG_BYTES, "value", 1)
    monkeypatch.setattr(RECORD_PAGE_BYTES, "value", 300)


def discard_changes(cluster):
    cluster.sleep(2)
    cluster.later(3 * 86_400)
    cluster.sleep(3)


@pytest.fixture
def aged(cluster, jobs):
    """Return a table whose records are older than its stored changes."""
    jobs.set_many(RECORDS)
    discard_changes(cluster)
    assert list(jobs.changes(anew=True, timeout_seconds=0)) == []
    return jobs


class Copy:
    """A handler that applies the changes in the order of their delivery."""

    def __init__(self, table, after_change=lambda count: None):
        self.table, self.after_change = table, after_change
        self.changes, self.values = [], {}

    def __call__(self, change):
        self.changes.append(change)
        if change.deleted:
            self.values.pop((change.key, change.sort_key), None)
        else:
            self.values[change.key, change.sort_key] = change.value
        self.after_change(len(self.changes))

    def run(self, **options):
        return run_trigger(self.table, "copy", self, until_idle=True, **options)

    def run_until(self, count, **options):
        stop = threading.Event()
        self.after_change = lambda handled: handled == count and stop.set()
        self.run(stop=stop, **options)


def contents(table):
    return {(record.key, record.sort_key): record.value for record in table.records()}


def test_new_trigger_receives_each_record_once_and_then_the_changes(aged):
    aged["new"] = 7
    copy = Copy(aged)
    assert copy.run() == TriggerResult(handled=len(RECORDS) + 1)
    assert copy.values == RECORDS | {("new", ""): 7}
    aged.delete("new")
    assert copy.run() == TriggerResult(handled=1)
    assert copy.values == RECORDS


def test_skip_existing_lists_nothing(aged):
    assert Copy(aged).run(skip_existing=True) == TriggerResult()
    assert Copy(aged).run() == TriggerResult()


def test_table_with_all_its_changes_delivers_them_although_older_tables_have_lost_theirs(
    client, aged
):
    client.create_table("young", resolution="atomic")
    young = client.table("young", values=kvorum.JSON)
    for value in (1, 2):
        young["a"] = value
    young.touch("a", 3600)
    young.delete("b")
    copy = Copy(young)
    copy.run()
    assert [change.value for change in copy.changes if change.key == "a"] == [1, 2, 2]
    assert len(copy.changes) == 4


def test_listed_record_has_the_index_and_the_id_of_its_write(cluster, jobs):
    def records(name):
        received = []

        def handle(event, context):
            received.extend(event["Records"])

        run_trigger(jobs, name, handle, format="lambda", until_idle=True)
        return sorted((one["eventID"], one["dynamodb"]["SequenceNumber"]) for one in received)

    jobs.set_many(RECORDS)
    from_feed = records("early")
    for _ in range(2):  # After the first trigger has run, one round leaves some changes.
        discard_changes(cluster)
    assert list(jobs.changes(anew=True, timeout_seconds=0)) == []
    assert records("late") == from_feed
    assert len(dict(from_feed)) == len(RECORDS)


def test_changes_during_the_listing_arrive_once_and_in_order(cluster, aged):
    def write(count):
        if count == 1:
            for value in (10, 11):
                aged.set_many(dict.fromkeys(RECORDS, value))
            aged.delete_many(list(RECORDS)[:4])
            aged.set("k5", 12, ttl_seconds=1)
            aged.set_many({f"new{number}": 1 for number in range(20)})
            cluster.sleep(3)

    copy = Copy(aged, write)
    copy.run()
    assert copy.values == contents(aged)
    for record in copy.values | RECORDS:
        indexes = [one.index for one in copy.changes if (one.key, one.sort_key) == record]
        assert indexes == sorted(set(indexes))
    assert [change.key for change in copy.changes if change.expired] == ["k5"]


@pytest.mark.parametrize("anew", [False, True])
def test_stopped_listing_continues_and_reports_the_deletes_of_delivered_keys(aged, anew):
    if anew:
        Copy(aged).run()
    copy = Copy(aged)
    copy.run_until(5, anew=anew)
    aged.delete_many(list(copy.values))
    assert copy.run() == TriggerResult(handled=len(RECORDS))
    assert copy.values == contents(aged)


@pytest.mark.long
def test_listing_continues_after_the_lease_was_lost(cluster, aged, monkeypatch):
    def hang(count):
        if count == 3:
            aged.delete_many(list(copy.values))
            cluster.sleep(11)

    monkeypatch.setattr(Renewal, "start", lambda *arguments: None)
    copy = Copy(aged, hang)
    copy.run()
    assert copy.values == contents(aged)
    assert len(copy.values) == len(RECORDS) - 3


@pytest.mark.long
def test_listing_continues_after_an_outage(cluster, aged):
    def fail_over(count):
        if count == 1:
            cluster.kill("bc", at_once=True)
            for machine in cluster._machines("bc"):
                cluster._world.schedule.after(4_000_000, machine.start)

    copy = Copy(aged, fail_over)
    copy.run()
    assert copy.values == RECORDS


def test_interrupted_listing_reports_lost_changes_and_anew_lists_again(cluster, aged):
    copy = Copy(aged)
    copy.run_until(5)
    aged.delete_many(list(copy.values))
    discard_changes(cluster)
    with pytest.raises(kvorum.ChangesLost):
        copy.run()
    assert len(copy.changes) == 5
    copy = Copy(aged)
    copy.run(anew=True)
    assert copy.values == contents(aged)


def started_source(client, start):
    """Return the source of the trigger ``copy``, which has the lease but has read nothing."""
    source = source_for(client, "jobs", "copy", kvorum.JSON, start)
    assert source.acquire("")
    return source


def test_anew_is_not_forgotten_if_the_process_ends_before_its_first_delivery(client, aged):
    Copy(aged).run()
    started_source(client, Start(anew=True)).release()
    assert Copy(aged).run() == TriggerResult(handled=len(RECORDS))


def test_new_trigger_receives_the_stored_changes_as_well_as_the_older_records(aged):
    aged["job"] = 1
    aged.delete("job")
    aged["k0"] = 10
    aged["k0"] = 11
    copy = Copy(aged)
    assert copy.run() == TriggerResult(handled=len(RECORDS) + 3)
    assert [change.value for change in copy.changes if change.key == "job"] == [1, None]
    assert copy.values == contents(aged)


@pytest.mark.long
def test_listing_may_last_longer_than_changes_are_kept(cluster, jobs, monkeypatch):
    def write_slowly(count):
        if copy.changes[-1].key != "clock":
            jobs["clock"] = count
            cluster.sleep(0.5)

    jobs.set_many({f"k{number}": number for number in range(150)})
    for _ in range(2):
        discard_changes(cluster)
    assert list(jobs.changes(anew=True, timeout_seconds=0)) == []
    monkeypatch.setattr(RETENTION_US, "value", 40_000_000)
    copy = Copy(jobs, write_slowly)
    copy.run()
    assert copy.values == contents(jobs)


def test_start_of_a_listing_outlives_later_checkpoints(aged, monkeypatch):
    monkeypatch.setattr(feed_position, "DIFFERENCES_MAX", 0)
    copy = Copy(aged)
    for count in (3, 7):
        aged[f"new{count}"] = count
        copy.run_until(count)
    copy.run()
    assert len(copy.changes) == len(RECORDS) + 2
    assert copy.values == contents(aged)


def test_failing_record_holds_back_neither_the_listing_nor_the_feed(aged):
    def handle(change):
        if not attempts:
            aged["new"] = 1
        attempts.append((change.key, change.sort_key))
        assert attempts[-1] != attempts[0] or ("new", "") in attempts

    attempts = []
    result = run_trigger(aged, "copy", handle, until_idle=True, retry_for_seconds=60)
    assert result == TriggerResult(handled=len(RECORDS) + 1)
    assert attempts[-1] == attempts[0]
    assert Copy(aged).run() == TriggerResult()


def test_listed_records_become_dead_letters_that_can_be_retried_or_superseded(client, aged):
    result = run_trigger(aged, "copy", lambda change: 1 / change.value, until_idle=True)
    assert result == TriggerResult(handled=len(RECORDS) - 2, dead_letters=2)
    aged["k0"] = 9
    copy = Copy(aged)
    copy.run()
    assert DeadLetters(client, "jobs", "copy").retry() == 1
    copy.run()
    assert copy.values == {("k0", ""): 9, ("k0", "s"): 0}


def test_backlog_is_not_exact_until_the_listing_is_over(client, aged):
    def backlog():
        (reader,) = consumer_state(client, client.tables()).readers
        return reader.backlog, reader.is_exact, reader.lag_us

    copy = Copy(aged)
    copy.run_until(5)
    assert backlog() == (None, False, None)
    aged["new"] = 1
    assert backlog()[:2] == (1, False)
    copy.run()
    assert backlog() == (0, True, 0)


@pytest.mark.long
@pytest.mark.parametrize("skew_seconds", [0, 86_400])
def test_new_trigger_receives_the_records_from_before_a_failover(skew_seconds):
    with Cluster(1, regions=("eu", "us")) as cluster:
        client = cluster.client("a")
        client.create_table("jobs", resolution="atomic")
        client.table("jobs", values=kvorum.JSON).set_many(RECORDS)
        cluster.sleep(5)
        cluster.kill("a")
        cluster.clock("b", -skew_seconds)  # The new logs then have lower indexes than the records.
        client = cluster.client("b")
        client.recover_topology(regions=["eu"])
        cluster.sleep(10)
        copy = Copy(client.table("jobs", values=kvorum.JSON))
        copy.table["new"] = 7
        copy.run()
        assert copy.values == RECORDS | {("new", ""): 7}


@pytest.mark.long
def test_trigger_that_was_listing_during_a_backup_starts_anew_after_the_restore(tmp_path):
    with Cluster() as cluster:
        client = cluster.client()
        client.create_table("jobs", resolution="atomic")
        client.table("jobs", values=kvorum.JSON).set_many(RECORDS)
        discard_changes(cluster)
        Copy(client.table("jobs", values=kvorum.JSON)).run_until(5)
        make_backup(client, tmp_path, "a test")
    with Cluster(5) as cluster, closing(Backup(find_backup(tmp_path))) as backup:
        client = cluster.client()
        Restore(client, backup).run()
        copy = Copy(client.table("jobs", values=kvorum.JSON))
        with pytest.raises(kvorum.ChangesLost):
            copy.run()
        assert copy.run(anew=True) == TriggerResult(handled=len(RECORDS))
        assert copy.values == RECORDS
