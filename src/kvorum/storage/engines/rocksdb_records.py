"""Reads the framing that RocksDB's write-ahead logs and its manifest share.

Such a file consists of blocks of 32 KiB. A record is stored as one fragment in each block that it
touches, and a block's last bytes are unused if they cannot hold a header. Integers are
little-endian:

    fragment   u32 masked CRC-32C of the type and the data | u16 length | u8 type | data

RocksDB acts on a fragment's type before it verifies the checksum. Some wrong types make it loop
forever, and others make it skip records silently, so the types are checked before it is opened.
"""

import os
import re
from collections.abc import Iterator
from functools import cache
from struct import Struct
from typing import BinaryIO, Final, NamedTuple

BLOCK_BYTES: Final = 32 << 10
WHOLE, FIRST, MIDDLE, LAST = 1, 2, 3, 4  # The types say which part of a record a fragment has.

_HEADER: Final = Struct("<IHB")
_LOG_NAME: Final = re.compile(r"\d+\.log")
_CRC_POLYNOMIAL: Final = 0x82F63B78
_CRC_MASK: Final = 0xA282EAD8
_ALL_BITS: Final = 0xFFFFFFFF


class Fragment(NamedTuple):
    """What a header says, which may be wrong."""

    start: int  # The offset of the header.
    end: int
    kind: int
    checksum: int

    @property
    def has_valid_type(self) -> bool:
        return WHOLE <= self.kind <= LAST

    def is_intact(self, file: BinaryIO) -> bool:
        """Verify the checksum, which is too slow to do for a whole file."""
        covered = file.read(self.end - file.seek(self.start + _HEADER.size - 1))
        table, crc = _crc_table(), _ALL_BITS
        for byte in covered:
            crc = table[(crc ^ byte) & 0xFF] ^ crc >> 8
        crc ^= _ALL_BITS
        return ((crc >> 15 | crc << 17) + _CRC_MASK) & _ALL_BITS == self.checksum


@cache
def _crc_table() -> list[int]:
    table = list(range(256))
    for _ in range(8):
        table = [value >> 1 ^ (_CRC_POLYNOMIAL if value & 1 else 0) for value in table]
    return table


def fragment_at(file: BinaryIO, offset: int) -> Fragment | None:
    """Return the fragment at an offset, or None if the file ends within its header."""
    file.seek(offset)
    header = file.read(_HEADER.size)
    if len(header) < _HEADER.size:
        return None
    checksum, length, kind = _HEADER.unpack(header)
    return Fragment(offset, offset + _HEADER.size + length, kind, checksum)


def fragments(file: BinaryIO, after: int = 0) -> Iterator[Fragment]:
    """Yield the fragments that end after an offset."""
    offset = after - after % BLOCK_BYTES
    while fragment := fragment_at(file, offset):
        if fragment.end > after:
            yield fragment
        rest_of_block = -fragment.end % BLOCK_BYTES
        offset = fragment.end + (rest_of_block if rest_of_block < _HEADER.size else 0)


def end_logs_at_invalid_types(folder: str) -> None:
    """Make RocksDB's recovery stop at the first fragment with an invalid type. Raises `OSError`.

    One byte of that fragment stays, so that RocksDB sees an incomplete record. It then applies a
    later log only if no commit is missing in between.
    """
    for name in filter(_LOG_NAME.fullmatch, os.listdir(folder)):
        with open(os.path.join(folder, name), "rb") as log:
            invalid = next((one for one in fragments(log) if not one.has_valid_type), None)
        if invalid is not None:
            os.truncate(log.name, invalid.start + 1)
