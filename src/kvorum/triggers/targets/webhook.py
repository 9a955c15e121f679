"""Posts changes to a URL as a signed JSON list."""

import hashlib
import http.client
import ssl
import time
from base64 import b64encode
from collections.abc import Sequence
from contextlib import closing
from typing import Any, Final, NamedTuple, Self
from urllib.parse import urlsplit

import msgspec

from kvorum import __version__
from kvorum.errors import BadRequest, Later
from kvorum.overrides import override
from kvorum.triggers.event import Event
from kvorum.triggers.sources.source import Source
from kvorum.triggers.targets.signature import signature_of
from kvorum.triggers.targets.target import Rejected, Target

UNAVAILABLE: Final = frozenset((408, 429, 502, 503, 504))
QUOTED_BYTES: Final = 200  # How much of an error response goes into the dead letter.


class WebhookUrl(NamedTuple):
    """A validated URL."""

    is_https: bool
    host: str
    port: int
    path: str  # Includes the query.

    @classmethod
    def parse(cls, url: str) -> Self:
        """Raises ``BadRequest``, whose message leaves out the URL because it may hold a token."""
        try:
            parts = urlsplit(url)
            port = parts.port
        except ValueError as error:
            raise BadRequest(f"the URL is not valid: {error}") from None
        if parts.scheme not in ("http", "https") or not parts.hostname:
            raise BadRequest("the URL must begin with http:// or https:// and a host name")
        if parts.username is not None:
            raise BadRequest(
                "the URL must not contain credentials; the receiver should authenticate each "
                "request by its signature instead"
            )
        if not all("!" <= character <= "~" for character in url):
            raise BadRequest(
                "the URL must be ASCII without spaces; percent-encode spaces and non-ASCII "
                "characters"
            )
        is_https = parts.scheme == "https"
        path = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
        return cls(is_https, parts.hostname, port or (443 if is_https else 80), path)


class WebhookTarget(Target):
    """Sends one POST for each batch. Redirects are not followed, and proxies are not used."""

    def __init__(self, url: WebhookUrl, key: bytes, source: Source, timeout_seconds: float) -> None:
        self._url = url
        self._key = key
        self._source = source
        self._timeout_seconds = timeout_seconds
        self._tls = ssl.create_default_context() if url.is_https else None

    @override
    def deliver(self, events: Sequence[Event]) -> None:
        body = msgspec.json.encode([self._document_of(event) for event in events])
        message_id = "msg_" + hashlib.blake2b(body, digest_size=16).hexdigest()
        timestamp = str(int(time.time()))
        headers = {
            "Content-Type": "application/json",
            "User-Agent": f"kvorum/{__version__}",
            "Webhook-Id": message_id,
            "Webhook-Timestamp": timestamp,
            "Webhook-Signature": signature_of(self._key, message_id, timestamp, body),
        }
        try:
            with closing(self._connection()) as connection:
                connection.request("POST", self._url.path, body, headers)
                with connection.getresponse() as response:
                    if 200 <= response.status < 300:
                        return
                    text = response.read(QUOTED_BYTES).decode("utf-8", "replace")
        except (OSError, http.client.HTTPException) as error:
            raise Later(f"no response from {self._url.host}:{self._url.port}: {error}") from None
        problem = f"the webhook responded with {response.status} {response.reason}"
        problem += f": {text.strip()!r}" if text.strip() else ""
        raise Later(problem) if response.status in UNAVAILABLE else Rejected(problem)

    def _connection(self) -> http.client.HTTPConnection:
        host, port, timeout = self._url.host, self._url.port, self._timeout_seconds
        if self._tls is None:
            return http.client.HTTPConnection(host, port, timeout=timeout)
        return http.client.HTTPSConnection(host, port, timeout=timeout, context=self._tls)

    def _document_of(self, event: Event) -> dict[str, Any]:
        change = self._source.change_of(event)
        document = {
            "id": event.id,
            "table": self._source.table,
            **_key_field("key", event.key),
            **_key_field("sort_key", event.sort_key),
            "index": event.index,  # A string, because JavaScript would round the number.
            "deleted": event.deleted,
            "expired": event.expired,
        }
        if self._source.has_siblings:
            document["values"] = change.values
        else:
            document["value"] = change.value
        if event.old_value is not None:
            document["old_value"] = change.old_value
        return document


def _key_field(name: str, key: bytes) -> dict[str, str]:
    try:
        return {name: key.decode()}
    except UnicodeDecodeError:
        return {f"{name}_base64": b64encode(key).decode()}
