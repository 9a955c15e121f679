"""The reads of atomic tables, for ``protocol/prefetch/plans.py``."""

from kvorum.features.atomic.leader_scan import LOG_SCAN_BYTES, LOG_SCAN_ENTRIES, scan_routing_key
from kvorum.features.atomic.raft.append_entries import HAS_CHECKS, decode_append_entries
from kvorum.features.atomic.raft.cross_checks import bounds_of, split_checks, table_of
from kvorum.features.atomic.raft.entry import changes_among, checked_records
from kvorum.features.atomic.raft.groups import RaftGroups
from kvorum.model.key_hashing import SORT_KEY_OFFSET, TABLE_ID_OFFSET
from kvorum.model.keyspace import SPACE_LOG
from kvorum.protocol.core import Core
from kvorum.protocol.replicas.dead_ranges import DeadRanges
from kvorum.storage.engine import MAX_KEY_BYTES
from kvorum.storage.prefetch import Wait
from kvorum.storage.scan_window import Scan
from kvorum.wire.client_frames import GET_HEAD_BYTES, unpack_get


def may_lead(groups: RaftGroups, key: bytes) -> bool:
    """Return whether this node leads a key's partition, or is the first candidate to lead it."""
    partition, region = groups.ring.partition_of_engine_key(key), groups.primary_region
    return partition in groups.leaders or (
        region.owns(partition) and region.preferred_leader(partition) == groups.me
    )


def prefetch_scan(core: Core, groups: RaftGroups, payload: bytes, wait: Wait) -> None:
    """Prefetch the rows that ``leader_scan.py`` reads for a request."""
    _, _, key_length, _, r, _, _, table_id = unpack_get(payload, 0)
    key_end = GET_HEAD_BYTES + key_length
    start, end = payload[GET_HEAD_BYTES:key_end], payload[key_end:]
    key, prefetcher = scan_routing_key(core.ring, start, end), core.store.buffer.prefetcher
    if not key or prefetcher is None:
        return
    if start[:1] == SPACE_LOG:
        if r or may_lead(groups, key):  # With ``r``, an owner other than the leader may respond.
            scan = Scan([(start, end)], LOG_SCAN_ENTRIES, False, LOG_SCAN_BYTES)
            prefetcher.fetch_scan(scan, wait)
    elif may_lead(groups, key):
        partition = core.ring.partition_of_engine_key(key)
        end = min(end, core.ring.partition_range(partition)[1])
        leader, chunks = groups.leaders.get(partition), core.replica_handler.chunks
        is_checked = leader is None or leader.has_second_reader
        skipped = chunks.confirmed_ranges if is_checked else chunks.dead_ranges
        _prefetch_outside(core, skipped, table_id, start, end, r != 0, wait)


def prefetch_live(
    core: Core, table_id: bytes, start: bytes, end: bytes, reverse: bool, wait: Wait
) -> None:
    """Prefetch the first chunk that ``ChunkReader.read_live`` reads."""
    _prefetch_outside(
        core, core.replica_handler.chunks.dead_ranges, table_id, start, end, reverse, wait
    )


def _prefetch_outside(
    core: Core,
    skipped: DeadRanges,
    table_id: bytes,
    start: bytes,
    end: bytes,
    reverse: bool,
    wait: Wait,
) -> None:
    is_one_key = reverse or start[:TABLE_ID_OFFSET] == end[:TABLE_ID_OFFSET]
    start, end = skipped.skip(table_id, start, end, reverse, core.peer_clocks.wall)
    if is_one_key:
        core.replica_handler.chunks.prefetch(start, end, reverse, wait)
    else:
        core.replica_handler.chunks.prefetch_table(table_id, start, end, wait)


def prefetch_replay(
    core: Core, groups: RaftGroups, partition: int, body: bytes, wait: Wait
) -> None:
    """Prefetch a follower's log, and the records of its entries that an AppendEntries commits.

    After a restart, one batch of heartbeats opens and reapplies hundreds of logs.
    """
    commit_index = decode_append_entries(body)[3]

    def fetch_records() -> None:
        if (log := groups.find(partition)) is not None:
            for _, changes in log.unapplied[: max(commit_index - log.applied_index, 0)]:
                for key, _ in changes:
                    core.store.buffer.prefetch(key, wait, core.env.now)

    def on_log_read() -> None:
        fetch_records()
        wait.finish_one()

    if groups.prefetch(partition, Wait(on_log_read)):
        fetch_records()
    else:
        wait.pending += 1


def prefetch_entries(core: Core, body: bytes, wait: Wait) -> None:
    """Prefetch the records that a follower compares and replaces for an AppendEntries."""
    flags, entries = decode_append_entries(body)[-2:]
    keys: list[bytes] = []
    for check in split_checks(entries.pop(0)) if flags & HAS_CHECKS and entries else ():
        start, end = bounds_of(check)
        if end:
            prefetch_live(core, table_of(check), start, end, False, wait)
        else:
            keys.append(start)
    keys += [key for entry in entries for key, _ in changes_among(entry, checked_records(entry))]
    for key in keys:
        if SORT_KEY_OFFSET <= len(key) <= MAX_KEY_BYTES:
            core.store.buffer.prefetch(key, wait, core.env.now)
