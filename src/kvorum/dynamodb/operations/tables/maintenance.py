"""Runs the backfills and index repairs of all tables in the background (see ``backfill.py``).

Every node that serves the API does this. The pending work and its progress are stored in the table
descriptions, so a node keeps nothing that a restart could lose. Nodes need no lease either: a step
can safely run twice, a node stops working on a table when another node overtakes it, and any node
takes over a table whose work has not advanced between two polls.

A poll reads the descriptions only if one of them has changed (``CatalogSurvey``), so its cost does
not depend on the number of tables.
"""

from collections.abc import Callable
from math import inf
from typing import Final, NamedTuple

from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.api_state import ApiState
from kvorum.dynamodb.operations.errors import RESOURCE_NOT_FOUND, Failure
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.store.lineage import Lineage
from kvorum.dynamodb.operations.tables import backfill
from kvorum.dynamodb.operations.tables.backfill import progress_of
from kvorum.dynamodb.operations.tables.deleted_tables import list_deleted_tables
from kvorum.dynamodb.operations.tables.stream_specification import (
    STREAM_RETENTION_SECONDS,
    readable_streams,
)
from kvorum.features.atomic.feature import AtomicTables
from kvorum.model.users import AccessLevel
from kvorum.protocol.internal_errors import contain

# The interval at which background work is started. Nothing is started while earlier work is still
# running.
TICK_SECONDS: Final = 1.0
POLL_INTERVAL_US: Final = 5_000_000  # Interval between checks of the table descriptions.
ALL_TABLES: Final = "*"  # Logged in place of a table name when the descriptions cannot be read.
PAGE_TABLES: Final = 100


class CatalogSurvey(NamedTuple):
    """The pending work and the streams of all tables, as of one read of the catalog."""

    progress: dict[str, object]  # The progress of each table that has pending work.
    streamless: frozenset[str]  # The storage tables that have no readable stream.
    # The catalog's digest and lineage, and the wall time, before the descriptions were read.
    digest: int
    lineage: Lineage | None
    read_at: int
    # The wall time at which the next disabled stream stops being readable.
    stream_expires_at: float

    def is_current(self, digest: int, lineage: Lineage | None, wall: int) -> bool:
        """Return whether a new survey would have the same result."""
        return (
            0 != digest == self.digest
            and lineage == self.lineage
            and self.read_at <= wall < self.stream_expires_at
        )


def survey_catalog(
    call: ApiCall, digest: int, lineage: Lineage | None, wall: int
) -> Steps[CatalogSurvey]:
    """Read all table descriptions."""
    catalog = call.api.catalog
    progress: dict[str, object] = {}
    streamless: list[str] = []
    first_end, after = inf, ""
    while True:
        page = yield from catalog.records(call, after, PAGE_TABLES)
        for record in page:
            streams = readable_streams(record.streams, wall)
            if not streams:
                streamless.append(record.stored_in)
            first_end = min([first_end, *[stream.ended for stream in streams if stream.ended]])
            if record.has_pending_work or catalog.in_current_lineage(record) is not record:
                progress[record.name] = progress_of(record)
        if len(page) < PAGE_TABLES:
            break
        after = page[-1].name
        yield from call.pause(0)
    expires_at = (first_end + STREAM_RETENTION_SECONDS) * 1_000_000
    return CatalogSurvey(progress, frozenset(streamless), digest, lineage, wall, expires_at)


class Maintenance:
    """Runs the DynamoDB API's background work on one node, one step per table at a time."""

    def __init__(self, api: ApiState, is_closing: Callable[[], bool]) -> None:
        self._api = api
        self._is_closing = is_closing
        self._node = api.runtime.node
        self._backfills = api.backfills
        # The progress of each table that had pending work at the last poll.
        self._progress: dict[str, object] = {}
        # The last failure that was logged for each table, so that it is not logged repeatedly.
        self._failures: dict[str, str] = {}
        # The cluster's ``Lineage`` when the table descriptions were last read. If the current value
        # differs, a restore or failover may have happened since then.
        self._lineage: Lineage | None = None
        self._survey: CatalogSurvey | None = None
        self._poll_at = 0
        self._is_in_round = False
        self._has_missed_tick = False

    def start(self) -> None:
        """Start working in the background, until the API closes."""
        self._api.runtime.call_later(TICK_SECONDS, self._tick)

    def _tick(self) -> None:
        if self._is_closing():
            return
        self._api.runtime.call_later(TICK_SECONDS, self._tick)
        self._has_missed_tick = self._is_in_round
        self._start_round()

    def _start_round(self) -> None:
        if not self._is_in_round and (self._backfills.scheduled or self._is_poll_due):
            self._is_in_round, self._has_missed_tick = True, False
            ApiCall(self._api, self._round).begin()

    @property
    def _is_poll_due(self) -> bool:
        lineage = self._api.catalog.lineage
        if lineage is None or self._node.env.now < self._poll_at:
            return False
        # Nodes outside the primary region poll only if work is pending or a failover may have
        # happened. Otherwise they would keep sending requests across regions, mostly to find
        # nothing.
        is_primary = self._node.feature(AtomicTables).groups.primary_region.is_here
        return is_primary or bool(self._progress) or lineage != self._lineage

    def _round(self, call: ApiCall) -> Steps[bytes]:
        try:
            if self._is_poll_due:
                yield from self._logging_failures(ALL_TABLES, self._poll(call))
            for name in self._backfills.scheduled:
                if not self._is_closing() and not self._backfills.is_running_step(name):
                    yield from self._logging_failures(name, self._work_on(call, name))
        finally:
            self._is_in_round = False
        if self._has_missed_tick and not self._is_closing():
            self._api.runtime.call_later(0, self._start_round)  # A long backfill does not idle.
        return b""

    def _logging_failures(self, name: str, steps: Steps[None]) -> Steps[None]:
        """Run one table's background work, and log any failure.

        A failure does not affect other tables, and the failed work is retried after a later poll.
        """
        try:
            yield from steps
        except AssertionError:
            raise  # Re-raise the error, because a broken invariant must stop the node.
        except Exception as error:
            if isinstance(error, Failure) and error.name == RESOURCE_NOT_FOUND:
                # The table or one of its indexes was deleted. Any work that remains is found when
                # the table descriptions are next read.
                return
            if self._failures.get(name) == str(error):
                return
            self._failures[name] = str(error)
            self._node.env.report("dynamodb_backfill_delayed", table=name, reason=str(error))
            if not isinstance(error, Failure):
                contain(self._node, "the maintenance of a DynamoDB table", error)
        else:
            self._failures.pop(name, None)

    def _poll(self, call: ApiCall) -> Steps[None]:
        """Schedule the tables with pending work that no other node is making progress on.

        Also report the tables without a stream, whose changes the node need not keep.
        """
        catalog = self._api.catalog
        self._poll_at = self._node.env.now + POLL_INTERVAL_US
        lineage, read_at = catalog.lineage, self._node.peer_clocks.wall
        # The digest is read first, so that a change during the survey leads to another survey.
        digest = yield from catalog.digest(call)
        survey = self._survey
        if survey is None or not survey.is_current(digest, lineage, read_at):
            survey = self._survey = yield from survey_catalog(call, digest, lineage, read_at)
        for name, reached in survey.progress.items():
            if self._progress.get(name, reached) == reached:
                self._backfills.schedule(name)
        self._progress, self._lineage = dict(survey.progress), lineage
        retention = self._node.feature(AtomicTables).groups.retention
        retention.unread.set_streamless(survey.streamless, read_at)
        # A stream is saved before its table is dropped, so the order of these two reads matters.
        if deleted := retention.unread.newly_deleted():
            streamed = yield from list_deleted_tables(call, None)
            retention.unread.set_deleted(deleted, frozenset(one.stored_in for one in streamed))

    def _work_on(self, call: ApiCall, name: str) -> Steps[None]:
        """Run the next step of a table, and keep the table scheduled if another step follows."""
        catalog = self._api.catalog
        self._backfills.unschedule(name)
        # Record that the table has pending work. If this step fails, the node then keeps polling,
        # and retries the step.
        self._progress.setdefault(name, None)
        # This update changes no setting. Its purpose is to store the description with the indexes
        # marked as incomplete, if a restore or failover has happened.
        record = yield from catalog.update(
            call, name, AccessLevel.READ, lambda stored: stored, is_repeatable=True
        )
        if backfill.is_due(call, record):
            advanced = yield from backfill.run_step(call, record, backfill.STEP_DURATION_US)
            if advanced is None:
                return
            record = advanced
        if record.needs_backfill or backfill.is_due(call, record):
            self._backfills.schedule(name)
