"""Tracks the corrupt records that this node has replaced with those of another owner.

The other owner may lag behind the log, and so may have supplied an old version. If the log no
longer has the key's entry, only anti-entropy with the remaining owners can show that. Until then, a
leader treats the record as corrupt. It does not wait for owners that it cannot reach.
"""

from kvorum.protocol.core import Core


class ReplacedRecords:
    """The keys whose records may be older than the entries that this node has applied."""

    __slots__ = ("_core", "_keys")

    def __init__(self, core: Core) -> None:
        self._core = core
        self._keys: dict[int, set[bytes]] = {}  # By partition.

    def add(self, partition: int, key: bytes) -> None:
        self._keys.setdefault(partition, set()).add(key)

    def is_in_doubt(self, partition: int, key: bytes) -> bool:
        return self._awaits_owner(partition) and key in self._keys[partition]

    def has_any_in_doubt(self, partition: int, low: bytes, high: bytes) -> bool:
        return self._awaits_owner(partition) and any(
            low <= key < high for key in self._keys[partition]
        )

    def _awaits_owner(self, partition: int) -> bool:
        """Return whether a partition has keys in doubt. Forget those that have been compared."""
        if partition not in self._keys:
            return False
        awaited = self._core.partitions.get(partition).awaited
        if not awaited:
            del self._keys[partition]
        return any(self._core.env.reaches(member) for member in awaited)
