"""CRDT sets and maps on three replicas that merge in any order, compared with a simple model."""

from itertools import count
from typing import NamedTuple

from hypothesis import given
from hypothesis import strategies as st

from kvorum.model.quorum import Resolution
from kvorum.model.records.crdt_set_map import (
    apply_element_change,
    decode_change,
    encode_element_removal,
    encode_element_write,
    pack_field,
    unpack_field,
)
from kvorum.model.records.merge import merge, visible_values
from kvorum.model.records.record import NO_PUT_ID, Value, check_record, split_values, supersedes
from kvorum.model.records.stored_record import (
    NO_LOCAL_DOT,
    encode_stored_record,
    local_dot_of,
    longer_successor,
    with_local_dot,
)
from kvorum.model.records.version_vector import make_actor, make_dot

REPLICAS = range(3)
NAMES = st.sampled_from([b"", b"book", b"pen", b"lamp"])


class Change(NamedTuple):
    """A write of some elements at one replica, which may first read from other replicas."""

    replica: int
    sources: set[int]  # The replicas that are read before the write.
    # Maps an element's name to its new value, or to None if the element is removed.
    parts: dict[bytes, bytes | None]


class Merge(NamedTuple):
    """One replica merges the record of another replica into its own."""

    replica: int
    source: int


CHANGES = st.builds(
    Change,
    st.sampled_from(REPLICAS),
    st.sets(st.sampled_from(REPLICAS)),
    st.dictionaries(NAMES, st.none() | st.binary(max_size=2), min_size=1, max_size=3),
)
MERGES = st.builds(Merge, st.sampled_from(REPLICAS), st.sampled_from(REPLICAS))


class ModelReplica:
    """A replica's record, together with a model of the writes that the record contains."""

    def __init__(self, replica: int) -> None:
        self.actor = make_actor(b"store 0%d" % replica, 1)
        self.counter = 0
        self.record = b""
        self.seen: set[int] = set()  # The numbers of all writes that this replica has seen.
        # Maps the number of each live write to the element's name and value.
        self.alive: dict[int, tuple[bytes, bytes]] = {}

    def merge(self, other: "ModelReplica") -> None:
        if self.record and other.record:
            assert merge(self.record, other.record) == merge(other.record, self.record)
            self.record = merge(self.record, other.record)
        else:
            self.record = self.record or other.record
        self.alive = {
            write: element
            for write, element in {**self.alive, **other.alive}.items()
            if all(write in side.alive or write not in side.seen for side in (self, other))
        }
        self.seen |= other.seen


def encode_element(resolution: Resolution, name: bytes, value: bytes | None) -> bytes:
    if resolution is Resolution.SET:
        return (
            encode_element_removal(b"text", name)
            if value is None
            else encode_element_write(b"text", name)
        )
    if value is None:
        return encode_element_removal(b"", pack_field(name, b""))
    return encode_element_write(b"text", pack_field(name, value))


def visible_elements(resolution: Resolution, record: bytes, now: int = 0) -> dict[bytes, bytes]:
    values = visible_values(record, now) if record else []
    if resolution is Resolution.SET:
        return {value.data: b"" for value in values if not value.tombstone}
    values.sort(key=lambda value: (value.clock, value.dot))
    return dict(unpack_field(value.data) for value in values if not value.tombstone)


def expected_elements(resolution: Resolution, replica: ModelReplica) -> dict[bytes, bytes]:
    """Return the model's elements.

    Writes are numbered in clock order, so the last write of a name wins.
    """
    fields = dict(replica.alive[write] for write in sorted(replica.alive))
    return fields if resolution is Resolution.MAP else dict.fromkeys(fields, b"")


def assert_fast_paths_match_merge(other: ModelReplica, record: bytes) -> None:
    """Check that the fast paths, which store a record without merging, agree with a full merge."""
    if other.record:
        if supersedes(record, other.record):
            assert merge(other.record, record) == record
        stored = encode_stored_record(make_dot(other.actor, other.counter), b"alice", other.record)
        received = encode_stored_record(NO_LOCAL_DOT, b"alice", record)
        successor = longer_successor(stored, received)
        if successor is not None:
            assert merge(other.record, record) == record
            assert successor == with_local_dot(received, local_dot_of(stored))


@given(
    st.sampled_from([Resolution.SET, Resolution.MAP]),
    st.lists(CHANGES | MERGES, max_size=25),
)
def test_sets_and_maps_match_the_model_and_converge(
    resolution: Resolution, steps: list[Change | Merge]
) -> None:
    replicas = [ModelReplica(replica) for replica in REPLICAS]
    clock = count(1)
    for step in steps:
        copy = replicas[step.replica]
        if isinstance(step, Merge):
            copy.merge(replicas[step.source])
            continue
        parts = step.parts
        read = ModelReplica(9)
        for source in step.sources:
            read.merge(replicas[source])
        change = b"".join(encode_element(resolution, *part) for part in parts.items())
        now = next(clock)
        updated, dot = apply_element_change(
            copy.record,
            read.record,
            resolution,
            decode_change(change, resolution),
            make_dot(copy.actor, copy.counter + 1),
            now,
            0,
            NO_PUT_ID,
            now,
        )
        copy.merge(read)
        copy.record = updated
        copy.counter = int.from_bytes(dot[12:], "big")
        check_record(copy.record)
        for other in replicas:
            assert_fast_paths_match_merge(other, copy.record)
        for write in [write for write, element in copy.alive.items() if element[0] in parts]:
            del copy.alive[write]
        for index, (name, value) in enumerate(parts.items()):
            if value is not None:
                copy.seen.add(now * 10 + index)
                copy.alive[now * 10 + index] = (name, value)
        assert visible_elements(resolution, copy.record) == expected_elements(resolution, copy)
    for copy in (*replicas, *replicas):
        replicas[0].merge(copy)
        copy.merge(replicas[0])
    assert replicas[0].record == replicas[1].record == replicas[2].record
    assert visible_elements(resolution, replicas[0].record) == expected_elements(
        resolution, replicas[0]
    )
    assert (
        sum(
            Value(value).tombstone for value in split_values(replicas[0].record or b"\1" + bytes(7))
        )
        <= 3
    )


def test_write_on_replica_that_missed_a_removal_does_not_restore_the_element() -> None:
    def change(record: bytes, read: bytes, name: bytes, value: bytes | None, dot: bytes) -> bytes:
        elements = decode_change(encode_element(Resolution.SET, name, value), Resolution.SET)
        return apply_element_change(
            record, read, Resolution.SET, elements, dot, 1, 0, NO_PUT_ID, 1
        )[0]

    here, there = (make_actor(b"store 0%d" % replica, 1) for replica in (1, 2))
    stored = change(b"", b"", b"cup", b"", make_dot(here, 1))
    read = change(stored, b"", b"cup", None, make_dot(there, 1))
    updated = change(stored, read, b"pen", None, make_dot(here, 2))
    assert supersedes(updated, read)
    assert visible_elements(Resolution.SET, updated) == {}
