"""Checks that a machine with several nodes is no greater a risk than a single node.

- ``machine lost``: an acknowledged write is missing, although only one machine has lost its disks
  and three single nodes would have kept the write.
- ``one machine``: the nodes that acknowledged a put are on too few machines.
- ``crowded``: a partition's owners, or in the end the voters, share a machine needlessly.

The expectations follow from the plan, the injected faults and the responses to clients. Only a
cluster whose replicas an older release has placed is excused, as far as its owners are too close.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Protocol

from kvorum.client.results import Stored
from kvorum.features.rebalancing.transitions import VOTERS
from kvorum.model.cluster.topology import PartitionEntry, Topology
from kvorum.model.quorum import Durability
from kvorum.simulator.checks.key_history import Write
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.runtime.ledger import SYNCED, WRITTEN
from kvorum.simulator.runtime.node_world import NodeWorld


class MachineWorld(NodeWorld, Protocol):
    """The parts of ``World`` that the checker reads."""

    topologies_seen: dict[bytes, Topology]

    def name_of(self, member: int) -> str: ...
    def server_of(self, name: str) -> int: ...


class MachineChecker:
    """The checks of a plan with ``servers``. They do nothing for other plans."""

    def __init__(self, world: MachineWorld) -> None:
        self._world = world
        self._must_be_spread = not world.plan.placed_by_node

    def on_spread(self) -> None:
        self._must_be_spread = True

    def count(self, members: Iterable[int]) -> int:
        """Return the number of machines on which these members run."""
        return len({self._world.server_of(self._world.name_of(member)) for member in members})

    def _available(self, topology: Topology) -> int:
        return len({self._world.server_of(member.name) for member in topology.staying})

    def _spanned(self, topology: Topology, members: Iterable[int]) -> int:
        return len(
            {self._world.server_of(one.name) for one in topology.members if one.id in members}
        )

    def _promised(self) -> int:
        """Return the number of machines that the owners of every partition must always span."""
        return min(self._world.plan.n, *map(self._available, self._world.topologies_seen.values()))

    def _spanned_at_all_times(self, partition: int) -> int:
        return min(
            self._spanned(topology, owners)
            for topology in self._world.topologies_seen.values()
            for owners in (
                topology.partitions[partition].owners,
                topology.partitions[partition].others,
            )
            if owners
        )

    def _is_narrowed(self, topology: Topology, entry: PartitionEntry) -> bool:
        """Return whether a partition is needlessly moving to fewer machines."""
        before = min(self._spanned(topology, entry.owners), self._promised())
        return bool(entry.next_owners) and self._spanned(topology, entry.next_owners) < before

    def _judge(self, write: Write, is_violated: Callable[[int], bool], text: str) -> None:
        """Check a rule that depends on the number of machines which a key's owners span."""
        world, promised = self._world, self._promised()
        if not world.plan.placed_by_node:
            if is_violated(promised):
                world.fail(text)
            return
        partition = world.ring.partition_of_engine_key(write.key)
        if is_violated(self._spanned_at_all_times(partition)):
            world.fail(text)
        elif is_violated(promised):
            world.exemptions.use(Exemption.OLDER_PLACEMENT, write.name)

    def check_put(self, write: Write, stored: Stored) -> None:
        if not self._world.plan.servers:
            return
        machines = self.count(ack.member for ack in stored.acks)
        disks = self.count(ack.member for ack in stored.acks if ack.level == "disk")

        def has_too_few(spanned: int) -> bool:
            needed = min(write.w, spanned)
            return machines < needed or disks < min(write.disks_of(write.w), needed)

        self._judge(
            write,
            has_too_few,
            f"one machine: {write.text} was acknowledged by only {machines} machines and the disks "
            f"of {disks}: {stored.acks}",
        )

    def check_missing_write(self, write: Write) -> None:
        """Judge an acknowledged write that no owner has in the end."""
        world = self._world
        if not world.plan.servers or write.w < 2:
            return
        nodes = world.all_machines.values()
        # Without a second sync, a power failure on another machine may take the second replica.
        causes = SYNCED if write.disks_of(write.w) >= 2 else WRITTEN
        failed = [
            node.member
            for node in nodes
            if world.ledger.losses(node, write.key, write.sent_at, causes)
        ]
        if write.durability != Durability.NONE and self.count(failed) <= 1:
            text = f"machine lost: {write.text} is missing after the loss of one machine"
            self._judge(write, lambda spanned: spanned >= 2, text)

    def on_topology(self, topology: Topology) -> None:
        """Check that no failure or move ever puts two owners on one machine."""
        world = self._world
        if not world.plan.servers:
            return
        for partition, text in self._crowded(topology, self._promised()):
            if not world.plan.placed_by_node:
                world.fail(f"crowded: {text} in epoch {topology.epoch}")
            elif self._is_narrowed(topology, topology.partitions[partition]):
                world.fail(f"crowded: {text} after a move in epoch {topology.epoch}")
            else:
                world.exemptions.use(Exemption.OLDER_PLACEMENT)

    def unspread(self) -> Iterator[str]:
        """Describe what a healthy cluster must still move apart."""
        world = self._world
        topology = world.ring.topology
        if not world.plan.servers:
            return
        machines = self._available(topology)
        if self._must_be_spread:
            yield from (text for _, text in self._crowded(topology, machines))
        if topology.voters and self._spanned(topology, topology.voters) < min(VOTERS, machines):
            yield f"the voters {topology.voters} share a machine"

    def _crowded(self, topology: Topology, machines: int) -> Iterator[tuple[int, str]]:
        """Yield the number and a description of each partition that spans too few machines."""
        for number, entry in enumerate(topology.partitions):
            for owners in (entry.owners, entry.next_owners):
                if self._spanned(topology, owners) < min(len(owners), machines):
                    yield number, f"the owners {owners} of partition {number} share a machine"
