"""Asynchronous exceptions, such as Ctrl-C, must not corrupt the shared state of a client."""

import threading
from typing import cast

import pytest

from kvorum.client.net.driver import BlockingCall
from kvorum.client.ops.requests import Get, make_get
from kvorum.model.tables import TableSettings
from tests.support.fakes.scripted_session import SECOND, ScriptedIoAdapter, only

CARTS = TableSettings("carts", b"carts-id", 2, 2)


def interrupt(*given: object) -> None:
    raise KeyboardInterrupt


class InterruptedLock:
    """A lock that raises KeyboardInterrupt immediately after it is released."""

    def __init__(self) -> None:
        self.released = 0

    def release(self) -> None:
        self.released += 1
        raise KeyboardInterrupt


def test_request_is_resent_if_handling_its_response_was_interrupted(
    world: ScriptedIoAdapter, monkeypatch: pytest.MonkeyPatch
) -> None:
    get = world.get()
    member, request = only(world)
    with monkeypatch.context() as patch:
        patch.setattr(Get, "finish", interrupt)
        with pytest.raises(KeyboardInterrupt):
            world.show(member, request, [b"book"])
    world.session.reconnect_and_resend()
    world.session.advance()
    world.welcome(member)
    world.show(member, world.one_asked(member), [b"book"])
    assert get.outcome().value == b"book"


def test_completed_put_is_released_even_if_its_callback_is_interrupted(
    world: ScriptedIoAdapter,
) -> None:
    put = world.put()
    put.on_done = interrupt
    member, request = only(world)
    with pytest.raises(KeyboardInterrupt):
        world.confirm(member, request)
    world.session.reconnect_and_resend()
    world.session.advance()
    world.welcome(member)
    assert put.outcome().context == b"context"
    world.put()
    assert world.one_asked(member).lowest_open == 2


def test_connection_with_a_possibly_partial_frame_is_replaced(world: ScriptedIoAdapter) -> None:
    """The node would read the next bytes as the rest of the partial frame, and so as part of a
    value.
    """
    put = world.put()
    member, first = only(world)
    before = world.channel(member)
    world.session.reconnect_and_resend()
    world.session.advance()
    assert world.channel(member) != before
    world.welcome(member)
    second = world.one_asked(member)
    assert (second.client, second.counter) == (first.client, first.counter)
    world.confirm(member, second)
    assert put.outcome().context == b"context"


def test_interrupted_connect_restarts_without_failing_requests() -> None:
    world = ScriptedIoAdapter()
    world.session.start()
    get = world.get()
    world.session.reconnect_and_resend()
    world.pass_time(SECOND)
    assert not get.done
    world.welcome(1)
    world.show(1, world.one_asked(1), [b"book"])
    assert get.outcome().value == b"book"


def test_interrupted_table_lookup_is_repeated_for_the_next_request(
    world: ScriptedIoAdapter, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise, later requests would wait for the response to a lookup that was never sent."""
    first = make_get("carts", "alice", b"", None, None)
    with monkeypatch.context() as patch:
        patch.setattr("kvorum.client.core.metadata_refresh.make_table_request", interrupt)
        with pytest.raises(KeyboardInterrupt):
            world.submitted(first)
    world.session.abandon(first)
    world.session.reconnect_and_resend()
    world.session.advance()
    world.get(table="carts")
    world.welcome(1)
    world.tell_table(CARTS)
    assert world.one_asked(1).table == CARTS.id


def test_waiting_thread_is_woken_only_once_even_if_interrupted() -> None:
    """A second wake-up would fail, because releasing an unlocked lock is an error."""
    call = BlockingCall()
    signal = InterruptedLock()
    call.signal = cast(threading.Lock, signal)
    with pytest.raises(KeyboardInterrupt):
        call.wake()
    call.wake()
    assert signal.released == 1
