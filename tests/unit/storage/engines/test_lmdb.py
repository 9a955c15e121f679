"""LMDB failure modes: an exhausted memory map, a truncated file, flipped bits and a full disk."""

import os
import resource
import subprocess
from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest

from kvorum.server.disk.filesystem import DiskFolder
from kvorum.storage.engine import EngineFailed, EngineFull
from kvorum.storage.engines.lmdb import SPARE_BYTES, LmdbEngine, can_map
from kvorum.storage.flush import drain
from kvorum.storage.store import Store
from tests.support.fakes.stores import store_on
from tests.support.requirements import requires


def rows(first: int, count: int, size: int = 1000) -> list[tuple[bytes, bytes]]:
    return [(b"\x01%06d" % number, bytes(size)) for number in range(first, first + count)]


def test_memory_map_grows_as_commits_fill_it(tmp_path: Path) -> None:
    engine = LmdbEngine(str(tmp_path), map_bytes=1 << 18)
    for first in range(0, 4000, 500):
        engine.commit([], [], rows(first, 500))
        assert engine.get(b"\x01%06d" % first) == bytes(1000)
    assert engine.stats().allotted_bytes > 4 << 20
    engine.close()
    # A map size smaller than the file is harmless.
    engine = LmdbEngine(str(tmp_path), map_bytes=1 << 18)
    assert engine.stats().records == 4000
    engine.commit([], [], rows(4000, 500))
    engine.close()


def test_engine_stays_usable_after_reaching_its_map_size_limit(tmp_path: Path) -> None:
    engine = LmdbEngine(str(tmp_path), map_bytes=1 << 18, last_map_bytes=1 << 20)
    engine.commit([], [], rows(0, 100))
    for _ in range(2):
        with pytest.raises(EngineFull, match="limit of 1048576 bytes"):
            engine.commit([], [b"\x01000001"], rows(100, 2000))
    assert engine.get(b"\x01000001") == bytes(1000), "the failed batch had no effect"
    engine.commit([], [b"\x01000001"], [])
    assert engine.stats().records == 99
    engine.close()


def test_truncated_data_file_raises_a_clear_error(tmp_path: Path) -> None:
    folder = tmp_path / "engine"
    engine = LmdbEngine(str(folder))
    engine.commit([], [], rows(0, 500))
    engine.close()
    data = folder / "data.mdb"
    content = data.read_bytes()
    for size in (1, 100, 4096, 5000, 8192, 65536, len(content) - 4096, len(content) - 1):
        data.write_bytes(content[:size])
        with pytest.raises(EngineFailed, match=r"truncated|not an LMDB file"):
            LmdbEngine(str(folder))
    data.write_bytes(content)
    engine = LmdbEngine(str(folder))
    assert engine.stats().records == 500
    engine.close()


def test_non_lmdb_file_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "data.mdb").write_bytes(b"#!/bin/sh\n" * 2000)
    with pytest.raises(EngineFailed, match="not an LMDB file"):
        LmdbEngine(str(tmp_path))


def test_open_fails_if_the_directory_cannot_be_created(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"")
    with pytest.raises(EngineFailed, match="cannot be opened"):
        LmdbEngine(str(tmp_path / "file" / "engine"))


def test_commit_rejected_by_lmdb_is_reported_as_an_engine_failure(tmp_path: Path) -> None:
    engine = LmdbEngine(str(tmp_path))
    with pytest.raises(EngineFailed, match="cannot commit"):
        engine.commit([], [], [(b"", b"x")])
    engine.close()
    with pytest.raises(EngineFailed):
        engine.get(b"k")


def open_store_at(path: Path) -> tuple[DiskFolder, LmdbEngine, Store]:
    files = DiskFolder(str(path))
    files.lock()
    engine = LmdbEngine(str(path / "engine"))
    return files, engine, store_on(files, engine, Random(5).randbytes)


def test_a_flipped_bit_in_the_file_is_never_served(tmp_path: Path) -> None:
    """The corrupted record is quarantined, and all other records stay readable."""
    files, engine, store = open_store_at(tmp_path)
    values = {b"\x01%04d" % number: Random(number).randbytes(300) for number in range(200)}
    for key, value in values.items():
        store.put(key, value)
    assert drain(store.buffer)
    assert store.close_clean(1)
    engine.close()
    files.close()
    data = tmp_path / "engine" / "data.mdb"
    content = data.read_bytes()
    random = Random(8)
    for number in random.sample(range(200), 12):
        key = b"\x01%04d" % number
        flipped = bytearray(values[key])
        flipped[random.randrange(300)] ^= 1 << random.randrange(8)
        # LMDB is copy-on-write, so the file may contain older copies of this page.
        data.write_bytes(content.replace(values[key], flipped))
        files, engine, store = open_store_at(tmp_path)
        assert store.get(key) == b""
        assert store.buffer.quarantined_since(0) == [key]
        assert {other: store.get(other) for other in values if other != key} == {
            other: values[other] for other in values if other != key
        }
        assert store.close_clean(1)
        engine.close()
        files.close()


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    folder = tmp_path / "small"
    folder.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=4m", "none", str(folder)], check=True)
    yield folder
    subprocess.run(["umount", "--lazy", str(folder)], check=True)


@requires("tmpfs-mounts")
@pytest.mark.parametrize("value_bytes", [1_000, 5_000, 100_000])
def test_write_that_fills_the_disk_fails_without_corruption(
    small_disk: Path, value_bytes: int
) -> None:
    engine = LmdbEngine(str(small_disk))
    written: list[bytes] = []

    def fill() -> None:
        for number in range(10_000):
            key = b"\x01%06d" % number
            engine.commit([], [], [(key, bytes(value_bytes))])
            written.append(key)

    with pytest.raises(EngineFull, match="LMDB is out of disk space"):
        fill()
    subprocess.run(["mount", "-o", "remount,size=64m", str(small_disk)], check=True)
    engine.commit([], [], [(b"\x02", b"last")])
    assert all(engine.get(key) == bytes(value_bytes) for key in written)
    assert engine.get(b"\x02") == b"last"
    engine.close()


@requires("linux")
def test_engine_reports_being_full_while_the_address_space_is_exhausted(tmp_path: Path) -> None:
    engine = LmdbEngine(str(tmp_path), map_bytes=1 << 20)
    engine.commit([], [], rows(0, 100))
    used = int(Path("/proc/self/statm").read_text().split()[0]) * resource.getpagesize()
    soft, hard = resource.getrlimit(resource.RLIMIT_AS)
    resource.setrlimit(resource.RLIMIT_AS, (used + SPARE_BYTES + (4 << 20), hard))
    try:
        for _ in range(2):
            with pytest.raises(EngineFull, match=r"cannot grow beyond \d+ bytes.*ulimit -v"):
                engine.commit([], [], rows(100, 20_000))
        assert engine.get(b"\x01000099") == bytes(1000)
        engine.commit([], [], rows(100, 100))
        assert engine.stats().records == 200
    finally:
        resource.setrlimit(resource.RLIMIT_AS, (soft, hard))
    engine.commit([], [], rows(200, 20_000))
    assert engine.stats().records == 20_200
    engine.close()


def test_environment_is_reopened_after_a_failed_map_resize(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another allocation may take the address space just before the map is recreated."""
    engine = LmdbEngine(str(tmp_path), map_bytes=1 << 20)
    engine.commit([], [], rows(0, 100))
    fake_results = [True]
    monkeypatch.setattr(
        "kvorum.storage.engines.lmdb.can_map",
        lambda size: fake_results.pop() if fake_results else can_map(size),
    )
    engine._last_map_bytes = 1 << 62
    engine._map_bytes = 1 << 60  # No process can map this much.
    with pytest.raises(EngineFull, match="cannot grow"):
        engine._grow()
    assert engine.get(b"\x01000099") == bytes(1000)
    engine.commit([], [], rows(100, 100))
    engine.close()


@requires("linux")
def test_reads_and_commits_work_after_a_failed_meta_page_write(
    tmp_path: Path,
) -> None:
    """After such a failure, LMDB returns MDB_PANIC until it is reopened."""
    engine = LmdbEngine(str(tmp_path))
    engine.commit([], [], rows(0, 100))
    with open("/dev/full", "wb") as full:
        os.dup2(full.fileno(), synced_descriptor(tmp_path / "data.mdb"))
    with pytest.raises(EngineFull, match="No space left"):
        engine.commit([], [], rows(100, 100))
    assert engine.get(b"\x01000099") == bytes(1000)
    assert engine.stats().records == 100
    engine.commit([], [], rows(100, 100))
    assert engine.stats().records == 200
    engine.close()


def synced_descriptor(file: Path) -> int:
    """Return the file descriptor through which LMDB writes its meta pages."""
    for link in Path("/proc/self/fd").iterdir():
        if link.is_symlink() and link.readlink() == file:
            fdinfo = Path("/proc/self/fdinfo", link.name).read_text()
            if int(fdinfo.split("flags:")[1].split()[0], 8) & os.O_DSYNC:
                return int(link.name)
    raise AssertionError("LMDB has no such descriptor")
