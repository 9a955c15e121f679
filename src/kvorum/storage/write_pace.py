"""Spreads the last room for writes over the duration of the compaction that will make more.

A compaction of a large store takes many minutes. If fast writers used up the room at its start, all
writes would time out until its end. The room is therefore released in step with the compaction's
output, so that no write waits for long.
"""

from typing import Final

from kvorum.storage.engine import EngineStats

UNLIMITED: Final = 1 << 60
BURST_DIVISOR: Final = 2  # This fraction of the room is released at once.


class WritePace:
    """How many bytes the node may still accept before the compaction has to advance."""

    def __init__(self) -> None:
        self.allowance = UNLIMITED  # Each admitted write is subtracted from this.
        self.is_active = False
        self._merged_bytes = 0

    def stop(self) -> None:
        self.allowance, self.is_active = UNLIMITED, False

    def advance(self, writable_bytes: int, engine: EngineStats) -> None:
        """Begin or continue to pace writes, of which ``writable_bytes`` more would fit."""
        merged = engine.runs.merged_bytes if engine.runs is not None else 0
        progress = max(merged - self._merged_bytes, 0)
        self._merged_bytes = merged
        if not self.is_active:
            self.allowance, self.is_active = writable_bytes // BURST_DIVISOR, True
        elif progress:
            # The output is at most as large as the input, so the room lasts until the end.
            remaining = max(engine.used_bytes - merged, 0) + progress
            # Writes of other coordinators can overdraw the allowance. That debt is not carried
            # over, because it could keep this node's own clients waiting until the end.
            unused = min(max(self.allowance, 0), writable_bytes)
            self.allowance = unused + (writable_bytes - unused) * progress // remaining
