"""Carries out the repair of a damaged data directory (``protocol/members/refills.py``).

A running node that finds damage executes its own command again. It thus loses all state in memory,
as in a crash, but needs no service manager and keeps its process id.
"""

import asyncio
import os
import stat
import sys
import time
from collections.abc import Awaitable, Callable, Container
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
from kvorum.protocol.inspection.status import summary_of
from kvorum.protocol.members.refills import (
    RefillSurvey,
    Situation,
    Verdict,
    is_only_owner,
    is_refilled,
)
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
from kvorum.storage.engine import RECOVERY_ADVICE
from kvorum.storage.store import Store

EXIT_NOT_NOW: Final = 1
# Set in a process that has executed itself again after it had reported being ready.
WAS_READY_VARIABLE: Final = "_KVORUM_WAS_READY"

# Runs a survey until it gives one of some verdicts. It passes obstacles to the callback.
RunSurvey = Callable[[RefillSurvey, Container[Verdict], Callable[[str], None]], Verdict]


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
        # The damage with which the node runs because no refill is possible, if there is any.
        self.tolerated: DamageReport | None = None
        self.is_postponed = False  # Whether the other owners are the reason for that.

    def _folder(self) -> "closing[DiskFolder]":
        return closing(DiskFolder(str(self._data / STORE_FOLDER)))

    def _folders(self, report: DamageReport) -> list[Path]:
        return [engine_folder(self._data, report.engine), self._data / STORE_FOLDER]

    # Before the node runs.

    def prepare_start(self, damage: DataDamaged, run_survey: RunSurvey) -> None:
        """Set the files aside, or decide to tolerate them, after the store has failed to open.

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
        situation = Situation.UNREADABLE if self.tolerated else Situation.STARTING
        survey = RefillSurvey(self._newest_topology(folder), self._me, report.reason, situation)
        if report.stage is RepairStage.FOUND:
            if not self._can_refill(report.engine) or is_only_owner(survey.topology, self._me):
                if self.tolerated:
                    raise damage
                self.tolerated = report
                return
            if len(report.refills) >= self._config.refills_per_day_max:
                raise SettingsInvalid(
                    f"the data directory {self._data} is damaged again: {report.reason}. The node "
                    f"has reached its limit of {self._config.refills_per_day_max} refills in a day "
                    f"(refills_per_day_max), so replace its disk. {RECOVERY_ADVICE}"
                )
            wanted = (Verdict.REFILL, Verdict.REPLACE if self.tolerated else Verdict.KEEP)
            verdict = run_survey(survey, wanted, self._log_obstacles)
            if verdict is Verdict.KEEP:
                write_damage_report(folder, report)  # Opening the store can destroy the evidence.
                self.tolerated, self.is_postponed = report, True
                return
            report = report.confirmed(int(time.time()), verdict is Verdict.REPLACE)
            write_damage_report(folder, report)
        self._set_aside(folder, report)

    def _can_refill(self, engine: str) -> bool:
        """Return False if refills are disabled, or if the engine's data is in a database server."""
        return self._config.refills_per_day_max > 0 and bool(find_engine(engine).capabilities.file)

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
        store.buffer.on_damage = partial(self._on_damage, store.identity.engine, env, topology)

    def attach(self, node: Node, report: DamageReport) -> None:
        self._node = node
        node.refills.begin(self.tolerated or report)

    async def resume_postponed(
        self, node: Node, await_refill: Callable[[RefillSurvey], Awaitable[Verdict]]
    ) -> None:
        """Restart the process once the other owners do not need its files, or cannot use them."""
        report, env = node.refills.report, node.env
        assert isinstance(env, ServerEnvironment)
        archives = await await_refill(node.refills.postpone()) is Verdict.REPLACE
        if not env.stop_wanted.is_set():
            self._restart(report.reason, report.engine, is_stopping=False, archives=archives)

    def _on_damage(self, engine: str, env: ServerEnvironment, first: Topology, reason: str) -> None:
        """Restart the process, unless the damage has to be tolerated."""
        env.report("damage_found", reason=reason)
        if self.tolerated:
            return
        topology = first if self._node is None else self._node.ring.topology
        if self._can_refill(engine) and not is_only_owner(topology, self._me):
            self._restart(reason, engine, env.stop_wanted.is_set())
        self.tolerated = DamageReport().found(reason, int(time.time()), engine)
        if self._node is not None:
            self._node.refills.report = self.tolerated

    def _restart(
        self, reason: str, engine: str, is_stopping: bool, archives: bool = False
    ) -> NoReturn:
        try:
            release_for_start(self._data / STORE_FOLDER)
            with self._folder() as folder:
                report = read_damage_report(folder).found(reason, int(time.time()), engine)
                if archives:  # The next start would not know that rows are unreadable.
                    report = report.confirmed(int(time.time()), archives=True)
                write_damage_report(folder, report)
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
