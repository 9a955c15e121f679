"""Reads the change logs of many partitions beside each other, by the times of their rows.

Those are by the clocks of the leaders, which differ. So the times only serve to tell changes about
in the order in which they were made: where a reader is says its place in each log.
"""

from bisect import bisect_left
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from heapq import merge
from operator import attrgetter
from typing import Final

from kvorum.dynamodb.api_call import TABLE_GONE, Call, Steps
from kvorum.dynamodb.errors import Failure
from kvorum.dynamodb.store.catalog import StreamRecord, Table
from kvorum.dynamodb.store.commit_records import unlock
from kvorum.dynamodb.store.locks import lock_of
from kvorum.dynamodb.store.log_reader import (
    ANSWER_BYTES_MAX,
    LAST_ROW,
    RowReader,
    end_of,
    log_ends,
    start_of,
)
from kvorum.dynamodb.streams.records import Locked, Row, locked_in
from kvorum.features.atomic.leader_scan import LOG_SCAN_ENTRIES, LeaderScanResult
from kvorum.features.atomic.raft.entry import parse_log_key, term_and_time

FOREVER: Final = 1 << 63

Moment = tuple[int, int]  # a time and a partition: the order in which rows are read

_time: Final = attrgetter("time")


class Log:
    """The log of one partition, as one request reads it."""

    __slots__ = (
        "at_once", "bound", "end", "first", "has_more", "is_short", "is_sparse", "known", "looks",
        "partition", "row", "rows", "waits",
    )  # fmt: skip

    def __init__(self, stream: StreamRecord, partition: int, passed: int = 0) -> None:
        self.partition = partition
        self.first = stream.starts[partition]  # the first row of the stream; it may be gone
        self.end = stream.ends[partition] if stream.ends else LAST_ROW
        self.row = self.first + passed  # the next one to be read
        self.rows: deque[Row] = deque()  # which have been read, and are not told yet
        self.known = -1  # a time; rows that are still to be read are not older
        self.is_sparse = False  # What was read last were rows of other tables.
        self.begin()

    def begin(self, at_once: int = 1) -> None:
        """Look for new rows once more, so many at first."""
        self.at_once = at_once
        self.looks = 0
        self.is_short = False  # It had fewer rows than asked for, most likely all that there are.
        self.bound = self.end  # Rows behind it can wait.
        self.has_more = self.row < self.end  # as far as is known
        self.waits = False  # for a transaction

    @property
    def passed(self) -> int:
        """The number of rows before the next one that may have something to tell."""
        return (self.rows[0].number if self.rows else self.row) - self.first

    @property
    def reached(self) -> Moment:
        """The moment that no row comes before which is still to be read."""
        return self.known, self.partition

    @property
    def is_over(self) -> bool:
        """Whether nothing can follow."""
        return not self.rows and self.row >= self.end

    def take_in(self, read: LeaderScanResult, end: int) -> list[Row]:
        """Take what was read next, of the rows up to ``end``.

        Times do not go back, whatever the leaders' clocks did.
        """
        rows = []
        for place, content in read.rows:
            self.known = max(self.known, term_and_time(content)[1])
            rows.append(Row(self.known, place, content))
        self.known = max(self.known, read.time)
        self.rows += rows
        self.is_sparse = not rows
        self.at_once *= 2  # One log may have most of the changes.
        self.looks += 1
        reached, self.row = self.row, end_of(read)
        self.has_more = reached < self.row < self.bound
        self.is_short = self.row < end and self.row - start_of(read) < LOG_SCAN_ENTRIES
        return rows

    def drop_behind(self, time: int) -> None:
        """Drop rows that are later than a time. They may be large, and can be read again."""
        while self.rows and self.rows[-1].time > time:
            last = self.rows.pop()
            self.row, self.known, self.has_more = last.number, last.time, True

    def go_to(self, passed: int) -> None:
        """Go to where so many rows have passed."""
        row = self.first + passed
        while self.rows and self.rows[0].number < row:
            self.rows.popleft()
        if not self.rows:
            self.row = row

    def go_back(self, locked: Locked) -> None:
        """Read from an item's lock on again, later."""
        while self.rows and self.rows[-1].number >= locked.row:
            self.rows.pop()
        self.row, self.known = locked.row, locked.time
        self.has_more = self.waits = True


class LogReader:
    """Reads the logs of a shard for one request."""

    __slots__ = (
        "_call", "_env", "_is_exact", "_table", "has_gap", "logs", "may_have_gaps", "rows",
    )  # fmt: skip

    def __init__(
        self, call: Call, table: Table, logs: Sequence[Log], may_have_gaps: bool, at_once: int
    ) -> None:
        self.logs = logs
        self.may_have_gaps = may_have_gaps  # It begins with the oldest rows, which are just going.
        self.has_gap = False
        self._is_exact = False
        self._call = call
        self._env = call.connection.turns.env
        self._table = table
        self.rows = RowReader(call, table.id, at_once)

    @property
    def has_next(self) -> bool:
        """Whether more rows are known to follow."""
        return any(log.rows or (log.has_more and not log.is_short) for log in self.logs)

    def next(self, most: int, until: int, is_exact: bool = False) -> Steps[list[Row]]:
        """Return the next rows by their times, and leave them where they are.

        A log whose next item is locked by a transaction holds up no other. Nor does one that may
        have a few more rows, unless the order has to be exact.
        """
        self._is_exact = is_exact
        yield from self._read(most, until)
        unread = [log.reached for log in self._unread()]
        if is_exact:
            unread += [log.reached for log in self.logs if log.waits]
        return _page(
            merge(*[log.rows for log in self.logs], key=_time), most, min(unread, default=None)
        )

    def read_to(self, ends: Mapping[Log, int]) -> Steps[None]:
        """Read some more rows of those logs that have none left, up to these, excluded."""
        asked = [(log, end) for log, end in ends.items() if not log.rows and log.row < end]
        asked = asked[: self.rows.at_once]
        reads = yield from self.rows.read([(log.partition, log.row, end) for log, end in asked])
        for (log, end), read in zip(asked, reads, strict=True):
            self._check(log, read)
            log.take_in(read, end)

    def _unread(self) -> list[Log]:
        """Return the logs that may have more of the next rows."""
        is_any = not self._is_exact and any(log.rows for log in self.logs)
        return [
            log
            for log in self.logs
            if log.has_more and not log.waits and not (is_any and log.is_short)
        ]

    def _read(self, most: int, until: int) -> Steps[None]:
        """Read logs as far as the next rows are, and none of them beyond its present end."""
        for log in self.logs:
            log.begin(2 + 2 * most // len(self.logs))
        before = FOREVER, 0
        while True:
            rows = sorted([each for log in self.logs for each in log.rows], key=_time)
            page = _page(rows, most)
            if len(page) == most or len(page) < len(rows):
                before = page[-1].time, page[-1].partition
                for log in self.logs:
                    log.drop_behind(page[-1].time)
            if self._env.now >= until:
                before = 0, -1  # But each log has to be asked once.
            asked = [log for log in self._unread() if log.reached < before][: self.rows.at_once]
            yield from self._bound([log for log in asked if log.looks == 1])
            asked = [log for log in asked if log.has_more]
            if not asked:
                return
            ends = [
                log.bound
                if log.is_sparse or log.row == log.first
                else min(log.bound, log.row + log.at_once)
                for log in asked
            ]
            reads = yield from self.rows.read(
                [(log.partition, log.row, end) for log, end in zip(asked, ends, strict=True)]
            )
            for log, end, read in zip(asked, ends, reads, strict=True):
                self._check(log, read)
                locked = locked_in(log.take_in(read, end), self._table.schema)
                yield from self._stop(log, locked)

    def _bound(self, logs: Sequence[Log]) -> Steps[None]:
        """Read no further than logs are now: other tables may be written to all the time."""
        if logs:
            ends = yield from log_ends(self._call, [log.partition for log in logs])
            for log, end in zip(logs, ends, strict=True):
                log.bound = min(log.end, end)
                log.has_more = log.row < log.bound

    def _check(self, log: Log, read: LeaderScanResult) -> None:
        """Raise ``Failure`` if rows are gone that come next."""
        if start_of(read) > log.row > log.first:
            self.has_gap = True
            if not self.may_have_gaps:
                raise trimmed()

    def _stop(self, log: Log, items: Iterable[Locked]) -> Steps[None]:
        """Have a log wait at the first item that a transaction still locks, if there is one.

        Its change may be in no row. If that is decided, the item is unlocked: whoever has asked for
        the transaction may be gone.
        """
        for locked in items:
            place = self._table.schema.key_of(locked.key)
            (value,) = yield from self._call.try_all([self._call.get(self._table.id, place)])
            if isinstance(value, Failure):
                if value.name != TABLE_GONE:
                    raise value
                continue  # Nothing changes in a deleted table.
            lock = lock_of(value)
            if lock is not None and lock.decision == locked.lock.decision:
                yield from unlock(self._call, self._table.id, place, lock.decision, lock.at)
                log.go_back(locked)
                return

    def go_to(self, time: int, partition: int = -1, row: int = 0) -> Steps[None]:
        """Go to the first changes since a time, as far as clocks can tell.

        With a partition, they are those behind a change of this time in a row of its log: equal
        times are told in the order of partitions, and other clocks may differ.
        """
        clocks = [0, *self._call.connection.turns.node.clocks.offsets.values()]
        since = time if partition < 0 else time - (max(clocks) - min(clocks))
        for log in self.logs:
            log.row = log.first + log.passed
            log.rows.clear()
        ends = yield from log_ends(self._call, [log.partition for log in self.logs])
        spans = {log: min(end, log.end) for log, end in zip(self.logs, ends, strict=True)}
        for log in self.logs:
            if log.partition == partition:
                log.row = spans[log] = max(log.first, min(row, log.end))
        while asked := [log for log in self.logs if log.row < spans[log]][: self.rows.at_once]:
            middles = [
                log.row if spans[log] - log.row <= LOG_SCAN_ENTRIES else (log.row + spans[log]) // 2
                for log in asked
            ]
            reads = yield from self.rows.read(
                [
                    (log.partition, middle, spans[log])
                    for log, middle in zip(asked, middles, strict=True)
                ]
            )
            for log, middle, read in zip(asked, middles, reads, strict=True):
                start, end = start_of(read), end_of(read)
                if start > middle:  # All before that are gone.
                    log.row = middle = start
                earliest = since + (log.partition < partition)
                older = bisect_left(read.rows, earliest, key=_time_of)
                if 0 < older < len(read.rows):
                    log.row = spans[log] = parse_log_key(read.rows[older][0])[1]
                elif older or (not read.rows and 0 < read.time < earliest):
                    log.row = end
                else:
                    spans[log] = middle


def _time_of(row: tuple[bytes, bytes]) -> int:
    return term_and_time(row[1])[1]


def _page(rows: Iterable[Row], most: int, upto: Moment | None = None) -> list[Row]:
    """Return the first rows, up to a moment, and as many as one answer has."""
    page: list[Row] = []
    size = 0
    for row in rows:
        size += len(row.content)
        is_full = len(page) == most or (page and size > ANSWER_BYTES_MAX)
        if is_full or (upto is not None and (row.time, row.partition) > upto):
            break
        page.append(row)
    return page


def trimmed() -> Failure:
    """Return the failure of a request for changes that are gone."""
    return Failure(
        "TrimmedDataAccessException", "The data you are trying to access has been trimmed"
    )
