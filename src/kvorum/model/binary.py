"""Reads and writes the numbers of encoded bytes, without a sign; counts bits.

All are little-endian but those of ``write_u64_be``.

Compiled, each call is a few machine instructions, where one of a ``Struct`` or of a method is
hundreds.
"""

from collections.abc import Callable
from typing import Final, TypeVar

from librt.strings import (
    BytesWriter,
    read_i32_le,
    read_i64_le,
    write_i16_le,
    write_i32_le,
    write_i64_be,
    write_i64_le,
)
from mypy_extensions import i64

T = TypeVar("T")
# The type of ``Struct.unpack_from``, which is given an offset. Where it says what the struct has in
# it, compiled code computes with the values natively.
Unpack = Callable[[bytes, int], T]

SMALL: Final = 1 << 61  # Compiled code compares with higher constants by a call.
_counts: Final = bytes(number.bit_count() for number in range(256))


def count_bits(mask: int) -> int:
    """Return how many bits of ``mask`` are set."""
    return _counts[mask] if 0 <= mask < 256 else mask.bit_count()


def u32(data: bytes, offset: i64) -> i64:
    """Return the number in the four bytes at ``offset``."""
    number: int = read_i32_le(data, offset)
    return number & 0xFFFFFFFF


def u64(data: bytes, offset: i64) -> int:
    """Return the number in the eight bytes at ``offset``."""
    number: int = read_i64_le(data, offset)
    return number if number >= 0 else number + (1 << 64)


def write_u16(made: BytesWriter, number: i64) -> None:
    """Append a number as two bytes."""
    signed: int = number - (number >> 15 << 16)
    write_i16_le(made, signed)


def write_u32(made: BytesWriter, number: i64) -> None:
    """Append a number as four bytes."""
    signed: int = number - (number >> 31 << 32)
    write_i32_le(made, signed)


def write_u64(made: BytesWriter, number: int) -> None:
    """Append a number as eight bytes."""
    write_i64_le(made, number if number < SMALL or number < 1 << 63 else number - (1 << 64))


def write_u64_be(made: BytesWriter, number: int) -> None:
    """Append a number as eight bytes, the highest first: so the bytes sort like the numbers."""
    write_i64_be(made, number if number < SMALL or number < 1 << 63 else number - (1 << 64))
