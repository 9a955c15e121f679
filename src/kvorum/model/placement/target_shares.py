"""Computes how many replicas each member and each zone should hold, but not which ones.

Each member gets a share that is proportional to its weight, subject to two rules: no member holds a
partition twice, and the owners of a partition are spread over as many zones as possible. The second
rule applies level by level. No zone has two owners of a partition while a zone with a spare member
has none, no zone has three while such a zone has one, and so on.

Machines (``model/cluster/machines.py``) add a third rule: no machine has two owners of a partition
while another has none. ``_zones_and_slots`` expresses it in terms of the first two.

All arithmetic uses integers, so that every machine computes the same plan.
"""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from kvorum.model.cluster.machines import failure_domains, zones_by_member
from kvorum.model.cluster.member import Member

# Replica counts in this module are fixed-point numbers, in which this value stands for 1.
UNIT: Final = 1 << 32


class ZoneShare(NamedTuple):
    """The members of one zone, and how many owners of each partition the zone must provide.

    The zone provides at least ``low`` owners of every partition. If the ``low`` values of all zones
    add up to less than ``n``, some zones provide ``high`` owners to make up the difference.
    """

    # Groups of members that may have only one owner of a partition among them. Most consist of a
    # single member. Members are indexes into the list of members.
    slots: list[list[int]]
    low: int
    high: int

    @property
    def members(self) -> list[int]:
        return [member for slot in self.slots for member in slot]


def _zones_and_slots(members: Sequence[Member], n: int) -> list[list[list[int]]]:
    """Return the slots (see ``ZoneShare``) of each zone, with the zones sorted by name.

    If the real zones cannot improve on a spread over machines, each machine counts as a zone. With
    ``n`` or more zones, the owners are on different machines anyway. Only in the remaining case
    does a zone have several owners that must be kept apart, so that each machine is one slot.
    """
    machine_of, zone_of = failure_domains(members), zones_by_member(members)
    machines, zones = len(set(machine_of.values())), len(set(zone_of.values()))
    is_shared = machines < len(members)
    are_machines_zones = is_shared and (zones == 1 or machines <= n)
    are_machines_slots = is_shared and not are_machines_zones and zones < n
    by_zone: dict[tuple[str, int], dict[int, list[int]]] = {}
    for index, member in enumerate(members):
        machine = machine_of[member.id]
        slots = by_zone.setdefault((zone_of[member.id], machine if are_machines_zones else 0), {})
        slots.setdefault(machine if are_machines_slots else member.id, []).append(index)
    return [list(by_zone[zone].values()) for zone in sorted(by_zone)]


def share_zones(members: Sequence[Member], n: int) -> tuple[list[ZoneShare], int]:
    """Work out how many of a partition's ``n`` owners each zone must provide.

    Returns the zones sorted by name, and the number of owners that are still needed after each zone
    has provided its minimum (``low``).
    """
    zones = _zones_and_slots(members, n)
    level = 0
    while level < n and sum(min(level + 1, len(slots)) for slots in zones) <= n:
        level += 1
    remainder = min(n, len(members)) - sum(min(level, len(slots)) for slots in zones)
    most = level + 1 if remainder else level
    shares = [ZoneShare(slots, min(level, len(slots)), min(most, len(slots))) for slots in zones]
    return shares, remainder


class ZoneRule:
    """Decides which zones may take another owner of a partition, and which have too many.

    Members and zones are represented by indexes.
    """

    def __init__(self, members: Sequence[Member], n: int) -> None:
        shares, self._remainder = share_zones(members, n)
        self.zone_of = [0] * len(members)  # The zone of each member.
        for zone, share in enumerate(shares):
            for member in share.members:
                self.zone_of[member] = zone
        self._low = [share.low for share in shares]
        self._high = [share.high for share in shares]
        # Whether there are at most ``n`` zones. If there are more, no zone ever has two owners of
        # the same partition.
        self._has_few_zones = len(shares) <= n
        # The slot of each member that shares its slot with others.
        self._shared_slots = {
            member: slot for share in shares for slot in share.slots if slot[1:] for member in slot
        }

    def excluded(self, owners: list[int]) -> list[int]:
        """Return the members that may not join ``owners``, whichever zones are open."""
        if not self._shared_slots:
            return owners
        return [member for owner in owners for member in self._shared_slots.get(owner, (owner,))]

    def crowded(self, owners: Sequence[int]) -> list[int]:
        """Return the owners in overrepresented zones, at least one of which must be removed.

        The result is empty if the list can be completed without removing an owner.
        """
        if self._shared_slots:
            for owner in owners:
                slot = self._shared_slots.get(owner, ())
                if len(together := [other for other in owners if other in slot]) > 1:
                    return together
        zone_of = self.zone_of
        zone_counts: dict[int, int] = {}
        for owner in owners:
            zone_counts[zone_of[owner]] = zone_counts.get(zone_of[owner], 0) + 1
        extra = 0
        for zone, count in zone_counts.items():
            if count > self._high[zone]:
                return [owner for owner in owners if zone_of[owner] == zone]
            extra += max(0, count - self._low[zone])
        if extra > self._remainder:
            return [
                owner for owner in owners if zone_counts[zone_of[owner]] > self._low[zone_of[owner]]
            ]
        return []

    def closed(self, owners: Sequence[int]) -> list[int]:
        """Return the zones that may not take another owner in addition to ``owners``.

        The list of owners must be incomplete, and must not have overrepresented zones.
        """
        if not self._has_few_zones:
            return [self.zone_of[owner] for owner in owners]
        zone_counts = [0] * len(self._low)
        for owner in owners:
            zone_counts[self.zone_of[owner]] += 1
        extra = sum(
            [max(0, count - low) for count, low in zip(zone_counts, self._low, strict=True)]
        )
        limits = self._high if extra < self._remainder else self._low
        return [zone for zone, count in enumerate(zone_counts) if count >= limits[zone]]


def fair_shares(
    members: Sequence[Member], n: int, partitions: int, held: Sequence[int] = ()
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
    slot_weights = [[sum([weights[m] for m in slot]) for slot in share.slots] for share in shares]

    def filled_to(level: int) -> list[int]:
        """Return the load of each zone when every member holds ``level`` per unit of weight."""
        filled = []
        for share, own_weights in zip(shares, slot_weights, strict=True):
            zone_load = sum(min(partitions * UNIT, level * weight) for weight in own_weights)
            zone_load = max(zone_load, share.low * partitions * UNIT)
            filled.append(min(zone_load, share.high * partitions * UNIT))
        return filled

    highest = partitions * UNIT
    by_zone = filled_to(
        _lowest_level(lambda level: sum(filled_to(level)) >= replicas * UNIT, highest)
    )
    in_zones = [sum([held[m] for m in share.members]) for share in shares]
    zone_targets = _round_to(
        by_zone, replicas, [share.high * partitions for share in shares], in_zones
    )
    targets = [0] * len(members)
    for share, own_weights, in_zone in zip(shares, slot_weights, zone_targets, strict=True):
        in_slots = [sum([held[m] for m in slot]) for slot in share.slots]
        slot_targets = _share_within(own_weights, in_zone, partitions, in_slots)
        for slot, in_slot in zip(share.slots, slot_targets, strict=True):
            within = _share_within(
                [weights[m] for m in slot], in_slot, partitions, [held[m] for m in slot]
            )
            for member, target in zip(slot, within, strict=True):
                targets[member] = target
    return targets


def _share_within(
    weights: Sequence[int], replicas: int, partitions: int, held: Sequence[int]
) -> list[int]:
    """Divide ``replicas`` among the slots of a zone, or the members of a slot."""
    if len(weights) == 1:
        return [replicas]
    cap = partitions * UNIT

    def shares_at(level: int) -> list[int]:
        return [min(cap, level * weight) for weight in weights]

    level = _lowest_level(lambda level: sum(shares_at(level)) >= replicas * UNIT, cap)
    return _round_to(shares_at(level), replicas, [partitions] * len(weights), held)


def _lowest_level(enough: Callable[[int], bool], high: int) -> int:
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
    exact_shares: Sequence[int], total: int, caps: Sequence[int], held: Sequence[int]
) -> list[int]:
    """Round fixed-point shares to integer replica counts that add up to ``total``.

    To avoid moving data, members that already hold the rounded-up number of replicas are rounded up
    first. Members with the largest fractions come next. The exact shares exceed ``total`` by less
    than one replica, so rounding all of them down never gives too many.
    """
    rounded = [share // UNIT for share in exact_shares]
    missing = total - sum(rounded)

    def urgency(i: int) -> tuple[bool, bool, int, int]:
        fraction = exact_shares[i] % UNIT
        return fraction == 0, held[i] <= rounded[i], -fraction, i

    order = sorted(range(len(exact_shares)), key=urgency)
    while missing > 0:
        for i in order:
            if missing > 0 and rounded[i] < caps[i]:
                rounded[i] += 1
                missing -= 1
    return rounded


def hash_pair(first: int, second: int) -> int:
    """Return a deterministic, pseudo-random 32-bit hash of two integers."""
    x = (first * 0x9E3779B1 + second * 0x85EBCA6B + 0x27D4EB2F) & 0xFFFFFFFF
    x = ((x ^ x >> 15) * 0x2C1B3C6D) & 0xFFFFFFFF
    x = ((x ^ x >> 12) * 0x297A2D39) & 0xFFFFFFFF
    return x ^ x >> 15
