"""Opens and maintains a node's connections to the other members.

A node has three connections to each member: for data, for large values and for control messages. A
fourth is opened when the first request is forwarded to the member. A connection that closes is
reopened with exponential backoff. As soon as any connection to or from a member succeeds, all
missing connections to it are opened immediately.

In a large cluster, this applies only to a node's neighbors. The other members are connected **on
demand**: a connection is opened when there is something to send, and closed after a minute without
use (``model/cluster/peer_selection.py``).

A network partition leaves **stalled** connections behind. TCP retransmits with exponential backoff,
so after the network heals, a connection can remain useless for as long again as the outage lasted.
Therefore, if a member's responses are overdue and the kernel is retransmitting, new requests cause
a second connection to be opened beside the first. (A member that is merely busy still acknowledges
TCP segments, so there are no retransmissions.) If the handshake on the new connection finishes
before the member responds on the old one, the new connection replaces the old one. Each connection
has its own TCP backoff, so the forwarding connection is checked separately, by its own overdue
responses.

The server and the simulator each implement ``PeerConnections.dial`` to open the connections.
"""

from abc import abstractmethod
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from mypy_extensions import mypyc_attr

from kvorum.base.durations import HANDSHAKE_TIMEOUT, RECONNECT_PAUSE, STALLED_AFTER, WAITING_RETRY
from kvorum.base.overrides import override
from kvorum.base.probes import probe
from kvorum.base.thresholds import IDLE_PEER_US, QUEUED_MESSAGES_MAX
from kvorum.model.cluster.member_status import MemberState
from kvorum.model.cluster.topology import Member
from kvorum.protocol.connections.session import SessionConnection
from kvorum.protocol.environment import ClientChannel, PeerNetwork
from kvorum.protocol.timers import Timer
from kvorum.wire.batch_client import RESPONSIVE, Link
from kvorum.wire.codec import encode
from kvorum.wire.messages import (
    NODE_ROLES,
    ROLE_CONTROL,
    ROLE_DATA,
    ROLE_FORWARD,
    ROLE_LARGE,
    Message,
)

if TYPE_CHECKING:
    from kvorum.protocol.node import Node

# The maximum delay between attempts to open a data connection is this value times the number of
# unreachable members. The other kinds of connections are retried less often, because they are
# opened as soon as the data connection succeeds.
BACKOFF_PER_UNREACHABLE_US: Final = 25_000
# A missing connection is logged only after this time, because the other nodes may start a little
# later than this one.
LOG_FAILURE_AFTER_US: Final = 5_000_000


class Connector:
    """Keeps one kind of connection (for example data or control) to one member open."""

    __slots__ = (
        "_attempted_at",
        "_backoff_timer",
        "_backoff_us",
        "_handshake_deadline",
        "_handshake_timer",
        "_idle_timer",
        "_is_closed",
        "_is_urgent",
        "_logged_error",
        "_missing_since",
        "_queued",
        "_wanted_timer",
        "attempt",
        "connection",
        "member",
        "peers",
        "role",
        "used_at",
        "was_held_up",
    )  # fmt: skip

    def __init__(self, peers: "PeerConnections", member: Member, role: str) -> None:
        self.peers = peers
        self.member = member
        self.role = role
        # The established connection, if there is one.
        self.connection: SessionConnection | None = None
        # A new connection whose handshake has not finished yet.
        self.attempt: SessionConnection | None = None
        self._backoff_us = peers.node.config.reconnect_first_ms * 1000
        self._handshake_deadline = 0
        # When the last attempt began.
        self._attempted_at = 0
        # Whether to connect without backoff, because the member is known to be up or because
        # requests are waiting for the member.
        self._is_urgent = False
        self._is_closed = False
        # The last error that was logged since the connection was lost.
        self._logged_error = ""
        # Time of the first failure since the last successful connection, or -1.
        self._missing_since = -1
        # Messages that wait for the handshake of an on-demand connection.
        self._queued: list[bytes] = []
        # Whether TCP was seen retransmitting to the member, and this connection has received
        # nothing since.
        self.was_held_up = False
        self.used_at = peers.env.now
        self._backoff_timer = Timer(peers.timers, self._dial)
        # Starts an attempt ahead of the backoff, because requests are waiting.
        self._wanted_timer = Timer(peers.timers, self.call)
        self._idle_timer = Timer(peers.timers, self._check_idle)
        self._handshake_timer = Timer(peers.timers, self._check_handshake)
        self.close_when_idle()
        self._dial()

    def _dial(self) -> None:
        if not self.peers.knows(self.member.id):
            # The member was removed from the cluster during this event loop iteration, so do not
            # connect. ``PeerConnections.keep`` will close this connector.
            return
        self._backoff_timer.stop()
        self._attempted_at = self.peers.env.now
        self._is_urgent = False
        self.attempt = self.peers.dial(self)

    def _reconnect(self, since: int) -> None:
        """Reconnect if necessary: at once if urgent, or else after a backoff from ``since``."""
        if self.attempt is not None or self._is_closed:
            return
        if self._is_urgent:
            self._dial()
        elif self.connection is None:
            pause = self._backoff_us
            config = self.peers.node.config
            longest = config.reconnect_last_ms * 1000
            if self.role == ROLE_DATA:
                longest = min(longest, self.peers.backoff_limit_us)
            self._backoff_us = min(2 * pause, longest)
            self._backoff_timer.start_by(since + pause)

    def call(self) -> None:
        """Connect immediately, unless there is a working connection already."""
        if self.connection is None or self._is_stalled:
            self._is_urgent = True
            self._reconnect(0)

    def want(self) -> None:
        """Connect early because requests are waiting, but at most once per ``WAITING_RETRY``."""
        if not self._wanted_timer.is_running and (self.connection is None or self._is_stalled):
            self._wanted_timer.start_at(self._attempted_at + WAITING_RETRY.us)

    def drop(self, held_up: bool = False) -> None:
        """Abort the connection. If ``held_up`` is set, abort it only if TCP is retransmitting."""
        if self.connection is not None and (not held_up or self.connection.is_retransmitting):
            self.connection.abort()

    def end(self) -> None:
        """Close the connection, cancel any connection attempt, and stop reconnecting."""
        self._is_closed = True
        for timer in (
            self._backoff_timer,
            self._wanted_timer,
            self._idle_timer,
            self._handshake_timer,
        ):
            timer.close()
        for connection in (self.attempt, self.connection):
            if connection is not None:
                connection.end()

    # On-demand connections.

    def close_when_idle(self) -> None:
        """Schedule a check that closes an on-demand connection once it is idle."""
        if self.member.id in self.peers.env.on_demand:
            self._idle_timer.start_by(self.used_at + IDLE_PEER_US.value)

    def _check_idle(self) -> None:
        is_idle = IDLE_PEER_US.is_reached_by(self.peers.env.now - self.used_at)
        if is_idle and self.member.id in self.peers.env.on_demand:
            self.peers.forget(self)
        else:
            self.close_when_idle()

    def hold(self, message: Message) -> bool:
        """Queue a message until an on-demand connection is open.

        Returns False if the message cannot be queued.
        """
        if self.member.id not in self.peers.env.on_demand or QUEUED_MESSAGES_MAX.is_reached_by(
            len(self._queued)
        ):
            return False
        self._queued.append(encode(message))
        return True

    @property
    def _link(self) -> Link | None:
        """The queue of reads and writes for the member, or None if this is not a
        data connection.
        """
        return self.peers.env.links.get(self.member.id) if self.role == ROLE_DATA else None

    @property
    def _is_stalled(self) -> bool:
        """Whether the connection may be stuck in TCP retransmission after a network partition.

        This can be true even after the member has acknowledged all of this node's TCP segments. The
        member's responses may be stuck in retransmission too, which only the member's kernel can
        see. If that member was paused when the network partition began, this connection has nothing
        to retransmit, so the control connection, which also carries gossip, is checked too.
        """
        if self.connection is None:
            return False
        if self.role == ROLE_FORWARD:
            is_overdue = self.peers.node.forwarder.is_stalled(self.member.id)
        else:
            link = self._link
            is_overdue = link is not None and link.is_stalled(self.peers.env.now)
        if is_overdue and self.connection.is_retransmitting:
            self.was_held_up = True
        elif is_overdue and not self.was_held_up and self.peers.is_control_held_up(self.member.id):
            probe("connection.stalled_without_retransmission")
            self.was_held_up = True
        return is_overdue and self.was_held_up

    def usable_connection(self) -> SessionConnection | None:
        """Return the connection, or None if it is missing or stuck in TCP retransmission.

        If it is stuck, a second connection is opened to replace it.
        """
        if self._is_stalled:
            self.want()
            return None
        return self.connection

    # The outcomes of a connection attempt.

    def on_failed(self, attempt: SessionConnection, reason: str, refused: bool) -> None:
        """Handle a failed attempt. ``refused`` means that nothing is listening at the address."""
        if not self._has_announced_stop:
            self.log_failure(reason)
        self._queued = []
        attempt.abort()
        if refused and self._link is not None:
            self._link.end_waits(self.peers.env.now)

    @property
    def _has_announced_stop(self) -> bool:
        """Whether the member has shut down cleanly, which ``member_left`` has already logged."""
        status = self.peers.node.members.of(self.member.id)
        return status is not None and status.state == MemberState.LEFT

    def on_connected(self, attempt: SessionConnection) -> None:
        """Start watching the handshake, so that it is aborted if it stalls or times out."""
        if attempt is self.attempt:
            self._handshake_deadline = self.peers.env.now + HANDSHAKE_TIMEOUT.us
            self._handshake_timer.start(STALLED_AFTER.us)

    def _check_handshake(self) -> None:
        attempt = self.attempt
        assert attempt is not None
        if attempt.is_retransmitting or self.peers.env.now >= self._handshake_deadline:
            self.log_failure(
                "the other node accepts connections but does not respond to the handshake"
            )
            attempt.abort()
        else:
            self._handshake_timer.start(STALLED_AFTER.us)

    def on_welcomed(self, connection: SessionConnection) -> None:
        """Handle a successful handshake."""
        self._logged_error, self._missing_since = "", -1
        self._is_urgent = False
        if self.connection is not None:
            if not self._is_stalled:
                # The old connection has recovered, so the new one is not needed.
                connection.abort()
                return
            # The new connection replaces the old one. Drop the old connection even if TCP is no
            # longer retransmitting on it, because a connector holds only one connection.
            self.drop()
            self.peers.drop_held_up(self.member.id)
        self.connection, self.attempt = connection, None
        self._handshake_timer.stop()
        self.was_held_up = False
        if self._queued:
            connection.send_all(self._queued)
            self._queued = []
        self._backoff_us = self.peers.node.config.reconnect_first_ms * 1000
        self.peers.call(self.member.id)

    def on_closed(self, connection: SessionConnection) -> None:
        """Handle a closed connection or attempt, and reconnect if necessary."""
        since = self.peers.env.now
        if connection is self.connection:
            self.connection = None
        elif connection is self.attempt:
            self.attempt = None
            self._handshake_timer.stop()
            since = self._attempted_at
        self._reconnect(since)

    def log_failure(self, text: str, at_once: bool = False) -> None:
        """Log why there is no connection, if the problem persists. Each reason is logged once.

        If all connections to the member are down, only the connector of the data connection logs,
        so that the problem appears once.
        """
        if self.connection is not None:
            # Log nothing, because the existing connection is still open. Only an attempt to replace
            # it has failed.
            return
        env = self.peers.env
        if self._missing_since < 0:
            self._missing_since = env.now
        link = env.links.get(self.member.id)
        is_reporter = self.role == ROLE_DATA or (link is not None and link.connected)
        is_persistent = is_reporter and env.now - self._missing_since >= LOG_FAILURE_AFTER_US
        if text != self._logged_error and (at_once or is_persistent):
            self._logged_error = text
            env.report(
                "connect_refused",
                member=self.member.id,
                name=self.member.name,
                address=self.member.address,
                role=self.role,
                reason=text,
            )


def _address(member: Member) -> tuple[str, int]:
    return member.host, member.port


@mypyc_attr(allow_interpreted_subclasses=True)
class PeerConnections(PeerNetwork):
    """All outbound connections of a node to the other members."""

    def __init__(self, node: "Node") -> None:
        self.node = node
        self.env = node.env
        self.timers = node.timers
        self._members: dict[int, Member] = {}
        # The connectors, by member id and connection role.
        self._connectors: dict[tuple[int, str], Connector] = {}
        # The number of members without a data connection, and when it was computed.
        self._absent = 0
        self._counted_at = -1

    @abstractmethod
    def dial(self, connector: Connector) -> SessionConnection:
        """Start connecting. The outcome must not be reported to ``connector`` during this call."""

    @override
    def on_topology(self, others: Sequence[Member]) -> None:
        """Maintain connections to exactly these members, at their current addresses."""
        # Defer opening and closing connections to a timer. Closing a connection calls back into the
        # node, and the node has not finished applying the new topology.
        self.timers.at(self.env.now, lambda: self.keep(others))

    def keep(self, others: Sequence[Member]) -> None:
        """Immediately open and close connections, so that exactly these members are connected."""
        self._members = {member.id: member for member in others}
        for key, connector in list(self._connectors.items()):
            member = self._members.get(connector.member.id)
            if member is None or _address(member) != _address(connector.member):
                del self._connectors[key]
                connector.end()
        for connector in self._connectors.values():
            connector.close_when_idle()
        for member in others:
            if member.id in self.env.on_demand:
                continue
            for role in (ROLE_DATA, ROLE_LARGE, ROLE_CONTROL):
                if (member.id, role) not in self._connectors:
                    self._connectors[member.id, role] = Connector(self, member, role)

    def knows(self, member: int) -> bool:
        """Return whether a member is in the current topology."""
        return member in self.env.links or member in self.env.on_demand

    def _connector(self, target: int, role: str) -> Connector | None:
        """Return the connector for a member and role.

        For a member that is connected only when needed, the connector is created on first use.
        """
        connector = self._connectors.get((target, role))
        if connector is None and target in self.env.on_demand and target in self._members:
            connector = self._connectors[target, role] = Connector(
                self, self._members[target], role
            )
        if connector is not None:
            connector.used_at = self.env.now
        return connector

    def forget(self, connector: Connector) -> None:
        """Close and remove an idle connector."""
        del self._connectors[connector.member.id, connector.role]
        connector.end()

    @override
    def write(self, link: Link, frames: list[bytes]) -> None:
        """Send the reads and writes that were queued for a peer in this event loop iteration."""
        if self.env.links.get(link.peer) is link:
            role = ROLE_DATA
        elif self.env.large_links.get(link.peer) is link:
            role = ROLE_LARGE
        else:
            return  # The member has left the cluster.
        connector = self._connector(link.peer, role)
        if connector is None:
            return
        connection = connector.connection
        if connection is None or link.state != RESPONSIVE:
            connector.want()
        if connection is not None and frames:
            connection.send_all(frames)

    @override
    def send(self, target: int, message: Message) -> bool:
        """Send a control message. Returns False if there is no connection for it."""
        if target in self.env.on_demand and target in self.node.members.gone:
            return False
        connector = self._connector(target, ROLE_CONTROL)
        if connector is None:
            return False
        if connector.connection is None:
            return connector.hold(message)
        connector.connection.send(encode(message))
        return True

    @override
    def forward(self, target: int) -> ClientChannel | None:
        """Return the connection for forwarded requests, or None while there is no usable one."""
        connector = self._connectors.get((target, ROLE_FORWARD))
        if connector is None and target in self._members:
            connector = Connector(self, self._members[target], ROLE_FORWARD)
            self._connectors[target, ROLE_FORWARD] = connector
        if connector is None:
            return None
        connector.used_at = self.env.now
        return connector.usable_connection()

    @property
    def backoff_limit_us(self) -> int:
        """The maximum delay between attempts to open a data connection.

        The delay grows with the number of unreachable members.
        """
        # Count the unreachable members at most once per event loop iteration. A starting node
        # connects to all members in one iteration, and would otherwise repeat the count for every
        # connection.
        if self._counted_at != self.env.now:
            self._counted_at = self.env.now
            links = self.env.links.values()
            self._absent = sum([not (link.connected or link.on_demand) for link in links])
        return max(RECONNECT_PAUSE.us, BACKOFF_PER_UNREACHABLE_US * self._absent)

    def _connectors_of(self, target: int) -> list[Connector]:
        keys = [(target, role) for role in NODE_ROLES]
        return [self._connectors[key] for key in keys if key in self._connectors]

    @override
    def call(self, target: int) -> None:
        """Immediately open the missing connections to a member that is known to be up."""
        for connector in self._connectors_of(target):
            connector.call()

    def is_control_held_up(self, target: int) -> bool:
        """Return whether the control connection to a member is in TCP retransmission."""
        control = self._connectors.get((target, ROLE_CONTROL))
        connection = None if control is None else control.connection
        return connection is not None and connection.is_retransmitting

    def drop_held_up(self, target: int) -> None:
        """Close the connections to a member that are in TCP retransmission."""
        for connector in self._connectors_of(target):
            connector.drop(held_up=True)

    @override
    def drop(self, target: int) -> None:
        """Close all connections to a member after this event loop iteration, and reconnect."""
        for connector in self._connectors_of(target):
            self.timers.at(self.env.now, connector.drop)

    @property
    def connections(self) -> list[SessionConnection]:
        """The connections that are open or being opened."""
        candidates = [
            connection
            for connector in self._connectors.values()
            for connection in (connector.connection, connector.attempt)
        ]
        return [connection for connection in candidates if connection is not None]
