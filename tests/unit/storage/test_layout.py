"""The work that reads and drops cause when records are stored under table keys."""

from random import Random

from kvorum.model.keyspace import SPACE_HINTS, SPACE_RECORDS
from kvorum.model.merkle import LEAVES, leaf_of, leaf_start
from kvorum.storage.engine import SCAN_BYTES
from kvorum.storage.engines.memory import DurableMemoryEngine
from kvorum.storage.flush import drain
from kvorum.storage.layout import RecordLayout
from kvorum.storage.stored_keys import table_key
from kvorum.storage.write_buffer import WriteBuffer, add_checksum


class WatchedEngine(DurableMemoryEngine):
    def __init__(self):
        super().__init__()
        self.scans, self.rows_read, self.commits = [], 0, 0
        self.around_next_read = None  # A function that receives the read, and must call it.
        self.corrupt_key = None  # As in LMDB, a scan ends where it meets this key.

    def _read(self, read):
        around, self.around_next_read = self.around_next_read, None
        return read() if around is None else around(read)

    def get(self, key):
        return self._read(lambda: DurableMemoryEngine.get(self, key))

    def scan(self, *arguments):
        rows = self._read(lambda: DurableMemoryEngine.scan(self, *arguments))
        keys = [key for key, _ in rows]
        if self.corrupt_key in keys:
            rows = rows[: keys.index(self.corrupt_key)]
        self.scans.append(arguments[:2])
        self.rows_read += len(rows)
        return rows

    def commit(self, drops, deletes, puts):
        self.commits += 1
        super().commit(drops, deletes, puts)


def table_id(number):
    return number.to_bytes(8, "big")


def store_with(sizes):
    """Return a started store whose tables have these numbers of records, and its sorted rows."""
    random, engine = Random(1), WatchedEngine()
    keys = [
        SPACE_RECORDS + random.randbytes(16) + table_id(number) + bytes(8)
        for number, size in enumerate(sizes)
        for _ in range(size)
    ]
    rows = [(key, add_checksum(key, b"value")) for key in sorted(keys)]
    started(engine).commit([], rows)
    return started(engine), rows


def started(engine):
    layout = RecordLayout(engine)
    assert not layout.load()
    return layout


def scan(layout, lo=SPACE_RECORDS, hi=SPACE_HINTS, limit=10_000):
    return layout.scan([(lo, hi)], limit, False, SCAN_BYTES, b"")


def test_read_is_repeated_if_a_table_was_added_meanwhile():
    layout, rows = store_with([5])
    added = (SPACE_RECORDS + bytes(16) + table_id(1) + bytes(8), b"new")

    def before_a_commit(read):
        result = read()
        layout.commit([], [added])
        return result

    layout.engine.around_next_read = before_a_commit
    assert scan(layout) == [added, *rows]


def test_start_reads_only_the_beginning_of_a_large_table():
    layout, _ = store_with([5000])
    layout.engine.rows_read = 0
    started(layout.engine)
    assert layout.engine.rows_read < 50


def test_leaf_needs_no_seek_in_small_tables_without_rows_there_even_after_a_start():
    layout, rows = store_with([3000, *[5] * 200])
    key = next(key for key, _ in rows if key[17:25] == table_id(7))
    lo, hi = leaf_start(leaf_of(key)), leaf_start(leaf_of(key) + 1)
    layout.engine.scans.clear()
    assert scan(layout, lo, hi) == [row for row in rows if lo <= row[0] < hi]
    assert len(layout.engine.scans) == len(layout.stored_ranges(lo, hi)) == 2


def test_reading_every_fourth_partition_reads_few_rows_of_the_others():
    layout, rows = store_with([3000, 3000, *[5] * 200])
    layout.engine.rows_read, found = 0, []
    for first in range(0, LEAVES, 4096):
        lo, hi = leaf_start(first), leaf_start(first + 1024)
        while chunk := scan(layout, lo, hi, 64):
            found += chunk
            lo = chunk[-1][0] + b"\0"
    assert found == [row for row in rows if leaf_of(row[0]) % 4096 < 1024]
    assert layout.engine.rows_read < 1.3 * len(found)


def test_scans_of_random_leaves_after_a_start_do_not_read_ahead():
    layout, _ = store_with([3000, 3000])
    layout.engine.rows_read = 0
    leaves = Random(2).sample(range(LEAVES), 200)
    found = [row for leaf in leaves for row in scan(layout, leaf_start(leaf), leaf_start(leaf + 1))]
    assert layout.engine.rows_read == len(found) > 0


def test_tests_for_empty_partitions_do_not_read_ahead():
    layout, _ = store_with([3000, 3000])
    layout.engine.rows_read = 0
    for first in range(0, 40 * 64, 64):
        scan(layout, leaf_start(first), leaf_start(first + 64), 1)
    assert layout.engine.rows_read <= 2 * 40


def test_corrupt_key_in_a_small_table_hides_no_row_in_other_leaves():
    layout, rows = store_with([20, 20])
    own = [row for row in rows if row[0][17:25] == table_id(1)]
    layout.engine.corrupt_key = table_key(own[5][0])
    layout = started(layout.engine)
    for key, value in own[6:]:
        assert (key, value) in scan(layout, leaf_start(leaf_of(key)), leaf_start(leaf_of(key) + 1))


def test_distrusted_leaf_shows_a_row_that_no_commit_has_announced():
    layout, _ = store_with([5, 5])
    key = leaf_start(77) + bytes(14) + table_id(1) + bytes(8)
    layout.engine.commit([], [], [(table_key(key), b"revived")])
    layout.distrust(key, key + b"\0")
    assert scan(layout, leaf_start(77), leaf_start(78)) == [(key, b"revived")]


def test_drops_of_many_small_tables_share_one_commit():
    engine = store_with([5] * 100)[0].engine
    buffer = WriteBuffer(engine)
    buffer.layout.load()
    for number in range(1, 100):
        buffer.drop_table_range(table_id(number), SPACE_RECORDS, SPACE_HINTS)
    engine.commits = 0
    assert drain(buffer)
    assert (engine.commits, len(engine.records), buffer.layout.tables) == (1, 5, [table_id(0)])
