"""Delivers the changes of a shard, which spans the logs of many partitions, to a consumer.

A consumer's position consists of the last page that it has received (see ``shard_order.py``) and
the number of entries that it has consumed in each log. The consumer receives the unconsumed entries
of the later pages. If there is no later page, the next changes are appended as a new page.

If changes after a consumer's position may be gone, the consumer gets TrimmedDataAccessException, as
on AWS. Only a consumer that starts with the oldest changes skips a gap, until it has received its
first records or has reached the end of the shard.
"""

from collections import deque
from collections.abc import Iterable, Sequence
from itertools import takewhile
from operator import ge, gt, lt
from typing import Final

from msgspec import Raw

from kvorum.base.durations import CLOCK_SKEW_BOUND
from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.store.catalog import DynamoTable, StreamRecord
from kvorum.dynamodb.operations.store.log_reader import FEW_LOGS, LOG_INDEX_MAX, RESPONSE_BYTES_MAX
from kvorum.dynamodb.operations.streams.log_merger import LogMerger, PartitionLogCursor, trimmed
from kvorum.dynamodb.operations.streams.records import (
    FIRST_RUN,
    StreamLogEntry,
    may_yield_record,
    parse_sequence_number,
    records_of,
    sequence_number,
)
from kvorum.dynamodb.operations.streams.shard_order import Run, ShardOrder, StoredPage
from kvorum.features.atomic.leader_scan import LOG_SCAN_BYTES
from kvorum.features.atomic.log_survey import LogSurvey
from kvorum.features.atomic.raft.entry import term_and_time
from kvorum.model.users import AccessLevel

RECORDS_MAX: Final = 1000  # Maximum number of records in one response.
SEARCH_TIME_US: Final = 1_000_000  # How long one request searches for the next record.
FOLLOW_TIME_MIN_US: Final = 500_000  # The least time for delivering records in their stored order.
# How long to wait before checking again whether a transaction has finished.
PAUSE_SECONDS: Final = 0.01
# Building a stream record takes this many passes over the content of its log entry.
PASSES_PER_ENTRY: Final = 4

NumberedEntry = tuple[str, StreamLogEntry]  # A log entry with its sequence number.


class StreamEnded(Exception):
    """The reader's description of the stream was outdated, because the stream has been disabled."""


class _Step:
    """The log entries that are turned into records together, as one part of a response."""

    def __init__(self, limit: int, records: list[Raw]) -> None:
        """``records`` are those that the response already has."""
        self.count_max = limit - len(records)
        # The entries' size stands in for that of their records, which is not known in advance.
        self._bytes_max = RESPONSE_BYTES_MAX - sum(map(len, records))
        self._is_first = not records
        self._count = self._bytes = 0
        self.is_response_full = False
        self.numbered: list[NumberedEntry] = []

    @property
    def is_large(self) -> bool:
        """Whether a limit may have ended this step, rather than the end of the logs."""
        return self._count == self.count_max or self._bytes > LOG_SCAN_BYTES

    def reserve(self, entry: StreamLogEntry) -> bool:
        """Reserve room for an entry, or return False. A response's first entry always fits."""
        size = self._bytes + len(entry.content)
        is_too_large = size > self._bytes_max and (self._count > 0 or not self._is_first)
        if is_too_large or self._count == self.count_max:
            self.is_response_full = self._count == 0
            return False
        self._count, self._bytes = self._count + 1, size
        return True


class ShardReader:
    """Reads a shard for one request. Its methods can raise ``StreamEnded``."""

    def __init__(
        self,
        call: ApiCall,
        table: DynamoTable,
        stream: StreamRecord,
        order: ShardOrder,
        passed: Sequence[int] = (),
        page: int = 0,
        is_fresh: bool = True,
        at_once: int = FEW_LOGS,
        has_skipped: bool = False,
    ) -> None:
        """Start at the position given by ``page`` and ``passed``, or at the oldest changes."""
        positions = passed or [0] * len(order.partitions)
        logs = [
            PartitionLogCursor(stream, *start)
            for start in zip(order.partitions, positions, strict=True)
        ]
        # For each log, the number of legacy entries: changes from before an upgrade, whose order
        # was not stored. They keep the sequence numbers that the earlier release gave them.
        self._legacy_counts = [
            stream.ordered[log.partition] - log.first if stream.ordered else 0 for log in logs
        ]
        # Whether the order of the stream's changes is stored. If not, all changes are delivered by
        # timestamp, as in earlier releases.
        self.has_order = stream.cluster != ""
        if not self.has_order:
            self._legacy_counts = [LOG_INDEX_MAX] * len(logs)
        # The Raft log index of the last page (stored batch of changes) that was delivered, or 0 if
        # there is none.
        self.page = page
        # Whether the consumer is still looking for the oldest changes. If so, entries that have
        # been removed from the log are skipped without an error.
        self.is_fresh = is_fresh
        self._call = call
        self._env = call.env
        self._logs = LogMerger(call, table, logs, is_fresh, at_once)
        self._logs.has_gap = has_skipped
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
        return self._logs.entry_reader.at_once

    @property
    def has_skipped(self) -> bool:
        """Whether the consumer has skipped a gap since it last stored a page.

        Its next page must then be a checkpoint. Otherwise the sequence numbers of that page would
        stand for a position before the gap, and nobody could continue from them.
        """
        return self._logs.has_gap

    @property
    def is_finished(self) -> bool:
        """Whether the stream has ended and all its records have been delivered."""
        return all(log.is_finished for log in self._logs.logs)

    @property
    def is_at_end(self) -> bool:
        """Whether ``read_records`` is known to have reached the current end of every log."""
        logs = self._logs.logs
        return not self._has_legacy_entries and not any(log.has_more or log.entries for log in logs)

    def read_records(self, limit: int, survey: LogSurvey | None = None) -> Steps[list[Raw]]:
        """Return up to ``limit`` next records, as many as fit into one response.

        ``survey`` must be for the current position. Raises ``Failure`` if the next records have
        been trimmed.

        A record can be far smaller than its log entry, which has both images of the item. The logs
        are therefore read in steps of bounded size, until the response is full or the time is up.
        """
        logs, until = self._logs, self._env.now + SEARCH_TIME_US
        logs.survey = survey
        records: list[Raw] = []
        while self._has_legacy_entries:
            records = yield from self._records(
                (yield from self._consume_legacy_entries(limit, until))
            )
            is_exhausted = not self.has_order and not any(
                log.has_more or log.entries for log in logs.logs
            )
            if records or is_exhausted or self._env.now >= until:
                self.is_fresh = self.is_fresh and not records
                return records
            if self._has_legacy_entries:
                yield from self._call.pause(PAUSE_SECONDS)
        last_at_start = (yield from self._order.last()) if self.is_fresh else None
        while True:
            step = _Step(limit, records)
            entries = yield from logs.next(step.count_max, until)
            has_later_page = False
            if entries:
                last = yield from self._order.last()
                has_later_page = last.log_index != self.page
                if has_later_page:
                    # On a busy node, reading the logs can use up the time of every request.
                    follow_until = max(until, self._env.now + FOLLOW_TIME_MIN_US)
                    yield from self._follow_order(last, step, follow_until)
                else:
                    entries = list(takewhile(step.reserve, entries))
                    step.numbered = yield from self._consume_as_new_page(last, entries)
                records += yield from self._records(step.numbered)
            is_exhausted = not any(log.has_more or log.entries for log in logs.logs)
            if is_exhausted and last_at_start is not None:
                # These pages have no changes left, so it does not matter if they were trimmed.
                self.page = max(self.page, last_at_start.log_index)
            if records or is_exhausted:
                self.is_fresh = logs.may_have_gaps = False
            may_have_more = step.is_large or (has_later_page and logs.has_next)
            if (
                (records and not may_have_more)
                or len(records) >= limit
                or step.is_response_full
                or sum(map(len, records)) > RESPONSE_BYTES_MAX // 2
                or self._env.now >= until
                or is_exhausted
            ):
                return records
            if not entries:
                yield from self._call.pause(PAUSE_SECONDS)

    def _records(self, numbered: list[NumberedEntry]) -> Steps[list[Raw]]:
        stream, schema, region = self._stream, self._table.schema, self._call.client.region()

        def records() -> list[Raw]:
            return records_of(numbered, stream, schema, region)

        content = b"".join([entry.content for _, entry in numbered])
        return (yield from self._call.compute(content, records, PASSES_PER_ENTRY))

    @property
    def _has_legacy_entries(self) -> bool:
        """Whether the consumer still has changes to read from before the order was stored.

        Earlier releases did not store the order of a stream's changes.
        """
        return any(map(lt, self.passed, self._legacy_counts))

    def _consume_legacy_entries(self, limit: int, until: int) -> Steps[list[NumberedEntry]]:
        """Consume the next changes that have no stored order because they predate an upgrade.

        They are returned in timestamp order, with their old sequence numbers. New changes of this
        kind can appear until the stream gets a stored order. Only changes from before this search
        began are returned, so that no older change can turn up later.
        """
        logs, begun = self._logs.logs, self._env.wall
        ends = [log.end for log in logs]
        for log, first in zip(logs, self._legacy_counts, strict=True):
            log.end = min(log.end, log.first + first)
        entries = yield from self._logs.next(limit, until, is_exact=True)
        if not self.has_order:
            entries = [entry for entry in entries if entry.time < begun]
            if entries:
                yield from self._confirm_enabled()
        for entry in entries:
            logs[entry.partition - self._order.partitions[0]].entries.popleft()
        for log, end in zip(logs, ends, strict=True):
            log.end = end
        return [
            (sequence_number(term_and_time(entry.content)[1], entry.partition, entry.number), entry)
            for entry in entries
        ]

    # Changes whose order has not been stored yet.

    def _consume_as_new_page(
        self, last: StoredPage, entries: list[StreamLogEntry]
    ) -> Steps[list[NumberedEntry]]:
        """Store the order of entries as a new page, and consume them.

        Nothing is consumed if another request has stored a page first.
        """
        logs, begin = self._logs.logs, self._order.partitions[0]
        visible = [entry for entry in entries if may_yield_record(entry.content)]
        runs: list[Run] = []
        # For each entry, the number of its run (a group of consecutive entries from one log).
        run_numbers: list[int] = []
        for entry in visible:
            log_number = entry.partition - begin
            passed = entry.number - logs[log_number].first
            if runs and runs[-1][0] == log_number:
                first = runs[-1][1]
                runs[-1] = log_number, first, passed + 1 - first
            else:
                runs.append((log_number, passed, 1))
            run_numbers.append(len(runs) - 1)
        positions = self.passed
        for log, first, count in runs:
            positions[log] = first + count
        appended = (
            (yield from self._append(last, entries[-1].time, runs, positions)) if runs else last
        )
        if appended is None:
            return []
        for entry in entries:
            logs[entry.partition - begin].entries.popleft()
        self.page = appended.log_index
        return [
            (_sequence_number_of(appended, *pair), pair[1])
            for pair in zip(run_numbers, visible, strict=True)
        ]

    def _append(
        self,
        last: StoredPage,
        time: int,
        runs: list[Run],
        positions: list[int],
        is_jump: bool = False,
    ) -> Steps[StoredPage | None]:
        yield from self._confirm_enabled()
        # Far older changes can follow a jump, or a log that waits for a transaction. The page's
        # time would then mislead ``_estimate_positions``.
        is_blocked = any(log.is_blocked for log in self._logs.logs)
        is_checkpoint = self.has_skipped or is_jump or is_blocked
        appended = yield from self._order.append(last, time, runs, positions, is_checkpoint)
        if appended is not None:
            self._logs.has_gap = False
        if self._stream.ended:
            yield from self._order.expire(self._stream.ended)
        return appended

    def _confirm_enabled(self) -> Steps[None]:
        """Raise ``StreamEnded`` if the entries that were read may lie beyond the stream's end.

        The stream's description comes from a cache, so another node may have disabled the stream.
        If the stream is still enabled now, the entries were written before it was disabled.
        """
        if self._stream.ended:
            return
        catalog, name = self._call.api.catalog, self._table.name
        _, record = yield from catalog.read(self._call, name, AccessLevel.READ)
        streams = [] if record is None else record.streams
        if not any(stream.label == self._stream.label and not stream.ended for stream in streams):
            catalog.forget(name)
            raise StreamEnded

    # Changes whose order is known.

    def _follow_order(self, last: StoredPage, step: _Step, until: int) -> Steps[None]:
        """Consume the next entries of the pages up to ``last``, and add them to ``step``."""
        has_room = True
        while has_room and self.page != last.log_index and self._env.now < until:
            if last.log_index < self.page:
                # The stored order of changes was lost and has started again, so the consumer's
                # position in it no longer exists.
                raise trimmed()
            pages = yield from self._order.pages_after(self.page, last)
            # Setting the expiry writes the last page again, so a page can repeat the current one.
            if pages[0].page.before <= self.page:
                has_room = yield from self._consume_pages(pages, step, until)
            else:
                yield from self._skip_trimmed_pages(pages, last)

    def _consume_pages(self, pages: list[StoredPage], step: _Step, until: int) -> Steps[bool]:
        """Add the next entries of ``pages`` to ``step``. Return whether it has room for more."""
        remaining = deque(
            (page, run_number, self._logs.logs[run[0]], run[1] + run[2])
            for page in pages
            for run_number, run in enumerate(page.page.runs)
        )
        while remaining:
            page, run_number, log, passed = remaining[0]
            end = log.first + passed
            while log.entries and log.entries[0].number < end:
                if not step.reserve(log.entries[0]):
                    return False
                entry = log.entries.popleft()
                step.numbered.append((_sequence_number_of(page, run_number, entry), entry))
            if log.entries or log.next_index >= end:
                remaining.popleft()
                if not remaining or remaining[0][0] is not page:
                    self.page = page.log_index
            elif self._env.now >= until:
                return False
            else:
                yield from self._logs.read_to(
                    {cursor: cursor.first + passed for _, _, cursor, passed in remaining}
                )
        return True

    def _skip_trimmed_pages(self, pages: list[StoredPage], last: StoredPage) -> Steps[None]:
        """Continue at the oldest available page, because the pages before it have been trimmed."""
        if not self.is_fresh and self._has_passed_all_before(pages[0]):
            self.page = pages[0].page.before
            return
        self._logs.has_gap = True
        if not self.is_fresh:
            raise trimmed()
        positions = yield from self._positions_before(pages, last)
        self._set_position(pages[0].page.before, map(max, positions, self.passed))

    def _has_passed_all_before(self, page: StoredPage) -> bool:
        """Return whether a page is a checkpoint that shows no unconsumed entries before it.

        An idle consumer falls behind by the pages that cover only the entries of other tables.
        """
        positions = list(page.page.passed)
        if not positions:
            return False
        _rewind(positions, page.page.runs)
        return all(map(ge, self.passed, positions))

    def _positions_before(self, pages: list[StoredPage], last: StoredPage) -> Steps[list[int]]:
        """Return, for each Raft log, the number of entries in the pages before ``pages``."""
        pages = pages[:]
        available: list[StoredPage] = []
        while not available or not (
            available[-1].page.passed or available[-1].log_index == last.log_index
        ):
            if not pages:
                pages = yield from self._order.pages_after(available[-1].log_index, last)
            available.append(pages.pop(0))
        positions = yield from self._positions_after(available[-1], last)
        for page in reversed(available):
            _rewind(positions, page.page.runs)
        return positions

    def _positions_after(
        self, target: StoredPage, last: StoredPage, is_resuming: bool = False
    ) -> Steps[list[int]]:
        """Return, for each Raft log, the number of entries in ``target`` and all earlier pages.

        With ``is_resuming``, raises ``Failure`` rather than skip changes that follow ``target``.
        """
        positions = yield from self._order.positions_after(target, last)
        if positions is None:
            positions = yield from self._estimate_positions(target, last, is_resuming)
        return [*map(max, positions, self._legacy_counts)]

    def _estimate_positions(
        self, target: StoredPage, last: StoredPage, is_resuming: bool
    ) -> Steps[list[int]]:
        """Like ``_positions_after``, if the checkpoint before ``target`` has been trimmed.

        A log that no remaining page names is read from its oldest entry, which may repeat changes.
        Timestamps could skip some instead, because a change can follow one with a later timestamp.
        For the same reason, only trimmed changes that are clearly older count as delivered.
        """
        earlier = yield from self._order.positions_by_earlier_pages(target, last)
        later = yield from self._order.positions_by_later_pages(target, last)
        positions = [0] * len(self._logs.logs)
        unnamed = [log for log in range(len(positions)) if log not in earlier]
        delivered_before = target.page.time - CLOCK_SKEW_BOUND.us
        for log, passed, trimmed_until in (yield from self._logs.oldest_positions(unnamed)):
            if is_resuming and trimmed_until >= delivered_before:
                raise trimmed()
            positions[log] = passed
        for log, passed in (later | earlier).items():
            positions[log] = passed
        return positions

    def _set_position(self, page: int, passed: Iterable[int]) -> None:
        for log, count in zip(self._logs.logs, passed, strict=True):
            log.go_to(count)
        self.page = page

    # Seeking to a start position.

    def go_to_latest(self) -> Steps[None]:
        """Skip all existing changes, after storing the order of any that no
        consumer has read yet.
        """
        until = self._env.now + SEARCH_TIME_US
        while self.has_order:
            last = yield from self._order.last()
            if last.log_index != self.page or self._has_legacy_entries:
                self._set_position(last.log_index, (yield from self._positions_after(last, last)))
            entries = yield from self._logs.next(RECORDS_MAX, until)
            if not entries:
                break
            yield from self._consume_as_new_page(last, entries)
        # The search has run out of time, so jump to the ends of the logs.
        if any(log.has_more and not log.is_blocked for log in self._logs.logs):
            ends = yield from self._call.api.catalog.log_ends(self._call, self._order.partitions)
            for log, end in zip(self._logs.logs, ends, strict=True):
                log.go_to(max(log.passed, min(end, log.end) - log.first))
            yield from self.join_order()
        self.is_fresh = False

    def go_to_time(self, time: int) -> Steps[None]:
        """Move to the first changes at or after ``time``. Raises ``Failure`` if any may be gone."""
        if (yield from self._logs.go_to(time)):
            raise trimmed()
        self.is_fresh = self._logs.may_have_gaps = False
        yield from self.join_order()
        if not self.has_order or self.page:
            return
        # Skip most of the pages (stored batches of changes) that end before ``time``.
        last = yield from self._order.last()
        self.page = yield from self._order.last_before(time - CLOCK_SKEW_BOUND.us, last)
        pages = yield from self._order.pages_after(self.page, last)
        if pages[0].page.before > self.page:
            # The trimmed pages do not matter if they had only changes from before ``time``.
            own_positions = self.passed
            positions = yield from self._positions_before(pages, last)
            self._set_position(pages[0].page.before, own_positions)
            yield from self._advance_without_records(positions)

    def _advance_without_records(self, positions: list[int]) -> Steps[None]:
        """Move forward to ``positions``. Raises ``Failure`` if that would skip a record."""
        ends = {log: log.first + at for log, at in zip(self._logs.logs, positions, strict=True)}
        while any(log.next_index < end for log, end in ends.items()):
            before = self.passed
            yield from self._logs.read_to(ends)
            for log in ends:
                if any(may_yield_record(entry.content) for entry in log.entries):
                    raise trimmed()
                log.entries.clear()
            if self.passed == before:
                raise trimmed()  # The logs end before the positions, so they have been replaced.

    def go_to_number(self, number: str, is_after: bool) -> Steps[None]:
        """Move to the record with a sequence number, or just after that record.

        Raises ``ValueError`` if the sequence number is invalid, and ``Failure`` if it or a later
        record was trimmed. The KCL skips a gap only if GetShardIterator reports it. After an error
        from GetRecords, it would ask for the same number forever.
        """
        yield from self._find_number(number, is_after)
        yield from self._logs.check_not_trimmed()

    def _find_number(self, number: str, is_after: bool) -> Steps[None]:
        page, run, log_index = parse_sequence_number(number)
        if log_index >= LOG_INDEX_MAX:
            raise ValueError(number)
        self.is_fresh = False
        # The sequence number has the format of an earlier release, which did not store the order of
        # changes.
        if run < FIRST_RUN:
            if (yield from self._logs.go_to(page, run, log_index + is_after)):
                raise trimmed()
            yield from self.join_order()
            return
        last = yield from self._order.last()
        target = yield from self._order.at(page - last.page.base, last)
        runs = [] if target is None else target.page.runs[run - FIRST_RUN :]
        if target is None or not runs:
            raise trimmed()
        positions = yield from self._positions_after(target, last, is_resuming=True)
        _rewind(positions, runs)
        log = runs[0][0]
        positions[log] = log_index + is_after - self._logs.logs[log].first
        # The page may be trimmed before the next change, so leave it if nothing of it remains.
        is_consumed = len(runs) == 1 and positions[log] >= runs[0][1] + runs[0][2]
        self._set_position(target.log_index if is_consumed else target.page.before, positions)

    def join_order(self) -> Steps[None]:
        """Start following the stored order of changes from this reader's current log positions.

        Earlier entries whose order has not been stored yet are appended as one page, log by log.
        """
        own_positions = self.passed
        while any(map(gt, own_positions, self._legacy_counts)):
            last = yield from self._order.last()
            ordered_positions = yield from self._positions_after(last, last)
            self._set_position(0, own_positions)
            ahead = [
                (log, ordered, own - ordered)
                for log, (ordered, own) in enumerate(
                    zip(ordered_positions, own_positions, strict=True)
                )
                if own > ordered
            ]
            if ahead:
                passed = [*map(max, ordered_positions, own_positions)]
                appended = yield from self._append(
                    last, self._env.wall, ahead, passed, is_jump=True
                )
                if appended is None:
                    continue
                last = appended
            if all(map(ge, own_positions, ordered_positions)):
                self.page = last.log_index
            return


def _rewind(positions: list[int], runs: list[Run]) -> None:
    """Move the log positions back by the entries that ``runs`` contain."""
    for log, first, _ in reversed(runs):
        positions[log] = first


def _sequence_number_of(page: StoredPage, run_number: int, entry: StreamLogEntry) -> str:
    return sequence_number(page.page.base + page.log_index, FIRST_RUN + run_number, entry.number)
