"""One TCP connection, whoever opened it: frames in, frames out once a turn.

Nothing is written when it is sent: frames gather, and the turn's end writes each connection
once (one system call instead of one per frame is worth more than anything else on this path).
What the other side has yet to read is bounded: each kind of connection takes in no more that
would add to it, or is cut off where that is not in its hands. What is said on connections that
others open stands in ``protocol/connections/inbound.py``.

Not a subclass of ``asyncio.Protocol``: the loop asks for the methods, not the type.
"""

from abc import abstractmethod
from asyncio import Transport
from time import monotonic
from typing import TYPE_CHECKING, Final

from mypy_extensions import mypyc_attr

from kvorum.config import NodeConfig
from kvorum.overrides import override
from kvorum.protocol.connections.inbound import InboundSession, InboundSessions
from kvorum.protocol.connections.session import LARGE_FRAME as LARGE_FRAME
from kvorum.protocol.connections.session import ConnectionSession, SessionConnection
from kvorum.server.logging_setup import log_traceback
from kvorum.wire.codec import MessageInvalid
from kvorum.wire.framing import FrameInvalid

if TYPE_CHECKING:
    from kvorum.server.node_driver import Turns

CLOSE_SECONDS: Final = 5.0  # for what was written last to be read
HELLO_SECONDS: Final = 5  # for the first frame of whoever connects


@mypyc_attr(allow_interpreted_subclasses=True)
class Connection(SessionConnection):
    """The part that accepted and outgoing connections share."""

    __slots__ = ("_unread", "first", "is_put_off", "opened_at", "output", "transport", "turns")

    def __init__(self, turns: "Turns", output_bytes_max: int) -> None:
        super().__init__(output_bytes_max)
        self.turns = turns
        self.transport: Transport | None = None
        # What the turn's end writes. Mostly that is one frame, which needs no list.
        self.first = b""
        self.output: list[bytes] = []  # after it
        self.is_put_off = False  # it stands in ``turns.put_off``
        self.opened_at = 0
        self._unread = 0  # what the other side had yet to read when that was last looked at

    # What the event loop calls.

    def connection_made(self, transport: Transport) -> None:
        self.transport = transport
        self.turns.begin()
        self.opened_at = self.turns.env.now
        self.on_open()

    def data_received(self, data: bytes) -> None:
        """Keep what has arrived; the turn steps through it once all connections are read."""
        turns = self.turns
        if not turns.under_way:
            turns.begin()
        turns.arrived.append((self, data))

    def connection_lost(self, error: Exception | None) -> None:
        if not self.closed:
            self.turns.begin()
            self.closed = True
            self.on_closed()
        self.transport = None

    def eof_received(self) -> bool:
        """Let the loop close the connection, as it should."""
        return False

    def pause_writing(self) -> None:
        """Stop taking more from a client that does not keep up."""
        self.paused = True
        self._unread = self.unsent
        if self.transport is not None and not self.transport.is_closing():
            self.transport.pause_reading()

    def resume_writing(self) -> None:
        self.paused = False
        if self.transport is not None and not self.transport.is_closing():
            self.transport.resume_reading()

    # What a kind of connection brings.

    @abstractmethod
    def on_open(self) -> None: ...

    @abstractmethod
    def take_in(self, data: bytes) -> None:
        """Take in what has arrived, in the middle of the turn."""

    def go_on(self) -> None:
        """Do what ``put_off`` was called for, now that all that arrived is taken in."""

    @abstractmethod
    def on_closed(self) -> None: ...

    # What the node and the turn call.

    @override
    def send(self, frame: bytes) -> None:
        if len(frame) > LARGE_FRAME:
            frame = self.apply_output_limit(frame)
        if self.dirty:
            self.output.append(frame)
        else:
            self.dirty = True
            self.turns.dirty.append(self)
            self.first = frame

    @override
    def send_all(self, frames: list[bytes]) -> None:
        for frame in frames:
            if self.dirty:
                self.output.append(frame)
            else:
                self.dirty = True
                self.turns.dirty.append(self)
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
        """Have ``go_on`` called when the node is through with what it is at."""
        if not self.is_put_off:
            self.is_put_off = True
            self.turns.put_off.append(self)

    def flush(self) -> None:
        """Write what has gathered. At the end of the turn, after its write to the log."""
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
        was_paused = self.paused  # Else ``pause_writing`` counts what is added.
        if was_paused:
            self._unread -= self.unsent
        try:
            transport.write(data)
        except RuntimeError:
            # An attempt to connect was given up as it succeeded: uvloop has closed the transport
            # and does not say so. Whoever made the attempt hears of that a moment later.
            self.abort()
        if was_paused:  # What is added is not to hide what is read.
            self._unread += self.unsent

    @property
    @override
    def unsent(self) -> int:
        """Bytes that were written here, and that the other side had no room for yet."""
        return 0 if self.transport is None else self.transport.get_write_buffer_size()

    def has_read(self) -> bool:
        """Return whether the other side has read anything since this was last asked."""
        before, self._unread = self._unread, self.unsent
        return self._unread < before

    def bound_unread(self, reason: str) -> None:
        """Cut off a connection that takes more than its other side reads."""
        transport = self.transport
        if (
            self.paused
            and transport is not None
            and transport.get_write_buffer_size() > self.output_bytes_max
        ):
            self.cut_off(reason)

    @override
    def cut_off(self, reason: str) -> None:
        """End a connection whose other side takes more memory than it may."""
        if not self.closed:
            self.turns.env.report("client_cut_off", peer=self.peer_name(), reason=reason)
            self.abort()

    @override
    def end(self) -> None:
        """Close, after what was written so far has gone out."""
        if self.closed:
            return
        self.closed = True
        self.on_closed()
        if self.dirty:
            self.flush()
        if self.transport is not None:
            self.transport.close()
            if self.transport.get_write_buffer_size():
                # Whoever does not read must not keep it for ever.
                self.turns.loop.call_later(CLOSE_SECONDS, self.transport.abort)

    def on_fault(self, error: Exception) -> None:
        """End the connection after an unexpected exception. Others must not suffer for it."""
        self.report_fault(error)
        self.abort()

    def report_fault(self, error: Exception) -> None:
        """Log an exception that some input has caused and nobody expected."""
        self.turns.env.report("unexpected_input", peer=self.peer_name(), error=repr(error))
        log_traceback(error)

    @override
    def abort(self) -> None:
        """Close at once; nothing of this turn leaves."""
        self.first = b""
        self.output = []
        if not self.closed:
            self.closed = True
            self.on_closed()
        # Its transport may be closed and not say so, see ``flush``.
        transport, self.transport = self.transport, None
        if transport is not None:
            transport.abort()

    @override
    def proven_name(self) -> str | None:
        # ``server/tls/transport.py`` knows it; other transports answer None.
        return None if self.transport is None else self.transport.get_extra_info("node")

    @override
    def peer_name(self) -> str:
        if self.transport is None:
            return ""
        address = self.transport.get_extra_info("peername")
        return f"{address[0]}:{address[1]}" if address else ""


class FrameConnection(Connection):
    """A connection on which a session is held, with a client or another member."""

    __slots__ = ("session",)

    session: ConnectionSession

    @override
    def on_open(self) -> None:
        self.session.begin()

    @override
    def take_in(self, data: bytes) -> None:
        session = self.session
        try:
            session.handle_frames(session.reader.feed(data))
        except (FrameInvalid, MessageInvalid) as error:
            session.on_invalid(str(error), data)
        except AssertionError:
            raise  # A broken invariant is the whole node's affair.
        except Exception as error:
            self.on_fault(error)

    @override
    def on_closed(self) -> None:
        self.session.on_closed()


class Listener(InboundSessions):
    """Accepts connections for the node that ``turns`` drive."""

    def __init__(self, turns: "Turns", config: NodeConfig) -> None:
        super().__init__(turns.node, config)
        self.turns = turns

    def accept(self) -> "Accepted":
        return Accepted(self)

    @override
    def make_room(self, reason: str) -> None:
        self.turns.begin()
        super().make_room(reason)


class Accepted(FrameConnection):
    """One accepted connection, from its first byte to its end."""

    __slots__ = ("_accepted", "_timer", "_unread_seconds")

    def __init__(self, listener: Listener) -> None:
        config = listener.config
        super().__init__(listener.turns, config.client_output_bytes_max)
        self.session = self._accepted = InboundSession(listener, self)
        self._timer = listener.turns.loop.call_later(HELLO_SECONDS, self._on_patience)
        self._unread_seconds = config.unread_timeout_ms / 1000

    @override
    def go_on(self) -> None:
        self.is_put_off = False
        if not self.closed:
            self.take_in(b"")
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
        if self._accepted.is_established:
            self._timer.cancel()
        if not self._accepted.held:
            super().resume_writing()
            return
        self.paused = False
        if not self.closed:
            self.turns.begin()
            self.schedule_held_frames()

    def _arm_unread(self) -> None:
        self._timer.cancel()
        self._timer = self.turns.loop.call_later(self._unread_seconds, self._on_unread)

    def _on_unread(self) -> None:
        """Cut off who has read nothing for so long; who reads slowly may go on."""
        if self.closed:
            return
        if self.has_read():
            self._arm_unread()
        else:
            self.turns.begin()
            self.cut_off("it does not read its answers")

    def _on_patience(self) -> None:
        if self.closed or self._accepted.is_established:
            return
        transport = self.transport
        kept_until = 0.0 if transport is None else transport.get_extra_info("kept_until", 0.0)
        if kept_until > monotonic() - HELLO_SECONDS:
            # By this node, which has thousands of handshakes to do: they would all come again.
            self._timer = self.turns.loop.call_later(HELLO_SECONDS, self._on_patience)
        else:
            self.turns.begin()
            self._accepted.on_handshake_timeout(f"no Hello came within {HELLO_SECONDS} seconds")
