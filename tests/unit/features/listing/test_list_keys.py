"""Key listing returns pages in ring order, read from a quorum of owners."""

import itertools

import pytest

from kvorum.base.durations import SCAN_TIMEOUT
from kvorum.errors import BAD_REQUEST, OVERLOADED, UNKNOWN_TABLE
from kvorum.features.listing.key_scans import EXAMINED_MAX
from kvorum.features.listing.list_keys import LISTINGS_MAX, KeyListing
from kvorum.model.key_hashing import SPACE_HINTS, SPACE_RECORDS
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.protocol.background.scheduler import RECORD_READ
from kvorum.protocol.replicas.scanner import ROWS_MAX
from kvorum.storage.engine import EngineFailed
from kvorum.wire.client_frames import TOMBSTONE
from kvorum.wire.messages import ControlRefused
from kvorum.wire.messages.listing import (
    KeysAnswer,
    KeyScanQuery,
    KeyScanResponse,
    KeysQuery,
    ScannedRange,
    Standing,
)
from tests.support.fakes import recording
from tests.support.fakes.recording import OneNode
from tests.support.fakes.wired_nodes import Cluster


def query(prefix: bytes = b"", start: bytes = b"", limit: int = 1000) -> KeysQuery:
    return KeysQuery(5, DEFAULT_TABLE_ID, prefix, start, limit)


def node_with_keys(count: int, harness: OneNode | None = None) -> OneNode:
    harness = harness or OneNode(count=1, n=1, durable=False)
    for number in range(count):
        harness.put(b"key-%d" % number, durability=0)
    harness.client.take()
    return harness


def read_page(harness: OneNode, request: KeysQuery, wait_us: int = 1_000_000) -> KeysAnswer:
    harness.question(request)
    harness.advance(wait_us)
    response = harness.client.message(KeysAnswer)
    assert response.request == request.request
    return response


def test_listing_omits_deleted_and_expired_keys() -> None:
    harness = node_with_keys(3)
    harness.put(
        b"key-1", b"", durability=0, flags=TOMBSTONE, context=read_context(harness, b"key-1")
    )
    harness.put(b"short", durability=0, ttl=1_000)
    harness.put(b"long", durability=0, ttl=60_000_000)
    harness.put(b"other", durability=0, sort_key=b"sorted")
    harness.client.take()
    harness.advance(10_000)
    response = read_page(harness, query())
    assert sorted(response.keys) == [
        (b"key-0", b""),
        (b"key-2", b""),
        (b"long", b""),
        (b"other", b"sorted"),
    ]
    assert read_page(harness, query(prefix=b"lo")).keys == [(b"long", b"")]
    harness.node.peer_clocks.on_response(2, harness.env.now, harness.env.wall + 60_000_000)
    response = read_page(harness, query(prefix=b"sh"))
    assert response.keys == [(b"short", b"")], "a node with a skewed clock expires nothing"


def read_context(harness: OneNode, key: bytes) -> bytes:
    harness.client.take()
    harness.get(key)
    return harness.client.found().context


def test_listing_page_ends_after_scanning_the_maximum_number_of_records() -> None:
    harness = node_with_keys(EXAMINED_MAX + ROWS_MAX)
    response = read_page(harness, query(prefix=b"none"), 10_000_000)
    assert response.keys == []
    assert response.start
    response = read_page(harness, query(prefix=b"none", start=response.start))
    assert (response.keys, response.start) == ([], b"")


def test_invalid_listing_query_is_rejected() -> None:
    harness = node_with_keys(1)
    for request, code in (
        (KeysQuery(5, b"no table", b"", b"", 10), UNKNOWN_TABLE),
        (KeysQuery(5, DEFAULT_TABLE_ID, b"", b"", 10, r=2), BAD_REQUEST),
        (query(limit=0), BAD_REQUEST),
        (query(limit=1001), BAD_REQUEST),
        (query(start=b"\0lease"), BAD_REQUEST),
        (query(start=SPACE_HINTS), BAD_REQUEST),
        (query(start=b"\x01"), BAD_REQUEST),
    ):
        refused = harness.answer_to(request, ControlRefused)
        assert refused.code == code


def test_concurrent_listings_are_limited() -> None:
    harness = node_with_keys(1)
    for _ in range(LISTINGS_MAX):
        harness.question(query())
    refused = harness.answer_to(query(), ControlRefused)
    assert refused.code == OVERLOADED
    harness.advance(1_000_000)
    assert len(harness.client.take()) == LISTINGS_MAX
    assert read_page(harness, query()).keys


def test_listing_returns_only_keys_of_the_requested_table() -> None:
    harness = node_with_keys(3)
    table = harness.create("carts", durability="none")
    harness.put(b"cart", table=table)
    harness.client.take()
    assert sorted(read_page(harness, query()).keys) == [
        (b"key-%d" % number, b"") for number in range(3)
    ]
    assert read_page(harness, KeysQuery(5, table, b"", b"", 10)).keys == [(b"cart", b"")]


def cluster_with_keys(count: int) -> tuple[Cluster, list[bytes]]:
    cluster = Cluster(count=5, n=3, volatile=(1, 2, 3, 4, 5))
    keys = [b"key-%d" % number for number in range(count)]
    for key in keys:
        cluster[1].put(key, durability=0, w=2)
        cluster.settle()
    cluster[1].client.take()
    return cluster, keys


def run(cluster: Cluster, rounds: int = 400) -> None:
    for _ in range(rounds):
        cluster.settle()
        for member in cluster.nodes:
            cluster[member].advance(1_000)


def test_listing_uses_another_owner_when_one_is_down() -> None:
    cluster, keys = cluster_with_keys(60)
    harness = cluster[1]
    cluster.stop(2)
    harness.question(query())
    run(cluster)
    response = harness.client.message(KeysAnswer)
    assert len(response.keys) == len(keys)


def test_page_reports_a_partition_without_available_owners() -> None:
    harness = OneNode(count=3, n=1, durable=False)
    mine = harness.ring.partitions_of(1)
    first_other = next(p for p in range(harness.ring.partitions) if p not in mine)
    harness.question(query())
    harness.advance(SCAN_TIMEOUT.us * 2)
    response = harness.client.message(KeysAnswer)
    assert f"partition {first_other} " in response.text
    assert harness.ring.partition_of_engine_key(response.start.ljust(3, b"\0")) == first_other


def last_peer_query(harness: OneNode) -> KeyScanQuery:
    return next(
        message for _, message in reversed(harness.env.sent) if isinstance(message, KeyScanQuery)
    )


def test_response_to_a_query_from_before_restart_is_ignored(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    before = OneNode(count=2, n=1, durable=False)
    before.question(query())
    before.advance(1_000_000)
    old_request = last_peer_query(before)
    monkeypatch.setattr(recording, "count_from", lambda _: itertools.count(1000))  # A new nonce.
    harness = OneNode(count=2, n=1, durable=False)
    harness.question(query())
    harness.advance(1_000_000)
    request = last_peer_query(harness)
    assert request.ranges == old_request.ranges
    old = ScannedRange(request.ranges[0][1], Standing.COMPLETE, [(b"old", b"")], [], [])
    harness.node.on_control(2, KeyScanResponse(old_request.request, [old], request.epoch))
    assert harness.client.payloads == []
    harness.node.on_control(2, KeyScanResponse(request.request, [], request.epoch, "full"))
    response = harness.client.message(KeysAnswer)
    assert response.keys == []


def scan_of_ring(harness: OneNode, request: int, limit: int) -> KeyScanQuery:
    ranges = [(SPACE_RECORDS, SPACE_HINTS)]
    return KeyScanQuery(request, DEFAULT_TABLE_ID, b"", ranges, limit, harness.ring.epoch)


def test_node_lists_its_local_keys_for_a_peer() -> None:
    harness = node_with_keys(10, OneNode(durable=False).connect())
    harness.env.sent.clear()
    harness.node.on_control(2, scan_of_ring(harness, 9, 4))
    harness.node.on_control(2, scan_of_ring(harness, 10, 0))
    harness.advance(100_000)
    responses = [message for _, message in harness.env.sent if isinstance(message, KeyScanResponse)]
    refused, response = responses
    assert (refused.request, bool(refused.text)) == (10, True)
    (scanned,) = response.ranges
    assert (response.request, len(scanned.keys), response.text) == (9, 4, "")
    assert b"\x01" < scanned.end < SPACE_HINTS


def test_engine_failure_fails_the_whole_local_key_listing() -> None:
    """Otherwise the keys that the member read before the failure would be missing from the page."""
    harness = node_with_keys(2 * ROWS_MAX, OneNode(durable=False).connect())
    harness.env.sent.clear()
    harness.node.on_control(2, scan_of_ring(harness, 9, 1000))
    assert harness.node.feature(KeyListing).scans.work_for(ROWS_MAX * RECORD_READ)

    def fail(*_: object) -> list[tuple[bytes, bytes]]:
        raise EngineFailed("a bad disk")

    harness.store.scan_runs = fail
    harness.node.feature(KeyListing).scans.work_for(ROWS_MAX * RECORD_READ)
    assert harness.env.sent == [(2, KeyScanResponse(9, [], harness.ring.epoch, "a bad disk"))]


def test_node_that_is_catching_up_lists_all_its_partitions_in_one_response() -> None:
    """Responding one partition at a time would give the client a separate page for
    each partition.
    """
    harness = node_with_keys(10, OneNode(durable=False).connect())
    for partition in range(0, harness.ring.partitions, 2):
        harness.node.catch_up.on_record_lost(partition)
    harness.node.on_control(2, scan_of_ring(harness, 9, 100))
    harness.advance(100_000)
    (response,) = (
        message for _, message in harness.env.sent if isinstance(message, KeyScanResponse)
    )
    (scanned,) = response.ranges
    assert (len(scanned.keys), scanned.end) == (10, SPACE_HINTS)
