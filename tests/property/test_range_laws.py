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


def get(cluster: Cluster, at: int, sort_key: bytes) -> Found:
    cluster[at].get(KEY, r=3, sort_key=sort_key)
    cluster.settle()
    found = cluster[at].client.outcome()
    assert isinstance(found, Found)
    return found


def write(cluster: Cluster, at: int, sort_key: bytes, value: bytes) -> None:
    """Write to a single member, with that member's own causal context."""
    one = cluster[at]
    one.get(KEY, r=1, sort_key=sort_key)
    found = one.client.outcome()
    assert isinstance(found, Found)
    flags = 0 if value else TOMBSTONE
    one.put(KEY, value, found.context, w=1, durability=0, flags=flags, sort_key=sort_key, sloppy=0)
    one.client.take()


def join(cluster: Cluster) -> None:
    for here in MEMBERS:
        for there in MEMBERS:
            if here != there:
                cluster.join(here, there)


def read(cluster: Cluster, at: int, query: RangeQuery) -> RangeAnswer:
    cluster[at].question(query)
    while not cluster[at].client.payloads:
        cluster.advance(1)
    answer = cluster[at].client.message(RangeAnswer)
    return answer


@settings(max_examples=40)
@given(
    writes=writes,
    at=st.sampled_from(MEMBERS),
    start=sort_keys,
    end=st.none() | sort_keys,
    reverse=st.booleans(),
    limit=st.integers(1, 4),
)
def test_pages_equal_the_gets_of_their_keys(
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
        for each in (member,) if member else MEMBERS:
            write(cluster, each, sort_key, b"%d" % number if kind else b"")
    join(cluster)
    rows: dict[bytes, Found] = {}
    query = RangeQuery(1, DEFAULT_TABLE_ID, KEY, start, end, reverse, limit, True, 3)
    while True:
        answer = read(cluster, at, query)
        assert len(answer.rows) <= limit
        rows |= {sort_key: decode_found(payload) for sort_key, payload in answer.rows}
        if answer.resume is None:
            break
        if reverse:
            query.end = answer.resume
        else:
            query.start = answer.resume
    gets = {sort_key: get(cluster, at, sort_key) for sort_key in sorted(SORT_KEYS, reverse=reverse)}
    wanted = {
        sort_key: found
        for sort_key, found in gets.items()
        if found and start <= sort_key and (end is None or sort_key < end)
    }
    assert list(rows) == list(wanted)
    for sort_key, found in wanted.items():
        assert (rows[sort_key], rows[sort_key].context) == (found, found.context)
