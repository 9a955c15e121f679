"""A range read returns the same results as gets of its keys, even if replicas have diverged."""

from hypothesis import given, settings
from hypothesis import strategies as st

from kvorum.client.ops.requests import decode_found
from kvorum.client.results import Found
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.wire.client_frames import TOMBSTONE
from kvorum.wire.messages.ranges import RangeAnswer, RangeQuery
from tests.support.fakes.wired_nodes import Cluster

KEY = b"alice"
MEMBERS = (1, 2, 3)
# Short and long sort keys. Some end in a zero byte, as the bounds of pages do.
SORT_KEYS = (b"", b"\0", b"a", b"a\0", b"a\0\0", b"ab", b"b" * 600, b"b" * 600 + b"\0", b"\xff")

sort_keys = st.sampled_from(SORT_KEYS)
# A write reaches one member, or all members (0). About a third of the writes are deletes.
writes = st.lists(
    st.tuples(st.sampled_from((0, *MEMBERS)), sort_keys, st.integers(0, 2)), max_size=25
)


def get(cluster: Cluster, coordinator: int, sort_key: bytes) -> Found:
    cluster[coordinator].get(KEY, r=3, sort_key=sort_key)
    cluster.settle()
    result = cluster[coordinator].client.outcome()
    assert isinstance(result, Found)
    return result


def write(cluster: Cluster, coordinator: int, sort_key: bytes, value: bytes) -> None:
    """Write to a single member, with that member's own causal context."""
    harness = cluster[coordinator]
    harness.get(KEY, r=1, sort_key=sort_key)
    result = harness.client.outcome()
    assert isinstance(result, Found)
    flags = 0 if value else TOMBSTONE
    harness.put(
        KEY, value, result.context, w=1, durability=0, flags=flags, sort_key=sort_key, sloppy=0
    )
    harness.client.take()


def connect_all(cluster: Cluster) -> None:
    for here in MEMBERS:
        for there in MEMBERS:
            if here != there:
                cluster.join(here, there)


def read_range(cluster: Cluster, coordinator: int, query: RangeQuery) -> RangeAnswer:
    cluster[coordinator].question(query)
    while not cluster[coordinator].client.payloads:
        cluster.advance(1)
    response = cluster[coordinator].client.message(RangeAnswer)
    return response


@settings(max_examples=40)
@given(
    writes=writes,
    at=st.sampled_from(MEMBERS),
    start=sort_keys,
    end=st.none() | sort_keys,
    reverse=st.booleans(),
    limit=st.integers(1, 4),
)
def test_range_query_returns_the_same_values_as_individual_gets(
    writes: list[tuple[int, bytes, int]],
    at: int,
    start: bytes,
    end: bytes | None,
    reverse: bool,
    limit: int,
) -> None:
    cluster = Cluster()
    for member in MEMBERS:
        cluster.stop(member)
    for number, (member, sort_key, kind) in enumerate(writes):
        for target in (member,) if member else MEMBERS:
            write(cluster, target, sort_key, b"%d" % number if kind else b"")
    connect_all(cluster)
    rows: dict[bytes, Found] = {}
    query = RangeQuery(1, DEFAULT_TABLE_ID, KEY, start, end, reverse, limit, True, 3)
    while True:
        response = read_range(cluster, at, query)
        assert len(response.rows) <= limit
        rows |= {sort_key: decode_found(payload) for sort_key, payload in response.rows}
        if response.resume is None:
            break
        if reverse:
            query.end = response.resume
        else:
            query.start = response.resume
    gets = {sort_key: get(cluster, at, sort_key) for sort_key in sorted(SORT_KEYS, reverse=reverse)}
    expected = {
        sort_key: result
        for sort_key, result in gets.items()
        if result and start <= sort_key and (end is None or sort_key < end)
    }
    assert list(rows) == list(expected)
    for sort_key, result in expected.items():
        assert (rows[sort_key], rows[sort_key].context) == (result, result.context)
