"""Delivers the changes of a shard, which spans the logs of many partitions, to a consumer.

A consumer's position consists of the last page that it has received (see ``shard_order.py``) and
the number of entries that it has consumed in each log. The consumer receives the unconsumed entries
of the later pages. If there is no later page, the next changes are appended as a new page.

A consumer that asks to start at changes that have been trimmed starts at the oldest available
changes instead. AWS documents this case as an error. However, an AWS shard closes after a few hours
and has successors, so consumers treat the error as the end of the shard and wait for the
successors. A kvorum shard has no successors, so they would wait forever.
"""

from collections import deque
from collections.abc import Iterable, Sequence
from operator import ge, gt, lt
from typing import Final

from msgspec import Raw

from kvorum.dynamodb.api_call import Call, Steps
from kvorum.dynamodb.store.catalog import StreamRecord, Table
from kvorum.dynamodb.store.log_reader import ANSWER_BYTES_MAX, FEW_LOGS, LAST_ROW, log_ends
from kvorum.dynamodb.streams.log_merger import Log, LogReader, trimmed
from kvorum.dynamodb.streams.records import (
    FIRST_RUN,
    Row,
    may_tell,
    place_of_number,
    records_of,
    sequence_number,
)
from kvorum.dynamodb.streams.shard_order import Order, Placed, Run
from kvorum.features.atomic.raft.entry import term_and_time

RECORDS_MAX: Final = 1000  # Maximum number of records in one response.
READING: Final = 1_000_000  # How long one request searches for the next record.
PAUSE_SECONDS: Final = 0.01  # How long to wait before checking again on a running transaction.
CLOCKS_DIFFER: Final = 60_000_000  # A generous bound on the clock skew between nodes.
LOOKS: Final = 4  # Number of passes over an entry's content that it takes to build a record.

Numbered = tuple[str, Row]  # A log entry with its sequence number.


class ShardReader:
    """Reads a shard for one request."""

    __slots__ = (
        "_call", "_env", "_first", "_logs", "_order", "_stream", "_table", "has_order",
        "is_fresh", "page",
    )  # fmt: skip

    def __init__(
        self,
        call: Call,
        table: Table,
        stream: StreamRecord,
        order: Order,
        passed: Sequence[int] = (),
        page: int = 0,
        is_fresh: bool = True,
        at_once: int = FEW_LOGS,
    ) -> None:
        """Start after ``page`` with ``passed`` entries of each log consumed, or at the oldest
        changes.
        """
        told = passed or [0] * len(order.partitions)
        logs = [Log(stream, *each) for each in zip(order.partitions, told, strict=True)]
        # For each log, the number of legacy entries. These predate the shard order, and keep the
        # sequence numbers of an earlier release.
        self._first = [
            stream.ordered[log.partition] - log.first if stream.ordered else 0 for log in logs
        ]
        self.has_order = stream.cluster != ""  # Without an order, all entries are legacy entries.
        if not self.has_order:
            self._first = [LAST_ROW] * len(logs)
        self.page = page  # The log index of the last delivered page, or 0 if there is none.
        # Whether the consumer has received nothing yet. If so, trimmed entries are skipped without
        # an error.
        self.is_fresh = is_fresh
        self._call = call
        self._env = call.connection.turns.env
        self._logs = LogReader(call, table, logs, is_fresh, at_once)
        self._order = order
        self._stream = stream
        self._table = table

    @property
    def passed(self) -> list[int]:
        """For each log, the number of entries that have been delivered or skipped."""
        return [log.passed for log in self._logs.logs]

    @property
    def at_once(self) -> int:
        """The number of logs that the next request should read in parallel."""
        return self._logs.rows.at_once

    @property
    def is_over(self) -> bool:
        """Whether the stream has ended and all its records have been delivered."""
        return all(log.is_over for log in self._logs.logs)

    def read_records(self, most: int) -> Steps[list[Raw]]:
        """Return up to ``limit`` next records, as many as fit into one response.

        Raises ``Failure`` if the next records have been trimmed.
        """
        logs, until = self._logs, self._env.now + READING
        records: list[Raw] = []
        size = 0
        while self._has_old:
            records = yield from self._records((yield from self._take_old(most, until)))
            is_all = not self.has_order and not any(log.has_more or log.rows for log in logs.logs)
            if records or is_all or self._env.now >= until:
                self.is_fresh = self.is_fresh and (logs.has_gap or not records)
                return records
            if self._has_old:
                yield from self._call.pause(PAUSE_SECONDS)
        while True:
            told: list[Numbered] = []
            rows = yield from logs.next(most - len(records), until)
            is_known = False
            if rows:
                last = yield from self._order.last()
                is_known = last.row != self.page
                if is_known:
                    yield from self._follow(last, told, most - len(records), until)
                else:
                    told = yield from self._write_down(last, rows)
                records += yield from self._records(told)
                size += sum([len(row.content) for _, row in told])
            if records:
                self.is_fresh = self.is_fresh and logs.has_gap
            if (
                (records and not (is_known and logs.has_next))
                or len(records) >= most
                or size > ANSWER_BYTES_MAX // 2
                or self._env.now >= until
                or not any(log.has_more or log.rows for log in logs.logs)
            ):
                return records
            if not rows:
                yield from self._call.pause(PAUSE_SECONDS)

    def _records(self, told: list[Numbered]) -> Steps[list[Raw]]:
        stream, schema, region = self._stream, self._table.schema, self._call.region

        def records() -> list[Raw]:
            return records_of(told, stream, schema, region)

        content = b"".join([row.content for _, row in told])
        return (yield from self._call.apart(content, records, LOOKS))

    @property
    def _has_old(self) -> bool:
        """Whether there are unconsumed legacy entries, which predate the shard order."""
        return any(map(lt, self.passed, self._first))

    def _take_old(self, most: int, until: int) -> Steps[list[Numbered]]:
        """Consume the next legacy entries in timestamp order, and give them their old sequence
        numbers.

        While the stream has no order, new legacy entries can still appear. Only entries from before
        this search began are returned, so that no older entry can turn up later.
        """
        logs, begun = self._logs.logs, self._env.wall
        ends = [log.end for log in logs]
        for log, first in zip(logs, self._first, strict=True):
            log.end = min(log.end, log.first + first)
        rows = yield from self._logs.next(most, until, is_exact=True)
        if not self.has_order:
            rows = [row for row in rows if row.time < begun]
        for row in rows:
            logs[row.partition - self._order.partitions[0]].rows.popleft()
        for log, end in zip(logs, ends, strict=True):
            log.end = end
        return [
            (sequence_number(term_and_time(row.content)[1], row.partition, row.number), row)
            for row in rows
        ]

    # Changes that have no order yet.

    def _write_down(self, last: Placed, rows: list[Row]) -> Steps[list[Numbered]]:
        """Append entries as the next page and consume them, unless another request
        appends first.
        """
        logs, begin = self._logs.logs, self._order.partitions[0]
        telling = [row for row in rows if may_tell(row.content)]
        runs: list[Run] = []
        places: list[int] = []  # For each entry, the number of the run that contains it.
        for row in telling:
            place = row.partition - begin
            passed = row.number - logs[place].first
            if runs and runs[-1][0] == place:
                first = runs[-1][1]
                runs[-1] = place, first, passed + 1 - first
            else:
                runs.append((place, passed, 1))
            places.append(len(runs) - 1)
        told = self.passed
        for log, first, count in runs:
            told[log] = first + count
        placed = (yield from self._append(last, rows[-1].time, runs, told)) if runs else last
        if placed is None:
            return []
        for row in rows:
            logs[row.partition - begin].rows.popleft()
        self.page = placed.row
        return [(_number(placed, *each), each[1]) for each in zip(places, telling, strict=True)]

    def _append(
        self, last: Placed, time: int, runs: list[Run], told: list[int]
    ) -> Steps[Placed | None]:
        placed = yield from self._order.append(last, time, runs, told)
        if self._stream.ended:
            yield from self._order.forget(self._stream.ended)
        return placed

    # Changes whose order is known.

    def _follow(self, last: Placed, told: list[Numbered], most: int, until: int) -> Steps[None]:
        """Consume the next entries of the pages up to ``last``, and append them to ``output``."""
        has_room = True
        while has_room and self.page != last.row and self._env.now < until:
            if last.row < self.page:
                # The stored order has restarted, so the consumer's page no longer exists.
                raise trimmed()
            pages = yield from self._order.behind(self.page, last)
            if pages[0].page.before == self.page:
                has_room = yield from self._tell(pages, told, most, until)
            else:
                yield from self._skip(pages, last)

    def _tell(
        self, pages: list[Placed], told: list[Numbered], most: int, until: int
    ) -> Steps[bool]:
        """Append the next entries of ``pages`` to ``output``.

        Return whether there is room for more.
        """
        left = deque(
            (placed, place, self._logs.logs[run[0]], run[1] + run[2])
            for placed in pages
            for place, run in enumerate(placed.page.runs)
        )
        size = sum([len(row.content) for _, row in told])
        while left:
            placed, place, log, passed = left[0]
            end = log.first + passed
            while log.rows and log.rows[0].number < end:
                size += len(log.rows[0].content)
                if len(told) == most or (told and size > ANSWER_BYTES_MAX):
                    return False
                row = log.rows.popleft()
                told.append((_number(placed, place, row), row))
            if log.rows or log.row >= end:
                left.popleft()
                if not left or left[0][0] is not placed:
                    self.page = placed.row
            elif self._env.now >= until:
                return False
            else:
                yield from self._logs.read_to(
                    {each: each.first + passed for _, _, each, passed in left}
                )
        return True

    def _skip(self, pages: list[Placed], last: Placed) -> Steps[None]:
        """Continue at the oldest available page, because the pages before it have been trimmed."""
        self._logs.has_gap = True
        if not self.is_fresh:
            raise trimmed()
        left: list[Placed] = []
        while not left or not (left[-1].page.passed or left[-1].row == last.row):
            if not pages:
                pages = yield from self._order.behind(left[-1].row, last)
            left.append(pages.pop(0))
        told = yield from self._told_with(left[-1], last)
        for placed in reversed(left):
            _take_back(told, placed.page.runs)
        self._go_behind(left[0].page.before, map(max, told, self.passed))

    def _told_with(self, placed: Placed, last: Placed) -> Steps[list[int]]:
        """Return for each log the number of entries covered by a page and all earlier pages."""
        told = yield from self._order.told_with(placed, last)
        if told is None:
            # The earlier pages were trimmed, because the stream had no consumer for a day. Estimate
            # the positions from timestamps.
            yield from self._logs.go_to(placed.page.time)
            told = self.passed
            for log, first, count in placed.page.runs:
                told[log] = first + count
        return [*map(max, told, self._first)]

    def _go_behind(self, page: int, passed: Iterable[int]) -> None:
        for log, rows in zip(self._logs.logs, passed, strict=True):
            log.go_to(rows)
        self.page = page

    # Seeking to a start position.

    def go_to_latest(self) -> Steps[None]:
        """Move past all existing changes, appending pages for those that have no order yet."""
        until = self._env.now + READING
        while self.has_order:
            last = yield from self._order.last()
            if last.row != self.page or self._has_old:
                self._go_behind(last.row, (yield from self._told_with(last, last)))
            rows = yield from self._logs.next(RECORDS_MAX, until)
            if not rows:
                break
            yield from self._write_down(last, rows)
        # Time ran out, so jump to the ends of the logs.
        if any(log.has_more and not log.waits for log in self._logs.logs):
            ends = yield from log_ends(self._call, self._order.partitions)
            for log, end in zip(self._logs.logs, ends, strict=True):
                log.go_to(max(log.passed, min(end, log.end) - log.first))
            yield from self.enter()

    def go_to_time(self, time: int) -> Steps[None]:
        """Move to the first changes at or after ``time``."""
        yield from self._logs.go_to(time)
        yield from self.enter()
        # Skip most of the pages that contain only earlier changes.
        if self.has_order and not self.page:
            last = yield from self._order.last()
            self.page = yield from self._order.last_before(time - CLOCKS_DIFFER, last)

    def go_to_number(self, number: str, is_behind: bool) -> Steps[None]:
        """Move to the record with a sequence number, or just after it.

        Raises ``ValueError`` if invalid.
        """
        page, place, row = place_of_number(number)
        if row >= LAST_ROW:
            raise ValueError(number)
        if place < FIRST_RUN:  # The number is from an earlier release, which had no pages.
            yield from self._logs.go_to(page, place, row + is_behind)
            yield from self.enter()
            return
        last = yield from self._order.last()
        placed = yield from self._order.at(page - last.page.base, last)
        runs = [] if placed is None else placed.page.runs[place - FIRST_RUN :]
        if placed is None or not runs:
            return
        told = yield from self._told_with(placed, last)
        _take_back(told, runs)
        log = runs[0][0]
        told[log] = row + is_behind - self._logs.logs[log].first
        self._go_behind(placed.page.before, told)

    def enter(self) -> Steps[None]:
        """Join the shard order at the current log positions, regardless of other consumers.

        Entries before these positions that have no order yet are appended as one page, with one run
        for each log.
        """
        mine = self.passed
        while any(map(gt, mine, self._first)):
            last = yield from self._order.last()
            told = yield from self._told_with(last, last)
            self._go_behind(0, mine)
            ahead = [
                (log, theirs, own - theirs)
                for log, (theirs, own) in enumerate(zip(told, mine, strict=True))
                if own > theirs
            ]
            if ahead:
                passed = [*map(max, told, mine)]
                placed = yield from self._append(last, self._env.wall, ahead, passed)
                if placed is None:
                    continue
                last = placed
            if all(map(ge, mine, told)):
                self.page = last.row
            return


def _take_back(told: list[int], runs: list[Run]) -> None:
    """Rewind the log positions to where they were before ``runs``."""
    for log, first, _ in reversed(runs):
        told[log] = first


def _number(placed: Placed, place: int, row: Row) -> str:
    return sequence_number(placed.page.base + placed.row, FIRST_RUN + place, row.number)
