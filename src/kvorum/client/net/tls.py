"""TLS as bytes in and bytes out, for whatever carries them; nodes and clients share it.

Nothing imports this module before a connection is to be encrypted: a program without TLS does not
load ``ssl``.

A cluster has a certificate authority (CA) of its own, and its nodes make their certificates with
it. Such a certificate names the member, as ``kvorum://node/NAME``. So whoever trusts the CA checks
that name, and no host name: addresses may change, and be as many as they like.
"""

import contextlib
import ssl
from typing import Any, Final

from kvorum.client.net.addresses import COPIED, Address
from kvorum.errors import BadRequest

NODE_URI: Final = "kvorum://node/"  # what a node's certificate names, before the member's name
RECORD_BYTES: Final = 16384  # of plain text in one TLS record; asking for more at once is slower
TLS_STARTS: Final = (b"\x16\x03", b"\x15\x03")  # a handshake; an alert
NO_TLS: Final = "it speaks no TLS: that node runs without --secure"
OTHER_CLUSTER: Final = "another cluster's CA, or none, has signed {}"
UNKNOWN_HERE: Final = (
    "its certificate is from no CA that this system trusts. A kvorum:// address has the cluster's "
    f"own at its end, as /?ca=...: {COPIED}"
)
_HOST_MISMATCH: Final = (62, 64)  # X509_V_ERR_HOSTNAME_MISMATCH, X509_V_ERR_IP_ADDRESS_MISMATCH
_NOT_YET_VALID: Final = 9
_EXPIRED: Final = 10
# What the other side tells of our certificate, by OpenSSL's name of the alert.
_ALERTS: Final = {
    "TLSV1_ALERT_UNKNOWN_CA": OTHER_CLUSTER.format("ours, it says"),
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": "our certificate has expired, it says: compare the clocks",
    "SSLV3_ALERT_BAD_CERTIFICATE": "our certificate is not valid yet, it says: compare the clocks",
}


class TlsFailed(Exception):
    """The other side is not whom we want to talk to, or it speaks no TLS; the text says why."""


class SpeaksPlain(TlsFailed):
    """The other side has answered without TLS."""


class TlsStream:
    """One side of one TLS connection."""

    __slots__ = ("_incoming", "_is_answered", "_outgoing", "_tls", "ended", "is_open")

    def __init__(
        self, context: ssl.SSLContext, *, accepted: bool = False, host: str | None = None
    ) -> None:
        """``host`` is the name to ask for, which the context may check."""
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls = context.wrap_bio(
            self._incoming, self._outgoing, server_side=accepted, server_hostname=host
        )
        self._is_answered = accepted  # so it is known that the other side speaks TLS
        self.is_open = False  # the handshake has succeeded
        self.ended = False  # the other side will send no more

    def start(self) -> bytes:
        """Return what the side that connects sends first."""
        self._shake_hands()
        return self._outgoing.read()

    def receive(self, data: bytes) -> bytes:
        """Return the plain text of what has arrived; raises ``TlsFailed``."""
        incoming, tls = self._incoming, self._tls
        incoming.write(data)
        if not self.is_open:
            if not self._is_answered:
                if data[:2] not in TLS_STARTS:
                    raise SpeaksPlain(NO_TLS)
                self._is_answered = True
            if not self._shake_hands():
                return b""
        pieces = []
        try:
            # By what is left rather than by the exception, which takes longer than a short record.
            # That is also how long a short one can be at most: less memory to ask for.
            while left := incoming.pending or tls.pending():
                if not (piece := tls.read(left if left < RECORD_BYTES else RECORD_BYTES)):
                    self.ended = True
                    break
                pieces.append(piece)
        except ssl.SSLWantReadError:
            pass  # The rest of a record is yet to come.
        except ssl.SSLZeroReturnError:
            self.ended = True  # Both sides have said so, and Python calls that an error.
        except ssl.SSLError as error:
            raise TlsFailed(_reason_of(error)) from None
        return pieces[0] if len(pieces) == 1 else b"".join(pieces)

    def encrypt(self, data: bytes | bytearray | memoryview) -> bytes:
        """Return what to send for ``data``, and for all that was left to send before it."""
        if data:
            sent = self._tls.write(data)
            if sent < len(data):  # At most a record is taken at a time.
                rest = memoryview(data)
                while sent < len(data):
                    sent += self._tls.write(rest[sent:])
        return self._outgoing.read()

    def take_output(self) -> bytes:
        """Return what the handshake wants to send now, also where it has failed."""
        return self._outgoing.read()

    def end(self) -> bytes:
        """Return what tells the other side that no more follows."""
        if self.is_open:
            # It always raises where the other side has not ended yet, which we do not wait for.
            with contextlib.suppress(ssl.SSLError):
                self._tls.unwrap()
        return self._outgoing.read()

    @property
    def node(self) -> str:
        """The member's name in the certificate of the other side; empty if it is not a node's."""
        return node_of(self._tls.getpeercert())

    def _shake_hands(self) -> bool:
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            return False
        except ssl.SSLZeroReturnError:
            self.ended = True  # The other side has changed its mind.
            return False
        except ssl.SSLError as error:
            raise TlsFailed(_reason_of(error, by_host=bool(self._tls.server_hostname))) from None
        self.is_open = True
        return True


def node_of(certificate: Any) -> str:
    """Return the member's name in a certificate, as ``ssl`` describes it; empty if it has none."""
    for kind, name in (certificate or {}).get("subjectAltName", ()):
        if kind == "URI" and name.startswith(NODE_URI):
            return str(name.removeprefix(NODE_URI))
    return ""


def _reason_of(error: ssl.SSLError, by_host: bool = False) -> str:
    """Say what is wrong, in words that lead to what to do; ``by_host``: the system's CAs judge."""
    if isinstance(error, ssl.SSLCertVerificationError):
        if error.verify_code == _NOT_YET_VALID:
            return "its certificate is not valid yet: compare the clocks of both machines"
        if error.verify_code == _EXPIRED:
            return "its certificate has expired: compare the clocks of both machines"
        if error.verify_code in _HOST_MISMATCH:
            return f"its certificate has other names: {error.verify_message}"
        return UNKNOWN_HERE if by_host else OTHER_CLUSTER.format("its certificate")
    reason = error.reason or str(error)
    return _ALERTS.get(reason, f"TLS failed: {reason.replace('_', ' ').lower()}")


class Trust:
    """The servers that a client accepts: a cluster's nodes, or hosts that the system's CAs know."""

    def __init__(self, ca: bytes) -> None:
        """``ca`` has the cluster's CA, as ``credentials.py`` reads it; empty: trust the system's."""
        self._by_host = not ca
        context = self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.check_hostname = self._by_host
        if self._by_host:
            context.load_default_certs()
            return
        try:
            context.load_verify_locations(cadata=ca)
        except ssl.SSLError:
            raise BadRequest(f"the cluster's CA is damaged: {COPIED}") from None

    def connect(self, address: Address) -> TlsStream:
        return TlsStream(self._context, host=address.host if self._by_host else None)

    def check(self, stream: TlsStream) -> None:
        """Raise ``TlsFailed`` unless a stream that is open leads to a node."""
        if not self._by_host and not stream.node:
            raise TlsFailed("its certificate is not a node's")
