"""Sessions of the connections that a node opens to the other members.

There is one connection for each role: batches of reads and writes, batches of large values, control
messages, and forwarded requests.
"""

from abc import abstractmethod
from typing import TYPE_CHECKING, Final

from kvorum.base.overrides import override
from kvorum.protocol.connections.session import ConnectionSession, SessionConnection
from kvorum.wire.codec import decode_control, decode_reply, encode
from kvorum.wire.framing import BATCH_RESPONSE, CONTROL, REJECT, SYNC_ACK, FrameInvalid
from kvorum.wire.messages import (
    GIVEN_UP,
    ROLE_CONTROL,
    ROLE_DATA,
    ROLE_FORWARD,
    ROLE_LARGE,
    Reject,
    Welcome,
)
from kvorum.wire.messages.retries import Progress

if TYPE_CHECKING:
    from kvorum.protocol.connections.peer_connector import Connector

# The smallest valid response to a forwarded request, in bytes: its kind, status code and request
# number.
RESPONSE_BYTES_MIN: Final = 8


class OutboundSession(ConnectionSession):
    """The session of one outbound connection to a member."""

    __slots__ = ("_connector", "_opened_at", "is_welcomed", "role", "target")

    def __init__(self, connection: SessionConnection, connector: "Connector") -> None:
        super().__init__(connector.peers.node, connection)
        self._connector = connector
        self._opened_at = 0
        self.target = connector.member.id
        self.role = connector.role
        self.is_welcomed = False  # Whether the handshake has succeeded.
        # Allow a large first frame on a control connection, because the response to the handshake
        # can contain a whole topology (``TopologySuperseded``).
        if self.role == ROLE_CONTROL:
            self.reader.payload_bytes_max = self.node.config.frame_bytes_max

    @override
    def begin(self) -> None:
        node = self.node
        self._opened_at = node.env.now
        self.connection.send(encode(node.handshakes.hello(self.target, self.role)))

    @override
    def handle_frames(self, payloads: list[bytes]) -> None:
        if not payloads:
            return
        if not self.is_welcomed:
            self._handle_handshake_response(payloads.pop(0))
            if self.connection.closed:
                return
        self._connector.was_held_up = False
        self.on_frames(payloads)

    def _handle_handshake_response(self, payload: bytes) -> None:
        """Handle the response to this node's ``Hello``."""
        if not self._connector.peers.knows(self.target):
            # The member was removed from the topology during this event loop iteration.
            self.connection.end()
            return
        reply = decode_reply(payload)
        if isinstance(reply, Reject):
            self.node.on_reject(self.target, reply)
            # Log the rejection, unless this node's region was declared lost, which has already been
            # logged. A rejection that concerns a lost region is logged only if it keeps recurring,
            # because the next attempt may succeed with a newer topology.
            if self.node.fencing.by is None:
                self._connector.log_failure(reply.text, at_once=reply.code != GIVEN_UP)
        else:
            problem = self.node.handshakes.on_welcome(self.target, reply, self._opened_at)
            if problem is None:
                self.reader.payload_bytes_max = self.node.config.frame_bytes_max
                self._connector.on_welcomed(self.connection)
                if not self.connection.closed:
                    self.is_welcomed = True
                    self.on_welcomed(reply)
                return
            self._connector.log_failure(str(problem), at_once=True)
        self.connection.end()

    @override
    def on_progress(self, bytes_per_second: int) -> None:
        self._connector.was_held_up = False
        self.node.on_transfer(self.target, bytes_per_second)

    def _handle_progress(self, payload: bytes) -> None:
        """Handle a control message on a connection where only ``Progress`` is allowed."""
        message = decode_control(payload)
        if not isinstance(message, Progress):
            raise FrameInvalid(
                f"another node sent {type(message).__name__} on a {self.role} connection; check "
                "that all nodes run compatible kvorum versions"
            )
        self.on_progress(message.bytes_per_second)

    @override
    def on_closed(self) -> None:
        self._connector.on_closed(self.connection)
        self.on_lost()

    @abstractmethod
    def on_welcomed(self, welcome: Welcome) -> None:
        """Called when the handshake has succeeded."""

    @abstractmethod
    def on_frames(self, payloads: list[bytes]) -> None:
        """Handle the frames that follow the ``Welcome``."""

    def on_lost(self) -> None:
        """Called when the connection closes, whether or not the handshake had succeeded."""


class LinkSession(OutboundSession):
    """Sends batches to a member and handles the responses."""

    __slots__ = ("_link",)

    def __init__(self, connection: SessionConnection, connector: "Connector") -> None:
        super().__init__(connection, connector)
        env = self.node.env
        links = env.links if self.role == ROLE_DATA else env.large_links
        self._link = links[self.target]

    @override
    def on_welcomed(self, welcome: Welcome) -> None:
        self._link.open(self.node.env.now)
        if self.role == ROLE_DATA:
            self.node.on_data_open(self.target)
        else:
            self.node.on_large_open(self.target)

    @override
    def on_progress(self, bytes_per_second: int) -> None:
        super().on_progress(bytes_per_second)
        if self.is_welcomed:
            self._link.on_progress(bytes_per_second, self.node.env.now)

    @override
    def on_frames(self, payloads: list[bytes]) -> None:
        link = self._link
        now = self.node.env.now
        for payload in payloads:
            kind = payload[0]
            if kind == BATCH_RESPONSE:
                link.on_responses(payload, now)
            elif kind == SYNC_ACK:
                link.on_sync_ack(payload, now)
            elif kind == CONTROL:
                self._handle_progress(payload)
            else:
                raise FrameInvalid(
                    f"another node sent an invalid message (unexpected frame of kind {kind} "
                    "on a data connection); check that all nodes run compatible kvorum "
                    "versions"
                )

    @override
    def on_lost(self) -> None:
        if self.is_welcomed:
            self._link.close()
            if self.role == ROLE_DATA:
                self.node.on_data_closed(self.target)


class ControlSession(OutboundSession):
    """Sends control messages to a member and handles the responses."""

    __slots__ = ()

    @override
    def on_welcomed(self, welcome: Welcome) -> None:
        self.node.on_control_open(self.target)
        topology_sync = self.node.topology_sync
        if welcome.topology_epoch < topology_sync.newest.epoch:
            # If the member has an older topology, send this node's newer one, because the member
            # might not know any node from which to fetch it.
            newer = topology_sync.topology_since(welcome.topology_epoch)
            self.connection.send(encode(newer))

    @override
    def on_frames(self, payloads: list[bytes]) -> None:
        for payload in payloads:
            reply = self.node.on_control(self.target, decode_control(payload))
            if reply is not None and not self.connection.closed:
                self.connection.send(encode(reply))

    @override
    def on_lost(self) -> None:
        if self.is_welcomed:
            self.node.on_control_closed(self.target)


class ForwardSession(OutboundSession):
    """Forwards requests to a member and handles the responses."""

    __slots__ = ()

    @override
    def on_welcomed(self, welcome: Welcome) -> None:
        node = self.node
        clock_offset = welcome.steady - node.handshakes.steady
        node.forwarder.on_open(self.target, clock_offset)

    @override
    def on_progress(self, bytes_per_second: int) -> None:
        super().on_progress(bytes_per_second)
        env = self.node.env
        env.progress[self.target].forwarded.record(bytes_per_second, env.now)

    @override
    def on_frames(self, payloads: list[bytes]) -> None:
        forwarder = self.node.forwarder
        for payload in payloads:
            if payload[0] == REJECT:
                # The member is stopping, and has not started any of the unanswered requests.
                forwarder.on_closed(self.target, begun=False)
                self.connection.abort()
                return
            if payload[0] == CONTROL:
                self._handle_progress(payload)
                continue
            if len(payload) < RESPONSE_BYTES_MIN:
                raise FrameInvalid("the response to a forwarded request is truncated")
            forwarder.on_response(payload)

    @override
    def on_lost(self) -> None:
        if self.is_welcomed:
            self.node.forwarder.on_closed(self.target)
        else:
            self.node.forwarder.on_not_opened(self.target)


def open_session(connection: SessionConnection, connector: "Connector") -> OutboundSession:
    """Create the session for a new outbound connection, according to its role."""
    kinds: dict[str, type[OutboundSession]] = {
        ROLE_DATA: LinkSession,
        ROLE_LARGE: LinkSession,
        ROLE_CONTROL: ControlSession,
        ROLE_FORWARD: ForwardSession,
    }
    connection.confirms_writes = connector.role == ROLE_CONTROL
    return kinds[connector.role](connection, connector)
