"""A company's CA, which issues good and bad node certificates."""

from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID

from kvorum.server.tls.certificates import ClusterFile


def write_certificate(
    file: Path,
    authority: ClusterFile,
    days: tuple[float, float] = (-1, 90),
    usages: tuple[str, ...] = ("SERVER_AUTH", "CLIENT_AUTH"),
    is_weak: bool = False,
) -> None:
    """Replace ``NAME.crt`` with a certificate and a key for the node NAME."""
    key = (
        rsa.generate_private_key(65537, 1024)
        if is_weak
        else ec.generate_private_key(ec.SECP256R1())
    )
    begins, ends = (datetime.now(UTC) + timedelta(days=offset) for offset in days)
    subject = x509.Name.from_rfc4514_string(f"CN={file.stem}")
    names = [x509.UniformResourceIdentifier(f"kvorum://node/{file.stem}")]
    purposes = [getattr(ExtendedKeyUsageOID, usage) for usage in usages]
    certificate = (
        x509.CertificateBuilder(
            authority.ca.subject, subject, key.public_key(), x509.random_serial_number()
        )
        .not_valid_before(begins)
        .not_valid_after(ends)
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
        .add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
        .sign(authority.ca_key, hashes.SHA256())
    )
    pem = serialization.Encoding.PEM
    private = key.private_bytes(
        pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    replace_file(file, certificate.public_bytes(pem) + private)


def replace_file(file: Path, content: bytes) -> None:
    new = file.with_suffix(".new")
    new.touch(0o600)
    new.write_bytes(content)
    new.replace(file)
