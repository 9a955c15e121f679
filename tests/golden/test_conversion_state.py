"""Stored samples of the rows that a conversion writes, and of RocksDB's manifest check."""

import pytest

from kvorum.storage.engine import EngineDamaged
from kvorum.storage.engines.memory import DurableMemoryEngine
from kvorum.storage.engines.rocksdb_manifest import ManifestCheck
from kvorum.storage.identity import Identity, Layout
from kvorum.storage.migrations.chunks import Progress
from kvorum.storage.migrations.engine_copy import copy_rows
from kvorum.storage.migrations.table_layout import move_to_table_keys, needs_table_layout

MANIFEST_CHECK = bytes.fromhex("05000000000000000c0000000000000053b2229045598a69")
POSITION = bytes.fromhex(
    "edf9123e93c41e64617461206964316e6f6e636520303173746172746564666c7573686564c4070266697273740003"
)
STRANDED = bytes.fromhex("edf2209801")
IDENTITY = Identity(3, "", 1, "a", b"data id1".hex(), "", 1, b"nonce 01".hex(), layout=Layout.TABLE)


def engine_with(*rows):
    engine = DurableMemoryEngine()
    engine.commit([], [], sorted(rows))
    return engine


def progress_of(engine):
    return Progress(engine, 1, lambda done, total: None)


def test_position_of_a_copy():
    markers = [(b"\0\0engine", b"started"), (b"\x00\x00moved", b"flushed")]
    source, target = engine_with(*markers, (b"\2first", b"hint")), engine_with()
    copy_rows(source, target, IDENTITY, progress_of(source))
    assert target.get(b"\0\0conversion") == POSITION
    source.commit([], [], [(b"\2second", b"hint")])
    target = engine_with((b"\0\0conversion", POSITION))
    assert copy_rows(source, target, IDENTITY, progress_of(source)) == (1, True)
    assert (target.get(b"\2first"), target.get(b"\2second")) == (None, b"hint")


def test_stranded_rows():
    immovable = (b"\1short key", b"corrupt")
    engine = engine_with(immovable)
    assert needs_table_layout(engine, IDENTITY)
    move_to_table_keys(engine, progress_of(engine))
    assert engine.get(b"\0\0stranded") == STRANDED
    assert not needs_table_layout(engine_with(immovable, (b"\0\0stranded", STRANDED)), IDENTITY)


def test_manifest_check(tmp_path):
    manifest, check = tmp_path / "MANIFEST-000005", tmp_path / "manifest-check"
    (tmp_path / "CURRENT").write_bytes(b"MANIFEST-000005\n")
    manifest.write_bytes(b"some entries")
    ManifestCheck(str(tmp_path)).record()
    assert check.read_bytes() == MANIFEST_CHECK
    ManifestCheck(str(tmp_path)).verify()
    manifest.write_bytes(b"some")
    with pytest.raises(EngineDamaged, match=manifest.name):
        ManifestCheck(str(tmp_path)).verify()
