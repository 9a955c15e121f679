"""Dynamo's three ways to partition the ring beside ours (Dynamo paper, section 6.2, figure 8).

How evenly is the data spread, for how much membership information in each node? Efficiency is the
mean load of the members, divided by the load of the fullest one. Keys are hashed, so a member's
load is the part of the ring that it owns.

1. Members draw tokens at random; the ranges between tokens are the partitions.
2. The same tokens, but partitions of equal size: each belongs to the members after its end.
3. Partitions of equal size, of which each member gets as many as any other, at random.

The members that follow own the further copies. kvorum has the partitions of the third way, and
chooses all owners of each by plan.
"""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from itertools import pairwise
from random import Random
from statistics import mean
from typing import Any, Final, NamedTuple

from kvorum.evaluate.plot import Panel, draw, log_axis, share_axis
from kvorum.model.cluster.topology import Member
from kvorum.model.placement.rebalance import LISTED_FALLBACKS, Placed, rebalance

N: Final = 3
WAYS: Final = ("1: random tokens", "2: equal partitions", "3: equal shares", "kvorum")
FINER: Final = 4  # so many more partitions than tokens has the second way
ID_BYTES: Final = 2
TOKEN_BYTES: Final = 16 + ID_BYTES
SIZES: Final = (  # of the membership information, by way: what there is of it, and bytes of each
    ("tokens", TOKEN_BYTES),
    ("tokens", TOKEN_BYTES),
    ("partitions", ID_BYTES),
    ("partitions", ID_BYTES * (N + LISTED_FALLBACKS)),
)
FIGURE: Final = "the paper's strategies"


class Plan(NamedTuple):
    """The placements that are compared."""

    counts: tuple[int, ...] = (3, 10, 30, 100)  # members
    pieces: tuple[int, ...] = (4, 16, 64, 256)  # tokens or partitions for each member
    draws: int = 5  # of random ways; their mean counts
    seed: int = 1


def followers(ring: Sequence[int], at: int) -> Iterator[int]:
    """Return the first N different members from a place in the ring on."""
    found: dict[int, None] = {}
    while len(found) < N:
        member = ring[at % len(ring)]
        if member not in found:
            found[member] = None
            yield member
        at += 1


def efficiency(loads: Sequence[float]) -> float:
    return mean(loads) / max(loads)


def by_tokens(members: int, tokens: int, equal: bool, random: Random) -> float:
    """Return the efficiency of the first way, or the second one with ``equal`` partitions."""
    drawn = sorted((random.random(), member) for member in range(members) for _ in range(tokens))
    places, ring = [place for place, _ in drawn], [member for _, member in drawn]
    loads = [0.0] * members
    if equal:
        partitions = FINER * len(ring)
        owned = [(bisect_left(places, end / partitions), 1.0) for end in range(1, partitions + 1)]
    else:
        before = [places[-1] - 1, *places]
        owned = [(at, end - begin) for at, (begin, end) in enumerate(pairwise(before))]
    for at, size in owned:
        for member in followers(ring, at):
            loads[member] += size
    return efficiency(loads)


def by_shares(members: int, partitions: int, random: Random) -> float:
    """Return the efficiency of the third way."""
    ring = [number % members for number in range(partitions)]
    random.shuffle(ring)
    loads = [0.0] * members
    for at in range(partitions):
        for member in followers(ring, at):
            loads[member] += 1
    return efficiency(loads)


def by_plan(members: int, partitions: int) -> float:
    """Return the efficiency of what kvorum plans."""
    some = [Member(number + 1, f"m{number}", "", number) for number in range(members)]
    loads = [0.0] * members
    for placed in rebalance(some, N, [Placed(())] * partitions):
        for owner in placed.owners:
            loads[owner - 1] += 1
    return efficiency(loads)


def measure(plan: Plan) -> list[dict[str, Any]]:
    """Return a row for each number of members and size, with the efficiency of each way."""
    draws = [f"{plan.seed}/{draw}" for draw in range(plan.draws)]  # equal tokens for two ways
    rows = []
    for members in plan.counts:
        for pieces in plan.pieces:
            partitions = 1 << (members * pieces - 1).bit_length()  # for the last two ways
            even = (
                mean([by_tokens(members, pieces, False, Random(draw)) for draw in draws]),
                mean([by_tokens(members, pieces, True, Random(draw)) for draw in draws]),
                mean([by_shares(members, partitions, Random(draw)) for draw in draws]),
                by_plan(members, partitions),
            )
            rows.append(
                {
                    "figure": FIGURE,
                    "members": members,
                    "tokens": members * pieces,
                    "partitions": partitions,
                    **dict(zip(WAYS, even, strict=True)),
                }
            )
    return rows


def picture(rows: Sequence[dict[str, Any]]) -> str:
    """Return the rows as an SVG: a panel for each number of members.

    Where all members own everything, there is nothing to see.
    """
    panels = [
        Panel(
            f"{members} members",
            {
                way: [(row[unit] * size, row[way]) for row in rows if row["members"] == members]
                for way, (unit, size) in zip(WAYS, SIZES, strict=True)
            },
        )
        for members in dict.fromkeys(row["members"] for row in rows)
        if members > N
    ]
    sizes = [size for panel in panels for line in panel.lines.values() for size, _ in line]
    label = "Bytes of membership information in each node"
    return draw(panels, log_axis(label, sizes), share_axis("Efficiency"))
