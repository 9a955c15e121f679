"""The simulator catches mistakes that cost consumers their stored changes or expiry events."""

from dataclasses import replace

import pytest

from kvorum.dynamodb.operations.streams.log_merger import LogMerger
from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.atomic.history_transfer import HistoryTransfers
from kvorum.features.atomic.raft.history_pages import HistoryPage
from kvorum.features.atomic.raft.unread_changes import UnreadChanges
from kvorum.features.atomic.requests import AtomicRequests
from kvorum.model.records.liveness import NEVER
from kvorum.simulator.plans.plan import SECOND, PlannedFault
from kvorum.testing import Cluster
from tests.simulation.dynamodb.test_faults import calm_plan
from tests.support.seeds import assert_seeds_pass
from tests.support.stored_plans.guards import assert_checker_catches

pytestmark = pytest.mark.long

REPLACEMENT = (PlannedFault(3 * SECOND, "replace_all"),)


def stream(seed, retained_bytes=3_000_000):
    plan = calm_plan(seed, ["update"] * 40, 4 * SECOND)
    return replace(plan, thresholds={"raft_log_bytes": 1, "retained_changes_bytes": retained_bytes})


def trimmed_stream(seed):
    return stream(seed, 10_000)


def moving_stream(seed):
    return replace(stream(seed), faults=REPLACEMENT)


def feeds(seed):
    return replace(stream(seed, 52_000), dynamodb=False, feeds=True, work=())


def moving_feeds(seed):
    return replace(feeds(seed), faults=REPLACEMENT)


def discards_the_order_of_streams(patch):
    before = UnreadChanges.before
    patch.setattr(
        UnreadChanges,
        "before",
        lambda self, table_id: NEVER if self.is_catalog(table_id) else before(self, table_id),
    )


def copies_no_changes(patch):
    patch.setattr(HistoryTransfers, "missing_sources", lambda self, log: [])


def copies_no_spared_entries(patch):
    patch.setattr(HistoryPage, "_read_spared", lambda self, table_id, last: None)


def issues_trimmed_iterators(patch):
    patch.setattr(LogMerger, "check_not_trimmed", lambda self: ())


def elects_no_leader_for_an_expiry(patch):
    patch.setattr(AtomicRequests, "_ask_for_leader", lambda self, partition, overdue_us: None)


@pytest.mark.parametrize("draw", [stream, trimmed_stream, moving_stream, feeds, moving_feeds])
def test_plans_pass_without_a_mistake(draw):
    assert_seeds_pass(draw, 2)


@pytest.mark.pure
@pytest.mark.parametrize(
    ("mistake", "draw", "checker"),
    [
        (discards_the_order_of_streams, stream, "stream"),
        (copies_no_changes, moving_stream, "stream"),
        (copies_no_changes, moving_feeds, "feed"),
        (copies_no_spared_entries, moving_feeds, "feed"),
        (issues_trimmed_iterators, trimmed_stream, "stream"),
        (elects_no_leader_for_an_expiry, feeds, "feed"),
    ],
)
def test_checker_catches_the_mistake(mistake, draw, checker, monkeypatch):
    mistake(monkeypatch)
    assert_checker_catches(f"{mistake.__name__}-{checker}", draw, checker)


def test_stored_size_includes_the_entries_that_are_not_compacted_yet():
    """Otherwise a node would miss their removal, and would not flush to free its disk."""
    with Cluster(1) as cluster:
        client = cluster.client()
        client.create_table("state", resolution="atomic")
        client.table("state").put_many({f"key-{number}": bytes(10_000) for number in range(20)})
        groups = cluster._world.process(1).node.feature(AtomicTables).groups
        assert groups.retention.size_bytes == 0
        assert 200_000 < groups.stored_bytes < 220_000
        cluster.sleep(150)
        assert 200_000 < groups.retention.size_bytes == groups.stored_bytes < 220_000
