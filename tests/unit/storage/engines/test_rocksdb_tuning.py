"""The options of RocksDB that kvorum relies on are in effect."""

import os
from contextlib import closing
from random import Random

import pytest

from kvorum.storage.engines import rocksdb, rocksdb_tuning
from kvorum.storage.engines.rocksdb import RocksdbEngine


@pytest.mark.parametrize(
    "option",
    ["format_version=6", "periodic_compaction_seconds=0", "ttl=0", "strict_bytes_per_sync=true"],
)
def test_option_is_in_effect_from_the_moment_of_opening(tmp_path, option):
    """An option that is set later would not stop a merge of old files at the start."""
    RocksdbEngine(str(tmp_path)).close()
    files = list(tmp_path.glob("OPTIONS-*"))
    assert files
    assert all(option in file.read_text().split() for file in files)


def test_sorted_files_have_the_pinned_format(tmp_path, monkeypatch):
    """The pinned format is the binding's default, so only another one shows that it is applied."""
    monkeypatch.setattr(rocksdb_tuning, "FORMAT_VERSION", 5)
    monkeypatch.setattr(rocksdb, "BUFFERED_BYTES_MAX", 0)
    with closing(RocksdbEngine(str(tmp_path))) as engine:
        engine.commit([], [], [(b"key", b"value")])
        engine.trim()
    (file,) = tmp_path.glob("*.sst")
    # The footer ends with the format and a magic number of 8 bytes.
    assert int.from_bytes(file.read_bytes()[-12:-8], "little") == 5


def test_text_log_does_not_grow_with_the_number_of_flushes(tmp_path, monkeypatch):
    limit = 64 << 10
    monkeypatch.setattr(rocksdb_tuning, "TEXT_LOG_BYTES", limit)
    monkeypatch.setattr(rocksdb, "BUFFERED_BYTES_MAX", 0)
    with closing(RocksdbEngine(str(tmp_path))) as engine:
        for _ in range(60):
            engine.commit([], [], [(b"key", b"value")])
            engine.trim()
    assert sum(map(os.path.getsize, tmp_path.glob("LOG*"))) < 2.5 * limit


def test_cache_keeps_to_its_limit(tmp_path):
    rows = [(b"%04d" % number, Random(number).randbytes(2000)) for number in range(3000)]
    with closing(RocksdbEngine(str(tmp_path))) as engine:
        engine.commit([], [], rows)
        engine.trim()
        for size in (4 << 20, 1 << 20):
            engine.limit_cache(size)
            assert all(engine.get(key) == value for key, value in rows)
            assert size // 2 < engine._db.property_int_value("rocksdb.block-cache-usage") <= size
