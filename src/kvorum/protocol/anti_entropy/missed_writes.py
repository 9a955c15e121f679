"""Remembers the keys that this node writes while another replica of them is unavailable.

A Merkle diff reads all records of each leaf that differs, so its cost grows with the size of the
store. After an outage, a diff therefore first compares and repairs only the remembered keys.
Nearly all leaves are then equal, and the cost depends only on the number of missed writes.

Every replica remembers the keys of all its writes, whether they come from a put, a Raft log, a
restore or another region. Unlike a hint, a remembered key is never needed for correctness and does
not count toward a quorum. The keys are kept only in memory, up to ``missed_keys_bytes_max``. The
diff finds all other differences by comparing records.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Final

from kvorum.base.thresholds import MISSED_KEYS_BYTES_MAX
from kvorum.model.merkle import leaf_of
from kvorum.protocol.replicas.record_store import RecordStore
from kvorum.protocol.shared_state import SharedState

KEY_OVERHEAD_BYTES: Final = 80  # The memory that a remembered key takes beyond its length.
# The total length of the keys that one query compares. Between regions, where round trips are slow,
# queries are larger.
QUERY_KEY_BYTES: Final = 16 << 10
REMOTE_QUERY_KEY_BYTES: Final = 128 << 10


class MissedWrites:
    """The keys that each peer may have missed, grouped by their block of Merkle leaves."""

    def __init__(
        self,
        shared: SharedState,
        records: RecordStore,
        peers: Mapping[int, tuple[int, ...]],
        block_shift: int,
    ) -> None:
        """``peers`` has the members with which this node compares each partition."""
        self._records = records
        self._peers = peers
        self._ring = shared.ring
        self._partition_shift = shared.ring.shift
        self._block_shift = block_shift
        self._bytes_max = shared.config.missed_keys_bytes_max
        self._unavailable: Collection[int] = ()
        self._keys: dict[int, dict[int, dict[bytes, None]]] = {}  # By member and block.
        self.bytes = 0

    def set_unavailable(self, members: Collection[int]) -> None:
        """Remember the keys of all further writes for exactly these members."""
        self._unavailable = members
        self._records.observe_all_tables(self._on_write if members else None)

    def _on_write(self, key: bytes) -> None:
        leaf, size = leaf_of(key), len(key) + KEY_OVERHEAD_BYTES
        for member in self._peers.get(leaf >> self._partition_shift, ()):
            if member in self._unavailable and not MISSED_KEYS_BYTES_MAX.note(
                self.bytes + size > self._bytes_max
            ):
                keys = self._keys.setdefault(member, {}).setdefault(leaf >> self._block_shift, {})
                if key not in keys:
                    keys[key] = None
                    self.bytes += size

    def count(self, member: int) -> int:
        """Return the number of keys that are remembered for a member."""
        return sum(map(len, self._keys.get(member, {}).values()))

    def next_keys(self, member: int, blocks: Iterable[int]) -> list[bytes]:
        """Return as many of a member's keys in these blocks as one query should compare."""
        by_block = self._keys.get(member, {})
        room = REMOTE_QUERY_KEY_BYTES if self._ring.is_remote(member) else QUERY_KEY_BYTES
        keys: list[bytes] = []
        for block in blocks:
            for key in by_block.get(block, ()):
                keys.append(key)
                room -= len(key)
                if room <= 0:
                    return keys
        return keys

    def forget_keys(self, member: int, keys: list[bytes]) -> None:
        by_block = self._keys.get(member, {})
        for key in keys:
            block = leaf_of(key) >> self._block_shift
            if key in by_block.get(block, ()):
                self.bytes -= len(key) + KEY_OVERHEAD_BYTES
                del by_block[block][key]
                if not by_block[block]:
                    del by_block[block]

    def forget_blocks(self, member: int, blocks: Iterable[int]) -> None:
        if by_block := self._keys.get(member):
            for block in blocks:
                keys = by_block.pop(block, {})
                self.bytes -= sum(map(len, keys)) + len(keys) * KEY_OVERHEAD_BYTES

    def forget_partition(self, member: int, partition: int) -> None:
        shift = self._partition_shift - self._block_shift
        self.forget_blocks(member, range(partition << shift, partition + 1 << shift))

    def forget_all(self, member: int) -> None:
        self.forget_blocks(member, list(self._keys.get(member, ())))
