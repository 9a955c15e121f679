"""Reports an error without a cause as ``unavailable``, and a needless wait as ``not prompt``."""

from typing import Final

from kvorum.errors import KvorumError, NoNodeReachable, OutcomeUnknown, QuorumNotMet
from kvorum.protocol.requests.validation import TOO_LATE, WAS_FORWARDED
from kvorum.simulator.checks.availability.calls import Call
from kvorum.simulator.checks.availability.causes import Cause
from kvorum.simulator.checks.availability.diagnosis import Diagnosis
from kvorum.simulator.checks.availability.judged_world import JudgedWorld
from kvorum.simulator.checks.availability.node_watch import NodeWatch
from kvorum.simulator.checks.availability.past import Past
from kvorum.simulator.plans.plan import SECOND
from kvorum.simulator.runtime.machine import Machine

PROMPT_US: Final = SECOND  # The time that the manual allows a call on a healthy cluster.
# The responses to a resent put whose outcome its node has lost, or no longer remembers.
UNDECIDED: Final = (WAS_FORWARDED, TOO_LATE)


class AvailabilityChecker:
    """Judges the calls that the workloads report."""

    def __init__(self, world: JudgedWorld) -> None:
        self._world = world
        self.past = Past(world)
        self._watches: dict[Machine, NodeWatch] = {}

    def observe(self, machine: Machine) -> None:
        """Record the troubles that a machine has now."""
        if machine not in self._watches:
            self._watches[machine] = NodeWatch(machine)
        self._watches[machine].observe()

    def on_begin(self, call: Call) -> Call:
        """Announce a call with one request, so that its effect on later calls is known."""
        self.past.on_begin(call)
        return call

    def on_end(self, call: Call, error: KvorumError | None) -> None:
        """Judge a call's error, and the duration of a single request or page."""
        world = self._world
        self.past.on_end(call, error)
        if call.client.session.closed:
            return  # The workload has ended the call.
        took_ms = (world.schedule.now - call.began) // 1000
        since = world.schedule.now - world.plan.stretched(PROMPT_US)
        is_timed = call.request is not None or call.is_page
        if isinstance(error, OutcomeUnknown) and any(text in str(error) for text in UNDECIDED):
            # The client resends such a put until its timeout, so the cause may lie anywhere in it.
            since = call.began
        if error is not None and not self.excuses(call, error):
            situation = self._diagnosis(call, call.began).situation
            world.fail(
                f"unavailable: {call.text} has failed after {took_ms} ms, and nothing explains "
                f"{error!r}; {situation}"
            )
        elif is_timed and call.began < since and not self.may_wait(call, since):
            # A trouble at the beginning of a call does not excuse a wait until its timeout.
            situation = self._diagnosis(call, since).situation
            world.fail(f"not prompt: {call.text} has taken {took_ms} ms; {situation}")

    def excuses(self, call: Call, error: KvorumError) -> bool:
        """Return whether a call's error has a cause, and count that cause."""
        world, diagnosis = self._world, self._diagnosis(call, call.began)
        cause = diagnosis.cause_of(type(error))
        has_timed_out = world.schedule.now >= call.began + world.plan.client_timeout
        has_timed_out |= "not served within" in str(error)  # A lock's reads have less time.
        if cause is None and isinstance(error, NoNodeReachable) and has_timed_out:
            # A read that no node has served in time has this class too.
            cause = diagnosis.cause_of(QuorumNotMet)
        if cause is not None:
            world.count(f"errors because {cause.text}")
            world.exemptions.use(cause.exemption)
        return cause is not None

    def may_wait(self, call: Call, since: int) -> Cause | None:
        """Return why a call could not complete between the time ``since`` and now, or None."""
        return self._diagnosis(call, since).cause_of(
            OutcomeUnknown if call.writes else QuorumNotMet
        )

    def _diagnosis(self, call: Call, since: int) -> Diagnosis:
        return Diagnosis(self._world, self.past, call, since)
