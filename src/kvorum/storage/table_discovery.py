"""Finds out at a start which tables have rows under table keys, and where the small ones have them.

Nothing about this is stored, so it cannot disagree with the engine after a crash. The engine may be
damaged, and one corrupt key must not hide other rows.
"""

from typing import Final
from zlib import crc32

from kvorum.model.key_hashing import position_prefix_16
from kvorum.model.keyspace import BEYOND_BY_TABLE, SPACE_BY_TABLE, SPACE_HINTS, SPACE_RECORDS
from kvorum.model.merkle import LEAVES
from kvorum.storage.engine import Engine, EngineDamaged, Rows
from kvorum.storage.key_ranges import is_cut_short, size_of
from kvorum.storage.leaf_tables import SMALL_TABLE_LEAVES_MAX, LeafTables
from kvorum.storage.stored_keys import (
    TABLE_PREFIX_BYTES,
    after_prefix,
    engine_key_of,
    with_engine_keys,
)

# How many rows the search for tables examines to find one whose key is certainly intact.
SEARCHED_ROWS: Final = 64
# A start reads tables in chunks of this size, for as long as they seem to be small.
CHUNK_ROWS: Final = 32
CHUNK_BYTES: Final = 16 << 10
SMALL_TABLE_BYTES_MAX: Final = 1 << 20
# The limit on all these reads together, which delay the start. Further tables count as large.
READ_BYTES_MAX: Final = 16 << 20


def is_intact(key: bytes, stored: bytes) -> bool:
    """Return whether a row with an engine key matches its checksum."""
    return len(stored) > 4 and crc32(stored[4:], crc32(key)) == int.from_bytes(stored[:4], "little")


def find_tables(engine: Engine) -> tuple[list[bytes], str]:
    """Return the tables that have rows under table keys, and the damage that was met."""
    found: dict[bytes, None] = {}
    damage = ""
    # If the search cannot pass an unreadable block, it continues from the other end.
    for reverse in (False, True):
        lo, hi = SPACE_BY_TABLE, BEYOND_BY_TABLE
        try:
            while lo < hi and (prefix := _next_table(engine, lo, hi, reverse)):
                found[prefix[1:]] = None
                lo, hi = (lo, prefix) if reverse else (after_prefix(prefix), hi)
            break
        except EngineDamaged as error:
            damage = str(error)
    return sorted(found), damage


def ring_row_damage(engine: Engine) -> str:
    """Return why the engine seems to have records that are not under table keys, or ``""``."""
    try:
        rows = engine.scan(SPACE_RECORDS, SPACE_HINTS, 1)
    except EngineDamaged as error:
        return str(error)
    return f"the storage engine has the misplaced row {rows[0][0][:33].hex()}" if rows else ""


def _next_table(engine: Engine, lo: bytes, hi: bytes, reverse: bool) -> bytes:
    """Return the prefix of the first table in a range of table keys, or ``b""``."""
    rows = engine.scan(lo, hi, 1, reverse)
    if not rows:
        return b""
    key = rows[0][0]
    if not is_intact(engine_key_of(key), rows[0][1]):
        # A corrupt table id could make the search skip other tables.
        for other, value in engine.scan(lo, hi, SEARCHED_ROWS, reverse):
            if is_intact(engine_key_of(other), value):
                key = max(key, other) if reverse else min(key, other)
                break
    return key[:TABLE_PREFIX_BYTES].ljust(TABLE_PREFIX_BYTES, b"\0")


def index_tables(engine: Engine, tables: list[bytes]) -> LeafTables:
    """Read the small tables. A doubtful table counts as large, which is always safe."""
    leaves, bytes_left = LeafTables(), READ_BYTES_MAX
    for table in tables:
        rows: Rows = []
        try:
            is_small = bytes_left > 0 and _read_if_small(engine, table, rows)
        except EngineDamaged:
            is_small = False  # The reads that need these rows report the damage.
        bytes_left -= size_of(rows)
        if is_small:
            leaves.add(rows)
        else:
            leaves.add_large(table)
    return leaves


def _read_if_small(engine: Engine, table: bytes, rows: Rows) -> bool:
    """Append a table's records to ``rows``, and return whether they are complete and intact."""
    prefix = SPACE_BY_TABLE + table
    at, end, size = prefix, after_prefix(prefix), 0
    while True:
        chunk = engine.scan(at, end, CHUNK_ROWS, False, CHUNK_BYTES)
        records = with_engine_keys(chunk)
        rows += records
        if not all(is_intact(key, stored) for key, stored in records):
            return False
        if not is_cut_short(chunk, CHUNK_ROWS, CHUNK_BYTES):
            if engine.capabilities.checksummed:
                return True
            # A corrupt key can end a scan early, and a scan from the other end then disagrees.
            last = with_engine_keys(engine.scan(prefix, end, 1, True))
            return len(last) > 0 and last == rows[-1:]
        at, size = chunk[-1][0] + b"\0", size + size_of(chunk)
        # Positions are hashes, so the part of the ring that was read reveals the table's size.
        covered = position_prefix_16(rows[-1][0]) + 1
        if (
            len(rows) * LEAVES > SMALL_TABLE_LEAVES_MAX * covered
            or size * LEAVES > SMALL_TABLE_BYTES_MAX * covered
        ):
            return False
