"""The format of the event ids of a change feed.

An id holds a position, which is one Raft log index for each partition, and the id of the table. It
is the base64url encoding of these parts:

1. The indexes, as decimal numbers with commas, compressed with zlib.
2. The table's id. An id that a reader has stored from 0.6.0 or earlier lacks it.

With many partitions, no encoding of the indexes fits through a proxy. A *relative* id therefore
refers to a **checkpoint**, which is a position that the cluster stores (``checkpoints.py``):

1. ``RELATIVE`` in place of the indexes.
2. The table's id.
3. The checkpoint's key.
4. The differences from the checkpoint's indexes, encoded like the indexes.
"""

import zlib
from typing import Final, NamedTuple

import msgspec

from kvorum.base.text_encoding import from_base64url, to_base64url
from kvorum.model.key_hashing import TABLE_ID_BYTES

# By default, nginx and Apache accept 8 kB in the URL and in each header, and HAProxy accepts 15 kB
# in all. A page that has continued at an id in the URL reconnects with a second id in a header.
ID_BYTES_MAX: Final = 6000
CHECKPOINT_KEY_BYTES: Final = 16
RELATIVE: Final = [0, 0, 0]  # The number of partitions is always a power of two.
# The maximum length of a position in the change feed. It is enough for the Raft log indexes of
# 65,536 partitions in decimal notation.
POSITION_BYTES_MAX: Final = 2 << 20


class EventId(NamedTuple):
    """The content of an event id."""

    numbers: list[int]  # The indexes, or their differences from those of the checkpoint.
    table_id: bytes = b""
    checkpoint_key: bytes = b""

    def encode(self) -> bytes:
        if not self.checkpoint_key:
            return to_base64url(pack_numbers(self.numbers) + self.table_id)
        head = pack_numbers(RELATIVE) + self.table_id + self.checkpoint_key
        return to_base64url(head + pack_numbers(self.numbers))


def parse_event_id(text: bytes) -> EventId:
    """Decode an event id. Raises ``ValueError`` if it is invalid."""
    numbers, rest = unpack_numbers(from_base64url(text))
    if len(rest) in (0, TABLE_ID_BYTES) and is_position(numbers):
        return EventId(numbers, rest)
    key_end = TABLE_ID_BYTES + CHECKPOINT_KEY_BYTES
    differences, excess = unpack_numbers(rest[key_end:])
    if numbers != RELATIVE or excess:
        raise ValueError("the event id has an unknown format")
    return EventId(differences, rest[:TABLE_ID_BYTES], rest[TABLE_ID_BYTES:key_end])


def is_position(numbers: list[int]) -> bool:
    """Return whether all numbers are in the range of Raft log indexes."""
    return min(numbers) >= 0 and not max(numbers) >> 64


def pack_numbers(numbers: list[int]) -> bytes:
    return zlib.compress(msgspec.json.encode(numbers)[1:-1])


def unpack_numbers(data: bytes) -> tuple[list[int], bytes]:
    """Return the numbers at the start of ``data``, and the rest. Raises ``ValueError``."""
    decompressor = zlib.decompressobj()
    try:
        text = decompressor.decompress(data, POSITION_BYTES_MAX)
    except zlib.error as error:
        raise ValueError(str(error)) from None
    if not decompressor.eof:
        raise ValueError("the numbers are truncated")
    return list(map(int, text.split(b","))), decompressor.unused_data
