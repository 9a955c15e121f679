"""Recomputes the leaves of the Merkle trees, and verifies every record on the way.

Writes keep the leaves up to date (``model/merkle.py``). A clean shutdown saves them in the
checkpoint, and after a crash they come from the summary that is stored with each flush
(``record_summary.py``). If there is neither, all leaves are stale, and a background task recomputes
them from the records while writes continue. The task also runs as a slow **scrub**: once per
``scrub_interval_s`` it reads every record, and verifies its checksum and its leaf. It also reads
all other rows, such as hints and Raft entries. The position of the scrub is stored, so that it
continues after a restart or a crash.

**A leaf that differs from its records is evidence against the records**, so the store is reported
as damaged. Only a node that cannot refill itself (``health/repair.py``) continues. It corrects
the leaf and catches up again, because the leaf may have hidden a difference from the other owners.

After a crash, the scrub makes one **verification pass** over all records without pausing. The pass
checks the recovered leaves, and finds records that the crash has damaged. Reads and anti-entropy do
not wait for it.

A damaged record marks its leaf as stale. Once the leaf has been recomputed without that record, it
differs from the other owners' leaves, so anti-entropy fetches the record from them.

The same scan rebuilds the table statistics if they are unknown (``table_stats.py``), and checks
that records have their rows in the due index. A damaged row makes ``due_work.py`` rebuild the rows.
"""

from collections import deque
from collections.abc import Callable
from typing import Final

from kvorum.base.overrides import override
from kvorum.model.key_hashing import SPACE_HINTS, SPACE_RECORDS
from kvorum.model.keyspace import BEYOND_DUE, KEY_SCRUB, SPACE_DUE
from kvorum.model.merkle import (
    LEAF_BYTES,
    LEAVES,
    NO_LEAF,
    MerkleTrees,
    leaf_of,
    leaf_start,
    leaves_between,
)
from kvorum.protocol.background.scheduler import RECORD_READ, BackgroundScheduler, Task
from kvorum.protocol.replicas.catch_up import CatchUp
from kvorum.protocol.replicas.read_checks import WRONG_RECORDS
from kvorum.protocol.replicas.record_store import RecordStore
from kvorum.protocol.replicas.record_summary import is_complete, load_summary, summarize
from kvorum.protocol.replicas.scanner import ROWS_MAX, BoundedScanner, Scanner
from kvorum.protocol.replicas.table_stats import EncodedTableStats
from kvorum.protocol.shared_state import SharedState
from kvorum.storage.engine import EngineFailed, Ranges
from kvorum.storage.summary import Summary

# Maximum number of Merkle tree leaves that are recomputed in one step. In a small store, most
# leaves are empty.
STEP_LEAVES: Final = 4_096
# The scrub is a periodic scan that verifies all stored records. It checks this many Merkle tree
# leaves between two pauses.
SCRUB_LEAVES: Final = 64
# Scanning 2**8 = 256 empty Merkle tree leaves costs one unit of background work.
LEAVES_SHIFT: Final = 8
# The verification pass leaves the background budget to catching up, but for at most this long after
# the start, because catching up cannot finish while another owner is down.
VERIFICATION_DELAY_MAX_US: Final = 10_000_000


class _Doubt:
    """A range of keys whose records must be verified before the other work of the scrub."""

    def __init__(self, lo: bytes, hi: bytes) -> None:
        self.lo, self.hi = lo, hi
        self.verified_to, self.end = leaves_between(lo, hi)
        self.callbacks: list[Callable[[], None]] = []

    def try_widen(self, lo: bytes, hi: bytes) -> bool:
        """Include another range if it has the same leaves. The scan must not have begun."""
        if leaves_between(lo, hi) != (self.verified_to, self.end):
            return False
        self.lo, self.hi = min(self.lo, lo), max(self.hi, hi)
        return True


class Scrub(Task):
    """The background task that recomputes and verifies the Merkle leaves of one store."""

    def __init__(
        self,
        shared: SharedState,
        records: RecordStore,
        catch_up: CatchUp,
        background: BackgroundScheduler,
        leaves: bytes,
        saved_stats: list[EncodedTableStats] | None,
    ) -> None:
        """Load the Merkle leaves and table statistics from the checkpoint or the summary.

        If both lack them, start to rebuild them.
        """
        self._shared = shared
        self._records = records
        self._background = background
        self._catch_up = catch_up
        store = shared.store
        # The keys that the store has quarantined since the last call of ``check_quarantine``.
        self._damaged_keys = store.buffer.quarantined_since(0)
        store.buffer.on_quarantine = self._damaged_keys.append
        # The number of the Merkle tree leaf at which the periodic verification of the records
        # continues.
        self._scrub_at = int.from_bytes(store.get(KEY_SCRUB) or b"", "little")
        self._saved_at = self._scrub_at  # The value of ``_scrub_at`` that is in the store.
        self._scrub_until = self._scrub_at  # The leaf at which the scrub pauses next.
        self._scanner = BoundedScanner(store)
        self._other_rows = Scanner(store)
        # If the runtime sets this to a list, it collects the key ranges that have been read.
        self.scrubbed: Ranges | None = None
        self._doubts: deque[_Doubt] = deque()
        self._has_refined_bitmaps = False
        self.trees: MerkleTrees = records.trees
        # The Merkle leaf at which the verification pass continues, or ``LEAVES`` if it is done.
        self._verified_to = LEAVES
        self._verify_by = shared.env.now + VERIFICATION_DELAY_MAX_US
        # Whether the stored summary lacks leaves or statistics, or has a leaf that proved wrong.
        self._is_summary_outdated = False
        if store.summaries is not None:
            store.summaries.source = self._summarize
            if store.start_count > 1:
                self._load(leaves, saved_stats, store.summary)
        pause_us = shared.config.scrub_interval_s * 1_000_000 * SCRUB_LEAVES // LEAVES
        shared.timers.every(max(pause_us, 1_000), self.on_timer)

    def _load(
        self, leaves: bytes, saved_stats: list[EncodedTableStats] | None, summary: Summary | None
    ) -> None:
        table_stats = self._records.table_stats
        self._is_summary_outdated = summary is None or not is_complete(summary)
        if len(leaves) == LEAVES * LEAF_BYTES:
            self.trees.load(leaves)
            if saved_stats is not None:
                table_stats.load(saved_stats)
            else:
                table_stats.reset_all()
        else:
            self._verified_to = 0
            self._other_rows.begin(SPACE_HINTS, BEYOND_DUE)
            if summary is not None:
                load_summary(summary, self.trees, table_stats)
            else:
                self.trees.mark_all_stale()
                table_stats.reset_all()
        if self._verified_to < LEAVES or table_stats.is_partial:
            self._background.wake(self)

    def _summarize(self) -> Summary:
        """Return the summary that the next flush stores."""
        self._mark_damaged_leaves()
        summary = summarize(self.trees, self._records.table_stats)
        self._is_summary_outdated = not is_complete(summary)
        return summary

    def encoded(self) -> bytes:
        """Return the Merkle leaves for the checkpoint, or empty bytes if any must be recomputed."""
        return bytes(self.trees.encoded(0, LEAVES)) if not self.trees.stale_count else b""

    def save_position(self) -> None:
        """Store the position of the scrub, if it has advanced."""
        store = self._shared.store
        if self._scrub_at != self._saved_at and store.writable and not store.volatile:
            store.put(KEY_SCRUB, self._scrub_at.to_bytes(4, "little"))
            self._saved_at = self._scrub_at

    def on_probe_interval(self) -> None:
        """Look for newly damaged records, and resume the work that was waiting."""
        self.save_position()
        self.check_quarantine()
        if self._may_verify or self._doubts:
            self._background.wake(self)
        is_known = not self.trees.stale_count and self._records.table_stats.is_exact
        if self._is_summary_outdated and is_known:
            # A node with few writes might not flush for days, and a crash would repeat the rebuild.
            self._shared.store.buffer.flush_requested = True

    def verify(self, lo: bytes, hi: bytes, on_done: Callable[[], None] | None) -> None:
        """Verify the records with ``lo <= key < hi`` as soon as possible."""
        self._shared.store.buffer.layout.distrust(lo, hi)
        if not self._doubts:
            self._scanner.stop()
        if len(self._doubts) < 2 or not self._doubts[-1].try_widen(lo, hi):
            self._doubts.append(_Doubt(lo, hi))
        if on_done is not None:
            self._doubts[-1].callbacks.append(on_done)
        self._background.wake(self)

    @override
    def is_awaited(self) -> bool:
        return any(len(doubt.callbacks) > 0 for doubt in self._doubts)

    def _settle_doubt(self, rows: list[tuple[bytes, bytes]], first: int, reached: int) -> None:
        """Account for the rows that the scan has just read from these leaves."""
        doubt, buffer = self._doubts[0], self._shared.store.buffer
        for key, stored in rows:
            # Damage can mislead a search but not a scan.
            if doubt.lo <= key < doubt.hi and buffer.get(key) not in (stored, b""):
                buffer.report_wrong_result(WRONG_RECORDS)
        if first <= doubt.verified_to < reached:
            doubt.verified_to = reached
        if doubt.verified_to >= doubt.end:
            self._scanner.stop()
            for callback in self._doubts.popleft().callbacks:
                callback()

    def check_quarantine(self) -> None:
        """Schedule the recomputation of the Merkle leaves that contain newly damaged records."""
        self._mark_damaged_leaves()
        if self.trees.stale_count:
            self._background.wake(self)

    def _mark_damaged_leaves(self, just_read: range = range(0)) -> None:
        """``just_read`` are the leaves of a read in which the scan itself has found the damage.

        That read has omitted the damaged records, so the scan of a stale leaf need not start again.
        New starts would never end if there are more such records than the quarantine holds.
        """
        for key in self._damaged_keys:
            if key[:1] == SPACE_RECORDS:
                self._records.table_stats.on_damaged(key)
                leaf = leaf_of(key)
                if not (leaf in just_read and self.trees.stale[leaf]):
                    self.trees.mark_stale(leaf)
            elif key[:1] == SPACE_DUE:
                self._records.due.rebuild_at = b""
        self._damaged_keys.clear()

    @property
    def _may_verify(self) -> bool:
        """Whether the verification pass is unfinished, and need not wait for catching up."""
        return self._verified_to < LEAVES and (
            not self._catch_up.count or self._shared.env.now >= self._verify_by
        )

    def on_timer(self) -> None:
        """Start verifying the records in the next block of Merkle tree leaves.

        If an earlier scan is unfinished, for example because the storage engine failed, resume that
        scan.
        """
        shared = self._shared
        if self._scanner.done and not (self.trees.stale_count or self._doubts):
            if self._records.table_stats.is_estimate:
                self._records.table_stats.reset_counts()
            elif not self._has_refined_bitmaps:
                # This can cost a pass over all records, so it happens only once after each start.
                self._has_refined_bitmaps = True
                self._records.table_stats.refine_bitmaps()
            if self._scrub_at >= LEAVES and self._other_rows.done and not shared.store.volatile:
                self._other_rows.begin(SPACE_HINTS, BEYOND_DUE)
            self._scrub_at %= LEAVES
            self._scrub_until = min(self._scrub_at + SCRUB_LEAVES, LEAVES)
            self._begin(self._scrub_at, self._scrub_until)
        self._background.wake(self)

    def _begin(self, first: int, end: int) -> None:
        self._scanner.begin(leaf_start(first), leaf_start(min(end, LEAVES)))
        self.trees.begin_scan(first)

    @override
    def work_for(self, allowance: int) -> int:
        shared = self._shared
        trees, scanner, table_stats = self.trees, self._scanner, self._records.table_stats
        self._mark_damaged_leaves()  # Another reader may have found damage behind the scan.
        if self._doubts:
            if scanner.done:
                self._begin(self._doubts[0].verified_to, self._doubts[0].end)
        elif scanner.done or (trees.stale_count and not trees.stale[self._leaf]):
            stale = trees.first_stale(0) if trees.stale_count else NO_LEAF
            if stale != NO_LEAF:
                # Recompute only up to the next Merkle leaf that is still valid, so that one damaged
                # record does not cause a scan of all records.
                known = trees.stale.find(0, stale)
                self._begin(stale, known if known >= 0 else LEAVES)
            elif table_stats.is_partial:
                self._begin(leaf_of(table_stats.counted_to + b"\0\0"), LEAVES)
            elif self._may_verify:
                self._begin(self._verified_to, LEAVES)
            elif self._scrub_at < self._scrub_until:
                self._begin(self._scrub_at, self._scrub_until)
            else:
                return self._read_other_rows(allowance)
        if not scanner.prefetch():
            return allowance
        first, start = self._leaf, scanner.at
        until = min(scanner.end, leaf_start(min(first + STEP_LEAVES, LEAVES)))
        noted = len(shared.store.buffer.read_scans)
        try:
            rows = scanner.read(min(ROWS_MAX, allowance // RECORD_READ + 1), until)
        except EngineFailed:
            # The storage engine has failed. Stop for now, and let the next timer resume the scan.
            scanner.stop()
            if self._doubts and shared.store.buffer.damage:
                self._settle_doubt([], 0, LEAVES)  # The node runs on files that it cannot verify.
            return 0
        del shared.store.buffer.read_scans[noted:]  # The rows are verified here.
        if self._damaged_keys:
            self._mark_damaged_leaves(range(*leaves_between(start, scanner.at)))
        if not self._doubts:
            self._note_scrubbed(start if first else b"", scanner.at)
        wrong = trees.add_scanned(rows, scanner.at)
        reached = LEAVES if scanner.at >= SPACE_HINTS else self._leaf
        if first <= self._verified_to < reached:
            self._verified_to = reached
        if first <= self._scrub_at < reached:
            # Pass only verified leaves, because stale leaves or a stop interrupt a scan.
            self._scrub_at = min(reached, self._scrub_until)
        if wrong:
            self._on_wrong_leaves(first, reached)
        wrong += table_stats.scanned(rows, start, scanner.at)
        if wrong:
            self._is_summary_outdated = shared.store.summaries is not None
            shared.env.counters.leaves_mended += wrong
            shared.env.report("leaves_mended", count=wrong, first_leaf=first)
        if missing := self._records.restore_missing_rows(rows):
            shared.env.report("due_rows_restored", count=missing, first_leaf=first)
        shared.env.counters.records_scanned += len(rows)
        settled = (LEAVES if scanner.done else self._leaf) - first
        if self._doubts:
            self._settle_doubt(rows, first, reached)
        return scanner.cost + (min(settled, STEP_LEAVES) >> LEAVES_SHIFT)

    def _read_other_rows(self, allowance: int) -> int:
        """Read rows that are not records. The write buffer reports any damage that it meets."""
        scanner = self._other_rows
        if scanner.done or self._verified_to < LEAVES:
            return 0
        if not scanner.prefetch():
            return allowance
        start = scanner.at
        try:
            scanner.read(min(ROWS_MAX, allowance // RECORD_READ + 1))
        except EngineFailed:
            scanner.stop()
        self._note_scrubbed(start, scanner.at)
        return scanner.cost

    def _note_scrubbed(self, lo: bytes, hi: bytes) -> None:
        if self.scrubbed is not None:
            if self.scrubbed and self.scrubbed[-1][0] <= lo <= self.scrubbed[-1][1] <= hi:
                lo = self.scrubbed.pop()[0]
            self.scrubbed.append((lo, hi))

    def _on_wrong_leaves(self, first: int, end: int) -> None:
        """Repeat the work that relied on a range of leaves, of which some were wrong."""
        self._shared.store.buffer.report_wrong_result(WRONG_RECORDS)
        shift = self._shared.ring.shift
        for partition in range(first >> shift, (end - 1 >> shift) + 1):
            self._catch_up.on_record_damaged(partition)
        # A change that the leaves have missed is probably missing from the counts too.
        self._records.table_stats.is_estimate = True

    @property
    def _leaf(self) -> int:
        """The Merkle leaf that contains the next key to read."""
        return leaf_of(self._scanner.at + b"\0\0")
