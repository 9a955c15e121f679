"""What comes on a port with TLS before it is known who is there.

Of a damaged handshake one part is random, cut short or altered. Every run makes the same;
``KVORUM_FUZZ_SEED`` makes other, ``KVORUM_FUZZ_ROUNDS`` more.
"""

import asyncio
import os
import ssl
from pathlib import Path
from random import Random
from time import thread_time_ns
from typing import Any, cast

import pytest

from kvorum.client.net.tls import TlsFailed, TlsStream
from kvorum.server.process import SecureOptions
from kvorum.server.tls.certificates import new_cluster
from kvorum.server.tls.node_identity import Security
from kvorum.server.tls.transport import InboundTls
from kvorum.wire.codec import decode_reply
from kvorum.wire.framing import LENGTH_BYTES
from kvorum.wire.messages import Reject
from tests.support.fakes.http_node import FakeTransport

SEED = int(os.environ.get("KVORUM_FUZZ_SEED", "1"))
ROUNDS = int(os.environ.get("KVORUM_FUZZ_ROUNDS", "300"))
HEAD_BYTES = 3  # by which a node knows TLS
LOOP_KEPT_NS = 10_000_000
TRIES = 4


def damaged(data: bytes, random: Random) -> bytes:
    """What is left of something that was sent."""
    changed = bytearray(data)
    kind = random.randrange(5)
    if kind == 0:
        return data[:HEAD_BYTES] + random.randbytes(random.randrange(1, 2 * len(data)))
    if kind == 1:
        return data[: random.randrange(HEAD_BYTES, len(data))]
    if kind == 2:
        place = random.randrange(HEAD_BYTES, len(data))
        return data[:place] + data[random.randrange(len(data)) :] + data
    for _ in range(random.choice((1, 1, 2, 8))):
        changed[random.randrange(HEAD_BYTES, len(data))] = random.randrange(256)
    return bytes(changed)


class DamagedHandshake:
    """The side that connects. It has a certificate, and damages one of the two things it sends."""

    def __init__(self, context: ssl.SSLContext, random: Random) -> None:
        self._stream = TlsStream(context)
        self._random = random
        self._begins_well = random.random() < 0.5
        self.waits = self._begins_well  # for the rest of the node's answer

    def begin(self) -> bytes:
        hello = self._stream.start()
        return hello if self._begins_well else damaged(hello, self._random)

    def go_on(self, answer: bytes) -> bytes:
        """What it says to the node's answer, of which this is a part; empty if nothing yet."""
        if not self.waits:
            return b""
        try:
            self._stream.receive(answer)
        except TlsFailed:
            self.waits = False
        if not self._stream.is_open:
            return b""
        self.waits = False
        return damaged(self._stream.take_output(), self._random)


class Inside(asyncio.Protocol):
    """The connection behind the TLS."""

    def __init__(self) -> None:
        self.received = b""

    def data_received(self, data: bytes) -> None:
        self.received += data


class BrokenStream:
    """Fails as nobody has thought of."""

    is_open = False

    def receive(self, data: bytes) -> bytes:
        raise ValueError("surprise")


def security_of(folder: Path, *, plain_too: bool) -> Security:
    file = folder / "cluster.pem"
    file.touch(0o600)
    file.write_bytes(new_cluster().encode())
    security = Security(SecureOptions(file), "a", [], plain_too)
    cast(Any, security).on_refused = lambda peer, reason: None  # There is no node to report it.
    return security


@pytest.fixture
def security(tmp_path: Path) -> Security:
    """What a node shows and accepts that takes TLS alone."""
    return security_of(tmp_path, plain_too=False)


def accepted(security: Security) -> tuple[InboundTls, Inside, FakeTransport]:
    inside, transport = Inside(), FakeTransport()
    connection = InboundTls(inside, security, TlsStream(security.native_context, accepted=True))
    connection.connection_made(cast(Any, transport))
    return connection, inside, transport


def test_what_is_no_tls_is_refused_in_its_own_language(security: Security) -> None:
    for data, answer in [(b"GET / HTTP/1.1\r\n", b"HTTP/1.1 400"), (b"\x40\0\0\0\x01", b"")]:
        connection, inside, transport = accepted(security)
        for byte in data[:4]:
            if not transport.closed:
                connection.data_received(bytes([byte]))
        assert (transport.closed, inside.received) == (True, b"")
        if answer:
            assert transport.written.startswith(answer)
        else:
            reply = decode_reply(transport.written[LENGTH_BYTES:])
            assert isinstance(reply, Reject)
            assert reply.code == "tls"


def test_both_are_taken_while_a_cluster_changes_over(tmp_path: Path) -> None:
    security = security_of(tmp_path, plain_too=True)
    connection, inside, _ = accepted(security)
    connection.data_received(b"\x40\0")
    connection.data_received(b"\0\0\x01")
    assert inside.received == b"\x40\0\0\0\x01"
    assert security.plain_count == 1
    assert connection.get_extra_info("node") is None
    connection.connection_lost(None)
    assert security.plain_count == 0


def test_only_a_long_wait_for_its_turn_gives_a_connection_more_time(
    security: Security, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = [100.0]
    monkeypatch.setattr("kvorum.server.tls.transport.monotonic", lambda: clock[0])

    async def kept_until(waited: float) -> float:
        connection, _, _ = accepted(security)
        connection.data_received(TlsStream(security.outbound_context).start())
        clock[0] += waited
        assert connection.get_extra_info("kept_until") == clock[0]
        connection.shake_hands()
        return float(connection.get_extra_info("kept_until"))

    assert asyncio.run(kept_until(0.5)) == 0
    assert asyncio.run(kept_until(2)) == 102.5


def test_a_fault_at_one_connection_does_not_keep_the_next_from_its_turn(security: Security) -> None:

    async def run() -> None:
        hello = TlsStream(security.outbound_context).start()
        broken, _, ended = accepted(security)
        following, _, transport = accepted(security)
        cast(Any, broken)._stream = BrokenStream()
        broken.data_received(hello)
        following.data_received(hello)
        while not transport.written:
            await asyncio.sleep(0)
        assert ended.closed
        assert not transport.closed

    asyncio.run(run())


def test_damaged_handshakes_end_their_connection_and_keep_nobody_waiting(
    security: Security, monkeypatch: pytest.MonkeyPatch
) -> None:
    random = Random(SEED)
    spent: list[int] = []  # by each call, in nanoseconds of CPU time
    honest = InboundTls.shake_hands

    def shake_hands(connection: InboundTls) -> None:
        begun = thread_time_ns()
        honest(connection)
        spent.append(thread_time_ns() - begun)

    monkeypatch.setattr(InboundTls, "shake_hands", shake_hands)

    async def run() -> None:
        for _ in range(ROUNDS):
            caller = DamagedHandshake(security.outbound_context, random)
            connection, inside, transport = accepted(security)
            assert connection.get_extra_info("kept_until") == 0
            said = caller.begin()
            while said and not transport.closed:
                connection.data_received(said)
                while not transport.reading and not transport.closed:
                    await asyncio.sleep(0)
                answer, transport.written = transport.written, b""
                said = caller.go_on(answer) if answer and not transport.closed else b""
            assert inside.received == b""

    for _ in range(TRIES):  # CPU time is not free of what else the machine does.
        spent.clear()
        asyncio.run(run())
        assert len(spent) > ROUNDS
        usual = sorted(spent)[len(spent) * 9 // 10]  # of those in which keys are made
        if max(spent) < max(LOOP_KEPT_NS, 4 * usual):
            return
    pytest.fail(f"a call has kept the loop for {max(spent) / 1e6:.1f} ms")
