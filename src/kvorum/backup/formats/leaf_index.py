"""The leaf snapshots of one backup, in a tenth of the memory that a dict of them would take."""

from array import array
from collections.abc import Iterable, Iterator
from struct import Struct
from typing import Final

from kvorum.backup.formats.data_file import LeafSnapshot
from kvorum.model.merkle import LEAVES

ENTRY: Final = Struct("<HHIQQQ")  # The fields of a ``LeafSnapshot``, as an index file has them.


class LeafIndex:
    """At most one snapshot for each Merkle tree leaf, in the order in which they were added."""

    def __init__(self, snapshots: Iterable[LeafSnapshot] = ()) -> None:
        self.packed = bytearray()
        self._ends = array("I", [0]) * LEAVES  # Where each leaf's entry ends, or 0 if it has none.
        for snapshot in snapshots:
            self.add(snapshot)

    def add(self, snapshot: LeafSnapshot) -> None:
        assert not self._ends[snapshot.leaf]
        self.packed += ENTRY.pack(*snapshot)
        self._ends[snapshot.leaf] = len(self.packed)

    def has(self, leaf: int) -> bool:
        return bool(self._ends[leaf])

    def get(self, leaf: int) -> LeafSnapshot | None:
        end = self._ends[leaf]
        return LeafSnapshot._make(ENTRY.unpack_from(self.packed, end - ENTRY.size)) if end else None

    def __iter__(self) -> Iterator[LeafSnapshot]:
        return map(LeafSnapshot._make, ENTRY.iter_unpack(self.packed))

    def __len__(self) -> int:
        return len(self.packed) // ENTRY.size
