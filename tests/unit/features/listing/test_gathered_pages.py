"""A page that spans many owners has the same rows as their own pages, for one query to each."""

import pytest

from kvorum.base.durations import SCAN_TIMEOUT
from kvorum.base.thresholds import RECORD_PAGE_BYTES
from kvorum.client.ops.requests import decode_found
from kvorum.features.listing import page_parts
from kvorum.model.key_hashing import SPACE_HINTS
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.wire.messages.record_pages import PagePartsQuery, PagePartsResponse, RecordPageAnswer
from tests.support.fakes.announcements import learn_peer
from tests.support.fakes.recording import OneNode
from tests.support.fakes.wired_nodes import Cluster
from tests.unit.features.listing.test_record_pages import FIRST, filled, is_declined, query, read

KEYS = [b"key-%d" % number for number in range(40)]


@pytest.fixture
def cluster() -> Cluster:
    return filled(6, KEYS)


def in_ring_order(cluster: Cluster) -> list[bytes]:
    return sorted(KEYS, key=cluster[1].key)


def owners_of(cluster: Cluster, key: bytes) -> tuple[int, ...]:
    ring = cluster[1].node.ring
    return ring.owners(ring.partition_of_engine_key(cluster[1].key(key)))


def values_of(page: RecordPageAnswer) -> list[tuple[bytes, bytes]]:
    return [(key, decode_found(payload).value) for key, _, payload in page.rows]


@pytest.mark.parametrize("r", [1, 2, 3])
def test_page_has_all_values_and_names_r_of_their_owners(cluster: Cluster, r: int) -> None:
    page = read(cluster, query(r=r))
    assert page.end == SPACE_HINTS
    assert values_of(page) == [(key, key.upper()) for key in in_ring_order(cluster)]
    for key, _, payload in page.rows:
        assert len(set(decode_found(payload).replicas) & set(owners_of(cluster, key))) == r


@pytest.mark.parametrize("position", [0, 1, 2])
@pytest.mark.parametrize("is_missing", [False, True])
def test_record_that_one_owner_lacks_is_listed_without_a_value(
    cluster: Cluster, position: int, is_missing: bool
) -> None:
    key = cluster[1].key(KEYS[0])
    outdated = cluster[owners_of(cluster, KEYS[0])[position]]
    old = outdated.store.get(key)
    cluster[2].put(KEYS[0], b"new", durability=0)
    cluster.settle()
    records = outdated.node.records
    if is_missing:
        records.forget(key, records.get(key))
    else:
        records.write(key, records.get(key), old)
    page = read(cluster, query(r=3))
    assert [row[0] for row in page.rows] == in_ring_order(cluster)
    assert [key for key, _, payload in page.rows if not payload] == [KEYS[0]]


@pytest.mark.pure
@pytest.mark.parametrize("page_bytes", [30, 300])
def test_pages_that_owners_cut_short_have_no_gaps_or_repeats(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, page_bytes: int
) -> None:
    monkeypatch.setattr(RECORD_PAGE_BYTES, "value", page_bytes)
    monkeypatch.setattr(page_parts, "ROWS_MAX", 1)
    # Without an estimate, the node asks for the whole ring.
    monkeypatch.setattr(type(cluster[1].node.records.table_stats), "of", lambda *_: (0, 0))
    ring, start, keys = cluster[1].node.ring, FIRST, []
    while start < ring.partition_range(ring.partitions - 2)[0]:
        page = read(cluster, query(start))
        assert start < page.end
        assert len(page.rows) < len(KEYS)
        start, keys = page.end, keys + [row[0] for row in page.rows]
    assert keys == [key for key in in_ring_order(cluster) if cluster[1].key(key) < start]


@pytest.mark.parametrize("problem", ["catching up", "down", "no feature", "newer topology"])
def test_other_owners_replace_one_that_cannot_scan(cluster: Cluster, problem: str) -> None:
    partitions, count = cluster[2].node.partitions, cluster[2].node.ring.partitions
    if problem == "catching up":
        partitions.behind[:] = [1] * count
        cluster[2].node.conditions.changed()
    elif problem == "down":
        cluster.stop(2)
    elif problem == "no feature":
        learn_peer(cluster[1].node, 2, without=PagePartsQuery)
    else:
        partitions.epochs[:] = [cluster[1].node.ring.epoch + 10] * count
    page = read(cluster, query())
    assert values_of(page) == [(key, key.upper()) for key in in_ring_order(cluster)]
    assert not any(2 in decode_found(payload).replicas for _, _, payload in page.rows)
    ring = cluster[1].node.ring
    first_of_node = ring.partition_range(ring.partitions_of(2)[0])[0]
    assert read(cluster, query(r=3)).end == first_of_node


def test_page_is_declined_if_an_owner_times_out(cluster: Cluster) -> None:
    cluster.cut(2)
    assert is_declined(read(cluster, query(), SCAN_TIMEOUT.us + 100_000))


def test_isolated_node_does_not_list_its_own_replicas(cluster: Cluster) -> None:
    for member in range(2, 7):
        cluster.stop(member)
    ring = cluster[1].node.ring
    start = ring.partition_range(ring.partitions_of(1)[0])[0]
    assert read(cluster, query(start, r=1)).end == start


@pytest.mark.parametrize(
    ("table", "epoch", "parts"),
    [
        (b"no table", 1, [(FIRST, SPACE_HINTS, b"")]),
        (DEFAULT_TABLE_ID, 99, [(FIRST, SPACE_HINTS, b"")]),
        (DEFAULT_TABLE_ID, 1, [(FIRST, b"\xff", b"")]),
        (DEFAULT_TABLE_ID, 1, []),
    ],
)
def test_owner_refuses_a_query_that_it_cannot_serve(table: bytes, epoch: int, parts: list) -> None:
    harness = OneNode()
    harness.node.on_control(2, PagePartsQuery(7, table, epoch, b"", True, parts, 1000))
    assert harness.env.sent[-1] == (2, PagePartsResponse(7, []))
