"""Sends HTTP requests to the admin port of a real node."""

import http.client
import json
from typing import Any, NamedTuple

from kvorum.client.net.addresses import Address


class HttpResponse(NamedTuple):
    """An HTTP response."""

    status: int
    headers: dict[str, str]
    body: bytes

    def json(self) -> Any:
        return json.loads(self.body)


def ask(
    address: Address | None,
    path: str,
    *,
    method: str = "GET",
    body: bytes | None = None,
    headers: dict[str, str] | None = None,
) -> HttpResponse:
    """Send one request on a new connection, and return the response."""
    assert address is not None, "the node has no administration port"
    connection = http.client.HTTPConnection(address.host, address.port, timeout=20)
    try:
        connection.request(method, path, body, headers or {})
        response = connection.getresponse()
        response_headers = {name.lower(): value for name, value in response.getheaders()}
        return HttpResponse(response.status, response_headers, response.read())
    finally:
        connection.close()
