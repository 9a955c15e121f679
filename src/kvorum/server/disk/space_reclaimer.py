"""Decides when removals justify an early flush, or a compaction of the engine.

A removal takes little room in the write buffer, however much disk space it frees. The decision
therefore rests on the size of the node's data, which falls after deletes, expiry, a dropped table
and a scale-out alike. While new writes replace the removed data, the engine reuses the space.
"""

from collections.abc import Callable
from typing import Final

from kvorum.storage.space import SpaceLevel, SpaceMeter
from kvorum.storage.write_buffer import WriteBuffer

FREED_BYTES_MIN: Final = 16 << 20
# A compaction rewrites all remaining data, so the size must have fallen by this share.
FREED_PERCENT_MIN: Final = 20
# On a disk that is short of space, this fraction of its reserve is worth the work.
SHORTAGE_GAIN_DIVISOR: Final = 8
# Removals count as finished when one check adds less than this fraction to the freed bytes.
SETTLED_DIVISOR: Final = 10_000
# A decline that never ends is acted on after this many checks.
SETTLE_CHECKS_MAX: Final = 600
# A postponed compaction is requested again at doubling intervals, up to this many checks.
RETRY_CHECKS_MAX: Final = 256


class SpaceReclaimer:
    """Watches the size of one node's data. Call ``check`` about once a second."""

    def __init__(self, buffer: WriteBuffer, request_compaction: Callable[[], None]) -> None:
        self._buffer = buffer
        self._request_compaction = request_compaction
        self._last_bytes = 0
        self._peak_since_flush = 0
        self._peak_since_compaction = 0
        self._unsettled_checks = 0
        self._postponed_checks = 0
        self._compacted_at = SpaceLevel.AMPLE
        self._segment = -1  # The WAL's segment at the last check. Each flush begins a new one.
        self._compact_after_segment: int | None = None

    def check(self, data_bytes: int | None, shortage: SpaceMeter | None = None) -> None:
        """``data_bytes`` is the size of everything that the node stores, or None if unknown.

        ``shortage`` is given while the disk is short of space, which justifies smaller gains.
        """
        buffer = self._buffer
        if buffer.log is None:
            return
        buffer.engine.data_bytes = data_bytes
        segment = buffer.log.number
        first_unflushed = segment - (buffer.frozen is not None)
        awaited = self._compact_after_segment
        if awaited is not None and first_unflushed > awaited:
            self._compact_after_segment = None
            self._request_compaction()
        elif self._is_retry_due():
            self._request_compaction()
        if buffer.is_slow_to_scan:
            buffer.flush_requested = True
        if data_bytes is None:
            return
        if segment != self._segment:
            self._segment, self._peak_since_flush = segment, self._last_bytes
        self._peak_since_flush = max(self._peak_since_flush, data_bytes)
        gain_min = shortage.reserve // SHORTAGE_GAIN_DIVISOR + 1 if shortage else FREED_BYTES_MIN
        if self._peak_since_flush - data_bytes >= min(gain_min, FREED_BYTES_MIN):
            buffer.flush_requested = True
        if shortage and shortage.compaction_reserve:
            is_due = self._has_grown(shortage) or self._is_compaction_due(data_bytes, gain_min)
        else:
            self._compacted_at = SpaceLevel.AMPLE
            share = self._peak_since_compaction * FREED_PERCENT_MIN // 100
            is_due = self._is_compaction_due(data_bytes, max(FREED_BYTES_MIN, share))
        if is_due:
            self._peak_since_compaction = data_bytes
            self._compact_after_segment = segment
            buffer.flush_requested = True
        self._last_bytes = data_bytes

    def _is_retry_due(self) -> bool:
        """The space may have been taken only briefly, for example by an earlier compaction."""
        if not self._buffer.engine.is_compaction_postponed:
            self._postponed_checks = 0
            return False
        checks = self._postponed_checks = self._postponed_checks + 1
        return checks.bit_count() == 1 or checks % RETRY_CHECKS_MAX == 0

    def _has_grown(self, shortage: SpaceMeter) -> bool:
        """Return whether the shortage is new or worse. Overwritten values may be its only cause."""
        before, self._compacted_at = self._compacted_at, shortage.level
        return shortage.level > before

    def _is_compaction_due(self, data_bytes: int, gain_min: int) -> bool:
        peak = self._peak_since_compaction = max(self._peak_since_compaction, data_bytes)
        freed = peak - data_bytes
        if freed < gain_min:
            self._unsettled_checks = 0
            return False
        self._unsettled_checks += 1
        is_settled = self._last_bytes - data_bytes < max(freed // SETTLED_DIVISOR, 1)
        return is_settled or self._unsettled_checks >= SETTLE_CHECKS_MAX
