"""Lets threads read the entries of Raft logs ahead, while the store waits for its disk."""

from typing import Final

from kvorum.features.atomic.raft.entry import log_key
from kvorum.storage.prefetch import Wait
from kvorum.storage.scan_window import Scan
from kvorum.storage.store import Store

PREFETCHED_ENTRIES: Final = 256
PREFETCHED_BYTES: Final = 128 << 10


def prefetch_entries(
    store: Store,
    partition: int,
    first: int,
    wait: Wait | None = None,
    count: int = PREFETCHED_ENTRIES,
) -> bool:
    """Return whether some entries from the index ``first`` on are in memory. If not, read them."""
    prefetcher = store.buffer.prefetcher
    if prefetcher is None or not store.buffer.is_cold:
        return True
    run = (log_key(partition, first), log_key(partition, (1 << 64) - 1))
    return prefetcher.fetch_scan(Scan([run], count, False, PREFETCHED_BYTES), wait)
