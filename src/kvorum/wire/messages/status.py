"""The request for a node's status, and the parts of its response."""

from enum import StrEnum
from typing import Final

import msgspec

from kvorum.wire.messages.base import ClientAnswer, ReadRequest


class StatusQuery(ReadRequest, tag=29):
    """Client to node: requests the node's status. The response is ``StatusAnswer``."""

    request: int
    # Include the request statistics of all sampling intervals whose number is higher than this
    # value. With -1, no statistics are included.
    samples_after: int = -1


# A special value of ``PeerStatus.equal_for``: anti-entropy has not run on this connection yet, or
# the two nodes share no partition.
NOT_COMPARED: Final = -1
# A special value of ``PeerStatus.equal_for``: the last anti-entropy round found a difference.
UNEQUAL: Final = -2


class PeerStatus(msgspec.Struct, array_like=True, gc=False):
    """The state of a peer as seen by the responding node. Durations are in microseconds."""

    member: int  # The peer's member id.
    name: str
    connected: bool  # The data connection to the peer is open.
    silent: bool  # The peer has exceeded its adaptive timeout.
    latency_mean: int  # The peer's mean response time for a batch.
    clock_offset: int  # How far the peer's clock is ahead of this node's clock.
    # The size of the operations for the peer that are queued or waiting for a response.
    queued_bytes: int
    # The peer's status according to the failure detector: "alive", "suspect", "dead" or "left".
    belief: str = ""
    # The peer's incarnation number, a counter that the peer increments to prove that it is alive
    # when it is suspected of having failed.
    incarnation: int = 0
    believed_for: int = 0  # The time since the failure detector last changed the peer's status.
    hints: int = 0  # The number of hints that this node stores for the peer.
    hint_bytes: int = 0  # The total size of the hints for the peer.
    hints_waiting: int = 0  # The age of the oldest hint for the peer.
    equal_for: int = NOT_COMPARED  # How long anti-entropy has found all shared records to be equal.
    slow: bool = False  # The peer is persistently much slower than the other peers.
    # The number of shared partitions that anti-entropy has not compared since the peer connected.
    # Either node may lack writes in them. For a peer in another region, see the replication lag.
    partitions_uncompared: int = 0
    # The number of keys that were written while the peer was unavailable, and are still to be sent.
    missed_writes: int = 0


class OperationStatus(msgspec.Struct, array_like=True, gc=False):
    """Counters for one type of operation on one table, for client requests to this node."""

    table: str
    operation: str  # "get", "put", "delete" or "range"
    refused: int  # Refused requests, excluding failed conditions and denied access.
    unknown: int  # Writes whose outcome is unknown.
    # Histogram of the durations of successful requests (``counters.BUCKETS``). Trailing zeros are
    # omitted.
    durations: list[int]


class Sample(msgspec.Struct, array_like=True, gc=False):
    """Counts of the requests that a node coordinated during one interval.

    See ``protocol/inspection/request_history.py``.
    """

    interval: int  # The number of the interval, counted from the Unix epoch.
    # The number of successful gets. The next two fields also count only successful requests.
    gets: int
    puts: int
    deletes: int
    failed: int  # Requests that were refused or whose outcome is unknown.
    # Histogram of the durations of successful requests, as in ``OperationStatus``.
    durations: list[int]


LAG_UNKNOWN: Final = -1


class RegionStatus(msgspec.Struct, array_like=True, gc=False):
    """The state of another region as seen by the responding node."""

    name: str  # The region's display name.
    # The replication lag in microseconds. The other region has every write that this node's region
    # acknowledged more than this long ago. ``LAG_UNKNOWN`` if the node does not know the lag.
    behind: int
    # The approximate size of the tombstones that this node must keep until the other region has
    # received them.
    kept_bytes: int = 0
    # The replication lag from the other region to this node's region. It keeps growing while the
    # other region does not respond.
    incoming_lag: int = LAG_UNKNOWN
    # The value that ``incoming_lag`` had when the other region last sent a report.
    last_incoming_lag: int = LAG_UNKNOWN
    # The lag of atomic and DynamoDB tables, if one of the two regions is the primary region. Unlike
    # the others, it does not grow while a single node of the primary region is down.
    atomic_lag: int = LAG_UNKNOWN
    # In a secondary region, the value that ``atomic_lag`` had at the last contact.
    last_atomic_lag: int = LAG_UNKNOWN


class NodeLoad(msgspec.Struct, frozen=True, array_like=True):
    """The recent load of one node. Shares are in thousandths."""

    release: str  # The node's software, without the kind of build.
    is_steady: bool  # The node has measured for long enough, without any transfer of partitions.
    busy: int  # The share of the event loop's time that is used, except for background work.
    busy_target: int
    disk: int = 0  # The share of the space available to the storage engine that holds data.
    # Estimates of the requests per second, in all and for hot keys. Only busy nodes make them.
    requests: int = 0
    hot_requests: int = 0
    is_overloaded: bool = False  # The node has recently refused requests because of a limit.
    lacks_space: bool = False  # Partitions that are moving to the node wait for disk space.


class Restriction(msgspec.Struct, gc=False):
    """A condition that limits what a node can do (``protocol/health/conditions.py``)."""

    condition: str
    forbids: int  # A bit mask of actions.
    partitions: bytes  # A bitmap of the affected partitions, or empty for the whole node.
    text: str  # A description that follows the node's name.


class ReachedLimit(msgspec.Struct, gc=False):
    """A limit that all clients of a node share, and the user or address that held most of it."""

    # The name of the limited resource, such as "client connections".
    resource: str
    limit: int
    # The tenant that held most of the resource, such as "user shop" or "address 10.0.0.7".
    tenant: str
    held: int


class DamageStatus(msgspec.Struct, array_like=True):
    """The damaged files of one node."""

    name: str
    # "waiting" for the other owners, "found" if the node runs on the files, "refilling" or "done".
    stage: str
    reason: str
    found_at: int = 0  # In seconds since 1970, or 0 if another node reports the damage.
    # The folders with old files that may have the last replica of some writes.
    kept_folders: list[str] = msgspec.field(default_factory=list)

    @property
    def is_unrepaired(self) -> bool:
        """Whether no refill has begun, which can last until an operator acts."""
        return self.stage in ("waiting", "found")


class RestorablePeriod(msgspec.Struct, frozen=True, array_like=True):
    """The times to which a continuous backup can restore, in seconds since 1970, rounded inward.

    There may be gaps between them. Both are 0 if nothing can be restored yet.
    """

    earliest: int
    latest: int
    reported: int = 0  # When a node last heard from the service. The node fills this in.


class Bottleneck(StrEnum):
    """The resource or setting that limits how fast a node sends or receives data."""

    DISK = "disk"  # The storage engine cannot store the records as fast as they arrive.
    NETWORK = "network"
    LOAD = "load"  # Requests or other processes leave little time for background work.
    SHARE = "share"  # Background work has the largest share of the time that the settings allow.
    CPU = "cpu"  # Background work may use all of the node's time, and does.


class StatusAnswer(ClientAnswer, tag=30):
    """The response to ``StatusQuery``. Counters start at zero when the node starts."""

    request: int
    member: int
    name: str
    software: str  # The name and version of the node's software.
    protocol_version: int
    cluster_id: bytes
    topology_epoch: int
    store_id: bytes
    start_count: int  # The number of times that the store has been started.
    clean_start: bool  # The previous run ended with a clean shutdown.
    uptime: int  # In microseconds.
    engine: str  # The name of the storage engine.
    volatile: bool  # The node keeps its data only in memory.
    writable: bool  # The store accepts writes.
    unwritable_reason: str  # The reason why the store does not accept writes.
    partitions_owned: int  # The number of partitions that the node owns.
    partitions: int  # The number of partitions in the ring.
    n: int  # The replication factor.
    tables: int  # The number of tables, excluding dropped ones.
    in_flight: int  # The number of requests that have no response yet.
    overlay_bytes: int  # The memory used by the write buffer.
    # How far the median of the peers' clocks is ahead of this node's clock, in microseconds.
    clock_offset: int
    # All other members. Empty if this node has stopped serving because its region was declared
    # lost.
    peers: list[PeerStatus]
    counters: dict[str, int]  # The counters of ``base/counters.py``, by name.
    operations: list[OperationStatus] = []  # Only operations that have occurred are listed.
    # The number of deleted or expired records that are waiting to be removed for good.
    deletes_noted: int = 0
    # For each member that tombstone removal is waiting for: the number of partitions that this
    # member holds up.
    reaping_blocked: dict[str, int] = {}
    # Partitions that are assigned to this node, but that it does not serve yet.
    partitions_not_ready: int = 0
    # The number of records that were set aside because their replica was stale. They are kept
    # until an operator decides about them (``stale_copies.py``).
    records_aside: int = 0
    # The node's incarnation number, a counter that the node increments to prove that it is alive
    # when it is suspected of having failed.
    incarnation: int = 0
    # The local health score of the failure detector, where 0 means healthy. The score rises when
    # expected responses do not arrive, and a higher score makes the node use longer timeouts.
    health: int = 0
    hints: int = 0  # The number of hints that the node stores for other members.
    hint_bytes: int = 0  # The total size of the hints that the node stores.
    # The number of owned partitions that are still catching up on missed writes.
    partitions_behind: int = 0
    # The number of Merkle tree leaves, out of 65,536, that must be recomputed.
    leaves_stale: int = 0
    # The share of the node's time that is allotted to background work, in thousandths.
    background_share: int = 0
    # The number of partitions whose rows in the due index have yet to be rebuilt. If this is
    # not zero, ``deletes_noted`` is an undercount.
    partitions_unlisted: int = 0
    partitions_coming: int = 0  # Partitions that are moving to this node.
    # The number of partitions moving to this node whose data has been fully transferred.
    partitions_filled: int = 0
    # The number of partitions that have moved to other nodes, but that this node keeps until the
    # new owners have all of its records.
    partitions_kept: int = 0
    records: int = 0  # The approximate number of records on this node.
    # The approximate size of the records on disk, or in memory on a volatile node.
    used_bytes: int = 0
    memory_bytes: int = 0  # The memory used by the process, or 0 if it is unknown.
    # The free space on the data disk, or 0 if it is unknown or the node is volatile.
    disk_free_bytes: int = 0
    # The request statistics for the intervals that the query asked for, oldest first.
    samples: list[Sample] = []
    partitions_led: int = 0  # Partitions for which this node is the Raft leader.
    # The number of Raft logs for which this node cannot vote, cannot reach a majority of the
    # owners, or is still copying stored changes.
    logs_behind: int = 0
    # For each unavailable member, the command that restarts it, if that is known.
    commands: dict[str, str] = {}
    # The Unix time in seconds at which the last complete backup ended, or 0 if there is none.
    backup_ended: int = 0
    backup_due: int = 0  # The Unix time at which the next backup becomes overdue.
    # Bitmap of the partitions for which the node has all data. Only set if the node is catching
    # up, or if the cluster has several regions or has lost one.
    whole: bytes = b""
    regions: list[RegionStatus] = []  # All regions other than this node's.
    backup_incomplete_ended: int = 0  # When the last backup ended, if it is incomplete; else 0.
    # The regions whose writes the last, incomplete backup may lack.
    backup_missing_regions: list[str] = []
    # The Unix time in seconds at which the node found that its disk was rolled back. It is 0 if
    # that has not happened, or if an operator has cleared the warning.
    rollback_detected: int = 0
    # If the data directory is a copy: the owners that have yet to confirm that the copy is current.
    copy_awaits: list[str] = []
    restorable: RestorablePeriod | None = None  # None if there is no continuous backup.
    # The uncompressed size of the tables' records, or -1 if the node does not know it.
    data_bytes: int = -1
    change_bytes: int = 0  # The size of the old Raft entries that are kept for change feeds.
    log_bytes: int = 0  # The size of the write-ahead log, including segments kept for backups.
    engine_bytes: int = -1  # The size of the storage engine's files, or -1 if it is unknown.
    reusable_bytes: int = 0  # The part of ``engine_bytes`` that is free for new records.
    # For each dead member: why this node, as the planner, cannot remove it (``forget_after_s``).
    forget_obstacles: dict[str, str] = {}
    # None if the node runs without the feature that measures the load.
    load: NodeLoad | None = None
    # The dead owners that cannot be replaced, because they may have writes that this node has lost.
    irreplaceable: list[str] = []
    sync_hung: int = 0  # For how many microseconds the disk has hung, or 0 if it works.
    limits_reached: list[ReachedLimit] = []  # In the last five minutes.
    certificate_problem: str = ""  # Why the node's TLS files would not work after a restart.
    cluster_file_id: str = ""  # A fingerprint of the CAs and secrets that the node trusts.
    damage: list[DamageStatus] = []  # Of this node since it started, and of waiting peers.
    # For metrics: when this node found its damage, and how many of these nodes are not refilling.
    damage_found: int = 0
    unrepaired_nodes: int = 0
    # The node refuses only new data, because its disk is full except for the reserve.
    uses_reserve: bool = False
    disk_reserve_bytes: int = 0  # The free space that new data may not use.
    partitions_paused: int = 0  # The incoming partitions that wait for disk space.
    # The records per second that a node which is catching up has recently received, or -1 if that
    # has not been measured yet.
    transfer_rate: int = -1
    transfer_limit: str = ""  # The value of a ``Bottleneck``, or empty if there is none.
    # A bitmap of the partitions in which this node cannot vote until it has heard from a Raft
    # leader. It is empty if there are none.
    non_voting: bytes = b""
    # The node's restrictions in the partitions that it owns.
    restrictions: list[Restriction] | None = None
    disk_shared_with: list[str] = []  # The other nodes on this node's file system.
    layout: str = ""  # Always "table", or empty if the node keeps its data only in memory.
    converted_percent: int = -1  # Unused, but keeps the positions of the later fields.
    # Why the node still has LMDB, which its user has not chosen, and what it needs for RocksDB.
    conversion_obstacle: str = ""
    # The unreachable members without which this node cannot finish catching up.
    catch_up_awaits: list[str] = []
    # The node is catching up only because it has crashed, so it still counts for atomic tables.
    has_synced_writes: bool = False
    timed_terms: bool = False  # Unused, but keeps the positions of the later fields.
    admin_address: str = ""  # Where the admin port listens, or empty if it is off.
    # The members that are down because they are converting their stores, with the percent done.
    converting: dict[str, int] = {}
    # What would not work after a rollback to the previous release.
    rollback_limits: list[str] = []
