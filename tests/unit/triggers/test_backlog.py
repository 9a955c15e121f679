"""The backlog of a trigger on an atomic table is exact only if all changes were counted."""

from kvorum.admin.consumer_status import log_triggers
from kvorum.thresholds import CHANGES_PAGE_BYTES
from kvorum.triggers import run_trigger


def backlogs(client):
    return [(found.backlog, found.is_exact) for found in log_triggers(client, client.tables())]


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
