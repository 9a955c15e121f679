"""The check of LMDB's pages accepts every intact file, and finds damage that reads do not show."""

from contextlib import closing
from random import Random

import pytest

from kvorum.storage.engine import EngineDamaged
from kvorum.storage.engines.lmdb import LmdbEngine
from kvorum.storage.engines.lmdb_file_check import read_meta
from kvorum.storage.engines.lmdb_page_check import PageWalk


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
            *_, leaf = PageWalk(file.fileno(), meta).pages(b"0500", b"0501")
            file.seek(leaf * meta.page_bytes + 6)
            file.write(b"\1")
        assert engine.scan(b"", b"9", 2000) == rows
        engine.check_structure(b"", b"0300")
        with pytest.raises(EngineDamaged, match=f"page {leaf} "):
            engine.check_structure(b"0300", b"0600")
