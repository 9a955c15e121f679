"""The TLS identity of a node that runs with ``--secure``, and how it authenticates members.

The certificate is reissued or reloaded every day, when its files change, and when the clock jumps.
A certificate that fails a trial handshake never replaces one that works, but is tried again at
every check, because it may only not be valid yet.
"""

import shlex
import socket
import stat
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

import structlog

from kvorum.client.net.tls import TlsStream
from kvorum.errors import SettingsInvalid
from kvorum.protocol.connections.authorization import Access
from kvorum.protocol.connections.client_watch import PLAIN_CLIENT
from kvorum.server.audit_log import AuditFile
from kvorum.server.tls import certificates
from kvorum.server.tls.contexts import Contexts
from kvorum.server.tls.open_peers import OpenPeers
from kvorum.server.tls.options import SecureOptions
from kvorum.server.tls.transport import Accept, HandshakeQueue, InboundTls, OutboundTls

if TYPE_CHECKING:
    from kvorum.server.net.outbound import OutboundConnection
    from kvorum.server.node_driver import NodeDriver

FILE_CHECK_SECONDS: Final = 10.0
CLIENT_CHECK_SECONDS: Final = 10.0
RENEW_SECONDS: Final = 86_400
LOGGED_FAILURES_MAX: Final = 1000
REPEAT_WARNING_SECONDS: Final = 3600
WARN_DAYS: Final = 30


class Security:
    """A node's certificates, and the TLS contexts for all its connections."""

    def __init__(
        self, options: SecureOptions, member: str, hosts: Iterable[str], plain_too: bool
    ) -> None:
        """Load the certificates. ``hosts`` are the node's names and addresses.

        Raises ``SettingsInvalid`` if a file is missing or invalid, or open to all users.
        """
        self._options = options
        self.file = options.file
        self.member = member
        self.plain_too = plain_too  # Whether unencrypted connections are also accepted.
        # The unencrypted connections that are open, with the addresses of their peers.
        self.plain_connections: dict[object, str] = {}
        self.handshakes = HandshakeQueue()
        # Open the audit log now, so that startup fails if the log cannot be written.
        self._audit = None if options.audit is None else AuditFile(options.audit, member)
        self.driver: NodeDriver  # The node's driver. Set by ``start``.
        self.access: Access  # The access control for clients. Set by ``start``.
        # How many times the node has loaded other CAs or secrets.
        self.new_files = 0
        self.open_peers = OpenPeers(self._wait_until_idle)
        self._hosts = dict.fromkeys((*hosts, socket.gethostname(), *certificates.LOCAL_HOSTS))
        # The handshake failures that have been logged in the current minute.
        self._logged_failures: dict[str, None] = {}
        self._minute = 0
        # Signatures are computed before the files are read, so that a file that changes during the
        # read triggers another reload.
        self._files_seen = self._signatures()
        credentials = certificates.credentials_of(options, member, self._hosts)
        if exposure := _exposure_of(self.file):
            raise SettingsInvalid(exposure)
        self._use(credentials, Contexts(credentials.issued, credentials.trust.authorities))
        # Why the files would not work after a restart, or "". A failed trial does not prevent the
        # start, because the clock may still be wrong.
        self.problem = self.contexts.try_handshake()
        self._reported = ("", 0)  # The problem that was logged last, and the hour of that.

    def _use(self, credentials: certificates.Credentials, contexts: Contexts) -> None:
        """Present this certificate on future connections."""
        self.contexts, self.trust = contexts, credentials.trust
        # The CA certificates that clients are told to trust in newly issued connection URLs.
        self.ca = credentials.ca
        self._renewed_at = time.time()
        self.ends = credentials.ends.timestamp()  # In seconds since the Unix epoch.
        days = int((self.ends - self._renewed_at) // RENEW_SECONDS)
        if not credentials.is_own and days < WARN_DAYS:
            structlog.get_logger("kvorum").warning(
                "certificate_ends",
                days=days,
                advice="replace the certificate file; the node reloads it without a restart",
            )

    def _signatures(self) -> list[tuple[int, int, int] | None]:
        return [_signature(file) for file in self._options.watched]

    # Methods called by the running node.

    def start(self, driver: "NodeDriver") -> Access:
        """Start the periodic certificate check, and return the access control for clients."""
        self.driver = driver
        driver.env.audit = self._audit
        driver.repeat(FILE_CHECK_SECONDS, self._check_certificate)
        driver.repeat(CLIENT_CHECK_SECONDS, self._note_clients)
        self.access = Access(driver.node, self.trust.secrets, not self.plain_too, self.ca)
        driver.env.redacted = self.access.redacted
        self._report_state()
        return self.access

    def _check_certificate(self) -> None:
        signatures = self._signatures()
        is_new = signatures != self._files_seen
        if not (is_new or self.problem) and 0 <= time.time() - self._renewed_at < RENEW_SECONDS:
            return
        self.driver.begin()
        previous = self.trust
        try:
            self.problem = self._renew() or _exposure_of(self.file)
        except (SettingsInvalid, OSError) as error:
            self.problem = str(error)
        if self.problem:
            # A cluster file that cannot be loaded has already failed the renewal.
            with suppress(SettingsInvalid, OSError):
                self._renew_trust()
        else:
            self.driver.env.report("certificate_renewed", file=str(self.file))
        self._files_seen = signatures
        if self.trust != previous:
            self.access.renew(self.trust.secrets, self.ca)
            self.driver.accepted.review_key_proofs()
            self.new_files += 1
            self.open_peers.review()
        self._report_state()

    def _renew(self) -> str:
        """Issue or load a certificate, and return why its trial has failed, or ""."""
        credentials = certificates.credentials_of(self._options, self.member, self._hosts)
        contexts = Contexts(credentials.issued, credentials.trust.authorities)
        problem = contexts.try_handshake()
        # A single node works without client authentication, and must still get its renewals.
        is_no_worse = problem == self.contexts.try_handshake()
        if not problem or (is_no_worse and contexts.issued != self.contexts.issued):
            self._use(credentials, contexts)
        return problem

    def _renew_trust(self) -> None:
        """Apply the cluster file alone, so that a bad certificate cannot delay a revocation."""
        trust, ca = certificates.read_trust(self.file)
        if trust == self.trust or not trust.is_related_to(self.trust):
            return
        contexts = Contexts(self.contexts.issued, trust.authorities)
        if contexts.try_handshake():  # The current certificate needs the current CAs.
            self.trust = replace(trust, authorities=self.trust.authorities)
        else:
            self.contexts, self.trust, self.ca = contexts, trust, ca

    def _report_state(self) -> None:
        handshakes = self.driver.node.handshakes
        handshakes.certificate_problem = self.problem
        handshakes.cluster_file_id = self.trust.fingerprint
        state = (self.problem, int(time.time()) // REPEAT_WARNING_SECONDS)
        if self.problem and state != self._reported:
            self.driver.env.report("certificate_not_renewed", reason=self.problem)
        self._reported = state

    def _note_clients(self) -> None:
        """Note the clients that have stayed connected (``client_watch.py``)."""
        self.driver.begin()
        self.driver.accepted.note_clients()
        for peer in self.plain_connections.values():
            self.access.clients.note(PLAIN_CLIENT, peer, lacks="TLS")

    async def _wait_until_idle(self, seconds: float) -> None:
        await self.driver.waits.until(lambda: not self.driver.node.has_pending_requests, seconds)

    def guard_members(self, accept: Accept) -> Accept:
        """Wrap ``accept`` in TLS for the native port, where members present certificates."""
        return lambda: InboundTls(accept(), self, TlsStream(self.contexts.native, accepted=True))

    def guard(self, accept: Accept) -> Accept:
        """Wrap ``accept`` in TLS for an HTTP port."""
        return lambda: InboundTls(accept(), self, TlsStream(self.contexts.http, accepted=True))

    def open(
        self, connection: "OutboundConnection", member: str, on_plain: Callable[[], None]
    ) -> object:
        """Return the asyncio protocol that adds TLS to an outbound connection to ``member``."""
        return OutboundTls(connection, self, member, on_plain)

    # Methods called by connections.

    def on_plain_opened(self, connection: InboundTls) -> None:
        self.driver.begin()
        peer = self.plain_connections[connection] = connection.peer_name
        self.access.clients.note(PLAIN_CLIENT, peer, lacks="TLS")

    def on_refused(self, peer: str, reason: str) -> None:
        """Count a failed handshake, and log it at most once a minute per host and reason."""
        self.driver.begin()
        env = self.driver.env
        env.counters.handshakes_refused += 1
        minute = env.now // 60_000_000
        if minute != self._minute or len(self._logged_failures) > LOGGED_FAILURES_MAX:
            self._minute = minute
            self._logged_failures.clear()
        failure = f"{peer.rpartition(':')[0]} {reason}"
        if failure not in self._logged_failures:
            self._logged_failures[failure] = None
            env.report("handshake_refused", code="tls", peer=peer, text=reason)


def _exposure_of(file: Path) -> str:
    """Return why the permissions of a cluster file keep a node from starting, or "".

    The group may have access, which is how Kubernetes and Compose share a file with a container.
    """
    mode = stat.S_IMODE(file.stat().st_mode)
    if not mode & (stat.S_IROTH | stat.S_IWOTH):
        return ""
    return (
        f"{file} has the mode {mode:o}, so every user of this machine can use it to control the "
        f"cluster, and a node does not start with it. Run: chmod o-rwx {shlex.quote(str(file))}"
    )


def _signature(file: Path) -> tuple[int, int, int] | None:
    """Return a value that changes whenever the file is replaced; None if there is no file."""
    try:
        status = file.stat()
    except OSError:
        return None
    return status.st_ino, status.st_mtime_ns, status.st_size
