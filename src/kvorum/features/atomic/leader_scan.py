"""Scans an atomic table between two engine keys, on the leader of the partition.

Because the leader serves it, a query or scan reflects every write that was acknowledged before it
began. The result may include uncommitted entries, so the response waits until they are committed,
as it does for a get.

The engine keys may also be those of entries in the partition's Raft log. DynamoDB streams use this
to read new changes without delay, together with the previous values. A leader that joined the
partition recently lacks old entries, and another owner can then be asked for them.
"""

from typing import Final

from kvorum.features.atomic.mutations import expires_by, is_alive
from kvorum.features.atomic.raft.entry import (
    LOG_KEY_BYTES,
    log_key,
    parse_log_key,
    records_of,
    term_and_time,
)
from kvorum.features.atomic.raft.history import read_spared, spared_key
from kvorum.features.atomic.raft.leader import RaftLeader
from kvorum.features.atomic.raft.log import RaftLog
from kvorum.model.cluster.ring import Ring
from kvorum.model.key_hashing import SECOND_HASH_OFFSET, SPACE_RECORDS, TABLE_ID_OFFSET
from kvorum.model.keyspace import SPACE_LOG
from kvorum.model.merkle import leaf_of
from kvorum.model.records.record import HEAD_BYTES, NO_PUT_ID, Value, lww_record, pack_value
from kvorum.model.records.stored_record import record_of
from kvorum.protocol.core import Core
from kvorum.protocol.replicas.dead_ranges import DeadRun
from kvorum.protocol.replicas.scanner import ROWS_MAX
from kvorum.storage.store import Store
from kvorum.wire.client_frames import DEFAULT, GET_HEAD_BYTES, WHOLE_RECORD, unpack_get
from kvorum.wire.scan_result import LeaderScanResult, encode_scan_result

NO_DOT: Final = bytes(16)
WANTED_MAX: Final = DEFAULT - 1  # The most records that a scan can ask for.
# Maximum number of Raft log entries that are read for one response. A log is shared by all atomic
# tables, so most entries may be irrelevant to the scan.
LOG_SCAN_ENTRIES: Final = 256
# A scan of a Raft log stops once it has read more than this many bytes.
LOG_SCAN_BYTES: Final = 256 << 10


class CorruptRecord(Exception):
    """A record that a request needs is corrupt on the leader, or cannot be read now."""


def scan_routing_key(ring: Ring, start: bytes, end: bytes) -> bytes:
    """Return a storage key that identifies the partition to scan, or ``b""`` for bad bounds."""
    if start[:1] == SPACE_LOG and len(start) == len(end) == LOG_KEY_BYTES and start < end:
        partition, _ = parse_log_key(start)
        return ring.partition_range(partition)[0] if partition < ring.partitions else b""
    is_valid = start[:1] == SPACE_RECORDS and len(start) > 2 and end > SPACE_RECORDS and start < end
    return start if is_valid else b""


def scan_on_leader(
    core: Core, leader: RaftLeader, payload: bytes
) -> tuple[bytes, bytes, list[DeadRun]]:
    """Serve a scan request.

    Return a record whose value is the encoded ``LeaderScanResult``, the checks that a follower must
    confirm, if any (``raft/cross_checks.py``), and the tombstones that those checks cover.
    """
    log, unapplied = leader.log, leader.unapplied_records
    _, flags, key_length, _, reverse, wanted, _, table_id = unpack_get(payload, 0)
    start = payload[GET_HEAD_BYTES : GET_HEAD_BYTES + key_length]
    end = payload[GET_HEAD_BYTES + key_length :]
    if start[:1] == SPACE_LOG:
        return scan_log(core.store, log, table_id, start, end, log.last_index), b"", []
    end = min(end, core.ring.partition_range(log.partition)[1])
    # Read a few more records than wanted, because each unapplied entry may delete one.
    most = ROWS_MAX if wanted == DEFAULT else max(1, min(wanted + len(unapplied), WANTED_MAX))
    buffer = core.store.buffer
    first_scan = len(buffer.read_scans)
    chunks, wall = core.replica_handler.chunks, core.peer_clocks.wall
    if leader.has_second_reader:
        # Note the rows even if the engine's reads are not sampled, because hashing them may prove
        # the result, which is much cheaper than a second read by a follower.
        notes_reads, buffer.notes_reads = buffer.notes_reads, core.read_checks.hashes_scans
        try:
            chunk = chunks.read_for_check(table_id, start, end, reverse != 0, wall, most)
        finally:
            buffer.notes_reads = notes_reads
    else:
        chunk = chunks.read_live(table_id, start, end, reverse != 0, wall, most)
    replaced = leader.groups.replaced_records
    if chunk.damaged or replaced.has_any_in_doubt(log.partition, chunk.start, chunk.end):
        raise CorruptRecord
    stored_records = chunk.stored_records
    newer = [key for key in unapplied if chunk.start <= key < chunk.end]
    if newer:
        stored_records = stored_records | {key: unapplied[key] for key in newer}
        stored_records = {
            key: stored_records[key] for key in sorted(stored_records, reverse=reverse != 0)
        }
    has_records = flags & WHOLE_RECORD != 0
    rows: list[tuple[bytes, bytes]] = []
    for key, stored in stored_records.items():
        if key[TABLE_ID_OFFSET:SECOND_HASH_OFFSET] == table_id:
            record = record_of(stored)
            if is_alive(record) and not expires_by(record, wall):
                rows.append((key, record if has_records else Value(record[HEAD_BYTES:]).data))
    result = LeaderScanResult(chunk.start, chunk.end, rows, log_end=log.last_index + 1)
    if leader.groups.retention.unread.is_catalog(table_id):
        result.leaf_hash = _leaf_hash(core, leader, leaf_of(start))
    check = b""
    if leader.has_second_reader:
        check = leader.groups.cross_checks.of_chunk(table_id, chunk, wall, first_scan)
    return _as_record(result), check, chunk.dead_runs


def _leaf_hash(core: Core, leader: RaftLeader, leaf: int) -> int:
    """Return a leaf's hash, or 0 if the hash may not reflect all entries of the log."""
    trees = core.records.trees
    if trees.stale[leaf] or any(leaf_of(key) == leaf for key in leader.unapplied_records):
        return 0
    return trees.leaves[leaf]


def scan_log(
    store: Store, log: RaftLog, table_id: bytes, start: bytes, end: bytes, last_index: int
) -> bytes:
    """Return a record whose value is the encoded result of ``read_log``."""
    return _as_record(read_log(store, log, table_id, start, end, last_index))


def read_log(
    store: Store, log: RaftLog, table_id: bytes, start: bytes, end: bytes, last_index: int
) -> LeaderScanResult:
    """Read a table's next entries from a log, up to ``last_index``.

    The result starts later than requested if changes of the table may be missing, because entries
    were discarded or are lost. If the log ends before ``start``, the result starts at its end.
    Raises ``CorruptRecord`` if the next entry is being repaired.
    """
    partition = log.partition
    end_index = min(parse_log_key(end)[1], last_index + 1)
    horizon = log.history.horizon_of(table_id)
    index = parse_log_key(start)[1]
    gap_time = horizon.time if index <= horizon.log_index else 0
    index = min(max(index, horizon.log_index + 1), end_index)
    first = log_key(partition, index)
    rows: list[tuple[bytes, bytes]] = []
    if index < log.history.first_index:
        spared = read_spared(
            store, partition, table_id, index, min(end_index, log.first_stored_index)
        )
        low, index = spared_key(partition, table_id, index), spared.end
        if spared.is_damaged:
            if log.awaits_entry(low, spared_key(partition, table_id, index)):
                raise CorruptRecord
            first, gap_time = log_key(partition, index), 0
        else:
            rows = [(log_key(partition, number), content) for number, content in spared.entries]
        if index < log.first_stored_index:
            return LeaderScanResult(first, log_key(partition, index), rows, 0, gap_time)
    low, high = log_key(partition, index), log_key(partition, end_index)
    scanned = store.scan(low, high, LOG_SCAN_ENTRIES, False, LOG_SCAN_BYTES)
    found = scanned[0][0] if scanned else high
    if found != low and index >= log.first_stored_index:
        log.report_missing(index)
        if not rows and log.awaits_entry(low, found):
            raise CorruptRecord
    if first == low and found != low:
        first, index = found, parse_log_key(found)[1]
        gap_time = term_and_time(scanned[0][1])[1] if scanned else 0
    time = 0
    for key, entry in scanned:
        if key != log_key(log.partition, index):
            break  # An entry is missing because it is damaged.
        index += 1
        time = term_and_time(entry)[1]
        records = records_of(entry)
        if records and records[0][0][TABLE_ID_OFFSET:SECOND_HASH_OFFSET] == table_id:
            rows.append((key, entry))
    return LeaderScanResult(first, log_key(log.partition, index), rows, time, gap_time)


def _as_record(result: LeaderScanResult) -> bytes:
    return lww_record(pack_value(NO_DOT, 0, 0, NO_PUT_ID, False, b"", encode_scan_result(result)))
