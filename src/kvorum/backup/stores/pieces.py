"""Data files in a store, which cannot append to a file.

Such a data file is divided into pieces. The first piece has the name of the data file, and the
others are ``pieces/TIME-NUMBER``. A piece of exactly ``PIECE_BYTES`` is continued by the next one,
and a piece of any other size is the last. The data file of an unencrypted folder is therefore a
valid single piece, and backups can be copied between folders and buckets.
"""

import os
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import BinaryIO, Final

from kvorum.backup.stores.encryption import CHUNK_BYTES
from kvorum.backup.stores.files import BACKUP_NAME, open_private
from kvorum.backup.stores.location import (
    BackupPath,
    StorePath,
    delete,
    in_store,
    own_files,
    size_of,
    store_of,
)
from kvorum.backup.stores.parallel import delete_all, run_ahead
from kvorum.backup.stores.store import BackupDamaged, Store
from kvorum.base.overrides import override

PIECES: Final = "pieces"
PIECE_BYTES: Final = 16 << 20
# The amount that is fetched at once doubles for as long as a file is read sequentially.
READ_AHEAD_BYTES_MIN: Final = 256 << 10
READ_AHEAD_BYTES_MAX: Final = 4 << 20


def _piece_name(path: StorePath, number: int) -> str:
    return f"{PIECES}/{path.stem}-{number:06}" if number else path.relative


def data_size(path: BackupPath) -> int:
    """Return the size of a data file up to its first missing piece."""
    total = size = size_of(path)
    if size == PIECE_BYTES:
        path = in_store(path)
        sizes = {f"{PIECES}/{file.name}": file.size for file in path.store.list(PIECES)}
        while size == PIECE_BYTES:
            size = sizes.get(_piece_name(path, total // PIECE_BYTES), 0)
            total += size
    return total


def remove_unused_pieces(location: BackupPath) -> None:
    """Remove the pieces of deleted data files. The caller must hold the writer's lock."""
    store = store_of(location)
    used = {path.stem for suffix in (".data", ".old") for path in own_files(location, suffix)}
    _remove_pieces(store, lambda stem: bool(BACKUP_NAME.fullmatch(stem)) and stem not in used)


def delete_data_file(path: BackupPath) -> None:
    """Delete a data file with all its pieces."""
    delete(path)
    _remove_pieces(store_of(path.parent), lambda stem: stem == path.stem)


def _remove_pieces(store: Store, is_unused: Callable[[str], bool]) -> None:
    names = [name for name, _ in store.list(PIECES) if is_unused(name.partition("-")[0])]
    delete_all(store, [f"{PIECES}/{name}" for name in names])


class PieceReader:
    """Reads the pieces of a data file like one open file.

    Missing pieces and chunks that cannot be decrypted read as zeros. The checksums of the frames
    then report the damage, and the records in the rest of the file stay readable.
    """

    def __init__(self, path: StorePath, first_size: int) -> None:
        self._path = path
        self._store = path.store
        self._is_divided = first_size == PIECE_BYTES
        self._size = first_size
        self._reads_ahead = self._store.parallel_requests > 1
        self._position = 0
        self._buffer = b""
        self._buffer_offset = 0
        # During a long sequential read, the parts of the file that follow the buffer.
        self._following: Iterator[tuple[int, Callable[[], bytes]]] | None = None
        if self._is_divided:
            for file in self._store.list(PIECES):
                stem, _, number = file.name.partition("-")
                if stem == path.stem and number.isdecimal():
                    self._size = max(self._size, int(number) * PIECE_BYTES + file.size)
            self._require_file()

    def _require_file(self) -> None:
        """Tell pruning from damage: pruning deletes the first piece before the others."""
        self._store.size(self._path.relative)

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        self._position = offset + (self._size if whence == os.SEEK_END else 0)
        return self._position

    def read(self, length: int) -> bytes:
        """Raises ``FileNotFoundError`` if the data file has been deleted since it was opened."""
        parts = []
        end = min(self._position + length, self._size)
        while self._position < end:
            parts.append(self._read_some(end - self._position))
            self._position += len(parts[-1])
        return b"".join(parts)

    def _read_some(self, length: int) -> bytes:
        start = self._position - self._buffer_offset
        if not 0 <= start < len(self._buffer):
            doubled = 2 * len(self._buffer)
            ahead = min(doubled, READ_AHEAD_BYTES_MAX) if 0 <= start < doubled else 0
            if ahead == READ_AHEAD_BYTES_MAX and self._reads_ahead:
                self._buffer_offset, self._buffer = self._next_window()
            if not 0 <= self._position - self._buffer_offset < len(self._buffer):
                self._following = None
                self._buffer = self._fetch(self._position, max(length, ahead, READ_AHEAD_BYTES_MIN))
                self._buffer_offset = self._position
            start = self._position - self._buffer_offset
        return self._buffer[start : start + length]

    def _next_window(self) -> tuple[int, bytes]:
        """Return the next aligned part of the file and its offset, and request those after it."""
        size = READ_AHEAD_BYTES_MAX
        if self._following is None:
            offsets = range(self._position - self._position % size, self._size, size)
            fetch = partial(self._fetch, length=size)
            self._following = run_ahead(self._store, fetch, offsets, lambda _: size)
        offset, result = next(self._following, (0, bytes))
        return offset, result()

    def _fetch(self, position: int, length: int) -> bytes:
        """Return between one and ``length`` bytes."""
        number, offset = 0, position
        if self._is_divided:
            number, offset = divmod(offset, PIECE_BYTES)
            length = min(length, PIECE_BYTES - offset)
        try:
            data = self._store.read(_piece_name(self._path, number), offset, length)
        except FileNotFoundError:
            self._require_file()
            return bytes(length)
        except BackupDamaged:
            rest_of_chunk = CHUNK_BYTES - offset % CHUNK_BYTES
            return self._fetch(position, rest_of_chunk) if length > rest_of_chunk else bytes(length)
        return data or bytes(length)

    def close(self) -> None:
        self._buffer, self._following = b"", None


class PieceWriter(PieceReader):
    """Appends to a new data file. The last piece stays in memory until ``finish`` is called."""

    def __init__(self, path: StorePath, is_atomic: bool) -> None:
        """With ``is_atomic``, the first piece is stored last, so no reader sees a partial file."""
        super().__init__(path, 0)
        self._is_divided = True
        self._reads_ahead = False  # The following pieces may not have been stored yet.
        self._is_atomic = is_atomic
        self._unsaved: dict[int, bytearray] = {0: bytearray()}  # Pieces by number.

    def write(self, data: bytes) -> None:
        rest = memoryview(data)
        while rest:
            number, offset = divmod(self._size, PIECE_BYTES)
            part, rest = rest[: PIECE_BYTES - offset], rest[PIECE_BYTES - offset :]
            self._unsaved[number] += part
            self._size += len(part)
            if self._size % PIECE_BYTES == 0:
                self._unsaved[number + 1] = bytearray()
                if number or not self._is_atomic:
                    self._save(number)

    def finish(self) -> None:
        """Store the remaining pieces. An empty file is not stored."""
        if self._size:
            for number in sorted(self._unsaved, reverse=True):
                self._save(number)

    def _save(self, number: int) -> None:
        self._store.create(_piece_name(self._path, number), bytes(self._unsaved[number]))
        del self._unsaved[number]

    @override
    def _read_some(self, length: int) -> bytes:
        number, offset = divmod(self._position, PIECE_BYTES)
        if number in self._unsaved:
            return bytes(self._unsaved[number][offset : offset + length])
        return super()._read_some(length)


def open_for_reading(path: BackupPath) -> BinaryIO | PieceReader:
    """Open a data file. Raises ``FileNotFoundError``."""
    size = size_of(path)
    if isinstance(path, Path) and size != PIECE_BYTES:
        return open_private(path, "rb")
    return PieceReader(in_store(path), size)
