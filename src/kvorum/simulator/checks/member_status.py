"""Checks that all running members consider each other alive after the faults are healed.

The failure detector may be wrong while faults last. Afterward, the members have half a minute to
refute suspicions and to rediscover members that were declared dead. A slow network path can cause a
new suspicion at any time, so the check also allows time to refute such a suspicion.
"""

from typing import TYPE_CHECKING, Final

from kvorum.model.cluster.member_status import MemberState
from kvorum.simulator.allowances import CONVERGENCE_TIMEOUT_US
from kvorum.simulator.plans.plan import SECOND

if TYPE_CHECKING:
    from kvorum.simulator.simulation import World

REFUTE_TIMEOUT_US: Final = 5 * SECOND
POLL_INTERVAL_US: Final = SECOND // 2


def false_suspicions(world: "World") -> list[str]:
    """Describe each running member that another member does not consider alive."""
    problems = []
    for process in world.running:
        name, members = process.machine.name, process.node.members
        for other in [peer.machine for peer in world.running]:
            belief = members.of(other.member)
            if belief is not None and belief.state != MemberState.ALIVE:
                problems.append(f"{other.name} is believed {belief.state.name} by {name}")
    return problems


def check_members_alive(world: "World", healed_at: int) -> None:
    """Report a failure unless all running members soon consider each other alive."""
    schedule = world.schedule
    until = max(healed_at + CONVERGENCE_TIMEOUT_US, schedule.now + REFUTE_TIMEOUT_US)
    while false_suspicions(world) and schedule.now < until:
        schedule.run_until(schedule.now + POLL_INTERVAL_US)
    for problem in false_suspicions(world):
        world.fail(f"unbelieved: {problem}, half a minute after everything was healed")
