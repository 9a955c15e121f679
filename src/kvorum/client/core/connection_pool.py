"""The client's connections: opened, greeted, watched for silence, given up and opened again.

The half of a session that knows nodes and nothing of requests; ``session.py`` builds on it.
A connection is named by a number, its channel, which is never used twice; so whatever the shell
still tells of one that is over is told to nobody.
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

CONNECT_TIMEOUT: Final = 2_000_000  # from opening a connection to its Welcome
# A connection that owes answers for so long is given up. Nodes answer within 5 s whatever comes,
# and that answer must not find the connection gone.
SILENCE_LIMIT: Final = 7_000_000
NEXT_ADDRESS_AFTER: Final = 250_000  # a name's next address is tried beside those before it
SPARE_AGAIN: Final = 250_000  # from the end of one second connection to the next
LATE_AFTER: Final = 50_000  # a shell that calls ``advance`` later than this has not looked
LATE_MAX: Final = 2_000_000  # for which that keeps a request from going to another node
NEVER: Final = 1 << 62
NO_TABLE: Final = b"\xff" * 8  # a table id that liveness probes ask about
BARRED: Final = ("tls", "login")  # codes of a ``Reject`` that no other attempt will change


@mypyc_attr(allow_interpreted_subclasses=True)
class Shell(ABC):
    """All that a session asks of the world. Every call returns at once and calls nobody back."""

    now: int = 0  # microseconds of a clock that never goes back; set before each call

    @abstractmethod
    def open(self, channel: int, address: Address, turn: int) -> None:
        """Begin to connect; ``on_opened`` or ``on_closed`` follows, with this number.

        ``turn`` counts the attempts that have failed: a name with several addresses begins with
        another one each time, since a node may accept connections and answer none.
        """

    def try_next_address(self, channel: int) -> None:
        """Connect to a further address of the name, or the same once more; the first wins."""

    @abstractmethod
    def send(self, channel: int, frame: bytes) -> None:
        """Queue bytes on an open connection."""

    @abstractmethod
    def close(self, channel: int) -> None:
        """End a connection, or the attempt to make it; nothing of it is told any more."""


class Connections(ABC):
    """One contact for each node that is known, and what falls due when.

    ``_wake_at`` is never later than the first thing that falls due at a connection: whoever sets a
    deadline lowers it, and ``advance`` finds the next one.
    """

    def __init__(self, shell: Shell, addresses: list[Address], software: str) -> None:
        self.shell = shell
        self.closed = False
        self.routes = Routes(addresses)
        self._software = software
        self.user = ""  # the login, for clusters that want one; sent inside TLS only
        self.key = ""
        self.trust: Trust | None = None  # whom the client accepts; None: it speaks no TLS
        self._cluster_id = b""
        self._channels: dict[int, Contact] = {}
        self._last_channel = 0
        self._wake_at = NEVER

    # What the half that knows requests adds.

    @abstractmethod
    def _on_ready(self, contact: Contact, welcome: Welcome) -> None: ...

    @abstractmethod
    def _on_lost(self, contact: Contact, orphaned: list[Request[Any]], refused: bool) -> None:
        """Called when a connection is lost, with what waited there; ``refused``: nobody listens."""

    @abstractmethod
    def _on_replaced(self, contact: Contact, orphaned: list[Request[Any]]) -> None:
        """Called when a new connection is about to be ready; the old one led nowhere."""

    def know(self, other: "Connections") -> None:
        """Belong to the same cluster as another session, and know its members."""
        self.user, self.key, self.trust = other.user, other.key, other.trust
        self._cluster_id = other._cluster_id
        self.routes.inherit(other.routes)

    # From the shell.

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
        """Called when a connection ended or was not made; ``refused``: nobody listens there."""
        contact = self._channels.pop(channel, None)
        if contact is not None:
            self._lose(contact, cause, refused)

    @abstractmethod
    def next_deadline(self) -> int:
        """Return the time by which ``advance`` must be called; -1 if nothing will fall due."""

    def _excuse(self, late: int, requests: Iterable[Request[Any]]) -> None:
        """Give the nodes the time by which ``advance`` is late: the fault is this client's.

        Nobody has called it for so long, or the process had too much to do. In one that always has,
        requests go to other nodes all the same, and their timeouts come: a quarter counts.
        """
        now = self.shell.now
        for contact in self._channels.values():
            contact.excuse(late, now)
        for request in requests:
            more = min(late, now - request.submitted_at)
            if request.attempt_deadline < request.sent_at + LATE_MAX:
                request.attempt_deadline += more + LATE_AFTER  # So it is not over yet.
            request.deadline += more - more // 4

    # One connection's life.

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
        """Return the plain text of what has arrived; empty while the handshake goes on."""
        from kvorum.client.net.tls import TlsFailed  # Here, as most clients do without ssl.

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
        contact.opened_at = self.shell.now  # Nobody may have looked since it was.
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
                topology_format=REGIONS_FORMAT,  # so that the Welcome lists the regions declared lost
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
            self._drop(contact, f"it speaks protocol version {reply.version}")
        elif contact.target not in (0, reply.member):
            self._drop(contact, f"member {reply.member} answers, not {contact.target}")
        elif not 0 <= reply.steady < NEVER:
            self._drop(contact, f"its clock stands at {reply.steady}")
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
                self._drop(contact, "connected to it under another address")
            else:
                self.routes.add_member(contact)
                self._on_ready(contact, reply)

    def leave_given_up(self) -> bool:
        """Close the connections to nodes whose region was given up, by the newest topology.

        Those made before this client knew of that are greeted anew as soon as nothing is open
        there. Returns whether any of them has to wait for that.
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
            if contact.next_address_at:  # It was not even connected: nobody was troubled by it.
                silent.spare_after = self.shell.now
            else:
                silent.failures += 1
            if refused:  # So the silent connection leads to nobody either.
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
        """See to a connection that has waited too long: for its turn, a Welcome, an answer."""
        if not contact.channel:
            if not contact.wanted:
                return
            if contact.retry_at <= now:
                self._open_channel(contact)
            else:
                self.wake_by(contact.retry_at)
        elif not contact.ready:
            if contact.opened_at + CONNECT_TIMEOUT <= now:
                self._drop(contact, "no answer to our greeting")
                return
            silent = contact.spare_of
            if silent is not None and contact.next_address_at:
                # The system repeats a lost attempt after a second at first; the node was near.
                if contact.opened_at + silent.patience <= now:
                    self._drop(contact, "no answer to the connection attempt")
                    return
                self.wake_by(contact.opened_at + silent.patience)
            if 0 < contact.next_address_at <= now:
                contact.next_address_at = now + NEXT_ADDRESS_AFTER
                self.shell.try_next_address(contact.channel)
            self.wake_by(contact.next_address_at or NEVER)
            self.wake_by(contact.opened_at + CONNECT_TIMEOUT)
        elif 0 < contact.silent_since <= now - SILENCE_LIMIT:
            self._drop(contact, "no answers for a long time")
        elif contact.probed_at:
            self._attend_silence(contact, now)

    # Connections that may lead nowhere.

    def _probe(self, contact: Contact) -> None:
        """Send a liveness probe: a request that every node responds to at once, in few bytes.

        It asks about a table that does not exist, which needs no right in any release, so the node
        does not audit it as a violation. A ``WaitQuery`` also does not count against rate limits.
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
        """Open a second connection beside one that does not answer, and see who is first.

        The old one stays until somebody greets on the new one: a node that is merely busy, or
        stopped for a moment, answers on it all the same.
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
        """Give up the silent connection for the second one, on which somebody greets."""
        self.shell.close(contact.channel)
        self._channels.pop(contact.channel, None)
        contact.spare = None
        orphaned = contact.lost("nothing came on the connection any more", self.shell.now)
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
        """See to it that ``advance`` looks at everything by then."""
        if deadline < self._wake_at:
            self._wake_at = deadline


def _other_cluster(contact: Contact, cluster_id: bytes) -> str:
    """Return the problem with a node of another cluster than this client has met first."""
    if not contact.incarnation:
        return f"it belongs to another cluster, {cluster_id.hex()}"
    # Not gone on with unasked: the address may have passed to a cluster with other people's data.
    return f"another cluster, {cluster_id.hex()}, answers there now: connect anew to use it"
