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
LOCAL_MEMBERS, REMOTE_MEMBER = (1, 3), 2  # Members 1 and 3 are in eu; member 2 is in us.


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


@pytest.mark.parametrize("first", [1, REMOTE_MEMBER])
def test_first_seed_address_selects_the_region_regardless_of_handshake_order(first: int) -> None:
    world = in_two_regions(first)
    world.ring = Ring(world.topology, 1)
    for key in KEYS:
        world.get(key)
        assert only(world)[0] == world.owners_of(key.encode())[0]
        world.put(key)
        assert only(world)[0] in LOCAL_MEMBERS


@pytest.mark.parametrize("address", [listed(1), alias(1)])
def test_first_write_waits_briefly_for_the_first_seed_address(address: Address) -> None:
    world = started([address, listed(REMOTE_MEMBER)], first=REMOTE_MEMBER)
    world.put()
    world.pass_time(REGION_GRACE_US // 2)
    assert everywhere(world) == []
    world.welcome(1)
    assert only(world)[0] == 1


@pytest.mark.parametrize("address", [listed(1), alias(1)])
def test_client_started_during_an_outage_moves_to_its_region_later(address: Address) -> None:
    world = started([address, listed(REMOTE_MEMBER)], first=REMOTE_MEMBER)
    put = world.put()
    world.pass_time(REGION_GRACE_US)
    # The client sends a probe first, because the connection has been idle.
    (probe,) = world.questions(REMOTE_MEMBER)
    world.reply(REMOTE_MEMBER, ControlRefused(probe.request, UNKNOWN_TABLE, "no such table"))
    world.confirm(REMOTE_MEMBER, world.one_asked(REMOTE_MEMBER))
    assert put.outcome()
    world.welcome(1)
    assert world.session.routes.region == "eu"
    world.get()
    assert only(world)[0] == 1


def test_wait_for_the_preferred_region_does_not_use_up_a_short_timeout() -> None:
    world = started([listed(1), listed(REMOTE_MEMBER)], first=REMOTE_MEMBER)
    get = make_get("default", "alice", b"", None, None)
    get.timeout = REGION_GRACE_US // 2
    world.session.submit(get)
    world.pass_time(get.timeout // 4)
    assert only(world)[0] == REMOTE_MEMBER


def test_explicit_region_is_used_even_without_a_seed_address_in_it() -> None:
    world = started([listed(1)], first=1, region="us")
    assert world.session.routes.region_problem() == ""
    world.put()
    assert everywhere(world) == []
    world.welcome(REMOTE_MEMBER)
    assert only(world)[0] == REMOTE_MEMBER


def test_error_for_an_unknown_region_lists_the_existing_regions() -> None:
    world = started([listed(1)], first=1, region="asia")
    with pytest.raises(BadRequest, match="no region 'asia': it has eu, us"):
        world.session.routes.region_problem()


def test_forked_session_inherits_the_region_of_an_alias_address() -> None:
    addresses = [alias(REMOTE_MEMBER), listed(1)]
    parent = started(addresses, first=REMOTE_MEMBER)
    child = ClientSession(ScriptedIoAdapter(), addresses, b"client-2")
    child.inherit_from(parent.session)
    assert child.routes.region == "us"


def test_client_stays_in_its_region_while_nodes_respond_with_refusals() -> None:
    world = in_two_regions()
    put = world.put()
    tried_members = []
    while not put.done:
        member, request = only(world)
        tried_members.append(member)
        world.refuse_request(member, request.number, QUORUM_NOT_MET)
        world.pass_time(SECOND // 10)
    assert isinstance(error_of(put), QuorumNotMet)
    assert set(tried_members) == {*LOCAL_MEMBERS}


def test_client_fails_over_to_another_region_and_returns_when_its_own_recovers() -> None:
    world = in_two_regions(given=1)
    for member in LOCAL_MEMBERS:
        if world.is_open(member):
            world.lose(member)
    get = world.get()
    for member in LOCAL_MEMBERS:
        world.refuse(member)
    world.welcome(REMOTE_MEMBER)
    world.show(REMOTE_MEMBER, world.one_asked(REMOTE_MEMBER), [b"x"])
    assert get.outcome().value == b"x"
    world.pass_time(3 * SECOND)
    world.welcome(1)
    world.get()
    assert only(world)[0] == 1, "it does not come back"


def test_client_fails_over_when_its_region_stops_responding() -> None:
    world = in_two_regions(given=1)
    get = world.get()
    assert only(world)[0] == 1
    world.pass_time(FIRST_ATTEMPT_TIMEOUT_US)
    assert world.is_open(REMOTE_MEMBER), "nobody connects to the other region"
    world.welcome(REMOTE_MEMBER)
    world.pass_time(SECOND)
    world.show(REMOTE_MEMBER, world.asked(REMOTE_MEMBER)[-1], [b"x"])
    assert get.outcome().value == b"x"


def test_client_handles_a_topology_update_that_invalidates_its_own_connection() -> None:
    """The first response declares a region lost, which invalidates the connection's handshake."""
    world = in_two_regions(given=1)
    requests = [make_topology_request(), make_topology_request()]
    for request in requests:
        world.session.submit(request)
    world.topology = next_epoch(world.topology, removals=("africa",))
    responses = [
        encode(TopologyAnswer(request.number, encode_topology(world.topology)))
        for request in requests
    ]
    for response in responses:
        world.deliver(1, response)
    assert [request.error for request in requests] == [None, None]
