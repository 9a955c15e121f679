"""After any sequence of pages, a replica has exactly the changes that its horizons claim."""

from random import Random
from unittest.mock import patch

from hypothesis import given
from hypothesis import strategies as st

from kvorum.base.thresholds import HISTORY_PAGE_ENTRIES
from kvorum.features.atomic.raft.entry import FIRST_ENTRY_ID, encode_entry
from kvorum.features.atomic.raft.history import read_spared
from kvorum.features.atomic.raft.history_pages import HistoryPage, extent_of, store_page
from kvorum.features.atomic.raft.log import RaftLog, raft_state_key
from kvorum.features.atomic.raft.retention import Retention
from kvorum.features.atomic.raft.unread_changes import UnreadChanges
from kvorum.model.key_hashing import engine_key
from kvorum.model.records.record import NO_PUT_ID, lww_record, pack_value
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.model.table_registry import TableRegistry
from kvorum.storage.engines.memory import MemoryEngine
from kvorum.storage.store import open_store

TABLES = [b"table-%02d" % number for number in range(3)]
START = 100
UNREAD = UnreadChanges(TableRegistry())


def entry_of(table, index):
    record = lww_record(pack_value(bytes(16), index, 0, NO_PUT_ID, False, b"", b"%d" % index))
    key = engine_key(bytes(16), table, b"k", b"")
    return encode_entry(1, index, records=[(key, encode_stored_record(NO_LOCAL_DOT, b"k", record))])


class Replica:
    """A replica that has received all but the first ``skipped`` entries, and has compacted them."""

    def __init__(self, entries, skipped, bytes_max=1 << 30):
        identity = {"cluster_id": bytes(8), "member_id": 1, "member_name": "a"}
        self.store = open_store(None, MemoryEngine(), draw=Random(1).randbytes, **identity)
        self.log = RaftLog(self.store, 0, b"", True, lambda: 1)
        self.log.start_after(START + skipped, min(skipped, 1), wall=1)
        assert self.log.append_entries(START + skipped, min(skipped, 1), entries[skipped:])
        self.log.mark_applied(len(entries) - skipped)
        self.log.compact(0, -1)
        self.retention = Retention(self.store, UNREAD)
        self.retention.bytes_max = bytes_max
        self.trim()

    def trim(self):
        self.retention.enforce(self.log, 0, 1)

    def restart(self):
        self.log = RaftLog(self.store, 0, self.store.get(raft_state_key(0)), False, lambda: 1)

    def copy_page(self, source):
        """Return whether the source had anything to add."""
        before = extent_of(self.log)
        page = HistoryPage(source.store, UNREAD, source.log, before)
        with patch.object(HISTORY_PAGE_ENTRIES, "value", 3):
            assert page.read()
        store_page(self.store, self.log, page.extent, page.entries)
        return page.extent != before

    def check(self, changes):
        log = self.log
        for table in TABLES:
            claimed = range(log.horizon_of(table) + 1, log.first_stored_index)
            expected = [(at, entry_of(table, at)) for at in claimed if changes.get(at) == table]
            assert read_spared(self.store, 0, table, 0, claimed.stop).entries == expected
            assert log.history.table(table).spared_bytes == sum(len(one) for _, one in expected)


@st.composite
def logs(draw):
    changes = dict(
        enumerate(draw(st.lists(st.sampled_from(TABLES), min_size=8, max_size=40)), START + 2)
    )
    entries = [
        encode_entry(1, START + 1, FIRST_ENTRY_ID),
        *map(entry_of, changes.values(), changes),
    ]
    shapes = st.tuples(st.integers(0, len(entries)), st.integers(0, 200 * len(entries)))
    return changes, entries, draw(st.lists(shapes, min_size=1, max_size=3))


@given(logs(), st.integers(0, 8))
def test_receiver_gets_the_longest_history_of_each_table_despite_restarts(log, received):
    changes, entries, shapes = log
    sources = [Replica(entries, *shape) for shape in shapes]
    receiver = Replica(entries, len(entries) - received)
    replicas = [receiver, *sources]
    longest = [min(one.log.horizon_of(table) for one in replicas) for table in TABLES]
    while sum(receiver.copy_page(source) for source in sources):
        receiver.restart()
        receiver.check(changes)
    assert [receiver.log.horizon_of(table) for table in TABLES] == longest
    for table in TABLES:
        is_whole = any(source.log.has_all_changes(table) for source in sources)
        assert receiver.log.has_all_changes(table) or not is_whole


@given(logs(), st.integers(0, 2_000))
def test_copy_ends_although_the_receiver_keeps_trimming(log, bytes_max):
    changes, entries, shapes = log
    source, receiver = Replica(entries, *shapes[0]), Replica(entries, len(entries), bytes_max)
    for _ in entries:
        receiver.copy_page(source)
        receiver.trim()
        receiver.check(changes)
    assert not receiver.copy_page(source)
