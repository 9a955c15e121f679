"""Finds the single flipped bit that explains a wrong CRC-32, if there is one.

A CRC is linear, so the difference between the stored and the computed checksum depends only on the
error and on its distance from the end. Running the CRC backwards from that difference arrives at
the flipped bit. For other damage, it arrives at one by chance once in 500 MB of data.
"""

from typing import Final
from zlib import crc32

NO_SINGLE_BIT: Final = -1
_ALL_BITS: Final = 0xFFFFFFFF
_TABLE: Final = [crc32(bytes([byte]), _ALL_BITS) ^ _ALL_BITS for byte in range(256)]
# The highest byte of each entry is unique, and so tells which entry a step of the CRC has used.
_INDEX_BY_HIGH_BYTE: Final = {entry >> 24: index for index, entry in enumerate(_TABLE)}


def flipped_byte(data: bytes, checksum: int) -> int:
    """Return the offset of the byte that has the flipped bit, or ``NO_SINGLE_BIT``.

    The offset is ``len(data)`` if the bit is in the checksum itself.
    """
    difference = crc32(data) ^ checksum
    if difference.bit_count() == 1:
        return len(data)
    for offset in range(len(data) - 1, -1, -1):
        index = _INDEX_BY_HIGH_BYTE[difference >> 24]
        difference = (difference ^ _TABLE[index]) << 8 | index
        if difference < 256 and difference.bit_count() == 1:
            return offset
    return NO_SINGLE_BIT
