"""The size of a frame's records selects its compression level."""

from random import Random

import pytest

from kvorum.backup.formats.compression import zstd
from kvorum.backup.formats.frame_compression import LARGE_RECORDS_LEVEL, FrameCompressor

ROWS = Random(1).randbytes(100_000).hex().encode()


@pytest.mark.parametrize(("count", "is_fast"), [(1, True), (1_000, False)])
def test_only_frames_of_large_records_use_the_faster_level(count: int, is_fast: bool) -> None:
    distance, packed = FrameCompressor().compress(ROWS, count, 0)
    assert (distance, zstd.decompress(packed)) == (0, ROWS)
    assert (packed == zstd.compress(ROWS, LARGE_RECORDS_LEVEL)) == is_fast
