"""Computes how many replicas each member and each zone should hold, but not which ones.

Each member gets a share that is proportional to its weight, subject to two rules: no member holds a
partition twice, and the owners of a partition are spread over as many zones as possible. The second
rule applies level by level. No zone has two owners of a partition while a zone with a spare member
has none, no zone has three while such a zone has one, and so on.

All arithmetic uses integers, so that every machine computes the same plan.
"""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from kvorum.model.cluster.topology import Member

UNIT: Final = 1 << 32  # The fixed-point representation of one replica in this module.


class ZoneShare(NamedTuple):
    """The members of one zone, and how many owners of each partition the zone must provide.

    The zone provides ``low`` owners, or ``high`` for a partition for which it takes one of the
    owners that remain after all zones have provided ``low``.
    """

    members: list[int]  # Indexes into the list of members.
    low: int
    high: int


def share_zones(members: "Sequence[Member]", n: int) -> tuple[list[ZoneShare], int]:
    """Return the zones sorted by name, and the number of owners that remain beyond
    their ``low``.
    """
    by_zone: dict[str, list[int]] = {}
    for index, member in enumerate(members):
        by_zone.setdefault(member.zone, []).append(index)
    level = 0
    while level < n and sum(min(level + 1, len(each)) for each in by_zone.values()) <= n:
        level += 1
    lows = {zone: min(level, len(each)) for zone, each in by_zone.items()}
    remainder = min(n, len(members)) - sum(lows.values())
    most = level + 1 if remainder else level
    shares = [
        ZoneShare(by_zone[zone], lows[zone], min(most, len(by_zone[zone])))
        for zone in sorted(by_zone)
    ]
    return shares, remainder


class ZoneRule:
    """Decides which zones may take another owner of a partition, and which have too many.

    Members and zones are represented by indexes.
    """

    __slots__ = ("_few", "_high", "_low", "_remainder", "of")

    def __init__(self, members: "Sequence[Member]", n: int) -> None:
        shares, self._remainder = share_zones(members, n)
        self.of = [0] * len(members)  # The zone of each member.
        for zone, share in enumerate(shares):
            for member in share.members:
                self.of[member] = zone
        self._low = [share.low for share in shares]
        self._high = [share.high for share in shares]
        # With more than ``n`` zones, no zone ever has two owners of a partition.
        self._few = len(shares) <= n

    def crowded(self, owners: Sequence[int]) -> list[int]:
        """Return the owners in overrepresented zones, at least one of which must be removed.

        The result is empty if the list can be completed without removing an owner.
        """
        of = self.of
        held: dict[int, int] = {}
        for owner in owners:
            held[of[owner]] = held.get(of[owner], 0) + 1
        extra = 0
        for zone, count in held.items():
            if count > self._high[zone]:
                return [owner for owner in owners if of[owner] == zone]
            extra += max(0, count - self._low[zone])
        if extra > self._remainder:
            return [owner for owner in owners if held[of[owner]] > self._low[of[owner]]]
        return []

    def closed(self, owners: Sequence[int]) -> list[int]:
        """Return the zones that may not take another owner in addition to ``owners``.

        The list of owners must be incomplete, and must not have overrepresented zones.
        """
        if not self._few:
            return [self.of[owner] for owner in owners]
        held = [0] * len(self._low)
        for owner in owners:
            held[self.of[owner]] += 1
        extra = sum([max(0, count - low) for count, low in zip(held, self._low, strict=True)])
        most = self._high if extra < self._remainder else self._low
        return [zone for zone, count in enumerate(held) if count >= most[zone]]


def fair_shares(
    members: "Sequence[Member]", n: int, partitions: int, held: Sequence[int] = ()
) -> list[int]:
    """Return how many replicas each member should hold.

    The shares are max-min fair: within the rules, no member's share per unit of weight can be
    raised at the expense of a member that has more. ``held`` has the current replica counts.
    Members that already hold the extra replica are rounded up first, so that rounding alone never
    moves data.
    """
    held = held or [0] * len(members)
    weights = [member.weight for member in members]
    shares, _ = share_zones(members, n)
    replicas = min(n, len(members)) * partitions

    def filled_to(level: int) -> list[int]:
        """Return the load of each zone when every member holds ``level`` per unit of weight."""
        filled = []
        for share in shares:
            wish = sum(min(partitions * UNIT, level * weights[m]) for m in share.members)
            wish = max(wish, share.low * partitions * UNIT)
            filled.append(min(wish, share.high * partitions * UNIT))
        return filled

    highest = partitions * UNIT
    by_zone = filled_to(_lowest(lambda level: sum(filled_to(level)) >= replicas * UNIT, highest))
    in_zones = [sum([held[m] for m in share.members]) for share in shares]
    whole = _round_to(by_zone, replicas, [share.high * partitions for share in shares], in_zones)
    targets = [0] * len(members)
    for share, in_zone in zip(shares, whole, strict=True):
        own_weights = [weights[m] for m in share.members]
        within = _share_within(own_weights, in_zone, partitions, [held[m] for m in share.members])
        for member, target in zip(share.members, within, strict=True):
            targets[member] = target
    return targets


def _share_within(
    weights: Sequence[int], replicas: int, partitions: int, held: Sequence[int]
) -> list[int]:
    """Divide ``replicas`` among the members of one zone, and return their shares."""
    cap = partitions * UNIT

    def wishes(level: int) -> list[int]:
        return [min(cap, level * weight) for weight in weights]

    level = _lowest(lambda level: sum(wishes(level)) >= replicas * UNIT, cap)
    return _round_to(wishes(level), replicas, [partitions] * len(weights), held)


def _lowest(enough: Callable[[int], bool], high: int) -> int:
    """Return the lowest level that satisfies ``enough``, by binary search.

    ``high`` must satisfy it.
    """
    low = 0
    while low < high:
        middle = (low + high) // 2
        if enough(middle):
            high = middle
        else:
            low = middle + 1
    return low


def _round_to(
    wishes: Sequence[int], total: int, caps: Sequence[int], held: Sequence[int]
) -> list[int]:
    """Round fixed-point shares to integer replica counts that add up to ``total``.

    Members that already hold the extra replica are rounded up first, then those with the largest
    fraction. The exact shares exceed ``total`` by less than one replica, so rounding all of them
    down never gives too many.
    """
    whole = [wish // UNIT for wish in wishes]
    missing = total - sum(whole)

    def urgency(i: int) -> tuple[bool, bool, int, int]:
        rest = wishes[i] % UNIT
        return rest == 0, held[i] <= whole[i], -rest, i

    order = sorted(range(len(wishes)), key=urgency)
    while missing > 0:
        for i in order:
            if missing > 0 and whole[i] < caps[i]:
                whole[i] += 1
                missing -= 1
    return whole


def draw(one: int, other: int) -> int:
    """Return a deterministic, pseudo-random 32-bit hash of two integers."""
    x = (one * 0x9E3779B1 + other * 0x85EBCA6B + 0x27D4EB2F) & 0xFFFFFFFF
    x = ((x ^ x >> 15) * 0x2C1B3C6D) & 0xFFFFFFFF
    x = ((x ^ x >> 12) * 0x297A2D39) & 0xFFFFFFFF
    return x ^ x >> 15
