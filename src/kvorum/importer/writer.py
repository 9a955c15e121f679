"""Writes imported rows to a table with many pipelined puts.

The rows are written in steps. A step ends when all of its puts have completed, and then the
progress can be saved. Within a step, rows are read in groups, and only the last row for each key in
a group is written. Puts that fail with a transient error are retried.
"""

from collections.abc import Callable, Iterator
from itertools import chain, islice
from time import monotonic, time_ns
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from kvorum.base.retry import PROGRESS_TIMEOUT_SECONDS, Retry
from kvorum.client.api.crdt_types import counter_change
from kvorum.client.arguments import PutOptions, content_type_bytes
from kvorum.client.ops.requests import Request, make_change, make_get, make_put
from kvorum.client.results import Found
from kvorum.client.sync_client import Client
from kvorum.errors import (
    TRANSIENT_ERRORS,
    BadRequest,
    CommandFailed,
    KvorumError,
    QuorumNotMet,
    TooLarge,
    TooManySiblings,
    UnknownTable,
)
from kvorum.importer.exported_elements import elements_in
from kvorum.importer.readers import BadRow
from kvorum.importer.row_mapping import PERMANENT, Row, RowValue
from kvorum.model.records.crdt_set_map import EXACT_LIFETIME, with_option
from kvorum.wire.client_frames import ABSOLUTE_EXPIRY, NO_EXPIRY, READ_FIRST

# After its first write, an import waits long enough for an operator to react. Before that, the
# cluster may never accept a write, for example if it has too few nodes for the table's quorum.
STALL_TIMEOUT_SECONDS: Final = 600.0
# Tell the user when the cluster has accepted no writes for this long. Shorter pauses are not
# reported, because a restarting node needs a few seconds.
REPORT_STALL_AFTER_SECONDS: Final = 10.0
GROUP_ROWS: Final = 250  # Rows are deduplicated by key within groups of this size.
# Rows are written in steps, after each of which the progress can be saved. A step starts new puts
# for at most this long, and then waits for them to complete.
STEP_SECONDS: Final = 3.0
STEP_BYTES: Final = 32 << 20
# The maximum number of puts in flight. Concurrent puts share disk syncs on the nodes.
WINDOW: Final = 2048
# How long to wait for a put's response before sending the put to another node. The wait is long
# because each put queues behind many others, and because a duplicate could remain as a sibling of
# the key's last row.
RESEND_AFTER_US: Final = 8_000_000
PROBLEMS_SHOWN: Final = 10
# How many keys are remembered in order to count distinct records. They take about 150 MB.
MAX_TRACKED_KEYS: Final = 2_000_000
RefusedRow = tuple[Row, KvorumError]


class ImportProgress(msgspec.Struct):
    """The progress of an import."""

    line: int = 0  # All rows up to this line are included in the counts.
    written: int = 0  # The number of distinct records that were written.
    expired: int = 0
    failed: int = 0
    problems: list[tuple[int, str]] = []  # The line and cause of the first few failed rows.
    rows: int = 0  # The number of rows that were read.
    deleted: int = 0  # The number of deletes of an incremental export that were applied.

    @property
    def replaced(self) -> int:
        """The number of rows that were replaced by a later row with the same key."""
        return max(0, self.rows - self.written - self.deleted - self.expired - self.failed)


class ClusterFailed(CommandFailed):
    """The import cannot continue because the cluster does not accept writes."""

    def __init__(self, line: int, reason: str) -> None:
        super().__init__(f"line {line}: {reason}")
        self.reason = reason


class RowWriter:
    """Writes rows to a native table, and counts the outcomes."""

    def __init__(
        self,
        client: Client,
        table: str,
        has_counters: bool,
        done: ImportProgress,
        show: Callable[[int], object],
        notify: Callable[[str], object],
        default_ttl_seconds: int = 0,
    ) -> None:
        self._default_ttl_us = default_ttl_seconds * 1_000_000
        self._client = client
        self._table = table
        self._has_counters = has_counters
        self._show = show  # Called with the approximate number of rows written.
        self._notify = notify
        self._written: set[int] = set()  # Hashes of the keys written so far, up to a limit.
        self._line = done.line  # The line of the last row that was read.
        # The error that stopped the reading of the file, if any.
        self._read_error: CommandFailed | None = None
        self._last_put: Request[Any] | None = None
        self.done = done

    def write(self, rows: Iterator[Row | BadRow]) -> bool:
        """Write the next few seconds' worth of rows. Return False if there were no more rows.

        If the file cannot be read any further, the preceding rows are written and then
        ``CommandFailed`` is raised.
        """
        rows_before = self.done.rows
        refused = self._write_once(self._next_rows(rows))
        count = 1
        while refused:
            # The cluster has just rejected writes, so retry a single row first, and send more rows
            # after each success.
            if count == 1:
                refused, count = self._write_any(refused), 4
            else:
                refused_again = self._write_once(row for row, _ in refused[:count])
                refused = refused[count:] + refused_again
                count = 1 if refused_again else 4 * count
        if self._read_error is not None:
            raise self._read_error
        self.done.line = self._line
        return self.done.rows > rows_before

    def _write_any(self, refused: list[RefusedRow]) -> list[RefusedRow]:
        """Retry one row after the other until the cluster accepts one, and return the others."""
        seconds = STALL_TIMEOUT_SECONDS if self.done.written else PROGRESS_TIMEOUT_SECONDS
        retry = Retry(self._client.runtime, seconds)
        is_reported = False
        while True:
            row, error = refused[0]
            if not retry.pause(error):
                reason = f"the cluster accepted no writes for {seconds:g} s: {error}"
                raise ClusterFailed(row.line, reason)
            if retry.stalled_seconds >= REPORT_STALL_AFTER_SECONDS and not is_reported:
                is_reported = True
                self._notify(f"waiting for the cluster: {error}")
            refused_again = self._write_once(iter([row]))
            refused = refused[1:] + refused_again
            if not refused_again:
                if is_reported:
                    self._notify("the cluster is accepting writes again")
                return refused

    def _next_rows(self, rows: Iterator[Row | BadRow]) -> Iterator[Row]:
        """Yield the rows for the next few seconds of writing, without nearby duplicates of a key.

        Within each group of rows, only the last row for each key is kept. The iteration ends early
        if a put fails with a transient error.
        """
        count = size = 0
        # The last put of each group of rows. A put stays in this list while it is pending, or if it
        # has failed.
        sent: list[Request[Any]] = []
        ends_at = monotonic() + STEP_SECONDS
        while True:
            group: dict[tuple[bytes, bytes], Row] = {}
            rows_before = self.done.rows
            try:
                for row in islice(rows, GROUP_ROWS):
                    self._line = row.line
                    self.done.rows += 1
                    if isinstance(row, BadRow):
                        self._record_failure(row.line, row.cause)
                        continue
                    group[row.key, row.sort_key] = row
                    for value in row.values:
                        size += len(value.data)
                    if size >= STEP_BYTES:
                        break
            except CommandFailed as error:
                self._read_error = error
            yield from group.values()
            count += len(group)
            self._show(self.done.written + max(0, count - WINDOW))
            sent = [put for put in sent if not put.done or put.error is not None]
            if self._last_put is not None:
                sent.append(self._last_put)
            is_over = self.done.rows == rows_before or self._read_error is not None
            is_over = is_over or any(isinstance(put.error, TRANSIENT_ERRORS) for put in sent)
            if is_over or size >= STEP_BYTES or monotonic() >= ends_at:
                return

    def _write_once(self, rows: Iterator[Row]) -> list[RefusedRow]:
        """Try once to write the rows, and return the rows to retry, each with its error.

        ``ItemWriter`` overrides this method.
        """
        single: list[Row] = []
        siblings: dict[tuple[bytes, bytes], Row] = {}
        responses = self._client.runtime.run_many(self._puts(rows, single, siblings), True, WINDOW)
        refused = self._count_outcomes(single, responses)
        if siblings:
            refused += self._write_siblings(list(siblings.values()))
        if not refused:
            return []
        # Do not retry a row if a later row has the same key, because the retry would overwrite the
        # later row.
        last = {(row.key, row.sort_key): row for row in (*single, *siblings.values())}
        return [
            refusal
            for refusal in refused
            if refusal[0] is last[refusal[0].key, refusal[0].sort_key]
        ]

    def _puts(
        self, rows: Iterator[Row], single: list[Row], siblings: dict[tuple[bytes, bytes], Row]
    ) -> Iterator[Request[Any] | KvorumError]:
        """Lazily yield a put for each single-valued row, and append the row to ``single``.

        Sets, maps, counters and rows with several values must be read before they are written, so
        they are collected in ``siblings``.
        """
        for row in rows:
            values = row.values
            if len(values) > 1 or values[0].expiry:
                now = time_ns() // 1000
                values = [value for value in values if not value.expiry or value.expiry > now]
            if siblings:
                # This row replaces an earlier row with the same key.
                siblings.pop((row.key, row.sort_key), None)
            if len(values) == 1 and not self._has_counters and row.elements is None:
                single.append(row)
                yield self._put(row, values[0], None)
            elif values:
                siblings[row.key, row.sort_key] = replace(row, values=values)
            else:
                self.done.expired += 1

    def _write_siblings(self, rows: list[Row]) -> list[RefusedRow]:
        """Read the keys of rows, and replace what was found."""
        reads = self._client.runtime.run_many([self._get(row) for row in rows], True)
        puts = [
            [current] if isinstance(current, KvorumError) else self._replacement(row, current)
            for row, current in zip(rows, reads, strict=True)
        ]
        responses = iter(self._client.runtime.run_many(chain.from_iterable(puts), True))
        outcomes = [list(islice(responses, len(per_row))) for per_row in puts]
        errors = [
            [outcome for outcome in per_row if isinstance(outcome, KvorumError)]
            for per_row in outcomes
        ]
        return self._count_outcomes(rows, [per_row[0] if per_row else None for per_row in errors])

    def _replacement(self, row: Row, current: Found[bytes]) -> list[Request[Any] | KvorumError]:
        """Return the writes that give a key the contents of a row."""
        if row.elements is not None:
            return self._element_change(row, current)
        if self._has_counters:
            return [self._counter_adjustment(row, current.data)]
        # Puts with the same context become siblings.
        return [self._put(row, value, current.context) for value in row.values]

    def _element_change(self, row: Row, current: Found[bytes]) -> list[Request[Any] | KvorumError]:
        """Return the change that writes a row's elements and removes all others, if one is needed.

        The client does not resend it, because it could undo a later change by another client.
        """
        if current.fallback_read:
            return [QuorumNotMet("too few owners are available to tell which elements to remove")]
        (value,) = row.values
        kept = {element.identity for element in row.elements or ()}
        others = [element for element in elements_in(current) if element.identity not in kept]
        change = b"".join(element.encode_removal() for element in others) + value.data
        if not change:
            return []
        # The key must not keep its earlier lifetime, which a partial read may have missed.
        may_expire = current.expires_at or current.may_miss_acknowledged
        ttl = _ttl_of(value) or self._default_ttl_us or (NO_EXPIRY if may_expire else 0)
        options = PutOptions(ttl=ttl, content_type=value.content_type.encode())
        change = with_option(change, EXACT_LIFETIME)
        return [make_change(self._table, row.key, row.sort_key, change, options)]

    def _counter_adjustment(
        self, row: Row, current_values: tuple[bytes, ...]
    ) -> Request[Any] | KvorumError:
        """Return the increment that brings a counter from its current value to the row's value."""
        try:
            (target,) = [int(value.data) for value in row.values if value.expiry in (0, PERMANENT)]
            change = counter_change(target - sum(map(int, current_values)))
        except (ValueError, BadRequest):
            return BadRequest(
                "the value of a counter must be a single integer without an expiry time"
            )
        return make_change(self._table, row.key, row.sort_key, change, PutOptions())

    def _get(self, row: Row) -> Request[Any] | KvorumError:
        # A counter is set by adding the difference, which an outdated total would make wrong.
        sloppy = False if self._has_counters else None
        try:
            get = make_get(self._table, row.key, row.sort_key, None, sloppy)
        except KvorumError as error:
            return error
        return get if self._has_counters else get.before_write(0)

    def _put(self, row: Row, value: RowValue, context: bytes | None) -> Request[Any] | KvorumError:
        try:
            kind = content_type_bytes(value.content_type)
            put = make_put(
                self._table,
                row.key,
                value.data,
                context,
                row.sort_key,
                PutOptions(retry=True, ttl=_ttl_of(value), content_type=kind),
                READ_FIRST if context is None else 0,
            )
        except KvorumError as error:
            return error
        put.brief = True
        put.hedge_delay_us = RESEND_AFTER_US
        self._last_put = put
        return put

    def _count_outcomes(self, rows: list[Row], responses: list[Any]) -> list[RefusedRow]:
        """Count the outcomes, and return the rows to retry. Raises on a fatal error."""
        refused: list[RefusedRow] = []
        for row, response in zip(rows, responses, strict=True):
            if not isinstance(response, KvorumError):
                self._count(row)
            elif isinstance(response, TRANSIENT_ERRORS):
                refused.append((row, response))
            elif isinstance(response, BadRequest | TooLarge | TooManySiblings):
                self._record_failure(row.line, str(response))
            elif isinstance(response, UnknownTable):
                raise response
            else:
                raise ClusterFailed(row.line, str(response))
        return refused

    def _count(self, row: Row) -> None:
        """Count a written record, unless an earlier row had the same key."""
        key_hash = hash((row.key, row.sort_key))
        if key_hash in self._written:
            return
        self.done.written += 1
        if len(self._written) < MAX_TRACKED_KEYS:
            self._written.add(key_hash)

    def _record_failure(self, line: int, cause: str) -> None:
        self.done.failed += 1
        if len(self.done.problems) < PROBLEMS_SHOWN:
            self.done.problems.append((line, cause))


def _ttl_of(value: RowValue) -> int:
    """Return the ``ttl`` of a value's put, or 0 for the table's default."""
    if value.expiry == PERMANENT:
        return NO_EXPIRY
    return ABSOLUTE_EXPIRY + value.expiry if value.expiry else 0
