"""Decides from the injected faults whether a loss of data excuses a key or a table."""

from collections.abc import Container
from typing import TYPE_CHECKING

from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.atomic.raft.groups import RaftGroups
from kvorum.features.atomic.raft.log import is_stored_as_voting, raft_state_key, stored_history
from kvorum.model.cluster.regions import entries_of
from kvorum.model.tables import DEFAULT_TABLE
from kvorum.simulator.checks.key_history import FOREVER
from kvorum.simulator.exemptions import Exemption

if TYPE_CHECKING:
    from kvorum.simulator.runtime.machine import Machine
    from kvorum.simulator.runtime.process import Process
    from kvorum.simulator.simulation import World


def _is_catching_up(process: "Process", groups: RaftGroups, partition: int) -> bool:
    """Return whether a replica is new, or has discarded its changes. This opens no log."""
    log = groups.loaded(partition)
    if log is None:
        state = process.stored(raft_state_key(partition)) or b""
        history, is_voting = stored_history(state), is_stored_as_voting(state)
    elif partition in groups.active_logs:
        history, is_voting = log.history, log.is_voting
    else:
        return False
    return history.joined_at != 0 if history.was_voting else not is_voting


class DataLoss:
    """Relates the damage that each machine has suffered to the data that it was responsible for."""

    def __init__(self, world: "World") -> None:
        self._world = world
        # By partition, when it last lost a disk while another replica was catching up.
        self._uncopied_at: dict[int, int] = {}

    def on_disk_lost(self, machine: "Machine") -> None:
        for process in self._world.running:
            features = [one for one in process.node.features if isinstance(one, AtomicTables)]
            for groups in (one.groups for one in features):
                for partition in groups.partitions:
                    owners = groups.ring.owners(partition)
                    is_shared = groups.me in owners and machine.member in owners
                    if is_shared and _is_catching_up(process, groups, partition):
                        self._uncopied_at[partition] = self._world.schedule.now

    def of_change(self, key: bytes, written_at: int) -> Exemption | None:
        """Return why a stored change may be gone, although its write has survived."""
        partition = self._world.ring.partition_of_engine_key(key)
        return Exemption.UNCOPIED_CHANGES.when(written_at < self._uncopied_at.get(partition, 0))

    def of_feed(self) -> Exemption | None:
        """Return why a change feed may report a gap."""
        were_new = any(one.forgot_changes_early for one in self._world.all_machines.values())
        is_uncopied = were_new or bool(self._uncopied_at)
        return self.of_any_log() or Exemption.UNCOPIED_CHANGES.when(is_uncopied)

    def _replicas(self, partition: int) -> "list[Machine]":
        """Return the machines that have owned or received a partition at any time."""
        world, members = self._world, set[int]()
        for topology in world.topologies_seen.values():
            for region in topology.regions:
                entry = entries_of(topology, region)[partition]
                members.update(entry.owners, entry.others)
        return [machine for machine in world.all_machines.values() if machine.member in members]

    def of_log(self, partition: int, key: bytes = b"", before: int = FOREVER) -> Exemption | None:
        """Return why a Raft group may have lost commits, or its record of ``key``, if it may."""
        world = self._world
        # The region of each damaged replica. A machine has only one replica at a time.
        damaged: dict[int, str] = {}
        for machine in self._replicas(partition):
            damage = [one for one in machine.damage_to(key) if one.at < before]
            if any(one.is_silent for one in damage):
                return Exemption.ROLLED_BACK_VOTER
            if damage and not machine.is_declared_lost:
                is_spread = bool(world.plan.servers) and not world.plan.placed_by_node
                place = world.server_of(machine.name) if is_spread else machine.member
                damaged[place] = machine.region
        regions = list(damaged.values())
        most = max(map(regions.count, regions), default=0)
        if most <= world.plan.n // 2:
            return None
        if world.plan.placed_by_node and world.servers.count(damaged) <= world.plan.n // 2:
            return Exemption.OLDER_PLACEMENT
        return Exemption.LOST_REPLICAS

    def of_atomic_key(self, key: bytes, before: int = FOREVER) -> Exemption | None:
        return self.of_log(self._world.ring.partition_of_engine_key(key), key, before)

    def of_any_log(self) -> Exemption | None:
        """Like ``of_log``, for a change feed, which fails if one of its partitions does."""
        return next(filter(None, map(self.of_log, range(self._world.ring.partitions))), None)

    def of_unreadable_atomic_key(self, key: bytes) -> Exemption | None:
        machines = self._world.all_machines.values()
        has_rotted = any(one.key == key for machine in machines for one in machine.damage)
        return Exemption.CORRUPT_EVERYWHERE.when(has_rotted and bool(self.of_atomic_key(key)))

    def of_table(self, name: str, gone: Container[int] = ()) -> Exemption | None:
        """Return why a table from before the first fault may be known to no member but ``gone``."""
        world = self._world
        if name == DEFAULT_TABLE:
            return None
        if world.lost_regions.may_have_tables:
            return Exemption.FAILOVER
        founders = [one for one in world.machines.values() if one.member <= world.plan.members]
        return Exemption.LOST_METADATA.when(
            self.has_occurred(0) and all(one.damage_to() or one.member in gone for one in founders)
        )

    def has_occurred(self, since: int, key: bytes = b"") -> bool:
        """Return whether any node has lost its disk, or its record of ``key``, since a time."""
        machines = self._world.all_machines.values()
        return any(since <= one.at for each in machines for one in each.damage_to(key))

    def unnoticed(self, key: bytes, since: int) -> Exemption | None:
        """Return whether a key's replica may lack a write of the time ``since`` unknowingly."""
        replicas = self._replicas(self._world.ring.partition_of_engine_key(key))
        damage = [one for machine in replicas for one in machine.damage_to(key) if one.at >= since]
        if any(one.is_silent for one in damage):
            return Exemption.ROLLED_BACK_VOTER
        return Exemption.CORRUPT_EVERYWHERE.when(all(one.damage_to(key, since) for one in replicas))
