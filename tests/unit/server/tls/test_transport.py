"""Tests for how a TLS port handles input before the peer is authenticated.

The fuzz test randomizes, truncates or alters one message of each handshake. Its seed is fixed. Set
``KVORUM_FUZZ_SEED`` to use another seed, and ``KVORUM_FUZZ_ROUNDS`` to run more handshakes.
"""

import asyncio
import os
import ssl
from pathlib import Path
from random import Random
from time import thread_time_ns
from typing import Any, cast
from unittest.mock import Mock

import pytest

from kvorum.client.net.tls import TlsFailed, TlsStream
from kvorum.server.tls.certificates import new_cluster
from kvorum.server.tls.node_identity import Security
from kvorum.server.tls.options import SecureOptions
from kvorum.server.tls.transport import InboundTls
from kvorum.wire.codec import decode_reply
from kvorum.wire.framing import LENGTH_BYTES
from kvorum.wire.messages import Reject
from tests.support.fakes.socket_transport import SocketTransport

SEED = int(os.environ.get("KVORUM_FUZZ_SEED", "1"))
ROUNDS = int(os.environ.get("KVORUM_FUZZ_ROUNDS", "300"))
HEAD_BYTES = 3  # The number of leading bytes by which a node recognizes TLS.
LOOP_BLOCKED_MAX_NS = 10_000_000
TRIES = 4


def damaged(data: bytes, random: Random) -> bytes:
    """Return a randomly corrupted copy of ``data`` that still starts like TLS."""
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
    """A TLS client with a valid certificate that corrupts one of its two handshake messages."""

    def __init__(self, context: ssl.SSLContext, random: Random) -> None:
        self._stream = TlsStream(context)
        self._random = random
        self._begins_well = random.random() < 0.5
        # Whether the client is waiting for the rest of the node's response.
        self.waits = self._begins_well

    def begin(self) -> bytes:
        hello = self._stream.start()
        return hello if self._begins_well else damaged(hello, self._random)

    def respond(self, response: bytes) -> bytes:
        """Consume part of the node's response, and return the bytes to send next, if any."""
        if not self.waits:
            return b""
        try:
            self._stream.receive(response)
        except TlsFailed:
            self.waits = False
        if not self._stream.is_open:
            return b""
        self.waits = False
        return damaged(self._stream.take_output(), self._random)


class InnerProtocol(asyncio.Protocol):
    """The application protocol that receives the decrypted data."""

    def __init__(self) -> None:
        self.received = b""

    def data_received(self, data: bytes) -> None:
        self.received += data


class BrokenStream:
    """A TLS stream that raises an unexpected exception."""

    is_open = False

    def receive(self, data: bytes) -> bytes:
        raise ValueError("surprise")


def security_of(folder: Path, *, plain_too: bool) -> Security:
    file = folder / "cluster.pem"
    file.touch(0o600)
    file.write_bytes(new_cluster().encode())
    security = Security(SecureOptions(file), "a", [], plain_too)
    # There is no node that could report the refusal.
    cast(Any, security).on_refused = lambda peer, reason: None
    return security


@pytest.fixture
def security(tmp_path: Path) -> Security:
    """The TLS configuration of a node that rejects plaintext connections."""
    return security_of(tmp_path, plain_too=False)


def accepted(security: Security) -> tuple[InboundTls, InnerProtocol, SocketTransport]:
    inside, transport = InnerProtocol(), SocketTransport()
    connection = InboundTls(inside, security, TlsStream(security.contexts.native, accepted=True))
    connection.connection_made(cast(Any, transport))
    return connection, inside, transport


def test_plaintext_client_gets_error_in_its_own_protocol(security: Security) -> None:
    for data, response in [(b"GET / HTTP/1.1\r\n", b"HTTP/1.1 400"), (b"\x40\0\0\0\x01", b"")]:
        connection, inside, transport = accepted(security)
        for byte in data[:4]:
            if not transport.closed:
                connection.data_received(bytes([byte]))
        assert (transport.closed, inside.received) == (True, b"")
        if response:
            assert transport.written.startswith(response)
        else:
            reply = decode_reply(transport.written[LENGTH_BYTES:])
            assert isinstance(reply, Reject)
            assert reply.code == "tls"


def test_plaintext_is_accepted_and_counted_during_migration_to_tls(tmp_path: Path) -> None:
    security = security_of(tmp_path, plain_too=True)
    security.driver, security.access = Mock(), Mock()
    connection, inside, _ = accepted(security)
    connection.data_received(b"\x40\0")
    connection.data_received(b"\0\0\x01")
    assert inside.received == b"\x40\0\0\0\x01"
    assert len(security.plain_connections) == 1
    assert connection.get_extra_info("node") is None
    security._note_clients()
    connection.connection_lost(None)
    assert not security.plain_connections
    security._note_clients()
    noted = [call.args[0] for call in security.access.clients.note.call_args_list]
    assert noted == ["plain_client"] * 2, "once at its start, and once while it was open"


def test_connection_deadline_is_extended_when_its_tls_handshake_was_long_queued(
    security: Security, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = [100.0]
    monkeypatch.setattr("kvorum.server.tls.transport.monotonic", lambda: clock[0])

    async def kept_until(waited: float) -> float:
        connection, _, _ = accepted(security)
        connection.data_received(TlsStream(security.contexts.outbound).start())
        clock[0] += waited
        assert connection.get_extra_info("kept_until") == clock[0]
        connection.advance_handshake()
        return float(connection.get_extra_info("kept_until"))

    assert asyncio.run(kept_until(0.5)) == 0
    assert asyncio.run(kept_until(2)) == 102.5


def test_connection_that_its_peer_has_abandoned_gets_no_handshake(security: Security) -> None:
    async def run() -> None:
        connection, _, transport = accepted(security)
        connection.data_received(TlsStream(security.contexts.outbound).start())
        transport.peer_has_closed = True
        connection.advance_handshake()
        assert (transport.closed, transport.written) == (True, b"")

    asyncio.run(run())


def test_request_is_delivered_if_the_peer_closes_right_after_its_handshake(
    security: Security,
) -> None:
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE

    async def run() -> None:
        (connection, inside, transport), client = accepted(security), TlsStream(context)
        connection.data_received(client.start())
        connection.advance_handshake()
        client.receive(transport.written)
        connection.data_received(client.take_output() + client.encrypt(b"request"))
        transport.peer_has_closed = True
        connection.advance_handshake()
        assert inside.received == b"request"

    asyncio.run(run())


def test_exception_in_one_handshake_does_not_block_the_next(security: Security) -> None:

    async def run() -> None:
        hello = TlsStream(security.contexts.outbound).start()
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


@pytest.mark.long
def test_corrupt_handshakes_deliver_no_data_and_do_not_block_event_loop(
    security: Security, monkeypatch: pytest.MonkeyPatch
) -> None:
    random = Random(SEED)
    spent: list[int] = []  # CPU time of each call, in nanoseconds.
    real_shake_hands = InboundTls.advance_handshake

    def advance_handshake(connection: InboundTls) -> None:
        begun = thread_time_ns()
        real_shake_hands(connection)
        spent.append(thread_time_ns() - begun)

    monkeypatch.setattr(InboundTls, "advance_handshake", advance_handshake)

    async def run() -> None:
        for _ in range(ROUNDS):
            caller = DamagedHandshake(security.contexts.outbound, random)
            connection, inside, transport = accepted(security)
            assert connection.get_extra_info("kept_until") == 0
            outgoing = caller.begin()
            while outgoing and not transport.closed:
                connection.data_received(outgoing)
                while not transport.reading and not transport.closed:
                    await asyncio.sleep(0)
                response, transport.written = transport.written, b""
                outgoing = caller.respond(response) if response and not transport.closed else b""
            assert inside.received == b""

    for _ in range(TRIES):  # Retry, because other load on the machine also affects CPU time.
        spent.clear()
        asyncio.run(run())
        assert len(spent) > ROUNDS
        # The 90th percentile is typical of the calls that generate keys.
        usual = sorted(spent)[len(spent) * 9 // 10]
        if max(spent) < max(LOOP_BLOCKED_MAX_NS, 4 * usual):
            return
    pytest.fail(f"a call blocked the event loop for {max(spent) / 1e6:.1f} ms")
