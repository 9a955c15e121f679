"""Compares the Merkle leaves and table statistics that a store has recovered with a full rescan."""

from kvorum.model.key_hashing import SPACE_HINTS, SPACE_RECORDS
from kvorum.model.merkle import LEAVES, MerkleTrees
from kvorum.protocol.replicas.record_summary import load_summary
from kvorum.protocol.replicas.table_stats import TableStatsIndex
from kvorum.storage.store import Store


def assert_summary_matches_records(store: Store, may_lack_counts: bool = False) -> int:
    """Check the summary of a store that was just opened, and return the number of records."""
    assert store.summary is not None, "the store would have to read all records"
    trees, table_stats = MerkleTrees(), TableStatsIndex()
    load_summary(store.summary, trees, table_stats)
    scanned_trees, scanned_stats = MerkleTrees(), TableStatsIndex()
    start, count = SPACE_RECORDS, 0
    while rows := store.scan(start, SPACE_HINTS, 1000):
        for key, stored in rows:
            scanned_trees.change(key, None, stored)
            scanned_stats.change(key, None, stored)
            assert table_stats.finds(key), "a scan of the table would miss a record"
        start, count = rows[-1][0] + b"\0", count + len(rows)
    assert not trees.stale_count
    assert trees.hash_of(0, LEAVES) == scanned_trees.hash_of(0, LEAVES), "the leaves are wrong"
    assert table_stats.is_exact or may_lack_counts
    assert table_stats.agrees_with(scanned_stats), "the counts are wrong"
    return count
