"""The replica's side of puts and gets: handles the batches that coordinators send.

A received record is merged into the stored record (``protocol/replicas/merge_remote.py``). A
damaged record is reported as ``RECORD_DAMAGED`` rather than as absent, and the next intact record
replaces it.
"""

from collections.abc import Callable
from typing import Final

from kvorum.base.overrides import override
from kvorum.model.key_hashing import (
    SORT_KEY_OFFSET,
    is_in_record_space,
    partition_of_key,
    table_id_of,
)
from kvorum.model.records.liveness import is_live
from kvorum.model.records.merge import merge
from kvorum.model.records.record import RecordInvalid
from kvorum.model.records.stored_record import (
    NO_LOCAL_DOT,
    checked_record_offset,
    is_damaged,
    local_dot_of,
    longer_successor,
    plain_successor,
    record_if_key_matches,
    record_of,
    with_local_dot,
)
from kvorum.protocol.disk.space import Write
from kvorum.protocol.health.conditions import Condition, Conditions
from kvorum.protocol.hints.hint_store import Hints
from kvorum.protocol.replicas.actions import READ, READ_QUORUM, WRITE
from kvorum.protocol.replicas.merge_remote import Merger
from kvorum.protocol.replicas.partition_state import Partitions
from kvorum.protocol.replicas.reap_generations import ReapGenerations, pack_stale
from kvorum.protocol.replicas.record_sender import RecordSender
from kvorum.protocol.replicas.record_store import RecordStore
from kvorum.protocol.requests.range_chunks import ChunkReader, is_equal
from kvorum.protocol.shared_state import SharedState
from kvorum.storage.engine import EngineFailed, StorageError
from kvorum.wire.batch_client import (
    HINT_BYTES,
    LATER,
    MALFORMED,
    NO_RECORD_CATCHING_UP,
    NOT_ASSIGNED,
    OK,
    OP_APPEND_ENTRIES,
    OTHER_EPOCH,
    RANGE_CHUNK,
    RECORD,
    RECORD_CATCHING_UP,
    RECORD_DAMAGED,
    RECORD_EQUAL,
    RECORD_INCOMPLETE,
    STALE_GENERATION,
    UNWRITABLE,
    USE_LARGE_CONNECTION,
    digest_for_get,
    unpack_hint,
)
from kvorum.wire.batch_client import NOT_READY as PEER_NOT_READY
from kvorum.wire.batch_server import BatchHandler
from kvorum.wire.messages.ranges import RangeChunkInvalid, decode_chunk_query, encode_chunk_message
from kvorum.wire.record_runs import unpack_run

# A reason for refusing writes that applies to the current batch only. The coordinator is told to
# send the writes again.
RETRY_LATER: Final = StorageError("the batch is deferred")
# A get is postponed while a thread reads its record, but only for this long. After that its batch
# waits, so that the coordinator notices the slow disk and asks another replica.
POSTPONED_READ_US: Final = 20_000


def _adds_data(stored: bytes | None, copy: bytes, bytes_max: int) -> bool:
    """Return whether a received record is neither a delete nor already known.

    A record that shrinks counts only if more than ``bytes_max`` of it must be written again.
    """
    try:
        offset = checked_record_offset(copy)
    except RecordInvalid:
        return False  # The caller refuses the record as malformed.
    if not is_live(copy, offset, 0):
        return False
    if not stored:
        return True
    # Even a value of the same size takes new space in an engine that compacts.
    held = record_of(stored)
    merged = merge(held, copy[offset:])
    return merged != held and len(merged) >= min(len(held), bytes_max)


class ReplicaHandler(BatchHandler):
    """Serves this node's replicas to other coordinators, and to this node's own gets."""

    __slots__ = (
        "_buffer",
        "_conditions",
        "_current",
        "_dropped",
        "_env",
        "_epochs",
        "_forbidden",
        "_generations",
        "_hints",
        "_large_bytes",
        "_merger",
        "_records",
        "_refusal",
        "_ring",
        "_shared",
        "_shift",
        "_space",
        "_writable",
        "chunks",
        "has_kept_data",
        "saw_newer_topology",
    )  # fmt: skip

    def __init__(
        self,
        shared: SharedState,
        records: RecordStore,
        partitions: Partitions,
        generations: ReapGenerations,
        merger: Merger,
        hints: Hints,
        conditions: Conditions,
        has_kept_data: Callable[[int], bool],
    ) -> None:
        super().__init__(durable=not shared.store.volatile)
        # Tells whether a partition that is catching up lacks at most writes that it had not synced.
        self.has_kept_data = has_kept_data
        self._conditions = conditions
        self._forbidden = conditions.forbidden
        self._shared = shared
        self._env = shared.env
        self._records = records
        self._generations = generations
        # For each partition, the reap generation that a put must carry. The item is negative if
        # this node accepts no puts for the partition.
        self._writable = partitions.writable
        # For each partition, the reap generation. The item is negative unless this node serves the
        # partition in some role, for example as a fallback node.
        self._current = partitions.current
        # For each partition, the epoch in which the partition's assignment last changed.
        self._epochs = partitions.epochs
        # Whether an operation has arrived from a coordinator with a newer topology.
        self.saw_newer_topology = False
        self._hints = hints
        self._buffer = shared.store.buffer
        self._merger = merger
        self._dropped = shared.registry.dropped_ids
        self._large_bytes = shared.config.large_bytes
        self.chunks = ChunkReader(shared.env, shared.store, records)
        # Why the writes in the current batch are refused, or None if they are accepted.
        self._refusal: StorageError | None = None
        self._ring = shared.ring
        self._shift = shared.ring.shift
        self._space = shared.space

    @override
    def begin(self) -> None:
        """Prepare for a batch by checking once whether the store accepts writes."""
        self._refusal = self._buffer.refusal
        if self._space.is_brief(self._refusal):
            self._refusal = RETRY_LATER  # A small buffer is flushed quickly.
        if not self._refusal and self._env.faults.hit("replica.answer_later"):
            self._refusal = RETRY_LATER

    @override
    def position(self) -> int:
        """Return the write-ahead log position that must be on disk before this batch is durable.

        The coordinator's confirmation waits for this position even if the batch changed nothing,
        because an identical earlier write may not be on disk yet.
        """
        self._buffer.request_sync()
        return self._buffer.position

    @override
    def on_put(self, key: bytes, copy: bytes, epoch: int, generation: int) -> int:
        """Store or merge a record, and return the response status."""
        partition = partition_of_key(key, self._shift)
        if (
            self._refusal is not None
            or not is_in_record_space(key)
            or self._writable[partition] != generation
            or self._forbidden[partition] & WRITE
            or self._epochs[partition] > epoch
            or (self._dropped and table_id_of(key) in self._dropped)
        ):
            return self._refuse(key, generation, epoch)
        counters = self._env.counters
        stored = self._records.get(key)
        if not self._space.admit(Write.REPLICA, len(copy)) and self._needs_space(stored, copy):
            return self._refuse_for_space()
        if stored:
            successor = plain_successor(stored, copy) or longer_successor(stored, copy)
            if successor is not None:
                counters.replica_puts += 1
                self._env.last_request_at = self._env.now
                self._records.write(key, stored, successor)
                return OK
        try:
            offset = checked_record_offset(copy)
        except RecordInvalid as error:
            counters.replica_refusals += 1
            self.payload = str(error).encode()
            return MALFORMED
        if local_dot_of(copy) != NO_LOCAL_DOT:
            # The record still contains the sender's private writer id (its local actor). Refuse the
            # record, because two nodes that write under the same id could give different writes the
            # same version.
            counters.replica_refusals += 1
            self.payload = b"a record must be sent without the sender's local actor"
            return MALFORMED
        if is_damaged(stored) and self._is_engine_unavailable():
            return self._refuse(key, generation, epoch)
        counters.replica_puts += 1
        self._env.last_request_at = self._env.now
        self._merger.merge_in(key, stored, copy, offset)
        return OK

    @override
    def on_cross_region_put(self, key: bytes, copy: bytes, epoch: int, generation: int) -> int:
        """Merge a record from another region, and send the result to this region's other owners."""
        before = self._records.get(key)
        status = self.on_put(key, copy, epoch, generation)
        stored = self._records.get(key) if status == OK else None
        if stored and stored != before:
            shared, ring = self._shared, self._ring
            partition = ring.partition_of_engine_key(key)
            stored = with_local_dot(stored, NO_LOCAL_DOT)
            for member in ring.write_replicas(partition):
                if member != shared.me:
                    sender = RecordSender(
                        shared, self._generations, member, key, ring.partition_epoch(partition)
                    )
                    sender.send(stored, generation)
        return status

    @override
    def on_run(self, body: bytes, epoch: int, generation: int) -> int:
        """Store or merge records that were sent in bulk, and return the response status.

        The records are sorted by key. If a single scan shows that this node has no records in their
        key range, they are stored without merging.
        """
        rows = unpack_run(body)
        status = self._check_run(rows, epoch, generation)
        if status != OK:
            return status
        if self._dropped:
            rows = [row for row in rows if table_id_of(row[0]) not in self._dropped]
        if not rows:
            return OK
        first = rows[0][0]
        # ``admit`` comes first, because it measures the space that the previous run has taken.
        fits = self._space.admit(Write.RUN, len(body))
        if self._space.pauses(self._ring.partition_of_engine_key(first)):
            return self._refuse_for_space()
        if not fits:
            # Check each record, so that deletes are stored even if the others do not fit.
            statuses = [self.on_put(key, copy, epoch, generation) for key, copy in rows]
            return OK if all(each == OK for each in statuses) else self._refuse_for_space()
        if self._generations.recently_reaped_near(first) or self._holds_any(first, rows[-1][0]):
            for key, copy in rows:
                if not self._merger.merge_received(key, copy):
                    self._refusal = self._buffer.unavailable_reason
                    return self._refuse(key, generation, epoch)
        else:
            for key, copy in rows:
                self._records.write(key, None, copy)
        return OK

    def _check_run(self, rows: list[tuple[bytes, bytes]], epoch: int, generation: int) -> int:
        """Return ``OK`` if records sent in bulk are valid and can be stored, or else a refusal."""
        self.payload = b""
        partition = -1
        last = b""
        for key, copy in rows:
            if key <= last or len(key) < SORT_KEY_OFFSET or local_dot_of(copy) != NO_LOCAL_DOT:
                return self._refuse_run(
                    "another node sent an invalid batch (its records are out of order, or "
                    "contain the sender's local actor, a writer id that must stay private); "
                    "check that all nodes run compatible kvorum versions"
                )
            last = key
            if partition < 0:
                partition = self._ring.partition_of_engine_key(key)
                if (
                    self._refusal is not None
                    or not is_in_record_space(key)
                    or self._writable[partition] != generation
                    or self._forbidden[partition] & WRITE
                    or self._epochs[partition] > epoch
                ):
                    return self._refuse(key, generation, epoch)
            try:
                checked_record_offset(copy)
            except RecordInvalid as error:
                return self._refuse_run(str(error))
        if (
            partition < 0
            or not is_in_record_space(last)
            or self._ring.partition_of_engine_key(last) > partition
        ):
            return self._refuse_run(
                "another node sent an invalid request (the batch of records is empty or "
                "spans several partitions); check that all nodes run compatible kvorum "
                "versions"
            )
        self._env.counters.replica_puts += len(rows)
        self._env.bulk_puts += len(rows)
        return OK

    def _refuse_run(self, text: str) -> int:
        self._env.counters.replica_refusals += 1
        self.payload = text.encode()
        return MALFORMED

    def _holds_any(self, first: bytes, last: bytes) -> bool:
        """Return whether any record, even a damaged one, might exist from ``first`` to ``last``."""
        try:
            rows = self._buffer.scan(first, last + b"\0", 1)
        except EngineFailed:
            return True
        return bool(rows) or self._buffer.quarantine_count > 0

    @override
    def on_hint(self, key: bytes, body: bytes, epoch: int, generation: int) -> int:
        """Store a hint for an unavailable owner, and return the response status."""
        partition = self._ring.partition_of_engine_key(key)
        if (
            self._refusal is not None
            or not is_in_record_space(key)
            or self._current[partition] != generation
            or self._forbidden[partition] & WRITE
            or self._epochs[partition] > epoch
            or table_id_of(key) in self._dropped
        ):
            return self._refuse(key, generation, epoch, True)
        copy = body[HINT_BYTES:]
        if not self._space.admit(Write.HINT, len(copy)) and self._needs_space(None, copy):
            return self._refuse_for_space()
        owner, w, disks = unpack_hint(body, 0)
        status = self._hints.keep_hint(key, owner, w, disks, copy)
        if status != OK:
            self._env.counters.replica_refusals += 1
            self.payload = self._hints.refusal.encode()
        return status

    @override
    def on_append_entries(self, key: bytes, body: bytes, epoch: int) -> int:
        """Pass Raft log entries to the partition's Raft group, and return the response status."""
        partition = self._ring.partition_of_engine_key(key)
        self.payload = b""
        if self._refusal is RETRY_LATER:
            return LATER
        if self._refusal:
            self.payload = str(self._refusal).encode()
            return UNWRITABLE
        # The leader needs room for twice this size. Followers with disks like the leader's
        # therefore never refuse an entry together, which would block the log.
        if not self._space.admit(Write.RAFT, len(body)) and (
            self._buffer.refusal or self._space.others_have_majority(partition)
        ):
            return self._refuse_for_space()
        handler = self._shared.batch_handlers.get(OP_APPEND_ENTRIES)
        if handler is None:
            return MALFORMED
        status, self.payload = handler(partition, epoch, body)
        return status

    def _needs_space(self, stored: bytes | None, copy: bytes) -> bool:
        """Return False for a record that may use the reserve, if the write buffer has room."""
        is_buffer_full = self._buffer.refusal is not None
        return is_buffer_full or _adds_data(stored, copy, self._space.meter.record_bytes_max)

    def _refuse_for_space(self) -> int:
        self.begin()  # The batch may only have filled the write buffer.
        if self._refusal is RETRY_LATER:
            self.payload = b""
            return LATER
        self._env.counters.replica_refusals += 1
        self.payload = self._space.refusal_text().encode()
        return UNWRITABLE

    def _refuse(
        self,
        key: bytes,
        generation: int,
        epoch: int,
        as_fallback: bool = False,
        action: int = WRITE,
    ) -> int:
        """Determine why an operation cannot be served. Set ``payload`` and return the status."""
        if self._refusal is RETRY_LATER:
            self.payload = b""
            return LATER
        self._env.counters.replica_refusals += 1
        if self._refusal:
            self.payload = str(self._refusal).encode()
            return UNWRITABLE
        if not is_in_record_space(key):
            self.payload = b"the key is not that of a record"
            return NOT_ASSIGNED
        partition = self._ring.partition_of_engine_key(key)
        if self._epochs[partition] > epoch:
            self.payload = self._epochs[partition].to_bytes(4, "little")
            return OTHER_EPOCH
        local_generation = self._current[partition] if as_fallback else self._writable[partition]
        if local_generation >= 0 and self._forbidden[partition] & action:
            self.payload = self._conditions.refusal(action, partition).encode()
            return UNWRITABLE if action == WRITE else PEER_NOT_READY
        if local_generation == generation:
            self.payload = b"the table has been dropped"
            return NOT_ASSIGNED
        if local_generation >= 0:
            return self._on_generation_mismatch(partition, local_generation, generation)
        if not as_fallback and self._generations.is_verifying(partition):
            self.payload = b""
            # This node has just restarted, and is checking that its replica is not stale. The check
            # takes at most a second, so ask the coordinator to retry. A refusal could make the put
            # fail permanently.
            return LATER
        if epoch > self._ring.partition_epoch(partition):
            # The coordinator has a newer topology, which might assign the partition to this node.
            # Set a flag, so that this node fetches that topology.
            self.saw_newer_topology = True
            self.payload = b""
            return LATER
        me = self._shared.me
        if me in self._ring.write_replicas(partition) or (
            as_fallback and me in self._ring.fallbacks(partition)
        ):
            self.payload = b"this node does not know the partition's reap generation yet"
            return PEER_NOT_READY
        self.payload = b"this node does not own the key's partition"
        return NOT_ASSIGNED

    def _on_generation_mismatch(
        self, partition: int, local_generation: int, generation: int
    ) -> int:
        """Return the status for an operation whose reap generation differs from this node's.

        If the sender's generation is higher, this node asks the partition's other nodes to confirm
        it. If it is lower, tombstones may have been removed since the sender read its record, so
        the sender must read the record again.
        """
        if generation > local_generation:
            refusal, conditions = self._buffer.refusal, self._conditions
            if refusal is not None and (
                conditions.has(Condition.STORAGE_FAULT) or conditions.has(Condition.HUNG_DISK)
            ):
                # This node cannot store the new generation soon, so the sender must not wait.
                self.payload = str(refusal).encode()
                return UNWRITABLE
            self._generations.ask_holders(partition)
            self.payload = b""
            return LATER
        self._env.counters.stale_generations += 1
        self.generation = local_generation
        self.payload = pack_stale(local_generation, self._generations.dropped(partition))
        return STALE_GENERATION

    def repair(self, key: bytes, copy: bytes, generation: int) -> None:
        """Merge the result of a get into the local record, as read repair.

        ``generation`` is the reap generation under which the get read its records. Nothing is
        stored if the generation has changed since then, because tombstones may have been removed.
        Nothing is stored either if the table was dropped or the store does not accept writes.
        """
        partition = self._ring.partition_of_engine_key(key)
        if (
            self._writable[partition] == generation
            and not self._forbidden[partition] & WRITE
            and not self._buffer.refusal
            and (
                self._space.admit(Write.REPLICA, len(copy))
                or not self._needs_space(self._records.get(key), copy)
            )
            and table_id_of(key) not in self._dropped
        ):
            self._merger.merge_received(key, copy)

    def _is_engine_unavailable(self) -> bool:
        """Return whether the storage engine is unavailable.

        In that case a failed read does not mean that the record is damaged.
        """
        self._refusal = self._buffer.unavailable_reason
        return self._refusal is not None

    @override
    def on_get(self, key: bytes, epoch: int, generation: int, large: bool) -> int:
        """Read a record into ``payload``, and return the response status.

        A fallback node returns its hint for the key. If ``large`` is set, the response may have any
        size. Otherwise the coordinator is told to request a large record over the connection for
        large records.
        """
        self._env.counters.replica_gets += 1
        self._env.last_request_at = self._env.now
        partition = partition_of_key(key, self._shift)
        forbidden = self._forbidden[partition]
        if self._epochs[partition] > epoch or forbidden & READ:
            return self._refuse_get(key, generation, epoch)
        if is_in_record_space(key) and self._writable[partition] == generation:
            if self._buffer.is_cold and self._buffer.is_prefetching(
                key, self._env.now - POSTPONED_READ_US
            ):
                self.payload = b""
                return LATER
            stored = self._records.get(key)
        elif (
            is_in_record_space(key)
            and self._writable[partition] < 0 <= self._current[partition]
            and (self._current[partition] == generation)
        ):
            stored = self._records.get_hinted(key)
        else:
            return self._refuse_get(key, generation, epoch)
        behind = forbidden & READ_QUORUM
        if stored is None:
            if not behind:
                return OK
            self.payload = b""
            self.generation = generation
            return NO_RECORD_CATCHING_UP if self.has_kept_data(partition) else RECORD_INCOMPLETE
        if is_damaged(stored):
            self.payload = b"the copy here is damaged"
            self._env.counters.replica_refusals += 1
            return RECORD_DAMAGED
        record = record_of(stored)
        if len(record) > self._large_bytes and not large:
            self.payload = b""
            return USE_LARGE_CONNECTION
        self.payload = record
        self.generation = generation
        if not behind:
            return RECORD
        return RECORD_CATCHING_UP if self.has_kept_data(partition) else RECORD_INCOMPLETE

    @override
    def on_get_unless_equal(
        self, key: bytes, digest: bytes, epoch: int, generation: int, large: bool
    ) -> int:
        """Like ``on_get``, but do not send a record that the coordinator already has."""
        status = self.on_get(key, epoch, generation, True)
        if status == RECORD and digest_for_get(self.payload) == digest:
            self.payload = b""
            return RECORD_EQUAL
        has_record = status in (RECORD, RECORD_CATCHING_UP, RECORD_INCOMPLETE)
        if has_record and len(self.payload) > self._large_bytes and not large:
            self.payload = b""
            return USE_LARGE_CONNECTION
        return status

    @override
    def on_range(self, key: bytes, body: bytes, epoch: int, generation: int, large: bool) -> int:
        """Compare part of a key range with the coordinator's records, and return the status.

        As for a get, a fallback node uses the hints that it stores for the owners.
        """
        partition = self._ring.partition_of_engine_key(key)
        hinted = self._writable[partition] < 0
        local_generation = self._current[partition] if hinted else self._writable[partition]
        if (
            not is_in_record_space(key)
            or local_generation != generation
            or self._forbidden[partition] & READ
            or self._epochs[partition] > epoch
        ):
            return self._refuse_get(key, generation, epoch)
        self.payload = b""
        if not self.chunks.admit_peer_chunk():
            return LATER
        try:
            query = decode_chunk_query(body)
            is_behind = self._forbidden[partition] & READ_QUORUM != 0
            answer = self.chunks.compare(key, query, is_behind, hinted)
            answer.is_incomplete |= is_behind and not self.has_kept_data(partition)
        except RangeChunkInvalid as error:
            self.payload = str(error).encode()
            return MALFORMED
        except EngineFailed as error:
            self.payload = str(error).encode()
            return RECORD_DAMAGED
        self._env.counters.replica_gets += 1
        self._env.last_request_at = self._env.now
        if is_equal(answer, key, query.end):
            return OK
        payload = encode_chunk_message(answer)
        if len(payload) > self._large_bytes and not large:
            return USE_LARGE_CONNECTION
        self.payload = payload
        self.generation = generation
        return RANGE_CHUNK

    def _refuse_get(self, key: bytes, generation: int, epoch: int) -> int:
        # Temporarily clear the reason for refusing writes, because that reason does not apply to
        # reads.
        refusal, self._refusal = self._refusal, None
        status = self._refuse(key, generation, epoch, True, READ)
        self._refusal = refusal
        return status

    def read(self, key: bytes, partition_key: bytes) -> bytes | None:
        """Return the local record for a get, None if it is absent, or ``DAMAGED``."""
        stored = self._records.get(key)
        if not stored:
            return stored
        return record_if_key_matches(stored, partition_key)
