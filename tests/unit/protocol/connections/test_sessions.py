"""Tests the sessions of peer and client connections: handshakes, allowed frames and closing."""

import pytest

from kvorum.base.config import NodeConfig
from kvorum.client.ops.requests import decode_failure
from kvorum.errors import THROTTLED
from kvorum.model.quorum import Resolution
from kvorum.model.rate_limits import BYTES
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.model.users import OWNER, AccessLevel, AclRegister, key_of, parse_key_name
from kvorum.protocol.connections.authorization import Access
from kvorum.protocol.connections.inbound import (
    HELLO_IDLE_US,
    HTTP_RESPONSE,
    STOPPED,
    CleanShutdown,
    InboundSession,
    InboundSessions,
)
from kvorum.protocol.connections.outbound import open_session
from kvorum.protocol.connections.peer_connector import Connector
from kvorum.protocol.connections.session import (
    LARGE_FRAME,
    ConnectionSession,
    RefusedWrites,
    SessionConnection,
)
from kvorum.wire.client_frames import (
    RESOLUTION_SHIFT,
    get_frame,
    get_ok_frame,
    unpack_request_number,
)
from kvorum.wire.codec import decode_control, decode_reply, encode
from kvorum.wire.framing import (
    BATCH_RESPONSE,
    GET,
    LENGTH_BYTES,
    REFUSED,
    REJECT,
    UNKNOWN,
    FrameInvalid,
    frame,
)
from kvorum.wire.messages import (
    ROLE_CLIENT,
    ROLE_CONTROL,
    ROLE_DATA,
    ROLE_FORWARD,
    ROLE_LARGE,
    ControlRefused,
    Hello,
    Reject,
    StatusQuery,
    TopologyAnswer,
    TopologyNews,
    TopologyQuery,
    Welcome,
)
from kvorum.wire.messages.anti_entropy import AntiEntropyDigest
from kvorum.wire.messages.reaping import GenerationQuery, GenerationState
from tests.support.fakes.connectors import FakePeers
from tests.support.fakes.recording import OneNode, RecordingHandler, RecordingPort
from tests.support.members import next_epoch, some_topology
from tests.support.mentions import assert_mentions
from tests.support.records import dot, record_of_dots

OUTPUT_BYTES_MAX = 10_000
TOPOLOGY = some_topology(3, partitions=1024)
STORED_RECORD = encode_stored_record(
    NO_LOCAL_DOT, b"alice", record_of_dots([dot(1, 1)], [dot(1, 1)])
)


class FakeConnection(SessionConnection):
    """One end of a fake connection, which records the frames that its session sends."""

    __slots__ = ("ended", "frames", "held_up", "reading", "session")

    session: ConnectionSession

    def __init__(self) -> None:
        super().__init__(OUTPUT_BYTES_MAX)
        self.frames: list[bytes] = []
        self.ended = ""
        self.reading = True
        self.held_up = False

    @property
    def is_retransmitting(self) -> bool:
        return self.held_up

    @property
    def unsent(self) -> int:
        return 0

    def send(self, frame: bytes) -> None:
        apply_limit = (
            self.session.apply_output_limit
            if isinstance(self.session, InboundSession)
            else self.apply_output_limit
        )
        self.frames.append(frame if len(frame) <= LARGE_FRAME else apply_limit(frame))

    def send_all(self, frames: list[bytes]) -> None:
        self.frames += frames

    def take(self) -> list[bytes]:
        taken, self.frames = self.frames, []
        return [item[LENGTH_BYTES:] for item in taken]

    def pause_reading(self) -> None:
        self.reading = False

    def resume_reading(self) -> None:
        self.reading = True

    def schedule_held_frames(self) -> None:
        raise AssertionError("no session in these tests defers frames")

    def end(self) -> None:
        self._close("after what was sent")

    def abort(self) -> None:
        self._close("at once")

    def cut_off(self, reason: str) -> None:
        self._close(reason)

    def _close(self, how: str) -> None:
        if not self.closed:
            self.closed = True
            self.ended = how
            self.session.on_closed()

    def peer_name(self) -> str:
        return "somebody"


class AcceptingNode:
    """A node that accepts connections."""

    def __init__(self, config: NodeConfig | None = None) -> None:
        self.harness = OneNode(2, topology=TOPOLOGY)
        self.sessions = InboundSessions(self.harness.node, config or self.harness.config)

    def accept(self, hello: Hello | None = None) -> FakeConnection:
        connection = FakeConnection()
        connection.session = InboundSession(self.sessions, connection)
        connection.session.begin()
        if hello is not None:
            connection.session.handle_frames([encode(hello)[LENGTH_BYTES:]])
        return connection

    def client(self, follows: bool = False) -> FakeConnection:
        return self.accept(
            Hello(1, 1, ROLE_CLIENT, TOPOLOGY.cluster_id, 0, 0, None, 0, "a test", follows=follows)
        )


def open_outbound(harness: OneNode, member: int, role: str) -> FakeConnection:
    """Return an outbound connection to ``member`` on which the node has begun the handshake."""
    connection = FakeConnection()

    def dial(connector: Connector) -> FakeConnection:
        connection.session = open_session(connection, connector)
        return connection

    Connector(FakePeers(harness, dial), harness.topology.members[member - 1], role)
    connection.session.begin()
    return connection


def connected_pair(role: str) -> tuple[AcceptingNode, FakeConnection, FakeConnection]:
    """Connect member 1 to member 2, and return member 2 and both ends after the handshake."""
    acceptor = AcceptingNode()
    harness = OneNode(1, topology=TOPOLOGY)
    opened = open_outbound(harness, 2, role)
    accepted = acceptor.accept()
    accepted.session.handle_frames(opened.take())
    opened.session.handle_frames(accepted.take())
    assert "connect_refused" not in harness.env.events
    return acceptor, opened, accepted


def test_control_connection_carries_requests_in_both_directions() -> None:
    _, opened, accepted = connected_pair(ROLE_CONTROL)
    accepted.session.handle_frames([encode(GenerationQuery(3))[LENGTH_BYTES:]])
    opened.session.handle_frames([encode(GenerationQuery(4))[LENGTH_BYTES:]])
    for end, partition in ((accepted, 3), (opened, 4)):
        response = decode_control(end.take()[-1])
        assert isinstance(response, GenerationState)
        assert response.partition == partition
        assert end.confirms_writes
        end.session.handle_frames([encode(response)[LENGTH_BYTES:]])
        assert end.take() == [], "a response causes no further response"
    opened.end()
    accepted.session.on_invalid("malformed", b"")
    assert accepted.take() == [], "the cause is only logged locally"


@pytest.mark.parametrize(("role", "waits"), [(ROLE_CONTROL, False), (ROLE_DATA, True)])
def test_new_inbound_control_connection_cancels_pending_merkle_diff(role: str, waits: bool) -> None:
    """A node resumes after a pause and reads an old digest.

    It sends its query before the peer has reconnected, so the peer has no way to respond.
    """
    acceptor = AcceptingNode()
    acceptor.harness.connect(1).node.on_control(1, AntiEntropyDigest(TOPOLOGY.epoch, 7))
    acceptor.harness.advance(20_000)
    session = acceptor.harness.node.anti_entropy.sessions[1]
    assert session.diff is not None
    acceptor.accept(OneNode(1, topology=TOPOLOGY).node.handshakes.hello(2, role))
    assert (session.diff is not None) is waits


class ForwardingScenario:
    """Member 1 has forwarded three gets to member 2, which has responded late to only the first."""

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self.acceptor = AcceptingNode()
        self.harness = OneNode(1, topology=TOPOLOGY)
        self.peers = FakePeers(self.harness, self._dial)
        self.peers.keep(TOPOLOGY.members[1:2])
        self.connections: list[FakeConnection] = []
        patch.setattr(self.harness.env, "forward", self.peers.forward)
        for _ in range(3):
            self.get()
        self.old = self.complete_handshake()
        first, *self.pending = self.old.take()
        self.harness.node.schedule_sweep()
        self.harness.advance(300_000)
        self.respond(first)

    def _dial(self, connector: Connector) -> FakeConnection:
        connection = FakeConnection()
        connection.session = open_session(connection, connector)
        if connector.role == ROLE_FORWARD:
            self.connections.append(connection)
        return connection

    def complete_handshake(self) -> FakeConnection:
        """Complete the handshake with member 2 on the most recently opened connection."""
        connection, accepted = self.connections[-1], self.acceptor.accept()
        connection.session.begin()
        accepted.session.handle_frames(connection.take())
        connection.session.handle_frames(accepted.take())
        return connection

    def get(self) -> RecordingPort:
        client = RecordingPort()
        client.in_flight = 1
        payload = get_frame(7, 0, DEFAULT_TABLE_ID, b"alice", b"", 0, 0)[LENGTH_BYTES:]
        self.harness.node.forwarder.forward(client, 7, payload, [2])
        self.peers.wait(0)
        return client

    def respond(self, request: bytes) -> None:
        response = get_ok_frame(unpack_request_number(request, 4)[0], 0, 2, b"", b"", 0, b"")
        self.old.session.handle_frames([response[LENGTH_BYTES:]])


def test_stalled_forwarding_connection_is_replaced_before_next_request(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The forwarding connection can be stalled even if the member's other connections recovered."""
    forwarding = ForwardingScenario(monkeypatch)
    forwarding.old.held_up = True
    client = forwarding.get()
    new = forwarding.complete_handshake()
    assert new is not forwarding.old
    assert (forwarding.old.take(), forwarding.old.closed) == ([], True)
    assert len(new.take()) == 1
    assert client.take() == []


def test_stalled_forwarding_connection_is_kept_if_it_responds_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    forwarding = ForwardingScenario(monkeypatch)
    forwarding.old.held_up = True
    client = forwarding.get()
    forwarding.old.held_up = False
    forwarding.respond(forwarding.pending[0])
    assert forwarding.complete_handshake().closed
    (request,) = forwarding.old.take()
    forwarding.respond(request)
    client.found()
    assert forwarding.harness.node.forwarder.is_stalled(2), "a response is still pending"
    forwarding.respond(forwarding.pending[1])
    assert not forwarding.harness.node.forwarder.is_stalled(2)


def test_forwarding_connection_to_busy_owner_is_kept(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    forwarding = ForwardingScenario(monkeypatch)
    forwarding.get()
    assert forwarding.connections == [forwarding.old]
    assert len(forwarding.old.take()) == 1


@pytest.mark.parametrize("role", [ROLE_DATA, ROLE_LARGE])
def test_data_connection_carries_only_batches_and_their_responses(role: str) -> None:
    acceptor, opened, accepted = connected_pair(role)
    assert not opened.confirms_writes
    env = opened.session.node.env
    link = env.links[2] if role == ROLE_DATA else env.large_links[2]
    handler = RecordingHandler(wants_disk=True)
    assert link.put(acceptor.harness.key(), STORED_RECORD, 1, 0, handler)
    (batch,) = link.take_frames(env.now)
    accepted.session.handle_frames([batch[LENGTH_BYTES:]])
    opened.session.handle_frames(accepted.take())
    assert handler.calls == [("ok", 2)]
    acceptor.harness.sync()
    acceptor.sessions.on_durable()
    opened.session.handle_frames(accepted.take())
    assert handler.calls == [("ok", 2), ("disk", 2)]
    for end in (opened, accepted):
        with pytest.raises(FrameInvalid, match="unexpected frame of kind"):
            end.session.handle_frames([bytes((GET,)) * 8])
    acceptor.sessions.end_all()
    assert accepted.ended == "after what was sent"
    opened.abort()
    assert not link.connected


def test_batches_are_held_back_while_the_output_queue_is_full() -> None:
    acceptor, opened, accepted = connected_pair(ROLE_DATA)
    link = opened.session.node.env.links[2]
    batches = []
    for _ in range(3):
        assert link.put(acceptor.harness.key(), STORED_RECORD, 1, 0, RecordingHandler())
        batches += [item[LENGTH_BYTES:] for item in link.take_frames(opened.session.node.env.now)]
    bound, accepted.output_bytes_max = accepted.output_bytes_max, -1
    accepted.session.handle_frames(batches)
    assert not accepted.reading
    accepted.session.handle_frames([])
    assert [item[0] for item in accepted.take()].count(BATCH_RESPONSE) == 1
    accepted.output_bytes_max = bound
    acceptor.harness.node.replica_handler.saw_newer_topology = True
    accepted.session.handle_frames([])
    assert [item[0] for item in accepted.take()].count(BATCH_RESPONSE) == 2
    assert acceptor.harness.env.sent[-1][0] == 1, "member 1 has the newer topology"


def test_forwarding_connection_rejects_truncated_response() -> None:
    _, opened, _ = connected_pair(ROLE_FORWARD)
    with pytest.raises(FrameInvalid, match="truncated"):
        opened.session.handle_frames([b"short"])


@pytest.mark.parametrize("role", [ROLE_CONTROL, ROLE_DATA])
def test_either_side_can_refuse_a_handshake(role: str) -> None:
    acceptor = AcceptingNode()
    welcome = acceptor.harness.node.handshakes.on_hello(
        OneNode(1, topology=TOPOLOGY).node.handshakes.hello(2, ROLE_CONTROL)
    )
    assert isinstance(welcome, Welcome)
    for reply, text in ((Reject("busy", "later"), "later"), (welcome, "to node b, not node c")):
        harness = OneNode(1, topology=TOPOLOGY)
        connection = open_outbound(harness, 3, role)
        connection.session.handle_frames([])
        connection.session.handle_frames([encode(reply)[LENGTH_BYTES:]])
        assert text in harness.env.reported[-1][1]["reason"]
        assert connection.ended


@pytest.mark.parametrize("role", [ROLE_DATA, ROLE_CONTROL])
def test_connection_is_closed_if_member_is_removed_during_handshake(role: str) -> None:
    harness = OneNode(1, topology=TOPOLOGY)
    opened, accepted = open_outbound(harness, 2, role), AcceptingNode().accept()
    accepted.session.handle_frames(opened.take())
    del harness.env.links[2]
    opened.session.handle_frames(accepted.take())
    assert opened.closed


def test_client_is_rejected_at_connection_limit_and_during_shutdown() -> None:
    acceptor = AcceptingNode(NodeConfig(clients_max=1))
    first = acceptor.client()
    texts = []
    for closing in (False, True):
        acceptor.sessions.closing = closing
        if closing:
            first.end()
        refused = acceptor.client()
        reply = decode_reply(refused.take()[-1])
        assert isinstance(reply, Reject)
        texts.append(reply.text)
        assert refused.ended
    at_limit, stopping = texts
    assert_mentions(at_limit, "1", "clients_max")
    assert_mentions(stopping, "stopping")


def test_client_can_send_a_request_without_waiting_for_the_handshake_response() -> None:
    acceptor = AcceptingNode()
    connection = acceptor.accept()
    hello = Hello(1, 1, ROLE_CLIENT, TOPOLOGY.cluster_id, 0, 0, None, 0, "a test")
    connection.session.handle_frames(
        [encode(item)[LENGTH_BYTES:] for item in (hello, TopologyQuery(7))]
    )
    welcome, response = connection.take()
    assert isinstance(decode_reply(welcome), Welcome)
    assert isinstance(decode_control(response), TopologyAnswer)
    connection.session.on_invalid("a get is cut short", b"")
    assert decode_reply(connection.take()[0]) == Reject("malformed", "a get is cut short")


def test_only_subscribed_clients_are_notified_of_a_new_topology() -> None:
    acceptor = AcceptingNode()
    connections = [acceptor.client(follows=True), acceptor.client()]
    for connection in connections:
        connection.take()
    acceptor.sessions.notify_clients()
    (notification,) = connections[0].take()
    assert isinstance(decode_control(notification), TopologyNews)
    assert connections[1].take() == []


@pytest.mark.parametrize("data", [b"GET / HTTP/1.1", b"\xff\xff\xff\xff"])
def test_client_of_another_protocol_is_told_that_this_is_the_native_port(data: bytes) -> None:
    connection = AcceptingNode().accept()
    connection.session.on_invalid("that is no frame", data)
    if data.startswith(b"GET"):
        assert connection.frames == [HTTP_RESPONSE]
    else:
        reply = decode_reply(connection.take()[0])
        assert isinstance(reply, Reject)
        assert "native port" in reply.text
    assert connection.ended


def test_connection_that_never_starts_a_handshake_is_rejected_after_a_timeout() -> None:
    acceptor = AcceptingNode()
    connection = acceptor.accept()
    session = connection.session
    assert isinstance(session, InboundSession)
    assert not session.is_idle
    acceptor.harness.advance(HELLO_IDLE_US)
    assert session.is_idle
    session.on_handshake_timeout("no hello came")
    assert connection.take()[0][0] == REJECT
    assert connection.ended


@pytest.mark.parametrize("end", ["opened", "accepted", "of a client"])
def test_connection_is_closed_when_queued_output_exceeds_the_limit(end: str) -> None:
    _, opened, accepted = connected_pair(ROLE_CONTROL)
    connection = {"opened": opened, "accepted": accepted}.get(end) or AcceptingNode().client()
    connection.output_bytes_max = OUTPUT_BYTES_MAX
    connection.paused = True
    large = frame(bytes(3 * OUTPUT_BYTES_MAX))
    connection.send(large)
    assert not connection.closed, "a single frame may have any length"
    connection.send(large)
    assert_mentions(connection.ended, "more data", "queued")


@pytest.mark.parametrize("confirms", [True, False])
def test_failed_wal_write_closes_connections_so_that_no_write_is_acknowledged(
    confirms: bool,
) -> None:
    _, opened, accepted = connected_pair(ROLE_CONTROL)
    node = accepted.session.node
    refused = RefusedWrites()
    connection = accepted if confirms else AcceptingNode().client()
    for _ in range(2):
        refused.on_refused(node, [connection])
    assert node.env.counters.log_refusals == 2
    assert connection.closed is connection.confirms_writes
    assert not opened.closed


@pytest.mark.parametrize("announce_stop", [True, False])
def test_shutdown_is_announced_to_members_unless_the_node_is_failing(announce_stop: bool) -> None:
    acceptor = AcceptingNode()
    acceptor.harness.env.sent.clear()
    stop = CleanShutdown(acceptor.sessions, 1_000)
    assert stop.advance_stop(announce_stop=announce_stop) == 0
    assert bool(acceptor.harness.env.sent) is announce_stop
    assert stop.advance_stop(announce_stop=announce_stop) == STOPPED


def test_connecting_node_sends_its_newer_topology_after_handshake() -> None:
    acceptor = AcceptingNode()
    harness = OneNode(1, topology=TOPOLOGY)
    newer = next_epoch(TOPOLOGY)
    harness.learn(newer)
    opened = open_outbound(harness, 2, ROLE_CONTROL)
    accepted = acceptor.accept()
    accepted.session.handle_frames(opened.take())
    opened.session.handle_frames(accepted.take())
    accepted.session.handle_frames(opened.take())
    assert acceptor.harness.node.ring.epoch == newer.epoch


@pytest.mark.parametrize(
    ("proven", "user", "key", "error"),
    [
        (None, "", "", ""),
        ("", "", "", "requires credentials"),
        ("", "shop.1", "guessed", "invalid credentials"),
        ("", "shop.1", key_of(b"secret", "shop", 1), ""),
    ],
    ids=["open port", "no login", "wrong key", "login"],
)
def test_secure_node_requires_valid_credentials_except_on_an_open_port(
    proven: str | None, user: str, key: str, error: str
) -> None:
    acceptor = AcceptingNode()
    acceptor.harness.node.tables.learn([], [AclRegister("shop", "", 1, 1, 1)])
    acceptor.sessions.access = Access(acceptor.harness.node, (b"secret",), is_required=True)

    class Proven(FakeConnection):
        def proven_name(self) -> str | None:
            return proven

    connection = Proven()
    connection.session = InboundSession(acceptor.sessions, connection)
    connection.session.begin()
    hello = Hello(1, 1, ROLE_CLIENT, TOPOLOGY.cluster_id, user=user, key=key)
    connection.session.handle_frames([encode(hello)[LENGTH_BYTES:]])
    response = decode_reply(connection.take()[0])
    if error:
        assert isinstance(response, Reject)
        assert error in response.text
        assert connection.closed
        return
    assert isinstance(response, Welcome)
    connection.session.handle_frames([encode(StatusQuery(1))[LENGTH_BYTES:]])
    (payload,) = connection.take()
    refused = decode_control(payload)
    assert isinstance(refused, ControlRefused) is bool(user), "shop has no rights yet"


def test_responses_count_toward_the_byte_rate_limit_of_the_user() -> None:
    acceptor = AcceptingNode()
    acceptor.harness.node.tables.learn(
        [],
        [
            AclRegister("shop", "", 1, 1, 1),
            AclRegister("shop", "*", 1, level=AccessLevel.READ),
            AclRegister("shop", BYTES, 1, last=1000),
        ],
    )
    acceptor.sessions.access = Access(acceptor.harness.node, (b"secret",), is_required=True)
    for user, is_limited in (("shop.1", True), (OWNER, False)):
        connection = FakeConnection()
        connection.session = InboundSession(acceptor.sessions, connection)
        connection.session.begin()
        connection.session.count_responses([bytes(9000)])
        key = key_of(b"secret", *parse_key_name(user))
        hello = Hello(1, 1, ROLE_CLIENT, TOPOLOGY.cluster_id, user=user, key=key)
        connection.session.handle_frames([encode(hello)[LENGTH_BYTES:]])
        connection.session.count_responses([bytes(1500), bytes(1500)])
        connection.session.handle_frames(
            [get_frame(1, 0, DEFAULT_TABLE_ID, b"k", b"", 9, 255)[LENGTH_BYTES:]]
        )
        # A get with r=9 is always refused, but its error code shows whether it was throttled.
        code, _ = decode_failure(connection.take()[1])
        assert (code == THROTTLED) == is_limited


def test_node_without_the_user_list_rejects_genuine_keys_only_temporarily() -> None:
    harness = OneNode(adopts=False)
    sessions = InboundSessions(harness.node, harness.config)
    sessions.access = Access(harness.node, (b"secret",), is_required=True)
    tables = harness.node.tables
    tables.learn([], [AclRegister("old", "", 1, 2, 2)])
    harness.node.confirmation.end_sync()  # The wait for the other members has timed out.

    def rejection(user: str, secret: bytes = b"secret") -> str:
        connection, key = FakeConnection(), key_of(secret, *parse_key_name(user))
        connection.session = InboundSession(sessions, connection)
        connection.session.begin()
        hello = Hello(1, 1, ROLE_CLIENT, TOPOLOGY.cluster_id, user=user, key=key)
        connection.session.handle_frames([encode(hello)[LENGTH_BYTES:]])
        return decode_reply(connection.take()[0]).code

    assert rejection("shop.1") == rejection("old.3") == "busy"
    assert rejection("shop.1", b"forged") == rejection("old.1") == "login"
    harness.env.now += 1
    for member in harness.others:
        assert rejection("shop.1") == "busy", "this member may have issued the key"
        tables.on_version(member, tables.version)
    assert rejection("shop.2") == "busy", "the confirmations are older than this key"
    assert rejection("shop.1") == "login"


def test_newly_started_node_defers_logins_until_it_has_synced_users() -> None:
    """In a cluster of five, the node needs the user lists of two different members."""
    harness = OneNode(count=5, adopts=False)
    sessions = InboundSessions(harness.node, harness.config)
    sessions.access = Access(harness.node, (b"secret",), is_required=True)
    deferred: list[FakeConnection] = []

    class Waiting(FakeConnection):
        def schedule_held_frames(self) -> None:
            deferred.append(self)

    connections = {OWNER: FakeConnection(), "shop.1": Waiting()}
    for user, connection in connections.items():
        connection.session = InboundSession(sessions, connection)
        connection.session.begin()
        hello = Hello(
            1,
            1,
            ROLE_CLIENT,
            TOPOLOGY.cluster_id,
            user=user,
            key=key_of(b"secret", *parse_key_name(user)),
        )
        connection.session.handle_frames(
            [encode(hello)[LENGTH_BYTES:], encode(StatusQuery(1))[LENGTH_BYTES:]]
        )
    assert len(connections[OWNER].take()) == 2
    assert not connections["shop.1"].reading
    connections["shop.1"].session.handle_frames([encode(StatusQuery(2))[LENGTH_BYTES:]])
    harness.node.tables.learn([], [AclRegister("shop", "", 1, 1, 1), AclRegister("shop", "*", 1)])
    for member in (2, 2, 3):
        assert not deferred
        harness.node.confirmation.on_synced_with(member)
    assert deferred == [connections["shop.1"]]
    connections["shop.1"].session.handle_frames([])
    welcome, *refused = connections["shop.1"].take()
    assert isinstance(decode_reply(welcome), Welcome)
    assert [type(decode_control(item)) for item in refused] == [ControlRefused] * 2


@pytest.mark.parametrize(
    ("resolution", "kind"), [(Resolution.SIBLINGS, REFUSED), (Resolution.ATOMIC, UNKNOWN)]
)
def test_oversized_response_reports_unknown_outcome_if_request_may_have_written(
    resolution: Resolution, kind: int
) -> None:
    """An atomic write that returns a value, such as a DynamoDB update, responds like a get."""
    connection = AcceptingNode().client()
    connection.take()
    connection.large_output = 2 * connection.output_bytes_max + 1
    connection.send(
        get_ok_frame(1, resolution << RESOLUTION_SHIFT, 1, b"", b"", 1, bytes(LARGE_FRAME))
    )
    assert [item[0] for item in connection.take()] == [kind]
