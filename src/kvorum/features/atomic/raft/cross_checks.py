"""Lets a follower confirm what the leader has read, so that no single disk decides a result.

A damaged disk can hide a record or return an older one. Unless the leader can prove a read by
itself (``protocol/replicas/read_checks.py``), it attaches a **check** with the versions that it has
found to the AppendEntries that the request needs anyway. The follower first applies the committed
entries, and then compares its own records. **No follower stores an entry, and no client gets a
response, before the reads behind it are confirmed** (``open_checks.py``).

A difference does not show which side is wrong, and can be harmless, because anti-entropy can
deliver a record ahead of the log. Both nodes then scrub the affected Merkle leaves. A damaged node
stops (``protocol/health/repair.py``), and an intact leader continues without the confirmation.
When the damaged node starts again, it discards the entries that it may have computed from the wrong
records (``RaftGroups.on_wrong_records``).

A scan has a check for each part of its range that was really read. The tombstones between these
parts were confirmed by earlier checks (``protocol/replicas/dead_ranges.py``), so a follower never
has to read more than the leader did.

A check has these little-endian fields. For a single key, the end and what follows are empty.

    u16 start length | u16 end length | u64 versions | start | end | table id | u64 time

``versions`` is the record index of a key's value, or the sum of those of a table's values in the
range that have not expired at the given time. Tombstones count as absent, because replicas do not
remove them at the same moment.
"""

from collections.abc import Callable
from enum import Enum
from typing import Final

from librt.strings import BytesWriter

from kvorum.features.atomic.mutations import index_of
from kvorum.model.binary import u32, u64, write_u16, write_u64
from kvorum.model.key_hashing import SPACE_HINTS, SPACE_RECORDS
from kvorum.model.records.record import HAS_TOMBSTONE, record_flags
from kvorum.model.records.stored_record import record_offset
from kvorum.protocol.core import Core
from kvorum.protocol.replicas.dead_ranges import DeadRun
from kvorum.protocol.requests.range_chunks import LiveChunk, RangeChunk
from kvorum.storage.engine import EngineFailed
from kvorum.wire.framing import FrameInvalid

HEAD_BYTES: Final = 12
RANGE_TAIL_BYTES: Final = 16
VERSIONS_MASK: Final = (1 << 60) - 1
# A follower that needs more chunks than this, for example to skip tombstones, gives no opinion.
CHUNKS_MAX: Final = 16
CHUNK_RECORDS: Final = 256


class Comparison(Enum):
    """The result of comparing a leader's reads with the local records."""

    EQUAL = 1
    DIFFERENT = 2
    UNKNOWN = 3  # The local records are not current, or cannot be read now.


def _version_of(stored: bytes | None) -> int:
    if not stored:
        return 0
    offset = record_offset(stored)
    return 0 if record_flags(stored, offset) & HAS_TOMBSTONE else index_of(stored, offset)


def _versions_in(chunk: RangeChunk, low: bytes, high: bytes) -> int:
    records = chunk.stored_records
    return sum([_version_of(stored) for key, stored in records.items() if low <= key < high])


def _encode(start: bytes, end: bytes, versions: int) -> bytes:
    writer = BytesWriter()
    write_u16(writer, len(start))
    write_u16(writer, len(end))
    write_u64(writer, versions & VERSIONS_MASK)
    writer.write(start)
    writer.write(end)
    return writer.getvalue()


def bounds_of(check: bytes) -> tuple[bytes, bytes]:
    """Return the start and end of a check. The end is empty for a single key."""
    lengths = u32(check, 0)
    middle = HEAD_BYTES + (lengths & 0xFFFF)
    return check[HEAD_BYTES:middle], check[middle : middle + (lengths >> 16)]


def table_of(check: bytes) -> bytes:
    """Return the table id in the check of a range."""
    return check[-RANGE_TAIL_BYTES:-8]


def split_checks(data: bytes) -> list[bytes]:
    """Split concatenated checks. Raises ``FrameInvalid``."""
    checks: list[bytes] = []
    at: int = 0
    while at + HEAD_BYTES <= len(data):
        lengths: int = u32(data, at)
        size = HEAD_BYTES + (lengths & 0xFFFF)
        size += (lengths >> 16) + RANGE_TAIL_BYTES if lengths >> 16 else 0
        checks.append(data[at : at + size])
        start, end = bounds_of(checks[-1])
        if start[:1] != SPACE_RECORDS or (end and not start < end <= SPACE_HINTS):
            break
        at += size
    if at != len(data):
        raise FrameInvalid(
            "another node sent an invalid replication request (the checks of a Raft AppendEntries "
            "request are malformed); check that all nodes run compatible kvorum versions"
        )
    return checks


class CrossChecks:
    """Creates checks of this node's reads, and compares the checks of other leaders."""

    __slots__ = ("_buffer", "_core")

    def __init__(self, core: Core) -> None:
        self._core = core
        self._buffer = core.store.buffer

    def of_key(self, key: bytes) -> bytes:
        """Return the check for a key's applied record, or ``b""`` if it needs none."""
        if self._buffer.overrides(key):
            return b""
        stored = self._buffer.get(key)
        if self._core.read_checks.proves_key(key, stored):
            return b""
        return _encode(key, b"", _version_of(stored))

    def of_chunk(self, table_id: bytes, chunk: LiveChunk, wall: int, first_scan: int) -> bytes:
        """Return the checks for a result of ``read_for_check``, or ``b""`` if it needs none.

        ``first_scan`` is the length that ``WriteBuffer.read_scans`` had before the read.
        """
        if not chunk.is_recalled and self._core.read_checks.proves_scans(first_scan):
            for run in chunk.dead_runs:
                self._core.replica_handler.chunks.confirmed_ranges.add(run)
            return b""
        tail = table_id + wall.to_bytes(8, "little")
        return b"".join(
            [_encode(low, high, _versions_in(chunk, low, high)) + tail for low, high in chunk.parts]
        )

    def propose(self, dead_runs: list[DeadRun]) -> None:
        """Note that a check for these tombstones has been opened."""
        for run in dead_runs:
            self._core.replica_handler.chunks.confirmed_ranges.propose(run)

    def resolve(self, dead_runs: list[DeadRun], is_confirmed: bool) -> None:
        """Note that the check has ended. If a follower has confirmed it, scans skip the runs."""
        for run in dead_runs:
            self._core.replica_handler.chunks.confirmed_ranges.resolve(run, is_confirmed)

    def compare(self, data: bytes) -> Comparison:
        """Compare concatenated checks with the local records. Raises ``FrameInvalid``."""
        first_scan = len(self._buffer.read_scans)
        for check in split_checks(data):
            versions = self._local_versions(check)
            if versions is None:
                return Comparison.UNKNOWN
            if versions & VERSIONS_MASK != u64(check, 4):
                self.scrub(check, None)
                return Comparison.DIFFERENT
        del self._buffer.read_scans[first_scan:]  # Two disks agree, so no further check is needed.
        return Comparison.EQUAL

    def _local_versions(self, check: bytes) -> int | None:
        start, end = bounds_of(check)
        if not end:
            stored = self._buffer.get(start)
            self._buffer.read_keys.pop(start, None)  # The comparison checks this read.
            return None if stored == b"" else _version_of(stored)
        table_id, wall = table_of(check), u64(check, len(check) - 8)
        chunks, versions = self._core.replica_handler.chunks, 0
        for _ in range(CHUNKS_MAX):
            try:
                chunk = chunks.read_live(table_id, start, end, False, wall, CHUNK_RECORDS)
            except EngineFailed:
                return None
            if chunk.damaged:
                return None
            versions += _versions_in(chunk, start, end)
            start = chunk.end
            if start >= end:
                return versions
        return None

    def scrub(self, checks: bytes, on_done: Callable[[], None] | None) -> None:
        """Verify the local records that the checks of one read cover."""
        bounds = [bounds_of(check) for check in split_checks(checks)]
        start, end = min(bounds)[0], max(bounds)[1]
        self._core.scrub.verify(start, end or start + b"\0", on_done)
