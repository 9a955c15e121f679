"""Sends a batch of repair records to one peer, and tracks their acknowledgments.

A peer that lacks many records receives them in bulk, as **runs**. A run packs many records of one
partition into a single batch entry, so that the peer can store them without looking up each key.

Both nodes of a pair can run a diff at once, and both diffs can find the same record missing. A
record that is sent by itself, as a large one is, is not sent again while it is on its way.
"""

from collections.abc import Callable
from typing import Final

from kvorum.base.overrides import override
from kvorum.model.records.stored_record import NO_LOCAL_DOT, with_local_dot
from kvorum.protocol.replicas.reap_generations import ReapGenerations
from kvorum.protocol.replicas.record_sender import RecordSender
from kvorum.protocol.shared_state import SharedState
from kvorum.wire.batch_client import OK, STALE_GENERATION, ReplyHandler
from kvorum.wire.record_runs import pack_run

# If a peer lacks many records, they are packed into bulk messages, called runs. A run is sent when
# it reaches this many bytes.
RUN_BYTES: Final = 32 << 10


# The single records that are on their way, by peer and key.
Deliveries = dict[tuple[int, bytes], "_RecordDelivery"]


class RepairBatch:
    """The records that anti-entropy sends to one peer for one query."""

    def __init__(
        self,
        shared: SharedState,
        generations: ReapGenerations,
        deliveries: Deliveries,
        peer: int,
        in_runs: bool = False,
    ) -> None:
        self.shared = shared
        self.generations = generations
        self.deliveries = deliveries
        self.peer = peer
        self.in_runs = in_runs
        self._done: Callable[[], None] | None = None
        self._run: list[tuple[bytes, bytes]] = []
        self._run_bytes = 0
        self._run_partition = 0
        self._run_generation = 0
        self.size = 0  # Total size in bytes of the records that were added.
        self.pending = 0  # Number of records that have no response yet.
        self.sent = 0  # Number of records that were delivered.
        self.failed = 0  # Number of records that were refused or lost.

    def add(self, partition: int, rows: list[tuple[bytes, bytes]], generation: int) -> list[int]:
        """Send sorted records of one partition, or buffer them to be sent in bulk.

        Returns the size of each record in bytes.
        """
        self.pending += len(rows)
        if partition != self._run_partition or generation != self._run_generation:
            self._send_run()
            self._run_partition, self._run_generation = partition, generation
        faults = self.shared.env.faults
        sizes: list[int] = []
        for key, local in rows:
            stored = with_local_dot(local, NO_LOCAL_DOT)
            size = len(key) + len(stored)
            sizes.append(size)
            if faults.hit("exchange.record_lost"):
                self.finish(False)
            elif self.in_runs and size < RUN_BYTES:
                self._run.append((key, stored))
                self._run_bytes += size
                if self._run_bytes >= RUN_BYTES:
                    self._send_run()
            else:
                self._send_single(key, stored, generation)
        self.size += sum(sizes)
        return sizes

    def _send_single(self, key: bytes, stored: bytes, generation: int) -> None:
        delivery = self.deliveries.get((self.peer, key))
        if delivery is not None and delivery.copy == stored:
            delivery.batches.append(self)
            return
        delivery = _RecordDelivery(self, key)
        if delivery.send(stored, generation):
            self.deliveries[self.peer, key] = delivery
        else:
            self.finish(False)

    def _send_run(self) -> None:
        rows, self._run = self._run, []
        self._run_bytes = 0
        if rows:
            generation = self._run_generation
            epoch = self.shared.ring.epoch_for(self.peer, self._run_partition)
            link = self.shared.env.links[self.peer]
            handler = _RunDelivery(self, rows[0][0], len(rows))
            if not link.send_put_op(pack_run(rows, epoch, generation), handler):
                self.finish(False, len(rows))

    def seal(self, done: Callable[[], None]) -> None:
        """Close the batch to new records, and call ``done`` once every record has a response."""
        self._send_run()
        self._done = done
        if not self.pending:
            done()

    def finish(self, delivered: bool, count: int = 1) -> None:
        """Count the success or failure of ``count`` records that were sent together."""
        self.pending -= count
        if delivered:
            self.sent += count
        else:
            self.failed += count
        if self._done is not None and not self.pending:
            self._done()


class _RecordDelivery(RecordSender):
    """Sends one record, for all repair batches that contain it."""

    __slots__ = ("batches",)

    def __init__(self, batch: RepairBatch, key: bytes) -> None:
        shared = batch.shared
        epoch = shared.ring.epoch_for(batch.peer, shared.ring.partition_of_engine_key(key))
        super().__init__(shared, batch.generations, batch.peer, key, epoch)
        self.batches = [batch]

    @override
    def on_end(self, status: int) -> None:
        deliveries = self.batches[0].deliveries
        if deliveries.get((self.peer, self.key)) is self:
            del deliveries[self.peer, self.key]
        for batch in self.batches:
            batch.finish(status == OK)


class _RunDelivery(ReplyHandler):
    """Handles the response to records that were sent in bulk.

    Refused records are not retried here, because the next Merkle diff finds and resends them.
    """

    def __init__(self, batch: RepairBatch, key: bytes, count: int) -> None:
        self.wants_disk = False
        self._batch = batch
        self._key = key
        self._count = count

    @override
    def on_ok(self, peer: int) -> None:
        self._batch.finish(True, self._count)

    @override
    def on_record(self, peer: int, generation: int, record: bytes) -> None:
        self._batch.finish(False, self._count)

    @override
    def on_refusal(self, peer: int, status: int, payload: bytes) -> None:
        if status == STALE_GENERATION:
            # The peer refused the records because it might have removed tombstones since they were
            # read, which its higher reap generation indicates. Call ``read_again`` only to make
            # this node adopt that generation. The returned record is not needed.
            self._batch.generations.read_again(self._key, payload, hinted=False)
        self._batch.finish(False, self._count)

    @override
    def on_lost(self, peer: int) -> None:
        self._batch.finish(False, self._count)
