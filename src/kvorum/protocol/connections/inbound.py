"""Sessions of the connections that clients and other members open to this node.

The first frame is a ``Hello``, whose role decides which frames may follow.

A short request can have a large answer. While more than ``output_bytes_max`` of answers wait to be
read by the other side, or are known to be coming, the session holds further requests and stops
reading. Answers of unknown size, to forwarded requests, may take as much again; beyond that they
are replaced by refusals.

Clients of a secure cluster log in by the ``Hello``, and their requests are judged before the node
takes them (``authorization.py``).

A node that stops starts no request. It answers those under way, and then ends the connections of
clients with a ``Reject`` of the code ``STOPPING``: no other request was started. Members that
forward requests are told to ask other owners, and get their ``Reject`` last.
"""

from typing import TYPE_CHECKING, Final

from mypy_extensions import mypyc_attr

from kvorum.errors import NOT_OWNER, OVERLOADED
from kvorum.model.quorum import Resolution
from kvorum.model.users import OWNER
from kvorum.protocol.connections.authorization import NO_LOGIN, WRONG_LOGIN, Access, Caller
from kvorum.protocol.connections.session import Session, SessionConnection
from kvorum.wire.batch_server import BatchServer
from kvorum.wire.client_frames import (
    FLAGS_OFFSET,
    REQUEST_NUMBER_OFFSET,
    RESOLUTION_SHIFT,
    refused_frame,
    unknown_frame,
    unpack_request_number,
)
from kvorum.wire.codec import decode_control, decode_hello, encode
from kvorum.wire.framing import BATCH, GET_OK, HTTP_STARTS, LENGTH_BYTES, FrameInvalid
from kvorum.wire.messages import (
    ROLE_CLIENT,
    ROLE_CONTROL,
    ROLE_DATA,
    ROLE_FORWARD,
    ROLE_LARGE,
    STOPPING,
    Hello,
    Reject,
    TopologyNews,
)

if TYPE_CHECKING:
    from kvorum.config import NodeConfig
    from kvorum.protocol.node import Node

IDLE_AFTER: Final = 1_000_000  # microseconds in which a new connection should send its Hello
PAUSE: Final = 10_000  # microseconds between two checks for open requests, while the node stops
STOPPED: Final = -1
HTTP_ANSWER: Final = (
    b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\n"
    b"This is kvorum's native port, which does not speak HTTP: a node does so on the ports "
    b"that --http and --admin give it.\n"
)

_STRANGER: Final = 0
_CLIENT: Final = 1
_BATCHES: Final = 2
_CONTROL: Final = 3


class AcceptedSessions:
    """All accepted connections of one node."""

    def __init__(self, node: "Node", config: "NodeConfig") -> None:
        self.node = node
        self.config = config
        self.open: dict[AcceptedSession, None] = {}
        self.unmarked: dict[AcceptedSession, None] = {}  # those of members that wait for marks
        self.client_count = 0  # with members that forward requests
        self.member_count = 0  # connections of members, in any role
        self.closing = False  # the node is stopping
        self.access: Access | None = None  # of a secure cluster, whose clients log in
        node.on_new_owners = self.tell_clients
        node.close_inbound = self.end_greeted

    def tell_clients(self) -> None:
        """Send the epoch of a newer topology to the clients that follow it."""
        news = encode(TopologyNews(0, self.node.ring.epoch))
        for session in self.open:
            if session.follows:
                session.connection.send(news)

    @property
    def busy(self) -> bool:
        """Whether part of an answer to a client has not been sent yet."""
        return any(session.is_leaving and session.connection.unsent for session in self.open)

    @property
    def clients_open(self) -> int:
        """The number of connections of clients, and of anybody without a finished handshake."""
        return len(self.open) - self.member_count

    def on_durable(self) -> None:
        """Send durability marks: more of the log is on disk."""
        position = self.node.store.durable_position
        for session in list(self.unmarked):
            session.mark(position)

    def make_room(self, reason: str) -> None:
        """Close the client connection that has been idle longest.

        One that waits for an answer, or is new, is closed only if there is no other.
        """
        clients = [session for session in self.open if not session.is_member]
        idle = [session for session in clients if session.is_idle]
        min(idle or clients, key=lambda session: session.active_at).give_way(reason)

    def let_go(self, forwarders: bool = False) -> None:
        """Close the connections of clients that wait for no answer: the node is stopping.

        With ``forwarders`` also those of members that forward requests.
        """
        for session in list(self.open):
            if forwarders or (session.is_leaving and not session.connection.unsent):
                session.let_go()

    def end_greeted(self) -> None:
        """Close all connections, so that each is greeted anew. Who is about to greet may do so."""
        for session in list(self.open):
            if session.is_greeted:
                session.connection.end()

    def end_all(self) -> None:
        """Close every connection after sending what is queued."""
        self.closing = True
        for session in list(self.open):
            session.connection.end()


@mypyc_attr(allow_interpreted_subclasses=True)
class AcceptedSession(Session):
    """The session of one accepted connection."""

    __slots__ = ("_batches", "_hello", "_role", "_sessions", "active_at", "caller", "held")

    def __init__(self, sessions: AcceptedSessions, connection: SessionConnection) -> None:
        super().__init__(sessions.node, connection)
        self._sessions = sessions
        self._role = _STRANGER
        self._hello: Hello | None = None
        self._batches: BatchServer | None = None
        self.caller: Caller | None = None  # None: a member, or nobody has to log in
        self.held: list[bytes] = []  # frames that wait until there is room for their answers
        self.active_at = 0  # when frames last arrived

    def begin(self) -> None:
        self.active_at = self.node.env.now
        self._sessions.open[self] = None

    def handle_frames(self, payloads: list[bytes]) -> None:
        access = self._sessions.access
        if access is not None:
            if self.caller is not None:
                payloads = access.allowed(self.connection, self.caller, payloads)
            elif self._comes_early(payloads):
                if not self.held:
                    self.node.tables.when_known(self.connection.put_off)
                self._hold(self.held + payloads)
                return
        role = self._role
        node = self.node
        connection = self.connection
        self.active_at = node.env.now
        if self.held:
            payloads = self.held + payloads
            if connection.paused or self.is_full:
                self.held = payloads
                return
            self.held = []
        if role == _CLIENT:
            if self._sessions.closing and payloads:
                self._turn_away(payloads)
                return
            taken = 0
            for payload in payloads:
                node.on_client(connection, payload)
                if connection.closed:
                    return
                taken += 1
                if connection.large_output + connection.awaited_bytes > connection.output_bytes_max:
                    break
            if taken < len(payloads):
                self._hold(payloads[taken:])
        elif role == _BATCHES:
            batches = self._batches
            assert batches is not None
            taken = 0
            for payload in payloads:
                if payload[0] != BATCH:
                    raise FrameInvalid(f"a data connection carried a frame of kind {payload[0]}")
                connection.send(batches.on_batch(payload))
                if node.replica.saw_newer_topology:
                    self._fetch_topology()
                taken += 1
                if connection.large_output > connection.output_bytes_max:
                    break
            if taken < len(payloads):
                self._hold(payloads[taken:])
            self.mark(node.store.durable_position)  # There may be nothing left to sync.
        elif payloads:
            if role == _CONTROL:
                self._take_control(payloads)
            else:
                self._greet(payloads[0])
                if not connection.closed and len(payloads) > 1:
                    self.handle_frames(payloads[1:])

    @property
    def is_full(self) -> bool:
        """Whether the answers that wait here, or are known to be coming, exceed the limit."""
        connection = self.connection
        return connection.large_output + connection.awaited_bytes > connection.output_bytes_max

    def _hold(self, payloads: list[bytes]) -> None:
        """Hold frames, and stop reading, until there is room for their answers."""
        self.held = payloads
        self.connection.pause_reading()

    def read_on(self) -> None:
        """Read again, unless frames are still held."""
        connection = self.connection
        if not self.held and not connection.paused and not connection.closed:
            connection.resume_reading()

    def weigh(self, frame: bytes) -> bytes:
        """Return a large frame, or the refusal to send instead if too much waits to be read."""
        connection = self.connection
        if self._role != _CLIENT:
            return SessionConnection.weigh(connection, frame)
        unread = connection.large_output
        if connection.paused:
            unread += connection.unsent
        if unread <= 2 * connection.output_bytes_max:
            connection.large_output += len(frame)
        elif frame[LENGTH_BYTES] == GET_OK:
            number = unpack_request_number(frame, LENGTH_BYTES + REQUEST_NUMBER_OFFSET)[0]
            self.node.env.counters.overloads += 1
            text = "too much waits here to be read already"
            if frame[LENGTH_BYTES + FLAGS_OFFSET] >> RESOLUTION_SHIFT == Resolution.ATOMIC:
                # In an atomic table this can be the result of a write that has been applied.
                return unknown_frame(number, text)
            return refused_frame(number, OVERLOADED, text)
        else:
            connection.cut_off("it asks for more than it can be sent at once")
        return frame

    def _fetch_topology(self) -> None:
        """Ask this member for its topology, which is newer."""
        assert self._hello is not None
        self.node.replica.saw_newer_topology = False
        self.node.membership.gossip.fetch_topology(self._hello.member)

    def _take_control(self, payloads: list[bytes]) -> None:
        hello = self._hello
        assert hello is not None
        assert hello.start is not None
        self.node.handshakes.on_control(hello.member, hello.start)
        for payload in payloads:
            reply = self.node.on_control(hello.member, decode_control(payload))
            if reply is not None:
                self.connection.send(encode(reply))

    def mark(self, durable_position: int) -> None:
        """Send the member a durability mark if one is due, and another one when it will be."""
        batches = self._batches
        assert batches is not None
        if not batches.owes_marks():
            return
        frame = batches.mark(durable_position)
        if frame:
            self.connection.send(frame)
        if batches.owes_marks():
            self._sessions.unmarked[self] = None
        else:
            self._sessions.unmarked.pop(self, None)

    # The handshake.

    @property
    def is_greeted(self) -> bool:
        """Whether the handshake has succeeded."""
        return self._role != _STRANGER

    @property
    def is_member(self) -> bool:
        return self._hello is not None and self._hello.role != ROLE_CLIENT

    @property
    def follows(self) -> bool:
        """Whether this is a client that has asked to be told of newer topologies."""
        return self._role == _CLIENT and self._hello is not None and self._hello.follows

    @property
    def is_leaving(self) -> bool:
        """Whether this is a client of a node that is stopping."""
        hello = self._hello
        return self._sessions.closing and hello is not None and hello.role == ROLE_CLIENT

    def _comes_early(self, payloads: list[bytes]) -> bool:
        """Return whether a user wants to log in before this node has asked others for users."""
        if self.is_greeted or self.node.tables.are_known:
            return False
        frames = self.held or payloads
        return bool(frames) and decode_hello(frames[0]).user not in ("", OWNER)

    def _judge_login(self, hello: Hello) -> Reject | None:
        """Return why a client is not taken; None if it is."""
        access = self._sessions.access
        if access is None:
            return None
        if not hello.user:
            is_free = self.connection.proven_name() is None or not access.is_required
            return None if is_free else Reject("login", NO_LOGIN)
        self.caller = access.log_in(hello.user, hello.key, self.connection.peer_name())
        return None if self.caller is not None else Reject("login", WRONG_LOGIN)

    def count_answers(self, frames: list[bytes]) -> None:
        """Count the bytes that the user is sent now, for a user's limit."""
        access = self._sessions.access
        if access is not None and self.caller is not None:
            access.count_bytes(self.caller, sum(map(len, frames)))

    def _greet(self, payload: bytes) -> None:
        """Answer the ``Hello``, and set up the session for its role."""
        sessions = self._sessions
        config = sessions.config
        connection = self.connection
        handshakes = self.node.handshakes
        hello = decode_hello(payload)
        answer = handshakes.on_hello(hello, connection.proven_name())
        if not isinstance(answer, Reject) and hello.role == ROLE_CLIENT:
            answer = self._judge_login(hello) or answer
            if sessions.client_count >= config.clients_max:
                text = f"{sessions.client_count} clients are connected, which is the limit"
                answer = Reject("busy", text)
            elif sessions.closing:
                answer = Reject("busy", "this node is stopping")
        connection.send(encode(answer))
        if isinstance(answer, Reject):
            connection.end()
            return
        self._hello = hello
        sessions.member_count += self.is_member
        if self.is_member:
            self.node.env.reached(hello.member)
        if hello.role in (ROLE_CLIENT, ROLE_FORWARD):
            self._role = _CLIENT
            connection.forwards = self.is_member
            connection.resolutions = hello.resolutions
            self.reader.payload_bytes_max = config.client_frame_bytes_max
            sessions.client_count += 1
            return
        self.reader.payload_bytes_max = config.frame_bytes_max
        connection.output_bytes_max = config.peer_queue_bytes_max
        connection.confirms_writes = True
        if hello.role == ROLE_CONTROL:
            self._role = _CONTROL
            assert hello.start is not None
            handshakes.on_control_open(hello.member, hello.start)
            self.node.anti_entropy.on_control_reconnected(hello.member)
        else:
            assert hello.role in (ROLE_DATA, ROLE_LARGE)
            self._role = _BATCHES
            self._batches = BatchServer(self.node.replica, hello.role == ROLE_LARGE)

    # The end.

    @property
    def is_idle(self) -> bool:
        """Whether no request is open, and all answers have been read."""
        if self._role == _STRANGER:
            return self.active_at <= self.node.env.now - IDLE_AFTER
        connection = self.connection
        return not (connection.in_flight or self.held or connection.dirty or connection.unsent)

    def give_way(self, reason: str) -> None:
        """Close the connection to make room. An idle client is told to use another node."""
        connection = self.connection
        if self._role != _CLIENT or not self.is_idle:
            connection.cut_off(reason)
            return
        self.node.env.report("client_cut_off", peer=connection.peer_name(), reason=reason)
        connection.send(encode(Reject(STOPPING, "this node needs the connection for others")))
        connection.end()

    def _turn_away(self, payloads: list[bytes]) -> None:
        """Refuse forwarded requests, and hold those of clients until ``let_go``."""
        if self.is_leaving:
            self._hold(payloads)
            return
        for payload in payloads:
            number = unpack_request_number(payload, REQUEST_NUMBER_OFFSET)[0]
            self.connection.send(refused_frame(number, NOT_OWNER, "this node is stopping"))

    def let_go(self) -> None:
        """Close the connection unless a request is open; its other requests were never started."""
        connection = self.connection
        # Queued frames may confirm writes that are not in the log yet; they leave with their turn.
        if self._role == _CLIENT and not connection.in_flight and not connection.dirty:
            connection.send(encode(Reject(STOPPING, "this node is stopping")))
            connection.end()

    def give_up(self, reason: str) -> None:
        """Close the connection: the handshake takes too long."""
        self.node.env.counters.handshakes_refused += 1
        self.connection.send(encode(Reject("malformed", reason)))
        self.connection.end()

    def explain(self, text: str, data: bytes) -> None:
        connection = self.connection
        if self._hello is not None:
            if self._hello.role == ROLE_CLIENT:
                connection.send(encode(Reject("malformed", text)))
            return  # The cause stands in this node's log.
        if data[:4] in HTTP_STARTS:
            connection.send(HTTP_ANSWER)
        else:
            text = f"{text}; this is a kvorum node's native port"
            connection.send(encode(Reject("malformed", text)))

    def on_closed(self) -> None:
        sessions = self._sessions
        sessions.open.pop(self, None)
        sessions.member_count -= self.is_member
        if self._role == _CLIENT:
            sessions.client_count -= 1
        elif self._role == _BATCHES:
            sessions.unmarked.pop(self, None)
        elif self._role == _CONTROL:
            assert self._hello is not None
            assert self._hello.start is not None
            self.node.handshakes.on_control_closed(self._hello.member, self._hello.start.nonce)


class CleanStop:
    """The clean stop of one node, up to the end of its connections.

    The driver runs the steps, each in a turn. After the last one it closes all connections, syncs
    the log and writes the marker of a clean stop.
    """

    __slots__ = ("_deadline", "_left", "_sessions", "_timeout")

    def __init__(self, sessions: AcceptedSessions, timeout: int) -> None:
        """``timeout`` is how long open requests may take, in microseconds."""
        sessions.closing = True
        self._sessions = sessions
        self._timeout = timeout
        self._deadline = -1  # from the first step on
        self._left = False

    def advance_stop(self, busy: bool = False, farewell: bool = True) -> int:
        """Run a step; return the microseconds until the next one, or ``STOPPED``.

        ``busy`` says that a request is open on another port. With ``farewell`` the other members
        are told that this one leaves.
        """
        sessions = self._sessions
        node = sessions.node
        if self._left:
            sessions.let_go(forwarders=True)  # Their last answers left with the last turn.
            return STOPPED
        now = node.env.now
        if self._deadline < 0:
            self._deadline = now + self._timeout
            for part in node.features:
                part.on_stop()
        if now < self._deadline and (busy or sessions.busy or node.has_pending_requests):
            sessions.let_go()
            return PAUSE
        sessions.let_go(forwarders=True)  # before members hear that it leaves, and close them
        if farewell:
            node.membership.leave()
        self._left = True
        return 0
