"""LMDB knows whether a get needs the disk, so that a cold store uses threads only for those."""

import os
from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest

from kvorum.base.operating_system import disk_reads, read_cached
from kvorum.storage.engines.lmdb import DATA_FILE, RECORDS, LmdbEngine
from kvorum.storage.engines.lmdb_page_lookup import TESTED_VALUE_BYTES_MAX, PageLookup
from tests.support.requirements import requires

SIZES = (10, 300, 3000, 20_000)
ROWS = [(b"%040d" % number, bytes(SIZES[number % 4])) for number in range(0, 3000, 3)]


def can_tell(path: Path) -> bool:
    """Return whether the file system can read from the page cache alone."""
    with path.open("rb", buffering=0) as file:
        file.read(100)
        return read_cached(file.fileno(), bytearray(100), 0)


def evict(path: Path) -> None:
    with path.open("rb") as file:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    engine = LmdbEngine(str(tmp_path))
    engine.commit([], [], ROWS)
    engine.close()
    return tmp_path


@pytest.fixture
def engine(folder: Path) -> Iterator[LmdbEngine]:
    engine = LmdbEngine(str(folder))
    yield engine
    engine.close()


def test_keys_in_memory_need_no_wait_before_and_after_a_commit(folder, engine):
    keys = [b"%040d" % number for number in range(0, 3002, 7)] + [b"!", b"z"]
    for _ in range(2):
        (folder / DATA_FILE).read_bytes()
        assert {engine.get_may_wait(key) for key in keys} == {not can_tell(folder / DATA_FILE)}
        engine.commit([], [], [(key, bytes(5000)) for key in keys])
    engine.commit([], [], [(b"large", bytes(TESTED_VALUE_BYTES_MAX + 1))])
    assert engine.get_may_wait(b"large")
    assert engine.get_may_wait(bytes(600))


@requires("linux")
def test_get_that_is_said_not_to_wait_reads_nothing_from_the_disk(folder):
    evict(folder / DATA_FILE)
    engine = LmdbEngine(str(folder))
    for key, value in Random(1).sample(ROWS, 100):
        may_wait = engine.get_may_wait(key)
        before = disk_reads()
        assert engine.get(key) == value
        assert may_wait or disk_reads() == before
        assert engine.get_may_wait(key) != can_tell(folder / DATA_FILE)
    engine.close()


def test_values_of_several_pages_are_recognized(folder):
    lookup, page_bytes = PageLookup(str(folder / DATA_FILE), RECORDS), os.sysconf("SC_PAGESIZE")
    for key, value in ROWS[:50]:
        assert lookup.has_several_pages(key) == (len(value) > page_bytes)
    assert not lookup.has_several_pages(b"absent")
    lookup.close()


@pytest.mark.parametrize("seed", range(5))
def test_damaged_pages_raise_no_error(folder, seed):
    path, random = folder / DATA_FILE, Random(seed)
    data = bytearray(path.read_bytes())
    for page in range(2 * 4096, len(data), 4096):
        data[page + random.randrange(10, 60)] = random.randrange(256)
    path.write_bytes(data)
    lookup = PageLookup(str(path), RECORDS)
    for key, _ in ROWS:
        assert lookup.is_cached(key) in (True, False)
        assert lookup.has_several_pages(key) in (True, False)
    lookup.close()
    assert not lookup.is_cached(ROWS[0][0])
