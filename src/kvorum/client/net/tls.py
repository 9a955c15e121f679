"""TLS over memory buffers, independent of the transport. Nodes and clients both use it.

This module is imported only when a connection needs encryption, so that a program without TLS does
not load ``ssl``.

A cluster has its own certificate authority (CA), which signs the nodes' certificates. Each
certificate names its member as ``kvorum://node/NAME``. Peers that trust this CA check that name
instead of a host name, so a node can have any number of addresses and can change them.
"""

import contextlib
import ssl
from typing import Any, Final

from kvorum.client.net.addresses import COPY_ADVICE, Address
from kvorum.errors import BadRequest
from kvorum.model.users import proof_of

NODE_URI: Final = "kvorum://node/"  # The prefix of the member name in a node's certificate.
RECORD_BYTES: Final = 16384  # The maximum plaintext size of a TLS record. Larger reads are slower.
# The first bytes of a TLS handshake record and of an alert record.
TLS_STARTS: Final = (b"\x16\x03", b"\x15\x03")
NO_TLS: Final = "the node does not use TLS, because it runs without --secure"
OTHER_CLUSTER: Final = "{} was signed by another cluster's CA, or by no CA"
UNTRUSTED_CA: Final = (
    "the peer's certificate is not signed by a CA that this system trusts. A kvorum:// URL "
    "normally ends with '/?ca=' and the cluster's CA certificate, so the URL may be incomplete; "
    f"{COPY_ADVICE}"
)
# OpenSSL's error codes for a certificate that does not match the host: X509_V_ERR_HOSTNAME_MISMATCH
# and X509_V_ERR_IP_ADDRESS_MISMATCH.
_HOST_MISMATCH: Final = (62, 64)
_NOT_YET_VALID: Final = 9
_EXPIRED: Final = 10
# Messages for the alerts with which a peer rejects our certificate, by OpenSSL's name.
_ALERTS: Final = {
    "TLSV1_ALERT_UNKNOWN_CA": OTHER_CLUSTER.format("the peer reports that our certificate"),
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": (
        "the peer rejected our certificate as expired: compare the clocks of both machines"
    ),
    "SSLV3_ALERT_BAD_CERTIFICATE": (
        "the peer rejected our certificate as not valid yet: compare the clocks of both machines"
    ),
}


class TlsFailed(Exception):
    """The TLS handshake or a TLS record failed. The message gives the reason."""


class PlaintextPeer(TlsFailed):
    """The peer responded without TLS."""


class TlsStream:
    """One side of one TLS connection."""

    def __init__(
        self, context: ssl.SSLContext, *, accepted: bool = False, host: str | None = None
    ) -> None:
        """``accepted`` selects the server side. ``host`` is the server name that a
        client expects.
        """
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls = context.wrap_bio(
            self._incoming, self._outgoing, server_side=accepted, server_hostname=host
        )
        # Whether the peer is assumed to speak TLS. A client sets this once it has checked the first
        # bytes from the server.
        self._peer_uses_tls = accepted
        self.is_open = False  # Whether the handshake has succeeded.
        self.ended = False  # Whether the peer has ended the TLS stream.

    def start(self) -> bytes:
        """Start the handshake as the client, and return the bytes to send."""
        self._advance_handshake()
        return self._outgoing.read()

    def receive(self, data: bytes) -> bytes:
        """Decrypt received bytes, and return the available plaintext. Raises ``TlsFailed``."""
        if len(data) > RECORD_BYTES:  # Keep OpenSSL's buffer small, as in ``encrypt``.
            starts = range(0, len(data), RECORD_BYTES)
            return b"".join([self.receive(data[start : start + RECORD_BYTES]) for start in starts])
        incoming, tls = self._incoming, self._tls
        incoming.write(data)
        if not self.is_open:
            if not self._peer_uses_tls:
                if data[:2] not in TLS_STARTS:
                    raise PlaintextPeer(NO_TLS)
                self._peer_uses_tls = True
            if not self._advance_handshake():
                return b""
        pieces = []
        try:
            # Check for pending bytes before reading. Reading until SSLWantReadError is raised would
            # cost more than decrypting a short record. The number of pending bytes also bounds the
            # size of the buffer to allocate.
            while left := incoming.pending or tls.pending():
                if not (piece := tls.read(left if left < RECORD_BYTES else RECORD_BYTES)):
                    self.ended = True
                    break
                pieces.append(piece)
        except ssl.SSLWantReadError:
            pass  # The rest of the record has not arrived yet.
        except ssl.SSLZeroReturnError:
            self.ended = True  # Python raises this when both sides have shut down cleanly.
        except ssl.SSLError as error:
            raise TlsFailed(_reason_of(error)) from None
        return pieces[0] if len(pieces) == 1 else b"".join(pieces)

    def encrypt(self, data: bytes | bytearray | memoryview) -> bytes:
        """Encrypt ``data``, and return it together with any other pending output."""
        if len(data) > RECORD_BYTES:
            # Encrypt one record at a time, because OpenSSL's buffer never shrinks. A connection
            # would otherwise keep as much memory as its largest write.
            view, starts = memoryview(data), range(0, len(data), RECORD_BYTES)
            return b"".join([self.encrypt(view[start : start + RECORD_BYTES]) for start in starts])
        sent = self._tls.write(data) if data else 0
        while sent < len(data):  # The peer may have negotiated shorter records.
            sent += self._tls.write(memoryview(data)[sent:])
        return self._outgoing.read()

    def take_output(self) -> bytes:
        """Return the pending handshake output, which is an alert if the handshake has failed."""
        return self._outgoing.read()

    def end(self) -> bytes:
        """Return the close_notify alert, which tells the peer that no more data follows."""
        if self.is_open:
            # Ignore the error that unwrap() raises until the peer's close_notify alert arrives.
            # There is no need to wait for that alert.
            with contextlib.suppress(ssl.SSLError):
                self._tls.unwrap()
        return self._outgoing.read()

    @property
    def node(self) -> str:
        """The member name in the peer's certificate, or "" if it is not a node certificate."""
        return node_of(self._tls.getpeercert())

    @property
    def peer_certificate(self) -> bytes:
        """The peer's certificate in DER format, or b"" if it has none."""
        return self._tls.getpeercert(binary_form=True) or b""

    @property
    def alpn_protocol(self) -> str | None:
        return self._tls.selected_alpn_protocol()

    def _advance_handshake(self) -> bool:
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            return False
        except ssl.SSLZeroReturnError:
            self.ended = True  # The peer aborted the handshake.
            return False
        except ssl.SSLError as error:
            raise TlsFailed(_reason_of(error, by_host=bool(self._tls.server_hostname))) from None
        self.is_open = True
        return True


def node_of(certificate: Any) -> str:
    """Return the member name in a certificate from ``getpeercert``, or "" if it has none."""
    for kind, name in (certificate or {}).get("subjectAltName", ()):
        if kind == "URI" and name.startswith(NODE_URI):
            return str(name.removeprefix(NODE_URI))
    return ""


def _reason_of(error: ssl.SSLError, by_host: bool = False) -> str:
    """Return a helpful message for a TLS error. ``by_host`` means that system CAs are used."""
    if isinstance(error, ssl.SSLCertVerificationError):
        if error.verify_code == _NOT_YET_VALID:
            return "the peer's certificate is not valid yet: compare the clocks of both machines"
        if error.verify_code == _EXPIRED:
            return "the peer's certificate has expired: compare the clocks of both machines"
        if error.verify_code in _HOST_MISMATCH:
            return f"the peer's certificate does not match its address: {error.verify_message}"
        return UNTRUSTED_CA if by_host else OTHER_CLUSTER.format("the peer's certificate")
    reason = error.reason or str(error)
    return _ALERTS.get(reason, f"TLS failed: {reason.replace('_', ' ').lower()}")


class Trust:
    """Decides which servers a client trusts, by the cluster's own CA or by the system's CAs."""

    def __init__(self, ca: bytes, next_key: str = "") -> None:
        """``ca`` is the cluster's CA certificates in DER, or empty to trust the system's CAs.

        ``next_key`` is an access key that these servers must not see (``key_proof``).
        """
        self._next_key = next_key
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
            raise BadRequest(f"the cluster's CA is damaged: {COPY_ADVICE}") from None

    def connect(self, address: Address) -> TlsStream:
        return TlsStream(self._context, host=address.host if self._by_host else None)

    def key_proof(self, stream: TlsStream) -> bytes:
        """Return the proof of the next access key for this server, or b"" outside a rotation."""
        return proof_of(self._next_key, stream.peer_certificate) if self._next_key else b""

    def check(self, stream: TlsStream) -> None:
        """After the handshake, raise ``TlsFailed`` unless the peer has a node certificate.

        There is nothing to check with the system's CAs, because the handshake has verified the host
        name.
        """
        if not self._by_host and not stream.node:
            raise TlsFailed("the peer's certificate is not a node certificate")
