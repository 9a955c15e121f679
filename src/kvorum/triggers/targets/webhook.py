"""Posts changes to a URL as a signed JSON list."""

import hashlib
import http.client
import json
import time
from base64 import b64encode
from collections.abc import Sequence
from datetime import UTC
from email.utils import parsedate_to_datetime
from functools import partial
from math import isfinite
from typing import Any, Final

import msgspec

from kvorum.base.overrides import override
from kvorum.client.arguments import JSON, Codec
from kvorum.errors import Later
from kvorum.model.records.element_json import exact_number
from kvorum.triggers.event import Event
from kvorum.triggers.sources.source import Source
from kvorum.triggers.targets.http_endpoint import QUOTED_BYTES, UNAVAILABLE, HttpEndpoint, TargetUrl
from kvorum.triggers.targets.signature import signature_of
from kvorum.triggers.targets.target import Rejected, Target, Unavailable

RETRY_AFTER_SECONDS_MAX: Final = 3600  # A wrong header must not stop the trigger for days.


class _Number:
    """The text of a number, which a float would round. Unlike ``msgspec.Raw``, it fits in a set."""

    def __init__(self, text: str) -> None:
        self.text = text

    @override
    def __eq__(self, other: object) -> bool:
        return isinstance(other, _Number) and self.text == other.text

    @override
    def __hash__(self) -> int:
        return hash(float(self.text))  # A set must have the same order in each retry.


def _encode_number(value: object) -> msgspec.Raw:
    if not isinstance(value, _Number):
        raise TypeError(f"a value of type {type(value).__name__} cannot be sent as JSON")
    # Many receivers could not parse a number beyond the range of a float.
    return exact_number(value.text if isfinite(float(value.text)) else "null")


# The codec for values that a webhook receives as JSON.
EXACT_JSON: Final[Codec[Any]] = Codec(
    JSON.encode, partial(json.loads, parse_float=_Number), JSON.content_type
)


class WebhookTarget(Target):
    """Sends one POST for each batch."""

    def __init__(
        self, url: TargetUrl, keys: Sequence[bytes], source: Source, timeout_seconds: float
    ) -> None:
        self._endpoint = HttpEndpoint(url, timeout_seconds)
        self._keys = keys
        self._resume_at = 0.0  # The monotonic time that the last Retry-After has named.
        self._source = source

    @override
    def deliver(self, events: Sequence[Event]) -> None:
        documents = [self._document_of(event) for event in events]
        body = msgspec.json.encode(documents, enc_hook=_encode_number)
        message_id = "msg_" + hashlib.blake2b(body, digest_size=16).hexdigest()
        timestamp = str(int(time.time()))
        headers = {
            "Webhook-Id": message_id,
            "Webhook-Timestamp": timestamp,
            "Webhook-Signature": " ".join(
                signature_of(key, message_id, timestamp, body) for key in self._keys
            ),
        }
        with self._endpoint.post(body, headers) as response:
            if 200 <= response.status < 300:
                return
            pause = retry_after_seconds(response.getheader("Retry-After", ""), time.time())
            self._resume_at = time.monotonic() + pause
            try:
                text = response.read(QUOTED_BYTES).decode("utf-8", "replace").strip()
            except (OSError, http.client.HTTPException) as error:
                text = f"(the body cannot be read: {error})"
        problem = f"the webhook responded with {response.status} {response.reason}"
        problem += f": {text!r}" if text else ""
        if response.status == http.HTTPStatus.TOO_MANY_REQUESTS:
            raise Later(problem)
        raise Unavailable(problem) if response.status in UNAVAILABLE else Rejected(problem)

    @override
    def take_requested_pause_us(self) -> int:
        resume_at, self._resume_at = self._resume_at, 0.0
        return max(0, int((resume_at - time.monotonic()) * 1_000_000))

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


def retry_after_seconds(header: str, now: float) -> float:
    """Parse ``Retry-After``, which is a number of seconds or a date. Anything else counts as 0."""
    try:
        seconds = float(header)
    except ValueError:
        try:
            moment = parsedate_to_datetime(header)
        except (ValueError, OverflowError):
            return 0
        seconds = moment.replace(tzinfo=moment.tzinfo or UTC).timestamp() - now
    return min(seconds, RETRY_AFTER_SECONDS_MAX) if seconds > 0 else 0


def _key_field(name: str, key: bytes) -> dict[str, str]:
    try:
        return {name: key.decode()}
    except UnicodeDecodeError:
        return {f"{name}_base64": b64encode(key).decode()}
