"""Reads and writes unsigned integers in byte strings, and counts bits.

All integers are little-endian, except in ``write_u64_be``. When compiled with mypyc, each of these
functions takes a few machine instructions, whereas a call of a ``Struct`` method takes hundreds.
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
# The type of ``Struct.unpack_from``, called with an offset. If ``T`` spells out the types of the
# struct's fields, compiled code can use native arithmetic on the unpacked values.
Unpack = Callable[[bytes, int], T]

# In code that is compiled with mypyc, comparing an integer with a constant above this bound needs a
# function call. Callers therefore compare with this bound first, which is fast and is enough for
# most values.
SMALL: Final = 1 << 61
_bit_counts: Final = bytes(number.bit_count() for number in range(256))


def count_bits(mask: int) -> int:
    """Return how many bits of ``mask`` are set."""
    return _bit_counts[mask] if 0 <= mask < 256 else mask.bit_count()


def u32(data: bytes, offset: i64) -> i64:
    """Return the unsigned 32-bit integer at ``offset``."""
    number: int = read_i32_le(data, offset)
    return number & 0xFFFFFFFF


def u64(data: bytes, offset: i64) -> int:
    """Return the unsigned 64-bit integer at ``offset``."""
    number: int = read_i64_le(data, offset)
    return number if number >= 0 else number + (1 << 64)


def write_u16(writer: BytesWriter, number: i64) -> None:
    """Append an unsigned 16-bit integer."""
    signed: int = number - (number >> 15 << 16)
    write_i16_le(writer, signed)


def write_u32(writer: BytesWriter, number: i64) -> None:
    """Append an unsigned 32-bit integer."""
    signed: int = number - (number >> 31 << 32)
    write_i32_le(writer, signed)


def write_u64(writer: BytesWriter, number: int) -> None:
    """Append an unsigned 64-bit integer."""
    write_i64_le(writer, number if number < SMALL or number < 1 << 63 else number - (1 << 64))


def write_u64_be(writer: BytesWriter, number: int) -> None:
    """Append an unsigned 64-bit integer in big-endian order, so that it sorts numerically."""
    write_i64_be(writer, number if number < SMALL or number < 1 << 63 else number - (1 << 64))
