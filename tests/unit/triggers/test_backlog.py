"""The backlog and the lag of the triggers and named feeds of an atomic table."""

import pytest

from kvorum.base.thresholds import CHANGES_PAGE_BYTES, RETENTION_US
from kvorum.errors import ChangesLost
from kvorum.model.tables import CONSUMERS, LEGACY_CONSUMERS
from kvorum.status.consumers import consumer_state
from kvorum.triggers import run_trigger
from tests.unit.backup.test_backups import process_of


def backlogs(client):
    return [
        (found.backlog, found.is_exact) for found in consumer_state(client, client.tables()).readers
    ]


def test_count_that_stops_before_the_end_of_the_log_is_a_lower_bound(
    cluster, client, jobs, monkeypatch
):
    run_trigger(jobs, "worker", print, until_idle=True)
    for number in range(3):
        jobs["job"] = number
    cluster.sleep(1)
    assert backlogs(client) == [(3, True)]

    monkeypatch.setattr(CHANGES_PAGE_BYTES, "value", 1)
    assert backlogs(client) == [(1, False)]


@pytest.fixture
def readers(cluster, client):
    """Returns the readers of logs by name, measured with the simulated clock."""
    env = process_of(cluster, "a").node.env
    return lambda: {
        one.name: one for one in consumer_state(client, client.tables(), wall=env.wall).readers
    }


def consume(jobs):
    run_trigger(jobs, "worker", print, until_idle=True)
    with jobs.changes(name="worker", timeout_seconds=1) as changes:
        list(changes)


def test_lag_is_the_age_of_the_oldest_unhandled_change(cluster, jobs, readers):
    jobs["old"] = 0
    consume(jobs)
    cluster.sleep(30)
    assert {name: one.lag_us for name, one in readers().items()} == {
        "feed/worker": 0,
        "trigger/worker": 0,
    }
    for pause in (15, 5):
        jobs["job"] = pause
        cluster.sleep(pause)
    assert [(one.backlog, round(one.lag_us / 1e6)) for one in readers().values()] == [(2, 20)] * 2


def test_reader_is_reported_when_it_has_lost_changes(cluster, jobs, readers, monkeypatch):
    jobs["job"] = 0
    consume(jobs)
    monkeypatch.setattr(RETENTION_US, "value", 1_000_000)
    for number in range(3):
        jobs["job"] = number
        cluster.sleep(60)
    assert [(one.has_lost_changes, one.backlog) for one in readers().values()] == [(True, None)] * 2
    with pytest.raises(ChangesLost):
        next(jobs.changes(name="worker", timeout_seconds=1))


def test_position_in_the_table_of_earlier_releases_is_listed_but_other_data_is_not(
    client, jobs, readers
):
    jobs["job"] = 0
    consume(jobs)
    client.create_table(LEGACY_CONSUMERS)
    position = client.table(CONSUMERS)["jobs/worker"]
    client.table(LEGACY_CONSUMERS).set_many({"jobs/old": position, "jobs/alice": b"a customer"})
    assert list(readers()) == ["feed/old", "feed/worker", "trigger/worker"]
