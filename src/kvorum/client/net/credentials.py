"""How a client reaches a cluster: its addresses, and whether and with which CA it speaks TLS.

An address ``kvorum://HOST:PORT,HOST:PORT/?ca=...`` has all of it in one text. With plain addresses
a file may name the CA: ``ca.pem``, or the cluster's own ``cluster.pem``.

All of these are long texts that people copy from terminals, mails and secret stores. What that adds
is passed over; if anything is missing, the error asks whether all of it was copied.
"""

import re
from binascii import a2b_base64, b2a_base64
from typing import TYPE_CHECKING, Final, NamedTuple

from kvorum.client.net.addresses import COPIED, Address, parse_addresses
from kvorum.errors import BadRequest, SettingsInvalid
from kvorum.text_encoding import as_utf8, from_base64url, to_base64url

if TYPE_CHECKING:
    from kvorum.client.net.tls import Trust

SCHEME: Final = "kvorum://"
SECURE_VARIABLE: Final = "KVORUM_SECURE"
# Kinds of blocks in a ``cluster.pem``.
USERS_KEY: Final = "KVORUM USERS KEY"  # by which new logins are made; the present one comes first
# Certificates that nobody is to take for a CA, so they stand in files under names of their own.
BRIDGE: Final = "KVORUM BRIDGE"  # for a new CA, signed by the old one
NODE: Final = "KVORUM NODE CERTIFICATE"  # with a bridge behind it, if there is one
KEY_LENGTH: Final = 27  # of a login, in characters
USERS_KEY_BYTES: Final = 32
CA_NAME: Final = "kvorum cluster "  # and a number: the subject of a cluster's own CA
# Its last line may have lost something, or be missing.
_BLOCK: Final = re.compile(
    r"-+BEGIN ([A-Z0-9 ]+)-+((?:[^-]+|-(?!-))*)(?:-+(?!-*BEGIN)[A-Z0-9 ]*-*)?"
)
_PART_OF_LINE: Final = re.compile("--[A-Z]|[A-Z]--")  # that begins or ends a block
_WRAPPED: Final = re.compile(r"\s*[\r\n]\s*")
_AROUND: Final = " \t\r\n\"'`<>"


class Login(NamedTuple):
    """The nodes, the CA and the key that a login names."""

    addresses: list[Address]
    secure: bool = False  # it speaks TLS
    ca: bytes = b""  # the cluster's CA certificates, in DER; empty: those that the system trusts
    user: str = ""  # and the number of the key, as ``shop.1``
    key: str = ""

    def __repr__(self) -> str:
        return f"Login({self.addresses}, secure={self.secure})"  # Tracebacks show no key.

    def trust(self) -> "Trust | None":
        """Return whom the client accepts; None if it speaks no TLS."""
        if not self.secure:
            return None
        from kvorum.client.net.tls import Trust  # Here, as most clients do without ssl.

        return Trust(self.ca)


def is_login(text: str) -> bool:
    """Return whether a text is a ``kvorum://`` address."""
    return _unwrapped(text).startswith(SCHEME)


def _unwrapped(text: str) -> str:
    return _WRAPPED.sub("", text.strip(_AROUND))


def read_login(given: str | list[str] | tuple[str, ...], secure_file: str = "") -> Login:
    """Read addresses, or one ``kvorum://`` address; ``secure_file`` has the CA for the former."""
    if isinstance(given, list | tuple) and SCHEME in "".join(map(str, given)):
        if len(given) > 1:
            raise BadRequest(f"a {SCHEME} address has all nodes in it: give it alone")
        given = given[0]
    if isinstance(given, str) and is_login(given):
        return _read_url(_unwrapped(given).removeprefix(SCHEME))
    addresses = parse_addresses(given)
    if not secure_file:
        return Login(addresses)
    text = _read_pem(secure_file)
    ca = b"".join(blocks_in(text))
    users_keys = blocks_in(text, USERS_KEY)
    if not users_keys:
        if "PRIVATE KEY" in text and CA_NAME.encode() in ca:
            raise SettingsInvalid(f"{secure_file} is cut short: {COPIED}")
        return Login(addresses, True, ca)
    from kvorum.model.users import OWNER, key_of  # Here, as most clients do without.

    # While there are two keys, some nodes may only know the old one, which is the last.
    return Login(addresses, True, ca, OWNER, key_of(users_keys[-1], OWNER, 0))


def read_users_key(file: str) -> bytes:
    """Return the key in a ``cluster.pem`` by which new logins are made."""
    users_keys = blocks_in(_read_pem(file), USERS_KEY)
    if not users_keys:
        raise SettingsInvalid(f"{file} has no key of users: name the cluster.pem of your cluster")
    return users_keys[0]


def read_ca(file: str) -> list[bytes]:
    """Return the CA certificates, in DER, of a ``cluster.pem`` or ``ca.pem``."""
    return lasting_ca(_read_pem(file))


def lasting_ca(text: str) -> list[bytes]:
    """Return the CA certificates, in DER, that clients are to trust from now on.

    While the CA is changed, the old one is not among them: its key may be in a thief's hands.
    """
    found = blocks_in(text)
    is_changed = f"BEGIN {BRIDGE}" in text or text.count(f"BEGIN {NODE}") > 1
    return found[:1] if is_changed else found


def _read_pem(file: str) -> str:
    """Return the text of a file that has certificates."""
    try:
        text = read_pem(file)
    except OSError as error:
        raise SettingsInvalid(f"{file}: {error.strerror}; {SECURE_VARIABLE} names it") from None
    if not blocks_in(text):
        raise SettingsInvalid(
            f"{file} has no certificate: name the cluster.pem of your cluster, "
            "or the ca.pem that kvorum secure ca prints"
        )
    return text


def read_pem(file: str) -> str:
    """Return the blocks of a PEM file as they were before they were copied.

    Raises ``SettingsInvalid`` if some of a block is missing.
    """
    with open(file, "rb") as opened:
        data = opened.read()
    try:
        # Secret stores and JSON write the end of a line as \\n.
        text = as_utf8(data).decode("ascii", "replace").replace("\\r", "").replace("\\n", "\n")
        blocks = [_whole_block(found) for found in _BLOCK.finditer(text)]
        if _PART_OF_LINE.search(_BLOCK.sub("", text)):
            raise ValueError("there is part of another block")
    except ValueError:
        raise SettingsInvalid(f"{file} is cut short, or damaged: {COPIED}") from None
    return "".join(blocks)


def _whole_block(found: re.Match[str]) -> str:
    """Return a block of PEM text; raises ``ValueError`` if it is not whole."""
    label, text = found.groups()
    if ":" in text:
        return found[0] + "\n"  # Headers say how it is encrypted.
    digits = re.sub(r"[^A-Za-z0-9+/]", "", text)
    data = a2b_base64(digits + "=" * (-len(digits) % 4))
    if label != USERS_KEY:
        data = _first_der(data)
    elif len(data) != USERS_KEY_BYTES:
        raise ValueError("a key for users is cut short")
    return pem_of(data, label)


def _first_der(data: bytes) -> bytes:
    """Return the first of some texts in DER; raises ``ValueError`` if it is cut short.

    Each has its length behind the first byte, in as many bytes as that says.
    """
    if len(data) > 1:
        more = data[1] & 0x7F if data[1] & 0x80 else 0
        size = 2 + more + (int.from_bytes(data[2 : 2 + more], "big") if more else data[1])
        if len(data) >= size:
            return data[:size]
    raise ValueError("it is cut short")


def blocks_in(text: str, label: str = "CERTIFICATE") -> list[bytes]:
    """Return what the blocks of one kind in a PEM text hold: of certificates, their DER."""
    parts = text.split(f"-----BEGIN {label}-----")[1:]
    return [a2b_base64(part.partition("-")[0]) for part in parts]


def pem_of(data: bytes, label: str = "CERTIFICATE") -> str:
    """Return the PEM text of a certificate, or something else, in DER."""
    text = b2a_base64(data, newline=False).decode()
    lines = [text[start : start + 64] for start in range(0, len(text), 64)]
    return "\n".join([f"-----BEGIN {label}-----", *lines, f"-----END {label}-----", ""])


def login_url(addresses: str, ca: bytes, user: str = "", key: str = "") -> str:
    """Return the ``kvorum://`` address for nodes of a cluster with this CA, with a login."""
    login = f"{user}:{key}@" if user else ""
    return f"{SCHEME}{login}{addresses}/?ca={to_base64url(ca).decode()}"


def _read_url(text: str) -> Login:
    # No error quotes the text: the key stands in it.
    nodes, _, rest = text.partition("/")
    login, at, nodes = nodes.rpartition("@")
    user, _, key = "".join(login.split()).partition(":")
    if at and not (user and key):
        raise BadRequest(f"a {SCHEME} address has NAME:KEY before @: {COPIED}")
    if at and len(key) < KEY_LENGTH:
        raise BadRequest(f"the key in the address is cut short: {COPIED}")
    name, _, ca = "".join(rest.split()).removeprefix("?").partition("=")
    if rest and not (name == "ca" and ca):
        raise BadRequest(f"a {SCHEME} address ends with /?ca=..., or behind its nodes: {COPIED}")
    try:
        left = der = from_base64url(ca.encode())
        while left:
            left = left[len(_first_der(left)) :]
    except ValueError:
        raise BadRequest(f"the CA in the address is damaged: {COPIED}") from None
    try:
        return Login(parse_addresses(nodes), True, der, user, key)
    except BadRequest as error:
        if at:
            raise BadRequest(f"{error}: {COPIED}") from None
        # Without its end a login looks like an address, whose port would be the key.
        raise BadRequest(
            f"a {SCHEME} address has HOST:PORT or NAME:KEY@HOST:PORT: {COPIED}"
        ) from None
