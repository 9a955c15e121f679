"""Keeps backups incremental although they omit the internal tables of consumers.

A node's hash of a Merkle tree leaf covers all records of the leaf, whereas the hash of a leaf
snapshot covers only the records that were saved. If they differ, an **alias** says which snapshot
stands for the node's hash, so that the next backup does not copy the leaf again.

The aliases of a folder are in one file, which is compressed and checksummed like an index delta:

    alias  u16 leaf | u64 hash at the node | u64 hash of the snapshot, or 0 if it has no records

No backup depends on this file. If it is missing or damaged, the affected leaves are copied again.
"""

from collections.abc import Iterable, Mapping
from struct import Struct
from time import monotonic
from typing import Final

from kvorum.backup.formats.data_file import BackupDamaged, LeafSnapshot, empty_snapshot
from kvorum.backup.formats.index_file import compress_with_checksum, read_checked
from kvorum.backup.repository import BackupRepository
from kvorum.backup.stores.files import ALIASES

# New aliases are saved this often, so that a backup that is killed need not start over.
SAVE_INTERVAL_SECONDS: Final = 30.0

_alias: Final = Struct("<HQQ")

SnapshotId = tuple[int, int]  # A leaf and a hash of its records.


class LeafAliases:
    """The aliases of one backup folder."""

    def __init__(self, repository: BackupRepository) -> None:
        self._repository = repository
        self._path = repository.path / ALIASES
        try:
            self._saved = read_checked(self._path)
        except (BackupDamaged, PermissionError):
            self._saved = b""
        self._targets = {
            (leaf, node_hash): target for leaf, node_hash, target in _alias.iter_unpack(self._saved)
        }
        self._in_use: set[SnapshotId] = set()
        self._save_at = monotonic() + SAVE_INTERVAL_SECONDS

    def resolve(self, known: Mapping[SnapshotId, LeafSnapshot]) -> dict[SnapshotId, LeafSnapshot]:
        """Return the snapshot for each alias, unless that snapshot is no longer available."""
        return {
            (leaf, node_hash): known[leaf, target] if target else empty_snapshot(leaf)
            for (leaf, node_hash), target in self._targets.items()
            if not target or (leaf, target) in known
        }

    def add(self, node_hash: int, snapshot: LeafSnapshot) -> None:
        """Record the hash that a leaf had at the node from which a snapshot was copied."""
        if node_hash != snapshot.hash:
            self._targets[snapshot.leaf, node_hash] = snapshot.hash
            if monotonic() >= self._save_at:
                self.save()

    def mark_in_use(self, reported: Iterable[SnapshotId]) -> None:
        """Record the leaf hashes that the owners have now."""
        if self._targets:
            self._in_use.update(reported)

    def remove_unused(self) -> None:
        """Remove the aliases for hashes that no owner has. Call this after the last partition."""
        self._targets = {key: self._targets[key] for key in self._targets if key in self._in_use}

    def save(self) -> None:
        """Write the file if the aliases have changed. Raises ``OSError``."""
        packed = b"".join([_alias.pack(*key, target) for key, target in self._targets.items()])
        if packed != self._saved:
            self._repository.write(self._path, compress_with_checksum(packed))
            self._saved = packed
        self._save_at = monotonic() + SAVE_INTERVAL_SECONDS
