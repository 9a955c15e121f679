"""Applies a change of the trusted CAs or secrets to the connections that are already open.

A node reopens all its outbound connections after each such change, and closes the inbound ones that
it would no longer accept. In a rotation, the members have thus presented their new credentials
before the old ones are revoked, and only the sender of requests ever closes a member's connection.
It can choose a moment at which no request is in progress. An ordinary renewal closes nothing.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from kvorum.server.tls.transport import TlsTransport

# Connections are closed one at a time, so that the node keeps its quorums. The pauses add up to at
# most ``PAUSES_SECONDS``, and waiting for idle moments can take as long again.
PAUSE_SECONDS: Final = 0.25
PAUSES_SECONDS: Final = 5.0


class OpenPeers:
    """The TLS connections to and from other members."""

    def __init__(self, wait_until_idle: Callable[[float], Awaitable[None]]) -> None:
        """``wait_until_idle`` waits for a moment without requests, at most the given seconds."""
        self._wait_until_idle = wait_until_idle
        self._open: dict[TlsTransport, None] = {}
        self._closing: asyncio.Task[None] | None = None

    def add(self, connection: "TlsTransport") -> None:
        self._open[connection] = None
        if connection.is_outdated():  # The files have changed during its handshake.
            self.review()

    def discard(self, connection: "TlsTransport") -> None:
        self._open.pop(connection, None)

    def review(self) -> None:
        """Begin to close the outdated connections."""
        if self._open and (self._closing is None or self._closing.done()):
            self._closing = asyncio.create_task(self._close_outdated())

    async def _close_outdated(self) -> None:
        while outdated := [connection for connection in self._open if connection.is_outdated()]:
            pause = min(PAUSE_SECONDS, PAUSES_SECONDS / len(outdated))
            for connection in outdated:
                await self._wait_until_idle(pause)
                if connection in self._open:
                    self.discard(connection)
                    connection.disconnect()
                await asyncio.sleep(pause)
