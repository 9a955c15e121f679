"""Tests the limits that a client request must satisfy before anything is written."""

from functools import partial
from typing import Any

import pytest
from msgspec.structs import replace

import kvorum
from kvorum.base.config import NodeConfig
from kvorum.errors import BAD_REQUEST, OVERLOADED, QUORUM_NOT_MET, TOO_LARGE, UNKNOWN_TABLE
from kvorum.model.records.record import Value, split_values
from kvorum.model.records.stored_record import record_of
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.protocol.requests.validation import TTL_MAX_US
from kvorum.testing import Cluster
from kvorum.wire.client_frames import (
    ABSOLUTE_EXPIRY,
    GET_HEAD_BYTES,
    PUT_HEAD_BYTES,
    REPEATABLE,
    TOMBSTONE,
    get_frame,
    put_frame,
)
from kvorum.wire.framing import LENGTH_BYTES, FrameInvalid
from tests.support.fakes.recording import OneNode, Refusal
from tests.support.members import some_topology
from tests.support.mentions import assert_mentions

SMALL = NodeConfig(
    partition_key_bytes_max=8, sort_key_bytes_max=4, value_bytes_max=16, context_bytes_max=64
)
RETRY_WINDOW_US = NodeConfig().retry_window_ms * 1000
REQUEST_TIMEOUT_US = NodeConfig().request_timeout_ms * 1000


def refusal_of(harness: OneNode, code: int) -> str:
    outcome = harness.client.refused()
    assert outcome.code == code
    assert harness.client.in_flight == 0
    assert harness.store.get(harness.key()) is None
    return outcome.text


@pytest.mark.parametrize("kind", ["put", "get"])
@pytest.mark.parametrize(
    ("code", "terms", "arguments"),
    [
        (UNKNOWN_TABLE, ["no table", b"no table".hex()], {"table": b"no table"}),
        (TOO_LARGE, ["partition key", "9 bytes", "8"], {"key": b"123456789"}),
        (TOO_LARGE, ["sort key", "5 bytes", "4"], {"sort_key": b"12345"}),
        (BAD_REQUEST, ["partition key", "empty"], {"key": b""}),
    ],
    ids=["table", "key", "sort key", "empty"],
)
def test_request_with_unknown_table_or_invalid_key_is_refused(
    kind: str, code: int, terms: list[str], arguments: dict[str, Any]
) -> None:
    harness = OneNode(config=SMALL).connect()
    getattr(harness, kind)(**arguments)
    assert_mentions(refusal_of(harness, code), *terms)
    assert getattr(harness.env.counters, f"{kind}s") == 1
    assert getattr(harness.env.counters, f"{kind}s_refused") == 1


@pytest.mark.parametrize(
    ("code", "text", "arguments"),
    [
        (TOO_LARGE, "the value has 17 bytes", {"value": b"x" * 17}),
        (TOO_LARGE, "the context has 65 bytes", {"context": b"x" * 65}),
        (BAD_REQUEST, "w=4: must lie between 1 and n=3", {"w": 4}),
        (BAD_REQUEST, "durability 4 is unknown", {"durability": 4}),
        (BAD_REQUEST, "a delete must not have a value", {"flags": TOMBSTONE}),
        (BAD_REQUEST, "a time to live of", {"ttl": TTL_MAX_US + 1}),
        (BAD_REQUEST, "the expiry time must be at most", {"ttl": ABSOLUTE_EXPIRY + (1 << 60)}),
    ],
    ids=["value", "context", "w", "durability", "delete", "ttl", "moment"],
)
def test_put_with_invalid_arguments_is_refused(
    code: int, text: str, arguments: dict[str, Any]
) -> None:
    harness = OneNode(config=SMALL).connect()
    harness.put(**arguments)
    assert text in refusal_of(harness, code)


def put_payload(**lengths: int) -> bytes:
    frame = put_frame(
        1, 0, DEFAULT_TABLE_ID, b"key", b"", b"", b"value", b"", b"client 1", 1, 0, 0, 0, 0, 0, 0
    )
    payload = bytearray(frame[LENGTH_BYTES:])
    if "key" in lengths:
        payload[2:4] = lengths["key"].to_bytes(2, "little")
    return bytes(payload)


@pytest.mark.parametrize(
    "payload",
    [
        put_payload()[: PUT_HEAD_BYTES - 1],
        put_payload(key=9),
        get_frame(1, 0, DEFAULT_TABLE_ID, b"", b"", 0, 0)[LENGTH_BYTES : 3 + GET_HEAD_BYTES],
        get_frame(1, 0, DEFAULT_TABLE_ID, b"key", b"", 0, 0)[LENGTH_BYTES:-1],
        get_frame(1, 0, DEFAULT_TABLE_ID, b"key", b"", 0, 0)[LENGTH_BYTES:] + b"x",
    ],
    ids=["put head", "put body", "get head", "get body", "more than a get"],
)
def test_frame_with_inconsistent_lengths_is_rejected(payload: bytes) -> None:
    with pytest.raises(FrameInvalid, match="truncated"):
        OneNode().node.on_client(OneNode().client, payload)


def test_put_older_than_the_retry_window_has_unknown_outcome() -> None:
    harness = OneNode().connect()
    harness.put(age=RETRY_WINDOW_US, flags=REPEATABLE)
    harness.accepts(2)
    harness.sync()
    harness.client.stored()
    harness.put(age=RETRY_WINDOW_US + 1, flags=REPEATABLE)
    outcome = harness.client.unknown()
    assert "too long ago" in outcome.text
    assert harness.env.counters.retries_expired == 1


def test_put_older_than_the_request_timeout_is_not_written() -> None:
    harness = OneNode().connect()
    harness.put(age=REQUEST_TIMEOUT_US, w=1, durability=0)
    harness.client.stored()
    harness.put(key=b"bob", age=REQUEST_TIMEOUT_US + 1)
    assert "too long ago" in harness.client.unknown().text
    assert harness.store.get(harness.key(b"bob")) is None


def test_put_with_send_time_far_in_the_future_is_refused() -> None:
    harness = OneNode().connect()
    harness.put(age=-RETRY_WINDOW_US, w=1, durability=0)
    harness.client.stored()
    harness.put(key=b"bob", age=-RETRY_WINDOW_US - 1)
    outcome = harness.client.refused()
    assert "reconnect" in outcome.text


@pytest.mark.parametrize("kind", ["put", "get"])
@pytest.mark.parametrize(
    "config",
    [NodeConfig(requests_in_flight_max=2), NodeConfig(requests_in_flight_per_client_max=2)],
    ids=["all", "one client"],
)
def test_request_beyond_the_in_flight_limit_is_refused_immediately(
    kind: str, config: NodeConfig
) -> None:
    harness = OneNode(config=config).connect()
    for number in range(2):
        harness.put(key=b"%d" % number, w=3)
    assert harness.node.requests.in_flight == 2
    getattr(harness, kind)()
    outcome = harness.client.refused()
    assert (outcome.code, harness.env.counters.overloads) == (OVERLOADED, 1)
    harness.advance(5_010_000)
    assert len(harness.client.outcomes()) == 2
    harness.put(w=1, durability=0)
    harness.client.stored()


def test_forwarded_requests_count_toward_the_in_flight_limit() -> None:
    harness = OneNode(count=4, config=NodeConfig(requests_in_flight_per_client_max=1)).connect()
    key = next(
        key
        for key in (b"%d" % number for number in range(1000))
        if 1 not in harness.ring.owners_of_engine_key(harness.key(key))
    )
    harness.get(key=key)
    harness.get(key=key)
    outcome = harness.client.refused()
    assert outcome.code == OVERLOADED
    assert harness.client.in_flight == 1


def test_put_is_refused_when_the_deduplication_table_is_full() -> None:
    harness = OneNode(config=NodeConfig(remembered_puts_max=2)).connect()
    for _ in range(3):
        harness.put(key=b"bob", w=1, durability=0)
    (_, outcome) = harness.client.outcomes()[-1]
    assert isinstance(outcome, Refusal)
    assert "have not confirmed" in outcome.text
    harness.advance(2 * RETRY_WINDOW_US + 1_000_000)
    harness.put(key=b"bob", w=1, durability=0)
    harness.client.stored()


def test_put_is_refused_if_the_new_node_identity_cannot_be_written_to_disk() -> None:
    harness = OneNode().restart().connect()
    harness.disk.free_bytes = 0
    harness.put(w=1, durability=0)
    assert "this node's data directory cannot be written" in refusal_of(harness, OVERLOADED)


@pytest.mark.parametrize("left", [5_000_001, -7])
def test_put_accepts_an_absolute_expiry_time(left: int) -> None:
    harness = OneNode().connect()
    expiry = harness.env.wall + left
    harness.put(ttl=ABSOLUTE_EXPIRY + expiry)
    [value] = split_values(record_of(harness.store.get(harness.key()) or b""))
    assert Value(value).expiry == expiry


@pytest.mark.parametrize("nodes", [1, 2])
def test_only_the_write_quorum_of_a_table_is_lowered_to_the_number_of_nodes(nodes: int) -> None:
    with Cluster(nodes) as cluster, cluster.client() as client:
        client.create_table("carts", w=3)
        carts = client.table("carts")
        assert carts.set("ann", b"book").w == carts.set("ann", b"book", w=nodes).w == nodes
        for write in (partial(carts.set, "ann", b"pen"), partial(carts.delete, "ann")):
            with pytest.raises(kvorum.BadRequest, match=f"w={nodes + 1}"):
                write(w=nodes + 1)
        assert carts["ann"] == b"book"


def test_own_write_quorum_is_refused_until_a_new_node_owns_the_key() -> None:
    topology = replace(some_topology(2, 3), members=some_topology(3, 3).members)
    harness = OneNode(topology=topology).connect(2, 3)
    harness.put(w=3)
    assert_mentions(refusal_of(harness, QUORUM_NOT_MET), "owners", "moved")
    assert harness.node.store.get(harness.key()) is None
