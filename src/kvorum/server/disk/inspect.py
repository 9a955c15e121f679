"""Reads the data directory of a stopped node without modifying it.

The write-ahead log is replayed into memory on top of the engine, as it is at startup, so the result
shows what the next start will see. LMDB's file is opened read-only in place. Other engines write
when they are opened, so their files are first copied to a temporary folder, or symlinked if they
are immutable.
"""

import os
import shutil
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import chain
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final, NamedTuple

import msgspec

from kvorum.base.config import NodeConfig
from kvorum.base.operating_system import lock_file
from kvorum.errors import InUse, SettingsInvalid
from kvorum.model.cluster.topology import decode_topology
from kvorum.model.key_hashing import TABLE_ID_BYTES, TABLE_ID_OFFSET
from kvorum.model.keyspace import (
    BEYOND_HINTS,
    KEY_ENGINE,
    KEY_TOPOLOGY,
    SPACE_ASIDE,
    SPACE_HINTS,
    SPACE_RECORDS,
    SPACE_TABLES,
)
from kvorum.model.tables import DEFAULT_TABLE, DEFAULT_TABLE_ID, TableSettings
from kvorum.server.disk.datadir import cannot_use, has_data, used_folder
from kvorum.server.disk.engine_registry import open_engine
from kvorum.server.disk.filesystem import LOCK_FILE, DiskFolder
from kvorum.server.disk.folders import STORE_FOLDER
from kvorum.storage.engine import Engine, StorageError
from kvorum.storage.filesystem import FileSystem
from kvorum.storage.flush import flushed_up_to
from kvorum.storage.identity import Identity, read_clean_stop, read_identity
from kvorum.storage.migrations.chunks import read_chunks
from kvorum.storage.migrations.table_layout import needs_table_layout
from kvorum.storage.wal_replay import apply_segment, read_segment, segment_number
from kvorum.storage.write_buffer import WriteBuffer, strip_checksum

SCAN_ROWS: Final = 1000
# Suffixes of the files that an engine never modifies after writing them.
IMMUTABLE_SUFFIXES: Final = (".sst",)


class TableUsage(NamedTuple):
    """The number and total size of one table's records."""

    name: str  # The table's name, or its id if the directory contains no settings for it.
    records: int
    bytes: int


class DataDirSummary(NamedTuple):
    """Statistics about the contents of a data directory."""

    identity: Identity
    clean_stop: bool
    # The version (epoch) of the last topology that the node stored, or 0 if the node has only its
    # initial topology file.
    epoch: int
    log_bytes: int
    first_position: int  # The position of the oldest entry in the write-ahead log.
    last_position: int
    # The log position up to which writes have been flushed to the engine, or 0 if unknown.
    moved_position: int
    engine_bytes: int
    tables: list[TableUsage]
    hints: int
    stale_copies: int
    damaged: int
    is_converting: bool  # Whether the next start must convert the store from the ring layout.


def inspect_data_dir(data: Path, config: NodeConfig) -> DataDirSummary:
    """Summarize a data directory. Raises ``InUse``, ``NotNow`` or ``SettingsInvalid``."""
    if not has_data(data):
        raise SettingsInvalid(f"{data} is not a node's data directory")
    try:
        with (
            _locked(data),
            closing(DiskFolder(str(data / STORE_FOLDER))) as files,
            _unchanged_engine(data, files, config) as engine,
        ):
            return _summarize(files, engine)
    except (StorageError, OSError) as error:
        raise cannot_use(data, error) from error


@contextmanager
def _locked(data: Path) -> Iterator[None]:
    """Prevent a node from starting, by holding a shared lock on the lock file if it exists."""
    path = data / STORE_FOLDER / LOCK_FILE
    if not path.exists():
        yield
        return
    with path.open("rb") as file:
        try:
            lock_file(file.fileno(), shared=True)
        except BlockingIOError:
            raise InUse(
                f"the data directory {data} is in use by another process "
                f"(pid {file.read(32).decode('ascii', 'replace').strip()}): stop the node first"
            ) from None
        yield


@contextmanager
def _unchanged_engine(data: Path, files: FileSystem, config: NodeConfig) -> Iterator[Engine]:
    identity = read_identity(files)
    assert identity is not None
    name = identity.engine
    folder = used_folder(data, name)
    if name == "lmdb":
        from kvorum.storage.engines.lmdb import LmdbEngine  # The package lmdb is optional.

        with closing(LmdbEngine(str(folder), read_only=True)) as engine:
            yield engine
        return
    with TemporaryDirectory(prefix="kvorum-inspect-") as scratch:
        if folder.exists():
            shutil.copytree(folder, scratch, copy_function=_copy_or_link, dirs_exist_ok=True)
        with closing(open_engine(name, scratch, config.engine_url)) as opened:
            yield opened


def _copy_or_link(source: str, target: str) -> None:
    if source.endswith(IMMUTABLE_SUFFIXES):
        os.symlink(os.path.abspath(source), target)
    else:
        shutil.copyfile(source, target)


def _summarize(files: FileSystem, engine: Engine) -> DataDirSummary:
    identity = read_identity(files)
    assert identity is not None
    buffer = WriteBuffer(engine)
    buffer.layout.load()
    log_bytes = first = last = 0
    for name in files.names():
        if segment_number(name) < 0:
            continue
        content = files.read(name)
        log_bytes += len(content)
        segment = read_segment(name, content, identity.data_id, last if first else None)
        if segment is None:
            break  # This write-ahead log segment was created, but never synced.
        apply_segment(segment, content, buffer.apply_replayed)
        first = first or segment.first
        last = segment.end
    stored = engine.get(KEY_ENGINE)
    if stored is not None and stored[4:12] != identity.data_id:
        raise StorageError("the engine's files belong to another data directory")
    topology = buffer.get(KEY_TOPOLOGY)
    counts, sizes, corrupt_ring_rows = _count_tables(buffer)
    names = _table_names(buffer)
    return DataDirSummary(
        identity=identity,
        clean_stop=read_clean_stop(files, identity) is not None,
        epoch=decode_topology(topology).epoch if topology else 0,
        log_bytes=log_bytes,
        first_position=first,
        last_position=last,
        moved_position=flushed_up_to(engine)[1],
        engine_bytes=engine.stats().used_bytes,
        tables=[
            TableUsage(names.get(table_id, table_id.hex()), count, sizes[table_id])
            for table_id, count in sorted(counts.items())
        ],
        hints=sum(1 for _ in _rows(buffer, SPACE_HINTS, BEYOND_HINTS)),
        stale_copies=sum(1 for _ in _rows(buffer, SPACE_ASIDE, b"\x05")),
        damaged=buffer.quarantine_count + corrupt_ring_rows,
        is_converting=needs_table_layout(engine, identity),
    )


def _rows(buffer: WriteBuffer, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
    while rows := buffer.scan(start, end, SCAN_ROWS):
        yield from rows
        start = rows[-1][0] + b"\0"


def _count_tables(buffer: WriteBuffer) -> tuple[Counter[bytes], Counter[bytes], int]:
    """Return the records and their bytes by table id, and the corrupt rows of the ring layout."""
    counts: Counter[bytes] = Counter()
    sizes: Counter[bytes] = Counter()
    corrupt = 0
    for key, entry in chain(_rows(buffer, SPACE_RECORDS, SPACE_HINTS), _ring_rows(buffer)):
        if not entry:
            corrupt += 1
            continue
        table_id = key[TABLE_ID_OFFSET : TABLE_ID_OFFSET + TABLE_ID_BYTES]
        counts[table_id] += 1
        sizes[table_id] += len(key) + len(entry)
    return counts, sizes, corrupt


def _ring_rows(buffer: WriteBuffer) -> Iterator[tuple[bytes, bytes]]:
    """Yield the records that have yet to be converted. A corrupt one has an empty value."""
    for rows in read_chunks(buffer.engine, SPACE_RECORDS, SPACE_HINTS):
        for key, stored in rows:
            if not buffer.overrides(key):
                yield key, strip_checksum(key, stored)


def _table_names(buffer: WriteBuffer) -> dict[bytes, str]:
    names = {DEFAULT_TABLE_ID: DEFAULT_TABLE}
    for _, encoded in _rows(buffer, SPACE_TABLES, SPACE_TABLES + b"\xff" * 9):
        settings = msgspec.msgpack.decode(encoded, type=TableSettings)
        names[settings.id] = settings.name
    return names
