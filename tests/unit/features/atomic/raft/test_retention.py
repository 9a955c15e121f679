"""Exactly which old entries a Raft log discards, and what it records about them."""

from unittest.mock import Mock

import pytest

from kvorum.base.durations import STREAM_START_MARGIN
from kvorum.base.thresholds import RETAINED_CHANGES_BYTES, RETENTION_US
from kvorum.features.atomic.raft import history, retention
from kvorum.features.atomic.raft.entry import (
    FIRST_ENTRY_ID,
    changed_table_of,
    encode_entry,
    log_key,
    term_and_time,
)
from kvorum.features.atomic.raft.history import Horizon, end_of_spared, read_spared, spared_key
from kvorum.features.atomic.raft.log import RaftLog, raft_state_key, stored_history
from kvorum.features.atomic.raft.retention import EXPIRY_STEPS, Retention
from kvorum.features.atomic.raft.unread_changes import UNREAD_CATALOG_ID, UnreadChanges
from kvorum.model.key_hashing import engine_key
from kvorum.model.records.liveness import NEVER
from kvorum.model.records.record import lww_record
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.model.table_registry import TableRegistry
from kvorum.model.tables import TableSettings
from kvorum.simulator.runtime.disk import Disk
from kvorum.storage.engine import EngineFailed, EngineFull
from kvorum.storage.engines.memory import DurableMemoryEngine, MemoryEngine
from kvorum.storage.flush import drain
from tests.support.fakes.stores import store_on
from tests.support.records import dot, value

# A letter stands for a table. The tables x, y and z have been dropped.
NAMES = {
    "a": "apples",
    "b": "books",
    "c": "dynamodb",
    "i": "dynamodb.items.0123456789ab.1",
    "s": "dynamodb.items.0123456789ab",
    "x": "dropped",
    "y": "dropped too",
    "z": "dynamodb.deleted.0123456789ab",
}
A, B, CATALOG, INDEX, ITEMS, X, Y, DELETED = (8 * letter.encode() for letter in NAMES)
STEP = RETENTION_US.value // EXPIRY_STEPS  # Entry number n is written at the time n * STEP.


def entry_of(letter, index, key=b"order 1"):
    if letter == "-":
        return encode_entry(1, index * STEP, FIRST_ENTRY_ID)
    stored = encode_stored_record(NO_LOCAL_DOT, key, lww_record(value(dot(1, 1))))
    records = [(engine_key(bytes(16), 8 * letter.encode(), key, b""), stored)]
    return encode_entry(1, index * STEP, records=records)


SIZE = len(entry_of("a", 1))


def unread_changes(letters=NAMES):
    tables = [
        TableSettings(NAMES[one], 8 * one.encode(), 1, 1, dropped=one in "xyz") for one in letters
    ]
    return UnreadChanges(TableRegistry(tables))


class Logs:
    """Compacted logs, each given as one letter per entry, on a node with room for some entries."""

    def __init__(self, *logs, room=100, tables=NAMES):
        self.engine = DurableMemoryEngine()
        self.store = store_on(Disk(), self.engine)
        self.retention = Retention(self.store, unread_changes(tables))
        self.retention.bytes_max = room * SIZE
        self.logs = [RaftLog(self.store, at, b"", True, lambda: 1) for at in range(len(logs))]
        for log, letters in zip(self.logs, logs, strict=True):
            self.append(log, letters)
        self.log, self.history = self.logs[0], self.logs[0].history

    def append(self, log, letters, compacts=True):
        entries = [entry_of(one, at) for at, one in enumerate(letters, log.last_index + 1)]
        assert log.append_entries(log.last_index, log.last_term, entries)
        log.mark_applied(len(entries))
        if compacts:
            log.compact(0, -1)

    def enforce(self, oldest=0):
        """Check all logs just before entry number ``oldest`` expires."""
        self.wall = RETENTION_US.value + (oldest + 1) * STEP - 1
        has_more = [self.retention.enforce(log, self.wall, len(self.logs)) for log in self.logs]
        return any(has_more)

    def stored(self, partition=0):
        """Return the log with a dot for each discarded entry, and spared entries as capitals."""
        letters = ["."] * self.logs[partition].last_index
        for key, entry in self.store.scan(log_key(partition, 0), end_of_spared(partition), 999):
            index = term_and_time(entry)[1] // STEP
            letter = changed_table_of(entry)[:1].decode() or "-"
            letters[index - 1] = letter if key == log_key(partition, index) else letter.upper()
        return "".join(letters)

    def check(self, expected):
        """Check the entries of a single log, and that its saved sizes and horizons match them."""
        assert self.stored() == expected
        size = sum(len(entry_of(letter, 1)) for letter in expected.replace(".", ""))
        assert self.retention.size_bytes == size
        saved = stored_history(self.store.get(raft_state_key(0)))
        for table_id, table in self.history.tables.items():
            letter = table_id[:1].decode() or "-"
            assert saved.table(table_id).horizon == table.horizon
            if table_id:
                assert saved.table(table_id).spared_bytes == SIZE * expected.count(letter.upper())
                counted = expected[: self.history.counted_index]
                assert table.log_bytes == SIZE * counted.count(letter)

    def damage(self, key):
        assert drain(self.store.buffer)
        self.engine.records[key] = b"garbage that is long enough"

    def set_streamless_before(self, index):
        read_at = index * STEP + STREAM_START_MARGIN.us
        self.retention.unread.set_streamless(frozenset([NAMES["s"]]), read_at)


# Age.


@pytest.mark.parametrize("room", [10, 10_000], ids=["counted", "not counted"])
def test_entries_expire_after_a_day_and_move_only_their_own_horizon(room):
    logs = Logs("-abab", room=room)
    for oldest, expected in [(1, "-abab"), (3, "..bab")]:
        assert not logs.enforce(oldest)
        logs.check(expected)
    assert [logs.log.has_all_changes(table) for table in (A, B)] == [False, True]
    assert [logs.log.horizon_of(table) for table in (A, B)] == [2, 0]
    logs.enforce(9)
    logs.check(".....")
    assert logs.history.horizon_of(A) == (4, 4 * STEP)


def test_entries_that_replication_needs_are_neither_counted_nor_discarded():
    logs = Logs("aa", room=1)
    logs.append(logs.log, "aa", compacts=False)
    logs.enforce(9)
    assert (logs.stored(), logs.history.table(A).log_bytes) == ("..aa", 0)


def test_log_is_not_read_again_until_an_entry_is_due():
    logs = Logs("bxa")
    logs.enforce(1)
    logs.check("B.a")
    logs.store.get = logs.store.scan = logs.store.put = access = Mock()
    assert not logs.enforce(1)
    access.assert_not_called()


def test_check_that_discards_nothing_writes_nothing_and_is_not_repeated():
    logs = Logs("aa")
    logs.store.put = access = Mock()
    logs.enforce(1)
    logs.store.get = access
    logs.enforce(1)
    access.assert_not_called()


def test_spared_entries_expire_like_the_others():
    logs = Logs("aaaxxa")
    for oldest, expected in [(1, "AAA..a"), (2, ".AA..a"), (3, "..A..a"), (7, "......")]:
        assert logs.enforce(oldest) == (oldest > 1)
        logs.check(expected)
        assert logs.log.horizon_of(A) == oldest - 1


# Size.


def test_limit_is_a_quarter_of_a_small_disk_and_ignores_other_programs():
    one = Retention(store_on(Disk(), DurableMemoryEngine()), unread_changes())
    limits = []
    for capacity in (0, 128 << 20, 20 << 20, 256 << 20, 1 << 40):
        one.fit_disk(capacity)
        limits.append(one.bytes_max >> 20)
    most = RETAINED_CHANGES_BYTES.value >> 20
    assert limits == [most, 32, 32, 64, most]


def test_memory_engine_has_the_smaller_limit():
    stores = store_on(None, MemoryEngine()), store_on(Disk(), DurableMemoryEngine())
    limits = [Retention(store, unread_changes()).bytes_max for store in stores]
    assert limits == [retention.VOLATILE_RETAINED_BYTES_MAX, RETAINED_CHANGES_BYTES.value]


@pytest.mark.parametrize("tables", ["ab", NAMES])
@pytest.mark.parametrize(
    ("room", "expected"), [(6, "baabaa"), (5, "B.abaa"), (4, "B..baa"), (2, "...B.a")]
)
def test_largest_tables_lose_their_oldest_entries_at_the_limit(room, expected, tables):
    logs = Logs("baabaa", room=room, tables=tables)
    logs.enforce(1)
    logs.check(expected)


@pytest.mark.parametrize(("room", "expected"), [(3, ".aa"), (2, "..a")])
def test_limit_is_exact_to_the_byte(room, expected):
    logs = Logs("aaa", room=room)
    logs.retention.bytes_max -= 1
    logs.enforce()
    logs.check(expected)


def test_table_loses_its_spared_entries_before_those_in_the_log():
    logs = Logs("aaaxxxaa")
    for room, expected in [(9, "AAA...aa"), (4, ".AA...aa"), (1, ".......a")]:
        logs.retention.bytes_max = room * SIZE
        logs.enforce()
        logs.check(expected)


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (["aa", "aaaaaa"], ["aa", "..aaaa"]),
        (["aaaaaa", "aa"], ["..aaaa", "aa"]),
        (["aaaaa", "aaaaa"], ["..aaa", "..aaa"]),
        (["aaaa", "cc", "cc"], ["..aa", "cc", "cc"]),
        (["aa", "aa", "bbbb"], [".a", "aa", ".bbb"]),
    ],
)
def test_tables_share_the_limit_across_logs_but_each_stream_order_has_its_own_share(before, after):
    logs = Logs(*before, room=20)
    logs.enforce()
    logs.retention.bytes_max = 6 * SIZE
    logs.enforce()
    assert [logs.stored(partition) for partition in range(len(after))] == after


def test_total_size_includes_unopened_logs_and_excludes_forgotten_ones():
    logs = Logs("aa")
    logs.retention.add_unopened(0, logs.store.get(raft_state_key(0)))
    logs.check("aa")
    logs.enforce()
    logs.check("aa")
    for _ in range(2):
        logs.retention.forget(logs.log)
        assert (logs.retention.size_bytes, logs.retention._table_bytes) == (0, {})


@pytest.mark.parametrize(
    ("tables", "room", "counted"), [("a", 8, 0), ("a", 7, 2), ("ax", 512, 0), ("ax", 511, 2)]
)
def test_entries_are_not_counted_while_there_is_plenty_of_space(tables, room, counted):
    logs = Logs("aa", room=room, tables=tables)
    logs.enforce()
    assert logs.history.counted_index == counted


def test_sizes_of_an_earlier_format_are_counted_again():
    logs = Logs("ab")
    logs.history.counted_index, logs.history.table(A).log_bytes = 2, 2 * SIZE
    logs.enforce()
    assert [logs.history.table(table).log_bytes for table in (A, B)] == [SIZE, SIZE]


# Batches.


@pytest.fixture
def use_small_batches(monkeypatch):
    def use():
        monkeypatch.setattr(retention, "SCAN_ENTRIES", 2)
        monkeypatch.setattr(history, "READ_ENTRIES", 1)

    return use


def test_counting_shares_one_budget_and_resumes_when_it_is_renewed():
    logs = Logs("aaa", "aaa")
    logs.retention.count_budget = 4
    for _ in range(2):
        assert logs.enforce(1)
        assert [log.history.counted_index for log in logs.logs] == [3, 1]
    logs.retention.renew_budget(1)
    assert not logs.enforce(1)
    assert logs.logs[1].history.counted_index == 3


def test_entries_are_counted_and_discarded_in_batches(use_small_batches):
    logs = Logs("aaaaa")
    use_small_batches()
    counts = [(logs.enforce(1), logs.history.counted_index) for _ in range(3)]
    assert counts == [(True, 2), (True, 4), (False, 5)]
    states = [(logs.enforce(9), logs.stored()) for _ in range(3)]
    assert states == [(True, "..aaa"), (True, "....a"), (False, ".....")]


@pytest.mark.parametrize(("room", "oldest", "expected"), [(9, 9, "..A..A"), (0, 0, "..A..a")])
def test_horizon_never_passes_a_spared_entry(use_small_batches, room, oldest, expected):
    logs = Logs("aaaxxa")
    logs.enforce()
    use_small_batches()
    logs.retention.bytes_max = room * SIZE
    assert logs.enforce(oldest)
    logs.check(expected)
    assert logs.log.horizon_of(A) == 2


def test_read_of_spared_entries_reports_how_far_it_got(use_small_batches):
    logs = Logs("axax")
    logs.enforce()
    use_small_batches()
    pages = [read_spared(logs.store, 0, A, first, 5) for first in (0, 2, 4)]
    first, second = [(1, entry_of("a", 1))], [(3, entry_of("a", 3))]
    assert pages == [(first, 2, False), (second, 5, False), ([], 5, False)]


# Changes that nobody can read.


@pytest.mark.parametrize(
    ("letters", "expected"), [("-aax", ".AA."), ("aaax", "aaax"), ("izsxc", ".ZS.c")]
)
def test_unreadable_changes_are_discarded_if_that_is_worth_the_copying(letters, expected):
    logs = Logs(letters)
    logs.enforce()
    logs.check(expected)


def test_recent_changes_stay_because_a_stream_may_have_just_begun():
    logs = Logs("ssssx")
    logs.set_streamless_before(3)
    logs.enforce()
    logs.check("..ssx")


def test_recent_spared_changes_stay_because_a_stream_may_have_just_begun():
    logs = Logs("sssxxs")
    logs.enforce()
    logs.set_streamless_before(3)
    logs.enforce()
    logs.check("..S..s")


def test_table_without_changes_does_not_delay_the_discarding_of_others():
    logs = Logs("s")
    logs.set_streamless_before(2)
    logs.enforce()
    logs.append(logs.log, "xx")
    logs.enforce()
    logs.check("...")


def test_size_limit_also_applies_to_recent_changes_without_a_stream():
    logs = Logs("ssss", room=1)
    logs.set_streamless_before(2)
    logs.enforce()
    logs.check("...s")


def test_early_discarding_needs_a_dropped_table_or_the_catalog():
    assert [unread_changes(tables).may_discard for tables in "acx"] == [False, True, True]


def test_changes_are_readable_unless_the_opposite_is_known():
    unread = unread_changes()
    assert {unread.before(table) for table in (A, CATALOG, ITEMS, DELETED, b"unknown!")} == {0}
    assert {unread.before(table) for table in (X, INDEX, UNREAD_CATALOG_ID)} == {NEVER}
    unread.set_streamless(frozenset(["another table"]), STEP)
    assert unread.before(ITEMS) == 0
    tables = [unread.table_of(entry_of(letter, 1, b"commit")) for letter in "ac"]
    assert tables == [A, UNREAD_CATALOG_ID]


@pytest.mark.parametrize(("streamed", "before"), [([NAMES["z"]], 0), ([], NEVER)])
def test_deleted_table_keeps_its_changes_only_if_it_has_left_a_stream(streamed, before):
    unread = unread_changes()
    assert unread.newly_deleted() == [DELETED]
    unread.set_deleted([DELETED, b"unknown!"], frozenset(streamed))
    assert (unread.before(DELETED), unread.newly_deleted()) == (before, [])


# The number of horizons.


def test_only_the_oldest_horizons_of_unreadable_tables_are_dropped(monkeypatch):
    monkeypatch.setattr(retention.UNREAD_HORIZONS_MAX, "value", 1)
    logs = Logs("asixyaaaaai")
    logs.set_streamless_before(2)
    logs.enforce(6)
    assert (set(logs.history.tables), logs.history.horizon.log_index) == ({A, ITEMS, INDEX, Y}, 0)


@pytest.mark.parametrize(("joined_at", "tables"), [(0, {A, ITEMS}), (1, {A, B, ITEMS})])
def test_idle_horizons_are_merged_unless_a_copy_is_running(monkeypatch, joined_at, tables):
    monkeypatch.setattr(history.HORIZONS_MAX, "value", 1)
    logs = Logs("absa")
    logs.history.joined_at = joined_at
    logs.enforce(4)
    assert (set(logs.history.tables), logs.log.horizon_of(B)) == (tables, 2)


def test_empty_history_takes_no_space():
    assert history.encode_history(history.LogHistory()) == b""


# Faults.


@pytest.mark.parametrize("is_counted", [False, True])
def test_damaged_entry_is_a_gap_for_all_tables(is_counted):
    logs = Logs("-aab")
    if is_counted:
        logs.enforce()
    logs.damage(log_key(0, 2))
    assert not logs.enforce(2)
    assert (logs.stored(), logs.history.horizon_of(B)) == ("..ab", Horizon(2, logs.wall))
    assert not logs.log.has_all_changes(B)
    logs.enforce(2)
    assert logs.history.table(A).log_bytes == SIZE


def test_damaged_entry_does_not_count_against_the_limit_forever():
    logs = Logs("aaa")
    logs.damage(log_key(0, 2))
    logs.enforce(9)
    logs.check("...")


def test_damaged_spared_entry_is_a_gap_for_its_table():
    logs = Logs("abxxa")
    logs.enforce()
    logs.damage(spared_key(0, A, 1))
    logs.enforce(2)
    logs.check(".B..a")
    assert [logs.log.horizon_of(table) for table in (A, B)] == [4, 0]


def test_unavailable_engine_is_not_mistaken_for_damage(monkeypatch):
    logs = Logs("aaa")
    assert drain(logs.store.buffer)
    with monkeypatch.context() as patch:
        patch.setattr(logs.store.buffer, "_engine_get", Mock(side_effect=EngineFull("offline")))
        assert logs.enforce(2)
    logs.enforce(2)
    logs.check(".aa")


def test_failed_read_of_spared_entries_is_retried(monkeypatch):
    logs = Logs("axa")
    logs.enforce()
    with monkeypatch.context() as patch:
        patch.setattr(logs.store, "scan", Mock(side_effect=EngineFailed("offline")))
        assert logs.enforce(9)
    logs.check("A.a")


def test_limit_falls_to_the_nodes_share_when_it_learns_that_its_disk_is_shared():
    one = Retention(store_on(Disk(), DurableMemoryEngine()), unread_changes())
    limits = []
    for capacity, stores in ((1024 << 20, 1), (256 << 20, 4), (128 << 20, 4)):
        one.fit_disk(capacity, stores)
        limits.append(one.bytes_max >> 20)
    assert limits == [256, 64, 64]
