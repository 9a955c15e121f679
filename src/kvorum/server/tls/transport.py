"""TLS for a node's ports and for its connections to other members.

This layer sits between the event loop and a connection. It acts as the protocol for the event loop,
and as the transport for the connection. The connection classes are therefore unaware of TLS, and
this module is not loaded without ``--secure``.

The first bytes of a connection show whether it uses TLS. An unencrypted connection is rejected with
an error in its own protocol, unless the node allows an insecure network, for example while a
cluster is migrating to TLS.
"""

import asyncio
import socket
from collections import deque
from collections.abc import Callable
from time import monotonic, monotonic_ns
from typing import TYPE_CHECKING, Any, Final, cast

from kvorum.base.overrides import override
from kvorum.client.net.tls import PlaintextPeer, TlsFailed, TlsStream
from kvorum.model.cluster.node_names import certifies
from kvorum.server.logging_setup import log_traceback
from kvorum.server.net.connection import FrameConnection
from kvorum.server.tls.certificates import is_signed_by
from kvorum.server.tls.peer_trust import PROOF_PROTOCOL, split_proofs
from kvorum.wire.codec import encode
from kvorum.wire.framing import HTTP_STARTS
from kvorum.wire.messages import Reject

if TYPE_CHECKING:
    from kvorum.server.net.connection import FrameConnection
    from kvorum.server.net.outbound import OutboundConnection
    from kvorum.server.tls.node_identity import Security

Accept = Callable[[], object]  # Creates the asyncio protocol for an accepted connection.
SNIFFED_BYTES: Final = 3
# The possible first bytes of a TLS handshake. An unencrypted kvorum connection never starts with
# these bytes, because they would encode a frame length that exceeds the limit.
TLS_PREFIXES: Final = (b"\x16\x03\x01", b"\x16\x03\x02", b"\x16\x03\x03", b"\x16\x03\x04")
# Time budget for handshakes per event loop iteration. A handshake takes about a millisecond. When
# thousands of clients reconnect at once, the node must still respond to other members, or they
# would consider it dead.
BUDGET_NANOSECONDS: Final = 2_000_000
LONG_WAIT_SECONDS: Final = 1.0
PLAIN_HTTP: Final = (
    b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\n"
    b"This port speaks HTTPS only: use https:// and the cluster's CA, as in\n"
    b"curl --cacert ca.pem https://...    # kvorum secure ca > ca.pem\n"
)
PLAIN_NATIVE: Final = (
    "this cluster accepts only TLS connections: set KVORUM_SECURE to the path of the cluster's "
    "cluster.pem or ca.pem file, or set KVORUM_NODES to a connection URL (kvorum://...)"
)


class TlsTransport(asyncio.Transport):
    """The base class of inbound and outbound TLS connections."""

    def __init__(self, inner: object, security: "Security", stream: TlsStream) -> None:
        # kvorum's connections do not inherit from asyncio.Protocol (see Connection).
        self._inner = cast(asyncio.Protocol, inner)
        self._security = security
        self._stream = stream
        self._transport: asyncio.Transport
        self._eof_delivered = False  # Whether the wrapped connection has been notified of EOF.
        self._close_notify_sent = False  # Whether close_notify has been sent to the peer.
        # The node's certificate and trust from which the stream's context was built.
        self._own_certificate = security.contexts.certificate
        self._trust = security.trust
        # The plaintext so far while a member's proofs are incomplete, and None at all other times.
        self._unproven: bytes | None = None
        self._proofs: list[bytes] | None = None
        self._is_admitted = False  # Whether the peer was accepted as a member.

    # Authentication of members (``peer_trust.py``).

    def _exchange_proofs(self, plain: bytes) -> bytes:
        """Begin after the handshake with a member. See ``_read_proofs`` for the result."""
        if self._stream.alpn_protocol != PROOF_PROTOCOL:
            self._admit()
            return plain
        self.write(self._security.trust.prove(self._own_certificate))
        return self._read_proofs(plain)

    def _read_proofs(self, plain: bytes) -> bytes:
        """Return the plaintext that follows the proofs. Raises ``TlsFailed`` if they are wrong."""
        self._unproven = (self._unproven or b"") + plain
        if (parts := split_proofs(self._unproven)) is None:
            return b""
        self._proofs, rest = parts
        self._admit()
        self._unproven = None
        return rest

    def _admit(self) -> None:
        if refusal := self._refusal():
            raise TlsFailed(refusal)
        self._is_admitted = True
        self._security.open_peers.add(self)

    def _refusal(self) -> str:
        return self._security.trust.refusal(self._stream.peer_certificate, self._proofs)

    def is_outdated(self) -> bool:
        """Return whether ``open_peers.py`` must close this connection with a member."""
        return self._trust != self._security.trust

    def disconnect(self) -> None:
        self._security.driver.begin()
        cast("FrameConnection", self._inner).end()

    # Callbacks of the event loop.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # The cast is only for the type checker, because uvloop's transports do not inherit from
        # asyncio.Transport.
        self._transport = cast(asyncio.Transport, transport)

    def _receive(self, data: bytes) -> None:
        """Decrypt data that arrives after the handshake, and pass it to the wrapped connection."""
        try:
            plain = self._stream.receive(data)
            if self._unproven is not None:
                plain = self._read_proofs(plain)
        except TlsFailed as failure:
            self._report(str(failure))
            self._transport.abort()
            return
        if plain:
            self._inner.data_received(plain)
        elif isinstance(inner := cast(object, self._inner), FrameConnection):
            inner.on_partial_record()
        if self._stream.ended:
            self.eof_received()

    def eof_received(self) -> bool:
        if self._stream.is_open and not self._eof_delivered:
            self._eof_delivered = True
            if not self._inner.eof_received():
                self.close()
        return self._stream.is_open

    def connection_lost(self, error: Exception | None) -> None:
        self._security.open_peers.discard(self)
        self._inner.connection_lost(error)

    def pause_writing(self) -> None:
        self._inner.pause_writing()

    def resume_writing(self) -> None:
        self._inner.resume_writing()

    # Methods called by the wrapped connection.

    @override
    def write(self, data: bytes | bytearray | memoryview) -> None:
        if self._stream.is_open:
            self._transport.write(self._stream.encrypt(data))

    @override
    def write_eof(self) -> None:
        self._send_close_notify()
        self._transport.write_eof()

    @override
    def close(self) -> None:
        if not self._transport.is_closing():
            self._send_close_notify()
            self._transport.close()

    def _send_close_notify(self) -> None:
        if not self._close_notify_sent:
            self._close_notify_sent = True
            self._transport.write(self._stream.end())

    @override
    def abort(self) -> None:
        self._security.open_peers.discard(self)  # uvloop may not call ``connection_lost``.
        self._security.plain_connections.pop(self, None)
        self._transport.abort()

    @override
    def is_closing(self) -> bool:
        return self._transport.is_closing()

    @override
    def get_write_buffer_size(self) -> int:
        return self._transport.get_write_buffer_size()

    @override
    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._transport.set_write_buffer_limits(high, low)

    @override
    def pause_reading(self) -> None:
        self._transport.pause_reading()

    @override
    def resume_reading(self) -> None:
        self._transport.resume_reading()

    @override
    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return transport information, with three additional names.

        ``node`` is the member named in the peer's certificate, and ``own_certificate`` is this
        node's. ``decrypt`` is a function that decrypts bytes which were read directly from the
        socket.
        """
        if name == "own_certificate":
            return self._own_certificate
        if name == "node":
            return self._stream.node
        if name == "decrypt":
            return self._decrypt_rest
        return self._transport.get_extra_info(name, default)

    def _decrypt_rest(self, data: bytes) -> bytes:
        if not self._is_admitted:
            return b""
        try:
            return self._stream.receive(data)
        except TlsFailed:
            return b""  # The stream was truncated in the middle of a TLS record.

    def _report(self, reason: str) -> None:
        self._security.on_refused(self.peer_name, reason)

    @property
    def peer_name(self) -> str:
        address = self._transport.get_extra_info("peername")
        return f"{address[0]}:{address[1]}" if address else ""


class InboundTls(TlsTransport):
    """An inbound connection, which may turn out to be either TLS or unencrypted."""

    def __init__(self, inner: object, security: "Security", stream: TlsStream) -> None:
        super().__init__(inner, security, stream)
        self._early: list[bytes] = []  # Output that was written before the handshake finished.
        self._arrived = b""  # Input that is buffered for protocol detection or for the handshake.
        self._is_plain = False
        # Whether the connection uses TLS. This is false until the first bytes have shown which
        # protocol the peer speaks.
        self._is_tls = False
        # When the connection entered the handshake queue, or 0 if it is not queued.
        self._waits_since = 0.0
        # The time at which this node last resumed the handshake after a long wait in the handshake
        # queue. The handshake timeout is extended from this time, because the wait was not the
        # peer's fault.
        self._kept_until = 0.0
        self._has_responded = False  # Whether this node has sent its part of the handshake.

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        # Notify the wrapped connection before the TLS handshake, so that the connection counts
        # toward the connection limit and its timeout also covers the handshake.
        self._inner.connection_made(self)

    def data_received(self, data: bytes) -> None:
        if self._stream.is_open:
            self._receive(data)
        elif self._is_plain:
            self._inner.data_received(data)
        else:
            self._arrived += data
            if self._is_tls or self._arrived.startswith(TLS_PREFIXES):
                self._queue_handshake()
            elif len(self._arrived) < SNIFFED_BYTES:
                return
            elif self._security.plain_too:
                self._is_plain = True
                self._security.on_plain_opened(self)
                self._inner.data_received(self._arrived)
            else:
                self._refuse_plain()

    def _queue_handshake(self) -> None:
        """Join the handshake queue, and pause reading in the meantime."""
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
        self._security.plain_connections.pop(self, None)
        super().connection_lost(error)

    @override
    def write(self, data: bytes | bytearray | memoryview) -> None:
        stream = self._stream
        # Check for an established TLS stream first, because this is the common case: every response
        # is sent this way.
        if stream.is_open:
            self._transport.write(stream.encrypt(data))
        elif self._is_plain:
            self._transport.write(data)
        else:
            self._early.append(bytes(data))

    @override
    def _send_close_notify(self) -> None:
        if not self._is_plain:
            super()._send_close_notify()

    @override
    def get_extra_info(self, name: str, default: Any = None) -> Any:
        if self._is_plain:
            return self._transport.get_extra_info(name, default)
        if name == "kept_until":  # The last time at which this node was delaying the handshake.
            return monotonic() if self._waits_since else self._kept_until
        return super().get_extra_info(name, default)

    def advance_handshake(self) -> None:
        """Perform the next step of the handshake. Called by the handshake queue."""
        transport = self._transport
        if transport.is_closing():
            return
        # Under overload, peers time out and connect again. Handshakes for their abandoned
        # connections would use all the time, so that no later attempt could succeed either.
        if not self._has_responded and self._peer_has_closed():
            transport.close()
            return
        now = monotonic()
        # Extend the handshake timeout only after a long wait in the queue. Otherwise a client could
        # keep the connection open by sending one byte at a time.
        if now - self._waits_since > LONG_WAIT_SECONDS:
            self._kept_until = now
        self._waits_since = 0.0
        data, self._arrived = self._arrived, b""
        stream = self._stream
        try:
            plain = stream.receive(data)
            if stream.is_open and stream.node:
                plain = self._exchange_proofs(plain)
        except TlsFailed as failure:
            self._report(str(failure))
            transport.write(stream.take_output())
            transport.close()
            return
        transport.resume_reading()
        if not stream.is_open:
            if output := stream.take_output():
                self._has_responded = True
                transport.write(output)
            if stream.ended:
                transport.close()
            return
        early, self._early = self._early, []
        if output := stream.encrypt(b"".join(early)):
            transport.write(output)
        if plain:
            self._inner.data_received(plain)

    def _peer_has_closed(self) -> bool:
        """Ask the socket, because the event loop reports nothing while reading is paused."""
        try:
            with self._transport.get_extra_info("socket").dup() as duplicate:
                return not duplicate.recv(1, socket.MSG_PEEK)
        except OSError as error:  # Usually BlockingIOError: the peer is waiting for the response.
            return isinstance(error, ConnectionError)

    @override
    def is_outdated(self) -> bool:
        trusted = self._security.trust.authorities
        is_still_signed = set(self._trust.authorities) <= set(trusted) or any(
            is_signed_by(self._stream.peer_certificate, authority) for authority in trusted
        )
        return not is_still_signed or bool(self._refusal())

    def on_fault(self, error: Exception) -> None:
        """Abort this connection after an unexpected exception, leaving the others unaffected."""
        self._report(f"unexpected: {error!r}")
        log_traceback(error)
        self.abort()

    def _refuse_plain(self) -> None:
        self._report("the peer does not use TLS")
        is_http = self._arrived[:SNIFFED_BYTES] in [start[:SNIFFED_BYTES] for start in HTTP_STARTS]
        self._transport.write(PLAIN_HTTP if is_http else encode(Reject("tls", PLAIN_NATIVE)))
        self._transport.close()


class OutboundTls(TlsTransport):
    """An outbound TLS connection to a member."""

    def __init__(
        self,
        inner: "OutboundConnection",
        security: "Security",
        member: str,
        on_plain: Callable[[], None],
    ) -> None:
        """``on_plain`` is called if the handshake fails while TLS is optional."""
        super().__init__(inner, security, TlsStream(security.contexts.outbound))
        self._connection = inner
        self._member = member
        self._on_plain = on_plain

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        # Give the wrapped connection its transport now, so that it can be aborted. Do not report it
        # as connected until the TLS handshake is done. The connection measures the round trip of
        # its first request to compare clocks, and the handshake would distort that measurement.
        self._connection.transport = self
        self._transport.write(self._stream.start())

    def data_received(self, data: bytes) -> None:
        if self._stream.is_open:
            self._receive(data)
        else:
            self._feed_handshake(data)

    def _feed_handshake(self, data: bytes) -> None:
        stream = self._stream
        try:
            plain = stream.receive(data)
            if stream.is_open and not certifies(stream.node, self._member):
                raise TlsFailed(
                    f"the peer's certificate is for {stream.node or 'no node'}, not {self._member}"
                )
            if stream.is_open:
                # Only the ``Hello`` is sent before the peer's proof has arrived.
                plain = self._exchange_proofs(plain)
        except TlsFailed as failure:
            if self._security.plain_too:
                self._on_plain()
            if not (self._security.plain_too and isinstance(failure, PlaintextPeer)):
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
        """Log the TLS failure through the ``Connector`` that opened this connection."""
        self._connection.connector.log_failure(reason, at_once=True)


class HandshakeQueue:
    """A queue of pending handshakes, processed within a time budget in each loop iteration."""

    def __init__(self) -> None:
        self._waiting: deque[InboundTls] = deque()
        self._is_scheduled = False  # Whether ``_process`` is already scheduled.

    def add(self, connection: InboundTls) -> None:
        self._waiting.append(connection)
        self._schedule()

    def _schedule(self) -> None:
        if self._waiting and not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._process)

    def _process(self) -> None:
        self._is_scheduled = False
        until = monotonic_ns() + BUDGET_NANOSECONDS
        while self._waiting and monotonic_ns() < until:
            connection = self._waiting.popleft()
            try:
                connection.advance_handshake()
            except AssertionError:
                raise  # A broken invariant must stop the whole node.
            except Exception as error:
                connection.on_fault(error)
        self._schedule()
