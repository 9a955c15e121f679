"""Parses what a client needs to connect: node addresses, the CA for TLS, and credentials.

A connection URL, ``kvorum://USER:KEY@HOST:PORT,HOST:PORT/?ca=...``, contains all of these. With
plain addresses, the CA can come from a file: ``ca.pem``, or the cluster's ``cluster.pem``.

Users copy these long texts from terminals, emails and secret stores. A text that lost a part or was
reformatted on the way is not repaired, and the error suggests an incomplete copy.
"""

import re
from binascii import a2b_base64, b2a_base64
from typing import TYPE_CHECKING, Final, NamedTuple

from kvorum.base.bounded_input import read_file
from kvorum.base.overrides import override
from kvorum.base.text_encoding import bare, encoding_of, from_base64url, to_base64url
from kvorum.client.net.addresses import COPY_ADVICE, Address, parse_addresses
from kvorum.errors import BadRequest, SettingsInvalid

if TYPE_CHECKING:
    from kvorum.client.net.tls import Trust

SCHEME: Final = "kvorum://"
# The label of the PEM blocks in ``cluster.pem`` that hold the secrets from which users' keys are
# derived. The block with the current secret comes first.
USERS_KEY: Final = "KVORUM USERS KEY"
# The PEM label of the new CA's certificate, signed by the old CA, which exists during a CA
# rotation. This label and the next are nonstandard, so that no program mistakes these certificates
# for a trusted CA.
BRIDGE: Final = "KVORUM BRIDGE"
# The PEM label of a node's certificate. If there is a cross-signed CA certificate, it follows the
# node's certificate.
NODE: Final = "KVORUM NODE CERTIFICATE"
KEY_LENGTH: Final = 27  # The length of a user's key, in characters.
USERS_KEY_BYTES: Final = 32
CA_NAME: Final = "kvorum cluster "  # The subject of a cluster's own CA is this prefix and a number.
# Matches a complete PEM block. Only an encrypted key has headers.
_BLOCK: Final = re.compile(
    r"-----BEGIN ([A-Z0-9 ]+)-----\n(?:[\w-]+: .*\n)*[A-Za-z0-9+/=\n]*-----END \1-----"
)
_PART_OF_LINE: Final = re.compile("--[A-Z]|[A-Z]--")  # Matches a fragment of a BEGIN or END line.


class ConnectionConfig(NamedTuple):
    """The addresses, CA and credentials with which a client connects."""

    addresses: list[Address]
    secure: bool = False  # Whether to use TLS.
    ca: bytes = b""  # The cluster's CA certificates in DER, or empty to trust the system's CAs.
    user: str = ""  # The user's name and key number, such as ``shop.1``.
    key: str = ""
    # During a rotation of the cluster's secret, the key that will replace ``key``.
    next_key: str = ""

    @override
    def __repr__(self) -> str:
        # Omit the key, so that it does not appear in tracebacks.
        return f"Login({self.addresses}, secure={self.secure})"

    def trust(self) -> "Trust | None":
        """Return the TLS configuration, or None if the client does not use TLS."""
        if not self.secure:
            return None
        # Imported here so that clients without TLS do not load ssl.
        from kvorum.client.net.tls import Trust

        return Trust(self.ca, self.next_key)


def is_connection_url(text: str) -> bool:
    """Return whether a text is a ``kvorum://`` connection URL."""
    return bare(text).startswith(SCHEME)


def read_connection_config(
    given: str | list[str] | tuple[str, ...], secure_file: str = ""
) -> ConnectionConfig:
    """Parse a connection URL, or plain addresses whose CA is in ``secure_file``."""
    if isinstance(given, list | tuple) and SCHEME in "".join(map(str, given)):
        if len(given) > 1:
            raise BadRequest(
                f"a {SCHEME} URL already lists all nodes, so it cannot be combined with other "
                "addresses"
            )
        given = given[0]
    if isinstance(given, str) and is_connection_url(given):
        return _read_url(bare(given).removeprefix(SCHEME))
    addresses = parse_addresses(given)
    if not secure_file:
        return ConnectionConfig(addresses)
    text = _read_pem(secure_file)
    ca = b"".join(blocks_in(text))
    users_keys = blocks_in(text, USERS_KEY)
    if not users_keys:
        if "PRIVATE KEY" in text and CA_NAME.encode() in ca:
            raise SettingsInvalid(f"{secure_file} is truncated: {COPY_ADVICE}")
        return ConnectionConfig(addresses, True, ca)
    # Imported here because most clients do not need it.
    from kvorum.model.users import OWNER, key_of

    # The oldest secret is last in the file. During a rotation, the client sends the key from that
    # secret, because some nodes might not know the new one yet. It only proves that it also has the
    # new key, because a thief of the old CA can still pose as a node.
    keys = [key_of(secret, OWNER, 0) for secret in users_keys]
    return ConnectionConfig(addresses, True, ca, OWNER, keys[-1], keys[0] if keys[1:] else "")


def read_users_key(file: str) -> bytes:
    """Return the current secret from a ``cluster.pem``. Users' keys are derived from it."""
    users_keys = blocks_in(_read_pem(file), USERS_KEY)
    if not users_keys:
        raise SettingsInvalid(
            f"{file} has no secret for users' access keys: use the cluster.pem of your cluster"
        )
    return users_keys[0]


def read_ca(file: str) -> list[bytes]:
    """Return the CA certificates, in DER, of a ``cluster.pem`` or ``ca.pem``."""
    return lasting_ca(_read_pem(file))


def lasting_ca(text: str) -> list[bytes]:
    """Return the CA certificates, in DER, that clients should trust from now on.

    During a CA rotation the old CA is excluded, because its key may have been stolen.
    """
    certificates = blocks_in(text)
    is_rotating = f"BEGIN {BRIDGE}" in text or text.count(f"BEGIN {NODE}") > 1
    return certificates[:1] if is_rotating else certificates


def _read_pem(file: str) -> str:
    """Return the text of a PEM file. Raises ``SettingsInvalid`` if the file has no certificate."""
    if is_connection_url(str(file)):
        raise SettingsInvalid(
            "KVORUM_SECURE or the secure option must be the path of a file, but is a "
            "connection URL. Put the URL into KVORUM_NODES, or pass it as the address"
        )
    try:
        text = read_pem(file)
    except OSError as error:
        raise SettingsInvalid(
            f"{file}: {error.strerror}; check the path in KVORUM_SECURE or the secure option"
        ) from None
    if not blocks_in(text):
        raise SettingsInvalid(
            f"{file} has no certificate: use the cluster.pem of your cluster, or the ca.pem that "
            "`kvorum secure ca` prints"
        )
    return text


def read_pem(file: str) -> str:
    """Return the blocks of a PEM file. Raises ``SettingsInvalid`` if one of them is damaged."""
    data = read_file(file)
    try:
        # A remark between the blocks can be in any code page.
        lines = data.decode(encoding_of(data), "replace").splitlines()
        text = "\n".join(map(str.strip, lines))
        if _PART_OF_LINE.search(_BLOCK.sub("", text)):
            raise ValueError("a BEGIN or END line belongs to no complete block")
        blocks = list(_BLOCK.finditer(text))
        for block in blocks:
            if ":" not in block[0]:
                [content] = blocks_in(block[0], block[1])
                if block[1] == USERS_KEY and len(content) != USERS_KEY_BYTES:
                    raise ValueError("the secret for users' access keys is incomplete")
                if block[1].endswith("CERTIFICATE") and _is_truncated(content):
                    raise ValueError("a part of a certificate is missing")
    except ValueError as error:
        raise SettingsInvalid(
            f"{file} is truncated or damaged ({error}): {COPY_ADVICE}, with its line breaks"
        ) from None
    return "".join(f"{block[0]}\n" for block in blocks)


def _is_truncated(certificate: bytes) -> bool:
    """Return whether a certificate is shorter than its DER header says.

    The second byte is the length. If its high bit is set, it is the number of length bytes instead.
    """
    first = int.from_bytes(certificate[1:2], "big")
    start = 2 + (first & 0x7F if first & 0x80 else 0)
    length = int.from_bytes(certificate[2:start], "big") if first & 0x80 else first
    return len(certificate) < start + length


def blocks_in(text: str, label: str = "CERTIFICATE") -> list[bytes]:
    """Return the decoded contents of the PEM blocks with this label. Certificates are in DER."""
    parts = text.split(f"-----BEGIN {label}-----")[1:]
    return [a2b_base64(part.partition("-")[0]) for part in parts]


def pem_of(data: bytes, label: str = "CERTIFICATE") -> str:
    """Return a PEM block with this label that contains ``data``."""
    text = b2a_base64(data, newline=False).decode()
    lines = [text[start : start + 64] for start in range(0, len(text), 64)]
    return "\n".join([f"-----BEGIN {label}-----", *lines, f"-----END {label}-----", ""])


def format_connection_url(addresses: str, ca: bytes, user: str = "", key: str = "") -> str:
    """Return the ``kvorum://`` connection URL for these nodes, CA and optional credentials."""
    credentials = f"{user}:{key}@" if user else ""
    return f"{SCHEME}{credentials}{addresses}/?ca={to_base64url(ca).decode()}"


def _read_url(text: str) -> ConnectionConfig:
    # Errors must not quote the URL, because it contains the key.
    if re.search(r"(?<![,\s])\s++(?!,)", text):  # Spaces may surround the commas between nodes.
        raise BadRequest(
            f"the connection URL contains a space or line break: {COPY_ADVICE}, as one line"
        )
    nodes, _, rest = text.partition("/")
    credentials, at, nodes = nodes.rpartition("@")
    user, _, key = credentials.partition(":")
    if at and not (user and key):
        raise BadRequest(f"a {SCHEME} URL must have NAME:KEY before the @: {COPY_ADVICE}")
    if at and len(key) < KEY_LENGTH:
        raise BadRequest(f"the access key in the connection URL is truncated: {COPY_ADVICE}")
    name, _, ca = rest.removeprefix("?").partition("=")
    if rest and not (name == "ca" and ca):
        raise BadRequest(
            f"a {SCHEME} URL must end after its node addresses, or with a CA certificate in the "
            f"form '/?ca=...': {COPY_ADVICE}"
        )
    try:
        der = from_base64url(ca.encode())
    except ValueError:
        raise BadRequest(
            f"the CA certificate in the connection URL is damaged: {COPY_ADVICE}"
        ) from None
    try:
        return ConnectionConfig(parse_addresses(nodes), True, der, user, key)
    except BadRequest as error:
        if at:
            raise BadRequest(f"{error}: {COPY_ADVICE}") from None
        # Do not quote the address in the error. If the URL was truncated before the @, then
        # NAME:KEY was parsed as HOST:PORT, and the error would reveal the key.
        raise BadRequest(
            f"a {SCHEME} URL must contain HOST:PORT or NAME:KEY@HOST:PORT: {COPY_ADVICE}"
        ) from None
