"""Requests that a node has refused, or has not started because it is shutting down."""

import pytest

from kvorum.client.ops.control_requests import make_create_table
from kvorum.client.ops.requests import Put, make_get
from kvorum.errors import (
    BAD_CONTEXT,
    BAD_REQUEST,
    OVERLOADED,
    QUORUM_NOT_MET,
    BadContext,
    BadRequest,
    NoNodeReachable,
    NotAllowed,
    OutcomeUnknown,
    Overloaded,
)
from kvorum.wire.client_frames import FULL_READ
from kvorum.wire.messages import STOPPING, ControlRefused, Reject, TableCreate
from tests.support.fakes.scripted_session import SECOND, ScriptedIoAdapter, error_of, only


def test_refused_put_goes_to_the_next_owner_with_a_new_send_time(world: ScriptedIoAdapter) -> None:
    """The send time is reset, because the next node uses it to drop puts that arrive too late."""
    put = world.put()
    first, second, _ = world.owners_of(b"alice")
    request = world.one_asked(first)
    world.now += SECOND // 100
    world.refuse_request(first, request.number, OVERLOADED)
    resent = world.one_asked(second)
    assert (resent.counter, resent.again) == (request.counter, FULL_READ)
    assert resent.first_sent == request.first_sent + SECOND // 100
    world.confirm(second, resent)
    assert put.outcome().context == b"context"


def test_client_tries_a_node_last_for_one_second_after_a_quorum_failure(
    world: ScriptedIoAdapter,
) -> None:
    """Otherwise, during a network partition, every request would wait at that node
    for its peers.
    """
    first, second, _ = world.owners_of(b"alice")
    world.get()
    world.refuse_request(first, world.one_asked(first).number, QUORUM_NOT_MET)
    world.show(second, world.one_asked(second), [b"book"])
    world.get()
    world.show(second, world.one_asked(second), [b"book"])
    world.pass_time(SECOND)
    world.get()
    world.one_asked(first)


def new_client_refused_by(member: int) -> tuple[ScriptedIoAdapter, Put]:
    """Return a new client and its put, which the only connected node has refused."""
    world = ScriptedIoAdapter()
    world.session.start()
    put = world.put()
    world.welcome(member)
    world.refuse_request(member, world.one_asked(member).number, OVERLOADED, "its clock is off")
    return world, put


def client_with_one_connection() -> ScriptedIoAdapter:
    world = ScriptedIoAdapter(given=1)
    world.session.start()
    world.welcome(1)
    world.tell_topology(1)
    return world


@pytest.mark.parametrize("code", [OVERLOADED, QUORUM_NOT_MET])
def test_client_with_one_address_connects_to_other_nodes_after_a_refusal(code: int) -> None:
    world = client_with_one_connection()
    create = make_create_table("orders", {})
    world.session.submit(create)
    assert not world.is_open(2)
    world.reply(1, ControlRefused(world.one_question()[1].request, code, "the disk is full"))
    world.refuse(2)
    world.welcome(3)
    member, question = world.one_question()
    assert (member, type(question), create.done) == (3, TableCreate, False)


def test_put_that_its_first_owner_refuses_connects_to_the_next_owner() -> None:
    world = client_with_one_connection()
    key = next(key for key in "abcdefghijkl" if world.owners_of(key.encode())[0] == 1)
    put = world.put(key)
    world.refuse_request(1, world.one_asked(1).number, OVERLOADED)
    world.welcome(2)
    world.confirm(2, world.one_asked(2))
    assert put.outcome().context == b"context"


def test_refusal_is_reported_at_once_if_no_other_node_accepts_a_connection() -> None:
    world = client_with_one_connection()
    create = make_create_table("orders", {})
    world.session.submit(create)
    world.reply(1, ControlRefused(world.one_question()[1].request, OVERLOADED, "disk is full"))
    world.refuse(2)
    world.refuse(3)
    with pytest.raises(Overloaded, match="disk is full"):
        create.outcome()


def test_refused_put_waits_for_connections_that_are_being_opened() -> None:
    world, put = new_client_refused_by(1)
    assert not put.done
    world.refuse(3)
    assert not put.done
    world.welcome(2)
    world.confirm(2, world.one_asked(2))
    assert put.outcome().context == b"context"
    assert not any(world.asked(member) for member in (1, 2, 3))


def test_refused_put_does_not_wait_for_a_node_that_was_unreachable(
    world: ScriptedIoAdapter,
) -> None:
    first, second, third = world.owners_of(b"alice")
    world.lose(third)
    world.pass_time(0)
    assert world.is_open(third)
    put = world.put()
    for member in (first, second):
        world.refuse_request(member, world.one_asked(member).number, OVERLOADED)
    assert isinstance(error_of(put), Overloaded)


def test_rejection_message_from_a_node_is_recorded_as_the_cause_of_the_disconnect(
    world: ScriptedIoAdapter,
) -> None:
    (connection,) = [
        candidate for candidate in world.session.routes.connections if candidate.member == 2
    ]
    world.reply(2, Reject("malformed", "a frame of kind 127 came"))
    assert not connection.ready
    assert connection.cause == "rejected: a frame of kind 127 came"


@pytest.mark.parametrize(
    ("rejecting", "expected"), [((2,), NoNodeReachable), ((1, 2, 3), NotAllowed)]
)
def test_timeout_is_not_blamed_on_the_credentials_while_a_node_accepts_them(
    world: ScriptedIoAdapter, rejecting: tuple[int, ...], expected: type[Exception]
) -> None:
    for member in rejecting:
        world.lose(member)
    get = make_get("default", "alice", b"", None, None)
    get.timeout = SECOND // 10
    world.submitted(get)
    for _ in range(20):
        for member in rejecting:
            if world.channels(member):
                world.reply(member, Reject("login", "wrong user or key"))
        world.pass_time(SECOND // 100)
    assert type(error_of(get)) is expected


def test_permanent_refusal_is_not_retried_on_other_nodes(world: ScriptedIoAdapter) -> None:
    put = world.put()
    member = world.owners_of(b"alice")[0]
    request = world.one_asked(member)
    world.refuse_request(member, request.number, BAD_CONTEXT, "the context is damaged")
    assert isinstance(error_of(put), BadContext)
    assert not any(world.asked(member) for member in (1, 2, 3))


# Nodes that shut down cleanly.


def test_put_goes_to_another_node_if_a_stopping_node_did_not_start_it(
    world: ScriptedIoAdapter,
) -> None:
    put = world.put()
    member, first = only(world)
    world.reply(member, Reject(STOPPING, "this node is stopping"))
    other, second = only(world)
    assert other != member
    assert (second.client, second.counter) == (first.client, first.counter)
    world.refuse_request(other, second.number, BAD_REQUEST)
    assert isinstance(error_of(put), BadRequest), "nobody can have written it"


def test_table_creation_goes_to_another_node_if_a_stopping_node_did_not_start_it(
    world: ScriptedIoAdapter,
) -> None:
    """A stopping node responds to every request that it has started, so the others are safe to
    resend.
    """
    world.submitted(make_create_table("carts", {}))
    member, _ = world.one_question()
    world.reply(member, Reject(STOPPING, "this node is stopping"))
    other, question = world.one_question()
    assert (other != member, type(question)) == (True, TableCreate)


def test_unknown_outcome_of_a_put_stays_unknown_when_its_node_stops(
    world: ScriptedIoAdapter,
) -> None:
    put = world.put()
    member, _ = only(world)
    world.lose(member)
    world.pass_time(0)
    world.welcome(member)
    assert world.one_asked(member)
    world.reply(member, Reject(STOPPING, "this node is stopping"))
    world.refuse(member)
    assert isinstance(error_of(put), OutcomeUnknown)


# Nodes that were killed before a request arrived.


def test_only_puts_that_never_reached_the_node_are_resent(
    world: ScriptedIoAdapter,
) -> None:
    puts = [world.put() for _ in range(3)]
    member = next(
        candidate for candidate in (1, 2, 3) if len(world.unread[world.channel(candidate)]) == 3
    )
    frames = world.unread[world.channel(member)][:]
    last_and_a_part = len(frames[2]) + 4 + 1
    world.session.on_unread(world.channel(member), last_and_a_part)
    world.lose(member)
    world.refuse(member)
    assert isinstance(error_of(puts[0]), OutcomeUnknown)
    resent_counters = [
        request.counter for candidate in (1, 2, 3) for request in world.asked(candidate)
    ]
    assert resent_counters == [2, 3]


def test_abandoning_a_later_request_does_not_make_an_unconfirmed_put_look_unsent(
    world: ScriptedIoAdapter,
) -> None:
    put, later = world.put(), world.put()
    member = next(
        candidate for candidate in (1, 2, 3) if len(world.unread[world.channel(candidate)]) == 2
    )
    world.session.abandon(later)
    world.session.on_unread(world.channel(member), 1000)
    world.lose(member)
    world.refuse(member)
    assert isinstance(error_of(put), OutcomeUnknown)
