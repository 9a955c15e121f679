"""Plans the next owners and fallback nodes of all partitions, moving as little data as possible.

A plan follows these rules, in order of priority (``validate.py`` checks them):

- Every partition has ``n`` owners, or all members if there are fewer than ``n``.
- The owners of a partition are spread over as many zones as possible, and then machines.
- Every member owns its fair share (``target_shares.py``), to within one replica.
- If any one member is lost, the first fallbacks share its load fairly (``fallbacks.py``).
- As few replicas as possible move.
- No member is the first owner of far more partitions than its share, because most requests go to
  the first owner. This would otherwise happen after nodes join a single-node cluster.

Members with too many replicas give some to members with too few, and nothing else moves. Fixed
hashes of partition and member select the replicas that move, independently of other moves. A plan
that is made while an earlier plan is half done therefore reaches the same result, and planning
again after a completed plan changes nothing.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Collection, Iterable, Sequence
from itertools import accumulate, chain
from typing import Final, NamedTuple

from msgspec.structs import replace

from kvorum.model.cluster.machines import failure_domains
from kvorum.model.cluster.member import Member
from kvorum.model.placement.fallbacks import FIXED_POINT_ONE, FallbackPlanner
from kvorum.model.placement.span_floor import SpanFloor
from kvorum.model.placement.target_shares import ZoneRule, fair_shares, hash_pair

LISTED_FALLBACKS: Final = 3  # The number of fallback nodes of each partition.
# A member or zone counts as large if it owns more than 1/_LARGE_DIVISOR of the partitions.
_LARGE_DIVISOR: Final = 4
# How many members are tried at random, weighted by their shares, before the search falls back to
# trying all members in index order.
_SAMPLE_ATTEMPTS: Final = 8


class PartitionPlacement(NamedTuple):
    """The owners and fallback nodes of one partition."""

    owners: tuple[int, ...]  # Member ids, in preference order.
    fallbacks: tuple[int, ...] = ()  # Member ids, in the order in which they replace owners.


def rebalance(
    members: Sequence[Member],
    n: int,
    present: Sequence[PartitionPlacement],
    gone: Collection[int] = (),
    copies: Sequence[Sequence[int]] = (),
    by_machine: bool = True,
) -> list[PartitionPlacement]:
    """Return the next placement of every partition.

    Members in ``gone`` are leaving or lost, and get no partitions. For a moving partition,
    ``present`` must contain the destination of the move. ``copies`` may list, for each partition,
    other members that still have its data. They are preferred as new owners, because no data has to
    be transferred to them. Without ``by_machine``, only the fallback nodes are spread over machines
    (see ``machine_spread.py``). The owners then stay on as many machines as they are, even if that
    leaves some members without their fair shares.
    """
    machine_of = failure_domains(_staying(members, gone))
    staying = _staying(members if by_machine else on_separate_machines(members), gone)
    assert staying, "a cluster cannot lose all its members"
    ids = [member.id for member in staying]
    index = {member: position for position, member in enumerate(ids)}
    owners = [[index.get(owner, -1) for owner in placed.owners] for placed in present]
    previous_holders = [
        [index[member_id] for member_id in member_list if member_id in index]
        for member_list in copies
    ]
    floor = None if by_machine else SpanFloor(members, ids, n, [one.owners for one in present])
    planner = _OwnerPlanner(staying, n, owners, previous_holders, floor)
    planner.move()
    if floor is not None and not all(
        floor.is_kept(number, [ids[owner] for owner in planned])
        for number, planned in enumerate(planner.owners)
    ):
        # The zones demand two owners on one machine, which only a plan by machine can avoid.
        return rebalance(members, n, present, gone, copies)
    # Skip this step for a new cluster, whose first owners are balanced by ``first_placement``.
    if present[0].owners:
        _balance_first_owners(planner.owners, planner.targets)
    fallback_count = min(LISTED_FALLBACKS, max(0, len(ids) - n))
    lists = [
        [index[member_id] for member_id in placed.fallbacks if member_id in index]
        for placed in present
    ]
    if fallback_count:
        fair = fair_shares(staying, n, len(present) * FIXED_POINT_ONE)
        FallbackPlanner(
            planner.rule.zone_of,
            [machine_of[member] for member in ids],
            planner.owners,
            planner.targets,
            fair,
            lists,
            fallback_count,
        ).choose()
    else:
        lists = [[] for _ in present]
    return [
        PartitionPlacement(
            tuple([ids[owner] for owner in member_list]),
            tuple([ids[member_id] for member_id in fallbacks]),
        )
        for member_list, fallbacks in zip(planner.owners, lists, strict=True)
    ]


def on_separate_machines(members: Sequence[Member]) -> list[Member]:
    """Return the members with a different host each, for a plan that disregards machines."""
    return [replace(member, host=f"host-{member.id}") for member in members]


def _balance_first_owners(placed: list[list[int]], replica_counts: list[int]) -> None:
    """Reorder each partition's owners, so that no member comes first far too often.

    If possible, no member is the first owner of more than 125% of its fair share of partitions.
    ``replica_counts`` has the number of replicas of each member. No data moves.
    """
    total = max(1, sum(replica_counts))
    fair = [max(1, len(placed) * count // total) for count in replica_counts]
    firsts = [0] * len(replica_counts)
    for owners in placed:
        firsts[owners[0]] += 1
    changed = True
    while changed:
        changed = False
        for owners in placed:
            first = owners[0]
            if 4 * firsts[first] <= 5 * fair[first] + 4:
                continue
            position = min(
                range(len(owners)),
                key=lambda position: (firsts[owners[position]] << 32) // fair[owners[position]],
            )
            other = owners[position]
            if firsts[other] < fair[other]:
                owners[0], owners[position] = other, first
                firsts[first] -= 1
                firsts[other] += 1
                changed = True


def first_placement(members: Sequence[Member], n: int, partitions: int) -> list[PartitionPlacement]:
    """Return the placement of the partitions of a new cluster.

    Every member is the first owner of its share of partitions, because most requests go to the
    first owner.
    """
    placements = rebalance(members, n, [PartitionPlacement(())] * partitions)
    replica_counts = dict.fromkeys([member.id for member in members], 0)
    for placed in placements:
        for owner in placed.owners:
            replica_counts[owner] += 1
    firsts = dict.fromkeys(replica_counts, 0)
    # Make two passes over the partitions. The second pass revises the choices for the early
    # partitions, which the first pass made without knowing the choices for the later ones.
    for is_second_pass in (False, True):
        for number, placed in enumerate(placements):
            owners = placed.owners
            firsts[owners[0]] -= is_second_pass
            loads = [
                (firsts[owner] + is_second_pass << 32) // replica_counts[owner] for owner in owners
            ]
            position = loads.index(min(loads))
            firsts[owners[position]] += 1
            placements[number] = placed._replace(owners=owners[position:] + owners[:position])
    return placements


def least_moves(
    members: Sequence[Member],
    n: int,
    present: Sequence[PartitionPlacement],
    gone: Collection[int] = (),
) -> int:
    """Return the minimum number of replicas that must move for all members to have a fair share."""
    staying = _staying(members, gone)
    replica_counts = dict.fromkeys([member.id for member in staying], 0)
    for placed in present:
        for owner in placed.owners:
            if owner in replica_counts:
                replica_counts[owner] += 1
    targets = fair_shares(staying, n, len(present), list(replica_counts.values()))
    return sum(
        [
            max(0, target - count)
            for target, count in zip(targets, replica_counts.values(), strict=True)
        ]
    )


def _staying(members: Sequence[Member], gone: Collection[int]) -> list[Member]:
    """Return the members that are not in ``gone``, sorted by id."""
    return sorted(
        [member for member in members if member.id not in gone], key=lambda member: member.id
    )


def _rotated(ordered: list[int], start: int) -> Iterable[int]:
    """Iterate over a sorted list, beginning at the first value >= ``start`` and wrapping around."""
    position = bisect_left(ordered, start)
    return chain(ordered[position:], ordered[:position]) if position else ordered


class _OwnerPlanner:
    """Reassigns owners until every member has its share. Members are represented by indexes."""

    def __init__(
        self,
        members: Sequence[Member],
        n: int,
        owners: list[list[int]],
        copies: list[list[int]],
        floor: SpanFloor | None,
    ) -> None:
        self._floor = floor
        # The extra element, at index -1, counts the replicas of members that are leaving or lost.
        replica_counts = [0] * (len(members) + 1)
        for partition_owners in owners:
            for owner in partition_owners:
                replica_counts[owner] += 1
        replica_counts.pop()
        self.targets = fair_shares(members, n, len(owners), replica_counts)
        self.rule = ZoneRule(members, n)
        self.owners = owners
        # The partitions that each member owns. These sets are filled in only if replicas have to be
        # moved indirectly, through other members.
        self._owned: list[dict[int, None]] = [{} for _ in members]
        self._wanted = min(n, len(members))  # The number of owners of each partition.
        # For each partition, the members that still have its data. Empty if unknown.
        self._copies = copies
        # How many replicas each member lacks. Negative if the member has too many.
        self.lacking = [
            target - count for target, count in zip(self.targets, replica_counts, strict=True)
        ]
        self._cumulative_targets = list(accumulate(self.targets))
        zones = max(self.rule.zone_of) + 1
        # For each zone, the members that lack replicas.
        self._underfilled: list[list[int]] = [[] for _ in range(zones)]
        self._underfilled_zones: list[int] = []
        self._zone_lacking = [0] * zones
        large = len(owners) // _LARGE_DIVISOR
        self._large_members = [
            member for member, target in enumerate(self.targets) if target > large
        ]
        in_zones = [0] * zones
        for member, target in enumerate(self.targets):
            in_zones[self.rule.zone_of[member]] += target
        self._large_zones = [zone for zone, target in enumerate(in_zones) if target > large]

    def move(self) -> None:
        """Give every partition its full number of owners, and every member its share."""
        incomplete = [
            number
            for number, members in enumerate(self.owners)
            if self._vacate_slots(number, members)
        ]
        for member, lacking in enumerate(self.lacking):
            self._zone_lacking[self.rule.zone_of[member]] += lacking
            if lacking > 0:
                self._underfilled[self.rule.zone_of[member]].append(member)
        self._underfilled_zones = [
            zone for zone, members in enumerate(self._underfilled) if members
        ]
        for done, partition in enumerate(incomplete):
            self._fill_slots(partition, len(incomplete) - done)
        if self._underfilled_zones:
            self._move_directly()
        if self._underfilled_zones:
            for partition, owners in enumerate(self.owners):
                for owner in owners:
                    self._owned[owner][partition] = None
            while self._underfilled_zones and self._move_along_chains():
                pass

    def _vacate_slots(self, partition: int, owners: list[int]) -> bool:
        """Remove owners from zones that have too many owners of this partition.

        Returns whether the owner list needs further work. A vacant slot is marked with -1, so that
        a new owner takes the position of the one it replaces.
        """
        remaining_owners = [owner for owner in owners if owner >= 0]
        while crowded := self.rule.crowded(remaining_owners):
            crowded.sort(key=lambda owner: hash_pair(partition, owner))
            removed = next(
                (candidate for candidate in crowded if self.lacking[candidate] < 0), crowded[0]
            )
            remaining_owners.remove(removed)
            owners[owners.index(removed)] = -1
            self.lacking[removed] += 1
        return len(remaining_owners) < self._wanted or len(owners) != len(remaining_owners)

    def _fill_slots(self, partition: int, remaining: int) -> None:
        """Fill the vacant owner slots of a partition, preferring members that lack replicas.

        ``remaining`` is the number of partitions that still have vacant slots, including this one.
        """
        owners = self.owners[partition]
        chosen = [owner for owner in owners if owner >= 0]
        while len(chosen) < self._wanted:
            receiver = self._pick_urgent_receiver(partition, chosen, remaining)
            if receiver < 0:
                receiver = self._pick_receiver(partition, chosen, len(chosen))
            if receiver < 0:
                receiver = self._pick_any_receiver(partition, chosen)
            self._count_received(receiver)
            chosen.append(receiver)
            if -1 in owners:
                owners[owners.index(-1)] = receiver
            else:
                owners.append(receiver)
        while -1 in owners:
            owners.remove(-1)

    def _excluded(self, partition: int, others: list[int]) -> list[int]:
        """Return the members that may not join ``others``, whichever zones are open."""
        excluded = self.rule.excluded(others)
        if self._floor is None:
            return excluded
        return excluded + self._floor.excluded(partition, others)

    def _pick_urgent_receiver(self, partition: int, others: list[int], remaining: int) -> int:
        """Return a member that must become an owner of this partition, or -1 if there is none.

        A member must join the owners ``others`` if the member or its zone could not reach its fair
        share without this partition. Only zones and members with large shares are checked, because
        those with small shares rarely get into this situation.
        """
        closed, excluded = self.rule.closed(others), self._excluded(partition, others)
        for zone in self._large_zones:
            if self._zone_lacking[zone] >= remaining and zone not in closed:
                for member in _rotated(
                    self._underfilled[zone], hash_pair(remaining, zone) % len(self.lacking)
                ):
                    if member not in excluded:
                        return member
        for member in self._large_members:
            if (
                self.lacking[member] >= remaining
                and member not in excluded
                and self.rule.zone_of[member] not in closed
            ):
                return member
        return -1

    def _move_directly(self) -> None:
        """Move replicas directly from members that have too many to members that have too few."""
        owned: dict[int, list[int]] = {
            member: [] for member, lacking in enumerate(self.lacking) if lacking < 0
        }
        for partition, owners in enumerate(self.owners):
            for owner in owners:
                if owner in owned:
                    owned[owner].append(partition)
        for donor, partitions in owned.items():
            hashes = {partition: hash_pair(partition, donor) for partition in partitions}
            partitions.sort(key=hashes.__getitem__)
            for partition in partitions:
                if self.lacking[donor] == 0 or not self._underfilled_zones:
                    break
                owners = self.owners[partition]
                others = [owner for owner in owners if owner != donor]
                receiver = self._pick_receiver(partition, others, donor, self.rule.zone_of[donor])
                if receiver >= 0:
                    owners[owners.index(donor)] = receiver
                    self._count_released(donor)
                    self._count_received(receiver)

    def _count_released(self, donor: int) -> None:
        """Update the counts after a member that had too many replicas gave one away."""
        self.lacking[donor] += 1
        self._zone_lacking[self.rule.zone_of[donor]] += 1

    def _count_received(self, receiver: int) -> None:
        """Update the counts after a member received a replica."""
        zone = self.rule.zone_of[receiver]
        self._zone_lacking[zone] -= 1
        self.lacking[receiver] -= 1
        if self.lacking[receiver] == 0:
            self._underfilled[zone].remove(receiver)
            if not self._underfilled[zone]:
                self._underfilled_zones.remove(zone)

    def _pick_receiver(
        self, partition: int, others: list[int], salt: int, source_zone: int = -1
    ) -> int:
        """Return a member that lacks replicas and is allowed to join the owners ``others``, or -1.

        A replica moves from ``source_zone`` to another zone only if ``source_zone`` has too many
        replicas and the other zone has too few.
        """
        zone_of, lacking, zone_lacking = self.rule.zone_of, self.lacking, self._zone_lacking
        must_stay_in_zone = source_zone >= 0 and zone_lacking[source_zone] >= 0
        closed, excluded = self.rule.closed(others), self._excluded(partition, others)

        def is_open(zone: int) -> bool:
            return zone == source_zone or (
                not must_stay_in_zone and zone_lacking[zone] > 0 and zone not in closed
            )

        for member in self._copies[partition] if self._copies else ():
            if lacking[member] > 0 and member not in excluded and is_open(zone_of[member]):
                return member
        sampled = 0
        for attempt in range(_SAMPLE_ATTEMPTS):
            hashed = hash_pair(partition << 4 | attempt, salt)
            sampled = bisect_right(
                self._cumulative_targets, hashed * self._cumulative_targets[-1] >> 32
            )
            if lacking[sampled] > 0 and sampled not in excluded and is_open(zone_of[sampled]):
                return sampled
        return self._next_underfilled(
            sampled, excluded, list(filter(is_open, self._underfilled_zones))
        )

    def _next_underfilled(self, start: int, excluded: list[int], zones: list[int]) -> int:
        """Return the next member in ``zones`` that lacks replicas and is not ``excluded``, or -1.

        The search begins at the member ``start`` and wraps around.
        """
        for zone in _rotated(zones, self.rule.zone_of[start]):
            for member in _rotated(self._underfilled[zone], start):
                if member not in excluded:
                    return member
        return -1

    def _pick_any_receiver(self, partition: int, others: list[int]) -> int:
        """Return the member that lacks the most replicas among those that may join ``others``.

        This is the last resort, so the member may already have its full share.
        """
        closed, excluded = self.rule.closed(others), self.rule.excluded(others)
        allowed = [
            member
            for member, zone in enumerate(self.rule.zone_of)
            if zone not in closed and member not in excluded
        ]
        crowding = self._excluded(partition, others)
        return min(
            [member for member in allowed if member not in crowding] or allowed,
            key=lambda member: (-self.lacking[member], hash_pair(partition, member)),
        )

    def _move_along_chains(self) -> bool:
        """Rebalance indirectly, where no direct move is allowed.

        A chain of moves leads from a member with too many replicas to a member with too few. Each
        member in between receives one partition and gives away another. Returns whether any chain
        was found.
        """
        found_chain = False
        # Members from which no chain of moves leads to a member that lacks replicas.
        dead_ends: dict[int, None] = {}
        for start in range(len(self.lacking)):
            while self.lacking[start] < 0 and start not in dead_ends and self._underfilled_zones:
                predecessors = {start: (-1, -1)}
                if self._search_chain(start, predecessors, dead_ends):
                    found_chain = True
                else:
                    dead_ends.update(dict.fromkeys(predecessors))
        return found_chain

    def _search_chain(
        self, start: int, predecessors: dict[int, tuple[int, int]], dead_ends: dict[int, None]
    ) -> bool:
        """Apply the shortest chain of moves from ``start`` to a member that lacks replicas.

        Returns False if there is no such chain.
        """
        unseen: dict[int, list[int]] = {}  # The unvisited members of each zone.
        for member, zone in enumerate(self.rule.zone_of):
            if member != start and member not in dead_ends:
                unseen.setdefault(zone, []).append(member)
        queue = [start]
        for donor in queue:  # Breadth-first search: the queue grows during the iteration.
            for partition in self._owned[donor]:
                others = [owner for owner in self.owners[partition] if owner != donor]
                closed, excluded = self.rule.closed(others), self._excluded(partition, others)
                zones = [zone for zone in self._underfilled_zones if zone not in closed]
                receiver = self._next_underfilled(donor, excluded, zones)
                if receiver >= 0:
                    predecessors[receiver] = (partition, donor)
                    self._apply_chain(predecessors, receiver)
                    return True
                for zone in [zone for zone in unseen if zone not in closed]:
                    for member in [
                        candidate for candidate in unseen[zone] if candidate not in excluded
                    ]:
                        predecessors[member] = (partition, donor)
                        queue.append(member)
                    unseen[zone] = [member for member in unseen[zone] if member in excluded]
                    if not unseen[zone]:
                        del unseen[zone]
        return False

    def _apply_chain(self, predecessors: dict[int, tuple[int, int]], receiver: int) -> None:
        """Apply a chain of moves, in which every member gives one partition to the next member."""
        self._count_received(receiver)
        partition, donor = predecessors[receiver]
        while donor >= 0:
            owners = self.owners[partition]
            owners[owners.index(donor)] = receiver
            del self._owned[donor][partition]
            self._owned[receiver][partition] = None
            receiver = donor
            partition, donor = predecessors[receiver]
        self._count_released(receiver)
