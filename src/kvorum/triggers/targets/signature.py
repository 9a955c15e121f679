"""Signs webhook requests as the Standard Webhooks specification describes, and verifies them."""

import binascii
import hmac
import time
from base64 import b64decode, b64encode
from collections.abc import Iterable
from typing import Final, Protocol

from kvorum.errors import BadRequest

ENCODED_PREFIX: Final = b"whsec_"
SECRET_BYTES_MIN: Final = 16
TOLERANCE_SECONDS: Final = 300


class Headers(Protocol):
    """The headers of a request, as a dict or as any web framework presents them."""

    def items(self) -> Iterable[tuple[str, str]]: ...


def signing_key(secret: bytes | str) -> bytes:
    """Return the key for a secret, which is ``whsec_`` followed by base64, or any other text."""
    key = (secret.encode() if isinstance(secret, str) else secret).strip()
    if key.startswith(ENCODED_PREFIX):
        try:
            key = b64decode(key.removeprefix(ENCODED_PREFIX), validate=True)
        except binascii.Error:
            raise BadRequest(
                "the webhook secret has invalid base64 after the prefix 'whsec_'"
            ) from None
    if len(key) < SECRET_BYTES_MIN:
        raise BadRequest(
            f"the webhook secret must have at least {SECRET_BYTES_MIN} bytes; create one with: "
            'echo "whsec_$(openssl rand -base64 32)"'
        )
    return key


def signature_of(key: bytes, message_id: str, timestamp: str, body: bytes) -> str:
    signed = f"{message_id}.{timestamp}.".encode("utf-8", "replace") + body
    return "v1," + b64encode(hmac.digest(key, signed, "sha256")).decode()


def verify_webhook(secret: bytes | str, headers: Headers, body: bytes) -> bool:
    """Return whether a request was signed with this secret within the last five minutes.

    ``secret`` is the content of the trigger's secret file, and ``body`` is the unparsed body.
    """
    key = signing_key(secret)
    given = {name.lower(): value for name, value in headers.items()}
    timestamp = given.get("webhook-timestamp", "")
    try:
        if abs(int(time.time()) - int(timestamp)) > TOLERANCE_SECONDS:
            return False
    except ValueError:
        return False
    expected = signature_of(key, given.get("webhook-id", ""), timestamp, body).encode()
    return any(
        hmac.compare_digest(expected, signature.encode("utf-8", "replace"))
        for signature in given.get("webhook-signature", "").split()
    )
