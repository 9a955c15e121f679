"""Linearizable reads from many partitions, with one query for each node and without leaders.

A leader confirms each read with a round of heartbeats for its partition, which is expensive for a
batch that touches hundreds of partitions. Here, one owner of each partition reads from its store,
and a majority of the owners, including that *reader*, report where their Raft logs end.

**A result is used only if the reader's log is at least as up to date as the others.** By the
election restriction (Raft paper, section 5.4.1), the log then has every entry that was committed
before the read began. The reader also declines a read if an unapplied entry touches its keys. Its
store thus has the latest committed values, and never has uncommitted ones.

**No single disk decides.** A second owner of the majority reads the same records, and returns only
a digest of each result. A result is used only if it has that digest.

The caller sends all other reads to the leaders. These include reads of values that may have
expired, because only the leader's clock decides that.

An owner whose store is cold (``storage/prefetch.py``) responds once threads have read the records.
"""

from collections.abc import Callable
from typing import Any, Final

from xxhash import xxh3_64_digest

from kvorum.base.thresholds import REPLICA_READ_BYTES
from kvorum.features.atomic.leader_scan import (
    LOG_SCAN_BYTES,
    LOG_SCAN_ENTRIES,
    CorruptRecord,
    read_log,
)
from kvorum.features.atomic.mutations import expires_by, is_alive
from kvorum.features.atomic.owner_quorum import OwnerQuorum
from kvorum.features.atomic.prefetch import prefetch_live
from kvorum.features.atomic.raft.entry import parse_log_key
from kvorum.features.atomic.raft.groups import RaftGroups
from kvorum.features.atomic.raft.log import RaftLog
from kvorum.model.key_hashing import is_in_record_space, table_id_of
from kvorum.model.records.record import HEAD_BYTES, Value
from kvorum.model.records.stored_record import record_of
from kvorum.protocol.core import Core
from kvorum.protocol.environment import count_duration
from kvorum.protocol.internal_errors import contain
from kvorum.protocol.replicas.scanner import ROWS_MAX
from kvorum.storage.engine import EngineFailed
from kvorum.storage.prefetch import WINDOWS_MAX, Wait
from kvorum.storage.scan_window import Scan
from kvorum.wire.messages.replica_reads import ReplicaReadQuery, ReplicaReadResponse
from kvorum.wire.scan_result import LeaderScanResult, encode_scan_result

READS_MAX: Final = 256  # In one call of ``ReplicaReads.read``, for each ``n`` members.
SCANNED_ROWS_MAX: Final = 1024  # A member stops reading once it has scanned this many rows.
# A cold store serves this many scans of one query, so that two queries fit into the prefetcher.
COLD_SCANS_MAX: Final = WINDOWS_MAX // 2


class ReplicaReads:
    """Sends this node's replica reads, and serves those of other members."""

    __slots__ = ("_clock_skew_us", "_core", "_groups", "_quorum", "_scanned_rows")

    def __init__(self, core: Core, groups: RaftGroups) -> None:
        self._core = core
        self._groups = groups
        self._quorum = OwnerQuorum(core, groups)
        self._clock_skew_us = core.config.max_clock_skew_ms * 1000
        # The number of rows that were scanned for the query that is being served.
        self._scanned_rows = 0

    def _partition_of(self, key: bytes) -> int:
        if is_in_record_space(key):
            return self._core.ring.partition_of_engine_key(key)
        return parse_log_key(key)[0]

    # The asking node.

    def read(
        self,
        table_id: bytes,
        reads: list[tuple[bytes, bytes]],
        on_done: Callable[[dict[int, bytes | None]], None],
    ) -> None:
        """Run gets and scans, whose forms ``ReplicaReadQuery`` and its response describe.

        ``on_done`` receives the results by position, possibly before this method returns. The first
        read always has a result. Others lack one if a response was full, and can be repeated.
        """
        core, started_at = self._core, self._core.env.now
        partitions = [self._partition_of(start) for start, _ in reads]
        majorities = self._majorities(partitions)
        queries: dict[int, Any] = {}
        for partition, majority in majorities.items():
            for member in majority:
                if member not in queries:
                    epoch = core.ring.topology.epoch
                    queries[member] = ReplicaReadQuery(0, table_id, epoch, [], [])
                queries[member].partitions.append(partition)
        for position, partition in enumerate(partitions):
            readers = _readers(reads[position], majorities.get(partition, []))
            for member in readers:
                query = queries[member]
                if member != readers[0]:
                    query.digested.append(len(query.reads))
                query.reads.append(reads[position])

        def on_responses(responses: dict[int, Any]) -> None:
            if responses and core.registry.live(table_id) is not None:
                core.env.counters.gets += 1
                core.env.counters.gets_ok += 1
                count_duration(core.env.counters.tables[table_id].get, core.env.now - started_at)
            on_done(self._confirmed_results(reads, partitions, majorities, responses))

        self._quorum.ask(queries, ReplicaReadResponse, self._respond, on_responses, self._prefetch)

    def _confirmed_results(
        self,
        reads: list[tuple[bytes, bytes]],
        partitions: list[int],
        majorities: dict[int, list[int]],
        responses: dict[int, Any],
    ) -> dict[int, bytes | None]:
        results: dict[int, bytes | None] = {}
        read_counts: dict[int, int] = {}  # By reader.
        for position, partition in enumerate(partitions):
            majority = majorities.get(partition, [])
            readers = _readers(reads[position], majority)
            found: list[bytes | None] = []
            for reader in readers:
                number = read_counts.get(reader, 0)
                read_counts[reader] = number + 1
                if reader in responses:
                    found += responses[reader].results[number : number + 1]
            if not (majority and is_up_to_date(partition, majority, responses)):
                results[position] = None
            elif len(found) == len(readers):
                result = found[0]
                if result is not None and len(readers) > 1:
                    is_current = self._has_applied_entries(partition, readers, responses)
                    if not (is_current and self._agree(reads[position], result, found[1], readers)):
                        result = None
                results[position] = result
        return results

    def _has_applied_entries(
        self, partition: int, readers: list[int], responses: dict[int, Any]
    ) -> bool:
        """Return whether the second reader's log has all entries that the first one has applied.

        Otherwise it would confirm an old record that a damaged disk has returned.
        """
        first, second = responses[readers[0]].log_ends, responses[readers[1]].log_ends
        if first[partition] == second[partition]:
            return True
        log = self._groups.loaded(partition) if readers[0] == self._core.me else None
        term, index = second[partition]
        return log is not None and term == log.last_term and index >= log.applied_index

    def _agree(
        self, read: tuple[bytes, bytes], result: bytes, digest: bytes | None, readers: list[int]
    ) -> bool:
        """Compare two owners' results, and verify the local record if those of a get differ.

        Scans can differ harmlessly in where they stop.
        """
        if digest == xxh3_64_digest(result):
            return True
        key, end = read
        if digest is not None and not end and readers[0] == self._core.me:
            self._core.scrub.verify(key, key + b"\0", None)
        return False

    def _majorities(self, partitions: list[int]) -> dict[int, list[int]]:
        """Return the owners to ask about each partition that has enough, with the reader first."""
        me, members = self._core.me, set(self._quorum.members(ReplicaReadQuery))
        majorities: dict[int, list[int]] = {}
        for partition in partitions:
            owners = self._groups.primary_region.owners(partition)
            usable = [owner for owner in owners if owner != me and owner in members]
            if me in owners:
                usable.insert(0, me)
            needed = len(owners) // 2 + 1
            if len(usable) >= needed:
                majorities[partition] = usable[:needed]
        return majorities

    # The owners.

    def on_query(self, member: int, query: ReplicaReadQuery) -> ReplicaReadResponse | None:
        """Respond to another member now, or when threads have read the records."""

        def respond() -> None:
            self._core.env.send(member, self._respond(member, query))

        wait = Wait(respond)
        self._prefetch(query, wait)
        return None if wait.pending else self._respond(member, query)

    def _prefetch(self, query: ReplicaReadQuery, wait: Wait) -> None:
        """If the store is cold, start the reads of a query, and drop those that do not fit."""
        core, scans = self._core, 0
        buffer = core.store.buffer
        prefetcher = buffer.prefetcher
        for number, (start, end) in enumerate(query.reads):
            if prefetcher is None or not buffer.is_cold:
                return
            if scans == COLD_SCANS_MAX:
                query.reads = query.reads[:number]
                return
            if not end:
                buffer.prefetch(start, wait, core.env.now)
            elif is_in_record_space(start):
                scans += 1
                prefetch_live(core, query.table_id, start, self._end_of(start, end), False, wait)
            elif self._has_entry(start):
                scans += 1
                scan = Scan([(start, end)], LOG_SCAN_ENTRIES, False, LOG_SCAN_BYTES)
                prefetcher.fetch_scan(scan, wait)

    def _has_entry(self, key: bytes) -> bool:
        partition, index = parse_log_key(key)
        log = self._groups.loaded(partition)
        return log is not None and index <= log.last_index

    def _end_of(self, start: bytes, end: bytes) -> bytes:
        """Return where a scan ends at the latest, because it stays within one partition."""
        return min(end, self._core.ring.partition_range(self._partition_of(start))[1])

    def _respond(self, member: int, query: ReplicaReadQuery) -> ReplicaReadResponse:
        """Report the ends of the logs, and serve the reads that do not need a leader."""
        core, groups = self._core, self._groups
        log_ends: dict[int, tuple[int, int]] = {}
        results: list[bytes | None] = []
        if self._quorum.may_respond(member, query.table_id, query.epoch):
            for partition in query.partitions:
                if groups.is_reliable(partition):
                    log = groups.loaded(partition)
                    log_ends[partition] = (0, 0) if log is None else (log.last_term, log.last_index)
        size = self._scanned_rows = 0
        buffer, digested = core.store.buffer, set(query.digested)
        notes_reads = buffer.notes_reads
        if core.ring.n > 1:
            buffer.notes_reads = False  # The asking node compares the results of two owners.
        try:
            for start, end in query.reads:
                partition, result = self._partition_of(start), None
                if partition in log_ends:
                    result = self._serve(groups.loaded(partition), query.table_id, start, end)
                if result is not None:
                    size += len(result)
                    if len(results) in digested:
                        result = xxh3_64_digest(result)
                results.append(result)
                if REPLICA_READ_BYTES.is_exceeded_by(size) or self._scanned_rows > SCANNED_ROWS_MAX:
                    break
        except EngineFailed:
            log_ends.clear()  # The leaders serve the reads, or report the failure.
        except Exception as error:
            contain(core, "a batch of reads", error)
            log_ends.clear()
        finally:
            buffer.notes_reads = notes_reads
        return ReplicaReadResponse(query.query_id, log_ends, results)

    def _serve(
        self, log: RaftLog | None, table_id: bytes, start: bytes, end: bytes
    ) -> bytes | None:
        if not is_in_record_space(start):
            return None if log is None else self._scan_log(log, table_id, start, end)
        if log is not None and has_unapplied_change(log, table_id, start, end or start + b"\0"):
            return None
        return self._scan(table_id, start, end) if end else self._get(start)

    def _get(self, key: bytes) -> bytes | None:
        stored = self._core.records.get(key)
        if stored is None:
            return b""
        if not stored:
            return None  # The record is damaged.
        record = record_of(stored)
        # An empty value is left to the leader, because it would look like a missing key.
        return self._unexpired_value(record) or None if is_alive(record) else b""

    def _unexpired_value(self, record: bytes) -> bytes | None:
        if expires_by(record, self._core.env.wall + self._clock_skew_us):
            return None
        return Value(record[HEAD_BYTES:]).data

    def _scan(self, table_id: bytes, start: bytes, end: bytes) -> bytes | None:
        core = self._core
        end = self._end_of(start, end)
        # With the time 0, only tombstones are skipped, so a wrong clock cannot hide a value.
        chunk = core.replica_handler.chunks.read_live(table_id, start, end, False, 0, ROWS_MAX)
        self._scanned_rows += len(chunk.stored_records) + chunk.dead_count
        if chunk.damaged:
            return None
        rows: list[tuple[bytes, bytes]] = []
        for key, stored in chunk.stored_records.items():
            value = self._unexpired_value(record_of(stored))
            if value is None:
                return None
            rows.append((key, value))
        return encode_scan_result(LeaderScanResult(chunk.start, chunk.end, rows))

    def _scan_log(self, log: RaftLog, table_id: bytes, start: bytes, end: bytes) -> bytes | None:
        if not log.last_index:
            # The first leader begins the log at a far higher index. A reader that took its position
            # from the empty log would mistake the difference for lost entries.
            return None
        if min(parse_log_key(end)[1] - 1, log.last_index) > log.applied_index:
            return None
        try:
            result = read_log(self._core.store, log, table_id, start, end, log.applied_index)
        except CorruptRecord:
            return None
        if parse_log_key(start)[1] > log.last_index:
            return encode_scan_result(result)  # It is empty, and tells where the log ends.
        if result.start != start:
            return None  # The leader decides whether entries are missing.
        self._scanned_rows += parse_log_key(result.end)[1] - parse_log_key(start)[1]
        return encode_scan_result(result)


def has_unapplied_change(log: RaftLog, table_id: bytes, start: bytes, end: bytes) -> bool:
    """Return whether an unapplied entry changes one of a table's records in a range."""
    for _, changes in log.unapplied:
        for key, _ in changes:
            if start <= key < end and table_id_of(key) == table_id:
                return True
    return False


def is_up_to_date(partition: int, majority: list[int], responses: dict[int, Any]) -> bool:
    """Return whether all of ``majority`` have reported a log, and none is ahead of the first."""
    ends = []
    for member in majority:
        end = responses[member].log_ends.get(partition) if member in responses else None
        if end is None:
            return False
        ends.append(end)
    return bool(ends[0] == max(ends))


def _readers(read: tuple[bytes, bytes], majority: list[int]) -> list[int]:
    """Return the owner that returns a result, and the one that confirms it, if any.

    Log entries need no confirmation, because they never change and a gap between them shows.
    """
    return majority[: 2 if is_in_record_space(read[0]) else 1]
