"""Each embedded engine has the intended options, also after it was reopened."""

from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from random import Random
from typing import Any

import pytest

from kvorum.server.disk.engine_registry import open_engine
from tests.support.requirements import requires


def lmdb_options(engine: Any, folder: Path) -> object:
    flags = engine._env.flags()
    assert (flags["sync"], flags["metasync"], flags["readahead"]) == (True, True, False)
    return flags


def rocksdb_options(engine: Any, folder: Path) -> object:
    assert engine._db.property_int_value("rocksdb.block-cache-capacity") == 64 << 20
    engine._db.flush(True)
    assert sum(engine.get_may_wait(Random(n).randbytes(9)) for n in range(1000)) < 100
    options = max(folder.glob("OPTIONS-*")).read_text().split()
    assert "strict_bytes_per_sync=true" in options
    return options


def sqlite_options(engine: Any, folder: Path) -> object:
    names = ("journal_mode", "synchronous", "fullfsync", "cache_size", "secure_delete")
    options = [
        connection.execute(f"PRAGMA {name}").fetchone()[0]
        for connection in (engine._writer, engine._reader)
        for name in names
    ]
    assert options == 2 * ["wal", 2, 1, -64 << 10, 2]
    return options


def bdb_options(engine: Any, folder: Path) -> object:
    from berkeleydb import db

    env = engine._env
    assert env.log_get_config(db.DB_LOG_AUTO_REMOVE)
    return env.get_cachesize(), env.get_lk_max_locks(), engine._db.get_pagesize()


@pytest.mark.parametrize(
    ("name", "options_of"),
    [
        ("lmdb", lmdb_options),
        ("rocksdb", rocksdb_options),
        ("sqlite", sqlite_options),
        pytest.param("bdb", bdb_options, marks=requires("bdb")),
    ],
)
def test_reopened_engine_has_the_same_effective_options(
    name: str, options_of: Callable[[Any, Path], object], tmp_path: Path
) -> None:
    random, options = Random(-1), []
    for _ in range(2):
        with closing(open_engine(name, str(tmp_path), "")) as engine:
            engine.commit([], [], sorted((random.randbytes(8), b"value") for _ in range(1000)))
            options.append(options_of(engine, tmp_path))
    assert options[0] == options[1]
