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
from kvorum.model.merkle import LEAF_BYTES, LEAVES, NO_LEAF, Trees, leaf_of, leaf_start
from kvorum.protocol.background_scheduler import RECORD_READ, Task
from kvorum.protocol.core import Core
from kvorum.protocol.replicas.scanner import ROWS_MAX, Walk
from kvorum.protocol.replicas.table_stats import Encoded
from kvorum.storage.engine import EngineFailed

# Maximum number of leaves that are recomputed in one step. In a small store most are empty.
STEP_LEAVES: Final = 4_096
SCRUB_LEAVES: Final = 64  # Number of leaves that the periodic scrub checks between two pauses.
LEAVES_SHIFT: Final = 8  # Scanning 256 empty leaves costs one unit of background work.


class Scrub(Task):
    """The background task that recomputes and verifies the Merkle leaves of one store."""

    __slots__ = ("_core", "_pause", "_quarantines", "_scrub_at", "_walk", "trees")

    def __init__(self, core: Core, leaves: bytes, inventory: list[Encoded] | None) -> None:
        """Load the leaves and table statistics from the checkpoint, or start to rebuild them."""
        self._core = core
        store, records = core.store, core.records
        self._pause = max(core.config.scrub_interval_s * 1_000_000 * SCRUB_LEAVES // LEAVES, 1_000)
        self._quarantines = 0  # Number of quarantined records at the last check.
        self._scrub_at = 0  # The next leaf for the periodic scrub.
        self._walk = Walk(store)
        self.trees: Trees = records.trees
        if len(leaves) == LEAVES * LEAF_BYTES:
            self.trees.load(leaves)
        elif store.start_count > 1 and not store.volatile:
            self.trees.mark_all_stale()
            inventory = None
            core.background.wake(self)
        if inventory is not None:
            records.inventory.load(inventory)
        elif store.start_count > 1 and not store.volatile:
            records.inventory.begin_unknown()
            core.background.wake(self)
        core.timers.at(core.env.now + self._pause, self.on_timer)

    def encoded(self) -> bytes:
        """Return the leaves for the checkpoint, or empty bytes if any leaf is stale."""
        return bytes(self.trees.encoded(0, LEAVES)) if not self.trees.stale_count else b""

    def look_for_damage(self) -> None:
        """Mark the leaves of records that were quarantined since the last call as stale."""
        buffer = self._core.store.buffer
        new = buffer.quarantine_count - self._quarantines
        if new:
            found = buffer.found_since(self._quarantines)
            self._quarantines += new
            if len(found) < new:
                self.trees.mark_all_stale()
                self._core.records.inventory.is_rough = True
            for key in found:
                if key[:1] == SPACE_RECORDS:
                    self._core.records.inventory.note_damaged(key)
                    self.trees.mark_stale(leaf_of(key))
        if self.trees.stale_count:
            self._core.background.wake(self)

    def on_timer(self) -> None:
        """Scrub the next block of leaves, or resume after an engine failure."""
        core = self._core
        if self._walk.done and not self.trees.stale_count:
            if core.records.inventory.is_rough:
                core.records.inventory.begin()
            self._begin(self._scrub_at, self._scrub_at + SCRUB_LEAVES)
            self._scrub_at = (self._scrub_at + SCRUB_LEAVES) % LEAVES
        core.background.wake(self)
        core.timers.at(core.env.now + self._pause, self.on_timer)

    def _begin(self, first: int, end: int) -> None:
        self._walk.begin(leaf_start(first), leaf_start(min(end, LEAVES)))
        self.trees.begin_scan(first)

    def work_for(self, allowance: int) -> int:
        core = self._core
        trees, walk, inventory = self.trees, self._walk, core.records.inventory
        if walk.done or (trees.stale_count and not trees.stale[self._leaf]):
            stale = trees.first_stale(0) if trees.stale_count else NO_LEAF
            if stale != NO_LEAF:
                # Stop at the next valid leaf, so that one damaged record does not cause a full
                # scan.
                known = trees.stale.find(0, stale)
                self._begin(stale, known if known >= 0 else LEAVES)
            elif inventory.is_partial:
                self._begin(leaf_of(inventory.counted_to + b"\0\0"), LEAVES)
            else:
                return 0
        first, start = self._leaf, walk.at
        until = min(walk.end, leaf_start(min(first + STEP_LEAVES, LEAVES)))
        try:
            rows = walk.read(min(ROWS_MAX, allowance // RECORD_READ + 1), until)
        except EngineFailed:
            walk.stop()  # The next timer resumes the scan.
            return 0
        if core.store.buffer.quarantine_count != self._quarantines:
            # This read found a damaged record that the leaf still includes, so restart the leaf.
            self.look_for_damage()
            walk.stop()
            return walk.cost
        wrong = trees.scanned(rows, walk.at) + inventory.scanned(rows, start, walk.at)
        if wrong:
            core.env.counters.leaves_mended += wrong
            core.env.report("leaves_mended", count=wrong, first_leaf=first)
        note = core.records.note
        for key, copy in rows:
            note(key, copy)
        core.env.counters.records_scanned += len(rows)
        settled = (LEAVES if walk.done else self._leaf) - first
        return walk.cost + (min(settled, STEP_LEAVES) >> LEAVES_SHIFT)

    @property
    def _leaf(self) -> int:
        """The leaf of the next key to read."""
        return leaf_of(self._walk.at + b"\0\0")
