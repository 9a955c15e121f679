"""Recomputes the leaves of the Merkle trees, and verifies every record on the way.

Writes keep the leaves up to date (``model/merkle.py``), and a clean shutdown saves them in the
checkpoint. After a crash they are unknown, so a background task reads all records and recomputes
them while writes continue. The task then keeps running as a slow **scrub**: once per
``scrub_interval_s`` it reads every record, verifies its checksum, and corrects and reports any
wrong leaf.

A damaged record marks its leaf as stale. Once the leaf has been recomputed without that record, it
differs from the other owners' leaves, so anti-entropy fetches the record from them.

The same scan rebuilds the table statistics if they are unknown (``table_stats.py``).
"""

from typing import Final

from kvorum.model.key_hashing import SPACE_RECORDS
from kvorum.model.merkle import LEAF_BYTES, LEAVES, NO_LEAF, MerkleTrees, leaf_of, leaf_start
from kvorum.overrides import override
from kvorum.protocol.background_scheduler import RECORD_READ, BackgroundScheduler, Task
from kvorum.protocol.replicas.record_store import RecordStore
from kvorum.protocol.replicas.scanner import ROWS_MAX, Scanner
from kvorum.protocol.replicas.table_stats import EncodedTableStats
from kvorum.protocol.shared_state import SharedState
from kvorum.storage.engine import EngineFailed

# Maximum number of Merkle tree leaves that are recomputed in one step. In a small store, most
# leaves are empty.
STEP_LEAVES: Final = 4_096
# The scrub is a periodic scan that verifies all stored records. It checks this many Merkle tree
# leaves between two pauses.
SCRUB_LEAVES: Final = 64
# Scanning 2**8 = 256 empty Merkle tree leaves costs one unit of background work.
LEAVES_SHIFT: Final = 8


class Scrub(Task):
    """The background task that recomputes and verifies the Merkle leaves of one store."""

    __slots__ = (
        "_background",
        "_pause_us",
        "_quarantines",
        "_records",
        "_scanner",
        "_scrub_at",
        "_shared",
        "trees",
    )

    def __init__(
        self,
        shared: SharedState,
        records: RecordStore,
        background: BackgroundScheduler,
        leaves: bytes,
        inventory: list[EncodedTableStats] | None,
    ) -> None:
        """Load the Merkle leaves and table statistics from the checkpoint, or rebuild them."""
        self._shared = shared
        self._records = records
        self._background = background
        store, records = shared.store, records
        self._pause_us = max(
            shared.config.scrub_interval_s * 1_000_000 * SCRUB_LEAVES // LEAVES, 1_000
        )
        # The number of damaged records that the store had quarantined at the last call of
        # ``check_quarantine``.
        self._quarantines = 0
        # The number of the Merkle tree leaf at which the periodic verification of the records
        # continues.
        self._scrub_at = 0
        self._scanner = Scanner(store)
        self.trees: MerkleTrees = records.trees
        if len(leaves) == LEAVES * LEAF_BYTES:
            self.trees.load(leaves)
        elif store.start_count > 1 and not store.volatile:
            self.trees.mark_all_stale()
            inventory = None
            background.wake(self)
        if inventory is not None:
            records.table_stats.load(inventory)
        elif store.start_count > 1 and not store.volatile:
            records.table_stats.reset_all()
            background.wake(self)
        shared.timers.at(shared.env.now + self._pause_us, self.on_timer)

    def encoded(self) -> bytes:
        """Return the Merkle leaves for the checkpoint, or empty bytes if any must be recomputed."""
        return bytes(self.trees.encoded(0, LEAVES)) if not self.trees.stale_count else b""

    def check_quarantine(self) -> None:
        """Schedule the recomputation of the Merkle leaves that contain newly damaged records."""
        buffer = self._shared.store.buffer
        new = buffer.quarantine_count - self._quarantines
        if new:
            damaged_keys = buffer.quarantined_since(self._quarantines)
            self._quarantines += new
            if len(damaged_keys) < new:
                self.trees.mark_all_stale()
                self._records.table_stats.is_estimate = True
            for key in damaged_keys:
                if key[:1] == SPACE_RECORDS:
                    self._records.table_stats.on_damaged(key)
                    self.trees.mark_stale(leaf_of(key))
        if self.trees.stale_count:
            self._background.wake(self)

    def on_timer(self) -> None:
        """Start verifying the records in the next block of Merkle tree leaves.

        If an earlier scan is unfinished, for example because the storage engine failed, resume that
        scan.
        """
        shared = self._shared
        if self._scanner.done and not self.trees.stale_count:
            if self._records.table_stats.is_estimate:
                self._records.table_stats.reset_counts()
            self._begin(self._scrub_at, self._scrub_at + SCRUB_LEAVES)
            self._scrub_at = (self._scrub_at + SCRUB_LEAVES) % LEAVES
        self._background.wake(self)
        shared.timers.at(shared.env.now + self._pause_us, self.on_timer)

    def _begin(self, first: int, end: int) -> None:
        self._scanner.begin(leaf_start(first), leaf_start(min(end, LEAVES)))
        self.trees.begin_scan(first)

    @override
    def work_for(self, allowance: int) -> int:
        shared = self._shared
        trees, scanner, inventory = self.trees, self._scanner, self._records.table_stats
        if scanner.done or (trees.stale_count and not trees.stale[self._leaf]):
            stale = trees.first_stale(0) if trees.stale_count else NO_LEAF
            if stale != NO_LEAF:
                # Recompute only up to the next Merkle leaf that is still valid, so that one damaged
                # record does not cause a scan of all records.
                known = trees.stale.find(0, stale)
                self._begin(stale, known if known >= 0 else LEAVES)
            elif inventory.is_partial:
                self._begin(leaf_of(inventory.counted_to + b"\0\0"), LEAVES)
            else:
                return 0
        first, start = self._leaf, scanner.at
        until = min(scanner.end, leaf_start(min(first + STEP_LEAVES, LEAVES)))
        try:
            rows = scanner.read(min(ROWS_MAX, allowance // RECORD_READ + 1), until)
        except EngineFailed:
            # The storage engine has failed. Stop for now, and let the next timer resume the scan.
            scanner.stop()
            return 0
        if shared.store.buffer.quarantine_count != self._quarantines:
            # The read found a damaged record. The hash of the Merkle leaf still includes that
            # record, so the leaf must be recomputed from its first key.
            self.check_quarantine()
            scanner.stop()
            return scanner.cost
        wrong = trees.add_scanned(rows, scanner.at) + inventory.scanned(rows, start, scanner.at)
        if wrong:
            shared.env.counters.leaves_mended += wrong
            shared.env.report("leaves_mended", count=wrong, first_leaf=first)
        track = self._records.track_for_reaping
        for key, copy in rows:
            track(key, copy)
        shared.env.counters.records_scanned += len(rows)
        settled = (LEAVES if scanner.done else self._leaf) - first
        return scanner.cost + (min(settled, STEP_LEAVES) >> LEAVES_SHIFT)

    @property
    def _leaf(self) -> int:
        """The Merkle leaf that contains the next key to read."""
        return leaf_of(self._scanner.at + b"\0\0")
