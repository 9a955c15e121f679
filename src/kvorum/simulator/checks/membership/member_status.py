"""Checks that all running members consider each other alive after the faults are healed.

The failure detector may be wrong while faults last. Afterward, the members must refute suspicions,
and rediscover members that were declared dead.
"""

from typing import TYPE_CHECKING

from kvorum.model.cluster.member_status import MemberState

if TYPE_CHECKING:
    from kvorum.simulator.simulation import World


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


def check_members_alive(world: "World") -> None:
    """Report a failure unless all running members soon consider each other alive."""
    for problem in world.new_progress().resolve(lambda: false_suspicions(world)):
        world.fail(f"unbelieved: {problem}, although everything is healed")
