"""The damage drill with fixed seeds. ``make damage`` runs a longer one with a fresh seed."""

from multiprocessing import resource_tracker

import pytest

from tests.support.damage.drill import run_drill


@pytest.fixture(scope="module", autouse=True)
def running_resource_tracker():
    """The drill's process pool needs this process, which never exits and would count as a leak."""
    resource_tracker.ensure_running()


@pytest.mark.parametrize(
    ("faults", "seed"),
    [(6, 1), pytest.param(100, 2, marks=[pytest.mark.exhaustive, pytest.mark.timeout(3600)])],
)
@pytest.mark.parametrize("engine", ["lmdb", "rocksdb"])
def test_damaged_files_cause_no_wrong_answer_and_are_repaired(engine, faults, seed):
    assert run_drill(engine, faults, seed, print)["refilled"]
