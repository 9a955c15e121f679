"""The data file of a backup: the records of one leaf after the other.

A **content** is what a leaf of the hash trees held at some moment, under the hash that owners have
for it (``model/merkle.py``). So a backup can tell what it has already: in a file of an earlier one,
or of one that was interrupted. Contents are written in frames of a bounded size:

    frame  "KVLF" | u16 leaf | u16 flags | u32 rows | u32 length of the rows |
           u64 hash of the content up to here | u64 XXH3 of all before and of the rows | row ...
    row    u16 length of the engine key | u16 of the partition key | u32 of the record | all three

Numbers are little-endian. Flags are 1 for the first frame of a content, and 2 for the last one.
"""

import os
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from struct import Struct
from typing import Final, NamedTuple

from xxhash import xxh3_64_intdigest

from kvorum.backup.files import open_private
from kvorum.errors import KvorumError
from kvorum.model.merkle import leaf_of
from kvorum.model.records.stored_record import HEAD_BYTES as COPY_HEAD_BYTES
from kvorum.model.records.stored_record import record_offset
from kvorum.operating_system import sync_file

MAGIC: Final = b"KVLF"
FRAME_BYTES: Final = 1 << 20  # a frame takes no further row beyond this
FRAME_BYTES_MAX: Final = 1 << 30  # with a row of any size; a longer one is damaged
FIRST: Final = 1
LAST: Final = 2
NO_LEAF: Final = -1

_start = Struct("<4sHHIIQ")
_checksum = Struct("<Q")
_row = Struct("<HHI")
HEAD_BYTES: Final = _start.size + _checksum.size


class BackupDamaged(KvorumError):
    """A file of a backup is not as it was written; the text says which and where."""


class Row(NamedTuple):
    """One record of a backup, with all its dots."""

    engine_key: bytes  # in the cluster that it comes from
    partition_key: bytes
    record: bytes


class Content(NamedTuple):
    """The place of one leaf's records."""

    leaf: int
    file: int  # number of the data file in the backup
    rows: int
    offset: int
    size: int  # bytes in the file
    hash: int


class _Frame(NamedTuple):
    leaf: int
    flags: int
    rows: int
    hash: int
    body: bytes

    def pack(self) -> bytes:
        body = self.body
        start = _start.pack(MAGIC, self.leaf, self.flags, self.rows, len(body), self.hash)
        return start + _checksum.pack(xxh3_64_intdigest(start + body)) + body


class DataFile:
    """One data file. Only that of the backup being made is written to."""

    def __init__(self, path: Path, number: int, writes: bool = False) -> None:
        self.path = path
        self.number = number
        self.size = 0  # of what is written, or taken up
        mode = "rb" if not writes else "r+b" if path.exists() else "x+b"
        self._stream = open_private(path, mode)
        self._has_read = True  # so that the stream does not stand where it is to write
        # The content being written.
        self._leaf = NO_LEAF
        self._begun = 0
        self._count = 0
        self._hash = 0
        self._rows: list[bytes] = []  # of the next frame
        self._row_bytes = 0

    # Writing.

    def add(self, rows: Iterable[tuple[bytes, bytes]]) -> list[Content]:
        """Write entries as nodes store them, in the order of their keys.

        Returns the contents that are complete now; ``finish`` returns the last one.
        """
        done: list[Content] = []
        for key, copy in rows:
            if leaf_of(key) != self._leaf:
                done += self.finish()
                self._leaf = leaf_of(key)
                self._begun = self.size
            key_length = record_offset(copy) - COPY_HEAD_BYTES
            head = _row.pack(len(key), key_length, len(copy) - COPY_HEAD_BYTES - key_length)
            named = key + copy[COPY_HEAD_BYTES:]
            self._hash ^= xxh3_64_intdigest(named)
            self._rows += (head, named)
            self._row_bytes += len(head) + len(named)
            if self._row_bytes >= FRAME_BYTES:
                self._write(0)
        return done

    def finish(self) -> list[Content]:
        """End the content being written, and return it if there is one."""
        if self._leaf == NO_LEAF:
            return []
        self._write(LAST)
        size = self.size - self._begun
        content = Content(self._leaf, self.number, self._count, self._begun, size, self._hash)
        self.give_up()
        return [content]

    def give_up(self) -> None:
        """Leave the content being written without an end, so that nobody takes it for whole."""
        self._leaf, self._count, self._hash = NO_LEAF, 0, 0
        self._rows.clear()
        self._row_bytes = 0

    def _write(self, flags: int) -> None:
        body = b"".join(self._rows)
        count = len(self._rows) // 2
        flags |= FIRST if self._begun == self.size else 0
        self._append(_Frame(self._leaf, flags, count, self._hash, body))
        self._count += count
        self._rows.clear()
        self._row_bytes = 0

    def _append(self, frame: _Frame) -> None:
        if self._has_read:
            self._stream.seek(self.size)
            self._has_read = False
        self._stream.write(frame.pack())
        self.size += HEAD_BYTES + len(frame.body)

    def copy(self, content: Content, source: "DataFile") -> None:
        """Write a content of another file as it is. Raises ``BackupDamaged``."""
        for frame in source._frames(content):
            self._append(frame)

    def sync(self) -> None:
        """Return when all that was written is on the disk."""
        self._stream.flush()
        sync_file(self._stream.fileno())

    def take_up(self) -> list[Content]:
        """Return the contents that an interrupted backup has left, and go on behind them."""
        found: list[Content] = []
        begun = count = 0
        # A damaged frame is where the interruption came, or what had not reached the disk by then.
        with suppress(BackupDamaged):
            while (frame := self._frame(self.size)) is not None:
                if frame.flags & FIRST:
                    begun, count = self.size, 0
                count += frame.rows
                self.size += HEAD_BYTES + len(frame.body)
                if frame.flags & LAST:
                    size = self.size - begun
                    found.append(Content(frame.leaf, self.number, count, begun, size, frame.hash))
        self._stream.truncate(self.size)
        return found

    # Reading.

    def rows(self, content: Content) -> Iterator[Row]:
        """Yield the records of a content. Raises ``BackupDamaged``."""
        found = 0
        for frame in self._frames(content):
            for row in _rows_of(frame.body):
                found ^= xxh3_64_intdigest(b"".join(row))
                yield row
        if found != content.hash:
            raise BackupDamaged(f"{self.path}: at byte {content.offset} records are missing")

    def _frames(self, content: Content) -> Iterator[_Frame]:
        offset, end = content.offset, content.offset + content.size
        while offset < end:
            frame = self._frame(offset)
            if frame is None or frame.leaf != content.leaf:
                raise BackupDamaged(f"{self.path}: at byte {offset} other records stand")
            offset += HEAD_BYTES + len(frame.body)
            yield frame

    def contents(self) -> Iterator[Content]:
        """Yield the contents of the file by the heads of their frames alone.

        Behind a damaged head this goes on with the next frame that is whole.
        """
        size = self._stream.seek(0, os.SEEK_END)
        offset = last = begun = count = 0
        leaf = NO_LEAF  # of the content whose first frame has come
        while offset < size:
            self._has_read = True
            self._stream.seek(offset)
            head = self._stream.read(HEAD_BYTES)
            is_head = len(head) == HEAD_BYTES and head.startswith(MAGIC)
            _, its_leaf, flags, rows, length, its_hash = (
                _start.unpack_from(head) if is_head else (b"", 0, 0, 0, size, 0)
            )
            end = offset + HEAD_BYTES + length
            if end > size:
                # The head before may be the damaged one, and have led here.
                offset = last = self._whole_frame(last + 1, size)
                leaf = NO_LEAF
                continue
            if flags & FIRST:
                leaf, begun, count = its_leaf, offset, 0
            count += rows
            offset, last = end, offset
            if flags & LAST and leaf == its_leaf:
                yield Content(leaf, self.number, count, begun, end - begun, its_hash)

    def _whole_frame(self, offset: int, size: int) -> int:
        """Return where the next frame begins that is not damaged, or ``size``."""
        while offset < size:
            self._stream.seek(offset)
            piece = self._stream.read(FRAME_BYTES)
            place = piece.find(MAGIC)
            if place < 0:
                offset += max(len(piece) - len(MAGIC) + 1, 1)
                continue
            offset += place
            with suppress(BackupDamaged):
                self._frame(offset)
                return offset
            offset += 1
        return size

    def _frame(self, offset: int) -> _Frame | None:
        """Return the frame at ``offset``, or None at the end of the file."""
        self._has_read = True
        self._stream.seek(offset)
        head = self._stream.read(HEAD_BYTES)
        if not head:
            return None
        if len(head) == HEAD_BYTES:
            magic, leaf, flags, count, length, leaf_hash = _start.unpack_from(head)
            if magic == MAGIC and length <= FRAME_BYTES_MAX:
                body = self._stream.read(length)
                start = head[: _start.size]
                if _checksum.pack(xxh3_64_intdigest(start + body)) == head[_start.size :]:
                    return _Frame(leaf, flags, count, leaf_hash, body)
        raise BackupDamaged(f"{self.path}: damaged at byte {offset}")

    def close(self) -> None:
        """Close the file; what cannot be written any more was not part of a finished backup."""
        with suppress(OSError):
            self._stream.close()


def _rows_of(body: bytes) -> Iterator[Row]:
    position = 0
    while position < len(body):
        key_length, partition_key_length, record_length = _row.unpack_from(body, position)
        key_at = position + _row.size
        partition_key_at = key_at + key_length
        record_at = partition_key_at + partition_key_length
        position = record_at + record_length
        yield Row(
            body[key_at:partition_key_at],
            body[partition_key_at:record_at],
            body[record_at:position],
        )
