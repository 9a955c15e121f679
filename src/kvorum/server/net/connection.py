"""Inbound and outbound TCP connections, with output batched per event loop iteration.

Sending a frame only queues it. At the end of the iteration, each connection's frames are written
with a single system call, which is the most important optimization on this path.

Unread output is bounded. A connection stops reading input that would produce more output, and is
closed if that is not enough to bound it. The protocol on inbound connections is implemented in
``protocol/connections/inbound.py``.

These classes do not inherit from ``asyncio.Protocol``, because the event loop only needs their
methods.
"""

from abc import abstractmethod
from asyncio import Transport
from time import monotonic
from typing import TYPE_CHECKING, Final

from mypy_extensions import mypyc_attr

from kvorum.base.config import NodeConfig
from kvorum.base.overrides import override
from kvorum.protocol.connections.inbound import InboundSession, InboundSessions
from kvorum.protocol.connections.session import LARGE_FRAME as LARGE_FRAME
from kvorum.protocol.connections.session import ConnectionSession, SessionConnection
from kvorum.protocol.internal_errors import contain
from kvorum.wire.codec import MessageInvalid
from kvorum.wire.framing import FrameInvalid

if TYPE_CHECKING:
    from kvorum.server.node_driver import NodeDriver

# How long a closing connection waits for the peer to read the remaining output.
CLOSE_SECONDS: Final = 5.0
# The time within which the peer of an inbound connection must send its first frame.
HELLO_SECONDS: Final = 5


@mypyc_attr(allow_interpreted_subclasses=True)
class Connection(SessionConnection):
    """The base class of inbound and outbound connections."""

    __slots__ = ("_unread", "driver", "first", "is_deferred", "opened_at", "output", "transport")

    def __init__(self, driver: "NodeDriver", output_bytes_max: int) -> None:
        super().__init__(output_bytes_max)
        self.driver = driver
        self.transport: Transport | None = None
        # The first frame queued in this event loop iteration. It is usually the only one, so it is
        # kept outside the list.
        self.first = b""
        self.output: list[bytes] = []  # The frames queued after the first.
        # Whether the connection is scheduled for a call of ``run_deferred`` in this event loop
        # iteration.
        self.is_deferred = False
        self.opened_at = 0
        self._unread = 0  # Size of the unsent output at the last check.

    # Callbacks of the event loop.

    def connection_made(self, transport: Transport) -> None:
        self.transport = transport
        self.driver.begin()
        self.opened_at = self.driver.env.now
        self.on_open()

    def data_received(self, data: bytes) -> None:
        """Queue the input. The driver processes it after all connections have been read."""
        driver = self.driver
        if not driver.under_way:
            driver.begin()
        driver.arrived.append((self, data))

    def connection_lost(self, error: Exception | None) -> None:
        if not self.closed:
            self.driver.begin()
            self.closed = True
            self.on_closed()
        self.transport = None

    def eof_received(self) -> bool:
        """Return False, so that the event loop closes the connection."""
        return False

    def pause_writing(self) -> None:
        """Stop reading from a client that reads its responses too slowly (backpressure)."""
        self.paused = True
        self._unread = self.unsent
        if self.transport is not None and not self.transport.is_closing():
            self.transport.pause_reading()

    def resume_writing(self) -> None:
        self.paused = False
        if self.transport is not None and not self.transport.is_closing():
            self.transport.resume_reading()

    # Methods that subclasses implement.

    @abstractmethod
    def on_open(self) -> None: ...

    @abstractmethod
    def process_input(self, data: bytes) -> None:
        """Process received bytes. The driver calls this during an iteration."""

    def run_deferred(self) -> None:
        """Do the work deferred by ``schedule_held_frames``, after all input has been processed."""

    @abstractmethod
    def on_closed(self) -> None: ...

    # Methods called by the node and by the driver.

    @override
    def send(self, frame: bytes) -> None:
        if len(frame) > LARGE_FRAME:
            frame = self.apply_output_limit(frame)
        if self.dirty:
            self.output.append(frame)
        else:
            self.dirty = True
            self.driver.dirty.append(self)
            self.first = frame

    @override
    def send_all(self, frames: list[bytes]) -> None:
        for frame in frames:
            if self.dirty:
                self.output.append(frame)
            else:
                self.dirty = True
                self.driver.dirty.append(self)
                self.first = frame

    @override
    def pause_reading(self) -> None:
        if self.transport is not None:
            self.transport.pause_reading()

    @override
    def resume_reading(self) -> None:
        if self.transport is not None:
            self.transport.resume_reading()

    @override
    def schedule_held_frames(self) -> None:
        """Schedule a call of ``run_deferred`` for when the node has finished its current work."""
        if not self.is_deferred:
            self.is_deferred = True
            self.driver.deferred.append(self)

    def flush(self) -> None:
        """Send the queued frames.

        This is called at the end of an event loop iteration, after the write-ahead log has been
        written.
        """
        self.dirty = False
        data = self.first
        self.first = b""
        if self.output:
            data = b"".join([data, *self.output])
            self.output.clear()
        self.large_output = 0
        transport = self.transport
        if transport is None or transport.is_closing():
            return
        # Remember whether the connection was paused before this write. If the write itself pauses
        # the connection, ``pause_writing`` already counts the new output in ``_unread``, so that
        # output must not be counted a second time.
        was_paused = self.paused
        if was_paused:
            self._unread -= self.unsent
        try:
            transport.write(data)
        except RuntimeError:
            # This happens if a connection attempt was canceled just as it succeeded: uvloop then
            # closes the transport without calling ``connection_lost``. The component that opened
            # the connection is notified shortly afterward.
            self.abort()
        # ``_unread`` is the size of the unsent output at the last check, and a peer counts as
        # reading only if the buffer has shrunk below that size. Add the new output to it, because a
        # peer that is reading would otherwise appear stalled.
        if was_paused:
            self._unread += self.unsent

    @property
    @override
    def unsent(self) -> int:
        """The number of bytes in the transport's buffer that the socket has not accepted yet."""
        return 0 if self.transport is None else self.transport.get_write_buffer_size()

    def watch_unsent(self) -> None:
        """Have ``resume_writing`` called whenever all output was sent, which a shutdown awaits."""
        if self.transport is not None and not self.transport.is_closing():
            self.transport.set_write_buffer_limits(0)

    def has_read(self) -> bool:
        """Return whether the peer has read any output since the previous call."""
        before, self._unread = self._unread, self.unsent
        return self._unread < before

    def bound_unread(self, reason: str) -> None:
        """Abort the connection if its unsent output exceeds the limit."""
        transport = self.transport
        if (
            self.paused
            and transport is not None
            and transport.get_write_buffer_size() > self.output_bytes_max
        ):
            self.cut_off(reason)

    @override
    def cut_off(self, reason: str) -> None:
        """Abort the connection because it uses too many resources, and log the reason."""
        if not self.closed:
            self.driver.env.report("client_cut_off", peer=self.peer_name(), reason=reason)
            self.abort()

    @override
    def end(self) -> None:
        """Close the connection after sending the pending output."""
        if self.closed:
            return
        self.closed = True
        self.on_closed()
        if self.dirty:
            self.driver.node.read_checks.check_reads()
            self.flush()
        if self.transport is not None:
            self.transport.close()
            if self.transport.get_write_buffer_size():
                # A peer that does not read must not keep the connection open forever.
                self.driver.loop.call_later(CLOSE_SECONDS, self.transport.abort)

    def on_fault(self, error: Exception) -> None:
        """Abort this connection after an unexpected exception, leaving the others unaffected."""
        self.report_fault(error)
        self.abort()

    def report_fault(self, error: Exception) -> None:
        """Log and count an unexpected exception that was caused by this connection's input."""
        self.driver.env.report("unexpected_input", peer=self.peer_name(), error=repr(error))
        contain(self.driver.node, "a connection", error)

    @override
    def abort(self) -> None:
        """Close the connection immediately, discarding the queued output."""
        self.first = b""
        self.output = []
        if not self.closed:
            self.closed = True
            self.on_closed()
        # Forget the transport now, because uvloop can close a transport without calling
        # ``connection_lost``.
        transport, self.transport = self.transport, None
        if transport is not None:
            transport.abort()

    @override
    def proven_name(self) -> str | None:
        # Only TLS transports (``server/tls/transport.py``) can identify the node at the other end.
        # Other transports return None.
        return None if self.transport is None else self.transport.get_extra_info("node")

    @override
    def own_certificate(self) -> bytes:
        transport = self.transport
        return b"" if transport is None else transport.get_extra_info("own_certificate") or b""

    @override
    def peer_name(self) -> str:
        if self.transport is None:
            return ""
        address = self.transport.get_extra_info("peername")
        return f"{address[0]}:{address[1]}" if address else ""


class FrameConnection(Connection):
    """A connection that speaks the native protocol with a client or another node."""

    __slots__ = ("session",)

    session: ConnectionSession

    @override
    def on_open(self) -> None:
        self.session.begin()

    @override
    def process_input(self, data: bytes) -> None:
        session = self.session
        try:
            session.handle_frames(session.read_frames(data))
        except (FrameInvalid, MessageInvalid) as error:
            session.on_invalid(str(error), data)
        except AssertionError:
            raise  # A broken invariant must stop the whole node.
        except Exception as error:
            self.on_fault(error)

    def on_partial_record(self) -> None:
        """Called when bytes have arrived that TLS cannot decrypt yet."""
        self.driver.begin()
        self.session.note_read(0, 0, True)  # The bytes are counted when they have been decrypted.

    @override
    def on_closed(self) -> None:
        self.session.on_closed()


class Listener(InboundSessions):
    """Accepts connections on a node's native port."""

    def __init__(self, driver: "NodeDriver", config: NodeConfig) -> None:
        super().__init__(driver.node, config)
        self.driver = driver

    def accept(self) -> "InboundConnection":
        return InboundConnection(self)

    @override
    def make_room(self, reason: str) -> None:
        self.driver.begin()
        super().make_room(reason)


class InboundConnection(FrameConnection):
    """An inbound connection on the native port."""

    __slots__ = ("_accepted", "_timer", "_unread_seconds")

    def __init__(self, listener: Listener) -> None:
        config = listener.config
        super().__init__(listener.driver, config.client_output_bytes_max)
        self.session = self._accepted = InboundSession(listener, self)
        self._timer = listener.driver.loop.call_later(HELLO_SECONDS, self._on_handshake_timeout)
        self._unread_seconds = config.unread_timeout_ms / 1000

    @override
    def run_deferred(self) -> None:
        self.is_deferred = False
        if not self.closed:
            self.process_input(b"")
            self._accepted.resume_if_ready()

    @override
    def flush(self) -> None:
        if self._accepted.caller is not None:
            self._accepted.count_responses([self.first, *self.output])
        super().flush()
        if self._accepted.held and not self.paused:
            self.schedule_held_frames()

    @override
    def apply_output_limit(self, frame: bytes) -> bytes:
        return self._accepted.apply_output_limit(frame)

    @override
    def on_closed(self) -> None:
        self._timer.cancel()
        self._accepted.on_closed()

    @override
    def pause_writing(self) -> None:
        super().pause_writing()
        if self._accepted.is_established:
            self._arm_unread()

    @override
    def resume_writing(self) -> None:
        self.driver.begin()
        if self._accepted.is_established:
            self._timer.cancel()
        if not self._accepted.held:
            super().resume_writing()
            return
        self.paused = False
        if not self.closed:
            self.schedule_held_frames()

    def _arm_unread(self) -> None:
        self._timer.cancel()
        self._timer = self.driver.loop.call_later(self._unread_seconds, self._on_unread)

    def _on_unread(self) -> None:
        """Abort the connection if the peer has read nothing since the last check.

        A peer that reads anything at all, however slowly, keeps its connection.
        """
        if self.closed:
            return
        if self.has_read():
            self._arm_unread()
        else:
            self.driver.begin()
            self.cut_off("the client does not read its responses")

    def _on_handshake_timeout(self) -> None:
        if self.closed or self._accepted.is_established:
            return
        transport = self.transport
        kept_until = 0.0 if transport is None else transport.get_extra_info("kept_until", 0.0)
        if kept_until > monotonic() - HELLO_SECONDS:
            # The TLS handshake is late because this node has many handshakes queued, which is not
            # the client's fault. Extend the timeout, because closing the connection would only make
            # the client reconnect.
            self._timer = self.driver.loop.call_later(HELLO_SECONDS, self._on_handshake_timeout)
        else:
            self.driver.begin()
            self._accepted.on_handshake_timeout(
                f"no Hello message (the kvorum handshake) arrived within {HELLO_SECONDS} seconds"
            )
