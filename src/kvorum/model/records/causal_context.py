"""The causal context: an opaque token that a client passes from a get to a put.

    u8 format | u8 zero | u16 entries | u16 runs | u16 zero | key digest 12 | clock u64 |
    entries * 16 | runs * 20 | u32 CRC-32 of all preceding bytes           (little-endian)

A context records which writes of one key the client has seen. It holds a set of dots and the
highest hybrid clock timestamp. A last-write-wins table gives the next value a higher timestamp than
that. The key digest and the checksum let a node reject a context that is damaged or belongs to
another key.
"""

from struct import Struct
from typing import Final
from zlib import crc32

from librt.strings import BytesWriter, read_i64_le, write_i64_le

from kvorum.model.binary import Unpack, write_u32
from kvorum.model.key_hashing import SECOND_HASH_OFFSET, SORT_KEY_OFFSET
from kvorum.model.records.record import HEAD_BYTES as RECORD_HEAD_BYTES
from kvorum.model.records.record import LWW, head_of, highest_clock
from kvorum.model.records.version_vector import (
    ACTOR_BYTES,
    DOT_BYTES,
    ENTRY_BYTES,
    RUN_BYTES,
    DotSet,
    descends,
    is_canonical,
)

FORMAT: Final = 1
HEAD_BYTES: Final = 28
CHECKSUM_BYTES: Final = 4
NO_SORT_KEY: Final = b"\0\0\0\0"  # The checksum of an empty sort key.
# A put to an atomic table uses this context to succeed only if the key has no value.
ABSENT: Final = b"absent"
FIRST_COUNTER: Final = b"\0\0\0\1"
# The CRC-32 of any byte string that ends with the little-endian CRC-32 of the preceding bytes. No
# other last four bytes give this result.
CRC_RESIDUE: Final = 0x2144DF1C

_head: Final = Struct("<BBHHH12sQ")
_pack_head: Final = _head.pack
_unpack_head: Final[Unpack[tuple[int, int, int, int, int, bytes, int]]] = _head.unpack_from
_pack_checksum: Final = Struct("<I").pack
_unpack_checksum: Final[Unpack[tuple[int]]] = Struct("<I").unpack_from
# Compiled code accesses a final module variable faster than an imported name.
_crc32: Final = crc32


class ContextInvalid(ValueError):
    """The context is damaged or belongs to another key. The message says which."""


def key_digest(engine_key: bytes) -> bytes:
    """Return a 12-byte digest of a key, made of hashes of its partition key and its sort key."""
    if len(engine_key) == SORT_KEY_OFFSET:
        return engine_key[SECOND_HASH_OFFSET:] + NO_SORT_KEY
    sort_key_sum = crc32(engine_key[SORT_KEY_OFFSET:])
    return engine_key[SECOND_HASH_OFFSET:SORT_KEY_OFFSET] + _pack_checksum(sort_key_sum)


def context_of_record(engine_key: bytes, data: bytes, clock: int, offset: int = 0) -> bytes:
    """Return the causal context for a get: all writes that the record at ``offset`` has seen."""
    # Copy the record's two count fields (version vector entries and ranges) without decoding them.
    # They are at the same offset in the header of a record and in the header of a context.
    counts = read_i64_le(data, offset) & 0xFFFF_FFFF_0000
    start = offset + RECORD_HEAD_BYTES
    end = start + ENTRY_BYTES * (counts >> 16 & 0xFFFF) + RUN_BYTES * (counts >> 32)
    writer = BytesWriter()
    write_i64_le(writer, FORMAT | counts)
    if len(engine_key) == SORT_KEY_OFFSET:
        write_i64_le(writer, read_i64_le(engine_key, SECOND_HASH_OFFSET))
        writer.write(NO_SORT_KEY)
    else:
        writer.write(key_digest(engine_key))
    write_i64_le(writer, clock)
    writer.write(data[start:end])
    write_u32(writer, _crc32(writer.getvalue()))
    return writer.getvalue()


def context_of_dots(engine_key: bytes, seen: DotSet, clock: int) -> bytes:
    """Return the causal context that covers a set of dots."""
    return _context_of(key_digest(engine_key), seen, clock)


def with_dots(context: bytes, seen: DotSet) -> bytes:
    """Return a context of the same key as a valid ``context``, which covers only ``seen``."""
    _, _, _, _, _, digest, clock = _unpack_head(context, 0)
    return _context_of(digest, seen, clock)


def _context_of(digest: bytes, seen: DotSet, clock: int) -> bytes:
    entry_count, run_count, encoded = seen.encode()
    body = _pack_head(FORMAT, 0, entry_count, run_count, 0, digest, clock) + encoded
    return body + _pack_checksum(crc32(body))


def context_of_dot(engine_key: bytes, dot: bytes, clock: int) -> bytes:
    """Return a context that covers exactly one write."""
    counter = dot[ACTOR_BYTES:DOT_BYTES]
    # A version vector entry covers its counter and all lower counters. An entry can therefore
    # represent a single write only if this is the writer's first write of the key. Any other write
    # is encoded as a range of length one.
    is_first = counter == FIRST_COUNTER
    head = _pack_head(FORMAT, 0, is_first, not is_first, 0, key_digest(engine_key), clock)
    body = head + dot + (b"" if is_first else counter)
    return body + _pack_checksum(crc32(body))


def check_context(engine_key: bytes, context: bytes) -> None:
    """Raise ``ContextInvalid`` unless ``context`` is undamaged and belongs to this key."""
    if context == ABSENT:
        raise ContextInvalid(
            "a put that requires the key to be absent only works on an atomic table; create a "
            "table whose resolution setting is 'atomic'"
        )
    if len(context) < HEAD_BYTES + CHECKSUM_BYTES:
        raise ContextInvalid(
            "the context is truncated; pass the context exactly as an earlier get or put "
            "returned it"
        )
    format_version, zero, entry_count, run_count, padding, digest, _ = _unpack_head(context, 0)
    if format_version != FORMAT:
        raise ContextInvalid(
            f"context format {format_version} is unknown to this version of kvorum, which reads "
            f"format {FORMAT}; pass the context exactly as an earlier get or put returned it"
        )
    end = HEAD_BYTES + ENTRY_BYTES * entry_count + RUN_BYTES * run_count
    if (
        len(context) != end + CHECKSUM_BYTES
        or zero
        or padding
        or crc32(context[:end]) != _unpack_checksum(context, end)[0]
    ):
        raise ContextInvalid(
            "the context is damaged; pass the context exactly as an earlier get or put returned it"
        )
    if not is_canonical(context, HEAD_BYTES, entry_count, run_count):
        raise ContextInvalid(
            "the context is damaged; pass the context exactly as an earlier get or put returned it"
        )
    if digest != key_digest(engine_key):
        raise ContextInvalid("the context belongs to another key or table")


def has_valid_checksum(context: bytes) -> bool:
    """Return whether the checksum of a context is correct."""
    return _crc32(context) == CRC_RESIDUE


def context_clock(context: bytes) -> int:
    """Return the highest hybrid clock timestamp in the context."""
    clock: int = _unpack_head(context, 0)[6]
    return clock


def context_dots(context: bytes) -> DotSet:
    """Return the dots that the context covers."""
    _, _, entry_count, run_count, _, _, _ = _unpack_head(context, 0)
    return DotSet.decode(context, HEAD_BYTES, entry_count, run_count)


def has_seen(record: bytes, context: bytes) -> bool:
    """Return whether a record has seen all writes that a valid context covers.

    An empty ``record`` stands for an absent one. A last-write-wins record has seen all writes whose
    timestamp is not later than that of its value.
    """
    _, _, entry_count, run_count, _, _, clock = _unpack_head(context, 0)
    if not record:
        return not clock and not entry_count and not run_count
    _, flags, entries, runs, _ = head_of(record)
    if flags & LWW:
        return highest_clock(record) >= clock
    return descends(
        record, RECORD_HEAD_BYTES, entries, runs, context, HEAD_BYTES, entry_count, run_count
    )


def has_same_dots(context: bytes, record: bytes) -> bool:
    """Return whether a context and a record have seen exactly the same writes.

    This is the normal case in a read-modify-write.
    """
    if context[2:6] != record[2:6]:
        return False
    seen = context[HEAD_BYTES:-CHECKSUM_BYTES]
    return seen == record[RECORD_HEAD_BYTES : RECORD_HEAD_BYTES + len(seen)]


assert _head.size == HEAD_BYTES
