"""Carries out the repair of a simulated machine's damaged files.

The real survey and responses decide (``protocol/health/survey.py``). This module takes the place
of the sockets and of moving the files. A question reaches a member whose path is not blocked.
"""

from typing import TYPE_CHECKING, Final

from kvorum.durations import REFILL_SURVEY_INTERVAL
from kvorum.protocol.health.handover import Handover
from kvorum.protocol.health.survey import RefillSurvey, Verdict
from kvorum.simulator.exemptions import Exemption
from kvorum.storage.damage_report import DamageReport, RepairStage
from kvorum.wire.messages import RefillResponse

if TYPE_CHECKING:
    from kvorum.simulator.runtime.machine import Machine
    from kvorum.simulator.runtime.process import Process

RESTART_US: Final = 200_000  # How long a node that restarts itself is down.


class SimulatedRepair:
    """The state of one machine's repair, which outlives its processes."""

    def __init__(self, machine: "Machine") -> None:
        self._machine = machine
        self.report = DamageReport()
        # The survey of a node that cannot use its files, while it waits for the other owners.
        self.survey: RefillSurvey | None = None
        self._asked_at = -REFILL_SURVEY_INTERVAL.us
        self._handover: Handover | None = None  # Set while the node stops in order to refill.
        self._verdict = Verdict.WAIT

    def on_found(self, reason: str) -> None:
        machine = self._machine
        machine.note(f"finds damage: {reason}")
        if not machine.has_damaged_files:
            machine.world.fail(f"false damage: {machine.name} has intact files, but {reason}")
        if self.report.is_in_place:
            self.report = self.report.found_again()
        else:
            self.report = self.report.found(reason, machine.wall() // 1_000_000, "memory")

    def may_start(self) -> bool:
        """Return whether there are usable files, which may be new. If not, ask again later."""
        machine, world = self._machine, self._machine.world
        if self.report.stage is RepairStage.CONFIRMED:
            machine.note("sets its files aside")
            if self.report.archives:
                machine.note("archives its files")
            world.count("refills")
            machine.wipe()
            return True
        if not self.report.is_unusable:
            return True
        if world.schedule.now < self._asked_at + REFILL_SURVEY_INTERVAL.us:
            return False
        if self.survey is None:
            self.survey = RefillSurvey(machine.newest_topology, machine.member, self.report.reason)
        verdict = self._run_round(self.survey)
        if verdict is not Verdict.WAIT:
            self.report = self.report.confirmed(0, verdict is Verdict.REPLACE)
            return self.may_start()
        if self.survey.needs_operator:
            self._call_operator()
            return True
        self._asked_at = world.schedule.now
        world.schedule.after(REFILL_SURVEY_INTERVAL.us, self._ask_again)
        return False

    def _ask_again(self) -> None:
        if self._machine.repair is self:
            self._machine.start()

    def hand_over(self, process: "Process") -> None:
        """Stop a process that runs on damaged files, once the other owners do not need them."""
        self._machine.note("keeps its damaged files")
        handover = Handover(process.node)
        self._machine.world.schedule.after(0, self._ask, process, handover, handover.survey())

    def _ask(self, process: "Process", handover: Handover, survey: RefillSurvey) -> None:
        def judge() -> None:
            verdict = self._run_round(survey)
            if verdict is not Verdict.WAIT and process.stopping is None:
                self._verdict, self._handover = verdict, handover
                self._machine.world.schedule.after(0, self._machine.stop)

        if process.alive and process.stopping is None:
            if not self._machine.paused:
                process.defer(judge)
            again = self._machine.world.schedule.after
            again(REFILL_SURVEY_INTERVAL.us, self._ask, process, handover, survey)

    def on_drained(self) -> None:
        """Decide on the refill after a stopping node has responded to its last request."""
        handover, archives = self._handover, self._verdict is Verdict.REPLACE
        if handover is not None and (archives or handover.is_finished()):
            self.report = self.report.confirmed(0, archives)

    def on_process_ended(self) -> None:
        """Start a node again that has stopped for its refill."""
        if self._handover is not None:
            self._handover = None
            self._machine.world.schedule.after(RESTART_US, self._machine.start)

    def _run_round(self, survey: RefillSurvey) -> Verdict:
        responses = {member.id: self._response(survey, member.id) for member in survey.members}
        return survey.verdict({member: one for member, one in responses.items() if one})

    def _response(self, survey: RefillSurvey, member: int) -> RefillResponse | None:
        me, world = self._machine.member, self._machine.world
        peer, path = world.all_machines.get(member), world.network.path
        if peer is None or peer.paused or path(me, member).cuts or path(member, me).cuts:
            return None
        question = survey.question(member)
        if peer.process is None:
            return peer.repair.survey.respond(question) if peer.repair.survey else None
        response = peer.process.node.handshakes.on_hello(question)
        peer.process.wake(world.schedule.now)  # The response can have caused a write.
        return response if isinstance(response, RefillResponse) else None

    def _call_operator(self) -> None:
        """Account for a disk that an operator replaces, because the node cannot refill itself."""
        machine, world = self._machine, self._machine.world
        machine.note("gets a new disk")
        if not world.exemptions.use(Exemption.REPLACED_BY_OPERATOR.when(not world.plan.inside)):
            world.fail(f"no refill: {machine.name} needs an operator: {self.report.reason}")
        machine.wipe()
