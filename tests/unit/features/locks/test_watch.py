"""Watching a key: timeouts, limits, shutdown, and watches on nodes that do not own the key."""

import pytest

from kvorum.base.durations import LONG_POLL
from kvorum.errors import OVERLOADED, QUORUM_NOT_MET, UNKNOWN_TABLE
from kvorum.features.locks import watch
from kvorum.features.locks.watch import KeyWatches
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.protocol.connections.inbound import CleanShutdown, InboundSessions
from kvorum.wire.messages import ControlRefused
from kvorum.wire.messages.changes import FREE, WaitAnswer, WaitQuery
from tests.support.fakes.recording import OneNode, RecordingPort

SECOND = 1_000_000


def send_watch(
    harness: OneNode,
    mark: int | None = None,
    wait_ms: int = 0,
    client: RecordingPort | None = None,
    key: bytes = b"",
) -> None:
    harness.question(
        WaitQuery(5, DEFAULT_TABLE_ID, key or harness.owned_key(), b"", mark, wait_ms), client
    )


def response_mark(harness: OneNode) -> int | None:
    response = harness.client.message(WaitAnswer)
    assert response.request == 5
    return response.mark


def rejection_code(harness: OneNode) -> int:
    response = harness.client.message(ControlRefused)
    return response.code


def test_watch_times_out_when_the_key_does_not_change() -> None:
    harness = OneNode(count=1, n=1)
    send_watch(harness)
    mark = response_mark(harness)
    for wait_ms, longest in ((300, 300_000), (60_000, LONG_POLL.us)):
        send_watch(harness, mark, wait_ms)
        harness.advance(longest - 1)
        assert not harness.client.payloads
        harness.advance(watch.WAKE_DELAY_US)
        assert response_mark(harness) == mark
    assert not harness.node.feature(KeyWatches)._open, "no watch remains open"


def test_watch_on_a_node_that_does_not_own_the_key_ends_after_one_second() -> None:
    harness = OneNode(count=5, n=3)
    unowned_key = harness.owned_key(owned=False)
    send_watch(harness, 17, 60_000, key=unowned_key)
    assert response_mark(harness) is None
    send_watch(harness, None, 60_000, key=unowned_key)
    harness.advance(watch.NON_OWNER_WATCH_MAX_US - 1)
    assert not harness.client.payloads
    harness.advance(watch.WAKE_DELAY_US)
    assert response_mark(harness) is None


@pytest.mark.parametrize("owned", [True, False])
def test_lone_client_that_has_just_released_a_lock_need_not_read_it(owned: bool) -> None:
    harness = OneNode(count=5, n=3)
    key = harness.owned_key(owned=owned)
    harness.question(WaitQuery(5, DEFAULT_TABLE_ID, key, b"", -1, 5_000, "waiter", 0, True))
    assert harness.client.message(WaitAnswer).advice == FREE


@pytest.mark.long
def test_watches_are_limited_and_released_when_the_client_disconnects() -> None:
    harness = OneNode(count=1, n=1)
    send_watch(harness)
    mark = response_mark(harness)
    disconnected = RecordingPort()
    for _ in range(watch.WATCHES_MAX):
        send_watch(harness, mark, 60_000, disconnected)
    send_watch(harness, mark, 60_000)
    assert rejection_code(harness) == OVERLOADED
    disconnected.closed = True
    harness.advance(SECOND)
    send_watch(harness, mark, 60_000)
    assert not [*harness.client.payloads, *disconnected.payloads]


def test_shutdown_rejects_open_and_new_watches() -> None:
    harness = OneNode(count=1, n=1)
    send_watch(harness)
    mark = response_mark(harness)
    send_watch(harness, mark, 60_000)
    CleanShutdown(InboundSessions(harness.node, harness.node.config), SECOND).advance_stop()
    assert rejection_code(harness) == QUORUM_NOT_MET
    send_watch(harness, mark, 60_000)
    assert rejection_code(harness) == QUORUM_NOT_MET


def test_watch_on_unknown_table_is_rejected() -> None:
    harness = OneNode()
    harness.question_as_only_voter(WaitQuery(5, b"no table", b"alice", b"", None, 60_000))
    assert rejection_code(harness) == UNKNOWN_TABLE
