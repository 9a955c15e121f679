"""Checks gets in a region whose disks are all empty, because it was wiped or just added.

All owners in such a region agree that a key does not exist, so no read quorum is large enough to
find it. A get must not trust them. Its response must include every write that all owners in the
other regions had before the wipe and still have.
"""

from typing import TYPE_CHECKING

from kvorum.client.results import Found
from kvorum.simulator.checks.key_history import KeyHistory
from kvorum.simulator.checks.replicas.convergence import record_at

if TYPE_CHECKING:
    from kvorum.simulator.simulation import World


class WipedRegionChecker:
    """Checks the reads in wiped and newly added regions."""

    def __init__(self, world: "World") -> None:
        self._world = world
        # By region: when its disks were empty, and for each key the writes that the other regions
        # had at that time.
        self._wiped: dict[str, tuple[int, dict[bytes, int]]] = {}

    def begin(self, region: str) -> None:
        """Record that a region is empty, and which writes the other regions have now."""
        world = self._world
        known = {
            key: self._held_elsewhere(history, region)
            for key, history in world.history.keys.items()
        }
        self._wiped[region] = world.schedule.now, known

    def end(self, region: str, since: int) -> None:
        """Stop checking a wiped region if one of its disks is restored from an earlier backup."""
        if region in self._wiped and since <= self._wiped[region][0]:
            del self._wiped[region]

    def _held_elsewhere(self, history: KeyHistory, region: str) -> int:
        """Return the writes of a key that all owners outside ``region`` have, as a bit mask.

        The result is empty if one of those owners is down.
        """
        world = self._world
        owners = [world.all_machines.get(owner) for owner in world.owners_of(history.key)]
        remote = [owner for owner in owners if owner is not None and owner.region != region]
        if not remote or any(owner.process is None for owner in remote):
            return 0
        common = -1
        for machine in remote:
            record = record_at(machine, history.key)
            common &= history.mask_of_record(record) if record else 0
        return common

    def check_get(
        self, history: KeyHistory, name: str, found: Found, started_at: int, seen: int
    ) -> None:
        """Check that a get in a wiped or new region includes the writes of the other regions.

        ``seen`` is the bit mask of the writes that the response covers, or that were deleted for
        good.
        """
        region = self._world.all_machines[found.coordinator].region
        since, known = self._wiped.get(region, (started_at, {}))
        if since >= started_at or history.key not in known:
            return
        missing = known[history.key] & self._held_elsewhere(history, region) & ~seen
        if missing:
            self._world.fail(
                f"renewed: a get of {name} in a region with new disks misses "
                f"{history.names_of(missing)}, which all owners elsewhere have",
            )
