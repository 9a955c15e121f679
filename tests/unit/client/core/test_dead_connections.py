"""Connections that have silently died, for example after a suspend or a VPN or NAT timeout."""

import msgspec
import pytest

from kvorum.client.core.connection_pool import NEXT_ADDRESS_DELAY_US
from kvorum.client.core.node_connection import IDLE_AFTER_US, PROBE_TIMEOUT_US
from kvorum.client.ops.control_requests import make_status_request
from kvorum.client.ops.requests import FIRST_ATTEMPT_TIMEOUT_US, Put
from kvorum.errors import NoNodeReachable
from kvorum.wire.messages import StatusQuery, TableAnswer
from kvorum.wire.messages.changes import WaitQuery
from tests.support.fakes.scripted_session import ScriptedIoAdapter, error_of, everywhere


@pytest.fixture
def alone() -> ScriptedIoAdapter:
    """A client that can reach only one node."""
    world = ScriptedIoAdapter(given=1)
    world.connect_alone()
    return world


def put_after_idle_period(world: ScriptedIoAdapter) -> Put:
    world.pass_time(IDLE_AFTER_US)
    return world.put()


def test_client_probes_an_idle_connection_before_sending_a_put(alone: ScriptedIoAdapter) -> None:
    first, second = put_after_idle_period(alone), alone.put()
    (probe,) = alone.questions(1)
    assert isinstance(probe, WaitQuery)
    assert alone.asked(1) == []
    alone.reply(1, TableAnswer(probe.request, []))
    for request in alone.asked(1):
        alone.confirm(1, request)
    assert first.outcome()
    assert second.outcome()


def test_put_that_was_never_sent_can_safely_go_to_a_restarted_node(
    alone: ScriptedIoAdapter,
) -> None:
    """A laptop wakes up after the cluster was upgraded.

    The put was never sent, so it is not in doubt.
    """
    put = put_after_idle_period(alone)
    old = alone.channel(1)
    alone.pass_time(PROBE_TIMEOUT_US)
    alone.welcome(1, nonce=b"other")
    assert old not in alone.ports
    alone.confirm(1, alone.one_asked(1))
    assert put.outcome()


def test_timeout_marks_a_node_that_fell_silent_after_it_responded_to_a_later_request(
    alone: ScriptedIoAdapter,
) -> None:
    unanswered = alone.put(b"first")
    alone.put(b"second")
    alone.pass_time(1_000)
    connection = unanswered.connection
    alone.confirm(1, alone.asked(1)[-1])
    alone.pass_time(unanswered.deadline - alone.now)
    assert unanswered.done
    assert connection.is_overdue(alone.now)
    assert [type(question) for question in alone.questions(1)] == [WaitQuery]


def test_in_flight_put_is_resent_with_the_same_id_on_a_new_connection(
    alone: ScriptedIoAdapter,
) -> None:
    put = alone.put()
    lost = alone.one_asked(1)
    alone.pass_time(FIRST_ATTEMPT_TIMEOUT_US + PROBE_TIMEOUT_US)
    alone.welcome(1)
    resent = alone.one_asked(1)
    assert (resent.client, resent.counter) == (lost.client, lost.counter)
    assert resent.first_sent == lost.first_sent
    alone.confirm(1, resent)
    assert put.outcome()


def test_probe_behind_an_upload_gets_the_time_that_the_upload_needs(
    alone: ScriptedIoAdapter,
) -> None:
    alone.put("small")
    alone.put("large", bytes(100_000))  # This takes 0.8 s at the assumed rate of 1 Mbit/s.
    alone.pass_time(FIRST_ATTEMPT_TIMEOUT_US + PROBE_TIMEOUT_US + 700_000)
    assert len(alone.channels(1)) == 1
    alone.pass_time(200_000)
    assert len(alone.channels(1)) == 2


def test_get_on_an_idle_connection_is_sent_at_once_and_resent_after_reconnect(
    alone: ScriptedIoAdapter,
) -> None:
    alone.pass_time(IDLE_AFTER_US)
    get = alone.get()
    alone.one_asked(1)
    alone.pass_time(PROBE_TIMEOUT_US)
    alone.welcome(1)
    alone.show(1, alone.one_asked(1), [b"x"])
    assert get.outcome().value == b"x"


def test_put_goes_to_another_replica_if_an_idle_connection_is_unresponsive(
    world: ScriptedIoAdapter,
) -> None:
    put = put_after_idle_period(world)
    first, second = world.owners_of(b"alice")[:2]
    assert world.questions(first)
    world.pass_time(PROBE_TIMEOUT_US - 1)
    (probe,) = world.questions(second)
    world.reply(second, TableAnswer(getattr(probe, "request", 0), []))
    world.confirm(second, world.one_asked(second))
    assert put.outcome()


def test_recreated_cluster_requires_a_new_client(alone: ScriptedIoAdapter) -> None:
    """The client's metadata and the application's contexts belong to the previous cluster."""
    alone.lose(1)
    put = alone.put()
    alone.welcome(1, cluster_id=b"cluster2")
    assert isinstance(error_of(put), NoNodeReachable)
    assert "create a new client" in str(put.error)
    assert everywhere(alone) == []


def test_next_address_of_a_host_name_is_tried_when_the_first_is_slow() -> None:
    world = ScriptedIoAdapter()
    world.session.start()
    world.pass_time(NEXT_ADDRESS_DELAY_US)
    assert world.hurried == [world.channel(member) for member in (1, 2, 3)]
    for member in (1, 2, 3):
        world.welcome(member)
    world.pass_time(NEXT_ADDRESS_DELAY_US)
    assert len(world.hurried) == 3


def test_client_connects_to_the_new_address_of_a_moved_member() -> None:
    world = ScriptedIoAdapter()
    world.connect_all()
    world.lose(3)
    *stayed, moved = world.topology.members
    members = (*stayed, msgspec.structs.replace(moved, port=7409))
    world.topology = msgspec.structs.replace(world.topology, epoch=2, members=members)
    world.lose(1)
    world.pass_time(0)
    world.welcome(1)
    world.tell_topology(1)
    world.submitted(make_status_request(3))
    assert world.is_open(9)


@pytest.mark.parametrize("is_reachable", [True, False])
def test_request_for_a_specific_node_waits_for_pending_seed_connections(
    is_reachable: bool,
) -> None:
    """The member has just moved or its port is mapped, and another node completes its handshake
    first.
    """
    world = ScriptedIoAdapter()
    *stayed, moved = world.topology.members
    members = (*stayed, msgspec.structs.replace(moved, port=7409))
    world.topology = msgspec.structs.replace(world.topology, members=members)
    world.session.start()
    world.welcome(1)
    world.tell_topology(1)
    status_request = world.submitted(make_status_request(3))
    world.refuse(9)
    assert not status_request.done
    if is_reachable:
        world.welcome(3)
        assert [type(query) for query in world.questions(3)] == [StatusQuery]
    else:
        world.refuse(3)
        assert isinstance(error_of(status_request), NoNodeReachable)
