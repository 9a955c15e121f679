"""Checks regions that were declared lost but may still be running.

The surviving cluster is checked as if the lost region no longer existed, so writes that only the
lost region acknowledged may be missing. The nodes of the lost region are checked separately. As
soon as they can hear from the survivors, they must be fenced: they keep all data on their disks and
serve no clients. The exception is a region that has itself declared the survivors lost. It
continues as a separate cluster, and no write may cross between the two clusters.
"""

from typing import TYPE_CHECKING

from kvorum.model.cluster.regions import primary_region_of
from kvorum.model.cluster.topology import Topology
from kvorum.simulator.checks.key_history import FOREVER, AcknowledgedCopy, WrittenVersion

if TYPE_CHECKING:
    from kvorum.simulator.runtime.machine import Machine
    from kvorum.simulator.runtime.process import Process
    from kvorum.simulator.simulation import World


class LostRegionChecker:
    """Checks the regions that were declared lost in one simulation."""

    def __init__(self, world: "World") -> None:
        self._world = world
        self.machines: dict[int, Machine] = {}
        # For each node of a lost region: the copies of writes that it had acknowledged when the
        # region was declared lost.
        self._copies: dict[int, list[AcknowledgedCopy]] = {}
        # The surviving members that know that a region was declared lost.
        self._informed: dict[int, None] = {}
        # When the last surviving member learned that a region was declared lost, or -1.
        self._known_at = -1
        self.declared_at = -1  # When a region was first declared lost, or -1.
        # When the lost regions were seen to have stopped serving, after all faults were healed.
        self.fenced_at = FOREVER
        # For each declaration: the names of the tables that the surviving nodes knew at the time.
        self._surviving_tables: list[set[str]] = []

    def on_topology(self, before: Topology, topology: Topology) -> None:
        """Record the regions that the newest topology declares lost."""
        for region in topology.removals[len(before.removals) :]:
            for member in before.members:
                lost_machine = self._world.machines.get(member.id)
                if member.region == region and lost_machine is not None:
                    self._mark_lost(lost_machine)
            # Include members that had left the region earlier, because they handed their data to
            # nodes that are now lost.
            for machine in self._world.all_machines.values():
                if machine.region == region and machine.member not in self.machines:
                    self._world.data_loss.on_declared_lost(machine)
            if self.declared_at < 0:
                self.declared_at = self._world.schedule.now
            self._informed.clear()
            self._known_at = -1
            registries = [process.node.registry for process in self._world.running]
            self._surviving_tables.append(
                {one.name for each in registries for one in each.tables()}
            )

    def may_have_had_alone(self, table: str) -> bool:
        """Return whether a table may have been known only to a region that was declared lost."""
        return any(table not in known for known in self._surviving_tables)

    @property
    def includes_primary(self) -> bool:
        """Whether a lost region has been the primary one, perhaps of a separate cluster."""
        own = [machine.newest_topology for machine in self.machines.values()]
        primaries = {
            primary_region_of(topology.members, topology.voters)
            for topology in (*self._world.topologies_seen.values(), *own)
        }
        return not primaries.isdisjoint(self._world.ring.topology.removals)

    def heard(self, machine: "Machine", topology: Topology) -> None:
        """Record that a node has learned of a topology, which may declare regions lost."""
        if not self.machines or topology.removals != self._world.ring.topology.removals:
            return
        self._informed[machine.member] = None
        if all(member in self._informed for member in self._world.machines):
            self._known_at = self._world.schedule.now

    def _mark_lost(self, machine: "Machine") -> None:
        """Mark a machine as part of a lost region. The other regions are allowed to
        lack its data.
        """
        machine.is_declared_lost = True
        del self._world.machines[machine.member]
        self.machines[machine.member] = machine
        self._copies[machine.member] = machine.copies[:]
        self._world.data_loss.on_declared_lost(machine)

    def check_no_crossing(self, process: "Process", version: WrittenVersion) -> None:
        """Check that no write crosses from a lost region into the surviving cluster."""
        machine = process.machine
        is_strange = version.member in self.machines and not machine.is_declared_lost
        if is_strange and 0 <= self._known_at < version.created_at:
            self._world.fail(
                f"given up: {machine.name} stored {version.write.text}, which was written in a "
                "lost region after all surviving nodes knew that it was declared lost"
            )

    def check_final_state(self) -> None:
        """Check that the running nodes of lost regions have stopped serving and kept their data.

        The nodes are first given time to learn that their region was declared lost.
        """
        if not self.machines:
            return
        world = self._world
        world.new_progress().resolve(self._unsettled)
        self.fenced_at = world.schedule.now
        for machine in self.machines.values():
            process = machine.process
            if process is None:
                continue
            if wrong := self._fencing_error(process):
                world.fail(f"given up: {machine.name} {wrong}")
            if self._is_separate_cluster(process):
                continue
            for copy in self._copies[machine.member]:
                is_dropped = copy.version.write.table.name in world.checks.drop_begun
                if copy.alive and not is_dropped and not self._has_write(process, copy.version):
                    world.fail(
                        f"given up: {machine.name} has removed {copy.version.write.text}, although "
                        "it may have had the only copy"
                    )

    def _has_write(self, process: "Process", version: WrittenVersion) -> bool:
        """Return whether a node has a write, or has handed its partition to nodes that have it.

        A handover is possible if the region was told to leave before it was declared lost.
        """
        ring = process.node.ring
        partition = ring.partition_of_engine_key(version.write.key)
        candidates = [process]
        if process.machine.member not in ring.holders(partition):
            candidates += self._world.running
        return any(self._world.history.holds(candidate, version) for candidate in candidates)

    def _is_separate_cluster(self, process: "Process") -> bool:
        """Return whether the node's region has itself declared the surviving regions lost."""
        removals = process.node.ring.topology.removals
        return any(region in removals for region in self._world.ring.topology.regions)

    def _fencing_error(self, process: "Process") -> str:
        is_fenced = process.node.fencing.by is not None
        if self._is_separate_cluster(process):
            return (
                "is fenced, although its region continues as a separate cluster"
                if is_fenced
                else ""
            )
        return "" if is_fenced else "serves clients, although its region was declared lost"

    def _unsettled(self) -> list[str]:
        running = [
            machine.process for machine in self.machines.values() if machine.process is not None
        ]
        return [process.machine.name for process in running if self._fencing_error(process)]
