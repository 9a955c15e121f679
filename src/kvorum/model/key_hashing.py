"""Hashes a key to its position on the ring, and to the key under which the engine stores it.

Only the table id and the partition key are hashed, so the records of one partition key are stored
next to each other, ordered by sort key. The hash is keyed with a secret of the cluster, so that an
outsider cannot construct keys that all fall into one partition. (Dynamo paper, section 4.2, which
uses MD5.)

An *engine key* has this layout, with sizes in bytes::

    space 1 | position 16 | table id 8 | second hash 8 | sort key

A partition is therefore one range of engine keys, and the records of a partition key are a subrange
of it. The second hash separates partition keys that have the same position. The full partition key
is part of the stored record, and is checked there.
"""

from typing import Final

from librt.strings import read_i64_le
from mypy_extensions import i64

from kvorum.model.keyspace import SPACE_HINTS as SPACE_HINTS
from kvorum.model.keyspace import SPACE_RECORDS as SPACE_RECORDS

try:  # Avoid ``hashlib``, which loads OpenSSL for other hashes that clients do not need.
    from _blake2 import blake2b as blake2b
except ImportError:  # Only CPython has the ``_blake2`` module.
    from hashlib import blake2b as blake2b

HASH_KEY_BYTES: Final = 16
# The hash key of the in-memory node of ``kvorum dynamodb``. With it, positions do not depend on the
# random table id either, so that a Scan has the same order in every run of a test.
REPEATABLE_HASH_KEY: Final = b"repeatable order"
TABLE_ID_BYTES: Final = 8
POSITION_BYTES: Final = 16
SECOND_HASH_BYTES: Final = 8
LOCATION_BYTES: Final = POSITION_BYTES + SECOND_HASH_BYTES

_RECORD_SPACE: Final = 1  # ``SPACE_RECORDS`` as a number, which compiled code compares faster.
assert SPACE_RECORDS[0] == _RECORD_SPACE

POSITION_OFFSET: Final = 1
TABLE_ID_OFFSET: Final = POSITION_OFFSET + POSITION_BYTES
SECOND_HASH_OFFSET: Final = TABLE_ID_OFFSET + TABLE_ID_BYTES
# The offset of the sort key in an engine key, which is also the length of the key's fixed-size
# part.
SORT_KEY_OFFSET: Final = SECOND_HASH_OFFSET + SECOND_HASH_BYTES

SLOTS_BITS: Final = 14
SLOTS: Final = 1 << SLOTS_BITS  # The number of keys that a ``Locator`` can cache.
CACHED_KEY_BYTES_MAX: Final = 256  # Longer keys are not cached, and are hashed on every use.

MAX_PARTITION_BITS: Final = 16
MAX_PARTITIONS: Final = 1 << MAX_PARTITION_BITS

# The hash that selects a cache slot is masked to this many bits, so that it is never negative as a
# native integer.
SLOT_HASH_BITS: Final = 62
SLOT_HASH_MASK: Final = (1 << SLOT_HASH_BITS) - 1
# The multiplier of the hash that selects a cache slot: an odd number with about half of its bits
# set.
SLOT_HASH_MULTIPLIER: Final = 0x2545F4914F6CDD1D


def locate(hash_key: bytes, table_id: bytes, partition_key: bytes) -> bytes:
    """Hash a partition key to its ring position (16 bytes) and a second hash (8 bytes).

    The second hash separates partition keys that have the same position. The table id needs no
    padding, because blake2b pads ``person`` to 16 bytes with zeros.
    """
    person = b"" if hash_key == REPEATABLE_HASH_KEY else table_id
    return blake2b(partition_key, digest_size=LOCATION_BYTES, key=hash_key, person=person).digest()


def begin_hash(hash_key: bytes, table_id: bytes) -> blake2b:
    """Return a hash object that is prepared for the keys of one table.

    After a partition key is added to the object, its digest equals the result of ``locate``.
    """
    person = b"" if hash_key == REPEATABLE_HASH_KEY else table_id
    return blake2b(digest_size=LOCATION_BYTES, key=hash_key, person=person)


def engine_key(hash_key: bytes, table_id: bytes, partition_key: bytes, sort_key: bytes) -> bytes:
    """Return the engine key of a record, which is the same on all nodes of the cluster."""
    return _key_prefix(locate(hash_key, table_id, partition_key), table_id) + sort_key


def _key_prefix(location: bytes, table_id: bytes) -> bytes:
    """Return the fixed-size part of an engine key, given the result of ``locate``."""
    return SPACE_RECORDS + location[:POSITION_BYTES] + table_id + location[POSITION_BYTES:]


class Locator:
    """Computes the engine keys of one cluster, faster than the function ``engine_key``.

    A locator hashes the secret and each table id only once, and continues from that hash state for
    each key. It also keeps recent keys in a direct-mapped cache: each key maps to one slot, where
    it stays until another key replaces it.
    """

    __slots__ = ("_hash_key", "_hashes", "_keys", "_names")

    def __init__(self, hash_key: bytes) -> None:
        self._hash_key = hash_key
        self._hashes: dict[bytes, blake2b] = {}  # The initial hash state for each table id.
        # The cache. For each slot, ``_names`` has the table id and partition key, and ``_keys`` has
        # the corresponding engine key without a sort key.
        self._names: list[bytes] = [b""] * SLOTS
        self._keys: list[bytes] = [b""] * SLOTS

    def engine_key(self, table_id: bytes, partition_key: bytes, sort_key: bytes) -> bytes:
        """Return the engine key of a record, which is the same on all nodes of the cluster."""
        name = table_id + partition_key
        if len(name) > CACHED_KEY_BYTES_MAX:
            return self._locate(table_id, partition_key) + sort_key
        slot = _slot_of(name)
        if self._names[slot] != name:
            self._keys[slot] = self._locate(table_id, partition_key)
            self._names[slot] = name
        key_prefix = self._keys[slot]
        return key_prefix + sort_key if sort_key else key_prefix

    def place_like(self, table_id: bytes, other_id: bytes) -> None:
        """Give a table's keys the positions of another table's keys, before its first use."""
        self._hashes[table_id] = begin_hash(self._hash_key, other_id)

    def _locate(self, table_id: bytes, partition_key: bytes) -> bytes:
        initial_state = self._hashes.get(table_id)
        if initial_state is None:
            initial_state = begin_hash(self._hash_key, table_id)
            self._hashes[table_id] = initial_state
        hasher = initial_state.copy()
        hasher.update(partition_key)
        return _key_prefix(hasher.digest(), table_id)


def _slot_of(name: bytes) -> i64:
    """Return the cache slot for a name of at least eight bytes.

    When compiled, this multiplicative hash is cheaper than calling a checksum function.
    """
    last: i64 = len(name) - 8
    offset: i64 = 0
    mixed: i64 = 0
    while offset < last:
        mixed = (mixed ^ read_i64_le(name, offset)) * SLOT_HASH_MULTIPLIER & SLOT_HASH_MASK
        offset += 8
    mixed = (mixed ^ read_i64_le(name, last)) * SLOT_HASH_MULTIPLIER & SLOT_HASH_MASK
    return (mixed ^ mixed >> 31) * SLOT_HASH_MULTIPLIER >> SLOT_HASH_BITS - SLOTS_BITS & SLOTS - 1


def partition_shift(partitions: int) -> int:
    """Return the right shift that turns the first 16 bits of a position into a partition number."""
    return MAX_PARTITION_BITS - (partitions.bit_length() - 1)


def partition_of(position: bytes, shift: int) -> int:
    """Return the partition of a ring position, which is given by its most significant bits."""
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
    """Return the range of engine keys of a partition's records, as (start, exclusive end).

    Pass ``SPACE_HINTS`` as ``space`` to get the range of the partition's hints.
    """
    first = partition << shift
    end = (partition + 1) << shift
    low = space + first.to_bytes(2, "big")
    if end == MAX_PARTITIONS:
        return low, bytes((space[0] + 1,))
    return low, space + end.to_bytes(2, "big")
