"""Listings of records are as fresh as gets and omit nothing, under all kinds of faults."""

import dataclasses
from collections import Counter

import pytest
from msgspec.structs import replace

from kvorum.client import record_listing
from kvorum.client.record_listing import PagePlanner
from kvorum.features import record_pages
from kvorum.features.record_pages import RecordPages
from kvorum.simulator.plans.generate import draw_plan
from kvorum.simulator.plans.generate_multi_region import draw_regions
from kvorum.simulator.plans.plan import Plan
from kvorum.simulator.run import run_plan
from tests.simulation.mistakes.core import Mistake, Patch, PlanGenerator
from tests.support.mistake_plans import assert_checker_catches
from tests.support.seeds import first_seed


def with_listings(plan: Plan) -> Plan:
    """Turn a plan's rereads and every third get into listings, except on atomic tables."""
    atomic = {table.name for table in plan.tables if table.atomic}
    plan.keys = 9
    plan.work = tuple(
        dataclasses.replace(work, kind="list")
        if work.table not in atomic
        and (work.kind == "reread" or (work.kind == "get" and work.dice % 3 == 0))
        else work
        for work in plan.work
    )
    return plan


def draw_listings(seed: int) -> Plan:
    return with_listings(draw_plan(seed))


def draw_region_listings(seed: int) -> Plan:
    return with_listings(draw_regions(seed))


@pytest.fixture(autouse=True)
def small_pages(monkeypatch: Patch) -> None:
    """Make the few records of a simulation fill several pages, as a large table does."""
    monkeypatch.setattr(record_pages, "PAGE_BYTES_MAX", 400)
    monkeypatch.setattr(record_pages, "ROWS_MAX", 2)
    monkeypatch.setattr(record_listing, "SPARSE_FRACTION", 1000)


@pytest.mark.parametrize(
    ("draw", "seeds"),
    [(draw_listings, 3), pytest.param(draw_region_listings, 3, marks=pytest.mark.long)],
)
def test_listings_keep_their_guarantees_under_faults(
    draw: PlanGenerator, seeds: int, monkeypatch: Patch
) -> None:
    seen: Counter[str] = Counter()
    respond = RecordPages._respond

    def count_rows(pages, page, answer) -> None:
        seen["values in pages"] += sum(bool(payload) for _, _, payload in answer.rows)
        seen["declined pages"] += answer.end == page.query.start
        respond(pages, page, answer)

    monkeypatch.setattr(RecordPages, "_respond", count_rows)
    for seed in range(first_seed(), first_seed() + seeds):
        result = run_plan(draw(seed))
        assert not result.failures, "\n".join([*result.failures, f"{draw.__name__}({seed})"])
        seen["listings"] += result.counts.get("listings", 0)
    assert all(seen.values()), seen


def ignores_the_records_that_an_owner_has_not_confirmed(patch: Patch) -> None:
    on_response = RecordPages.on_check_response

    def confirm_all(pages, member, response) -> None:
        on_response(pages, member, replace(response, unmatched=response.unmatched and []))

    patch.setattr(RecordPages, "on_check_response", confirm_all)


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
    ("mistake", "checker", "first"),
    [
        (ignores_the_records_that_an_owner_has_not_confirmed, "missed", 24),
        (skips_the_rest_of_a_range_after_a_full_page, "listing", 7),
        (takes_pages_in_the_order_of_their_arrival, "listing", 2),
    ],
)
def test_checker_catches_a_mistake_in_a_listing(
    mistake: Mistake, checker: str, first: int, monkeypatch: Patch
) -> None:
    mistake(monkeypatch)
    assert_checker_catches(draw_listings, checker, first, mistake.__name__)
