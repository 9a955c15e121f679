"""Sends HTTP requests to a node's DynamoDB port."""

import zlib
from collections.abc import Callable
from http.client import HTTPConnection
from typing import Any, Final, NamedTuple
from urllib.parse import urlsplit

import msgspec

from kvorum.dynamodb.emulator import request_headers
from kvorum.testing.dynamodb import TIMEOUT_SECONDS

# The headers that describe one connection or the framing of a body, and so are not forwarded.
CONNECTION_HEADERS: Final = frozenset(
    ("connection", "keep-alive", "content-length", "transfer-encoding", "expect")
)
TARGET: Final = "x-amz-target"

Document = dict[str, Any]
Headers = dict[str, str]  # The names are in lowercase.


class Request(NamedTuple):
    method: str
    path: str
    headers: Headers
    body: bytes

    @property
    def operation(self) -> str:
        """The DynamoDB operation, which is empty for any other request."""
        service, _, operation = self.headers.get(TARGET, "").partition(".")
        return operation if service.startswith("DynamoDB") else ""

    def with_header(self, name: str, value: str) -> "Request":
        return self._replace(headers=self.headers | {name.lower(): value})

    def with_document(self, document: Document) -> "Request":
        return self._replace(body=msgspec.json.encode(document))

    def exempt(self) -> "Request":
        """Return the same request, to which no behavior of strict mode applies."""
        return self.with_header(request_headers.WITHOUT, request_headers.ALL)


class Response(NamedTuple):
    status: int
    headers: Headers
    body: bytes

    @property
    def document(self) -> Document:
        document: Document = msgspec.json.decode(self.body)
        return document

    def with_document(self, document: Document) -> "Response":
        body = msgspec.json.encode(document)
        return Response(self.status, self.headers | {"x-amz-crc32": str(zlib.crc32(body))}, body)


Send = Callable[[Request], Response]


class Connection:
    """A persistent connection to one node. Only one thread may use it at a time."""

    def __init__(self, endpoint_url: str) -> None:
        self._connection = HTTPConnection(urlsplit(endpoint_url).netloc, timeout=TIMEOUT_SECONDS)

    def send(self, request: Request) -> Response:
        """Raises ``OSError`` if the node does not respond."""
        is_reused = self._connection.sock is not None
        try:
            self._connection.request(request.method, request.path, request.body, request.headers)
            response = self._connection.getresponse()
        except ConnectionError:
            self.close()
            if not is_reused:
                raise
            return self.send(request)  # The node has closed the connection while it was idle.
        return Response(response.status, end_to_end(response.getheaders()), response.read())

    def close(self) -> None:
        self._connection.close()


def end_to_end(headers: list[tuple[str, str]]) -> Headers:
    """Return the headers to forward."""
    lowered = ((name.lower(), value) for name, value in headers)
    return {name: value for name, value in lowered if name not in CONNECTION_HEADERS}
