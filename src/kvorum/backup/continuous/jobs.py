"""The slow work of the backup service, which runs in threads so that it does not delay polls."""

from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from datetime import timedelta
from threading import Thread
from typing import Final, NamedTuple, TypeVar

from kvorum.backup.continuous.base_schedule import has_outgrown
from kvorum.backup.continuous.events import ServiceEvents
from kvorum.backup.continuous.log_file import BaseId
from kvorum.backup.continuous.log_merger import merge_log
from kvorum.backup.continuous.log_reader import LogFiles
from kvorum.backup.continuous.losses import open_losses
from kvorum.backup.continuous.scrubber import Scrubber
from kvorum.backup.continuous.timeline import Timeline
from kvorum.backup.continuous.verification import unusable_bases
from kvorum.backup.creation.create import NewBackup, copy_cluster, notify_nodes
from kvorum.backup.formats.data_file import BackupDamaged
from kvorum.backup.formats.manifest import read_manifest
from kvorum.backup.pruning.clocks import CLOCK_TOLERANCE, JumpDetector, clock_lead
from kvorum.backup.pruning.retention import prune
from kvorum.backup.repository import Clock
from kvorum.backup.service_claim import ServiceClaim
from kvorum.backup.stores.files import describe_error
from kvorum.backup.stores.location import BackupPath
from kvorum.client.sync_client import Client
from kvorum.errors import CommandFailed, KvorumError

T = TypeVar("T")
REPORTED_JUMP: Final = timedelta(hours=1)  # A smaller jump hardly delays pruning.


def start_job(work: Callable[[], T], in_thread: bool) -> Future[T]:
    """Run a function in a new thread, or else at once, which keeps a simulation deterministic.

    The process does not wait for the thread when it exits, because all jobs survive being killed.
    """
    future: Future[T] = Future()

    def run() -> None:
        try:
            future.set_result(work())
        except Exception as error:
            future.set_exception(error)

    if in_thread:
        Thread(target=run, name="kvorum-backup", daemon=True).start()
    else:
        run()
    return future


class Listing(NamedTuple):
    """The contents of the location after pruning."""

    timeline: Timeline
    unusable: dict[BaseId, BackupDamaged]
    outgrown: BaseId | None  # The newest base, if its log is large enough to justify another.


class LocationJobs:
    """The jobs on a backup location. They return results, and never change the service's state."""

    def __init__(
        self,
        client: Client,
        location: BackupPath,
        software: str,
        keep: timedelta | None,
        now: Clock,
        events: ServiceEvents,
        allow_incomplete: bool,
    ) -> None:
        """Reserve the location until ``claim`` is closed."""
        self._client = client
        self._location = location
        self._software = software
        self._keep = keep
        self._now = now
        self._events = events
        self._allow_incomplete = allow_incomplete
        self.is_stopping = False
        self.jumps = JumpDetector(client, now)
        self.claim = ServiceClaim(location, self.prune)

    def make_base(
        self, first_file: int, interval_us: int, on_progress: Callable[[int, int], None]
    ) -> NewBackup | None:
        """Make a base backup, and tell the nodes to expect the next within ``interval_us``."""
        backup = None
        with self._reporting_failure():
            self.claim.check()
            backup = copy_cluster(
                self._client,
                self._location,
                self._software,
                self._allow_incomplete,
                on_progress,
                self._now,
                self._events.on_repair,
                first_log_file=first_file,
            )
            self._events.on_base(backup.path, backup.manifest)
            every = timedelta(microseconds=interval_us)
            notify_nodes(self._client, backup.manifest, every)
        return backup

    def upkeep(self, bases: list[BaseId], last_file: int) -> Listing | None:
        """Prune, and list the files that remain. Those up to ``last_file`` have been saved."""
        with self._reporting_failure():
            self.claim.check()
            self.prune()
        listing = None
        with self._reporting_failure():
            timeline = Timeline(self._location)
            for loss in open_losses(timeline):
                self._events.on_data_loss(loss)
            unusable = unusable_bases(self._location, timeline, bases, last_file)
            outgrown = None
            if bases and (newest := bases[-1]) not in unusable:
                log = [file for file in timeline.listed if file.last >= newest.first_file]
                if has_outgrown(log, read_manifest(self._location / newest.name).bytes):
                    outgrown = newest
            listing = Listing(timeline, unusable, outgrown)
        return listing

    def scrub(
        self, scrubber: Scrubber, bases: list[BaseId], last_file: int
    ) -> dict[BaseId, BackupDamaged]:
        """Verify the data that is due, and return the damaged bases."""
        damaged: dict[BaseId, BackupDamaged] = {}
        with self._reporting_failure():
            self.claim.check()
            damaged = scrubber.run(bases, last_file, self._now())
        return damaged

    def merge(self, first_file: int, last_file: int) -> int:
        """Merge small log files, and return the file at which the next merge should begin."""
        with self._reporting_failure():
            self.claim.check()
            merge_log(LogFiles(self._location), first_file, last_file)
            first_file = last_file + 1
        return first_file

    def prune(self) -> None:
        """Check the clock, and remove what has expired by every clock."""
        with self._reporting_failure():
            # The time is read only once, because the clock can jump again after the check.
            now, jump = self.jumps.read()
            lead = clock_lead(self._client, self._now)
            if abs(lead) > CLOCK_TOLERANCE:
                self._events.on_wrong_clock(lead)
            elif self._keep is not None and jump > REPORTED_JUMP:
                self._events.on_clock_jump(jump)
            if self._keep is not None:
                cluster = self._client.topology.cluster_id.hex()
                if removed := prune(
                    self._location, cluster, self._keep, lambda: now, max(lead, jump)
                ):
                    self._events.on_pruned(removed)

    @contextmanager
    def _reporting_failure(self) -> Iterator[None]:
        """Report an error instead of raising it, so that the service keeps following the logs."""
        try:
            yield
        except OSError as error:
            self._events.on_failure(CommandFailed(describe_error(error, self._location)))
        except KvorumError as error:
            if not self.is_stopping:  # Closing the client makes a running job fail.
                self._events.on_failure(error)
