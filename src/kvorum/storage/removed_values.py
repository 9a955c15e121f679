"""Samples the values that a node replaces or removes, to learn how much disk space they take.

The files of an engine show only the uncompressed size of their obsolete rows. In a store that
compresses tenfold, that size does not tell a few deleted documents from as many bytes of images.
"""

import zlib
from typing import Final

SAMPLE_DISTANCE_BYTES: Final = 64 << 10  # One value is sampled in this many removed bytes.
SAMPLE_BYTES: Final = 4096  # Of that value, this much is kept.
SAMPLES_MAX: Final = 64  # When there are more samples, every other one is dropped.


class RemovedValues:
    """The values that were removed since the last call of ``take``."""

    __slots__ = ("_distance", "_next_sample", "_samples", "_size")

    def __init__(self) -> None:
        self._size = self._next_sample = 0
        self._distance = SAMPLE_DISTANCE_BYTES
        # Each sample has the value of ``_size`` up to which it stands for the removed values.
        self._samples: list[tuple[int, bytes]] = []

    def add(self, value: bytes) -> None:
        self._size += len(value)
        if self._size < self._next_sample + self._distance:
            return
        self._next_sample = self._size
        start = max(len(value) - SAMPLE_BYTES, 0) // 2
        self._samples.append((self._size, value[start : start + SAMPLE_BYTES]))
        if len(self._samples) == SAMPLES_MAX:
            self._samples, self._distance = self._samples[1::2], 2 * self._distance

    def take(self) -> tuple[int, int]:
        """Return the size of the sampled removals, and an estimate of their compressed size."""
        covered = compressed = 0
        for size, sample in self._samples:
            packed_bytes = min(len(zlib.compress(sample, 1)), len(sample))
            compressed += (size - covered) * packed_bytes // max(len(sample), 1)
            covered = size
        self._size -= covered
        self._samples, self._next_sample, self._distance = [], 0, SAMPLE_DISTANCE_BYTES
        return covered, compressed
