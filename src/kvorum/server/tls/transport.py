"""TLS on the ports of a node, and on its connections to other members.

It stands between the event loop and a connection: to the loop it is the protocol, to the connection
its transport. So no connection class knows of it, and without ``--secure`` none of this is loaded.

The first bytes of a connection tell TLS from anything else. What is not TLS is refused in its own
language, or let through if the network counts as safe, as while a cluster changes over.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from time import monotonic, monotonic_ns
from typing import TYPE_CHECKING, Any, Final, cast

from kvorum.client.net.tls import SpeaksPlain, TlsFailed, TlsStream
from kvorum.overrides import override
from kvorum.server.logging_setup import log_traceback
from kvorum.wire.codec import encode
from kvorum.wire.framing import HTTP_STARTS
from kvorum.wire.messages import Reject

if TYPE_CHECKING:
    from kvorum.server.net.outbound import Outgoing
    from kvorum.server.tls.node_identity import Security

Accept = Callable[[], object]  # makes the protocol of a connection that has come
SNIFFED_BYTES: Final = 3
# Read as the length of a frame, each is more than a handshake may have.
HANDSHAKES: Final = (b"\x16\x03\x01", b"\x16\x03\x02", b"\x16\x03\x03", b"\x16\x03\x04")
# A handshake takes a millisecond. When thousands of clients come back at once, the loop has to
# answer members in between, or they would take this node for dead.
BUDGET_NANOSECONDS: Final = 2_000_000
LONG_SECONDS: Final = 1.0
PLAIN_HTTP: Final = (
    b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\n"
    b"This port speaks HTTPS only: use https:// and the cluster's CA, as in\n"
    b"curl --cacert ca.pem https://...    # kvorum secure ca > ca.pem\n"
)
PLAIN_NATIVE: Final = (
    "this cluster takes only TLS: set KVORUM_SECURE to its cluster.pem or ca.pem, or put its "
    "kvorum:// address into KVORUM_NODES"
)


class TlsTransport(asyncio.Transport):
    """The common part of accepted and outgoing connections."""

    __slots__ = ("_ended", "_has_ended", "_inner", "_security", "_stream", "_transport")

    def __init__(self, inner: object, security: "Security", stream: TlsStream) -> None:
        # Those of kvorum do not inherit from asyncio.Protocol: see Connection.
        self._inner = cast(asyncio.Protocol, inner)
        self._security = security
        self._stream = stream
        self._transport: asyncio.Transport
        self._ended = False  # the connection inside knows that nothing more comes
        self._has_ended = False  # the other side was told that nothing more follows

    # What the event loop calls.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # Not checked at run time: uvloop's transports do not inherit from asyncio.Transport.
        self._transport = cast(asyncio.Transport, transport)

    def _receive(self, data: bytes) -> None:
        """Decrypt what came once the handshake is over."""
        try:
            plain = self._stream.receive(data)
        except TlsFailed as failure:
            self._report(str(failure))
            self._transport.abort()
            return
        if plain:
            self._inner.data_received(plain)
        if self._stream.ended:
            self.eof_received()

    def eof_received(self) -> bool:
        if self._stream.is_open and not self._ended:
            self._ended = True
            if not self._inner.eof_received():
                self.close()
        return self._stream.is_open

    def connection_lost(self, error: Exception | None) -> None:
        self._inner.connection_lost(error)

    def pause_writing(self) -> None:
        self._inner.pause_writing()

    def resume_writing(self) -> None:
        self._inner.resume_writing()

    # What the connection inside calls.

    @override
    def write(self, data: bytes | bytearray | memoryview) -> None:
        if self._stream.is_open:
            self._transport.write(self._stream.encrypt(data))

    @override
    def write_eof(self) -> None:
        self._say_end()
        self._transport.write_eof()

    @override
    def close(self) -> None:
        if not self._transport.is_closing():
            self._say_end()
            self._transport.close()

    def _say_end(self) -> None:
        if not self._has_ended:
            self._has_ended = True
            self._transport.write(self._stream.end())

    @override
    def abort(self) -> None:
        self._transport.abort()

    @override
    def is_closing(self) -> bool:
        return self._transport.is_closing()

    @override
    def get_write_buffer_size(self) -> int:
        return self._transport.get_write_buffer_size()

    @override
    def pause_reading(self) -> None:
        self._transport.pause_reading()

    @override
    def resume_reading(self) -> None:
        self._transport.resume_reading()

    @override
    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return transport information, with two more names: ``node`` and ``decrypt``.

        ``node`` is the member that the certificate names, ``decrypt`` the function for bytes that
        are read elsewhere.
        """
        if name == "node":
            return self._stream.node
        if name == "decrypt":
            return self._decrypt_rest
        return self._transport.get_extra_info(name, default)

    def _decrypt_rest(self, data: bytes) -> bytes:
        try:
            return self._stream.receive(data)
        except TlsFailed:
            return b""  # It was cut off in the middle of something.

    def _report(self, reason: str) -> None:
        address = self._transport.get_extra_info("peername")
        self._security.on_refused(f"{address[0]}:{address[1]}" if address else "", reason)


class AcceptedTls(TlsTransport):
    """A connection that somebody opened to this node."""

    __slots__ = ("_arrived", "_early", "_is_plain", "_is_tls", "_kept_until", "_waits_since")

    def __init__(self, inner: object, security: "Security", stream: TlsStream) -> None:
        super().__init__(inner, security, stream)
        self._early: list[bytes] = []  # written before the handshake was over
        self._arrived = b""  # until it is known what the other side speaks, or for the handshake
        self._is_plain = False
        self._is_tls = False  # neither is known at first
        self._waits_since = 0.0  # for its turn to shake hands; 0: it does not
        self._kept_until = 0.0  # when a turn came that it had to wait for long

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        # At once: the connection inside is counted, and ends one that takes too long.
        self._inner.connection_made(self)

    def data_received(self, data: bytes) -> None:
        if self._stream.is_open:
            self._receive(data)
        elif self._is_plain:
            self._inner.data_received(data)
        else:
            self._arrived += data
            if self._is_tls or self._arrived.startswith(HANDSHAKES):
                self._wait()
            elif len(self._arrived) < SNIFFED_BYTES:
                return
            elif self._security.plain_too:
                self._is_plain = True
                self._security.plain_count += 1
                self._inner.data_received(self._arrived)
            else:
                self._refuse_plain()

    def _wait(self) -> None:
        """Wait for the turn to shake hands, without reading more meanwhile."""
        self._is_tls = True
        if not self._waits_since:
            self._waits_since = monotonic()
            self._transport.pause_reading()
            self._security.handshakes.add(self)

    @override
    def eof_received(self) -> bool:
        return self._inner.eof_received() or False if self._is_plain else super().eof_received()

    @override
    def connection_lost(self, error: Exception | None) -> None:
        self._security.plain_count -= self._is_plain
        super().connection_lost(error)

    @override
    def write(self, data: bytes | bytearray | memoryview) -> None:
        stream = self._stream
        if stream.is_open:  # First, as for each answer.
            self._transport.write(stream.encrypt(data))
        elif self._is_plain:
            self._transport.write(data)
        else:
            self._early.append(bytes(data))

    @override
    def _say_end(self) -> None:
        if not self._is_plain:
            super()._say_end()

    @override
    def get_extra_info(self, name: str, default: Any = None) -> Any:
        if self._is_plain:
            return self._transport.get_extra_info(name, default)
        if name == "kept_until":  # When this node last kept the other side waiting.
            return monotonic() if self._waits_since else self._kept_until
        return super().get_extra_info(name, default)

    def shake_hands(self) -> None:
        """Take the next step of the handshake: it is this connection's turn."""
        transport = self._transport
        if transport.is_closing():
            return
        now = monotonic()
        if now - self._waits_since > LONG_SECONDS:  # Else a byte now and then would keep it open.
            self._kept_until = now
        self._waits_since = 0.0
        data, self._arrived = self._arrived, b""
        stream = self._stream
        try:
            plain = stream.receive(data)
        except TlsFailed as failure:
            self._report(str(failure))
            transport.write(stream.take_output())
            transport.close()
            return
        transport.resume_reading()
        if not stream.is_open:
            transport.write(stream.take_output())
            if stream.ended:
                transport.close()
            return
        early, self._early = self._early, []
        if output := stream.encrypt(b"".join(early)):
            transport.write(output)
        if plain:
            self._inner.data_received(plain)

    def on_fault(self, error: Exception) -> None:
        """End the connection after an unexpected exception. Others must not suffer for it."""
        self._report(f"unexpected: {error!r}")
        log_traceback(error)
        self.abort()

    def _refuse_plain(self) -> None:
        self._report("it speaks no TLS")
        is_http = self._arrived[:SNIFFED_BYTES] in [start[:SNIFFED_BYTES] for start in HTTP_STARTS]
        self._transport.write(PLAIN_HTTP if is_http else encode(Reject("tls", PLAIN_NATIVE)))
        self._transport.close()


class OpenedTls(TlsTransport):
    """A connection that this node opens to a member."""

    __slots__ = ("_connection", "_member", "_on_plain")

    def __init__(
        self, inner: "Outgoing", security: "Security", member: str, on_plain: Callable[[], None]
    ) -> None:
        """``on_plain`` is called if the handshake fails, and TLS is not required."""
        super().__init__(inner, security, TlsStream(security.opening))
        self._connection = inner
        self._member = member
        self._on_plain = on_plain

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        # What is told to the connection inside begins with the end of the handshake, as clocks are
        # compared by how long its first question takes. But it may give up before.
        self._connection.transport = self
        self._transport.write(self._stream.start())

    def data_received(self, data: bytes) -> None:
        if self._stream.is_open:
            self._receive(data)
        else:
            self._shake_hands(data)

    def _shake_hands(self, data: bytes) -> None:
        stream = self._stream
        try:
            plain = stream.receive(data)
            if stream.is_open and stream.node != self._member:
                raise TlsFailed(f"the node there is {stream.node or 'none'}, not {self._member}")
        except TlsFailed as failure:
            if self._security.plain_too:
                self._on_plain()
            if not (self._security.plain_too and isinstance(failure, SpeaksPlain)):
                self._report(str(failure))
            self._transport.write(stream.take_output())
            self._transport.close()
            return
        if output := stream.take_output():
            self._transport.write(output)
        if stream.is_open:
            self._inner.connection_made(self)
            if plain:
                self._inner.data_received(plain)

    @override
    def _report(self, reason: str) -> None:
        """Tell the connection that the other side's certificate was refused."""
        self._connection.connector.log_failure(reason, at_once=True)


class Handshakes:
    """The handshakes that wait for their turn: each round of the loop goes on with some."""

    def __init__(self) -> None:
        self._waiting: deque[AcceptedTls] = deque()
        self._goes_on = False  # it is called in the next round

    def add(self, connection: AcceptedTls) -> None:
        self._waiting.append(connection)
        self._call()

    def _call(self) -> None:
        if self._waiting and not self._goes_on:
            self._goes_on = True
            asyncio.get_running_loop().call_soon(self._go_on)

    def _go_on(self) -> None:
        self._goes_on = False
        until = monotonic_ns() + BUDGET_NANOSECONDS
        while self._waiting and monotonic_ns() < until:
            connection = self._waiting.popleft()
            try:
                connection.shake_hands()
            except AssertionError:
                raise  # A broken invariant is the whole node's affair.
            except Exception as error:
                connection.on_fault(error)
        self._call()
