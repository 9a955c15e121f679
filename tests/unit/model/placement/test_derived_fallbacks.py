"""Fallback nodes of a format 1 topology, which are derived from the neighboring partitions."""

from kvorum.model.placement.derived_fallbacks import walk_fallbacks


def test_fallbacks_prefer_zones_without_an_owner() -> None:
    zone_of = {1: "x", 2: "x", 3: "y", 4: "z"}
    assert walk_fallbacks([(1, 3), (2, 4), (4, 2)], zone_of, 0, 2) == [4, 2]


def test_members_without_partitions_are_the_last_fallbacks() -> None:
    zone_of = {1: "", 2: "", 3: "", 4: ""}
    assert walk_fallbacks([(1,), (2,)], zone_of, 0, 9) == [2, 3, 4]
