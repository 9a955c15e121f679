"""Validation of table settings, and merging them in the table registry."""

import pytest
from msgspec.structs import replace

from kvorum.model.quorum import Durability, Resolution
from kvorum.model.table_registry import TableRegistry
from kvorum.model.tables import (
    DEFAULT_TABLE_ID,
    TableSettings,
    default_table,
    difference,
    settings_error,
)

CARTS = TableSettings("carts", b"carts---", r=2, w=2, version=(100, 1))


def test_valid_settings_are_accepted() -> None:
    assert settings_error(CARTS, n=3) is None
    assert settings_error(default_table(2, 2, Durability.ONE), n=3) is None


@pytest.mark.parametrize(
    ("changed", "cause"),
    [
        ({"name": ""}, "table name ''"),
        ({"name": "a" * 129}, "1 to 128 characters"),
        ({"name": "a b"}, "table name 'a b'"),
        ({"name": "carts\n"}, "table name"),
        ({"id": b"short"}, "must be 8 bytes, not 5"),
        ({"r": 0}, "r=0: must lie between 1 and n=3"),
        ({"w": 4}, "w=4: must lie between 1 and n=3"),
        ({"ttl_seconds": -1}, "ttl_seconds=-1"),
        ({"max_siblings": 0}, "max_siblings=0"),
        ({"max_record_bytes": 10}, "max_record_bytes=10"),
        ({"id": DEFAULT_TABLE_ID, "dropped": True}, "cannot be dropped"),
    ],
)
def test_error_identifies_the_invalid_setting(changed: dict[str, object], cause: str) -> None:
    assert cause in str(settings_error(replace(CARTS, **changed), n=3))


def test_table_comparison_ignores_table_id_and_version() -> None:
    recreated = replace(CARTS, id=b"another-", version=(200, 2))
    assert difference(CARTS, recreated) == ""


@pytest.mark.wording("how the differences are listed")
def test_table_comparison_describes_each_differing_setting() -> None:
    other = replace(CARTS, r=1, resolution=Resolution.LWW, durability=Durability.ALL)
    assert difference(CARTS, other) == (
        "r is 2, not 1, resolution is siblings, not lww, durability is quorum, not all"
    )


def test_merge_does_not_change_a_table_from_siblings_to_last_write_wins() -> None:
    registry = TableRegistry([CARTS])
    assert not registry.merge(replace(CARTS, resolution=Resolution.LWW, version=(999, 1)))


def test_registry_tracks_the_ids_of_existing_last_write_wins_tables() -> None:
    latest = replace(CARTS, id=b"latest--", resolution=Resolution.LWW)
    registry = TableRegistry([CARTS, latest, replace(latest, w=1, version=(101, 1))])
    assert list(registry.timestamp_ordered_ids) == [latest.id]
    registry.merge(replace(latest, dropped=True))
    assert not registry.timestamp_ordered_ids
    registry = TableRegistry([latest, replace(latest, resolution=Resolution.SIBLINGS)])
    assert not registry.timestamp_ordered_ids


def test_default_table_cannot_be_dropped_or_renamed() -> None:
    default = default_table(2, 2, Durability.ONE)
    registry = TableRegistry([default])
    assert not registry.merge(replace(default, dropped=True, version=(999, 1)))
    assert not registry.merge(replace(default, name="other", version=(999, 1)))
    assert registry.merge(replace(default, r=1, version=(5, 1)))
    assert registry.by_name("default") == replace(default, r=1, version=(5, 1))
