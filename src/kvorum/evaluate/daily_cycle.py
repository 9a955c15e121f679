"""Simulate an autoscaled cluster under a daily cycle of load.

The busy meter, the sizing rule behind ``kvorum_load_ratio`` and the placement of partitions are the
real code. Requests and transfers are modeled as flows, because days of single requests would take
too long. The autoscaler follows the documented algorithm of Kubernetes.
"""

from collections import Counter, deque
from itertools import pairwise
from math import ceil, cos, tau
from random import Random
from typing import Final, NamedTuple

from msgspec.structs import replace

from kvorum.base.config import NodeConfig
from kvorum.evaluate.plot import Axis, Panel, draw, low_axis
from kvorum.evaluate.report import SEED, Section, percent
from kvorum.features.load.busy_meter import BusyMeter
from kvorum.features.load.sizing import FULL, size_region
from kvorum.model.cluster.topology import ENTROPY_BYTES, Member, PartitionEntry, make_topology
from kvorum.model.placement.rebalance import PartitionPlacement, rebalance
from kvorum.wire.messages import NodeLoad

HOUR: Final = 3_600  # Times are in seconds.
DAY: Final = 24 * HOUR
TICK: Final = 15  # The interval of scrapes and of the autoscaler.
DAYS: Final = 2  # These are measured after a first day, in which the cluster finds its size.
N: Final = 3
PARTITIONS: Final = 256
BUSY_TARGET: Final = NodeConfig().busy_target_percent / 100
TROUGH_NODES: Final = 4  # The lowest load keeps this many nodes exactly at their target.
PEAK_FACTOR: Final = 4
NOISE: Final = 0.05  # The standard deviation of the load, which is drawn once a minute.
START_SECONDS: Final = 120  # The time until a new node runs.
# The time in which a node receives a replica of all data, and the share of each node's time that
# rebalancing takes. The meter sees all of that share as load, which is the worst case.
COPY_SECONDS: Final = 1_800
MOVE_SHARE: Final = 0.3
TOLERANCE: Final = 0.1  # Kubernetes ignores a ratio that is this close to 1.


class Policy(NamedTuple):
    """The limits of scaling in one direction, as in the values of the Helm chart."""

    after_seconds: int
    pods: int
    period_seconds: int


SCALE_UP: Final = Policy(300, 3, 60)
SCALE_DOWN: Final = Policy(1_800, 3, 600)


class Autoscaler:
    """A HorizontalPodAutoscaler with the target 1 and no maximum."""

    def __init__(self, replicas: int) -> None:
        self.replicas = replicas
        self._proposals = deque([replicas], maxlen=SCALE_DOWN.after_seconds // TICK)
        self._changed_at = 0

    def observe(self, now: int, ratio: float, running: int) -> None:
        """Handle the metric that ``running`` pods report. A pod without a metric counts as idle."""
        wanted = ratio * min(running, self.replicas)
        change = wanted / self.replicas - 1
        is_clear = abs(change) > TOLERANCE and change * (ratio - 1) > 0
        self._proposals.append(max(ceil(wanted), N) if is_clear else self.replicas)
        at_least = min(list(self._proposals)[-SCALE_UP.after_seconds // TICK :])
        at_most, waited = max(self._proposals), now - self._changed_at
        if at_least > self.replicas and waited >= SCALE_UP.period_seconds:
            self.replicas, self._changed_at = min(at_least, self.replicas + SCALE_UP.pods), now
        elif at_most < self.replicas and waited >= SCALE_DOWN.period_seconds:
            self.replicas, self._changed_at = max(at_most, self.replicas - SCALE_DOWN.pods), now


class FlowCluster:
    """Nodes of one core each, whose load is proportional to the partitions that they own."""

    def __init__(self, size: int, zones: int) -> None:
        self._zones = zones
        self.topology = make_topology(self._members(size), N, PARTITIONS, bytes(ENTROPY_BYTES))
        self._owned = self._count_owned()
        self._meters: dict[int, BusyMeter] = {}
        self._used_us: Counter[int] = Counter()
        self._size = size
        self._starts_at: int | None = None
        self._settles_at: int | None = None

    def _members(self, size: int) -> tuple[Member, ...]:
        return tuple(
            Member(number, f"m{number}", "host", number, f"zone-{number % self._zones}")
            for number in range(1, size + 1)
        )

    def _count_owned(self) -> Counter[int]:
        return Counter(owner for entry in self.topology.partitions for owner in entry.owners)

    def resize(self, now: int, size: int) -> None:
        """Advance the joins and leaves that lead to this size."""
        if self._settles_at is not None:
            if now >= self._settles_at:
                self._finish_moves(now)
        elif size != self._size:
            if self._starts_at is None:
                self._starts_at = now + (START_SECONDS if size > self._size else 0)
            if now >= self._starts_at:
                self._begin_moves(now, size)

    def _begin_moves(self, now: int, size: int) -> None:
        members = self._members(max(size, self._size))
        present = [PartitionPlacement(entry.owners) for entry in self.topology.partitions]
        planned = rebalance(members, N, present, [member.id for member in members[size:]])
        entries = tuple(
            PartitionEntry(old.owners, new.owners)
            for old, new in zip(present, planned, strict=True)
        )
        transfers = Counter(
            node for entry in entries for node in set(entry.owners) ^ set(entry.next_owners)
        )
        self.topology = replace(self.topology, members=members, partitions=entries)
        self._size, self._starts_at = size, None
        self._settles_at = now + COPY_SECONDS * max(transfers.values()) // PARTITIONS

    def _finish_moves(self, now: int) -> None:
        entries = tuple(PartitionEntry(entry.next_owners) for entry in self.topology.partitions)
        members = self._members(self._size)
        self.topology = replace(self.topology, members=members, partitions=entries)
        self._owned, self._settles_at = self._count_owned(), None
        for meter in self._meters.values():
            meter.disturb(now * 1_000_000)

    def serve(self, now: int, cores: float) -> float:
        """Serve requests that need this many cores for one tick. Return the unserved part."""
        moves = 0.0 if self._settles_at is None else MOVE_SHARE
        unserved = 0.0
        for member in self.topology.members:
            wanted = cores * self._owned[member.id] / (N * PARTITIONS) + moves
            unserved += max(wanted - 1, 0)
            self._used_us[member.id] += round(min(wanted, 1) * TICK * 1_000_000)
            if member.id not in self._meters:
                self._meters[member.id] = BusyMeter(now * 1_000_000)
            self._meters[member.id].record(now * 1_000_000, self._used_us[member.id])
        return unserved

    def load_ratio(self) -> float:
        meters = {member.id: self._meters[member.id] for member in self.topology.members}
        loads = {
            member: NodeLoad("", meter.is_steady, meter.busy, round(BUSY_TARGET * FULL))
            for member, meter in meters.items()
        }
        return size_region(self.topology, (), loads).ratio


class Outcome(NamedTuple):
    """The measured days, with one item for each tick."""

    nodes: list[int]  # Including the nodes that are starting or leaving.
    ideal: list[float]  # The fractional number of nodes that would be exactly at their target.
    unserved: float  # The share of the requests that exceeded a node's capacity.

    @property
    def cost(self) -> float:
        return sum(self.nodes) / sum(self.ideal)

    @property
    def reversals(self) -> int:
        """How often growth follows shrinking, or the reverse."""
        rises = [after > before for before, after in pairwise(self.nodes) if after != before]
        return sum(first != second for first, second in pairwise(rises + rises[:1]))


def simulate_days(seed: int, zones: int, days: int) -> Outcome:
    random = Random(seed)
    cluster, autoscaler = FlowCluster(N, zones), Autoscaler(N)
    nodes, ideal, unserved, noise = [], [], 0.0, 1.0
    for now in range(0, (days + 1) * DAY, TICK):
        if now % 60 == 0:
            noise = random.gauss(1, NOISE)
        demand = TROUGH_NODES * (1 + (PEAK_FACTOR - 1) * (1 - cos(tau * now / DAY)) / 2)
        cluster.resize(now, autoscaler.replicas)
        excess = cluster.serve(now, demand * noise * BUSY_TARGET)
        running = len(cluster.topology.members)
        autoscaler.observe(now, cluster.load_ratio(), running)
        if now >= DAY:
            nodes.append(max(running, autoscaler.replicas))
            ideal.append(demand)
            unserved += excess
    return Outcome(nodes, ideal, unserved / (sum(ideal) * BUSY_TARGET))


def evaluate_daily_cycle(seed: int, effort: float) -> Section:
    days = max(1, round(DAYS * effort))
    named = {"three zones": simulate_days(seed, 3, days), "one zone": simulate_days(seed, 1, days)}
    outcomes = list(named.values())
    series = {name: [*map(float, outcome.nodes)] for name, outcome in named.items()}
    series["ideal"] = outcomes[0].ideal
    lines = {
        name: [(tick * TICK / HOUR, values[tick]) for tick in range(0, len(values), 20)]
        for name, values in series.items()
    }
    x_axis = Axis("Hours", range(0, 24 * days + 1, 3 * days))
    y_axis = low_axis("Nodes", map(max, series.values()))
    return Section(
        "",
        "Autoscaling under a daily cycle",
        SEED,
        f"The peak load is {PEAK_FACTOR} times the trough, with {percent(NOISE)} of noise. An "
        "autoscaler with the Helm chart's settings follows kvorum_load_ratio, with shrinking "
        "turned on. The metric and the placement are the real code. The nodes are a model: each "
        f"has one core, starts in {START_SECONDS // 60} minutes, and spends {percent(MOVE_SHARE)} "
        f"of its time on moves, at which it would copy all data in {COPY_SECONDS // 60} minutes. "
        f"The ideal cluster is always {percent(BUSY_TARGET)} busy, and has fractions of nodes.",
        [
            ("node-hours, relative to the ideal", *(f"{each.cost:.2f}" for each in outcomes)),
            ("nodes", *(f"{min(each.nodes)} to {max(each.nodes)}" for each in outcomes)),
            (
                "changes of direction per day (ideally 2)",
                *(f"{each.reversals / days:g}" for each in outcomes),
            ),
            ("requests beyond a node's capacity", *(percent(each.unserved) for each in outcomes)),
        ],
        draw([Panel("", lines, has_dots=False)], x_axis, y_axis),
        ("", *named),
    )
