"""One direction of a link with limited bandwidth, which several network paths can share.

The connections take turns to put a packet into the link's queue, as competing TCP connections do.
While the queue is full, their data waits in their send buffers. A small message is thus delayed by
the queue, and by all earlier data of its own connection. Packets have no headers and are not lost.
"""

from collections import deque
from collections.abc import Callable
from typing import Final

from kvorum.simulator.runtime.scheduler import Schedule

PACKET_BYTES: Final = 1448
# Fast links carry larger packets, as with segmentation offload. This also saves simulation time.
PACKET_BYTES_MAX: Final = 16 << 10
PACKETS_PER_SECOND: Final = 500
QUEUE_US: Final = 100_000


class SendBuffer:
    """The data of one connection that has not entered the link's queue yet."""

    def __init__(self, link: "Bottleneck", transmit: Callable[[bytes, int], None]) -> None:
        """``transmit`` receives each packet, with the time at which it leaves the queue."""
        self.link = link
        self.transmit = transmit
        self.packets: deque[bytes] = deque()


class Bottleneck:
    """Carries ``bits_per_second``, and queues packets for up to ``QUEUE_US``."""

    def __init__(self, schedule: Schedule, bits_per_second: int) -> None:
        self._schedule = schedule
        self._bits_per_second = bits_per_second
        wanted = bits_per_second // 8 // PACKETS_PER_SECOND
        self._packet_bytes = min(max(wanted, PACKET_BYTES), PACKET_BYTES_MAX)
        self._turns: deque[SendBuffer] = deque()
        self._free_at = 0  # When the last queued packet will have left.
        self.carried_bytes = 0

    @property
    def drained_at(self) -> int:
        """The time by which all data that was sent so far will have left the queue."""
        waiting = [packet for buffer in self._turns for packet in buffer.packets]
        return self._free_at + sum(map(self._duration_us, waiting))

    def send(self, buffer: SendBuffer, data: bytes) -> None:
        """Send data. Empty data, which marks the end of a connection, is a packet too."""
        was_idle = not self._turns
        if buffer not in self._turns:
            self._turns.append(buffer)
        size = self._packet_bytes
        if data and buffer.packets:
            data = buffer.packets.pop() + data
        buffer.packets.extend(data[at : at + size] for at in range(0, len(data) or 1, size))
        if was_idle:
            self._fill_queue()

    def _fill_queue(self) -> None:
        now = self._schedule.now
        while self._turns and self._free_at - now <= QUEUE_US:
            buffer = self._turns.popleft()
            if not buffer.packets:
                continue  # The connection was reset.
            packet = buffer.packets.popleft()
            self.carried_bytes += len(packet)
            self._free_at = max(self._free_at, now) + self._duration_us(packet)
            buffer.transmit(packet, self._free_at)
            if buffer.packets:
                self._turns.append(buffer)
        if self._turns:
            self._schedule.at(self._free_at - QUEUE_US, self._fill_queue)

    def _duration_us(self, packet: bytes) -> int:
        return len(packet) * 8_000_000 // self._bits_per_second
