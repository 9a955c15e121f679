"""Estimates how long the requests on one connection need to reach their node.

A put's deadline is fixed before its upload begins (``wire/put_deadlines.py``). If the deadline is
too early, the node refuses the put, and the upload was in vain. If it is too late, the put waits
needlessly for a frozen node. The deadline therefore depends on the bytes ahead of the put and on
the measured rate. A wrong estimate costs time or traffic, but never changes the order of writes.

A connection delivers its bytes in order, so a response proves that its request and all earlier
bytes have arrived. The measured times include the node's work, which errs on the slow side.
"""

from typing import Final

# Up to this many bytes take no noticeable time on any usable link.
SMALL_BYTES: Final = 4096
UNMEASURED_NS_PER_BYTE: Final = 8_000  # One megabit per second.
# An upload may take this many times as long as expected, because connections share the link.
MARGIN: Final = 4


class UploadMeter:
    """The bytes that may still be on their way to one node, and the rate at which they travel."""

    __slots__ = ("_arrived", "_largest", "_measured_bytes", "_measured_us", "sent")

    def __init__(self) -> None:
        self.sent = 0  # The total size of all requests, including those on earlier connections.
        self._arrived = 0
        # Moving sums over the recent uploads.
        self._measured_bytes = 0
        self._measured_us = 0
        self._largest = 0  # The largest backlog whose upload has been measured.

    @property
    def backlog(self) -> int:
        """The number of bytes that were sent, but are not known to have arrived."""
        return self.sent - self._arrived

    def is_pending(self, position: int) -> bool:
        return position > self._arrived

    def on_arrived(self, position: int) -> None:
        """Record that the bytes up to this value of ``sent`` are no longer on their way."""
        if position > self._arrived:
            self._arrived = position

    def measure(self, size: int, elapsed_us: int) -> None:
        """Record the response time of a request that was the end of a backlog of ``size`` bytes."""
        self._measured_bytes += size - (self._measured_bytes >> 2)
        self._measured_us += elapsed_us - (self._measured_us >> 2)
        self._largest = max(self._largest, size)

    def forget_rate(self) -> None:
        """Discard the measurements, because they have proved too optimistic."""
        self._measured_bytes = self._measured_us = self._largest = 0

    def expected_us(self, size: int) -> int:
        """Return how long an upload of ``size`` bytes should take."""
        if size <= SMALL_BYTES:
            return 0
        # Traffic shapers let short bursts pass at full speed, so a measurement says little about
        # much larger uploads.
        known = min(size, max(2 * self._largest, SMALL_BYTES))
        rate = self._measured_us * 1000 // max(self._measured_bytes, 1)
        return (known * rate + (size - known) * UNMEASURED_NS_PER_BYTE) // 1000

    def allowed_us(self, size: int) -> int:
        """Return the time after which an upload of ``size`` bytes counts as overdue."""
        return MARGIN * self.expected_us(size)
