"""Chooses the listed fallbacks of all partitions, keeping those that are good enough.

While an owner is away, the first fallback of each of its partitions takes its writes. So the
partitions of any one owner need first fallbacks that spread its load fairly over the other members.
If that leaves a choice, the list takes next a member of a zone with the fewest members of the list
so far, as the walk along the ring does that a new cluster begins with (``legacy_fallbacks.py``).

To replace a fallback is cheap, but not free: the old one hands its hints over. So a first fallback
changes only if it would have too much to do after the loss of an owner, or stands in a worse zone,
and another one is better.
"""

from bisect import bisect_right
from collections.abc import Sequence
from itertools import accumulate, chain
from typing import Final

from kvorum.model.placement.target_shares import draw

FINE: Final = 1 << 10  # one replica, in the fixed-point numbers of this module
_SLACK: Final = 20  # thousandths of its fair load that a member may have beyond it after a loss
_DRAWN: Final = 12  # unlisted members that are considered for a place


class Fallbacks:
    """Chooses the fallbacks of one plan. Members and zones are indices.

    ``fair`` are the shares of the members in fixed-point numbers, ``load`` what they own.
    """

    __slots__ = (
        "_after_loss", "_fair", "_in_zone", "_load", "_members", "_owners", "_scale", "_stands_in",
        "_wanted", "_zone_of", "lists",
    )  # fmt: skip

    def __init__(
        self,
        zone_of: Sequence[int],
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
        self._owners = owners
        self._load = load
        self._fair = fair
        total = sum(fair)
        # How much more everybody has to do, in fixed-point numbers, if a member is lost.
        self._after_loss = [
            total * FINE * (1000 + _SLACK) // (1000 * max(1, total - each)) for each in fair
        ]
        self._scale = list(accumulate([max(1, each) for each in fair]))
        self._stands_in: dict[int, int] = {}  # lost member, first fallback -> partitions
        self._wanted = wanted
        self.lists = lists

    def choose(self) -> None:
        """Complete all lists, then improve first places as long as anything gets better."""
        for partition, owners in enumerate(self._owners):
            self._complete(partition, owners)
            self._count(owners, self.lists[partition][0], 1)
        improved = True
        while improved:
            improved = False
            for partition, owners in enumerate(self._owners):
                if self._improve(partition, owners):
                    improved = True

    def _complete(self, partition: int, owners: Sequence[int]) -> None:
        """Drop who cannot be a fallback of the partition, and fill its list."""
        listed = [each for each in self.lists[partition] if each not in owners][: self._wanted]
        while len(listed) < self._wanted:
            listed.append(self._pick(partition, [*owners, *listed]))
        self.lists[partition] = listed

    def _pick(self, partition: int, taken: list[int]) -> int:
        """Return a member that continues the list ``taken``, in one of the best zones for it."""
        closed = self._closed(taken)
        for member in self._draw(partition):
            if self._zone_of[member] not in closed and member not in taken:
                return member
        chance = draw(partition, len(taken))
        zones = len(self._in_zone)
        order = chain(range(chance % zones, zones), range(chance % zones))
        members = self._in_zone[next(zone for zone in order if zone not in closed)]
        start = chance % len(members)
        # A zone that is not closed has somebody left.
        return next(each for each in members[start:] + members[:start] if each not in taken)

    def _draw(self, partition: int) -> list[int]:
        """Return some members, by weight; the same ones at each call."""
        if self._members <= _DRAWN:
            return list(range(self._members))
        total = self._scale[-1]
        return [
            bisect_right(self._scale, draw(partition << 4 | attempt, 0) * total >> 32)
            for attempt in range(_DRAWN)
        ]

    def _closed(self, taken: Sequence[int]) -> list[int]:
        """Return the zones that have nobody left, or more members in the list than another."""
        held: dict[int, int] = {}
        for member in taken:
            zone = self._zone_of[member]
            held[zone] = held.get(zone, 0) + 1
        if len(held) < len(self._in_zone):
            return list(held)
        least = min([count for zone, count in held.items() if count < len(self._in_zone[zone])])
        return [
            zone
            for zone, count in held.items()
            if count > least or count == len(self._in_zone[zone])
        ]

    def _count(self, owners: Sequence[int], first: int, change: int) -> None:
        for owner in owners:
            pair = owner * self._members + first
            self._stands_in[pair] = self._stands_in.get(pair, 0) + change

    def _excess(self, owners: Sequence[int], member: int) -> int:
        """Return by how much the member would have too much to do as first fallback.

        It is not counted as such yet. The sum of squares over all losses falls with each step that
        prefers a lower excess, so the steps come to an end.
        """
        excess = 0
        load, fair = self._load[member], self._fair[member]
        for owner in owners:
            taken_over = self._stands_in.get(owner * self._members + member, 0)
            beyond = load + taken_over - fair * self._after_loss[owner] // (FINE * FINE)
            if beyond > 0:
                excess += 2 * beyond - 1
        return excess

    def _improve(self, partition: int, owners: Sequence[int]) -> bool:
        """Replace the first fallback of a partition if it is not good and another one is better."""
        listed = self.lists[partition]
        first = listed[0]
        self._count(owners, first, -1)
        closed = self._closed(owners)
        price = best = (self._excess(owners, first), self._zone_of[first] in closed)
        chosen = first
        if best > (0, False):
            others = [*listed[1:], *self._draw(partition), self._pick(partition, [*owners])]
            for member in others:
                if member not in owners:
                    price = (self._excess(owners, member), self._zone_of[member] in closed)
                    if price < best:
                        best, chosen = price, member
        self._count(owners, chosen, 1)
        if chosen == first:
            return False
        if chosen in listed:
            listed[listed.index(chosen)] = first
        listed[0] = chosen
        return True
