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

from collections import deque
from collections.abc import Callable
from itertools import takewhile
from struct import Struct
from typing import TYPE_CHECKING, Final

from kvorum.features.atomic.mutations import index_of
from kvorum.features.atomic.raft.entry import (
    Records,
    changes_among,
    checked_records,
    is_first_row,
    log_key,
    put_id_of,
    records_of,
    term_and_time,
)
from kvorum.model.keyspace import SPACE_SEATS
from kvorum.model.records.record import NO_PUT_ID
from kvorum.model.records.stored_record import record_offset
from kvorum.storage.engine import EngineFailed
from kvorum.storage.store import Store

if TYPE_CHECKING:
    from kvorum.features.atomic.raft.leader import Lead

NOBODY: Final = 0
# The applied index is saved after this many entries. After a restart, the entries since the last
# save are applied again, which is harmless.
SAVE_AFTER: Final = 256
SCAN_ROWS: Final = 1024
# While a log is being written to, its compaction points are at least this many entries apart.
TRIMMED: Final = 64

# The persistent state: term, compacted index, compacted term, applied index, in-sync epoch plus 1,
# voting flag and retained bytes. ``max_record_index`` follows if it is not 0. Later releases may
# append further fields.
_state: Final = Struct("<QQQQQBQ")


def key_of_seat(number: int) -> bytes:
    """Return the engine key of the persistent state of a partition's log."""
    return SPACE_SEATS + number.to_bytes(2, "big")


def stored_term(state: bytes) -> int:
    """Return the current term from an encoded persistent state."""
    return int.from_bytes(state[:8], "little")


class Seat:
    """This node's Raft log and Raft state for one partition."""

    __slots__ = (
        "_aged", "_clock", "_kept_since", "_marks", "_saved", "_seen", "_store", "_unmarked",
        "applied", "base", "base_term", "counted_bytes", "counts", "everywhere", "heard_at",
        "highest", "is_blank", "is_read", "kept", "last", "last_term", "lead", "leader", "level_in",
        "number", "old_bytes", "size", "tail", "term", "written", "written_since",
    )  # fmt: skip

    def __init__(
        self, store: Store, number: int, state: bytes, is_blank: bool, clock: Callable[[], int]
    ) -> None:
        """Load a log from its persistent ``state``, which is empty if it is missing or damaged.

        ``clock`` returns the time on this node's clock for put ids.
        """
        self._store = store
        self._clock = clock
        self.number = number
        # The current term (``currentTerm`` in the paper). Requests of lower terms are rejected.
        self.term = 0
        self.base = self.base_term = 0
        # The last entry whose records have been written (``lastApplied`` in the paper).
        self.applied = 0
        self.everywhere = 0  # The highest index that every replica is known to have.
        self.size = 0  # The total size of the entries that are not compacted.
        self.kept = 1  # The index of the oldest entry that is still on disk.
        self.old_bytes = 0  # The total size of the compacted entries that are still on disk.
        # The value of ``retained_bytes`` that is included in the node's total (``retention.py``).
        self.counted_bytes = 0
        # The last topology epoch in which this replica had the leader's entire log.
        self.level_in = -1
        # Whether this replica has never heard of a log, and has stored nothing.
        self.is_blank = is_blank
        self.counts = False
        self.last = self.last_term = 0
        self.highest = (
            # The highest record index that exceeded the index of its entry, which can happen after
            # a restore (``features/atomic/mutations.py``), or 0.
            0
        )
        # The entries after ``applied_index``, each with the records that it writes.
        self.tail: list[tuple[bytes, Records]] = []
        # The log index of each put that its client may still retry, by put id.
        self.written: dict[bytes, int] = {}
        # The points up to which the log can be compacted, oldest first. Each has its creation time,
        # the last index and term at that time, and the bytes appended since the previous point.
        self._marks: deque[tuple[int, int, int, int]] = deque()
        # The number of compaction points that are older than any put that may still be retried.
        self._aged = 0
        self._unmarked = 0  # The bytes appended since the last compaction point.
        self._seen = 0  # The last index at the previous call of ``compact``.
        self._kept_since = 0  # The time of the oldest entry on disk, or 0 if it is unknown.
        # Puts that were first sent before this time, on the clock for put ids, may be missing from
        # ``index_by_put_id``.
        self.written_since = 0
        self.leader = NOBODY  # The member id of the leader of the current term, if it is known.
        self.heard_at = -1  # When this replica last heard from the leader.
        # This node's state as candidate or leader. It is None on a follower.
        self.lead: Lead | None = None
        self._saved = 0  # The applied index in the persistent state.
        # Whether the entries could be read from the storage engine. Until they can, this replica
        # does not vote, lead or accept entries.
        self.is_read = True
        if state:
            self._load(state)

    def _load(self, state: bytes) -> None:
        (
            self.term,
            self.base,
            self.base_term,
            self.applied,
            level_in,
            counts,
            self.old_bytes,
        ) = _state.unpack(state[: _state.size].ljust(_state.size, b"\0"))
        self.highest = int.from_bytes(state[_state.size : _state.size + 8], "little")
        self.level_in = level_in - 1
        self.counts = counts != 0
        self._saved = self.applied
        if self.base_term:
            self.written_since = self._clock()
        self.read_rows()

    def read_rows(self) -> None:
        """Load the entries from disk, and set ``is_readable`` to whether that succeeded."""
        self.is_read = False
        self.tail = []
        self.size = 0
        self.last, self.last_term = self.base, self.base_term
        try:
            self._read_rows()
        except EngineFailed:
            return
        self.is_read = True

    def _read_rows(self) -> None:
        first = self._store.scan(self._key(0), self._key(self.base + 1), 1)
        self.kept = int.from_bytes(first[0][0][-8:], "big") if first else self.base + 1
        low, high = self._key(self.base + 1), self._key((1 << 64) - 1)
        while rows := self._store.scan(low, high, SCAN_ROWS):
            for key, row in rows:
                if key != self._key(self.last + 1):
                    break
                self._take_in(row, records_of(row))
            low = rows[-1][0] + b"\0"
        self.applied = min(self.applied, self.last)
        behind = self._key(self.last + 1)
        if low > behind or self._store.buffer.holds_damaged(behind, high):
            # An entry is damaged, so the entries after it must be discarded as well.
            self.take_back_vote()
            self._store.drop_range(behind, high)

    def _key(self, row: int) -> bytes:
        return log_key(self.number, row)

    def save(self) -> None:
        """Write the persistent state to the store. Entries are written separately."""
        self.is_blank = False
        self._saved = self.applied
        state = _state.pack(
            self.term,
            self.base,
            self.base_term,
            self.applied,
            self.level_in + 1,
            self.counts,
            self.old_bytes,
        )
        if self.highest:
            state += self.highest.to_bytes(8, "little")
        self._store.put(key_of_seat(self.number), state)

    def take_back_vote(self) -> None:
        """Leave all quorums until this replica has caught up, because it has lost entries."""
        self.counts = False
        self.level_in = -1
        self.save()

    def enter(self, term: int) -> None:
        """Enter a higher term, whose leader is not known yet."""
        assert term > self.term
        self.term = term
        self.leader = NOBODY
        self.save()

    @property
    def next_index(self) -> int:
        """The lowest record index that the next entry may assign."""
        return max(self.last, self.highest) + 1

    def ends_later(self, term: int, last: int) -> bool:
        """Return whether this log is more up to date than one with the given last entry.

        This is the election restriction of section 5.4.1.
        """
        return (self.last_term, self.last) > (term, last)

    # Entries.

    def row(self, number: int) -> bytes:
        """Return the entry at an index, or ``b""`` if it is damaged or has been deleted."""
        if number > self.applied:
            return self.tail[number - self.applied - 1][0]
        return self._store.get(self._key(number)) or b""

    def term_at(self, number: int) -> int:
        """Return the term of the entry at an index, or 0 if the entry cannot be read."""
        if number == self.last:
            return self.last_term
        if number == self.base:
            return self.base_term
        row = self.row(number)
        return term_and_time(row)[0] if row else 0

    def append(self, row: bytes, records: Records) -> int:
        """Append an entry, whose decoded ``records`` are passed along, and return its index."""
        self._store.put(self._key(self.last + 1), row)
        self._take_in(row, records)
        return self.last

    def _take_in(self, row: bytes, records: Records) -> None:
        """Update the in-memory state for an entry that was appended or loaded."""
        number = self.last = self.last + 1
        self.size += len(row)
        self._unmarked += len(row)
        self.last_term = term_and_time(row)[0]
        changes = changes_among(row, records)
        if changes:
            copy = changes[0][1]
            index = index_of(copy, record_offset(copy))
            if index > number and index > self.highest:
                self.highest = index
        if number > self.applied:
            self.tail.append((row, changes))
        put_id = put_id_of(row)
        if put_id != NO_PUT_ID:
            self.written[put_id] = number

    def store_rows(self, before: int, term: int, rows: list[bytes]) -> bool:
        """Store a leader's entries, or return False if they do not continue this log.

        These are steps 2 to 4 of AppendEntries in figure 2. Conflicting entries of earlier leaders
        are replaced, but applied entries never are. Raises ``RecordInvalid`` at the first invalid
        entry, after storing the entries before it.
        """
        if before > self.last or (before > self.applied and self.term_at(before) != term):
            return False
        if self.begins_behind(before, term):
            return False
        number = before
        for row in rows:
            number += 1
            if number <= self.applied:
                continue
            records = checked_records(row)
            if number <= self.last:
                if self.term_at(number) == term_and_time(row)[0]:
                    continue
                self.cut(number)
            self.append(row, records)
        return True

    def begins_behind(self, before: int, term: int) -> bool:
        """Return whether this log began after the entry with the given index and term.

        That entry then belongs to a different log, which another leader started at an earlier time
        on its own clock.
        """
        return not self.base_term and (before < self.base or (before == self.base and term != 0))

    def cut(self, first: int) -> None:
        """Remove the uncommitted entries from index ``first`` to the end of the log."""
        assert first > self.applied
        for number in range(self.last, first - 1, -1):
            row, _ = self.tail.pop()
            self.size -= len(row)
            self._unmarked -= len(row)
            put_id = put_id_of(row)
            if self.written.get(put_id) == number:
                del self.written[put_id]
            self._store.delete(self._key(number))
        self.last_term = self.term_at(first - 1)
        self.last = first - 1
        while self._marks and self._marks[-1][1] >= first:
            self._unmarked += self._marks.pop()[3]
        self._aged = min(self._aged, len(self._marks))

    def cut_stale(self, leaders_last: int, term: int) -> None:
        """Remove unapplied entries of earlier terms beyond the end of the current leader's log.

        The leader's first entry normally replaces them. They remain only if this node has applied
        another entry at that index, which a leader with a rolled-back disk can cause. They can
        never be committed, and would keep a ``LogDrain`` waiting until the next write.
        """
        first = max(leaders_last, self.applied) + 1
        if first <= self.last and self.last_term < term:
            self.cut(first)

    def note_applied(self, rows: int) -> None:
        """Advance the applied index by ``count`` entries, whose records have been written."""
        del self.tail[:rows]
        self.applied += rows
        if self.applied - self._saved >= SAVE_AFTER:
            self.save()

    def trim(self, before: int, most: int) -> bool:
        """Forget the ids of puts older than ``before``, and compact the log.

        Clients no longer retry those puts, so their entries are compacted once all replicas have
        them. While the log is larger than ``bytes_max``, newer applied entries are compacted too.
        Return whether the log still has newer puts.
        """
        marks, base = self._marks, self.base
        marked = marks[-1][1] if marks else base
        if marked < self.last and (
            self.last - marked >= TRIMMED or self.last == self._seen or self.size > most
        ):
            marks.append((self._clock(), self.last, self.last_term, self._unmarked))
            self._unmarked = 0
        self._seen = self.last
        aged = self._aged
        while aged < len(marks) and marks[aged][0] < before:
            aged += 1
        if aged > self._aged:
            upto = marks[aged - 1][1]
            gone = list(takewhile(lambda put_id: self.written[put_id] <= upto, self.written))
            for put_id in gone:
                del self.written[put_id]
        while marks and marks[0][1] <= self.applied:
            is_old = aged > 0 and marks[0][1] <= self.everywhere
            if not is_old and self.size <= most:
                break
            _, self.base, self.base_term, length = marks.popleft()
            self.size -= length
            self.old_bytes += length
            aged = max(0, aged - 1)
        self._aged = aged
        if self.base > base:
            self.save()
        return aged < len(marks) or self._unmarked > 0

    def drop_old(self, before: int, most: int) -> bool:
        """Delete a batch of compacted entries that are older than the wall time ``before``.

        Newer compacted entries are deleted too while their total size exceeds ``bytes_max``. Return
        whether there may be more to delete.
        """
        if self._kept_since >= before and self.old_bytes <= most:
            return False
        kept, old_bytes = self.kept, self.old_bytes
        self._kept_since = 0
        for _ in range(min(SCAN_ROWS, self.base + 1 - kept)):
            row = self.row(kept)
            if row and term_and_time(row)[1] >= before and old_bytes <= most:
                self._kept_since = term_and_time(row)[1]
                break
            kept += 1
            old_bytes -= len(row)
        dropped = kept - self.kept
        if dropped:
            self.kept, self.old_bytes = kept, old_bytes
            self.save()
            self._store.drop_range(self._key(0), self._key(kept))
        return dropped == SCAN_ROWS

    def skip(self, base: int) -> None:
        """Continue the log after a much higher index. All entries must have been applied."""
        assert not self.tail
        self.base = self.last = self.applied = base
        self.kept = base + 1
        self.base_term = self.last_term
        self.size = self.old_bytes = 0
        self._forget_marks()
        self.save()
        self._store.drop_range(self._key(0), self._key(base + 1))

    def begin(self, base: int, term: int = 0) -> None:
        """Delete all entries, and start the log after the given index and term."""
        if self.last:
            self._store.drop_range(self._key(0), self._key((1 << 64) - 1))
        self.base = self.last = self.applied = base
        self.base_term = self.last_term = term
        self.kept = base + 1
        self.size = self.old_bytes = self.everywhere = 0
        self.tail, self.written = [], {}
        self._forget_marks()
        self.save()

    def begin_anew(self, base: int, term: int) -> None:
        """Restart the log after the leader's compacted index, as a non-voting replica.

        This takes the place of InstallSnapshot (section 7).
        """
        # This must be saved first, because the node may crash between the two steps.
        self.take_back_vote()
        self.begin(base, term)
        self.written_since = self._clock()

    @property
    def is_new(self) -> bool:
        """Whether this replica has never applied an entry."""
        return self.applied == self.base and not self.base_term

    @property
    def is_whole(self) -> bool:
        """Whether every entry since the start of the log is still on disk."""
        return is_first_row(self.row(self.kept)) if self.kept <= self.last else self.is_new

    def _forget_marks(self) -> None:
        self._marks.clear()
        self._aged = self._unmarked = self._kept_since = 0

    def forget(self) -> None:
        """Delete the log and its state, because this node no longer stores the partition."""
        self._store.delete(key_of_seat(self.number))
        self._store.drop_range(self._key(0), self._key((1 << 64) - 1))
