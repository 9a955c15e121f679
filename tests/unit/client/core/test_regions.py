"""Clients use their own region, and use another one only while no node of their own responds."""

import pytest

from kvorum.client.core.routing import REGION_GRACE_US
from kvorum.client.core.session import ClientSession
from kvorum.client.net.addresses import Address
from kvorum.client.ops.control_requests import make_topology_request
from kvorum.client.ops.requests import FIRST_ATTEMPT_TIMEOUT_US, make_get
from kvorum.errors import QUORUM_NOT_MET, UNKNOWN_TABLE, BadRequest, QuorumNotMet
from kvorum.model.cluster.ring import Ring
from kvorum.model.cluster.topology import encode_topology
from kvorum.wire.codec import encode
from kvorum.wire.messages import ControlRefused, TopologyAnswer
from tests.support.fakes.scripted_session import (
    CLIENT_ID,
    SECOND,
    ScriptedIoAdapter,
    error_of,
    everywhere,
    only,
)
from tests.support.members import next_epoch, some_topology

KEYS = "abcdefgh"
NEAR, FAR = (1, 3), 2  # Members 1 and 3 are in eu; member 2 is in us.


def in_two_regions(first: int = 1, given: int = 3) -> ScriptedIoAdapter:
    """Return a connected client whose first completed handshake was with member ``first``."""
    world = ScriptedIoAdapter(given)
    world.topology = some_topology(3, 3, partitions=8, regions=("eu", "us"))
    world.ring = Ring(world.topology, first)
    world.session.start()
    world.welcome(first)
    world.tell_topology(first)
    for member in (1, 2, 3):
        if member != first and world.is_open(member):
            world.welcome(member)
    return world


def started(addresses: list[Address], first: int, region: str = "") -> ScriptedIoAdapter:
    """Return a client with these seed addresses that is connected only to member
    ``first`` so far.
    """
    world = ScriptedIoAdapter()
    world.topology = some_topology(3, 3, partitions=8, regions=("eu", "us"))
    world.session = ClientSession(world, addresses, CLIENT_ID)
    world.session.routes.wanted_region = region
    world.session.start()
    world.welcome(first)
    world.tell_topology(first)
    return world


def listed(member: int) -> Address:
    return Address("127.0.0.1", 7400 + member)


def alias(member: int) -> Address:
    """Return an address of a member that differs from its address in the topology."""
    return Address("db.example", 7400 + member)


@pytest.mark.parametrize("first", [1, FAR])
def test_requests_go_to_the_region_of_the_first_address_whoever_greets_first(first: int) -> None:
    world = in_two_regions(first)
    world.ring = Ring(world.topology, 1)
    for key in KEYS:
        world.get(key)
        assert only(world)[0] == world.owners_of(key.encode())[0]
        world.put(key)
        assert only(world)[0] in NEAR


@pytest.mark.parametrize("address", [listed(1), alias(1)])
def test_the_first_write_waits_briefly_for_the_first_address(address: Address) -> None:
    world = started([address, listed(FAR)], first=FAR)
    world.put()
    world.pass_time(REGION_GRACE_US // 2)
    assert everywhere(world) == []
    world.welcome(1)
    assert only(world)[0] == 1


@pytest.mark.parametrize("address", [listed(1), alias(1)])
def test_a_client_that_starts_during_an_outage_moves_to_its_region_later(address: Address) -> None:
    world = started([address, listed(FAR)], first=FAR)
    put = world.put()
    world.pass_time(REGION_GRACE_US)
    # The client sends a probe first, because the connection has been idle.
    (probe,) = world.questions(FAR)
    world.reply(FAR, ControlRefused(probe.request, UNKNOWN_TABLE, "no such table"))
    world.confirm(FAR, world.one_asked(FAR))
    assert put.outcome()
    world.welcome(1)
    assert world.session.routes.region == "eu"
    world.get()
    assert only(world)[0] == 1


def test_waiting_for_the_region_leaves_time_for_a_short_timeout() -> None:
    world = started([listed(1), listed(FAR)], first=FAR)
    get = make_get("default", "alice", b"", None, None)
    get.timeout = REGION_GRACE_US // 2
    world.session.submit(get)
    world.pass_time(get.timeout // 4)
    assert only(world)[0] == FAR


def test_a_named_region_is_used_although_no_given_address_is_in_it() -> None:
    world = started([listed(1)], first=1, region="us")
    assert world.session.routes.region_problem() == ""
    world.put()
    assert everywhere(world) == []
    world.welcome(FAR)
    assert only(world)[0] == FAR


def test_an_unknown_region_is_refused_with_the_known_ones() -> None:
    world = started([listed(1)], first=1, region="asia")
    with pytest.raises(BadRequest, match="no region 'asia': it has eu, us"):
        world.session.routes.region_problem()


def test_the_session_of_a_forked_process_keeps_the_region_of_an_alias() -> None:
    addresses = [alias(FAR), listed(1)]
    parent = started(addresses, first=FAR)
    child = ClientSession(ScriptedIoAdapter(), addresses, b"client-2")
    child.inherit_from(parent.session)
    assert child.routes.region == "us"


def test_a_client_stays_where_nodes_answer_though_with_refusals() -> None:
    world = in_two_regions()
    put = world.put()
    asked = []
    while not put.done:
        member, request = only(world)
        asked.append(member)
        world.refuse_request(member, request.number, QUORUM_NOT_MET)
        world.pass_time(SECOND // 10)
    assert isinstance(error_of(put), QuorumNotMet)
    assert set(asked) == {*NEAR}


def test_a_client_leaves_its_region_while_nobody_there_is_reached() -> None:
    world = in_two_regions(given=1)
    for member in NEAR:
        if world.is_open(member):
            world.lose(member)
    get = world.get()
    for member in NEAR:
        world.refuse(member)
    world.welcome(FAR)
    world.show(FAR, world.one_asked(FAR), [b"x"])
    assert get.outcome().value == b"x"
    world.pass_time(3 * SECOND)
    world.welcome(1)
    world.get()
    assert only(world)[0] == 1, "it does not come back"


def test_a_client_leaves_a_region_that_has_gone_mute() -> None:
    world = in_two_regions(given=1)
    get = world.get()
    assert only(world)[0] == 1
    world.pass_time(FIRST_ATTEMPT_TIMEOUT_US)
    assert world.is_open(FAR), "nobody connects to the other region"
    world.welcome(FAR)
    world.pass_time(SECOND)
    world.show(FAR, world.asked(FAR)[-1], [b"x"])
    assert get.outcome().value == b"x"


def test_an_answer_may_end_the_connection_on_which_it_came() -> None:
    """The first response declares a region lost, which invalidates the connection's handshake."""
    world = in_two_regions(given=1)
    questions = [make_topology_request(), make_topology_request()]
    for each in questions:
        world.session.submit(each)
    world.topology = next_epoch(world.topology, removals=("africa",))
    told = [
        encode(TopologyAnswer(each.number, encode_topology(world.topology))) for each in questions
    ]
    for answer in told:
        world.deliver(1, answer)
    assert [each.error for each in questions] == [None, None]
