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

from kvorum.client.core.node_connection import Contact
from kvorum.client.core.routing import Routes
from kvorum.client.net.addresses import Address
from kvorum.client.ops.requests import Request
from kvorum.model.cluster.lost_regions import is_active
from kvorum.model.cluster.topology import CLUSTER_ID_BYTES, REGIONS_FORMAT
from kvorum.model.quorum import KNOWN_RESOLUTIONS
from kvorum.wire.codec import decode_reply, encode
from kvorum.wire.framing import PROTOCOL_VERSION, PROTOCOL_VERSION_MIN
from kvorum.wire.messages import ROLE_CLIENT, Hello, LocalQuery, Message, Reject, Welcome
from kvorum.wire.messages.changes import WaitQuery

if TYPE_CHECKING:
    from kvorum.client.net.tls import TlsStream, Trust

CONNECT_TIMEOUT: Final = 2_000_000  # From opening a connection until its Welcome arrives.
# A connection is closed if a request has been outstanding for this long and nothing has arrived.
# Nodes always respond within 5 s, so the limit must be longer than that.
SILENCE_LIMIT: Final = 7_000_000
# How long to wait for a connection attempt before also trying the host name's next address.
NEXT_ADDRESS_AFTER: Final = 250_000
SPARE_AGAIN: Final = 250_000  # Pause between the end of one spare connection and the next attempt.
# If ``advance`` is called more than this late, the client itself was stalled, and deadlines are
# extended.
LATE_AFTER: Final = 50_000
# Client stalls stop postponing a request's retry on another node after this time.
LATE_MAX: Final = 2_000_000
NEVER: Final = 1 << 62
NO_TABLE: Final = b"\xff" * 8  # The nonexistent table id that liveness probes ask about.
BARRED: Final = ("tls", "login")  # The ``Reject`` codes that a retry cannot fix.


@mypyc_attr(allow_interpreted_subclasses=True)
class Shell(ABC):
    """The interface through which a session performs I/O.

    Every method returns immediately, and none calls back into the session.
    """

    now: int = 0  # Monotonic time in microseconds. It is updated before each call into the session.

    @abstractmethod
    def open(self, channel: int, address: Address, turn: int) -> None:
        """Start connecting. The session later gets ``on_opened`` or ``on_closed`` for the channel.

        ``rotation`` is the number of failed attempts. If the host name has several addresses, each
        attempt starts with a different one, because a node may accept connections without ever
        responding.
        """

    def try_next_address(self, channel: int) -> None:
        """Also try the host name's next address, or the same one again. The first
        to connect wins.
        """

    @abstractmethod
    def send(self, channel: int, frame: bytes) -> None:
        """Queue bytes on an open connection."""

    @abstractmethod
    def close(self, channel: int) -> None:
        """Close a connection or cancel the attempt to open it. No more events are
        reported for it.
        """


class Connections(ABC):
    """Manages a ``NodeConnection`` for each known node, and the timers of these connections.

    ``_wake_at`` is never later than the earliest deadline of any connection. Code that sets a
    deadline lowers it with ``wake_by``, and ``advance`` recomputes it.
    """

    def __init__(self, shell: Shell, addresses: list[Address], software: str) -> None:
        self.shell = shell
        self.closed = False
        self.routes = Routes(addresses)
        self._software = software
        # ``user`` and ``key`` are the credentials, if any. They are sent only over TLS.
        self.user = ""
        self.key = ""
        self.trust: Trust | None = None  # The CAs that the client trusts, or None without TLS.
        self._cluster_id = b""
        self._channels: dict[int, Contact] = {}
        self._last_channel = 0
        self._wake_at = NEVER

    # Hooks for the subclass that handles requests.

    @abstractmethod
    def _on_ready(self, contact: Contact, welcome: Welcome) -> None: ...

    @abstractmethod
    def _on_lost(self, contact: Contact, orphaned: list[Request[Any]], refused: bool) -> None:
        """Called when a connection is lost, with the requests that were waiting for it.

        ``refused`` is true if the operating system reported that nothing listens at the address.
        """

    @abstractmethod
    def _on_replaced(self, contact: Contact, orphaned: list[Request[Any]]) -> None:
        """Called when a spare connection replaces a dead one, just before it becomes ready."""

    def know(self, other: "Connections") -> None:
        """Copy the credentials, cluster id and topology from another session of the same client."""
        self.user, self.key, self.trust = other.user, other.key, other.trust
        self._cluster_id = other._cluster_id
        self.routes.inherit(other.routes)

    # Events from the I/O adapter.

    def start(self) -> None:
        for contact in self.routes.contacts:
            self._open_channel(contact)

    def on_opened(self, channel: int) -> None:
        contact = self._channels.get(channel)
        if contact is None:
            return
        contact.next_address_at = 0
        if self.trust is None:
            self._say_hello(contact)
        else:
            contact.tls = self.trust.connect(contact.address)
            self.shell.send(channel, contact.tls.start())

    def on_closed(self, channel: int, cause: str, refused: bool = False) -> None:
        """Called when a connection has ended or could not be opened.

        ``refused`` is true if the operating system reported that nothing listens at the address.
        """
        contact = self._channels.pop(channel, None)
        if contact is not None:
            self._lose(contact, cause, refused)

    @abstractmethod
    def next_deadline(self) -> int:
        """Return the time by which ``advance`` must be called, or -1 if there is no deadline."""

    def _excuse(self, late: int, requests: Iterable[Request[Any]]) -> None:
        """Extend deadlines by the time that ``advance`` is late, since the nodes are not at fault.

        The client was idle, or its process was too busy to read responses. A process that is always
        too busy must still fail over and time out, so retries are postponed only up to a limit, and
        a quarter of the delay still counts toward a request's timeout.
        """
        now = self.shell.now
        for contact in self._channels.values():
            contact.excuse(late, now)
        for request in requests:
            more = min(late, now - request.submitted_at)
            if request.attempt_deadline < request.sent_at + LATE_MAX:
                # The margin keeps the attempt from expiring in this same call.
                request.attempt_deadline += more + LATE_AFTER
            request.deadline += more - more // 4

    # Opening and closing connections.

    def _open_channel(self, contact: Contact) -> None:
        if contact.channel or self.closed:
            return
        self._last_channel += 1
        contact.opening(self._last_channel, self.shell.now)
        contact.next_address_at = self.shell.now + NEXT_ADDRESS_AFTER
        self._channels[contact.channel] = contact
        self.wake_by(contact.next_address_at)
        self.shell.open(contact.channel, contact.address, contact.failures)

    def _open_wanted(self) -> None:
        wanted = self.routes.to_open
        self.routes.to_open = []
        for contact in wanted:
            self._open_channel(contact)

    def _decrypt(self, contact: Contact, tls: "TlsStream", data: bytes) -> bytes:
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
            contact.barred = True
            self._drop(contact, str(failure))
            return b""
        if answer := tls.take_output():
            self.shell.send(contact.channel, answer)
        if tls.is_open and not was_open:
            self._say_hello(contact)
        return plain

    def _say_hello(self, contact: Contact) -> None:
        # Restart the handshake timeout, because the client may have been idle since it began to
        # connect.
        contact.opened_at = self.shell.now
        self.wake_by(contact.opened_at + CONNECT_TIMEOUT)
        self._say(
            contact,
            Hello(
                PROTOCOL_VERSION_MIN,
                PROTOCOL_VERSION,
                ROLE_CLIENT,
                target=contact.target,
                software=self._software,
                topology_epoch=self.routes.epoch,
                follows=True,
                # Makes the Welcome list the regions that were declared lost.
                topology_format=REGIONS_FORMAT,
                user=self.user,
                key=self.key,
                resolutions=KNOWN_RESOLUTIONS,
            ),
        )

    def _say(self, contact: Contact, message: Message) -> None:
        frame = encode(message)
        if contact.tls is not None:
            frame = contact.tls.encrypt(frame)
        self.shell.send(contact.channel, frame)

    def _greet(self, contact: Contact, payload: bytes) -> None:
        reply = decode_reply(payload)
        if isinstance(reply, Reject):
            contact.barred = reply.code in BARRED
            self._drop(contact, f"rejected: {reply.text}")
            return
        if contact.spare_of is not None:
            contact = self._replace(contact.spare_of, contact)
        if not PROTOCOL_VERSION_MIN <= reply.version <= PROTOCOL_VERSION:
            self._drop(
                contact,
                f"the node uses protocol version {reply.version}, which this client does not "
                "support",
            )
        elif contact.target not in (0, reply.member):
            self._drop(
                contact,
                f"a different node responds at this address (member {reply.member}, not "
                f"{contact.target})",
            )
        elif not 0 <= reply.steady < NEVER:
            self._drop(contact, f"the node reported the invalid clock value {reply.steady}")
        elif self._cluster_id not in (b"", reply.cluster_id[:CLUSTER_ID_BYTES]):
            self._drop(contact, _other_cluster(contact, reply.cluster_id))
        elif problem := self.routes.problem_with(reply.cluster_id):
            self._drop(contact, problem)
        else:
            self._cluster_id = reply.cluster_id[:CLUSTER_ID_BYTES]
            contact.welcomed(reply, self.shell.now)
            self.routes.leave_others(contact)
            self.routes.reconsider_region(contact)
            if self.routes.is_double(contact):
                contact.wanted = False
                self._drop(
                    contact, "the client is already connected to this node at another address"
                )
            else:
                self.routes.add_member(contact)
                self._on_ready(contact, reply)

    def leave_given_up(self) -> bool:
        """Close the connections whose handshakes disagree with the topology about lost regions.

        Connections to nodes of a lost region are closed immediately. A connection to a surviving
        node is reopened, for a new handshake, once it has no requests in flight. Returns whether
        any connection still has to wait for that.
        """
        waits = False
        topology = self.routes.topology
        assert topology is not None
        for contact in self.routes.contacts:
            if contact.ready and (problem := self.routes.problem_with(contact.line)):
                if contact.in_flight and is_active(topology, contact.member):
                    waits = True
                else:
                    self._drop(contact, problem)
        return waits

    def _drop(self, contact: Contact, cause: str, refused: bool = False) -> None:
        self.shell.close(contact.channel)
        self._channels.pop(contact.channel, None)
        self._lose(contact, cause, refused)

    def _lose(self, contact: Contact, cause: str, refused: bool) -> None:
        if contact.spare_of is not None:
            silent = contact.spare_of
            self._forget_spare(silent)
            # The spare never connected, so it cost the node nothing. Retry without a pause.
            if contact.next_address_at:
                silent.spare_after = self.shell.now
            else:
                silent.failures += 1
            if refused:  # Nothing listens at the address, so the silent connection is dead too.
                self._drop(silent, cause, refused)
            else:
                self.wake_by(silent.spare_after)
            return
        self._close_spare(contact)
        orphaned = contact.lost(cause, self.shell.now)
        if contact.wanted:
            self.wake_by(contact.retry_at)
        self._on_lost(contact, orphaned, refused)

    def _close_all(self) -> None:
        for contact in self.routes.contacts:
            self._close_spare(contact)
            self.shell.close(contact.channel)
            contact.forget_connection()
            contact.retry_at = 0
        self._channels.clear()

    def _attend_contact(self, contact: Contact, now: int) -> None:
        """Handle a connection's timers: reconnection, the handshake timeout and the
        silence limit.
        """
        if not contact.channel:
            if not contact.wanted:
                return
            if contact.retry_at <= now:
                self._open_channel(contact)
            else:
                self.wake_by(contact.retry_at)
        elif not contact.ready:
            if contact.opened_at + CONNECT_TIMEOUT <= now:
                self._drop(contact, "the connection attempt or handshake timed out")
                return
            silent = contact.spare_of
            if silent is not None and contact.next_address_at:
                # TCP retransmits a lost SYN only after a second. This node used to respond much
                # faster, so abandon the attempt sooner and start a new one.
                if contact.opened_at + silent.patience <= now:
                    self._drop(contact, "the connection attempt timed out")
                    return
                self.wake_by(contact.opened_at + silent.patience)
            if 0 < contact.next_address_at <= now:
                contact.next_address_at = now + NEXT_ADDRESS_AFTER
                self.shell.try_next_address(contact.channel)
            self.wake_by(contact.next_address_at or NEVER)
            self.wake_by(contact.opened_at + CONNECT_TIMEOUT)
        elif 0 < contact.silent_since <= now - SILENCE_LIMIT:
            self._drop(contact, "the node stopped responding")
        elif contact.probed_at:
            self._attend_silence(contact, now)

    # Detecting dead connections.

    def _probe(self, contact: Contact) -> None:
        """Send a liveness probe: a small request to which every node responds immediately.

        The probe asks about a table that does not exist. That requires no permission in any
        release, so the node does not audit it as a violation. A ``WaitQuery`` also does not count
        against rate limits.
        """
        now = self.shell.now
        number = contact.next_number()
        contact.in_flight[number] = None
        contact.probed(number, now)
        contact.owing_since = contact.owing_since or now
        self.wake_by(contact.given_up_at)
        if contact.waits:
            self._say(contact, WaitQuery(number, NO_TABLE, b"probe", b""))
        else:
            self._say(contact, LocalQuery(number, NO_TABLE, []))

    def _note_silence(self, request: Request[Any], contact: Contact, now: int) -> None:
        if contact.heard_at <= request.sent_at and not contact.silent_since:
            contact.silent_since = request.sent_at
            if not contact.probed_at:
                self._probe(contact)

    def _attend_silence(self, contact: Contact, now: int) -> None:
        """Open a spare connection beside one that has not responded to its probe.

        The old connection is kept until the handshake on the spare succeeds, because a node that is
        only busy or briefly paused will still respond on the old one.
        """
        if contact.silent_since:
            self.wake_by(contact.silent_since + SILENCE_LIMIT)
        if contact.spare is not None:
            self._attend_contact(contact.spare, now)
            return
        due = max(contact.given_up_at, contact.spare_after)
        if due > now:
            self.wake_by(due)
            return
        if not contact.silent_since:
            contact.silent_since = contact.probed_at
        spare = contact.spare = Contact(contact.address, contact.target)
        spare.spare_of = contact
        spare.failures = contact.failures + 1
        self._open_channel(spare)

    def _replace(self, contact: Contact, spare: Contact) -> Contact:
        """Replace a silent connection with its spare, on which a Welcome has just arrived."""
        self.shell.close(contact.channel)
        self._channels.pop(contact.channel, None)
        contact.spare = None
        orphaned = contact.lost("the connection stopped responding", self.shell.now)
        contact.opening(spare.channel, spare.opened_at)
        contact.reader, contact.tls = spare.reader, spare.tls
        self._channels[contact.channel] = contact
        spare.channel = 0
        self._on_replaced(contact, orphaned)
        return contact

    def _close_spare(self, contact: Contact) -> None:
        spare = contact.spare
        if spare is not None:
            self.shell.close(spare.channel)
            self._channels.pop(spare.channel, None)
            self._forget_spare(contact)

    def _forget_spare(self, contact: Contact) -> None:
        contact.spare = None
        contact.spare_after = self.shell.now + SPARE_AGAIN

    def wake_by(self, deadline: int) -> None:
        """Make sure that ``advance`` checks all connections no later than ``deadline``."""
        if deadline < self._wake_at:
            self._wake_at = deadline


def _other_cluster(contact: Contact, cluster_id: bytes) -> str:
    """Return the error text for a node that is not in the cluster that this client first met."""
    if not contact.incarnation:
        return f"the node belongs to another cluster, {cluster_id.hex()}"
    # Never switch clusters automatically: the address may now belong to a cluster with unrelated
    # data.
    return (
        f"another cluster, {cluster_id.hex()}, now responds at this address; create a new "
        "client to use it"
    )
