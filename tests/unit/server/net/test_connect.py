"""Tests for opening a TCP connection to a node."""

import asyncio
import errno
import socket
from collections.abc import Callable

import pytest

from kvorum.client.net.addresses import Address
from kvorum.client.net.resolver import Unreachable
from kvorum.server.net import connect as connecting

NODE = Address("127.0.0.1", 7401)
Outcomes = Callable[[int], socket.socket | OSError | None]


def fake_attempts(monkeypatch: pytest.MonkeyPatch, outcomes: Outcomes) -> list[int]:
    """Fake connection attempts, with ``outcomes`` mapping each attempt's number to its result.

    A result of None makes the attempt hang, as if its packets were lost.
    """
    attempts: list[int] = []

    async def attempt(loop: object, endpoint: object) -> socket.socket:
        attempts.append(len(attempts) + 1)
        outcome = outcomes(len(attempts))
        if outcome is None:
            await asyncio.Event().wait()
        if isinstance(outcome, OSError):
            raise outcome
        assert outcome is not None
        return outcome

    monkeypatch.setattr(connecting, "_connect_one", attempt)
    return attempts


def test_connect_starts_new_attempts_while_earlier_ones_hang(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with socket.socket() as connected_socket:
        attempts = fake_attempts(
            monkeypatch, lambda number: connected_socket if number == 3 else None
        )
        assert asyncio.run(connecting.connect(NODE, 0.001)) is connected_socket
    assert attempts == [1, 2, 3]


def test_refused_connection_stops_further_attempts(monkeypatch: pytest.MonkeyPatch) -> None:
    """The error is raised even though an earlier attempt is still pending."""
    refusal = OSError(errno.ECONNREFUSED, "Connection refused")
    attempts = fake_attempts(monkeypatch, lambda number: refusal if number == 2 else None)
    with pytest.raises(Unreachable, match="Connection refused") as raised:
        asyncio.run(connecting.connect(NODE, 0.001))
    assert raised.value.refused
    assert attempts == [1, 2]


def test_connected_socket_has_tcp_nodelay() -> None:
    """With Nagle's algorithm, a second request would wait until the first is acknowledged."""

    async def connect() -> int:
        with socket.create_server(("127.0.0.1", 0)) as listening:
            port = listening.getsockname()[1]
            connected = await connecting.connect(Address("127.0.0.1", port), 0.25)
            loop = asyncio.get_running_loop()
            transport, _ = await loop.create_connection(asyncio.Protocol, sock=connected)
            tcp_socket = transport.get_extra_info("socket")
            no_delay = int(tcp_socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY))
            transport.abort()
            return no_delay

    assert asyncio.run(connect())
