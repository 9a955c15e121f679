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


def load(store: Store, answers: bytes) -> subprocess.CompletedProcess[str]:
    """Run a store's put load against a fake server that sends the same response to every request."""
    with socket.create_server(("127.0.0.1", 0)) as server:

        def serve() -> None:
            connection, _ = server.accept()
            with connection:
                if store.hello:
                    connection.recv(4096)
                    connection.sendall(SETTINGS if store.framing == "http2" else CQL_RESULT)
                while connection.recv(4096):
                    connection.sendall(answers)

        thread = Thread(target=serve, daemon=True)
        thread.start()
        numbers = [str(server.getsockname()[1]), "", "10"]
        frames = [each.hex() or "-" for each in (store.hello, store.put(b"value"), store.get)]
        done = subprocess.run(
            [program("peerload"), store.framing, *numbers, *frames],
            input="put 1 0 0.05 0\n",
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        thread.join(10)
    return done


@pytest.mark.parametrize(
    ("name", "answer"),
    [(REDIS, b"+OK\r\n:2\r\n"), (ETCD, DATA + TRAILERS), (CASSANDRA, CQL_RESULT)],
)
def test_an_answer_lets_the_next_request_go(name: str, answer: bytes):
    taken = json.loads(load(STORES[name], answer).stdout)

    assert taken["operations"] > 1


@pytest.mark.parametrize(
    ("name", "answer", "said"),
    [
        (REDIS, b"-READONLY\r\n:0\r\n", "READONLY"),
        (ETCD, TRAILERS, "answered"),  # trailers without a data frame
        (CASSANDRA, CQL_ERROR, "full"),
    ],
)
def test_an_error_ends_the_load(name: str, answer: bytes, said: str):
    done = load(STORES[name], answer)

    assert done.returncode == 1
    assert said in done.stderr
