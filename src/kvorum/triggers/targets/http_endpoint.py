"""Posts to the URL of a target, and turns network errors into the failures of a delivery."""

import http.client
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple, Self
from urllib.parse import urlsplit

from kvorum import __version__
from kvorum.errors import BadRequest, Later
from kvorum.triggers.targets.deadline_socket import DeadlineSocket
from kvorum.triggers.targets.target import Unavailable

UNAVAILABLE: Final = frozenset((408, 502, 503, 504))
QUOTED_BYTES: Final = 200  # How much of an error response goes into the dead letter.


class TargetUrl(NamedTuple):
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
                "the URL must not contain credentials; a webhook should authenticate each "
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


class HttpEndpoint:
    """Opens a connection for each request. Redirects are not followed, and proxies are not used."""

    def __init__(self, url: TargetUrl, timeout_seconds: float) -> None:
        self._url = url
        self._timeout_seconds = timeout_seconds
        self._tls = ssl.create_default_context() if url.is_https else None

    @contextmanager
    def post(
        self, body: bytes, headers: dict[str, str], response_seconds: float = 0
    ) -> Iterator[http.client.HTTPResponse]:
        """Send a JSON document, and yield the response.

        The timeout applies to the whole call, including the caller's reads of the response.
        ``response_seconds`` replaces it once the connection is open. Raises ``Later`` if nothing
        was sent, and ``Unavailable`` if the response is missing or cannot be read.
        """
        host, port = self._url.host, self._url.port
        common = {"Content-Type": "application/json", "User-Agent": f"kvorum/{__version__}"}
        connection = http.client.HTTPConnection(host, port)
        if self._tls is not None:
            connection.default_port = http.client.HTTPS_PORT  # The Host header omits this port.
        try:
            socket = DeadlineSocket(host, port, self._tls, self._timeout_seconds)
        except OSError as error:
            raise Later(f"cannot connect to {host}:{port}: {error}") from None
        try:
            connection.sock = socket
            if response_seconds:
                socket.allow(response_seconds)
            write_error = None
            try:
                connection.request("POST", self._url.path, body, common | headers)
            except (ConnectionError, ssl.SSLError) as error:
                write_error = error  # A server may respond and close without reading the body.
            with connection.getresponse() as response:
                if write_error is not None and 200 <= response.status < 300:
                    raise write_error
                yield response
        except (OSError, http.client.HTTPException) as error:
            raise Unavailable(f"no response from {host}:{port}: {error}") from None
        finally:
            socket.disconnect()
