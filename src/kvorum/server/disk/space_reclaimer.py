"""Decides when removals justify an early flush, or a compaction of the engine.

A removal takes little room in the write buffer, however much disk space it frees. The decision
therefore rests on the size of the node's data, which falls after deletes, expiry, a dropped table
and a scale-out alike. While new writes replace the removed data, the engine reuses the space.
"""

from collections.abc import Callable
from typing import Final

from kvorum.storage.write_buffer import WriteBuffer

FREED_BYTES_MIN: Final = 16 << 20
# A compaction rewrites all remaining data, so the size must have fallen by this share.
FREED_PERCENT_MIN: Final = 20
# Removals count as finished when one check adds less than this fraction to the freed bytes.
SETTLED_DIVISOR: Final = 10_000
# A decline that never ends is acted on after this many checks.
SETTLE_CHECKS_MAX: Final = 600


class SpaceReclaimer:
    """Watches the size of one node's data. Call ``check`` about once a second."""

    def __init__(self, buffer: WriteBuffer, request_compaction: Callable[[], None]) -> None:
        self._buffer = buffer
        self._request_compaction = request_compaction
        self._last_bytes = 0
        self._peak_since_flush = 0
        self._peak_since_compaction = 0
        self._unsettled_checks = 0
        self._segment = -1  # The WAL's segment at the last check. Each flush begins a new one.
        self._compact_after_segment: int | None = None

    def check(self, data_bytes: int | None) -> None:
        """``data_bytes`` is the size of everything that the node stores, or None if unknown."""
        buffer = self._buffer
        if buffer.log is None:
            return
        segment = buffer.log.number
        first_unflushed = segment - (buffer.frozen is not None)
        awaited = self._compact_after_segment
        if awaited is not None and first_unflushed > awaited:
            self._compact_after_segment = None
            self._request_compaction()
        if buffer.is_slow_to_scan:
            buffer.flush_requested = True
        if data_bytes is None:
            return
        if segment != self._segment:
            self._segment, self._peak_since_flush = segment, self._last_bytes
        self._peak_since_flush = max(self._peak_since_flush, data_bytes)
        if self._peak_since_flush - data_bytes >= FREED_BYTES_MIN:
            buffer.flush_requested = True
        if self._is_compaction_due(data_bytes):
            self._peak_since_compaction = data_bytes
            self._compact_after_segment = segment
            buffer.flush_requested = True
        self._last_bytes = data_bytes

    def _is_compaction_due(self, data_bytes: int) -> bool:
        peak = self._peak_since_compaction = max(self._peak_since_compaction, data_bytes)
        freed = peak - data_bytes
        if freed < max(FREED_BYTES_MIN, peak * FREED_PERCENT_MIN // 100):
            self._unsettled_checks = 0
            return False
        self._unsettled_checks += 1
        is_settled = self._last_bytes - data_bytes < freed // SETTLED_DIVISOR
        return is_settled or self._unsettled_checks >= SETTLE_CHECKS_MAX
