"""The plan of a run: cluster, settings, faults and operations, all fixed before it begins.

Each fault and operation is an entry of its own, with its time, parameters and random seed. So one
can be left out without changing another, which lets a failing plan shrink (``shrink.py``). What is
drawn during the run, mostly delays, comes from generators that the plan's seed names.

``generate.py`` draws plans; ``plan_file.py`` reads and writes them.
"""

from dataclasses import dataclass, field
from typing import Final

from kvorum.config import NodeConfig
from kvorum.model.quorum import Durability

SECOND: Final = 1_000_000
FIRST_CLIENT: Final = 1001  # host of the first client; those of members are their ids


@dataclass(frozen=True, slots=True)
class TablePlan:
    """One table of the workload."""

    name: str
    r: int
    w: int
    durability: Durability
    lww: bool = False
    ttl_seconds: int = 0
    doomed: bool = False  # it is dropped half-way
    sloppy: bool = True
    atomic: bool = False


@dataclass(frozen=True, slots=True)
class Distance:
    """Two zones or regions, and the delay that messages between them have in addition."""

    zone: str
    other: str
    delay: int  # microseconds, one way


@dataclass(frozen=True, slots=True)
class PlannedFault:
    """One fault. Its kind decides which parameters matter, and how."""

    at: int  # microseconds after the clients begin
    kind: str
    node: int = 0
    other: int = 0
    duration: int = 0
    amount: int = 0
    dice: int = 0  # random seed for everything else


@dataclass(frozen=True, slots=True)
class PlannedWork:
    """One operation of one client."""

    at: int  # microseconds after the clients begin
    client: int  # from 1 on
    kind: str
    table: str
    key: int = 0
    dice: int = 0  # random seed for everything else, such as sizes


@dataclass(slots=True)
class Plan:
    """The plan of one run."""

    seed: int
    members: int
    n: int
    partitions: int
    tables: tuple[TablePlan, ...]  # the first is the default table
    volatile: tuple[int, ...] = ()  # members without a disk
    config: NodeConfig = field(default_factory=NodeConfig)
    freeze_bytes: int = 1 << 20
    limit_bytes: int = 4 << 20
    delay: int = 1_000  # smallest of the network
    jitter: int = 0
    zones: tuple[str, ...] = ()  # in which members and clients are, in turn; empty: in none
    distances: tuple[Distance, ...] = ()  # between them; other zones are as near as one's own
    regions: tuple[str, ...] = ()  # in which members and clients are, in turn; empty: there is one
    founds_region: bool = False  # the last of them has no members until some have joined
    # The nodes start as with ``kvorum init`` and ``kvorum serve``: one after another, and without
    # knowing that the cluster is new. Otherwise they start together and know it (``kvorum up``).
    started_by_hand: bool = False
    disk_delay: int = 5_000
    clients: int = 0
    keys: int = 1
    value_bytes: int = 0
    duration: int = 0  # microseconds in which clients work and faults happen
    client_timeout: int = 20 * SECOND
    timer_slack: int = 0  # by which timers fire late, as on a busy machine
    gather: int = 50  # between a process's waking and its turn, which takes all that has arrived
    message_cost: int = 0  # time that a process needs for one message
    unit_cost: int = 0  # and for one unit of background work (``protocol/background_scheduler.py``)
    steady: bool = False  # all delays are equal, and no chunk is split: for golden scripts
    inside: bool = True  # only faults that break no promise
    users: int = 0  # whose rights change (``simulator/faults/user_changes.py``); 0: the cluster is not secure
    prompt: bool = False  # entitled operations must end soon (``simulator/checks/liveness.py``)
    only_given: bool = False  # working clients use only their given nodes, which must forward
    points: tuple[str, ...] = ()  # fault points that are live
    faults: tuple[PlannedFault, ...] = ()
    work: tuple[PlannedWork, ...] = ()

    def zone_of(self, host: int) -> str:
        """Return the zone of a member, or of a client's host; empty if there are none."""
        return self.zones[(host - 1) % len(self.zones)] if self.zones else ""

    def region_of(self, host: int) -> str:
        """Return the region of a member, or of a client's host. Whoever joins is in the last."""
        if not self.regions:
            return ""
        if self.members < host < FIRST_CLIENT:
            return self.regions[-1]
        there = self.regions[:-1] if self.founds_region and host < FIRST_CLIENT else self.regions
        return there[(host - 1) % len(there)]

    def distance(self, host: int, target: int) -> int:
        """Return what the way between two hosts adds to each delay."""
        zones = {self.zone_of(host), self.zone_of(target)}
        regions = {self.region_of(host), self.region_of(target)}
        return sum(
            each.delay for each in self.distances if {each.zone, each.other} in (zones, regions)
        )

    @property
    def work_takes_time(self) -> bool:
        return bool(self.message_cost or self.unit_cost)

    @property
    def patient(self) -> bool:
        """Whether no request can time out without a fault, whatever delays are drawn."""
        slowest = 60 * (2 * self.delay + self.jitter + self.gather) + 20 * self.disk_delay
        slowest += 12 * max((each.delay for each in self.distances), default=0)
        least = min(self.config.request_timeout_ms * 1_000, self.client_timeout)
        return slowest < least and not self.work_takes_time

    def describe(self) -> str:
        tables = ", ".join(
            f"{table.name} r={table.r} w={table.w} {table.durability.name.lower()}"
            + (" lww" if table.lww else "")
            + (" atomic" if table.atomic else "")
            + ("" if table.sloppy else " strict")
            for table in self.tables
        )
        kinds = " ".join(dict.fromkeys(fault.kind for fault in self.faults))
        return (
            f"{self.members} members, n={self.n}, {self.partitions} partitions, {self.clients} "
            f"clients, {self.keys} keys, {len(self.work)} operations; {tables}; faults: "
            f"{len(self.faults)} of {kinds or 'none'}"
            + (f"; points: {' '.join(self.points)}" if self.points else "")
            + ("; clients use only given nodes" if self.only_given else "")
            + (f"; {self.users} users" if self.users else "")
            + (f"; zones {' '.join(self.zones)}" if self.zones else "")
            + (f"; regions {' '.join(self.regions)}" if self.regions else "")
        )
