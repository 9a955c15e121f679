"""A page contains a record's value only if a read quorum of owners has the same record."""

import pytest
from msgspec.structs import replace

from kvorum.base.durations import CHECK_TIMEOUT
from kvorum.base.thresholds import LISTED_RECORD_BYTES, RECORD_PAGE_BYTES
from kvorum.client.ops.requests import decode_found
from kvorum.errors import BAD_REQUEST, OVERLOADED, UNKNOWN_TABLE
from kvorum.features.listing import record_pages
from kvorum.features.listing.record_pages import PAGES_MAX, RecordPages
from kvorum.model.key_hashing import SPACE_HINTS, SPACE_RECORDS
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.storage.engine import EngineFailed
from kvorum.wire.messages import ControlRefused
from kvorum.wire.messages.record_pages import (
    FULL_PAGE,
    PageCheckQuery,
    PageCheckResponse,
    RecordPageAnswer,
    RecordPageQuery,
)
from tests.support.fakes.announcements import learn_peer
from tests.support.fakes.recording import OneNode
from tests.support.fakes.wired_nodes import Cluster

FIRST = SPACE_RECORDS + b"\0\0"
KEYS = [b"key-%d" % number for number in range(8)]


def query(start: bytes = FIRST, r: int = 0, table: bytes = DEFAULT_TABLE_ID) -> RecordPageQuery:
    return RecordPageQuery(5, table, b"", start, SPACE_HINTS, True, r)


def filled(count: int = 3, keys: list[bytes] = KEYS) -> Cluster:
    cluster = Cluster(count, 3, volatile=tuple(range(1, count + 1)))
    for key in keys:
        cluster[1].put(key, key.upper(), durability=0)
        cluster.settle()
    cluster[1].client.take()
    return cluster


def read(cluster: Cluster, request: RecordPageQuery, wait_us: int = 100_000) -> RecordPageAnswer:
    cluster[1].question(request)
    cluster.advance(wait_us)
    assert len(cluster[1].node.feature(RecordPages).requests) == 0
    return cluster[1].client.message(RecordPageAnswer)


def readers_of(page: RecordPageAnswer) -> set[tuple[int, ...]]:
    return {tuple(sorted(decode_found(payload).replicas)) for _, _, payload in page.rows}


def is_declined(page: RecordPageAnswer) -> bool:
    return (page.rows, page.end) == ([], FIRST)


@pytest.mark.parametrize(("r", "readers"), [(0, (1, 2)), (1, (1,)), (3, (1, 2, 3))])
def test_page_has_the_values_that_r_owners_store(r: int, readers: tuple[int, ...]) -> None:
    cluster = filled()
    page = read(cluster, query(r=r))
    assert [(key, decode_found(payload).value) for key, _, payload in page.rows] == [
        (key, key.upper()) for key in sorted(KEYS, key=cluster[1].key)
    ]
    assert (page.end, readers_of(page)) == (SPACE_HINTS, {readers})


@pytest.mark.parametrize("outdated", [1, 2])
def test_record_that_differs_between_owners_has_no_value(outdated: int) -> None:
    cluster = filled()
    key = cluster[1].key(KEYS[0])
    old = cluster[outdated].store.get(key)
    cluster[3].put(KEYS[0], b"new", durability=0)
    cluster.settle()
    records = cluster[outdated].node.records
    records.write(key, records.get(key), old)
    page = read(cluster, query())
    assert len(page.rows) == len(KEYS)
    assert [key for key, _, payload in page.rows if not payload] == [KEYS[0]]


def test_large_record_is_left_to_a_get() -> None:
    cluster = filled(keys=[])
    cluster[2].put(b"large", bytes(LISTED_RECORD_BYTES.value), durability=0)
    cluster.settle()
    assert read(cluster, query()).rows == [(b"large", b"", b"")]


def test_full_page_ends_early_and_the_next_one_continues(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(RECORD_PAGE_BYTES, "value", 500)
    monkeypatch.setattr(record_pages, "ROWS_MAX", 2)
    cluster = filled()
    pages = [read(cluster, query())]
    assert pages[0].fill >= FULL_PAGE
    while pages[-1].end != SPACE_HINTS:
        pages.append(read(cluster, query(pages[-1].end)))
    assert len(pages) > 1
    assert [row[0] for page in pages for row in page.rows] == sorted(KEYS, key=cluster[1].key)


def test_page_of_one_partition_is_declined_by_a_node_that_does_not_own_it() -> None:
    cluster = filled(5)
    ring = cluster[1].node.ring
    for partition in range(ring.partitions):
        start, end = ring.partition_range(partition)
        page = read(cluster, replace(query(start), end=end), 30_000)
        assert page.end == (end if 1 in ring.owners(partition) else start)


@pytest.mark.parametrize("problem", ["catching up", "down", "not announced", "newer topology"])
def test_another_owner_replaces_one_that_cannot_check_a_page(problem: str) -> None:
    cluster = filled()
    partitions = cluster[2].node.partitions
    if problem == "catching up":
        partitions.behind[-1] = 1
        cluster[2].node.conditions.changed()
    elif problem == "down":
        cluster.stop(2)
    elif problem == "not announced":
        learn_peer(cluster[1].node, 2, without=PageCheckQuery)
    else:
        partitions.epochs[0] = cluster[1].node.ring.epoch + 10
    assert readers_of(read(cluster, query())) == {(1, 3)}
    assert is_declined(read(cluster, query(r=3)))


def test_page_is_declined_by_a_node_that_is_catching_up() -> None:
    cluster = filled()
    cluster[1].node.partitions.behind[0] = 1
    cluster[1].node.conditions.changed()
    assert is_declined(read(cluster, query()))


def test_page_is_declined_if_its_partition_moves_during_the_check() -> None:
    cluster = filled()
    cluster.cut(2)
    cluster[1].question(query())
    cluster.advance(50_000)
    cluster[1].node.partitions.epochs[0] = cluster[1].node.ring.epoch + 10
    cluster.heal(2)
    cluster.advance(50_000)
    assert is_declined(cluster[1].client.message(RecordPageAnswer))


def test_page_is_declined_if_the_check_times_out() -> None:
    cluster = filled()
    cluster.cut(2)
    assert is_declined(read(cluster, query(), CHECK_TIMEOUT.us + 100_000))


def test_page_is_declined_if_the_engine_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*arguments: object) -> None:
        raise EngineFailed("input/output error")

    cluster = filled()
    monkeypatch.setattr(record_pages.TableScanner, "read", fail)
    assert is_declined(read(cluster, query()))


def test_page_of_an_atomic_table_needs_all_owners() -> None:
    cluster = Cluster()
    table = cluster.create("seats", resolution="atomic")
    assert read(cluster, query(table=table)).end == SPACE_HINTS
    assert is_declined(read(cluster, query(table=table, r=2)))
    cluster.stop(3)
    assert is_declined(read(cluster, query(table=table)))


def test_page_of_an_atomic_table_is_declined_outside_the_primary_region() -> None:
    cluster = Cluster(6, 3, regions=("", "eu"))
    table = cluster.create("seats", resolution="atomic")
    cluster.live(3)  # Let the replicas catch up with the other region.
    for node in cluster.nodes.values():
        for table_id in (DEFAULT_TABLE_ID, table):
            node.question(query(table=table_id))
            cluster.advance(50_000)
            declines = table_id == table and node.node.ring.region == "eu"
            assert is_declined(node.client.message(RecordPageAnswer)) == declines


def test_invalid_queries_are_refused() -> None:
    harness = OneNode()
    for request, code in (
        (query(table=b"no table"), UNKNOWN_TABLE),
        (query(b""), BAD_REQUEST),
        (query(b"\0lease"), BAD_REQUEST),
        (query(SPACE_HINTS), BAD_REQUEST),
        (RecordPageQuery(5, DEFAULT_TABLE_ID, b"", FIRST, b"\xff", True, 0), BAD_REQUEST),
    ):
        harness.question_as_only_voter(request)
        assert harness.client.message(ControlRefused).code == code
    harness.node.on_control(2, PageCheckQuery(7, DEFAULT_TABLE_ID, FIRST, b"\xff", 1, []))
    assert harness.env.sent[-1] == (2, PageCheckResponse(7, None))


def test_concurrent_pages_are_limited() -> None:
    harness = OneNode(count=1, n=1, durable=False)
    for _ in range(PAGES_MAX):
        harness.question(query())
    assert harness.answer_to(query(), ControlRefused).code == OVERLOADED
    harness.advance(1_000_000)
    assert len(harness.client.take()) == PAGES_MAX
    assert len(harness.node.feature(RecordPages).requests) == 0
