"""What a node with ``--secure`` shows to others, and whom it takes for a member.

Its certificate is made anew every day, when the file has changed, and when the clock was set.
"""

import os
import socket
import ssl
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import TYPE_CHECKING, Final

import structlog

from kvorum.client.net.tls import TlsStream
from kvorum.errors import SettingsInvalid
from kvorum.operating_system import private_file
from kvorum.protocol.connections.authorization import Access
from kvorum.server.audit_log import AuditFile
from kvorum.server.tls import certificates
from kvorum.server.tls.transport import Accept, AcceptedTls, Handshakes, OpenedTls

if TYPE_CHECKING:
    from kvorum.server.net.outbound import Outgoing
    from kvorum.server.node_driver import Turns
    from kvorum.server.process import SecureOptions

LOOK_SECONDS: Final = 10.0
RENEW_SECONDS: Final = 86_400
TOLD_MAX: Final = 1000
WARN_DAYS: Final = 30


class Security:
    """The certificates of one node, and the TLS of all its connections."""

    def __init__(
        self, options: "SecureOptions", member: str, hosts: Iterable[str], plain_too: bool
    ) -> None:
        """``hosts`` are names and addresses of the node. Raises ``SettingsInvalid``."""
        self._options = options
        self.file = options.file
        self.member = member
        self.plain_too = plain_too  # what is not encrypted is let through
        self.plain_count = 0  # such connections, now
        self.handshakes = Handshakes()
        # Opened now, as a node should not start without it.
        self._audit = None if options.audit is None else AuditFile(options.audit, member)
        self.turns: Turns  # of the node, once it runs
        self.access: Access  # the same
        self.new_files = 0  # that have come while the node runs
        self._users_keys: tuple[bytes, ...] = ()
        self._ca = b""  # for new logins
        self.members: ssl.SSLContext  # for the native port, which asks members who they are
        self.visitors: ssl.SSLContext  # for the others
        self.opening: ssl.SSLContext  # to members
        self._hosts = dict.fromkeys((*hosts, socket.gethostname(), *certificates.HERE))
        self._files_seen: list[tuple[int, int, int] | None] = []
        self.ends = 0.0  # when the certificate does, in seconds since 1970
        self._made_at = 0.0
        self._told: dict[str, None] = {}  # refusals, in this minute
        self._minute = 0
        self._renew(self._signatures())
        if self.file.stat().st_mode & 0o077:
            structlog.get_logger("kvorum").warning(
                "others_can_read_the_cluster_file",
                file=str(self.file),
                advice=f"chmod 600 {self.file}",
            )

    def _renew(self, seen: list[tuple[int, int, int] | None]) -> None:
        """Make or read a certificate, for all connections to come.

        ``seen`` are the files' signatures from before: what changes meanwhile is read again.
        """
        found = certificates.credentials_of(self._options, self.member, self._hosts)
        self._users_keys, self._ca = found.users_keys, found.ca
        issued, ca = found.issued, found.trusted
        self.members = _context(issued, ca, ssl.PROTOCOL_TLS_SERVER, ssl.CERT_OPTIONAL)
        # Asked for a certificate, browsers would have people choose one.
        self.visitors = _context(issued, ca, ssl.PROTOCOL_TLS_SERVER, ssl.CERT_NONE)
        _take_tls_1_2(self.visitors)
        self.opening = _context(issued, ca, ssl.PROTOCOL_TLS_CLIENT, ssl.CERT_REQUIRED)
        self._files_seen = seen
        self._made_at = time.time()
        self.ends = found.ends.timestamp()
        days = int((self.ends - self._made_at) // RENEW_SECONDS)
        if not found.is_own and days < WARN_DAYS:
            structlog.get_logger("kvorum").warning(
                "certificate_ends", days=days, advice="replace its file; the node takes it over"
            )

    def _signatures(self) -> list[tuple[int, int, int] | None]:
        return [_signature(file) for file in self._options.watched]

    # What the running node asks.

    def start(self, turns: "Turns") -> Access:
        """Go on to look after the certificate; return who judges the node's clients."""
        self.turns = turns
        turns.env.audit = self._audit
        turns.loop.call_later(LOOK_SECONDS, self._look)
        self.access = Access(turns.node, self._users_keys, not self.plain_too, self._ca)
        return self.access

    def _look(self) -> None:
        age = time.time() - self._made_at
        seen = self._signatures()
        is_new = seen != self._files_seen
        if is_new or not 0 <= age < RENEW_SECONDS:
            self.turns.begin()
            try:
                self._renew(seen)
                if is_new:
                    self.access.renew(self._users_keys, self._ca)
                    self.new_files += 1
                self.turns.env.report("certificate_renewed", file=str(self.file))
            except SettingsInvalid as error:
                self.turns.env.report("certificate_not_renewed", reason=str(error))
        self.turns.loop.call_later(LOOK_SECONDS, self._look)

    def guard_members(self, accept: Accept) -> Accept:
        """Return ``accept`` for the native port, on which members say who they are."""
        return lambda: AcceptedTls(accept(), self, TlsStream(self.members, accepted=True))

    def guard(self, accept: Accept) -> Accept:
        """Return ``accept`` for another port."""
        return lambda: AcceptedTls(accept(), self, TlsStream(self.visitors, accepted=True))

    def open(self, connection: "Outgoing", member: str, on_plain: Callable[[], None]) -> object:
        """Return what the loop is to connect to ``member``, for ``connection``."""
        return OpenedTls(connection, self, member, on_plain)

    # What its connections tell.

    def on_refused(self, peer: str, reason: str) -> None:
        """Count a handshake that has failed, and tell the operator why, once a minute."""
        self.turns.begin()
        env = self.turns.env
        env.counters.handshakes_refused += 1
        minute = env.now // 60_000_000
        if minute != self._minute or len(self._told) > TOLD_MAX:
            self._minute = minute
            self._told.clear()
        told = f"{peer.rpartition(':')[0]} {reason}"
        if told not in self._told:
            self._told[told] = None
            env.report("handshake_refused", code="tls", peer=peer, text=reason)


def _signature(file: Path) -> tuple[int, int, int] | None:
    """Return a value that changes whenever the file is replaced; None if there is no file."""
    try:
        found = file.stat()
    except OSError:
        return None
    return found.st_ino, found.st_mtime_ns, found.st_size


def _take_tls_1_2(context: ssl.SSLContext) -> None:
    """Let proxies in that speak nothing newer, as nginx before 1.23.4, with its good ciphers."""
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.set_ciphers("ECDHE+AESGCM:ECDHE+CHACHA20")
    context.options |= ssl.OP_NO_RENEGOTIATION  # which costs the node more than who asks for it


def _context(
    issued: certificates.Issued, ca: bytes, protocol: int, verify: ssl.VerifyMode
) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False  # The member's name counts.
    context.verify_mode = verify
    context.load_verify_locations(cadata=ca)
    if protocol == ssl.PROTOCOL_TLS_SERVER:
        context.num_tickets = 0  # Making them takes longer than they would ever save.
    # The ssl module loads keys only from files, and the key must never be on a disk in plain text.
    password = os.urandom(32).hex().encode()
    with private_file(issued.certificate + certificates.encrypt_key(issued.key, password)) as path:
        context.load_cert_chain(path, password=password)
    return context
