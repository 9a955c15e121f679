"""Checks regions that were given up as lost, and may live.

Those who go on are judged as if the region had never been there again: what it alone had
acknowledged is lost to them. Its own nodes are only watched. Each must keep all that it has on its
disk and serve nobody, once it can hear of those who go on; unless its region has given them up in
turn. Then it serves, and nothing that was written in one of the two clusters may come to the other.
"""

from typing import TYPE_CHECKING, Final

from kvorum.model.cluster.topology import Topology
from kvorum.simulator.checks.key_history import Copy, Mint
from kvorum.simulator.plans.plan import SECOND

if TYPE_CHECKING:
    from kvorum.simulator.runtime.machine import Machine
    from kvorum.simulator.runtime.process import Process
    from kvorum.simulator.simulation import World

HEARING: Final = 30 * SECOND  # after the heal, in which all hear of it


class GivenUp:
    """The checker of such regions in one world."""

    def __init__(self, world: "World") -> None:
        self._world = world
        self.machines: dict[int, Machine] = {}
        self._copies: dict[int, list[Copy]] = {}  # what it had acknowledged until then
        self._heard: dict[int, None] = {}  # who of the others knows of it
        self._known_at = -1  # when all of them did
        self.may_have_tables = False  # that none of the others had heard of

    def on_topology(self, before: Topology, topology: Topology) -> None:
        """Note whose region the newest topology has given up."""
        for region in topology.removals[len(before.removals) :]:
            for each in before.members:
                there = self._world.machines.get(each.id)
                if each.region == region and there is not None:
                    self._take(there)
            for machine in self._world.everybody.values():  # Who had left has left it all there.
                if machine.region == region and machine.member not in self.machines:
                    _forget_copies(machine)
            self._heard.clear()
            self._known_at = -1
            self.may_have_tables |= self._has_tables_alone()

    def _has_tables_alone(self) -> bool:
        """Return whether those who go on have yet to hear of a table that has records."""
        world = self._world
        known = {table.name for each in world.running for table in each.node.registry.tables()}
        written = {each.table.name for each in world.history.writes.values()}
        return not written <= {*known, *world.checks.drop_begun}

    def heard(self, machine: "Machine", topology: Topology) -> None:
        """Note who knows the topology now."""
        if not self.machines or topology.removals != self._world.ring.topology.removals:
            return
        self._heard[machine.member] = None
        if all(member in self._heard for member in self._world.machines):
            self._known_at = self._world.schedule.now

    def _take(self, machine: "Machine") -> None:
        """Note that a machine's region is given up: what it has counts for nobody else."""
        machine.is_given_up = True
        del self._world.machines[machine.member]
        self.machines[machine.member] = machine
        self._copies[machine.member] = machine.copies[:]
        _forget_copies(machine)

    def judge_mixing(self, process: "Process", mint: Mint) -> None:
        """Check that a write has not come over from the other one of two clusters."""
        machine = process.machine
        is_strange = mint.member in self.machines and not machine.is_given_up
        if is_strange and 0 <= self._known_at < mint.minted_at:
            self._world.fail(
                f"given up: {machine.name} takes {mint.write.text}, written in a region after all "
                "here had heard that it was given up"
            )

    def judge_end(self) -> None:
        """Check each node of these regions that runs, when it has had time to hear of the end."""
        if not self.machines:
            return
        world = self._world
        world.schedule.run_until(world.schedule.now + HEARING, self._is_settled)
        for machine in self.machines.values():
            process = machine.process
            if process is None:
                continue
            if wrong := self._wrong(process):
                world.fail(f"given up: {machine.name} {wrong}")
            if self._goes_on(process):
                continue
            for copy in self._copies[machine.member]:
                is_dropped = copy.mint.write.table.name in world.checks.drop_begun
                if copy.alive and not is_dropped and not self._is_there(process, copy.mint):
                    world.fail(
                        f"given up: {machine.name} has removed {copy.mint.write.text}, which it "
                        "alone may have"
                    )

    def _is_there(self, process: "Process", mint: Mint) -> bool:
        """Return whether a node has a write, or has given its partition to others who have it.

        It may have done so if its region was told to leave before it was given up.
        """
        ring = process.node.ring
        partition = ring.partition_of_engine_key(mint.write.key)
        has_it = [process]
        if process.machine.member not in ring.holders(partition):
            has_it += self._world.running
        return any(self._world.history.holds(each, mint) for each in has_it)

    def _goes_on(self, process: "Process") -> bool:
        """Return whether its region has given up those who have given it up."""
        removals = process.node.ring.topology.removals
        return any(region in removals for region in self._world.ring.topology.regions)

    def _wrong(self, process: "Process") -> str:
        stands_still = process.node.fencing.by is not None
        if self._goes_on(process):
            return "stands still, though its region goes on by itself" if stands_still else ""
        return "" if stands_still else "serves clients, though others go on without its region"

    def _is_settled(self) -> bool:
        running = [each.process for each in self.machines.values() if each.process is not None]
        return not any(self._wrong(process) for process in running)


def _forget_copies(machine: "Machine") -> None:
    """Let what a machine holds count for nobody."""
    for copy in machine.copies:
        if copy in copy.mint.write.copies:
            copy.mint.write.copies.remove(copy)
