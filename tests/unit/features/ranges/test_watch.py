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


def ask(
    one: OneNode,
    mark: int | None = None,
    wait_ms: int = 0,
    client: RecordingPort | None = None,
    key: bytes = b"",
) -> None:
    one.question(WaitQuery(5, DEFAULT_TABLE_ID, key or one.owned_key(), b"", mark, wait_ms), client)


def mark_of(one: OneNode) -> int | None:
    answer = one.client.message(WaitAnswer)
    assert answer.request == 5
    return answer.mark


def refusal(one: OneNode) -> int:
    answer = one.client.message(ControlRefused)
    return answer.code


def test_a_wait_ends_in_time_though_nothing_changes() -> None:
    one = OneNode(count=1, n=1)
    ask(one)
    mark = mark_of(one)
    for wait_ms, longest in ((300, 300_000), (60_000, watch.WATCH_MAX_US)):
        ask(one, mark, wait_ms)
        one.advance(longest - 1)
        assert not one.client.payloads
        one.advance(watch.POLL_INTERVAL_US)
        assert mark_of(one) == mark
    assert not one.node.feature(KeyWatches)._open, "nobody is looked after"


def test_a_node_without_the_key_answers_after_a_second() -> None:
    one = OneNode(count=5, n=3)
    elsewhere = one.owned_key(owned=False)
    ask(one, 17, 60_000, key=elsewhere)
    assert mark_of(one) is None
    ask(one, None, 60_000, key=elsewhere)
    one.advance(watch.NON_OWNER_WATCH_MAX_US - 1)
    assert not one.client.payloads
    one.advance(watch.POLL_INTERVAL_US)
    assert mark_of(one) is None


def test_who_has_gone_is_forgotten_and_too_many_are_refused() -> None:
    one = OneNode(count=1, n=1)
    ask(one)
    mark = mark_of(one)
    gone = RecordingPort()
    for _ in range(watch.WATCHES_MAX):
        ask(one, mark, 60_000, gone)
    ask(one, mark, 60_000)
    assert refusal(one) == OVERLOADED
    gone.closed = True
    one.advance(watch.POLL_INTERVAL_US)
    ask(one, mark, 60_000)
    assert not [*one.client.payloads, *gone.payloads]


def test_a_node_that_stops_keeps_nobody_waiting() -> None:
    one = OneNode(count=1, n=1)
    ask(one)
    mark = mark_of(one)
    ask(one, mark, 60_000)
    CleanShutdown(InboundSessions(one.node, one.node.config), SECOND).advance_stop()
    assert refusal(one) == QUORUM_NOT_MET
    ask(one, mark, 60_000)
    assert refusal(one) == QUORUM_NOT_MET


def test_a_table_that_is_not_there_is_not_waited_for() -> None:
    one = OneNode()
    one.question(WaitQuery(5, b"no table", b"alice", b"", None, 60_000))
    assert refusal(one) == UNKNOWN_TABLE
