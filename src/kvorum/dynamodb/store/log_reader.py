"""Reads entries from the Raft logs of partitions."""

from collections.abc import Sequence
from typing import Final

from kvorum.dynamodb.api_call import Call, Question, Steps
from kvorum.dynamodb.errors import Failure
from kvorum.dynamodb.store.table_scan import PARTITIONS_AT_ONCE
from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.atomic.leader_scan import LeaderScanResult, decode_scan_result
from kvorum.features.atomic.raft.entry import log_key, parse_log_key
from kvorum.wire.client_frames import DEFAULT, SLICE, get_frame

# Maximum number of logs that are read in parallel while the responses are small.
LOGS_AT_ONCE: Final = 128
FEW_LOGS: Final = 16  # The limit otherwise, because each log can return a megabyte.
ANSWER_BYTES_MAX: Final = 1 << 20
LAST_ROW: Final = (1 << 63) - 1  # An index that no log ever reaches.

# A range of a Raft log: the partition, the first index, and the end index (exclusive).
Span = tuple[int, int, int]


class RowReader:
    """Reads the Raft entries that change one storage table."""

    __slots__ = ("_call", "_table", "at_once")

    def __init__(self, call: Call, table: bytes, at_once: int = FEW_LOGS) -> None:
        self._call = call
        self._table = table
        self.at_once = at_once  # Number of logs that the caller should read in parallel next.

    def read(self, asked: Sequence[Span]) -> Steps[list[LeaderScanResult]]:
        """Read the first entries of each span."""
        answers = yield from self._call.ask([log_question(self._table, *span) for span in asked])
        found = [answer for answer in answers if answer is not None]
        is_small = sum(map(len, found)) < ANSWER_BYTES_MAX
        self.at_once = min(2 * self.at_once, LOGS_AT_ONCE) if is_small else FEW_LOGS
        reads = [decode_scan_result(answer) for answer in found]
        lacking = [place for place, read in enumerate(reads) if start_of(read) > asked[place][1]]
        if lacking:
            others = yield from self._read_from_owners([asked[place] for place in lacking])
            for place, read in zip(lacking, others, strict=True):
                reads[place] = read
        return reads

    def _read_from_owners(self, asked: Sequence[Span]) -> Steps[list[LeaderScanResult]]:
        """Read each span from the owner that has the oldest entries, because the leader may lack
        them.

        Raises ``Failure`` if an owner that may have older entries does not respond.
        """
        home = self._call.connection.turns.node.feature(AtomicTables).groups.primary_region
        owners = [range(1, 1 + len(home.owners(partition))) for partition, _, _ in asked]
        questions = [
            log_question(self._table, *span, owner)
            for span, own in zip(asked, owners, strict=True)
            for owner in own
        ]
        answers = iter((yield from self._call.try_all(questions)))
        best = []
        for (_, row, _), own in zip(asked, owners, strict=True):
            found = [next(answers) for _ in own]
            reads = [decode_scan_result(each) for each in found if isinstance(each, bytes)]
            # Ignore owners that have not reached this index yet. Continuing from their position
            # would deliver changes twice.
            reads = [read for read in reads if end_of(read) > row]
            read = min(reads, key=start_of, default=None)
            if read is None or start_of(read) > row:
                for each in found:
                    if isinstance(each, Failure):
                        raise each
            if read is None:
                raise Failure(
                    "InternalServerError",
                    "No replica of one of the stream's partitions has the next changes yet. "
                    "Try again",
                )
            best.append(read)
        return best


def start_of(read: LeaderScanResult) -> int:
    """Return the first log index that a read covers."""
    return parse_log_key(read.start)[1]


def end_of(read: LeaderScanResult) -> int:
    """Return the log index after the last one that a read covers."""
    return parse_log_key(read.end)[1]


def log_question(table: bytes, partition: int, first: int, end: int, owner: int = 0) -> Question:
    """Build a request for a table's changes in a Raft log, from ``first`` up to but excluding
    ``end``.

    If ``owner`` is 0, the leader responds. Otherwise ``owner`` is the 1-based position of the
    responding node among the partition's owners.
    """
    low, high = log_key(partition, first), log_key(partition, end)
    return lambda number: get_frame(number, SLICE, table, low, high, owner, DEFAULT)


def log_ends(call: Call, partitions: Sequence[int] = ()) -> Steps[list[int]]:
    """Return the next log index of each of the given partitions, or of all
    partitions by default.
    """
    table = yield from call.api.catalog.table_of_all(call)
    partitions = partitions or range(call.connection.turns.node.ring.partitions)
    ends: list[int] = []
    while partitions:
        asked, partitions = partitions[:PARTITIONS_AT_ONCE], partitions[PARTITIONS_AT_ONCE:]
        questions = [log_question(table, each, LAST_ROW - 1, LAST_ROW) for each in asked]
        for answer in (yield from call.ask(questions)):
            assert answer is not None
            ends.append(parse_log_key(decode_scan_result(answer).end)[1])
    return ends
