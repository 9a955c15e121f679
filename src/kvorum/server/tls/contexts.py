"""Builds a node's TLS contexts from a certificate, and tries them before they are used."""

import os
import ssl
from contextlib import suppress
from typing import Final

from kvorum.base.operating_system import private_file
from kvorum.client.net.credentials import blocks_in
from kvorum.errors import SettingsInvalid
from kvorum.server.tls import certificates
from kvorum.server.tls.peer_trust import PROOF_PROTOCOL

# TLS 1.3 needs two rounds, or three if the server asks for another key share.
HANDSHAKE_ROUNDS: Final = 3


class Contexts:
    """The contexts for one certificate. Raises ``SettingsInvalid`` if OpenSSL cannot load it."""

    def __init__(
        self, issued: certificates.IssuedCertificate, authorities: tuple[bytes, ...]
    ) -> None:
        self.issued = issued
        self.certificate = blocks_in(issued.certificate.decode())[0]  # In DER format.
        ca = b"".join(authorities)
        try:
            # The native port requests a client certificate, by which other members authenticate.
            self.native = _context(issued, ca, ssl.PROTOCOL_TLS_SERVER, ssl.CERT_OPTIONAL)
            # The HTTP ports do not, because browsers would prompt the user to choose one.
            self.http = _context(issued, ca, ssl.PROTOCOL_TLS_SERVER, ssl.CERT_NONE)
            self.outbound = _context(issued, ca, ssl.PROTOCOL_TLS_CLIENT, ssl.CERT_REQUIRED)
        except (ssl.SSLError, ValueError) as error:
            raise SettingsInvalid(
                f"OpenSSL cannot load the certificates: {_reason_of(error)}"
            ) from None
        _allow_tls_1_2(self.http)
        for context in (self.native, self.outbound):
            context.set_alpn_protocols([PROOF_PROTOCOL])

    def try_handshake(self) -> str:
        """Run a mutual handshake in memory. Return why peers would refuse this node, or ""."""
        to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
        # Each side verifies the certificate for the role of the other side.
        verifiers = {
            "server": self.outbound.wrap_bio(to_client, to_server),
            "client": self.native.wrap_bio(to_server, to_client, server_side=True),
        }
        for role, verifier in HANDSHAKE_ROUNDS * list(verifiers.items()):
            try:
                with suppress(ssl.SSLWantReadError):
                    verifier.do_handshake()
            except ssl.SSLError as error:
                return (
                    f"the certificate fails {role} authentication with the CA of the cluster "
                    f"file: {_reason_of(error)}"
                )
        return ""


def _reason_of(error: Exception) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return error.verify_message
    return str(getattr(error, "reason", None) or error).replace("_", " ").lower()


def _allow_tls_1_2(context: ssl.SSLContext) -> None:
    """Allow TLS 1.2 with strong ciphers, for proxies such as nginx before 1.23.4."""
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.set_ciphers("ECDHE+AESGCM:ECDHE+CHACHA20")
    # Disable TLS renegotiation. It costs the server more than the client, so a client could use it
    # for a denial-of-service attack.
    context.options |= ssl.OP_NO_RENEGOTIATION


def _context(
    issued: certificates.IssuedCertificate, ca: bytes, protocol: int, verify: ssl.VerifyMode
) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    # Peers are verified by the member name in their certificate, not by their host name.
    context.check_hostname = False
    context.verify_mode = verify
    context.load_verify_locations(cadata=ca)
    if protocol == ssl.PROTOCOL_TLS_SERVER:
        # Disable TLS session tickets, because issuing them takes more time than resuming sessions
        # would save.
        context.num_tickets = 0
    # The ssl module loads private keys only from files. Encrypt the key with a one-time password,
    # so that the key is never written to disk in plain text.
    password = os.urandom(32).hex().encode()
    with private_file(issued.certificate + certificates.encrypt_key(issued.key, password)) as path:
        context.load_cert_chain(path, password=password)
    return context
