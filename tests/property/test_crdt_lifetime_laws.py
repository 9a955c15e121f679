"""The lifetimes of sets, on replicas that change and merge their records in any order."""

from hypothesis import given
from hypothesis import strategies as st

from kvorum.model.quorum import Resolution
from kvorum.model.records.crdt_set_map import (
    apply_element_change,
    decode_change,
    encode_element_removal,
    encode_element_write,
)
from kvorum.model.records.liveness import NEVER, live_until
from kvorum.model.records.merge import merge
from kvorum.model.records.record import NO_PUT_ID, Value, check_record, split_values, supersedes
from kvorum.model.records.version_vector import make_actor, make_dot

REPLICAS = st.integers(0, 2)
# For each changed element, whether it is added. Nothing expires, because the time stays at 1.
PARTS = st.dictionaries(st.sampled_from([b"a", b"b", b"c"]), st.booleans(), min_size=1)
CHANGES = st.tuples(REPLICAS, PARTS, st.sampled_from([0, 10, 20, 30]), st.booleans())
MERGES = st.tuples(REPLICAS, REPLICAS)


def changed(
    record: bytes, parts: dict[bytes, bool], dot: bytes, expiry: int, is_exact: bool = False
) -> bytes:
    change = b"".join(
        (encode_element_write if is_added else encode_element_removal)(b"", name)
        for name, is_added in parts.items()
    )
    elements = decode_change(change, Resolution.SET)
    return apply_element_change(
        record, b"", Resolution.SET, elements, dot, 1, expiry, NO_PUT_ID, 1, is_exact
    )[0]


def merged(left: bytes, right: bytes) -> bytes:
    return merge(left, right) if left and right else left or right


def elements_in(record: bytes) -> set[bytes]:
    return {each.data for each in map(Value, split_values(record)) if not each.tombstone}


@given(st.lists(CHANGES | MERGES, max_size=20))
def test_lifetimes_follow_the_rules_and_replicas_converge(steps) -> None:
    records, without_lifetimes = [b""] * 3, [b""] * 3
    for number, (replica, *step) in enumerate(steps):
        if len(step) == 1:
            for copies in (records, without_lifetimes):
                copies[replica] = merged(copies[replica], copies[step[0]])
            continue
        parts, expiry, is_exact = step
        dot = make_dot(make_actor(b"store 0%d" % replica, number + 1), 1)
        before = live_until(records[replica], 0) if records[replica] else 0
        record = records[replica] = changed(records[replica], parts, dot, expiry, is_exact)
        without_lifetimes[replica] = changed(without_lifetimes[replica], parts, dot, 0)
        check_record(record)
        assert elements_in(record) == elements_in(without_lifetimes[replica])
        if elements_in(record):
            assert live_until(record, 0) == (max(0 if is_exact else before, expiry) or NEVER)
        for other in filter(None, records):
            assert not supersedes(record, other) or merge(other, record) == record
    a, b, c = records
    assert merged(merged(a, b), c) == merged(merged(c, a), b) == merged(a, merged(c, b))


def test_concurrent_removals_keep_the_lifetime_of_elements_with_different_expiries() -> None:
    """Concurrent additions leave such elements, and so did earlier releases."""
    a, b, c, left, right = (make_dot(make_actor(b"store 00", n), 1) for n in range(1, 6))
    record = changed(b"", {b"a": True}, a, 10)
    for name, dot in ((b"b", b), (b"c", c)):
        record = merge(record, changed(b"", {name: True}, dot, 20))
    both = merge(changed(record, {b"b": False}, left, 0), changed(record, {b"c": False}, right, 0))
    assert (elements_in(both), live_until(both, 0)) == ({b"a"}, 20)
