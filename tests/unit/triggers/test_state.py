"""A trigger's state: its lifetime, its fencing, its migration, and superseded dead letters."""

import json
import threading

import pytest

import kvorum
from kvorum.client.arguments import BYTES
from kvorum.client.locks.lease import Lease
from kvorum.model.tables import DEAD_LETTERS, LEASES
from kvorum.model.trigger_state import STATE_TABLES, state_key
from kvorum.status.consumers import consumer_state
from kvorum.triggers import DeadLetters, drop_trigger, run_trigger
from kvorum.triggers.event import Event
from kvorum.triggers.source_table import find_table
from kvorum.triggers.sources.selection import source_for
from kvorum.triggers.sources.source import Start
from kvorum.triggers.state.migration import MIGRATED
from kvorum.triggers.state.records import CHECKPOINTS, LegacyLetterRecords, StateRecords
from kvorum.triggers.state_tables import prepare_table
from tests.support.command_line import connect_commands_to
from tests.support.command_line import kvorum as command

SECOND = 1_000_000


def run(table, rejected=(), name="worker", **options):
    """Run the trigger until it is idle, and return the values that it has accepted."""
    accepted = []

    def handle(change):
        if change.value in rejected:
            raise ValueError(change.value)
        accepted.append(change.value)

    run_trigger(table, name, handle, until_idle=True, **options)
    return accepted


def stored(client):
    names = [table.name for table in client.tables() if table.name in STATE_TABLES]
    return {(name, one.key, one.sort_key) for name in names for one in client.table(name).records()}


@pytest.fixture(params=["atomic", "lww"])
def resolution(request):
    return request.param


@pytest.fixture
def orders(client, resolution):
    client.create_table("orders", resolution=resolution)
    table = client.table("orders", values=kvorum.JSON)
    table["a"] = 1
    return table


@pytest.fixture
def letters(client):
    return DeadLetters(client, "jobs", "worker")


def test_state_disappears_with_its_table(cluster, client, jobs, orders, resolution):
    run(jobs)
    others = stored(client)
    run(orders, rejected=[1])
    client.drop_table("orders")
    client.create_table("orders", resolution=resolution)
    assert DeadLetters(client, "orders", "worker").retry() == 0
    cluster.sleep(5)
    assert stored(client) == others


def test_state_that_is_written_after_the_drop_is_deleted_after_a_restart(cluster, client, jobs):
    run(jobs)
    key = state_key(find_table(client, "jobs").id)
    client.drop_table("jobs")
    cluster.sleep(3)
    client.table(DEAD_LETTERS).set_many({(key, f"worker/{number}"): b"" for number in range(150)})
    cluster.kill("abc")
    cluster.start("abc")
    cluster.sleep(15)
    assert stored(client) == set()


def test_consumer_drop_removes_only_that_trigger(cluster, client, orders, monkeypatch):
    connect_commands_to(cluster, monkeypatch)
    run(orders, rejected=[1], name="worker.2")
    others = stored(client)
    run(orders, rejected=[1])
    drop = ("consumer", "drop", "worker", "--table", "orders", "--yes")
    assert command(*drop).code == 0
    assert stored(client) == others
    assert command(*drop).code != 0
    assert run(orders) == [1]


@pytest.mark.parametrize("dropped", ["trigger", "table"])
def test_running_trigger_stops_when_it_is_dropped(cluster, client, orders, resolution, dropped):
    seen = []

    def handle(change):
        seen.append(change.value)
        if dropped == "trigger":
            drop_trigger(client, "orders", "worker")
        else:
            client.drop_table("orders")
            client.create_table("orders", resolution=resolution)
            orders["a"] = 2

    with pytest.raises(kvorum.UnknownTable):
        run_trigger(orders, "worker", handle)
    assert seen == [1]


def test_former_holder_does_not_overwrite_the_position_of_its_successor(client, jobs):
    run(jobs)
    jobs["a"] = 1
    jobs["a"] = 2
    former = source_for(client, "jobs", "worker", BYTES, Start())
    assert former.acquire("")
    former.acknowledge(len(former.read(1)))
    former.lease._renewal.stop()  # As if its process were suspended.
    assert run(jobs) == [1, 2]
    former.release()
    assert run(jobs) == []


def test_position_of_many_partitions_has_one_checkpoint(client, jobs, monkeypatch):
    monkeypatch.setattr("kvorum.triggers.state.feed_position.DIFFERENCES_MAX", 3)
    for count in (20, 1, 20):
        jobs.set_many({f"key {number}": number for number in range(count)})
        assert sorted(run(jobs)) == list(range(count))
    records = StateRecords(client, LEASES, find_table(client, "jobs").id, "worker")
    assert len(records.items(CHECKPOINTS)) == 1
    assert [one.backlog for one in consumer_state(client, client.tables()).readers] == [0]


def test_trigger_at_latest_skips_only_what_precedes_its_first_start(cluster, orders):
    cluster.sleep(1)
    assert run(orders, skip_existing=True) == []
    orders["b"] = 2
    assert run(orders, skip_existing=True) == [2]


def test_superseded_dead_letter_is_retried_only_by_force(cluster, jobs, letters, monkeypatch):
    connect_commands_to(cluster, monkeypatch)
    jobs["a"] = "packed"
    jobs.set("a", "other", sort_key="s")
    run(jobs, rejected=["packed", "other"])
    jobs["a"] = "delivered"
    assert run(jobs) == ["delivered"]
    retry = ("dead-letters", "retry", "--table", "jobs", "--name", "worker", "--json")
    result = command(*retry)
    assert (result.code, json.loads(result.out)) == (1, {"queued": 1, "superseded": 1})
    assert run(jobs) == ["other"]
    assert [letter.is_superseded for letter in letters.all()] == [True]
    command(*retry, "--force")
    assert run(jobs) == ["packed"]
    assert letters.all() == []


def test_dead_letter_is_superseded_by_the_retry_of_a_newer_one(jobs, letters):
    jobs["a"] = 1
    jobs.delete("a")
    run(jobs, rejected=[1, None])
    assert letters.retry() == 2
    assert run(jobs, rejected=[1]) == [None]
    assert letters.retry() == 0


def test_migration_waits_for_the_old_lease_and_then_deletes_it(cluster, client, jobs, letters):
    jobs["a"] = 1
    jobs["a"] = 2
    first, _ = jobs.changes(name="trigger/worker", timeout_seconds=1)
    client.create_table(DEAD_LETTERS, resolution="atomic")
    LegacyLetterRecords(client, "jobs", "worker").register()
    letters.add(Event(b"a", b"", str(first.index), (b"1",)), "failed")
    assert letters.retry() == 1
    jobs["b"] = 3
    older = Lease(client.runtime, LEASES, "trigger/jobs/worker", 10 * SECOND)
    older.acquire()
    seen = []
    thread = threading.Thread(target=lambda: seen.extend(run(jobs)))
    thread.start()
    cluster.sleep(12)
    assert seen == []
    older.release()
    thread.join()
    assert seen == [3]
    assert [(one.is_superseded, one.is_queued) for one in letters.all()] == [(True, False)]
    assert not client.table(LEASES).get("trigger/jobs/worker")


def test_migration_that_0_8_0_has_begun_is_finished_without_waiting(client, jobs):
    jobs["a"] = 1
    assert run(jobs) == [1]
    LegacyLetterRecords(client, "jobs", "worker").register()
    client.table(LEASES).set("trigger/jobs/worker", MIGRATED)
    jobs["a"] = 2
    assert run(jobs) == [2]
    assert not client.table(LEASES).get("trigger/jobs/worker")


def test_state_table_that_some_nodes_lack_is_a_temporary_error(client, monkeypatch):
    # The creation succeeds, but the nodes that serve the probe do not hear of the table.
    monkeypatch.setattr(type(client), "create_table", lambda *arguments, **options: None)
    with pytest.raises(kvorum.QuorumNotMet, match=DEAD_LETTERS):
        prepare_table(client, DEAD_LETTERS, "its dead letters")
