"""Test the load generator for other stores against a fake server."""

import json
import socket
import subprocess
from threading import Thread

import pytest

from benchmarks.harness.c_programs import program
from benchmarks.harness.other_stores import STORES, Store

REDIS, ETCD, CASSANDRA = "Redis, 2 replicas, WAIT 1", "etcd", "Cassandra, QUORUM"
CQL_RESULT = bytes([0x84, 0, 0, 0, 8, 0, 0, 0, 4, 0, 0, 0, 1])  # opcode 8 (RESULT), four-byte body
CQL_ERROR = bytes([0x84, 0, 0, 0, 0, 0, 0, 0, 4]) + b"full"
SETTINGS, DATA = bytes(3) + b"\4\0" + bytes(4), b"\0\0\5\0\0\0\0\0\1" + bytes(5)
TRAILERS = b"\0\0\1\1\5\0\0\0\1\x88"


def load(store: Store, response_bytes: bytes) -> subprocess.CompletedProcess[str]:
    """Run a store's put load against a fake server that always sends the same response."""
    with socket.create_server(("127.0.0.1", 0)) as server:

        def serve() -> None:
            connection, _ = server.accept()
            with connection:
                if store.hello:
                    connection.recv(4096)
                    connection.sendall(SETTINGS if store.framing == "http2" else CQL_RESULT)
                while connection.recv(4096):
                    connection.sendall(response_bytes)

        thread = Thread(target=serve, daemon=True)
        thread.start()
        numbers = [str(server.getsockname()[1]), "", "10"]
        frames = [frame.hex() or "-" for frame in (store.hello, store.put(b"value"), store.get)]
        process = subprocess.run(
            [program("peerload"), store.framing, *numbers, *frames],
            input="put 1 0 0.05 0\n",
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        thread.join(10)
    return process


@pytest.mark.parametrize(
    ("name", "response"),
    [(REDIS, b"+OK\r\n:2\r\n"), (ETCD, DATA + TRAILERS), (CASSANDRA, CQL_RESULT)],
)
def test_load_generator_sends_the_next_request_after_a_response(name: str, response: bytes):
    result = json.loads(load(STORES[name], response).stdout)

    assert result["operations"] > 1


@pytest.mark.parametrize(
    ("name", "response", "message"),
    [
        (REDIS, b"-READONLY\r\n:0\r\n", "READONLY"),
        (ETCD, TRAILERS, "answered"),  # trailers without a data frame
        (CASSANDRA, CQL_ERROR, "full"),
    ],
)
def test_load_generator_exits_on_an_error_response(name: str, response: bytes, message: str):
    process = load(STORES[name], response)

    assert process.returncode == 1
    assert message in process.stderr
