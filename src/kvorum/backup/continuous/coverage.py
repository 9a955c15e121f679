"""Decides whether a base and the fetched logs have every write that a restore point promises.

The numbered rules are those of ``rules.py``.

**Moving partitions.** The topology can change several times between two polls, so the service
cannot know every node that was ever assigned to a partition. Once the topology differs from that of
the starting point, rule 5 therefore counts the missing nodes of the whole region, until the moves
have ended and the service has made a new base. Planned work makes no node missing:

- A node that joins keeps its log from its very start for 30 seconds, so it counts although the base
  has not read it. It also reports its age. The verdicts on points wait up to 20 polls for that, to
  learn whether the node was running at the time (``newcomers.py``).
- A node that has left is not needed, because it has handed its records to the owners, whose logs
  have them. A force-removed node is missing.
- Future and former owners often cannot apply their Raft logs. Rule 4 does without them if enough
  current owners have applied theirs. A poll makes leaders send their commit indexes, and starts
  overdue elections. If the owners change during a poll, it asks the nodes again.

**Machines.** Rule 5 counts the missing nodes of one machine once, because the quorums do
(``machine_history.py``).

The WAL's deletes are ignored, because they mean moving or reaping: a client's delete stores a
tombstone.

**Regions.** Any region can acknowledge a write that no other region has yet, so rule 5 applies to
each region. After a region was declared lost, or after ``kvorum topology recover``, the old log may
have writes that the cluster has lost, so later points require a new base. A service that can reach
only the lost region does not learn of the failover. Its points are gaps, but it still considers
them complete for atomic tables if that region was the primary.
"""

from collections.abc import Iterator
from itertools import product
from typing import Final, NamedTuple

from msgspec.structs import replace

from kvorum.backup.continuous import rules
from kvorum.backup.continuous.follower import Poll
from kvorum.backup.continuous.log_file import Base, BaseId, Verdict
from kvorum.backup.continuous.machine_history import MachineHistory
from kvorum.backup.continuous.periods import GapCause
from kvorum.backup.creation.survey import assignments_of
from kvorum.features.rebalancing.transitions import RECOVERY_EPOCH_JUMP, next_member_id
from kvorum.model.cluster.machines import FailureDomains
from kvorum.model.cluster.regions import entries_of, holders, primary_region_of, region_name
from kvorum.model.cluster.topology import PartitionEntry, Topology
from kvorum.model.cluster.topology_history import last_state
from kvorum.wire.messages.backup_log import LogAnswer

MAJORITY: Final = 0  # Stands for the write quorum of atomic tables.


def _losses(topology: Topology) -> int:
    """Return a number that grows whenever the cluster has given up acknowledged writes."""
    return len(topology.removals) + topology.epoch // RECOVERY_EPOCH_JUMP


def begin_base(start: Poll, first_file: int) -> Base:
    """Return the facts of a base that is about to be copied, given its starting point."""
    topology = start.topology
    base = Base(
        BaseId("", start.number, first_file),
        start.ended_us,
        topology.epoch,
        _losses(topology),
        primary_region_of(topology.members, topology.voters),
        next_member_id(topology),
        sorted(start.answers),
    )
    observe(base, start)
    return base


def observe(base: Base, poll: Poll, previous: Poll | None = None) -> None:
    """Record the members and quorums under which writes are acknowledged at a poll."""
    topology = poll.topology
    if previous is None or topology is not previous.topology:
        # The members of a lost region stay in the topology for a moment, but acknowledge nothing.
        serving = [member for member in topology.members if member.region in topology.regions]
        base.members |= {member.id: (member.name, member.region) for member in serving}
        for region in topology.regions:
            fewest = min(len(entry.owners) for entry in entries_of(topology, region))
            base.fewest_owners[region] = min(fewest, base.fewest_owners.get(region, fewest))
        current = {member.id for member in topology.members}
        for member in sorted(base.members.keys() - current - base.left_by.keys()):
            name, region = base.members[member]
            if region in topology.regions and last_state(topology, name) == "leaving":
                base.left_by[member] = topology.epoch
        machines = FailureDomains(topology.members)
        if machines.are_shared or base.machines is not None:
            base.machines = base.machines or MachineHistory()
            base.machines.on_topology(topology, machines)
    if base.machines is not None:
        base.machines.on_poll(topology, poll.cleared)
    base.started_after.update(each for each in poll.started_after if each[0] >= base.next_member)
    quorums = list(poll.lowest_w.items())
    if previous is None:
        quorums += [(bytes.fromhex(table["id"]), table["w"]) for table in poll.catalog.tables]
    for table_id, w in quorums:
        base.lowest_w[table_id] = min(w, base.lowest_w.get(table_id, w))


def can_improve(base: Base, poll: Poll) -> bool:
    """Return whether a new base would tolerate more failures than this one."""
    if base.losses != _losses(poll.topology):
        return True
    if poll.starting:
        return False
    if base.epoch != poll.topology.epoch:
        # While partitions move, a new base would soon be outdated, and helps only after failures.
        missing = _missing_members(base, poll)
        failures = len(missing) if base.machines is None else base.machines.count(missing)
        if not _is_moving(poll.topology) or failures > 1:
            return True
    return any(
        _can_read_more(base, member, answer) or not rules.is_present(member, base, poll)
        for member, answer in poll.answers.items()
    )


def _can_read_more(base: Base, member: int, answer: LogAnswer) -> bool:
    """A node that is still catching up after its crash has nothing to add to a base that read it.

    That can last until another node returns, and each new base may be a full copy.
    """
    still_restarted = {*base.restarted.get(member, ())}.intersection(answer.restarted)
    return not still_restarted.issuperset(base.unread.get(member, ()))


def _is_moving(topology: Topology) -> bool:
    return any(entry.others or entry.keepers for entry in topology.partitions)


def _lacks_members(base: Base) -> bool:
    """Return whether a base has not read all members that existed at its starting point."""
    unheard = base.members.keys() - base.responded
    return bool(base.unread) or any(member < base.next_member for member in unheard)


class _Replicas(NamedTuple):
    """The nodes of one region that may have acknowledged a write to one partition."""

    partition: int
    region: str
    owners: int  # The number of owners, which limits the quorums.
    holders: set[int]
    voters: set[int]  # The members of the Raft group. Empty outside the primary region.


class _Absences(NamedTuple):
    """The members whose writes may be missing at a poll."""

    missing: dict[int, GapCause]  # Their logs are not complete.
    unread: dict[int, set[int]]  # The partitions that the base has not read from each.
    unread_atomic: dict[int, set[int]]  # Those that it has not even read for atomic tables.
    undrained: dict[int, set[int]]  # The partitions whose Raft logs each has not applied.

    def lacking(self, partition: int) -> set[int]:
        return self.missing.keys() | _members_with(partition, self.unread)


class _Shortfall(NamedTuple):
    """A write quorum of one partition that may lie entirely among absent members."""

    partition: int
    quorum: int
    absent: set[int]


class Coverage:
    """Judges restore points by the bases that are still in use."""

    def __init__(self, bases: list[Base]) -> None:
        self.bases = bases  # Oldest first.
        self._topology: Topology | None = None
        self._assignments: dict[str, list[PartitionEntry]] = {}

    def judge(self, point: Poll, following: Poll) -> Verdict:
        """Return the best verdict of any base, and forget the bases that are no longer useful."""
        polls = rules.points_to_cover(point, following)
        ready = [base for base in self.bases if rules.base_precedes(base, point)]
        if not ready:
            return Verdict(None, GapCause.NO_BASE)
        verdicts = [(self._judge(base, polls), base) for base in reversed(ready)]
        verdict, best = max(
            verdicts, key=lambda each: (each[0].cause is None, len(each[0].complete_tables))
        )
        kept = [best, ready[-1]]
        if verdict.cause is not None:
            kept.append(ready[0])  # The nodes that an older base needs may return.
        elif _lacks_members(best):
            kept += ready[-2:]  # The previous base may tolerate a failure that this one does not.
        if ready[-1].epoch != point.topology.epoch or _is_moving(point.topology):
            # Several bases in a row can lack the members that are catching up during a move.
            kept += [base for base in ready if not _lacks_members(base)][-1:]
        self.bases = [base for base in self.bases if base in kept or base not in ready]
        return verdict

    def _judge(self, base: Base, polls: list[Poll]) -> Verdict:
        if base.losses != _losses(polls[-1].topology):
            return Verdict(None, GapCause.FAILOVER)
        verdicts = [self._judge_poll(base, poll) for poll in polls]
        gaps = [verdict for verdict in verdicts if verdict.cause is not None]
        if not gaps:
            return Verdict(base.id)
        complete = {*gaps[0].complete_tables} & {*gaps[-1].complete_tables}
        return replace(gaps[0], complete_tables=tuple(sorted(complete)))

    def _judge_poll(self, base: Base, poll: Poll) -> Verdict:
        absences = _absences_at(base, poll)
        if not any(absences):
            return Verdict(base.id)
        quorums = _write_quorums(base, poll)
        machines = base.machines or MachineHistory()
        cleared = machines.cleared_at(poll.topology, poll.cleared)
        shortfalls = []
        for replicas, quorum in product(self._replicas(base, poll.topology), set(quorums.values())):
            if quorum == MAJORITY:
                absent = _lacking_voters(replicas, absences, machines, poll)
            else:
                absent = _lacking_holders(replicas, absences, machines, quorum, cleared)
            if absent is not None:
                shortfalls.append(_Shortfall(replicas.partition, quorum, absent))
        return _verdict(base, poll, absences, quorums, shortfalls)

    def _replicas(self, base: Base, topology: Topology) -> Iterator[_Replicas]:
        primary = primary_region_of(topology.members, topology.voters)
        regions = {region for _, region in base.members.values()}
        if topology.epoch == base.epoch and regions == set(topology.regions):
            if topology is not self._topology:
                self._topology, self._assignments = topology, assignments_of(topology)
            for region, entries in self._assignments.items():
                for number, entry in enumerate(entries):
                    voters = {*entry.owners, *entry.others, *entry.keepers}
                    owners = min(len(entry.owners), len(entry.others or entry.owners))
                    voters = voters if region == primary else set()
                    yield _Replicas(number, region, owners, {*holders(entry)}, voters)
            return
        # Polls do not see every version of the topology, so any member of a region may have been
        # assigned to any partition. A member that no poll has seen may have been in any region.
        unseen = _unseen_members(base, topology)
        change = topology.home_change
        has_moved = primary != base.primary or (change is not None and change.epoch >= base.epoch)
        for region in sorted(regions):
            members = unseen | {each for each in base.members if base.members[each][1] == region}
            voters = members if has_moved or region == primary else set()
            owners = base.fewest_owners.get(region, 1)
            for number in range(topology.ring_size):
                yield _Replicas(number, region, owners, members, voters)


def _absences_at(base: Base, poll: Poll) -> _Absences:
    unread = {member: set(partitions) for member, partitions in base.unread.items()}
    unread_atomic = {each: unread[each].difference(base.restarted.get(each, ())) for each in unread}
    undrained = {
        member: pending
        for member, answer in poll.answers.items()
        if (pending := rules.undrained_partitions(answer))
    }
    return _Absences(_missing_members(base, poll), unread, unread_atomic, undrained)


def _members_with(partition: int, partitions_of: dict[int, set[int]]) -> set[int]:
    return {member for member, partitions in partitions_of.items() if partition in partitions}


def _lacking_voters(
    replicas: _Replicas, absences: _Absences, machines: MachineHistory, poll: Poll
) -> set[int] | None:
    """Return the absent members if they may be the only ones with an atomic write."""
    lacking = absences.missing.keys() | _members_with(replicas.partition, absences.unread_atomic)
    unusable = lacking | _members_with(replicas.partition, absences.undrained)
    absent, size = replicas.voters & unusable, replicas.owners // 2 + 1
    if len(absent) >= size and _owners_suffice(poll, replicas.partition, unusable):
        absent &= lacking
    return None if rules.has_quorum(machines.most_owners_among(absent), size) else absent


def _lacking_holders(
    replicas: _Replicas, absences: _Absences, machines: MachineHistory, w: int, cleared: set[int]
) -> set[int] | None:
    """Return the absent members if they may be the only ones with a write that ``w`` nodes have."""
    absent, size = replicas.holders & absences.lacking(replicas.partition), min(w, replicas.owners)
    spanned = min(size, machines.fewest.get(replicas.region, 0))
    is_covered = rules.has_quorum(len(absent), size) or (
        absent <= cleared and rules.has_quorum(machines.count(absent), spanned)
    )
    return None if is_covered else absent


def _verdict(
    base: Base, poll: Poll, absences: _Absences, quorums: dict[bytes, int], short: list[_Shortfall]
) -> Verdict:
    """Name the cause of a gap, the members that it is due to, and the tables that it spares."""
    blamed = {member for each in short for member in each.absent}
    if poll.lacks_settings or not quorums:
        # A missing node may be the only one that knows the settings of some table.
        blamed.update(absences.missing)
    if not blamed:
        return Verdict(base.id)
    causes = (
        dict.fromkeys(absences.undrained, GapCause.UNDRAINED)
        | dict.fromkeys(absences.unread, GapCause.NOT_IN_BASE)
        | absences.missing
    )
    failed = {each.quorum for each in short}
    # The nodes that wait for a missing one after their crash are not missing themselves.
    waiting = {member for member in base.restarted if member in poll.answers}
    named = blamed - (waiting - absences.missing.keys()) or blamed
    known = [base.members[member] for member in named if member in base.members]
    has_regions = len({region for _, region in base.members.values()}) > 1
    return Verdict(
        base.id,
        min([causes[member] for member in named], key=list(GapCause).index),
        tuple(sorted(name for name, _ in known)),
        tuple(sorted({region_name(region) for _, region in known if has_regions})),
        len({each.partition for each in short}) or poll.topology.ring_size,
        tuple(sorted(table for table, quorum in quorums.items() if quorum not in failed)),
    )


def _owners_suffice(poll: Poll, partition: int, unusable: set[int]) -> bool:
    """Return whether enough owners have applied their Raft logs to do without the other nodes.

    Every committed entry is on a majority of the owners, and during a cutover also on a majority of
    the last owners. Future and former owners often cannot apply their logs.
    """
    earlier, topology = poll.earlier_topology, poll.topology
    primary = primary_region_of(topology.members, topology.voters)
    if earlier is None or primary != primary_region_of(earlier.members, earlier.voters):
        return False
    entry = entries_of(topology, primary)[partition]
    earlier_owners = entries_of(earlier, primary)[partition].owners
    # A node that became an owner during the poll may have responded before it had the entries.
    applied = {
        member
        for member, answer in poll.answers.items()
        if member not in unusable
        and (member in earlier_owners or answer.first_epoch >= entry.epoch)
    }
    return any(
        rules.has_quorum(len({*owners} - applied), len(owners) // 2 + 1)
        for owners in (entry.owners, entry.last_owners or entry.owners)
    )


def _unseen_members(base: Base, topology: Topology) -> set[int]:
    """Return the members that have both joined and left between two polls."""
    return set(range(base.next_member, next_member_id(topology))) - base.members.keys()


def _missing_members(base: Base, poll: Poll) -> dict[int, GapCause]:
    missing = dict.fromkeys(_unseen_members(base, poll.topology), GapCause.MEMBERSHIP)
    for member in base.members:
        if rules.is_present(member, base, poll) or rules.has_no_writes(member, base, poll):
            continue
        if member in poll.absent:
            missing[member] = poll.absent[member]
        elif member >= base.next_member or member not in poll.answers:
            missing[member] = GapCause.MEMBERSHIP
        elif member in base.responded:
            missing[member] = GapCause.LOG_BROKEN
        else:
            missing[member] = GapCause.NOT_IN_BASE
    return missing


def _write_quorums(base: Base, poll: Poll) -> dict[bytes, int]:
    """Return the fewest nodes that have acknowledged a write since the base began, by table id."""
    tables = {bytes.fromhex(table["id"]): table for table in poll.catalog.tables}
    return {
        table_id: MAJORITY if table["resolution"] == "atomic" else base.lowest_w[table_id]
        for table_id, table in tables.items()
    }
