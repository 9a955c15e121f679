"""Carries out the repair of a damaged data directory (``protocol/health/survey.py``).

A running node that finds damage executes its own command again. It thus loses all state in memory,
as in a crash, but needs no service manager and keeps its process id.
"""

import asyncio
import os
import stat
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Final, NoReturn

import structlog

from kvorum.config import NodeConfig
from kvorum.errors import SettingsInvalid
from kvorum.model.cluster.lost_regions import is_newer
from kvorum.model.cluster.topology import (
    Topology,
    TopologyInvalid,
    decode_topology,
    encode_topology,
)
from kvorum.protocol.health.handover import Handover
from kvorum.protocol.health.store_check import check_store
from kvorum.protocol.health.survey import (
    RefillSurvey,
    Verdict,
    is_only_owner,
    is_refilled,
)
from kvorum.protocol.inspection.status import summary_of
from kvorum.protocol.node import Node
from kvorum.server.disk.ballast import release_for_start
from kvorum.server.disk.damaged_files import (
    MEMBERS_FILE,
    delete_set_aside,
    has_room_for_refill,
    set_aside,
)
from kvorum.server.disk.datadir import STORE_FOLDER, DataDamaged, cannot_use, engine_folder
from kvorum.server.disk.engine_registry import find_engine
from kvorum.server.disk.filesystem import DiskFolder
from kvorum.server.environment import ServerEnvironment
from kvorum.storage.damage_report import (
    DamageReport,
    RepairStage,
    read_damage_report,
    write_damage_report,
)
from kvorum.storage.engine import RECOVERY_ADVICE, EngineFailed
from kvorum.storage.store import Store

EXIT_NOT_NOW: Final = 1
# Set in a process that has executed itself again after it had reported being ready.
WAS_READY_VARIABLE: Final = "_KVORUM_WAS_READY"

# Each runs a survey until the node need not wait any longer, and passes obstacles to the callback.
RunSurvey = Callable[[RefillSurvey, Callable[[str], None]], Verdict]
AwaitSurvey = Callable[[RefillSurvey, Callable[[str], None]], Awaitable[Verdict]]


class DamageRepair:
    """The repairs of one data directory."""

    def __init__(self, data: Path, topology: Topology, me: int, config: NodeConfig) -> None:
        self._data = data
        self._topology = topology
        self._me = me
        self._config = config
        self._log = structlog.get_logger("kvorum")
        self._obstacles = ""  # The ones that were logged last.
        self._node: Node | None = None
        self.was_ready = False
        self._writing: asyncio.Future[None] | None = None
        # The damage with which the node runs until it can refill itself, if there is any.
        self.tolerated: DamageReport | None = None
        self.is_postponed = False  # Whether the node refills itself once it has handed over.
        self._handover: Handover | None = None
        self._verdict = Verdict.WAIT

    def _folder(self) -> "closing[DiskFolder]":
        return closing(DiskFolder(str(self._data / STORE_FOLDER)))

    def _folders(self, report: DamageReport) -> list[Path]:
        return [engine_folder(self._data, report.engine), self._data / STORE_FOLDER]

    # Before the node runs.

    def prepare_start(self, damage: DataDamaged, run_survey: RunSurvey) -> None:
        """Decide to tolerate the damage, or else set the files aside, after a failed opening.

        Raises ``SettingsInvalid`` or ``NotNow`` if neither is possible.
        """
        try:
            with self._folder() as folder:
                folder.lock()
                self._prepare(folder, damage, run_survey)
        except OSError as error:
            raise cannot_use(self._data, error) from error

    def _prepare(self, folder: DiskFolder, damage: DataDamaged, run_survey: RunSurvey) -> None:
        earlier = read_damage_report(folder)
        report = earlier.found(damage.reason, int(time.time()), damage.engine)
        if not (self.tolerated or earlier.is_in_place):
            self._log.error("damage_found", reason=report.reason)
        survey = RefillSurvey(self._newest_topology(folder), self._me, report.reason)
        if report.stage is RepairStage.FOUND:
            has_source = self._can_refill(report.engine, survey.topology)
            is_at_limit = len(report.refills) >= self._config.refills_per_day_max
            if not (self.tolerated or report.is_unusable):
                if has_source:
                    write_damage_report(folder, report)  # Opening the store destroys the evidence.
                self.tolerated, self.is_postponed = report, has_source and not is_at_limit
                return
            if not has_source:
                raise damage
            if is_at_limit:
                raise SettingsInvalid(
                    f"the data directory {self._data} is damaged again: {report.reason}. The node "
                    f"has reached its limit of {self._config.refills_per_day_max} refills in a day "
                    f"(refills_per_day_max), so replace its disk. {RECOVERY_ADVICE}"
                )
            verdict = run_survey(survey, self._log_obstacles)
            report = report.confirmed(int(time.time()), verdict is Verdict.REPLACE)
            write_damage_report(folder, report)
        self._set_aside(folder, report)

    def _can_refill(self, engine: str, topology: Topology) -> bool:
        """Return whether refills are enabled, and there are files to replace and other owners."""
        return (
            self._config.refills_per_day_max > 0
            and bool(find_engine(engine).capabilities.file)
            and not is_only_owner(topology, self._me)
        )

    def _newest_topology(self, folder: DiskFolder) -> Topology:
        with suppress(FileNotFoundError, TopologyInvalid):
            saved = decode_topology(folder.read(MEMBERS_FILE))
            if saved.cluster_id == self._topology.cluster_id and is_newer(saved, self._topology):
                return saved
        return self._topology

    def _log_obstacles(self, obstacles: str) -> None:
        if obstacles != self._obstacles:
            self._obstacles = obstacles
            self._log.warning("refill_postponed", reason=obstacles)

    def _set_aside(self, folder: DiskFolder, report: DamageReport) -> None:
        folders = self._folders(report)
        set_aside(folders, f"{report.found_at}-{len(report.refills)}", report.archives)
        has_room = has_room_for_refill(folders)
        if not has_room:
            delete_set_aside(folders)
        write_damage_report(folder, report.at(RepairStage.REFILLING))
        self.tolerated, self.is_postponed = None, False
        self._log.warning("refill_started", keeps_damaged_files=has_room)

    # While the node runs.

    def read_report(self) -> DamageReport:
        with self._folder() as folder:
            return read_damage_report(folder)

    def watch(self, store: Store, env: ServerEnvironment, topology: Topology) -> None:
        """React to the damage that is found from now on, even while the node is constructed."""
        store.buffer.on_damage = partial(self._on_damage, store, env, topology)

    def give_up_files(self, error: EngineFailed) -> NoReturn:
        """Restart for a refill, because the node cannot read what it needs in order to start.

        Raises ``SettingsInvalid`` or ``NotNow`` if the node may not refill itself.
        """
        if (tolerated := self.tolerated) and self.is_postponed:
            self._restart(lambda _: tolerated.unusable(), is_stopping=False)
        raise cannot_use(self._data, error) from error

    def attach(self, node: Node, report: DamageReport) -> None:
        """Check the store if it is damaged. Raises ``SettingsInvalid`` or ``NotNow``."""
        self._node = node
        node.refills.begin(self.tolerated or report)
        if self.tolerated:
            try:
                check_store(node)
            except EngineFailed as error:
                raise cannot_use(self._data, error) from error

    async def hand_over(self, node: Node, await_survey: AwaitSurvey) -> None:
        """Stop the node once the other owners do not need its files, or cannot use them."""
        assert isinstance(node.env, ServerEnvironment)
        self._handover = Handover(node)
        verdict = await await_survey(self._handover.survey(), self._log_obstacles)
        if not node.env.stop_wanted.is_set():
            self._verdict = verdict
            node.env.stop_wanted.set()

    def confirm_handover(self) -> None:
        """Make sure that the last requests of a stopping node have reached the other owners."""
        if self._verdict is Verdict.REFILL and not (
            self._handover and self._handover.is_finished()
        ):
            self._handover = None

    def restart_if_handed_over(self) -> None:
        """Restart a node that `hand_over` has stopped, on new files if the handover is valid."""
        if self._verdict is not Verdict.WAIT and (report := self.tolerated):
            if self._handover is not None:
                report = report.confirmed(int(time.time()), self._verdict is Verdict.REPLACE)
            self._restart(lambda _: report, is_stopping=False)

    def _on_damage(
        self, store: Store, env: ServerEnvironment, first: Topology, reason: str
    ) -> None:
        """Restart the process, unless the damage has to be tolerated."""
        if not self.tolerated or store.buffer.was_misled:
            env.report("damage_found", reason=reason)
        now, engine, is_stopping = int(time.time()), store.identity.engine, env.stop_wanted.is_set()
        if tolerated := self.tolerated:
            if self.is_postponed and store.buffer.was_misled:
                is_stopping &= self._verdict is Verdict.WAIT
                self._restart(lambda _: tolerated.found_again(), is_stopping)
            return
        if self._can_refill(engine, first if self._node is None else self._node.ring.topology):
            self._restart(lambda stored: stored.found(reason, now, engine), is_stopping)
        self.tolerated = DamageReport().found(reason, now, engine)
        if self._node is not None:
            self._node.refills.report = self.tolerated

    def _restart(
        self, update: Callable[[DamageReport], DamageReport], is_stopping: bool
    ) -> NoReturn:
        """Update the stored report, and then execute the node's command again or exit."""
        try:
            release_for_start(self._data / STORE_FOLDER)
            with self._folder() as folder:
                write_damage_report(folder, update(read_damage_report(folder)))
            if is_stopping:
                os._exit(0)
            if self.was_ready:
                os.environ[WAS_READY_VARIABLE] = "1"
            _close_files_on_exec()
            os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])
        except OSError as error:
            self._log.error("node_stopping_itself", reason=f"a refill cannot begin: {error}")
            os._exit(EXIT_NOT_NOW)

    def check(self, node: Node) -> None:
        """Finish a refill, and save a new topology. This is called once a second."""
        loop, report = asyncio.get_running_loop(), node.refills.report
        if self._writing is not None and not self._writing.done():
            return
        if report.stage is RepairStage.REFILLING:
            if self._writing is not None:
                self._finish(node, report)
            elif is_refilled(summary_of(node)):
                self._writing = loop.run_in_executor(None, self._delete_old_files, report)
        elif is_newer(node.ring.topology, self._topology) and node.store.writable:
            self._writing = loop.run_in_executor(None, self._save_topology, node.ring.topology)

    def _finish(self, node: Node, report: DamageReport) -> None:
        node.refills.report = report.at(RepairStage.DONE)
        node.env.report("refill_finished", seconds=int(time.time()) - report.found_at)
        # If this fails, the next start finishes the refill again.
        with suppress(OSError), self._folder() as folder:
            write_damage_report(folder, node.refills.report)

    def _delete_old_files(self, report: DamageReport) -> None:
        try:
            delete_set_aside(self._folders(report))
        except OSError as error:
            self._log.warning("damaged_files_not_deleted", reason=str(error))

    def _save_topology(self, topology: Topology) -> None:
        with suppress(OSError), self._folder() as folder:  # The next check tries again.
            folder.replace(MEMBERS_FILE, encode_topology(topology))
            self._topology = topology


def _close_files_on_exec() -> None:
    """Keep an engine's open files from being inherited, which would hold their disk space."""
    for descriptor in map(int, os.listdir("/dev/fd")):
        with suppress(OSError):  # The descriptor of the listing is closed by now.
            if descriptor > 2 and stat.S_ISREG(os.fstat(descriptor).st_mode):
                os.set_inheritable(descriptor, False)
