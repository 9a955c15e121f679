"""Connects asynchronously to an address, some of whose endpoints may be unreachable."""

import asyncio
import errno
import socket
from collections.abc import Iterable
from typing import Final

from kvorum.client.net.addresses import Address
from kvorum.client.net.resolver import Endpoint, Unreachable, parse_numeric, resolve, text_of

# The event loop is considered overloaded if it wakes up more than this long after a timeout was
# due.
LATE_SECONDS: Final = 0.05


async def connect(address: Address, next_seconds: float) -> socket.socket:
    """Return a socket connected to the first endpoint that responds. Raises ``Unreachable``.

    While no endpoint responds, an additional attempt starts every ``next_seconds``. After a network
    partition, a new attempt succeeds sooner than an old one, because the kernel retransmits a lost
    SYN only after a second and then backs off.
    """
    loop = asyncio.get_running_loop()
    endpoints = parse_numeric(address) or await loop.run_in_executor(None, resolve, address, 0)
    attempts: dict[asyncio.Task[socket.socket], Endpoint] = {}
    errors: dict[Endpoint, OSError] = {}
    try:
        while endpoints or not errors.keys() >= set(attempts.values()):
            if endpoints:
                endpoint = endpoints.pop(0)
                attempts[loop.create_task(_connect_one(loop, endpoint))] = endpoint
            ended = await _first_ended(attempts, next_seconds)
            for attempt in ended:
                endpoint = attempts.pop(attempt)
                error = attempt.exception()
                if error is None:
                    return attempt.result()
                assert isinstance(error, OSError)
                errors[endpoint] = error
            if not ended and not endpoints:
                endpoints = list(dict.fromkeys(attempts.values()))
    finally:
        for attempt in attempts:
            attempt.cancel()
        for unwanted in await asyncio.gather(*attempts, return_exceptions=True):
            if isinstance(unwanted, socket.socket):
                unwanted.close()
    refused = any(error.errno == errno.ECONNREFUSED for error in errors.values())
    raise Unreachable([text_of(error) for error in errors.values()], refused)


async def _first_ended(
    attempts: Iterable[asyncio.Task[socket.socket]], seconds: float
) -> set[asyncio.Task[socket.socket]]:
    """Wait until a connection attempt finishes, and return the finished attempts.

    The result is empty after a timeout. If the event loop woke up late, it may not have polled the
    sockets yet, so the wait is repeated once.
    """
    loop = asyncio.get_running_loop()
    for _ in range(2):
        due = loop.time() + seconds
        ended, _ = await asyncio.wait(
            attempts, timeout=seconds, return_when=asyncio.FIRST_COMPLETED
        )
        if ended or loop.time() - due < LATE_SECONDS:
            break
    return ended


async def _connect_one(loop: asyncio.AbstractEventLoop, endpoint: Endpoint) -> socket.socket:
    family, address = endpoint
    # The event loop enables TCP_NODELAY only if the protocol is specified explicitly.
    sock = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
    try:
        sock.setblocking(False)
        await loop.sock_connect(sock, address)
    except BaseException:
        sock.close()
        raise
    return sock
