"""The continuous backup service: it polls the nodes, saves their logs, and makes base backups.

``ContinuousBackup.step`` is one iteration of the service, and the methods below it follow in the
order in which they run. The service passes the data from each of its components to the next:

    LogFollower    fetches the nodes' logs, as batches of records and completed polls
    PointJudge     decides whether a poll is a restore point
    LogBuilder     packs the batches and points into a log file
    LogSaver       writes the file, and reports the restorable times to the cluster
    LocationJobs   makes base backups, prunes, merges log files, and verifies saved data
"""

from concurrent.futures import Future
from datetime import datetime, timedelta
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from kvorum.backup.continuous.base_schedule import BaseSchedule
from kvorum.backup.continuous.coverage import Coverage, begin_base, observe
from kvorum.backup.continuous.events import ServiceEvents
from kvorum.backup.continuous.follower import Fetched, LogFollower, Poll
from kvorum.backup.continuous.jobs import Listing, LocationJobs, start_job
from kvorum.backup.continuous.log_builder import LogBuilder
from kvorum.backup.continuous.log_file import Base, BaseId, Batch, Checkpoint
from kvorum.backup.continuous.log_merger import MERGED_FILES_MIN
from kvorum.backup.continuous.log_reader import LogFiles
from kvorum.backup.continuous.log_saver import LogSaver
from kvorum.backup.continuous.node_requests import are_too_many, members_without_log
from kvorum.backup.continuous.periods import MICROSECOND, GapCause, time_of
from kvorum.backup.continuous.point_judge import PointJudge
from kvorum.backup.continuous.scrubber import Scrubber
from kvorum.backup.continuous.timeline import Timeline
from kvorum.backup.continuous.verification import unusable_bases
from kvorum.backup.creation.create import NewBackup
from kvorum.backup.formats.data_file import BackupDamaged
from kvorum.backup.repository import BackupRepository, Clock, now_in_utc
from kvorum.backup.stores.location import BackupPath
from kvorum.base.durations import BACKUP_POLL_TIMEOUT
from kvorum.client.sync_client import Client
from kvorum.errors import SettingsInvalid

# The nodes keep their logs for this long after the last poll, within their size limit.
LEASE_SECONDS: Final = 3_600
FILE_BYTES: Final = 1 << 20  # A log file is saved early once it has this size.
# While the previous file is being saved, a file grows to this size before the polls have to wait.
FILE_BYTES_MAX: Final = 16 << 20
UPKEEP_INTERVAL: Final = timedelta(hours=1)
STOP_TIMEOUT_US: Final = 5_000_000


class Intervals(NamedTuple):
    """How often the service polls the nodes, saves a log file, and makes a base backup."""

    poll_us: int = 1_000_000
    save_us: int = 8_000_000
    base_us: int | None = None  # By default, the size of the log decides (``base_schedule.py``).
    # The newest log files are not merged, because readers and a restarted service begin with them.
    recent_files: int = 64


class ContinuousBackup:
    """Backs up one cluster to one location. A new instance continues from the last log file."""

    def __init__(
        self,
        client: Client,
        location: BackupPath,
        software: str = "",
        keep: timedelta | None = None,
        now: Clock = now_in_utc,
        intervals: Intervals | None = None,
        events: ServiceEvents | None = None,
        allow_incomplete: bool = False,
        use_threads: bool = False,
    ) -> None:
        """Reserve the location. Raises ``SettingsInvalid``, ``InUse`` or ``OSError``.

        Without ``use_threads``, the nodes are polled between the pages of a base backup.
        """
        self._client = client
        self._location = location
        self._keep = keep
        self._now = now
        self._intervals = intervals or Intervals()
        self._events = events or ServiceEvents()
        self._use_threads = use_threads
        self._check_nodes()
        self._jobs = LocationJobs(
            client, location, software, keep, now, self._events, allow_incomplete
        )
        try:
            self._open_repository().close()  # This checks that the location is for this cluster.
            timeline = Timeline(location)
            self._log = LogBuilder(timeline.last_file)
            checkpoint = self._resume(timeline)
            last_catalog = timeline.last_catalog()
            self._coverage = Coverage(checkpoint.bases)
            bases = [base.id for base in checkpoint.bases]
            self._drop_bases(unusable_bases(location, timeline, bases, self._log.number - 1))
        except BaseException:
            self._jobs.claim.close()
            raise
        self._follower = LogFollower(
            client, now, checkpoint.reader, LEASE_SECONDS, BACKUP_POLL_TIMEOUT.us
        )
        self._follower.resume(checkpoint, last_catalog)
        self._judge = PointJudge(self._coverage, self._log, checkpoint)
        self._saver = LogSaver(
            client, timeline, self._jobs.claim, self._events, self._jobs.prune, use_threads, keep
        )
        self._schedule = BaseSchedule(self._intervals.base_us, 2 * self._intervals.poll_us, keep)
        self._latest: Poll | None = None
        # The first log files that can have batches of the latest poll, and of the next poll.
        self._latest_file = self._next_file = self._log.number
        self._new_base: Base | None = None  # The base that is being copied.
        # At most one of these jobs runs at a time, because both need the location's lock.
        self._base_job: Future[NewBackup | None] | None = None
        self._upkeep_job: Future[Listing | None] | None = None
        self._merge_job: Future[int] | None = None
        # The previous service may have stopped before it finished its last verification.
        stopped_at = time_of(timeline.spans[-1].end_us) if timeline.spans else now()
        self._scrubber = Scrubber(location, stopped_at - 2 * UPKEEP_INTERVAL)
        self._scrub_job: Future[dict[BaseId, BackupDamaged]] | None = None
        # The first log file that has not been considered for merging.
        self._unmerged = min((base.first_file for base in bases), default=self._log.number)
        self._poll_at = self._upkeep_at = self._scrub_at = client.runtime.now()
        self._save_at = self._poll_at + self._intervals.save_us
        self._is_save_requested = False  # Whether an undo waits for the latest poll to be saved.

    @property
    def reported(self) -> datetime | None:
        """The latest restorable time that the service has reported to the cluster."""
        return self._saver.reported

    # Starting.

    def _check_nodes(self) -> None:
        topology = self._client.learn_topology()
        without_log = members_without_log(self._client)
        if not without_log:
            return
        cause = GapCause.NO_LOG
        names = tuple(member.name for member in topology.members if member.id in without_log)
        if are_too_many(topology, without_log):
            raise SettingsInvalid(
                f"--continuous is not possible, because {cause.describe(names)}. Use another "
                "storage engine, or make periodic backups with --every instead"
            )
        self._events.on_nodes_without_log(cause, names)

    def _open_repository(self) -> BackupRepository:
        return BackupRepository(self._location, self._client.topology.cluster_id.hex(), self._now)

    def _resume(self, timeline: Timeline) -> Checkpoint:
        """Continue the chain of log files, or begin a new chain if the last file is damaged."""
        if self._log.number > 1:
            try:
                header, _, checksum = LogFiles(self._location).read(self._log.number - 1)
            except BackupDamaged as error:
                self._events.on_failure(BackupDamaged(f"{error}; making a new base backup"))
            else:
                self._log.resume(header, checksum)
                return header.checkpoint
        return Checkpoint(self._client.runtime.draw_id(), disks=timeline.disks)

    # Following the logs.

    def step(self) -> None:
        """Wait for the next poll, make it, and start whatever else is due."""
        self._client.runtime.sleep(max(self._poll_at - self._client.runtime.now(), 0))
        self._poll()
        if self._base_job is None and self._upkeep_job is None:
            self._start_due_job()
        self._collect_jobs()

    def _poll(self) -> None:
        self._poll_at = self._client.runtime.now() + self._intervals.poll_us
        self._follower.saved = self._saver.cursors or self._follower.saved
        self._follower.disks = self._judge.watch.marks
        self._add_to_log(self._follower.poll())
        self._add_to_log(self._follower.fetch(self._poll_at))
        if self._client.runtime.now() >= self._save_at and not self._saver.is_busy:
            self._save()
        self._saver.report()

    def _add_to_log(self, fetched: Fetched) -> None:
        for item in fetched:
            if isinstance(item, Batch):
                self._add_batch(item)
            else:
                self._add_poll(item)

    def _add_batch(self, batch: Batch) -> None:
        self._log.add_batch(batch)
        if self._log.size >= (FILE_BYTES_MAX if self._saver.is_busy else FILE_BYTES):
            self._save()

    def _add_poll(self, poll: Poll) -> None:
        previous, self._latest = self._latest, poll
        self._latest_file, self._next_file = self._next_file, self._log.number
        for base in self._coverage.bases:
            observe(base, poll, previous)
        if self._new_base is not None:
            observe(self._new_base, poll, previous)
        was_in_gap, losses = self._judge.is_in_gap, self._judge.recorded_losses
        self._judge.on_poll(poll)
        is_loss = self._judge.recorded_losses > losses
        if is_loss:
            self._follower.forget_catalog()
        if self._is_save_requested:
            self._is_save_requested, self._save_at = False, 0
        elif any(answer.wants_save for answer in poll.answers.values()):
            # A point can be restored only together with the following one, so poll again now.
            self._is_save_requested, self._poll_at = True, 0
        if is_loss or (was_in_gap and not self._judge.is_in_gap):
            self._save_at = 0  # Make a loss of data or the end of a gap known at once.

    def _save(self) -> None:
        follower = self._follower
        checkpoint = Checkpoint(
            follower.reader,
            follower.next_number,
            follower.cursors,
            self._coverage.bases,
            self._judge.watch.disks,
            self._judge.unrecorded_loss,
        )
        self._save_at = self._client.runtime.now() + self._intervals.save_us
        self._saver.save(self._log.pack(checkpoint))

    # Base backups and pruning.

    def _start_due_job(self) -> None:
        now, poll = self._client.runtime.now(), self._latest
        if self._jobs.jumps.has_jumped() or now >= self._upkeep_at:
            bases = [base.id for base in self._coverage.bases]
            upkeep = partial(self._jobs.upkeep, bases, self._saver.last_file)
            interval = min(UPKEEP_INTERVAL, self._keep or UPKEEP_INTERVAL)
            self._upkeep_at = now + max(interval // MICROSECOND, self._intervals.save_us)
            self._upkeep_job = start_job(upkeep, self._use_threads)
        elif poll and self._schedule.is_due(self._coverage.bases, poll, self._judge.is_in_gap, now):
            # Rule 2: replay starts before the base begins, because it can miss any later write.
            self._new_base = begin_base(poll, self._latest_file)
            copy = partial(
                self._jobs.make_base,
                self._latest_file,
                self._schedule.longest_us,
                self._poll_during_base,
            )
            self._base_job = start_job(copy, self._use_threads)

    def _poll_during_base(self, percent: int, records: int) -> None:
        """Without threads, as in the simulator, keep polling between the pages of a base."""
        if not self._use_threads and self._client.runtime.now() >= self._poll_at:
            self._poll()
            # Leave time for the base, even if every poll waits for an unresponsive node.
            self._poll_at = max(
                self._poll_at, self._client.runtime.now() + self._intervals.poll_us // 4
            )

    def _collect_jobs(self) -> None:
        if self._base_job is not None and self._base_job.done():
            if (backup := self._base_job.result()) is not None:
                self._add_base(backup)
            self._base_job = self._new_base = None
            self._schedule.on_ended(self._client.runtime.now())
            self._upkeep_at = 0
        if self._upkeep_job is not None and self._upkeep_job.done():
            if (listing := self._upkeep_job.result()) is not None:
                self._drop_bases(listing.unusable)
                self._saver.on_timeline(listing.timeline)
                self._schedule.outgrown = listing.outgrown
            self._upkeep_job = None
            self._start_merge()
        self._scrub()

    def _scrub(self) -> None:
        """Collect the result of a verification, and start the next one if it is due."""
        bases, now = [base.id for base in self._coverage.bases], self._client.runtime.now()
        if self._scrub_job is None and now >= self._scrub_at:
            self._scrub_at = now + UPKEEP_INTERVAL // MICROSECOND
            scrub = partial(self._jobs.scrub, self._scrubber, bases, self._saver.last_file)
            self._scrub_job = start_job(scrub, self._use_threads)
        if self._scrub_job is not None and self._scrub_job.done():
            # A base that was retired in the meantime may have been pruned, which is no damage.
            damaged = self._scrub_job.result()
            self._drop_bases({base: damaged[base] for base in bases if base in damaged})
            self._scrub_job = None

    def _start_merge(self) -> None:
        if self._merge_job is not None:
            if not self._merge_job.done():
                return
            self._unmerged = self._merge_job.result()
        last = self._saver.last_file - self._intervals.recent_files
        if last - self._unmerged >= MERGED_FILES_MIN:
            merge = partial(self._jobs.merge, self._unmerged, last)
            self._merge_job = start_job(merge, self._use_threads)

    def _add_base(self, backup: NewBackup) -> None:
        base = self._new_base
        assert base is not None
        base.id = replace(base.id, name=backup.path.name)
        base.unread, base.restarted = backup.unread, backup.restarted
        base.first_point = self._follower.next_number
        self._coverage.bases.append(base)

    def _drop_bases(self, unusable: dict[BaseId, BackupDamaged]) -> None:
        bases = self._coverage.bases
        self._coverage.bases = [base for base in bases if base.id not in unusable]
        for error in unusable.values():
            self._events.on_failure(
                BackupDamaged(f"{error}; further points use another base backup")
            )

    # Stopping.

    @property
    def is_stopping(self) -> bool:
        return self._jobs.is_stopping

    def request_stop(self) -> None:
        """Stop waiting for a location that fails. A signal handler may call this."""
        self._jobs.is_stopping = True
        self._saver.retries = False

    def stop(self) -> None:
        """Save a last restore point. Raises ``CommandFailed`` if the location fails."""
        self.request_stop()
        for _ in range(2):  # A point needs the following point.
            self._add_to_log(self._follower.poll())
        self._add_to_log(self._follower.fetch(self._client.runtime.now() + STOP_TIMEOUT_US))
        self._judge.judge_waiting()
        self._save()
        self._saver.wait()
        self._saver.report(wait=True)

    def close(self) -> None:
        """Release the location. The nodes keep their logs, so that a restart needs no new base."""
        self._jobs.claim.close()
