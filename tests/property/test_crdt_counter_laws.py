"""CRDT counters on three stores that merge in any order, compared with a simple model."""

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from kvorum.model.records import crdt_counter
from kvorum.model.records.crdt_counter import (
    SUM_MAX,
    amount_of,
    as_one_value,
    clear_counter,
    increment_counter,
    total_of,
)
from kvorum.model.records.merge import merge
from kvorum.model.records.record import Value, check_record, split_values
from kvorum.model.records.version_vector import make_actor, make_dot

STORES = st.integers(0, 2)
ADDS = st.tuples(st.just("add"), STORES, st.integers(-3, 5))
# The last item is a second store, whose record the delete also reads.
DELETES = st.tuples(st.just("delete"), STORES, STORES)
MERGES = st.tuples(st.just("merge"), STORES, STORES)
CRASHES = st.tuples(st.just("crash"), STORES, st.just(0))  # A crash gives the store a new actor.


class CounterReplica:
    """A store's counter record, together with a model of its increments and deletes."""

    def __init__(self, store: int) -> None:
        self.store = store
        self.stamp = 1
        self.last_counter = 0
        self.record = b""
        self.adds: dict[int, int] = {}  # Maps the number of a step to the amount that it added.
        self.deleted: set[int] = set()

    def next_dot(self) -> bytes:
        self.last_counter += 1
        return make_dot(make_actor(b"store %02d" % self.store, self.stamp), self.last_counter)

    def merge(self, other: "CounterReplica") -> None:
        both = self.record and other.record
        self.record = merge(self.record, other.record) if both else self.record or other.record
        self.adds |= other.adds
        self.deleted |= other.deleted

    @property
    def total(self) -> int:
        return sum(amount for number, amount in self.adds.items() if number not in self.deleted)


@pytest.fixture(autouse=True)
def _few_values(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(crdt_counter, "UNPACKED_VALUES_MAX", 2)


@given(st.lists(ADDS | DELETES | MERGES | CRASHES, max_size=40))
@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_counter_equals_the_sum_of_the_increments_that_were_not_deleted(
    steps: list[tuple[str, int, int]],
) -> None:
    replicas = [CounterReplica(store) for store in range(3)]
    for number, (action, store, other) in enumerate(steps):
        replica = replicas[store]
        if action == "add":
            replica.record = increment_counter(replica.record, other, replica.next_dot(), number)
            replica.adds[number] = other
        elif action == "delete":
            replica.record = clear_counter(
                replica.record, replicas[other].record, replica.next_dot(), number
            )
            replica.deleted |= replica.adds.keys() | replicas[other].adds.keys()
        elif action == "merge":
            replica.merge(replicas[other])
        else:
            replica.stamp, replica.last_counter = replica.stamp + 1, 0
        if replica.record:
            check_record(replica.record)
            assert total_of(replica.record) == replica.total
    for replica in (*replicas, *replicas):
        replicas[0].merge(replica)
        replica.merge(replicas[0])
    assert replicas[0].record == replicas[1].record == replicas[2].record
    if replicas[0].record:
        (encoded,) = split_values(as_one_value(replicas[0].record))
        value = Value(encoded)
        assert int(value.data or b"0") == replicas[0].total
        assert not value.tombstone or not replicas[0].total


def test_counter_with_many_writers_stays_compact() -> None:
    record = b""
    for store in range(300):
        record = increment_counter(record, 1, make_dot(make_actor(b"%08d" % store, 1), 1), 0)
    assert total_of(record) == 300
    assert len(split_values(record)) <= 3
    assert len(record) < 300 * 50


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(st.integers() | st.binary().map(bytes))
def test_increment_accepts_only_integers_within_the_limit(candidate: int | bytes) -> None:
    change = b"%d" % candidate if isinstance(candidate, int) else candidate
    try:
        amount = amount_of(change)
    except ValueError:
        assert not isinstance(candidate, int) or abs(candidate) > SUM_MAX
    else:
        assert int(change) == amount
