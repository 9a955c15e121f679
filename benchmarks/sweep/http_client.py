"""An HTTP client that costs little, for the jobs that count only the servers."""

import http.client
import json
import ssl
import time
from typing import Final

from benchmarks.sweep.lab import TIMEOUT_SECONDS, Lab
from benchmarks.sweep.meter import Work
from benchmarks.sweep.processes import HOST
from benchmarks.sweep.sample_data import Json

IDLE_SECONDS_MAX: Final = 30  # A node may have closed a connection that was idle for longer.


class Http:
    """One persistent connection. In the name of a header, an underscore stands for a hyphen."""

    def __init__(self, lab: Lab, port: int, tls: ssl.SSLContext | None = None) -> None:
        self._connection = (
            http.client.HTTPSConnection(HOST, port, timeout=TIMEOUT_SECONDS, context=tls)
            if tls
            else http.client.HTTPConnection(HOST, port, timeout=TIMEOUT_SECONDS)
        )
        lab.stack.callback(self.close)
        self._used_at = time.monotonic()

    def close(self) -> None:
        """Close the connection. The next request opens a new one."""
        self._connection.close()

    def __call__(self, method: str, path: str, body: bytes | None = None, **headers: str) -> bytes:
        if time.monotonic() - self._used_at > IDLE_SECONDS_MAX:
            self.close()
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        self._connection.request(method, path, body, named)
        response = self._connection.getresponse()
        data = response.read()
        self._used_at = time.monotonic()
        if response.status >= 400:
            raise RuntimeError(f"status {response.status}: {data[:300]!r}")
        return data

    def post(self, path: str, body: Json) -> Work:
        data = json.dumps(body).encode()
        return lambda _: self("POST", path, data, Content_Type="application/json")

    def get(self, path: str, **headers: str) -> Work:
        return lambda _: self("GET", path, None, **headers)
