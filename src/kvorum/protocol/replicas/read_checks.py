"""Checks what the engine has returned against the Merkle leaves, which are kept in memory.

A damaged engine can hide a record or return an older one, and no checksum within the record shows
that. But the records of a leaf then no longer add up to the leaf's hash. This stays true after the
record was overwritten, because the write has removed the wrong hash from the leaf. The check can
therefore run at the end of the event loop iteration, before any effect leaves the node.

If a read has returned all records of a leaf, hashing them is enough. Otherwise the leaf must be
read again, which is done only for a few small leaves in each iteration, so that a check costs less
than its request. For scans, no more rows are read again than they have returned. All checks
together have a budget of two percent of a core, and never wait for a disk.

Reads of atomic tables that hashing does not prove are compared with a second replica instead
(``features/atomic/raft/cross_checks.py``). Other reads that are not checked here are left to the
read quorum, anti-entropy and the scrub.

An engine that has checksums for its own structure, such as RocksDB, reports damage itself, so its
reads are not sampled. Hashing then only saves reads of atomic tables the second replica.
"""

from collections.abc import Callable
from typing import Final

from kvorum.base.thresholds import CHECKED_LEAF_ROWS, CHECKED_ROWS_PER_SECOND
from kvorum.model.consumers import consumer_of
from kvorum.model.key_hashing import (
    SECOND_HASH_OFFSET,
    SORT_KEY_OFFSET,
    SPACE_RECORDS,
    TABLE_ID_OFFSET,
    locate,
    table_id_of,
)
from kvorum.model.keyspace import SPACE_LOG
from kvorum.model.merkle import LEAVES, MerkleTrees, leaf_of, leaf_start, leaves_between
from kvorum.model.records.stored_record import HEAD_BYTES, partition_key_of
from kvorum.model.token_bucket import TokenBucket
from kvorum.protocol.replicas.scanner import ROWS_MAX, Scanner
from kvorum.protocol.shared_state import SharedState
from kvorum.storage.engine import EngineFailed, Ranges, Rows
from kvorum.storage.stored_keys import table_bound
from kvorum.storage.write_buffer import WriteBuffer

# Costs are in rows. Hashing or reading a row of up to 1 KiB costs one.
SCAN_COST: Final = 8
SEEK_COST: Final = 4  # For each further table, including the test whether its page is in memory.
SEEKS_MAX: Final = 64  # A leaf that needs more would delay other requests for too long.
BYTES_SHIFT: Final = 10
EMPTY_LEAVES_SHIFT: Final = 10
# Leaves that were too large to check are tried again after this time, because they can shrink.
LARGE_LEAVES_US: Final = 600_000_000
WRONG_RECORDS: Final = (
    "the storage engine has lost or altered records, which no longer match their Merkle tree"
)


def read_checked(
    scanner: Scanner, most: int, buffer: WriteBuffer, trees: MerkleTrees
) -> list[tuple[bytes, bytes]]:
    """Read a chunk of records, and check the leaves that it contains whole, without any budget."""
    lo, quarantined, noted = scanner.at, buffer.quarantine_count, len(buffer.read_scans)
    rows = scanner.read(most)
    if not buffer.notes_reads or trees.stale_count or buffer.quarantine_count != quarantined:
        return rows
    first, end = leaves_between(lo, scanner.at)
    first += leaf_start(first) < lo
    end -= leaf_start(end) > scanner.at
    low, high = leaf_start(first), leaf_start(end)
    if first < end and not buffer.holds_damaged(low, high):
        if not trees.matches(first, end, [row for row in rows if low <= row[0] < high]):
            buffer.report_wrong_result(WRONG_RECORDS)
        del buffer.read_scans[noted:]
        if rest := [part for part in [(lo, low), (high, scanner.at)] if part[0] < part[1]]:
            buffer.read_scans.append((rest, [row for row in rows if not low <= row[0] < high]))
    return rows


class ReadChecks:
    """Checks one store's reads, and reports a mismatch to its write buffer as damage."""

    def __init__(
        self, shared: SharedState, trees: MerkleTrees, mark_damaged_leaves: Callable[[], None]
    ) -> None:
        self._env = shared.env
        self._buffer = buffer = shared.store.buffer
        self._trees = trees
        self._mark_damaged_leaves = mark_damaged_leaves
        self._hash_key = shared.ring.topology.hash_key
        self._registry = shared.registry
        engine = buffer.engine.capabilities
        self._is_trusted = engine.trusted
        self._budget = TokenBucket()
        # The rows that recent scans have returned, less those that were read again to check them.
        self._scan_credit = 0
        # Marks the leaves that were too large to read again. All marks expire at ``_large_until``.
        self._is_large = bytearray(LEAVES)
        self._large_until = 0
        # Whether the scans of a Raft leader should be noted for ``proves_scans``.
        self.hashes_scans = not (engine.trusted or engine.remote)
        buffer.notes_reads = self.hashes_scans and not engine.checksummed
        buffer.is_key_intact = self._is_key_intact

    def _is_key_intact(self, key: bytes, stored: bytes) -> bool:
        """Return whether a row with several wrong bits has the key that it was stored under.

        A sort key lies between the hashes of the partition key and the partition key itself. If
        those two still agree, a damaged stretch of the file has not reached the sort key.
        """
        if key.startswith(SPACE_LOG):
            return True  # The log notices a missing entry, because its indexes are consecutive.
        if not key.startswith(SPACE_RECORDS) or len(stored) <= HEAD_BYTES:
            return False
        table_id = table_id_of(key)
        table = self._registry.by_id(table_id)
        if (
            table
            and (consumer := consumer_of(table.name))
            and table.name == consumer.receipts_table
        ):
            table_id = consumer.table_id  # Receipts are hashed like the records that they describe.
        location = (
            key[len(SPACE_RECORDS) : TABLE_ID_OFFSET] + key[SECOND_HASH_OFFSET:SORT_KEY_OFFSET]
        )
        return location == locate(self._hash_key, table_id, partition_key_of(stored))

    def check_reads(self) -> None:
        """Check as many of the reads since the last call as the limits allow."""
        buffer = self._buffer
        if not (buffer.read_keys or buffer.read_scans):
            return
        keys, scans = buffer.read_keys, buffer.read_scans
        buffer.read_keys, buffer.read_scans = {}, []
        if not (buffer.notes_reads and self._can_afford(SCAN_COST)):
            return
        # The leaves that must be read again, each with the keys whose gets they must confirm.
        doubtful: dict[int, list[bytes]] = {}
        leaves_max = CHECKED_LEAF_ROWS.value // 2
        for key in keys:
            leaf = leaf_of(key)
            if self._is_large[leaf]:
                continue
            if buffer.overrides(key):
                keys[key] = buffer.get(key)
            stored = keys[key]
            self._budget.take(1 + (len(stored or b"") >> BYTES_SHIFT))
            if stored != b"" and not self._is_whole_leaf(key, stored):
                doubtful.setdefault(leaf, []).append(key)
            if len(doubtful) >= leaves_max or self._rows_left() <= 0:
                break
        # Scans cost less for each record than gets do, so fewer leaves are read for them.
        leaves_max = min(leaves_max, len(doubtful) + leaves_max // 4)
        returned = sum([len(rows) for _, rows in scans])
        self._scan_credit = min(self._scan_credit + returned, CHECKED_LEAF_ROWS.value)
        for runs, rows in scans:
            # Long scans, such as those of a backup, leave half of the budget to single keys.
            if (
                len(doubtful) >= leaves_max
                or self._scan_credit < 0
                or self._rows_left() <= CHECKED_ROWS_PER_SECOND.value // 2
            ):
                break
            first, end = leaves_between(runs[0][0], runs[-1][1])
            if end == first + 1 and self._is_large[first]:
                continue
            for leaf in self._unproven_leaves(runs, rows):
                if len(doubtful) < leaves_max and not self._is_large[leaf]:
                    doubtful.setdefault(leaf, [])
        for leaf, leaf_keys in doubtful.items():
            records = self._checked_leaf(leaf, is_for_scan=not leaf_keys)
            for key in leaf_keys:
                # Damage can mislead a search but not a scan.
                if records is not None and records.get(key) != keys[key]:
                    buffer.report_wrong_result(WRONG_RECORDS)

    def proves_key(self, key: bytes, stored: bytes | None) -> bool:
        """Return whether a result of ``get`` is proven without another read.

        If not, the caller must have it confirmed, because ``check_reads`` will not.
        """
        self._buffer.read_keys.pop(key, None)
        if self._is_trusted:
            return True
        return CHECKED_ROWS_PER_SECOND.value > 0 and self._is_whole_leaf(key, stored)

    def proves_scans(self, first: int) -> bool:
        """Like ``proves_key``, for the scans in ``WriteBuffer.read_scans`` from ``first`` on."""
        buffer = self._buffer
        scans = buffer.read_scans[first:]
        del buffer.read_scans[first:]
        if not (self.hashes_scans and CHECKED_ROWS_PER_SECOND.value):
            return self._is_trusted
        for runs, rows in scans:
            # A full chunk is probably a part of a larger leaf.
            if len(rows) >= ROWS_MAX or self._unproven_leaves(runs, rows):
                return False
        return True

    def _is_whole_leaf(self, key: bytes, stored: bytes | None) -> bool:
        return stored != b"" and self._trees.has_only(key, stored)

    def _unproven_leaves(self, runs: Ranges, rows: Rows) -> list[int]:
        """Return the leaves in some ranges of keys whose records are not exactly ``rows``."""
        spans = [leaves_between(lo, hi) for lo, hi in runs]
        size = sum([len(stored) for _, stored in rows])
        cost = len(runs) + len(rows) + (size >> BYTES_SHIFT)
        cost += sum([end - first for first, end in spans]) >> EMPTY_LEAVES_SHIFT
        self._budget.take(min(cost, self._rows_left()))  # Long scans leave no debt.
        return self._trees.differing_leaves(spans, rows)

    def _rows_left(self) -> int:
        rate = CHECKED_ROWS_PER_SECOND.value
        return self._budget.available(self._env.now, rate, rate)

    def _can_afford(self, cost: int) -> bool:
        now = self._env.now
        if now >= self._large_until:
            self._is_large, self._large_until = bytearray(LEAVES), now + LARGE_LEAVES_US
        return not CHECKED_ROWS_PER_SECOND.note(self._rows_left() <= cost)

    def _can_seek(self, leaf: int) -> bool:
        """Pay for a leaf's seeks in the table layout. Return whether they are few and need no disk.

        The leaf's records of other tables are on pages that the checked read has not touched.
        """
        buffer, lo = self._buffer, leaf_start(leaf)
        tables = buffer.layout.tables_between(lo, leaf_start(leaf + 1))
        if len(tables) <= 1:
            return True
        if len(tables) > SEEKS_MAX:
            self._budget.take(SCAN_COST)
            self._is_large[leaf] = 1
            return False
        self._budget.take(SEEK_COST * (len(tables) - 1))
        for table in tables if buffer.prefetcher is not None else []:
            if buffer.engine.get_may_wait(table_bound(table, lo)):
                return False
        return True

    def _checked_leaf(self, leaf: int, is_for_scan: bool) -> dict[bytes, bytes] | None:
        """Read a small leaf, and return its records if they match its hash."""
        buffer, trees = self._buffer, self._trees
        if buffer.is_cold or trees.stale[leaf] or not self._can_afford(SCAN_COST):
            return None
        if is_for_scan and self._scan_credit < 0:
            return None
        rows_max = CHECKED_LEAF_ROWS.value
        bytes_max = rows_max << BYTES_SHIFT
        lo, hi = leaf_start(leaf), leaf_start(leaf + 1)
        if not self._can_seek(leaf):
            return None
        buffer.notes_reads = False
        try:
            rows = buffer.scan(lo, hi, rows_max + 1, False, bytes_max)
        except EngineFailed:
            return None  # The write buffer has reported the error if it proves damage.
        finally:
            buffer.notes_reads = True
        size = sum([len(stored) for _, stored in rows])
        self._budget.take(SCAN_COST + len(rows) + (size >> BYTES_SHIFT))
        if is_for_scan:
            self._scan_credit -= len(rows)
        self._mark_damaged_leaves()
        if CHECKED_LEAF_ROWS.note(len(rows) > rows_max or size > bytes_max):
            self._is_large[leaf] = 1
            return None
        if trees.stale[leaf]:
            return None
        if not trees.matches(leaf, leaf + 1, rows):
            buffer.report_wrong_result(WRONG_RECORDS)
            return None
        return dict(rows)
