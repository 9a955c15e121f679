"""One replica's Raft log and persistent state for one partition (Raft paper, section 5.3).

The log is a sequence of entries, each with an *index* and the *term* of the leader that created it.
An entry is *committed* when a majority of the owners has it on disk. Only then is it *applied*,
which writes its records to the store. Records therefore never contain a write that may still be
undone, and anti-entropy, backups and tombstone removal can treat them like any other record.

An applied record looks like a record of a last-write-wins table. Its clock is its record index
(``features/atomic/mutations.py``), and its dot consists of the term and the index of its entry.

**The first index** of a log is the wall time at which the log began, in microseconds. An index thus
belongs to only one history: if a cluster is recreated, or a backup is restored into another
cluster, all positions that change feed consumers have saved lie before the new logs. Logs that were
created by early releases start at index 1.

**Compaction (section 7).** Applied entries are eventually compacted: they are no longer used for
replication, but stay on disk for a day for the change feed (``features/atomic/change_feed.py``).
The indexes are ordered like this:

    first_stored_index - 1  <=  compacted_index  <=  applied_index  <=  last_index

If no entry was ever compacted, ``compacted_index`` is the index before the first entry, and
``compacted_term`` is 0. A replica that lacks entries which the leader has compacted restarts its
log after the leader's compacted index, and receives the missing records through anti-entropy.

**Voting.** ``is_voting`` says whether this replica may be counted in elections and commits. A
replica whose disk has lost votes or acknowledged entries is non-voting until it has caught up
(``groups.py``).
"""

from bisect import bisect_left
from collections import deque
from collections.abc import Callable
from enum import Enum
from itertools import takewhile
from struct import Struct
from typing import TYPE_CHECKING, Final

from kvorum.base.thresholds import RAFT_LOG_BYTES, SAVE_AFTER_ENTRIES, TRACKED_TABLES_MAX
from kvorum.features.atomic.mutations import index_of
from kvorum.features.atomic.raft.entry import (
    HEAD_BYTES,
    Records,
    changes_among,
    checked_records,
    is_first_entry,
    log_key,
    put_id_of,
    records_of,
    term_and_time,
)
from kvorum.features.atomic.raft.history import (
    SPARED_INDEX,
    Horizon,
    LogHistory,
    decode_history,
    encode_history,
    end_of_spared,
    spared_key,
)
from kvorum.features.atomic.raft.log_prefetch import PREFETCHED_ENTRIES, prefetch_entries
from kvorum.features.atomic.raft.saved_put_ids import PutIdPairs, SavedPutIds
from kvorum.features.atomic.raft.terms import is_timed, leader_of_term
from kvorum.features.atomic.raft.unread_changes import UNREAD_CATALOG_ID
from kvorum.model.key_hashing import SECOND_HASH_OFFSET, TABLE_ID_OFFSET
from kvorum.model.keyspace import SPACE_RAFT_STATE
from kvorum.model.records.record import NO_PUT_ID
from kvorum.model.records.stored_record import record_offset
from kvorum.storage.engine import EngineFailed
from kvorum.storage.prefetch import Wait
from kvorum.storage.store import Store
from kvorum.storage.write_pace import UNLIMITED

if TYPE_CHECKING:
    from kvorum.features.atomic.raft.leader import RaftLeader

NO_LEADER_ID: Final = 0  # The value of a leader's member id while no leader is known.
NEVER: Final = -1  # The value of a time or epoch field whose event has not happened yet.
SCAN_ENTRIES: Final = 1024
# The log is compacted in batches. While the log is receiving writes, each batch has at least this
# many entries.
COMPACTION_ENTRIES_MIN: Final = 64

# The layout of a log's persistent state. The fields are ``term``, ``compacted_index``,
# ``compacted_term``, ``applied_index``, ``in_sync_epoch`` + 1, ``is_voting`` and
# ``retained_bytes``. ``max_record_index`` and ``history`` are appended unless they are empty. Later
# releases may append further fields.
_state: Final = Struct("<QQQQQBQ")


class Role(Enum):
    """The role of a replica in its Raft group (section 5.1, figure 4)."""

    FOLLOWER = "follower"
    CANDIDATE = "candidate"
    LEADER = "leader"


class _CompactionPoint:
    """A position up to which the log can later be compacted in one step."""

    __slots__ = ("created_at", "index", "size_bytes", "term")

    def __init__(self, created_at: int, index: int, term: int, size_bytes: int) -> None:
        # When this compaction point was created. The time is from the clock that measures the age
        # of retried puts, which never jumps.
        self.created_at = created_at
        self.index = index
        self.term = term
        # The total size of the log entries between the previous compaction point and this one.
        self.size_bytes = size_bytes


def raft_state_key(partition: int) -> bytes:
    """Return the engine key of the persistent state of a partition's log."""
    return SPACE_RAFT_STATE + partition.to_bytes(2, "big")


def stored_term(state: bytes) -> int:
    """Return the current term from an encoded persistent state."""
    return int.from_bytes(state[:8], "little")


def is_stored_as_voting(state: bytes) -> bool:
    return len(state) >= _state.size and _state.unpack_from(state)[5] != 0


def prefetch_log(store: Store, partition: int, state: bytes, wait: Wait | None) -> bool:
    """Like ``prefetch_entries``, for opening a log that has this encoded persistent state."""
    compacted_index = int.from_bytes(state[8:16], "little")
    has_oldest = not compacted_index or prefetch_entries(store, partition, 0, wait, count=1)
    return prefetch_entries(store, partition, compacted_index + 1, wait) and has_oldest


def stored_history(state: bytes) -> LogHistory:
    """Return the history from an encoded persistent state."""
    return decode_history(state[_state.size + 8 :])


def stored_change_bytes(state: bytes) -> int:
    """Return the size of a log's compacted and spared entries from its encoded persistent state."""
    tables = stored_history(state).tables.values()
    retained = int.from_bytes(state[_state.size - 8 : _state.size], "little")
    return retained + sum([table.spared_bytes for table in tables])


def _index_of_point(point: _CompactionPoint) -> int:
    return point.index


class RaftLog:
    """This node's Raft log and Raft state for one partition."""

    __slots__ = (
        "_bytes_since_point",
        "_clock",
        "_compaction_points",
        "_expired_points",
        "_last_changes",
        "_last_index_seen",
        "_saved_applied_index",
        "_store",
        "_untracked_index",
        "accounted_bytes",
        "accounted_table_bytes",
        "applied_index",
        "awaits_history",
        "compacted_index",
        "compacted_term",
        "first_stored_index",
        "first_stored_time",
        "history",
        "in_sync_epoch",
        "index_by_put_id",
        "is_readable",
        "is_uninitialized",
        "is_voting",
        "last_index",
        "last_term",
        "leader_contact_at",
        "leader_id",
        "leadership",
        "lost_entries",
        "max_record_index",
        "min_match_index",
        "partition",
        "put_ids_after",
        "put_ids_since",
        "retained_bytes",
        "role",
        "saved_put_ids",
        "size_bytes",
        "term",
        "trimmed_tables",
        "unapplied",
    )

    def __init__(
        self,
        store: Store,
        partition: int,
        state: bytes,
        is_uninitialized: bool,
        clock: Callable[[], int],
    ) -> None:
        """Load a log from its persistent ``state``, which is empty if it is missing or damaged.

        ``clock`` returns the time on the steady clock that measures the age of retried puts.
        """
        self._store = store
        self._clock = clock
        self.partition = partition
        # The current term (``currentTerm`` in the paper). Requests of lower terms are rejected.
        self.term = 0
        self.compacted_index = self.compacted_term = 0
        # The last entry whose records have been written (``lastApplied`` in the paper).
        self.applied_index = 0
        # The highest index that every replica is known to have.
        self.min_match_index = 0
        # The total size of the entries after ``compacted_index``.
        self.size_bytes = 0
        # The index of the oldest entry that is still on disk.
        self.first_stored_index = 1
        # The total size of the entries that were applied and compacted, but stay on disk for change
        # feed consumers.
        self.retained_bytes = 0
        # This log's share of the node's total of retained bytes (see ``retention.py``). It is kept
        # for the whole log and by table id, as of the last update of the total.
        self.accounted_bytes = 0
        self.accounted_table_bytes: dict[bytes, int] = {}
        self.history = LogHistory()
        # Whether other replicas may yet supply older changes (``history_transfer.py``).
        self.awaits_history = False
        # While the history is incomplete: the tables whose older changes must not be fetched,
        # because this replica has discarded newer ones.
        self.trimmed_tables: dict[bytes, None] = {}
        # The keys of the corrupt entries that no other replica has (``entry_repair.py``).
        self.lost_entries: dict[bytes, None] = {}
        # The latest epoch in which this replica had the leader's entire log.
        self.in_sync_epoch = NEVER
        # Whether this object is only a placeholder, because the node has stored no Raft log for the
        # partition and knows of none on other nodes.
        self.is_uninitialized = is_uninitialized
        self.is_voting = False
        self.last_index = self.last_term = 0
        # A record's index (its version number) normally equals the index of the log entry that
        # wrote it, but can be higher after a restore or in a timed term. This is the highest such
        # record index, or 0 if there was none.
        self.max_record_index = 0
        # The entries after ``applied_index``, each with the records that it writes.
        self.unapplied: list[tuple[bytes, Records]] = []
        # Maps the unique id of each recent put to its log index, so that a retry of the put is
        # recognized and not written twice.
        self.index_by_put_id: dict[bytes, int] = {}
        # The same for the recent puts whose entries are compacted, or will be before they are old.
        self.saved_put_ids = SavedPutIds(store, partition, clock)
        # The positions up to which the log can later be compacted, oldest first.
        self._compaction_points: deque[_CompactionPoint] = deque()
        # The number of compaction points that are so old that clients no longer retry the puts that
        # precede them.
        self._expired_points = 0
        # The bytes appended since the last compaction point.
        self._bytes_since_point = 0
        # The value of ``last_index`` when ``compact`` was last called.
        self._last_index_seen = 0
        # The time of the oldest entry on disk, or 0 if it is unknown.
        self.first_stored_time = 0
        # The ids of puts that were first sent before this time are known only if they were saved
        # (``features/atomic/forgotten_puts.py``).
        self.put_ids_since = 0
        # The last entry in which such a put can be.
        self.put_ids_after = 0
        # The member id of the leader of the current term, if it is known.
        self.leader_id = NO_LEADER_ID
        # When this replica last heard from the leader.
        self.leader_contact_at = NEVER
        self.role = Role.FOLLOWER
        # This node's state as the candidate or leader, or None while it is a follower.
        self.leadership: RaftLeader | None = None
        # The value of ``applied_index`` that was last saved to disk.
        self._saved_applied_index = 0
        # Whether the log entries could be read from the storage engine. While this is False, the
        # replica does not vote, lead or accept entries.
        self.is_readable = True
        # The index of each table's last change, for the entries after ``_untracked_index``.
        self._last_changes: dict[bytes, int] = {}
        self._untracked_index = 0
        if state:
            self._load(state)

    def _load(self, state: bytes) -> None:
        (
            self.term,
            self.compacted_index,
            self.compacted_term,
            self.applied_index,
            in_sync_epoch,
            is_voting,
            self.retained_bytes,
        ) = _state.unpack(state[: _state.size].ljust(_state.size, b"\0"))
        self.max_record_index = int.from_bytes(state[_state.size : _state.size + 8], "little")
        self._set_history(stored_history(state))
        self.in_sync_epoch = in_sync_epoch - 1
        self.is_voting = is_voting != 0
        self._saved_applied_index = self.applied_index
        if self.compacted_term:
            self.put_ids_since, self.put_ids_after = self._clock(), self.compacted_index
        self.load_entries()

    def load_entries(self) -> None:
        """Load the entries from disk, and set ``is_readable`` to whether that succeeded."""
        self.is_readable = False
        self.unapplied = []
        self.size_bytes = 0
        self.last_index, self.last_term = self.compacted_index, self.compacted_term
        self._track_changes_after(self.last_index)
        try:
            self._scan_entries()
        except EngineFailed:
            return
        self.is_readable = True

    def _scan_entries(self) -> None:
        first = self._store.scan(self._key(0), self._key(self.compacted_index + 1), 1)
        self.first_stored_index = self.history.first_index or (
            int.from_bytes(first[0][0][-8:], "big") if first else self.compacted_index + 1
        )
        low, high = self._key(self.compacted_index + 1), self._key((1 << 64) - 1)
        if self.applied_index > self.compacted_index:  # Otherwise the log is probably short.
            prefetch_entries(self._store, self.partition, self.last_index + 1)
        while entries := self._store.scan(low, high, SCAN_ENTRIES):
            if len(entries) == SCAN_ENTRIES:
                prefetch_entries(self._store, self.partition, self.last_index + len(entries) + 1)
            for key, entry in entries:
                if key != self._key(self.last_index + 1):
                    break
                self._track_entry(entry, records_of(entry))
            low = entries[-1][0] + b"\0"
        self.applied_index = min(self.applied_index, self.last_index)
        end_key, buffer = self._key(self.last_index + 1), self._store.buffer
        if low > end_key or buffer.holds_damaged(end_key, high) or buffer.has_log_from(end_key):
            self.report_missing(self.last_index + 1)
            # An entry is damaged, so it and all later entries are discarded. The replica has thus
            # lost entries, and must not vote until it has caught up.
            self.become_non_voting()
            self._store.drop_range(end_key, high)

    def report_missing(self, index: int) -> None:
        """Report the store as damaged, unless the entry that a read has missed is only corrupt."""
        buffer, key = self._store.buffer, self._key(index)
        if not buffer.holds_damaged(key, key + b"\0"):
            buffer.report_damage(
                f"the storage engine has lost entry {index} of the Raft log of partition "
                f"{self.partition}"
            )

    def awaits_entry(self, low: bytes, high: bytes) -> bool:
        """Return whether a range of keys has a corrupt entry that another replica may supply."""
        quarantined = self._store.buffer.quarantined()
        return any(low <= key < high and key not in self.lost_entries for key in quarantined)

    def _key(self, index: int) -> bytes:
        return log_key(self.partition, index)

    def save(self) -> None:
        """Write the persistent state to the store. Entries are written separately."""
        assert self.compacted_index <= self.applied_index, (
            "a Raft entry must be applied before it leaves the active log"
        )
        self.is_uninitialized = False
        self._saved_applied_index = self.applied_index
        state = _state.pack(
            self.term,
            self.compacted_index,
            self.compacted_term,
            self.applied_index,
            self.in_sync_epoch + 1,
            self.is_voting,
            self.retained_bytes,
        )
        history = encode_history(self.history)
        if self.max_record_index or history:
            state += self.max_record_index.to_bytes(8, "little") + history
        self._store.put(raft_state_key(self.partition), state)

    def become_non_voting(self) -> None:
        """Stop voting and counting toward commits until the lost entries have been recovered."""
        self.is_voting = self.history.was_voting = False
        self.in_sync_epoch = NEVER
        self.save()

    @property
    def is_only_behind(self) -> bool:
        """Whether this replica is non-voting although its disk has lost nothing."""
        return self.history.was_voting and not self.is_voting

    # Terms and roles (sections 5.1 and 5.2).

    def enter_term(self, term: int) -> None:
        """Enter a higher term, whose leader is not known yet."""
        assert term > self.term, "the term never decreases"
        self.term = term
        self.leader_id = NO_LEADER_ID
        self.save()

    def become_candidate(self, leadership: "RaftLeader") -> None:
        """Enter the candidate's term. Saving the term also records this node's vote for itself."""
        self.enter_term(leadership.term)
        self.role = Role.CANDIDATE
        self.leadership = leadership

    def become_leader(self) -> None:
        """Take the leader role after winning the election of the current term."""
        assert self.role is Role.CANDIDATE, "only a candidate becomes the leader"
        self.role = Role.LEADER
        self.leader_id = leader_of_term(self.term)

    def become_follower(self) -> None:
        """Give up the candidate or leader role."""
        if self.role is Role.LEADER:
            self.leader_id = NO_LEADER_ID
        self.role = Role.FOLLOWER
        self.leadership = None

    @property
    def next_record_index(self) -> int:
        """The lowest record index (version number) that the next entry may give to a record."""
        index = max(self.last_index, self.max_record_index)
        return (max(index, self.term) if is_timed(self.term) else index) + 1

    def is_more_up_to_date(self, last_term: int, last_index: int) -> bool:
        """Return whether this log is more up to date than one with the given last entry.

        This is the election restriction of section 5.4.1.
        """
        return (self.last_term, self.last_index) > (last_term, last_index)

    # Entries.

    def entry_at(self, index: int) -> bytes:
        """Return the entry at an index, or ``b""`` if it is damaged or has been deleted."""
        if index > self.applied_index:
            return self.unapplied[index - self.applied_index - 1][0]
        if not index % PREFETCHED_ENTRIES:  # Old entries are mostly read in sequence.
            prefetch_entries(self._store, self.partition, index)
        entry = self._store.get(self._key(index))
        if entry is None and index >= self.first_stored_index:
            self.report_missing(index)
        return entry or b""

    def index_of_put(self, put_id: bytes) -> int:
        """Return the index of a recent put's entry, or 0 if the log has no such entry."""
        return self.index_by_put_id.get(put_id, 0) or self.saved_put_ids.index_by_id.get(put_id, 0)

    def kept_entry(self, table_id: bytes, index: int) -> bytes:
        """Like ``entry_at``, but also find an entry of a table that was spared (``history.py``)."""
        if index >= self.first_stored_index:
            return self.entry_at(index) if index <= self.last_index else b""
        return (
            self._store.get(spared_key(self.partition, table_id, index))
            or self._store.get(spared_key(self.partition, UNREAD_CATALOG_ID, index))
            or b""
        )

    def has_unapplied_changes(self, table_id: bytes) -> bool:
        """Return whether an entry that has not been applied yet changes a record of a table."""
        return any(
            key[TABLE_ID_OFFSET:SECOND_HASH_OFFSET] == table_id
            for _, changes in self.unapplied
            for key, _ in changes
        )

    def last_change_of(self, table_id: bytes) -> int:
        """Return an index after which this log has no change of a table, and lacks no entry."""
        index = self._last_changes.get(table_id)
        return min(self._untracked_index if index is None else index, self.last_index)

    def _track_changes_after(self, index: int) -> None:
        self._last_changes.clear()
        self._untracked_index = index

    def term_at(self, index: int) -> int:
        """Return the term of the entry at an index, or 0 if the entry cannot be read."""
        if index == self.last_index:
            return self.last_term
        if index == self.compacted_index:
            return self.compacted_term
        entry = self.entry_at(index)
        return term_and_time(entry)[0] if entry else 0

    def append(self, entry: bytes, records: Records) -> int:
        """Append an entry and return its index. ``records`` are the entry's decoded records."""
        self._store.put(self._key(self.last_index + 1), entry)
        self._track_entry(entry, records)
        return self.last_index

    def _track_entry(self, entry: bytes, records: Records) -> None:
        """Update the in-memory state for an entry that was appended or loaded."""
        index = self.last_index = self.last_index + 1
        self.size_bytes += len(entry)
        self._bytes_since_point += len(entry)
        self.last_term = term_and_time(entry)[0]
        changes = changes_among(entry, records)
        if changes:
            self._last_changes[changes[0][0][TABLE_ID_OFFSET:SECOND_HASH_OFFSET]] = index
            if TRACKED_TABLES_MAX.is_exceeded_by(len(self._last_changes)):
                self._track_changes_after(index)
            stored = changes[0][1]
            record_index = index_of(stored, record_offset(stored))
            if record_index > index and record_index > self.max_record_index:
                self.max_record_index = record_index
        if index > self.applied_index:
            self.unapplied.append((entry, changes))
        put_id = put_id_of(entry)
        if put_id != NO_PUT_ID:
            self.index_by_put_id[put_id] = index

    def append_entries(self, prev_index: int, prev_term: int, entries: list[bytes]) -> bool:
        """Store a leader's entries, or return False if they do not continue this log.

        These are steps 2 to 4 of AppendEntries in figure 2. Conflicting entries of earlier leaders
        are replaced, but applied entries never are. Raises ``RecordInvalid`` at the first invalid
        entry, after storing the entries before it.
        """
        if prev_index > self.last_index or (
            prev_index > self.applied_index and self.term_at(prev_index) != prev_term
        ):
            return False
        if self.starts_after(prev_index, prev_term):
            return False
        index = prev_index
        for entry in entries:
            index += 1
            if index <= self.applied_index:
                continue
            records = checked_records(entry)
            if index <= self.last_index:
                if self.term_at(index) == term_and_time(entry)[0]:
                    continue
                self.truncate(index)
            self.append(entry, records)
        return True

    def has_diverged(self, prev_index: int, prev_term: int, entries: list[bytes]) -> bool:
        """Return whether a leader's log replaces entries that this replica has already applied.

        That happens only if a voter was rolled back, so that a timed term follows (``terms.py``).
        """
        if prev_index > self.applied_index:
            return False
        term, overlap = prev_term, min(len(entries), self.applied_index - prev_index)
        if overlap and len(entries[overlap - 1]) >= HEAD_BYTES:
            term = term_and_time(entries[overlap - 1])[0]
        return term > self.last_term and is_timed(term) and not self.is_new

    def starts_after(self, index: int, term: int) -> bool:
        """Return whether this log began after the entry with the given index and term.

        If so, that entry is not part of this log. This happens when two leaders each start a log
        for the same partition, because each log starts at its leader's wall time.
        """
        return not self.compacted_term and (
            index < self.compacted_index or (index == self.compacted_index and term != 0)
        )

    def truncate(self, first: int) -> None:
        """Remove the uncommitted entries from index ``first`` to the end of the log."""
        assert self.role is not Role.LEADER, "a leader never truncates its own log"
        assert first > self.applied_index, "applied entries are never truncated"
        for index in range(self.last_index, first - 1, -1):
            entry, _ = self.unapplied.pop()
            self.size_bytes -= len(entry)
            self._bytes_since_point -= len(entry)
            put_id = put_id_of(entry)
            if self.index_by_put_id.get(put_id) == index:
                del self.index_by_put_id[put_id]
            self._store.delete(self._key(index))
        self.last_term = self.term_at(first - 1)
        self.last_index = first - 1
        while self._compaction_points and self._compaction_points[-1].index >= first:
            self._bytes_since_point += self._compaction_points.pop().size_bytes
        self._expired_points = min(self._expired_points, len(self._compaction_points))

    def truncate_stale(self, leader_last_index: int, term: int) -> None:
        """Remove unapplied entries of earlier terms beyond the end of the current leader's log.

        Normally the leader's first entry conflicts with such entries and removes them. That fails
        if this node has already applied an entry at that index, which can happen after the leader's
        disk was rolled back. The leftover entries can never be committed, so a ``LogDrain`` would
        wait for them until the next write.
        """
        first = max(leader_last_index, self.applied_index) + 1
        if first <= self.last_index and self.last_term < term:
            self.truncate(first)

    def mark_applied(self, count: int) -> None:
        """Advance the applied index by ``count`` entries, whose records have been written."""
        assert 0 <= count <= len(self.unapplied), "entries are applied in order, within the log"
        del self.unapplied[:count]
        self.applied_index += count
        if SAVE_AFTER_ENTRIES.is_reached_by(self.applied_index - self._saved_applied_index):
            self.save()

    def compact(self, before: int, bytes_max: int, disk_share: int = UNLIMITED) -> bool:
        """Forget the ids of puts older than ``before``, and compact the log.

        Clients no longer retry such old puts, so their entries are compacted once all replicas have
        them. While the log is larger than ``bytes_max``, newer applied entries are compacted too.
        So are those that all replicas have, while it is larger than its ``disk_share``.
        Return whether the log still has puts that are newer than ``before``.
        """
        self.saved_put_ids.expire(before)
        points, compacted_before = self._compaction_points, self.compacted_index
        last_point_index = points[-1].index if points else compacted_before
        if last_point_index < self.last_index and (
            self.last_index - last_point_index >= COMPACTION_ENTRIES_MIN
            or self.last_index == self._last_index_seen
            or self.size_bytes > min(bytes_max, disk_share)
        ):
            points.append(
                _CompactionPoint(
                    self._clock(), self.last_index, self.last_term, self._bytes_since_point
                )
            )
            self._bytes_since_point = 0
        self._last_index_seen = self.last_index
        expired = self._expired_points
        while expired < len(points) and points[expired].created_at < before:
            expired += 1
        if expired > self._expired_points:
            expired_index = points[expired - 1].index
            expired_put_ids = list(
                takewhile(
                    lambda put_id: self.index_by_put_id[put_id] <= expired_index,
                    self.index_by_put_id,
                )
            )
            for put_id in expired_put_ids:
                del self.index_by_put_id[put_id]
        while points and points[0].index <= self.applied_index:
            is_replicated = points[0].index <= self.min_match_index
            is_due = is_replicated and (expired > 0 or self.size_bytes > disk_share)
            if not is_due and self.size_bytes <= bytes_max:
                break
            RAFT_LOG_BYTES.note(not is_due)
            point = points.popleft()
            self.compacted_index, self.compacted_term = point.index, point.term
            self.size_bytes -= point.size_bytes
            self.retained_bytes += point.size_bytes
            expired = max(0, expired - 1)
        self._expired_points = expired
        if self.compacted_index > compacted_before:
            # The state needs no sync of its own, because a restart would compact the log again.
            position = self._store.position
            self.save_put_ids(self.compacted_index)
            self.save()
            self._store.buffer.postpone_sync(position)
        return expired < len(points) or self._bytes_since_point > 0 or self.saved_put_ids.is_in_use

    def save_put_ids(self, up_to: int) -> None:
        """Make the ids of the recent puts up to an applied index independent of their entries.

        This must precede the write of a state in which those entries are compacted. If there are
        such ids, those of all applied entries are saved, so that a busy log needs few rows.
        """
        pairs: PutIdPairs = []
        for put_id, index in self.index_by_put_id.items():
            if index > (self.applied_index if pairs else up_to):
                break
            pairs.append((put_id, index))
        for put_id, _ in pairs:
            del self.index_by_put_id[put_id]
        self.saved_put_ids.add(pairs)

    def compact_past(self, index: int) -> None:
        """Compact all applied entries, if a corrupt one at this index is still among them."""
        if not self.compacted_index < index <= self.applied_index:
            return
        # If the last applied entry is the corrupt one, later entries decide elections anyway.
        self.compacted_term = self.term_at(self.applied_index) or self.compacted_term or 1
        self.compacted_index = self.applied_index
        self.save_put_ids(self.compacted_index)
        size = sum([len(entry) for entry, _ in self.unapplied])
        self.retained_bytes += self.size_bytes - size
        self._clear_compaction_points()
        self.size_bytes = self._bytes_since_point = size
        self.save()

    @property
    def awaits_compaction_point(self) -> bool:
        """Whether ``compact`` has yet to note the age of the newest entries."""
        return self._bytes_since_point > 0

    def noted_at(self, index: int) -> int:
        """Return when ``compact`` noted the age of an uncompacted entry, or now if it has not."""
        points = self._compaction_points
        if not points or points[-1].index < index:
            return self._clock()
        return points[bisect_left(points, index, key=_index_of_point)].created_at

    @property
    def oldest_put_time(self) -> int:
        """When ``compact`` noted the oldest puts whose ids it still keeps."""
        points, time = self._compaction_points, self.saved_put_ids.oldest_time
        if self._expired_points < len(points):
            time = min(time, points[self._expired_points].created_at)
        return time

    def _set_history(self, history: LogHistory) -> None:
        self.history = history
        self.awaits_history = history.joined_at != 0
        self.trimmed_tables = {}

    def complete_history(self) -> None:
        """Record that no other replica has older changes that this one must keep."""
        self.history.joined_at = 0
        self._set_history(self.history)
        self.save()

    def record_discarded(self, table_id: bytes, horizon: Horizon) -> None:
        """Record that this replica no longer keeps a table's changes up to ``horizon``."""
        self.history.table(table_id).horizon = horizon
        if table_id and self.history.joined_at:
            self.trimmed_tables[table_id] = None

    def awaits_changes(self, table_id: bytes, after: int) -> bool:
        """Return whether this replica lacks changes after an index, but may still receive them."""
        return (
            self.awaits_history
            and table_id not in self.trimmed_tables
            and after < self.horizon_of(table_id)
        )

    def begin_history(self, time: int) -> None:
        """Start recording the removal of entries. ``time`` is that of the first stored entry."""
        self.history.horizon = Horizon(self.first_stored_index - 1, time)
        self.history.is_from_start = self.has_full_history
        # An earlier release that has run in between has dropped the history, but not its entries.
        self._store.drop_range(self._key(SPARED_INDEX), end_of_spared(self.partition))

    def horizon_of(self, table_id: bytes) -> int:
        """Return the lowest index after which this replica has all changes of a table."""
        if self.history.first_index:
            return self.history.horizon_of(table_id).log_index
        return self.first_stored_index - 1

    def has_all_changes(self, table_id: bytes) -> bool:
        """Return whether this replica has every change of a table since the start of the log."""
        if self.history.first_index:
            return self.history.has_all_changes(table_id)
        return self.has_full_history

    def skip_to(self, index: int) -> None:
        """Continue the log after a much higher index. All entries must have been applied."""
        assert self.role is Role.CANDIDATE, (
            "only a candidate may skip log indexes, just before it becomes the leader"
        )
        assert not self.unapplied, "skipping indexes must not discard entries"
        self.save_put_ids(self.applied_index)
        self.compacted_index = self.last_index = self.applied_index = index
        self._track_changes_after(index)
        self.first_stored_index = index + 1
        self.compacted_term = self.last_term
        self.size_bytes = self.retained_bytes = 0
        self._clear_compaction_points()
        self._set_history(LogHistory())
        self.save()
        self._store.drop_range(self._key(0), end_of_spared(self.partition))

    def start_after(self, index: int, term: int = 0, wall: int = 0) -> None:
        """Delete all entries, and start the log after the given index and term.

        With a term, the log joins an existing history, and ``wall`` must be the current time.
        """
        assert self.role is not Role.LEADER, "a leader never discards its own log"
        had_history = self.history.first_index != 0
        self._set_history(LogHistory(joined_at=wall if term else 0))
        if had_history:
            # After a crash, the history must not claim spared entries that have been deleted.
            self.save()
        if self.last_index:
            self._store.drop_range(self._key(0), end_of_spared(self.partition))
        self.compacted_index = self.last_index = self.applied_index = index
        self._track_changes_after(index)
        self.compacted_term = self.last_term = term
        self.first_stored_index = index + 1
        self.size_bytes = self.retained_bytes = self.min_match_index = 0
        self.unapplied, self.index_by_put_id = [], {}
        self._clear_compaction_points()
        self.save()

    def restart_after(self, index: int, term: int, wall: int) -> None:
        """Restart the log after the leader's compacted index, as a non-voting replica.

        This takes the place of InstallSnapshot (section 7).
        """
        # Save the non-voting state before deleting the entries. Otherwise a crash between the two
        # steps would leave a voting replica that has lost its entries.
        was_voting = self.is_voting or self.history.was_voting
        self.become_non_voting()
        self.start_after(index, term, wall)
        self.history.was_voting = was_voting
        self.save()
        self.put_ids_since, self.put_ids_after = self._clock(), index

    def discard_unreadable(self, wall: int) -> None:
        """Discard a log that damage has made unreadable, so that a leader can send it again.

        A refill would do that too, but may have to wait for an owner that needs this replica.
        """
        self.become_non_voting()
        self._store.buffer.mask_unreadable(self._key(0), end_of_spared(self.partition))
        self.restart_after(self.compacted_index, self.compacted_term, wall)
        self.is_readable = True

    @property
    def is_new(self) -> bool:
        """Whether this replica has never applied an entry."""
        return self.applied_index == self.compacted_index and not self.compacted_term

    @property
    def has_full_history(self) -> bool:
        """Whether every entry since the start of the log is still on disk."""
        return (
            is_first_entry(self.entry_at(self.first_stored_index))
            if self.first_stored_index <= self.last_index
            else self.is_new
        )

    def _clear_compaction_points(self) -> None:
        self._compaction_points.clear()
        self._expired_points = self._bytes_since_point = self.first_stored_time = 0

    def delete(self) -> None:
        """Delete the log and its state, because this node no longer stores the partition."""
        self.saved_put_ids.delete()
        self._store.delete(raft_state_key(self.partition))
        self._store.drop_range(self._key(0), end_of_spared(self.partition))
