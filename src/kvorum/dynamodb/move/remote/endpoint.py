"""Sends requests to a DynamoDB endpoint, and retries them. This module needs ``[compare]``.

botocore provides the credentials, the signature and the connections. Its clients are not used,
because converting each attribute would take most of the time of a copy. Items therefore stay in
DynamoDB JSON, with binary values in Base64.
"""

import re
import socket
import time
import zlib
from collections.abc import Callable
from functools import cached_property
from threading import Event
from typing import Any, Final
from urllib.parse import urlsplit

import msgspec
from botocore import exceptions
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.httpsession import URLLib3Session
from botocore.session import Session
from botocore.utils import get_environ_proxies

from kvorum.base.backoff import Backoff
from kvorum.base.reporting import Reporter
from kvorum.base.retry import PROGRESS_TIMEOUT_SECONDS
from kvorum.dynamodb.move.remote.errors import IN_DOUBT_SECONDS, RequestFailed, Stopped
from kvorum.errors import SettingsInvalid
from kvorum.model.dynamodb_names import COPY_HEADER

CONNECTIONS: Final = 256
TIMEOUTS_SECONDS: Final = (5, 30)  # For connecting, and for a response.
REPORT_AFTER_SECONDS: Final = 10.0
THROTTLED: Final = (
    "LimitExceededException",
    "ProvisionedThroughputExceededException",
    "RequestLimitExceeded",
    "ThrottlingException",
)
STREAM_OPERATIONS: Final = ("DescribeStream", "GetRecords", "GetShardIterator")
_AWS_HOST: Final = re.compile(
    r"(?:dynamodb|\d{12}\.ddb)\.(?P<region>[a-z0-9-]+)\.(?P<domain>amazonaws\.com(?:\.cn)?|api\.aws)"
)


class _Transient(Exception):
    """A failed attempt that is worth repeating."""

    def __init__(self, cause: object, name: str = "", is_in_doubt: bool = False) -> None:
        super().__init__(cause)
        self.name = name
        self.is_in_doubt = is_in_doubt  # Whether the endpoint may still apply the request.


def streams_url_of(url: str) -> str:
    """Return the endpoint of a table's stream. In AWS, that is another host."""
    host = _AWS_HOST.fullmatch(urlsplit(url).hostname or "")
    if host is None:
        return url
    service = "streams-dynamodb" if host["domain"] == "api.aws" else "streams.dynamodb"
    return f"https://{service}.{host['region']}.{host['domain']}"


class Endpoint:
    """One endpoint with its credentials. Several threads can use it at once."""

    def __init__(self, option: str, url: str, profile: str, stop: Event, out: Reporter) -> None:
        """Without a profile, use this machine's credentials. Raises ``SettingsInvalid``."""
        self.url = url
        self.out = out  # Also used by the code that works on the endpoint's tables.
        self.streams_url = streams_url_of(url)
        # How long to repeat a failing request.
        self.retry_seconds = PROGRESS_TIMEOUT_SECONDS
        self._stop = stop
        self._responding_urls: set[str] = set()
        self._reported_at = 0.0
        try:
            self._configure(profile)
        except (exceptions.BotoCoreError, exceptions.ClientError, ValueError) as error:
            whose = f"the profile {profile}" if profile else "this machine's credentials"
            raise SettingsInvalid(f"{option} {url} with {whose}: {error}") from None

    def _configure(self, profile: str) -> None:
        parts = urlsplit(self.url)
        if parts.scheme not in ("http", "https") or not parts.hostname:
            raise ValueError("the URL must begin with https:// or http://")
        session = Session(profile=profile or None)
        # A profile's settings come first, because environment variables would apply to both sides.
        settings = session.get_scoped_config() if profile else {}
        # Otherwise, a profile without credentials would silently use those of this machine.
        for provider in ("container-role", "iam-role") if profile else ():
            session.get_component("credential_provider").remove(provider)
        self._credentials = session.get_credentials()
        if self._credentials is None:
            raise ValueError("there are no credentials; add them with `aws configure`")
        host = _AWS_HOST.fullmatch(parts.hostname)
        region = host["region"] if host else settings.get("region")
        self._region = region or session.get_config_variable("region")
        if not self._region:
            raise ValueError("there is no region; set it in the profile, or in AWS_DEFAULT_REGION")
        self._http = URLLib3Session(
            verify=settings.get("ca_bundle") or session.get_config_variable("ca_bundle") or True,
            proxies=get_environ_proxies(self.url),
            timeout=TIMEOUTS_SECONDS,
            max_pool_connections=CONNECTIONS,
            socket_options=[(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)],
        )

    def close(self) -> None:
        self._http.close()

    @property
    def is_kvorum(self) -> bool:
        """Whether the endpoint has kvorum's extensions for copies and streams."""
        return bool(self._description.get("AcceptsUnindexedItems"))

    @property
    def enforces_capacity(self) -> bool:
        """Whether provisioned capacity limits a table. kvorum enforces it only in strict mode."""
        return not self.is_kvorum or bool(self._description.get("EnforcesCapacity"))

    @cached_property
    def _description(self) -> Any:
        try:
            return self.call("DescribeEndpoints", {}, retry_seconds=PROGRESS_TIMEOUT_SECONDS)
        except RequestFailed as error:
            if not error.name:
                raise
            return {}  # kvorum never refuses this operation, whereas an IAM policy may.

    def pause(self, seconds: float) -> None:
        """Sleep. Raises ``Stopped`` as soon as the command is stopping."""
        if self._stop.wait(seconds):
            raise Stopped

    def try_call(self, operation: str, request: dict[str, Any]) -> Any:
        """Ask for optional information. The response is empty if the endpoint does not give it."""
        try:
            return self.call(operation, request, retry_seconds=1)
        except RequestFailed:
            return {}

    def call(
        self,
        operation: str,
        request: dict[str, Any],
        *,
        on_throttled: Callable[[], object] | None = None,
        before_write: Callable[[], object] | None = None,
        retry_seconds: float | None = None,
    ) -> Any:
        """Return the response to a request. Raises ``RequestFailed`` or ``Stopped``.

        ``before_write`` marks a write that must not be applied late. It runs before each attempt.
        """
        url = self.streams_url if operation in STREAM_OPERATIONS else self.url
        body, backoff, began = msgspec.json.encode(request), Backoff(), time.monotonic()
        limit = self.retry_seconds if retry_seconds is None else retry_seconds
        while True:
            if before_write is not None:
                before_write()
            try:
                return self._attempt(url, operation, body)
            except _Transient as error:
                if error.name in THROTTLED and on_throttled is not None:
                    on_throttled()
                if error.is_in_doubt and before_write is not None:
                    time.sleep(IN_DOUBT_SECONDS)  # Even when stopping: another process may follow.
                now = time.monotonic()
                # A wrong address should fail at once, whereas a long job should survive a restart.
                if url not in self._responding_urls or now - began >= limit:
                    raise _failure(url, operation, error, error.name) from None
                if min(now - began, now - self._reported_at) > REPORT_AFTER_SECONDS:
                    self._reported_at = now
                    self.out.note(f"retrying {operation} at {url}: {error}")
            self.pause(backoff.next_pause_seconds())

    def _attempt(self, url: str, operation: str, body: bytes) -> Any:
        service = "DynamoDBStreams" if operation in STREAM_OPERATIONS else "DynamoDB"
        headers = {
            "Content-Type": "application/x-amz-json-1.0",
            "X-Amz-Target": f"{service}_20120810.{operation}",
            COPY_HEADER.decode(): "1",
        }
        request = AWSRequest("POST", url, headers, body)
        try:
            credentials = self._credentials.get_frozen_credentials()
            SigV4Auth(credentials, "dynamodb", self._region).add_auth(request)
            response = self._http.send(request.prepare())
        except exceptions.SSLError as error:
            raise _Transient(_explained(error), is_in_doubt=url in self._responding_urls) from None
        except (exceptions.ConnectionError, exceptions.CredentialRetrievalError) as error:
            raise _Transient(error) from None
        except exceptions.HTTPClientError as error:
            raise _Transient(error, is_in_doubt=True) from None
        except (exceptions.BotoCoreError, exceptions.ClientError) as error:
            raise _failure(url, operation, error) from None
        status, content = response.status_code, response.content
        if response.headers.get("x-amz-crc32") not in (None, str(zlib.crc32(content))):
            raise _Transient("the response does not match its checksum")
        try:
            document = msgspec.json.decode(content or b"{}", type=dict[str, Any])
        except msgspec.DecodeError:
            cause = f"the response with status {status} is not that of a DynamoDB endpoint"
            if status >= 500:  # A load balancer has given up on a node.
                raise _Transient(cause, is_in_doubt=True) from None
            raise _failure(url, operation, cause) from None
        name = str(document.get("__type", "")).rpartition("#")[2]
        if status == 200 or name:
            self._responding_urls.add(url)
        if status == 200:
            return document
        cause = f"{name or status}: {document.get('message') or document.get('Message') or ''}"
        if status >= 500 or name in THROTTLED:
            raise _Transient(cause, name, is_in_doubt=not name)
        raise _failure(url, operation, cause, name)


def _explained(error: Exception) -> str:
    if "CERTIFICATE_VERIFY_FAILED" not in str(error):
        return str(error)
    reason = re.search(r"verify failed: (.*?)\.?(?: \(_ssl|$)", str(error))
    return (
        f"its TLS certificate is not trusted{f' ({reason[1]})' if reason else ''}. Check the host "
        "name, and the profile's ca_bundle. For a kvorum cluster, that is a file with the output "
        "of `kvorum secure ca`"
    )


def _failure(url: str, operation: str, cause: object, name: str = "") -> RequestFailed:
    return RequestFailed(f"{operation} has failed at {url}: {cause}", name)
