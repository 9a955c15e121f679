"""Translates between engine keys and the keys of the table layout (see ``layout.py``).

    engine key   01, ring position 16, table id 8, second hash 8, sort key
    table key    07, table id 8, ring position 16, second hash 8, sort key

The records of one table have the same order under both keys.
"""

from typing import Final

from kvorum.model.key_hashing import SECOND_HASH_OFFSET, TABLE_ID_BYTES, TABLE_ID_OFFSET
from kvorum.model.keyspace import SPACE_BY_TABLE, SPACE_HINTS, SPACE_RECORDS
from kvorum.storage.engine import Rows

TABLE_PREFIX_BYTES: Final = 1 + TABLE_ID_BYTES  # The key space and the table id of a table key.


def table_key(key: bytes) -> bytes:
    """Return the table key that corresponds to the engine key of a record."""
    return b"".join(
        [
            SPACE_BY_TABLE,
            key[TABLE_ID_OFFSET:SECOND_HASH_OFFSET],
            key[1:TABLE_ID_OFFSET],
            key[SECOND_HASH_OFFSET:],
        ]
    )


def engine_key_of(key: bytes) -> bytes:
    """Return the engine key that corresponds to a table key."""
    return b"".join(
        [
            SPACE_RECORDS,
            key[TABLE_PREFIX_BYTES:SECOND_HASH_OFFSET],
            key[1:TABLE_PREFIX_BYTES],
            key[SECOND_HASH_OFFSET:],
        ]
    )


def with_engine_keys(rows: Rows) -> Rows:
    return [(engine_key_of(key), value) for key, value in rows]


def after_prefix(prefix: bytes) -> bytes:
    """Return the lowest key that follows all keys with a prefix."""
    head = prefix.rstrip(b"\xff")
    return head[:-1] + bytes([head[-1] + 1])


def table_bound(table: bytes, bound: bytes) -> bytes:
    """Return the key that divides a table's table keys as ``bound`` divides its engine keys.

    ``bound`` lies between ``SPACE_RECORDS`` and ``SPACE_HINTS``, and may be a partial key.
    """
    if bound >= SPACE_HINTS:
        return after_prefix(SPACE_BY_TABLE + table)
    head = SPACE_BY_TABLE + table + bound[1:TABLE_ID_OFFSET]
    named = bound[TABLE_ID_OFFSET:SECOND_HASH_OFFSET]
    if named == table:
        return head + bound[SECOND_HASH_OFFSET:]
    return head if named < table else after_prefix(head)


def only_table_between(lo: bytes, hi: bytes) -> bytes:
    """Return the id of the only table that can have engine keys in a range, or else ``b""``."""
    if len(lo) >= SECOND_HASH_OFFSET and hi.startswith(lo[:SECOND_HASH_OFFSET]):
        return lo[TABLE_ID_OFFSET:SECOND_HASH_OFFSET]
    return b""
