"""Keeps the vectors of recently searched keys in memory, within ``vector_cache_bytes_max``.

A write only notes its key in the cached set, and the next search reads the record again. Nothing
here is stored, so a restarted node or a new owner reads the entries when they are first searched.
"""

from collections.abc import Callable
from typing import Final

from kvorum.dynamodb.operations.vectors.vector_set import VectorSet
from kvorum.model.key_hashing import SORT_KEY_OFFSET, table_id_of
from kvorum.protocol.core import Core

# A set is evicted only after it has been unused for this long. Otherwise the shards of an index
# that does not quite fit would evict each other, and every search would read all of them again.
EVICTABLE_AFTER_US: Final = 10_000_000
# A set is discarded if its changed keys outnumber its rows by more than this.
EXTRA_CHANGES_MAX: Final = 8


class CachedSet:
    """The rows of one partition key of an index, as they were before the writes in ``changed``."""

    def __init__(self, dimensions: int) -> None:
        self.vectors = VectorSet(dimensions)
        self.changed: dict[bytes, None] = {}  # Engine keys.
        self.is_loaded = False
        self.is_in_use = False
        self.used_at = 0
        self.counted_bytes = 0  # This set's share of ``VectorCache.size_bytes``.


class VectorCache:
    """The cached sets of one node, by the common prefix of their engine keys."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._sets: dict[bytes, CachedSet] = {}  # The least recently used set comes first.
        self._observed: dict[bytes, None] = {}  # Table ids.
        self.size_bytes = 0

    def acquire(self, prefix: bytes, dimensions: int) -> CachedSet:
        """Return a set, which may be new. It is not evicted until it has been released."""
        table_id = table_id_of(prefix)
        if table_id not in self._observed:
            self._observed[table_id] = None
            self._core.records.add_observer(table_id, self._on_write)
        cached = self._sets.pop(prefix) if prefix in self._sets else CachedSet(dimensions)
        self._sets[prefix] = cached
        cached.is_in_use = True
        return cached

    def release(self, prefix: bytes, cached: CachedSet, is_complete: bool) -> None:
        """Keep a set for the next search if it has all rows, and otherwise discard it."""
        cached.is_in_use, cached.used_at = False, self._core.env.now
        if not is_complete and self.has(prefix, cached):
            self._discard(prefix)

    def has(self, prefix: bytes, cached: CachedSet) -> bool:
        """Return whether a set still learns of all writes."""
        return self._sets.get(prefix) is cached

    def make_room(self, cached: CachedSet) -> bool:
        """Count the current size of a set that is in use, and return whether the set fits."""
        self.size_bytes += cached.vectors.size_bytes - cached.counted_bytes
        cached.counted_bytes = cached.vectors.size_bytes
        excess = self.size_bytes - self._core.config.vector_cache_bytes_max
        evicted: list[bytes] = []
        for prefix, other in self._sets.items():
            if other.is_in_use:
                continue
            if excess <= 0 or self._core.env.now - other.used_at < EVICTABLE_AFTER_US:
                break
            evicted.append(prefix)
            excess -= other.counted_bytes
        for prefix in evicted:
            self._discard(prefix)
        return excess <= 0

    def discard_where(self, is_affected: Callable[[bytes], bool]) -> None:
        """Discard the sets with the chosen prefixes. Searches that are using them fail."""
        for prefix in list(filter(is_affected, self._sets)):
            self._discard(prefix)

    def on_dropped(self, table_id: bytes) -> None:
        if table_id in self._observed:
            del self._observed[table_id]
            self._core.records.remove_observer(table_id, self._on_write)
            self.discard_where(lambda prefix: table_id_of(prefix) == table_id)

    def _discard(self, prefix: bytes) -> None:
        self.size_bytes -= self._sets.pop(prefix).counted_bytes

    def _on_write(self, key: bytes) -> None:
        prefix = key[:SORT_KEY_OFFSET]
        cached = self._sets.get(prefix)
        if cached is None:
            return
        cached.changed[key] = None
        if not cached.is_in_use and len(cached.changed) > len(cached.vectors) + EXTRA_CHANGES_MAX:
            self._discard(prefix)
