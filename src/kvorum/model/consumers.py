"""The internal tables and the receipts of the consumers of ``table.follow()``.

Each consumer has two internal tables: a last-write-wins table of *receipts*, and an atomic table
with its *lease*. Their names begin with ``@``, which the name of an ordinary table cannot contain,
and say which table and consumer they belong to. ``features/follow/`` describes how they are used.

A receipt says which state of a key was last delivered. It has the key of the record that it
describes, and is hashed with the id of the followed table, so both are stored on the same owners.
It is a last-write-wins record whose fields are used as follows:

    clock    the index of the delivery, so that a later delivery wins
    dot      ``DELIVERED_DOT``, or ``REDELIVER_DOT``, which wins if the indexes are equal
    put id   the wall clock time after which nodes refuse the receipt (u64), and 8 zero bytes
    data     the digest of the state, ``NO_VALUE`` or ``REDELIVER``
    expiry   set only with ``NO_VALUE``, because a missing receipt means the same

The two tables, which table lists omit, have these names:

    @consumer/<id of the followed table, 16 hex>/<name>/<incarnation>/receipts
    @consumer/<id of the followed table, 16 hex>/<name>/<incarnation>/lease

The incarnation counts the earlier consumers of that name that were dropped. The id of an internal
table is the 8-byte BLAKE2b hash of its name, with the cluster's ``hash_key`` as the key.

The lease table has one key, ``lease``. Its value is the msgpack array that ``Lease`` in
``client/follow/requests.py`` describes.

A backup can contain receipts and leases, but its manifest never lists their tables, so a restore
skips them.
"""

import re
from collections.abc import Iterable
from typing import Final, NamedTuple

from kvorum.errors import BadRequest
from kvorum.model.key_hashing import TABLE_ID_BYTES, blake2b
from kvorum.model.records.record import HEAD_BYTES, Value, lww_record, pack_value

INTERNAL_PREFIX: Final = "@consumer/"
CONSUMER_NAME: Final = re.compile(r"[A-Za-z0-9_.-]{1,128}")
_INTERNAL_NAME: Final = re.compile(
    r"@consumer/([0-9a-f]{16})/([A-Za-z0-9_.-]{1,128})/(0|[1-9][0-9]{0,8})/(receipts|lease)"
)

DIGEST_BYTES: Final = 8
NO_VALUE: Final = b""  # The digest of a key that is missing, deleted or expired.
REDELIVER: Final = b"?"  # Differs from the digest of every state.
DELIVERED_DOT: Final = b"receipt\0\0\0\0\0\0\0\0\1"
REDELIVER_DOT: Final = b"receipt\0\0\0\0\0\0\0\0\2"
# Data up to this size is part of a digest. The sum of a counter can change while its dot and clock
# stay the same. Any other value is identified by its dot and clock.
DIGESTED_DATA_MAX: Final = 32
# Nodes accept a receipt for this long after its worker has last proved that it holds the lease.
RECEIPT_WINDOW_US: Final = 60_000_000


class ConsumerId(NamedTuple):
    """Identifies a consumer, and determines the names of its internal tables."""

    table_id: bytes  # The id of the followed table.
    name: str
    # Counts the earlier consumers of this name that were dropped. A worker that outlives its
    # consumer therefore cannot write to the tables of the next one.
    incarnation: int

    @property
    def receipts_table(self) -> str:
        return f"{INTERNAL_PREFIX}{self.table_id.hex()}/{self.name}/{self.incarnation}/receipts"

    @property
    def lease_table(self) -> str:
        return f"{INTERNAL_PREFIX}{self.table_id.hex()}/{self.name}/{self.incarnation}/lease"


def consumer_of(table: str) -> ConsumerId | None:
    """Return the consumer to which an internal table belongs, or None for any other table name."""
    match = _INTERNAL_NAME.fullmatch(table)
    return None if match is None else ConsumerId(bytes.fromhex(match[1]), match[2], int(match[3]))


def internal_table_id(hash_key: bytes, table: str) -> bytes:
    """Return the id of an internal table.

    It is derived from the name, so that concurrent creations yield the same table.
    """
    return blake2b(table.encode(), digest_size=TABLE_ID_BYTES, key=hash_key).digest()


def consumer_name_error(name: object) -> BadRequest | None:
    """Return why a consumer cannot have this name, or None if it can."""
    if isinstance(name, str) and CONSUMER_NAME.fullmatch(name):
        return None
    return BadRequest(
        f"consumer name {name!r}: must be 1 to 128 characters, each a letter of the English "
        "alphabet, a digit, an underscore, a dot or a hyphen"
    )


def state_digest(values: Iterable[Value]) -> bytes:
    """Return the digest of a key's state, given its values as a get returns them.

    Tombstones and the causal context are left out, so that reaping does not change the digest.
    """
    parts = [
        value.dot
        + value.clock.to_bytes(8, "little")
        + (value.data if len(value.data) <= DIGESTED_DATA_MAX else b"")
        for value in values
        if not value.tombstone
    ]
    if not parts:
        return NO_VALUE
    return blake2b(b"".join(sorted(parts)), digest_size=DIGEST_BYTES).digest()


def receipt_record(digest: bytes, index: int, deadline: int, max_clock_skew: int) -> bytes:
    """Encode a receipt that nodes accept until the wall clock time ``deadline``.

    A receipt for ``NO_VALUE`` expires only when nodes refuse every receipt with a lower index.
    Otherwise a delayed receipt could arrive after the one that replaces it has been reaped.
    """
    expiry = deadline + RECEIPT_WINDOW_US + 2 * max_clock_skew if digest == NO_VALUE else 0
    dot = REDELIVER_DOT if digest == REDELIVER else DELIVERED_DOT
    put_id = deadline.to_bytes(8, "little") + bytes(8)
    return lww_record(pack_value(dot, index, expiry, put_id, False, b"", digest))


def is_late_receipt(record: bytes, wall: int) -> bool:
    """Return whether the deadline of an encoded receipt has passed."""
    return int.from_bytes(Value(record[HEAD_BYTES:]).put_id[:8], "little") < wall
