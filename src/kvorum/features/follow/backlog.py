"""Finds the keys on this node whose records differ from the receipts of one consumer.

A write only notes its key. Records are compared with receipts when somebody asks for the partition,
so a consumer that is away costs a bounded amount of memory and no background work.
"""

from itertools import islice
from typing import Final

from kvorum.base.overrides import override
from kvorum.base.thresholds import CONSUMER_NOTES_MAX
from kvorum.errors import InternalError
from kvorum.model.consumers import NO_VALUE, REDELIVER, state_digest
from kvorum.model.key_hashing import SECOND_HASH_OFFSET, SORT_KEY_OFFSET, TABLE_ID_OFFSET
from kvorum.model.quorum import Resolution
from kvorum.model.records.crdt_counter import as_one_value
from kvorum.model.records.liveness import is_live
from kvorum.model.records.merge import visible_values
from kvorum.model.records.record import Value, split_values
from kvorum.model.records.stored_record import is_damaged, partition_key_of, record_of
from kvorum.model.tables import TableSettings
from kvorum.protocol.background.scheduler import RECORD_READ, BackgroundScheduler, Task
from kvorum.protocol.clock_monitor import PeerClocks
from kvorum.protocol.internal_errors import contain
from kvorum.protocol.replicas.record_store import RecordStore
from kvorum.protocol.replicas.scanner import ROWS_MAX
from kvorum.protocol.replicas.table_scanner import TableScanner
from kvorum.protocol.shared_state import SharedState
from kvorum.storage.engine import EngineFailed
from kvorum.wire.messages.consumers import Candidate, LocalCandidates

# One request compares at most this many keys beyond its limit. Background work does the rest.
EXTRA_COMPARISONS_MAX: Final = 512
COMPARISON_COST: Final = 4 * RECORD_READ  # In units of background work.
FAILURE_PAUSE_US: Final = 1_000_000  # Other owners serve for this long after a failure.
COMPONENT: Final = "a consumer of follow()"  # The name of this feature in internal errors.


class _Partition:
    """The keys of one partition that may await delivery, as engine keys of the followed table."""

    __slots__ = (
        "changed",
        "found",
        "in_first_scan",
        "needs_scan",
        "notes_max",
        "scan_cost",
        "scanners",
        "written",
    )

    def __init__(self, notes_max: int) -> None:
        # The limit on noted keys, and separately on the results of a scan.
        self.notes_max = notes_max
        # The written keys that have not been compared with their receipts yet.
        self.written: dict[bytes, None] = {}
        # The written keys that differed from their receipts.
        self.changed: dict[bytes, None] = {}
        # The keys that differed from their receipts when a scan reached them.
        self.found: dict[bytes, None] = {}
        # Whether keys that are in none of these three dictionaries may differ too.
        self.needs_scan = True
        # The remaining parts of the current scan. The last part in the list is running.
        self.scanners: list[TableScanner] = []
        self.scan_cost = 0
        # Whether ``found`` holds the results of the partition's first scan.
        self.in_first_scan = True

    @property
    def is_full(self) -> bool:
        """Whether a scan must pause until keys have been delivered."""
        noted = len(self.written) + len(self.changed)
        return len(self.found) >= self.notes_max or len(self.found) + noted >= 2 * self.notes_max

    def overflow(self) -> None:
        """Make up for a key that could not be noted."""
        self.needs_scan = True


class Backlog(Task):
    """The keys that one consumer has yet to receive from this node's partitions."""

    def __init__(
        self,
        shared: SharedState,
        records: RecordStore,
        clocks: PeerClocks,
        background: BackgroundScheduler,
        table: TableSettings,
        receipts_id: bytes,
    ) -> None:
        self._shared = shared
        self._records = records
        self._clocks = clocks
        self._background = background
        self.table_id = table.id
        self.receipts_id = receipts_id
        self._resolution = table.resolution
        # The state of each partition. A partition without an entry needs a scan.
        self._partitions: dict[int, _Partition] = {}
        self._wanted: dict[int, None] = {}  # The requested partitions that have background work.
        # This counter rotates the order of the partitions, so that each is offered first in turn.
        self._rotation = 0
        self.asked_at = -1  # When a worker last asked this node, or -1 if none has.
        self._failed_until = 0
        self.internal_error: InternalError | None = None  # An error that no client has seen yet.

    # Writes.

    def note_record(self, key: bytes) -> None:
        """Note that a record of the followed table was written or removed, or has expired."""
        try:
            self._note(key)
        except Exception as error:
            self.on_error(error)  # The write itself must not be interrupted.

    def _note(self, key: bytes) -> None:
        number = self._shared.ring.partition_of_engine_key(key)
        partition = self._partitions.get(number) or self._partition(number)
        if key in partition.changed:
            del partition.changed[key]
        elif key in partition.found:
            del partition.found[key]
        elif len(partition.written) + len(partition.changed) >= partition.notes_max:
            if key not in partition.written:
                partition.overflow()
                CONSUMER_NOTES_MAX.note()
            return
        partition.written[key] = None

    def note_receipt(self, key: bytes) -> None:
        """Note that a receipt was written or removed."""
        self.note_record(_in_table(key, self.table_id))

    def forget(self, numbers: list[int] | None) -> None:
        """Discard the notes of some partitions, or of all. They are scanned when next requested."""
        for number in list(self._partitions) if numbers is None else numbers:
            self._partitions.pop(number, None)
            self._wanted.pop(number, None)

    def _partition(self, number: int) -> _Partition:
        partition = self._partitions.get(number)
        if partition is None:
            partition = self._partitions[number] = _Partition(
                self._shared.config.consumer_notes_max
            )
        return partition

    # Requests.

    @property
    def has_failed(self) -> bool:
        """Whether a search has failed so recently that another owner should be asked."""
        return self._shared.env.now < self._failed_until

    def report(self, numbers: list[int], limit: int) -> LocalCandidates:
        """Return up to ``limit`` candidates of some partitions, and start the search for more."""
        known = self._partitions
        partitions = [known.get(number) or self._partition(number) for number in numbers]
        report = LocalCandidates(0, [], self._offer(partitions, limit) if limit else [])
        report.is_searching = self.has_failed
        for number, partition in zip(numbers, partitions, strict=True):
            report.backlog += len(partition.changed) + len(partition.found)
            must_scan = partition.scanners or partition.needs_scan
            if partition.written or (must_scan and not partition.is_full):
                report.is_searching = True
                self._wanted[number] = None
            elif must_scan:
                report.is_full = True
            if partition.in_first_scan:
                if partition.scan_cost and not partition.scanners and not partition.found:
                    partition.in_first_scan = False
                else:
                    report.in_first_scan = True
        if self._wanted:
            self._background.wake(self)
        now = self._shared.env.now
        if limit:
            self.asked_at = now
        if self.asked_at >= 0:
            report.idle_for = now - self.asked_at
        return report

    def _offer(self, partitions: list[_Partition], limit: int) -> list[Candidate]:
        """Compare noted keys until ``limit`` of them differ.

        An offered key stays noted until its receipt arrives. It moves to the end of its queue, and
        every queue gets a share of the limit, so that no key can hold up the others.
        """
        queues = [
            (partition, queue)
            for partition in partitions
            if partition.changed or partition.found or partition.written
            for queue in (partition.changed, partition.found, partition.written)
            if queue
        ]
        if not queues:
            return []
        share = limit // len(queues) + 1
        comparisons = limit + EXTRA_COMPARISONS_MAX
        candidates: dict[bytes, Candidate] = {}
        first = self._rotation % len(queues)
        for partition, queue in queues[first:] + queues[:first]:
            self._rotation += 1
            enough = min(limit, len(candidates) + share)
            is_found = queue is partition.found
            for key in list(islice(queue, comparisons)):
                comparisons -= 1
                try:
                    candidate = self._compare(key)
                except EngineFailed:
                    self._failed_until = self._shared.env.now + FAILURE_PAUSE_US
                    return list(candidates.values())
                del queue[key]
                if candidate is not None:
                    (queue if is_found else partition.changed)[key] = None
                    is_existing = is_found and partition.in_first_scan
                    keeps_digest = is_existing or candidate[2] == REDELIVER
                    candidates[key] = candidate if keeps_digest else (*candidate[:2], b"")
                    if len(candidates) >= enough:
                        break
            if len(candidates) >= limit or not comparisons:
                break
        return list(candidates.values())

    # Comparing.

    def _compare(self, key: bytes) -> Candidate | None:
        """Return a key with its digest if it differs from its receipt. Raises ``EngineFailed``."""
        stored = self._read(key)
        receipt = self._read(_in_table(key, self.receipts_id))
        if is_damaged(stored):
            return None  # The repair or the next write will note the key again.
        digest = self._digest(record_of(stored)) if stored else NO_VALUE
        if is_damaged(receipt):
            # If no replica can repair the receipt, only a delivery replaces it. Without a record,
            # the key is unknown, because the engine key contains only its hash.
            return (partition_key_of(stored), key[SORT_KEY_OFFSET:], REDELIVER) if stored else None
        delivered = Value(split_values(record_of(receipt))[0]).data if receipt else NO_VALUE
        if digest == delivered:
            return None
        return partition_key_of(stored or receipt or b""), key[SORT_KEY_OFFSET:], digest

    def _read(self, key: bytes) -> bytes | None:
        """Return a stored record. Raises ``EngineFailed`` if it only seems to be damaged."""
        stored = self._records.get(key)
        # The reason must be checked at once, because the next successful read clears it.
        if is_damaged(stored) and (reason := self._shared.store.buffer.unavailable_reason):
            raise EngineFailed(str(reason))
        return stored

    def _digest(self, record: bytes) -> bytes:
        """Return the digest of the values that a get would return."""
        wall = shown_at = self._clocks.wall
        if self._resolution is Resolution.COUNTER:
            record = as_one_value(record)
        elif self._resolution >= Resolution.SET and is_live(record, 0, wall):
            shown_at = 0  # The elements of a set or map expire together, with the last of them.
        return state_digest(visible_values(record, shown_at))

    # Background work.

    @override
    def work_for(self, allowance: int) -> int:
        """Compare some noted keys of the next requested partition, or advance its scan."""
        most = min(allowance // COMPARISON_COST + 1, ROWS_MAX)
        while self._wanted:
            number = next(iter(self._wanted))
            partition = self._partitions[number]
            del self._wanted[number]
            try:
                cost = self._compare_written(partition, most) + self._scan(number, partition, most)
            except EngineFailed:
                partition.needs_scan = True  # The scan may have passed keys without comparing them.
                self._failed_until = self._shared.env.now + FAILURE_PAUSE_US
                return 0
            if cost:
                self._wanted[number] = None
                return cost
        return 0

    @override
    def on_error(self, error: Exception) -> None:
        """Discard all notes, because some may have been lost. Scans find the keys again."""
        self.internal_error = InternalError(contain(self._shared, COMPONENT, error))
        self._failed_until = self._shared.env.now + FAILURE_PAUSE_US
        self.forget(None)

    def _compare_written(self, partition: _Partition, most: int) -> int:
        keys = list(islice(partition.written, most))
        for key in keys:
            if self._compare(key) is not None:
                partition.changed[key] = None
            del partition.written[key]
        return len(keys) * COMPARISON_COST

    def _scan(self, number: int, partition: _Partition, most: int) -> int:
        """Read the next chunk of a partition's scan, if one is due. Return the cost."""
        if partition.is_full or not (partition.scanners or self._begin_scan(number, partition)):
            return 0
        scanner = partition.scanners[-1]
        if not scanner.prefetch(most):
            return most * COMPARISON_COST
        rows = scanner.read(most)
        for row_key, _ in rows:
            key = _in_table(row_key, self.table_id)
            if key in partition.written or (key != row_key and self._records.get(key)):
                continue  # The key will be compared anyway, or was compared with the records.
            if self._compare(key) is None:
                partition.changed.pop(key, None)
                partition.found.pop(key, None)
            elif key not in partition.changed:
                partition.found[key] = None
        cost = scanner.cost + len(rows) * COMPARISON_COST
        partition.scan_cost += cost
        if scanner.done:
            partition.scanners.pop()
        return cost

    def _begin_scan(self, number: int, partition: _Partition) -> bool:
        """Begin a scan of the records and then the receipts, if one is due."""
        shared = self._shared
        if not partition.needs_scan:
            return False
        if partition.scan_cost and not partition.found:
            partition.in_first_scan = False
        partition.needs_scan = False
        partition.scan_cost = 0
        low, high = shared.ring.partition_range(number)
        partition.scanners = [
            TableScanner(shared.store, self._records.table_stats, table_id, low, high)
            for table_id in (self.receipts_id, self.table_id)
        ]
        return True


def _in_table(key: bytes, table_id: bytes) -> bytes:
    """Convert the engine key of a record to that of its receipt, or the reverse."""
    return key[:TABLE_ID_OFFSET] + table_id + key[SECOND_HASH_OFFSET:]
