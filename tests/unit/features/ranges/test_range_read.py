"""Range reads: ordering in both directions, paging, chunks, and the same freshness as gets."""

from struct import pack

import pytest

from kvorum.client.ops.requests import decode_found
from kvorum.client.results import Found
from kvorum.config import NodeConfig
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


def lone(count: int, size: int = 4) -> OneNode:
    one = OneNode(count=1, n=1, durable=False)
    for name in names(count):
        one.put(KEY, name.ljust(size, b"."), durability=0, sort_key=name)
    one.put(b"bob", durability=0, sort_key=b"00001")
    one.client.take()
    return one


def page(one: OneNode, asked: RangeQuery) -> RangeAnswer:
    one.question(asked)
    one.advance(1_000)
    answer = one.client.message(RangeAnswer)
    assert answer.request == asked.request
    return answer


def sort_keys(answer: RangeAnswer) -> list[bytes]:
    return [sort_key for sort_key, _ in answer.rows]


def found(answer: RangeAnswer) -> dict[bytes, Found]:
    return {sort_key: decode_found(payload) for sort_key, payload in answer.rows}


# Page contents.


@pytest.mark.parametrize("reverse", [False, True])
def test_pages_join_without_a_gap(reverse: bool) -> None:
    one = lone(150)
    rows: list[bytes] = []
    asked = query(limit=7, reverse=reverse)
    while True:
        answer = page(one, asked)
        rows += sort_keys(answer)
        if answer.resume is None:
            break
        assert len(answer.rows) == 7
        if reverse:
            asked.end = answer.resume
        else:
            asked.start = answer.resume
    assert rows == sorted(names(150), reverse=reverse)


def test_what_cannot_be_read_is_refused() -> None:
    one = lone(1)
    long = bytes(one.config.sort_key_bytes_max + 2)
    no_table, no_key = query(), query()
    no_table.table_id = b"no table"
    no_key.partition_key = b""
    for asked, code in (
        (no_table, UNKNOWN_TABLE),
        (no_key, BAD_REQUEST),
        (query(limit=0), BAD_REQUEST),
        (query(limit=1001), BAD_REQUEST),
        (query(r=2), BAD_REQUEST),
        (query(long), TOO_LARGE),
        (query(end=long), TOO_LARGE),
    ):
        refused = one.answer_to(asked, ControlRefused)
        assert refused.code == code, refused.text
    assert one.client.in_flight == 0


# Several replicas.


def apart(cluster: Cluster, at: int, writes: dict[bytes, bytes]) -> None:
    """Write rows to a single member, without replicating them."""
    cluster.stop(at)
    one = cluster[at]
    for sort_key, value in writes.items():
        one.put(KEY, value, durability=0, w=1, sort_key=sort_key, sloppy=0)
    one.end_turn()
    one.client.take()
    for other in cluster.nodes:
        if other != at:
            cluster.join(at, other)
            cluster.join(other, at)


def read(cluster: Cluster, at: int, asked: RangeQuery) -> RangeAnswer:
    cluster[at].question(asked)
    for _ in range(20):
        cluster.settle()
        cluster.advance(1)
    answer = cluster[at].client.message(RangeAnswer)
    return answer


def test_a_replica_says_only_what_differs() -> None:
    one = lone(10)
    replica = one.node.replica
    start = one.key(KEY)
    end = end_of_key(start)
    same = replica.chunks.read(start, end, False, False)

    def ask(hashes: bytes) -> int:
        one.env.now += 1
        body = encode_chunk_message(RangeChunkQuery(end, False, hashes))
        return replica.on_range(start, body, 1, 0, False)

    assert ask(same.hashes()) == OK
    assert ask(same.hashes()[8:] + b"unknown.") == RANGE_CHUNK
    answer = decode_chunk_response(replica.payload)
    assert [sort_key for sort_key, _ in answer.rows] == [b"00000"]
    assert (answer.missing, answer.start, answer.end) == ([9], start, end)
    one.put(KEY, bytes(one.config.large_bytes), durability=0, sort_key=b"large")
    assert ask(same.hashes()) == USE_LARGE_CONNECTION
    statuses = [
        replica.on_range(start, b"", 1, 0, False) for _ in range(CHUNKS_PER_ITERATION_MAX + 1)
    ]
    assert statuses == [MALFORMED] * (CHUNKS_PER_ITERATION_MAX - 1) + [LATER] * 2


def test_background_work_gives_way_to_ranges_too() -> None:
    one = OneNode().connect()
    for member in one.others:
        one.env.links[member].ranges = True
    one.question(query(r=3))
    one.advance(7_000)
    for member in one.others:
        one.answers(member, OK)
    assert one.client.message(RangeAnswer).rows == []
    assert one.env.latencies == [7_000]


@pytest.mark.parametrize("reverse", [False, True])
def test_rows_are_merged_over_r_owners_and_repaired(reverse: bool) -> None:
    cluster = Cluster()
    keys = names(200)
    apart(cluster, 2, dict.fromkeys(keys[:150], b"two"))
    apart(cluster, 3, dict.fromkeys(keys[100:], b"three"))
    rows: dict[bytes, Found] = {}
    asked = query(r=3, reverse=reverse)
    while True:
        answer = read(cluster, 1, asked)
        rows |= found(answer)
        if answer.resume is None:
            break
        asked.start, asked.end = (b"", answer.resume) if reverse else (answer.resume, None)
    assert list(rows) == sorted(keys, reverse=reverse)
    assert rows[keys[0]].values == (b"two",)
    assert sorted(rows[keys[120]].values) == [b"three", b"two"]
    cluster.settle()
    wanted = {sort_key: rows[sort_key].values for sort_key in keys}
    for member in cluster.nodes:
        held = found(read(cluster, member, query(r=1)))
        assert {sort_key: each.values for sort_key, each in held.items()} == wanted


def test_a_node_that_owns_nothing_of_the_key_asks_its_owners() -> None:
    cluster = Cluster(5)
    owners = cluster[1].owners_of(KEY)
    for name in names(100):
        cluster[owners[0]].put(KEY, name, sort_key=name, w=3, durability=0)
        cluster.settle()
    for member, one in cluster.nodes.items():
        one.client.take()
        for reverse in (False, True):
            rows = found(read(cluster, member, query(reverse=reverse)))
            assert list(rows) == sorted(names(100), reverse=reverse)
            assert {*rows[b"00000"].replicas} < {*owners}


def test_fallbacks_answer_with_their_hints_where_owners_are_gone() -> None:
    cluster = Cluster(5)
    first, *others = cluster[1].owners_of(KEY)
    for owner in others:
        cluster.stop(owner)
    one = cluster[first]
    for name in names(3):
        one.put(KEY, name, sort_key=name, w=2, durability=0)
        cluster.settle()
    one.client.take()
    answer = read(cluster, first, query(r=2))
    assert (sort_keys(answer), answer.flags & FALLBACK_READ) == (names(3), FALLBACK_READ)
    cluster.stop(first)
    standing = next(each for each in one.fallbacks_of(KEY) if cluster[each].node.hints.count)
    assert sort_keys(read(cluster, standing, query(r=1))) == names(3)
    refused = one.answer_to(
        RangeQuery(5, DEFAULT_TABLE_ID, KEY, b"", None, False, 9, True, 2, 0), ControlRefused
    )
    assert refused.code == QUORUM_NOT_MET


def test_members_of_an_older_version_are_not_asked() -> None:
    one = OneNode().connect()
    for link in one.env.links.values():
        link.ranges = False
    refused = one.answer_to(query(r=2), ControlRefused)
    assert "older version" in refused.text
    assert all(not one.asked(member) for member in one.others)


def test_a_page_ends_early_when_owners_fall_silent() -> None:
    cluster = Cluster()
    for name in names(ROWS_MAX + 1):
        cluster[1].put(KEY, name, sort_key=name, w=3, durability=0)
        cluster.settle()
    one = cluster[1]
    one.client.take()
    one.question(query(r=2))
    one.end_turn()
    cluster.settle()  # The replicas compare the first chunk.
    cluster.cut(1)
    cluster.advance(one.config.request_timeout_ms * 1000 + 100_000)
    answer = one.client.message(RangeAnswer)
    assert (sort_keys(answer), answer.resume) == (names(ROWS_MAX), names(ROWS_MAX)[-1] + b"\0")
    one.question(query(answer.resume or b"", r=2))
    cluster.advance(one.config.request_timeout_ms * 1000 + 100_000)
    refused = one.client.message(ControlRefused)
    assert refused.code == QUORUM_NOT_MET
    assert one.client.in_flight == one.node.feature(RangeReads).open == 0


# Peer responses that the test supplies.


ROW = first_record(a_value(dot(8, 1), b"row"))


def ranging(one: OneNode) -> OneNode:
    """Connect the node to peers that support range reads."""
    one.connect()
    for link in (*one.env.links.values(), *one.env.large_links.values()):
        link.ranges = True
    return one


class Asking:
    """A range read from "c" that waits for one or both peers.

    The coordinator, member 1, has one row.
    """

    def __init__(self, r: int = 2) -> None:
        self.one = ranging(OneNode())
        self.one.put(KEY, b"mine", durability=0, w=1, sort_key=b"m")
        for member in (2, 3):
            self.one.accepts(member)
        self.one.client.take()
        self.one.question(query(b"c", r=r))
        self.asked = [member for member in (2, 3) if self.one.asked(member)]

    @property
    def peer(self) -> int:
        return self.asked[0]

    def other(self) -> int:
        """Return the member that the coordinator contacts after the first peer."""
        (member,) = (each for each in (2, 3) if each != self.peer and self.one.asked(each))
        return member

    def says(
        self,
        member: int,
        rows: list[tuple[bytes, bytes]] | None = None,
        start: bytes = b"c",
        end: bytes = b"",
        behind: bool = False,
        status: int = RANGE_CHUNK,
        lacking: tuple[int, ...] = (),
    ) -> None:
        low = self.one.key(KEY)
        answer = RangeChunkResponse(
            low + start, end or end_of_key(low), behind, [*lacking], rows or []
        )
        self.one.answers(member, (status, encode_chunk_message(answer)))

    def page(self) -> RangeAnswer:
        answer = self.one.client.message(RangeAnswer)
        return answer


@pytest.mark.parametrize("wrong", ["garbage", "late start", "another slice", "no record", "get"])
def test_a_peer_that_answers_nonsense_does_not_count(wrong: str) -> None:
    story = Asking()
    match wrong:
        case "garbage":
            story.one.answers(story.peer, (RANGE_CHUNK, b"garbage"))
        case "late start":
            story.says(story.peer, start=b"x")
        case "another slice":
            story.says(story.peer, [(b"a", ROW)])
        case "no record":
            story.says(story.peer, [(b"d", b"garbage")])
        case _:
            story.says(story.peer, status=RECORD_CATCHING_UP)
    assert story.one.client.take() == []
    story.says(story.other(), [(b"d", ROW)])
    assert sort_keys(story.page()) == [b"d", b"m"]


def test_a_slice_is_read_again_under_the_generation_that_a_peer_tells() -> None:
    story = Asking()
    generation = make_generation(2, 2)
    told = pack("<QQ", generation, 0)
    story.one.answers(story.peer, (STALE_GENERATION, told))
    story.one.advance(1_000)
    again = [entry for member in (2, 3) for entry in story.one.asked(member)]
    assert [entry.generation for entry in again] == [generation]


def test_a_slice_under_way_is_read_again_when_its_owners_change() -> None:
    story = Asking()
    one = story.one
    partition = one.ring.partition_of_engine_key(one.key(KEY))
    topology = with_entry(one.node.ring.topology, partition, owners=(1, *story.asked))
    one.learn(topology)
    one.advance(1_000)
    assert len(one.asked(story.peer)) == 2
    one.answers(story.peer, (RANGE_CHUNK, b""))
    one.answers(story.peer, OK)
    assert sort_keys(story.page()) == [b"m"]


@pytest.mark.parametrize(("trouble", "code"), [("drop", UNKNOWN_TABLE), ("room", OVERLOADED)])
def test_a_page_that_waits_for_its_turn_is_refused_if_it_cannot_be_read_then(
    trouble: str, code: int
) -> None:
    one = OneNode(count=1, n=1, config=NodeConfig(requests_in_flight_max=1))
    other = RecordingPort()
    table = one.create("carts")
    one.question(query(), other)
    one.question(RangeQuery(5, table, KEY, b"", None, False, 9, True, 0))
    assert one.client.take() == [], "one slice in a turn"
    if trouble == "drop":
        one.question(TableDrop(2, "carts"), other)
    else:
        one.put(w=1, durability=1, client=other)
    one.advance(1_000)
    refused = one.client.message(ControlRefused)
    assert refused.code == code
