"""The Merkle leaves and table statistics, as the summary that is stored with each flush.

``storage/summary.py`` stores the summary, and after a restart supplies the writes that are newer.
This module defines the summary's sections, and applies those writes to it in the same way as
``RecordStore`` did before the restart.

The summary also records what is unknown. A leaf that was stale is stale again after the restart,
and statistics that were incomplete or only estimated are rebuilt (``scrub.py``).

These are the sections:

- ``leaves``: The 65,536 Merkle leaves, as a u64 each.
- ``stale``: One byte for each leaf, which is 1 if the leaf must be recomputed. The section is
  absent if no leaf is stale.
- ``tables``: A msgpack array with ``[table id, records, bytes]`` for each table, or nil if the
  statistics must be rebuilt.
- ``rows``: A msgpack array with a map from each key of the node's own state to the CRC-32 of its
  value, and a list with the last key of each Raft log.
- ``prefixes/`` and a table id: For all but the largest tables: the upper 32 bits of the ring
  positions at which it may have records, as a u32 each, in any order.
- ``bitmap/`` and a table id: For a large table: one bit for each leaf in which it may have records.
  Leaf ``n`` is bit ``n mod 8`` of byte ``n / 8``.

After every 1,024 writes of records, a node logs an **amendment** as a put of the key ``00 00
"amendment"``. Its value is the msgpack array ``[format, leaves, tables]``. ``leaves`` has the
number (u16) and hash (u64) of each written leaf that is not stale.
"""

import struct
from typing import Final, Literal

import msgspec

from kvorum.model.key_hashing import SPACE_HINTS
from kvorum.model.merkle import (
    EMPTY_LEAVES,
    LEAVES,
    NO_LEAF,
    MerkleTrees,
    leaf_of,
    leaf_start,
    leaves_between,
)
from kvorum.protocol.replicas.table_stats import TableStatsIndex
from kvorum.storage.summary import Amendment, Changes, RangeDrop, Summary, UnknownChange

LEAF_HASHES: Final = b"leaves"
STALE_LEAVES: Final = b"stale"
TABLE_COUNTS: Final = b"tables"
# A table id follows each of the next two names. The positions of each table are a section of their
# own, so that the growth of one table does not shift the blocks of all others.
TABLE_PREFIXES: Final = b"prefixes/"
TABLE_BITMAP: Final = b"bitmap/"

# The id, record count and size of each table, or None if the statistics are unknown.
_decode_counts: Final = msgspec.msgpack.Decoder(list[tuple[bytes, int, int]] | None).decode
AMENDMENT_FORMAT: Final = 1
# The format, the changed leaves, and the counts as above.
_decode_amendment: Final = msgspec.msgpack.Decoder(
    tuple[Literal[1], bytes, list[tuple[bytes, int, int]] | None]
).decode


def summarize(trees: MerkleTrees, table_stats: TableStatsIndex) -> Summary:
    """Return the summary of a store that has these Merkle leaves and table statistics."""
    summary = {LEAF_HASHES: bytes(trees.encoded(0, LEAVES))}
    if trees.stale_count:
        summary[STALE_LEAVES] = bytes(trees.stale)
    tables = table_stats.encoded(sort=False)
    counts = None if tables is None else [table[:3] for table in tables]
    summary[TABLE_COUNTS] = msgspec.msgpack.encode(counts)
    for table_id, _, _, prefixes, bitmap in tables or []:
        summary[(TABLE_BITMAP if bitmap else TABLE_PREFIXES) + table_id] = bitmap or prefixes
    return summary


def encode_amendment(keys: list[bytes], trees: MerkleTrees, table_stats: TableStatsIndex) -> bytes:
    """Return the parts of the summary that writes of these keys have changed."""
    sizes = table_stats.sizes() if table_stats.is_exact else None
    return msgspec.msgpack.encode((AMENDMENT_FORMAT, trees.encode_leaves_of(keys), sizes))


def load_summary(summary: Summary, trees: MerkleTrees, table_stats: TableStatsIndex) -> None:
    """Load a summary into new Merkle trees and table statistics."""
    trees.load(summary.get(LEAF_HASHES, EMPTY_LEAVES))
    for leaf, is_stale in enumerate(summary.get(STALE_LEAVES, b"")):
        if is_stale:
            trees.mark_stale(leaf)
    counts = _decode_counts(summary[TABLE_COUNTS]) if summary else []
    if counts is None:
        table_stats.reset_all()
        return
    for table_id, records, size in counts:
        prefixes = summary.get(TABLE_PREFIXES + table_id, b"")
        bitmap = summary.get(TABLE_BITMAP + table_id, b"")
        table_stats.load([(table_id, records, size, prefixes, bitmap)])


def is_complete(summary: Summary) -> bool:
    """Return whether a summary has all leaves and statistics, so that none must be rebuilt."""
    return STALE_LEAVES not in summary and _decode_counts(summary[TABLE_COUNTS]) is not None


def update_summary(summary: Summary, changes: Changes) -> Summary | None:
    """Return the summary of a store after some changes to its records.

    Returns None if a change is malformed, because that must not prevent the store from opening.
    """
    trees, table_stats = MerkleTrees(), TableStatsIndex()
    load_summary(summary, trees, table_stats)
    for change in changes:
        if isinstance(change, RangeDrop):
            _drop(change, trees, table_stats)
            continue
        if isinstance(change, UnknownChange):
            for leaf in range(*leaves_between(change.lo, change.hi)):
                trees.mark_stale(leaf)
            table_stats.is_estimate = True
            continue
        try:
            if isinstance(change, Amendment):
                _, leaves, sizes = _decode_amendment(change.content)
                trees.load_leaves_of(change.keys, leaves)
                table_stats.load_sizes(change.keys, sizes)
            else:
                trees.change(*change)
                table_stats.change(*change)
        except (IndexError, struct.error, msgspec.DecodeError):
            return None
    return summarize(trees, table_stats)


def _drop(drop: RangeDrop, trees: MerkleTrees, table_stats: TableStatsIndex) -> None:
    first = leaf_of(drop.lo + b"\0\0")
    end = LEAVES if drop.hi >= SPACE_HINTS else leaf_of(drop.hi + b"\0\0")
    # A partition consists of entire leaves. Any other range may leave records in its outer leaves.
    if drop.lo > leaf_start(first):
        trees.mark_stale(first)
        table_stats.is_estimate = True
        first += 1
    if drop.hi > leaf_start(end):
        trees.mark_stale(end)
        table_stats.is_estimate = True
    if first < end:
        if any(trees.leaves[first:end]) or trees.first_stale(first, end) != NO_LEAF:
            table_stats.is_estimate = True  # The dropped records cannot be subtracted.
        trees.clear(first, end)
