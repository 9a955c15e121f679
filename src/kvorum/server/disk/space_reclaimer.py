"""Watches a node's data and disk, and starts the early flushes and compactions that they need.

``storage/compaction.py`` has the rule for compactions. This module collects its facts, stores its
history, and flushes the write buffer before each compaction, so that the engine has all removals.

A removal takes little room in the write buffer, however much disk space it frees. A flush is
therefore also due when the size of the node's data has fallen, which it does after deletes, expiry,
a dropped table and a scale-out alike.
"""

from collections.abc import Callable
from enum import Enum, auto
from typing import Final, Protocol

from kvorum.model.keyspace import KEY_COMPACTION
from kvorum.storage import compaction
from kvorum.storage.compaction import Facts, History
from kvorum.storage.engine import EngineFailed, EngineStats
from kvorum.storage.space import GAIN_DIVISOR, SpaceLevel, SpaceMeter
from kvorum.storage.write_buffer import WriteBuffer

# The obsolete rows, or the removed data, count as constant until they grow by these fractions.
QUIET_DIVISOR: Final = 100
SETTLED_DIVISOR: Final = 10_000
# The history is stored again when the peak has grown by this fraction and this amount.
PEAK_STEP_DIVISOR: Final = 64
PEAK_STEP_BYTES_MIN: Final = 1 << 20
# A failed compaction is repeated at doubling intervals, which also grow with the time it has taken.
RETRY_SECONDS_MIN: Final = 1.0
RETRY_SECONDS_MAX: Final = 256.0
RETRY_PER_WASTED_SECOND: Final = 10


class Compactor(Protocol):
    """Runs the engine's maintenance, as `FlushThreads` does."""

    def request_trim(self) -> None: ...

    def request_compaction(self, on_end: Callable[[bool], None]) -> None: ...


class _Phase(Enum):
    WATCHING = auto()
    FLUSHING = auto()  # A compaction is due, and waits for the flush of the write buffer.
    COMPACTING = auto()
    FINISHED = auto()  # The next check draws the conclusions from this phase and the next one.
    FAILED = auto()


class _Plateau:
    """Measures for how long a size has not grown by more than a fraction of itself."""

    def __init__(self, divisor: int) -> None:
        self._divisor = divisor
        self._size = -1
        self._since = 0.0

    def seconds(self, size: int, now: float) -> float:
        if size - self._size > size // self._divisor:
            self._size, self._since = size, now
        self._size = min(self._size, size)
        return now - self._since


class SpaceReclaimer:
    """Call ``check`` about once a second, and more often while the meter ``needs_room``."""

    def __init__(
        self,
        buffer: WriteBuffer,
        meter: SpaceMeter,
        data_bytes: Callable[[], int | None],
        compactor: Compactor,
    ) -> None:
        """``data_bytes`` returns the size of all values that the node stores, if it is known."""
        self._buffer = buffer
        self._meter = meter
        self._data_bytes = data_bytes
        self._compactor = compactor
        self._history = self._stored = compaction.decode_history(buffer.get(KEY_COMPACTION))
        self._last_bytes = self._history.peak_bytes  # The last known size of the data.
        self._segment = -1  # The WAL's segment at the last check. Each flush begins a new one.
        self._peak_since_flush = 0
        self._quiet = _Plateau(QUIET_DIVISOR)
        self._settled = _Plateau(SETTLED_DIVISOR)
        self._removing_since: float | None = None
        self._phase = _Phase.WATCHING
        # These describe the current compaction, and the history that will follow it.
        self._awaited_segment = 0
        self._quiet_before_flush = 0.0  # The flush itself replaces rows, such as the summary.
        self._began_at = 0.0
        self._next_history = History()
        self._has_failed = False  # Whether the last attempt has failed, and another is to follow.
        self._retry_seconds = 0.0
        self._retry_at = 0.0
        meter.estimate_gain = self._estimate_gain

    def check(self, now: float) -> None:
        """Take the next step. ``now`` is the time in seconds."""
        buffer = self._buffer
        if buffer.log is None:
            return
        data_bytes = buffer.engine.data_bytes = self._data_bytes()
        if buffer.is_slow_to_scan or self._has_unflushed_removals(buffer.log.number, data_bytes):
            buffer.flush_requested = True
        if data_bytes is not None:
            self._last_bytes = data_bytes
        if not buffer.engine.capabilities.compacts:
            return
        try:
            engine = buffer.engine.stats()
        except EngineFailed:
            return  # The store reports the failure, and such an engine cannot compact its files.
        self._update_history(engine, now)
        self._advance(buffer.log.number, self._facts(engine, data_bytes, now), now)

    def _has_unflushed_removals(self, segment: int, data_bytes: int | None) -> bool:
        if data_bytes is None:
            return False
        if segment != self._segment:
            self._peak_since_flush = self._last_bytes if self._segment >= 0 else 0
            self._segment = segment
        self._peak_since_flush = max(self._peak_since_flush, data_bytes)
        gain_min = compaction.REMOVED_BYTES_MIN
        if self._meter.level is not SpaceLevel.AMPLE:
            gain_min = min(self._meter.reserve // GAIN_DIVISOR + 1, gain_min)
        return self._peak_since_flush - data_bytes >= gain_min

    def _estimate_gain(self, engine: EngineStats) -> int:
        """Return the disk space that a compaction would free, or 0 if writes cannot rely on one."""
        data_bytes = self._data_bytes()
        if self._has_failed or (data_bytes is None and not self._last_bytes):
            return 0
        # Writes must also be able to wait while the node counts its records again.
        known_bytes = self._last_bytes if data_bytes is None else data_bytes
        return compaction.likely_gain(engine, self._obsolete_bytes(engine, known_bytes))

    def _obsolete_bytes(self, engine: EngineStats, data_bytes: int) -> int:
        unflushed = self._buffer.unflushed_value_bytes
        return compaction.obsolete_bytes(engine, unflushed, data_bytes, self._history)

    def _facts(self, engine: EngineStats, data_bytes: int | None, now: float) -> Facts:
        meter, history = self._meter, self._history
        obsolete = removed = 0
        if data_bytes is not None:
            obsolete = self._obsolete_bytes(engine, data_bytes)
            removed = history.peak_bytes - data_bytes
        if not compaction.is_large_removal(removed, history):
            self._removing_since = None
        elif self._removing_since is None:
            self._removing_since = now
        return Facts(
            engine,
            history,
            obsolete,
            removed,
            meter.lasting_level if meter.compaction_reserve else SpaceLevel.AMPLE,
            meter.needs_room,
            self._quiet.seconds(obsolete, now),
            self._settled.seconds(removed, now),
            0.0 if self._removing_since is None else now - self._removing_since,
        )

    def _advance(self, segment: int, facts: Facts, now: float) -> None:
        buffer = self._buffer
        if self._phase is _Phase.WATCHING and now >= self._retry_at:
            if self._is_due(facts):
                self._phase, self._awaited_segment = _Phase.FLUSHING, segment
                self._quiet_before_flush = facts.quiet_seconds
                buffer.flush_requested = True
                return
            self._has_failed = False
            if facts.engine.runs is not None and facts.engine.runs.merged_bytes:
                self._compactor.request_trim()  # The input of a finished merge may be left.
        elif self._phase is _Phase.FLUSHING:
            if segment - (buffer.frozen is not None) <= self._awaited_segment:
                return
            facts = facts._replace(quiet_seconds=self._quiet_before_flush)
            # The flush was enough if the obsolete values were only in the write-ahead log.
            self._phase = _Phase.COMPACTING if self._is_due(facts) else _Phase.WATCHING
            if self._phase is _Phase.COMPACTING:
                self._began_at = now
                self._next_history = History(self._last_bytes, 0, facts.level)
                self._compactor.request_compaction(self._on_compaction_end)

    def _is_due(self, facts: Facts) -> bool:
        return compaction.reason_to_compact(facts) is not None

    def _on_compaction_end(self, has_finished: bool) -> None:
        self._phase = _Phase.FINISHED if has_finished else _Phase.FAILED

    def _update_history(self, engine: EngineStats, now: float) -> None:
        meter, buffer = self._meter, self._buffer
        removals = buffer.removed_values.take()
        self._history = _with_removals(self._history, *removals)
        self._next_history = _with_removals(self._next_history, *removals)
        self._next_history = self._with_present(self._next_history, engine)
        if self._phase is _Phase.FINISHED:
            # Writes since the compaction began can only make this estimate too low, which is safe.
            kept = engine.runs.compacted_value_bytes if engine.runs else 0
            uncounted = max(kept - self._next_history.peak_bytes, 0)
            self._history = self._next_history._replace(uncounted_bytes=uncounted)
            self._phase, self._has_failed, self._retry_seconds = _Phase.WATCHING, False, 0.0
            meter.on_compacted()
        elif self._phase is _Phase.FAILED:
            pause = min(max(2 * self._retry_seconds, RETRY_SECONDS_MIN), RETRY_SECONDS_MAX)
            wasted = max(now - self._began_at - RETRY_SECONDS_MIN, 0.0)
            self._retry_at = now + max(pause, RETRY_PER_WASTED_SECOND * wasted)
            self._phase, self._has_failed, self._retry_seconds = _Phase.WATCHING, True, pause
        history, stored = self._with_present(self._history, engine), self._stored
        self._history = history
        step = max(stored.peak_bytes // PEAK_STEP_DIVISOR, PEAK_STEP_BYTES_MIN)
        has_changed = (
            abs(history.peak_bytes - stored.peak_bytes) >= step
            or abs(history.uncounted_bytes - stored.uncounted_bytes) >= step
            or abs(history.sampled_bytes - stored.sampled_bytes) >= PEAK_STEP_BYTES_MIN
            or history.level != stored.level
        )
        if has_changed and buffer.refusal is None:
            buffer.put(KEY_COMPACTION, history.encode())
            self._stored = history

    def _with_present(self, history: History, engine: EngineStats) -> History:
        uncounted, runs = history.uncounted_bytes, engine.runs
        if runs is not None:
            # The size of the data may have been an estimate when the uncounted part was derived.
            values = runs.value_bytes + self._buffer.unflushed_value_bytes
            uncounted = min(uncounted, max(values - self._last_bytes, 0))
        # A node can cross the threshold of LOW often, and must not compact its files each time.
        level = min(history.level, max(self._meter.lasting_level, SpaceLevel.LOW))
        peak = max(history.peak_bytes, self._last_bytes)
        return history._replace(peak_bytes=peak, uncounted_bytes=uncounted, level=level)


def _with_removals(history: History, sampled: int, compressed: int) -> History:
    return history._replace(
        sampled_bytes=history.sampled_bytes + sampled,
        compressed_bytes=history.compressed_bytes + compressed,
    )
