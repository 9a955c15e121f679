"""Chooses the fallback nodes of all partitions, and keeps existing choices where possible.

While an owner is unavailable, the first fallback of each of its partitions receives its writes. The
first fallbacks of any one owner's partitions must therefore spread that owner's load fairly over
the other members. If this leaves a choice, a list is extended with a member of the zone that is
least represented in it, as in the ring walk of format 1 (``derived_fallbacks.py``).

Replacing a fallback is cheap but not free, because the old fallback must hand over its hints. A
first fallback is therefore replaced only if it would be overloaded after the loss of an owner or is
in an overrepresented zone, and a better candidate exists.

A put uses no fallback on the machine of another owner (``protocol/requests/replica_set.py``). If
nodes share machines, the later fallbacks are therefore on the machines that are least represented
in the list. With three machines, a partition thus has one fallback on each.
"""

from bisect import bisect_right
from collections.abc import Sequence
from itertools import accumulate, chain
from typing import Final

from kvorum.model.placement.target_shares import hash_pair

# Replica counts in this module are fixed-point numbers, in which this value stands for 1.
FIXED_POINT_ONE: Final = 1 << 10
# The margin by which a member may exceed its fair load when another member fails, in thousandths of
# that load.
_SLACK_PERMILLE: Final = 20
# The number of members that are sampled as candidates when a fallback node is chosen.
_SAMPLE_SIZE: Final = 12


class FallbackPlanner:
    """Chooses the fallback nodes for one plan. Members and zones are represented by indexes.

    ``machine_of`` has a number that is equal for the members of one machine.

    ``fair`` has each member's fair share as a fixed-point number, and ``load`` has the number of
    replicas that it owns. ``lists`` has the current fallbacks of each partition, and is updated in
    place to ``wanted`` fallbacks each.
    """

    def __init__(
        self,
        zone_of: Sequence[int],
        machine_of: Sequence[int],
        owners: Sequence[Sequence[int]],
        load: Sequence[int],
        fair: Sequence[int],
        lists: list[list[int]],
        wanted: int,
    ) -> None:
        self._members = len(zone_of)
        self._zone_of = zone_of
        self._in_zone: list[list[int]] = [[] for _ in range(max(zone_of) + 1)]
        for member, zone in enumerate(zone_of):
            self._in_zone[zone].append(member)
        self._machine_of = machine_of
        self._on_machine: dict[int, list[int]] = {}
        for member, machine in enumerate(machine_of):
            self._on_machine.setdefault(machine, []).append(member)
        self._owners = owners
        self._load = load
        self._fair = fair
        total = sum(fair)
        # For each member, the factor (in fixed point) by which the load of the other members may
        # grow if that member fails.
        self._after_loss = [
            total * FIXED_POINT_ONE * (1000 + _SLACK_PERMILLE) // (1000 * max(1, total - share))
            for share in fair
        ]
        self._cumulative_shares = list(accumulate([max(1, share) for share in fair]))
        # The number of partitions for each pair of owner and first fallback.
        self._takeover_counts: dict[int, int] = {}
        self._wanted = wanted
        self.lists = lists

    def choose(self) -> None:
        """Fill all fallback lists, then improve their first entries until nothing changes."""
        for partition, owners in enumerate(self._owners):
            self._complete(partition, owners)
            self._count(owners, self.lists[partition][0], 1)
        are_machines_shared = len(self._on_machine) < self._members
        improved = True
        while improved:
            improved = False
            for partition, owners in enumerate(self._owners):
                if are_machines_shared:
                    self._spread_over_machines(partition, owners)
                if self._improve(partition, owners):
                    improved = True

    def _spread_over_machines(self, partition: int, owners: Sequence[int]) -> None:
        """Replace each later fallback whose machine is not among the least represented ones."""
        listed, machine_of = self.lists[partition], self._machine_of
        spare = listed[1:]
        for position in range(1, len(listed)):
            chosen = [*owners, *listed[:position]]
            machines = self._open_machines(chosen, listed[:position])
            member = next((one for one in spare if machine_of[one] in machines), -1)
            if member < 0:
                members = [
                    one for machine in machines for one in self._on_machine[machine]
                    if one not in chosen
                ]  # fmt: skip
                closed = self._closed_zones(chosen)
                members = [one for one in members if self._zone_of[one] not in closed] or members
                member = members[hash_pair(partition, position) % len(members)]
            else:
                spare.remove(member)
            listed[position] = member

    def _open_machines(self, chosen: list[int], fallbacks: list[int]) -> list[int]:
        """Return the machines with an unused member that have the fewest members in ``chosen``.

        Among those, machines without a fallback node take precedence.
        """
        counts = dict.fromkeys(self._on_machine, 0)
        for member in chosen:
            counts[self._machine_of[member]] += 1
        unused = [one for one, count in counts.items() if count < len(self._on_machine[one])]
        least = min([counts[machine] for machine in unused])
        machines = [machine for machine in unused if counts[machine] == least]
        taken = [self._machine_of[member] for member in fallbacks]
        return [machine for machine in machines if machine not in taken] or machines

    def _complete(self, partition: int, owners: Sequence[int]) -> None:
        """Remove a partition's owners from its fallback list, and adjust the list's length."""
        listed = [member for member in self.lists[partition] if member not in owners][
            : self._wanted
        ]
        while len(listed) < self._wanted:
            listed.append(self._pick(partition, [*owners, *listed]))
        self.lists[partition] = listed

    def _pick(self, partition: int, chosen: list[int]) -> int:
        """Return a member to append to the preference list ``chosen``, from a least-used zone."""
        closed = self._closed_zones(chosen)
        for member in self._sample(partition):
            if self._zone_of[member] not in closed and member not in chosen:
                return member
        hashed = hash_pair(partition, len(chosen))
        zones = len(self._in_zone)
        order = chain(range(hashed % zones, zones), range(hashed % zones))
        members = self._in_zone[next(zone for zone in order if zone not in closed)]
        start = hashed % len(members)
        # This always finds a member, because zones whose members are all in the list have been
        # excluded.
        return next(
            candidate for candidate in members[start:] + members[:start] if candidate not in chosen
        )

    def _sample(self, partition: int) -> list[int]:
        """Return a deterministic sample of members for a partition, weighted by their shares."""
        if self._members <= _SAMPLE_SIZE:
            return list(range(self._members))
        total = self._cumulative_shares[-1]
        return [
            bisect_right(
                self._cumulative_shares, hash_pair(partition << 4 | attempt, 0) * total >> 32
            )
            for attempt in range(_SAMPLE_SIZE)
        ]

    def _closed_zones(self, chosen: Sequence[int]) -> list[int]:
        """Return the zones that have no unused member, or are overrepresented in ``chosen``."""
        zone_counts: dict[int, int] = {}
        for member in chosen:
            zone = self._zone_of[member]
            zone_counts[zone] = zone_counts.get(zone, 0) + 1
        if len(zone_counts) < len(self._in_zone):
            return list(zone_counts)
        least = min(
            [count for zone, count in zone_counts.items() if count < len(self._in_zone[zone])]
        )
        return [
            zone
            for zone, count in zone_counts.items()
            if count > least or count == len(self._in_zone[zone])
        ]

    def _count(self, owners: Sequence[int], first: int, change: int) -> None:
        for owner in owners:
            pair = owner * self._members + first
            self._takeover_counts[pair] = self._takeover_counts.get(pair, 0) + change

    def _overload_cost(self, owners: Sequence[int], member: int) -> int:
        """Return how overloaded ``member`` would be as the first fallback node of these owners.

        The partition must not be counted in the member's load yet. Each switch to a member with a
        lower cost reduces the sum of squared overloads over all possible node failures. That sum
        cannot fall forever, so ``choose`` terminates.
        """
        excess = 0
        load, fair = self._load[member], self._fair[member]
        for owner in owners:
            taken_over = self._takeover_counts.get(owner * self._members + member, 0)
            overload = (
                load
                + taken_over
                - fair * self._after_loss[owner] // (FIXED_POINT_ONE * FIXED_POINT_ONE)
            )
            if overload > 0:
                excess += 2 * overload - 1
        return excess

    def _improve(self, partition: int, owners: Sequence[int]) -> bool:
        """Replace a partition's first fallback node if there is a better candidate.

        Returns whether it was replaced.
        """
        listed = self.lists[partition]
        first = listed[0]
        self._count(owners, first, -1)
        closed = self._closed_zones(owners)
        cost = best = (self._overload_cost(owners, first), self._zone_of[first] in closed)
        chosen = first
        if best > (0, False):
            candidates = [*listed[1:], *self._sample(partition), self._pick(partition, [*owners])]
            for member in candidates:
                if member not in owners:
                    cost = (self._overload_cost(owners, member), self._zone_of[member] in closed)
                    if cost < best:
                        best, chosen = cost, member
        self._count(owners, chosen, 1)
        if chosen == first:
            return False
        if chosen in listed:
            listed[listed.index(chosen)] = first
        listed[0] = chosen
        return True
