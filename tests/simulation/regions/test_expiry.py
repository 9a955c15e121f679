"""Scenarios in which values expire during a network partition between two regions.

The cluster is the same as in ``test_histories.py``. In these tests, the data of a value is dropped
as soon as it has expired by every clock in the region, without the usual grace period of an hour.
"""

from collections.abc import Callable

import pytest

from kvorum.base.thresholds import EXPIRED_DATA_GRACE_US
from kvorum.client.ops.requests import Get
from kvorum.model.records import merge
from kvorum.model.records.record import (
    EXPIRES,
    HEAD_BYTES,
    Value,
    lww_record,
    pack_value,
    split_values,
)
from kvorum.model.records.stored_record import record_of
from kvorum.protocol.replicas import record_store
from kvorum.protocol.replicas.record_store import RecordStore
from tests.simulation.mistakes.core import Mistake, Patch
from tests.simulation.regions.test_histories import SIX, SPLIT_REGIONS
from tests.support.scripts import Stage, scenario_failures

SIZE = 1_000
LONG = "x" * SIZE


@pytest.fixture(autouse=True)
def _no_grace_period(monkeypatch: Patch) -> None:
    monkeypatch.setattr(EXPIRED_DATA_GRACE_US, "value", 0)


def timestamps_expired_values_again(patch: Patch) -> None:
    """Dropping expired data gives the record a new timestamp, as an ordinary delete would."""
    original = RecordStore.without_data

    def without_data(self: RecordStore, key: bytes, copy: bytes) -> bytes:
        stripped = original(self, key, copy)
        record = record_of(stripped)
        if stripped == copy or not record[1] & merge.LWW:
            return stripped
        value = Value(record[HEAD_BYTES:])
        wall = self._shared.env.wall
        later = pack_value(value.dot, wall, value.expiry, value.put_id, True, b"", b"")
        return stripped[: -len(record)] + lww_record(later)

    patch.setattr(RecordStore, "without_data", without_data)


def drops_values_before_they_expire(patch: Patch) -> None:
    patch.setattr(record_store, "next_expiry", lambda stored, offset, wall: wall + 1_000_000)
    patch.setattr(
        record_store,
        "is_reapable",
        lambda record, expired_by, skew: record[1] & EXPIRES and expired_by > 0,
    )


def stored_bytes(stage: Stage, name: str) -> dict[str, int]:
    """Return the bytes of value data that each node stores for a key, if it has the record."""
    sizes: dict[str, int] = {}
    for process in stage.world.running:
        copy = process.store.get(stage._engine_key(name))
        if copy:
            values = [Value(value) for value in split_values(record_of(copy))]
            sizes[process.machine.name] = sum(len(value.data) for value in values)
    return sizes


def renewed_in_the_other_region(stage: Stage) -> None:
    """A value expires and loses its data in one region, while the other region renews it."""
    stage.play(
        SIX,
        "table short lww ttl=10",
        "put a short:k=0 as last",
        "pass 1s",
        *SPLIT_REGIONS,
        "pass 6s",
    )
    for number, seconds in enumerate((8, 4, 6), start=1):
        stage.play(f"put b short:k={number} with last as last", f"pass {seconds}s")
    assert stored_bytes(stage, "short:k") == dict.fromkeys("ace", 0) | dict.fromkeys("bdf", 1)
    stage.play("heal", "pass 1s", "get a short:k as read", "pass 1s")
    request = stage._named["read"].request
    assert isinstance(request, Get)
    assert request.outcome().values == (b"3",), "the renewed value was lost"


def expired_everywhere(stage: Stage) -> None:
    """Both regions drop the data during the network partition, and reap the record afterwards."""
    stage.play(
        SIX, "table short ttl=5", f"put a short:k={LONG}", "pass 1s", *SPLIT_REGIONS, "pass 30s"
    )
    assert stored_bytes(stage, "short:k") == dict.fromkeys("abcdef", 0), (
        "expired data was not dropped"
    )
    stage.play("heal", "pass 30s")
    assert stored_bytes(stage, "short:k") == {}


def only_some_values_expire(stage: Stage) -> None:
    """Some values in a partition have expired, and others have not."""
    stage.play(SIX, "table short ttl=9", *SPLIT_REGIONS, "put a short:k=1", "pass 12s")
    stage.play(*[f"put a short:k{number}=2" for number in range(9)], "pass 11s", "heal")


SCENARIOS: list[tuple[Callable[[Stage], None], Mistake, str]] = [
    (
        renewed_in_the_other_region,
        timestamps_expired_values_again,
        "the renewed value was lost",
    ),
    (only_some_values_expire, drops_values_before_they_expire, "dropped early"),
]


@pytest.mark.long
@pytest.mark.parametrize(
    "scenario", [renewed_in_the_other_region, expired_everywhere, only_some_values_expire]
)
def test_expiry_scenario_violates_no_invariant(scenario: Callable[[Stage], None]) -> None:
    assert scenario_failures(scenario) == set()


@pytest.mark.long
@pytest.mark.parametrize(("scenario", "mistake", "expected"), SCENARIOS)
def test_expiry_scenario_catches_its_deliberate_mistake(
    scenario: Callable[[Stage], None], mistake: Mistake, expected: str, monkeypatch: Patch
) -> None:
    mistake(monkeypatch)
    assert expected in scenario_failures(scenario)
