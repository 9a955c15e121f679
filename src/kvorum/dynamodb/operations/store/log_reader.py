"""Reads entries from the Raft logs of partitions."""

from collections.abc import Sequence
from itertools import compress
from typing import Final

from kvorum.base.thresholds import RETENTION_US
from kvorum.dynamodb.operations.errors import Failure
from kvorum.dynamodb.operations.node_call import NodeCall, NodeRequest
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.store.bulk_reads import scan_all
from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.atomic.raft.entry import log_key, parse_log_key
from kvorum.wire.client_frames import DEFAULT, LEADER_SCAN, get_frame
from kvorum.wire.scan_result import LeaderScanResult, decode_scan_result

# Maximum number of logs that are read in parallel while the responses are small.
LOGS_AT_ONCE: Final = 128
# Maximum number of logs that are read in parallel while the responses are large. Each log can
# return a megabyte.
FEW_LOGS: Final = 16
RESPONSE_BYTES_MAX: Final = 1 << 20
LOG_INDEX_MAX: Final = (1 << 63) - 1  # An index that no log ever reaches.

# A range of a Raft log: the partition, the first index, and the end index (exclusive).
Span = tuple[int, int, int]
Response = bytes | Failure | None


class LogEntryReader:
    """Reads the Raft entries that change one storage table."""

    def __init__(self, call: NodeCall, table: bytes, at_once: int = FEW_LOGS) -> None:
        self._call = call
        self._table = table
        self.at_once = at_once  # Number of logs that the caller should read in parallel next.

    def read(self, spans: Sequence[Span]) -> Steps[list[LeaderScanResult]]:
        """Read the first entries of each of the given Raft log ranges."""
        ranges = [(log_key(number, first), log_key(number, end)) for number, first, end in spans]
        payloads = yield from scan_all(self._call, self._table, ranges)
        is_small = sum(map(len, payloads)) < RESPONSE_BYTES_MAX
        self.at_once = min(2 * self.at_once, LOGS_AT_ONCE) if is_small else FEW_LOGS
        reads = [decode_scan_result(answer) for answer in payloads]
        self._call.charge(sum([len(read.rows) for read in reads]))
        lacking = [
            position for position, read in enumerate(reads) if start_of(read) > spans[position][1]
        ]
        if lacking:
            others = yield from self._read_from_owners([spans[position] for position in lacking])
            for position, read in zip(lacking, others, strict=True):
                reads[position] = read
        return reads

    def _read_from_owners(self, spans: Sequence[Span]) -> Steps[list[LeaderScanResult]]:
        """Read each log range from the replica that has kept the oldest entries.

        The leader may no longer have those entries. Raises ``Failure`` if a replica that may have
        older entries does not respond.
        """
        # Divide the owners only once, so that one which recovers meanwhile is not left out.
        requests = [self._requests_to_owners(span) for span in spans]
        responses = yield from self._send([prompt for prompt, _ in requests])
        # An owner that is silent could delay the call, so it is asked only if it is needed. So is
        # an owner whose request has failed, because it may have fallen silent during that request.
        for (prompt, silent), results in zip(requests, responses, strict=True):
            silent += compress(prompt, [isinstance(result, Failure) for result in results])
            results[:] = [result for result in results if not isinstance(result, Failure)]
        lacking = [
            position
            for position, (_, first_index, _) in enumerate(spans)
            if (read := _oldest(responses[position], first_index)) is None
            or (start_of(read) > first_index and not self._has_expired(read))
        ]
        others = yield from self._send([requests[position][1] for position in lacking])
        for position, results in zip(lacking, others, strict=True):
            responses[position] += results
        best = []
        for (_, first_index, _), results in zip(spans, responses, strict=True):
            read = _oldest(results, first_index)
            if read is None or (start_of(read) > first_index and not self._has_expired(read)):
                for result in results:
                    if isinstance(result, Failure):
                        raise result
            if read is None:
                raise Failure(
                    "InternalServerError",
                    "No replica of one of the stream's partitions has the next changes yet. "
                    "Try again",
                )
            best.append(read)
        return best

    def _requests_to_owners(self, span: Span) -> tuple[list[NodeRequest], list[NodeRequest]]:
        """Return the requests to the owners that should respond promptly, and to the others."""
        groups, env = self._call.node.feature(AtomicTables).groups, self._call.env
        prompt: list[NodeRequest] = []
        silent: list[NodeRequest] = []
        for position, owner in enumerate(groups.primary_region.owners(span[0]), 1):
            requests = prompt if owner == groups.me or env.prefers(owner) else silent
            requests.append(log_request(self._table, *span, position))
        return prompt, silent

    def _send(self, requests: list[list[NodeRequest]]) -> Steps[list[list[Response]]]:
        """Send the requests of several log ranges together, and return the responses of each."""
        together = [request for of_span in requests for request in of_span]
        results = iter((yield from self._call.try_send_all(together)) if together else ())
        return [[next(results) for _ in of_span] for of_span in requests]

    def _has_expired(self, read: LeaderScanResult) -> bool:
        """Return whether the changes that a read lacks are too old for any replica to keep."""
        return 0 < read.gap_time < self._call.node.peer_clocks.wall - RETENTION_US.value


def _oldest(results: list[Response], first_index: int) -> LeaderScanResult | None:
    """Return the read that begins with the oldest entries.

    Replicas whose Raft logs have not reached ``first_index`` are ignored. If the reader continued
    from the end of such a log, it would move backward and deliver changes twice.
    """
    reads = [decode_scan_result(result) for result in results if isinstance(result, bytes)]
    return min([read for read in reads if end_of(read) > first_index], key=start_of, default=None)


def start_of(read: LeaderScanResult) -> int:
    """Return the first log index that a read covers."""
    return parse_log_key(read.start)[1]


def end_of(read: LeaderScanResult) -> int:
    """Return the log index after the last one that a read covers."""
    return parse_log_key(read.end)[1]


def log_request(table: bytes, partition: int, first: int, end: int, owner: int = 0) -> NodeRequest:
    """Build a request for a table's changes in the Raft log range [``first``, ``end``).

    If ``owner`` is 0, the leader responds. Otherwise ``owner`` is the 1-based position of the
    responding node among the partition's owners.
    """
    low, high = log_key(partition, first), log_key(partition, end)
    return lambda number: get_frame(number, LEADER_SCAN, table, low, high, owner, DEFAULT)


def read_log_ends(call: NodeCall, table: bytes, partitions: Sequence[int]) -> Steps[list[int]]:
    """Return the next log index of each partition. ``table`` can be any atomic table."""
    ranges = [
        (log_key(partition, LOG_INDEX_MAX - 1), log_key(partition, LOG_INDEX_MAX))
        for partition in partitions
    ]
    return [end_of(decode_scan_result(one)) for one in (yield from scan_all(call, table, ranges))]
