"""The session of a connection, which both the server and the simulator run.

A session begins with a handshake. The side that opened the connection sends a ``Hello`` with a
role, and the other side answers with ``Welcome`` or ``Reject``. The role decides which frames may
follow, and which component of the node takes them: requests of clients, forwarded requests, batches
of reads and writes between members, or control messages.

A session does no I/O and has no clock. Its driver hands it frames within a turn. Its own frames are
queued on the ``SessionConnection`` and leave at the end of the turn, when its writes are in the
log. If the log refuses the writes, frames that confirm them must not leave (``RefusedWrites``).

``inbound.py`` has the sessions of accepted connections, ``outbound.py`` those of opened ones, which
``peer_connector.py`` opens and keeps.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from mypy_extensions import mypyc_attr

from kvorum.protocol.environment import ClientPort
from kvorum.wire.framing import FrameReader

if TYPE_CHECKING:
    from kvorum.protocol.node import Node

LARGE_FRAME: Final = 4096  # bytes; longer frames count towards ``output_bytes_max``


@mypyc_attr(allow_interpreted_subclasses=True)
class SessionConnection(ClientPort):
    """The driver's side of a connection."""

    __slots__ = ("confirms_writes", "dirty", "large_output", "output_bytes_max", "paused")

    def __init__(self, output_bytes_max: int) -> None:
        super().__init__()
        self.dirty = False  # frames are queued for the end of the turn
        self.large_output = 0  # bytes of the large frames among them
        self.output_bytes_max = output_bytes_max
        self.paused = False  # the other side reads too slowly
        self.confirms_writes = False  # frames sent here confirm that writes are in the log

    @property
    @abstractmethod
    def unsent(self) -> int:
        """Bytes of earlier turns that the other side has not taken yet."""

    @abstractmethod
    def pause_reading(self) -> None:
        """Stop reading until ``resume_reading``."""

    @abstractmethod
    def resume_reading(self) -> None: ...

    @abstractmethod
    def put_off(self) -> None:
        """Have the session take the frames it holds, after all that have arrived."""

    @abstractmethod
    def end(self) -> None:
        """Close after sending what is queued."""

    @abstractmethod
    def abort(self) -> None:
        """Close at once, without sending what is queued."""

    @abstractmethod
    def cut_off(self, reason: str) -> None:
        """Report that the other side exceeds a limit, and close at once."""

    @abstractmethod
    def peer_name(self) -> str:
        """Return the other side's address, for logs."""

    def proven_name(self) -> str | None:
        """Return the member whose certificate the other side has; empty: it has none.

        None if nobody has to prove who he is on this connection.
        """
        return None

    @property
    def is_held_up(self) -> bool:
        """Whether the kernel repeats what was sent, since the other side does not confirm it."""
        return False

    @abstractmethod
    def send_all(self, frames: list[bytes]) -> None:
        """Queue frames for the end of the turn, however large they are."""

    def weigh(self, frame: bytes) -> bytes:
        """Return the frame to send for a large one; close the connection if too much is queued.

        A single frame may have any length.
        """
        if self.large_output > self.output_bytes_max:
            self.cut_off("it asks for more than it can be sent at once")
        self.large_output += len(frame)
        return frame


@mypyc_attr(allow_interpreted_subclasses=True)
class Session(ABC):
    """The common part of the sessions of accepted and of opened connections."""

    __slots__ = ("connection", "node", "reader")

    def __init__(self, node: "Node", connection: SessionConnection) -> None:
        self.node = node
        self.connection = connection
        self.reader = FrameReader()  # The driver feeds it, and calls ``handle_frames``.

    @abstractmethod
    def begin(self) -> None:
        """Act on the new connection."""

    @abstractmethod
    def handle_frames(self, payloads: list[bytes]) -> None:
        """Handle frames. Raises ``FrameInvalid`` or ``MessageInvalid``."""

    def on_invalid(self, text: str, data: bytes) -> None:
        """Close the connection after malformed bytes; ``data`` arrived last."""
        env = self.node.env
        env.counters.bad_frames += 1
        env.report("bad_frames", peer=self.connection.peer_name(), reason=text)
        self.explain(text, data)
        self.connection.end()

    def explain(self, text: str, data: bytes) -> None:
        """Tell the other side what was malformed, if that helps it."""

    @abstractmethod
    def on_closed(self) -> None:
        """Act on the end of the connection, by either side."""


class RefusedWrites:
    """Keeps frames that confirm writes from leaving if the log has refused the writes.

    The connections concerned are closed, and members repeat their requests. All others go on: this
    node's own puts count on the other owners, and reads are answered.
    """

    __slots__ = ("_position",)

    def __init__(self) -> None:
        self._position = -1  # of the log, at the last refusal

    def on_refused(self, node: "Node", unsent: Iterable[SessionConnection]) -> None:
        """Act on a refused write; ``unsent`` are the connections with queued frames."""
        node.env.counters.log_refusals += 1
        position = node.store.position
        if position == self._position:
            return  # Nothing was written, nor confirmed, after the last refusal.
        self._position = position
        node.when_durable.on_log_refused()
        for connection in list(unsent):
            if connection.confirms_writes:
                connection.abort()
