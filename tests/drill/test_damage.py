"""A short run of the damage drill. ``make damage`` runs a long one."""

from multiprocessing import resource_tracker

import pytest

from tests.support.damage.drill import run_drill


@pytest.fixture(scope="module", autouse=True)
def running_resource_tracker():
    """The drill's process pool needs this process, which never exits and would count as a leak."""
    resource_tracker.ensure_running()


@pytest.mark.parametrize("engine", ["lmdb", "rocksdb"])
def test_damaged_files_cause_no_wrong_answer_and_are_repaired(engine):
    assert run_drill(engine, 6, 1, print)["refilled"]
