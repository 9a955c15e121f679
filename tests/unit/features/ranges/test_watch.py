"""Watching a key: timeouts, limits, shutdown, and watches on nodes that do not own the key."""

from kvorum.errors import OVERLOADED, QUORUM_NOT_MET, UNKNOWN_TABLE
from kvorum.features.ranges import watch
from kvorum.features.ranges.watch import KeyWatches
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.protocol.connections.inbound import CleanShutdown, InboundSessions
from kvorum.wire.messages import ControlRefused
from kvorum.wire.messages.changes import WaitAnswer, WaitQuery
from tests.support.fakes.recording import OneNode, RecordingPort

SECOND = 1_000_000


def send_watch(
    one: OneNode,
    mark: int | None = None,
    wait_ms: int = 0,
    client: RecordingPort | None = None,
    key: bytes = b"",
) -> None:
    one.question(WaitQuery(5, DEFAULT_TABLE_ID, key or one.owned_key(), b"", mark, wait_ms), client)


def response_mark(one: OneNode) -> int | None:
    response = one.client.message(WaitAnswer)
    assert response.request == 5
    return response.mark


def rejection_code(one: OneNode) -> int:
    response = one.client.message(ControlRefused)
    return response.code


def test_watch_times_out_when_the_key_does_not_change() -> None:
    one = OneNode(count=1, n=1)
    send_watch(one)
    mark = response_mark(one)
    for wait_ms, longest in ((300, 300_000), (60_000, watch.WATCH_MAX_US)):
        send_watch(one, mark, wait_ms)
        one.advance(longest - 1)
        assert not one.client.payloads
        one.advance(watch.POLL_INTERVAL_US)
        assert response_mark(one) == mark
    assert not one.node.feature(KeyWatches)._open, "nobody is looked after"


def test_non_owner_ends_a_watch_after_one_second() -> None:
    one = OneNode(count=5, n=3)
    unowned_key = one.owned_key(owned=False)
    send_watch(one, 17, 60_000, key=unowned_key)
    assert response_mark(one) is None
    send_watch(one, None, 60_000, key=unowned_key)
    one.advance(watch.NON_OWNER_WATCH_MAX_US - 1)
    assert not one.client.payloads
    one.advance(watch.POLL_INTERVAL_US)
    assert response_mark(one) is None


def test_watches_are_limited_and_released_when_the_client_disconnects() -> None:
    one = OneNode(count=1, n=1)
    send_watch(one)
    mark = response_mark(one)
    disconnected = RecordingPort()
    for _ in range(watch.WATCHES_MAX):
        send_watch(one, mark, 60_000, disconnected)
    send_watch(one, mark, 60_000)
    assert rejection_code(one) == OVERLOADED
    disconnected.closed = True
    one.advance(watch.POLL_INTERVAL_US)
    send_watch(one, mark, 60_000)
    assert not [*one.client.payloads, *disconnected.payloads]


def test_shutdown_rejects_open_and_new_watches() -> None:
    one = OneNode(count=1, n=1)
    send_watch(one)
    mark = response_mark(one)
    send_watch(one, mark, 60_000)
    CleanShutdown(InboundSessions(one.node, one.node.config), SECOND).advance_stop()
    assert rejection_code(one) == QUORUM_NOT_MET
    send_watch(one, mark, 60_000)
    assert rejection_code(one) == QUORUM_NOT_MET


def test_watch_on_unknown_table_is_rejected() -> None:
    one = OneNode()
    one.question(WaitQuery(5, b"no table", b"alice", b"", None, 60_000))
    assert rejection_code(one) == UNKNOWN_TABLE
