"""Default settings keep their promises, and the checks catch each fault that they once had."""

from dataclasses import replace

import pytest

from kvorum.simulator.simulation import checker_of
from tests.simulation.mistakes import consistency as mistakes
from tests.support.consistency.plans import SHAPES, draw_scenario
from tests.support.consistency.run import Run, run_seed
from tests.support.seeds import FIRST_FIXED_SEED, first_seed

pytestmark = pytest.mark.long

SEEDS = 60
# A change of the protocol changes the timing of a stored seed. The test then repeats the seed's
# faults and calls with up to this many other timings.
TIMINGS = 40
WRONG_READ = ("stale", "lost")
# Each mistake with a seed that provokes it, and the checks that may report it.
MISTAKES = (
    (mistakes.fallback_nodes_count_for_reads, 93, WRONG_READ),
    (mistakes.new_disk_counts_for_reads, 73, WRONG_READ),
    (mistakes.crashed_owner_does_not_count_for_reads, 102, ("unavailable",)),
    (mistakes.reads_ignore_hints, 91, WRONG_READ),
    (mistakes.client_forgets_who_took_its_write, 109, WRONG_READ),
    (mistakes.fallback_nodes_are_not_the_last_resort, 1241, ("needless fallback",)),
    (mistakes.write_waits_for_one_disk, 102, WRONG_READ),
    (mistakes.feed_ends_without_confirmation, 1, WRONG_READ),
    (mistakes.objects_answer_from_their_first_read, 33, WRONG_READ),
    (mistakes.loop_meets_its_own_writes, 16, ("repeated",)),
    (mistakes.removal_needs_no_owner, 76, ("stale",)),
    (mistakes.writes_need_owners, 30, ("unavailable",)),
    (mistakes.put_is_blind, 32, ("stale",)),
    (mistakes.peer_confirms_any_digest, 64, WRONG_READ),
    (mistakes.last_write_wins_by_the_clocks_alone, 64, WRONG_READ),
    (mistakes.addition_reads_no_lifetime, 133, ("lifetime",)),
    (mistakes.update_is_unconditional, 35, ("lost update",)),
    (mistakes.update_without_return_deletes, 18, ("lost",)),
    (mistakes.update_drops_the_lifetime, 18, ("lifetime",)),
    (mistakes.update_drops_unknown_fields, 16, ("lost field",)),
    (mistakes.touch_without_lifetime_makes_permanent, 35, ("lifetime",)),
    (mistakes.touch_writes_the_value_again, 16, ("stale",)),
    (mistakes.overtaken_write_is_sent_again, 40, ("lost",)),
)


@pytest.mark.parametrize(
    "seed",
    [
        50_295,  # An own hinted write was forwarded.
        70_500,  # A holder of hints reaches only one owner.
        70_262,  # A delete reaches only new disks.
        90_848,  # A data connection is still stalled 1.5 s after a network partition.
    ],
)
def test_rare_situation(seed):
    assert run_seed(seed) == []


@pytest.mark.parametrize("offset", range(SEEDS))
def test_seed_passes(offset):
    seed = first_seed() + offset
    assert run_seed(seed) == [], f"python -m tests.support.consistency --seed {seed}"


@pytest.mark.parametrize("seed", [32, 64, 133])
def test_seed_passes_if_the_reads_before_writes_send_digests(seed, monkeypatch):
    mistakes.sends_digests_of_all_records(monkeypatch)
    assert run_seed(seed) == []


def test_fixed_seeds_have_every_shape_fault_and_table_type():
    scenarios = [draw_scenario(FIRST_FIXED_SEED + offset) for offset in range(SEEDS)]
    assert {one.regions for one in scenarios} == set(SHAPES)
    assert len({fault.kind for one in scenarios for fault in one.faults}) == 9
    assert len({table for one in scenarios for table in one.tables}) == 6


@pytest.mark.parametrize("seed", sorted({seed for _, seed, _ in MISTAKES}))
def test_seed_of_a_mistake_passes_without_it(seed):
    assert run_seed(seed) == []


@pytest.mark.parametrize(
    ("mistake", "seed", "checks"), MISTAKES, ids=[row[0].__name__ for row in MISTAKES]
)
def test_mistake_is_caught(mistake, seed, checks, monkeypatch):
    mistake(monkeypatch)
    scenario = draw_scenario(seed)
    runs = (Run(replace(scenario, seed=seed + timing)) for timing in range(TIMINGS))
    assert any(checker_of(failure) in checks for run in runs for failure in run.run())
