"""Finds the parts of a table that a damaged engine cannot read, in a store with the table layout.

One block of a small table can cover much of the ring. Every scan in ring order over that part then
fails, although the other tables are intact. The verification of a damaged store therefore masks
only the unreadable rows of that table (``protocol/health/store_check.py``).
"""

from contextlib import suppress
from typing import Final

from kvorum.model.keyspace import SPACE_HINTS, SPACE_RECORDS
from kvorum.storage.engine import Engine, EngineDamaged, Ranges
from kvorum.storage.stored_keys import engine_key_of, table_bound

CHUNK_ROWS: Final = 1024
POSITION_BYTES: Final = 4  # The search for the end of the damage uses this much of a position.
POSITIONS: Final = 1 << 8 * POSITION_BYTES


def unreadable_ranges(engine: Engine, table: bytes) -> Ranges:
    """Read a whole table, and return the ranges of engine keys in which reads fail."""
    ranges: Ranges = []
    at = SPACE_RECORDS
    while at < SPACE_HINTS:
        for limit in (CHUNK_ROWS, 1):
            with suppress(EngineDamaged):
                while at < SPACE_HINTS:
                    keys = _keys(engine, table, at, SPACE_HINTS, limit)
                    at = max(keys[-1], at) + b"\0" if keys else SPACE_HINTS
        if at < SPACE_HINTS:
            end = _end_of_damage(engine, table, at)
            ranges.append((at, end))
            at = end
    return ranges


def _keys(
    engine: Engine, table: bytes, lo: bytes, hi: bytes, limit: int, reverse: bool = False
) -> list[bytes]:
    rows = engine.scan(table_bound(table, lo), table_bound(table, hi), limit, reverse)
    return [engine_key_of(key) for key, _ in rows]


def _bound(position: int) -> bytes:
    if position >= POSITIONS:
        return SPACE_HINTS
    return SPACE_RECORDS + position.to_bytes(POSITION_BYTES, "big")


def _end_of_damage(engine: Engine, table: bytes, start: bytes) -> bytes:
    """Return a key soon after ``start`` from which on a table can be read again."""

    def is_readable(position: int) -> bool:
        try:
            _keys(engine, table, _bound(position), SPACE_HINTS, 1)
        except EngineDamaged:
            return False
        return True

    bad, step = int.from_bytes(start[1:].ljust(POSITION_BYTES, b"\0")[:POSITION_BYTES], "big"), 1
    while bad + step < POSITIONS and not is_readable(bad + step):
        bad, step = bad + step, 2 * step
    good = min(bad + step, POSITIONS)
    while good - bad > 1:
        middle = (bad + good) // 2
        bad, good = (bad, middle) if is_readable(middle) else (middle, good)
    # The records of one partition key share a position, and the last ones may be readable.
    end = _bound(good)
    with suppress(EngineDamaged):
        while (keys := _keys(engine, table, start, end, 1, True)) and start < keys[0] < end:
            end = keys[0]
    return end
