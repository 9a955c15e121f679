"""Passes the node's responses through moto, in suites that adapt moto's mock to aiobotocore.

aiobotocore cannot read the responses of that mock, so such suites patch it, for example with the
package aiomoto. The patched code expects that moto answers every request, and fails on a real one.
Without a patch, aiobotocore must get real responses, even while a mock is active.
"""

import sys
from contextlib import closing
from http.client import HTTPConnection
from typing import Any
from urllib.parse import urlsplit

import pytest

from kvorum.testing.dynamodb import TIMEOUT_SECONDS


class MotoAdapters:
    """Makes an active mock forward the requests for one URL, while aiobotocore is patched."""

    def __init__(self, patch: pytest.MonkeyPatch, url: str) -> None:
        self._patch = patch
        self._url = url
        self._has_patched_moto = False

    def prepare(self) -> None:
        """Call this before each request, because a suite may import moto at any time."""
        stubber: Any = getattr(
            sys.modules.get("moto.core.botocore_stubber"), "BotocoreStubber", None
        )
        process_request = getattr(stubber, "process_request", None)
        if self._has_patched_moto or process_request is None or not _has_adapter():
            return
        self._has_patched_moto = True

        def process_or_forward(mock: Any, request: Any) -> Any:
            if request.url == self._url and _has_adapter():
                return _forward(request)
            return process_request(mock, request)

        self._patch.setattr(stubber, "process_request", process_or_forward)


def _has_adapter() -> bool:
    """Return whether a function with which aiobotocore gets or reads a response is replaced."""
    module = sys.modules.get("aiobotocore.endpoint")
    if module is None:
        return False
    methods = (getattr(module.AioEndpoint, name, None) for name in ("_send", "_do_get_response"))
    functions = getattr(module, "convert_to_response_dict", None), *methods
    # A wrapper may copy the name and module of its function, but not its globals.
    return any(getattr(one, "__globals__", None) is not vars(module) for one in functions if one)


def _forward(request: Any) -> tuple[int, dict[str, str], bytes]:
    """Send a request to the node. This blocks the event loop, as moto's own work does."""
    address = urlsplit(request.url).netloc
    # Some versions of moto have converted the request to that of werkzeug.
    body = request.body if hasattr(request, "body") else request.get_data()
    with closing(HTTPConnection(address, timeout=TIMEOUT_SECONDS)) as connection:
        connection.request(request.method, "/", body, dict(request.headers))
        response = connection.getresponse()
        return response.status, dict(response.getheaders()), response.read()
