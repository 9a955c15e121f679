"""The data file of a backup, which stores records grouped by Merkle tree leaf.

A **leaf snapshot** consists of the records that one leaf held at some moment. It is identified by
the same hash that the owners compute for the leaf (``model/merkle.py``). By comparing hashes, a
backup can tell which leaves are already stored in the file of an earlier or interrupted backup.
``creation/leaf_aliases.py`` covers the leaves whose hashes differ because a backup omits some
records.

Each snapshot is written as one or more frames of bounded size:

    frame  "KVLF" | u16 leaf | u16 flags | u32 row count | u32 length of the rows |
           u64 hash of the snapshot so far | u64 XXH3 of the preceding fields and the rows | row ...
    row    u16 engine key length | u16 partition key length | u32 record length |
           engine key | partition key | record

Numbers are little-endian. Flag 1 marks the first frame of a snapshot, and flag 2 marks the last.

A compressed frame begins with "KVLZ". In place of the rows, it has a u32 and the rows compressed
with zstd. Unless the u32 is 0, it is the distance back to the start of a "KVLD" frame, which has a
zstd dictionary in place of the rows, and lies between two snapshots.
"""

import os
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from struct import Struct
from typing import BinaryIO, Final, NamedTuple

from xxhash import xxh3_64_intdigest

from kvorum.backup.formats.compression import zstd
from kvorum.backup.formats.frame_compression import FrameCompressor
from kvorum.backup.stores.files import open_private
from kvorum.backup.stores.location import BackupPath
from kvorum.backup.stores.pieces import PieceReader, PieceWriter, open_for_reading
from kvorum.backup.stores.store import BackupDamaged as BackupDamaged
from kvorum.base.operating_system import sync_file
from kvorum.model.merkle import leaf_of, leaf_start
from kvorum.model.records.stored_record import HEAD_BYTES as COPY_HEAD_BYTES

MAGIC: Final = b"KVL"
PLAIN: Final = MAGIC + b"F"
COMPRESSED: Final = MAGIC + b"Z"
DICTIONARY: Final = MAGIC + b"D"
FRAME_BYTES: Final = 1 << 20  # A frame is written as soon as its rows reach this size.
# Upper bound for a frame, even with a very large row. A longer length indicates corruption.
FRAME_BYTES_MAX: Final = 1 << 30
FIRST: Final = 1
LAST: Final = 2
NO_LEAF: Final = -1

_start = Struct("<4sHHIIQ")
_checksum = Struct("<Q")
_distance = Struct("<I")
_row = Struct("<HHI")
_pack_row: Final = _row.pack
ROW_HEAD_BYTES: Final = _row.size
HEAD_BYTES: Final = _start.size + _checksum.size
# A file is synced whenever it has grown by this much. One large sync at the end would delay the
# writes of a node on the same disk.
SYNC_BYTES: Final = 2 << 20


class BackupRow(NamedTuple):
    """One record in a backup, including all of its version metadata."""

    # The key under which the record was stored in the cluster that was backed up.
    engine_key: bytes
    partition_key: bytes
    record: bytes


class LeafSnapshot(NamedTuple):
    """The location and hash of a leaf snapshot: the saved records of one Merkle tree leaf."""

    leaf: int
    file: int  # Index into the backup's list of data files.
    rows: int
    offset: int
    size: int  # Size in the file, in bytes.
    hash: int


def empty_snapshot(leaf: int) -> LeafSnapshot:
    """Return the snapshot of a leaf that has no records to save. No file or index contains it."""
    return LeafSnapshot(leaf, 0, 0, 0, 0, 0)


class _Frame(NamedTuple):
    leaf: int
    flags: int
    rows: int
    hash: int
    body: bytes
    kind: bytes = PLAIN

    def pack(self) -> bytes:
        body = self.body
        start = _start.pack(self.kind, self.leaf, self.flags, self.rows, len(body), self.hash)
        return start + _checksum.pack(xxh3_64_intdigest(start + body)) + body


class DataFile:
    """A file with the records of a backup. It never changes once the backup has finished."""

    def __init__(
        self, path: BackupPath, number: int, writes: bool = False, is_atomic: bool = False
    ) -> None:
        """Open the file. With ``is_atomic``, a new file appears only when ``sync`` is called."""
        self.path = path
        self.number = number
        self.size = 0  # Bytes written so far, including those recovered from an interrupted backup.
        self._stream: BinaryIO | PieceReader
        self._part: Path | None = None  # The temporary name of an atomic file in a folder.
        if not writes:
            self._stream = open_for_reading(path)
        elif isinstance(path, Path):
            if is_atomic:
                path = self._part = path.with_name(f"{path.name}.part")
            self._stream = open_private(path, "r+b" if path.exists() else "x+b")
        else:
            self._stream = PieceWriter(path, is_atomic)
        self._writes = writes
        self.is_closed = False
        self._compressor = FrameCompressor()
        self._dictionary: tuple[int, zstd.ZstdDict] | None = None  # The last one read, by offset.
        # Whether a read has moved the file position, so that the next write must seek first.
        self._needs_seek = True
        # The Merkle tree leaf whose records are being written. The attributes below track that
        # snapshot.
        self._leaf = NO_LEAF
        self._leaf_offset = 0
        self._count = 0
        self._hash = 0
        self._rows: list[bytes] = []  # Encoded rows of the next frame.
        self._row_bytes = 0

    # Methods for writing.

    def add(self, rows: Iterable[tuple[bytes, bytes]]) -> list[LeafSnapshot]:
        """Append stored records, which must be sorted by engine key.

        Returns the leaf snapshots that are now complete. Call ``finish`` to complete the last
        snapshot.
        """
        completed: list[LeafSnapshot] = []
        # This loop runs for every record of a backup, so it decodes the stored record itself.
        leaf_end = b""
        for key, stored in rows:
            if key >= leaf_end:
                leaf = leaf_of(key)
                leaf_end = leaf_start(leaf + 1)
                if leaf != self._leaf:
                    completed += self.finish()
                    self._leaf = leaf
                    self._leaf_offset = self._begin_snapshot()
            partition_key_length = stored[2] | stored[3] << 8
            row_bytes = key + stored[COPY_HEAD_BYTES:]
            key_length, length = len(key), len(row_bytes)
            record_length = length - key_length - partition_key_length
            self._hash ^= xxh3_64_intdigest(row_bytes)
            self._rows += (_pack_row(key_length, partition_key_length, record_length), row_bytes)
            self._row_bytes += ROW_HEAD_BYTES + length
            if self._row_bytes >= FRAME_BYTES:
                self._write(0)
        return completed

    def finish(self) -> list[LeafSnapshot]:
        """Finish writing the current Merkle tree leaf, and return its snapshot in a list.

        The list is empty if no leaf was being written.
        """
        if self._leaf == NO_LEAF:
            return []
        self._write(LAST)
        size = self.size - self._leaf_offset
        snapshot = LeafSnapshot(
            self._leaf, self.number, self._count, self._leaf_offset, size, self._hash
        )
        self.abandon_leaf()
        return [snapshot]

    def abandon_leaf(self) -> None:
        """Stop writing the current Merkle tree leaf, without completing its snapshot.

        Readers ignore the incomplete snapshot, because it has no final frame.
        """
        self._leaf, self._count, self._hash = NO_LEAF, 0, 0
        self._rows.clear()
        self._row_bytes = 0

    def _write(self, flags: int) -> None:
        body = b"".join(self._rows)
        count = len(self._rows) // 2
        flags |= FIRST if self._leaf_offset == self.size else 0
        self._append(self._compressed(_Frame(self._leaf, flags, count, self._hash, body)))
        self._count += count
        self._rows.clear()
        self._row_bytes = 0

    def _begin_snapshot(self) -> int:
        """Store the dictionary if that is due, and return the offset of the next snapshot."""
        if dictionary := self._compressor.dictionary_to_store(self.size):
            self._append(_Frame(0, 0, 0, 0, dictionary, DICTIONARY))
        return self.size

    def _compressed(self, frame: _Frame) -> _Frame:
        distance, packed = self._compressor.compress(frame.body, frame.rows, self.size)
        body = _distance.pack(distance) + packed
        return _Frame(*frame[:4], body, COMPRESSED) if len(body) < len(frame.body) else frame

    def _append(self, frame: _Frame) -> None:
        assert isinstance(self._stream, PieceWriter) or not isinstance(self._stream, PieceReader)
        if self._needs_seek:
            self._stream.seek(self.size)
            self._needs_seek = False
        self._stream.write(frame.pack())
        before = self.size
        self.size += HEAD_BYTES + len(frame.body)
        is_sync_due = before // SYNC_BYTES != self.size // SYNC_BYTES
        if is_sync_due and not isinstance(self._stream, PieceWriter):
            sync_file(self._stream.fileno())

    def copy(self, snapshot: LeafSnapshot, source: "DataFile") -> LeafSnapshot:
        """Copy a leaf snapshot from another file, and return the copy. Raises ``BackupDamaged``."""
        offset = self._begin_snapshot()
        # The source is another instance of this class, so the private call stays within the class.
        for frame, rows in source._frames(snapshot):  # noqa: SLF001 (the same class)
            # A plain frame stays plain, because it may belong to a backup of an earlier format.
            is_plain = frame.kind == PLAIN
            self._append(frame if is_plain else self._compressed(_Frame(*frame[:4], rows)))
        return snapshot._replace(file=self.number, offset=offset, size=self.size - offset)

    def sync(self) -> None:
        """Make the file durable. Nothing may be appended afterward."""
        if isinstance(self._stream, PieceWriter):
            self._stream.finish()
        elif not isinstance(self._stream, PieceReader):
            self._stream.flush()
            sync_file(self._stream.fileno())
            if self._part is not None:
                self._stream.close()  # Windows cannot rename an open file.
                self._part.rename(str(self.path))

    def recover(self) -> list[LeafSnapshot]:
        """Return the leaf snapshots of an interrupted backup, and prepare to append after them."""
        snapshots: list[LeafSnapshot] = []
        start = count = 0
        # Stop at the first corrupt frame. The backup was interrupted there, or the frame never
        # reached the disk.
        with suppress(BackupDamaged):
            while (frame := self._frame(self.size)) is not None:
                if frame.flags & FIRST:
                    start, count = self.size, 0
                count += frame.rows
                self.size += HEAD_BYTES + len(frame.body)
                if frame.flags & LAST:
                    size = self.size - start
                    snapshots.append(
                        LeafSnapshot(frame.leaf, self.number, count, start, size, frame.hash)
                    )
        if self._writes and not isinstance(self._stream, PieceReader):
            self._stream.truncate(self.size)
        return snapshots

    # Methods for reading.

    def rows(self, snapshot: LeafSnapshot) -> Iterator[BackupRow]:
        """Yield the records of a leaf snapshot. Raises ``BackupDamaged``."""
        actual_hash = 0
        for _, rows in self._frames(snapshot):
            for row in _rows_of(rows):
                actual_hash ^= xxh3_64_intdigest(b"".join(row))
                yield row
        if actual_hash != snapshot.hash:
            raise BackupDamaged(
                f"{self.path}: records are missing from the block at byte {snapshot.offset}"
            )

    def _frames(self, snapshot: LeafSnapshot) -> Iterator[tuple[_Frame, bytes]]:
        """Yield the frames of a snapshot, each with its uncompressed rows."""
        offset, end = snapshot.offset, snapshot.offset + snapshot.size
        while offset < end:
            frame = self._frame(offset)
            if frame is None or frame.kind == DICTIONARY or frame.leaf != snapshot.leaf:
                raise BackupDamaged(
                    f"{self.path}: the backup is damaged: the expected records are not at "
                    f"byte {offset}"
                )
            yield frame, frame.body if frame.kind == PLAIN else self._decompressed(frame, offset)
            offset += HEAD_BYTES + len(frame.body)

    def _decompressed(self, frame: _Frame, offset: int) -> bytes:
        (distance,) = _distance.unpack_from(frame.body)
        try:
            dictionary = self._dictionary_at(offset - distance) if distance else None
            return zstd.decompress(frame.body[_distance.size :], dictionary)
        except zstd.ZstdError:
            raise BackupDamaged(f"{self.path}: damaged at byte {offset}") from None

    def _dictionary_at(self, offset: int) -> zstd.ZstdDict:
        if self._dictionary is None or self._dictionary[0] != offset:
            frame = self._frame(max(offset, 0))
            if frame is None or frame.kind != DICTIONARY:
                raise BackupDamaged(f"{self.path}: damaged at byte {offset}")
            self._dictionary = offset, zstd.ZstdDict(frame.body)
        return self._dictionary[1]

    def scan_snapshots(self) -> Iterator[LeafSnapshot]:
        """Yield the file's leaf snapshots by scanning only the frame headers.

        After a corrupt header, the scan resumes at the next intact frame.
        """
        size = self._stream.seek(0, os.SEEK_END)
        offset = previous_offset = start = count = 0
        leaf = NO_LEAF  # The Merkle tree leaf of the snapshot that the scan is currently in.
        while offset < size:
            self._needs_seek = True
            self._stream.seek(offset)
            head = self._stream.read(HEAD_BYTES)
            is_head = len(head) == HEAD_BYTES and head.startswith(MAGIC)
            _, frame_leaf, flags, rows, length, frame_hash = (
                _start.unpack_from(head) if is_head else (b"", 0, 0, 0, size, 0)
            )
            end = offset + HEAD_BYTES + length
            if end > size:
                # Search for an intact frame, starting just after the previous header. The current
                # offset cannot be trusted, because it was computed from that header's length field,
                # which may be corrupt.
                offset = previous_offset = self._next_intact_frame(previous_offset + 1, size)
                leaf = NO_LEAF
                continue
            if flags & FIRST:
                leaf, start, count = frame_leaf, offset, 0
            count += rows
            offset, previous_offset = end, offset
            if flags & LAST and leaf == frame_leaf:
                yield LeafSnapshot(leaf, self.number, count, start, end - start, frame_hash)

    def _next_intact_frame(self, offset: int, size: int) -> int:
        """Return the offset of the next intact frame, or ``size`` if there is none."""
        while offset < size:
            self._stream.seek(offset)
            chunk = self._stream.read(FRAME_BYTES)
            magic_offset = chunk.find(MAGIC)
            if magic_offset < 0:
                offset += max(len(chunk) - len(MAGIC) + 1, 1)
                continue
            offset += magic_offset
            with suppress(BackupDamaged):
                self._frame(offset)
                return offset
            offset += 1
        return size

    def _frame(self, offset: int) -> _Frame | None:
        """Return the frame at ``offset``, or None at the end of the file."""
        self._needs_seek = True
        self._stream.seek(offset)
        head = self._stream.read(HEAD_BYTES)
        if not head:
            return None
        if len(head) == HEAD_BYTES:
            kind, leaf, flags, count, length, leaf_hash = _start.unpack_from(head)
            if kind in (PLAIN, COMPRESSED, DICTIONARY) and length <= FRAME_BYTES_MAX:
                body = self._stream.read(length)
                start = head[: _start.size]
                if _checksum.pack(xxh3_64_intdigest(start + body)) == head[_start.size :]:
                    return _Frame(leaf, flags, count, leaf_hash, body, kind)
        raise BackupDamaged(f"{self.path}: damaged at byte {offset}")

    def close(self) -> None:
        """Close the file. Errors are ignored, because a finished backup has already been synced."""
        self.is_closed = True
        with suppress(OSError):
            self._stream.close()


def _rows_of(body: bytes) -> Iterator[BackupRow]:
    position = 0
    while position < len(body):
        key_length, partition_key_length, record_length = _row.unpack_from(body, position)
        key_at = position + _row.size
        partition_key_at = key_at + key_length
        record_at = partition_key_at + partition_key_length
        position = record_at + record_length
        yield BackupRow(
            body[key_at:partition_key_at],
            body[partition_key_at:record_at],
            body[record_at:position],
        )
