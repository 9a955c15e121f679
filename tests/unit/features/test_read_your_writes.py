"""Read-your-writes gets: which nodes they contact, how long they wait, and what they reject."""

import pytest

from kvorum.client.api.crdt_types import counter_change, map_change, set_change
from kvorum.client.arguments import BYTES
from kvorum.errors import BAD_CONTEXT, BAD_REQUEST, OVERLOADED, QUORUM_NOT_MET, UNKNOWN_TABLE
from kvorum.features.read_your_writes import ReadYourWrites
from kvorum.model.cluster.peer_selection import on_demand_members
from kvorum.model.records.causal_context import ABSENT, context_of_dots
from kvorum.model.records.version_vector import DotSet
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.wire.batch_client import OK
from kvorum.wire.client_frames import CHANGE, TOMBSTONE
from kvorum.wire.messages import ControlRefused, TableDrop
from kvorum.wire.messages.read_your_writes import AfterQuery
from tests.support.fakes.recording import OneNode, a_record
from tests.support.fakes.wired_nodes import Cluster
from tests.support.members import some_topology
from tests.support.records import BOOK, dot

KEY = b"alice"
SECOND = 1_000_000


def query(
    context: bytes, r: int = 1, table: bytes = DEFAULT_TABLE_ID, key: bytes = KEY, sloppy: int = 255
) -> AfterQuery:
    return AfterQuery(7, table, key, b"", context, r, sloppy)


def put_to_one_member(cluster: Cluster, at: int, value: bytes = b"book") -> bytes:
    """Write a value to a single member without replicating it, and return the write's context."""
    cluster.stop(at)
    harness = cluster[at]
    harness.put(KEY, value, durability=0, w=1, sloppy=0)
    harness.end_turn()
    return harness.client.stored().context


def reconnect(cluster: Cluster, at: int) -> None:
    for other in cluster.nodes:
        if other != at:
            cluster.join(at, other)
            cluster.join(other, at)


def read(cluster: Cluster, at: int, request: AfterQuery) -> None:
    cluster[at].question(request)
    for _ in range(5):
        cluster.settle()
        cluster.advance(1)


def test_get_contacts_no_peer_if_the_local_record_has_the_write() -> None:
    harness = OneNode().connect()
    harness.put(w=1, durability=0)
    context = harness.client.stored().context
    for member in harness.others:
        harness.accepts(member)
    harness.question(query(context))
    assert harness.client.found().values == (b"book",)
    assert all(not harness.asked(member) for member in harness.others)


def test_get_finds_a_write_that_only_one_other_owner_has() -> None:
    cluster = Cluster()
    context = put_to_one_member(cluster, 2)
    reconnect(cluster, 2)
    cluster[1].get(r=1)
    assert not cluster[1].client.found().known
    read(cluster, 1, query(context))
    assert cluster[1].client.found().values == (b"book",)
    assert cluster.values(1) == [b"book"], "read repair updates the local replica"


def test_non_owner_coordinates_the_read() -> None:
    cluster = Cluster(5)
    owner = cluster[1].owners_of(KEY)[0]
    non_owner = next(
        candidate for candidate in cluster.nodes if candidate not in cluster[1].owners_of(KEY)
    )
    cluster[owner].put(KEY, w=3, durability=0)
    cluster.settle()
    read(cluster, non_owner, query(cluster[owner].client.stored().context))
    assert cluster[non_owner].client.found().values == (b"book",)
    assert cluster[non_owner].env.counters.own_repairs == 0


@pytest.mark.parametrize("sloppy", [0, 1])
def test_get_finds_a_write_that_exists_only_as_a_hint(sloppy: int) -> None:
    cluster = Cluster(5)
    first, *others = cluster[1].owners_of(KEY)
    for owner in others:
        cluster.stop(owner)
    cluster[first].put(KEY, w=2, durability=0)
    cluster.settle()
    context = cluster[first].client.stored().context
    cluster.stop(first)
    fallback = next(
        candidate
        for candidate in cluster[1].fallbacks_of(KEY)
        if cluster[candidate].node.hints.count
    )
    cluster.join(others[0], others[1])
    # Connect in one direction only, so that the hint cannot be handed off.
    cluster.join(others[0], fallback)
    read(cluster, others[0], query(context, sloppy=sloppy))
    assert cluster[others[0]].client.found().values == (b"book",)


def test_get_waits_for_an_unavailable_member_and_retries_when_it_returns() -> None:
    cluster = Cluster()
    context = put_to_one_member(cluster, 2)
    read(cluster, 1, query(context))
    cluster.advance(2 * SECOND)
    assert cluster[1].client.take() == []
    reconnect(cluster, 2)
    cluster.advance(SECOND // 2)
    assert cluster[1].client.found().values == (b"book",)
    assert cluster[1].client.in_flight == 0


def test_get_fails_at_the_request_timeout_if_the_write_is_unreachable() -> None:
    cluster = Cluster()
    context = put_to_one_member(cluster, 2)
    read(cluster, 1, query(context))
    cluster.advance(cluster[1].config.request_timeout_ms * 1000 - 10_000)
    assert cluster[1].client.take() == []
    cluster.advance(SECOND // 5)
    refused = cluster[1].client.message(ControlRefused)
    assert refused.code == QUORUM_NOT_MET
    assert "; b may have it. Retry" in refused.text
    assert cluster[1].client.in_flight == 0
    get_count = cluster[1].env.counters.gets
    assert get_count == 1, "retry rounds are not counted as gets"


def test_waiting_get_ends_on_client_disconnect_or_node_shutdown() -> None:
    cluster = Cluster()
    context = put_to_one_member(cluster, 2)
    harness = cluster[1]
    read(cluster, 1, query(context))
    cluster.advance(SECOND)
    harness.client.closed = True
    cluster.advance(SECOND)
    assert harness.client.in_flight == 0
    harness.client.closed = False
    read(cluster, 1, query(context))
    cluster.advance(SECOND)
    harness.node.feature(ReadYourWrites).on_stop()
    assert harness.client.message(ControlRefused).code == QUORUM_NOT_MET
    assert harness.client.in_flight == 0


def test_get_waits_for_a_purged_delete_only_while_a_replica_is_unavailable() -> None:
    cluster = Cluster()
    harness = cluster[1]
    harness.put(KEY, w=3, durability=0)
    cluster.settle()
    context = harness.client.stored().context
    harness.put(KEY, b"", context, w=3, durability=0, flags=TOMBSTONE)
    cluster.live(60)
    harness.client.take()
    assert harness.store.get(harness.key()) is None, "the tombstone is reaped"
    cluster.stop(3)
    read(cluster, 1, query(context))
    cluster.advance(SECOND)
    assert harness.client.take() == [], "member 3 may have the write"
    reconnect(cluster, 3)
    cluster.advance(SECOND)
    result = harness.client.found()
    assert not result.known
    read(cluster, 1, query(result.context))
    assert not harness.client.found().known


def test_read_your_writes_works_for_crdt_and_last_write_wins_tables() -> None:
    cluster = Cluster()
    elements = {
        "set": set_change(BYTES, [b"vip"], []),
        "map": map_change(BYTES, {"pen": b"1"}, []),
        "counter": counter_change(3),
    }
    for resolution, change in elements.items():
        table = cluster.create(resolution, resolution=resolution, r=1)
        cluster.stop(2)
        harness = cluster[2]
        kind = resolution.encode()
        for _ in range(2):  # An actor's first write and its later writes are encoded differently.
            harness.put(
                KEY,
                change,
                w=1,
                durability=0,
                flags=TOMBSTONE | CHANGE,
                table=table,
                content_type=kind,
            )
            harness.end_turn()
            context = harness.client.stored().context
        reconnect(cluster, 2)
        read(cluster, 1, query(context, table=table))
        assert cluster[1].client.found(), resolution
    table = cluster.create("lww", resolution="lww")
    cluster.stop(2)
    cluster[2].put(KEY, w=1, durability=0, table=table)
    cluster[2].end_turn()
    context = cluster[2].client.stored().context
    reconnect(cluster, 2)
    read(cluster, 1, query(context, table=table))
    assert cluster[1].client.found().values == (b"book",)


def test_invalid_query_or_context_is_rejected_immediately() -> None:
    harness = OneNode().connect()
    harness.put(b"bob", w=1, durability=0)
    of_bob = harness.client.stored().context
    for request, code in (
        (query(of_bob), BAD_CONTEXT),
        (query(of_bob[:-1], key=b"bob"), BAD_CONTEXT),
        (query(b""), BAD_CONTEXT),
        (query(ABSENT), BAD_CONTEXT),
        (query(of_bob, key=b""), BAD_REQUEST),
        (query(of_bob, r=4, key=b"bob"), BAD_REQUEST),
        (query(of_bob, table=b"no table"), UNKNOWN_TABLE),
    ):
        harness.question_as_only_voter(request)
        refused = harness.client.message(ControlRefused)
        assert refused.code == code, refused.text
    refused = harness.answer_to(query(of_bob), ControlRefused)
    assert "'alice' of table default" in refused.text
    assert harness.client.in_flight == 0


def test_context_from_a_dropped_and_recreated_table_is_rejected() -> None:
    harness = OneNode(count=1, n=1)
    table = harness.create("carts")
    harness.client.take()
    harness.put(table=table, durability=0)
    context = harness.client.stored().context
    harness.question(TableDrop(1, "carts"))
    harness.client.take()
    recreated = harness.create("carts")
    harness.client.take()
    refused = harness.answer_to(query(context, table=recreated), ControlRefused)
    assert refused.code == BAD_CONTEXT


def test_get_with_a_forged_context_gives_up_after_two_attempts() -> None:
    harness = OneNode().connect()
    seen = DotSet()
    seen.add(b"nobody's one" + b"\0\0\0\5")
    harness.question(query(context_of_dots(harness.key(), seen, 0)))
    for _ in range(2):
        for member in harness.others:
            harness.answers(member, OK)
        harness.advance(1)
    assert not harness.client.found().known


def test_unreachable_member_is_contacted_once_per_attempt() -> None:
    harness = OneNode().connect(2)
    seen = DotSet()
    seen.add(b"nobody's one" + b"\0\0\0\5")
    harness.question(query(context_of_dots(harness.key(), seen, 0)))
    harness.answers(2, OK)
    assert harness.client.take() == []
    harness.advance(SECOND)
    assert len(harness.asked(2)) == 1, "the next round has begun"


def node_reading_remote_region(*connected: int) -> OneNode:
    """Return member a while it waits for the remote region, because its local peer c lacks the
    write.
    """
    harness = OneNode(topology=some_topology(4, 2, regions=("eu", "us"))).connect(*connected)
    all_partitions = range(harness.ring.partitions)
    harness.node.catch_up.on_synced(2, [*all_partitions], whole=all_partitions)
    seen = DotSet()
    seen.add(dot(8, 1))
    harness.question(query(context_of_dots(harness.key(), seen, 0)))
    assert not harness.asked(2)
    harness.answers(3, OK)
    assert harness.asked(2)
    return harness


def test_read_your_writes_get_contacts_remote_regions_last() -> None:
    harness = node_reading_remote_region(2, 3, 4)
    harness.answers(2, a_record(BOOK))
    assert harness.client.found().values == (b"book",)


def test_get_opens_connections_to_remote_members_for_its_next_attempt() -> None:
    harness = OneNode(topology=some_topology(40, 1, regions=("eu", "us")))
    harness.env.on_demand = on_demand_members(harness.topology, harness.me, 39)
    for member in harness.env.on_demand:
        del harness.env.links[member], harness.env.large_links[member]
    harness.node.membership.detector.on_topology()
    holders = next(
        candidate
        for candidate in map(harness.ring.all_holders, range(harness.ring.partitions))
        if 1 not in candidate
    )
    keys = harness.owned_keys(99, owned=False)
    key = next(candidate for candidate in keys if harness.owners_of(candidate) == holders[:1])
    local = [candidate for candidate in holders if not harness.ring.is_remote(candidate)]
    remote = next(
        candidate
        for candidate in holders
        if candidate not in local and candidate in harness.env.on_demand
    )
    seen = DotSet()
    seen.add(dot(8, 1))
    for member in local:
        harness.env.link_to(member)
    harness.connect(*local).question(query(context_of_dots(harness.key(key), seen, 0), key=key))
    for _ in range(4):  # Each round contacts the members in several waves.
        for member in local:
            harness.accepts(member)
    harness.connect(remote).advance(SECOND // 10)
    for _ in range(4):
        for member in local:
            harness.accepts(member)
    harness.answers(remote, a_record(BOOK))
    assert harness.client.found().values == (b"book",)


@pytest.mark.parametrize("is_there", [True, False])
def test_get_reports_a_missing_key_only_after_all_regions_have_responded(is_there: bool) -> None:
    harness = node_reading_remote_region(*((2, 3, 4) if is_there else (2, 3)))
    for member in (2, 4, 3, 2, 4):
        assert harness.client.take() == []
        harness.accepts(member)
        harness.advance(1)
    if is_there:
        assert not harness.client.found().known
    else:
        harness.advance(harness.config.request_timeout_ms * 1000)
        assert "d may have it" in harness.client.message(ControlRefused).text


def test_response_from_a_region_declared_lost_during_the_read_is_ignored() -> None:
    harness = node_reading_remote_region(2, 3, 4)
    harness.node.ring.remote_entries = []
    harness.answers(2, a_record(BOOK))
    assert harness.client.take() == []
    harness.accepts(4)
    harness.advance(SECOND)
    assert harness.store.get(harness.key()) is None


def test_client_with_too_many_requests_in_flight_is_rejected() -> None:
    harness = OneNode()
    harness.put(w=1, durability=0)
    context = harness.client.stored().context
    harness.client.in_flight = harness.config.requests_in_flight_per_client_max
    assert harness.answer_to(query(context), ControlRefused).code == OVERLOADED
