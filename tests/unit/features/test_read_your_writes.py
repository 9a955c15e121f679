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


def put_apart(cluster: Cluster, at: int, value: bytes = b"book") -> bytes:
    """Write a value to a single member without replicating it, and return the write's context."""
    cluster.stop(at)
    one = cluster[at]
    one.put(KEY, value, durability=0, w=1, sloppy=0)
    one.end_turn()
    return one.client.stored().context


def join(cluster: Cluster, at: int) -> None:
    for other in cluster.nodes:
        if other != at:
            cluster.join(at, other)
            cluster.join(other, at)


def read(cluster: Cluster, at: int, asked: AfterQuery) -> None:
    cluster[at].question(asked)
    for _ in range(5):
        cluster.settle()
        cluster.advance(1)


def test_a_get_that_has_seen_the_write_asks_nobody_else() -> None:
    one = OneNode().connect()
    one.put(w=1, durability=0)
    context = one.client.stored().context
    for member in one.others:
        one.accepts(member)
    one.question(query(context))
    assert one.client.found().values == (b"book",)
    assert all(not one.asked(member) for member in one.others)


def test_a_write_that_one_other_owner_has_is_found_there() -> None:
    cluster = Cluster()
    context = put_apart(cluster, 2)
    join(cluster, 2)
    cluster[1].get(r=1)
    assert not cluster[1].client.found().known
    read(cluster, 1, query(context))
    assert cluster[1].client.found().values == (b"book",)
    assert cluster.values(1) == [b"book"], "and is repaired here"


def test_a_node_that_owns_nothing_of_the_key_takes_the_read() -> None:
    cluster = Cluster(5)
    owner = cluster[1].owners_of(KEY)[0]
    elsewhere = next(each for each in cluster.nodes if each not in cluster[1].owners_of(KEY))
    cluster[owner].put(KEY, w=3, durability=0)
    cluster.settle()
    read(cluster, elsewhere, query(cluster[owner].client.stored().context))
    assert cluster[elsewhere].client.found().values == (b"book",)
    assert cluster[elsewhere].env.counters.own_repairs == 0


@pytest.mark.parametrize("sloppy", [0, 1])
def test_a_write_that_only_a_hint_has_is_found(sloppy: int) -> None:
    cluster = Cluster(5)
    first, *others = cluster[1].owners_of(KEY)
    for owner in others:
        cluster.stop(owner)
    cluster[first].put(KEY, w=2, durability=0)
    cluster.settle()
    context = cluster[first].client.stored().context
    cluster.stop(first)
    standing = next(each for each in cluster[1].fallbacks_of(KEY) if cluster[each].node.hints.count)
    cluster.join(others[0], others[1])
    # Connect in one direction only, so that the hint cannot be handed off.
    cluster.join(others[0], standing)
    read(cluster, others[0], query(context, sloppy=sloppy))
    assert cluster[others[0]].client.found().values == (b"book",)


def test_the_read_waits_for_a_member_that_is_away_and_asks_it_as_soon_as_it_is_back() -> None:
    cluster = Cluster()
    context = put_apart(cluster, 2)
    read(cluster, 1, query(context))
    cluster.advance(2 * SECOND)
    assert cluster[1].client.take() == []
    join(cluster, 2)
    cluster.advance(SECOND // 2)
    assert cluster[1].client.found().values == (b"book",)
    assert cluster[1].client.in_flight == 0


def test_a_write_that_cannot_be_found_is_refused_in_time() -> None:
    cluster = Cluster()
    context = put_apart(cluster, 2)
    read(cluster, 1, query(context))
    cluster.advance(cluster[1].config.request_timeout_ms * 1000 - 10_000)
    assert cluster[1].client.take() == []
    cluster.advance(SECOND // 5)
    refused = cluster[1].client.message(ControlRefused)
    assert refused.code == QUORUM_NOT_MET
    assert "; b may have it. Retry" in refused.text
    assert cluster[1].client.in_flight == 0
    asked = cluster[1].env.counters.gets
    assert asked == 1, "rounds are no gets of their own"


def test_nobody_waits_longer_than_the_client_or_the_node() -> None:
    cluster = Cluster()
    context = put_apart(cluster, 2)
    one = cluster[1]
    read(cluster, 1, query(context))
    cluster.advance(SECOND)
    one.client.closed = True
    cluster.advance(SECOND)
    assert one.client.in_flight == 0
    one.client.closed = False
    read(cluster, 1, query(context))
    cluster.advance(SECOND)
    one.node.feature(ReadYourWrites).on_stop()
    assert one.client.message(ControlRefused).code == QUORUM_NOT_MET
    assert one.client.in_flight == 0


def test_what_was_deleted_and_reaped_is_waited_for_only_while_somebody_is_away() -> None:
    cluster = Cluster()
    one = cluster[1]
    one.put(KEY, w=3, durability=0)
    cluster.settle()
    context = one.client.stored().context
    one.put(KEY, b"", context, w=3, durability=0, flags=TOMBSTONE)
    cluster.live(60)
    one.client.take()
    assert one.store.get(one.key()) is None, "it is reaped"
    cluster.stop(3)
    read(cluster, 1, query(context))
    cluster.advance(SECOND)
    assert one.client.take() == [], "member 3 may have it"
    join(cluster, 3)
    cluster.advance(SECOND)
    found = one.client.found()
    assert not found.known
    read(cluster, 1, query(found.context))
    assert not one.client.found().known


def test_tables_of_every_kind_give_contexts_to_read_after() -> None:
    cluster = Cluster()
    elements = {
        "set": set_change(BYTES, [b"vip"], []),
        "map": map_change(BYTES, {"pen": b"1"}, []),
        "counter": counter_change(3),
    }
    for resolution, change in elements.items():
        table = cluster.create(resolution, resolution=resolution, r=1)
        cluster.stop(2)
        one = cluster[2]
        kind = resolution.encode()
        for _ in range(2):  # An actor's first write and its later writes are encoded differently.
            one.put(
                KEY,
                change,
                w=1,
                durability=0,
                flags=TOMBSTONE | CHANGE,
                table=table,
                content_type=kind,
            )
            one.end_turn()
            context = one.client.stored().context
        join(cluster, 2)
        read(cluster, 1, query(context, table=table))
        assert cluster[1].client.found(), resolution
    table = cluster.create("lww", resolution="lww")
    cluster.stop(2)
    cluster[2].put(KEY, w=1, durability=0, table=table)
    cluster[2].end_turn()
    context = cluster[2].client.stored().context
    join(cluster, 2)
    read(cluster, 1, query(context, table=table))
    assert cluster[1].client.found().values == (b"book",)


def test_what_cannot_be_read_is_refused_at_once() -> None:
    one = OneNode().connect()
    one.put(b"bob", w=1, durability=0)
    of_bob = one.client.stored().context
    for asked, code in (
        (query(of_bob), BAD_CONTEXT),
        (query(of_bob[:-1], key=b"bob"), BAD_CONTEXT),
        (query(b""), BAD_CONTEXT),
        (query(ABSENT), BAD_CONTEXT),
        (query(of_bob, key=b""), BAD_REQUEST),
        (query(of_bob, r=4, key=b"bob"), BAD_REQUEST),
        (query(of_bob, table=b"no table"), UNKNOWN_TABLE),
    ):
        refused = one.answer_to(asked, ControlRefused)
        assert refused.code == code, refused.text
    refused = one.answer_to(query(of_bob), ControlRefused)
    assert "'alice' of table default" in refused.text
    assert one.client.in_flight == 0


def test_a_context_from_before_a_table_was_dropped_is_refused() -> None:
    one = OneNode(count=1, n=1)
    table = one.create("carts")
    one.client.take()
    one.put(table=table, durability=0)
    context = one.client.stored().context
    one.question(TableDrop(1, "carts"))
    one.client.take()
    again = one.create("carts")
    one.client.take()
    refused = one.answer_to(query(context, table=again), ControlRefused)
    assert refused.code == BAD_CONTEXT


def test_a_forged_context_costs_two_rounds() -> None:
    one = OneNode().connect()
    seen = DotSet()
    seen.add(b"nobody's one" + b"\0\0\0\5")
    one.question(query(context_of_dots(one.key(), seen, 0)))
    for _ in range(2):
        for member in one.others:
            one.answers(member, OK)
        one.advance(1)
    assert not one.client.found().known


def test_a_member_that_refuses_connections_is_tried_once_in_a_round() -> None:
    one = OneNode().connect(2)
    seen = DotSet()
    seen.add(b"nobody's one" + b"\0\0\0\5")
    one.question(query(context_of_dots(one.key(), seen, 0)))
    one.answers(2, OK)
    assert one.client.take() == []
    one.advance(SECOND)
    assert len(one.asked(2)) == 1, "the next round has begun"


def asking_far(*connected: int) -> OneNode:
    """Return member a while it waits for the remote region, because its local peer c lacks the
    write.
    """
    one = OneNode(topology=some_topology(4, 2, regions=("eu", "us"))).connect(*connected)
    everything = range(one.ring.partitions)
    one.node.catch_up.on_synced(2, [*everything], whole=everything)
    seen = DotSet()
    seen.add(dot(8, 1))
    one.question(query(context_of_dots(one.key(), seen, 0)))
    assert not one.asked(2)
    one.answers(3, OK)
    assert one.asked(2)
    return one


def test_other_regions_are_asked_last() -> None:
    one = asking_far(2, 3, 4)
    one.answers(2, a_record(BOOK))
    assert one.client.found().values == (b"book",)


def test_members_of_another_region_that_are_on_call_are_connected_for_the_next_round() -> None:
    one = OneNode(topology=some_topology(40, 1, regions=("eu", "us")))
    one.env.on_demand = on_demand_members(one.topology, one.me, 39)
    for member in one.env.on_demand:
        del one.env.links[member], one.env.large_links[member]
    one.node.membership.detector.on_topology()
    holders = next(
        each for each in map(one.ring.all_holders, range(one.ring.partitions)) if 1 not in each
    )
    keys = one.owned_keys(99, owned=False)
    key = next(each for each in keys if one.owners_of(each) == holders[:1])
    near = [each for each in holders if not one.ring.is_remote(each)]
    far = next(each for each in holders if each not in near and each in one.env.on_demand)
    seen = DotSet()
    seen.add(dot(8, 1))
    for member in near:
        one.env.link_to(member)
    one.connect(*near).question(query(context_of_dots(one.key(key), seen, 0), key=key))
    for _ in range(4):  # Each round contacts the members in several waves.
        for member in near:
            one.accepts(member)
    one.connect(far).advance(SECOND // 10)
    for _ in range(4):
        for member in near:
            one.accepts(member)
    one.answers(far, a_record(BOOK))
    assert one.client.found().values == (b"book",)


@pytest.mark.parametrize("is_there", [True, False])
def test_a_write_is_gone_only_if_no_region_has_it(is_there: bool) -> None:
    one = asking_far(*((2, 3, 4) if is_there else (2, 3)))
    for member in (2, 4, 3, 2, 4):
        assert one.client.take() == []
        one.accepts(member)
        one.advance(1)
    if is_there:
        assert not one.client.found().known
    else:
        one.advance(one.config.request_timeout_ms * 1000)
        assert "d may have it" in one.client.message(ControlRefused).text


def test_what_a_region_says_that_was_given_up_meanwhile_is_not_taken() -> None:
    one = asking_far(2, 3, 4)
    one.node.ring.remote_entries = []
    one.answers(2, a_record(BOOK))
    assert one.client.take() == []
    one.accepts(4)
    one.advance(SECOND)
    assert one.store.get(one.key()) is None


def test_a_client_with_too_many_open_requests_is_refused() -> None:
    one = OneNode()
    one.put(w=1, durability=0)
    context = one.client.stored().context
    one.client.in_flight = one.config.requests_in_flight_per_client_max
    assert one.answer_to(query(context), ControlRefused).code == OVERLOADED
