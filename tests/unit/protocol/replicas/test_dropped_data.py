"""Tests merging a record whose expired data was dropped with a record that still has the data."""

from collections.abc import Callable

import pytest

from kvorum.base.thresholds import EXPIRED_DATA_GRACE_US
from kvorum.model.quorum import Resolution
from kvorum.model.records.crdt_set_map import (
    apply_element_change,
    decode_change,
    encode_element_write,
    pack_field,
)
from kvorum.model.records.merge import lacks_data, without_data
from kvorum.model.records.record import Value, first_record, lww_record, pack_value, split_values
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record, record_of
from tests.support.fakes.recording import OneNode
from tests.support.records import dot

MAP = Resolution.MAP


def map_record(harness: OneNode, *names: bytes, before: bytes = b"", expiry: int = 1) -> bytes:
    """Return the record of a map with the fields ``names``, each written by a different node."""
    for number, name in enumerate(names, start=len(before and split_values(before)) + 1):
        change = decode_change(encode_element_write(b"", pack_field(name, b"1")), MAP)
        before, _ = apply_element_change(
            before, b"", MAP, change, dot(number, 1), 1, expiry, dot(number, 1), wall=0
        )
    return before


def data_of(harness: OneNode, key: bytes) -> list[bytes]:
    stored = harness.store.get(key)
    assert stored
    return [Value(packed).data for packed in split_values(record_of(stored))]


def receive(harness: OneNode, key: bytes, record: bytes) -> None:
    assert harness.node.merger.merge_received(
        key, encode_stored_record(NO_LOCAL_DOT, b"alice", record)
    )


def test_expired_map_regains_all_fields_if_another_replica_extended_it() -> None:
    """For example, a session is used in another region while it expires in this one."""
    harness = OneNode()
    session = map_record(harness, b"cart", b"name")
    longer = map_record(
        harness, b"page", before=session, expiry=harness.env.wall + EXPIRED_DATA_GRACE_US.value
    )
    key = harness.hold(record=without_data(session))
    receive(harness, key, longer)
    assert len([data for data in data_of(harness, key) if data]) == 3
    receive(harness, key, without_data(session))
    assert len([data for data in data_of(harness, key) if data]) == 3


@pytest.mark.parametrize("make", [first_record, lww_record])
def test_merge_does_not_resurrect_the_purged_data_of_an_expired_value(
    make: Callable[[bytes], bytes],
) -> None:
    harness = OneNode()
    expired_at = harness.env.wall - 2 * EXPIRED_DATA_GRACE_US.value
    with_data = make(pack_value(dot(1, 1), 5, expired_at, bytes(16), False, b"text/plain", b"book"))
    key = harness.hold(record=without_data(with_data))
    receive(harness, key, with_data)
    assert data_of(harness, key) == [b""]
    other = harness.hold(b"bob", with_data)
    assert harness.node.merger.merge_received(
        other, encode_stored_record(NO_LOCAL_DOT, b"bob", without_data(with_data))
    )
    assert data_of(harness, other) == [b""], "data dropped by another owner is dropped here too"


@pytest.mark.parametrize("make", [first_record, lww_record])
def test_merge_keeps_data_that_a_node_with_a_faster_clock_already_purged(
    make: Callable[[bytes], bytes],
) -> None:
    """The data may have been dropped by another region whose clock is ahead."""
    harness = OneNode()
    with_data = make(pack_value(dot(1, 1), 5, harness.env.wall, bytes(16), False, b"", b"book"))
    key = harness.hold(record=with_data)
    receive(harness, key, without_data(with_data))
    assert data_of(harness, key) == [b"book"]


def test_tombstone_is_not_mistaken_for_a_purged_expired_value() -> None:
    deleted = first_record(pack_value(dot(1, 1), 5, 0, bytes(16), True, b"", b""))
    assert not lacks_data(deleted, 0)
    assert without_data(deleted) == deleted


@pytest.mark.parametrize("order", [1, -1])
def test_maps_that_differ_only_in_their_expiry_converge_on_the_later_one(order: int) -> None:
    """An older node can leave such records when it merges concurrent changes."""
    harness = OneNode()
    key = harness.key(b"alice")
    shorter, longer = (map_record(harness, b"cart", expiry=1 << bits) for bits in (58, 59))
    for record in (shorter, longer)[::order]:
        receive(harness, key, record)
    assert record_of(harness.store.get(key) or b"") == longer
