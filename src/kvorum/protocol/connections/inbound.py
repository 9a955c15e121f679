"""Sessions of the connections that clients and other members open to this node.

The first frame is a ``Hello``. Its role determines which frames may follow.

**Backpressure.** A short request can have a large response. While the responses that are queued or
expected exceed ``output_bytes_max``, the session holds back further requests and stops reading. The
size of a response to a forwarded request is not known in advance, so such responses may use up to
twice the limit. Beyond that they are replaced by refusals.

**Fairness.** Client requests start in the order that ``fair_queue.py`` decides. At the limit on
connections, the tenant with the most gives way (``shares.py``).

**Security.** Clients of a secure cluster send their credentials in the ``Hello``, and each request
is authorized before the node sees it (``authorization.py``).

**Shutdown.** A node that is stopping starts no new requests. It finishes the requests in flight,
and then closes each client connection with a ``Reject`` of code ``STOPPING``, which tells the
client that its unanswered requests were never started. Members that forward requests are told to
try other owners, and receive their ``Reject`` last.
"""

from typing import TYPE_CHECKING, Final

from mypy_extensions import mypyc_attr

from kvorum.base.overrides import override
from kvorum.errors import NOT_OWNER, OVERLOADED, Overloaded
from kvorum.model.quorum import Resolution
from kvorum.model.users import OWNER
from kvorum.protocol.connections.authorization import NO_LOGIN, WRONG_LOGIN, Access, Caller
from kvorum.protocol.connections.fair_queue import Backlog, FairQueue
from kvorum.protocol.connections.input_pacing import PACED_BATCH_BYTES_MIN, InputPacing
from kvorum.protocol.connections.session import ConnectionSession, SessionConnection
from kvorum.protocol.connections.shares import ConnectionShares
from kvorum.protocol.prefetch.queues import FrameGate
from kvorum.protocol.tenancy.tenants import address_tenant, user_tenant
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
from kvorum.wire.messages.handshake import ADMIN_PORT_SOFTWARE
from kvorum.wire.messages.retries import Progress
from kvorum.wire.put_deadlines import time_to_start

if TYPE_CHECKING:
    from kvorum.base.config import NodeConfig
    from kvorum.protocol.node import Node

# A new connection counts as idle if the other side has not sent its ``Hello`` within this time.
HELLO_IDLE_US: Final = 1_000_000
# How long a stopping node waits for members to stop forwarding requests to it.
DISMISSAL_US: Final = 500_000
STOPPED: Final = -1
HTTP_RESPONSE: Final = (
    b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\n"
    b"This is kvorum's native port, which does not speak HTTP: a node does so on the ports "
    b"that --http and --admin give it.\n"
)

_UNIDENTIFIED: Final = 0
_CLIENT: Final = 1
_BATCHES: Final = 2
_CONTROL: Final = 3


class InboundSessions:
    """The sessions of all inbound connections of one node."""

    def __init__(self, node: "Node", config: "NodeConfig") -> None:
        self.node = node
        self.config = config
        self.open: dict[InboundSession, None] = {}
        self.clients = ConnectionShares(node)  # The established sessions of clients.
        self.queue = FairQueue(node)
        self.pacing = InputPacing(node.timers)
        # The sessions whose member is waiting for a sync ack, which confirms that its writes are on
        # this node's disk.
        self.awaiting_sync_ack: dict[InboundSession, None] = {}
        # Number of client connections, including those of members that forward requests.
        self.client_count = 0
        self.member_count = 0  # Number of connections from members, in any role.
        self.closing = False  # Whether the node is stopping.
        # The access control of a secure cluster, or None without security.
        self.access: Access | None = None
        node.on_new_owners = self.notify_clients
        node.close_inbound = self.close_established

    def notify_clients(self) -> None:
        """Send the topology's epoch to the clients that subscribed to changes."""
        news = encode(TopologyNews(0, self.node.ring.epoch))
        for session in self.open:
            if session.follows:
                session.connection.send(news)

    @property
    def busy(self) -> bool:
        """Whether the node is stopping and still has unsent response data for a client."""
        return any(session.is_leaving and session.connection.unsent for session in self.open)

    @property
    def clients_open(self) -> int:
        """The number of client connections, including connections without a finished handshake."""
        return len(self.open) - self.member_count

    def on_durable(self) -> None:
        """Tell the waiting members which of their writes have now reached this node's disk."""
        position = self.node.store.durable_position
        for session in list(self.awaiting_sync_ack):
            session.send_sync_ack(position)

    def make_room(self, reason: str) -> None:
        """Close a connection of the largest tenant, because no file descriptor is left."""
        # Unlike ``clients``, this includes the connections that have not finished their handshake.
        connections = ConnectionShares(self.node)
        for session in self.open:
            if not session.is_member:
                connections.add(session)
        connections.evict_from_largest(self.clients_open, reason)

    def close_finished(self, forwarders: bool = False) -> None:
        """During shutdown, close the client connections that have no request in flight.

        With ``forwarders``, also close those of members that forward requests.
        """
        for session in list(self.open):
            if forwarders or (session.is_leaving and not session.connection.unsent):
                session.close_if_finished()

    def close_established(self) -> None:
        """Close all established connections, so that each peer must repeat its handshake."""
        for session in list(self.open):
            if session.is_established:
                session.connection.end()

    def review_key_proofs(self) -> None:
        """Recognize the clients that had the new cluster file before this node loaded it."""
        for session in self.open:
            session.review_key_proof()

    def note_clients(self) -> None:
        """Note the connected clients that a change of TLS or keys in progress will lock out."""
        for session in self.open:
            session.note_client()

    def end_all(self) -> None:
        """Close every connection after sending what is queued."""
        self.closing = True
        for session in list(self.open):
            session.connection.end()


@mypyc_attr(allow_interpreted_subclasses=True)
class InboundSession(ConnectionSession):
    """The session of one inbound connection."""

    __slots__ = (
        "_backlog",
        "_batches",
        "_gate",
        "_has_read_welcome",
        "_hello",
        "_role",
        "_sessions",
        "active_at",
        "caller",
        "held",
        "program",
    )

    def __init__(self, sessions: InboundSessions, connection: SessionConnection) -> None:
        super().__init__(sessions.node, connection)
        self._sessions = sessions
        self._role = _UNIDENTIFIED
        self._has_read_welcome = False  # Whether a member has sent a control message.
        self._hello: Hello | None = None
        self._batches: BatchServer | None = None
        # The gate exists only while frames are waiting for their records to be prefetched.
        self._gate: FrameGate | None = None
        # The authenticated user, or None if the other side is a member or needs no credentials.
        self.caller: Caller | None = None
        # Received requests that are postponed because too much response data is waiting to be sent.
        self.held: list[bytes] = []
        # The requests that arrived after those in ``held``, and that wait for their turn.
        self._backlog = Backlog(connection)
        self.active_at = 0  # When frames last arrived.
        self.program = ""  # The client's address and software, as far as they identify a program.

    @override
    def begin(self) -> None:
        self.active_at = self.node.env.now
        self.connection.tenant = address_tenant(self.connection.peer_name())
        self._sessions.open[self] = None

    @override
    def handle_frames(self, payloads: list[bytes]) -> None:
        access = self._sessions.access
        if access is not None:
            if self.caller is not None:
                payloads = access.allowed(self.connection, self.caller, payloads)
            elif self._must_wait_for_users(payloads):
                if not self.held:
                    self.node.confirmation.after_sync(self.connection.schedule_held_frames)
                self._hold(self.held + payloads)
                return
        role = self._role
        node = self.node
        connection = self.connection
        self.active_at = node.env.now
        if role == _CLIENT:
            self._handle_requests(payloads)
            return
        if self.held:
            payloads = self.held + payloads
            if connection.paused or self.is_full:
                self._hold(payloads)
                return
            self.held = []
        if role == _BATCHES:
            batches = self._batches
            assert batches is not None
            handled = 0
            for payload in payloads:
                if payload[0] != BATCH:
                    raise FrameInvalid(
                        "another node sent an invalid message (unexpected frame of kind "
                        f"{payload[0]} on a data connection); check that all nodes run "
                        "compatible kvorum versions"
                    )
                if self._awaits_disk(payloads, handled):
                    break
                is_paced, bulk_puts = len(payload) >= PACED_BATCH_BYTES_MIN, node.env.bulk_puts
                if is_paced and not self._sessions.pacing.may_begin(connection):
                    break
                connection.send(batches.on_batch(payload))
                if is_paced and node.env.bulk_puts != bulk_puts:
                    self._sessions.pacing.charge()
                if node.replica_handler.saw_newer_topology:
                    self._fetch_topology()
                handled += 1
                if connection.large_output > connection.output_bytes_max:
                    break
            if handled < len(payloads):
                self._hold(payloads[handled:])
            # Check at once whether the member's writes are on disk. If they already are, no further
            # disk sync may follow to trigger the confirmation.
            self.send_sync_ack(node.store.durable_position)
        elif payloads:
            if role == _CONTROL:
                self._handle_control(payloads)
            else:
                self._handle_hello(payloads[0])
                if not connection.closed and len(payloads) > 1:
                    self.handle_frames(payloads[1:])

    @override
    def on_progress(self, bytes_per_second: int) -> None:
        hello, connection = self._hello, self.connection
        if hello is None:
            return
        if connection.wants_progress and not connection.paused:
            connection.send(encode(Progress(0, bytes_per_second)))
        if self.is_member:
            self.node.on_transfer(hello.member, bytes_per_second)
        if self._role == _BATCHES:
            self.node.anti_entropy.on_arriving(hello.member, bytes_per_second)

    def _handle_requests(self, payloads: list[bytes]) -> None:
        """Start the client's requests whose turn it is, as far as its unread output allows."""
        node, connection, queue = self.node, self.connection, self._sessions.queue
        if not self.held:
            payloads = queue.admit(self._backlog, payloads)
            if self._backlog.size and payloads and (connection.paused or self.is_full):
                self._hold(payloads)
                return
        elif connection.paused or self.is_full:
            queue.enqueue(self._backlog, payloads)
            return
        else:
            payloads = self.held + queue.admit(self._backlog, payloads)
            self.held = []
        if self._sessions.closing and payloads:
            self._decline_requests(payloads)
            return
        handled = 0
        for payload in payloads:
            if self._awaits_disk(payloads, handled):
                break
            node.on_client(connection, payload)
            if connection.closed:
                return
            handled += 1
            if connection.large_output + connection.awaited_bytes > connection.output_bytes_max:
                break
        if handled < len(payloads):
            self._hold(payloads[handled:])

    @property
    def is_full(self) -> bool:
        """Whether the queued and expected responses exceed the output limit."""
        connection = self.connection
        return connection.large_output + connection.awaited_bytes > connection.output_bytes_max

    def _hold(self, payloads: list[bytes]) -> None:
        """Postpone these frames, which wait for the disk, their turn, or the sending of output."""
        self.held = payloads
        if self._gate is None or not self._gate.wants_more(payloads):
            self.connection.pause_reading()

    def _awaits_disk(self, payloads: list[bytes], index: int) -> bool:
        """Return whether a frame must be held until threads have read its records."""
        if self._gate is None and not self.node.store.buffer.is_cold:
            return False
        gate = self._gate or FrameGate(
            self.node, self._role == _BATCHES, self.connection.schedule_held_frames
        )
        is_ready = gate.admits(payloads, index)
        self._gate = None if gate.is_empty else gate
        return not is_ready

    def resume_if_ready(self) -> None:
        """Resume reading, unless requests are postponed or the other side reads too slowly."""
        connection = self.connection
        if not (self.held or self._backlog.is_full or connection.paused or connection.closed):
            connection.resume_reading()

    def apply_output_limit(self, frame: bytes) -> bytes:
        """Return ``frame``, or an error frame if the client has too much unread output."""
        connection = self.connection
        if self._role != _CLIENT:
            return SessionConnection.apply_output_limit(connection, frame)
        unread = connection.large_output
        if connection.paused:
            unread += connection.unsent
        if unread <= 2 * connection.output_bytes_max:
            connection.large_output += len(frame)
        elif frame[LENGTH_BYTES] == GET_OK:
            number = unpack_request_number(frame, LENGTH_BYTES + REQUEST_NUMBER_OFFSET)[0]
            self.node.env.counters.overloads += 1
            text = (
                "the response was dropped because too many earlier responses on this "
                "connection are still unread"
            )
            if frame[LENGTH_BYTES + FLAGS_OFFSET] >> RESOLUTION_SHIFT == Resolution.ATOMIC:
                # Report an unknown outcome, not a refusal. The discarded frame might be the
                # response to a successful write to an atomic table, and a refusal would claim that
                # nothing was written.
                return unknown_frame(number, text)
            return refused_frame(number, OVERLOADED, text)
        else:
            connection.cut_off("it requested more data than can be queued for one connection")
        return frame

    def _fetch_topology(self) -> None:
        """Fetch the newer topology from the member at the other end."""
        assert self._hello is not None
        self.node.replica_handler.saw_newer_topology = False
        self.node.membership.gossip.fetch_topology(self._hello.member)

    def _handle_control(self, payloads: list[bytes]) -> None:
        hello = self._hello
        assert hello is not None
        assert hello.start is not None
        if payloads and not self._has_read_welcome:
            # An earlier repetition could overtake the ``Welcome``, and lose its response too.
            self._has_read_welcome = True
            self.node.queries.on_member_reconnected(hello.member)
        self.node.handshakes.on_control(hello.member, hello.start)
        pacing = self._sessions.pacing
        for index, payload in enumerate(payloads):
            if not pacing.may_begin(self.connection):
                self._hold(payloads[index:])
                return
            reply = self.node.on_control(hello.member, decode_control(payload))
            if reply is not None:
                self.connection.send(encode(reply))
            pacing.charge()

    def send_sync_ack(self, durable_position: int) -> None:
        """Tell the member which of its writes are now on disk, and track whether any are not."""
        batches = self._batches
        assert batches is not None
        if not batches.has_pending_sync_acks():
            return
        frame = batches.take_sync_ack(durable_position)
        if frame:
            self.connection.send(frame)
        if batches.has_pending_sync_acks():
            self._sessions.awaiting_sync_ack[self] = None
        else:
            self._sessions.awaiting_sync_ack.pop(self, None)

    # The handshake.

    @property
    def is_established(self) -> bool:
        """Whether the handshake has succeeded."""
        return self._role != _UNIDENTIFIED

    @property
    def is_member(self) -> bool:
        return self._hello is not None and self._hello.role != ROLE_CLIENT

    @property
    def follows(self) -> bool:
        """Whether this is a client that subscribed to topology changes."""
        return self._role == _CLIENT and self._hello is not None and self._hello.follows

    @property
    def is_leaving(self) -> bool:
        """Whether this is a client of a node that is stopping."""
        hello = self._hello
        return self._sessions.closing and hello is not None and hello.role == ROLE_CLIENT

    def _must_wait_for_users(self, payloads: list[bytes]) -> bool:
        """Return whether a login must wait until this node has fetched the user list from peers."""
        if self.is_established or not self.node.confirmation.is_syncing:
            return False
        frames = self.held or payloads
        return bool(frames) and decode_hello(frames[0]).user not in ("", OWNER)

    def _authenticate(self, hello: Hello) -> Reject | None:
        """Authenticate a client. Returns the rejection, or None if the client is accepted."""
        access = self._sessions.access
        if access is None:
            return None
        if not hello.user:
            is_free = self.connection.proven_name() is None or not access.is_required
            return None if is_free else Reject("login", NO_LOGIN)
        connection = self.connection
        try:
            self.caller = access.log_in(
                hello.user,
                hello.key,
                connection.peer_name(),
                hello.key_proof,
                connection.own_certificate(),
            )
        except Overloaded as error:
            return Reject("busy", str(error))
        if self.caller is None:
            return Reject("login", WRONG_LOGIN)
        access.prepare_for(self.caller)
        return None

    def review_key_proof(self) -> None:
        """Accept the client's proof of its next key, if this node has now loaded that secret."""
        access, hello, caller = self._sessions.access, self._hello, self.caller
        if access is not None and hello is not None and caller is not None and hello.key_proof:
            certificate = self.connection.own_certificate()
            self.caller = access.with_proven_secret(caller, hello.key_proof, certificate)
            self.connection.caller = self.caller

    def note_client(self) -> None:
        """Note an established client with TLS. The TLS layer notes those without."""
        access, hello, connection = self._sessions.access, self._hello, self.connection
        if access is None or hello is None or self.is_member or connection.proven_name() is None:
            return
        if ADMIN_PORT_SOFTWARE not in hello.software:
            access.note_client(self.caller, connection.peer_name())
        elif self.caller is not None:
            # A node's own client follows the node's options. But anybody can claim to be one.
            access.note_old_key(self.caller)

    def _admit_client(self, hello: Hello) -> Reject | None:
        """Find room for an authenticated client. Returns the rejection if there is none."""
        sessions, caller = self._sessions, self.caller
        self.program = f"{self.connection.tenant} {hello.software}"
        if caller is not None:
            self.connection.caller, self.connection.tenant = caller, user_tenant(caller.user)
        limit, access = sessions.config.clients_max, sessions.access
        if sessions.client_count < limit or sessions.clients.make_room_for(
            self,
            limit,
            access is not None and caller is not None and access.is_administrator(caller),
        ):
            return None
        return Reject(
            "busy",
            f"this node has reached its limit of {limit} client connections (clients_max), and "
            f"{self.connection.tenant} already has its share; close unused clients",
        )

    def count_responses(self, frames: list[bytes]) -> None:
        """Count outgoing frames against the user's rate limits, and audit their outcomes."""
        access = self._sessions.access
        if access is not None and self.caller is not None:
            access.on_responses(self.connection, self.caller, frames)

    def _handle_hello(self, payload: bytes) -> None:
        """Respond to the ``Hello``, and set up the session for its role."""
        sessions = self._sessions
        config = sessions.config
        connection = self.connection
        handshakes = self.node.handshakes
        hello = decode_hello(payload)
        response = handshakes.on_hello(hello, connection.proven_name())
        if not isinstance(response, Reject) and hello.role == ROLE_CLIENT:
            if sessions.closing:
                response = Reject("busy", "this node is stopping")
            else:
                response = self._authenticate(hello) or self._admit_client(hello) or response
        connection.send(encode(response))
        if isinstance(response, Reject):
            connection.end()
            return
        self._hello = hello
        connection.wants_progress = hello.wants_progress
        sessions.member_count += self.is_member
        if self.is_member:
            connection.tenant = ""
            self.node.env.reached(hello.member)
        if hello.role in (ROLE_CLIENT, ROLE_FORWARD):
            self._role = _CLIENT
            connection.forwards = self.is_member
            connection.resolutions = hello.resolutions
            self._backlog.wait_max_us = time_to_start(max(hello.timeout_us, 0))
            self.reader.payload_bytes_max = config.client_frame_bytes_max
            sessions.client_count += 1
            if not self.is_member:
                sessions.clients.add(self)
                self.note_client()
            return
        self.reader.payload_bytes_max = config.frame_bytes_max
        connection.output_bytes_max = config.peer_queue_bytes_max
        connection.confirms_writes = True
        if hello.role == ROLE_CONTROL:
            self._role = _CONTROL
            assert hello.start is not None
            handshakes.on_control_open(hello.member, hello.start)
            self.node.on_control_accepted(hello.member)
        else:
            assert hello.role in (ROLE_DATA, ROLE_LARGE)
            self._role = _BATCHES
            self._batches = BatchServer(self.node.replica_handler, hello.role == ROLE_LARGE)

    # Closing.

    @property
    def is_idle(self) -> bool:
        """Whether no request is in flight and all responses have been sent."""
        if self._role == _UNIDENTIFIED:
            return self.active_at <= self.node.env.now - HELLO_IDLE_US
        connection = self.connection
        has_waiting = self.held or self._backlog.size
        return not (connection.in_flight or has_waiting or connection.dirty or connection.unsent)

    def evict(self, reason: str) -> None:
        """Close the connection to make room for another.

        An idle client is told to use another node.
        """
        connection = self.connection
        if self._role != _CLIENT or not self.is_idle:
            connection.cut_off(reason)
            return
        self.node.env.report("client_cut_off", peer=connection.peer_name(), reason=reason)
        connection.send(
            encode(
                Reject(
                    STOPPING, "this node closed the idle connection to make room for other clients"
                )
            )
        )
        connection.end()

    def _decline_requests(self, payloads: list[bytes]) -> None:
        """During shutdown, refuse forwarded requests, and leave client requests unprocessed."""
        if self.is_leaving:
            self._hold(payloads)
            return
        for payload in payloads:
            number = unpack_request_number(payload, REQUEST_NUMBER_OFFSET)[0]
            self.connection.send(refused_frame(number, NOT_OWNER, "this node is stopping"))

    def dismiss_forwarder(self) -> bool:
        """If a member forwards requests here and none is in flight, tell it to disconnect.

        The member then knows that its unanswered requests were not started. If this node closed the
        connection itself, a request in transit could reset it before the member has read that.
        """
        connection = self.connection
        if not connection.forwards or connection.in_flight:
            return False
        connection.send(encode(Reject(STOPPING, "this node is stopping")))
        return True

    @property
    def can_close(self) -> bool:
        """Whether this is a client of a stopping node that has received all its responses."""
        connection = self.connection
        is_finished = not (connection.in_flight or connection.dirty or connection.unsent)
        return self._role == _CLIENT and self.is_leaving and is_finished and not connection.closed

    def close_if_finished(self) -> None:
        """Close the connection unless a request is in flight. Postponed requests are discarded."""
        connection = self.connection
        # Do not close the connection while responses are queued, because closing sends them at
        # once. That would be too early: they can acknowledge writes that are not appended to the
        # write-ahead log until the end of this event loop iteration.
        if self._role == _CLIENT and not connection.in_flight and not connection.dirty:
            connection.send(encode(Reject(STOPPING, "this node is stopping")))
            connection.end()

    def on_handshake_timeout(self, reason: str) -> None:
        """Close the connection because the handshake has timed out."""
        self.node.env.counters.handshakes_refused += 1
        self.connection.send(encode(Reject("malformed", reason)))
        self.connection.end()

    @override
    def explain(self, text: str, data: bytes) -> None:
        connection = self.connection
        if self._hello is not None:
            if self._hello.role == ROLE_CLIENT:
                connection.send(encode(Reject("malformed", text)))
            # Send the reason for closing to clients only. If the other side is a member, the reason
            # appears in this node's log.
            return
        if data[:4] in HTTP_STARTS:
            connection.send(HTTP_RESPONSE)
        else:
            text = f"{text}; this is a kvorum node's native port"
            connection.send(encode(Reject("malformed", text)))

    @override
    def on_closed(self) -> None:
        sessions = self._sessions
        sessions.open.pop(self, None)
        sessions.member_count -= self.is_member
        if self._role == _CLIENT:
            sessions.client_count -= 1
            if not self.is_member:
                sessions.clients.remove(self)
            if sessions.access is not None:
                sessions.access.audit.on_closed(self.connection)
        elif self._role == _BATCHES:
            sessions.awaiting_sync_ack.pop(self, None)
        elif self._role == _CONTROL:
            assert self._hello is not None
            assert self._hello.start is not None
            self.node.handshakes.on_control_closed(self._hello.member, self._hello.start.nonce)


class CleanShutdown:
    """Runs the clean shutdown of a node, up to the point where its connections are closed.

    The driver runs each step in a separate event loop iteration. After the last step, it closes all
    connections, syncs the write-ahead log, and writes the clean shutdown marker.
    """

    __slots__ = (
        "_deadline",
        "_dismissal_deadline",
        "_dismissed",
        "_is_draining_done",
        "_sessions",
        "_timeout_us",
    )

    def __init__(self, sessions: InboundSessions, timeout: int) -> None:
        """``timeout`` is how long to wait for requests in flight, in microseconds."""
        sessions.closing = True
        self._sessions = sessions
        self._timeout_us = timeout
        # When to stop waiting for requests in flight, or -1 until the shutdown has begun.
        self._deadline = -1
        # The sessions of forwarding members that were told to disconnect.
        self._dismissed: list[InboundSession] = []
        self._dismissal_deadline = -1  # When to stop waiting for them, or -1 until they are told.
        self._is_draining_done = False

    def _has_requests(self, busy: bool) -> bool:
        return busy or self._sessions.busy or self._sessions.node.has_pending_requests

    def _awaits_forwarders(self) -> bool:
        return any(each in self._sessions.open for each in self._dismissed)

    def can_advance(self, busy: bool = False) -> bool:
        """Return whether the next step has work before its time. ``busy`` is as in that step."""
        if self._is_draining_done or any(each.can_close for each in self._sessions.open):
            return True
        if self._sessions.node.env.now < self._deadline and self._has_requests(busy):
            return False
        return self._dismissal_deadline < 0 or not self._awaits_forwarders()

    def advance_stop(self, busy: bool = False, announce_stop: bool = True) -> int:
        """Run one step. Returns the microseconds until the next step, or ``STOPPED``.

        The next step should run earlier if ``can_advance`` holds after an event loop iteration.
        ``busy`` says that a request is in flight on another port, such as HTTP. With
        ``announce_stop``, the other members are notified that this node is shutting down.
        """
        sessions = self._sessions
        node = sessions.node
        if self._is_draining_done:
            # The connections of members that forward requests can be closed now, because their last
            # responses were sent in the previous event loop iteration.
            sessions.close_finished(forwarders=True)
            return STOPPED
        now = node.env.now
        if self._deadline < 0:
            self._deadline = now + self._timeout_us
            for feature in node.features:
                feature.on_stop()
        if now < self._deadline and self._has_requests(busy):
            sessions.close_finished()
            return self._deadline - now
        if self._dismissal_deadline < 0:
            self._dismissal_deadline = now + DISMISSAL_US
            self._dismissed = [each for each in sessions.open if each.dismiss_forwarder()]
        if now < self._dismissal_deadline and self._awaits_forwarders():
            sessions.close_finished()
            return self._dismissal_deadline - now
        # Close the finished connections before announcing the shutdown. A member that hears the
        # announcement closes its connections itself, and would then not be told which of its
        # forwarded requests were never started.
        sessions.close_finished(forwarders=True)
        if announce_stop:
            node.rollbacks.update()
            node.membership.leave()
        self._is_draining_done = True
        return 0
