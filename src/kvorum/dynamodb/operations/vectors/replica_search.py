"""Selects the best entries of one search key or shard from this node's replica.

The search first brings the cached set up to date, and ends that work in a step in which no change
is left. The set then equals the store at one instant, and stays as it is while it is scored. An
item whose entry is replaced during the search can therefore not be missed.

If the set does not fit into the cache, its rows are scored and discarded as they are read. The
search then sees every entry that exists at that instant, and some outdated ones.
"""

from collections.abc import Callable, Generator, Sequence
from functools import partial
from itertools import islice
from typing import Final, TypeAlias

import msgspec

from kvorum.dynamodb.operations.expressions.placeholders import Placeholders
from kvorum.dynamodb.operations.schema.attribute_values import Item
from kvorum.dynamodb.operations.store.index_maintenance import DIGEST_BYTES
from kvorum.dynamodb.operations.store.vector_entries import FLOAT_BYTES
from kvorum.dynamodb.operations.vectors.cache import CachedSet, VectorCache
from kvorum.dynamodb.operations.vectors.conditions import parse_search_condition
from kvorum.dynamodb.operations.vectors.scoring import Scorer
from kvorum.dynamodb.operations.vectors.vector_set import Block, VectorSet
from kvorum.features.atomic.mutations import is_alive
from kvorum.model.key_hashing import SORT_KEY_OFFSET
from kvorum.model.records.record import HEAD_BYTES, Value
from kvorum.model.records.stored_record import record_of
from kvorum.protocol.core import Core
from kvorum.protocol.requests.range_chunks import end_of_key
from kvorum.storage.prefetch import Wait
from kvorum.wire.messages.vectors import VectorQuery, VectorResponse

CHANGES_PER_STEP: Final = 16
FILTER_RESULTS_MAX: Final = 4096  # How many results of the condition one search remembers.

# Between steps, a search yields None, or a function that starts the disk reads of its next step.
Prefetch: TypeAlias = Callable[[Wait], object] | None


class Declined(Exception):
    """This replica cannot serve the search. The text completes a sentence about the node."""


class _Entry(msgspec.Struct):
    """The parts of a stored ``IndexEntry`` that a search needs."""

    key: msgspec.Raw
    content: bytes


_decode_entry: Final = msgspec.json.Decoder(_Entry).decode
_decode_item: Final = msgspec.json.Decoder(Item).decode


class ReplicaSearch:
    """One ``VectorQuery`` on one owner. Only one search at a time may use a cached set."""

    def __init__(self, core: Core, cache: VectorCache, query: VectorQuery, scorer: Scorer) -> None:
        self._core = core
        self._cache = cache
        self._query = query
        self._scorer = scorer
        self._dimensions = len(query.vector) // FLOAT_BYTES
        self._skipped = set(query.skipped)
        self._condition = None
        if query.condition:
            placeholders = Placeholders(query.names, query.values)
            self._condition = parse_search_condition(query.condition, placeholders)
        self._filter_results: dict[bytes, bool] = {}
        self._fits = True  # False once rows have been discarded for lack of memory.
        self._rows_read = self._rows_scored = 0

    def run(self) -> Generator[Prefetch, None, VectorResponse]:
        """Run the search in short steps. Raises ``Declined`` or ``EngineFailed``."""
        query, is_complete = self._query, False
        cached = self._cache.acquire(query.prefix, self._dimensions)
        try:
            if not cached.is_loaded:
                yield from self._load(cached)
            yield from self._apply_changes(cached)
            yield from self._score(cached.vectors)
            self._check_cached(cached)
            is_complete = self._fits
        finally:
            self._cache.release(query.prefix, cached, is_complete)
        return VectorResponse(query.query_id, self._scorer.best, self._rows_scored, self._rows_read)

    def _load(self, cached: CachedSet) -> Generator[Prefetch, None, None]:
        chunks, buffer = self._core.replica_handler.chunks, self._core.store.buffer
        start, end = self._query.prefix, end_of_key(self._query.prefix)
        while start < end:
            yield partial(chunks.prefetch, start, end, False) if buffer.is_cold else None
            chunk = chunks.read(start, end, False, False)
            if chunk.damaged:
                raise Declined("has a damaged record")
            for key, stored in chunk.stored_records.items():
                self._apply(cached.vectors, key, stored)
            start = chunk.end
            yield from self._make_room(cached)
        cached.is_loaded = True

    def _apply_changes(self, cached: CachedSet) -> Generator[Prefetch, None, None]:
        left = len(cached.changed)
        while cached.changed:
            # Take more keys than have arrived since the last step, so that the loop ends.
            arrived = max(0, len(cached.changed) - left)
            keys = list(islice(cached.changed, CHANGES_PER_STEP + arrived))
            left = len(cached.changed) - len(keys)
            if self._core.store.buffer.is_cold:
                yield partial(self._prefetch, keys)
            for key in keys:
                del cached.changed[key]
                self._apply(cached.vectors, key, self._core.records.get(key))
            is_current = not cached.changed
            yield from self._make_room(cached)
            if is_current:
                return
            yield None

    def _prefetch(self, keys: list[bytes], wait: Wait) -> None:
        for key in keys:
            self._core.store.buffer.prefetch(key, wait, self._core.env.now)

    def _apply(self, vectors: VectorSet, key: bytes, stored: bytes | None) -> None:
        """Add or remove the row of a record. An entry that has expired is merely outdated."""
        self._rows_read += 1
        if stored == b"":
            raise Declined("has a damaged record")
        if stored is None or not is_alive(record := record_of(stored)):
            vectors.discard(key[SORT_KEY_OFFSET:])
            return
        entry, width = _decode_entry(Value(record[HEAD_BYTES:]).data), vectors.vector_bytes
        row = key[SORT_KEY_OFFSET:], bytes(entry.key), entry.content[width:]
        vectors.add(row, entry.content[:width])

    def _make_room(self, cached: CachedSet) -> Generator[Prefetch, None, None]:
        """Score and discard the rows if they do not fit into the cache."""
        self._check_cached(cached)
        if self._cache.make_room(cached) and (self._fits or len(cached.vectors.blocks) < 2):
            return
        self._fits = False
        yield from self._score(cached.vectors)
        self._check_cached(cached)
        cached.vectors = VectorSet(self._dimensions)
        self._cache.make_room(cached)

    def _check_cached(self, cached: CachedSet) -> None:
        if not self._cache.has(self._query.prefix, cached):
            raise Declined("has lost its replica during the search")

    def _score(self, vectors: VectorSet) -> Generator[Prefetch, None, None]:
        for block in vectors.blocks:
            offsets = self._eligible(block)
            self._rows_scored += len(block.rows)
            if offsets:
                yield from self._scorer.add(block, offsets)
            else:
                yield None

    def _eligible(self, block: Block) -> Sequence[int]:
        """Return the offsets of the rows that meet the condition, and are not to be skipped."""
        if self._condition is None and not self._skipped:
            return range(len(block.rows))
        return [
            offset
            for offset, (sort_key, _, filters) in enumerate(block.rows)
            if (self._condition is None or self._meets_condition(filters))
            and sort_key[:DIGEST_BYTES] not in self._skipped
        ]

    def _meets_condition(self, filters: bytes) -> bool:
        result = self._filter_results.get(filters)
        if result is None:
            assert self._condition is not None
            result = self._condition.holds(_decode_item(filters) | self._query.search_key)
            if len(self._filter_results) < FILTER_RESULTS_MAX:
                self._filter_results[filters] = result
        return result
