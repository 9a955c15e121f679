"""The records of a log, merged by key in a temporary file, on top of the records of a base."""

from array import array
from collections.abc import Callable, Collection, Iterable, Iterator
from itertools import chain
from typing import Final

from kvorum.backup.continuous.log_file import Row
from kvorum.backup.formats.data_file import BackupRow, LeafSnapshot
from kvorum.backup.formats.leaf_index import LeafIndex
from kvorum.backup.scratch import Scratch
from kvorum.model.merkle import LEAVES, leaf_of, leaf_start
from kvorum.model.records.merge import merge
from kvorum.model.records.record import LWW, entry_counter, head_of, supersedes_at, values_offset
from kvorum.model.records.version_vector import ACTOR_BYTES, DOT_BYTES

OFFSET_BITS: Final = 64
SCHEMA: Final = "CREATE TABLE records (key PRIMARY KEY, partition_key, record)"
MERGE: Final = """
    INSERT INTO records VALUES (?, ?, ?)
    ON CONFLICT (key) DO UPDATE SET record = merge(record, excluded.record)
"""
RANGE: Final = "SELECT * FROM records WHERE key >= ? AND key < ? ORDER BY key"

ReadLeaf = Callable[[LeafSnapshot], Iterator[BackupRow]]


def merge_logged(old: bytes, new: bytes) -> bytes:
    """Like ``merge``, but much faster in the usual case that ``new`` simply overwrites ``old``."""
    if not (old[1] | new[1]) & LWW and head_of(new)[-1] == 1 and supersedes_at(new, 0, old, 0):
        # Having seen more is not enough, because ``old`` may be the reap note of the same value.
        start = values_offset(new)
        dot = new[start : start + DOT_BYTES]
        if entry_counter(old, dot[:ACTOR_BYTES]) < int.from_bytes(dot[ACTOR_BYTES:], "big"):
            return new
    return merge(old, new)


class Overlay:
    """A base and the logged records that have been added to it, by Merkle tree leaf."""

    def __init__(
        self,
        contents: LeafIndex,
        read: ReadLeaf,
        merge: Callable[[bytes, bytes], bytes] | None = None,
    ) -> None:
        self._merge = merge or merge_logged
        self._base = contents
        self._read = read
        self._scratch: Scratch | None = None
        self._is_changed = bytearray(LEAVES)

    def add(self, rows: Collection[Row]) -> None:
        if rows:
            self._scratch = self._scratch or Scratch(SCHEMA, merge=self._merge)
            self._scratch.write(MERGE, rows)
            for row in rows:
                self._is_changed[leaf_of(row[0])] = True

    def clear(self) -> None:
        """Forget the records that were added."""
        self.close()
        self._scratch, self._is_changed = None, bytearray(LEAVES)

    def start_from(self, other: "Overlay") -> None:
        """Copy the records that were added to another overlay into this empty one."""
        assert self._scratch is None
        if other._scratch is not None:
            self._scratch = Scratch(SCHEMA, merge=self._merge)
            other._scratch.copy_to(self._scratch)
            self._is_changed[:] = other._is_changed

    def logged(self, key: bytes) -> BackupRow | None:
        """Return the merge of the records that were added for a key."""
        return next(self._logged_between(key, key + b"\0"), None)

    def _logged_between(self, low: bytes, high: bytes) -> Iterator[BackupRow]:
        rows = () if self._scratch is None else self._scratch.read(RANGE, low, high)
        return map(BackupRow._make, rows)

    def changed_leaves(self) -> Iterator[int]:
        """Yield the leaves to which records were added."""
        leaf = -1
        while (leaf := self._is_changed.find(True, leaf + 1)) >= 0:
            yield leaf

    def leaves(self) -> Iterable[int]:
        new = (leaf for leaf in self.changed_leaves() if not self._base.has(leaf))
        return self.in_file_order(chain(new, (snapshot.leaf for snapshot in self._base)))

    def in_file_order(self, leaves: Iterable[int]) -> Iterable[int]:
        """Sort leaves so that the base's files are read sequentially."""
        return array("H", sorted(leaves, key=self._position))

    def _position(self, leaf: int) -> int:
        snapshot = self._base.get(leaf)
        return leaf if snapshot is None else (snapshot.file + 1) << OFFSET_BITS | snapshot.offset

    def leaves_with(self, other: "Overlay") -> list[int]:
        """Return the leaves of both overlays, so that each pair of files is read only once."""
        return sorted(
            dict.fromkeys(chain(self.leaves(), other.leaves())),
            key=lambda leaf: (
                self._position(leaf) >> OFFSET_BITS,
                other._position(leaf) >> OFFSET_BITS,
            ),
        )

    def shares_leaf(self, other: "Overlay", leaf: int) -> bool:
        """Return whether it is known without reading that both have the same records in a leaf."""
        if self._is_changed[leaf] or other._is_changed[leaf]:
            return False
        mine, theirs = self._base.get(leaf), other._base.get(leaf)
        return mine is not None and theirs is not None and mine.hash == theirs.hash

    def base_rows(self, leaf: int) -> Iterator[BackupRow]:
        snapshot = self._base.get(leaf)
        return iter(()) if snapshot is None else self._read(snapshot)

    def rows(self, leaf: int) -> Iterator[BackupRow]:
        """Yield the records of a leaf in key order. Raises ``BackupDamaged``."""
        rows = self._merged_rows(leaf) if self._is_changed[leaf] else self.base_rows(leaf)
        # A reap note, or concurrent removals from a set, can leave a record without any value. It
        # stands for an absent key.
        return (row for row in rows if head_of(row.record)[-1])

    def _merged_rows(self, leaf: int) -> Iterator[BackupRow]:
        logged = self._logged_between(leaf_start(leaf), leaf_start(leaf + 1))
        new = next(logged, None)
        for old in self.base_rows(leaf):
            while new is not None and new.engine_key < old.engine_key:
                yield new
                new = next(logged, None)
            if new is not None and new.engine_key == old.engine_key:
                yield BackupRow(
                    old.engine_key, old.partition_key, self._merge(old.record, new.record)
                )
                new = next(logged, None)
            else:
                yield old
        if new is not None:
            yield new
            yield from logged

    def close(self) -> None:
        if self._scratch is not None:
            self._scratch.close()
