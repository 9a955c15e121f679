"""Key listing returns pages in ring order, read from any available owner."""

import pytest

from kvorum.errors import BAD_REQUEST, OVERLOADED, UNKNOWN_TABLE
from kvorum.features.list_keys import EXAMINED_MAX, LISTINGS_MAX, OWNER_TIMEOUT_US, KeyListing
from kvorum.model.key_hashing import SPACE_HINTS, SPACE_RECORDS
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.protocol.background_scheduler import RECORD_READ
from kvorum.protocol.replicas.scanner import ROWS_MAX
from kvorum.storage.engine import EngineFailed
from kvorum.wire.client_frames import TOMBSTONE
from kvorum.wire.messages import ControlRefused
from kvorum.wire.messages.listing import KeysAnswer, KeysQuery, LocalKeysQuery, LocalKeysResponse
from tests.support.fakes import recording
from tests.support.fakes.recording import OneNode
from tests.support.fakes.wired_nodes import Cluster


def query(prefix: bytes = b"", start: bytes = b"", limit: int = 1000) -> KeysQuery:
    return KeysQuery(5, DEFAULT_TABLE_ID, prefix, start, limit)


def filled(count: int, one: OneNode | None = None) -> OneNode:
    one = one or OneNode(count=1, n=1, durable=False)
    for number in range(count):
        one.put(b"key-%d" % number, durability=0)
    one.client.take()
    return one


def page(one: OneNode, asked: KeysQuery, patience: int = 1_000_000) -> KeysAnswer:
    one.question(asked)
    one.advance(patience)
    answer = one.client.message(KeysAnswer)
    assert answer.request == asked.request
    return answer


def test_only_keys_with_a_value_count() -> None:
    one = filled(3)
    one.put(b"key-1", b"", durability=0, flags=TOMBSTONE, context=one_context(one, b"key-1"))
    one.put(b"short", durability=0, ttl=1_000)
    one.put(b"long", durability=0, ttl=60_000_000)
    one.put(b"other", durability=0, sort_key=b"sorted")
    one.client.take()
    one.advance(10_000)
    answer = page(one, query())
    assert sorted(answer.keys) == [
        (b"key-0", b""),
        (b"key-2", b""),
        (b"long", b""),
        (b"other", b"sorted"),
    ]
    assert page(one, query(prefix=b"lo")).keys == [(b"long", b"")]
    one.node.clocks.on_response(2, one.env.now, one.env.wall + 60_000_000)
    answer = page(one, query(prefix=b"sh"))
    assert answer.keys == [(b"short", b"")], "by a clock that is off nothing has expired"


def one_context(one: OneNode, key: bytes) -> bytes:
    one.client.take()
    one.get(key)
    return one.client.found().context


def test_a_page_ends_when_enough_has_been_looked_at() -> None:
    one = filled(EXAMINED_MAX + ROWS_MAX)
    answer = page(one, query(prefix=b"none"), 10_000_000)
    assert answer.keys == []
    assert answer.start
    answer = page(one, query(prefix=b"none", start=answer.start))
    assert (answer.keys, answer.start) == ([], b"")


def test_what_cannot_be_listed_is_refused() -> None:
    one = filled(1)
    for asked, code in (
        (KeysQuery(5, b"no table", b"", b"", 10), UNKNOWN_TABLE),
        (query(limit=0), BAD_REQUEST),
        (query(limit=1001), BAD_REQUEST),
        (query(start=b"\0lease"), BAD_REQUEST),
        (query(start=SPACE_HINTS), BAD_REQUEST),
        (query(start=b"\x01"), BAD_REQUEST),
    ):
        refused = one.answer_to(asked, ControlRefused)
        assert refused.code == code


def test_so_many_listings_at_a_time() -> None:
    one = filled(1)
    for _ in range(LISTINGS_MAX):
        one.question(query())
    refused = one.answer_to(query(), ControlRefused)
    assert refused.code == OVERLOADED
    one.advance(1_000_000)
    assert len(one.client.take()) == LISTINGS_MAX
    assert page(one, query()).keys


def test_a_listing_names_the_keys_of_its_own_table_and_no_other() -> None:
    one = filled(3)
    table = one.create("carts", durability="none")
    one.put(b"cart", table=table)
    one.client.take()
    assert sorted(page(one, query()).keys) == [(b"key-%d" % number, b"") for number in range(3)]
    assert page(one, KeysQuery(5, table, b"", b"", 10)).keys == [(b"cart", b"")]


def cluster_with_keys(count: int) -> tuple[Cluster, list[bytes]]:
    cluster = Cluster(count=5, n=2, volatile=(1, 2, 3, 4, 5))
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


def test_another_owner_stands_in_for_one_that_is_silent_or_gone() -> None:
    cluster, keys = cluster_with_keys(60)
    one = cluster[1]
    cluster.stop(2)
    one.question(query())
    run(cluster)
    answer = one.client.message(KeysAnswer)
    assert len(answer.keys) == len(keys)


def test_where_nobody_answers_the_page_says_so() -> None:
    one = OneNode(count=3, n=1, durable=False)
    mine = one.ring.partitions_of(1)
    first_other = next(p for p in range(one.ring.partitions) if p not in mine)
    one.question(query())
    one.advance(OWNER_TIMEOUT_US * 2)
    answer = one.client.message(KeysAnswer)
    assert answer.text == f"no owner of partition {first_other} can list its keys"
    assert one.ring.partition_of_engine_key(answer.start.ljust(3, b"\0")) == first_other


def asked_of_others(one: OneNode) -> LocalKeysQuery:
    return next(each for _, each in reversed(one.env.sent) if isinstance(each, LocalKeysQuery))


def test_an_answer_to_the_start_before_is_not_taken_for_one_to_this_start(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    before = OneNode(count=2, n=1, durable=False)
    before.question(query())
    before.advance(1_000_000)
    owed = asked_of_others(before)
    monkeypatch.setattr(recording, "WALL", recording.WALL + 1_000)
    one = OneNode(count=2, n=1, durable=False)
    one.question(query())
    one.advance(1_000_000)
    asked = asked_of_others(one)
    assert asked.end == owed.end
    one.node.on_control(2, LocalKeysResponse(owed.request, [(b"old", b"")], owed.end, ""))
    assert one.client.payloads == []
    one.node.on_control(2, LocalKeysResponse(asked.request, [(b"new", b"")], asked.start, "full"))
    answer = one.client.message(KeysAnswer)
    assert answer.keys == []


def test_a_member_is_told_what_is_here() -> None:
    one = filled(10, OneNode(durable=False).connect())
    one.env.sent.clear()
    one.node.on_control(2, LocalKeysQuery(9, DEFAULT_TABLE_ID, b"", b"", b"\xff", 4))
    one.node.on_control(2, LocalKeysQuery(10, DEFAULT_TABLE_ID, b"", b"", b"\xff", 0))
    one.advance(100_000)
    answers = [each for _, each in one.env.sent if isinstance(each, LocalKeysResponse)]
    refused, answer = answers
    assert (refused.request, bool(refused.text)) == (10, True)
    assert (answer.request, len(answer.keys), answer.text) == (9, 4, "")
    assert b"\x01" < answer.start < SPACE_HINTS


def test_a_member_whose_engine_fails_in_a_range_tells_of_none_of_it() -> None:
    """Otherwise the keys that the member read before the failure would be missing from the page."""
    one = filled(2 * ROWS_MAX, OneNode(durable=False).connect())
    one.env.sent.clear()
    one.node.on_control(
        2, LocalKeysQuery(9, DEFAULT_TABLE_ID, b"", SPACE_RECORDS, SPACE_HINTS, 1000)
    )
    assert one.node.feature(KeyListing).work_for(ROWS_MAX * RECORD_READ)

    def fail(*_: object) -> list[tuple[bytes, bytes]]:
        raise EngineFailed("a bad disk")

    one.store.scan_runs = fail
    one.node.feature(KeyListing).work_for(ROWS_MAX * RECORD_READ)
    assert one.env.sent == [(2, LocalKeysResponse(9, [], SPACE_RECORDS, "a bad disk"))]


def test_a_member_that_catches_up_tells_of_all_that_it_serves_at_once() -> None:
    """Responding one partition at a time would give the client a separate page for
    each partition.
    """
    one = filled(10, OneNode(durable=False).connect())
    for partition in range(0, one.ring.partitions, 2):
        one.node.catch_up.on_record_lost(partition)
    one.node.on_control(2, LocalKeysQuery(9, DEFAULT_TABLE_ID, b"", b"", SPACE_HINTS, 100))
    one.advance(100_000)
    (answer,) = (each for _, each in one.env.sent if isinstance(each, LocalKeysResponse))
    assert (len(answer.keys), answer.start) == (10, SPACE_HINTS)
