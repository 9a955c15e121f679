"""Checks what the engine has returned against the Merkle leaves, which are kept in memory.

A damaged engine can hide a record or return an older one, and no checksum within the record shows
that. But the records of a leaf then no longer add up to the leaf's hash. This stays true after the
record was overwritten, because the write has removed the wrong hash from the leaf. The check can
therefore run at the end of the event loop iteration, before any effect leaves the node.

Reading a whole leaf costs more than the read that it checks, so the checks have a budget of about
one percent of the CPU time, and never wait for a disk. Beyond that, reads of atomic tables are
checked by a second replica (``features/atomic/raft/cross_checks.py``), and all others by
anti-entropy and the scrub. Engines that have checksums for their own structure need no checks.
"""

from collections.abc import Callable
from typing import Final

from kvorum.model.consumers import consumer_of
from kvorum.model.key_hashing import (
    SECOND_HASH_OFFSET,
    SORT_KEY_OFFSET,
    SPACE_HINTS,
    SPACE_RECORDS,
    TABLE_ID_OFFSET,
    locate,
    table_id_of,
)
from kvorum.model.merkle import LEAVES, NO_LEAF, MerkleTrees, entry_hash, leaf_of, leaf_start
from kvorum.model.records.stored_record import HEAD_BYTES, partition_key_of
from kvorum.protocol.replicas.scanner import Scanner
from kvorum.protocol.shared_state import SharedState
from kvorum.storage.engine import EngineFailed
from kvorum.storage.write_buffer import WriteBuffer
from kvorum.thresholds import CHECKED_ROWS_PER_SECOND

# Costs are in rows, each of which takes about half a microsecond.
SCAN_COST: Final = 16
BYTES_SHIFT: Final = 10
EMPTY_LEAVES_SHIFT: Final = 8
SCAN_ROWS_MAX: Final = 1024
SCAN_BYTES_MAX: Final = 1 << 20
WRONG_RECORDS: Final = (
    "the storage engine has lost or altered records, which no longer match their Merkle tree"
)


def leaves_between(lo: bytes, hi: bytes) -> tuple[int, int]:
    """Return the first leaf that a range of record keys touches, and the leaf after the last."""
    end = LEAVES if hi >= SPACE_HINTS else leaf_of(hi + b"\0\0")
    return leaf_of(lo + b"\0\0"), end + (end < LEAVES and hi > leaf_start(end))


def read_checked(
    scanner: Scanner, most: int, buffer: WriteBuffer, trees: MerkleTrees
) -> list[tuple[bytes, bytes]]:
    """Read a chunk of records, and check the leaves that it contains whole, without any budget."""
    lo, quarantined, noted = scanner.at, buffer.quarantine_count, len(buffer.read_ranges)
    rows = scanner.read(most)
    if not buffer.notes_reads or trees.stale_count or buffer.quarantine_count != quarantined:
        return rows
    first, end = leaves_between(lo, scanner.at)
    first += leaf_start(first) < lo
    end -= leaf_start(end) > scanner.at
    low, high = leaf_start(first), leaf_start(end)
    if first < end and not buffer.holds_damaged(low, high):
        if not trees.matches(first, end, [row for row in rows if low <= row[0] < high]):
            buffer.report_damage(WRONG_RECORDS)
        del buffer.read_ranges[noted:]
        buffer.read_ranges += [
            rest for rest in [(lo, low), (high, scanner.at)] if rest[0] < rest[1]
        ]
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
        self._budget = CHECKED_ROWS_PER_SECOND.value
        self._refilled_at = shared.env.now
        buffer.notes_reads = not (engine.trusted or engine.checksummed or engine.remote)
        buffer.is_key_intact = self._is_key_intact

    def _is_key_intact(self, key: bytes, stored: bytes) -> bool:
        """Return whether the key of a corrupt row is provably the one that it was stored under."""
        if len(key) != SORT_KEY_OFFSET or len(stored) <= HEAD_BYTES:
            return False
        table_id = table_id_of(key)
        table = self._registry.by_id(table_id)
        if (
            table
            and (consumer := consumer_of(table.name))
            and table.name == consumer.receipts_table
        ):
            table_id = consumer.table_id  # Receipts are hashed like the records that they describe.
        location = key[len(SPACE_RECORDS) : TABLE_ID_OFFSET] + key[SECOND_HASH_OFFSET:]
        return location == locate(self._hash_key, table_id, partition_key_of(stored))

    def check_reads(self) -> None:
        """Check as many of the reads since the last call as the budget allows."""
        buffer = self._buffer
        if not (buffer.read_keys or buffer.read_ranges):
            return
        keys, buffer.read_keys = buffer.read_keys, []
        for key in keys:
            if not self._can_afford(1):
                break
            self.confirms(key)
        self.confirms_scans()

    def confirms(self, key: bytes) -> bool:
        """Return whether the result of ``get`` for a key is proven to be right."""
        buffer = self._buffer
        if self._is_trusted:
            return True
        if not CHECKED_ROWS_PER_SECOND.value:
            return False
        self._budget = max(self._budget - 1, 0)
        stored, leaf = buffer.get(key), leaf_of(key)
        while buffer.read_keys and buffer.read_keys[-1] == key:
            buffer.read_keys.pop()
        if stored == b"" or self._trees.stale[leaf]:
            return False
        if self._trees.leaves[leaf] == (0 if stored is None else entry_hash(key, stored)):
            return True  # The leaf has no other record.
        rows = self._checked_rows(leaf, leaf + 1)
        if rows is not None and dict(rows).get(key) != stored:
            buffer.report_damage(WRONG_RECORDS)  # Damage can mislead a search but not a scan.
            return False
        return rows is not None

    def confirms_scans(self) -> bool:
        """Return whether all scans since the last call are proven to be right."""
        buffer = self._buffer
        ranges, buffer.read_ranges = buffer.read_ranges, []
        is_proven = buffer.notes_reads or self._is_trusted
        for lo, hi in ranges:
            # Long scans, such as those of a backup, leave half of the budget to single keys.
            if not self._can_afford(CHECKED_ROWS_PER_SECOND.value // 2):
                return False
            first, end = leaves_between(lo, hi)
            is_proven = self._checked_rows(first, end) is not None and is_proven
        return is_proven

    def _can_afford(self, cost: int) -> bool:
        now, rate = self._env.now, CHECKED_ROWS_PER_SECOND.value
        earned = (now - self._refilled_at) * rate // 1_000_000
        if earned:
            self._budget, self._refilled_at = min(self._budget + earned, rate), now
        return not CHECKED_ROWS_PER_SECOND.note(self._budget <= cost)

    def _checked_rows(self, first: int, end: int) -> list[tuple[bytes, bytes]] | None:
        """Return the records of some leaves, or None unless they match the leaves' hashes."""
        buffer, trees = self._buffer, self._trees
        if not buffer.notes_reads or buffer.is_cold or not self._can_afford(SCAN_ROWS_MAX):
            return None
        buffer.notes_reads = False
        try:
            lo, hi = leaf_start(first), leaf_start(end)
            rows = buffer.scan(lo, hi, SCAN_ROWS_MAX, False, SCAN_BYTES_MAX)
        except EngineFailed:
            return None  # The write buffer has reported the error if it proves damage.
        finally:
            buffer.notes_reads = True
        size = sum([len(stored) for _, stored in rows])
        self._budget -= SCAN_COST + len(rows) + (size >> BYTES_SHIFT)
        self._budget -= end - first >> EMPTY_LEAVES_SHIFT
        self._mark_damaged_leaves()
        is_partial = len(rows) == SCAN_ROWS_MAX or size > SCAN_BYTES_MAX
        if is_partial or trees.first_stale(first, end) != NO_LEAF:
            return None
        if not trees.matches(first, end, rows):
            buffer.report_damage(WRONG_RECORDS)
            return None
        return rows
