"""Verifies a damaged store at the start, before the node serves its data or hands it over.

Each record has a checksum, so the remaining doubts are about rows that are missing or outdated. The
records of a Merkle leaf that add up to the leaf's hash are therefore right. In any other leaf:

- The replica is marked as incomplete, so that it leads no Raft group and counts toward no read
  quorum until anti-entropy has compared it with all other owners.
- An outdated version is harmless, because the other owners' versions replace it. The exception is a
  value whose tombstone has been reaped, which would come back. If the partition has reaped any
  tombstone, the leaf's records are therefore set aside (``protocol/health/stale_copies.py``).
- The Raft entries that this node may have computed from the leaf's records are discarded, unless
  they were applied.
- Rows that the engine cannot read are masked, so that the rest of the store can be scanned. Only
  the affected table is masked (``storage/unreadable_rows.py``).

A partition's only owner has no source for what these steps take away. It sets aside the records
that it cannot verify, and refuses to read the keys of their leaves (``replicas/lost_leaves.py``).

Unreadable hints are masked too, because the others could otherwise be neither found nor delivered.

A replica that may have lost a vote or an acknowledged Raft entry, or cannot read its log, does not
vote until it has caught up, as after a rollback of its disk.

The check blocks the event loop, because the node must not send anything before it has finished.
"""

from collections.abc import Iterator
from contextlib import suppress
from itertools import compress
from typing import Final

from kvorum.model.key_hashing import table_id_of
from kvorum.model.keyspace import SPACE_HINTS, SPACE_RAFT_STATE, SPACE_RECORDS
from kvorum.model.merkle import LEAVES, entry_hash, leaf_of, leaf_start, leaves_between
from kvorum.model.wrong_leaf import WrongLeaf
from kvorum.protocol.core import Core
from kvorum.protocol.replicas.partition_state import FIRST_GENERATION
from kvorum.protocol.replicas.scanner import Scanner
from kvorum.storage.engine import EngineDamaged, Rows
from kvorum.storage.flush import sync_now
from kvorum.storage.store import Store
from kvorum.storage.unreadable_rows import unreadable_hint_ranges, unreadable_ranges

CHUNK_ROWS: Final = 1024
BLOCK_LEAVES: Final = 16  # The number of leaves whose records are in memory at the same time.


def check_store(core: Core) -> None:
    """Prepare a node for running on damaged files. Raises ``EngineFailed``."""
    core.catch_up.await_all()
    _distrust_lost_state(core)
    for feature in core.features:
        feature.on_damaged_start()
    buffer = core.store.buffer
    notes_reads, buffer.notes_reads = buffer.notes_reads, False
    buffer.layout.distrust(SPACE_RECORDS, SPACE_HINTS)
    _mask_unreadable_hints(core)
    is_masked = _mask_unreadable_tables(core.store)
    for first in range(0, LEAVES, BLOCK_LEAVES):
        for leaf, rows in _suspect_leaves(core, first, first + BLOCK_LEAVES):
            _salvage(core, leaf, rows, bool(is_masked[leaf]))
    # Without its hash, it is unknown whether a masked leaf has lost records.
    unknown = [
        leaf for leaf in compress(range(LEAVES), is_masked) if core.records.trees.stale[leaf]
    ]
    for number in dict.fromkeys(leaf >> core.ring.shift for leaf in unknown):
        _mark_incomplete(core, number)
    buffer.notes_reads = notes_reads
    core.scrub.check_quarantine()
    buffer.flush_requested = False  # A commit to damaged files can fail, or spread the damage.


def check_only_replica(core: Core) -> bool:
    """Like ``check_store``, for a partition's only owner. Return whether all leaves were right."""
    core.catch_up.await_all()
    store, trees, buffer = core.store, core.records.trees, core.store.buffer
    notes_reads, buffer.notes_reads = buffer.notes_reads, False
    buffer.layout.distrust(SPACE_RECORDS, SPACE_HINTS)
    suspects = [
        suspect
        for first in range(0, LEAVES, BLOCK_LEAVES)
        for suspect in _wrong_leaves(core, first, first + BLOCK_LEAVES)
    ]
    # A leaf is right again if it merely has one row too many. The marks are stored first, so that
    # a crash cannot hide the loss.
    lost = [leaf for leaf, is_repairable in suspects if not is_repairable]
    if lost:
        core.records.lost_leaves.add(lost)
    for leaf, _ in suspects:
        rows = _readable_ends(store, leaf_start(leaf), leaf_start(leaf + 1))
        ordered = sorted(rows.items())
        surplus = WrongLeaf(leaf, trees.leaves[leaf], ordered).surplus
        _replace_rows(core, leaf, _without_doubtful(core, surplus, ordered, False))
    buffer.notes_reads = notes_reads
    core.scrub.check_quarantine()
    return not (suspects or buffer.has_unreadable_records)


def _wrong_leaves(core: Core, first: int, end: int) -> Iterator[tuple[int, bool]]:
    """Yield each leaf whose reads could be wrong, and whether its hash shows the right rows.

    Reads of corrupt or unreadable rows fail anyway, and a stale leaf has no hash to compare with.
    """
    trees = core.records.trees
    for leaf, rows in _suspect_leaves(core, first, end):
        is_corrupt = core.store.buffer.holds_damaged(leaf_start(leaf), leaf_start(leaf + 1))
        if rows is not None and not (trees.stale[leaf] or is_corrupt):
            surplus = WrongLeaf(leaf, trees.leaves[leaf], rows).surplus
            yield leaf, not surplus or any(entry_hash(*row) == surplus for row in rows)


def _distrust_lost_state(core: Core) -> None:
    """Keep the replicas from voting that may have lost votes or acknowledged entries."""
    store = core.store
    partitions: list[int] | None = None
    if store.has_lost_writes:
        core.catch_up.clear_complete_flags()
    else:
        keys = [key for key in store.wrong_rows if key.startswith(SPACE_RAFT_STATE)]
        numbers = [int.from_bytes(key[len(SPACE_RAFT_STATE) :], "big") for key in keys]
        partitions = [number for number in numbers if number < core.ring.partitions]
        if not partitions:
            return
        for number in partitions:
            core.catch_up.clear_complete_flag(number)
    for feature in core.features:
        feature.on_data_lost(partitions)
    store.end_turn()
    sync_now(store.buffer)  # Opening the store has destroyed the evidence of the loss.


def _mask_unreadable_hints(core: Core) -> None:
    store = core.store
    for lo, hi in unreadable_hint_ranges(store.buffer.engine):
        for key, stored in store.buffer.mask_unreadable(lo, hi):
            store.put(key, stored)


def _mask_unreadable_tables(store: Store) -> bytearray:
    """Mask the unreadable rows under table keys. Return a flag for each leaf that may have any."""
    buffer, is_masked = store.buffer, bytearray(LEAVES)
    for table in buffer.layout.tables:
        for lo, hi in unreadable_ranges(buffer.engine, table):
            buffer.mask_unreadable_table(table, lo, hi)
            first, end = leaves_between(lo, hi)
            is_masked[first:end] = b"\1" * (end - first)
    return is_masked


def _suspect_leaves(core: Core, first: int, end: int) -> Iterator[tuple[int, Rows | None]]:
    """Yield each leaf that differs from its records, with the records or None if unreadable."""
    rows: Rows = []
    scanner = Scanner(core.store, leaf_start(first), leaf_start(end))
    try:
        while not scanner.done:
            rows += scanner.read(CHUNK_ROWS)
    except EngineDamaged:
        if end - first == 1:
            yield first, None
        else:
            for leaf in range(first, end):
                yield from _suspect_leaves(core, leaf, leaf + 1)
        return
    trees, get = core.records.trees, core.store.get
    # Damage can mislead a search but not a scan.
    misread = {leaf_of(key) for key, stored in rows if get(key) not in (stored, b"")}
    if misread or not trees.matches(first, end, rows):
        for leaf in range(first, end):
            own = [row for row in rows if leaf_of(row[0]) == leaf]
            if leaf in misread or not trees.matches(leaf, leaf + 1, own):
                yield leaf, own


def _salvage(core: Core, leaf: int, rows: Rows | None, is_masked: bool) -> None:
    """Replace the rows of a leaf with those that are safe to keep."""
    store, trees = core.store, core.records.trees
    low, high = leaf_start(leaf), leaf_start(leaf + 1)
    partition = core.partitions.get(leaf >> core.ring.shift)
    if rows is not None and trees.stale[leaf]:
        return  # There is no hash to compare with. The scrub computes it.
    # The partition is marked first, so that a crash cannot hide the loss.
    _mark_incomplete(core, partition.number)
    if rows is not None and store.buffer.holds_damaged(low, high):
        return  # A corrupt row explains the difference. The scrub recomputes the leaf.
    if rows is None:
        readable = _readable_ends(store, low, high)
        rows = sorted((readable | dict(store.buffer.mask_unreadable(low, high))).items())
    else:
        wrong = WrongLeaf(leaf, trees.leaves[leaf], rows)
        # An unreadable row explains the difference, and no read can have been misled by it.
        for feature in () if is_masked else core.features:
            feature.on_wrong_records(partition.number, wrong)
        if partition.dropped != FIRST_GENERATION:
            rows = _without_doubtful(core, wrong.surplus, rows, is_masked)
    _replace_rows(core, leaf, rows)


def _replace_rows(core: Core, leaf: int, rows: Rows) -> None:
    core.store.drop_range(leaf_start(leaf), leaf_start(leaf + 1))
    core.records.trees.clear(leaf, leaf + 1)
    for key, stored in rows:
        # The cleanup of a dropped table may have finished, and no peer would accept its records.
        table = core.registry.by_id(table_id_of(key))
        if table is None or not table.dropped:
            core.records.write(key, None, stored)
    core.records.table_stats.is_estimate = True


def _mark_incomplete(core: Core, number: int) -> None:
    if core.partitions.get(number).complete:
        core.refills.lost_only_records.add(number)
    core.catch_up.clear_complete_flag(number)


def _readable_ends(store: Store, low: bytes, high: bytes) -> dict[bytes, bytes]:
    """Return the rows before and after the part of a range that the engine cannot read."""
    rows: dict[bytes, bytes] = {}
    for reverse in (False, True):
        scanner = Scanner(store, low, high, reverse)
        with suppress(EngineDamaged):
            while not scanner.done:
                rows.update(scanner.read(1))
    return rows


def _without_doubtful(core: Core, surplus: int, rows: Rows, is_masked: bool) -> Rows:
    """Return the rows of a leaf that cannot be reaped values, and set the others aside."""
    expected = [row for row in rows if entry_hash(*row) != surplus]
    if not surplus or len(expected) < len(rows):
        return expected  # These rows add up to the leaf's hash.
    if is_masked:
        return rows  # The unreadable rows explain the difference.
    is_recent = core.store.buffer.overrides  # Such a row comes from the write-ahead log.
    doubtful = [row for row in rows if not is_recent(row[0])]
    core.stale_copies.set_aside(doubtful)
    core.env.counters.records_set_aside += len(doubtful)
    return [row for row in rows if is_recent(row[0])]
