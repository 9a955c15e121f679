"""Checks gets in a region whose disks are all new: after a disaster, or since it has just come.

There the owners agree that nothing is there, however many are asked. A get must not believe them:
what all owners in another region have, and had before, is in every answer.
"""

from typing import TYPE_CHECKING

from kvorum.simulator.checks.convergence import record_at
from kvorum.simulator.checks.key_history import KeyHistory

if TYPE_CHECKING:
    from kvorum.simulator.simulation import World


class Renewal:
    """The checker of such regions in one world."""

    def __init__(self, world: "World") -> None:
        self._world = world
        # By region: when its disks were new, and the dots of each key that others had by then.
        self._renewed: dict[str, tuple[int, dict[bytes, int]]] = {}

    def begin(self, region: str) -> None:
        """Note that a region has nothing, and what the others have."""
        world = self._world
        known = {key: self._held_elsewhere(one, region) for key, one in world.history.keys.items()}
        self._renewed[region] = world.schedule.now, known

    def end(self, region: str, since: int) -> None:
        """Note that a disk there has again what it had at a moment: it may answer with that."""
        if region in self._renewed and since <= self._renewed[region][0]:
            del self._renewed[region]

    def _held_elsewhere(self, history: KeyHistory, region: str) -> int:
        """Return the dots that all owners in other regions have; none if one does not run."""
        world = self._world
        owners = [world.everybody.get(each) for each in world.owners_of(history.key)]
        far = [each for each in owners if each is not None and each.region != region]
        if not far or any(each.process is None for each in far):
            return 0
        held = -1
        for machine in far:
            record = record_at(machine, history.key)
            held &= history.mask_of_record(record) if record else 0
        return held

    def judge_get(
        self, history: KeyHistory, name: str, coordinator: int, started_at: int, seen: int
    ) -> None:
        """Check an answer that has seen some dots, or knows that they are reaped."""
        region = self._world.everybody[coordinator].region
        since, known = self._renewed.get(region, (started_at, {}))
        if since >= started_at or history.key not in known:
            return
        missing = known[history.key] & self._held_elsewhere(history, region) & ~seen
        if missing:
            self._world.fail(
                f"renewed: a get of {name} in a region with new disks misses "
                f"{history.names_of(missing)}, which all owners elsewhere have"
            )
