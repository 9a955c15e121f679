"""What the checks know: the calls with their results, and the outages that the faults caused."""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from enum import Enum
from typing import Final, NamedTuple

from tests.support.consistency.plans import SECOND, Client, Key, Scenario

FOREVER: Final = "forever"
WHOLE: Final = ""  # The only part of a plain value. A removal of this part removes all parts.
Lifetime = int | str  # The number of the call that has set it, or ``FOREVER``.


class Outcome(Enum):
    OK = "ok"
    REFUSED = "refused"
    UNKNOWN = "unknown"


class Contents(NamedTuple):
    """What a read has found under a key.

    A *part* is an element of a set, a field of a map, an addition to a counter, or ``WHOLE``.
    """

    parts: dict[str, frozenset[object]]
    lifetimes: frozenset[Lifetime] = frozenset()
    only: str | None = None  # The part that was read, if the others were not.

    def __str__(self) -> str:
        parts = {part: sorted(values) for part, values in self.parts.items()}
        return f"{parts} {sorted(map(str, self.lifetimes))}"


@dataclass(eq=False)
class Call:
    number: int  # Calls are numbered in the order in which they begin.
    client: int
    kind: str
    key: Key
    start: int
    end: int = 0
    outcome: Outcome = Outcome.UNKNOWN
    error: str = ""
    is_final: bool = False  # Whether the cluster had settled after all faults and writes.
    # What a write stores. The value of a removal is None.
    part: str = WHOLE
    value: object = None
    lifetime: Lifetime | None = None
    # The nodes that acknowledged a write, as owners and as fallback nodes.
    owners: str = ""
    fallbacks: str = ""
    found: dict[Key, Contents] = field(default_factory=dict)  # For an update, by its last read.

    def __str__(self) -> str:
        stored = "".join(f" {one}" for one in (self.part, self.value) if one not in (None, WHOLE))
        expiry = " with a lifetime" * (self.lifetime == self.number)
        acks = f" by {self.owners}+{self.fallbacks}" * bool(self.owners or self.fallbacks)
        return (
            f"#{self.number} client {self.client} {self.kind} {'/'.join(self.key)}{stored}{expiry} "
            f"({self.start / SECOND:.4f} to {self.end / SECOND:.4f} s, {self.outcome.value}{acks})"
        )


class Outage(NamedTuple):
    """The state of the faults from one moment until the next ``Outage``."""

    since: int
    down: frozenset[str] = frozenset()
    cut_off: frozenset[str] = frozenset()


class Placement(NamedTuple):
    """The nodes of a key in one region, before any move."""

    owners: frozenset[str]
    fallbacks: frozenset[str]


class History:
    def __init__(self, scenario: Scenario) -> None:
        self.scenario = scenario
        self.calls: list[Call] = []
        self.placements: dict[tuple[str, Key], Placement] = {}  # By the region's nodes and the key.
        self.outages = [Outage(0)]
        self.new_disks: dict[str, int] = {}  # When each node lost its disk.
        self.moves_since: int | None = None
        for at, kind, nodes in scenario.faults:
            _, down, cut_off = self.outages[-1]
            if kind in ("join", "leave"):
                self.moves_since = at
            elif kind == "new disk":
                self.new_disks |= dict.fromkeys(nodes, at)
            elif kind in ("partition", "heal"):
                cut_off = frozenset(nodes)
            else:
                down = down - set(nodes) if kind == "start" else down | set(nodes)
            if (down, cut_off) != self.outages[-1][1:]:
                self.outages.append(Outage(at, down, cut_off))

    def client_of(self, call: Call) -> Client:
        return self.scenario.clients[call.client]

    def region_of(self, call: Call) -> str:
        """Return the nodes of the client's region, or of the region that acknowledged a write."""
        nodes = call.owners + call.fallbacks or self.client_of(call).node
        return self.scenario.region_of(nodes[0])

    def during(self, start: int, end: int) -> list[Outage]:
        begun = [outage for outage in self.outages if outage.since <= end]
        return begun[max(0, sum(outage.since < start for outage in begun) - 1) :]

    def is_moving(self, call: Call) -> bool:
        return self.moves_since is not None and self.moves_since <= call.end

    def is_calm(self, start: int, end: int) -> bool:
        """Return whether the cluster had no fault in a period, and no move until its end."""
        has_moved = self.moves_since is not None and self.moves_since <= end
        return not has_moved and not any(any(one[1:]) for one in self.during(start, end))

    def may_switch_region(self, call: Call, since: int) -> bool:
        """Return whether the client has reached no node of its region at some moment."""
        return len(self.scenario.regions) > 1 and not all(self._reachable(call, since))

    def may_reach(self, call: Call) -> set[str]:
        """Return the nodes of its region that a call could reach at any moment."""
        return set().union(*self._reachable(call, call.start))

    def _reachable(self, call: Call, since: int) -> Iterator[set[str]]:
        client = self.client_of(call)
        for _, down, cut_off in self.during(since, call.end):
            yield {
                node
                for node in set(self.region_of(call)) - down
                if client.crosses or (node in cut_off) == (client.node in cut_off)
            }

    def sides(self, call: Call, since: int) -> list[frozenset[str]]:
        """Return the groups of nodes that can serve a call.

        The nodes of a group ran and reached each other from ``since`` until the end of the call.
        """
        outages, client = self.during(since, call.end), self.client_of(call)

        def side_of(node: str) -> tuple[bool, ...]:
            return tuple(node in outage.cut_off for outage in outages)

        groups = defaultdict(set)
        for node in self.region_of(call):
            if not any(node in outage.down for outage in outages):
                groups[side_of(node)].add(node)
        if client.crosses:
            return [frozenset(group) for group in groups.values()]
        own = frozenset(groups[side_of(client.node)])
        return [own] if own and (client.node in own or not client.is_pinned) else []
