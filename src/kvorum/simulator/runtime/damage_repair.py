"""Carries out the repair of a simulated machine's damaged files.

The real survey and responses decide (``protocol/members/refills.py``). This module takes the place
of the sockets and of moving the files. A question reaches a member whose path is not blocked.
"""

from typing import TYPE_CHECKING

from kvorum.protocol.members.refills import SURVEY_INTERVAL_US, RefillSurvey, Situation, Verdict
from kvorum.simulator.exemptions import Exemption
from kvorum.storage.damage_report import DamageReport
from kvorum.wire.messages import RefillResponse

if TYPE_CHECKING:
    from kvorum.simulator.runtime.machine import Machine
    from kvorum.simulator.runtime.process import Process


class SimulatedRepair:
    """The state of one machine's repair, which outlives its processes."""

    def __init__(self, machine: "Machine") -> None:
        self._machine = machine
        self.report = DamageReport()
        self.situation = Situation.STARTING
        self.survey: RefillSurvey | None = None  # Set while the node waits for the other owners.

    def on_found(self, reason: str) -> None:
        machine = self._machine
        machine.note(f"finds damage: {reason}")
        if not machine.has_damaged_files:
            machine.world.fail(f"false damage: {machine.name} has intact files, but {reason}")
        self.report = self.report.found(reason, machine.wall() // 1_000_000, "memory")

    def ask(self) -> Verdict:
        """Run one round of the survey. If the node must wait, schedule the next round."""
        machine, world = self._machine, self._machine.world
        known = machine.newest_topology if self.survey is None else self.survey.topology
        survey = RefillSurvey(known, machine.member, self.report.reason, self.situation)
        verdict = self._run_round(survey)
        self.survey = survey if verdict is Verdict.WAIT else None
        if verdict is Verdict.WAIT:
            world.schedule.after(SURVEY_INTERVAL_US, self._ask_again, survey)
        elif verdict is not Verdict.KEEP:
            self._note_refill()
        else:
            machine.note("keeps its damaged files")
        return verdict

    def _note_refill(self) -> None:
        self._machine.note("sets its files aside")
        self._machine.world.count("refills")

    def resume_postponed(self, process: "Process") -> None:
        """Restart a process that runs on damaged files, once the other owners do not need them."""
        machine = self._machine
        if not process.alive or process.stopping is not None:
            return
        survey = process.node.refills.postpone()
        verdict = Verdict.WAIT if machine.paused else self._run_round(survey)
        if verdict in (Verdict.REFILL, Verdict.REPLACE):
            machine.kill()
            if verdict is Verdict.REPLACE:
                self._note_refill()
                machine.wipe()
            machine.start()
        else:
            machine.world.schedule.after(SURVEY_INTERVAL_US, self.resume_postponed, process)

    def _run_round(self, survey: RefillSurvey) -> Verdict:
        responses = {member.id: self._response(survey, member.id) for member in survey.members}
        return survey.verdict({member: one for member, one in responses.items() if one})

    def _ask_again(self, survey: RefillSurvey) -> None:
        if self.survey is survey:
            self._machine.start()

    def _response(self, survey: RefillSurvey, member: int) -> RefillResponse | None:
        me, world = self._machine.member, self._machine.world
        peer, path = world.all_machines.get(member), world.network.path
        if peer is None or peer.paused or path(me, member).cuts or path(member, me).cuts:
            return None
        question = survey.question(member)
        if peer.process is None:
            return peer.repair.survey.respond(question) if peer.repair.survey else None
        response = peer.process.node.handshakes.on_hello(question)
        return response if isinstance(response, RefillResponse) else None

    def call_operator(self) -> None:
        """Account for a disk that an operator replaces, because the node cannot refill itself."""
        machine, world = self._machine, self._machine.world
        machine.note("gets a new disk")
        if not world.exemptions.use(Exemption.REPLACED_BY_OPERATOR.when(not world.plan.inside)):
            world.fail(f"no refill: {machine.name} needs an operator: {self.report.reason}")
