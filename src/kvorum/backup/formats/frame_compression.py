"""Compresses the frames of a data file, each by itself, so that one leaf can be read alone.

The leaves of a small cluster have only a few records, which hardly compress without a dictionary.
Keys are spread over the leaves by their hashes, so the first frames are a good sample to train one.
"""

from contextlib import suppress
from typing import Final

from kvorum.backup.formats.compression import zstd

DICTIONARY_BYTES: Final = 16 << 10
SAMPLE_BYTES: Final = 512 << 10
SMALL_FRAME_BYTES: Final = 16 << 10  # Larger frames gain too little from a dictionary.
# Frames of records above ``SMALL_FRAME_BYTES`` have this level. It is at least one and a half times
# as fast as the default, and the size differs by less than a tenth.
LARGE_RECORDS_LEVEL: Final = 2
# The dictionary is stored again after this many bytes, which limits what its damage destroys.
DICTIONARY_REACH_BYTES: Final = 4 << 20


class FrameCompressor:
    """Compresses the frames of one file, and decides where the file needs a dictionary."""

    def __init__(self) -> None:
        self._plain = self._trained = zstd.ZstdCompressor()
        self._fast = zstd.ZstdCompressor(LARGE_RECORDS_LEVEL)
        self._samples: list[bytes] = []
        self._sample_bytes = 0
        self._dictionary = b""
        self._dictionary_offset = -DICTIONARY_REACH_BYTES

    def dictionary_to_store(self, offset: int) -> bytes:
        """Return the dictionary if the caller must store it at this offset, or else nothing."""
        if not self._dictionary or offset - self._dictionary_offset < DICTIONARY_REACH_BYTES:
            return b""
        self._dictionary_offset = offset
        return self._dictionary

    def compress(self, rows: bytes, count: int, offset: int) -> tuple[int, bytes]:
        """Compress ``count`` rows. Also return the distance back to their dictionary, or 0."""
        if len(rows) <= SMALL_FRAME_BYTES:
            if (distance := offset - self._dictionary_offset) < DICTIONARY_REACH_BYTES:
                return distance, self._trained.compress(rows, zstd.ZstdCompressor.FLUSH_FRAME)
            if self._sample_bytes < SAMPLE_BYTES:
                self._learn(rows)
        compressor = self._fast if len(rows) > count * SMALL_FRAME_BYTES else self._plain
        return 0, compressor.compress(rows, zstd.ZstdCompressor.FLUSH_FRAME)

    def _learn(self, rows: bytes) -> None:
        self._samples.append(rows)
        self._sample_bytes += len(rows)
        if self._sample_bytes >= SAMPLE_BYTES:
            # If the samples are unsuitable, the frames are compressed without a dictionary.
            with suppress(zstd.ZstdError):
                trained = zstd.train_dict(self._samples, DICTIONARY_BYTES)
                self._trained = zstd.ZstdCompressor(zstd_dict=trained.as_digested_dict)
                self._dictionary = trained.dict_content
            self._samples.clear()
