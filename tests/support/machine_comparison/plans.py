"""Draws the machines and the outages of a seed."""

from dataclasses import dataclass
from random import Random

DOWN = ("kill", "power loss", "clean stop", "freeze")
CUT_OFF = "cut off"
# The machine starts with empty disks, and cannot reach the others yet.
NEW_DISK = "new disk behind a firewall"
ZONES = ("north", "south", "west")
SIX_MACHINES_SHARE = 0.2


@dataclass(frozen=True)
class Outage:
    kind: str
    machines: tuple[int, ...]
    # A further machine that restarts during the outage, and is back before the probes; or 0.
    restarted: int = 0

    def __str__(self):
        restart = f" with a restart of m{self.restarted}" if self.restarted else ""
        return f"{self.kind} of {' and '.join(f'm{one}' for one in self.machines)}{restart}"


@dataclass(frozen=True)
class ComparisonPlan:
    seed: int
    cores: tuple[int, ...]  # The number of nodes on each machine.
    zones: tuple[str, ...]
    outages: tuple[Outage, ...]

    def __str__(self):
        zones = f" in {len(self.zones)} zones" if self.zones else ""
        outages = "; ".join(map(str, self.outages))
        return f"seed {self.seed}, machines of {self.cores} nodes{zones}: {outages}"


def draw_comparison(seed):
    random = Random(f"{seed}/machine comparison")
    if random.random() < SIX_MACHINES_SHARE:
        cores, zones = random.choices((2, 3, 4), (12, 2, 1), k=6), ZONES
    else:
        cores, zones = random.choices((2, 3, 4), (4, 1, 1), k=3), random.choice(((), (), ZONES))
    outages = [_draw_outage(random, len(cores)) for _ in range(random.choice((1, 1, 2)))]
    return ComparisonPlan(seed, tuple(cores), zones, tuple(outages))


def _draw_outage(random, count):
    first, second = random.sample(range(1, count + 1), 2)
    kind = random.choice((*DOWN, CUT_OFF, CUT_OFF, NEW_DISK, NEW_DISK))
    if kind in DOWN and random.random() < 0.25:
        # Of six machines, those of one zone fail together.
        return Outage(kind, (first, second if count == 3 else (first + 2) % count + 1))
    return Outage(kind, (first,), second if random.random() < 0.25 else 0)
