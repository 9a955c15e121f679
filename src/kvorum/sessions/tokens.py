"""Keeps a session's token out of the table, and binds the session to its application.

A session is stored under a hash of its token, so a listing or a backup contains nothing that a
browser could log in with. Its map has a signature of that hash, made with the application's secret
key. The hash does not depend on the secret key, so that a session stays in one map while the key is
rotated. Overlapping requests and logouts would otherwise miss a session that has just moved.
"""

import hashlib
import hmac
from collections.abc import Iterable
from typing import Final

TOKEN_LENGTH_MAX: Final = 250
# Distinguishes these signatures from the application's other uses of its secret key.
PURPOSE: Final = b"kvorum.sessions:"


def is_valid_token(token: str | None) -> bool:
    """Return whether a session can have this token. A browser can send any text as its cookie."""
    return token is not None and 0 < len(token) <= TOKEN_LENGTH_MAX and token.isascii()


def key_of(token: str) -> str:
    """Return the key under which the session of a valid token is stored."""
    return hashlib.sha256(token.encode()).hexdigest()


class SecretKeys:
    """An application's secret key, and the earlier ones whose sessions it still accepts."""

    __slots__ = ("_secrets",)

    def __init__(self, current: str | bytes, fallbacks: Iterable[str | bytes] = ()) -> None:
        self._secrets = [
            secret.encode() if isinstance(secret, str) else secret
            for secret in (current, *fallbacks)
        ]

    def sign(self, key: str) -> bytes:
        """Return the signature of a session's key, as a JSON string."""
        return _signature(self._secrets[0], key)

    def have_signed(self, key: str, signature: bytes) -> bool:
        return any(
            hmac.compare_digest(_signature(secret, key), signature) for secret in self._secrets
        )


def _signature(secret: bytes, key: str) -> bytes:
    return b'"%b"' % hmac.digest(secret, PURPOSE + key.encode(), "sha256").hex().encode()
