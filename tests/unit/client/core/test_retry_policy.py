"""Deadlines of attempts, backoff after shedding, the order of a key's writes, and the window."""

import pytest
from msgspec.structs import replace

from kvorum.client.ops.bulk_window import GROW_AFTER_US, SIZE_MIN, BulkWindow
from kvorum.client.ops.request_state import State
from kvorum.client.ops.requests import make_put
from kvorum.errors import OVERLOADED, TOO_MANY_IN_FLIGHT, Overloaded
from kvorum.model.quorum import Resolution
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.wire.client_frames import refused_frame
from kvorum.wire.messages.retries import Contention
from kvorum.wire.put_deadlines import DEADLINE_MARGIN_US, expired_frame
from tests.support.fakes.recording import core_on
from tests.support.fakes.scripted_session import SECOND, ScriptedIoAdapter, everywhere, only

MS = 1000


@pytest.fixture
def world():
    """Nodes whose clocks equal the client's."""
    world = ScriptedIoAdapter()
    world.connect_all(steady=world.now)
    return world


def expire(world, member, attempt):
    world.deliver(member, expired_frame(attempt.number, world.now, False))


@pytest.mark.parametrize("failure", ["silence", "disconnect", "unknown"])
def test_put_moves_only_after_its_attempt_has_expired(world, failure):
    world.put(retry=True)
    first, attempt = only(world)
    if failure == "disconnect":
        world.lose(first)
    elif failure == "unknown":
        world.doubt(first, attempt.number)
    world.pass_time(attempt.expiry + DEADLINE_MARGIN_US - 1 - world.now)
    assert everywhere(world) == []
    world.pass_time(1)
    second, retry = only(world)
    assert (second != first, retry.expiry) == (True, world.now + 100 * MS)


@pytest.mark.parametrize("end", ["expiry", "refusal", "success", "disconnect"])
def test_late_success_is_withheld_while_another_attempt_can_still_run(world, end):
    put = world.put(retry=True)
    first, attempt = only(world)
    world.pass_time(120 * MS)
    second, retry = only(world)
    world.confirm(first, attempt)
    if end == "disconnect":
        world.lose(second)
    world.pass_time(100 * MS)
    assert put.state is State.SETTLING
    if end == "refusal":
        expire(world, second, retry)
    elif end == "success":
        world.confirm(second, retry)
    else:
        world.pass_time(DEADLINE_MARGIN_US)
    assert (put.outcome().context, everywhere(world)) == (b"context", [])


def test_lww_put_moves_by_default(world):
    world.submitted(make_put("t", "alice", b"book"))
    default = core_on().registry.live(DEFAULT_TABLE_ID)
    world.tell_table(replace(default, id=b"table id", name="t", resolution=Resolution.LWW))
    only(world)
    world.pass_time(150 * MS)
    assert len(everywhere(world)) == 1


def test_late_put_makes_new_requests_avoid_its_node(world):
    world.put()
    first, _ = only(world)
    world.pass_time(15 * MS)
    world.put(next(key for key in "abcdefghijk" if world.owners_of(key.encode())[0] == first))
    assert only(world)[0] != first


@pytest.mark.parametrize(("text", "wait_ms"), [("shed", 100), (TOO_MANY_IN_FLIGHT, 0)])
def test_shed_request_is_resent_with_backoff_until_its_timeout(world, text, wait_ms):
    began, get, attempts = world.now, world.get(), 0
    while not get.done:
        for member, attempt in everywhere(world):
            attempts += 1
            world.deliver(member, refused_frame(attempt.number, OVERLOADED, text, wait_ms))
        for member in (1, 2, 3):
            for probe in world.questions(member):
                world.refuse_request(member, probe.request, 2)
        world.pass_time(MS)
    assert isinstance(get.error, Overloaded)
    assert 9.9 * SECOND < world.now - began <= 10 * SECOND
    assert 10 < attempts < 40


def test_shed_writes_of_a_key_expire_together_and_are_resent_in_order(world):
    for value in (b"1", b"2", b"3"):
        world.put(value=value, retry=True)
        world.pass_time(3 * MS)
    attempts = everywhere(world)
    assert len({(member, attempt.expiry) for member, attempt in attempts}) == 1
    for member, attempt in attempts:
        expire(world, member, attempt)
    world.put(value=b"4", retry=True)
    world.pass_time(10 * MS)
    assert [attempt.value for _, attempt in everywhere(world)] == [b"1", b"2", b"3", b"4"]


def test_write_does_not_wait_for_an_earlier_one_that_is_stuck_on_a_frozen_node(world):
    world.put()
    frozen, _ = only(world)
    world.pass_time(200 * MS)
    world.put()
    assert only(world)[0] != frozen


def test_burst_waits_in_the_client_and_is_sent_in_order(world):
    world.session._window.size = 1
    puts = [world.put(str(number)) for number in range(5)]
    world.session.abandon(puts.pop(2))
    for put in puts:
        member, attempt = only(world)
        world.confirm(member, attempt)
        assert put.outcome().coordinator == member
    assert everywhere(world) == []


def test_puts_to_a_frozen_node_do_not_fill_the_window(world):
    world.session._window.size = 1
    world.put()
    frozen, _ = only(world)
    world.put("bob")
    world.pass_time(250 * MS)
    assert only(world)[0] != frozen


def test_queued_put_that_runs_out_of_time_is_refused(world):
    world.session._window.size = 1
    world.put()
    put = make_put("default", "bob", b"")
    put.timeout = 10 * MS
    world.submitted(put)
    world.pass_time(10 * MS)
    assert isinstance(put.error, Overloaded)


def test_contention_marks_the_requests_in_flight(world):
    put = world.put()
    world.reply(only(world)[0], Contention(0))
    assert put.met_congestion


@pytest.mark.parametrize(("round_trip", "smallest"), [(MS, SIZE_MIN), (50 * MS, 128)])
def test_bulk_window_shrinks_under_congestion_and_grows_again(round_trip, smallest):
    window, now = BulkWindow(), SECOND
    assert window.size(256, now) == 256
    for _ in range(10):
        now += round_trip
        window.on_congestion(256, now - round_trip, now)
    assert window.size(256, now) == smallest
    assert window.size(256, now + GROW_AFTER_US) == 2 * smallest
    assert window.size(256, now + SECOND) == 256
