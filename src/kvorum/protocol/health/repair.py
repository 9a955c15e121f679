"""The repair of a damaged data directory: the node hands over its data, and then refills itself.

A corrupt value under an intact key is repaired in place (``protocol/replicas/scrub.py``). After any
other damage, it is unknown what else the files lack or contain, so the node proceeds as follows:

1. It records the damage (``storage/damage_report.py``), and ends as if it had crashed. Nothing that
   it has computed from the damaged read is logged or sent.
2. It starts again, verifies all its records (``store_check.py``), and serves them for as long as
   necessary. It never waits for another node in order to serve.
3. It asks the other owners whether they are complete (``survey.py``, ``verdict.py``). Once they all
   are, it runs anti-entropy with each, because only it may have some write (``handover.py``).
4. It stops, sets its files aside, and starts like a node with a new disk, which counts toward
   neither Raft majorities nor read quorums until it has caught up. It keeps only its votes on
   topology changes.
5. It deletes the old files if the owners that vouched for them have not lost data in the meantime
   (``source_check.py``). Otherwise it keeps the files for an operator, and its status says so.

A partition's only owner stops at step 2, and refuses to read the keys that it could not verify.

The server and the simulator both run this state machine, and supply only files, connections and
restarts. Each process has a new ``Repair``, which resumes at the stage in the stored report. Any
method can raise `OSError`, after which the process must end.
"""

from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from enum import Enum, auto
from typing import Final, Protocol

from kvorum.base.probes import probe
from kvorum.model.cluster.topology import Topology
from kvorum.protocol.core import Core
from kvorum.protocol.health.handover import Handover
from kvorum.protocol.health.source_check import OldFiles, SourceCheck
from kvorum.protocol.health.store_check import check_only_replica, check_store
from kvorum.protocol.health.survey import RefillSurvey, is_only_owner, is_refilled
from kvorum.protocol.health.verdict import Files, Verdict
from kvorum.storage.damage_report import (
    DAMAGE_FILE,
    DamageReport,
    RepairStage,
    Sources,
    read_damage_report,
    write_damage_report,
)
from kvorum.storage.filesystem import FileSystem
from kvorum.wire.messages import StatusAnswer

ASIDE_FOLDER: Final = "damaged"
ARCHIVE_FOLDER: Final = "unreadable"  # For the files that only an administrator may delete.


class RepairState(Enum):
    """What a process does about damage."""

    INTACT = auto()
    VERIFYING = auto()  # It opens the damaged files and checks them, or restarts in order to do so.
    SERVING_DAMAGED = auto()  # It may not refill itself, and so keeps running on its files.
    HANDING_OVER = auto()
    STOPPING = auto()  # It finishes its last requests before it gives up its files.
    WAITING = auto()  # It cannot use its files, and asks the other owners whether it may refill.
    GIVEN_UP = auto()  # It can neither use its files nor refill itself.
    SETTING_ASIDE = auto()
    REFILLING = auto()
    CHECKING_SOURCES = auto()  # It has caught up, and asks whether it has copied the right disks.
    DELETING = auto()  # It deletes the files that it has set aside.
    FINISHING = auto()  # It has deleted or archived those files.


class RepairFiles(Protocol):
    """The file operations of a repair. The process can crash between any two of them.

    Files move into a subfolder of their own folder, because the store and the engine can be on
    different disks, and because the node may not be allowed to write anywhere else.
    """

    def store(self) -> AbstractContextManager[FileSystem]:
        """Open the folder that has the report."""

    def has_files(self, engine: str) -> bool:
        """Return whether an engine keeps its data in the data directory."""

    def folders(self, engine: str) -> list[str]:
        """Return the folders of the engine and of the store, as far as they exist."""

    def names(self, folder: str) -> list[str]:
        """Return the files in a folder, except for those that the runtime needs in place."""

    def move(self, folder: str, name: str, subfolder: str) -> None:
        """Move a file into a subfolder, which is created if necessary."""

    def sync(self, folder: str, subfolder: str) -> None:
        """Make the moves into a subfolder durable."""

    def has_room(self, folders: list[str]) -> bool:
        """Return whether the disks can hold new files beside the old ones, wherever those are."""

    def archive(self, folder: str) -> None:
        """Durably move the contents of ``ASIDE_FOLDER``, if any, into ``ARCHIVE_FOLDER``."""

    def archives(self, engine: str) -> list[str]:
        """Return the paths of those folders named ``ARCHIVE_FOLDER`` that are not empty."""

    def delete(self, folder: str, subfolder: str) -> None:
        """Delete a subfolder if it exists. This may be called from any thread."""


class Repair:
    """The repair of one data directory, as far as one process carries it out."""

    def __init__(
        self,
        files: RepairFiles,
        me: int,
        refills_per_day_max: int,
        now_seconds: Callable[[], int],
        warn: Callable[..., object],
    ) -> None:
        """``warn`` logs an event with its details, also while there is no node."""
        self._files, self._me, self._refills_max = files, me, refills_per_day_max
        self._now_seconds, self._warn = now_seconds, warn
        self.state = RepairState.INTACT
        self.report = DamageReport()
        # The runtime runs this survey in the states HANDING_OVER and WAITING.
        self.survey: RefillSurvey | None = None
        # The runtime runs this survey in the state CHECKING_SOURCES.
        self.source_check: SourceCheck | None = None
        self._core: Core | None = None
        self._handover: Handover | None = None
        self._verdict = Verdict.WAIT
        self._sources: Sources = ()  # The owners that have vouched in this process.

    @property
    def tolerates_damage(self) -> bool:
        """Whether this process knows that its files are damaged, and uses them nevertheless."""
        return self.report.stage is RepairStage.FOUND

    @property
    def is_at_limit(self) -> bool:
        return 0 < self._refills_max <= len(self.report.refills)

    def stored_report(self) -> DamageReport:
        with self._files.store() as store:
            return read_damage_report(store)

    def _enter(self, state: RepairState, report: DamageReport, is_stored: bool = True) -> None:
        self.state, self.report, self.survey, self.source_check = state, report, None, None
        if self._core is not None:
            self._core.refills.report = report
        if is_stored:
            with self._files.store() as store:
                write_damage_report(store, report)

    def _has_source(self, engine: str, topology: Topology) -> bool:
        """Return whether refills are enabled, and there are files to replace and other owners."""
        is_enabled = self._refills_max > 0 and self._files.has_files(engine)
        return is_enabled and not is_only_owner(topology, self._me)

    def _has_room(self) -> bool:
        return self._files.has_room(self._files.folders(self.report.engine))

    # Before the node runs.

    def on_failed_start(self, reason: str, engine: str, topology: Topology) -> None:
        """React to files that are too damaged to open, or whose report says that they are damaged.

        The runtime then opens them again, unless the state is WAITING or GIVEN_UP.
        """
        was_tolerated = self.tolerates_damage
        report = self.report = self.stored_report().found(reason, self._now_seconds(), engine)
        has_source = self._has_source(report.engine, topology)
        if report.stage is RepairStage.CONFIRMED:
            self._set_aside()
        elif not (was_tolerated or report.is_unusable):
            # The report is stored first, because opening the store destroys the evidence.
            self._enter(RepairState.VERIFYING, report, has_source)
        elif has_source and not self.is_at_limit:
            self.state = RepairState.WAITING
            self.survey = RefillSurvey(topology, self._me, report.reason, self._has_room)
        else:
            self.state = RepairState.GIVEN_UP

    def on_verdict(self, verdict: Verdict) -> None:
        """Act on the survey. The runtime then stops the node, or opens the new files."""
        assert verdict is not Verdict.WAIT
        assert self.survey is not None
        self._verdict, self._sources, self.survey = verdict, self.survey.sources, None
        if self.state is RepairState.WAITING:
            if verdict is Verdict.REPLACE:
                probe("repair.unusable_files_replaced")
            self._confirm()
            self._set_aside()
        else:
            self.state = RepairState.STOPPING

    def _confirm(self) -> None:
        archives = self._verdict is Verdict.REPLACE
        votes = None if self._core is None else self._core.refills.current_votes()
        report = self.report.confirmed(self._now_seconds(), archives, self._sources, votes)
        self._enter(RepairState.SETTING_ASIDE, report)

    def _set_aside(self) -> None:
        """Move the files aside. This is repeated after a crash."""
        self.state, files, report = RepairState.SETTING_ASIDE, self._files, self.report
        parent = ARCHIVE_FOLDER if report.archives else ASIDE_FOLDER
        subfolder = f"{parent}/{report.found_at}-{len(report.refills)}"
        folders = files.folders(report.engine)
        for folder in folders:
            for name in files.names(folder):
                if name != DAMAGE_FILE:
                    files.move(folder, name, subfolder)
            files.sync(folder, subfolder)
        deletes_first = report.has_two_sources and not self._has_room()
        if deletes_first:
            self._delete_old_files()
        self._enter(RepairState.REFILLING, report.refilling())
        self._warn("refill_started", keeps_damaged_files=not deletes_first)

    # While the node runs.

    def attach(self, core: Core) -> None:
        """Resume the repair on a node that has not sent anything yet. Raises `EngineFailed`."""
        self._core = core
        report = self.report if self.tolerates_damage else self.stored_report()
        core.refills.inherited_votes = report.votes
        if self.tolerates_damage and is_only_owner(core.ring.topology, self._me):
            self._verify_only_replica(core)
        elif self.tolerates_damage:
            self._enter(RepairState.VERIFYING, self.report, False)
            check_store(core)
            if self.is_at_limit or not self._has_source(self.report.engine, core.ring.topology):
                self.state = RepairState.SERVING_DAMAGED
            else:
                self.state, self._handover = RepairState.HANDING_OVER, Handover(core)
                topology, reason = core.ring.topology, self.report.reason
                self.survey = RefillSurvey(
                    topology, self._me, reason, self._has_room, self._handover
                )
        elif report.stage is RepairStage.REFILLING:
            self._enter(RepairState.REFILLING, report, False)
        elif report.found_at:
            self._show_archives(report)

    def _verify_only_replica(self, core: Core) -> None:
        """Check the records. The report stays in the directory for as long as a leaf is lost."""
        self._enter(RepairState.VERIFYING, self.report, False)
        is_intact = check_only_replica(core) and not core.store.has_lost_writes
        has_lost_leaves = bool(core.records.lost_leaves.numbers)
        if is_intact and not has_lost_leaves and self.stored_report().is_in_place:
            self._enter(RepairState.INTACT, DamageReport(refills=self.report.refills))
        else:
            self._enter(RepairState.SERVING_DAMAGED, self.report, has_lost_leaves)

    def on_damage(self, reason: str, engine: str, topology: Topology, was_misled: bool) -> bool:
        """React to damage in an open store. Return whether the process must restart at once."""
        # A second verification masks the records that have become unreadable since the first.
        is_stuck = self._handover is not None and self._handover.files is not Files.READABLE
        # The only owner can never give up its files, so it verifies them as often as necessary.
        must_verify = (
            was_misled and self._files.has_files(engine) and is_only_owner(topology, self._me)
        )
        if not self.report.is_in_place:
            report = self.stored_report().found(reason, self._now_seconds(), engine)
        elif must_verify:
            report = self.report
        elif was_misled or (is_stuck and not self.report.relapses):
            report = self.report.found_again()
        else:
            return False
        restarts = must_verify or self._has_source(engine, topology)
        state = RepairState.VERIFYING if restarts else RepairState.SERVING_DAMAGED
        self._enter(state, report, restarts)
        return restarts

    def on_unreadable_state(self, topology: Topology) -> bool:
        """Give up files on which no node can be constructed. Return whether to restart."""
        restarts = self.tolerates_damage and self._has_source(self.report.engine, topology)
        if restarts:
            self._enter(RepairState.VERIFYING, self.report.unusable())
        return restarts

    def on_drained(self) -> bool:
        """Decide on the refill after the node's last response. Return whether to restart."""
        if self.state is not RepairState.STOPPING:
            return False
        assert self._handover is not None
        # The last requests may not have reached the other owners. The handover is then repeated.
        if self._verdict is Verdict.REPLACE or self._handover.is_finished():
            self._confirm()
        return True

    def advance_refill(self, status: Callable[[], StatusAnswer]) -> Callable[[], None] | None:
        """Finish a refill in steps. A returned job must run to its end before the next call."""
        core = self._core
        assert core is not None
        if self.state is RepairState.REFILLING and is_refilled(status()):
            self.state = RepairState.CHECKING_SOURCES
            self.source_check = SourceCheck(core.ring, self._me, self.report.needed_sources)
        elif self.state is RepairState.DELETING:
            self.state = RepairState.FINISHING
            return self._delete_old_files
        elif self.state is RepairState.FINISHING:
            seconds = max(self._now_seconds() - self.report.found_at, 0)
            core.env.report("refill_finished", seconds=seconds)
            with suppress(OSError):  # The next start then finishes the refill again.
                self._enter(RepairState.INTACT, self.report.done())
            self._show_archives(self.report)
        elif core.refills.kept_folders:
            self._show_archives(core.refills.last_report)  # An operator may have deleted them.
        return None

    def on_sources_checked(self, outcome: OldFiles) -> None:
        """Act on the check of the sources, unless new damage has interrupted the refill."""
        if self.state is not RepairState.CHECKING_SOURCES:
            return
        self.source_check = None
        if outcome is OldFiles.DELETE:
            self.state = RepairState.DELETING
            return
        for folder in self._files.folders(self.report.engine):
            self._files.archive(folder)
        self.state = RepairState.FINISHING
        if folders := self._files.archives(self.report.engine):
            self._warn("damaged_files_kept", folders=folders)

    def _show_archives(self, report: DamageReport) -> None:
        assert self._core is not None
        refills = self._core.refills
        refills.kept_folders, refills.last_report = self._files.archives(report.engine), report

    def _delete_old_files(self) -> None:
        try:
            for folder in self._files.folders(self.report.engine):
                self._files.delete(folder, ASIDE_FOLDER)
        except OSError as error:
            self._warn("damaged_files_not_deleted", reason=str(error))
