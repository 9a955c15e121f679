"""Checks that all running members consider each other alive after the faults are healed.

The failure detector may be wrong while faults last. Afterward, the members have half a minute to
refute suspicions and to rediscover members that were declared dead. A slow network path can cause a
new suspicion at any time, so the check also allows time to refute such a suspicion.
"""

from typing import TYPE_CHECKING, Final

from kvorum.model.cluster.member_status import State
from kvorum.simulator.plans.plan import SECOND

if TYPE_CHECKING:
    from kvorum.simulator.simulation import World

BELIEF_PATIENCE: Final = 30 * SECOND  # Measured from the time when all faults are healed.
REFUTED_WITHIN: Final = 5 * SECOND
LOOK_AGAIN: Final = SECOND // 2


def doubts(world: "World") -> list[str]:
    """Describe each running member that another member does not consider alive."""
    problems = []
    for process in world.running:
        name, members = process.machine.name, process.node.members
        for other in [peer.machine for peer in world.running]:
            belief = members.of(other.member)
            if belief is not None and belief.state != State.ALIVE:
                problems.append(f"{other.name} is believed {belief.state.name} by {name}")
    return problems


def judge_beliefs(world: "World", healed_at: int) -> None:
    """Report a failure unless all running members soon consider each other alive."""
    schedule = world.schedule
    until = max(healed_at + BELIEF_PATIENCE, schedule.now + REFUTED_WITHIN)
    while doubts(world) and schedule.now < until:
        schedule.run_until(schedule.now + LOOK_AGAIN)
    for problem in doubts(world):
        world.fail(f"unbelieved: {problem}, half a minute after everything was healed")
