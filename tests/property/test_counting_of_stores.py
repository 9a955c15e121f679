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


class Copy:
    """A store's counter record, together with a model of its increments and deletes."""

    def __init__(self, store: int) -> None:
        self.store = store
        self.life = 1
        self.last = 0
        self.record = b""
        self.adds: dict[int, int] = {}  # Maps the number of a step to the amount that it added.
        self.deleted: set[int] = set()

    def next_dot(self) -> bytes:
        self.last += 1
        return make_dot(make_actor(b"store %02d" % self.store, self.life), self.last)

    def merge(self, other: "Copy") -> None:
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
def test_a_counter_is_the_sum_of_what_no_delete_has_seen(steps: list[tuple[str, int, int]]) -> None:
    copies = [Copy(store) for store in range(3)]
    for number, (what, store, other) in enumerate(steps):
        copy = copies[store]
        if what == "add":
            copy.record = increment_counter(copy.record, other, copy.next_dot(), number)
            copy.adds[number] = other
        elif what == "delete":
            copy.record = clear_counter(copy.record, copies[other].record, copy.next_dot(), number)
            copy.deleted |= copy.adds.keys() | copies[other].adds.keys()
        elif what == "merge":
            copy.merge(copies[other])
        else:
            copy.life, copy.last = copy.life + 1, 0
        if copy.record:
            check_record(copy.record)
            assert total_of(copy.record) == copy.total
    for copy in (*copies, *copies):
        copies[0].merge(copy)
        copy.merge(copies[0])
    assert copies[0].record == copies[1].record == copies[2].record
    if copies[0].record:
        (shown,) = split_values(as_one_value(copies[0].record))
        value = Value(shown)
        assert int(value.data or b"0") == copies[0].total
        assert not value.tombstone or not copies[0].total


def test_the_slots_of_many_stores_take_little_room() -> None:
    record = b""
    for store in range(300):
        record = increment_counter(record, 1, make_dot(make_actor(b"%08d" % store, 1), 1), 0)
    assert total_of(record) == 300
    assert len(split_values(record)) <= 3
    assert len(record) < 300 * 50


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(st.integers() | st.binary().map(bytes))
def test_only_numbers_are_added(given: int | bytes) -> None:
    change = b"%d" % given if isinstance(given, int) else given
    try:
        amount = amount_of(change)
    except ValueError:
        assert not isinstance(given, int) or abs(given) > SUM_MAX
    else:
        assert int(change) == amount
