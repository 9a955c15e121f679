"""Checks what members of a healed world believe of each other: all that run must be alive.

Beliefs may be wrong while anything else is. After the heal they have half a minute to become right:
suspicions are refuted, and members declared dead are found again. Over a slow path there may be a
new suspicion at any time, so that gets the time to be refuted, too.
"""

from typing import TYPE_CHECKING, Final

from kvorum.model.cluster.member_status import State
from kvorum.simulator.plans.plan import SECOND

if TYPE_CHECKING:
    from kvorum.simulator.simulation import World

BELIEF_PATIENCE: Final = 30 * SECOND  # after the heal
REFUTED_WITHIN: Final = 5 * SECOND
LOOK_AGAIN: Final = SECOND // 2


def doubts(world: "World") -> list[str]:
    """Return who is not believed alive though it runs, and by whom."""
    found = []
    for process in world.running:
        name, members = process.machine.name, process.node.members
        for other in [each.machine for each in world.running]:
            belief = members.of(other.member)
            if belief is not None and belief.state != State.ALIVE:
                found.append(f"{other.name} is believed {belief.state.name} by {name}")
    return found


def judge_beliefs(world: "World", healed_at: int) -> None:
    """Fail the world unless all running members soon believe each other alive."""
    schedule = world.schedule
    until = max(healed_at + BELIEF_PATIENCE, schedule.now + REFUTED_WITHIN)
    while doubts(world) and schedule.now < until:
        schedule.run_until(schedule.now + LOOK_AGAIN)
    for doubt in doubts(world):
        world.fail(f"unbelieved: {doubt}, half a minute after everything was healed")
