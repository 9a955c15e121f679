"""The plan of a run: its cluster, settings, faults and operations, all fixed in advance.

Each fault and operation is a separate entry with its own time, parameters and random seed. An entry
can therefore be removed without changing the others, which allows a failing plan to be shrunk
(``shrink.py``). Random choices during the run, mostly delays, come from generators that are derived
from the plan's seed.

All times and durations are in microseconds, and the field names are the keys of plan files.
``generate.py`` generates plans, and ``plan_file.py`` reads and writes them.
"""

from dataclasses import dataclass, field
from typing import Final

from kvorum.base.config import NodeConfig
from kvorum.model.quorum import Durability
from kvorum.simulator.exemptions import Exemption

SECOND: Final = 1_000_000
# Host number of the first client. A member's host number is its member id.
FIRST_CLIENT: Final = 1001
LISTING_KINDS: Final = ("list", "keys")  # The operations that list records, and only keys.
# The operations that only the plans of specialized workloads have.
SPECIALIZED_KINDS: Final = ("range", "after", "replace")
# The cluster secret, from which the keys of its users are derived.
SECRET: Final = b"of the simulated cluster"


@dataclass(frozen=True, slots=True)
class TablePlan:
    """One table of the workload."""

    name: str
    r: int
    w: int
    durability: Durability
    lww: bool = False
    ttl_seconds: int = 0
    doomed: bool = False  # Whether the table is dropped halfway through the run.
    sloppy: bool = True
    atomic: bool = False
    sloppy_reads: bool = False


@dataclass(frozen=True, slots=True)
class Distance:
    """The additional network delay between two zones or regions."""

    zone: str
    other: str
    delay: int  # The one-way delay in microseconds.


@dataclass(frozen=True, slots=True)
class PlannedFault:
    """A fault to inject. The meaning of the parameters depends on its ``kind``."""

    at: int  # Microseconds after the start of the workload.
    kind: str
    node: int = 0
    other: int = 0
    duration: int = 0
    amount: int = 0
    dice: int = 0  # Seed for the fault's own random choices.


@dataclass(frozen=True, slots=True)
class PlannedWork:
    """An operation that a client performs."""

    at: int  # Microseconds after the start of the workload.
    client: int  # The client's number, starting at 1.
    kind: str
    table: str
    key: int = 0
    dice: int = 0  # Seed for the operation's own random choices, such as the size of the value.


@dataclass(slots=True)
class Plan:
    """Everything that determines one simulation run."""

    seed: int
    members: int
    n: int
    partitions: int
    tables: tuple[TablePlan, ...]  # The first table is the default table.
    volatile: tuple[int, ...] = ()  # The members that keep their data only in memory.
    # Whether the engines have checksums for their own structure, as the default engine has.
    checksummed: bool = True
    config: NodeConfig = field(default_factory=NodeConfig)
    freeze_bytes: int = 1 << 20
    limit_bytes: int = 4 << 20
    # Other values for the constants in ``kvorum.base.thresholds``, by name.
    thresholds: dict[str, int] = field(default_factory=dict)
    # Other values for those in ``kvorum.base.durations``, by name, as percentages of their
    # defaults.
    durations: dict[str, int] = field(default_factory=dict)
    # The minimum network delay.
    delay: int = 1_000
    jitter: int = 0
    # The number of each node's machine, for the initial members and then for the nodes that join.
    # The nodes of a machine share a host and a zone. Each further node has a machine of its own.
    servers: tuple[int, ...] = ()
    # Whether the initial placement disregards machines, as that of release 0.4.0 did.
    placed_by_node: bool = False
    # Members and clients are assigned to these zones round-robin. Empty if there are no zones.
    zones: tuple[str, ...] = ()
    # Additional delays between zones or regions. Pairs that are not listed have none.
    distances: tuple[Distance, ...] = ()
    # Members and clients are assigned to these regions round-robin. Empty for a single region.
    regions: tuple[str, ...] = ()
    # Whether the last region starts without members, and is created when nodes join it.
    founds_region: bool = False
    # Whether the nodes start as with ``kvorum init`` and ``kvorum serve``: one after another, and
    # without knowing that the cluster is new. If false, they start as with ``kvorum up``: together,
    # and knowing that the cluster is new.
    started_by_hand: bool = False
    disk_delay: int = 5_000
    disk_bytes: int = (
        0  # The size of each disk, or 0 for no limit (``checks/disks/disk_space.py``).
    )
    clients: int = 0
    keys: int = 1
    value_bytes: int = 0
    # The bandwidth that all output of one host shares, in bits per second, or 0 for no limit.
    bandwidth: int = 0
    duration: int = 0  # How long the workload runs and faults are injected.
    client_timeout: int = 20 * SECOND
    timer_slack: int = 0  # How late timers fire, as they would on a busy machine.
    # The delay between a process waking up and the start of its event loop iteration. The iteration
    # handles all input that has arrived by then.
    gather: int = 50
    message_cost: int = 0  # CPU time that a process needs for one message.
    # CPU time for one unit of background work (see ``protocol/background/scheduler.py``).
    unit_cost: int = 0
    # Whether all delays are constant and data is never split in transit. Tests that compare traces
    # with stored copies need this.
    steady: bool = False
    # Whether the simulation uses only faults that the cluster must survive without losing data.
    inside: bool = True
    # Number of users whose permissions change (``faults/user_changes.py``). With 0, the cluster has
    # no authentication.
    users: int = 0
    # Whether operations must complete promptly if enough nodes are reachable
    # (``checks/requests/liveness.py``).
    prompt: bool = False
    # Whether the run ends with the failure of one machine (``workloads/last_outage.py``).
    last_outage: bool = False
    # Whether clients connect only to the addresses that they were given, so that nodes must forward
    # requests.
    only_given: bool = False
    # Whether clients pass no options, and a context only in an update, as most programs do.
    default_calls: bool = False
    # Whether the operations in ``work`` are calls of the DynamoDB API (``workloads/dynamodb.py``).
    dynamodb: bool = False
    # Whether those calls are transfers across the loss of a region (``workloads/transfers.py``).
    transfers: bool = False
    feeds: bool = False  # Whether consumers read change feeds (``workloads/feeds.py``).
    followed: tuple[str, ...] = ()  # The tables that have a consumer (``workloads/follow.py``).
    backups: tuple[int, ...] = ()  # The times at which backups begin (``workloads/backup.py``).
    # The times at which a continuous backup starts (``workloads/continuous_backup.py``). If there
    # are any, the operations in ``work`` are those of ``workloads/numbered_writes.py``.
    backup_service_starts: tuple[int, ...] = ()
    # The names of the enabled fault points, which are places in the node's code that can inject a
    # fault.
    points: tuple[str, ...] = ()
    # The labels of the exemptions that the plan could need, if its generator had not left out a
    # fault or changed a setting. They affect only the report.
    avoided: tuple[str, ...] = ()
    faults: tuple[PlannedFault, ...] = ()
    work: tuple[PlannedWork, ...] = ()

    def avoid(self, exemption: Exemption | None) -> None:
        """Record that the plan was made milder, if an exemption is given."""
        if exemption is not None and exemption.label not in self.avoided:
            self.avoided += (exemption.label,)

    def zone_of(self, host: int) -> str:
        """Return the zone of a member or client host, or an empty string if there are no zones."""
        return self.zones[(self.server_of(host) - 1) % len(self.zones)] if self.zones else ""

    def server_of(self, node: int) -> int:
        """Return the number of the machine of the node with this number."""
        return self.servers[node - 1] if 0 < node <= len(self.servers) else node

    def region_of(self, host: int) -> str:
        """Return the region of a member or client host.

        Nodes that join later are in the last region.
        """
        if not self.regions:
            return ""
        if self.members < host < FIRST_CLIENT:
            return self.regions[-1]
        candidates = (
            self.regions[:-1] if self.founds_region and host < FIRST_CLIENT else self.regions
        )
        return candidates[(host - 1) % len(candidates)]

    def distance(self, host: int, target: int) -> int:
        """Return the additional one-way delay between two hosts in different zones or regions."""
        zones = {self.zone_of(host), self.zone_of(target)}
        regions = {self.region_of(host), self.region_of(target)}
        return sum(
            distance.delay
            for distance in self.distances
            if {distance.zone, distance.other} in (zones, regions)
        )

    def stretched(self, allowed_us: int) -> int:
        """Scale a time that suffices with the default durations by the plan's largest factor."""
        return allowed_us * max([100, *self.durations.values()]) // 100

    @property
    def work_takes_time(self) -> bool:
        return bool(self.message_cost or self.unit_cost)

    @property
    def patient(self) -> bool:
        """Whether the timeouts are so long that only a fault can make a request time out."""
        slowest = 60 * (2 * self.delay + self.jitter + self.gather) + 20 * self.disk_delay
        slowest += 12 * max((distance.delay for distance in self.distances), default=0)
        if self.bandwidth:
            # A record can have a sibling from each client, and is sent to every replica.
            slowest += 8 * SECOND * self.value_bytes * self.clients * self.n // self.bandwidth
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
            + ("" if self.checksummed else "; engines without checksums")
            + ("; default calls" if self.default_calls else "")
            + ("; clients use only given nodes" if self.only_given else "")
            + (f"; {self.users} users" if self.users else "")
            + ("; the DynamoDB API" if self.dynamodb else "")
            + ("; change feeds" if self.feeds else "")
            + (f"; follows {' '.join(self.followed)}" if self.followed else "")
            + (f"; {len(self.backups)} backups" if self.backups else "")
            + ("; a continuous backup" if self.backup_service_starts else "")
            + (f"; machines {' '.join(map(str, self.servers))}" if self.servers else "")
            + ("; placed by node" if self.placed_by_node else "")
            + (f"; zones {' '.join(self.zones)}" if self.zones else "")
            + (f"; regions {' '.join(self.regions)}" if self.regions else "")
            + (f"; {len(self.durations)} scaled durations" if self.durations else "")
        )
