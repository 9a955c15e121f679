"""Checks that the rows of an engine are those that the store has written to it.

A row's checksum does not reveal a lost write, which leaves an older row that is intact in itself.
The Merkle leaves in the summary do. Without this check, an engine with checksums of its own would
vouch for such a row from then on.
"""

from typing import Final, NamedTuple

from xxhash import xxh3_64_intdigest

from kvorum.model.key_hashing import SECOND_HASH_OFFSET
from kvorum.model.keyspace import KEY_CONVERSION, SPACE_BY_TABLE, SPACE_RECORDS
from kvorum.model.merkle import LEAVES, MerkleTrees, leaf_of
from kvorum.storage.engine import Engine, EngineDamaged
from kvorum.storage.migrations.chunks import Progress, read_chunks
from kvorum.storage.stored_keys import engine_key_of
from kvorum.storage.table_discovery import is_intact
from kvorum.storage.write_buffer import WriteBuffer

CHECKSUM_BYTES: Final = 4


class ExpectedRecords(NamedTuple):
    """The summary of the records, which the engine and the WAL hold together."""

    trees: MerkleTrees | None  # None if the store has no summary, as in early releases.
    buffer: WriteBuffer  # It has the WAL entries up to the position of the summary.


class Contents(NamedTuple):
    """A fingerprint of an engine's rows, which is the same in every engine and layout."""

    rows: int
    digest: int
    corrupt_keys: list[bytes]  # The engine keys of the records that fail their checksum.


def verify_rows(engine: Engine, expected: ExpectedRecords, progress: Progress) -> Contents:
    """Read all rows. Raises `EngineDamaged` unless corrupt records explain every difference."""
    found = MerkleTrees()
    is_overridden = expected.buffer.overrides
    count = digest = 0
    corrupt_keys: list[bytes] = []
    for rows in read_chunks(engine):
        for place, stored in rows:
            if place == KEY_CONVERSION:
                continue
            key = engine_key_of(place) if place.startswith(SPACE_BY_TABLE) else place
            count += 1
            digest ^= xxh3_64_intdigest(key + stored)
            if not key.startswith(SPACE_RECORDS) or is_overridden(key):
                continue
            if is_intact(key, stored):
                found.change(key, None, stored[CHECKSUM_BYTES:])
            elif len(key) < SECOND_HASH_OFFSET:
                raise EngineDamaged(f"the storage engine has altered the row {key.hex()}")
            else:
                corrupt_keys.append(key)
        progress.on_checked(len(rows))
    for key, record in expected.buffer.replayed_records():
        found.change(key, None, record)
    if expected.trees is not None:
        _compare(found, expected.trees, {leaf_of(key) for key in corrupt_keys})
    return Contents(count, digest, sorted(corrupt_keys))


def _compare(found: MerkleTrees, expected: MerkleTrees, corrupt_leaves: set[int]) -> None:
    wrong = [
        leaf
        for leaf, actual, wanted in zip(range(LEAVES), found.leaves, expected.leaves, strict=True)
        if actual != wanted and not expected.stale[leaf] and leaf not in corrupt_leaves
    ]
    if wrong:
        raise EngineDamaged(
            f"the storage engine has lost or altered records in {len(wrong):,} of the Merkle "
            f"leaves, beginning with leaf {wrong[0]}"
        )
