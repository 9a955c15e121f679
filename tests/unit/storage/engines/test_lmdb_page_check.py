"""The check of LMDB's pages accepts every intact file, and finds damage that reads do not show."""

from contextlib import closing
from itertools import count
from random import Random

import pytest

from kvorum.storage.engine import EngineDamaged
from kvorum.storage.engines import lmdb_page_check
from kvorum.storage.engines.lmdb import LmdbEngine
from kvorum.storage.engines.lmdb_file_check import read_meta
from kvorum.storage.engines.lmdb_page_check import PageWalk, never


@pytest.mark.parametrize("seed", range(3))
def test_file_is_intact_after_any_commits(tmp_path, seed):
    random = Random(seed)
    keys = [random.randbytes(random.choice((1, 11, 33, 34, 300, 511, 700))) for _ in range(1500)]
    with closing(LmdbEngine(str(tmp_path))) as engine:
        for _ in range(25):
            engine.check_structure(b"", b"\xff" * 600)
            drops = [tuple(sorted(random.sample(keys, 2)))] if random.random() < 0.3 else []
            written = sorted(set(random.sample(keys, random.choice((1, 50, 700)))))
            sizes = random.choices((1, 100, 101, 1900, 2100, 30_000), (5, 9, 9, 1, 1, 1), k=700)
            puts = list(zip(written, map(bytes, sizes), strict=False))
            engine.commit(drops, random.sample(keys, random.choice((0, 400))), puts)


def test_wrong_page_number_is_found_in_its_range_only(tmp_path):
    rows = [(b"%04d" % number, bytes(100)) for number in range(1000)]
    with closing(LmdbEngine(str(tmp_path))) as engine:
        engine.commit([], [], rows)
        with (tmp_path / "data.mdb").open("r+b") as file:
            meta = read_meta(file.fileno())
            *_, leaf = PageWalk(file.fileno(), meta).pages([(b"0500", b"0501")])
            file.seek(leaf * meta.page_bytes + 6)
            file.write(b"\1")
        assert engine.scan(b"", b"9", 2000) == rows
        engine.check_structure(b"", b"0300")
        with pytest.raises(EngineDamaged, match=f"page {leaf} "):
            engine.check_structure(b"0300", b"0600")


@pytest.fixture
def aged_engine(tmp_path):
    """An engine with free pages, and with keys that need the database of long values."""
    rows = [(b"%04d" % number + bytes(number % 2 * 600), bytes(100)) for number in range(1000)]
    with closing(LmdbEngine(str(tmp_path))) as engine:
        engine.commit([], [], rows)
        engine.commit([(b"0100", b"0300")], [], [])
        yield engine


def test_check_of_many_ranges_reads_the_free_pages_once(aged_engine, monkeypatch):
    reads, free_pages = [], lmdb_page_check.free_pages
    monkeypatch.setattr(
        lmdb_page_check, "free_pages", lambda *file: reads.append(file) or free_pages(*file)
    )
    ranges = [(b"%04d" % number, b"%04d" % (number + 1)) for number in range(0, 1000, 2)]
    assert aged_engine.check_ranges(ranges, never) == []
    assert len(reads) == 1


@pytest.mark.parametrize("ranges", [[(b"", b"\xff")], [(b"", b"0050"), (b"0400", b"0900")]])
def test_interrupted_checks_together_cover_the_pages_of_a_whole_one(
    aged_engine, monkeypatch, ranges
):
    checked, read_page = set(), lmdb_page_check.read_page

    def noting(file, number, meta):
        checked.add(number)
        return read_page(file, number, meta)

    monkeypatch.setattr(lmdb_page_check, "read_page", noting)
    aged_engine.check_ranges(ranges, never)
    expected = set(checked)
    checked.clear()
    assert aged_engine.check_ranges(ranges, lambda: True) == ranges
    assert not checked
    rounds = 0
    while ranges:
        calls, rounds = count(), rounds + 1
        ranges = aged_engine.check_ranges(ranges, lambda calls=calls: next(calls) >= 15)
        assert rounds < len(expected)
    assert rounds > 3
    assert checked == expected


def test_page_that_is_both_free_and_used_is_found(aged_engine, monkeypatch, tmp_path):
    with (tmp_path / "data.mdb").open("rb") as file:
        *_, used = PageWalk(file.fileno(), read_meta(file.fileno())).pages([(b"0500", b"0501")])
    monkeypatch.setattr(lmdb_page_check, "free_pages", lambda *_: iter([used]))
    with pytest.raises(EngineDamaged, match=f"page {used} "):
        aged_engine.check_structure(b"0500", b"0501")
