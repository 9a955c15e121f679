"""The cluster's certificate authority (CA), and the node certificates that it issues.

``cluster.pem`` contains the CA's certificate and key, and the secret from which user keys are
derived. Every node has the same file and issues its own certificate in memory. Operators therefore
do not need to list host names, sign requests or watch expiry dates, but anybody who has the file
controls the cluster.

A node can also run without the CA's key. It then needs its own certificate, from
``kvorum secure node`` or from another CA, which must identify the member in the same way. A
certificate for a machine is valid for all of its nodes (``model/cluster/node_names.py``).
"""

import contextlib
import datetime
import ipaddress
import os
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final, NamedTuple

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from kvorum.client.net.credentials import (
    BRIDGE,
    CA_NAME,
    NODE,
    USERS_KEY,
    USERS_KEY_BYTES,
    blocks_in,
    lasting_ca,
    pem_of,
    read_pem,
)
from kvorum.client.net.tls import NODE_URI
from kvorum.errors import SettingsInvalid
from kvorum.model.cluster.node_names import certifies
from kvorum.server.tls.options import SecureOptions
from kvorum.server.tls.peer_trust import PeerTrust

# The CA's validity period is so long that even a node with a wrong clock accepts the CA. A node's
# own certificate is renewed daily, but must stay valid for as long as the node might run without
# access to ``cluster.pem``.
_CA_NOT_BEFORE: Final = datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC)
_CA_NOT_AFTER: Final = datetime.datetime(2120, 1, 1, tzinfo=datetime.UTC)
CLOCK_SKEW_MARGIN: Final = datetime.timedelta(days=2)
# The names by which every machine refers to itself.
LOCAL_HOSTS: Final = ("localhost", "127.0.0.1", "::1")
# Browsers reject certificates that are valid for longer than this.
CERTIFICATE_LIFETIME: Final = datetime.timedelta(days=397)
# The maximum length of a certificate's common name, in characters (RFC 5280, ub-common-name).
COMMON_NAME_MAX: Final = 64
# The label of a PEM block that makes nodes refuse peers without a proof (``peer_trust.py``). Its
# content is a DER value, like that of the other blocks.
PROOF_REQUIRED: Final = "KVORUM PROOF REQUIRED"
_DER_TRUE: Final = b"\x01\x01\xff"
# The errors from parsing a certificate or key. An encrypted key raises TypeError.
_DAMAGE: Final = (
    ValueError,
    TypeError,
    IndexError,
    UnsupportedAlgorithm,
    x509.InvalidVersion,
    x509.DuplicateExtension,
    x509.UnsupportedGeneralNameType,
)


class ClusterFile(NamedTuple):
    """The contents of ``cluster.pem``. During a CA rotation, the file also has the old CA."""

    ca: x509.Certificate
    ca_key: ec.EllipticCurvePrivateKey
    # The secrets from which user keys are derived, with the current secret first.
    users_keys: tuple[bytes, ...]
    # The previous CA, which is still trusted during a rotation.
    old_ca: x509.Certificate | None = None
    # During a CA rotation, a certificate for the new CA that is signed by the old CA. It lets peers
    # that trust only the old CA accept new certificates.
    bridge: x509.Certificate | None = None

    @property
    def trusted(self) -> bytes:
        """The trusted CA certificates, in DER format."""
        authorities = [self.ca] if self.old_ca is None else [self.ca, self.old_ca]
        return b"".join(
            authority.public_bytes(serialization.Encoding.DER) for authority in authorities
        )

    def encode(self) -> bytes:
        """Return the text of the file."""
        text = _text_of(self.ca) + _pem_of(self.ca_key).decode()
        if self.old_ca is not None and self.bridge is not None:
            text += _text_of(self.old_ca)
            text += _text_of(self.bridge).replace(" CERTIFICATE-", f" {BRIDGE}-")
        return (text + _encode_users_keys(self.users_keys)).encode()


class IssuedCertificate(NamedTuple):
    """A certificate and its private key, both in PEM format."""

    certificate: bytes  # The certificate, together with any intermediate certificates.
    key: bytes


class Credentials(NamedTuple):
    """The certificate that a node presents, and the CAs that it trusts."""

    issued: IssuedCertificate
    trust: PeerTrust
    ca: bytes  # The CA certificates that clients are told to trust in newly issued connection URLs.
    ends: datetime.datetime  # When the certificate expires.
    is_own: bool  # Whether the node issued the certificate itself, and can therefore renew it.


def new_cluster() -> ClusterFile:
    """Generate the contents of a new ``cluster.pem``."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = f"{CA_NAME}{os.urandom(4).hex()}"
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    return ClusterFile(_make_ca(subject, key, subject, key, 1), key, (_new_users_key(),))


def rotated(old: ClusterFile, *, new_keys: bool) -> ClusterFile:
    """Start a rotation: add a new CA, cross-signed for peers that only trust the old CA.

    With ``new_keys``, the secret for user keys is also replaced, and all existing user keys become
    invalid when the rotation is finished.
    """
    new = new_cluster()
    bridge = _make_ca(new.ca.subject, new.ca_key, old.ca.subject, old.ca_key, 0)
    users_keys = old.users_keys[:1]
    if new_keys:
        users_keys = (*new.users_keys, *users_keys)
    return ClusterFile(new.ca, new.ca_key, users_keys, old.ca, bridge)


def finished(cluster: ClusterFile) -> ClusterFile:
    """Finish a rotation: return the file without the old CA and the old secret."""
    return ClusterFile(cluster.ca, cluster.ca_key, cluster.users_keys[:1])


def _new_users_key() -> bytes:
    return os.urandom(USERS_KEY_BYTES)


def _make_ca(
    subject: x509.Name,
    key: ec.EllipticCurvePrivateKey,
    issuer: x509.Name,
    issuer_key: ec.EllipticCurvePrivateKey,
    path_length: int,
) -> x509.Certificate:
    """Create a CA certificate that allows up to ``path_length`` intermediate CAs below it."""
    constraints = x509.BasicConstraints(ca=True, path_length=path_length)
    identifier = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
    authority = x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer_key.public_key())
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(_CA_NOT_BEFORE)
        .not_valid_after(_CA_NOT_AFTER)
        .add_extension(constraints, critical=True)
        .add_extension(_usage(signs_certificates=True), critical=True)
        .add_extension(identifier, critical=False)
        .add_extension(authority, critical=False)
        .sign(issuer_key, hashes.SHA256())
    )


def credentials_of(options: SecureOptions, member: str, hosts: Iterable[str]) -> Credentials:
    """Load a node's certificate, or issue one if the file contains the CA's key.

    Raises ``SettingsInvalid`` if the certificate is missing, invalid or meant for another node.
    """
    file, certificate = options.file, options.certificate
    text = _read(file, "--secure")
    ca = b"".join(lasting_ca(text))
    if certificate is not None:
        chain = blocks_in(_read(certificate, "--certificate"))
        key = _read(options.key or certificate, "--key")
        source = f"--certificate {certificate}"
    elif f"BEGIN {NODE}" in text:
        chain, key, source = blocks_in(text, NODE), text, f"--secure {file}"
    elif "PRIVATE KEY-----" in text:
        cluster = _cluster_in(text, file)
        now = datetime.datetime.now(datetime.UTC)
        issued = issue(cluster, member, hosts, now)
        ends = now - CLOCK_SKEW_MARGIN + CERTIFICATE_LIFETIME
        return Credentials(issued, _trust_in(text, file), ca, ends, True)
    else:
        raise SettingsInvalid(
            f"--secure {file}: the file has a CA certificate without its private key, so the "
            "node cannot issue its own certificate. Give this node's certificate with "
            "--certificate FILE --key FILE"
        )
    try:
        own = x509.load_der_x509_certificate(chain[0])
        private = serialization.load_pem_private_key(key.encode(), None)
        uris = _uris_of(own)
        is_pair = own.public_key() == private.public_key()
    except _DAMAGE:
        raise SettingsInvalid(
            f"{source}: the certificate or its key is missing or damaged"
        ) from None
    if not is_pair:
        raise SettingsInvalid(f"{source}: the key does not match the certificate")
    names = [uri.removeprefix(NODE_URI) for uri in uris if uri.startswith(NODE_URI)]
    if not any(certifies(name, member) for name in names):
        raise SettingsInvalid(
            f"{source}: the certificate is not for node {member}: it must have the URI "
            f"{NODE_URI}{member}, or that of the node's machine, among its subject alternative "
            "names"
        )
    issued = IssuedCertificate("".join(map(pem_of, chain)).encode(), _pem_of(private))
    return Credentials(issued, _trust_in(text, file), ca, own.not_valid_after_utc, False)


def read_trust(file: Path) -> tuple[PeerTrust, bytes]:
    """Return whom any kind of cluster file trusts, and the CAs for new connection URLs."""
    text = _read(file, "--secure")
    return _trust_in(text, file), b"".join(lasting_ca(text))


def _trust_in(text: str, file: Path) -> PeerTrust:
    try:
        return PeerTrust(tuple(blocks_in(text)), _users_keys_in(text), PROOF_REQUIRED in text)
    except ValueError as error:
        raise SettingsInvalid(f"--secure {file}: {error}; copy the file again") from None


def is_signed_by(certificate: bytes, authority: bytes) -> bool:
    """Return whether a CA has signed a certificate itself. Both are in DER format."""
    try:
        issuer = x509.load_der_x509_certificate(authority)
        x509.load_der_x509_certificate(certificate).verify_directly_issued_by(issuer)
    except (*_DAMAGE, InvalidSignature):
        return False
    return True


def _uris_of(certificate: x509.Certificate) -> list[str]:
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName)
    except x509.ExtensionNotFound:
        return []
    return names.value.get_values_for_type(x509.UniformResourceIdentifier)


def node_file(cluster: ClusterFile, member: str, hosts: Iterable[str], days: int) -> bytes:
    """Return the contents of a file for one node, which does not include the CA's key.

    The certificate expires after ``days``. For HTTPS, it is valid for ``hosts`` and for localhost.
    """
    lasts = CLOCK_SKEW_MARGIN + datetime.timedelta(days=days)
    issued = issue(cluster, member, (*hosts, *LOCAL_HOSTS), lasts=lasts)
    chain = issued.certificate.decode().replace(" CERTIFICATE-", f" {NODE}-")
    cas = "".join(map(pem_of, blocks_in(cluster.encode().decode())))
    return (cas + chain + issued.key.decode() + _encode_users_keys(cluster.users_keys)).encode()


def balancer_file(cluster: ClusterFile, hosts: Iterable[str], days: int) -> bytes:
    """Return a certificate for an HTTPS server that is not a node, followed by its key.

    It has no node's name and is not valid for clients, so it gives no access to the cluster.
    """
    now = datetime.datetime.now(datetime.UTC)
    lasts = CLOCK_SKEW_MARGIN + datetime.timedelta(days=days)
    names, usages = [*_general_names(hosts)], [ExtendedKeyUsageOID.SERVER_AUTH]
    issued = _sign(cluster, "kvorum load balancer", names, usages, now, lasts)
    return issued.certificate + issued.key


def foreign_file(cas: Iterable[bytes]) -> bytes:
    """Return the contents of the file for a new cluster whose certificates come from other CAs."""
    return encode_foreign_file(PeerTrust(tuple(cas), (_new_users_key(),), requires_proof=True))


def encode_foreign_file(trust: PeerTrust) -> bytes:
    text = "".join(map(pem_of, trust.authorities))
    if trust.requires_proof:
        text += pem_of(_DER_TRUE, PROOF_REQUIRED)
    return (text + _encode_users_keys(trust.secrets)).encode()


def read_foreign_file(file: Path) -> PeerTrust | None:
    """Return the contents of a cluster file for other CAs, or None for any other kind of file."""
    text = _read(file, "--secure")
    return _trust_in(text, file) if USERS_KEY in text and "PRIVATE KEY-----" not in text else None


def with_rotated_secret(trust: PeerTrust, *, finish: bool) -> PeerTrust:
    """Start or finish the rotation of a file for other CAs."""
    if finish:
        # The certificates stay valid, so only the proof keeps out a node with the old secret.
        return PeerTrust(trust.authorities, trust.secrets[:1], requires_proof=True)
    return PeerTrust(trust.authorities, (_new_users_key(), *trust.secrets), trust.requires_proof)


def _read(file: Path, option: str) -> str:
    try:
        return read_pem(str(file))
    except OSError as error:
        raise SettingsInvalid(f"{option} {file}: {error.strerror}") from None


def read_cluster_file(file: Path) -> ClusterFile:
    """Read a ``cluster.pem``. Raises ``SettingsInvalid`` if it is unreadable or invalid."""
    return _cluster_in(_read(file, "--secure"), file)


def _cluster_in(text: str, file: Path) -> ClusterFile:
    if f"BEGIN {NODE}" in text:
        raise SettingsInvalid(
            f"{file} belongs to a single node and cannot issue certificates; use the "
            "cluster's cluster.pem"
        )
    if "PRIVATE KEY-----" not in text and USERS_KEY in text:
        raise SettingsInvalid(
            f"{file} has a CA certificate without its private key, so kvorum cannot issue "
            "certificates: request them from that CA"
        )
    try:
        cluster = _decode(text)
    except _DAMAGE:
        raise SettingsInvalid(
            f"--secure {file}: the file is not a complete cluster.pem (the cluster's TLS "
            "credentials); copy it again from another node, or create one for a new cluster "
            "with `kvorum secure init`"
        ) from None
    if cluster.ca.public_key() != cluster.ca_key.public_key():
        raise SettingsInvalid(f"--secure {file}: the CA's key does not match its certificate")
    return cluster


def _decode(text: str) -> ClusterFile:
    """Parse a ``cluster.pem``. Raises ``ValueError``, ``TypeError`` or ``IndexError``."""
    cas = [x509.load_der_x509_certificate(der) for der in blocks_in(text)]
    ca_key = serialization.load_pem_private_key(text.encode(), None)
    users_keys = _users_keys_in(text)
    if not isinstance(ca_key, ec.EllipticCurvePrivateKey):
        raise ValueError("the CA's key is not an elliptic curve key")
    if len(cas) == 1:
        return ClusterFile(cas[0], ca_key, users_keys)
    [bridge] = blocks_in(text, BRIDGE)
    return ClusterFile(cas[0], ca_key, users_keys, cas[1], x509.load_der_x509_certificate(bridge))


def _users_keys_in(text: str) -> tuple[bytes, ...]:
    users_keys = blocks_in(text, USERS_KEY)
    if not users_keys:
        raise ValueError("the secret from which users' access keys are derived is missing")
    return tuple(users_keys)


def _encode_users_keys(users_keys: Iterable[bytes]) -> str:
    return "".join(pem_of(users_key, USERS_KEY) for users_key in users_keys)


def issue(
    cluster: ClusterFile,
    member: str,
    hosts: Iterable[str],
    now: datetime.datetime | None = None,
    lasts: datetime.timedelta = CERTIFICATE_LIFETIME,
) -> IssuedCertificate:
    """Issue a certificate for a member that is also valid for the given names and addresses.

    To tolerate clock skew, its validity starts ``CLOCK_SKEW_MARGIN`` before ``now``. The duration
    ``lasts`` counts from that start.
    """
    now = now or datetime.datetime.now(datetime.UTC)
    names = [
        x509.UniformResourceIdentifier(NODE_URI + member),
        *_general_names(hosts),
    ]
    common_name = f"kvorum node {member}"
    if len(common_name) > COMMON_NAME_MAX:
        common_name = member
    usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    return _sign(cluster, common_name, names, usages, now, lasts)


def _sign(
    cluster: ClusterFile,
    common_name: str,
    names: list[x509.GeneralName],
    usages: list[x509.ObjectIdentifier],
    now: datetime.datetime,
    lasts: datetime.timedelta,
) -> IssuedCertificate:
    """Create a key, and a certificate for it from the cluster's CA."""
    key = ec.generate_private_key(ec.SECP256R1())
    ca_public = cluster.ca_key.public_key()
    certificate = (
        x509.CertificateBuilder()
        .subject_name(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)]))
        .issuer_name(cluster.ca.subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - CLOCK_SKEW_MARGIN)
        .not_valid_after(now - CLOCK_SKEW_MARGIN + lasts)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_usage(signs_certificates=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(ca_public), critical=False
        )
        .sign(cluster.ca_key, hashes.SHA256())
    )
    chain = _text_of(certificate) + ("" if cluster.bridge is None else _text_of(cluster.bridge))
    return IssuedCertificate(chain.encode(), _pem_of(key))


def _text_of(certificate: x509.Certificate) -> str:
    return certificate.public_bytes(serialization.Encoding.PEM).decode()


def encrypt_key(pem: bytes, password: bytes) -> bytes:
    """Return a private key in PEM format, encrypted with a password."""
    return serialization.load_pem_private_key(pem, None).private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.BestAvailableEncryption(password),
    )


def _pem_of(key: PrivateKeyTypes) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )


def _general_names(hosts: Iterable[str]) -> Iterator[x509.GeneralName]:
    for host in dict.fromkeys(hosts):
        try:
            yield x509.IPAddress(ipaddress.ip_address(host))
        except ValueError:
            # Skip a host name that is not a valid DNS name.
            with contextlib.suppress(UnicodeError):
                yield x509.DNSName(host.encode("idna").decode())


def _usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        encipher_only=False,
        decipher_only=False,
    )
