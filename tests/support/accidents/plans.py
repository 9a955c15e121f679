"""Draws the cluster and the accidents of a seed."""

from dataclasses import dataclass
from random import Random

from kvorum.server.disk.engine_registry import DEFAULT

ALL = "*"
DAMAGE = ("corrupt value", "corrupt change", "hidden row", "old row", "unreadable row")
LOST_STATE = ("lost log end", "lost vote")
OUTAGES = ("kill", "power loss", "network partition")
BAD_DISKS = ("hung disk", "full disk")
ROUTINE = ("restart", "upgrade", "wrong clock")
MOVES = ("join", "leave", "replacement")
ON_ALL_NODES = ("corrupt value", "hidden row", "restart", "upgrade", *BAD_DISKS)
LOST_DISKS = ("new disk", "unusable files", "torn copy")
REPAIRED = ("hidden row", "old row", "unreadable row", "unreadable change", "lost log end")
WRONG_ROWS = ("hidden row", "old row", "lost vote")
REPAIR_SHARE = 0.3
FILE_OPERATIONS = 36  # More than one repair needs.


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
    # On each node, the number of file operations of repairs that succeed before each crash.
    crashes: tuple[int, ...] = ()
    loses_power: bool = False  # Whether those crashes are power losses.
    has_room: bool = True  # Whether the disks can hold old and new files together.
    stalls_refills: bool = (
        False  # Whether a node with new files must wait for the end of the checks.
    )

    @property
    def engine(self):
        """The default engine, unless an accident needs an engine without checksums."""
        return "lmdb" if any(one.kind in WRONG_ROWS for one in self.accidents) else DEFAULT

    def __str__(self):
        steps = [f"{one.kind} on {one.node} after {one.after_seconds} s" for one in self.accidents]
        steps += [f"crashes after {self.crashes} file operations"] * bool(self.crashes)
        steps += ["stalled refills"] * self.stalls_refills
        return f"seed {self.seed}, {self.nodes} nodes: {', '.join(steps)}"


def draw_accidents(seed):
    return draw_repair(seed) if Random(f"{seed}/kind").random() < REPAIR_SHARE else draw_pair(seed)


def draw_repair(seed):
    random = Random(f"{seed}/repair")
    nodes = random.choice((2, 3, 3, 4))
    names = random.sample("abcd"[:nodes], nodes)
    kinds = [random.choice((*LOST_DISKS, *LOST_DISKS, *REPAIRED, "worn disk"))]
    others = (*REPAIRED, "unreadable change", "unreadable change", "unusable files", "worn disk")
    kinds += random.choices(others, k=random.choice((0, 1, 1, 2)))
    targets = [names[0], names[1], random.choice(names)]
    if kinds[-1] in REPAIRED and random.random() < 0.2:
        targets[len(kinds) - 1] = ALL
    return AccidentPlan(
        seed,
        nodes,
        tuple(
            Accident(kind, target, random.choice((0, 0, 0.3, 1, 3)))
            for kind, target in zip(kinds, targets, strict=False)
        ),
        crashes=tuple(random.randrange(FILE_OPERATIONS) for _ in range(random.randrange(3))),
        loses_power=random.random() < 0.5,
        has_room=random.random() < 0.85,
        stalls_refills=random.random() < 0.5,
    )


def draw_pair(seed):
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
