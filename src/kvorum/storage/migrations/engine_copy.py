"""Copies the rows of a store into another engine, with the records under their table keys.

Each commit also stores the position of the copy in the new engine, under ``KEY_CONVERSION``. That
row names the last start of the store. If the node has run since, the copy begins again. The row
stays until the old engine's files are gone, so that a crash cannot leave them behind forever.
"""

from typing import Final, NamedTuple

import msgspec

from kvorum.model.keyspace import KEY_CONVERSION, KEY_ENGINE, KEY_FLUSHED, SPACE_RECORDS
from kvorum.storage.engine import Engine
from kvorum.storage.identity import Identity
from kvorum.storage.migrations.chunks import END, Progress, read_chunks
from kvorum.storage.stored_keys import table_key
from kvorum.storage.write_buffer import add_checksum, strip_checksum

# The new engine empties its own log whenever that holds this fraction of the copy. The log could
# otherwise outgrow a small copy, while doing so at each commit would cause many more compactions.
TRIM_DIVISOR: Final = 8


class _Position(msgspec.Struct, array_like=True):
    origin: bytes  # Identifies the contents of the old engine.
    next_key: bytes  # The rows before this key of the old engine have been copied.
    rows: int  # Their number.


class Copied(NamedTuple):
    rows: int  # The number of rows that this call has copied.
    is_resumed: bool


def copy_rows(source: Engine, target: Engine, identity: Identity, progress: Progress) -> Copied:
    """Copy the rows that ``target`` lacks, and remove any others. Raises `EngineFailed`."""
    # The engine's own rows are included because the identity file may be from an older copy.
    markers = [source.get(key) or b"" for key in (KEY_ENGINE, KEY_FLUSHED)]
    origin = b"".join([identity.data_id, bytes.fromhex(identity.nonce), *markers])
    position = _stored_position(target)
    if position is None or position.origin != origin:
        position = _Position(origin, b"", 0)
        if target.scan(b"", END, 1):
            target.commit([(b"", END)], [], [])
    earlier_rows = trimmed_at = position.rows
    progress.on_written(earlier_rows)
    for rows in read_chunks(source, position.next_key):
        position = _Position(origin, rows[-1][0] + b"\0", position.rows + len(rows))
        puts = [
            (table_key(key) if key.startswith(SPACE_RECORDS) else key, stored)
            for key, stored in rows
            if key not in (KEY_CONVERSION, KEY_ENGINE)
        ]
        encoded = msgspec.msgpack.encode(position)
        puts.append((KEY_CONVERSION, add_checksum(KEY_CONVERSION, encoded)))
        puts.sort()
        target.commit([], [], puts)
        if position.rows - trimmed_at > position.rows // TRIM_DIVISOR:
            target.trim()
            trimmed_at = position.rows
        progress.on_written(len(rows))
    # Compatibility with data of 0.9.0: its unfinished copies lack this row, which it wrote last.
    if engine_row := markers[0]:
        target.commit([], [], [(KEY_ENGINE, engine_row)])
    target.trim()
    return Copied(position.rows - earlier_rows, earlier_rows > 0)


def _stored_position(engine: Engine) -> _Position | None:
    encoded = strip_checksum(KEY_CONVERSION, engine.get(KEY_CONVERSION) or b"")
    return msgspec.msgpack.decode(encoded, type=_Position) if encoded else None


def is_recent_copy(engine: Engine) -> bool:
    """Return whether the files of the engine from which this one was copied may still exist."""
    return engine.get(KEY_CONVERSION) is not None


def finish_copy(engine: Engine) -> None:
    """Record that the old engine's files are gone. Raises `EngineFailed`."""
    engine.commit([], [KEY_CONVERSION], [])
