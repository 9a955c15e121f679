"""What a listing must know about this node's replicas, besides the records that a scan returns."""

from kvorum.model.cluster.ring import Ring
from kvorum.model.key_hashing import SORT_KEY_OFFSET, SPACE_HINTS, table_id_of
from kvorum.model.quorum import Resolution
from kvorum.model.records.stored_record import partition_key_of
from kvorum.protocol.core import Core
from kvorum.protocol.feature import PendingWrites
from kvorum.protocol.health.synced_writes import has_synced_writes
from kvorum.wire.messages.listing import KeyPair, Standing


def partition_at(ring: Ring, position: bytes) -> int:
    return ring.partition_of_engine_key(position.ljust(3, b"\0"))


def partitions_between(ring: Ring, start: bytes, end: bytes) -> range:
    """Return the partitions from the position ``start`` up to, but excluding, ``end``."""
    first = partition_at(ring, start)
    last = partition_at(ring, end) if end < SPACE_HINTS else ring.partitions - 1
    if last > first and end <= ring.partition_range(last)[0]:
        last -= 1  # The range ends where this partition begins.
    return range(first, last + 1)


def standing_of(core: Core, numbers: range, epoch: int) -> Standing:
    """Return the lowest standing of this node's replicas of some partitions.

    A replica is unusable if its owners have changed since the topology version ``epoch``.
    """
    if max(core.partitions.epochs[numbers.start : numbers.stop]) > epoch:
        return Standing.UNUSABLE
    return min(map(core.partitions.standing, numbers))


def standing_for_table(core: Core, table_id: bytes, numbers: range, epoch: int) -> Standing:
    """Like ``standing_of``, for a scan that also reports the table's pending writes.

    For an atomic table, such a scan is complete on a replica that has merely crashed.
    """
    standing = standing_of(core, numbers, epoch)
    if standing is not Standing.CATCHING_UP:
        return standing
    table, behind = core.registry.live(table_id), core.partitions.behind
    if table is None or table.resolution != Resolution.ATOMIC:
        return standing
    is_complete = all(has_synced_writes(core, number) for number in numbers if behind[number])
    return Standing.COMPLETE if is_complete else standing


def damaged_keys(core: Core, table_id: bytes, start: bytes, end: bytes) -> list[bytes]:
    """Return the engine keys of the damaged records that a scan of a range has just skipped.

    The keys of a lost leaf are unknown, so its first key stands for them.
    """
    quarantined = core.store.buffer.quarantined()
    keys = [key for key in quarantined if start <= key < end and table_id_of(key) == table_id]
    return keys + core.records.lost_leaves.starts_between(start, end)


def pending_writes(core: Core, table_id: bytes, start: bytes, end: bytes) -> PendingWrites | None:
    """Return ``TableKind.pending_writes`` for any table.

    Call this before the scan. Otherwise a write could move to the store behind the scan.
    """
    partitions = partitions_between(core.ring, start, end)
    table = core.registry.live(table_id)
    # A node can receive the Raft entries of a new table before it learns of the table.
    kind = core.kinds.get(Resolution.ATOMIC if table is None else table.resolution)
    if kind is None:
        return PendingWrites({}, set())
    return kind.pending_writes(table_id, partitions.start, partitions.stop)


def pending_keys(pending: PendingWrites, prefix: bytes, start: bytes, end: bytes) -> list[KeyPair]:
    """Return the keys of the pending writes that are in a range and have a prefix."""
    return [
        (partition_key_of(stored), key[SORT_KEY_OFFSET:])
        for key, stored in pending.records.items()
        if start <= key < end and partition_key_of(stored).startswith(prefix)
    ]
