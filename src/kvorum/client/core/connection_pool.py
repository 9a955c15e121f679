"""The client's connections: opening, handshakes, liveness probes and reconnection.

This is the part of a session that deals with nodes. ``session.py`` builds on it and handles
requests.

Each connection is identified by a number, its *channel*. Channel numbers are never reused, so late
events for a closed connection are simply ignored.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, Final

from mypy_extensions import mypyc_attr

from kvorum.base.durations import SILENCE_LIMIT
from kvorum.client.core.node_connection import NODE_TOO_OLD, NodeConnection
from kvorum.client.core.observer import SessionObserver
from kvorum.client.core.routing import Routes
from kvorum.client.net.addresses import Address
from kvorum.client.ops.request_state import SENT
from kvorum.client.ops.requests import Request
from kvorum.model.cluster.lost_regions import is_active
from kvorum.model.cluster.topology import CLUSTER_ID_BYTES, REGIONS_FORMAT
from kvorum.model.quorum import KNOWN_RESOLUTIONS
from kvorum.model.tables import NO_TABLE
from kvorum.wire.capabilities import REVISION, is_supported
from kvorum.wire.codec import decode_reply, encode
from kvorum.wire.framing import PROTOCOL_VERSION, PROTOCOL_VERSION_MIN
from kvorum.wire.messages import ROLE_CLIENT, Hello, LocalQuery, Message, Reject, Welcome
from kvorum.wire.messages.changes import WaitQuery

if TYPE_CHECKING:
    from kvorum.client.net.tls import TlsStream, Trust

# The time limit for connecting and receiving the node's handshake response (``Welcome``).
CONNECT_TIMEOUT_US: Final = 2_000_000
# How long to wait for a connection attempt before also trying the host name's next address.
NEXT_ADDRESS_DELAY_US: Final = 250_000
# The pause before another attempt to open a replacement for an unresponsive connection.
SPARE_RETRY_US: Final = 250_000
# If the timers are processed (``advance``) more than this long after they were due, the client
# process itself was stalled, and deadlines are extended.
STALL_THRESHOLD_US: Final = 50_000
# A stall of the client process postpones a request's retry on another node. This is the limit on
# the total postponement.
STALL_EXTENSION_MAX_US: Final = 2_000_000
NEVER: Final = 1 << 62
PERMANENT_REJECTIONS: Final = ("tls", "login")  # The ``Reject`` codes that a retry cannot fix.


@mypyc_attr(allow_interpreted_subclasses=True)
class IoAdapter(ABC):
    """The interface through which a session performs I/O.

    Every method returns immediately, and none calls back into the session.
    """

    now: int = 0  # Monotonic time in microseconds. It is updated before each call into the session.

    @abstractmethod
    def open(self, channel: int, address: Address, rotation: int) -> None:
        """Start connecting. The session later gets ``on_opened`` or ``on_closed`` for the channel.

        ``rotation`` is the number of failed attempts. If the host name has several addresses, each
        attempt starts with a different one, because a node may accept connections without ever
        responding.
        """

    def try_next_address(self, channel: int) -> None:
        """Start a parallel attempt to connect, using the host name's next address.

        If there is no other address, the same one is tried again. The first attempt to succeed
        wins.
        """

    @abstractmethod
    def send(self, channel: int, frame: bytes) -> None:
        """Queue bytes on an open connection."""

    @abstractmethod
    def close(self, channel: int) -> None:
        """Close a connection, or cancel the attempt to open it, and report no more events."""


class ConnectionPool(ABC):
    """Manages a ``NodeConnection`` for each known node, and the timers of these connections.

    ``_wake_at`` is never later than the earliest deadline of any connection. Code that sets a
    deadline must call ``wake_by`` to keep this true, and ``advance`` recomputes ``_wake_at``.
    """

    def __init__(
        self, io: IoAdapter, addresses: list[Address], software: str, request_timeout: int
    ) -> None:
        self.io = io
        self._request_timeout = request_timeout
        self.closed = False
        self.observer = SessionObserver()
        self.routes = Routes(addresses)
        self._software = software
        # The user name for authentication, if any. The name and ``key`` are sent only over TLS.
        self.user = ""
        self.key = ""
        self.trust: Trust | None = None  # The CAs that the client trusts, or None without TLS.
        self._cluster_id = b""
        self._channels: dict[int, NodeConnection] = {}
        self._last_channel = 0
        self._wake_at = NEVER

    # Hooks for the subclass that handles requests.

    @abstractmethod
    def _on_ready(self, connection: NodeConnection, welcome: Welcome) -> None: ...

    @abstractmethod
    def _on_lost(
        self, connection: NodeConnection, orphaned: list[Request[Any]], refused: bool
    ) -> None:
        """Called when a connection is lost, with the requests that were in flight on it.

        ``refused`` is true if the operating system reported that nothing listens at the address.
        """

    @abstractmethod
    def _on_replaced(self, connection: NodeConnection, orphaned: list[Request[Any]]) -> None:
        """Called just before a new connection becomes ready to replace a dead connection."""

    def inherit_from(self, other: "ConnectionPool") -> None:
        """Copy the credentials, cluster id and topology from another session of the same client."""
        self.user, self.key, self.trust = other.user, other.key, other.trust
        self._cluster_id = other._cluster_id
        self.routes.inherit(other.routes)

    # Events from the I/O adapter.

    def start(self) -> None:
        for connection in self.routes.connections:
            self._open_channel(connection)

    def on_opened(self, channel: int) -> None:
        connection = self._channels.get(channel)
        if connection is None:
            return
        connection.next_address_at = 0
        if self.trust is None:
            self._send_hello(connection)
        else:
            connection.tls = self.trust.connect(connection.address)
            self.io.send(channel, connection.tls.start())

    def on_closed(self, channel: int, cause: str, refused: bool = False) -> None:
        """Called when a connection has ended or could not be opened.

        ``refused`` is true if the operating system reported that nothing listens at the address.
        """
        connection = self._channels.pop(channel, None)
        if connection is not None:
            self._handle_loss(connection, cause, refused)

    @abstractmethod
    def next_deadline(self) -> int:
        """Return the time by which ``advance`` must be called, or -1 if there is no deadline."""

    def _extend_deadlines(self, late: int, requests: Iterable[Request[Any]]) -> None:
        """Extend deadlines after a period in which the client did not read responses.

        The nodes are not at fault, because the client was idle or its process was too busy. But a
        process that is always too busy must still fail over and time out. Retries are therefore
        postponed only up to a limit, and a quarter of the delay still counts toward a request's
        timeout.
        """
        now = self.io.now
        for connection in self._channels.values():
            connection.extend_deadlines(late, now)
        for request in requests:
            more = min(late, now - request.submitted_at)
            if (
                request.state is SENT
                and request.state_until < request.sent_at + STALL_EXTENSION_MAX_US
            ):
                # Add a margin, so that the attempt does not time out immediately, while the overdue
                # timers are still being processed.
                request.state_until += more + STALL_THRESHOLD_US
            request.deadline += more - more // 4

    # Opening and closing connections.

    def _open_channel(self, connection: NodeConnection) -> None:
        if connection.channel or self.closed:
            return
        self._last_channel += 1
        connection.opening(self._last_channel, self.io.now)
        connection.next_address_at = self.io.now + NEXT_ADDRESS_DELAY_US
        self._channels[connection.channel] = connection
        self.wake_by(connection.next_address_at)
        self.io.open(connection.channel, connection.address, connection.failures)

    def _open_wanted(self) -> None:
        wanted = self.routes.to_open
        self.routes.to_open = []
        for connection in wanted:
            self._open_channel(connection)

    def _decrypt(self, connection: NodeConnection, tls: "TlsStream", data: bytes) -> bytes:
        """Decrypt received bytes. The result is empty while the TLS handshake is in progress."""
        # Imported here so that clients without TLS do not load ssl.
        from kvorum.client.net.tls import TlsFailed

        assert self.trust is not None
        was_open = tls.is_open
        try:
            plain = tls.receive(data)
            if tls.is_open and not was_open:
                self.trust.check(tls)
        except TlsFailed as failure:
            connection.rejected = True
            self._drop(connection, str(failure))
            return b""
        if answer := tls.take_output():
            self.io.send(connection.channel, answer)
        if tls.is_open and not was_open:
            self._send_hello(connection)
        return plain

    def _send_hello(self, connection: NodeConnection) -> None:
        # Restart the handshake timeout, because the client may have been idle since it began to
        # connect.
        connection.opened_at = self.io.now
        self.wake_by(connection.opened_at + CONNECT_TIMEOUT_US)
        trust, tls = self.trust, connection.tls
        self._send_message(
            connection,
            Hello(
                PROTOCOL_VERSION_MIN,
                PROTOCOL_VERSION,
                ROLE_CLIENT,
                target=connection.target,
                software=self._software,
                topology_epoch=self.routes.epoch,
                follows=True,
                # Ask for the topology format that supports regions, so that the node's handshake
                # response lists the regions that were declared lost.
                topology_format=REGIONS_FORMAT,
                user=self.user,
                key=self.key,
                resolutions=KNOWN_RESOLUTIONS,
                timeout_us=min(self._request_timeout, NEVER),
                wants_progress=True,
                revision=REVISION,
                key_proof=b"" if trust is None or tls is None else trust.key_proof(tls),
            ),
        )

    def _send_message(self, connection: NodeConnection, message: Message) -> None:
        frame = encode(message)
        if connection.tls is not None:
            frame = connection.tls.encrypt(frame)
        self.io.send(connection.channel, frame)

    def _handle_handshake(self, connection: NodeConnection, payload: bytes) -> None:
        reply = decode_reply(payload)
        if isinstance(reply, Reject):
            connection.rejected = reply.code in PERMANENT_REJECTIONS
            self._drop(connection, f"rejected: {reply.text}")
            return
        if connection.spare_of is not None:
            connection = self._replace(connection.spare_of, connection)
        if not PROTOCOL_VERSION_MIN <= reply.version <= PROTOCOL_VERSION:
            self._drop(
                connection,
                f"the node uses protocol version {reply.version}, which this client does not "
                "support",
            )
        elif not is_supported(reply):
            self._drop(connection, NODE_TOO_OLD)
        elif connection.target not in (0, reply.member):
            self._drop(
                connection,
                f"a different node responds at this address (its member id is {reply.member}, "
                f"but the client expected {connection.target})",
            )
        elif not 0 <= reply.steady < NEVER:
            self._drop(
                connection,
                f"the node reported the invalid clock value {reply.steady}; check that it "
                "runs a compatible kvorum version",
            )
        elif self._cluster_id not in (b"", reply.cluster_id[:CLUSTER_ID_BYTES]):
            self._drop(connection, _other_cluster(connection, reply.cluster_id))
        elif problem := self.routes.problem_with(reply.cluster_id):
            self._drop(connection, problem)
        else:
            self._cluster_id = reply.cluster_id[:CLUSTER_ID_BYTES]
            connection.welcomed(reply, self.io.now)
            self.routes.unmap_other_members(connection)
            self.routes.reconsider_region(connection)
            if self.routes.is_duplicate(connection):
                connection.wanted = False
                self._drop(
                    connection, "the client is already connected to this node at another address"
                )
            else:
                self.routes.add_member(connection)
                self.observer.on_connected(connection)
                self._on_ready(connection, reply)

    def close_outdated_connections(self) -> bool:
        """Close the connections that were opened before a region was declared lost.

        Connections to nodes of the lost region are closed immediately. A connection to a surviving
        node is reopened for a new handshake, but only when it has no requests in flight. Returns
        whether any connection still has to be reopened later.
        """
        waits = False
        topology = self.routes.topology
        assert topology is not None
        for connection in self.routes.connections:
            if connection.ready and (problem := self.routes.problem_with(connection.lineage)):
                if connection.in_flight and is_active(topology, connection.member):
                    waits = True
                else:
                    self._drop(connection, problem)
        return waits

    def _drop(self, connection: NodeConnection, cause: str, refused: bool = False) -> None:
        self.io.close(connection.channel)
        self._channels.pop(connection.channel, None)
        self._handle_loss(connection, cause, refused)

    def _handle_loss(self, connection: NodeConnection, cause: str, refused: bool) -> None:
        if connection.spare_of is not None:
            silent = connection.spare_of
            self._forget_spare(silent)
            # The replacement connection was never established, so it put no load on the node. Retry
            # without a pause.
            if connection.next_address_at:
                silent.spare_after = self.io.now
            else:
                silent.failures += 1
            # Nothing listens at the address, so the unresponsive connection that this one was meant
            # to replace must be dead too.
            if refused:
                self._drop(silent, cause, refused)
            else:
                self.wake_by(silent.spare_after)
            return
        self._close_spare(connection)
        # An idle connection that is not needed, such as a duplicate, is no loss.
        if connection.wanted or connection.in_flight or not connection.ready:
            self.observer.on_disconnected(connection, cause)
        orphaned = connection.lost(cause, self.io.now)
        if connection.wanted:
            self.wake_by(connection.retry_at)
        self._on_lost(connection, orphaned, refused)

    def _close_all(self) -> None:
        for connection in self.routes.connections:
            self._close_spare(connection)
            self.io.close(connection.channel)
            connection.forget_connection()
            connection.retry_at = 0
        self._channels.clear()

    def _check_connection(self, connection: NodeConnection, now: int) -> None:
        """Handle a connection's timers for reconnecting, the handshake and missing responses."""
        if not connection.channel:
            if not connection.wanted:
                return
            if connection.retry_at <= now:
                self._open_channel(connection)
            else:
                self.wake_by(connection.retry_at)
        elif not connection.ready:
            if connection.opened_at + CONNECT_TIMEOUT_US <= now:
                self._drop(connection, "the connection attempt or handshake timed out")
                return
            silent = connection.spare_of
            if silent is not None and connection.next_address_at:
                # This node used to respond quickly, so give up on the connection attempt early and
                # start a new one. Otherwise a lost SYN packet would cost a second, until TCP
                # retransmits it.
                if connection.opened_at + silent.probe_timeout_us <= now:
                    self._drop(connection, "the connection attempt timed out")
                    return
                self.wake_by(connection.opened_at + silent.probe_timeout_us)
            if 0 < connection.next_address_at <= now:
                connection.next_address_at = now + NEXT_ADDRESS_DELAY_US
                self.io.try_next_address(connection.channel)
            self.wake_by(connection.next_address_at or NEVER)
            self.wake_by(connection.opened_at + CONNECT_TIMEOUT_US)
        elif 0 < connection.silent_since <= now - SILENCE_LIMIT.us:
            self._drop(connection, "the node stopped responding")
        elif connection.probed_at:
            self._check_silent_connection(connection, now)

    # Detecting dead connections.

    def _probe(self, connection: NodeConnection) -> None:
        """Send a liveness probe: a small request to which every node responds immediately.

        The probe asks about a table that does not exist. That requires no permission, so the node
        does not audit it as a violation. A ``WaitQuery`` also does not count against rate limits.
        """
        now = self.io.now
        number = connection.next_number()
        connection.in_flight[number] = None
        connection.probed(number, now)
        connection.awaiting_since = connection.awaiting_since or now
        self.wake_by(connection.probe_deadline)
        if connection.handles(WaitQuery):
            self._send_message(connection, WaitQuery(number, NO_TABLE, b"probe", b""))
        else:  # The node runs only the core protocol, without optional features.
            self._send_message(connection, LocalQuery(number, NO_TABLE, []))

    def _note_silence(self, request: Request[Any], connection: NodeConnection, now: int) -> None:
        if connection.last_received_at <= request.sent_at and not connection.silent_since:
            # A healthy node is silent during a long poll too, so only the probe can tell.
            if not request.is_long_poll:
                connection.silent_since = request.sent_at
            if not connection.probed_at:
                self._probe(connection)

    def _note_timeout(self, request: Request[Any], connection: NodeConnection, now: int) -> None:
        self._note_silence(request, connection, now)
        if connection.is_idle(now) and not connection.silent_since:
            # The node has responded to later requests, but has been silent since then.
            connection.silent_since = now
            if not connection.probed_at:
                self._probe(connection)

    def _check_silent_connection(self, connection: NodeConnection, now: int) -> None:
        """Open a spare connection to a node that has not responded to a liveness probe.

        The old connection is kept until the handshake on the spare succeeds, because a node that is
        only busy or briefly paused will still respond on the old one.
        """
        if connection.silent_since:
            self.wake_by(connection.silent_since + SILENCE_LIMIT.us)
        if connection.spare is not None:
            self._check_connection(connection.spare, now)
            return
        due = max(connection.probe_deadline, connection.spare_after)
        due = max(due, connection.advanced_at + connection.pause_us)
        if due > now:
            self.wake_by(due)
            return
        if not connection.silent_since:
            connection.silent_since = connection.probed_at
        spare = connection.spare = NodeConnection(connection.address, connection.target)
        spare.spare_of = connection
        spare.failures = connection.failures + 1
        self._open_channel(spare)

    def _replace(self, connection: NodeConnection, spare: NodeConnection) -> NodeConnection:
        """Replace an unresponsive connection with ``spare``, whose handshake has just succeeded."""
        self.io.close(connection.channel)
        self._channels.pop(connection.channel, None)
        connection.spare = None
        cause = "the connection stopped responding"
        self.observer.on_disconnected(connection, cause)
        orphaned = connection.lost(cause, self.io.now)
        connection.opening(spare.channel, spare.opened_at)
        connection.reader, connection.tls = spare.reader, spare.tls
        self._channels[connection.channel] = connection
        spare.channel = 0
        self._on_replaced(connection, orphaned)
        return connection

    def _close_spare(self, connection: NodeConnection) -> None:
        spare = connection.spare
        if spare is not None:
            self.io.close(spare.channel)
            self._channels.pop(spare.channel, None)
            self._forget_spare(connection)

    def _forget_spare(self, connection: NodeConnection) -> None:
        connection.spare = None
        connection.spare_after = self.io.now + SPARE_RETRY_US

    def wake_by(self, deadline: int) -> None:
        """Make sure that ``advance`` checks all connections no later than ``deadline``."""
        if deadline < self._wake_at:
            self._wake_at = deadline


def _other_cluster(connection: NodeConnection, cluster_id: bytes) -> str:
    """Return the error text for a node that is not in the cluster that this client knows."""
    if not connection.start_id:
        return f"the node belongs to another cluster, {cluster_id.hex()}"
    # Never switch clusters automatically: the address may now belong to a cluster with unrelated
    # data.
    return (
        f"another cluster, {cluster_id.hex()}, now responds at this address; create a new client "
        "to use that cluster"
    )
