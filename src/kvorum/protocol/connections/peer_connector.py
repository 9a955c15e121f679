"""The connections that a node opens to the other members, and keeps.

There are three to each member, for data, large values and control, and a fourth from the first
request on that is forwarded to it. Each is opened again after its end, with growing pauses. Once a
member is reached, or reaches this node, all connections to it are opened at once.

In a large cluster this holds for neighbours. The others are **on call**: a connection to one is
opened when there is something to send, and closed after a minute without (``model/cluster/peer_selection.py``).

A cut leaves connections that stand and lead nowhere: what it has held up is repeated by the kernel
after ever longer pauses, so they are of no use for as long again as the cut took. So requests for a
member that owes answers have a second connection opened beside the first one, if the kernel repeats
what was sent there: a member that is merely busy has confirmed it. If the member greets on the new
one before it answers on the old, it takes the place of the old one. Each connection has pauses of
its own, so the one for forwarded requests is judged by the answers that are owed on it.

The server and the simulator connect, each in its way (``Peers.dial``).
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

HANDSHAKE_PATIENCE: Final = 3_000_000  # microseconds, as all here
HELD_UP: Final = 250_000  # from one look whether a cut holds up the greeting to the next
# From one attempt at an absent member to the next, times the number of them. The first role to
# reach it has the others connected at once, so only that one is in a hurry.
PAUSE_PER_ABSENT: Final = 25_000
PAUSE_LEAST: Final = 100_000
PAUSE_WANTED: Final = 50_000  # however many are absent, for a member that requests wait for
COMPLAIN_AFTER: Final = 5_000_000  # without a connection: others may start a little later
REST_AFTER: Final = 60_000_000  # without a message a connection to a member on call is closed
HELD_MAX: Final = 64  # messages that wait for a connection to a member on call


class Connector:
    """Keeps one connection to one member standing."""

    __slots__ = (
        "_began", "_count", "_held", "_is_called", "_is_over", "_is_wanted", "_is_watched",
        "_missing_since", "_pause", "_told", "attempt", "connection", "member", "peers", "role",
        "used_at", "was_held_up",
    )  # fmt: skip

    def __init__(self, peers: "Peers", member: Member, role: str) -> None:
        self.peers = peers
        self.member = member
        self.role = role
        self.connection: SessionConnection | None = None  # while it stands
        self.attempt: SessionConnection | None = None  # the member has not greeted on it yet
        self._pause = peers.node.config.reconnect_first_ms * 1000
        self._count = 0  # of attempts
        self._began = 0  # when the last one did
        self._is_called = False  # the member is known to be there, or requests wait for it
        self._is_wanted = False  # requests wait for the next attempt
        self._is_over = False
        self._told = ""  # what the operator was told last, since there is no connection
        self._missing_since = -1  # -1: nobody has complained since the last connection
        self._held: list[bytes] = []  # messages to a member on call, until it greets
        self._is_watched = False  # it ends when it is not used any more
        self.was_held_up = False  # by a cut, and nothing has arrived on the connection since
        self.used_at = peers.env.now
        self.rest_when_idle()
        self._dial()

    def _dial(self) -> None:
        if not self.peers.knows(self.member.id):
            return  # The member has left in this very turn, and ``keep`` comes next.
        self._count += 1
        self._began = self.peers.env.now
        self._is_called = False
        self.attempt = self.peers.dial(self)

    def _go_on(self, since: int) -> None:
        """Connect again if that is needed: at once for who is called, else a pause after then."""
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
        """Connect at once, unless a connection stands and the member answers there."""
        if self.connection is None or self._hangs:
            self._is_called = True
            self._go_on(0)

    def want(self) -> None:
        """Connect as soon as the last attempt is old enough, since requests wait for the member."""
        if not self._is_wanted and (self.connection is None or self._hangs):
            self._is_wanted = True
            self.peers.later(self._began + PAUSE_WANTED - self.peers.env.now, self._on_wanted)

    def _on_wanted(self) -> None:
        self._is_wanted = False
        self.call()

    def drop(self, held_up: bool = False) -> None:
        """End the connection; with ``held_up`` only if a cut has left it."""
        if self.connection is not None and (not held_up or self.connection.is_held_up):
            self.connection.abort()

    def end(self) -> None:
        """Connect no more, and end what stands."""
        self._is_over = True
        for each in (self.attempt, self.connection):
            if each is not None:
                each.end()

    # Members on call.

    def rest_when_idle(self) -> None:
        """End some time after the last message, if the member is on call."""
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
        """Keep a message for a member on call until it greets; return False if it cannot wait."""
        if self.member.id not in self.peers.env.on_demand or len(self._held) >= HELD_MAX:
            return False
        self._held.append(encode(message))
        return True

    @property
    def _link(self) -> Link | None:
        """The link whose silence and waiting requests this connector looks after."""
        return self.peers.env.links.get(self.member.id) if self.role == ROLE_DATA else None

    @property
    def _hangs(self) -> bool:
        """Whether the connection may be one that a cut has left.

        It stays in doubt though the member has confirmed everything by now: the cut may have held
        up the member's answers, too, which only the member's kernel knows.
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
        """Return the connection, unless a cut may have left it: then another one is opened."""
        if self._hangs:
            self.want()
            return None
        return self.connection

    # What becomes of an attempt.

    def on_failed(self, attempt: SessionConnection, reason: str, refused: bool) -> None:
        """The member was not reached; ``refused``: nobody listens there, for certain."""
        self.complain(reason)
        self._held = []
        attempt.abort()
        if refused and self._link is not None:
            self._link.end_waits(self.peers.env.now)

    def on_connected(self, attempt: SessionConnection) -> None:
        """Wait for the member's greeting, unless that is late, or a cut holds it up."""
        until = self.peers.env.now + HANDSHAKE_PATIENCE
        self.peers.later(HELD_UP, lambda: self._look_after(attempt, until))

    def _look_after(self, attempt: SessionConnection, until: int) -> None:
        if attempt is not self.attempt:
            return
        if attempt.is_held_up or self.peers.env.now >= until:
            self.complain("it accepts connections but does not answer")
            attempt.abort()
        else:
            self.peers.later(HELD_UP, lambda: self._look_after(attempt, until))

    def on_welcomed(self, connection: SessionConnection) -> None:
        """The member has accepted the connection."""
        self._told, self._missing_since = "", -1
        self._is_called = False
        if self.connection is not None:
            if not self._hangs:
                connection.abort()  # The member has answered on the other one after all.
                return
            self.drop()  # Whatever the kernel says by now: one connection can stand.
            self.peers.drop_held_up(self.member.id)
        self.connection, self.attempt = connection, None
        self.was_held_up = False
        if self._held:
            connection.send_all(self._held)
            self._held = []
        self._pause = self.peers.node.config.reconnect_first_ms * 1000
        self.peers.call(self.member.id)

    def on_closed(self, connection: SessionConnection) -> None:
        """The connection has ended, whether it ever stood or not."""
        since = self.peers.env.now
        if connection is self.connection:
            self.connection = None
        elif connection is self.attempt:
            self.attempt = None
            since = self._began
        self._go_on(since)

    def complain(self, text: str, at_once: bool = False) -> None:
        """Tell the operator once why there is no connection, if that does not pass by itself.

        Where there is none of any role, one of them speaks for all.
        """
        if self.connection is not None:
            return  # The attempt was made beside it.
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
    """All connections of a node to other members."""

    def __init__(self, node: "Node") -> None:
        self.node = node
        self.env = node.env
        self._members: dict[int, Member] = {}
        self._connectors: dict[tuple[int, str], Connector] = {}  # by member and role
        self._absent = 0  # members that stood without a data connection
        self._counted_at = -1  # when that was

    @abstractmethod
    def dial(self, connector: Connector) -> SessionConnection:
        """Begin to connect; ``connector`` is told what becomes of it, once this has returned."""

    def later(self, delay: int, job: Callable[[], None]) -> None:
        """Run a job so many microseconds from now, when the node is in the middle of nothing."""
        self.node.timers.at(self.env.now + delay, job)

    def on_topology(self, others: Sequence[Member]) -> None:
        """Keep connections to exactly these members, at their addresses."""
        self.later(0, lambda: self.keep(others))  # Ending a connection calls the node.

    def keep(self, others: Sequence[Member]) -> None:
        """Open and end connections at once, so that there are those to exactly these members."""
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
        """Return whether the topology that is followed names a member."""
        return member in self.env.links or member in self.env.on_demand

    def _connector(self, target: int, role: str) -> Connector | None:
        """Return the connector for a role; to a member on call it is made now."""
        connector = self._connectors.get((target, role))
        if connector is None and target in self.env.on_demand and target in self._members:
            connector = self._connectors[target, role] = Connector(
                self, self._members[target], role
            )
        if connector is not None:
            connector.used_at = self.env.now
        return connector

    def forget(self, connector: Connector) -> None:
        """End a connector that nobody uses."""
        del self._connectors[connector.member.id, connector.role]
        connector.end()

    def write(self, link: Link, frames: list[bytes]) -> None:
        """Send a link's frames of this turn."""
        if self.env.links.get(link.peer) is link:
            role = ROLE_DATA
        elif self.env.large_links.get(link.peer) is link:
            role = ROLE_LARGE
        else:
            return  # The member has left.
        connector = self._connector(link.peer, role)
        if connector is None:
            return
        connection = connector.connection
        if connection is None or link.silent:
            connector.want()
        if connection is not None and frames:
            connection.send_all(frames)

    def send(self, target: int, message: Message) -> bool:
        """Send a control message; return False if there is no connection for it."""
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
        """Return the connection for forwarded requests; None while none leads to the member."""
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
        """The time between two attempts at one member, which grows with the number absent."""
        if self._counted_at != self.env.now:  # Once a turn: a start dials everybody in one.
            self._counted_at = self.env.now
            links = self.env.links.values()
            self._absent = sum([not (link.connected or link.on_call) for link in links])
        return max(PAUSE_LEAST, PAUSE_PER_ABSENT * self._absent)

    def _of(self, target: int) -> list[Connector]:
        places = [(target, role) for role in NODE_ROLES]
        return [self._connectors[place] for place in places if place in self._connectors]

    def call(self, target: int) -> None:
        """Open what is missing at once: the member is there."""
        for connector in self._of(target):
            connector.call()

    def drop_held_up(self, target: int) -> None:
        """Close the connections to a member that a cut has left."""
        for connector in self._of(target):
            connector.drop(held_up=True)

    def drop(self, target: int) -> None:
        """Close all connections to a member after this turn, and open new ones."""
        for connector in self._of(target):
            self.later(0, connector.drop)

    @property
    def connections(self) -> list[SessionConnection]:
        """The connections that are open or being opened."""
        both = [each for one in self._connectors.values() for each in (one.connection, one.attempt)]
        return [each for each in both if each is not None]
