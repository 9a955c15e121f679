"""The comparison with the stored costs. The stage ``costs`` runs the measurement itself."""

import pytest

from tests.costs import machines, stored_file
from tests.costs.measure import OPERATIONS, SECTIONS
from tests.costs.meter import Cost

PUT = Cost(ms=2.7, messages=8.2, bytes=1175, syncs=3)


@pytest.mark.parametrize(
    ("change", "count"),
    [
        ({"syncs": 3.1, "bytes": 1190}, 0),
        ({"syncs": 4}, 1),
        ({"syncs": 2}, 1),
        ({"rows_read": 1}, 1),
        ({"ms": 3.2, "messages": 10.2}, 2),
    ],
)
def test_count_that_rises_or_falls_beyond_the_tolerance_is_reported(change, count):
    assert len(list(stored_file.differences(PUT, PUT._replace(**change)))) == count


def test_stored_file_has_every_operation_with_its_current_minimum():
    text = stored_file.PATH.read_text(encoding="utf-8")
    costs = stored_file.parse(text)
    assert list(costs) == list(OPERATIONS)
    assert stored_file.render(SECTIONS, costs) == text


def test_file_of_machines_has_every_operation_at_both_sizes():
    text = machines.PATH.read_text(encoding="utf-8")
    costs = stored_file.parse(text)
    assert len(costs) == len(machines.NAMES) * len(machines.NODES_PER_MACHINE)
    assert machines.render(costs) == text
