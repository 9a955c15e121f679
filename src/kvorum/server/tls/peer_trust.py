"""Decides whether a peer with a valid certificate belongs to this cluster.

A company's CA also signs the certificates of other clusters, whose nodes can have the same names.
A node therefore proves that it has the secret of ``cluster.pem``. Its proof is an HMAC of its own
certificate, which is useless to anybody who lacks the certificate's private key.

The TLS handshake must select the ALPN protocol below. Each side then begins its stream with one
byte for the number of proofs, and a proof for each of its secrets. A rotation has two secrets.
"""

import hmac
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Final

PROOF_PROTOCOL: Final = "kvorum-peer/1"
PROOF_BYTES: Final = 32
WRONG_PROOF: Final = (
    "the peer has another cluster.pem, so it belongs to another cluster or has missed a rotation; "
    "give all nodes the current file"
)
NO_PROOF: Final = (
    "the peer did not prove that it has cluster.pem. If it is not a node, it must not present a "
    "node's certificate. If it runs kvorum 0.2.0 or earlier, see docs/operate/upgrade.md"
)


@dataclass(frozen=True)
class PeerTrust:
    """The parts of a cluster file that decide which peers a node accepts."""

    authorities: tuple[bytes, ...]  # The trusted CA certificates, in DER format.
    secrets: tuple[bytes, ...] = field(repr=False)  # The current secret comes first.
    # Compatibility with 0.9.0: without this flag in the file, it admits peers that send no proof.
    requires_proof: bool

    @property
    def fingerprint(self) -> str:
        """A short id by which operators can compare the files of nodes. It is not secret."""
        parts = [*sorted(self.authorities), *self.secrets, bytes([self.requires_proof])]
        return sha256(b"".join(parts)).hexdigest()[:8]

    def is_related_to(self, other: "PeerTrust") -> bool:
        """Return whether both are versions of one file, at most one step of a rotation apart."""
        return not set(self.secrets).isdisjoint(other.secrets)

    def prove(self, certificate: bytes) -> bytes:
        """Return the first bytes to send on a connection on which this node has ``certificate``."""
        return bytes([len(self.secrets)]) + b"".join(self._proofs_for(certificate))

    def refusal(self, certificate: bytes, proofs: list[bytes] | None) -> str:
        """Return why a peer is refused, or "". ``proofs`` is None if the peer cannot send any."""
        if proofs is None:
            return NO_PROOF
        expected = self._proofs_for(certificate)
        is_proven = any(hmac.compare_digest(own, proof) for own in expected for proof in proofs)
        return "" if is_proven else WRONG_PROOF

    def _proofs_for(self, certificate: bytes) -> list[bytes]:
        # Users' keys are HMACs with the same secret, but of text, which never has the byte 0xff.
        return [hmac.digest(secret, b"\xffpeer" + certificate, "sha256") for secret in self.secrets]


def split_proofs(data: bytes) -> tuple[list[bytes], bytes] | None:
    """Return the proofs at the start of a stream and the rest, or None if they are incomplete."""
    if not data or len(data) < (end := 1 + data[0] * PROOF_BYTES):
        return None
    return [data[start : start + PROOF_BYTES] for start in range(1, end, PROOF_BYTES)], data[end:]
