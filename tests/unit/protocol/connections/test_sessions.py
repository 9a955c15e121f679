"""Tests the sessions of peer and client connections: handshakes, allowed frames and closing."""

import pytest

from kvorum.client.ops.requests import decode_failure
from kvorum.config import NodeConfig
from kvorum.errors import THROTTLED
from kvorum.model.quorum import Resolution
from kvorum.model.rate_limits import BYTES
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.model.users import OWNER, Level, Register, key_of, login_of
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
from tests.support.records import dot, record_of_dots

BOUND = 10_000
TOPOLOGY = some_topology(3, partitions=1024)
COPY = encode_stored_record(NO_LOCAL_DOT, b"alice", record_of_dots([dot(1, 1)], [dot(1, 1)]))


class Line(SessionConnection):
    """One end of a fake connection, which records the frames that its session sends."""

    __slots__ = ("ended", "frames", "held_up", "reading", "session")

    session: ConnectionSession

    def __init__(self) -> None:
        super().__init__(BOUND)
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
        weigh = (
            self.session.apply_output_limit
            if isinstance(self.session, InboundSession)
            else self.apply_output_limit
        )
        self.frames.append(frame if len(frame) <= LARGE_FRAME else weigh(frame))

    def send_all(self, frames: list[bytes]) -> None:
        self.frames += frames

    def take(self) -> list[bytes]:
        taken, self.frames = self.frames, []
        return [each[LENGTH_BYTES:] for each in taken]

    def pause_reading(self) -> None:
        self.reading = False

    def resume_reading(self) -> None:
        self.reading = True

    def schedule_held_frames(self) -> None:
        raise AssertionError("no session here asks for it")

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


class Accepting:
    """A node that accepts connections."""

    def __init__(self, config: NodeConfig | None = None) -> None:
        self.one = OneNode(2, topology=TOPOLOGY)
        self.sessions = InboundSessions(self.one.node, config or self.one.config)

    def line(self, hello: Hello | None = None) -> Line:
        line = Line()
        line.session = InboundSession(self.sessions, line)
        line.session.begin()
        if hello is not None:
            line.session.handle_frames([encode(hello)[LENGTH_BYTES:]])
        return line

    def client(self, follows: bool = False) -> Line:
        return self.line(
            Hello(1, 1, ROLE_CLIENT, TOPOLOGY.cluster_id, 0, 0, None, 0, "a test", follows=follows)
        )


def opened_by(one: OneNode, member: int, role: str) -> Line:
    """Return an outbound connection to ``member`` on which the node has begun the handshake."""
    line = Line()

    def dial(connector: Connector) -> Line:
        line.session = open_session(line, connector)
        return line

    Connector(FakePeers(one, dial), one.topology.members[member - 1], role)
    line.session.begin()
    return line


def joined(role: str) -> tuple[Accepting, Line, Line]:
    """Connect member 1 to member 2, and return member 2 and both ends after the handshake."""
    there = Accepting()
    one = OneNode(1, topology=TOPOLOGY)
    opened = opened_by(one, 2, role)
    accepted = there.line()
    accepted.session.handle_frames(opened.take())
    opened.session.handle_frames(accepted.take())
    assert "connect_refused" not in one.env.events
    return there, opened, accepted


def test_members_exchange_control_messages_both_ways() -> None:
    _, opened, accepted = joined(ROLE_CONTROL)
    accepted.session.handle_frames([encode(GenerationQuery(3))[LENGTH_BYTES:]])
    opened.session.handle_frames([encode(GenerationQuery(4))[LENGTH_BYTES:]])
    for end, partition in ((accepted, 3), (opened, 4)):
        answer = decode_control(end.take()[-1])
        assert isinstance(answer, GenerationState)
        assert answer.partition == partition
        assert end.confirms_writes
        end.session.handle_frames([encode(answer)[LENGTH_BYTES:]])
        assert end.take() == [], "an answer needs none"
    opened.end()
    accepted.session.on_invalid("malformed", b"")
    assert accepted.take() == [], "the cause stands in the node's own log"


@pytest.mark.parametrize(("role", "waits"), [(ROLE_CONTROL, False), (ROLE_DATA, True)])
def test_nobody_waits_for_an_answer_that_had_no_connection_to_come_on(
    role: str, waits: bool
) -> None:
    """A node resumes after a pause and reads an old digest.

    It sends its query before the peer has reconnected, so the peer has no way to respond.
    """
    there = Accepting()
    there.one.connect(1).node.on_control(1, AntiEntropyDigest(TOPOLOGY.epoch, 7))
    there.one.advance(20_000)
    session = there.one.node.anti_entropy.sessions[1]
    assert session.diff is not None
    there.line(OneNode(1, topology=TOPOLOGY).node.handshakes.hello(2, role))
    assert (session.diff is not None) is waits


class Forwarding:
    """Member 1 has forwarded three gets to member 2, which has responded late to only the first."""

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self.there = Accepting()
        self.one = OneNode(1, topology=TOPOLOGY)
        self.peers = FakePeers(self.one, self._dial)
        self.peers.keep(TOPOLOGY.members[1:2])
        self.lines: list[Line] = []
        patch.setattr(self.one.env, "forward", self.peers.forward)
        for _ in range(3):
            self.get()
        self.old = self.greet()
        first, *self.owed = self.old.take()
        self.one.node.schedule_sweep()
        self.one.advance(300_000)
        self.answer(first)

    def _dial(self, connector: Connector) -> Line:
        line = Line()
        line.session = open_session(line, connector)
        if connector.role == ROLE_FORWARD:
            self.lines.append(line)
        return line

    def greet(self) -> Line:
        """Complete the handshake with member 2 on the most recently opened connection."""
        line, accepted = self.lines[-1], self.there.line()
        line.session.begin()
        accepted.session.handle_frames(line.take())
        line.session.handle_frames(accepted.take())
        return line

    def get(self) -> RecordingPort:
        client = RecordingPort()
        client.in_flight = 1
        payload = get_frame(7, 0, DEFAULT_TABLE_ID, b"alice", b"", 0, 0)[LENGTH_BYTES:]
        self.one.node.forwarder.forward(client, 7, payload, [2])
        self.peers.wait(0)
        return client

    def answer(self, request: bytes) -> None:
        found = get_ok_frame(unpack_request_number(request, 4)[0], 0, 2, b"", b"", 0, b"")
        self.old.session.handle_frames([found[LENGTH_BYTES:]])


def test_nothing_is_forwarded_into_a_connection_that_a_cut_has_left(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The forwarding connection can be stalled even if the member's other connections recovered."""
    forwarding = Forwarding(monkeypatch)
    forwarding.old.held_up = True
    client = forwarding.get()
    new = forwarding.greet()
    assert new is not forwarding.old
    assert (forwarding.old.take(), forwarding.old.closed) == ([], True)
    assert len(new.take()) == 1
    assert client.take() == []


def test_a_forwarding_connection_that_answers_again_is_kept(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    forwarding = Forwarding(monkeypatch)
    forwarding.old.held_up = True
    client = forwarding.get()
    forwarding.old.held_up = False
    forwarding.answer(forwarding.owed[0])
    assert forwarding.greet().closed
    (request,) = forwarding.old.take()
    forwarding.answer(request)
    client.found()
    assert forwarding.one.node.forwarder.is_stalled(2), "what is owed on it is still awaited"
    forwarding.answer(forwarding.owed[1])
    assert not forwarding.one.node.forwarder.is_stalled(2)


def test_an_owner_that_is_merely_busy_keeps_its_forwarding_connection(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    forwarding = Forwarding(monkeypatch)
    forwarding.get()
    assert forwarding.lines == [forwarding.old]
    assert len(forwarding.old.take()) == 1


@pytest.mark.parametrize("role", [ROLE_DATA, ROLE_LARGE])
def test_a_data_connection_carries_nothing_but_batches_and_their_answers(role: str) -> None:
    there, opened, accepted = joined(role)
    assert not opened.confirms_writes
    env = opened.session.node.env
    link = env.links[2] if role == ROLE_DATA else env.large_links[2]
    handler = RecordingHandler(wants_disk=True)
    assert link.put(there.one.key(), COPY, 1, 0, handler)
    (batch,) = link.take_frames(env.now)
    accepted.session.handle_frames([batch[LENGTH_BYTES:]])
    opened.session.handle_frames(accepted.take())
    assert handler.told == [("ok", 2)]
    there.one.sync()
    there.sessions.on_durable()
    opened.session.handle_frames(accepted.take())
    assert handler.told == [("ok", 2), ("disk", 2)]
    for end in (opened, accepted):
        with pytest.raises(FrameInvalid, match="unexpected frame of kind"):
            end.session.handle_frames([bytes((GET,)) * 8])
    there.sessions.end_all()
    assert accepted.ended == "after what was sent"
    opened.abort()
    assert not link.connected


def test_batches_wait_while_their_answers_have_no_room() -> None:
    there, opened, accepted = joined(ROLE_DATA)
    link = opened.session.node.env.links[2]
    batches = []
    for _ in range(3):
        assert link.put(there.one.key(), COPY, 1, 0, RecordingHandler())
        batches += [each[LENGTH_BYTES:] for each in link.take_frames(opened.session.node.env.now)]
    bound, accepted.output_bytes_max = accepted.output_bytes_max, -1
    accepted.session.handle_frames(batches)
    assert not accepted.reading
    accepted.session.handle_frames([])
    assert [each[0] for each in accepted.take()].count(BATCH_RESPONSE) == 1
    accepted.output_bytes_max = bound
    there.one.node.replica.saw_newer_topology = True
    accepted.session.handle_frames([])
    assert [each[0] for each in accepted.take()].count(BATCH_RESPONSE) == 2
    assert there.one.env.sent[-1][0] == 1, "which has the newer topology"


def test_a_frame_that_is_no_answer_ends_a_forwarding_connection() -> None:
    _, opened, _ = joined(ROLE_FORWARD)
    with pytest.raises(FrameInvalid, match="truncated"):
        opened.session.handle_frames([b"short"])


@pytest.mark.parametrize("role", [ROLE_CONTROL, ROLE_DATA])
def test_either_side_can_refuse_a_handshake(role: str) -> None:
    there = Accepting()
    welcome = there.one.node.handshakes.on_hello(
        OneNode(1, topology=TOPOLOGY).node.handshakes.hello(2, ROLE_CONTROL)
    )
    assert isinstance(welcome, Welcome)
    for reply, text in ((Reject("busy", "later"), "later"), (welcome, "to node b, not node c")):
        one = OneNode(1, topology=TOPOLOGY)
        line = opened_by(one, 3, role)
        line.session.handle_frames([])
        line.session.handle_frames([encode(reply)[LENGTH_BYTES:]])
        assert text in one.env.reported[-1][1]["reason"]
        assert line.ended


@pytest.mark.parametrize("role", [ROLE_DATA, ROLE_CONTROL])
def test_a_member_that_leaves_while_it_greets_is_let_go(role: str) -> None:
    one = OneNode(1, topology=TOPOLOGY)
    opened, accepted = opened_by(one, 2, role), Accepting().line()
    accepted.session.handle_frames(opened.take())
    del one.env.links[2]
    opened.session.handle_frames(accepted.take())
    assert opened.closed


def test_clients_beyond_the_limit_are_refused_and_so_are_all_while_the_node_stops() -> None:
    there = Accepting(NodeConfig(clients_max=1))
    first = there.client()
    texts = []
    for closing in (False, True):
        there.sessions.closing = closing
        if closing:
            first.end()
        refused = there.client()
        reply = decode_reply(refused.take()[-1])
        assert isinstance(reply, Reject)
        texts.append(reply.text)
        assert refused.ended
    assert texts == [
        "this node has reached its limit of 1 client connections (clients_max)",
        "this node is stopping",
    ]


def test_a_client_may_ask_before_it_is_welcomed_and_is_told_what_was_malformed() -> None:
    there = Accepting()
    line = there.line()
    hello = Hello(1, 1, ROLE_CLIENT, TOPOLOGY.cluster_id, 0, 0, None, 0, "a test")
    line.session.handle_frames([encode(each)[LENGTH_BYTES:] for each in (hello, TopologyQuery(7))])
    welcome, answer = line.take()
    assert isinstance(decode_reply(welcome), Welcome)
    assert isinstance(decode_control(answer), TopologyAnswer)
    line.session.on_invalid("a get is cut short", b"")
    assert decode_reply(line.take()[0]) == Reject("malformed", "a get is cut short")


def test_clients_that_ask_for_it_hear_of_a_newer_topology() -> None:
    there = Accepting()
    lines = [there.client(follows=True), there.client()]
    for line in lines:
        line.take()
    there.sessions.notify_clients()
    (news,) = lines[0].take()
    assert isinstance(decode_control(news), TopologyNews)
    assert lines[1].take() == []


@pytest.mark.parametrize("data", [b"GET / HTTP/1.1", b"\xff\xff\xff\xff"])
def test_a_stranger_is_told_what_this_port_is(data: bytes) -> None:
    line = Accepting().line()
    line.session.on_invalid("that is no frame", data)
    if data.startswith(b"GET"):
        assert line.frames == [HTTP_RESPONSE]
    else:
        reply = decode_reply(line.take()[0])
        assert isinstance(reply, Reject)
        assert "native port" in reply.text
    assert line.ended


def test_a_connection_without_a_hello_is_idle_after_a_while_and_given_up() -> None:
    there = Accepting()
    line = there.line()
    session = line.session
    assert isinstance(session, InboundSession)
    assert not session.is_idle
    there.one.advance(HELLO_IDLE_US)
    assert session.is_idle
    session.on_handshake_timeout("no hello came")
    assert line.take()[0][0] == REJECT
    assert line.ended


@pytest.mark.parametrize("end", ["opened", "accepted", "of a client"])
def test_whoever_asks_for_more_than_one_turn_may_gather_is_cut_off(end: str) -> None:
    _, opened, accepted = joined(ROLE_CONTROL)
    line = {"opened": opened, "accepted": accepted}.get(end) or Accepting().client()
    line.output_bytes_max = BOUND
    line.paused = True
    large = frame(bytes(3 * BOUND))
    line.send(large)
    assert not line.closed, "one frame may have any length"
    line.send(large)
    assert line.ended == "it requested more data than can be queued for one connection"


@pytest.mark.parametrize("confirms", [True, False])
def test_what_the_log_has_refused_is_not_confirmed(confirms: bool) -> None:
    _, opened, accepted = joined(ROLE_CONTROL)
    node = accepted.session.node
    refused = RefusedWrites()
    line = accepted if confirms else Accepting().client()
    for _ in range(2):
        refused.on_refused(node, [line])
    assert node.env.counters.log_refusals == 2
    assert line.closed is line.confirms_writes
    assert not opened.closed


@pytest.mark.parametrize("farewell", [True, False])
def test_members_hear_that_a_node_leaves_unless_it_fails(farewell: bool) -> None:
    there = Accepting()
    there.one.env.sent.clear()
    stop = CleanShutdown(there.sessions, 1_000)
    assert stop.advance_stop(farewell=farewell) == 0
    assert bool(there.one.env.sent) is farewell
    assert stop.advance_stop(farewell=farewell) == STOPPED


def test_who_knows_a_newer_topology_tells_it_to_the_member_that_it_connects_to() -> None:
    there = Accepting()
    one = OneNode(1, topology=TOPOLOGY)
    newer = next_epoch(TOPOLOGY)
    one.learn(newer)
    opened = opened_by(one, 2, ROLE_CONTROL)
    accepted = there.line()
    accepted.session.handle_frames(opened.take())
    opened.session.handle_frames(accepted.take())
    accepted.session.handle_frames(opened.take())
    assert there.one.node.ring.epoch == newer.epoch


@pytest.mark.parametrize(
    ("proven", "user", "key", "told"),
    [
        (None, "", "", ""),
        ("", "", "", "requires credentials"),
        ("", "shop.1", "guessed", "invalid credentials"),
        ("", "shop.1", key_of(b"secret", "shop", 1), ""),
    ],
    ids=["open port", "no login", "wrong key", "login"],
)
def test_a_secure_node_takes_requests_of_who_has_a_login(
    proven: str | None, user: str, key: str, told: str
) -> None:
    there = Accepting()
    there.one.node.tables.learn([], [Register("shop", "", 1, 1, 1)])
    there.sessions.access = Access(there.one.node, (b"secret",), is_required=True)

    class Proven(Line):
        def proven_name(self) -> str | None:
            return proven

    line = Proven()
    line.session = InboundSession(there.sessions, line)
    line.session.begin()
    hello = Hello(1, 1, ROLE_CLIENT, TOPOLOGY.cluster_id, user=user, key=key)
    line.session.handle_frames([encode(hello)[LENGTH_BYTES:]])
    answer = decode_reply(line.take()[0])
    if told:
        assert isinstance(answer, Reject)
        assert told in answer.text
        assert line.closed
        return
    assert isinstance(answer, Welcome)
    line.session.handle_frames([encode(StatusQuery(1))[LENGTH_BYTES:]])
    (asked,) = line.take()
    refused = decode_control(asked)
    assert isinstance(refused, ControlRefused) is bool(user), "shop may nothing yet"


def test_what_a_user_is_sent_counts_for_its_limit() -> None:
    there = Accepting()
    there.one.node.tables.learn(
        [],
        [
            Register("shop", "", 1, 1, 1),
            Register("shop", "*", 1, level=Level.READ),
            Register("shop", BYTES, 1, last=1000),
        ],
    )
    there.sessions.access = Access(there.one.node, (b"secret",), is_required=True)
    for user, is_limited in (("shop.1", True), (OWNER, False)):
        line = Line()
        line.session = InboundSession(there.sessions, line)
        line.session.begin()
        line.session.count_responses([bytes(9000)])
        key = key_of(b"secret", *login_of(user))
        hello = Hello(1, 1, ROLE_CLIENT, TOPOLOGY.cluster_id, user=user, key=key)
        line.session.handle_frames([encode(hello)[LENGTH_BYTES:]])
        line.session.count_responses([bytes(1500), bytes(1500)])
        line.session.handle_frames(
            [get_frame(1, 0, DEFAULT_TABLE_ID, b"k", b"", 9, 255)[LENGTH_BYTES:]]
        )
        # A get with r=9 is always refused, but its error code shows whether it was throttled.
        code, _ = decode_failure(line.take()[1])
        assert (code == THROTTLED) == is_limited


def test_a_node_that_has_just_started_asks_for_users_before_they_log_in() -> None:
    """In a cluster of five, the node needs the user lists of two different members."""
    one = OneNode(count=5, adopts=False)
    sessions = InboundSessions(one.node, one.config)
    sessions.access = Access(one.node, (b"secret",), is_required=True)
    put_off: list[Line] = []

    class Waiting(Line):
        def schedule_held_frames(self) -> None:
            put_off.append(self)

    lines = {OWNER: Line(), "shop.1": Waiting()}
    for user, line in lines.items():
        line.session = InboundSession(sessions, line)
        line.session.begin()
        hello = Hello(
            1,
            1,
            ROLE_CLIENT,
            TOPOLOGY.cluster_id,
            user=user,
            key=key_of(b"secret", *login_of(user)),
        )
        line.session.handle_frames(
            [encode(hello)[LENGTH_BYTES:], encode(StatusQuery(1))[LENGTH_BYTES:]]
        )
    assert len(lines[OWNER].take()) == 2
    assert not lines["shop.1"].reading
    lines["shop.1"].session.handle_frames([encode(StatusQuery(2))[LENGTH_BYTES:]])
    one.node.tables.learn([], [Register("shop", "", 1, 1, 1), Register("shop", "*", 1)])
    for member in (2, 2, 3):
        assert not put_off
        one.node.tables.on_synced_with(member)
    assert put_off == [lines["shop.1"]]
    lines["shop.1"].session.handle_frames([])
    welcome, *refused = lines["shop.1"].take()
    assert isinstance(decode_reply(welcome), Welcome)
    assert [type(decode_control(each)) for each in refused] == [ControlRefused] * 2


@pytest.mark.parametrize(
    ("resolution", "kind"), [(Resolution.SIBLINGS, REFUSED), (Resolution.ATOMIC, UNKNOWN)]
)
def test_result_that_cannot_be_sent_is_not_a_refusal_if_it_may_be_that_of_a_write(
    resolution: Resolution, kind: int
) -> None:
    """An atomic write that returns a value, such as a DynamoDB update, responds like a get."""
    line = Accepting().client()
    line.take()
    line.large_output = 2 * line.output_bytes_max + 1
    line.send(get_ok_frame(1, resolution << RESOLUTION_SHIFT, 1, b"", b"", 1, bytes(LARGE_FRAME)))
    assert [each[0] for each in line.take()] == [kind]
