"""A short run of the damage drill. ``make damage`` runs a long one."""

import pytest

from tests.support.damage.drill import run_drill


@pytest.mark.parametrize("engine", ["lmdb", "rocksdb"])
def test_damaged_files_cause_no_wrong_answer_and_are_repaired(engine):
    assert run_drill(engine, 6, 1, print)["refilled"]
