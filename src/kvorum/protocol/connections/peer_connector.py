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
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from mypy_extensions import mypyc_attr

from kvorum.model.cluster.topology import Member
from kvorum.protocol.connections.session import SessionConnection
from kvorum.protocol.environment import ClientPort, PeerNetwork
from kvorum.wire.batch_client import Link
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

HANDSHAKE_PATIENCE: Final = 3_000_000
# Interval between checks for a handshake that is stuck in TCP retransmission.
HELD_UP: Final = 250_000
# The maximum backoff of a data connection is this value times the number of unreachable members.
# Only the data connection retries this often, because its success opens the other connections
# immediately.
PAUSE_PER_ABSENT: Final = 25_000
PAUSE_LEAST: Final = 100_000
# Retry interval while requests are waiting for the member, however many members are unreachable.
PAUSE_WANTED: Final = 50_000
# A missing connection is logged only after this time, because the other nodes may start a little
# later than this one.
COMPLAIN_AFTER: Final = 5_000_000
# An on-demand connection is closed after this time without a message.
REST_AFTER: Final = 60_000_000
HELD_MAX: Final = 64  # Maximum number of messages that wait for an on-demand connection.


class Connector:
    """Keeps the connection of one role to one member open."""

    __slots__ = (
        "_began", "_count", "_held", "_is_called", "_is_over", "_is_wanted", "_is_watched",
        "_missing_since", "_pause", "_told", "attempt", "connection", "member", "peers", "role",
        "used_at", "was_held_up",
    )  # fmt: skip

    def __init__(self, peers: "Peers", member: Member, role: str) -> None:
        self.peers = peers
        self.member = member
        self.role = role
        # The established connection, if there is one.
        self.connection: SessionConnection | None = None
        # A new connection whose handshake has not finished yet.
        self.attempt: SessionConnection | None = None
        self._pause = peers.node.config.reconnect_first_ms * 1000
        self._count = 0  # Number of connection attempts so far.
        self._began = 0  # When the last attempt began.
        # Whether to connect without backoff, because the member is known to be up or requests are
        # waiting for it.
        self._is_called = False
        # Whether an early attempt is scheduled because requests are waiting.
        self._is_wanted = False
        self._is_over = False
        self._told = ""  # The last error that was logged since the connection was lost.
        # Time of the first failure since the last successful connection, or -1.
        self._missing_since = -1
        # Messages that wait for the handshake of an on-demand connection.
        self._held: list[bytes] = []
        self._is_watched = False  # Whether an idle check is scheduled.
        # Whether the connection was seen in TCP retransmission and has received nothing since.
        self.was_held_up = False
        self.used_at = peers.env.now
        self.rest_when_idle()
        self._dial()

    def _dial(self) -> None:
        if not self.peers.knows(self.member.id):
            # The member was removed during this event loop iteration, and ``PeerConnections.keep``
            # will close this connector.
            return
        self._count += 1
        self._began = self.peers.env.now
        self._is_called = False
        self.attempt = self.peers.dial(self)

    def _go_on(self, since: int) -> None:
        """Reconnect if necessary: immediately if urgent, otherwise one backoff after ``since``."""
        if self.attempt is not None or self._is_over:
            return
        if self._is_called:
            self._dial()
        elif self.connection is None:
            count = self._count
            pause = self._pause
            config = self.peers.node.config
            longest = config.reconnect_last_ms * 1000
            if self.role == ROLE_DATA:
                longest = min(longest, self.peers.pause)
            self._pause = min(2 * pause, longest)
            self.peers.later(since + pause - self.peers.env.now, lambda: self._on_pause(count))

    def _on_pause(self, count: int) -> None:
        if count == self._count and not self._is_over:
            self._dial()

    def call(self) -> None:
        """Connect immediately, unless there is a connection that is not stalled."""
        if self.connection is None or self._hangs:
            self._is_called = True
            self._go_on(0)

    def want(self) -> None:
        """Connect as soon as ``WAITING_RETRY_US`` allows, because requests are waiting for the
        member.
        """
        if not self._is_wanted and (self.connection is None or self._hangs):
            self._is_wanted = True
            self.peers.later(self._began + PAUSE_WANTED - self.peers.env.now, self._on_wanted)

    def _on_wanted(self) -> None:
        self._is_wanted = False
        self.call()

    def drop(self, held_up: bool = False) -> None:
        """Abort the connection. With ``held_up``, do so only if it is in TCP retransmission."""
        if self.connection is not None and (not held_up or self.connection.is_held_up):
            self.connection.abort()

    def end(self) -> None:
        """Close the connection and any attempt, and stop reconnecting."""
        self._is_over = True
        for each in (self.attempt, self.connection):
            if each is not None:
                each.end()

    # On-demand connections.

    def rest_when_idle(self) -> None:
        """Schedule a check that closes an on-demand connection once it is idle."""
        if not self._is_watched and self.member.id in self.peers.env.on_demand:
            self._is_watched = True
            self.peers.later(self.used_at + REST_AFTER - self.peers.env.now, self._rest)

    def _rest(self) -> None:
        self._is_watched = False
        if self._is_over:
            return
        is_idle = self.peers.env.now - self.used_at >= REST_AFTER
        if is_idle and self.member.id in self.peers.env.on_demand:
            self.peers.forget(self)
        else:
            self.rest_when_idle()

    def hold(self, message: Message) -> bool:
        """Queue a message until an on-demand connection is open.

        Returns False if that is not possible.
        """
        if self.member.id not in self.peers.env.on_demand or len(self._held) >= HELD_MAX:
            return False
        self._held.append(encode(message))
        return True

    @property
    def _link(self) -> Link | None:
        """The link that this connection carries, or None if it is not the data connection."""
        return self.peers.env.links.get(self.member.id) if self.role == ROLE_DATA else None

    @property
    def _hangs(self) -> bool:
        """Whether the connection may be stalled by a network partition.

        The connection remains suspect even after the member has acknowledged all TCP segments. The
        member's responses may be stuck in retransmission too, which only the member's kernel can
        see.
        """
        if self.connection is None:
            return False
        if self.role == ROLE_FORWARD:
            is_late = self.peers.node.forwarder.is_stalled(self.member.id)
        else:
            link = self._link
            is_late = link is not None and link.hangs(self.peers.env.now)
        if is_late and self.connection.is_held_up:
            self.was_held_up = True
        return is_late and self.was_held_up

    def sound_connection(self) -> SessionConnection | None:
        """Return the connection, or None if there is none or it is stalled.

        For a stalled connection, a replacement is requested.
        """
        if self._hangs:
            self.want()
            return None
        return self.connection

    # The outcomes of a connection attempt.

    def on_failed(self, attempt: SessionConnection, reason: str, refused: bool) -> None:
        """Handle a failed attempt. ``refused`` means that nothing is listening at the address."""
        self.complain(reason)
        self._held = []
        attempt.abort()
        if refused and self._link is not None:
            self._link.end_waits(self.peers.env.now)

    def on_connected(self, attempt: SessionConnection) -> None:
        """Start watching the handshake, so that it is aborted if it stalls or times out."""
        until = self.peers.env.now + HANDSHAKE_PATIENCE
        self.peers.later(HELD_UP, lambda: self._look_after(attempt, until))

    def _look_after(self, attempt: SessionConnection, until: int) -> None:
        if attempt is not self.attempt:
            return
        if attempt.is_held_up or self.peers.env.now >= until:
            self.complain("it accepts connections but does not respond to the handshake")
            attempt.abort()
        else:
            self.peers.later(HELD_UP, lambda: self._look_after(attempt, until))

    def on_welcomed(self, connection: SessionConnection) -> None:
        """Handle a successful handshake."""
        self._told, self._missing_since = "", -1
        self._is_called = False
        if self.connection is not None:
            if not self._hangs:
                # The old connection has recovered, so the new one is not needed.
                connection.abort()
                return
            # Drop the old connection even if it is no longer retransmitting, because there can be
            # only one.
            self.drop()
            self.peers.drop_held_up(self.member.id)
        self.connection, self.attempt = connection, None
        self.was_held_up = False
        if self._held:
            connection.send_all(self._held)
            self._held = []
        self._pause = self.peers.node.config.reconnect_first_ms * 1000
        self.peers.call(self.member.id)

    def on_closed(self, connection: SessionConnection) -> None:
        """Handle a closed connection or attempt, and reconnect if necessary."""
        since = self.peers.env.now
        if connection is self.connection:
            self.connection = None
        elif connection is self.attempt:
            self.attempt = None
            since = self._began
        self._go_on(since)

    def complain(self, text: str, at_once: bool = False) -> None:
        """Log why there is no connection, if the problem persists. Each reason is logged once.

        If the member is not connected at all, only the data connector logs the problem.
        """
        if self.connection is not None:
            return  # Only a replacement attempt failed. The existing connection is still open.
        env = self.peers.env
        if self._missing_since < 0:
            self._missing_since = env.now
        link = env.links.get(self.member.id)
        speaks = self.role == ROLE_DATA or (link is not None and link.connected)
        lasts = speaks and env.now - self._missing_since >= COMPLAIN_AFTER
        if text != self._told and (at_once or lasts):
            self._told = text
            env.report(
                "connect_refused",
                member=self.member.id,
                name=self.member.name,
                address=self.member.address,
                role=self.role,
                reason=text,
            )


def _place(member: Member) -> tuple[str, int]:
    return member.host, member.port


@mypyc_attr(allow_interpreted_subclasses=True)
class Peers(PeerNetwork):
    """All outbound connections of a node to the other members."""

    def __init__(self, node: "Node") -> None:
        self.node = node
        self.env = node.env
        self._members: dict[int, Member] = {}
        self._connectors: dict[tuple[int, str], Connector] = {}  # Keyed by member and role.
        self._absent = 0  # Cached number of members without a data connection.
        self._counted_at = -1  # When ``_absent`` was computed.

    @abstractmethod
    def dial(self, connector: Connector) -> SessionConnection:
        """Start connecting. The outcome is reported to ``connector`` only after
        this has returned.
        """

    def later(self, delay: int, job: Callable[[], None]) -> None:
        """Run a job after ``delay`` microseconds.

        It runs from a timer, so it never re-enters the node.
        """
        self.node.timers.at(self.env.now + delay, job)

    def on_topology(self, others: Sequence[Member]) -> None:
        """Maintain connections to exactly these members, at their current addresses."""
        # Deferred, because closing a connection calls back into the node.
        self.later(0, lambda: self.keep(others))

    def keep(self, others: Sequence[Member]) -> None:
        """Immediately open and close connections, so that exactly these members are connected."""
        self._members = {member.id: member for member in others}
        for place, connector in list(self._connectors.items()):
            member = self._members.get(connector.member.id)
            if member is None or _place(member) != _place(connector.member):
                del self._connectors[place]
                connector.end()
        for connector in self._connectors.values():
            connector.rest_when_idle()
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
        """Return the connector for a member and role, creating it for an on-demand member."""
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

    def write(self, link: Link, frames: list[bytes]) -> None:
        """Send the frames that a link has queued during this event loop iteration."""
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
        if connection is None or link.silent:
            connector.want()
        if connection is not None and frames:
            connection.send_all(frames)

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

    def forward(self, target: int) -> ClientPort | None:
        """Return the connection for forwarded requests, or None while there is no usable one."""
        connector = self._connectors.get((target, ROLE_FORWARD))
        if connector is None and target in self._members:
            connector = Connector(self, self._members[target], ROLE_FORWARD)
            self._connectors[target, ROLE_FORWARD] = connector
        if connector is None:
            return None
        connector.used_at = self.env.now
        return connector.sound_connection()

    @property
    def pause(self) -> int:
        """The maximum backoff of a data connection, which grows with the number of unreachable
        members.
        """
        # Count only once per event loop iteration, because a starting node dials all members in the
        # same iteration.
        if self._counted_at != self.env.now:
            self._counted_at = self.env.now
            links = self.env.links.values()
            self._absent = sum([not (link.connected or link.on_call) for link in links])
        return max(PAUSE_LEAST, PAUSE_PER_ABSENT * self._absent)

    def _of(self, target: int) -> list[Connector]:
        places = [(target, role) for role in NODE_ROLES]
        return [self._connectors[place] for place in places if place in self._connectors]

    def call(self, target: int) -> None:
        """Immediately open the missing connections to a member that is known to be up."""
        for connector in self._of(target):
            connector.call()

    def drop_held_up(self, target: int) -> None:
        """Close the connections to a member that are in TCP retransmission."""
        for connector in self._of(target):
            connector.drop(held_up=True)

    def drop(self, target: int) -> None:
        """Close all connections to a member after this event loop iteration, and reconnect."""
        for connector in self._of(target):
            self.later(0, connector.drop)

    @property
    def connections(self) -> list[SessionConnection]:
        """The connections that are open or being opened."""
        both = [each for one in self._connectors.values() for each in (one.connection, one.attempt)]
        return [each for each in both if each is not None]
