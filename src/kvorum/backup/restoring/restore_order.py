"""Sorts the records of a restore by their new positions, in a temporary file.

A storage engine inserts ascending keys much faster than random ones, which touch a different page
for each record once the table is large. A strict order would keep only one partition's owners busy,
so a **band** of neighboring partitions is written side by side, each in ascending order.
"""

import shutil
from collections.abc import Iterable, Iterator
from contextlib import closing
from itertools import chain, groupby
from tempfile import gettempdir
from typing import Final

from kvorum.backup.formats.data_file import BackupRow
from kvorum.backup.scratch import CACHE_KIB, Scratch

POSITION_BITS: Final = 32
BAND_PARTITIONS: Final = 32
# A larger restore is sorted in parts, each of which needs twice this much temporary space.
SORT_BYTES_MAX: Final = 1 << 30
SORT_BYTES_IN_MEMORY: Final = (CACHE_KIB << 10) // 2
ROW_OVERHEAD_BYTES: Final = 64
SCHEMA: Final = "CREATE TABLE rows (rank, partition, target, key, partition_key, record)"

Positioned = tuple[int, str, BackupRow]  # The leading bits of the position, the table, the record.


def sorted_bands(
    rows: Iterable[Positioned], partitions: int
) -> Iterator[Iterator[tuple[str, int, BackupRow]]]:
    """Yield the records of each band with their tables and partitions. Raises ``ScratchFailed``."""
    remaining = iter(rows)
    for first in remaining:
        with closing(Scratch(SCHEMA)) as scratch:
            part = _ranked(chain([first], remaining), partitions, _sort_bytes())
            scratch.write("INSERT INTO rows VALUES (?, ?, ?, ?, ?, ?)", part)
            ordered = scratch.read("SELECT * FROM rows ORDER BY rank")
            for _, band in groupby(ordered, lambda row: row[0] >> POSITION_BITS):
                yield ((row[2], row[1], BackupRow._make(row[3:])) for row in band)


def _ranked(
    rows: Iterator[Positioned], partitions: int, bytes_left: int
) -> Iterator[tuple[object, ...]]:
    width = (1 << POSITION_BITS) // partitions
    for position, table, row in rows:
        partition, offset = divmod(position, width)
        yield (partition // BAND_PARTITIONS) << POSITION_BITS | offset, partition, table, *row
        bytes_left -= ROW_OVERHEAD_BYTES + sum(map(len, row))
        if bytes_left <= 0:
            return


def _sort_bytes() -> int:
    """Return how much to sort at once, so that a restore also works without temporary space."""
    try:
        free = shutil.disk_usage(gettempdir()).free
    except OSError:
        free = 0
    return max(min(free // 8, SORT_BYTES_MAX), SORT_BYTES_IN_MEMORY)
