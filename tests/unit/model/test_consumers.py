"""The names of a consumer's internal tables, the digest of a state, and the stored formats."""

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from kvorum.client.follow.requests import Lease
from kvorum.model.consumers import (
    NO_VALUE,
    ConsumerId,
    consumer_of,
    internal_table_id,
    is_late_receipt,
    receipt_record,
    state_digest,
)
from kvorum.model.records.record import Value, check_record, pack_value
from kvorum.model.tables import table_name_error

CONSUMERS = st.builds(
    ConsumerId,
    st.binary(min_size=8, max_size=8),
    st.lists(st.sampled_from("aZ09_.-"), min_size=1, max_size=128).map("".join),
    st.integers(0, 10**6),
)


def value(counter: int, data: bytes = b"v", tombstone: bool = False) -> Value:
    return Value(pack_value(counter.to_bytes(16, "big"), 5, 0, bytes(16), tombstone, b"", data))


@given(CONSUMERS)
def test_internal_name_identifies_its_consumer_and_no_ordinary_table(consumer: ConsumerId) -> None:
    for name in (consumer.receipts_table, consumer.lease_table):
        assert consumer_of(name) == consumer
        assert table_name_error(name)


@given(st.lists(st.integers(1, 99), unique=True), st.lists(st.integers(100, 199)))
def test_digest_depends_only_on_the_set_of_live_values(live: list[int], dead: list[int]) -> None:
    values = [value(counter) for counter in live]
    tombstones = [value(counter, b"", True) for counter in dead]
    digest = state_digest(values)
    assert state_digest(tombstones + values[::-1]) == digest
    assert state_digest([*values, value(200)]) != digest
    assert (digest == NO_VALUE) is (not live)


def test_digest_changes_with_the_sum_of_a_counter() -> None:
    assert state_digest([value(1, b"7")]) != state_digest([value(1, b"8")])


def test_receipt_is_accepted_until_its_deadline() -> None:
    receipt = receipt_record(b"digest 8", 3, 1_000, 10)
    check_record(receipt)
    assert [is_late_receipt(receipt, wall) for wall in (1_000, 1_001)] == [False, True]


def test_stored_formats_do_not_change() -> None:
    table = ConsumerId(b"table id", "search", 0).receipts_table
    lease = Lease(b"worker 1", 9, 8, 7, [(b"key", b"sort")], 6, True)
    assert table == "@consumer/7461626c65206964/search/0/receipts"
    assert internal_table_id(bytes(16), table).hex() == "89b3bfc9690c3a16"
    assert state_digest([value(1), value(2, bytes(33))]).hex() == "7f70e147bd50f7f2"
    fields = "c408776f726b657220310908079192c4036b6579c404736f727406c3"
    assert msgspec.msgpack.decode(bytes.fromhex(f"97{fields}"), type=Lease) == lease
    lease.footprint, lease.loss = b"disks", "why"
    assert msgspec.msgpack.encode(lease).hex() == f"99{fields}c4056469736b73a3776879"
    assert receipt_record(NO_VALUE, 3, 1_000, 10).hex() == (
        "0103000000000100726563656970740000000000000000010300000000000000"
        "fc8a930300000000e80300000000000000000000000000000000000000000000"
    )
