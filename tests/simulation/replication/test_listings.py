"""Listings of records are as fresh as gets and omit nothing, under all kinds of faults."""

from collections import Counter
from random import Random

import pytest
from msgspec.structs import replace

from kvorum.base.thresholds import RECORD_PAGE_BYTES
from kvorum.client.record_listing import PagePlanner
from kvorum.features.listing import key_scans, record_pages
from kvorum.features.listing.key_quorum import Segment
from kvorum.features.listing.record_pages import RecordPages
from kvorum.model.quorum import Durability
from kvorum.simulator.plans.generate_listings import draw_listings
from kvorum.simulator.plans.plan import (
    LISTING_KINDS,
    SECOND,
    Plan,
    PlannedFault,
    PlannedWork,
    TablePlan,
)
from kvorum.simulator.run import run_plan
from tests.simulation.mistakes.core import Mistake, Patch
from tests.support.seeds import first_seed
from tests.support.stored_plans.guards import assert_checker_catches


@pytest.fixture(autouse=True)
def small_pages(monkeypatch: Patch) -> None:
    """Make the few records of a simulation fill several pages, as a large table does."""
    monkeypatch.setattr(RECORD_PAGE_BYTES, "value", 400)
    monkeypatch.setattr(record_pages, "ROWS_MAX", 2)
    monkeypatch.setattr("kvorum.client.listing.PAGE_KEYS", 7)


@pytest.mark.parametrize("offsets", [range(3), pytest.param(range(3, 14), marks=pytest.mark.long)])
def test_listings_keep_their_guarantees_under_faults(offsets: range, monkeypatch: Patch) -> None:
    seen: Counter[str] = Counter()
    respond = RecordPages._respond

    def count_rows(pages, page, answer) -> None:
        seen["values in pages"] += sum(bool(payload) for _, _, payload in answer.rows)
        seen["declined pages"] += answer.end == page.query.start
        respond(pages, page, answer)

    monkeypatch.setattr(RecordPages, "_respond", count_rows)
    for seed in (first_seed() + offset for offset in offsets):
        plan = draw_listings(seed)
        plan.last_outage = True
        result = run_plan(plan)
        assert not result.failures, "\n".join([*result.failures, f"draw_listings({seed})"])
        seen["listings"] += result.counts["listings checked for omissions"]
    assert all(seen.values()), seen


def draw_stale_owner(seed: int) -> Plan:
    """Generate a small plan in which listings run while a restarted owner lacks many writes."""
    random = Random(seed)
    tables = (
        TablePlan("default", 2, 2, Durability.QUORUM),
        TablePlan("seats", 2, 2, Durability.QUORUM, atomic=True),
    )
    steps = [(number * 5_000, "blind", "default", number) for number in range(12)]
    steps += [(SECOND + number * 5_000, "blind", "default", number) for number in range(24)]
    for number in range(40):
        steps.append((2 * SECOND + number * 25_000, LISTING_KINDS[number % 2], "default", 0))
    for number in range(10):
        at = 4 * SECOND + number * 200_000
        steps += [(at, "blind", "seats", number), (at + 80_000, "keys", "seats", 0)]
    work = tuple(
        PlannedWork(at, random.randint(1, 4), kind, table, key, random.randrange(1 << 30))
        for at, kind, table, key in steps
    )
    faults = (PlannedFault(SECOND // 2, "clean_restart", node=3, duration=3 * SECOND // 2),)
    return Plan(
        seed, 3, 3, 16, tables, clients=4, keys=24, duration=6 * SECOND, faults=faults, work=work
    )


def test_listings_are_complete_while_an_owner_is_stale() -> None:
    assert not run_plan(draw_stale_owner(1)).failures


def ignores_the_records_that_an_owner_has_not_confirmed(patch: Patch) -> None:
    patch.setattr(record_pages, "leave_to_gets", lambda core, query, rows, keys: rows)


def lists_the_keys_of_one_owner(patch: Patch) -> None:
    def first_owner(segment, position_of):
        return segment._before_end(next(iter(segment.results.values())), position_of), set()

    patch.setattr(Segment, "merge", first_owner)


def ignores_the_keys_that_a_page_lacks(patch: Patch) -> None:
    compare = RecordPages._compare

    def compare_hashes_only(pages, check, stored_records) -> None:
        compare(pages, check, stored_records)
        check.others.clear()

    patch.setattr(RecordPages, "_compare", compare_hashes_only)


def ignores_unapplied_raft_entries(patch: Patch) -> None:
    patch.setattr(key_scans, "pending_keys", lambda *_: [])


def skips_the_rest_of_a_range_after_a_full_page(patch: Patch) -> None:
    respond = RecordPages._respond

    def claim_whole_range(pages, page, answer) -> None:
        respond(pages, page, replace(answer, end=page.query.end) if answer.rows else answer)

    patch.setattr(RecordPages, "_respond", claim_whole_range)


def takes_pages_in_the_order_of_their_arrival(patch: Patch) -> None:
    def take(planner, start):
        return planner._held.popitem()[1] if planner._held else None

    patch.setattr(PagePlanner, "take", take)


@pytest.mark.parametrize(
    ("mistake", "checker"),
    [
        (ignores_the_records_that_an_owner_has_not_confirmed, "missed"),
        (lists_the_keys_of_one_owner, "missed"),
        (ignores_the_keys_that_a_page_lacks, "missed"),
        (ignores_unapplied_raft_entries, "listing"),
        (skips_the_rest_of_a_range_after_a_full_page, "listing"),
        (takes_pages_in_the_order_of_their_arrival, "listing"),
    ],
)
def test_checker_catches_a_mistake_in_a_listing(
    mistake: Mistake, checker: str, monkeypatch: Patch
) -> None:
    mistake(monkeypatch)
    assert_checker_catches(mistake.__name__, draw_stale_owner, checker)
