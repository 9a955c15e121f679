"""Triggers the fault points in the node's code during a simulation.

``kvorum.base.fault_points`` lists all fault points, and the plan enables some of them. While the
workload runs, an enabled point triggers with a probability of one in four each time it is reached.
Each pair of a point and a machine has its own random generator, so enabling one point does not
change the choices of another. A node that crashes at a fault point, or needs a restart after it, is
restarted after a pause.
"""

from typing import TYPE_CHECKING, Final

from kvorum.base.fault_points import Faults
from kvorum.base.overrides import override
from kvorum.simulator.runtime.process import ProcessDied

if TYPE_CHECKING:
    from random import Random

    from kvorum.simulator.runtime.machine import Machine

HIT_SHARE: Final = 0.25
# The possible delays before a node that crashed at a fault point is restarted.
RESTART_PAUSES_US: Final = (
    20_000,
    200_000,
    1_000_000,
)
# Limits on how often the most disruptive fault points (places in the code that inject a fault) can
# trigger. Without these limits, the node would be down most of the time.
HITS_MAX: Final = {
    "log.sync_fails": 3, "log.write_refused": 30, "put.before_replicate": 3,
    "reap.before_commit": 3, "reap.before_state": 3,
}  # fmt: skip
NEEDS_RESTART: Final = ("log.sync_fails",)


class SimulatedFaults(Faults):
    """The fault points of one machine, shared by its successive processes."""

    def __init__(self, machine: "Machine") -> None:
        self._machine = machine
        self._left = dict(HITS_MAX)
        schedule = machine.world.schedule
        self._live: dict[str, Random] = {
            name: schedule.random_for(f"point/{name}/{machine.member}")
            for name in machine.world.plan.points
        }

    @override
    def hit(self, name: str) -> bool:
        random = self._live.get(name)
        if random is None:
            return False
        machine = self._machine
        world = machine.world
        if not world.points_open or random.random() >= HIT_SHARE:
            return False
        if name in self._left:
            if not self._left[name]:
                return False
            self._left[name] -= 1
        world.note_point(name, machine.name)
        if name in NEEDS_RESTART:
            world.until_healed(random.choice(RESTART_PAUSES_US), machine.restart_if_failed)
        return True

    @override
    def crash(self, name: str) -> None:
        if not self.hit(name):
            return
        machine = self._machine
        machine.world.until_healed(self._live[name].choice(RESTART_PAUSES_US), machine.start)
        machine.kill()
        raise ProcessDied
