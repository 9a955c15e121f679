"""Requests that a node has refused, or has not started because it is shutting down."""

from kvorum.client.ops.control_requests import make_create_table
from kvorum.client.ops.requests import Put
from kvorum.errors import (
    BAD_CONTEXT,
    BAD_REQUEST,
    OVERLOADED,
    QUORUM_NOT_MET,
    BadContext,
    BadRequest,
    OutcomeUnknown,
    Overloaded,
)
from kvorum.wire.messages import STOPPING, Reject, TableCreate
from tests.support.fakes.scripted_session import SECOND, ScriptedIoAdapter, error_of, only


def test_a_put_refused_by_one_owner_goes_to_another_as_a_new_one(world: ScriptedIoAdapter) -> None:
    """The send time is reset, because the next node uses it to drop puts that arrive too late."""
    put = world.put()
    first, second, _ = world.owners_of(b"alice")
    asked = world.one_asked(first)
    world.now += SECOND // 100
    world.refuse_request(first, asked.number, OVERLOADED)
    again = world.one_asked(second)
    assert (again.counter, again.again) == (asked.counter, 0)
    assert again.first_sent == asked.first_sent + SECOND // 100
    world.confirm(second, again)
    assert put.outcome().context == b"context"


def test_a_node_that_reaches_too_few_others_is_asked_last_for_a_second(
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


def just_begun_and_refused_by(member: int) -> tuple[ScriptedIoAdapter, Put]:
    """Return a new client and its put, which the only connected node has refused."""
    world = ScriptedIoAdapter()
    world.session.start()
    put = world.put()
    world.welcome(member)
    world.refuse_request(member, world.one_asked(member).number, OVERLOADED, "its clock is off")
    return world, put


def test_a_refused_put_waits_for_nodes_that_are_about_to_be_there() -> None:
    world, put = just_begun_and_refused_by(1)
    assert not put.done
    world.refuse(3)
    assert not put.done
    world.welcome(2)
    world.confirm(2, world.one_asked(2))
    assert put.outcome().context == b"context"
    assert not any(world.asked(member) for member in (1, 2, 3))


def test_who_could_not_be_reached_is_not_waited_for(world: ScriptedIoAdapter) -> None:
    first, second, third = world.owners_of(b"alice")
    world.lose(third)
    world.pass_time(0)
    assert world.is_open(third)
    put = world.put()
    for member in (first, second):
        world.refuse_request(member, world.one_asked(member).number, OVERLOADED)
    assert isinstance(error_of(put), Overloaded)


def test_a_node_that_ends_a_connection_says_why(world: ScriptedIoAdapter) -> None:
    (contact,) = [one for one in world.session.routes.connections if one.member == 2]
    world.reply(2, Reject("malformed", "a frame of kind 127 came"))
    assert not contact.ready
    assert contact.cause == "rejected: a frame of kind 127 came"


def test_a_refusal_that_others_would_repeat_is_final(world: ScriptedIoAdapter) -> None:
    put = world.put()
    member = world.owners_of(b"alice")[0]
    asked = world.one_asked(member)
    world.refuse_request(member, asked.number, BAD_CONTEXT, "the context is damaged")
    assert isinstance(error_of(put), BadContext)
    assert not any(world.asked(member) for member in (1, 2, 3))


# Nodes that shut down cleanly.


def test_a_put_that_a_stopping_node_has_not_begun_goes_elsewhere(world: ScriptedIoAdapter) -> None:
    put = world.put()
    member, first = only(world)
    world.reply(member, Reject(STOPPING, "this node is stopping"))
    other, second = only(world)
    assert other != member
    assert (second.client, second.counter) == (first.client, first.counter)
    world.refuse_request(other, second.number, BAD_REQUEST)
    assert isinstance(error_of(put), BadRequest), "nobody can have written it"


def test_a_table_that_a_stopping_node_has_not_begun_to_create_is_created_elsewhere(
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


def test_a_put_in_doubt_at_a_node_that_stops_stays_in_doubt(world: ScriptedIoAdapter) -> None:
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


def test_a_put_that_never_arrived_goes_elsewhere_and_one_before_it_stays_in_doubt(
    world: ScriptedIoAdapter,
) -> None:
    puts = [world.put() for _ in range(3)]
    member = next(each for each in (1, 2, 3) if len(world.unread[world.channel(each)]) == 3)
    frames = world.unread[world.channel(member)][:]
    last_and_a_part = len(frames[2]) + 4 + 1
    world.session.on_unread(world.channel(member), last_and_a_part)
    world.lose(member)
    world.refuse(member)
    assert isinstance(error_of(puts[0]), OutcomeUnknown)
    went_on = [asked.counter for each in (1, 2, 3) for asked in world.asked(each)]
    assert went_on == [2, 3]


def test_where_something_else_was_sent_behind_a_put_it_stays_in_doubt(
    world: ScriptedIoAdapter,
) -> None:
    put, later = world.put(), world.put()
    member = next(each for each in (1, 2, 3) if len(world.unread[world.channel(each)]) == 2)
    world.session.abandon(later)
    world.session.on_unread(world.channel(member), 1000)
    world.lose(member)
    world.refuse(member)
    assert isinstance(error_of(put), OutcomeUnknown)
