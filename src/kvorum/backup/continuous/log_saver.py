"""Saves log files one at a time, and then reports the restorable times to the cluster."""

from collections.abc import Callable
from concurrent.futures import Future
from datetime import datetime, timedelta
from functools import partial
from math import ceil
from typing import Final

from kvorum.backup.continuous.events import ServiceEvents
from kvorum.backup.continuous.jobs import start_job
from kvorum.backup.continuous.log_builder import PackedFile
from kvorum.backup.continuous.log_end import record_log_end
from kvorum.backup.continuous.log_file import Cursor, Span, Verdict, log_name
from kvorum.backup.continuous.losses import DataLoss
from kvorum.backup.continuous.node_requests import report_restorable
from kvorum.backup.continuous.periods import Period
from kvorum.backup.continuous.spans import latest_second, restorable_seconds
from kvorum.backup.continuous.timeline import Timeline
from kvorum.backup.service_claim import RestartRequired, ServiceClaim
from kvorum.backup.stores.files import describe_error, is_full
from kvorum.base.backoff import LONGEST_PAUSE_US, Backoff
from kvorum.client.sync_client import Client
from kvorum.errors import CommandFailed, InUse

# The service reports every failed attempt, so its pauses are longer than the default.
SERVICE_PAUSE_MAX_US: Final = 8_000_000


def service_backoff() -> Backoff:
    return Backoff(LONGEST_PAUSE_US, SERVICE_PAUSE_MAX_US)


class LogSaver:
    """Writes the log files of one service."""

    def __init__(
        self,
        client: Client,
        timeline: Timeline,
        claim: ServiceClaim,
        events: ServiceEvents,
        free_space: Callable[[], None],
        use_threads: bool,
        keep: timedelta | None,
    ) -> None:
        """``free_space`` is called when the disk is full."""
        self._client = client
        self._store = timeline.files.store
        self._claim = claim
        self._events = events
        self._free_space = free_space
        self._use_threads = use_threads
        self._keep_seconds = 0 if keep is None else ceil(keep.total_seconds())
        self._saving: tuple[PackedFile, Future[None]] | None = None
        self._reporting: Future[None] | None = None
        self._spans = list(timeline.spans)  # The spans that are saved and have not been pruned.
        self._reported_spans: list[Span] | None = None
        self._announced: Verdict | None = None
        self.retries = True  # Whether a failed write is repeated until it succeeds.
        self.last_file = timeline.last_file
        self.cursors: dict[int, Cursor] = {}  # Those of the last saved file.
        self.reported: datetime | None = None

    @property
    def is_busy(self) -> bool:
        return self._saving is not None and not self._saving[1].done()

    def save(self, file: PackedFile) -> None:
        """Start to save a file. Waits for the previous file, while the nodes keep their logs."""
        self.wait()
        self._saving = file, start_job(partial(self._write, file), self._use_threads)

    def wait(self) -> None:
        """Wait until all files are saved. Raises ``InUse`` or ``CommandFailed``."""
        if self._saving is None:
            return
        file, job = self._saving
        job.result()
        self._saving, self._reported_spans, self.cursors = None, None, file.cursors
        self.last_file = file.number
        self._spans = _extended(self._spans, file.spans)
        for span in file.spans:
            if span.verdict.is_data_loss and span.first_file == file.number:
                self._events.on_data_loss(DataLoss(span))
        if file.spans and file.spans[-1].last_file == file.number:
            verdict, last = file.spans[-1].verdict, self._announced
            if last is None or (last.cause, last.nodes) != (verdict.cause, verdict.nodes):
                self._announced = verdict
                self._events.on_coverage(verdict)

    def _write(self, file: PackedFile) -> None:
        backoff = service_backoff()
        while True:
            try:
                self._claim.check()
                self._create(log_name(file.number), file.data)
                record_log_end(self._store, file.number)
                return
            except RestartRequired:
                raise
            except CommandFailed as error:
                failure = error
            except OSError as error:
                failure = CommandFailed(describe_error(error, self._store.describe()))
                if is_full(error):
                    self._free_space()
            if not self.retries:
                raise failure
            self._events.on_failure(failure)
            self._client.runtime.sleep(backoff.next_pause_us())

    def _create(self, name: str, data: bytes) -> None:
        try:
            self._store.create(name, data)
        except FileExistsError:
            # An earlier attempt may have succeeded although it reported an error.
            if self._store.read(name) != data:
                raise InUse(
                    f"{self._store.describe(name)}: another backup service has written this file. "
                    "Run only one service for each location"
                ) from None

    def on_timeline(self, timeline: Timeline) -> None:
        """Forget the times that can no longer be restored, for example after pruning."""
        self._spans = _extended(timeline.spans, self._spans) if timeline.spans else []

    def report(self, wait: bool = False) -> None:
        """Report the restorable times, if a file has been saved since the last report."""
        if not self.is_busy:
            self.wait()
        if self._reporting is not None:
            if not (wait or self._reporting.done()):
                return
            self._reporting.result()
        spans = self._spans  # Rule 8: a point is reported only when it and the next are saved.
        if spans != self._reported_spans:
            self._reported_spans = spans
            latest = self.reported = latest_second(spans)
            period = None if latest is None else Period(restorable_seconds(spans)[0].start, latest)
            report = partial(report_restorable, self._client, period, self._keep_seconds)
            self._reporting = start_job(report, self._use_threads and not wait)


def _extended(spans: list[Span], recent: list[Span]) -> list[Span]:
    """Return ``spans``, continued with what ``recent`` has beyond their end."""
    if not spans:
        return list(recent)
    last = spans[-1]
    grown = [span for span in recent if (span.order, span.verdict) == (last.order, last.verdict)]
    later = [span for span in recent if span.order > last.order]
    return [*spans[:-1], max([last, *grown], key=lambda span: span.end_us), *later]
