"""Runs the repair of a simulated machine's damaged files (``protocol/health/repair.py``).

This module takes the place of the files, the sockets and the restarts. The engine counts as one
file. A question of the survey reaches a member whose path is not blocked.
"""

from collections.abc import Callable
from contextlib import nullcontext
from functools import partial
from typing import TYPE_CHECKING, Final

from kvorum.base.durations import REFILL_SURVEY_INTERVAL
from kvorum.protocol.health.repair import ARCHIVE_FOLDER, ASIDE_FOLDER, Repair, RepairState
from kvorum.protocol.health.survey import Survey
from kvorum.protocol.health.verdict import Reason
from kvorum.protocol.inspection.status import summary_of
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.runtime.disk import Disk
from kvorum.simulator.runtime.ledger import Cause
from kvorum.storage.damage_report import DamageReport
from kvorum.wire.messages import RefillResponse

if TYPE_CHECKING:
    from kvorum.simulator.runtime.machine import Machine
    from kvorum.simulator.runtime.process import Process

RESTART_US: Final = 200_000  # How long a node that restarts itself is down.
ENGINE: Final = "engine"
# Within the fault model, a node may seem to need an operator for this many rounds of its survey.
# The incomplete owners of a new cluster can still catch up without it.
BLOCKED_ROUNDS_MAX: Final = 20


class SimulatedFiles:
    """Implements ``RepairFiles`` for a machine."""

    def __init__(self, machine: "Machine") -> None:
        self._machine = machine

    def store(self) -> "nullcontext[Disk]":
        return nullcontext(self._machine.disk)

    def has_files(self, engine: str) -> bool:
        return True

    def folders(self, engine: str) -> list[str]:
        return [ENGINE, "store"]

    def names(self, folder: str) -> list[str]:
        return [ENGINE] if folder == ENGINE else self._machine.disk.names()

    def move(self, folder: str, name: str, subfolder: str) -> None:
        machine = self._machine
        if folder != ENGINE:
            machine.disk.rename(name, f"{subfolder}/{name}")
            return
        machine.note("sets its files aside")
        if subfolder.startswith(ARCHIVE_FOLDER):
            machine.note("archives its files")
        machine.world.count("refills")
        machine.lose_data(Cause.REFILL)

    def sync(self, folder: str, subfolder: str) -> None:
        self._machine.disk.sync_folder()

    def has_room(self, folders: list[str]) -> bool:
        return self._machine.disk.free_space() > 0

    def archive(self, folder: str) -> None:
        disk = self._machine.disk
        for name in disk.names_in(ASIDE_FOLDER) if folder != ENGINE else ():
            disk.rename(name, ARCHIVE_FOLDER + name.removeprefix(ASIDE_FOLDER))
        disk.sync_folder()

    def archives(self, engine: str) -> list[str]:
        return [ARCHIVE_FOLDER] if self._machine.disk.names_in(ARCHIVE_FOLDER) else []

    def delete(self, folder: str, subfolder: str) -> None:
        for name in self._machine.disk.names_in(subfolder) if folder != ENGINE else ():
            self._machine.disk.remove(name)


class SimulatedRepair:
    """Drives the ``Repair`` of a machine's current process, or of its next one."""

    def __init__(self, machine: "Machine") -> None:
        self._machine = machine
        self.files = SimulatedFiles(machine)
        self.reset()

    def reset(self) -> None:
        """Forget the state of a process that has ended."""
        machine = self._machine
        self._blocked_rounds = 0
        self.current = Repair(
            self.files,
            machine.member,
            machine.world.plan.config.refills_per_day_max,
            lambda: machine.wall() // 1_000_000,
            lambda event, **detail: machine.note(f"{event} {detail}"),
        )

    @property
    def report(self) -> DamageReport:
        return self.current.report if self._machine.process else self.current.stored_report()

    def may_start(self) -> bool:
        """Return whether to open the files now. If not, the repair starts the node later."""
        if self.current.state is RepairState.WAITING:
            return False
        report = self.report
        is_refused = report.is_unusable or (
            report.is_in_place and not self.current.tolerates_damage
        )
        if is_refused:
            self._run(self._on_refused, report.reason)
        return not is_refused

    def on_failed_start(self, reason: str, has_opened: bool) -> None:
        self._note_damage(reason)
        self._run(self._on_refused, reason, has_opened)

    def _on_refused(self, reason: str, has_opened: bool = False) -> bool:
        repair, topology = self.current, self._machine.newest_topology
        if has_opened and repair.on_unreadable_state(topology):
            return True
        repair.on_failed_start(reason, ENGINE, topology)
        if repair.state is RepairState.WAITING:
            self._tick(repair)
        elif repair.state is RepairState.GIVEN_UP:
            self._call_operator()
        else:
            self._machine.start()
        return False

    def attach(self, process: "Process") -> None:
        self.current.attach(process.node)
        if self.current.tolerates_damage:
            self._machine.note("keeps its damaged files")
        self._tick(self.current)

    def on_damage(self, reason: str, was_misled: bool) -> None:
        self._note_damage(reason)
        self._run(self.current.on_damage, reason, ENGINE, self._machine.newest_topology, was_misled)

    def on_drained(self) -> None:
        self._run(self.current.on_drained)

    def _note_damage(self, reason: str) -> None:
        machine = self._machine
        machine.note(f"finds damage: {reason}")
        if not machine.has_damaged_files:
            machine.world.fail(f"false damage: {machine.name} has intact files, but {reason}")

    def _run(self, step: Callable[..., bool | None], *arguments: object) -> None:
        """Run a step of the repair, and restart the process if the step fails or asks for it."""
        try:
            if not step(*arguments):
                return
        except OSError as error:
            self._machine.note(f"cannot repair its files: {error}")
        self.restart()

    def restart(self) -> None:
        self._machine.world.schedule.after(RESTART_US, self._machine.start)
        self._machine.kill()

    def _tick(self, repair: Repair) -> None:
        machine = self._machine
        if repair is not self.current or repair.state is RepairState.INTACT:
            return
        machine.world.schedule.after(REFILL_SURVEY_INTERVAL.us, self._tick, repair)
        if machine.process is None:
            self._run(self._ask)
        elif not machine.paused:
            machine.process.defer(partial(self._advance, machine.process))

    def _advance(self, process: "Process") -> None:
        if job := self.current.advance_refill(partial(summary_of, process.node)):
            job()
        if process.stopping is None:
            self._ask()
            check = self.current.source_check
            if check is not None and (outcome := check.conclude(self._responses(check))):
                try:
                    self.current.on_sources_checked(outcome)
                except OSError as error:  # The next start asks again.
                    self._machine.note(f"cannot archive its files: {error}")
        if self.current.state is RepairState.STOPPING:
            process.schedule.after(0, self._machine.stop)

    def _ask(self) -> None:
        """Run one round of the survey, if there is a survey."""
        machine, survey = self._machine, self.current.survey
        if survey is None:
            return
        if verdict := survey.conclude(self._responses(survey)):
            self.current.on_verdict(verdict)
            machine.start()
        elif survey.reason.needs_operator and machine.process is None:
            self._blocked_rounds += 1
            plan = machine.world.plan
            if self._blocked_rounds > plan.stretched(BLOCKED_ROUNDS_MAX) or not plan.inside:
                self._call_operator()

    def _responses(self, survey: Survey[object]) -> dict[int, RefillResponse]:
        responses = {member.id: self._response(survey, member.id) for member in survey.members}
        return {member: one for member, one in responses.items() if one}

    def _response(self, survey: Survey[object], member: int) -> RefillResponse | None:
        me, world = self._machine.member, self._machine.world
        peer, path = world.all_machines.get(member), world.network.path
        if peer is None or peer.paused or path(me, member).cuts or path(member, me).cuts:
            return None
        question, theirs = survey.question(member), peer.repair.current.survey
        if peer.process is None:
            return theirs.respond(question) if theirs else None
        response = peer.process.node.handshakes.on_hello(question)
        peer.process.wake(world.schedule.now)  # The response can have caused a write.
        return response if isinstance(response, RefillResponse) else None

    def _call_operator(self) -> None:
        """Account for a disk that an operator replaces, because the node cannot refill itself."""
        machine, world = self._machine, self._machine.world
        machine.note("gets a new disk")
        survey = self.current.survey
        # New owners cannot finish their first catch-up without this node.
        is_last_among_new = (
            bool(world.plan.regions or world.plan.started_by_hand)
            and not all(one.has_caught_up for one in world.all_machines.values())
            and survey is not None
            and survey.reason is Reason.LAST_REPLICA
        )
        if not world.exemptions.use(
            Exemption.REPLACED_BY_OPERATOR.when(not world.plan.inside or is_last_among_new)
        ):
            world.fail(f"no refill: {machine.name} needs an operator: {self.current.report.reason}")
        machine.wipe()
        machine.start()
