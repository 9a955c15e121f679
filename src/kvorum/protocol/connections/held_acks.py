"""Lets a replica send its ack together with the sync ack that is about to follow.

A write is acknowledged twice: when it is in the write-ahead log, and when it is on disk. Each
acknowledgment costs a system call here and a wake-up of the coordinator. If the disk syncs quickly,
the first one is therefore held until the second is ready.

Several things rely on a prompt ack, so the wait is limited:

- A get or a heartbeat must not wait for a disk. The sender marks the batches that have none.
- Responses are in order, so the next response on a connection releases those before it.
- The coordinator takes a missing ack for a failed node, and a put may need only the ack. A timer
  therefore releases the acks if the sync is late, and a slow disk does not hold them at all.
- An ack promises that the write is in the log. If the append fails, the acks are released at once,
  so that ``RefusedWrites`` finds them among the queued output and aborts their connections.
"""

from typing import Final

from kvorum.protocol.connections.session import SessionConnection
from kvorum.protocol.timers import Timer, Timers

# Acks are held only while the mean time from a batch's arrival to its sync is at most this long.
QUICK_SYNC_US: Final = 1_000
HOLD_US_MAX: Final = 2 * QUICK_SYNC_US


class HeldAcks:
    """The responses to batches that one node is holding back, on all its connections."""

    __slots__ = ("_frames", "_sync_us", "_timer")

    def __init__(self, timers: Timers) -> None:
        self._frames: dict[SessionConnection, list[bytes]] = {}
        self._sync_us: int = HOLD_US_MAX  # The disk counts as slow until it has been measured.
        self._timer = Timer(timers, self.release_all)

    def on_synced(self, waited_us: int) -> None:
        """Record how long a batch has waited for its sync."""
        self._sync_us += (min(waited_us, 2 * HOLD_US_MAX) - self._sync_us) >> 2

    def send(self, connection: SessionConnection, frame: bytes, can_wait: bool) -> None:
        """Hold a frame if it can wait for a quick sync. Otherwise send it, after the held ones."""
        if can_wait and self._sync_us <= QUICK_SYNC_US:
            self._frames.setdefault(connection, []).append(frame)
            self._timer.start_within(HOLD_US_MAX)
            return
        if self._frames:
            for held in self.take(connection):
                connection.send(held)
        connection.send(frame)

    def take(self, connection: SessionConnection) -> list[bytes]:
        """Remove and return the frames that are held for a connection."""
        frames = self._frames.pop(connection, [])
        if not self._frames:
            self._timer.stop()
        return frames

    def release_all(self) -> None:
        for connection in list(self._frames):
            for held in self.take(connection):
                connection.send(held)
