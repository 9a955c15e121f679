"""Moves the records of the ring layout to their table keys, within their engine.

Releases up to 0.8.0 could store records under their engine keys, which is the *ring layout*. Each
commit here deletes some of those rows and stores them under their table keys. Every record is thus
in exactly one place, and an interrupted move needs no record of its position.

Rows that damage keeps from being read or deleted are *stranded*. The store then reports damage and
is refilled. ``KEY_STRANDED`` keeps a later start from moving such a row, which could by then
replace a newer value or revive a deleted one.
"""

from contextlib import suppress
from functools import partial

from kvorum.model.key_hashing import SECOND_HASH_OFFSET
from kvorum.model.keyspace import KEY_STRANDED, SPACE_HINTS, SPACE_RECORDS
from kvorum.storage.engine import Engine, EngineDamaged, EngineFull, Rows
from kvorum.storage.identity import Identity, Layout
from kvorum.storage.migrations import chunks
from kvorum.storage.migrations.chunks import Progress
from kvorum.storage.stored_keys import table_key
from kvorum.storage.table_discovery import is_intact, ring_row_damage
from kvorum.storage.unreadable_rows import end_of_damage
from kvorum.storage.write_buffer import add_checksum


def needs_table_layout(engine: Engine, identity: Identity) -> bool:
    """Return whether the store must be converted before it can be opened."""
    if identity.layout is not Layout.TABLE:
        return True
    # Compatibility with data of 0.8.0: it named the table layout as soon as a conversion began.
    for reverse in (False, True):
        with suppress(EngineDamaged):  # Opening the store reports the damage.
            return bool(_ring_keys(engine, SPACE_RECORDS, SPACE_HINTS, 1, reverse)) and (
                engine.get(KEY_STRANDED) is None
            )
    return False


def move_to_table_keys(engine: Engine, progress: Progress) -> None:
    """Move all rows that can be moved. Raises `EngineFailed` if a commit fails."""
    # A corrupt key can hide other rows from a sweep, or keep them from being deleted. Sweeps are
    # therefore repeated for as long as each finds fewer rows than the one before.
    moved = _sweep(engine, progress)
    while moved and (again := _sweep(engine, progress)) < moved:
        moved = again
    if ring_row_damage(engine):
        engine.commit([], [], [(KEY_STRANDED, add_checksum(KEY_STRANDED, b"\1"))])
    elif engine.stats().compaction_bytes:
        # The files still contain the old rows. Without room, the running node compacts them later.
        with suppress(EngineFull):
            has_more = engine.compact(True)
            while has_more:
                progress.on_written(0)
                has_more = engine.compact(False)


def _sweep(engine: Engine, progress: Progress) -> int:
    """Move the rows that one pass over the ring finds, and return their number."""
    at, limit, moved = SPACE_RECORDS, chunks.CHUNK_ROWS, 0
    while at < SPACE_HINTS:
        try:
            rows = engine.scan(at, SPACE_HINTS, limit, False, chunks.CHUNK_BYTES)
        except EngineDamaged:
            limit //= 2
            if not limit:
                at, limit = end_of_damage(partial(_ring_keys, engine), at), chunks.CHUNK_ROWS
            continue
        if not rows:
            break
        corrupt = {key for key, stored in rows if not is_intact(key, stored)}
        movable = [row for row in rows if row[0] not in corrupt or _has_usable_key(engine, *row)]
        if movable:
            _move(engine, movable, is_whole_range=len(movable) == len(rows))
            moved += len(movable)
        intact = (key for key, _ in reversed(rows) if key not in corrupt)
        at = max(next(intact, rows[-1][0]), at) + b"\0"
        progress.on_written(len(rows))
    return moved


def _has_usable_key(engine: Engine, key: bytes, stored: bytes) -> bool:
    """Return whether a corrupt row can be found, and thus deleted, under its key."""
    try:
        return len(key) >= SECOND_HASH_OFFSET and engine.get(key) == stored
    except EngineDamaged:
        return False


def _move(engine: Engine, rows: Rows, *, is_whole_range: bool) -> None:
    puts = sorted([(table_key(key), stored) for key, stored in rows])
    # In an engine without checksums, the range up to a corrupt key could include unread rows.
    if is_whole_range and engine.capabilities.checksummed:
        engine.commit([(rows[0][0], rows[-1][0] + b"\0")], [], puts)
    else:
        engine.commit([], [key for key, _ in rows], puts)
    engine.trim()


def _ring_keys(engine: Engine, lo: bytes, hi: bytes, limit: int, reverse: bool) -> list[bytes]:
    return [key for key, _ in engine.scan(lo, hi, limit, reverse)]
