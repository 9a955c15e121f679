"""Hashes keys: to a position on the ring, and to the key under which an engine stores the record.

Only the table id and the partition key are hashed, so the records of one partition key are stored
side by side, in the order of their sort keys. The hash uses a secret of the cluster, so nobody
outside can construct keys that all fall into one partition. (Dynamo paper, section 4.2; there MD5.)

An engine key is, byte for byte::

    space 1 | position 16 | table id 8 | second hash 8 | sort key

so a partition is one range of engine keys and a partition key's records are one sub-range of
it. The second hash keeps two partition keys of equal position apart; the full keys stand in
the copy and are checked there.
"""

from typing import Final

from librt.strings import read_i64_le
from mypy_extensions import i64

from kvorum.model.keyspace import SPACE_HINTS as SPACE_HINTS
from kvorum.model.keyspace import SPACE_RECORDS as SPACE_RECORDS

try:  # ``hashlib`` loads OpenSSL for other hashes, of which clients need none.
    from _blake2 import blake2b as blake2b
except ImportError:  # It has this name in CPython only.
    from hashlib import blake2b as blake2b

HASH_KEY_BYTES: Final = 16
TABLE_ID_BYTES: Final = 8
POSITION_BYTES: Final = 16
SECOND_HASH_BYTES: Final = 8
LOCATION_BYTES: Final = POSITION_BYTES + SECOND_HASH_BYTES

_RECORD_SPACE: Final = 1  # ``SPACE_RECORDS`` as a number, which compiled code compares faster.
assert SPACE_RECORDS[0] == _RECORD_SPACE

POSITION_OFFSET: Final = 1
TABLE_ID_OFFSET: Final = POSITION_OFFSET + POSITION_BYTES
SECOND_HASH_OFFSET: Final = TABLE_ID_OFFSET + TABLE_ID_BYTES
SORT_KEY_OFFSET: Final = SECOND_HASH_OFFSET + SECOND_HASH_BYTES  # the fixed part of an engine key

SLOTS_BITS: Final = 14
SLOTS: Final = 1 << SLOTS_BITS  # for the keys that a ``Locator`` remembers
REMEMBERED_BYTES_MAX: Final = 256  # of one; longer keys are hashed each time

MAX_PARTITION_BITS: Final = 16
MAX_PARTITIONS: Final = 1 << MAX_PARTITION_BITS

MIXED_BITS: Final = 62  # of a native number, whose sign says nothing
MIXED: Final = (1 << MIXED_BITS) - 1
SPREAD: Final = 0x2545F4914F6CDD1D  # odd, with as many bits set as not


def locate(hash_key: bytes, table_id: bytes, partition_key: bytes) -> bytes:
    """Return the ring position (16 bytes) and the second hash (8 bytes) of a partition key.

    blake2b pads ``person`` with zeros to its 16 bytes, so the table id is given as it is.
    """
    return blake2b(
        partition_key, digest_size=LOCATION_BYTES, key=hash_key, person=table_id
    ).digest()


def begin_hash(hash_key: bytes, table_id: bytes) -> blake2b:
    """Return the hash that becomes what ``locate`` returns when it is given a partition key."""
    return blake2b(digest_size=LOCATION_BYTES, key=hash_key, person=table_id)


def engine_key(hash_key: bytes, table_id: bytes, partition_key: bytes, sort_key: bytes) -> bytes:
    """Return the key under which every engine of the cluster keeps this record."""
    return _key_at(locate(hash_key, table_id, partition_key), table_id) + sort_key


def _key_at(place: bytes, table_id: bytes) -> bytes:
    """Return the fixed part of the engine keys at a place that ``locate`` has returned."""
    return SPACE_RECORDS + place[:POSITION_BYTES] + table_id + place[POSITION_BYTES:]


class Locator:
    """Computes the engine keys of one cluster, faster than the function ``engine_key``.

    It hashes the secret and a table's id once, and continues from there for each key. It remembers
    many recent keys: each has one slot, where it stays until another key takes it.
    """

    __slots__ = ("_hash_key", "_hashes", "_keys", "_names")

    def __init__(self, hash_key: bytes) -> None:
        self._hash_key = hash_key
        self._hashes: dict[bytes, blake2b] = {}  # table id -> the hash that each key continues
        # By slot: table id and partition key, and the engine key without a sort key.
        self._names: list[bytes] = [b""] * SLOTS
        self._keys: list[bytes] = [b""] * SLOTS

    def engine_key(self, table_id: bytes, partition_key: bytes, sort_key: bytes) -> bytes:
        """Return the key under which every engine of the cluster keeps this record."""
        name = table_id + partition_key
        if len(name) > REMEMBERED_BYTES_MAX:
            return self._locate(table_id, partition_key) + sort_key
        slot = _slot_of(name)
        if self._names[slot] != name:
            self._keys[slot] = self._locate(table_id, partition_key)
            self._names[slot] = name
        found = self._keys[slot]
        return found + sort_key if sort_key else found

    def _locate(self, table_id: bytes, partition_key: bytes) -> bytes:
        begun = self._hashes.get(table_id)
        if begun is None:
            begun = begin_hash(self._hash_key, table_id)
            self._hashes[table_id] = begun
        hashing = begun.copy()
        hashing.update(partition_key)
        return _key_at(hashing.digest(), table_id)


def _slot_of(name: bytes) -> i64:
    """Return the slot of a name of at least eight bytes. Compiled, no checksum costs so little."""
    last: i64 = len(name) - 8
    at: i64 = 0
    mixed: i64 = 0
    while at < last:
        mixed = (mixed ^ read_i64_le(name, at)) * SPREAD & MIXED
        at += 8
    mixed = (mixed ^ read_i64_le(name, last)) * SPREAD & MIXED
    return (mixed ^ mixed >> 31) * SPREAD >> MIXED_BITS - SLOTS_BITS & SLOTS - 1


def partition_shift(partitions: int) -> int:
    """Return how far the first two bytes of a position are shifted to give its partition."""
    return MAX_PARTITION_BITS - (partitions.bit_length() - 1)


def partition_of(position: bytes, shift: int) -> int:
    """Return the partition of a ring position: its uppermost bits."""
    return (position[0] << 8 | position[1]) >> shift


def partition_of_key(key: bytes, shift: int) -> int:
    """Return the partition of an engine key."""
    return (key[1] << 8 | key[2]) >> shift


def position_prefix_16(key: bytes) -> int:
    """Return the first 16 bits of the ring position in an engine key."""
    return key[1] << 8 | key[2]


def position_prefix_32(key: bytes) -> int:
    """Return the first 32 bits of the ring position in an engine key."""
    return key[1] << 24 | key[2] << 16 | key[3] << 8 | key[4]


def table_id_of(key: bytes) -> bytes:
    """Return the table id in an engine key."""
    return key[TABLE_ID_OFFSET:SECOND_HASH_OFFSET]


def is_in_record_space(key: bytes) -> bool:
    """Return whether an engine key belongs to a record, rather than a hint or other data."""
    return key[0] == _RECORD_SPACE


def partition_range(
    partition: int, shift: int, space: bytes = SPACE_RECORDS
) -> tuple[bytes, bytes]:
    """Return the engine keys of a partition's records as (first included, end excluded).

    With ``SPACE_HINTS`` those of its hints.
    """
    first = partition << shift
    end = (partition + 1) << shift
    low = space + first.to_bytes(2, "big")
    if end == MAX_PARTITIONS:
        return low, bytes((space[0] + 1,))
    return low, space + end.to_bytes(2, "big")
