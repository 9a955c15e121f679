"""Tests when connections to other members are reopened, and which of two connections is kept."""

from itertools import pairwise

from kvorum.protocol.connections.peer_connector import (
    HANDSHAKE_POLL_US,
    IDLE_TIMEOUT_US,
    LOG_FAILURE_AFTER_US,
    Connector,
)
from kvorum.protocol.connections.session import SessionConnection
from kvorum.wire.batch_client import OK, STALLED_AFTER_US
from kvorum.wire.codec import encode
from kvorum.wire.messages import ROLE_CONTROL, ROLE_DATA
from kvorum.wire.messages.membership_changes import MoveProgressQuery
from tests.support.fakes.connectors import FakePeers
from tests.support.fakes.recording import OneNode, RecordingHandler, answers_payload

SECOND = 1_000_000
COPY = b"copy"


class Way(SessionConnection):
    """A fake connection that can appear stalled by a network partition."""

    held_up = False
    # The number of further checks that report the connection as stalled. With -1, checks leave
    # ``held_up`` unchanged.
    looks = -1

    def __init__(self, connector: Connector) -> None:
        super().__init__(0)
        self.connector = connector

    @property
    def is_retransmitting(self) -> bool:
        if self.looks >= 0:
            self.held_up = self.looks > 0
            self.looks -= 1
        return self.held_up

    @property
    def unsent(self) -> int:
        return 0

    def end(self) -> None:
        if not self.closed:
            self.closed = True
            self.connector.on_closed(self)

    abort = end

    def send(self, frame: bytes) -> None: ...

    def send_all(self, frames: list[bytes]) -> None: ...

    def pause_reading(self) -> None: ...

    def resume_reading(self) -> None: ...

    def schedule_held_frames(self) -> None: ...

    def cut_off(self, reason: str) -> None: ...

    def peer_name(self) -> str:
        return ""


class Dialling:
    """A node that opens its data connection to member 2."""

    def __init__(self) -> None:
        self.one = OneNode(count=3)
        self.peers = FakePeers(self.one, Way)
        self.peers.keep(self.one.topology.members[1:2])
        self.connector = self.peers._connectors[2, ROLE_DATA]

    @property
    def dialled(self) -> list[Way]:
        ways = [each for each in self.peers.dialled if isinstance(each, Way)]
        return [each for each in ways if each.connector is self.connector]

    @property
    def last(self) -> Way:
        return self.dialled[-1]

    @property
    def count(self) -> int:
        return len(self.dialled)


def test_pauses_grow_while_nobody_listens_and_a_member_that_calls_ends_them() -> None:
    node = Dialling()
    moments = []
    while node.count < 6:
        if not node.last.closed:
            moments.append(node.one.env.now)
            node.connector.on_failed(node.last, "Connection refused", refused=True)
        node.peers.wait(1_000)
    pauses = [later - sooner for sooner, later in pairwise(moments)]
    assert pauses == [50_000, 100_000, 100_000, 100_000]
    node.connector.on_failed(node.last, "Connection refused", refused=True)
    node.connector.call()
    assert node.count == 7


def test_an_attempt_that_a_cut_holds_up_is_given_up_and_so_is_a_late_one() -> None:
    for held_up, patience in ((True, HANDSHAKE_POLL_US), (False, 3 * SECOND)):
        node = Dialling()
        attempt = node.last
        node.connector.on_connected(attempt)
        attempt.held_up = held_up
        node.peers.wait(patience - 1)
        assert not attempt.closed
        node.peers.wait(1)
        assert attempt.closed


def test_a_second_connection_takes_the_place_of_one_that_a_cut_has_left() -> None:
    """The old connection is kept only if it delivers a response.

    It is not enough that the requests have arrived, because the responses may be stalled too.
    """
    for held_up, answered in ((True, False), (False, False), (False, True)):
        node = Dialling()
        first = node.last
        node.connector.on_welcomed(first)
        link = node.one.env.links[2]
        link.open(node.one.env.now)
        link.put(node.one.key(), COPY, 1, 0, RecordingHandler())
        link.take_frames(node.one.env.now)
        link.silent = True
        node.peers.wait(STALLED_AFTER_US)
        node.connector.want()
        node.peers.wait(SECOND)
        assert node.count == 1, "a member that is merely busy has confirmed what it was sent"
        first.held_up = True
        node.connector.want()
        node.peers.wait(0)
        second = node.last
        assert second is not first
        first.held_up = held_up
        if answered:
            link.on_responses(answers_payload(1, [OK]), node.one.env.now)
        node.connector.on_welcomed(second)
        assert node.connector.connection is (first if answered else second)
        assert (first.closed, second.closed) == (not answered, answered)


def test_an_old_connection_that_goes_on_while_it_is_replaced_is_closed_all_the_same() -> None:
    """The kernel's state changes between two checks, but only one connection may stay open."""
    node = Dialling()
    first = node.last
    node.connector.on_welcomed(first)
    link = node.one.env.links[2]
    link.open(node.one.env.now)
    link.put(node.one.key(), COPY, 1, 0, RecordingHandler())
    link.take_frames(node.one.env.now)
    link.silent = first.held_up = True
    node.peers.wait(STALLED_AFTER_US)
    node.connector.want()
    node.peers.wait(0)
    first.looks = 1
    node.connector.on_welcomed(node.last)
    assert first.closed
    assert node.connector.connection is node.last


def test_a_member_that_starts_a_little_later_is_no_reason_to_complain() -> None:
    """If the member stays unreachable, only one of its connections logs the failure."""
    node = Dialling()
    connectors = [node.peers._connectors[2, ROLE_CONTROL], node.connector]

    def complain(text: str, at_once: bool = False) -> list[str]:
        node.one.env.reported.clear()
        for connector in connectors:
            connector.log_failure(text, at_once)
        return [detail["role"] for _, detail in node.one.env.reported]

    assert complain("Connection refused") == []
    node.one.env.now += LOG_FAILURE_AFTER_US - SECOND
    assert complain("no answer") == []
    node.one.env.now += SECOND
    assert complain("no answer") == [ROLE_DATA]
    assert complain("no answer") == []
    assert complain("another cluster", at_once=True) == [ROLE_CONTROL, ROLE_DATA]


class Told(Way):
    """A fake connection that records the frames that are sent on it."""

    def __init__(self, connector: Connector) -> None:
        super().__init__(connector)
        self.sent: list[bytes] = []

    def send(self, frame: bytes) -> None:
        self.sent.append(frame)

    def send_all(self, frames: list[bytes]) -> None:
        self.sent += frames


def on_call() -> FakePeers:
    """Return the connections of a node that has member 2 as a neighbor and member 3 on demand."""
    one = OneNode(count=3)
    del one.env.links[3], one.env.large_links[3]
    peers = FakePeers(one, Told)
    one.env.on_topology(one.topology.members[1:], {3: None})
    peers.keep(one.topology.members[1:])
    peers.dialled.clear()
    return peers


def test_a_message_for_a_member_on_call_waits_until_it_greets() -> None:
    peers = on_call()
    message = MoveProgressQuery()
    assert not peers.send(2, message), "the connection to a neighbour is being opened, or lost"
    assert peers.send(3, message)
    (way,) = peers.dialled
    assert isinstance(way, Told)
    assert not way.sent
    way.connector.on_welcomed(way)
    peers.send(3, message)
    assert way.sent == [encode(message)] * 2


def test_a_connection_to_a_member_on_call_ends_a_minute_after_the_last_message() -> None:
    peers = on_call()
    peers.send(3, MoveProgressQuery())
    (way,) = peers.dialled
    way.connector.on_welcomed(way)
    peers.wait(IDLE_TIMEOUT_US // 2)
    peers.send(3, MoveProgressQuery())
    peers.wait(IDLE_TIMEOUT_US - 1)
    assert not way.closed
    peers.wait(IDLE_TIMEOUT_US)
    assert way.closed
    assert peers.dialled == [way], "nobody opens it again"


def test_requests_for_a_member_on_call_have_its_connection_opened() -> None:
    peers = on_call()
    link = peers.env.link_to(3)
    assert link is not None
    assert link.is_reachable
    link.wait(RecordingHandler(), peers.env.now)
    peers.write(link, link.take_frames(peers.env.now))
    assert [each.connector.role for each in peers.dialled if isinstance(each, Way)] == [ROLE_DATA]
