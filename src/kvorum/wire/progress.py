"""Recognizes a transfer that is slow but advancing, so that nobody mistakes it for a failure.

Only the receiver can tell a slow link from a dead node, because it sees the pieces of a frame
arrive. A receiver of responses uses that knowledge itself. A receiver of requests passes it to the
sender in a ``Progress`` message. Either way, the waiting side then allows for a pause before it
repeats a request or gives up the connection (``pause_allowed_us``).

Between nodes, **a timeout is a period without progress, under one overall limit**. A node has one
``PeerProgress`` for each peer, which applies this rule.
"""

from typing import Final

from kvorum.base.durations import TRANSFER_PAUSE

REPORT_INTERVAL_US: Final = 20_000
# Fewer pieces are no evidence of a slow link, because the sender may just have been interrupted.
PIECES_MIN: Final = 3
# If whole frames arrive in reads of this size, the receiver is the bottleneck, and not the link.
FULL_READ_BYTES: Final = 32 << 10
# A full link drops packets, and TCP then pauses a connection. The pause may last as long as this
# many bytes would take, within the bounds below. A fast link thus hardly delays a failover.
PAUSE_BYTES: Final = 2 << 20
PAUSE_MIN_US: Final = 100_000
# Progress extends a timeout to at most this long. Progress is measured for whole connections, so
# other traffic could otherwise keep a lost request alive forever.
TRANSFER_US_MAX: Final = 300_000_000


def pause_allowed_us(bytes_per_second: int) -> int:
    """Return how long a transfer at this rate still counts as advancing after its last bytes."""
    pause = PAUSE_BYTES * 1_000_000 // max(bytes_per_second, 1)
    return min(max(pause, PAUSE_MIN_US), TRANSFER_PAUSE.us)


class Transfer:
    """The latest progress of the slow transfers on a connection."""

    __slots__ = ("advanced_at", "bytes_per_second", "pause_us")

    def __init__(self) -> None:
        self.advanced_at = 0
        self.bytes_per_second = 0
        # The pause that is allowed after ``advanced_at``. It is 0 if there is no transfer.
        self.pause_us = 0

    def record(self, bytes_per_second: int, now: int) -> None:
        self.advanced_at = now
        self.bytes_per_second = bytes_per_second
        self.pause_us = pause_allowed_us(bytes_per_second)

    def is_advancing(self, now: int) -> bool:
        return now < self.advanced_at + self.pause_us

    def end(self) -> None:
        """Forget the transfer, so that it does not delay the failover of a later request."""
        self.pause_us = 0


class PeerProgress:
    """The slow transfers to and from one peer.

    All connections with a peer share one network path, so a transfer on any of them can explain why
    a response is late. Requests that another replica can serve consider only their own connection.
    """

    __slots__ = ("any_connection", "batches", "forwarded", "incoming_batches", "large_batches")

    def __init__(self) -> None:
        self.any_connection = Transfer()
        # This node's reads and writes with their responses, on the two connections for batches.
        self.batches = Transfer()
        self.large_batches = Transfer()
        # The requests that this node has forwarded to the peer, with their responses.
        self.forwarded = Transfer()
        # The batches that the peer sends to this node.
        self.incoming_batches = Transfer()

    def deadline(self, since: int, timeout_us: int) -> int:
        """Return when a wait that began at ``since`` times out, unless there is more progress."""
        transfer = self.any_connection
        extended = transfer.advanced_at + max(timeout_us, transfer.pause_us)
        return max(since + timeout_us, min(extended, since + TRANSFER_US_MAX))


class TransferWatch:
    """Watches the input of one connection for as long as every read ends inside a frame."""

    __slots__ = ("_began_at", "_bytes", "_reported_at", "pieces")

    def __init__(self) -> None:
        # The number of such reads in a row.
        self.pieces = 0
        self._began_at = 0
        self._reported_at = 0
        self._bytes = 0

    def on_read(self, size: int, frames: int, is_partial: bool, now: int) -> int:
        """Record a read that completed ``frames`` frames.

        Return the rate in bytes per second if it is time to report progress, and otherwise 0.
        """
        if not is_partial or (frames and size >= FULL_READ_BYTES):
            self.pieces = 0
            return 0
        if not self.pieces:
            self._began_at = self._reported_at = now
            self._bytes = 0
        self.pieces += 1
        self._bytes += size
        if self.pieces < PIECES_MIN or now - self._reported_at < REPORT_INTERVAL_US:
            return 0
        self._reported_at = now
        return max(self._bytes * 1_000_000 // (now - self._began_at), 1)
