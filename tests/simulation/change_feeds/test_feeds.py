"""Change feeds of several tables under faults, and mistakes that their checker must catch."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from kvorum.features.atomic.change_feed import ChangeFeeds
from kvorum.features.atomic.change_reader import ChangeReader
from kvorum.features.atomic.raft.history import SparedEntries
from kvorum.features.atomic.raft.log import RaftLog
from kvorum.features.atomic.raft.unread_changes import UnreadChanges
from kvorum.model.records.liveness import NEVER
from kvorum.simulator.plans.generate_feeds import draw_feeds
from kvorum.simulator.plans.plan import Plan
from kvorum.simulator.workloads.feeds import ID_PREFIX
from kvorum.wire.messages.changes import NOW, OLDEST
from tests.simulation.mistakes.core import Patch
from tests.support.seeds import assert_seeds_pass
from tests.support.stored_plans.guards import assert_checker_catches

pytestmark = pytest.mark.long


def draw_without_faults(seed: int) -> Plan:
    """Generate a cheap plan, in which the workload alone exposes a mistake."""
    return replace(draw_feeds(seed), faults=(), points=(), work=())


def reads_another_table(patch: Patch) -> None:
    read = ChangeFeeds.read
    patch.setattr(
        ChangeFeeds,
        "read",
        lambda self, request, _, *rest: read(self, request, ID_PREFIX + b"000", *rest),
    )


def starts_before_the_present(patch: Patch) -> None:
    read_log = ChangeReader._read_log
    patch.setattr(
        ChangeReader,
        "_read_log",
        lambda self, read, log, index: read_log(self, read, log, OLDEST if index == NOW else index),
    )


def skips_discarded_changes(patch: Patch) -> None:
    patch.setattr(RaftLog, "horizon_of", lambda self, table_id: 0)


def skips_spared_entries(patch: Patch) -> None:
    patch.setattr(
        "kvorum.features.atomic.change_reader.read_spared",
        lambda store, partition, table_id, first, end: SparedEntries([], end, False),
    )


def discards_from_all_tables(patch: Patch) -> None:
    patch.setattr("kvorum.features.atomic.raft.retention.fair_share", lambda sizes, bytes_max: 0)


def treats_live_tables_as_unread(patch: Patch) -> None:
    patch.setattr(UnreadChanges, "before", lambda self, table_id: NEVER)


def test_feeds_deliver_every_change_or_report_the_gap() -> None:
    assert_seeds_pass(draw_feeds, 6)


def test_plans_for_the_mistakes_pass_without_them() -> None:
    assert_seeds_pass(draw_without_faults, 2)


@pytest.mark.pure
@pytest.mark.parametrize(
    "mistake",
    [
        reads_another_table,
        starts_before_the_present,
        skips_discarded_changes,
        skips_spared_entries,
        discards_from_all_tables,
        treats_live_tables_as_unread,
    ],
)
def test_feed_checker_catches_the_mistake(
    mistake: Callable[[Patch], None], monkeypatch: Patch
) -> None:
    mistake(monkeypatch)
    assert_checker_catches(mistake.__name__, draw_without_faults, "feed")
