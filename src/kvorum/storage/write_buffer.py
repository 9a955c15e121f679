"""The write buffer: overlay, log and engine as one ordered map with one write path.

A put goes into a dict, the *active overlay*, and adds an entry to the log. It can be read at once,
survives the process after the turn's log write, and survives a power loss after the next sync. When
the overlay is large enough it is *frozen*, and the log begins a new segment. A committer moves the
frozen overlay into the engine, and then the log segments behind it are removed. Reads look in the
active overlay, the frozen one, and the engine. (Dynamo paper, section 5: the buffered write; safe
here because of the log.) So a client does not wait for the engine, where a commit of few writes
takes several times as long, and all engines have the same durability and recovery.

**Dropped ranges.** A drop empties the range in the active overlay and masks everything below. So
within a layer all drops come before all records, and replay and commit apply them in that order.

**Order of disks.** A frozen overlay may only be committed once ``durable_position`` has passed it,
so the engine is never ahead of the synced log. Replay overwrites and never merges, so it does no
harm if the engine has the entries already.

**Reads** run on the event loop without a break, so no overlay can be retired in the middle of one.

**Quarantine.** Every record in the engine has a CRC over key and stored entry. A record that fails
it, or that the engine cannot read, is quarantined: ``get`` returns ``b""`` for it ("failed here",
not "not found"), scans skip it, and the next put of its key replaces it.
"""

from bisect import bisect_left
from collections import deque
from itertools import islice
from struct import Struct
from typing import Final
from zlib import crc32

from kvorum.overrides import override
from kvorum.storage.engine import SCAN_BYTES, Engine, EngineFailed, EngineFull, Ranges, Rows
from kvorum.storage.engines.memory import MemoryEngine
from kvorum.storage.sorted_keys import KeyOrder
from kvorum.storage.wal import Log, SyncTicket
from kvorum.storage.wal_replay import DELETE, DROP, PUT

DELETED: Final = b""  # in an overlay: the key was deleted, and layers below are masked
QUARANTINED: Final = b""  # from `get`: there is a record, but it is damaged
QUARANTINE_MAX: Final = 4096  # keys remembered; beyond that they are only counted
# Most keys are read twice within a moment: before a put, and by it.
REMEMBERED_READS: Final = 4096  # of the engine, and as many before them
REMEMBERED_BYTES_MAX: Final = 1024  # of an entry; larger ones are read again
ABSENT: Final = b""  # among these: the engine has no such key

DEFAULT_FREEZE_BYTES: Final = 8 << 20
DEFAULT_LIMIT_BYTES: Final = 64 << 20
STRIDE_MAX: Final = 1024  # keys that one step of a scan examines, unless more are wanted
ENTRY_OVERHEAD_BYTES: Final = 160  # memory of a dict slot and two bytes objects, without contents

_crc_field: Final = Struct("<I")
_unpack_crc: Final = _crc_field.unpack_from
_pack_crc: Final = _crc_field.pack


def sealed(key: bytes, entry: bytes) -> bytes:
    """Return an entry as an engine stores it, with its checksum."""
    return _pack_crc(crc32(entry, crc32(key))) + entry


def unsealed(key: bytes, stored: bytes) -> bytes:
    """Return the entry in what an engine has stored; empty if it is damaged."""
    entry = stored[4:]
    return entry if entry and crc32(entry, crc32(key)) == _unpack_crc(stored)[0] else b""


def _covered(drops: list[tuple[bytes, bytes]], key: bytes) -> bool:
    """Return whether the key is in a dropped range."""
    at = bisect_left(drops, (key + b"\0", b""))  # The one before is the last to begin by ``key``.
    return at > 0 and key < drops[at - 1][1]


def _all_covered(drops: list[tuple[bytes, bytes]], lo: bytes, hi: bytes) -> bool:
    """Return whether one dropped range has all keys with ``lo <= key < hi``."""
    at = bisect_left(drops, (lo + b"\0", b""))
    return at > 0 and hi <= drops[at - 1][1]


def _cover(drops: list[tuple[bytes, bytes]], lo: bytes, hi: bytes) -> None:
    """Add a dropped range. Ranges are kept sorted and disjoint, because many reads search them.

    There can be many: a restored store drops its stale partitions one after the other.
    """
    if lo >= hi:
        return
    first = bisect_left(drops, (lo, b""))
    if first and drops[first - 1][1] >= lo:
        first -= 1
        lo = drops[first][0]
    end = first
    while end < len(drops) and drops[end][0] <= hi:
        hi = max(hi, drops[end][1])
        end += 1
    drops[first:end] = [(lo, hi)]


class Overlay:
    """Writes that the engine does not have yet.

    A frozen overlay takes no more of them, and is being moved into the engine.
    """

    __slots__ = (
        "bytes", "drops", "entries", "next_segment", "order", "position", "removes", "start_count",
    )  # fmt: skip

    def __init__(self) -> None:
        self.entries: dict[bytes, bytes] = {}  # The buffer and `order` change it.
        self.order = KeyOrder(self.entries)
        self.drops: list[tuple[bytes, bytes]] = []  # by `_cover`
        self.removes = False  # whether it deletes anything
        self.bytes = 0  # of memory
        # Set when it is frozen.
        self.position = 0  # of its last entry, which must be durable before the commit
        self.next_segment = 0  # log segments below this number contain it
        self.start_count = 0  # of the buffer

    def hides(self, key: bytes) -> bool:
        """Return whether the overlay hides what the layers below have under a key."""
        return key in self.entries or _covered(self.drops, key)


class Buffer:
    """An ordered map from engine keys to stored entries. Only the event loop may use it.

    On a volatile node no log is attached: positions are still counted, but none is ever durable.
    """

    __slots__ = (
        "_active", "_earlier", "_engine_get", "_found", "_quarantine", "_recent", "_remembers",
        "_trusted", "away", "complaint", "engine", "failed", "freeze_bytes", "frozen",
        "limit_bytes", "log", "position", "quarantine_count", "start_count",
    )  # fmt: skip

    def __init__(
        self,
        engine: Engine,
        freeze_bytes: int = DEFAULT_FREEZE_BYTES,
        limit_bytes: int = DEFAULT_LIMIT_BYTES,
    ) -> None:
        self.engine = engine
        self.log: Log | None = None
        self.freeze_bytes = freeze_bytes
        self.limit_bytes = limit_bytes
        self._engine_get = engine.get
        self._trusted = engine.capabilities.trusted
        self._remembers = not self._trusted  # Such an engine is a dict itself.
        self._recent: dict[bytes, bytes] = {}  # what reads of the engine have found ...
        self._earlier: dict[bytes, bytes] = {}  # ... and those before them
        self._active = Overlay()
        self.frozen: Overlay | None = None
        self.position = 0
        self.start_count = 0  # of the store, where its engine notes how far it has got
        # Why the last read of the engine failed though the record may be whole. To ask the engine
        # would not do, as it may have come back in the meantime.
        self.away = ""
        self.complaint = ""  # why the last commit has failed; it is tried again
        self.failed = ""  # why the engine has failed for good (the log has a reason of its own)
        self._quarantine: dict[bytes, None] = {}
        self._found: deque[bytes] = deque(maxlen=QUARANTINE_MAX)  # damaged keys, as they were found
        self.quarantine_count = 0

    # Writing.

    def put(self, key: bytes, entry: bytes) -> None:
        """Store an entry, which must not be empty.

        It is readable at once, and logged at the turn's end.
        """
        active = self._active
        active.entries[key] = entry
        active.bytes += len(key) + len(entry) + ENTRY_OVERHEAD_BYTES
        self.position += 1
        log = self.log
        if log is not None:
            log.add(PUT, key, entry)

    def delete(self, key: bytes) -> None:
        """Remove a key entirely. (A client's delete stores a tombstone instead.)"""
        self._active.entries[key] = DELETED
        self._log_entry(DELETE, key, b"")

    def drop_range(self, lo: bytes, hi: bytes) -> None:
        """Remove every key with ``lo <= key < hi``, by one log entry."""
        self._active.order.remove_between(lo, hi)
        _cover(self._active.drops, lo, hi)
        self._log_entry(DROP, lo, hi)

    def _log_entry(self, operation: int, key: bytes, value: bytes) -> None:
        self.position += 1
        self._active.removes = True
        self._active.bytes += len(key) + len(value) + ENTRY_OVERHEAD_BYTES
        if self.log is not None:
            self.log.add(operation, key, value)

    def replayed(self, operation: int, key: bytes, value: bytes) -> None:
        """Apply an entry of the log, when the store opens and none is attached yet."""
        if operation == PUT:
            self.put(key, value)
        elif operation == DELETE:
            self.delete(key)
        else:
            self.drop_range(key, value)

    def attach(self, log: Log) -> None:
        """Start to write to a log, after all its entries have been replayed."""
        self.log = log
        self.position = log.written_position

    # Reading.

    def get(self, key: bytes) -> bytes | None:
        """Return the stored entry, None if there is none, or ``b""`` if it is quarantined."""
        active = self._active
        entry = active.entries.get(key)
        if entry is not None:
            return entry or None
        if active.drops and _covered(active.drops, key):
            return None
        frozen = self.frozen
        if frozen is not None:
            entry = frozen.entries.get(key)
            if entry is not None:
                return entry or None
            if frozen.drops and _covered(frozen.drops, key):
                return None
        entry = self._recent.get(key)
        if entry is None:
            entry = self._earlier.get(key)
        if entry is not None:
            return entry or None
        entry = self._read_engine(key)
        if self._remembers and (entry is None or 0 < len(entry) <= REMEMBERED_BYTES_MAX):
            if len(self._recent) >= REMEMBERED_READS:
                self._earlier = self._recent
                self._recent = {}
            self._recent[key] = entry or ABSENT
        return entry

    def _read_engine(self, key: bytes) -> bytes | None:
        """Return what the engine has for a key, below the overlays."""
        try:
            stored = self._engine_get(key)
        except EngineFailed as error:
            # If that passes, nothing is known of the record. So it counts as damaged here, but not
            # for longer than this; and as `away` says why, nobody writes over what cannot be read.
            passes = isinstance(error, EngineFull)
            self.away = self.engine.away or (str(error) or "the engine is away" if passes else "")
            return QUARANTINED if self.away else self._add_to_quarantine(key)
        self.away = ""
        if stored is None or self._trusted:
            return stored
        return unsealed(key, stored) or self._add_to_quarantine(key)

    def scan(
        self, lo: bytes, hi: bytes, limit: int, reverse: bool = False, most_bytes: int = SCAN_BYTES
    ) -> Rows:
        """Return up to ``limit`` (key, entry) rows with ``lo <= key < hi``, in order.

        With ``reverse`` the rows are the last ones of the range, in descending order.

        As with an engine, the list ends early once its values exceed ``most_bytes``. To read a
        whole range, continue from the last key plus a zero byte until a list is empty; backwards,
        the last key is the next ``hi``. Quarantined records are left out. Raises `EngineFailed`.
        """
        rows: list[tuple[bytes, bytes]] = []
        size = 0
        stride = 1  # It doubles with each step, to pass long runs of deleted keys.
        while lo < hi and len(rows) < limit:
            some, low, high = self._scan_once(
                lo, hi, max(limit - len(rows), stride), reverse, most_bytes - size
            )
            if reverse:
                hi = low
            else:
                lo = high
            stride = min(2 * stride, STRIDE_MAX)
            for row in some:
                rows.append(row)
                size += len(row[1])
                if size > most_bytes or len(rows) == limit:
                    return rows
        return rows

    def _scan_once(
        self, lo: bytes, hi: bytes, limit: int, reverse: bool, most_bytes: int
    ) -> tuple[list[tuple[bytes, bytes]], bytes, bytes]:
        """Merge the layers over the first part of a range; with ``reverse``, over the last.

        Returns the rows, and the first key and the end of the part, in which none is missing.
        """
        below: Rows = []
        active, frozen = self._active, self.frozen
        if not (
            _all_covered(active.drops, lo, hi)
            or (frozen is not None and _all_covered(frozen.drops, lo, hi))
        ):
            below = self.engine.scan(lo, hi, limit, reverse, most_bytes)
        if len(below) == limit or sum(len(stored) for _, stored in below) > most_bytes:
            lo, hi = _up_to(below[-1][0], lo, hi, reverse)  # The engine may have more rows.
        active_keys = active.order.between(lo, hi, limit, reverse)
        if len(active_keys) == limit:
            lo, hi = _up_to(active_keys[-1], lo, hi, reverse)
        frozen_keys: list[bytes] = []
        if frozen is not None:
            frozen_keys = frozen.order.between(lo, hi, limit, reverse)
            if len(frozen_keys) == limit:
                lo, hi = _up_to(frozen_keys[-1], lo, hi, reverse)
        merged = dict(below if self._trusted else self._checked(below))
        if frozen is not None:
            _mask(merged, frozen.drops)
            for key in frozen_keys:
                merged[key] = frozen.entries[key]
        _mask(merged, active.drops)
        for key in active_keys:
            merged[key] = active.entries[key]
        keys = [key for key in merged if lo <= key < hi and merged[key]]
        keys.sort(reverse=reverse)
        if len(keys) > limit:
            del keys[limit:]
            lo, hi = _up_to(keys[-1], lo, hi, reverse)
        return [(key, merged[key]) for key in keys], lo, hi

    def scan_runs(self, runs: Ranges, limit: int, most_bytes: int) -> tuple[Rows, bytes]:
        """Return rows of several ranges, which are in order and apart from each other.

        As with ``scan`` there are up to ``limit``, and they end once they exceed ``most_bytes``.
        What comes with them is the key before which none of the ranges has more.
        """
        end = runs[-1][1]
        below = self.engine.scan_runs(runs, limit, most_bytes)
        if len(below) >= limit or sum([len(stored) for _, stored in below]) > most_bytes:
            end = below[-1][0] + b"\0"  # The engine may have more rows.
        merged = dict(below if self._trusted else self._checked(below))
        for overlay in (self.frozen, self._active):
            if overlay is None or not (overlay.entries or overlay.drops):
                continue
            _mask(merged, overlay.drops)
            left = limit
            for lo, hi in runs:
                if lo >= end or left <= 0:
                    break
                for key in overlay.order.between(lo, min(hi, end), left):
                    merged[key] = overlay.entries[key]
                    left -= 1
                    if not left:
                        end = key + b"\0"  # The overlay may have more rows.
        rows: Rows = []
        size = 0
        for key in sorted([key for key in merged if key < end and merged[key]]):
            rows.append((key, merged[key]))
            size += len(merged[key])
            if size > most_bytes or len(rows) == limit:
                return rows, key + b"\0"
        return rows, end

    def _checked(self, below: list[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
        """Verify and remove the checksums of engine rows.

        Damaged rows are left out, and quarantined unless an overlay hides them.
        """
        good = []
        for key, stored in below:
            entry = unsealed(key, stored)
            if entry:
                good.append((key, entry))
            elif not self._hidden(key):
                self._add_to_quarantine(key)
        return good

    def _hidden(self, key: bytes) -> bool:
        """Return whether an overlay hides what the engine has under a key."""
        frozen = self.frozen
        return self._active.hides(key) or (frozen is not None and frozen.hides(key))

    # Quarantine.

    def _add_to_quarantine(self, key: bytes) -> bytes:
        """Note a damaged record; return what `get` returns for it."""
        self._recent.pop(key, None)
        self._earlier.pop(key, None)
        if key not in self._quarantine:
            self.quarantine_count += 1
            if len(self._quarantine) >= QUARANTINE_MAX:
                del self._quarantine[next(iter(self._quarantine))]
            self._quarantine[key] = None
            self._found.append(key)
        return QUARANTINED

    def found_since(self, count: int) -> list[bytes]:
        """Return the keys quarantined since ``quarantine_count`` was ``count``.

        Only the last `QUARANTINE_MAX` are known. If there were more, the list is shorter than the
        difference of the counts.
        """
        fresh = min(self.quarantine_count - count, len(self._found))
        return list(islice(self._found, len(self._found) - fresh, None))

    def quarantined(self) -> list[bytes]:
        """Return the keys that are quarantined now.

        A later write ends the quarantine of its key.
        """
        return [key for key in self._quarantine if not self._hidden(key)]

    def holds_damaged(self, lo: bytes, hi: bytes) -> bool:
        """Return whether a record with ``lo <= key < hi`` is known to be quarantined."""
        return any(lo <= key < hi and not self._hidden(key) for key in self._quarantine)

    # The end of a turn, syncs and the way into the engine.

    @property
    def bytes(self) -> int:
        """Memory that both overlays take."""
        frozen = self.frozen
        return self._active.bytes + (frozen.bytes if frozen is not None else 0)

    @property
    def written_position(self) -> int:
        """Writes up to this position survive the process."""
        return self.log.written_position if self.log is not None else 0

    @property
    def durable_position(self) -> int:
        """Writes up to this position survive a power loss."""
        return self.log.durable_position if self.log is not None else 0

    @property
    def removes(self) -> bool:
        """Whether the active overlay deletes anything."""
        return self._active.removes

    @property
    def refusal(self) -> str:
        """The reason why no put can be taken now; ``""`` if one can."""
        log = self.log
        if log is not None and (log.failed or log.refused):
            return log.failed or log.refused
        away = self.engine.away  # Read once: another thread may change it.
        if self.failed or away:
            return self.failed or away
        if self.bytes >= self.limit_bytes:
            reason = self.complaint or "the engine does not keep up"
            return f"the write buffer is full: {reason}"
        return ""

    def end_turn(self) -> bool:
        """Write the turn's entries to the log; return False if that failed (see `refusal`)."""
        self._active.order.keep_up()
        return self.log is None or self.log.write_pending(self.position)

    def begin_sync(self) -> SyncTicket | None:
        """Return the sync to run now, in any thread, or None if there is nothing to do."""
        return self.log.begin_sync() if self.log is not None else None

    def finish_sync(self, ticket: SyncTicket, error: str) -> None:
        """Take the result of a sync, on the event loop; ``error`` is empty if it succeeded."""
        assert self.log is not None
        self.log.finish_sync(ticket, error)

    @property
    def empty(self) -> bool:
        """Whether the engine has everything, so that both overlays are empty."""
        return self.frozen is None and not self._active.entries and not self._active.drops

    @property
    def wants_freeze(self) -> bool:
        """Whether the active overlay is large enough to be frozen, and none is frozen now."""
        return self._active.bytes >= self.freeze_bytes and self.frozen is None

    def freeze(self) -> bool:
        """Freeze the active overlay, between two turns; return False if that is impossible now."""
        if self.frozen is not None or self.empty:
            return False
        if self.log is not None and (
            self.written_position < self.position or not self.log.rotate()
        ):
            return False
        frozen = self._active
        frozen.order.keep_up(0)  # Another thread is to read it.
        frozen.position = self.position
        frozen.next_segment = self.log.number if self.log is not None else 0
        frozen.start_count = self.start_count
        self.frozen = frozen
        self._active = Overlay()
        return True

    @property
    def committable(self) -> Overlay | None:
        """The frozen overlay, if the log is durable up to its end; else None."""
        frozen = self.frozen
        if frozen is None or (self.log is not None and self.durable_position < frozen.position):
            return None
        return frozen

    def retire(self) -> Overlay:
        """Remove the frozen overlay, after all of it was committed.

        Returns it, so that the caller can free its memory in another thread.
        """
        frozen = self.frozen
        assert frozen is not None
        self.frozen = None
        self._recent = {}
        self._earlier = {}
        if self._quarantine:
            self._quarantine = {key: None for key in self._quarantine if not frozen.hides(key)}
        if self.log is not None:
            self.log.retire_before(frozen.next_segment)
        return frozen

    def fail(self, reason: str) -> None:
        """Refuse all writes from now on, because the engine has failed for good."""
        self.failed = reason

    @property
    def overlay_records(self) -> int:
        """The number of records that wait for the engine."""
        frozen = self.frozen
        return len(self._active.entries) + (len(frozen.entries) if frozen is not None else 0)


class VolatileBuffer(Buffer):
    """The write path of a volatile node: straight into the memory engine.

    An overlay exists for the sake of a disk. Without one it would only store everything twice, and
    make reads search three places. Positions are counted, but none is ever durable.
    """

    __slots__ = ("_memory", "_records")

    def __init__(self, engine: MemoryEngine) -> None:
        super().__init__(engine)
        self._memory = engine
        self._records = engine.records

    @override
    def end_turn(self) -> bool:
        self._memory.keep_up()
        return True

    @override
    def put(self, key: bytes, entry: bytes) -> None:
        self._records[key] = entry
        self.position += 1

    @override
    def delete(self, key: bytes) -> None:
        self.engine.commit([], [key], [])
        self.position += 1

    @override
    def drop_range(self, lo: bytes, hi: bytes) -> None:
        self.engine.commit([(lo, hi)], [], [])
        self.position += 1

    @override
    def get(self, key: bytes) -> bytes | None:
        return self._records.get(key)


def _up_to(key: bytes, lo: bytes, hi: bytes, reverse: bool) -> tuple[bytes, bytes]:
    """Return the part of a range that ends with ``key``, or with ``reverse`` begins with it."""
    return (key, hi) if reverse else (lo, key + b"\0")


def _mask(rows: dict[bytes, bytes], drops: list[tuple[bytes, bytes]]) -> None:
    if drops:
        for key in [key for key in rows if _covered(drops, key)]:
            del rows[key]
