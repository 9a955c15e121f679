"""Draws the cluster and the two accidents of a seed."""

from dataclasses import dataclass
from random import Random

ALL = "*"
DAMAGE = ("corrupt value", "corrupt change", "hidden row", "old row", "unreadable row")
LOST_STATE = ("lost log end", "lost vote")
OUTAGES = ("kill", "power loss", "network partition")
BAD_DISKS = ("hung disk", "full disk")
ROUTINE = ("restart", "upgrade", "wrong clock")
MOVES = ("join", "leave", "replacement")
ON_ALL_NODES = ("corrupt value", "hidden row", "restart", "upgrade", *BAD_DISKS)


@dataclass(frozen=True)
class Accident:
    """An accident. Outages, bad disks and wrong clocks last until the end of the checks."""

    kind: str
    node: str  # A node's name, or ``ALL``.
    # How long the clients work before the accident. With None, it waits for a move's cutover.
    after_seconds: float | None = 0


@dataclass(frozen=True)
class AccidentPlan:
    """Everything that determines one run."""

    seed: int
    nodes: int
    accidents: tuple[Accident, ...]

    def __str__(self):
        steps = (f"{one.kind} on {one.node} after {one.after_seconds} s" for one in self.accidents)
        return f"seed {self.seed}, {self.nodes} nodes: {', '.join(steps)}"


def draw_accidents(seed):
    random = Random(f"{seed}/accidents")
    reactions = (*DAMAGE, *LOST_STATE, *BAD_DISKS, "hung disk", "replacement")
    kinds = [random.choice(reactions)]
    kinds.append(random.choice((*OUTAGES, *OUTAGES, *ROUTINE, "join", "leave", *reactions[:-1])))
    random.shuffle(kinds)
    nodes = 6 if "replacement" in kinds else 4 if "leave" in kinds else random.choice((2, 3, 3, 4))
    names = "abcdef"[:nodes]
    targets = random.sample(names, 2)
    if random.random() < 0.15 and not set(kinds) & {*OUTAGES, *MOVES}:
        targets[1] = targets[0]
    if (both := [kind for kind in kinds if kind in ON_ALL_NODES]) and random.random() < 0.25:
        targets[kinds.index(both[0])] = ALL
    delay = None if kinds[0] in MOVES and random.random() < 0.7 else random.choice((0, 0.3, 1, 3))
    first, second = Accident(kinds[0], targets[0]), Accident(kinds[1], targets[1], delay)
    return AccidentPlan(seed, nodes, (first, second))
