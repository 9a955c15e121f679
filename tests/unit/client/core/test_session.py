"""The client session against scripted nodes: put ids, failover, table lookups and bad responses."""

import pytest

from kvorum.client.core.connection_pool import (
    CONNECT_TIMEOUT_US,
    NEXT_ADDRESS_DELAY_US,
    STALL_THRESHOLD_US,
)
from kvorum.client.core.session import REQUEST_TIMEOUT_US
from kvorum.client.ops.control_requests import (
    CONTROL_HEDGE_DELAY_US,
    make_create_table,
    make_drop_table,
    make_status_request,
)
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


def test_put_ids_count_up_and_the_lowest_open_one_is_told(world: ScriptedIoAdapter) -> None:
    puts = [world.put(f"key-{number}") for number in range(4)]
    asked = sorted(everywhere(world), key=lambda pair: pair[1].counter)
    assert [one.counter for _, one in asked] == [1, 2, 3, 4]
    assert {one.client for _, one in asked} == {CLIENT_ID}
    assert {one.lowest_open for _, one in asked} == {1}
    for index in (1, 0):
        world.confirm(*asked[index])
    assert puts[0].outcome().put_id == CLIENT_ID + (1).to_bytes(8, "little")
    world.put("key-4")
    member, next_one = only(world)
    assert (next_one.counter, next_one.lowest_open) == (5, 3)
    world.confirm(*asked[2])
    world.confirm(*asked[3])
    world.confirm(member, next_one)
    world.put("key-5")
    assert only(world)[1].lowest_open == 6


@pytest.mark.parametrize("kind", ["too old", "of the future"])
def test_a_put_is_sent_anew_when_the_nodes_clock_has_parted_from_ours(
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
    again = world.one_asked(member)
    assert (again.client, again.counter) == (asked.client, asked.counter)
    assert again.first_sent == put.first_sent_at + 7 * SECOND
    world.confirm(member, again)
    assert put.outcome()


def test_a_node_that_nobody_watched_has_time_to_greet() -> None:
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


def test_a_client_that_was_late_itself_does_not_blame_the_node(world: ScriptedIoAdapter) -> None:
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
def test_a_client_that_is_always_late_gives_up_all_the_same(
    world: ScriptedIoAdapter, late: int
) -> None:
    begun = world.now
    get = world.get()
    asked = set()
    while not get.done:
        world.now = world.session.next_deadline() + late
        world.session.advance()
        asked.update(member for member, _ in everywhere(world))
    assert len(asked) == 3
    assert world.now - begun < 5 * REQUEST_TIMEOUT_US


def test_the_first_sending_is_told_on_the_coordinators_clock() -> None:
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


def test_a_get_goes_on_elsewhere_when_its_connection_is_lost(world: ScriptedIoAdapter) -> None:
    get = world.get()
    first, second = world.owners_of(b"alice")[:2]
    world.one_asked(first)
    world.lose(first)
    world.show(second, world.one_asked(second), [b"x"])
    assert get.outcome().value == b"x"


def test_all_nodes_unreachable_names_addresses_and_causes() -> None:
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


def test_a_node_that_accepts_and_never_greets_is_given_up() -> None:
    world = ScriptedIoAdapter()
    world.session.start()
    get = world.get()
    for member in (1, 2, 3):
        world.session.on_opened(world.channel(member))
    world.pass_time(2 * SECOND)
    assert "the connection attempt or handshake timed out" in str(error_of(get))


# Puts whose outcome is in doubt.


def test_a_put_in_doubt_is_not_sent_to_another_start(world: ScriptedIoAdapter) -> None:
    put = world.put()
    member, asked = only(world)
    world.lose(member)
    world.welcome(member, nonce=b"other")
    assert everywhere(world) == []
    error = error_of(put)
    assert isinstance(error, OutcomeUnknown)
    assert error.put_id == CLIENT_ID + asked.counter.to_bytes(8, "little")


def test_an_unknown_outcome_is_asked_for_again_at_the_same_node(world: ScriptedIoAdapter) -> None:
    put = world.put()
    member, asked = only(world)
    world.doubt(member, asked.number)
    assert not put.done
    world.pass_time(SECOND)
    again = world.one_asked(member)
    assert again.counter == asked.counter
    world.confirm(member, again)
    assert put.outcome().w == 2


def test_a_put_that_others_forward_is_not_sent_again() -> None:
    """A node that is not an owner might forward the retry to a different owner."""
    world = ScriptedIoAdapter()
    world.session.start()
    world.welcome(1)
    world.questions(1)
    put = world.put()
    world.doubt(1, world.one_asked(1).number)
    assert isinstance(error_of(put), OutcomeUnknown)


def test_with_retry_a_put_in_doubt_goes_to_another_node_under_its_id(
    world: ScriptedIoAdapter,
) -> None:
    put = world.put(retry=True)
    first, second, third = world.owners_of(b"alice")
    asked = world.one_asked(first)
    world.lose(first)
    world.one_asked(second)
    world.pass_time(CONTROL_HEDGE_DELAY_US)
    again = world.one_asked(third)
    assert (again.client, again.counter) == (asked.client, asked.counter)
    assert again.first_sent == asked.first_sent
    world.confirm(third, again)
    assert put.outcome().coordinator == third


def test_closing_leaves_puts_in_doubt_unknown_and_gets_refused(world: ScriptedIoAdapter) -> None:
    put, get = world.put(), world.get()
    world.session.close()
    assert isinstance(error_of(put), OutcomeUnknown)
    assert type(error_of(get)) is Refused
    late = world.get()
    assert "closed" in str(error_of(late))


def test_what_its_caller_abandons_is_answered_to_nobody(world: ScriptedIoAdapter) -> None:
    put = world.put()
    member, asked = only(world)
    world.session.abandon(put)
    world.confirm(member, asked)
    world.put()
    assert only(world)[1].lowest_open == 2


# Tables.


def test_a_table_is_looked_up_once_for_all_that_wait(world: ScriptedIoAdapter) -> None:
    gets = [world.get("alice", "carts"), world.get("bob", "carts")]
    world.tell_table(CARTS)
    for member, asked in everywhere(world):
        assert asked.table == b"carts-id"
        assert member == world.owners_of(asked.key, b"carts-id")[0]
        world.show(member, asked, [])
    assert [get.outcome().values for get in gets] == [(), ()]


def test_a_table_that_one_node_does_not_know_yet_is_dropped_at_another(
    world: ScriptedIoAdapter,
) -> None:
    """This happens if the table was created while the first node was restarting."""
    ask = world.submitted(make_drop_table("carts", None))
    first, question = world.one_question()
    world.reply(first, ControlRefused(question.request, UNKNOWN_TABLE, "no table"))
    second, question = world.one_question()
    assert isinstance(question, TableDrop)
    assert second != first
    world.reply(second, TableAnswer(question.request, [CARTS]))
    assert ask.outcome().tables == [CARTS]


def test_a_table_dropped_and_created_again_is_found(world: ScriptedIoAdapter) -> None:
    first = world.get("alice", "carts")
    world.tell_table(CARTS)
    member, asked = only(world)
    world.refuse_request(member, asked.number, UNKNOWN_TABLE)
    world.tell_table(NEW_CARTS)
    member, asked = only(world)
    assert asked.table == b"newcarts"
    world.refuse_request(member, asked.number, UNKNOWN_TABLE)
    assert isinstance(error_of(first), UnknownTable)


def test_creating_a_table_is_never_repeated(world: ScriptedIoAdapter) -> None:
    """Two nodes that cannot reach each other would create two tables with the same name."""
    ask = world.submitted(make_create_table("carts", {"r": 2, "w": 2}))
    member, question = world.one_question()
    assert isinstance(question, TableCreate)
    world.lose(member)
    assert isinstance(error_of(ask), OutcomeUnknown)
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
def test_what_is_no_answer_ends_the_connection(world: ScriptedIoAdapter, payload: bytes) -> None:
    get = world.get()
    first, second = world.owners_of(b"alice")[:2]
    world.one_asked(first)
    channel = world.channel(first)
    world.deliver(first, len(payload).to_bytes(4, "little") + payload)
    assert channel not in world.ports
    world.show(second, world.one_asked(second), [b"x"])
    assert get.outcome().value == b"x"


def test_an_answer_that_is_cut_short_anywhere_ends_the_connection(world: ScriptedIoAdapter) -> None:
    get = world.get()
    member, asked = only(world)
    whole: list[bytes] = []
    deliver, world.deliver = world.deliver, lambda _, frame: whole.append(frame)
    world.show(member, asked, [b"x", b"y"])
    world.deliver = deliver
    payload = whole[0][4:]
    for end in range(8, len(payload)):
        fresh = ScriptedIoAdapter()
        fresh.connect_all()
        get = fresh.get()
        member, _ = only(fresh)
        channel = fresh.channel(member)
        fresh.deliver(member, end.to_bytes(4, "little") + payload[:end])
        assert channel not in fresh.ports
        assert not get.done


def test_a_node_of_another_cluster_is_not_used() -> None:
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


def test_what_is_meant_for_one_member_goes_to_no_other_at_its_address() -> None:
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


def test_a_frame_larger_than_the_node_takes_is_refused(world: ScriptedIoAdapter) -> None:
    put = world.put(value=bytes(2 << 20))
    assert isinstance(error_of(put), TooLarge)
    assert everywhere(world) == []
    world.get()
    assert len(everywhere(world)) == 1
