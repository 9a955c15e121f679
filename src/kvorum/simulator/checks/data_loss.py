"""Decides from the ledger whether a write, a vote, a receipt or a topology may have been lost.

A checker that misses something asks this module, and names no exemption for lost data itself. Each
method ``of_...`` returns the exemption that excuses the loss, or None if the data must have
survived. ``runtime/ledger.py`` has the losses.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Container, Iterable
from typing import TYPE_CHECKING, Final

from kvorum.base.probes import probe
from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.atomic.raft.groups import RaftGroups
from kvorum.features.atomic.raft.log import is_stored_as_voting, raft_state_key, stored_history
from kvorum.model.cluster.regions import entries_of
from kvorum.model.cluster.topology import Topology
from kvorum.model.keyspace import SPACE_GENERATIONS, SPACE_RECORDS
from kvorum.model.merkle import leaf_of, leaf_start
from kvorum.model.tables import DEFAULT_TABLE
from kvorum.protocol.peers.confirmation import is_majority, voters_of
from kvorum.simulator.checks.key_history import FOREVER, AcknowledgedCopy, KeyHistory, Write
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.runtime.ledger import BUFFERED, SYNCED, Cause, Loss

if TYPE_CHECKING:
    from kvorum.simulator.runtime.machine import Machine
    from kvorum.simulator.runtime.process import Process
    from kvorum.simulator.simulation import World

# The losses after which a node starts with an empty store, so that it knows when it has recovered.
EMPTYING: Final = Cause.NEW_DISK | Cause.REFILL | Cause.MEMORY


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


def _is_refilled(process: "Process", groups: RaftGroups, partition: int) -> bool:
    """Return whether an owner has caught up with a partition's records and log, and votes again."""
    log, partitions = groups.loaded(partition), process.node.partitions
    return (
        groups.me in groups.ring.owners(partition)
        and not (partitions.awaiting or partitions.not_ready)
        and (log is None or log.is_voting)
        and not _is_catching_up(process, groups, partition)
    )


def _groups_of(process: "Process") -> list[RaftGroups]:
    return [one.groups for one in process.node.features if isinstance(one, AtomicTables)]


def _replicas_in(topology: Topology, partition: int) -> set[int]:
    """Return the members of all regions that own a partition, or take part in its move."""
    entries = [entries_of(topology, region)[partition] for region in topology.regions]
    return {member for entry in entries for member in (*entry.owners, *entry.others)}


class DataLoss:
    """Relates the losses of each machine to the data that it was responsible for."""

    def __init__(self, world: "World") -> None:
        self._world = world
        self._ledger = world.ledger
        # The writes with a copy on a machine that the cluster has removed, and why it has done so.
        self._abandoned: dict[Write, Exemption] = {}
        # By partition, when it last lost a store while another replica was catching up.
        self._uncopied_at: dict[int, int] = {}
        # By machine and partition: when a loss emptied the store, and when it was seen refilled.
        self._refills: defaultdict[tuple[Machine, int], dict[int, int]] = defaultdict(dict)

    # Raft logs, with their votes and changes.

    def on_loss(self, machine: "Machine") -> None:
        """Note which other machines have recovered from their own losses before this one."""
        for process in self._world.running:
            losses = self._ledger.losses(process.machine)
            if process.machine is machine or not losses or losses[-1].cause not in EMPTYING:
                continue
            for groups in _groups_of(process):
                for partition in range(groups.ring.partitions):
                    if _is_refilled(process, groups, partition):
                        refills = self._refills[process.machine, partition]
                        refills.setdefault(losses[-1].at, self._world.schedule.now)

    def on_store_lost(self, machine: "Machine") -> None:
        for process in self._world.running:
            if process.machine is machine:
                continue
            for groups in _groups_of(process):
                for partition in groups.partitions:
                    owners = groups.ring.owners(partition)
                    is_shared = groups.me in owners and machine.member in owners
                    if is_shared and _is_catching_up(process, groups, partition):
                        if groups.loaded(partition) is None:
                            probe("checker.unopened_log_catches_up")
                        self._uncopied_at[partition] = self._world.schedule.now

    def of_change(self, key: bytes, written_at: int) -> Exemption | None:
        """Return why a stored change may be gone, although its write has survived."""
        partition = self._world.ring.partition_of_engine_key(key)
        return Exemption.UNCOPIED_CHANGES.when(written_at < self._uncopied_at.get(partition, 0))

    def of_feed(self, position_at: int = 0) -> Exemption | None:
        """Return why a feed may report a gap, if it needs only the changes from a time on."""
        were_new = any(one.forgot_changes_early for one in self._world.all_machines.values())
        is_uncopied = were_new or any(position_at < at for at in self._uncopied_at.values())
        return self.of_any_log() or Exemption.UNCOPIED_CHANGES.when(is_uncopied)

    def _replicas(self, partition: int) -> "list[Machine]":
        """Return the machines that have owned or received a partition at any time."""
        world, members = self._world, set[int]()
        for topology in world.topologies_seen.values():
            members |= _replicas_in(topology, partition)
        return [machine for machine in world.all_machines.values() if machine.member in members]

    def of_log(self, partition: int, key: bytes = b"", before: int = FOREVER) -> Exemption | None:
        """Return why a Raft group may have lost commits, or its record of ``key``, if it may."""
        if any(one.at < before for one in self.silent_rollbacks(partition)):
            return Exemption.ROLLED_BACK_VOTER
        return self._of_majority(partition, key, before)

    def silent_rollbacks(self, partition: int) -> list[Loss]:
        """Return the rollbacks after which a replica may have voted without its writes."""
        losses = map(self._ledger.losses, self._replicas(partition))
        return [loss for each in losses for loss in each if loss.is_silent]

    def of_write_after_rollbacks(self, key: bytes) -> Exemption | None:
        """Return why an atomic write may be lost although it was made after all rollbacks."""
        partition = self._world.ring.partition_of_engine_key(key)
        # No witness knows of the last half second, so the node may have had no doubt.
        has_no_witness = not all(one.is_revealed for one in self.silent_rollbacks(partition))
        return (
            self._of_majority(partition, key, FOREVER)
            or self.of_primary_region()
            or Exemption.ROLLED_BACK_VOTER.when(has_no_witness)
        )

    def _of_majority(self, partition: int, key: bytes, before: int) -> Exemption | None:
        """Return whether most replicas have lacked their data at the same time."""
        replicas = [one for one in self._replicas(partition) if not one.is_declared_lost]
        times = {loss.at for one in replicas for loss in self._ledger.losses(one, key)}
        verdicts = (
            self._of_damaged([one for one in replicas if self._lacks_data(one, partition, key, at)])
            for at in sorted(times, reverse=True)
            if at < before
        )
        return next(filter(None, verdicts), None)

    def _lacks_data(self, machine: "Machine", partition: int, key: bytes, at: int) -> bool:
        """Return whether a replica had a loss by the time ``at`` that no refill had repaired."""
        refills = self._refills[machine, partition].items()
        repaired_until = max((emptied for emptied, seen in refills if seen <= at), default=-1)
        return any(repaired_until < loss.at <= at for loss in self._ledger.losses(machine, key))

    def _of_damaged(self, machines: "list[Machine]") -> Exemption | None:
        world = self._world
        is_spread = bool(world.plan.servers) and not world.plan.placed_by_node
        # The region of each damaged replica. A machine has only one replica at a time.
        damaged = {
            world.server_of(machine.name) if is_spread else machine.member: machine.region
            for machine in machines
        }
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
        has_rotted = any(one.key == key for one in self._ledger.all_losses(key))
        return Exemption.CORRUPT_EVERYWHERE.when(has_rotted and bool(self.of_atomic_key(key)))

    # Tables, users and the topology.

    def of_table(self, name: str, gone: Container[int] = ()) -> Exemption | None:
        """Return why a table from before the first fault may be known to no member but ``gone``."""
        world = self._world
        if name == DEFAULT_TABLE:
            return None
        if world.lost_regions.may_have_had_alone(name):
            return Exemption.FAILOVER
        founders = [one for one in world.machines.values() if one.member <= world.plan.members]
        return Exemption.LOST_METADATA.when(
            bool(self._ledger.all_losses())
            and all(self._ledger.losses(one) or one.member in gone for one in founders)
        )

    def of_denial(self, machine: "Machine") -> Exemption | None:
        """Return why a node may deny a table: its disk and those of most voters are new."""
        world = self._world
        lost = {one.member for one in world.all_machines.values() if self._ledger.losses(one)}
        is_new = machine.member in lost or machine.member > world.plan.members
        voters = voters_of(machine.newest_topology)
        return Exemption.LOST_METADATA.when(is_new and is_majority(voters, lost))

    def of_metadata(self, machine: "Machine", changed_at: int) -> Exemption | None:
        """Return why a node may lack a change of a table or user that it had confirmed."""
        return Exemption.LOST_METADATA.when(bool(self._ledger.losses(machine, since=changed_at)))

    def of_topology(self, epoch: int | None = None) -> Exemption | None:
        """Return why no node has the topology of an epoch, which is the newest one by default."""
        world = self._world
        holders = world.holders_of_topology(world.ring.epoch if epoch is None else epoch)
        return Exemption.LOST_METADATA.when(
            all(
                self._ledger.lacks(machine, at)
                or (machine.has_left and self._ledger.all_losses(since=at))
                for machine, at in holders.items()
            )
        )

    def lost_departures(self) -> "list[Machine]":
        """Return the machines that have left, but are members again because disks were lost."""
        world = self._world
        if not any(map(self._ledger.losses, world.machines.values())):
            return []
        return [
            machine
            for machine in world.all_machines.values()
            if machine.has_left
            and all(one.node.ring.member(machine.member) for one in world.running)
        ]

    # Machines that the cluster has removed with their data.

    def on_forgotten(self, machine: "Machine") -> None:
        """Give up the writes of a forgotten member whose own requests have asked for ``w=1``."""
        for copy in machine.copies:
            write = copy.version.write
            if copy.alive and write.w == 1 < write.table.w:
                copy.alive, self._abandoned[write] = False, Exemption.FORGOTTEN_NODE

    def on_declared_lost(self, machine: "Machine") -> None:
        """Stop treating the data on this machine as a reason why a write must survive."""
        for copy in machine.copies:
            write = copy.version.write
            if copy in write.copies:
                write.copies.remove(copy)
                self._abandoned[write] = Exemption.FAILOVER

    def of_failover(self, until: int = FOREVER) -> Exemption | None:
        return Exemption.FAILOVER.when(0 <= self._world.lost_regions.declared_at <= until)

    def of_primary_region(self, since: int = 0) -> Exemption | None:
        """Return whether a failover may have lost the atomic writes of the time ``since``."""
        lost = self._world.lost_regions
        return Exemption.FAILOVER.when(since <= lost.fenced_at and lost.includes_primary)

    def of_region(self, machine: "Machine") -> Exemption | None:
        return Exemption.FAILOVER.when(machine.is_declared_lost)

    # Writes and records.

    def of_write(self, write: Write) -> Exemption:
        """Return why a write is missing, given that none of its acknowledged copies is left."""
        return self._abandoned.get(write, Exemption.LOST_REPLICAS)

    def of_copy(self, copy: AcknowledgedCopy) -> Exemption | None:
        """Return why a write may be lost although its node has handed it to new owners."""
        world, key, member = self._world, copy.version.write.key, copy.machine.member
        partition = world.ring.partition_of_engine_key(key)
        seen = world.topologies_seen.values()
        was_owner = any(member in one.partitions[partition].owners for one in seen)
        successors = [world.ring.owners(partition)] if was_owner else []
        if copy.machine.has_left:
            # The topology that names the recipients may have been lost with their disks.
            last = copy.machine.newest_topology
            entries = [entries_of(last, region)[partition] for region in last.regions]
            successors.append(tuple(owner for entry in entries for owner in entry.owners))
        if any(
            member not in owners and self._have_all_lost(owners, key, copy.taken_at)
            for owners in successors
        ):
            return Exemption.LOST_REPLICAS
        handed_at, owners = world.without_disk.get(partition, (-1, ()))
        return Exemption.MEMORY_ENGINE.when(
            copy.taken_at <= handed_at and self._have_all_lost(owners, key, handed_at)
        )

    def _have_all_lost(self, members: Iterable[int], key: bytes, since: int) -> bool:
        machines = map(self._world.all_machines.get, members)
        return all(self._ledger.losses(machine, key, since) for machine in machines)

    def of_synced_copies(self, key: bytes, count: int) -> Exemption | None:
        """Return why a write may be lost that any ``count`` nodes have synced.

        A refill is no excuse, because a node must keep its old files until it has all their writes.
        """
        causes = SYNCED & ~Cause.REFILL | Cause.MISREAD_ROW
        machines = self._world.all_machines.values()
        struck = [one for one in machines if self._ledger.losses(one, key, causes=causes)]
        return Exemption.LOST_REPLICAS.when(len(struck) >= count)

    def of_replication(self, key: bytes, sent_at: int) -> Exemption | None:
        """Return why a region may lack a write that is older than its replication lag."""
        return Exemption.LOST_REPLICAS.when(bool(self._ledger.all_losses(key, sent_at)))

    def of_record(self, key: bytes) -> Exemption | None:
        """Return whether a record is corrupt on some owner, and intact on none."""
        world = self._world
        stored = [world.all_machines[owner].stored(key) for owner in world.owners_of(key)]
        return Exemption.CORRUPT_EVERYWHERE.when(b"" in stored and not any(stored))

    def unnoticed(self, key: bytes, since: int) -> Exemption | None:
        """Return whether a key's replica may lack a write of the time ``since`` unknowingly."""
        replicas = self._replicas(self._world.ring.partition_of_engine_key(key))
        damage = [one for machine in replicas for one in self._ledger.losses(machine, key, since)]
        if any(one.is_silent for one in damage):
            return Exemption.ROLLED_BACK_VOTER
        return Exemption.CORRUPT_EVERYWHERE.when(
            all(self._ledger.losses(one, key, since) for one in replicas)
        )

    def may_lack_synced_writes(self, machine: "Machine") -> bool:
        """Return whether a machine's current files were rolled back, or have had a damaged log."""
        losses = self._ledger.losses(machine)
        return bool(losses) and losses[-1].cause in Cause.ROLLBACK | Cause.DAMAGED_LOG

    # Deleted values, and records that are set aside.

    def of_reap(self, machine: "Machine", reaped_at: int) -> Exemption | None:
        """Return why a node may not know that a tombstone has been removed."""
        is_lost = self._ledger.lacks(machine, reaped_at)
        return self.of_region(machine) or Exemption.REVIVED_VALUE.when(is_lost)

    def of_deletes(self, history: KeyHistory, versions: int) -> Exemption | None:
        """Return why the deleted versions in a bit mask may have returned."""
        return Exemption.REVIVED_VALUE.when(not versions & ~history.brought_back)

    def of_replica(self, machine: "Machine", partition: int) -> Exemption | None:
        """Return why a node may set its records of a partition aside as stale."""
        generation_key = SPACE_GENERATIONS + partition.to_bytes(2, "big")
        return Exemption.SET_ASIDE_RECORD.when(
            bool(self._ledger.losses(machine))
            or machine.has_damaged(generation_key, generation_key + b"\0")
            or self._world.has_missed_its_removal(machine, partition)
        )

    def of_leaf(self, machine: "Machine", key: bytes) -> Exemption | None:
        """Return whether a fault has struck a key's Merkle leaf, whose rows are then set aside."""
        leaf = leaf_of(key)
        is_struck = machine.has_damaged(leaf_start(leaf), leaf_start(leaf + 1))
        return Exemption.SET_ASIDE_RECORD.when(is_struck)

    def may_set_aside(self, machine: "Machine", key: bytes) -> bool:
        """Return whether a fault has struck a key's Merkle leaf, or the node's own state."""
        return bool(self.of_leaf(machine, key)) or machine.has_damaged(b"", SPACE_RECORDS)

    # Consumers.

    def of_consumer(self) -> Exemption | None:
        """Return why a consumer may report that its receipts or its lease were lost.

        It knows only of whole disks, so the loss of single records is no cause.
        """
        world = self._world
        causes = BUFFERED if world.plan.volatile else SYNCED
        machines = world.all_machines.values()
        struck = Counter(
            one.region
            for one in machines
            if one.is_forgotten or self._ledger.losses(one, causes=causes)
        )
        owners = min(one.fewest_owners(bytes(16), 0) for one in machines)
        return self.of_failover() or Exemption.LOST_RECEIPT.when(
            max(struck.values(), default=0) > min(world.plan.n, owners) // 2
        )

    def of_receipt(self, key: bytes, stored_at: "dict[Machine, int]") -> Exemption | None:
        """Return why a receipt may be lost, given when each machine has stored it."""
        # If any node has no disk, receipts are acknowledged before they are synced.
        causes = (BUFFERED if self._world.plan.volatile else SYNCED) | Cause.SET_ASIDE
        lost = sum(
            machine.is_declared_lost or bool(self._ledger.losses(machine, key, at, causes))
            for machine, at in stored_at.items()
        )
        return Exemption.LOST_RECEIPT.when(
            lost >= self._quorum(key, *next(iter(stored_at.items())))
        )

    def of_lease(
        self, key: bytes, leader: "Machine", holders: "Iterable[Machine]", since: int
    ) -> Exemption | None:
        """Return why a consumer's lease may lack a write that ``leader`` has committed."""
        world = self._world
        # An owner may have had the lease only in its Raft log.
        replicas = {*holders, *(world.all_machines[owner] for owner in world.owners_of(key))}
        losses = [
            self._ledger.losses(machine, key, since, SYNCED | Cause.SET_ASIDE)
            for machine in replicas
            if machine.region == leader.region
        ]
        return Exemption.LOST_RECEIPT.when(
            leader.is_declared_lost
            or any(loss.is_silent for each in losses for loss in each)
            or sum(map(bool, losses)) >= self._quorum(key, leader, since)
        )

    def _quorum(self, key: bytes, machine: "Machine", since: int) -> int:
        """Return the size of a write quorum. A region that is being added has fewer owners."""
        return max(1, min(self._world.plan.n // 2 + 1, machine.fewest_owners(key, since)))

    # Backups.

    def of_quorum(self, write: Write, w: int) -> Exemption | None:
        """Return whether fewer than ``w`` nodes have a write, so that a backup can miss it."""
        holders = {copy.machine for copy in write.copies if copy.alive and not self.of_copy(copy)}
        return Exemption.BACKUP_BELOW_QUORUM.when(len(holders) < min(w, self._world.plan.n))

    def of_any_copy(
        self, is_needed: Callable[[bytes], bool], since: int, until: int = FOREVER
    ) -> Exemption | None:
        """Like ``of_quorum``, for a write whose copies are unknown, so that any loss may take one.

        ``is_needed`` says whether the write depends on the record with an engine key.
        """
        losses = [one for one in self._ledger.all_losses(None, since) if one.at <= until]
        return Exemption.BACKUP_BELOW_QUORUM.when(
            any(not one.key or is_needed(one.key) for one in losses)
        )

    def of_backup(self) -> Exemption | None:
        """Return why a cluster may have no complete backup although all faults are healed.

        That takes damaged records in one partition, on as many nodes as a write needs.
        """
        world = self._world
        damaged: defaultdict[int, set[int]] = defaultdict(set)
        for process in world.running:
            for key in (
                process.store.buffer.quarantined() if process.machine.has_damaged_files else ()
            ):
                damaged[world.ring.partition_of_engine_key(key)].add(process.machine.member)
        rings = (world.ring, *world.remote_rings)
        w = min(table.w for table in world.plan.tables)
        return Exemption.BACKUP_OF_DAMAGE.when(
            any(
                len(members) >= min(w, *[len(ring.owners(partition)) for ring in rings])
                for partition, members in damaged.items()
            )
        )
