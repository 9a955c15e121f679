"""Reads many keys or partitions of a storage table, with one request for each node if possible.

The reads that replicas cannot serve (``features/atomic/replica_reads.py``) go to their leaders.

Both kinds of reads are linearizable, but only a leader's read also settles the writes that are
stuck in some Raft log: they are then either visible or lost for good. Work that relies on an old
write never taking effect later, such as a backfill, must therefore pass ``from_leaders``.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from kvorum.dynamodb.operations.errors import Failure
from kvorum.dynamodb.operations.node_call import NodeCall, NodeRequest
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.store.index_maintenance import StorageKey
from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.atomic.replica_reads import READS_MAX

# The number of reads that are sent to leaders together. It is small, because each can return
# 400 KB, and the caller may not need all results.
LEADER_READS_AT_ONCE: Final = 32
READ_COST_BYTES: Final = 2048  # A read takes about as long as processing this many bytes.
# Each round of reads costs a query to nearly every node, so a larger cluster has larger rounds.
ROUND_FACTOR_MAX: Final = 4

ReadResult = bytes | Failure | None  # None stands for a missing key.


def round_factor(call: NodeCall) -> int:
    """Return how many times as much a round of reads covers as in a cluster of ``n`` nodes."""
    return min(call.node.ring.replica_groups, ROUND_FACTOR_MAX)


class BulkRead:
    """A list of reads whose results are fetched on demand, and returned in order."""

    def __init__(
        self,
        call: NodeCall,
        table: bytes,
        reads: list[tuple[bytes, bytes]],
        leader_request: Callable[[int], NodeRequest],
        from_leaders: bool,
    ) -> None:
        """``leader_request`` builds the ordinary request for a position in ``reads``."""
        self._call = call
        self._table = table
        self._reads = reads
        self._leader_request = leader_request
        self._next = 0
        # The replicas' results by position, with None for the reads that need a leader.
        self._buffered: dict[int, bytes | None] = {}
        if from_leaders or len(reads) == 1 or call.node.rate_limiter.applies_to(table):
            self._buffered = dict.fromkeys(range(len(reads)))

    @property
    def is_done(self) -> bool:
        return self._next == len(self._reads)

    def try_next(self) -> Steps[list[ReadResult]]:
        """Return the next results, of which there is at least one."""
        first = self._next
        if first not in self._buffered:
            yield from self._ask_replicas()
        results: list[ReadResult] = []
        declined: list[int] = []
        while self._next in self._buffered and len(declined) < LEADER_READS_AT_ONCE:
            result = self._buffered.pop(self._next)
            if result is None:
                declined.append(self._next)
            results.append(result or None)
            self._next += 1
        responses = yield from self._call.try_send_all([*map(self._leader_request, declined)])
        for position, response in zip(declined, responses, strict=True):
            results[position - first] = response
        return results

    def next(self) -> Steps[list[bytes | None]]:
        """Like ``try_next``, but raise the first ``Failure``."""
        values = []
        for result in (yield from self.try_next()):
            if isinstance(result, Failure):
                raise result
            values.append(result)
        return values

    def all(self) -> Steps[list[bytes | None]]:
        """Return all remaining results. Raises ``Failure``."""
        values: list[bytes | None] = []
        while not self.is_done:
            values += yield from self.next()
        return values

    def _ask_replicas(self) -> Steps[None]:
        count = READS_MAX * round_factor(self._call)
        window = range(self._next, min(self._next + count, len(self._reads)))
        positions = [position for position in window if position not in self._buffered]
        replicas = self._call.node.feature(AtomicTables).replica_reads
        results: dict[int, bytes | None] = yield from self._call.wait_for(
            partial(replicas.read, self._table, [self._reads[position] for position in positions])
        )
        self._buffered.update({positions[number]: result for number, result in results.items()})
        size = sum([len(result) for result in results.values() if result])
        self._call.charge(len(results), size)
        yield from self._call.count_work(size + READ_COST_BYTES * len(results))


def bulk_get(
    call: NodeCall, table: bytes, keys: Sequence[StorageKey], from_leaders: bool = False
) -> BulkRead:
    """Prepare to read the values of keys."""
    engine_key = call.node.requests.locator.engine_key
    reads = [(engine_key(table, *key), b"") for key in keys]
    return BulkRead(call, table, reads, lambda at: call.get_request(table, keys[at]), from_leaders)


def scan_all(
    call: NodeCall, table: bytes, ranges: list[tuple[bytes, bytes]], from_leaders: bool = False
) -> Steps[list[bytes]]:
    """Return an encoded ``LeaderScanResult`` for the start of each range of records or of a log."""
    scans = BulkRead(
        call, table, ranges, lambda at: call.scan_request(table, *ranges[at], False), from_leaders
    )
    return [result for result in (yield from scans.all()) if result is not None]
