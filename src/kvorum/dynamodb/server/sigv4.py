"""Verifies AWS Signature Version 4, with which SDKs authenticate on a cluster that has users.

The access key id names a user and one of its keys, such as ``shop.1``, and the secret access key is
that key. Every node can derive the key and therefore the signature, so the API needs no secrets of
its own.
"""

import hmac
import re
from collections.abc import Callable
from datetime import UTC, datetime
from functools import lru_cache
from hashlib import sha256
from typing import Final, NamedTuple

from kvorum.api.http.headers import Headers
from kvorum.dynamodb.operations.errors import Failure

ALGORITHM: Final = "AWS4-HMAC-SHA256"
# Headers that must be signed, so that a request cannot be replayed to another host or as another
# operation.
REQUIRED_SIGNED_HEADERS: Final = ("host", "x-amz-target")
# Maximum difference between the clocks of the client and the node.
CLOCK_SKEW_MAX_SECONDS: Final = 15 * 60
# Number of cached signing keys. There is one for each access key, day and region.
SIGNING_KEYS_CACHED: Final = 1000
_SCOPE: Final = re.compile(r"(.+)/(([0-9]{8})/[^/]+/dynamodb/aws4_request)")


class Signature(NamedTuple):
    """A request's access key id, and a function that tests whether a key signed the request."""

    login: str
    is_by: Callable[[str], bool]


def signature_of(headers: Headers, digest: str, now: float) -> Signature:
    """Parse the signature of a POST request to ``/`` whose body has the SHA-256 hash ``digest``.

    Raises ``Failure`` if the signature is missing or malformed, or if its time is too far from
    ``now``.
    """
    header = headers.get(b"authorization", b"").decode("latin-1").strip()
    date = headers.get(b"x-amz-date", b"").decode("latin-1")
    parts = _parse_authorization(header, date)
    scope = _SCOPE.fullmatch(parts["Credential"])
    if scope is None or scope[3] != date[:8]:
        raise _invalid(
            "Credential must have the form ACCESS_KEY_ID/YYYYMMDD/REGION/dynamodb/aws4_request, "
            "and its date must match X-Amz-Date"
        )
    _check_time(date, now)
    names = parts["SignedHeaders"].split(";")
    for name in REQUIRED_SIGNED_HEADERS:
        if name not in names:
            raise _invalid(f"'{name}' must be a 'SignedHeader' in the AWS Authorization.")
    canonical_headers = [f"{name}:{_canonical_header_value(headers, name)}" for name in names]
    request = "\n".join(["POST", "/", "", *canonical_headers, "", parts["SignedHeaders"], digest])
    hashed = sha256(request.encode("latin-1")).hexdigest()
    text = "\n".join([ALGORITHM, date, scope[2], hashed]).encode("latin-1")

    def is_by(key: str) -> bool:
        expected = hmac.digest(_signing_key(key, scope[2]), text, "sha256").hex()
        return hmac.compare_digest(expected.encode(), parts["Signature"].encode("latin-1"))

    return Signature(scope[1], is_by)


def _parse_authorization(header: str, date: str) -> dict[str, str]:
    """Parse the ``Authorization`` header. Raises ``Failure`` if a parameter is missing."""
    if not header:
        text = "Request is missing Authentication Token"
        raise Failure("MissingAuthenticationTokenException", text)
    algorithm, _, rest = header.partition(" ")
    parts = dict(part.strip().partition("=")[::2] for part in rest.split(","))
    faults = [
        f"Authorization header requires '{part}' parameter."
        for part in ("Credential", "Signature", "SignedHeaders")
        if not parts.get(part)
    ]
    if not date:
        faults.append("Authorization header requires existence of a 'X-Amz-Date' header.")
    if algorithm != ALGORITHM:
        faults = [f"Unsupported AWS 'algorithm': '{algorithm}' (only {ALGORITHM} for now)."]
    if faults:
        raise Failure("IncompleteSignatureException", " ".join(faults))
    return parts


def _canonical_header_value(headers: Headers, name: str) -> str:
    return " ".join(headers.get(name.encode("latin-1"), b"").decode("latin-1").split())


def _check_time(date: str, now: float) -> None:
    """Reject a request whose signing time is far from ``now``, because it may be a replay."""
    try:
        signed = datetime.strptime(date, "%Y%m%dT%H%M%SZ").replace(tzinfo=UTC).timestamp()
    except ValueError:
        text = f"Date must be in ISO-8601 'basic format'. Got '{date}'."
        raise Failure("IncompleteSignatureException", text) from None
    if abs(signed - now) > CLOCK_SKEW_MAX_SECONDS:
        node_time = datetime.fromtimestamp(now, UTC).strftime("%Y%m%dT%H%M%SZ")
        raise _invalid(
            f"Signature expired: {date} is over 15 min. from {node_time}, the node's time"
        )


def _invalid(text: str) -> Failure:
    return Failure("InvalidSignatureException", text)


@lru_cache(SIGNING_KEYS_CACHED)
def _signing_key(key: str, scope: str) -> bytes:
    """Derive the key that signs all requests of one access key on one day in one region."""
    signing = b"AWS4" + key.encode()
    for part in scope.split("/"):
        signing = hmac.digest(signing, part.encode("latin-1"), "sha256")
    return signing
