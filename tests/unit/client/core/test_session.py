"""The client session against scripted nodes: put ids, failover, table lookups and bad responses."""

import pytest

from kvorum.base.durations import CLIENT_TIMEOUT
from kvorum.client.core.connection_pool import (
    CONNECT_TIMEOUT_US,
    NEXT_ADDRESS_DELAY_US,
    STALL_THRESHOLD_US,
)
from kvorum.client.ops.control_requests import (
    CONTROL_HEDGE_DELAY_US,
    make_create_table,
    make_drop_table,
    make_status_request,
)
from kvorum.client.ops.requests import FIRST_ATTEMPT_TIMEOUT_US
from kvorum.errors import (
    OUT_OF_TIME,
    UNKNOWN_TABLE,
    NoNodeReachable,
    OutcomeUnknown,
    Refused,
    TooLarge,
    UnknownTable,
)
from kvorum.model.quorum import Durability
from kvorum.model.tables import TableSettings
from kvorum.protocol.tables.table_service import no_table
from kvorum.wire.client_frames import unknown_frame
from kvorum.wire.messages import ControlRefused, StatusQuery, TableAnswer, TableCreate, TableDrop
from tests.support.fakes.scripted_session import (
    CLIENT_ID,
    SECOND,
    ScriptedIoAdapter,
    error_of,
    everywhere,
    only,
)

CARTS = TableSettings("carts", b"carts-id", 2, 2, durability=Durability.ONE)
NEW_CARTS = TableSettings("carts", b"newcarts", 2, 2, durability=Durability.ONE)


# Put ids.


def test_put_ids_increase_and_each_put_reports_the_oldest_pending_id(
    world: ScriptedIoAdapter,
) -> None:
    puts = [world.put(f"key-{number}") for number in range(4)]
    sent = sorted(everywhere(world), key=lambda pair: pair[1].counter)
    assert [request.counter for _, request in sent] == [1, 2, 3, 4]
    assert {request.client for _, request in sent} == {CLIENT_ID}
    assert {request.lowest_open for _, request in sent} == {1}
    for index in (1, 0):
        world.confirm(*sent[index])
    assert puts[0].outcome().put_id == CLIENT_ID + (1).to_bytes(8, "little")
    world.put("key-4")
    member, next_request = only(world)
    assert (next_request.counter, next_request.lowest_open) == (5, 3)
    world.confirm(*sent[2])
    world.confirm(*sent[3])
    world.confirm(member, next_request)
    world.put("key-5")
    assert only(world)[1].lowest_open == 6


@pytest.mark.parametrize("kind", ["too old", "of the future"])
def test_put_is_resent_after_a_new_handshake_when_clocks_have_drifted(
    world: ScriptedIoAdapter, kind: str
) -> None:
    """After one machine is suspended, the clock offset from the handshake is no longer valid."""
    member, *others = world.owners_of(b"alice")
    for other in others:
        world.lose(other)
    put = world.put()
    asked = world.one_asked(member)
    if kind == "too old":
        world.deliver(member, unknown_frame(asked.number, "too old", OUT_OF_TIME))
    else:
        world.refuse_request(member, asked.number, OUT_OF_TIME)
    assert not put.done
    world.pass_time(0)
    world.welcome(member, steady=world.now + 7 * SECOND)
    resent = world.one_asked(member)
    assert (resent.client, resent.counter) == (asked.client, asked.counter)
    assert resent.first_sent == put.first_sent_at + 7 * SECOND
    world.confirm(member, resent)
    assert put.outcome()


def test_connect_timeout_excludes_time_when_the_client_was_stalled() -> None:
    world = ScriptedIoAdapter()
    world.connect_all()
    world.lose(1)
    world.pass_time(0)
    assert world.is_open(1)
    world.now += 60 * SECOND  # The application does not call the client for a minute.
    world.session.advance()
    attempt = world.channel(1)
    # The timeout counts from the last time that the session ran.
    world.pass_time(CONNECT_TIMEOUT_US - NEXT_ADDRESS_DELAY_US - 1)
    assert world.channel(1) == attempt
    world.pass_time(SECOND)
    assert world.channel(1) != attempt


def test_stalled_client_does_not_treat_the_node_as_slow(world: ScriptedIoAdapter) -> None:
    get = world.get()
    member, asked = only(world)
    for _ in range(2):
        # The client process was busy and missed its deadline.
        world.now = world.session.next_deadline() + SECOND
        world.session.advance()
        assert not everywhere(world), "nobody else is asked"
    world.show(member, asked, [b"x"])
    assert get.outcome().value == b"x"


@pytest.mark.parametrize("late", [STALL_THRESHOLD_US + 1, SECOND])
def test_constantly_stalled_client_still_times_out(world: ScriptedIoAdapter, late: int) -> None:
    started_at = world.now
    get = world.get()
    tried_members = set()
    while not get.done:
        world.now = world.session.next_deadline() + late
        world.session.advance()
        tried_members.update(member for member, _ in everywhere(world))
    assert len(tried_members) == 3
    assert world.now - started_at < 5 * CLIENT_TIMEOUT.us


def test_put_send_time_is_converted_to_the_coordinators_clock() -> None:
    world = ScriptedIoAdapter()
    world.connect_all()
    for member in (1, 2, 3):
        world.lose(member)
        world.pass_time(0)
        world.welcome(member, steady=member * 1000 * SECOND)
    world.pass_time(SECOND // 4)
    world.put()
    member, asked = only(world)
    assert asked.first_sent == member * 1000 * SECOND + SECOND // 4


# Failover to another node.


def test_get_fails_over_when_its_connection_is_lost(world: ScriptedIoAdapter) -> None:
    get = world.get()
    first, second = world.owners_of(b"alice")[:2]
    world.one_asked(first)
    world.lose(first)
    world.show(second, world.one_asked(second), [b"x"])
    assert get.outcome().value == b"x"


def test_error_lists_each_address_and_cause_when_no_node_is_reachable() -> None:
    world = ScriptedIoAdapter()
    world.session.start()
    get = world.get()
    put = world.put()
    world.refuse(1)
    world.refuse(2)
    assert not get.done
    world.lose(3, "No route to host")
    for request in (get, put):
        text = str(error_of(request))
        assert isinstance(request.error, NoNodeReachable)
        assert "127.0.0.1:7401: Connection refused" in text
        assert "127.0.0.1:7403: No route to host" in text


def test_connection_without_a_handshake_response_times_out() -> None:
    world = ScriptedIoAdapter()
    world.session.start()
    get = world.get()
    for member in (1, 2, 3):
        world.session.on_opened(world.channel(member))
    world.pass_time(2 * SECOND)
    assert "the connection attempt or handshake timed out" in str(error_of(get))


# Puts whose outcome is in doubt.


def test_put_with_unknown_outcome_is_not_resent_to_a_restarted_node(
    world: ScriptedIoAdapter,
) -> None:
    put = world.put()
    member, asked = only(world)
    world.lose(member)
    world.welcome(member, nonce=b"other")
    assert everywhere(world) == []
    error = error_of(put)
    assert isinstance(error, OutcomeUnknown)
    assert error.put_id == CLIENT_ID + asked.counter.to_bytes(8, "little")


def test_put_with_unknown_outcome_is_retried_at_the_same_node(world: ScriptedIoAdapter) -> None:
    put = world.put()
    member, asked = only(world)
    world.doubt(member, asked.number)
    assert not put.done
    world.pass_time(SECOND)
    resent = world.one_asked(member)
    assert resent.counter == asked.counter
    world.confirm(member, resent)
    assert put.outcome().w == 2


def test_put_with_unknown_outcome_is_not_retried_if_it_may_have_been_forwarded() -> None:
    """A node that is not an owner might forward the retry to a different owner."""
    world = ScriptedIoAdapter()
    world.session.start()
    world.welcome(1)
    world.questions(1)
    put = world.put()
    world.doubt(1, world.one_asked(1).number)
    assert isinstance(error_of(put), OutcomeUnknown)


def test_retry_option_resends_an_unconfirmed_put_to_another_node_with_the_same_id(
    world: ScriptedIoAdapter,
) -> None:
    put = world.put(retry=True)
    first, second, third = world.owners_of(b"alice")
    asked = world.one_asked(first)
    world.lose(first)
    world.pass_time(put.harmless_at - world.now)
    world.one_asked(second)
    world.pass_time(CONTROL_HEDGE_DELAY_US)
    resent = world.one_asked(third)
    assert (resent.client, resent.counter) == (asked.client, asked.counter)
    assert resent.first_sent == asked.first_sent
    world.confirm(third, resent)
    assert put.outcome().coordinator == third


def test_close_reports_pending_puts_as_unknown_and_pending_gets_as_refused(
    world: ScriptedIoAdapter,
) -> None:
    put, get = world.put(), world.get()
    world.session.close()
    assert isinstance(error_of(put), OutcomeUnknown)
    assert type(error_of(get)) is Refused
    late = world.get()
    assert "closed" in str(error_of(late))


def test_response_to_an_abandoned_request_is_ignored(world: ScriptedIoAdapter) -> None:
    put = world.put()
    member, asked = only(world)
    world.session.abandon(put)
    world.confirm(member, asked)
    world.put()
    assert only(world)[1].lowest_open == 2


# Tables.


def test_concurrent_requests_share_one_table_lookup(world: ScriptedIoAdapter) -> None:
    gets = [world.get("alice", "carts"), world.get("bob", "carts")]
    world.tell_table(CARTS)
    for member, asked in everywhere(world):
        assert asked.table == b"carts-id"
        assert member == world.owners_of(asked.key, b"carts-id")[0]
        world.show(member, asked, [])
    assert [get.outcome().values for get in gets] == [(), ()]


def test_dropping_a_table_is_retried_if_a_node_does_not_know_the_table(
    world: ScriptedIoAdapter,
) -> None:
    """This happens if the table was created while the first node was restarting."""
    control_request = world.submitted(make_drop_table("carts", None))
    first, question = world.one_question()
    world.reply(first, ControlRefused(question.request, UNKNOWN_TABLE, "no table"))
    second, question = world.one_question()
    assert isinstance(question, TableDrop)
    assert second != first
    world.reply(second, TableAnswer(question.request, [CARTS]))
    assert control_request.outcome().tables == [CARTS]


def test_recreated_table_is_looked_up_again(world: ScriptedIoAdapter) -> None:
    first = world.get("alice", "carts")
    world.tell_table(CARTS)
    member, asked = only(world)
    world.refuse_request(member, asked.number, UNKNOWN_TABLE)
    world.tell_table(NEW_CARTS)
    member, asked = only(world)
    assert asked.table == b"newcarts"
    world.refuse_request(member, asked.number, UNKNOWN_TABLE)
    assert isinstance(error_of(first), UnknownTable)


def test_recreated_table_is_looked_up_again_for_a_get_that_has_gone_to_two_nodes(
    world: ScriptedIoAdapter,
) -> None:
    get = world.get("alice", "carts")
    world.tell_table(CARTS)
    slow, late = only(world)
    world.pass_time(FIRST_ATTEMPT_TIMEOUT_US)
    member, asked = only(world)
    world.questions(slow)
    world.refuse_request(member, asked.number, UNKNOWN_TABLE, no_table(CARTS.id))
    world.refuse_request(slow, late.number, UNKNOWN_TABLE, no_table(CARTS.id))
    world.tell_table(NEW_CARTS)
    member, asked = only(world)
    assert asked.table == NEW_CARTS.id
    world.show(member, asked, [b"x"])
    assert get.outcome().value == b"x"


def test_table_creation_with_unknown_outcome_is_never_retried(world: ScriptedIoAdapter) -> None:
    """Two nodes that cannot reach each other would create two tables with the same name."""
    control_request = world.submitted(make_create_table("carts", {"r": 2, "w": 2}))
    member, question = world.one_question()
    assert isinstance(question, TableCreate)
    world.lose(member)
    assert isinstance(error_of(control_request), OutcomeUnknown)
    assert [one for one in (1, 2, 3) if world.is_open(one) and world.questions(one)] == []


# Invalid responses and unexpected nodes.


@pytest.mark.parametrize(
    "payload",
    [
        b"\x42\x01\x00\x00",
        b"\x41\x01\x00\x00\x63\x00\x00\x00",
        b"\x20\xc0",
        b"\x03\x90",
        b"\x99" * 12,
    ],
    ids=["short", "unasked", "no message", "reject", "unknown kind"],
)
def test_malformed_response_closes_the_connection(world: ScriptedIoAdapter, payload: bytes) -> None:
    get = world.get()
    first, second = world.owners_of(b"alice")[:2]
    world.one_asked(first)
    channel = world.channel(first)
    world.deliver(first, len(payload).to_bytes(4, "little") + payload)
    assert channel not in world.ports
    world.show(second, world.one_asked(second), [b"x"])
    assert get.outcome().value == b"x"


def test_truncated_response_closes_the_connection(world: ScriptedIoAdapter) -> None:
    get = world.get()
    member, asked = only(world)
    frames: list[bytes] = []
    deliver, world.deliver = world.deliver, lambda _, frame: frames.append(frame)
    world.show(member, asked, [b"x", b"y"])
    world.deliver = deliver
    payload = frames[0][4:]
    for end in range(8, len(payload)):
        fresh = ScriptedIoAdapter()
        fresh.connect_all()
        get = fresh.get()
        member, _ = only(fresh)
        channel = fresh.channel(member)
        fresh.deliver(member, end.to_bytes(4, "little") + payload[:end])
        assert channel not in fresh.ports
        assert not get.done


def test_node_of_another_cluster_is_not_used() -> None:
    world = ScriptedIoAdapter()
    world.session.start()
    world.welcome(1)
    world.welcome(2, cluster_id=b"cluster2")
    assert not world.is_open(2)
    world.lose(1)
    world.refuse(1)
    world.refuse(3)
    world.pass_time(1)
    get = world.get()
    for member in (1, 3):
        world.refuse(member)
    world.welcome(2, cluster_id=b"cluster2")
    assert "another cluster" in str(error_of(get))


def test_request_for_one_member_is_not_sent_to_another_at_the_same_address() -> None:
    """Different members can respond at the address of a load balancer over time."""
    world = ScriptedIoAdapter(given=1)
    world.session.start()
    world.welcome(1, member=2)
    world.tell_topology(1)
    world.lose(1)
    world.pass_time(SECOND)
    world.welcome(1, member=3)
    for member in (1, 2):
        world.submitted(make_status_request(member))
    assert world.questions(1) == []
    world.welcome(2)
    (question,) = world.questions(2)
    assert isinstance(question, StatusQuery)


def test_request_larger_than_the_frame_limit_of_the_node_is_rejected_locally(
    world: ScriptedIoAdapter,
) -> None:
    put = world.put(value=bytes(2 << 20))
    assert isinstance(error_of(put), TooLarge)
    assert everywhere(world) == []
    world.get()
    assert len(everywhere(world)) == 1
