"""LMDB shrinks its file while it is in use, and loses nothing if that fails."""

import os
import shutil
from contextlib import closing
from random import Random
from unittest.mock import Mock

import pytest

from kvorum.storage import compaction
from kvorum.storage.engine import EngineFailed, EngineFull
from kvorum.storage.engines import compaction_space, lmdb, online_copy
from kvorum.storage.engines.lmdb import LmdbEngine

KEPT = {b"\x01%03d" % number: Random(number).randbytes(900) for number in range(500)}
KEPT |= {b"\x01250" + bytes(600) + b"%02d" % number: b"long key" for number in range(60)}


@pytest.fixture
def engine(tmp_path, monkeypatch):
    """An engine whose file is nine tenths free, and whose compaction has begun."""
    monkeypatch.setattr(online_copy, "STEP_RECORDS", 50)
    with closing(LmdbEngine(str(tmp_path / "engine"))) as engine:
        engine.commit([], [], [*sorted(KEPT.items()), (b"\x02", bytes(8_000_000))])
        engine.commit([(b"\x02", b"\x03")], [], [])
        assert engine.stats().reusable_bytes >= 8_000_000
        assert not engine.compact(False), "only the node decides to compact"
        assert engine.compact(True)
        yield engine


def contents(engine):
    return dict(engine.scan(b"", b"\xff", 10_000))


def names(folder):
    return sorted(path.name for path in folder.iterdir())


def finish(engine):
    while engine.compact(False):
        pass


def test_commits_during_a_compaction_survive_it_and_a_crash_at_any_step(engine, tmp_path):
    expected, random, has_more = dict(KEPT), Random(1), True
    while has_more:
        has_more = engine.compact(False)
        low, *keys = random.sample(sorted(KEPT), 21)
        drop = (low, low[:-1] + b"\xff")
        puts = sorted((key, random.randbytes(50)) for key in keys[5:])
        engine.commit([drop], keys[:5], puts)
        for key in [key for key in expected if drop[0] <= key < drop[1] or key in keys]:
            del expected[key]
        expected.update(puts)
        assert contents(engine) == expected
        crashed = shutil.copytree(tmp_path / "engine", tmp_path / "crashed")
        with closing(LmdbEngine(str(crashed))) as restarted:
            assert contents(restarted) == expected
        assert names(crashed) == ["data.mdb", "lock.mdb"]
        shutil.rmtree(crashed)
    assert engine.stats().used_bytes < 2_000_000
    assert (tmp_path / "engine" / "data.mdb").stat().st_mode & 0o777 == 0o600
    assert names(tmp_path / "engine") == ["data.mdb", "lock.mdb"]


def fail(*arguments):
    raise OSError("input/output error")


@pytest.mark.parametrize("fault", ["full disk", "missed commit", "missed record", "rename"])
def test_failed_compaction_keeps_the_old_file(engine, tmp_path, monkeypatch, fault):
    target = engine._copy.target
    if fault == "full disk":
        monkeypatch.setattr(compaction_space, "free_disk_bytes", lambda folder: 1 << 20)
    elif fault == "missed record":
        target.commit([], [b"\x01001"], [])
    elif fault == "rename":
        monkeypatch.setattr("os.replace", fail)
    with monkeypatch.context() as during_commit:
        if fault == "missed commit":
            during_commit.setattr(target, "commit", Mock(side_effect=EngineFull("no space")))
        engine.commit([], [], [(b"\x01000", b"new")])
    with pytest.raises(EngineFull):
        finish(engine)
    assert not engine.compact(False), "the next attempt comes later"
    assert contents(engine) == KEPT | {b"\x01000": b"new"}
    assert names(tmp_path / "engine") == ["data.mdb", "lock.mdb"]


def test_rename_that_cannot_be_synced_is_a_permanent_failure(engine, monkeypatch):
    sync_path = lmdb.sync_path
    monkeypatch.setattr(
        lmdb, "sync_path", lambda path: fail() if os.path.isdir(path) else sync_path(path)
    )
    with pytest.raises(EngineFailed) as raised:
        finish(engine)
    assert not isinstance(raised.value, EngineFull)
    assert contents(engine) == KEPT


def test_blocks_beyond_the_end_of_the_file_are_reusable_but_cause_no_compaction(
    engine, monkeypatch
):
    finish(engine)
    before, extra = engine.stats(), 10 << 20
    monkeypatch.setattr(engine, "_file_space", lambda: (before.used_bytes + extra, extra))
    assert engine.stats().reusable_bytes >= extra
    monkeypatch.setattr(compaction, "REUSABLE_BYTES_MIN", 1 << 20)
    assert compaction.obsolete_bytes(engine.stats(), 0, 0, compaction.History()) == 0
