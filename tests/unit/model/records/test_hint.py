"""Merging stored hints."""

import pytest

from kvorum.model.records.hint import Hint, PartitionKeyMismatch, merge_hints
from kvorum.model.records.merge import dot_set_of, update
from kvorum.model.records.record import first_record, pack_value
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.model.records.version_vector import make_actor, make_dot

ALICE = make_actor(b"store 01", 1)


def value(actor: bytes, counter: int, data: bytes = b"book") -> bytes:
    return pack_value(make_dot(actor, counter), 7, 0, b"p" * 16, False, b"", data)


FIRST = first_record(value(ALICE, 1))
SECOND = update(FIRST, dot_set_of(FIRST), value(ALICE, 2, b"pen"))


def hint(
    record: bytes, *owners: int, local_dot: bytes = NO_LOCAL_DOT, key: bytes = b"alice"
) -> Hint:
    return Hint(2, 1, 1_000, owners, encode_stored_record(local_dot, key, record))


def test_merged_hint_keeps_the_strictest_requirements_of_both_hints() -> None:
    first = Hint(3, 1, 500, (2, 7), encode_stored_record(NO_LOCAL_DOT, b"alice", FIRST))
    second = Hint(1, 2, 400, (3,), encode_stored_record(NO_LOCAL_DOT, b"alice", FIRST))
    merged = merge_hints(first, second)
    assert (merged.w, merged.disks, merged.created, merged.owners) == (3, 2, 400, (2, 3, 7))


@pytest.mark.parametrize("key", [b"alicf", b"alic", b"alice2"])
def test_hints_for_different_partition_keys_are_never_merged(key: bytes) -> None:
    with pytest.raises(PartitionKeyMismatch):
        merge_hints(hint(FIRST, 2), hint(SECOND, 2, key=key))
