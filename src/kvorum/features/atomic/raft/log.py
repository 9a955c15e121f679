"""One owner's part in the change log of one partition, on its disk.

A log is a list of numbered rows, the same at all owners (Raft, Ongaro and Ousterhout 2014). A
*term* is one leader's time in office: a number with the leader's member id. Each row names the term
in which it was written. What a majority of the owners has on disk is *decided*; only then is it
*applied*, which writes its records. So records never hold what may yet be undone. Exchange, backup
and reap rounds treat them like any other.

**The first row** has the time at which the log began as its number, in microseconds. So a row's
number belongs to one history: if a cluster is made anew, or a backup restored into another one, all
places that programs know lie below the new first rows. (Logs of early releases begin with row 1.)

An applied record looks like one of a last-write-wins table. Its clock is its index
(``features/atomic/mutations.py``), and its dot consists of the term and the number of its row.

Old rows leave the log. The *base* is the last row that has left it, with the term 0 if none ever
has. A seat may lack rows that have left the leader's log. Then it begins anew behind the leader's
base, and exchange brings the records. What has left the log stays on disk for a day, for the
programs that follow the table (``features/atomic/change_feed.py``).

``counts`` says whether this seat may vote and be counted. It may not if its disk has forgotten what
it has promised or acknowledged, until the seat has caught up (``groups.py``).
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
SAVE_AFTER: Final = 256  # applied rows; a restart applies them again, which changes nothing
SCAN_ROWS: Final = 1024
TRIMMED: Final = 64  # rows that leave the log together at least, while it is in use

# Term, base, its term, applied, epoch in which it was level, whether it counts, ``old_bytes``; and
# ``highest`` if there is one. Later releases may have more behind it.
_state: Final = Struct("<QQQQQBQ")


def key_of_seat(number: int) -> bytes:
    """Return the key of the state of a partition's seat."""
    return SPACE_SEATS + number.to_bytes(2, "big")


def stored_term(state: bytes) -> int:
    """Return the term in a stored seat."""
    return int.from_bytes(state[:8], "little")


class Seat:
    """The change log of one partition, as this node has it."""

    __slots__ = (
        "_aged", "_clock", "_kept_since", "_marks", "_saved", "_seen", "_store", "_unmarked",
        "applied", "base", "base_term", "counted_bytes", "counts", "everywhere", "heard_at",
        "highest", "is_blank", "is_read", "kept", "last", "last_term", "lead", "leader", "level_in",
        "number", "old_bytes", "size", "tail", "term", "written", "written_since",
    )  # fmt: skip

    def __init__(
        self, store: Store, number: int, state: bytes, is_blank: bool, clock: Callable[[], int]
    ) -> None:
        """Load the seat with this stored ``state``, which is empty if it is blank or damaged.

        ``clock`` is this node's clock for put ids.
        """
        self._store = store
        self._clock = clock
        self.number = number  # of the partition
        self.term = 0  # the highest one entered: votes and rows of lower ones are refused
        self.base = self.base_term = 0
        self.applied = 0  # the last row whose records are written
        self.everywhere = 0  # all takers have the rows up to this one, as far as known
        self.size = 0  # of the rows behind the base, in bytes
        self.kept = 1  # the first row on disk
        self.old_bytes = 0  # size of the rows from there up to the base
        self.counted_bytes = 0  # so many of them are in the sum of all seats
        self.level_in = -1  # the epoch in which this seat last had all that its leader had
        self.is_blank = is_blank  # it has heard of no log, and nothing of it is stored
        self.counts = False
        self.last = self.last_term = 0
        self.highest = (
            0  # index of any record, if one was above its row (``features/atomic/mutations.py``)
        )
        self.tail: list[tuple[bytes, Records]] = []  # rows behind ``applied``, and what they write
        self.written: dict[bytes, int] = {}  # by put id: its row, as long as it may be repeated
        # Times, each with the last row then, its term, and the bytes since the mark before.
        self._marks: deque[tuple[int, int, int, int]] = deque()
        self._aged = 0  # so many of them are older than any put that may be repeated
        self._unmarked = 0  # bytes of the rows behind the last one
        self._seen = 0  # the last row when ``trim`` was called before
        self._kept_since = 0  # the time of the first row on disk; 0: not known
        self.written_since = 0  # puts of before that time, by this node's clock, may be forgotten
        self.leader = NOBODY  # who has sent rows in this term
        self.heard_at = -1  # when it last did
        self.lead: Lead | None = None  # this node's own lead, or its claim to one
        self._saved = 0  # ``applied`` as the store knows it
        # Whether its rows are known. Until then it neither votes, nor leads, nor takes rows.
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
        """Load the rows; ``is_read`` says whether the engine could read them."""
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
            self.take_back_vote()  # A row is damaged. The others behind it go, too.
            self._store.drop_range(behind, high)

    def _key(self, row: int) -> bytes:
        return log_key(self.number, row)

    def save(self) -> None:
        """Store everything but the rows."""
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
        """Leave all majorities until the seat has caught up: it lacks what it has acknowledged."""
        self.counts = False
        self.level_in = -1
        self.save()

    def enter(self, term: int) -> None:
        """Enter a higher term."""
        assert term > self.term
        self.term = term
        self.leader = NOBODY
        self.save()

    @property
    def next_index(self) -> int:
        """The least index for the record of the next row."""
        return max(self.last, self.highest) + 1

    def ends_later(self, term: int, last: int) -> bool:
        """Return whether this log has rows that one with such a last row lacks."""
        return (self.last_term, self.last) > (term, last)

    # Rows.

    def row(self, number: int) -> bytes:
        """Return a row behind the base; empty if it is damaged."""
        if number > self.applied:
            return self.tail[number - self.applied - 1][0]
        return self._store.get(self._key(number)) or b""

    def term_at(self, number: int) -> int:
        """Return the term of a row, or of the base."""
        if number == self.last:
            return self.last_term
        if number == self.base:
            return self.base_term
        row = self.row(number)
        return term_and_time(row)[0] if row else 0

    def append(self, row: bytes, records: Records) -> int:
        """Store one more row, which has these records; return its number."""
        self._store.put(self._key(self.last + 1), row)
        self._take_in(row, records)
        return self.last

    def _take_in(self, row: bytes, records: Records) -> None:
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
        """Store rows that follow the row ``before``, of this term; return False if that is missing.

        They replace the undecided rows of earlier leaders, and none that is applied. Raises
        ``RecordInvalid`` at a row of an unknown kind, after the rows before it are stored.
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
        """Return whether this log began later than the row ``before``, which has this term.

        The row is then of another log, which another leader has begun by its own clock.
        """
        return not self.base_term and (before < self.base or (before == self.base and term != 0))

    def cut(self, first: int) -> None:
        """Remove the last rows, from this one on; none of them is decided."""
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
        """Note that the records of the next rows are written."""
        del self.tail[:rows]
        self.applied += rows
        if self.applied - self._saved >= SAVE_AFTER:
            self.save()

    def trim(self, before: int, most: int) -> bool:
        """Forget the ids of puts that are older than ``before``: nobody repeats them any more.

        Their rows leave the log once all takers have them. If the log has more than ``most`` bytes,
        younger applied rows leave it, too. Return whether there are younger puts.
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
        """Remove some rows from the disk that have left the log and are older than ``before``.

        Younger ones go, too, while there are more than ``most`` bytes of them. Return whether there
        may be more to remove.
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
        """Continue the log behind ``base``, far above its rows, which are all applied."""
        assert not self.tail
        self.base = self.last = self.applied = base
        self.kept = base + 1
        self.base_term = self.last_term
        self.size = self.old_bytes = 0
        self._forget_marks()
        self.save()
        self._store.drop_range(self._key(0), self._key(base + 1))

    def begin(self, base: int, term: int = 0) -> None:
        """Begin the log behind ``base``, and remove all rows that are here."""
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
        """Drop all rows, and go on behind ``base``: others have dropped what this seat lacks."""
        self.take_back_vote()  # First, as a crash may come between the two.
        self.begin(base, term)
        self.written_since = self._clock()

    @property
    def is_new(self) -> bool:
        """Whether nothing has ever been decided here."""
        return self.applied == self.base and not self.base_term

    @property
    def is_whole(self) -> bool:
        """Whether all rows that the log ever had are on disk."""
        return is_first_row(self.row(self.kept)) if self.kept <= self.last else self.is_new

    def _forget_marks(self) -> None:
        self._marks.clear()
        self._aged = self._unmarked = self._kept_since = 0

    def forget(self) -> None:
        """Remove the seat: this node has no copy of the partition any more."""
        self._store.delete(key_of_seat(self.number))
        self._store.drop_range(self._key(0), self._key((1 << 64) - 1))
