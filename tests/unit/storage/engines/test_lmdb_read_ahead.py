"""LMDB's reads in threads request the pages that they need, and few others."""

import os
from contextlib import closing
from itertools import pairwise
from pathlib import Path
from random import Random

import pytest

from kvorum.storage.engines import lmdb_read_ahead
from kvorum.storage.engines.lmdb import LmdbEngine


def test_read_ahead_requests_large_values_and_the_leaves_of_scans(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    requested = bytearray()
    monkeypatch.setattr(
        lmdb_read_ahead,
        "read_ahead",
        lambda file, at, size: requested.extend(os.pread(file, size, at)),
    )
    rows, large = [(b"%05d" % n, b"<%05d>" % n * 70) for n in range(5000)], b"large" * 200_000
    with closing(LmdbEngine(str(tmp_path))) as engine:
        engine.commit([], [], [*rows, (b"large", large)])
        assert engine.get_in_thread(rows[7][0]) == rows[7][1]
        assert not requested
        assert engine.get_in_thread(b"large") == large
        assert requested.endswith(large)
        for reverse in (False, True):
            requested.clear()
            found = engine.scan_in_thread([(b"01000", b"04000")], 300, reverse, 1 << 20)
            assert sum(value in requested for _, value in found) > 250
            assert len(requested) < 1 << 19


@pytest.mark.parametrize("operation", ["scan", "commit"])
def test_pages_of_scattered_keys_are_requested_together(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, operation: str
) -> None:
    rows = [(b"%05d" % n, b"<%05d>" % n * 70) for n in range(10_000)]
    wanted, batches = rows[::100], [b""]
    with closing(LmdbEngine(str(tmp_path))) as engine:
        engine.commit([], [], rows)
        read_page = lmdb_read_ahead.read_page

        def request(file: int, at: int, size: int) -> None:
            batches[-1] += os.pread(file, size, at)

        monkeypatch.setattr(lmdb_read_ahead, "read_ahead", request)
        monkeypatch.setattr(
            lmdb_read_ahead, "read_page", lambda *page: batches.append(b"") or read_page(*page)
        )
        if operation == "scan":
            runs = [(key, key + b"\0") for key, _ in wanted]
            assert engine.scan_in_thread(runs, 256, False, 1 << 20) == wanted
        else:
            engine.commit([], [], [(key, b"new") for key, _ in wanted])
    counts = [sum(value in batch for _, value in wanted) for batch in batches]
    assert [count for count in counts if count] == [32, 32, 32, 4]


def test_branch_is_divided_as_if_each_run_were_searched(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    divide, divided = lmdb_read_ahead._Page.divide, []

    def compared(page, runs):
        expected = {}
        for run in runs:
            for node in page.between(*run):
                expected.setdefault(node, []).append(run)
        divided.append(list(divide(page, runs).items()) == list(expected.items()))
        return expected

    monkeypatch.setattr(lmdb_read_ahead._Page, "divide", compared)
    with closing(LmdbEngine(str(tmp_path))) as engine:
        engine.commit([], [], [(b"%05d" % n, bytes(500)) for n in range(10_000)])
        for count in (2, 20, 600, 8000):
            ends = [b"%05d" % n for n in sorted(Random(count).sample(range(10_100), count))]
            engine.scan_in_thread(list(pairwise(ends))[::2], 10_000, False, 1 << 30)
            engine.scan_in_thread(list(pairwise(ends)), 10_000, False, 1 << 30)
            engine.read_ahead(ends)
    assert len(divided) > 20
    assert all(divided)
