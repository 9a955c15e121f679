"""Every case of the steps gives the results that the model allows, also where replicas differ.

``test_parameters.py`` runs all tours on one node with one codec.
"""

import pytest

from tests.support.api_model.calls import NATIVE
from tests.support.api_model.encodings import ENCODINGS
from tests.support.api_model.simulated import run_program
from tests.support.api_model.tours import plan_tour, plan_tour_in_partition

pytestmark = pytest.mark.long

# Without ``touch``, because each touch during a fault doubles the states that the model must try.
QUORUM_KINDS = (
    "get", "set_value", "put", "delete", "update", "get_many", "write_many", "delete_many",
    "read", "touch_elements", "read_range", "list_keys", "list_items", "write_and_list",
)  # fmt: skip
CODEC_KINDS = ("put", "change", "like_a_set", "like_a_map", "export_and_import")


def assert_passes(plan):
    failures = run_program(plan).failures
    assert not failures, "\n".join(failures)


@pytest.mark.parametrize("table_type", NATIVE)
def test_tours_on_three_nodes(table_type):
    assert_passes(plan_tour(table_type, (*QUORUM_KINDS, "touch", "give_a_setting"), members=3))


@pytest.mark.parametrize(
    ("table_type", "settings"),
    [("siblings", {}), ("lww", {"sloppy": False}), ("set", {"r": 1, "w": 1})],
    ids=["sloppy", "strict", "without a quorum"],
)
def test_tours_during_a_network_partition(table_type, settings):
    assert_passes(plan_tour_in_partition(table_type, QUORUM_KINDS, **settings))


@pytest.mark.parametrize("number", range(len(ENCODINGS)))
def test_tours_with_each_codec(number):
    for table_type in ("siblings", "set", "map"):
        assert_passes(plan_tour(table_type, CODEC_KINDS, encodings=ENCODINGS[number]))
