"""A webhook's timeout applies to the whole call, however slowly the server keeps it alive."""

import socket
import threading
from contextlib import contextmanager, suppress

import pytest

from kvorum.triggers.targets.http_endpoint import HttpEndpoint, TargetUrl
from kvorum.triggers.targets.target import Unavailable

TIMEOUT_SECONDS = 1


@contextmanager
def endless_server(step, greeting=b""):
    """Yield an endpoint whose server repeats a step until the test ends."""
    has_ended = threading.Event()

    def serve():
        with suppress(OSError), listening.accept()[0] as connection:
            connection.sendall(greeting)
            while not has_ended.wait(0.05):
                step(connection)

    with socket.create_server(("127.0.0.1", 0)) as listening:
        thread = threading.Thread(target=serve)
        thread.start()
        url = TargetUrl.parse(f"http://127.0.0.1:{listening.getsockname()[1]}/")
        try:
            yield HttpEndpoint(url, TIMEOUT_SECONDS)
        finally:
            has_ended.set()
            thread.join()


@pytest.mark.parametrize(
    "greeting",
    [
        b"HTTP/1.1 200 ",
        b"HTTP/1.1 200 OK\r\nX-Slow: ",
        b"HTTP/1.1 500 Error\r\nContent-Length: 1000000\r\n\r\n",
    ],
    ids=["status", "headers", "body"],
)
def test_response_that_trickles_in_times_out(greeting):
    with (
        endless_server(lambda connection: connection.sendall(b"x"), greeting) as endpoint,
        pytest.raises(Unavailable, match="timed out"),
        endpoint.post(b"[]", {}) as response,
    ):
        response.read()


def test_request_that_is_read_slowly_times_out():
    with (
        endless_server(lambda connection: connection.recv(4096)) as endpoint,
        pytest.raises(Unavailable, match="timed out"),
        endpoint.post(bytes(32 << 20), {}),
    ):
        pass
