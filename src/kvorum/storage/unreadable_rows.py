"""Finds the parts of a table, or of the hints, that a damaged engine cannot read.

One block of a small table can cover much of the ring. Every scan in ring order
over that part then fails, although the other tables are intact. The verification of a damaged store
therefore masks only the unreadable rows of that table (``protocol/health/store_check.py``).
"""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from kvorum.model.keyspace import BEYOND_HINTS, SPACE_HINTS, SPACE_RECORDS
from kvorum.storage.engine import Engine, EngineDamaged, Ranges
from kvorum.storage.stored_keys import engine_key_of, table_bound

CHUNK_ROWS: Final = 1024
POSITION_BYTES: Final = 4  # The search for the end of the damage uses this much of a position.
POSITIONS: Final = 1 << 8 * POSITION_BYTES

# A scan that takes and returns engine keys of records. Its arguments are those of ``Engine.scan``.
KeyScan = Callable[[bytes, bytes, int, bool], list[bytes]]


def unreadable_ranges(engine: Engine, table: bytes) -> Ranges:
    """Read a whole table, and return the ranges of engine keys in which reads fail."""
    return _failing_ranges(partial(_table_keys, engine, table))


def unreadable_hint_ranges(engine: Engine) -> Ranges:
    """Read all hints, and return the ranges of their keys in which reads fail."""
    ranges = _failing_ranges(partial(_hinted_keys, engine))
    return [(_hint_bound(lo), _hint_bound(hi)) for lo, hi in ranges]


def _failing_ranges(scan: KeyScan) -> Ranges:
    ranges: Ranges = []
    at = SPACE_RECORDS
    while at < SPACE_HINTS:
        for limit in (CHUNK_ROWS, 1):
            with suppress(EngineDamaged):
                while at < SPACE_HINTS:
                    keys = scan(at, SPACE_HINTS, limit, False)
                    at = max(keys[-1], at) + b"\0" if keys else SPACE_HINTS
        if at < SPACE_HINTS:
            end = end_of_damage(scan, at)
            ranges.append((at, end))
            at = end
    return ranges


def _table_keys(
    engine: Engine, table: bytes, lo: bytes, hi: bytes, limit: int, reverse: bool
) -> list[bytes]:
    rows = engine.scan(table_bound(table, lo), table_bound(table, hi), limit, reverse)
    return [engine_key_of(key) for key, _ in rows]


def _hinted_keys(engine: Engine, lo: bytes, hi: bytes, limit: int, reverse: bool) -> list[bytes]:
    rows = engine.scan(_hint_bound(lo), _hint_bound(hi), limit, reverse)
    return [SPACE_RECORDS + key[1:] for key, _ in rows]


def _hint_bound(bound: bytes) -> bytes:
    return SPACE_HINTS + bound[1:] if bound < SPACE_HINTS else BEYOND_HINTS


def _bound(position: int) -> bytes:
    if position >= POSITIONS:
        return SPACE_HINTS
    return SPACE_RECORDS + position.to_bytes(POSITION_BYTES, "big")


def end_of_damage(scan: KeyScan, start: bytes) -> bytes:
    """Return a key soon after ``start`` from which on the scan succeeds again."""

    def is_readable(position: int) -> bool:
        try:
            scan(_bound(position), SPACE_HINTS, 1, False)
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
        while (keys := scan(start, end, 1, True)) and start < keys[0] < end:
            end = keys[0]
    return end
