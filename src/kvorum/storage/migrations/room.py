"""Estimates the disk space that a conversion needs, before it changes anything."""

import zlib
from collections.abc import Sequence
from typing import Final, NamedTuple

from kvorum.model.keyspace import SPACE_HINTS, SPACE_RECORDS
from kvorum.model.merkle import LEAVES, leaf_of, leaf_start
from kvorum.storage.engine import Engine, EngineDamaged
from kvorum.storage.layout import RecordLayout
from kvorum.storage.space import default_reserve

# RocksDB needs half of a disk for compactions, so the manual plans for this share of it.
PLANNED_PERCENT: Final = 30
# A new copy may fill this share, because a compaction will shrink it. Writes are refused at 45%.
UNCOMPACTED_PERCENT: Final = 40
# While a copy is written, a compaction can hold all of its rows a second time.
COPY_SPACE_FACTOR: Final = 2
# The same holds for a move within RocksDB, whose new rows also take up to twice their final size.
MOVE_SPACE_FACTOR: Final = 4
# Rows fill at least half of LMDB's used pages, and about this share after random inserts.
PAGE_FILL_PERCENT: Final = 70
SAMPLES: Final = 32
SAMPLE_ROWS: Final = 256
SAMPLE_BYTES: Final = 256 << 10
BLOCK_BYTES: Final = 8192  # RocksDB compresses blocks of about this size.


class StoreSize(NamedTuple):
    """The sizes of a store on a disk that may have several, in bytes."""

    files: int  # The files of its current engine.
    result: int  # The files that it will have once it is converted, if it is to be converted.
    is_pending: bool  # Whether it has yet to be copied.
    copied: int = 0  # The files of an unfinished copy.


def estimate_copy_bytes(engine: Engine) -> int:
    """Return the likely size of an LMDB store in RocksDB. Raises `EngineFailed`."""
    layout = RecordLayout(engine)
    layout.load()
    size = compressed = 0
    for leaf in range(0, LEAVES, LEAVES // SAMPLES):
        # A sample in ring order has the rows of each table in proportion to their number.
        lo, hi = leaf_start(leaf), leaf_start(leaf + LEAVES // SAMPLES)
        rows = layout.scan([(lo, hi)], SAMPLE_ROWS, False, SAMPLE_BYTES, b"")
        rows += engine.scan(lo, hi, SAMPLE_ROWS, False, SAMPLE_BYTES)
        data = b"".join([key + stored for key, stored in rows])
        size += len(data)
        for at in range(0, len(data), BLOCK_BYTES):
            compressed += len(zlib.compress(data[at : at + BLOCK_BYTES], 1))
    stats = engine.stats()
    row_bytes = (stats.used_bytes - stats.reusable_bytes) * PAGE_FILL_PERCENT // 100
    return row_bytes * min(compressed, size) // size if size else row_bytes


def missing_for_copies(stores: Sequence[StoreSize], free: int) -> int:
    """Return how many more free bytes a disk needs before its stores can move to RocksDB.

    The nodes of a machine restart together, so all pending copies must fit at the same time.
    """
    capacity = free + sum(store.files + store.copied for store in stores)
    planned = sum(store.result for store in stores) * 100 // PLANNED_PERCENT
    growth = sum(
        max(COPY_SPACE_FACTOR * store.result - store.copied, 0)
        for store in stores
        if store.is_pending
    )
    return max(planned - capacity, growth + default_reserve(capacity) - free, 0)


def needed_for_move(engine: Engine) -> int:
    """Return the free bytes that moving the remaining rows of the ring layout may take."""
    if engine.capabilities.remote:
        return 0
    try:
        first = engine.scan(SPACE_RECORDS, SPACE_HINTS, 1)
    except EngineDamaged:
        return 0  # The damage must not keep the node from starting.
    if not first:
        return 0
    stats = engine.stats()
    remaining = LEAVES - leaf_of(first[0][0] + b"\0\0")
    rows = (stats.used_bytes - stats.reusable_bytes) * remaining // LEAVES
    growth = growth_of_move(rows, has_compactions=stats.compaction_bytes > 0)
    return max(growth - stats.reusable_bytes, 0) + default_reserve(stats.used_bytes)


def growth_of_move(row_bytes: int, *, has_compactions: bool) -> int:
    """Return by how many bytes an engine's files may grow while rows of this size are moved."""
    # An engine with compactions keeps the old rows, and compresses new ones less at first. The
    # others reuse the pages of the old rows, but the new pages may be emptier.
    return MOVE_SPACE_FACTOR * row_bytes if has_compactions else row_bytes // 2
