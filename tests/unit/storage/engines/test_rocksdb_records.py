"""After damage to its logs, RocksDB has all commits up to some point, or does not open.

The store's flush marker relies on this, because it cannot reveal a gap between two commits.
"""

import faulthandler
import shutil
import sys
from collections import Counter
from contextlib import closing

import pytest

from kvorum.storage.engine import EngineDamaged
from kvorum.storage.engines import rocksdb
from kvorum.storage.engines.rocksdb import RocksdbEngine
from kvorum.storage.engines.rocksdb_records import BLOCK_BYTES, fragments
from kvorum.storage.engines.rocksdb_tuning import family_options

# The second commit ends three bytes before the end of a block, and the fourth has three fragments.
SIZES = (10, BLOCK_BYTES - 61, 10, 2 * BLOCK_BYTES, 10, 10)
ROWS = [(b"%d" % number, b"x" * size) for number, size in enumerate(SIZES)]


@pytest.fixture(params=[1, 2], ids=["one log", "two logs"])
def crashed(request, tmp_path, monkeypatch):
    """Provide the files after a crash, with all commits in the logs."""

    def without_flushes(*arguments):
        """Keep a full buffer in memory, as it is while a slow flush is in progress."""
        options = family_options(*arguments)
        options.set_write_buffer_size(2 * BLOCK_BYTES if request.param == 2 else 1 << 20)
        options.set_max_write_buffer_number(4)
        options.set_min_write_buffer_number_to_merge(3)
        return options

    with monkeypatch.context() as patch:
        patch.setattr(rocksdb, "family_options", without_flushes)
        engine = RocksdbEngine(str(tmp_path / "running"))
    with closing(engine):
        for row in ROWS:
            engine.commit([], [], [row])
        folder = shutil.copytree(tmp_path / "running", tmp_path / "crashed")
    assert [bool(log.stat().st_size) for log in folder.glob("*.log")] == [True] * request.param
    return folder


def commits_with(folder, content):
    """Return how many commits survive if the oldest log has this content, or None for a refusal."""
    copy = shutil.copytree(folder, folder.with_name("copy"))
    min(copy.glob("*.log")).write_bytes(content)
    # A hang inside RocksDB would hold the GIL, and so escape the timeout of the test.
    faulthandler.dump_traceback_later(100, exit=True, file=sys.__stderr__)
    try:
        with closing(RocksdbEngine(str(copy))) as engine:
            rows = engine.scan(b"", b"\xff", 10)
    except EngineDamaged:
        return None
    finally:
        faulthandler.cancel_dump_traceback_later()
        shutil.rmtree(copy)
    assert rows == ROWS[: len(rows)]
    return len(rows)


def oldest_log(folder):
    """Return the content of the log, and the offsets of its fragments."""
    path = min(folder.glob("*.log"))
    with path.open("rb") as log:
        found = list(fragments(log))
        assert all(one.is_intact(log) for one in found)
    assert (found[1].end, found[2].start) == (BLOCK_BYTES - 3, BLOCK_BYTES)
    assert found[-1].end == path.stat().st_size
    return path.read_bytes(), [one.start for one in found]


def test_intact_logs_keep_every_commit(crashed):
    assert commits_with(crashed, oldest_log(crashed)[0]) == len(ROWS)


@pytest.mark.long
def test_flipped_bit_in_a_header_causes_no_gap_and_no_hang(crashed):
    content, starts = oldest_log(crashed)
    outcomes = Counter()
    for start in starts:
        for bit in (0, 32, 40, 47, *range(48, 56)):  # The checksum, the length and the type.
            flipped = bytearray(content)
            flipped[start + bit // 8] ^= 1 << bit % 8
            outcomes[commits_with(crashed, flipped)] += 1
    assert len(ROWS) not in outcomes


@pytest.mark.long
def test_lost_or_zeroed_commits_cause_no_gap(crashed):
    content, starts = oldest_log(crashed)
    for start in starts:
        zeroed = bytearray(content)
        zeroed[start : start + 512] = bytes(len(zeroed[start : start + 512]))
        assert commits_with(crashed, zeroed) != len(ROWS)
        assert commits_with(crashed, content[:start]) != len(ROWS)
