"""Tests the rate limits of tables: which requests count, and how limits are set and removed."""

import pytest

from kvorum.errors import BAD_REQUEST, THROTTLED
from kvorum.model.rate_limits import BYTES, REQUESTS, subject_of
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.model.users import AclRegister
from kvorum.wire.client_frames import unpack_failure
from kvorum.wire.messages import (
    ControlRefused,
    Message,
    TableAnswer,
    TableCreate,
    TableDrop,
    TableSet,
)
from kvorum.wire.messages.listing import KeysQuery
from tests.support.fakes.recording import OneNode, RecordingPort, Refusal
from tests.support.fakes.wired_nodes import Cluster
from tests.support.mentions import assert_mentions

SECOND = 1_000_000


def single_node() -> OneNode:
    return OneNode(count=1, n=1, durable=False)


def table_response(harness: OneNode, request: Message) -> TableAnswer:
    harness.question(request)
    if harness.disk is not None:
        harness.sync()
    response = harness.client.message(TableAnswer)
    return response


def refusal_text(harness: OneNode, request: Message) -> str:
    response = harness.answer_to(request, ControlRefused)
    assert response.code == BAD_REQUEST
    return response.text


def limits(response: TableAnswer) -> dict[str, int]:
    return {limit.tables: limit.last for limit in response.limits}


def send_gets(harness: OneNode, requests: int) -> int:
    """Send ``requests`` gets, and return how many of them were throttled."""
    for _ in range(requests):
        harness.get()
    return count_throttled(harness)


def count_throttled(harness: OneNode) -> int:
    outcomes = [outcome for _, outcome in harness.client.outcomes()]
    return sum(isinstance(result, Refusal) and result.code == THROTTLED for result in outcomes)


def test_rate_limit_of_a_table_is_shared_by_all_clients() -> None:
    harness = single_node()
    table = table_response(harness, TableCreate(1, "carts", limits=[(REQUESTS, 4)])).tables[0]
    others = [RecordingPort() for _ in range(3)]
    for client in others:
        harness.put(table=table.id, client=client)
        harness.get(table=table.id, client=client)
    responses = [payload for client in others for payload in client.take()]
    harness.client.payloads = responses[4:]
    first, second = (outcome for _, outcome in harness.client.outcomes())
    assert isinstance(first, Refusal)
    assert first.code == THROTTLED
    assert_mentions(first.text, "table carts", "4/s", "251 ms")
    assert second == first
    assert send_gets(harness, 9) == 0, "other tables have no limit"
    harness.advance(251_000)
    harness.question(KeysQuery(7, table.id, b"", b"", 1))
    harness.client.take()
    harness.question(KeysQuery(8, table.id, b"", b"", 1))
    assert unpack_failure(harness.client.take()[0], 0)[1:] == (THROTTLED, 250, 8)
    assert harness.env.counters.throttled == 3
    counts = harness.env.counters.tables[table.id]
    assert (counts.put.denied, counts.get.denied, counts.get.refused) == (1, 1, 0)


def test_large_response_counts_toward_both_rate_limit_and_backpressure() -> None:
    harness = OneNode().connect()
    harness.put(value=bytes(5000), durability=0, w=1)
    harness.accepts(2)
    harness.accepts(3)
    harness.client.take()
    limit = AclRegister(subject_of(DEFAULT_TABLE_ID), BYTES, last=1000, version=(1, 1))
    harness.node.tables.learn([], [limit])
    harness.get(r=2)
    assert harness.client.awaited_bytes > 5000
    assert harness.client.in_flight == 1
    harness.accepts(2)
    harness.accepts(3)
    assert (harness.client.awaited_bytes, harness.client.in_flight) == (0, 0)
    response_bytes = len(harness.client.take()[0])
    harness.advance(response_bytes * 1000 - 2 * SECOND)
    assert send_gets(harness, 1) == 1
    harness.advance(2 * SECOND)
    assert send_gets(harness, 1) == 0


def test_forwarded_request_does_not_count_toward_rate_limit_of_the_owner() -> None:
    cluster = Cluster(count=4, n=1)
    cluster[1].question(TableSet(1, "default", limits=[(REQUESTS, 2)]))
    cluster.settle()
    cluster.sync()
    cluster.settle()
    cluster[1].client.take()
    key = cluster[1].owned_key(owned=False)
    (owner,) = cluster[1].owners_of(key)
    for member in (1, owner):  # Each node has its own token bucket.
        for _ in range(3):
            cluster[member].get(key)
        cluster.settle()
        assert count_throttled(cluster[member]) == 1, member


def test_rate_limit_survives_rename_and_is_removed_when_table_is_dropped() -> None:
    harness = OneNode(count=1, n=1)
    table = table_response(harness, TableCreate(1, "carts", limits=[(REQUESTS, 1)])).tables[0]
    renamed = table_response(harness, TableSet(2, "carts", new_name="baskets"))
    assert limits(renamed) == {REQUESTS: 1}
    assert limits(table_response(harness, TableCreate(3, "carts"))) == {}
    harness.restart()
    assert harness.node.rate_limiter.limited_tables == {table.id: subject_of(table.id)}
    table_response(harness, TableDrop(4, "baskets"))
    assert harness.node.rate_limiter.limited_tables == {}, "a dropped table needs no rate limiting"
    harness.restart()
    assert harness.node.rate_limiter.limited_tables == {}


def test_creating_an_existing_table_compares_only_the_specified_limits() -> None:
    harness = single_node()
    table_response(harness, TableCreate(1, "carts", limits=[(REQUESTS, 5)]))
    assert limits(table_response(harness, TableCreate(2, "carts"))) == {REQUESTS: 5}
    assert limits(table_response(harness, TableCreate(3, "carts", limits=[(REQUESTS, 5)]))) == {
        REQUESTS: 5
    }
    text = refusal_text(harness, TableCreate(4, "carts", limits=[(REQUESTS, 6), (BYTES, 1000)]))
    assert_mentions(text, "5/s", "6/s", "none", "1kB/s")


@pytest.mark.parametrize("limit", [(REQUESTS, -1), (BYTES, 1 << 60), ("@monitor", 1), ("", 1)])
def test_invalid_rate_limit_is_refused(limit: tuple[str, int]) -> None:
    harness = single_node()
    for request in (
        TableCreate(1, "carts", limits=[limit]),
        TableSet(1, "default", limits=[limit]),
    ):
        assert_mentions(
            refusal_text(harness, request),
            f"{limit[0].lstrip('@')}={limit[1]}",
            "requests or bytes",
        )
