"""The Merkle leaves in which a partition's only owner has lost records that it cannot name.

If a leaf's records do not add up to its hash, any of them may be outdated, and any other key of the
leaf may have had a record. No other replica can supply the truth, so ``health/store_check.py`` sets
the records aside and marks the leaf as **lost**. A key of such a leaf that has no record is then
treated like a corrupt record: reads are refused, and a put or delete replaces it. Scans that touch
the leaf are incomplete.

The marks last until an operator accepts the loss with ``kvorum aside discard --all``.
"""

from typing import Final

from xxhash import xxh3_128_digest

from kvorum.model.keyspace import BEYOND_DOUBTS, KEY_DOUBTS
from kvorum.model.merkle import leaf_of, leaf_start
from kvorum.storage.store import Store

LEAF_NUMBER_BYTES: Final = 2


class LostLeaves:
    """The lost leaves of one store."""

    __slots__ = ("_store", "numbers")

    def __init__(self, store: Store) -> None:
        self._store = store
        stored = store.get(KEY_DOUBTS) or b""
        self.numbers: dict[int, None] = {
            int.from_bytes(stored[at : at + LEAF_NUMBER_BYTES], "big"): None
            for at in range(0, len(stored), LEAF_NUMBER_BYTES)
        }

    def add(self, leaves: list[int]) -> None:
        self.numbers.update(dict.fromkeys(leaves))
        encoded = [leaf.to_bytes(LEAF_NUMBER_BYTES, "big") for leaf in self.numbers]
        self._store.put(KEY_DOUBTS, b"".join(encoded))

    def clear(self) -> None:
        if self.numbers:
            self.numbers = {}
            self._store.drop_range(KEY_DOUBTS, BEYOND_DOUBTS)

    def may_have_lost(self, key: bytes) -> bool:
        """Return whether a key that has no record may have had one."""
        return leaf_of(key) in self.numbers and not self._store.get(_removal_key(key))

    def on_removed(self, key: bytes) -> None:
        """Remember that a key is really absent, for example because its tombstone was reaped."""
        if leaf_of(key) in self.numbers:
            self._store.put(_removal_key(key), b"\x01")

    def starts_between(self, lo: bytes, hi: bytes) -> list[bytes]:
        """Return the first key that each lost leaf has in a range of engine keys."""
        return [
            max(lo, leaf_start(leaf))
            for leaf in self.numbers
            if leaf_start(leaf) < hi and lo < leaf_start(leaf + 1)
        ]


def _removal_key(key: bytes) -> bytes:
    return KEY_DOUBTS + xxh3_128_digest(key)
