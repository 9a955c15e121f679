"""Plans the next owners and fallback nodes of all partitions, moving as little data as possible.

A plan follows these rules, in order of priority (``validate.py`` checks them):

- Every partition has ``n`` owners, or all members if there are fewer than ``n``.
- The owners of a partition are spread over as many zones as possible.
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
from typing import TYPE_CHECKING, Final, NamedTuple

from kvorum.model.placement.fallbacks import FINE, Fallbacks
from kvorum.model.placement.target_shares import ZoneRule, draw, fair_shares

if TYPE_CHECKING:
    from kvorum.model.cluster.topology import Member

LISTED_FALLBACKS: Final = 3  # The number of fallback nodes of each partition.
# A member or zone counts as large if it owns more than 1/_LARGE_DIVISOR of the partitions.
_LARGE: Final = 4
# How many members are sampled by share before the search continues in index order.
_DRAWS: Final = 8


class Placed(NamedTuple):
    """The owners and fallback nodes of one partition."""

    owners: tuple[int, ...]  # Member ids, in preference order.
    fallbacks: tuple[int, ...] = ()  # Member ids, in the order in which they replace owners.


def rebalance(
    members: "Sequence[Member]",
    n: int,
    present: Sequence[Placed],
    gone: Collection[int] = (),
    copies: Sequence[Sequence[int]] = (),
) -> list[Placed]:
    """Return the next placement of every partition.

    Members in ``gone`` are leaving or lost, and get no partitions. For a moving partition,
    ``present`` must contain the destination of the move. ``copies`` may list, for each partition,
    other members that still have its data. They are preferred as new owners, because no data has to
    be transferred to them.
    """
    staying = _staying(members, gone)
    assert staying, "a cluster cannot lose all its members"
    ids = [member.id for member in staying]
    index = {member: at for at, member in enumerate(ids)}
    owners = [[index.get(owner, -1) for owner in placed.owners] for placed in present]
    kept = [[index[each] for each in some if each in index] for some in copies]
    mover = _Mover(staying, n, owners, kept)
    mover.move()
    # For a new cluster, ``first_placement`` balances the first owners instead.
    if present[0].owners:
        _share_firsts(mover.owners, mover.targets)
    wanted = min(LISTED_FALLBACKS, max(0, len(ids) - n))
    lists = [[index[each] for each in placed.fallbacks if each in index] for placed in present]
    if wanted:
        fair = fair_shares(staying, n, len(present) * FINE)
        Fallbacks(mover.rule.of, mover.owners, mover.targets, fair, lists, wanted).choose()
    else:
        lists = [[] for _ in present]
    return [
        Placed(tuple([ids[owner] for owner in some]), tuple([ids[each] for each in others]))
        for some, others in zip(mover.owners, lists, strict=True)
    ]


def _share_firsts(placed: list[list[int]], held: list[int]) -> None:
    """Reorder owners so that first owners exceed their share by at most a quarter, if possible.

    ``replica_counts`` has the number of replicas of each member. No data moves.
    """
    total = max(1, sum(held))
    fair = [max(1, len(placed) * each // total) for each in held]
    firsts = [0] * len(held)
    for owners in placed:
        firsts[owners[0]] += 1
    changed = True
    while changed:
        changed = False
        for owners in placed:
            first = owners[0]
            if 4 * firsts[first] <= 5 * fair[first] + 4:
                continue
            at = min(
                range(len(owners)), key=lambda at: (firsts[owners[at]] << 32) // fair[owners[at]]
            )
            other = owners[at]
            if firsts[other] < fair[other]:
                owners[0], owners[at] = other, first
                firsts[first] -= 1
                firsts[other] += 1
                changed = True


def first_placement(members: "Sequence[Member]", n: int, partitions: int) -> list[Placed]:
    """Return the placement of the partitions of a new cluster.

    Every member is the first owner of its share of partitions, because most requests go to the
    first owner.
    """
    placements = rebalance(members, n, [Placed(())] * partitions)
    held = dict.fromkeys([member.id for member in members], 0)
    for placed in placements:
        for owner in placed.owners:
            held[owner] += 1
    firsts = dict.fromkeys(held, 0)
    # A second pass revises the early choices, which were made before the later ones were known.
    for is_again in (False, True):
        for number, placed in enumerate(placements):
            owners = placed.owners
            firsts[owners[0]] -= is_again
            loads = [(firsts[owner] + is_again << 32) // held[owner] for owner in owners]
            at = loads.index(min(loads))
            firsts[owners[at]] += 1
            placements[number] = placed._replace(owners=owners[at:] + owners[:at])
    return placements


def least_moves(
    members: "Sequence[Member]", n: int, present: Sequence[Placed], gone: Collection[int] = ()
) -> int:
    """Return the minimum number of replicas that must move for all members to have a fair share."""
    staying = _staying(members, gone)
    held = dict.fromkeys([member.id for member in staying], 0)
    for placed in present:
        for owner in placed.owners:
            if owner in held:
                held[owner] += 1
    targets = fair_shares(staying, n, len(present), list(held.values()))
    return sum([max(0, want - has) for want, has in zip(targets, held.values(), strict=True)])


def _staying(members: "Sequence[Member]", gone: Collection[int]) -> "list[Member]":
    """Return the members that are not in ``gone``, sorted by id."""
    return sorted([each for each in members if each.id not in gone], key=lambda each: each.id)


def _from(ordered: list[int], start: int) -> Iterable[int]:
    """Iterate over a sorted list, beginning at the first value >= ``start`` and wrapping around."""
    at = bisect_left(ordered, start)
    return chain(ordered[at:], ordered[:at]) if at else ordered


class _Mover:
    """Reassigns owners until every member has its share. Members are represented by indexes."""

    __slots__ = (
        "_copies", "_large_members", "_large_zones", "_needy", "_needy_zones", "_owned", "_scale",
        "_wanted", "_zone_lacking", "lacking", "owners", "rule", "targets",
    )  # fmt: skip

    def __init__(
        self, members: "Sequence[Member]", n: int, owners: list[list[int]], copies: list[list[int]]
    ) -> None:
        # The extra element, at index -1, counts owners that are gone.
        held = [0] * (len(members) + 1)
        for some in owners:
            for owner in some:
                held[owner] += 1
        held.pop()
        self.targets = fair_shares(members, n, len(owners), held)
        self.rule = ZoneRule(members, n)
        self.owners = owners
        # The partitions of each member. Only filled when chains of moves are needed.
        self._owned: list[dict[int, None]] = [{} for _ in members]
        self._wanted = min(n, len(members))  # The number of owners of each partition.
        # For each partition, the members that still have its data. Empty if unknown.
        self._copies = copies
        # How many replicas each member lacks. Negative if the member has too many.
        self.lacking = [want - has for want, has in zip(self.targets, held, strict=True)]
        self._scale = list(accumulate(self.targets))
        zones = max(self.rule.of) + 1
        # For each zone, the members that lack replicas.
        self._needy: list[list[int]] = [[] for _ in range(zones)]
        self._needy_zones: list[int] = []
        self._zone_lacking = [0] * zones
        large = len(owners) // _LARGE
        self._large_members = [member for member, want in enumerate(self.targets) if want > large]
        in_zones = [0] * zones
        for member, want in enumerate(self.targets):
            in_zones[self.rule.of[member]] += want
        self._large_zones = [zone for zone, want in enumerate(in_zones) if want > large]

    def move(self) -> None:
        """Give every partition its full number of owners, and every member its share."""
        incomplete = [at for at, some in enumerate(self.owners) if self._clear(at, some)]
        for member, lacking in enumerate(self.lacking):
            self._zone_lacking[self.rule.of[member]] += lacking
            if lacking > 0:
                self._needy[self.rule.of[member]].append(member)
        self._needy_zones = [zone for zone, some in enumerate(self._needy) if some]
        for done, partition in enumerate(incomplete):
            self._complete(partition, len(incomplete) - done)
        if self._needy_zones:
            self._level()
        if self._needy_zones:
            for partition, owners in enumerate(self.owners):
                for owner in owners:
                    self._owned[owner][partition] = None
            while self._needy_zones and self._pass_along():
                pass

    def _clear(self, partition: int, owners: list[int]) -> bool:
        """Vacate the slots of owners that break the zone rule. Return whether the list needs work.

        A vacant slot is marked with -1, so that a new owner takes the position of the one it
        replaces.
        """
        there = [owner for owner in owners if owner >= 0]
        while crowded := self.rule.crowded(there):
            crowded.sort(key=lambda owner: draw(partition, owner))
            leaves = next((each for each in crowded if self.lacking[each] < 0), crowded[0])
            there.remove(leaves)
            owners[owners.index(leaves)] = -1
            self.lacking[leaves] += 1
        return len(there) < self._wanted or len(owners) != len(there)

    def _complete(self, partition: int, left: int) -> None:
        """Fill the vacant owner slots of a partition, preferring members that lack replicas.

        ``remaining`` is the number of partitions that still have vacant slots, including this one.
        """
        owners = self.owners[partition]
        there = [owner for owner in owners if owner >= 0]
        while len(there) < self._wanted:
            taker = self._urgent(there, left)
            if taker < 0:
                taker = self._taker(partition, there, len(there))
            if taker < 0:
                taker = self._anybody(partition, there)
            self._give(taker)
            there.append(taker)
            if -1 in owners:
                owners[owners.index(-1)] = taker
            else:
                owners.append(taker)
        while -1 in owners:
            owners.remove(-1)

    def _urgent(self, others: list[int], left: int) -> int:
        """Return a member that must join ``others`` for it or its zone to reach its share, or -1.

        Only large zones and members are checked, because small ones rarely get into this situation.
        """
        closed = self.rule.closed(others)
        for zone in self._large_zones:
            if self._zone_lacking[zone] >= left and zone not in closed:
                for member in _from(self._needy[zone], draw(left, zone) % len(self.lacking)):
                    if member not in others:
                        return member
        for member in self._large_members:
            if (
                self.lacking[member] >= left
                and member not in others
                and self.rule.of[member] not in closed
            ):
                return member
        return -1

    def _level(self) -> None:
        """Move replicas directly from members that have too many to members that have too few."""
        owned: dict[int, list[int]] = {
            member: [] for member, lacking in enumerate(self.lacking) if lacking < 0
        }
        for partition, owners in enumerate(self.owners):
            for owner in owners:
                if owner in owned:
                    owned[owner].append(partition)
        for giver, partitions in owned.items():
            drawn = {partition: draw(partition, giver) for partition in partitions}
            partitions.sort(key=drawn.__getitem__)
            for partition in partitions:
                if self.lacking[giver] == 0 or not self._needy_zones:
                    break
                owners = self.owners[partition]
                others = [owner for owner in owners if owner != giver]
                taker = self._taker(partition, others, giver, self.rule.of[giver])
                if taker >= 0:
                    owners[owners.index(giver)] = taker
                    self._release(giver)
                    self._give(taker)

    def _release(self, giver: int) -> None:
        """Update the counts after a member that had too many replicas gave one away."""
        self.lacking[giver] += 1
        self._zone_lacking[self.rule.of[giver]] += 1

    def _give(self, taker: int) -> None:
        """Update the counts after a member received a replica."""
        zone = self.rule.of[taker]
        self._zone_lacking[zone] -= 1
        self.lacking[taker] -= 1
        if self.lacking[taker] == 0:
            self._needy[zone].remove(taker)
            if not self._needy[zone]:
                self._needy_zones.remove(zone)

    def _taker(self, partition: int, others: list[int], salt: int, home: int = -1) -> int:
        """Return a member that lacks replicas and may join the owners ``others``, or -1.

        A replica leaves ``source_zone`` only if that zone has too many, and moves only to a zone
        that has too few.
        """
        zone_of, lacking, zone_lacking = self.rule.of, self.lacking, self._zone_lacking
        stays = home >= 0 and zone_lacking[home] >= 0
        closed = self.rule.closed(others)

        def is_open(zone: int) -> bool:
            return zone == home or (not stays and zone_lacking[zone] > 0 and zone not in closed)

        for member in self._copies[partition] if self._copies else ():
            if lacking[member] > 0 and member not in others and is_open(zone_of[member]):
                return member
        drawn = 0
        for attempt in range(_DRAWS):
            chance = draw(partition << 4 | attempt, salt)
            drawn = bisect_right(self._scale, chance * self._scale[-1] >> 32)
            if lacking[drawn] > 0 and drawn not in others and is_open(zone_of[drawn]):
                return drawn
        return self._next_needy(drawn, others, list(filter(is_open, self._needy_zones)))

    def _next_needy(self, start: int, others: list[int], zones: list[int]) -> int:
        """Return the next member in ``zones`` that lacks replicas and is not in ``others``, or -1.

        The search begins at the member ``start`` and wraps around.
        """
        for zone in _from(zones, self.rule.of[start]):
            for member in _from(self._needy[zone], start):
                if member not in others:
                    return member
        return -1

    def _anybody(self, partition: int, others: list[int]) -> int:
        """Return the member that lacks the most replicas among those that may join ``others``.

        This is the last resort, so the member may already have its full share.
        """
        closed = self.rule.closed(others)
        return min(
            [
                member
                for member, zone in enumerate(self.rule.of)
                if zone not in closed and member not in others
            ],
            key=lambda member: (-self.lacking[member], draw(partition, member)),
        )

    def _pass_along(self) -> bool:
        """Move replicas from members with too many to members with too few through chains of moves.

        Each intermediate member of a chain receives one partition and gives away another. Returns
        whether any chain was found.
        """
        brought = False
        # Members from which no chain reaches a member that lacks replicas.
        hopeless: dict[int, None] = {}
        for start in range(len(self.lacking)):
            while self.lacking[start] < 0 and start not in hopeless and self._needy_zones:
                came = {start: (-1, -1)}
                if self._search(start, came, hopeless):
                    brought = True
                else:
                    hopeless.update(dict.fromkeys(came))
        return brought

    def _search(
        self, start: int, came: dict[int, tuple[int, int]], hopeless: dict[int, None]
    ) -> bool:
        """Find the shortest chain from ``start`` and apply it. Return whether one exists."""
        unseen: dict[int, list[int]] = {}  # The unvisited members of each zone.
        for member, zone in enumerate(self.rule.of):
            if member != start and member not in hopeless:
                unseen.setdefault(zone, []).append(member)
        queue = [start]
        for giver in queue:  # Breadth-first search: the queue grows during the iteration.
            for partition in self._owned[giver]:
                others = [owner for owner in self.owners[partition] if owner != giver]
                closed = self.rule.closed(others)
                zones = [zone for zone in self._needy_zones if zone not in closed]
                taker = self._next_needy(giver, others, zones)
                if taker >= 0:
                    came[taker] = (partition, giver)
                    self._follow(came, taker)
                    return True
                for zone in [zone for zone in unseen if zone not in closed]:
                    for member in [each for each in unseen[zone] if each not in others]:
                        came[member] = (partition, giver)
                        queue.append(member)
                    unseen[zone] = [each for each in unseen[zone] if each in others]
                    if not unseen[zone]:
                        del unseen[zone]
        return False

    def _follow(self, came: dict[int, tuple[int, int]], taker: int) -> None:
        """Apply a chain of moves, in which every member gives one partition to the next member."""
        self._give(taker)
        partition, giver = came[taker]
        while giver >= 0:
            owners = self.owners[partition]
            owners[owners.index(giver)] = taker
            del self._owned[giver][partition]
            self._owned[taker][partition] = None
            taker = giver
            partition, giver = came[taker]
        self._release(taker)
