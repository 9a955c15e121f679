"""The replica's side of puts and gets: answers the batches that coordinators send.

A received record is merged into the one that is there (``protocol/replicas/merge_remote.py``). A damaged record is
reported as "failed here", not as "not found"; the next good record replaces it.
"""

from typing import Final

from kvorum.model.key_hashing import SORT_KEY_OFFSET
from kvorum.model.records.record import RecordInvalid
from kvorum.model.records.stored_record import (
    HEAD_BYTES,
    NO_OWN,
    checked_record_offset,
    longer_successor,
    plain_successor,
    with_own,
)
from kvorum.protocol.core import Core
from kvorum.protocol.replicas.reap_generations import pack_stale
from kvorum.protocol.replicas.record_sender import Delivery
from kvorum.protocol.requests.range_chunks import Slices, is_equal
from kvorum.storage.engine import EngineFailed
from kvorum.wire.batch_client import (
    ELSEWHERE,
    FAILED_HERE,
    HINT_BYTES,
    LATER,
    MALFORMED,
    NOT_TAKEN,
    NOTHING_BEHIND,
    OK,
    OP_LOG,
    OTHER_EPOCH,
    RECORD,
    RECORD_BEHIND,
    SLICE,
    STALE_GENERATION,
    UNWRITABLE,
    unpack_hint,
)
from kvorum.wire.batch_client import NOT_READY as PEER_NOT_READY
from kvorum.wire.batch_server import Answers
from kvorum.wire.messages.ranges import SliceInvalid, decode_slice_query, encode_slice
from kvorum.wire.record_runs import unpack_run

RECORDS: Final = 1  # first byte of the engine keys of records
NOT_NOW: Final = "ask again"  # a refusal that is over by the next batch


class Replica(Answers):
    """Serves this node's copies to coordinators, and to this node's own gets."""

    __slots__ = (
        "_buffer", "_core", "_current", "_dropped", "_env", "_epochs", "_generations", "_hints",
        "_large_bytes", "_merger", "_records", "_refusal", "_ring", "_shift", "_taken", "behind",
        "saw_newer", "slices",
    )  # fmt: skip

    def __init__(self, core: Core) -> None:
        super().__init__(durable=not core.store.volatile)
        # By partition: 1 where this copy may lack acknowledged writes.
        self.behind = core.partitions.behind
        self._core = core
        self._env = core.env
        self._records = core.records
        self._generations = core.generations
        self._taken = core.partitions.taken  # by partition: the generation in which it takes puts
        self._current = core.partitions.current  # the same, also for listed fallbacks
        self._epochs = core.partitions.epochs  # by partition: the epoch of its entry
        self.saw_newer = False  # an entry has come from a coordinator with a newer topology
        self._hints = core.hints
        self._buffer = core.store.buffer
        self._merger = core.merger
        self._dropped = core.registry.dropped_ids
        self._large_bytes = core.config.large_bytes
        self.slices = Slices(core.env, core.store, core.records.inventory)
        self._refusal = ""  # why nothing can be written in this batch
        self._ring = core.ring
        self._shift = core.ring.shift

    def begin(self) -> None:
        """Prepare for a batch: find out once whether anything can be written."""
        self._refusal = self._buffer.refusal
        if not self._refusal and self._env.faults.hit("replica.answer_later"):
            self._refusal = NOT_NOW

    def position(self) -> int:
        """Return the log position that must be durable before this batch is marked.

        That holds even if the batch changed nothing: the record that it met may not be on disk yet.
        """
        return self._buffer.position

    def on_put(self, key: bytes, copy: bytes, epoch: int, generation: int) -> int:
        """Store or merge a record; return the status of the answer."""
        partition = (key[1] << 8 | key[2]) >> self._shift
        if (
            self._refusal
            or key[0] != RECORDS
            or self._taken[partition] != generation
            or self._epochs[partition] > epoch
            or (self._dropped and key[17:25] in self._dropped)
        ):
            return self._refuse(key, generation, epoch)
        counters = self._env.counters
        held = self._records.get(key)
        if held:
            kept = plain_successor(held, copy) or longer_successor(held, copy)
            if kept is not None:
                counters.replica_puts += 1
                self._records.write(key, held, kept)
                return OK
        try:
            offset = checked_record_offset(copy)
        except RecordInvalid as error:
            counters.replica_refusals += 1
            self.payload = str(error).encode()
            return MALFORMED
        if copy[4:HEAD_BYTES] != NO_OWN:
            # With another store's actor, this store could create dots that exist already.
            counters.replica_refusals += 1
            self.payload = b"a record must be sent without the sender's local actor"
            return MALFORMED
        if held is not None and not held and self._cannot_read():
            return self._refuse(key, generation, epoch)
        counters.replica_puts += 1
        self._merger.merge_in(key, held, copy, offset)
        return OK

    def on_crossing(self, key: bytes, copy: bytes, epoch: int, generation: int) -> int:
        """Merge a record of another region, and pass the result on to the owners of this one."""
        before = self._records.get(key)
        status = self.on_put(key, copy, epoch, generation)
        held = self._records.get(key) if status == OK else None
        if held and held != before:
            core, ring = self._core, self._ring
            partition = ring.partition_of_engine_key(key)
            held = with_own(held, NO_OWN)
            for member in ring.takers(partition):
                if member != core.me:
                    passed_on = Delivery(core, member, key, ring.partition_epoch(partition))
                    passed_on.send(held, generation)
        return status

    def on_run(self, body: bytes, epoch: int, generation: int) -> int:
        """Store or merge a run of records; return the status of the answer.

        Where this node holds nothing between the first and the last of them, which one look tells,
        they are stored as they are.
        """
        rows = unpack_run(body)
        status = self._check_run(rows, epoch, generation)
        if status != OK:
            return status
        if self._dropped:
            rows = [row for row in rows if row[0][17:25] not in self._dropped]
        if not rows:
            return OK
        if self._generations.reaped_lately or self._holds_any(rows[0][0], rows[-1][0]):
            for key, copy in rows:
                if not self._merger.merge_received(key, copy):
                    self._refusal = self._buffer.away
                    return self._refuse(key, generation, epoch)
        else:
            for key, copy in rows:
                self._records.write(key, None, copy)
        return OK

    def _check_run(self, rows: list[tuple[bytes, bytes]], epoch: int, generation: int) -> int:
        """Return ``OK`` if the records can be taken."""
        self.payload = b""
        partition = -1
        last = b""
        for key, copy in rows:
            if key <= last or len(key) < SORT_KEY_OFFSET or copy[4:HEAD_BYTES] != NO_OWN:
                return self._refuse_run("records of a run are out of order, or have a local actor")
            last = key
            if partition < 0:
                partition = self._ring.partition_of_engine_key(key)
                if (
                    self._refusal
                    or key[0] != RECORDS
                    or self._taken[partition] != generation
                    or self._epochs[partition] > epoch
                ):
                    return self._refuse(key, generation, epoch)
            try:
                checked_record_offset(copy)
            except RecordInvalid as error:
                return self._refuse_run(str(error))
        if (
            partition < 0
            or last[0] != RECORDS
            or self._ring.partition_of_engine_key(last) > partition
        ):
            return self._refuse_run("a run is empty, or of several partitions")
        self._env.counters.replica_puts += len(rows)
        return OK

    def _refuse_run(self, text: str) -> int:
        self._env.counters.replica_refusals += 1
        self.payload = text.encode()
        return MALFORMED

    def _holds_any(self, first: bytes, last: bytes) -> bool:
        """Return whether there is any record from ``first`` to ``last``, damaged ones included."""
        try:
            found = self._buffer.scan(first, last + b"\0", 1)
        except EngineFailed:
            return True
        return bool(found) or self._buffer.quarantine_count > 0

    def on_hint(self, key: bytes, body: bytes, epoch: int, generation: int) -> int:
        """Keep a hint for an owner that does not answer; return the status of the answer."""
        partition = self._ring.partition_of_engine_key(key)
        if (
            self._refusal
            or key[0] != RECORDS
            or self._current[partition] != generation
            or self._epochs[partition] > epoch
            or key[17:25] in self._dropped
        ):
            return self._refuse(key, generation, epoch, True)
        owner, w, disks = unpack_hint(body, 0)
        status = self._hints.keep_hint(key, owner, w, disks, body[HINT_BYTES:])
        if status != OK:
            self._env.counters.replica_refusals += 1
            self.payload = self._hints.refusal.encode()
        return status

    def on_log(self, key: bytes, body: bytes, epoch: int) -> int:
        """Take rows of a partition's change log; return the status of the answer."""
        partition = self._ring.partition_of_engine_key(key)
        self.payload = b""
        if self._refusal == NOT_NOW:
            return LATER
        if self._refusal:
            self.payload = self._refusal.encode()
            return UNWRITABLE
        take = self._core.batch_handlers.get(OP_LOG)
        if take is None:
            return MALFORMED
        status, self.payload = take(partition, epoch, body)
        return status

    def _refuse(self, key: bytes, generation: int, epoch: int, as_fallback: bool = False) -> int:
        """Find out why an entry cannot be served; return the status, with ``payload`` set."""
        if self._refusal == NOT_NOW:
            self.payload = b""
            return LATER
        self._env.counters.replica_refusals += 1
        if self._refusal:
            self.payload = self._refusal.encode()
            return UNWRITABLE
        if key[0] != RECORDS:
            self.payload = b"the key is not that of a record"
            return NOT_TAKEN
        partition = self._ring.partition_of_engine_key(key)
        if self._epochs[partition] > epoch:
            self.payload = self._epochs[partition].to_bytes(4, "little")
            return OTHER_EPOCH
        held = self._current[partition] if as_fallback else self._taken[partition]
        if held == generation:
            self.payload = b"the table has been dropped"
            return NOT_TAKEN
        if held >= 0:
            return self._judge_generation(partition, held, generation)
        if not as_fallback and self._generations.is_verifying(partition):
            self.payload = b""
            return LATER  # It takes a second at most; a refusal could fail the put for good.
        if epoch > self._ring.partition_epoch(partition):
            self.saw_newer = True  # It may be a holder by then.
            self.payload = b""
            return LATER
        me = self._core.me
        if me in self._ring.takers(partition) or (
            as_fallback and me in self._ring.fallbacks(partition)
        ):
            self.payload = b"this node does not know the partition's reap generation yet"
            return PEER_NOT_READY
        self.payload = b"this node does not own the key's partition"
        return NOT_TAKEN

    def _judge_generation(self, partition: int, owned: int, generation: int) -> int:
        """Answer an entry that was read under another generation than this node's.

        At a higher one this node asks the other holders; at a lower one the sender must read again.
        """
        if generation > owned:
            self._generations.ask_holders(partition)
            self.payload = b""
            return LATER
        self._env.counters.stale_generations += 1
        self.generation = owned
        self.payload = pack_stale(owned, self._generations.dropped(partition))
        return STALE_GENERATION

    def repair(self, key: bytes, copy: bytes, generation: int) -> None:
        """Merge the result of a get, read under ``generation``, into this node's record.

        Nothing is stored if the table was dropped or a reap round came since the get began, or if
        the store takes no writes.
        """
        if (
            self._taken[self._ring.partition_of_engine_key(key)] == generation
            and not self._buffer.refusal
            and key[17:25] not in self._dropped
        ):
            self._merger.merge_received(key, copy)

    def _cannot_read(self) -> bool:
        """Return whether a record that looks damaged may be whole, as the engine is away."""
        self._refusal = self._buffer.away
        return self._refusal != ""

    def on_get(self, key: bytes, epoch: int, generation: int, large: bool) -> int:
        """Read a record; return the status of the answer, with the record as ``payload``.

        A fallback answers with what it keeps for the owners. ``large`` says that the answer may
        have any size; otherwise a large record is to be asked for on the other connection.
        """
        self._env.counters.replica_gets += 1
        partition = (key[1] << 8 | key[2]) >> self._shift
        if self._epochs[partition] > epoch:
            return self._refuse_get(key, generation, epoch)
        if key[0] == RECORDS and self._taken[partition] == generation:
            held = self._records.get(key)
        elif (
            key[0] == RECORDS
            and self._taken[partition] < 0 <= self._current[partition]
            and (self._current[partition] == generation)
        ):
            held = self._records.get_hinted(key)
        else:
            return self._refuse_get(key, generation, epoch)
        behind = self.behind[partition]
        if held is None:
            if not behind:
                return OK
            self.payload = b""
            self.generation = generation
            return NOTHING_BEHIND
        if not held:
            self.payload = b"the copy here is damaged"
            self._env.counters.replica_refusals += 1
            return FAILED_HERE
        record = held[HEAD_BYTES + (held[2] | held[3] << 8) :]
        if len(record) > self._large_bytes and not large:
            self.payload = b""
            return ELSEWHERE
        self.payload = record
        self.generation = generation
        return RECORD_BEHIND if behind else RECORD

    def on_range(self, key: bytes, body: bytes, epoch: int, generation: int, large: bool) -> int:
        """Compare a slice with the coordinator's; return the status of the answer.

        As with a get, a fallback compares the hints that it keeps for the owners.
        """
        partition = self._ring.partition_of_engine_key(key)
        hinted = self._taken[partition] < 0
        held = self._current[partition] if hinted else self._taken[partition]
        if key[0] != RECORDS or held != generation or self._epochs[partition] > epoch:
            return self._refuse_get(key, generation, epoch)
        self.payload = b""
        if not self.slices.take_turn():
            return LATER
        try:
            query = decode_slice_query(body)
            answer = self.slices.compare(key, query, self.behind[partition] != 0, hinted)
        except SliceInvalid as error:
            self.payload = str(error).encode()
            return MALFORMED
        except EngineFailed as error:
            self.payload = str(error).encode()
            return FAILED_HERE
        self._env.counters.replica_gets += 1
        if is_equal(answer, key, query.end):
            return OK
        payload = encode_slice(answer)
        if len(payload) > self._large_bytes and not large:
            return ELSEWHERE
        self.payload = payload
        self.generation = generation
        return SLICE

    def _refuse_get(self, key: bytes, generation: int, epoch: int) -> int:
        # A log that takes no writes does not prevent reads.
        refusal, self._refusal = self._refusal, ""
        status = self._refuse(key, generation, epoch, True)
        self._refusal = refusal
        return status

    def read(self, key: bytes, partition_key: bytes) -> bytes | None:
        """Return this node's record for a get: None if there is none, ``b""`` if it is damaged."""
        held = self._records.get(key)
        if not held:
            return held
        offset = HEAD_BYTES + len(partition_key)
        if held[HEAD_BYTES:offset] != partition_key or held[2] | held[3] << 8 != len(partition_key):
            return b""
        return held[offset:]
