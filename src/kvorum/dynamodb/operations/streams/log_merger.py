"""Reads the Raft logs of many partitions, and merges their entries by timestamp.

The timestamps come from the clocks of different leaders, so they only give the approximate order in
which the changes were made. A consumer's position is therefore not a time, but an index in each
log.
"""

from bisect import bisect_left
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from heapq import merge
from operator import attrgetter
from typing import Final

from kvorum.base.backoff import Backoff
from kvorum.base.durations import CHECK_TIMEOUT
from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.errors import RESOURCE_NOT_FOUND, Failure
from kvorum.dynamodb.operations.node_call import NodeCall
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.store.catalog import DynamoTable, StreamRecord
from kvorum.dynamodb.operations.store.commit_records import unlock
from kvorum.dynamodb.operations.store.log_reader import (
    LOG_INDEX_MAX,
    RESPONSE_BYTES_MAX,
    LogEntryReader,
    end_of,
    start_of,
)
from kvorum.dynamodb.operations.streams.records import LockedItem, StreamLogEntry, locked_in
from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.atomic.leader_scan import LOG_SCAN_ENTRIES
from kvorum.features.atomic.log_survey import MUST_READ, LogSurvey
from kvorum.features.atomic.raft.entry import parse_log_key, term_and_time
from kvorum.model.dynamodb_locks import lock_of
from kvorum.wire.scan_result import LeaderScanResult

FOREVER: Final = 1 << 63

MergeKey = tuple[int, int]  # The sort key for merging entries: the timestamp and the partition.

_time: Final = attrgetter("time")
_min_time: Final = attrgetter("min_time")
UNDECIDED_MAX: Final = 4  # Reading this many logs is cheaper than another survey.
# The pauses between surveys, in which a new topology reaches the other members.
SURVEY_FIRST_PAUSE_US: Final = 2_000
SURVEY_PAUSE_MAX_US: Final = 100_000


class PartitionLogCursor:
    """One request's read position and buffered entries in the Raft log of one partition."""

    __slots__ = (
        "at_once",
        "bound",
        "end",
        "entries",
        "fetch_count",
        "first",
        "has_more",
        "is_blocked",
        "is_short",
        "is_sparse",
        "min_time",
        "next_index",
        "partition",
    )  # fmt: skip

    def __init__(self, stream: StreamRecord, partition: int, passed: int = 0) -> None:
        self.partition = partition
        # The Raft log index at which the stream starts. The entry at that index may already have
        # been removed from the log.
        self.first = stream.starts[partition]
        self.end = stream.ends[partition] if stream.ends else LOG_INDEX_MAX
        self.next_index = self.first + passed  # The index of the next entry to fetch.
        # Entries that have been fetched but not delivered yet.
        self.entries: deque[StreamLogEntry] = deque()
        # A lower bound on the timestamps of the entries that have not been fetched yet.
        self.min_time = -1
        self.is_sparse = False  # Whether the last fetch found only entries of other tables.
        self.begin()

    def begin(self, at_once: int = 1) -> None:
        """Prepare to fetch the entries for one response, asking for ``at_once`` entries first."""
        self.at_once = at_once
        self.fetch_count = 0
        # Whether the last fetch returned fewer entries than requested, so that it probably reached
        # the end of the log.
        self.is_short = False
        # Entries at or after this index are not fetched for the current response.
        self.bound = self.end
        # Whether the log may have entries that have not been fetched yet.
        self.has_more = self.next_index < self.end
        # Whether reading has stopped at an item that a running transaction has locked.
        self.is_blocked = False

    @property
    def passed(self) -> int:
        """The number of entries between the start of the stream and the next undelivered entry."""
        return (self.entries[0].number if self.entries else self.next_index) - self.first

    @property
    def reached(self) -> MergeKey:
        """A lower bound on the sort keys of the entries that have not been fetched yet."""
        return self.min_time, self.partition

    @property
    def is_finished(self) -> bool:
        """Whether the stream has ended in this log and all its entries have been delivered."""
        return not self.entries and self.next_index >= self.end

    def add_fetched(self, read: LeaderScanResult, end: int) -> list[StreamLogEntry]:
        """Buffer and return the entries from a fetch that asked for entries up to ``end``.

        Timestamps are adjusted so that they never decrease, even if a leader's clock went
        backwards.
        """
        rows = []
        for key, content in read.rows:
            self.min_time = max(self.min_time, term_and_time(content)[1])
            rows.append(StreamLogEntry(self.min_time, key, content))
        self.min_time = max(self.min_time, read.time)
        self.entries += rows
        self.is_sparse = not rows
        self.at_once *= 2  # Fetch more next time, because one log may hold most of the changes.
        self.fetch_count += 1
        reached, self.next_index = self.next_index, end_of(read)
        self.has_more = reached < self.next_index < self.bound
        self.is_short = (
            self.next_index < end and self.next_index - start_of(read) < LOG_SCAN_ENTRIES
        )
        return rows

    def drop_after(self, time: int) -> None:
        """Discard the buffered entries later than ``time``.

        They may be large, and can be refetched.
        """
        while self.entries and self.entries[-1].time > time:
            last = self.entries.pop()
            self.next_index, self.min_time, self.has_more = last.number, last.time, True

    def go_to(self, passed: int) -> None:
        """Move to the position that is ``passed`` entries after the start of the stream."""
        row = self.first + passed
        while self.entries and self.entries[0].number < row:
            self.entries.popleft()
        if not self.entries:
            self.next_index = row

    def rewind_to_lock(self, locked: LockedItem) -> None:
        """Rewind to the log entry that locked an item, so that this entry is read again later."""
        while self.entries and self.entries[-1].number >= locked.row:
            self.entries.pop()
        self.next_index, self.min_time = locked.row, locked.time
        self.has_more = self.is_blocked = True


class LogMerger:
    """Merges the logs of a shard for one request."""

    def __init__(
        self,
        call: ApiCall,
        table: DynamoTable,
        logs: Sequence[PartitionLogCursor],
        may_have_gaps: bool,
        at_once: int,
    ) -> None:
        self.logs = logs
        # Whether to skip entries that were removed from the log (trimmed), instead of failing. This
        # is set for a consumer that starts at the oldest entries, because the oldest entries are
        # removed continuously.
        self.may_have_gaps = may_have_gaps
        self.has_gap = False
        self._is_exact = False
        self._call = call
        self._env = call.env
        self._table = table
        self.entry_reader = LogEntryReader(call, table.id, at_once)
        # A survey that this request has already made for the logs' current positions.
        self.survey: LogSurvey | None = None

    @property
    def has_next(self) -> bool:
        """Whether more entries are known to follow."""
        return any(log.entries or (log.has_more and not log.is_short) for log in self.logs)

    def next(self, limit: int, until: int, is_exact: bool = False) -> Steps[list[StreamLogEntry]]:
        """Return up to ``limit`` next entries in timestamp order, without consuming them.

        If ``is_exact`` is false, the merge does not wait for a log that is blocked by a
        transaction, or that has probably been read to its end.
        """
        self._is_exact = is_exact
        logs = yield from self._begin(limit)
        yield from self._read(logs, limit, until)
        unread = [log.reached for log in self._unread(logs)]
        if is_exact:
            unread += [log.reached for log in logs if log.is_blocked]
        return _page(
            merge(*[log.entries for log in logs if log.entries], key=_time),
            limit,
            min(unread, default=None),
        )

    def read_to(self, ends: Mapping[PartitionLogCursor, int]) -> Steps[None]:
        """Refill the logs whose buffers are empty, each up to its end index in ``ends``."""
        to_fetch = [
            (log, end) for log, end in ends.items() if not log.entries and log.next_index < end
        ]
        to_fetch = to_fetch[: self.entry_reader.at_once]
        reads = yield from self.entry_reader.read(
            [(log.partition, log.next_index, end) for log, end in to_fetch]
        )
        for (log, end), read in zip(to_fetch, reads, strict=True):
            self._check_gap(log, read)
            log.add_fetched(read, end)

    def check_not_trimmed(self) -> Steps[None]:
        """Raise ``Failure`` if any log no longer reaches back to its position."""
        self.may_have_gaps = False
        logs = [log for log in (yield from self._begin(1)) if not log.entries]
        while batch := logs[: self.entry_reader.at_once]:
            del logs[: len(batch)]
            reads = yield from self.entry_reader.read(
                [(log.partition, log.next_index, log.next_index + 1) for log in batch]
            )
            for log, read in zip(batch, reads, strict=True):
                self._check_gap(log, read)

    def oldest_positions(self, numbers: list[int]) -> Steps[list[tuple[int, int, int]]]:
        """Return each of these logs' number, its oldest position, and when its trimmed part ends.

        That time is 0 if the stream has lost nothing in the log, and ``FOREVER`` if it is unknown.
        """
        oldest: list[tuple[int, int, int]] = []
        numbers = [number for number in numbers if self.logs[number].first < self.logs[number].end]
        while batch := numbers[: self.entry_reader.at_once]:
            del numbers[: len(batch)]
            logs = [self.logs[number] for number in batch]
            reads = yield from self.entry_reader.read(
                [(log.partition, log.first, log.end) for log in logs]
            )
            for number, log, read in zip(batch, logs, reads, strict=True):
                passed = max(0, start_of(read) - log.first)
                self.has_gap |= passed > 0
                oldest.append((number, passed, (read.gap_time or FOREVER) if passed else 0))
        return oldest

    def _unread(self, logs: list[PartitionLogCursor]) -> list[PartitionLogCursor]:
        """Return the logs from which more entries must be fetched to determine the next page."""
        is_any = not self._is_exact and any(log.entries for log in logs)
        return [
            log
            for log in logs
            if log.has_more and not log.is_blocked and not (is_any and log.is_short)
        ]

    def _begin(self, limit: int) -> Steps[list[PartitionLogCursor]]:
        """Prepare the logs for one response, and return those that may have entries for it."""
        survey, self.survey = self.survey, None
        if survey is None:
            first, positions = self.logs[0].partition, [log.next_index for log in self.logs]
            survey = yield from survey_logs(self._call, self._table.id, first, positions)
        at_once = 2 + 2 * limit // max(1, survey.skippable.count(MUST_READ))
        for log, skippable in zip(self.logs, survey.skippable, strict=True):
            log.begin(at_once)
            if skippable == MUST_READ:
                log.min_time = max(log.min_time, survey.times.get(log.partition, -1))
            elif log.has_more:
                log.next_index = min(log.end, log.next_index + skippable)
                # A log with an end is read up to that end. An owner that lags behind lets surveys
                # skip nothing, which would keep the shard open until that owner has caught up.
                log.has_more = log.next_index < log.end < LOG_INDEX_MAX
        return [log for log in self.logs if log.has_more or log.entries]

    def _read(self, logs: list[PartitionLogCursor], limit: int, until: int) -> Steps[None]:
        """Fetch enough entries to determine the next page, up to each log's current end."""
        before = FOREVER, 0
        while True:
            rows = sorted([entry for log in logs for entry in log.entries], key=_time)
            page = _page(rows, limit)
            if len(page) == limit or len(page) < len(rows):
                before = page[-1].time, page[-1].partition
                for log in logs:
                    log.drop_after(page[-1].time)
            to_fetch = [log for log in self._unread(logs) if log.reached < before]
            to_fetch.sort(key=_min_time)
            if self._env.now >= until:
                # The request has run out of time, so fetch only from the logs that have not been
                # read at all. If there are no entries, also take the second look that finds the end
                # of a log, because an idle consumer could otherwise never stop polling.
                to_fetch = [
                    log
                    for log in to_fetch
                    if not log.fetch_count or (not rows and log.fetch_count == 1)
                ]
            to_fetch = to_fetch[: self.entry_reader.at_once]
            if not to_fetch:
                return
            yield from self._limit_to_current_ends(
                [log for log in to_fetch if log.fetch_count == 1]
            )
            to_fetch = [log for log in to_fetch if log.has_more]
            ends = [
                log.bound
                if log.is_sparse or log.next_index == log.first
                else min(log.bound, log.next_index + log.at_once)
                for log in to_fetch
            ]
            reads = yield from self.entry_reader.read(
                [
                    (log.partition, log.next_index, end)
                    for log, end in zip(to_fetch, ends, strict=True)
                ]
            )
            for log, end, read in zip(to_fetch, ends, reads, strict=True):
                self._check_gap(log, read)
                locked = locked_in(log.add_fetched(read, end), self._table.schema)
                yield from self._block_at_lock(log, locked)

    def _limit_to_current_ends(self, logs: Sequence[PartitionLogCursor]) -> Steps[None]:
        """Stop fetching at the current end of each log.

        Otherwise writes to other tables, which share the Raft logs, could keep the request reading.
        """
        if logs:
            partitions = [log.partition for log in logs]
            ends = yield from self._call.api.catalog.log_ends(self._call, partitions)
            for log, end in zip(logs, ends, strict=True):
                log.bound = min(log.end, end)
                log.has_more = log.next_index < log.bound

    def _check_gap(self, log: PartitionLogCursor, read: LeaderScanResult) -> None:
        """Detect trimmed entries, and raise ``Failure`` unless gaps are allowed."""
        if start_of(read) < log.next_index:
            raise trimmed()  # The position lies beyond the end of the log, which has been replaced.
        if start_of(read) > log.next_index:
            self.has_gap = True
            if not self.may_have_gaps:
                raise trimmed()

    def _block_at_lock(self, log: PartitionLogCursor, items: Iterable[LockedItem]) -> Steps[None]:
        """Stop reading a log at the first of ``items`` that a transaction still has locked.

        The transaction's change may not be in the log yet. If the transaction has already committed
        or aborted, the item is unlocked here, because the node that ran the transaction may have
        crashed.
        """
        for locked in items:
            key = self._table.schema.key_of(locked.key)
            (value,) = yield from self._call.try_send_all(
                [self._call.get_request(self._table.id, key)]
            )
            if isinstance(value, Failure):
                if value.name != RESOURCE_NOT_FOUND:
                    raise value
                # The table has been deleted, so the transaction can no longer change the item.
                continue
            lock = lock_of(value)
            if lock is not None and lock.decision == locked.lock.decision:
                yield from unlock(self._call, self._table.id, key, lock.decision, lock.at)
                log.rewind_to_lock(locked)
                return

    def go_to(self, time: int, partition: int = -1, row: int = 0) -> Steps[bool]:
        """Move each log to its first change at or after ``time``, as far as timestamps can tell.

        If ``partition`` is given, continue from index ``row`` in that partition's log, where a
        change was made at ``time``. The other logs are positioned with allowance for clock skew,
        and entries with equal timestamps are ordered by partition.

        Return whether changes after ``time`` may have been trimmed.
        """
        clocks = [0, *self._call.node.peer_clocks.offsets.values()]
        since = time if partition < 0 else time - (max(clocks) - min(clocks))
        for log in self.logs:
            log.next_index = log.first + log.passed
            log.entries.clear()
        partitions = [log.partition for log in self.logs]
        ends = yield from self._call.api.catalog.log_ends(self._call, partitions)
        spans = {log: min(end, log.end) for log, end in zip(self.logs, ends, strict=True)}
        for log in self.logs:
            if log.partition == partition:
                log.next_index = spans[log] = max(log.first, min(row, log.end))
        gap_ends: dict[PartitionLogCursor, int] = {}
        while to_fetch := [log for log in self.logs if log.next_index < spans[log]][
            : self.entry_reader.at_once
        ]:
            middles = [
                log.next_index
                if spans[log] - log.next_index <= LOG_SCAN_ENTRIES
                else (log.next_index + spans[log]) // 2
                for log in to_fetch
            ]
            reads = yield from self.entry_reader.read(
                [
                    (log.partition, middle, spans[log])
                    for log, middle in zip(to_fetch, middles, strict=True)
                ]
            )
            for log, middle, read in zip(to_fetch, middles, reads, strict=True):
                start, end = start_of(read), end_of(read)
                if start > middle:  # The log no longer has any entries before ``start``.
                    log.next_index = middle = start
                    self.has_gap = True
                    if not 0 < read.gap_time <= time:
                        gap_ends[log] = start
                earliest = since + (log.partition < partition)
                older = bisect_left(read.rows, earliest, key=_time_of)
                if 0 < older < len(read.rows):
                    log.next_index = spans[log] = parse_log_key(read.rows[older][0])[1]
                elif older or (not read.rows and 0 < read.time < earliest):
                    log.next_index = end
                else:
                    spans[log] = middle
        return any(log.next_index == end for log, end in gap_ends.items())


def _time_of(row: tuple[bytes, bytes]) -> int:
    return term_and_time(row[1])[1]


def _page(
    rows: Iterable[StreamLogEntry], limit: int, upto: MergeKey | None = None
) -> list[StreamLogEntry]:
    """Return the first entries up to the sort key ``upto``, as many as one step may hold."""
    page: list[StreamLogEntry] = []
    size = 0
    for row in rows:
        size += len(row.content)
        is_full = len(page) == limit or (page and size > RESPONSE_BYTES_MAX)
        if is_full or (upto is not None and (row.time, row.partition) > upto):
            break
        page.append(row)
    return page


def trimmed() -> Failure:
    """Return the error for a request for changes that have been trimmed from the log."""
    return Failure(
        "TrimmedDataAccessException", "The data you are trying to access has been trimmed"
    )


def survey_logs(call: NodeCall, table: bytes, first: int, positions: list[int]) -> Steps[LogSurvey]:
    """Find out which of the logs from ``first`` on may have changes at or after ``positions``.

    A survey (``features/atomic/log_survey.py``) fails if the topology changes meanwhile, which it
    does many times during a join, or if a busy member responds late. Reading every log instead
    would take a request for each partition, and an election for many, just when the nodes are
    busiest. A survey is therefore repeated for up to two seconds, and only then are the undecided
    logs read.
    """
    ask = partial(call.node.feature(AtomicTables).log_surveys.survey, table, first, positions)
    until = call.env.now + CHECK_TIMEOUT.us
    backoff = Backoff(SURVEY_FIRST_PAUSE_US, SURVEY_PAUSE_MAX_US)
    survey: LogSurvey = yield from call.wait_for(ask)
    while survey.undecided > UNDECIDED_MAX and call.env.now < until:
        yield from call.pause(backoff.next_pause_us() / 1_000_000)
        survey = yield from call.wait_for(partial(ask, is_repeat=True))
    return survey
