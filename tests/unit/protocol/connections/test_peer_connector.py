"""Tests when connections to other members are reopened, and which of two connections is kept."""

from itertools import pairwise

import pytest

from kvorum.base.durations import STALLED_AFTER
from kvorum.base.thresholds import IDLE_PEER_US
from kvorum.model.cluster.member_status import MemberState, MemberStatus
from kvorum.protocol.connections.peer_connector import LOG_FAILURE_AFTER_US, Connector
from kvorum.protocol.connections.session import SessionConnection
from kvorum.wire.batch_client import OK, OVERDUE
from kvorum.wire.codec import encode
from kvorum.wire.messages import ROLE_CONTROL, ROLE_DATA
from kvorum.wire.messages.membership_changes import MoveProgressQuery
from tests.support.fakes.connectors import FakePeers
from tests.support.fakes.recording import OneNode, RecordingHandler, answers_payload

SECOND = 1_000_000
STORED_RECORD = b"copy"


class FakeConnection(SessionConnection):
    """A fake connection that can appear stalled by a network partition."""

    held_up = False
    # The number of further checks that report the connection as stalled. With -1, checks leave
    # ``held_up`` unchanged.
    stalled_checks_left = -1

    def __init__(self, connector: Connector) -> None:
        super().__init__(0)
        self.connector = connector

    @property
    def is_retransmitting(self) -> bool:
        if self.stalled_checks_left >= 0:
            self.held_up = self.stalled_checks_left > 0
            self.stalled_checks_left -= 1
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


class DialingNode:
    """A node that opens its data connection to member 2."""

    def __init__(self) -> None:
        self.harness = OneNode(count=3)
        self.peers = FakePeers(self.harness, FakeConnection)
        self.peers.keep(self.harness.topology.members[1:2])
        self.connector = self.peers._connectors[2, ROLE_DATA]

    @property
    def dialled(self) -> list[FakeConnection]:
        connections = [
            connection
            for connection in self.peers.dialled
            if isinstance(connection, FakeConnection)
        ]
        return [connection for connection in connections if connection.connector is self.connector]

    @property
    def last(self) -> FakeConnection:
        return self.dialled[-1]

    @property
    def count(self) -> int:
        return len(self.dialled)


def test_reconnect_backs_off_until_the_member_connects_to_this_node() -> None:
    node = DialingNode()
    attempt_times = []
    while node.count < 6:
        if not node.last.closed:
            attempt_times.append(node.harness.env.now)
            node.connector.on_failed(node.last, "Connection refused", refused=True)
        node.peers.wait(1_000)
    pauses = [later - sooner for sooner, later in pairwise(attempt_times)]
    assert pauses == [50_000, 100_000, 100_000, 100_000]
    node.connector.on_failed(node.last, "Connection refused", refused=True)
    node.connector.call()
    assert node.count == 7


def test_connection_attempt_is_abandoned_if_it_stalls_or_times_out() -> None:
    for held_up, timeout_us in ((True, STALLED_AFTER.us), (False, 3 * SECOND)):
        node = DialingNode()
        attempt = node.last
        node.connector.on_connected(attempt)
        attempt.held_up = held_up
        node.peers.wait(timeout_us - 1)
        assert not attempt.closed
        node.peers.wait(1)
        assert attempt.closed


def test_new_connection_replaces_one_stalled_by_a_network_partition() -> None:
    """The old connection is kept only if it delivers a response.

    It is not enough that the requests have arrived, because the responses may be stalled too.
    """
    for held_up, answered in ((True, False), (False, False), (False, True)):
        node = DialingNode()
        first = node.last
        node.connector.on_welcomed(first)
        link = node.harness.env.links[2]
        link.open(node.harness.env.now)
        link.put(node.harness.key(), STORED_RECORD, 1, 0, RecordingHandler())
        link.take_frames(node.harness.env.now)
        link.state = OVERDUE
        node.peers.wait(STALLED_AFTER.us)
        node.connector.want()
        node.peers.wait(SECOND)
        assert node.count == 1, "a busy member keeps its connection"
        first.held_up = True
        node.connector.want()
        node.peers.wait(0)
        second = node.last
        assert second is not first
        first.held_up = held_up
        if answered:
            link.on_responses(answers_payload(1, [OK]), node.harness.env.now)
        node.connector.on_welcomed(second)
        assert node.connector.connection is (first if answered else second)
        assert (first.closed, second.closed) == (not answered, answered)


def test_retransmitting_control_connection_reveals_that_responses_are_stalled() -> None:
    """A paused member's kernel acknowledged the requests before the network partition began."""
    node = DialingNode()
    first, control = node.last, node.peers._connectors[2, ROLE_CONTROL]
    node.connector.on_welcomed(first)
    control.on_welcomed(control.attempt)
    link = node.harness.env.links[2]
    link.open(node.harness.env.now)
    link.put(node.harness.key(), STORED_RECORD, 1, 0, RecordingHandler())
    link.take_frames(node.harness.env.now)
    link.state, control.connection.held_up = OVERDUE, True
    node.connector.call()
    assert node.count == 1, "a lost control message alone does not replace the connection"
    node.peers.wait(STALLED_AFTER.us)
    node.connector.call()
    node.connector.on_welcomed(node.last)
    assert first.closed
    assert node.connector.connection is node.last


def test_old_connection_is_closed_even_if_it_recovers_during_replacement() -> None:
    """The kernel's state changes between two checks, but only one connection may stay open."""
    node = DialingNode()
    first = node.last
    node.connector.on_welcomed(first)
    link = node.harness.env.links[2]
    link.open(node.harness.env.now)
    link.put(node.harness.key(), STORED_RECORD, 1, 0, RecordingHandler())
    link.take_frames(node.harness.env.now)
    link.state, first.held_up = OVERDUE, True
    node.peers.wait(STALLED_AFTER.us)
    node.connector.want()
    node.peers.wait(0)
    first.stalled_checks_left = 1
    node.connector.on_welcomed(node.last)
    assert first.closed
    assert node.connector.connection is node.last


def test_connection_failure_is_logged_once_and_only_after_a_grace_period() -> None:
    """If the member stays unreachable, only one of its connections logs the failure."""
    node = DialingNode()
    connectors = [node.peers._connectors[2, ROLE_CONTROL], node.connector]

    def complain(text: str, at_once: bool = False) -> list[str]:
        node.harness.env.reported.clear()
        for connector in connectors:
            connector.log_failure(text, at_once)
        return [detail["role"] for _, detail in node.harness.env.reported]

    assert complain("Connection refused") == []
    node.harness.env.now += LOG_FAILURE_AFTER_US - SECOND
    assert complain("no answer") == []
    node.harness.env.now += SECOND
    assert complain("no answer") == [ROLE_DATA]
    assert complain("no answer") == []
    assert complain("another cluster", at_once=True) == [ROLE_CONTROL, ROLE_DATA]


@pytest.mark.parametrize(("state", "count"), [(MemberState.LEFT, 0), (MemberState.DEAD, 1)])
def test_refused_connection_is_not_logged_if_the_member_has_announced_its_stop(state, count):
    node = DialingNode()
    env = node.harness.env
    node.harness.node.members.merge_status(MemberStatus(2, state=state), env.now)
    for _ in range(3):
        node.connector.on_failed(node.last, "Connection refused", refused=True)
        env.now += LOG_FAILURE_AFTER_US
    assert env.events.count("connect_refused") == count
    # A member that runs again, but rejects this node, is a problem in either case.
    node.connector.log_failure("another cluster", at_once=True)
    assert env.events.count("connect_refused") == count + 1


class RecordingConnection(FakeConnection):
    """A fake connection that records the frames that are sent on it."""

    def __init__(self, connector: Connector) -> None:
        super().__init__(connector)
        self.sent: list[bytes] = []

    def send(self, frame: bytes) -> None:
        self.sent.append(frame)

    def send_all(self, frames: list[bytes]) -> None:
        self.sent += frames


def peers_with_on_demand_member() -> FakePeers:
    """Return the connections of a node that has member 2 as a neighbor and member 3 on demand."""
    harness = OneNode(count=3)
    del harness.env.links[3], harness.env.large_links[3]
    peers = FakePeers(harness, RecordingConnection)
    harness.env.on_topology(harness.topology.members[1:], {3: None})
    peers.keep(harness.topology.members[1:])
    peers.dialled.clear()
    return peers


def test_message_is_queued_until_an_on_demand_connection_is_established() -> None:
    peers = peers_with_on_demand_member()
    message = MoveProgressQuery()
    assert not peers.send(2, message), "messages for a neighbor are not queued"
    assert peers.send(3, message)
    (connection,) = peers.dialled
    assert isinstance(connection, RecordingConnection)
    assert not connection.sent
    connection.connector.on_welcomed(connection)
    peers.send(3, message)
    assert connection.sent == [encode(message)] * 2


def test_on_demand_connection_is_closed_after_idle_timeout() -> None:
    peers = peers_with_on_demand_member()
    peers.send(3, MoveProgressQuery())
    (connection,) = peers.dialled
    connection.connector.on_welcomed(connection)
    peers.wait(IDLE_PEER_US.value // 2)
    peers.send(3, MoveProgressQuery())
    peers.wait(IDLE_PEER_US.value - 1)
    assert not connection.closed
    peers.wait(IDLE_PEER_US.value)
    assert connection.closed
    assert peers.dialled == [connection], "the connection is not reopened"


def test_request_opens_an_on_demand_data_connection_to_its_member() -> None:
    peers = peers_with_on_demand_member()
    link = peers.env.link_to(3)
    assert link is not None
    assert link.is_reachable
    link.wait(RecordingHandler(), peers.env.now)
    peers.write(link, link.take_frames(peers.env.now))
    assert [
        connection.connector.role
        for connection in peers.dialled
        if isinstance(connection, FakeConnection)
    ] == [ROLE_DATA]
