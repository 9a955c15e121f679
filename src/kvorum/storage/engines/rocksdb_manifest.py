"""Tells damage to RocksDB's manifest from an entry that a power loss has torn.

The manifest is the log in which RocksDB lists its sorted files. RocksDB takes a truncated or zeroed
end for the torn write of a crash, opens an earlier state, and deletes the later files. If its
write-ahead log is intact, the newest commits then survive while earlier ones are missing, so the
node's flush marker would not reveal the loss.

The file ``manifest-check`` therefore describes a synced prefix of the manifest, with these
little-endian fields:

    u64 the manifest's file number | u64 length | u32 CRC-32 of the prefix | u32 CRC-32 of the above

A check file that is missing, corrupt or about another manifest is ignored, because a crash or an
earlier release can leave it so.

Conversely, RocksDB refuses a manifest whose last entry has reached the disk only in part. It acts
on an entry only after syncing it, so such an entry is removed before RocksDB is opened. It must lie
beyond the recorded prefix and have a sector of zeros. Any other invalid entry remains damage.
"""

import os
import re
from contextlib import suppress
from struct import Struct
from typing import BinaryIO, Final, NamedTuple
from zlib import crc32

from kvorum.base.operating_system import sync_file
from kvorum.storage.engine import EngineDamaged
from kvorum.storage.engines.rocksdb_records import FIRST, WHOLE, Fragment, fragment_at, fragments

CURRENT_FILE: Final = "CURRENT"  # RocksDB's pointer to its current manifest.
CHECK_FILE: Final = "manifest-check"
READ_BYTES: Final = 1 << 20
SECTOR_BYTES: Final = 512  # The smallest unit that a disk writes either completely or not at all.
_POINTER: Final = re.compile(rb"MANIFEST-(\d{1,18})\n")
_FIELDS: Final = Struct("<QQI")


class _Prefix(NamedTuple):
    """The first ``length`` bytes of the manifest with a given file number."""

    number: int
    length: int = 0
    checksum: int = 0

    def encode(self) -> bytes:
        fields = _FIELDS.pack(*self)
        return fields + crc32(fields).to_bytes(4, "little")

    def extended(self, manifest: BinaryIO, end: int) -> "_Prefix":
        """Return the longer prefix that reaches ``end``, or the end of a shorter file."""
        length, checksum = manifest.seek(self.length), self.checksum
        while data := manifest.read(min(end - length, READ_BYTES)):
            length, checksum = length + len(data), crc32(data, checksum)
        return _Prefix(self.number, length, checksum)


class ManifestCheck:
    """The check file of one database. Its methods can raise ``OSError``."""

    def __init__(self, folder: str) -> None:
        self._folder = folder
        self._path = os.path.join(folder, CHECK_FILE)
        self._recorded = _Prefix(0)

    def verify(self) -> None:
        """Remove a torn entry, or raise `EngineDamaged` for damage. Call it before opening."""
        if not os.path.exists(os.path.join(self._folder, CURRENT_FILE)):
            # A new database would reuse the file numbers of the one that was removed.
            with suppress(FileNotFoundError):
                os.remove(self._path)
            return
        number, expected = self._current_number(), self._read_check()
        if number is None:
            return
        if expected is None or expected.number != number:
            expected = _Prefix(number)
        with open(self._manifest_path(number), "rb") as manifest:
            found = _Prefix(number).extended(manifest, expected.length)
            if found != expected:
                fault = "truncated" if found.length < expected.length else "corrupt"
                raise _damaged(manifest, fault)
            torn = _torn_fragment(manifest, expected.length)
        if torn is not None:
            os.truncate(manifest.name, max(torn.start, expected.length))

    def record(self) -> None:
        """Describe the manifest as it is now. This writes nothing if it has not changed."""
        number = self._current_number()
        if number is None:
            return
        path = self._manifest_path(number)
        known = self._recorded if self._recorded.number == number else _Prefix(number)
        size = os.path.getsize(path)
        if size <= known.length:
            return
        with open(path, "rb") as manifest:
            prefix = known.extended(manifest, size)
            # A background job of RocksDB may not have synced its last entry yet. A power loss
            # could then take that entry away, which must not look like damage.
            sync_file(manifest.fileno())
        # Overwriting the file in place needs no free space, and its checksum reveals a torn write.
        descriptor = os.open(self._path, os.O_WRONLY | os.O_CREAT, 0o644)
        try:
            os.write(descriptor, prefix.encode())
            sync_file(descriptor)
        finally:
            os.close(descriptor)
        self._recorded = prefix

    def _manifest_path(self, number: int) -> str:
        return os.path.join(self._folder, f"MANIFEST-{number:06}")

    def _current_number(self) -> int | None:
        """Return None if the pointer is corrupt, which RocksDB reports when it is opened."""
        with open(os.path.join(self._folder, CURRENT_FILE), "rb") as file:
            match = _POINTER.fullmatch(file.read(64))
        return int(match[1]) if match else None

    def _read_check(self) -> _Prefix | None:
        try:
            with open(self._path, "rb") as file:
                data = file.read(64)
        except FileNotFoundError:
            return None
        prefix = _Prefix(*_FIELDS.unpack_from(data.ljust(_FIELDS.size, b"\0")))
        return prefix if prefix.encode() == data else None


def _damaged(manifest: BinaryIO, fault: str) -> EngineDamaged:
    return EngineDamaged(
        f"RocksDB cannot be opened: {manifest.name} is {fault}, so its list of data files is "
        "incomplete"
    )


def _torn_fragment(manifest: BinaryIO, synced_bytes: int) -> Fragment | None:
    """Return the first fragment that a power loss has torn. Raises `EngineDamaged`."""
    for fragment in fragments(manifest, synced_bytes):
        if _has_blank_sector(manifest, fragment) and not fragment.is_intact(manifest):
            # Without a recorded prefix, any entry but the last must be assumed to be synced.
            if not synced_bytes and _has_later_entry(manifest, fragment):
                raise _damaged(manifest, "corrupt")
            return fragment
        if fragment.start >= synced_bytes and not fragment.has_valid_type:
            raise _damaged(manifest, "corrupt")
    return None


def _has_blank_sector(manifest: BinaryIO, fragment: Fragment) -> bool:
    """Return whether one of a fragment's sectors has only zeros, apart from earlier fragments."""
    offset = manifest.seek(fragment.start)
    while offset < fragment.end and (data := manifest.read(SECTOR_BYTES - offset % SECTOR_BYTES)):
        if not any(data):
            return True
        offset += len(data)
    return False


def _has_later_entry(manifest: BinaryIO, fragment: Fragment) -> bool:
    """Search all later offsets, because the fragment's own length may be lost."""
    offset = fragment.start + 1
    while later := fragment_at(manifest, offset):
        if later.kind in (WHOLE, FIRST) and later.is_intact(manifest):
            return True
        offset += 1
    return False
