"""Scenarios in which values expire during a network partition between two regions.

The cluster is the same as in ``test_histories.py``. In these tests, the data of a value is dropped
as soon as it has expired by every clock in the region, without the usual grace period of an hour.
"""

from collections.abc import Callable

import pytest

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
from tests.simulation.mistakes.core import Break, Patch
from tests.simulation.regions.test_histories import CUT, SIX
from tests.support.scripts import Stage, ends_as

SIZE = 1_000
LONG = "x" * SIZE


@pytest.fixture(autouse=True)
def _soon(monkeypatch: Patch) -> None:
    monkeypatch.setattr(record_store, "EXPIRED_DATA_GRACE_US", 0)


def dates_what_it_drops_anew(patch: Patch) -> None:
    """Dropping expired data gives the record a new timestamp, as an ordinary delete would."""
    honest = RecordStore.without_data

    def without_data(self: RecordStore, key: bytes, copy: bytes) -> bytes:
        made = honest(self, key, copy)
        record = record_of(made)
        if made == copy or not record[1] & merge.LWW:
            return made
        value = Value(record[HEAD_BYTES:])
        wall = self._shared.env.wall
        later = pack_value(value.dot, wall, value.expiry, value.put_id, True, b"", b"")
        return made[: -len(record)] + lww_record(later)

    patch.setattr(RecordStore, "without_data", without_data)


def drops_all_that_expires(patch: Patch) -> None:
    patch.setattr(
        record_store, "reapable_at", lambda record, skew: 0 if record[1] & EXPIRES else 1 << 63
    )
    patch.setattr(
        record_store,
        "is_reapable",
        lambda record, expired_by, skew: record[1] & EXPIRES and expired_by > 0,
    )


def held(stage: Stage, name: str) -> dict[str, int]:
    """Return the bytes of value data that each node stores for a key, if it has the record."""
    found: dict[str, int] = {}
    for process in stage.world.running:
        copy = process.store.get(stage._engine_key(name))
        if copy:
            values = [Value(each) for each in split_values(record_of(copy))]
            found[process.machine.name] = sum(len(each.data) for each in values)
    return found


def touched_elsewhere(stage: Stage) -> None:
    """A value expires and loses its data in one region, while the other region renews it."""
    stage.play(SIX, "table short lww ttl=10", "put a short:k=0 as last", "pass 1s", *CUT, "pass 6s")
    for number, seconds in enumerate((8, 4, 6), start=1):
        stage.play(f"put b short:k={number} with last as last", f"pass {seconds}s")
    assert held(stage, "short:k") == dict.fromkeys("ace", 0) | dict.fromkeys("bdf", 1)
    stage.play("heal", "pass 1s", "get a short:k as read", "pass 1s")
    request = stage._named["read"].request
    assert isinstance(request, Get)
    assert request.outcome().values == (b"3",), "a value that was touched is gone"


def expired_everywhere(stage: Stage) -> None:
    """Both regions drop the data during the network partition, and reap the record afterwards."""
    stage.play(SIX, "table short ttl=5", f"put a short:k={LONG}", "pass 1s", *CUT, "pass 30s")
    assert held(stage, "short:k") == dict.fromkeys("abcdef", 0), "data is kept"
    stage.play("heal", "pass 30s")
    assert held(stage, "short:k") == {}


def expires_beside_others(stage: Stage) -> None:
    """Some values in a partition have expired, and others have not."""
    stage.play(SIX, "table short ttl=9", *CUT, "put a short:k=1", "pass 12s")
    stage.play(*[f"put a short:k{number}=2" for number in range(9)], "pass 11s", "heal")


HISTORIES: list[tuple[Callable[[Stage], None], Break, str]] = [
    (touched_elsewhere, dates_what_it_drops_anew, "a value that was touched is gone"),
    (expires_beside_others, drops_all_that_expires, "dropped early"),
]


@pytest.mark.parametrize("told", [touched_elsewhere, expired_everywhere, expires_beside_others])
def test_a_history_ends_well(told: Callable[[Stage], None]) -> None:
    assert ends_as(told) == set()


@pytest.mark.parametrize(("told", "broken", "convicted"), HISTORIES)
def test_the_rule_that_a_history_guards_is_missed_when_it_is_broken(
    told: Callable[[Stage], None], broken: Break, convicted: str, monkeypatch: Patch
) -> None:
    broken(monkeypatch)
    assert convicted in ends_as(told)
