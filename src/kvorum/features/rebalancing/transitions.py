"""The rules for valid topology transitions, and the steps by which a partition changes owners.

A partition never changes owners in a single step (``model/cluster/topology.py`` describes the
phases). From one epoch to the next, its assignment takes at most one of these steps:

- from *settled* to *transfer*, at any time;
- from *transfer* to a transfer to other nodes, or back to *settled*, at any time, for example
  because a new member has left again;
- from *transfer* to *cutover*, once every future owner has run anti-entropy with every current
  owner;
- from *cutover* to *settled*, once all old and new owners have the topology on disk;
- in both of these steps, one dead owner may be skipped (``passed``) if it is not the only owner; it
  remains assigned as a draining node, and later moves may skip further owners (``skipped_nodes``);
- a cutover also ends without dead nodes that are only new owners;
- a transfer skips no owner while another owner has lost its data;
- a draining node (``keepers``) is removed once all owners have its data, and fallback nodes are
  replaced.

A node that is assigned to a partition is still assigned in the next epoch, at least as a draining
node. The only exceptions are draining nodes that have reported that they are done, and members that
have been declared lost. Voters refuse any topology that breaks these rules
(``transition_error``), whoever proposed it.

The steps are based on the progress reports that members send to the planner.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import Final

import msgspec

from kvorum.model.cluster.lost_regions import removals_after
from kvorum.model.cluster.machines import failure_domains, zones_by_member
from kvorum.model.cluster.regions import apply_region_changes, holders, primary_region_of
from kvorum.model.cluster.topology import (
    TOPOLOGY_FORMAT,
    VOLATILE,
    HomeChange,
    Member,
    PartitionEntry,
    Topology,
    TopologyInvalid,
    Word,
    changed_entries,
    check_topology,
    needed_format,
    regions_of,
    skipped_nodes,
    topology_hash,
    with_remaining_skips,
)
from kvorum.model.placement.derived_fallbacks import entries_with_fallbacks
from kvorum.model.placement.machine_spread import keep_planning_by_machine
from kvorum.model.placement.rebalance import PartitionPlacement

# Number of members that vote on topology changes, in a cluster with at least three members. Smaller
# clusters have one voter.
VOTERS: Final = 3
# If most voters are lost, a topology is forced without a vote, and its version number (epoch) is
# raised by this amount. The forced topology thus supersedes any that the lost voters may have
# agreed on.
RECOVERY_EPOCH_JUMP: Final = 1 << 20


class MoveTransitions:
    """Computes the next step of each partition from the members' progress reports."""

    def __init__(
        self,
        words: Mapping[int, Word],
        lost: Collection[int],
        absent: Collection[int],
        dead: Collection[int] = (),
    ) -> None:
        """Index the progress reports.

        ``absent`` members are not responding, so no move waits for them to hand over their data.
        ``dead`` members have been down for so long that they are being replaced.
        """
        self._dead = dead
        self._nearly = {member: dict(report.nearly) for member, report in words.items()}
        self._epochs = {member: report.epoch for member, report in words.items()}
        self._ready = {member: dict.fromkeys(report.ready) for member, report in words.items()}
        self._incomplete = {member: set(report.incomplete) for member, report in words.items()}
        self._lost = lost
        self._absent = absent

    def next_entry(
        self, number: int, entry: PartitionEntry, target: PartitionPlacement, epoch: int
    ) -> PartitionEntry:
        """Return the partition's next assignment, or ``entry`` itself if the move must wait."""
        result = self._step(number, self._without_lost(entry, target), target)
        if result is entry and not entry.passed:
            return entry
        draining = [
            node
            for node in holders(entry)
            if node not in holders(result) and self._must_drain(number, entry, node)
        ]
        if draining:
            # Owners that leave together with a skipped one must not count as skipped themselves.
            draining.sort(key=lambda node: node != entry.passed)
            result = msgspec.structs.replace(result, keepers=(*result.keepers, *draining))
        result = with_remaining_skips(entry, result)
        return entry if result == entry else msgspec.structs.replace(result, epoch=epoch)

    def needs_disk_check(self, entry: PartitionEntry) -> bool:
        """Return whether a step must wait for ``have_synced``, because an owner is dead.

        The end of a cutover and the removal of a lost owner never wait, because commits need the
        former owners until then.
        """
        return (
            not entry.last_owners
            and any(owner in self._dead for owner in entry.owners)
            and not any(owner in self._lost for owner in entry.owners)
        )

    def have_synced(self, entry: PartitionEntry, epoch: int) -> bool:
        """Return whether all responding owners of a partition have a topology on disk."""
        return all(
            owner in self._absent or self._epochs.get(owner, 0) >= epoch for owner in entry.owners
        )

    def _must_drain(self, number: int, entry: PartitionEntry, member: int) -> bool:
        """Return whether a member must hand over its data before it leaves a partition."""
        if member in self._lost:
            return False
        return member not in entry.keepers or not self._is_ready(number, entry, member)

    def _is_ready(self, number: int, entry: PartitionEntry, member: int) -> bool:
        return self._has_entered(entry, member) and number in self._ready[member]

    def _skippable_owner(self, number: int, entry: PartitionEntry) -> int:
        """Return a dead owner without which the move may continue, or 0 if there is none.

        An owner can be skipped if the future owners have synced with all other owners, and none of
        those owners has lost its data. A write that two owners have acknowledged has then reached
        the future owners. After a lost disk, the dead owner may have the only replica of such a
        write, or the only trace of the partition's Raft log.
        """
        if len(entry.owners) < 2:
            return 0
        for dead in entry.owners:
            if (
                dead in self._dead
                and all(
                    self._is_intact(number, entry, node) for node in entry.owners if node != dead
                )
                and all(self._lacks_only(number, entry, node, dead) for node in entry.next_owners)
            ):
                return dead
        return 0

    def _is_intact(self, number: int, entry: PartitionEntry, owner: int) -> bool:
        """Return whether an owner has reported that it still has the writes it acknowledged."""
        return self._has_entered(entry, owner) and number not in self._incomplete[owner]

    def _lacks_only(self, number: int, entry: PartitionEntry, member: int, dead: int) -> bool:
        """Return whether a future owner has synced with all owners, except perhaps ``dead``."""
        return self._is_ready(number, entry, member) or (
            self._has_entered(entry, member) and self._nearly[member].get(number) == dead
        )

    def _awaits_skipped_node(
        self, number: int, entry: PartitionEntry, wanted: tuple[int, ...]
    ) -> bool:
        """Return whether a skipped node must drain before the partition moves back to it.

        A future owner cannot be marked as skipped, so reads of all owners would no longer warn that
        they may miss its writes. Draining needs all owners, so it is not awaited if one is dead.
        """
        return not any(owner in self._dead for owner in entry.owners) and any(
            node in wanted and not self._is_ready(number, entry, node)
            for node in skipped_nodes(entry)
        )

    def _may_end_cutover(self, entry: PartitionEntry) -> bool:
        """Return whether the owners that do not know of the cutover can be left behind."""
        both = dict.fromkeys(entry.owners + entry.last_owners)
        unaware = [node for node in both if not self._has_entered(entry, node)]
        if unaware in ([], [entry.passed]):
            return True
        # A node that has died during the cutover would otherwise never be replaced. The new owners
        # have its data, and the other old owners refuse its requests under the old assignment. Two
        # old owners could still serve reads from each other, which would miss the later writes.
        return all(node in self._dead or node == entry.passed for node in unaware) and sum(
            node in entry.last_owners for node in unaware
        ) <= 1 < len(entry.last_owners)

    def _has_entered(self, entry: PartitionEntry, member: int) -> bool:
        return self._epochs.get(member, 0) >= entry.epoch

    def _without_lost(self, entry: PartitionEntry, target: PartitionPlacement) -> PartitionEntry:
        """Return the assignment without the members that were declared lost."""
        lost = self._lost
        if not lost or not any(node in lost for node in holders(entry)):
            return entry
        # If no node with a replica is left, the partition starts empty, except for writes that
        # fallback nodes hold as hints.
        return msgspec.structs.replace(
            entry,
            owners=_without(entry.owners, lost) or _without(entry.others, lost) or target.owners,
            next_owners=_without(entry.next_owners, lost),
            last_owners=_without(entry.last_owners, lost),
            fallbacks=_without(entry.fallbacks or (), lost),
            keepers=_without(entry.keepers, lost),
        )

    def _step(
        self, number: int, entry: PartitionEntry, target: PartitionPlacement
    ) -> PartitionEntry:
        owners = entry.owners
        if entry.last_owners:
            return _settled(entry, owners) if self._may_end_cutover(entry) else entry
        wanted = target.owners
        if all(owner in self._absent for owner in owners) and not _same(
            wanted, entry.next_owners or owners
        ):
            # All owners are down, so they cannot transfer data, and only the fallback nodes can
            # accept writes.
            return entry
        if self._awaits_skipped_node(number, entry, wanted):
            return entry
        if entry.next_owners:
            if _same(wanted, entry.next_owners):
                dead = self._skippable_owner(number, entry)
                if dead or all(self._is_ready(number, entry, node) for node in entry.next_owners):
                    return msgspec.structs.replace(
                        entry,
                        owners=entry.next_owners,
                        next_owners=(),
                        last_owners=owners,
                        passed=dead or entry.passed,
                    )
                return entry
            return (
                _settled(entry, owners) if _same(wanted, owners) else _start_transfer(entry, wanted)
            )
        if not _same(wanted, owners):
            return _start_transfer(entry, wanted)
        keepers = [node for node in entry.keepers if not self._is_ready(number, entry, node)]
        if all(node in self._absent for node in keepers) and len(keepers) < len(entry.keepers):
            return msgspec.structs.replace(entry, keepers=tuple(keepers))
        # Adopt the target even if only the order of the owners differs, because the first owner
        # handles most requests.
        fallbacks = _without(target.fallbacks, entry.keepers)
        if (wanted, fallbacks) == (owners, entry.fallbacks):
            return entry
        return msgspec.structs.replace(entry, owners=wanted, fallbacks=fallbacks)


def _settled(entry: PartitionEntry, owners: tuple[int, ...]) -> PartitionEntry:
    return msgspec.structs.replace(entry, owners=owners, next_owners=(), last_owners=())


def _start_transfer(entry: PartitionEntry, wanted: tuple[int, ...]) -> PartitionEntry:
    """Return an assignment that starts moving the partition to the ``wanted`` owners.

    The wanted owners are removed from the list of fallback nodes, and from the list of former
    owners that are still handing over data.
    """
    write_replicas = entry.owners + wanted
    return msgspec.structs.replace(
        entry,
        next_owners=wanted,
        fallbacks=_without(entry.fallbacks or (), write_replicas),
        keepers=_without(entry.keepers, write_replicas),
    )


def _without(members: tuple[int, ...], without: Collection[int]) -> tuple[int, ...]:
    return tuple(node for node in members if node not in without)


def _same(some: tuple[int, ...], others: tuple[int, ...]) -> bool:
    return len(some) == len(others) and all(node in others for node in some)


def gone_members(
    topology: Topology, dead: Collection[int], down: Collection[int] = ()
) -> list[int]:
    """Return the members that should store nothing: those leaving, lost, or replaced as dead.

    The result always leaves enough members to accept a put. A leaving member is omitted while too
    few of the other members are alive. A dead member is included only if another member can take
    its place without reducing the number of machines or zones that a partition spans.

    ``topology`` is the view of one region. ``down`` has the members that do not respond, but may
    not count as dead yet.
    """
    staying = topology.staying
    leaving = [member for member in topology.members if member.state == "leaving"]
    machine_of = failure_domains(topology.members)
    machines = {machine_of[member.id] for member in staying}
    live_machines = {machine_of[member.id] for member in staying if member.id not in dead}
    if sum(member.id not in dead for member in staying) < min(topology.n, len(staying)):
        staying += leaving
    elif len(live_machines) < min(topology.n, len(machines)):
        staying += [member for member in leaving if machine_of[member.id] not in live_machines]
    staying.sort(key=lambda member: member.id in dead)
    copies = min(topology.n, len(staying))
    kept = max(copies, sum(member.id not in dead for member in staying))
    holding = {member.id for member in staying[:kept]}
    if len(staying) > kept:
        holding.update(_awaited(topology, staying, zones_by_member(topology.members), dead, down))
        if len(set(machine_of.values())) < len(machine_of):
            holding.update(_awaited(topology, staying, machine_of, dead, down))
    return [member.id for member in topology.members if member.id not in holding]


def _awaited(
    topology: Topology,
    members: Sequence[Member],
    domain_of: Mapping[int, int] | Mapping[int, str],
    dead: Collection[int],
    down: Collection[int],
) -> list[int]:
    """Return the owners in the dead machines or zones, if too few others could replace those.

    The survivors would otherwise each store two replicas of a partition, and the next failure would
    take its majority. The nodes of a domain reach ``replace_after_s`` at different times, so the
    domain is dead as soon as one of them is dead and none responds.
    """
    domains = {domain_of[member.id] for member in members}
    failed = {domain_of[member.id] for member in members if member.id in dead} - {
        domain_of[member.id] for member in members if member.id not in (*dead, *down)
    }
    if not 0 < len(domains - failed) < min(topology.n, len(domains)):
        return []
    owners = {owner for entry in topology.partitions for owner in entry.owners}
    return [one.id for one in members if domain_of[one.id] in failed and one.id in owners]


def choose_voters(
    members: Sequence[Member], present: Sequence[int], absent: Collection[int] = ()
) -> tuple[int, ...]:
    """Return the members that vote on the next topology change.

    Current voters are kept for as long as they stay in the cluster. A member whose disk id is
    unknown may never have started, so it is chosen only if no member's disk id is known. Members
    that are ``absent`` or that keep their data in memory are chosen only if there are no others. An
    in-memory voter loses its votes in a restart, and if that happened to a majority, the topology
    could never change again.

    A vacancy is filled on a machine without a voter, and if possible in a zone without one. A
    machine keeps its only voter while it is absent, unless a further machine can take over.
    ``spread_voters`` corrects voters that are too close together.

    With two regions, all voters are in the primary region, so that neither a network partition nor
    one dead voter stops that region. With more regions, each voter is in a different region, and
    the first one is in the primary region.
    """
    home = primary_region_of(members, present)
    staying = [member for member in members if not member.state]
    if len({member.region: None for member in staying}) == 2:
        staying = [member for member in staying if member.region == home]
    staying = [member for member in staying if member.disk] or staying
    count = VOTERS if len(staying) >= VOTERS else 1

    def rank(member: Member) -> tuple[bool, bool, bool, int]:
        is_volatile = member.disk.startswith(VOLATILE)
        return is_volatile, member.id in absent, member.id not in present, member.id

    staying.sort(key=rank)
    firsts: dict[str, Member] = {}
    for member in staying:
        firsts.setdefault(member.region, member)
    if len(firsts) >= VOTERS and home in firsts:
        first = firsts.pop(home).id
        return first, *sorted(member.id for member in list(firsts.values())[: VOTERS - 1])
    if not staying[0].disk:
        # Every node derives the voters of an initial topology itself, so this rule can never
        # change. These voters are replaced as soon as the disks are known.
        return tuple(sorted(member.id for member in staying[:count]))
    machine_of, zone_of = failure_domains(members), zones_by_member(members)
    chosen: list[int] = []

    def rank_beside_chosen(member: Member) -> tuple[bool, int, bool, bool, int, int]:
        is_volatile, is_absent, is_new, number = rank(member)
        if not is_absent and not is_new:
            return is_volatile, 0, False, False, 0, number
        on_machine = sum(machine_of[voter] == machine_of[number] for voter in chosen)
        in_zone = sum(zone_of[voter] == zone_of[number] for voter in chosen)
        return is_volatile, on_machine, is_absent, is_new, in_zone, number

    for _ in range(count):
        chosen.append(
            min([one for one in staying if one.id not in chosen], key=rank_beside_chosen).id
        )
    return tuple(sorted(chosen))


def spread_voters(topology: Topology, responding: Collection[int]) -> tuple[int, ...]:
    """Return the voters after swaps that put them into more zones, or else on more machines.

    Only ``responding`` members become voters, so that a swap never costs the majority.
    """
    voters, members = topology.voters, topology.members
    regions = {member.region for member in members if member.id in voters}
    if len(regions) != 1:
        return voters
    machine_of, zone_of = failure_domains(members), zones_by_member(members)

    def spread(some: tuple[int, ...]) -> tuple[int, int]:
        return len({zone_of[one] for one in some}), len({machine_of[one] for one in some})

    for member in topology.staying:
        has_disk = member.disk and not member.disk.startswith(VOLATILE)
        if has_disk and member.region in regions and member.id in responding:
            # Replace the highest id first, because the voter with the lowest id is the planner.
            swaps = [(*_without(voters, (old,)), member.id) for old in reversed(voters)]
            best = max([voters, *swaps], key=spread)
            voters = tuple(sorted(best))
    return voters


def successor_of(
    topology: Topology,
    planner: int,
    members: Sequence[Member] | None = None,
    partitions: tuple[PartitionEntry, ...] | None = None,
    next_member: int = 0,
    absent: Collection[int] = (),
) -> Topology:
    """Return the topology for the next epoch, with different members or assignments.

    A leaving or lost member is removed as soon as no assignment refers to it. ``absent`` members
    are not chosen as voters for the following epoch if there are enough others.
    """
    entries = entries_with_fallbacks(topology) if partitions is None else partitions
    next_members = tuple(topology.members if members is None else members)
    home = _primary_region_after(topology, next_members)
    entries = apply_region_changes(
        entries, topology.members, next_members, home, topology.epoch + 1
    )
    present = topology.voters
    if primary_region_of(next_members, present) != home:
        present = tuple(
            [node.id for node in next_members if node.region == home and not node.state][:1]
        )
    voters = choose_voters(next_members, present, absent)
    removals = removals_after(topology, next_members)
    # Remove members from the list only if the set of regions is unchanged. The members of a removed
    # region stay listed for one more topology version, so that the voters can see which members
    # were lost with that region.
    if regions_of(next_members) == topology.regions:
        next_members = tuple(
            node for node in next_members if not node.state or _is_assigned(entries, node.id)
        )
    successor = msgspec.structs.replace(
        topology,
        epoch=topology.epoch + 1,
        planner=planner,
        members=next_members,
        partitions=entries,
        format=needed_format(next_members, removals),
        previous=topology_hash(topology),
        voters=voters,
        next_member=next_member or next_member_id(topology),
        removals=removals,
        home_change=_promotion_after(topology, next_members, removals, home),
    )
    return keep_planning_by_machine(topology, successor)


def _primary_region_after(topology: Topology, members: Sequence[Member]) -> str:
    """Return the primary region after a membership change.

    The primary region stays the same as long as at least one of its members remains in the cluster.
    """
    last = primary_region_of(topology.members, topology.voters)
    if any(node.region == last and not node.state for node in members):
        return last
    return primary_region_of(members, topology.voters)


def _promotion_after(
    topology: Topology, members: Sequence[Member], removals: tuple[str, ...], home: str
) -> HomeChange | None:
    """Return the state of a region promotion after a membership change.

    The promotion is canceled if the current or the future primary region has been removed.
    """
    change = topology.home_change
    if change is None or needed_format(members, removals) == TOPOLOGY_FORMAT:
        return None
    is_open = change.next is None or (change.next in regions_of(members) and change.next != home)
    return change if is_open else HomeChange(topology.epoch + 1)


def _is_assigned(entries: Sequence[PartitionEntry], member: int) -> bool:
    """Return whether a member is assigned to any partition."""
    return any(member in holders(entry) for entry in entries)


def recovered(topology: Topology, planner: int, members: Sequence[Member]) -> Topology:
    """Return a topology that takes effect without a vote, because most voters are lost.

    Its epoch is so far ahead that it supersedes anything that those voters may have chosen. If two
    nodes recover at the same time, their epochs differ and the higher one wins.
    """
    # Keep the first voter, because the primary region is defined as the region of that voter.
    first = topology.voters[:1] if len(topology.regions) > 1 else ()
    epoch = topology.epoch + RECOVERY_EPOCH_JUMP + planner
    ahead = msgspec.structs.replace(topology, epoch=epoch - 1, voters=first)
    return successor_of(ahead, planner, members)


def next_member_id(topology: Topology) -> int:
    """Return the id for a new member. Ids are never reused."""
    return max(topology.next_member, 1 + max(member.id for member in topology.members))


def transition_error(before: Topology, after: Topology) -> TopologyInvalid | None:
    """Return why ``after`` is not a valid successor of ``before``, or None if it is."""
    try:
        check_topology(after, checked=before)
    except TopologyInvalid as error:
        return error
    if after.epoch != before.epoch + 1 or after.previous != topology_hash(before):
        return TopologyInvalid("the proposed topology does not follow the current epoch")
    if (after.cluster_id, after.hash_key, after.n) != (
        before.cluster_id,
        before.hash_key,
        before.n,
    ) or after.ring_size != before.ring_size:
        return TopologyInvalid("the proposed topology belongs to another cluster")
    if after.removals != removals_after(before, after.members):
        return TopologyInvalid("the proposed list of lost regions does not match its lost members")
    if after.next_member < next_member_id(before):
        return TopologyInvalid("the proposed topology would reuse the id of a former member")
    lost = {node.id: None for node in (*before.members, *after.members) if node.state == "lost"}
    home = _primary_region_after(before, after.members)
    if not _is_valid_primary_region(before, after):
        return TopologyInvalid(
            "the new primary region has not received the Raft logs of the atomic tables yet"
        )
    entries = apply_region_changes(
        entries_with_fallbacks(before), before.members, after.members, home, after.epoch
    )
    for number in changed_entries(entries, after.partitions):
        reason = _assignment_error(entries[number], after.partitions[number], after.epoch, lost)
        if reason:
            return TopologyInvalid(f"partition {number % after.ring_size}: {reason}")
    return None


def _is_valid_primary_region(before: Topology, after: Topology) -> bool:
    """Return whether the new primary region has the Raft logs, or the old one was declared lost."""
    last, home = (primary_region_of(node.members, node.voters) for node in (before, after))
    change = before.home_change
    is_next = change is not None and change.joint and change.next == home
    return home == last or is_next or last in after.removals[len(before.removals) :]


def _assignment_error(
    old: PartitionEntry, new: PartitionEntry, epoch: int, lost: Mapping[int, None]
) -> TopologyInvalid | None:
    """Return the rule that a change of one assignment violates, or None."""
    if new.epoch != epoch:
        return TopologyInvalid("its assignment changed without a new epoch")
    assigned = holders(new)
    for member in holders(old):
        if member not in assigned and member not in old.keepers and member not in lost:
            return TopologyInvalid(
                f"member {member} may still have its records, but is no longer assigned to it"
            )
    if any(node in lost for node in holders(old)):
        # A member of this partition was declared lost, so the usual steps of a move do not apply.
        # Any assignment of the remaining nodes is valid.
        return None
    if old.last_owners and not (new.last_owners or _same(new.owners, old.owners)):
        return TopologyInvalid("its cutover to new owners cannot be undone")
    if new.last_owners:
        if old.last_owners:
            if new.last_owners == old.last_owners:
                return None
            return TopologyInvalid("its owners cannot change during a cutover")
        if not (_same(new.owners, old.next_owners) and _same(new.last_owners, old.owners)):
            return TopologyInvalid("its new owners have not received its data")
        return None
    if _same(new.owners, old.owners):
        return None
    return TopologyInvalid("its owners would change without a transfer of data")
