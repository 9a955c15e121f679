"""Runs the repair of a damaged data directory in a process (``protocol/health/repair.py``).

A running node that finds damage executes its own command again. It thus loses all state in memory,
as in a crash, but needs no service manager and keeps its process id.
"""

import asyncio
import os
import stat
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, NoReturn, Protocol

import structlog

from kvorum.base.config import NodeConfig
from kvorum.errors import SettingsInvalid
from kvorum.model.cluster.lost_regions import is_newer
from kvorum.model.cluster.topology import (
    Topology,
    TopologyInvalid,
    decode_topology,
    encode_topology,
)
from kvorum.protocol.health.repair import Repair, RepairState
from kvorum.protocol.health.survey import Outcome_co, RefillSurvey, Survey
from kvorum.protocol.health.verdict import Verdict
from kvorum.protocol.inspection.status import summary_of
from kvorum.protocol.node import Node
from kvorum.server.disk.ballast import release_for_start
from kvorum.server.disk.damaged_files import MEMBERS_FILE, DamagedFiles
from kvorum.server.disk.datadir import DataDamaged, cannot_use
from kvorum.server.disk.filesystem import DiskFolder
from kvorum.server.disk.folders import STORE_FOLDER
from kvorum.server.environment import ServerEnvironment
from kvorum.storage.damage_report import RepairStage
from kvorum.storage.engine import RECOVERY_ADVICE, EngineDamaged, EngineFailed
from kvorum.storage.store import Store

EXIT_NOT_NOW: Final = 1
# Set in a process that has executed itself again after it had reported being ready.
WAS_READY_VARIABLE: Final = "_KVORUM_WAS_READY"

# Runs a survey until the node need not wait any longer, and passes obstacles to the callback.
RunSurvey = Callable[[RefillSurvey, Callable[[str], None]], Verdict]


class AwaitSurvey(Protocol):
    """Like ``RunSurvey``, for any survey of a running node."""

    def __call__(
        self, survey: Survey[Outcome_co], on_obstacles: Callable[[str], None], /
    ) -> Awaitable[Outcome_co]: ...


class DamageRepair(Repair):
    """Adds the lock, the threads and the restarts of a real process to the state machine."""

    def __init__(self, data: Path, topology: Topology, me: int, config: NodeConfig) -> None:
        self._log, self._directory = structlog.get_logger("kvorum"), DamagedFiles(data)
        limit = config.refills_per_day_max
        super().__init__(self._directory, me, limit, lambda: int(time.time()), self._log.warning)
        self._data = data
        self._topology = topology  # The newest one that is known to be in the directory.
        self._obstacles = ""  # The ones that were logged last.
        self.was_ready = False
        self._is_refilled = asyncio.Event()
        self._writing: asyncio.Future[None] | None = None

    # Before the node runs.

    def prepare_start(self, damage: DataDamaged, run_survey: RunSurvey) -> None:
        """Decide to tolerate the damage, or else set the files aside, after a failed opening.

        Raises ``SettingsInvalid`` or ``NotNow`` if neither is possible.
        """
        try:
            with self._directory.store() as folder:
                folder.lock()
                if not (self.tolerates_damage or self.stored_report().is_in_place):
                    self._log.error("damage_found", reason=damage.reason)
                self.on_failed_start(damage.reason, damage.engine, self._newest_topology(folder))
                if self.survey is not None:
                    self.on_verdict(run_survey(self.survey, self._log_obstacles))
        except OSError as error:
            raise cannot_use(self._data, error) from error
        if self.state is RepairState.GIVEN_UP and self.is_at_limit:
            raise SettingsInvalid(
                f"the data directory {self._data} is damaged again: {self.report.reason}. The node "
                f"has reached its limit of {self._refills_max} refills in a day "
                f"(refills_per_day_max), so replace its disk. {RECOVERY_ADVICE}"
            )
        if self.state is RepairState.GIVEN_UP:
            raise damage

    def stored_topology(self) -> Topology:
        """Return the newest topology that can be read without an open store."""
        with self._directory.store() as folder:
            return self._newest_topology(folder)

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

    # While the node runs.

    def start_node(
        self, store: Store, env: ServerEnvironment, topology: Topology, create: Callable[[], Node]
    ) -> Node:
        """Construct the node, and react to damage. Raises ``SettingsInvalid`` or ``NotNow``."""
        if store.volatile:
            return create()
        store.buffer.on_damage = partial(self._on_damage, store, env, topology)
        try:
            self.attach(node := create())
        except EngineFailed as error:
            is_unreadable = isinstance(error, EngineDamaged) and self._core is None
            if is_unreadable and self._take(partial(self.on_unreadable_state, topology)):
                self.restart()
            raise cannot_use(self._data, error) from error
        return node

    async def run_survey(self, env: ServerEnvironment, await_survey: AwaitSurvey) -> None:
        """Ask the other owners what the stage of the repair requires, and act on the outcome.

        A damaged node stops once they do not need its files, or cannot use them. A node that is
        being refilled finds out whether it may delete its old files.
        """
        if self.survey is not None:
            verdict = await await_survey(self.survey, self._log_obstacles)
            if self.survey is not None and not env.stop_wanted.is_set():
                self.on_verdict(verdict)
                env.stop_wanted.set()
        elif self.report.stage is RepairStage.REFILLING:
            await self._is_refilled.wait()
            if self.source_check is not None:
                # The obstacles in the responses concern a handover, which is over.
                outcome = await await_survey(self.source_check, lambda obstacles: None)
                try:
                    self.on_sources_checked(outcome)
                except OSError as error:  # The files stay aside, and the next start asks again.
                    self._log.warning("damaged_files_kept", reason=str(error))

    def _on_damage(
        self, store: Store, env: ServerEnvironment, first: Topology, reason: str
    ) -> None:
        was_misled, engine = store.buffer.was_misled, store.identity.engine
        if was_misled or not self.tolerates_damage:
            env.report("damage_found", reason=reason)
        topology = first if self._core is None else self._core.ring.topology
        exits = env.stop_wanted.is_set() and self.state is not RepairState.STOPPING
        if self._take(partial(self.on_damage, reason, engine, topology, was_misled)):
            if exits:
                os._exit(0)
            self.restart()

    def confirm_handover(self) -> bool:
        """Return whether the node, which has finished its last request, stops for its refill."""
        return self.state is RepairState.STOPPING and self._take(self.on_drained)

    def _take(self, step: Callable[[], bool]) -> bool:
        """Run a step of the repair, and end the process if the disk fails."""
        try:
            release_for_start(self._data / STORE_FOLDER)
            return step()
        except OSError as error:
            self._log.error("node_stopping_itself", reason=f"a refill cannot begin: {error}")
            os._exit(EXIT_NOT_NOW)

    def restart(self) -> None:
        self._take(partial(_execute_again, self.was_ready))

    def check(self, node: Node) -> None:
        """Finish a refill, and save a new topology. This is called once a second."""
        if self._writing is not None and not self._writing.done():
            return
        job = self.advance_refill(partial(summary_of, node))
        if self.source_check is not None:
            self._is_refilled.set()
        if job is None and is_newer(node.ring.topology, self._topology) and node.store.writable:
            job = partial(self._save_topology, node.ring.topology)
        if job is not None:
            self._writing = asyncio.get_running_loop().run_in_executor(None, job)

    def _save_topology(self, topology: Topology) -> None:
        with suppress(OSError), self._directory.store() as folder:  # The next check tries again.
            folder.replace(MEMBERS_FILE, encode_topology(topology))
            self._topology = topology


def _execute_again(was_ready: bool) -> NoReturn:
    if was_ready:
        os.environ[WAS_READY_VARIABLE] = "1"
    # Keep an engine's open files from being inherited, which would hold their disk space.
    for descriptor in map(int, os.listdir("/dev/fd")):
        with suppress(OSError):  # The descriptor of the listing is closed by now.
            if descriptor > 2 and stat.S_ISREG(os.fstat(descriptor).st_mode):
                os.set_inheritable(descriptor, False)
    os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])
