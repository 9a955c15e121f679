"""The one rule that decides when a node compacts its engine's files. This module does no I/O.

A compaction rewrites all current data, and so frees the space of the *obsolete* rows, which are
those that have been deleted or replaced. ``server/disk/space_reclaimer.py`` collects the facts for
`reason_to_compact`, and the engines only carry out its decision. RocksDB also merges files by
itself to keep reads fast, for which the meter (``space.py``) always keeps enough space free.

The obsolete rows of RocksDB are not counted as they arise. Their size is the difference between the
values in its files and the node's current data, so no crash or restart can make it wrong.
"""

from enum import Enum
from struct import Struct
from typing import Final, NamedTuple

from kvorum.storage.engine import EngineStats

# If less than this fraction of the files is obsolete, they are within a fifth of their best size.
OBSOLETE_DIVISOR: Final = 6
OBSOLETE_BYTES_MIN: Final = 4 << 20
REMOVED_BYTES_MIN: Final = 16 << 20  # The least removal that justifies work on a busy node.
# An engine that reuses its pages always has some free ones, because commits need them.
REUSABLE_BYTES_MIN: Final = 64 << 20
# Removals have ended after a pause of the first length, and are not awaited beyond the second.
REMOVAL_PAUSE_SECONDS: Final = 0.5
WAIT_SECONDS_MAX: Final = 600.0
# A node is idle once it has been quiet for about as long as a slow compaction would take.
IDLE_SECONDS_MIN: Final = 5.0
SLOW_BYTES_PER_SECOND: Final = 20 << 20
# The time for skipping removed keys that justifies a compaction. It is less than the compaction's
# own CPU time, because scans block the event loop.
SKIPPING_NS_MIN: Final = 100_000_000
SKIPPING_NS_PER_BYTE: Final = 1
SKIPPING_NS_PER_ROW: Final = 200
# Obsolete rows are assumed to compress like the others, but by no more than this factor.
COMPRESSION_FACTOR_MAX: Final = 4
# Room is made once obsolete rows take this many times the room that is left for writes.
RECOVERABLE_PER_ROOM: Final = 2

_stored_format: Final = Struct("<QQBQQ")


class Reason(Enum):
    """Why a compaction is due."""

    ROOM = 1  # Obsolete rows are about to take the last room for writes.
    SHORTAGE = 2  # The disk has become fuller, and the data may compress better in one run.
    SCANS = 3  # Scans keep stepping over removed keys.
    REMOVALS = 4  # Much of the data has been deleted, has expired or has moved.
    IDLE = 5  # Much of the files is obsolete, and the node has time.


class History(NamedTuple):
    """What the rule must remember since the last finished compaction. See ``KEY_COMPACTION``."""

    peak_bytes: int = 0  # The largest size of the node's data.
    # The size of the values that the compaction kept although the size of the data omits them.
    # They must not count as obsolete, or one compaction would follow another.
    uncounted_bytes: int = 0
    level: int = 0  # The ``SpaceLevel`` for which the files have already been compacted.
    # The size of the removed values that were sampled (``removed_values.py``), and their size in
    # the files.
    sampled_bytes: int = 0
    compressed_bytes: int = 0

    def encode(self) -> bytes:
        return _stored_format.pack(*self)


def decode_history(row: bytes | None) -> History:
    """A missing or damaged row costs at most one compaction, so it counts as an empty history."""
    if row is None or len(row) != _stored_format.size:
        return History()
    return History(*_stored_format.unpack(row))


class Facts(NamedTuple):
    """Everything on which the decision depends."""

    engine: EngineStats
    history: History
    obsolete_bytes: int = 0  # The result of `obsolete_bytes`.
    removed_bytes: int = 0  # How far the size of the data is below its peak.
    level: int = 0  # The lasting ``SpaceLevel``, or 0 if no space is kept for compactions.
    needs_room: bool = False  # Whether `is_room_short`, or a large record waits for a compaction.
    quiet_seconds: float = 0.0  # For how long hardly any rows have become obsolete.
    settled_seconds: float = 0.0  # For how long the data has hardly shrunk.
    removing_seconds: float = 0.0  # For how long the removal has been `is_large_removal`.


def reason_to_compact(facts: Facts) -> Reason | None:
    """Return why the engine's files should be compacted now, or None if they should not."""
    engine, size = facts.engine, facts.engine.used_bytes
    if facts.needs_room:
        return Reason.ROOM
    if facts.level > facts.history.level:
        return Reason.SHORTAGE
    worth_ns = SKIPPING_NS_MIN + SKIPPING_NS_PER_BYTE * size + SKIPPING_NS_PER_ROW * engine.records
    if engine.runs is not None and engine.runs.skipping_ns > worth_ns:
        return Reason.SCANS
    gain_min = max(size // OBSOLETE_DIVISOR, OBSOLETE_BYTES_MIN)
    if facts.obsolete_bytes < gain_min:
        return None
    if is_large_removal(facts.removed_bytes, facts.history) and (
        facts.settled_seconds >= REMOVAL_PAUSE_SECONDS or facts.removing_seconds >= WAIT_SECONDS_MAX
    ):
        return Reason.REMOVALS
    unsampled = max(facts.obsolete_bytes - facts.history.sampled_bytes, 0)
    if engine.runs is not None and facts.history.compressed_bytes + unsampled < gain_min:
        return None
    # Under steady overwrites, compacting for this gain would write each byte five more times.
    idle_seconds = min(max(size / SLOW_BYTES_PER_SECOND, IDLE_SECONDS_MIN), WAIT_SECONDS_MAX)
    return Reason.IDLE if facts.quiet_seconds >= idle_seconds else None


def is_large_removal(removed_bytes: int, history: History) -> bool:
    return removed_bytes >= max(history.peak_bytes // OBSOLETE_DIVISOR, REMOVED_BYTES_MIN)


def is_room_short(room: int, recoverable: int) -> bool:
    """Return whether a compaction must begin, so that writes can continue while it runs.

    ``room`` is left until writes are refused, and the compaction would add ``recoverable`` to it.
    """
    return recoverable > 0 and recoverable >= RECOVERABLE_PER_ROOM * room


def obsolete_bytes(engine: EngineStats, unflushed: int, data_bytes: int, history: History) -> int:
    """Estimate the most disk space that a flush and a compaction could free.

    ``unflushed`` is the size of the values that are only in the write-ahead log. The obsolete rows
    count as incompressible, because they may be the only large part of well compressed files.
    """
    runs = engine.runs
    if runs is None:
        # Deleting half of all small records frees almost no whole page, so the peak counts too.
        size = engine.used_bytes - engine.preallocated_bytes
        reusable = engine.reusable_bytes - engine.preallocated_bytes
        removed = size * max(history.peak_bytes - data_bytes, 0) // max(history.peak_bytes, 1)
        return max(removed, reusable if reusable >= REUSABLE_BYTES_MIN else 0)
    values = max(runs.value_bytes + unflushed - data_bytes - history.uncounted_bytes, 0)
    keys = runs.key_bytes * min(values, runs.value_bytes) // max(runs.value_bytes, 1)
    return values + keys + runs.marker_bytes


def likely_gain(engine: EngineStats, obsolete: int) -> int:
    """Return the disk space that `obsolete_bytes` probably take in an engine with sorted runs."""
    runs = engine.runs
    if runs is None:
        return 0
    uncompressed = max(runs.value_bytes + runs.key_bytes + runs.marker_bytes, engine.used_bytes, 1)
    gain = max(obsolete * engine.used_bytes // uncompressed, obsolete // COMPRESSION_FACTOR_MAX)
    return min(gain, engine.used_bytes)
