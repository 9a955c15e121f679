"""The base of connection sessions, which both the server and the simulator run.

A session begins with a handshake. The side that opened the connection sends a ``Hello`` with a
role, and the other side responds with ``Welcome`` or ``Reject``. The role determines which frames
may follow and which component of the node handles them: client requests, forwarded requests,
batches of reads and writes between members, or control messages.

A session does no I/O and has no clock. Its driver passes it the received frames during an event
loop iteration. Outgoing frames are queued on the ``SessionConnection`` and sent at the end of the
iteration, once the iteration's writes are in the write-ahead log. If the log refuses the writes,
the frames that acknowledge them must not be sent (see ``RefusedWrites``).

``inbound.py`` and ``outbound.py`` contain the sessions for each direction. ``peer_connector.py``
opens and maintains the outbound connections.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from mypy_extensions import mypyc_attr

from kvorum.protocol.environment import ClientChannel
from kvorum.wire.framing import FrameReader
from kvorum.wire.progress import TransferWatch

if TYPE_CHECKING:
    from kvorum.protocol.node import Node

LARGE_FRAME: Final = 4096  # Frames with more bytes than this count toward ``output_bytes_max``.


@mypyc_attr(allow_interpreted_subclasses=True)
class SessionConnection(ClientChannel):
    """The connection beneath a session. The server and the simulator each implement it."""

    __slots__ = ("confirms_writes", "dirty", "large_output", "output_bytes_max", "paused")

    def __init__(self, output_bytes_max: int) -> None:
        super().__init__()
        # Whether frames are queued to be sent at the end of this event loop iteration.
        self.dirty = False
        self.large_output = 0  # Total size of the large frames that are queued.
        self.output_bytes_max = output_bytes_max
        self.paused = False  # Whether output is backed up because the other side reads too slowly.
        # Whether frames on this connection tell the other side that its writes are in the
        # write-ahead log.
        self.confirms_writes = False

    @property
    @abstractmethod
    def unsent(self) -> int:
        """The number of bytes from earlier iterations that are still waiting to be sent."""

    @abstractmethod
    def pause_reading(self) -> None:
        """Stop reading until ``resume_reading``."""

    @abstractmethod
    def resume_reading(self) -> None: ...

    @abstractmethod
    def schedule_held_frames(self) -> None:
        """Schedule the postponed requests to run after the pending input has been handled."""

    @abstractmethod
    def end(self) -> None:
        """Close the connection after sending the queued frames."""

    @abstractmethod
    def abort(self) -> None:
        """Close immediately, without sending the queued frames."""

    @abstractmethod
    def cut_off(self, reason: str) -> None:
        """Log that the other side has exceeded a limit, and close immediately."""

    def proven_name(self) -> str | None:
        """Return the member name in the other side's certificate.

        The result is an empty string if the other side presented no member certificate, and None if
        this connection does not require authentication.
        """
        return None

    def own_certificate(self) -> bytes:
        """Return the certificate that this node has presented (DER), or b"" without TLS."""
        return b""

    @property
    def is_retransmitting(self) -> bool:
        """Whether the kernel is retransmitting data that the other side has not acknowledged."""
        return False

    @abstractmethod
    def send_all(self, frames: list[bytes]) -> None:
        """Queue frames for the end of the iteration, without applying the output limit."""

    def apply_output_limit(self, frame: bytes) -> bytes:
        """Account for a large frame and return the frame to send.

        The connection is closed if the queued output already exceeds the limit. A single frame may
        have any length.
        """
        if self.large_output > self.output_bytes_max:
            self.cut_off("it requested more data than can be queued for one connection")
        self.large_output += len(frame)
        return frame


@mypyc_attr(allow_interpreted_subclasses=True)
class ConnectionSession(ABC):
    """The base class of inbound and outbound sessions."""

    __slots__ = ("_watch", "connection", "node", "reader")

    def __init__(self, node: "Node", connection: SessionConnection) -> None:
        self.node = node
        self.connection = connection
        # Splits the incoming bytes into frames. The server or the simulator calls
        # ``read_frames``, and passes the resulting frames to ``handle_frames``.
        self.reader = FrameReader()
        self._watch = TransferWatch()

    def read_frames(self, data: bytes) -> list[bytes]:
        """Return the frames that these bytes complete. Raises ``FrameInvalid``."""
        payloads = self.reader.feed(data)
        is_partial = self.reader.is_partial
        if (is_partial or self._watch.pieces) and data:
            self.note_read(len(data), len(payloads), is_partial)
        return payloads

    def note_read(self, size: int, frames: int, is_partial: bool) -> None:
        """Watch for a slow transfer, with the arguments of ``TransferWatch.on_read``."""
        rate = self._watch.on_read(size, frames, is_partial, self.node.env.now)
        if rate and not self.connection.closed:
            self.on_progress(rate)

    def on_progress(self, bytes_per_second: int) -> None:
        """Called regularly while a slow transfer on this connection advances."""

    @abstractmethod
    def begin(self) -> None:
        """Called when the connection has been opened."""

    @abstractmethod
    def handle_frames(self, payloads: list[bytes]) -> None:
        """Handle frames. Raises ``FrameInvalid`` or ``MessageInvalid``."""

    def on_invalid(self, text: str, data: bytes) -> None:
        """Close the connection after malformed input. ``data`` is the last chunk received."""
        env = self.node.env
        env.counters.bad_frames += 1
        env.report("bad_frames", peer=self.connection.peer_name(), reason=text)
        self.explain(text, data)
        self.connection.end()

    def explain(self, text: str, data: bytes) -> None:
        """Tell the other side what was malformed. By default, nothing is sent."""

    @abstractmethod
    def on_closed(self) -> None:
        """Called when either side has closed the connection."""


class RefusedWrites:
    """Prevents acknowledgments of writes that could not be appended to the write-ahead log.

    Connections that have such acknowledgments queued are aborted, and their members retry the
    requests. All other connections stay open, because reads still work and the puts that this node
    coordinates can still succeed on the other owners.
    """

    __slots__ = ("_position",)

    def __init__(self) -> None:
        self._position = -1  # The position of the write-ahead log when an append last failed.

    def on_refused(self, node: "Node", unsent: Iterable[SessionConnection]) -> None:
        """Handle a failed append to the write-ahead log.

        ``unsent`` are the connections that have queued frames.
        """
        node.env.counters.log_refusals += 1
        position = node.store.position
        if position == self._position:
            # Nothing has been written or acknowledged since the previous failure, so no connection
            # needs to be aborted.
            return
        self._position = position
        node.when_durable.on_log_refused()
        for connection in list(unsent):
            if connection.confirms_writes:
                connection.abort()
