"""Range reads: ordering in both directions, paging, chunks, and the same freshness as gets."""

from struct import pack

import pytest
from msgspec.structs import replace

from kvorum.base.config import NodeConfig
from kvorum.client.ops.requests import decode_found
from kvorum.client.results import Found
from kvorum.errors import BAD_REQUEST, OVERLOADED, QUORUM_NOT_MET, TOO_LARGE, UNKNOWN_TABLE
from kvorum.features.ranges.range_read import RangeReads
from kvorum.model.records.record import first_record
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.protocol.replicas.reap_generations import make_generation
from kvorum.protocol.replicas.scanner import ROWS_MAX
from kvorum.protocol.requests.range_chunks import CHUNKS_PER_ITERATION_MAX, end_of_key
from kvorum.wire.batch_client import (
    LATER,
    MALFORMED,
    OK,
    RANGE_CHUNK,
    RECORD_CATCHING_UP,
    STALE_GENERATION,
    USE_LARGE_CONNECTION,
)
from kvorum.wire.client_frames import FALLBACK_READ
from kvorum.wire.messages import ControlRefused, TableDrop
from kvorum.wire.messages.ranges import (
    RangeAnswer,
    RangeChunkQuery,
    RangeChunkResponse,
    RangeQuery,
    decode_chunk_response,
    encode_chunk_message,
)
from tests.support.fakes.recording import OneNode, RecordingPort
from tests.support.fakes.wired_nodes import Cluster
from tests.support.members import with_entry
from tests.support.records import dot
from tests.support.records import value as a_value

KEY = b"alice"


def query(
    start: bytes = b"",
    end: bytes | None = None,
    reverse: bool = False,
    limit: int = 1000,
    values: bool = True,
    r: int = 0,
) -> RangeQuery:
    return RangeQuery(5, DEFAULT_TABLE_ID, KEY, start, end, reverse, limit, values, r)


def names(count: int) -> list[bytes]:
    return [b"%05d" % number for number in range(count)]


def single_node_with_rows(count: int, size: int = 4) -> OneNode:
    harness = OneNode(count=1, n=1, durable=False)
    for name in names(count):
        harness.put(KEY, name.ljust(size, b"."), durability=0, sort_key=name)
    harness.put(b"bob", durability=0, sort_key=b"00001")
    harness.client.take()
    return harness


def read_page(harness: OneNode, request: RangeQuery) -> RangeAnswer:
    harness.question(request)
    harness.advance(1_000)
    response = harness.client.message(RangeAnswer)
    assert response.request == request.request
    return response


def sort_keys(response: RangeAnswer) -> list[bytes]:
    return [sort_key for sort_key, _ in response.rows]


def results_by_sort_key(response: RangeAnswer) -> dict[bytes, Found]:
    return {sort_key: decode_found(payload) for sort_key, payload in response.rows}


# Page contents.


@pytest.mark.parametrize("reverse", [False, True])
def test_consecutive_pages_have_no_gaps_or_duplicates(reverse: bool) -> None:
    harness = single_node_with_rows(150)
    rows: list[bytes] = []
    request = query(limit=7, reverse=reverse)
    while True:
        response = read_page(harness, request)
        rows += sort_keys(response)
        if response.resume is None:
            break
        assert len(response.rows) == 7
        if reverse:
            request.end = response.resume
        else:
            request.start = response.resume
    assert rows == sorted(names(150), reverse=reverse)


def test_invalid_range_query_is_rejected() -> None:
    harness = single_node_with_rows(1)
    long = bytes(harness.config.sort_key_bytes_max + 2)
    no_table, no_key = query(), query()
    no_table.table_id = b"no table"
    no_key.partition_key = b""
    for request, code in (
        (no_table, UNKNOWN_TABLE),
        (no_key, BAD_REQUEST),
        (query(limit=0), BAD_REQUEST),
        (query(limit=1001), BAD_REQUEST),
        (query(r=2), BAD_REQUEST),
        (query(long), TOO_LARGE),
        (query(end=long), TOO_LARGE),
    ):
        refused = harness.answer_to(request, ControlRefused)
        assert refused.code == code, refused.text
    assert harness.client.in_flight == 0


# Several replicas.


def write_to_one_member(cluster: Cluster, member_id: int, writes: dict[bytes, bytes]) -> None:
    """Write rows to a single member, without replicating them."""
    cluster.stop(member_id)
    harness = cluster[member_id]
    for sort_key, value in writes.items():
        harness.put(KEY, value, durability=0, w=1, sort_key=sort_key, sloppy=0)
    harness.end_turn()
    harness.client.take()
    for other in cluster.nodes:
        if other != member_id:
            cluster.join(member_id, other)
            cluster.join(other, member_id)


def read(cluster: Cluster, member_id: int, request: RangeQuery) -> RangeAnswer:
    cluster[member_id].question(request)
    for _ in range(20):
        cluster.settle()
        cluster.advance(1)
    response = cluster[member_id].client.message(RangeAnswer)
    return response


def test_replica_returns_only_rows_whose_hashes_differ() -> None:
    harness = single_node_with_rows(10)
    replica = harness.node.replica_handler
    start = harness.key(KEY)
    end = end_of_key(start)
    same = replica.chunks.read(start, end, False, False)

    def ask(hashes: bytes) -> int:
        harness.env.now += 1
        body = encode_chunk_message(RangeChunkQuery(end, False, hashes))
        return replica.on_range(start, body, 1, 0, False)

    assert ask(same.hashes()) == OK
    assert ask(same.hashes()[8:] + b"unknown.") == RANGE_CHUNK
    response = decode_chunk_response(replica.payload)
    assert [sort_key for sort_key, _ in response.rows] == [b"00000"]
    assert (response.missing, response.start, response.end) == ([9], start, end)
    harness.put(KEY, bytes(harness.config.large_bytes), durability=0, sort_key=b"large")
    assert ask(same.hashes()) == USE_LARGE_CONNECTION
    statuses = [
        replica.on_range(start, b"", 1, 0, False) for _ in range(CHUNKS_PER_ITERATION_MAX + 1)
    ]
    assert statuses == [MALFORMED] * (CHUNKS_PER_ITERATION_MAX - 1) + [LATER] * 2


def test_range_read_latency_is_reported_for_throttling_background_work() -> None:
    harness = OneNode().connect()
    harness.question(query(r=3))
    harness.advance(7_000)
    for member in harness.others:
        harness.answers(member, OK)
    assert harness.client.message(RangeAnswer).rows == []
    assert harness.env.latencies == [7_000]


@pytest.mark.parametrize("reverse", [False, True])
def test_range_read_merges_a_quorum_of_replicas_and_repairs_stale_ones(reverse: bool) -> None:
    cluster = Cluster()
    keys = names(200)
    write_to_one_member(cluster, 2, dict.fromkeys(keys[:150], b"two"))
    write_to_one_member(cluster, 3, dict.fromkeys(keys[100:], b"three"))
    rows: dict[bytes, Found] = {}
    request = query(r=3, reverse=reverse)
    while True:
        response = read(cluster, 1, request)
        rows |= results_by_sort_key(response)
        if response.resume is None:
            break
        request.start, request.end = (b"", response.resume) if reverse else (response.resume, None)
    assert list(rows) == sorted(keys, reverse=reverse)
    assert rows[keys[0]].values == (b"two",)
    assert sorted(rows[keys[120]].values) == [b"three", b"two"]
    cluster.settle()
    expected = {sort_key: rows[sort_key].values for sort_key in keys}
    for member in cluster.nodes:
        local_rows = results_by_sort_key(read(cluster, member, query(r=1)))
        assert {sort_key: result.values for sort_key, result in local_rows.items()} == expected


def test_non_owner_coordinates_a_range_read_from_the_owners() -> None:
    cluster = Cluster(5)
    owners = cluster[1].owners_of(KEY)
    for name in names(100):
        cluster[owners[0]].put(KEY, name, sort_key=name, w=3, durability=0)
        cluster.settle()
    for member, harness in cluster.nodes.items():
        harness.client.take()
        for reverse in (False, True):
            rows = results_by_sort_key(read(cluster, member, query(reverse=reverse)))
            assert list(rows) == sorted(names(100), reverse=reverse)
            assert {*rows[b"00000"].replicas} < {*owners}


def test_fallback_nodes_answer_sloppy_ranges_from_hints_when_owners_are_down() -> None:
    cluster = Cluster(5)
    first, *others = cluster[1].owners_of(KEY)
    for owner in others:
        cluster.stop(owner)
    harness = cluster[first]
    for name in names(3):
        harness.put(KEY, name, sort_key=name, w=2, durability=0)
        cluster.settle()
    harness.client.take()
    response = read(cluster, first, replace(query(r=2), sloppy=1))
    assert (sort_keys(response), response.flags & FALLBACK_READ) == (names(3), FALLBACK_READ)
    cluster.stop(first)
    fallback = next(
        member for member in harness.fallbacks_of(KEY) if cluster[member].node.hints.count
    )
    assert sort_keys(read(cluster, fallback, replace(query(r=1), sloppy=1))) == names(3)
    refused = harness.answer_to(
        RangeQuery(5, DEFAULT_TABLE_ID, KEY, b"", None, False, 9, True, 2, 0), ControlRefused
    )
    assert refused.code == QUORUM_NOT_MET


@pytest.mark.parametrize("role", ["next_owners", "last_owners"])
def test_future_or_former_owner_counts_its_own_replica_for_a_sloppy_range(role: str) -> None:
    cluster = Cluster(5)
    owners, (member, fallback) = cluster[1].owners_of(KEY), cluster[1].fallbacks_of(KEY)
    partition = cluster[1].ring.partition_of_engine_key(cluster[1].key(KEY))
    changes = {role: (*owners[1:], member), "fallbacks": (fallback,)}
    topology = with_entry(cluster[1].node.ring.topology, partition, **changes)
    for harness in cluster.nodes.values():
        harness.learn(topology)
    cluster.advance(1_000)
    for name in names(3):
        cluster[owners[0]].put(KEY, name, sort_key=name, w=3, durability=0)
        cluster.settle()
    for owner in owners:
        cluster.stop(owner)
    assert sort_keys(read(cluster, member, replace(query(r=2), sloppy=1))) == names(3)


def test_page_ends_early_when_owners_time_out() -> None:
    cluster = Cluster()
    for name in names(ROWS_MAX + 1):
        cluster[1].put(KEY, name, sort_key=name, w=3, durability=0)
        cluster.settle()
    harness = cluster[1]
    harness.client.take()
    harness.question(query(r=2))
    harness.end_turn()
    cluster.settle()  # The replicas compare the first chunk.
    cluster.cut(1)
    cluster.advance(harness.config.request_timeout_ms * 1000 + 100_000)
    response = harness.client.message(RangeAnswer)
    assert (sort_keys(response), response.resume) == (names(ROWS_MAX), names(ROWS_MAX)[-1] + b"\0")
    harness.question(query(response.resume or b"", r=2))
    cluster.advance(harness.config.request_timeout_ms * 1000 + 100_000)
    refused = harness.client.message(ControlRefused)
    assert refused.code == QUORUM_NOT_MET
    assert harness.client.in_flight == len(harness.node.feature(RangeReads).requests) == 0


# Peer responses that the test supplies.


ROW = first_record(a_value(dot(8, 1), b"row"))


class PendingRangeRead:
    """A range read from "c" that waits for one or both peers.

    The coordinator, member 1, has one row.
    """

    def __init__(self, r: int = 2) -> None:
        self.harness = OneNode().connect()
        self.harness.put(KEY, b"mine", durability=0, w=1, sort_key=b"m")
        for member in (2, 3):
            self.harness.accepts(member)
        self.harness.client.take()
        self.harness.question(query(b"c", r=r))
        self.contacted = [member for member in (2, 3) if self.harness.asked(member)]

    @property
    def peer(self) -> int:
        return self.contacted[0]

    def next_peer(self) -> int:
        """Return the member that the coordinator contacts after the first peer."""
        (member,) = (peer for peer in (2, 3) if peer != self.peer and self.harness.asked(peer))
        return member

    def respond(
        self,
        member: int,
        rows: list[tuple[bytes, bytes]] | None = None,
        start: bytes = b"c",
        end: bytes = b"",
        behind: bool = False,
        status: int = RANGE_CHUNK,
        lacking: tuple[int, ...] = (),
    ) -> None:
        low = self.harness.key(KEY)
        response = RangeChunkResponse(
            low + start, end or end_of_key(low), behind, [*lacking], rows or []
        )
        self.harness.answers(member, (status, encode_chunk_message(response)))

    def page(self) -> RangeAnswer:
        response = self.harness.client.message(RangeAnswer)
        return response


@pytest.mark.parametrize("wrong", ["garbage", "late start", "another slice", "no record", "get"])
def test_malformed_peer_response_does_not_count_toward_the_quorum(wrong: str) -> None:
    pending = PendingRangeRead()
    match wrong:
        case "garbage":
            pending.harness.answers(pending.peer, (RANGE_CHUNK, b"garbage"))
        case "late start":
            pending.respond(pending.peer, start=b"x")
        case "another slice":
            pending.respond(pending.peer, [(b"a", ROW)])
        case "no record":
            pending.respond(pending.peer, [(b"d", b"garbage")])
        case _:
            pending.respond(pending.peer, status=RECORD_CATCHING_UP)
    assert pending.harness.client.take() == []
    pending.respond(pending.next_peer(), [(b"d", ROW)])
    assert sort_keys(pending.page()) == [b"d", b"m"]


def test_range_read_restarts_if_a_peer_purges_tombstones_during_the_read() -> None:
    pending = PendingRangeRead()
    generation = make_generation(2, 2)
    payload = pack("<QQ", generation, 0)
    pending.harness.answers(pending.peer, (STALE_GENERATION, payload))
    pending.harness.advance(1_000)
    retries = [entry for member in (2, 3) for entry in pending.harness.asked(member)]
    assert [entry.generation for entry in retries] == [generation]


def test_range_read_is_retried_when_its_partition_changes_owners() -> None:
    pending = PendingRangeRead()
    harness = pending.harness
    partition = harness.ring.partition_of_engine_key(harness.key(KEY))
    topology = with_entry(harness.node.ring.topology, partition, owners=(1, *pending.contacted))
    harness.learn(topology)
    harness.advance(1_000)
    assert len(harness.asked(pending.peer)) == 2
    harness.answers(pending.peer, (RANGE_CHUNK, b""))
    harness.answers(pending.peer, OK)
    assert sort_keys(pending.page()) == [b"m"]


@pytest.mark.parametrize(("trouble", "code"), [("drop", UNKNOWN_TABLE), ("room", OVERLOADED)])
def test_queued_range_read_is_rejected_after_a_table_drop_or_on_overload(
    trouble: str, code: int
) -> None:
    harness = OneNode(count=1, n=1, config=NodeConfig(requests_in_flight_max=1))
    other = RecordingPort()
    table = harness.create("carts")
    harness.question(query(), other)
    harness.question(RangeQuery(5, table, KEY, b"", None, False, 9, True, 0))
    assert harness.client.take() == [], "only one chunk is read per loop iteration"
    if trouble == "drop":
        harness.question(TableDrop(2, "carts"), other)
    else:
        harness.put(w=1, durability=1, client=other)
    harness.advance(1_000)
    refused = harness.client.message(ControlRefused)
    assert refused.code == code
