"""A node's Prometheus metrics, which are computed from its state at each scrape.

Every counter in ``base/counters.py`` is exported under its own name. Every numeric field of the
node's status is exported under the name and unit that ``GAUGES`` gives it. The metrics reference is
generated from the descriptions in this module, and a test compares it with a real scrape.
"""

import os
import platform
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Any, Final, NamedTuple

from kvorum.api.admin.metrics import dynamodb
from kvorum.base.build_info import BUILD
from kvorum.base.counters import DURATION_BOUNDS, MEANINGS, OperationCounts
from kvorum.base.thresholds import RETENTION_US
from kvorum.client.follow.results import describe_consumers
from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.follow.feature import Consumers
from kvorum.features.load.feature import LoadMonitor
from kvorum.features.load.sizing import FULL, Sizing
from kvorum.model.cluster.machines import count_sharing_a_machine, machines_of
from kvorum.model.cluster.regions import primary_region_of, region_name
from kvorum.model.tables import is_internal
from kvorum.protocol.background.share import FULL_SHARE
from kvorum.protocol.connections.client_watch import OLD_KEY, PLAIN_CLIENT, TLS_CLIENT
from kvorum.protocol.inspection.status import summary_of
from kvorum.server.http_ports import RunningNode
from kvorum.status.consumers import Consumer, ConsumerState, consumer_document
from kvorum.storage.engine import EngineFailed, EngineStats
from kvorum.triggers.backlog import TRIGGER
from kvorum.wire.messages import StatusAnswer

PREFIX: Final = "kvorum_"
MICROSECONDS: Final = 1_000_000
# Alerts watch the rates of these outcomes. Prometheus would miss the first failures if a series
# appeared only with them. The other outcomes are exported once they have occurred.
ALWAYS_EXPORTED_OUTCOMES: Final = ("ok", "refused", "unknown")


class Gauge(NamedTuple):
    """Maps a status field to a metric. The divisor converts the value to the metric's unit."""

    field: str
    metric: str
    meaning: str
    divisor: int = 1


GAUGES: Final = (
    Gauge("uptime", "uptime_seconds", "time since the node started", MICROSECONDS),
    Gauge(
        "writable",
        "writable",
        "1 if the node accepts writes; 0 if its disk is full or has failed, or if the node "
        "refuses requests because its region was declared lost in a failover",
    ),
    Gauge("disk_reserve_bytes", "disk_reserve_bytes", "disk space that new data may not use"),
    Gauge("partitions_paused", "partitions_paused", "incoming partitions that wait for disk space"),
    Gauge("clean_start", "clean_start", "1 if the node's last shutdown was clean"),
    Gauge(
        "start_count",
        "store_starts",
        "number of times that the node has started with this data directory",
    ),
    Gauge(
        "topology_epoch",
        "topology_epoch",
        "version number (epoch) of the topology that this node uses; the topology lists the "
        "members and the owners of each partition",
    ),
    Gauge(
        "partitions", "partitions", "number of partitions into which the cluster's data is divided"
    ),
    Gauge("partitions_owned", "partitions_owned", "partitions that this node owns"),
    Gauge("n", "copies", "replication factor (n)"),
    Gauge("tables", "tables", "number of tables in the cluster"),
    Gauge(
        "in_flight",
        "requests_in_flight",
        "requests that this node is coordinating and has not yet responded to",
    ),
    Gauge(
        "overlay_bytes",
        "overlay_bytes",
        "size of the write buffer: writes that are in the write-ahead log but not yet in the "
        "storage engine",
    ),
    Gauge(
        "hints",
        "hints",
        "writes that this node holds for later delivery to other nodes that were unreachable "
        "(hinted handoff)",
    ),
    Gauge(
        "hint_bytes",
        "hint_bytes",
        "size of the writes that this node holds for later delivery to other nodes "
        "(hinted handoff)",
    ),
    Gauge(
        "change_bytes",
        "change_bytes",
        "size of the changes that are kept for change feeds and streams",
    ),
    Gauge("log_bytes", "log_bytes", "disk space that the write-ahead log uses"),
    Gauge(
        "reusable_bytes",
        "engine_reusable_bytes",
        "space in the storage engine's files that is free for new records",
    ),
    Gauge(
        "deletes_noted",
        "deletes_noted",
        "estimated number of tombstones (delete markers) and expired records that are queued for "
        "removal",
    ),
    Gauge(
        "partitions_coming",
        "partitions_coming",
        "partitions that this node is receiving during rebalancing",
    ),
    Gauge(
        "partitions_filled",
        "partitions_filled",
        "partitions that this node has fully received during rebalancing but does not own yet",
    ),
    Gauge(
        "partitions_kept",
        "partitions_kept",
        "partitions that this node no longer owns but still stores, until their new owners have "
        "received all of the data",
    ),
    Gauge(
        "partitions_unlisted",
        "partitions_unlisted",
        "partitions in which some tombstones (delete markers) are not yet queued for removal, "
        "because the node is rebuilding its index of due work, for example after an upgrade",
    ),
    Gauge(
        "partitions_not_ready",
        "partitions_not_ready",
        "partitions that this node stores but does not serve yet",
    ),
    Gauge(
        "partitions_behind",
        "partitions_behind",
        "partitions in which this node is still receiving writes that it missed; until it has "
        "them, reads of these partitions prefer the other owners",
    ),
    Gauge(
        "partitions_led",
        "partitions_led",
        "partitions in which this node is the Raft leader for atomic and DynamoDB tables",
    ),
    Gauge(
        "logs_behind",
        "logs_behind",
        "partitions in which this node cannot vote in Raft, cannot reach a majority of the "
        "replicas, or is still copying stored changes; only atomic and DynamoDB tables use Raft",
    ),
    Gauge(
        "leaves_stale",
        "leaves_stale",
        "key ranges whose hashes the node must recompute before it can compare these ranges "
        "with other replicas; there are 65,536 ranges (Merkle tree leaves) in all",
    ),
    Gauge(
        "records_aside",
        "records_aside",
        "out-of-date records that this node keeps but does not serve, because they may contain "
        "deleted values; see `kvorum aside list`",
    ),
    Gauge(
        "rollback_detected",
        "rollback_detected_timestamp_seconds",
        "when this node found that its disk was rolled back, so that writes may have been lost; "
        "0 if it has not, or after `kvorum clear-rollback`",
    ),
    Gauge(
        "clock_offset",
        "clock_offset_seconds",
        "how far the other nodes' clocks are ahead of this node's clock (the median over those "
        "nodes)",
        MICROSECONDS,
    ),
    Gauge(
        "damage_found",
        "damage_found_timestamp_seconds",
        "when this node found that its files were damaged; 0 if it has not, or after a restart "
        "that follows the refill",
    ),
    Gauge(
        "unrepaired_nodes",
        "unrepaired_nodes",
        "nodes with damaged files that cannot refill themselves now: this node, and the peers that "
        "have asked it",
    ),
    Gauge(
        "sync_hung",
        "sync_hung_seconds",
        "for how long no sync of the write-ahead log has finished although data is waiting; 0 "
        "during the first 5 seconds",
        MICROSECONDS,
    ),
    Gauge(
        "backup_ended",
        "backup_ended_seconds",
        "Unix time at which the last complete backup ended; 0 if there was none",
    ),
    Gauge(
        "backup_due",
        "backup_due_seconds",
        "Unix time at which the next backup becomes overdue: 8 days after the last complete "
        "backup. With `kvorum backup --every INTERVAL`, the time allowed is twice the interval",
    ),
    Gauge(
        "backup_incomplete_ended",
        "backup_incomplete_ended_seconds",
        "Unix time at which the last backup ended, if that backup is incomplete; otherwise 0",
    ),
    Gauge(
        "incarnation",
        "incarnation",
        "a counter that this node increases whenever it is suspected to be down and announces "
        "that it is alive (the incarnation number of the SWIM failure detector)",
    ),
    Gauge(
        "health",
        "local_health",
        "the failure detector's score of this node's own health; 0 is healthy, and higher "
        "values make the node wait longer before it suspects that other nodes are down",
    ),
)

PEER_GAUGES: Final = (
    Gauge("connected", "peer_connected", "1 if this node is connected to the peer"),
    Gauge("silent", "peer_silent", "1 if responses from the peer are overdue"),
    Gauge("slow", "peer_slow", "1 if the peer is persistently much slower than the other peers"),
    Gauge(
        "latency_mean",
        "peer_latency_seconds",
        "mean response time of the peer",
        MICROSECONDS,
    ),
    Gauge(
        "clock_offset",
        "peer_clock_offset_seconds",
        "how far the peer's clock is ahead of this node's clock",
        MICROSECONDS,
    ),
    Gauge(
        "partitions_uncompared",
        "peer_partitions_uncompared",
        "shared partitions that anti-entropy has not compared since the peer connected",
    ),
    Gauge(
        "missed_writes",
        "peer_missed_writes",
        "keys that were written while the peer was unavailable, and that this node will repair "
        "first",
    ),
    Gauge(
        "queued_bytes",
        "peer_queued_bytes",
        "size of the requests that are waiting to be sent to the peer or are waiting for its "
        "response",
    ),
    Gauge(
        "incarnation",
        "peer_incarnation",
        "a counter that the peer increases whenever it is suspected to be down and announces "
        "that it is alive (the incarnation number of the SWIM failure detector)",
    ),
    Gauge(
        "believed_for",
        "peer_believed_seconds",
        "time since the peer's state in the failure detector (alive, suspect, dead or left) "
        "last changed",
        MICROSECONDS,
    ),
    Gauge(
        "hints",
        "peer_hints",
        "writes that this node holds for later delivery to the peer (hinted handoff)",
    ),
    Gauge(
        "hint_bytes",
        "peer_hint_bytes",
        "size of the writes that this node holds for later delivery to the peer (hinted handoff)",
    ),
    Gauge(
        "hints_waiting",
        "peer_hints_waiting_seconds",
        "age of the oldest write that this node holds for later delivery to the peer",
        MICROSECONDS,
    ),
)

# The latency buckets that are exported to Prometheus: two for each doubling of the latency, which
# is enough for graphs. A node's status response has finer buckets.
EXPORTED_BOUNDS: Final = tuple(
    bound for index, bound in enumerate(DURATION_BOUNDS) if index % 2 and bound >= 128
)


class Scrape(NamedTuple):
    """The state of the node when a scrape began. Request counts are read later, table by table."""

    node: RunningNode
    status: StatusAnswer
    # The storage engine's statistics, or None if the engine has failed. The other metrics are
    # exported even then.
    engine: EngineStats | None
    consumers: list[Consumer]
    stored: ConsumerState  # Empty unless this node reports it for its region.
    sizing: Sizing


# Pairs of label values and a value. A histogram's value is a pair of buckets and sum.
Samples = Iterable[tuple[tuple[str, ...], Any]]


class MetricDefinition(NamedTuple):
    """A metric's name, type, labels and help text, and the function that reads its samples."""

    name: str
    kind: str
    labels: tuple[str, ...]
    meaning: str
    read: Callable[[Scrape], Samples]


def _unlabeled(read: Callable[[Scrape], float | None]) -> Callable[[Scrape], Samples]:
    """Wrap a reader for a metric without labels. The metric is omitted if its value is None."""
    return lambda scrape: [] if (value := read(scrape)) is None else [((), value)]


def _retained_log_bytes(scrape: Scrape) -> int:
    log = scrape.node.opened.store.buffer.log
    return log.retention.size if log is not None else 0


def _info(scrape: Scrape) -> Samples:
    status = scrape.status
    version = status.software.removeprefix("kvorum ").partition(" (")[0]
    ids = status.cluster_id.hex(), status.store_id.hex()
    python = platform.python_version()
    place = _places(scrape).get(status.name, ("", "", ""))  # A node that has left has no place.
    yield (str(status.member), status.name, *ids, status.engine, version, BUILD, python, *place), 1


def _places(scrape: Scrape) -> dict[str, tuple[str, str, str]]:
    """Return the machine, zone and region of each member, by name."""
    return {
        member.name: (machine.name, member.zone, region_name(member.region))
        for machine in machines_of(scrape.node.driver.node.ring.topology.members)
        for member in machine.members
    }


def _partitions_sharing_machine(scrape: Scrape) -> int:
    region = scrape.node.driver.node.ring.view
    return count_sharing_a_machine(region.members, (entry.owners for entry in region.partitions))


def _peer_info(scrape: Scrape) -> Samples:
    places = _places(scrape)
    return (
        ((peer.name, *places[peer.name]), 1) for peer in scrape.status.peers if peer.name in places
    )


def _used_operations(scrape: Scrape) -> Iterator[tuple[str, str, OperationCounts]]:
    """Yield the operation, table name and counts of everything that has had a request."""
    node = scrape.node.driver.node
    tables = node.env.counters.tables
    # Tables can be renamed or dropped between the steps of a scrape, and no series may repeat.
    names: set[str] = set()
    for table_id, table_counts in tables.copy().items():
        table = node.registry.live(table_id)
        if table is None or is_internal(table) or table.name in names:
            continue
        names.add(table.name)
        for operation, counts in table_counts.by_operation().items():
            if any(counts.by_outcome().values()):
                yield operation, table.name, counts


def _durations(scrape: Scrape) -> Samples:
    for operation, table, counts in _used_operations(scrape):
        if any(counts.durations):
            yield (operation, table), histogram_of(counts.durations)


def _requests(scrape: Scrape) -> Samples:
    for operation, table, counts in _used_operations(scrape):
        for outcome, count in counts.by_outcome().items():
            if count or outcome in ALWAYS_EXPORTED_OUTCOMES:
                yield (operation, table, outcome), count


def _background_latency(scrape: Scrape) -> float | None:
    p99 = scrape.node.driver.node.background.p99
    return p99 / MICROSECONDS if p99 >= 0 else None


def _members(scrape: Scrape) -> Samples:
    ring = scrape.node.driver.node.ring
    members = [member for member in ring.topology.members if member.region == ring.region]
    states = [member.state or "staying" for member in members]
    return (((state,), states.count(state)) for state in ("staying", "leaving", "lost"))


def _copies_missing(scrape: Scrape) -> float:
    # The count includes partitions that are still being transferred to this node.
    return scrape.status.partitions_behind


def _blocked(scrape: Scrape) -> Samples:
    blocked = scrape.status.reaping_blocked
    return (((peer.name,), blocked.get(peer.name, 0)) for peer in scrape.status.peers)


def _equal(scrape: Scrape) -> Samples:
    return (
        ((peer.name,), peer.equal_for / MICROSECONDS)
        for peer in scrape.status.peers
        if peer.equal_for >= 0
    )


def _outgoing_lag(scrape: Scrape) -> Samples:
    return (((region.name,), _lag_seconds(region.behind)) for region in scrape.status.regions)


def _incoming_lag(scrape: Scrape) -> Samples:
    return (((region.name,), _lag_seconds(region.incoming_lag)) for region in scrape.status.regions)


def _atomic_lag(scrape: Scrape) -> Samples:
    topology = scrape.node.driver.node.ring.topology
    primary = region_name(primary_region_of(topology.members, topology.voters))
    others = scrape.status.regions
    # The status lists the other regions, so the primary is among them unless this node is in it.
    known = [region for region in others if region.name == primary] or others
    return (((region.name,), _lag_seconds(region.atomic_lag)) for region in known)


def _lag_seconds(lag: int) -> float:
    """Convert a replication lag to seconds. An unknown lag is reported as infinity."""
    return lag / MICROSECONDS if lag >= 0 else float("inf")


def _tombstones_kept(scrape: Scrape) -> Samples:
    return (((region.name,), region.kept_bytes) for region in scrape.status.regions)


def _disk_free(scrape: Scrape) -> float | None:
    if not (path := scrape.node.opened.path):
        return None
    stats = os.statvfs(path)
    return stats.f_bavail * stats.f_frsize


def _disk_available(scrape: Scrape) -> float | None:
    free = _disk_free(scrape)
    return None if free is None else free + scrape.status.reusable_bytes


def _plain_connections(scrape: Scrape) -> float:
    security = scrape.node.security
    return len(security.plain_connections) if security else 0


def _noted_clients(kind: str) -> Callable[[Scrape], Samples]:
    def read(scrape: Scrape) -> float:
        security = scrape.node.security
        return security.access.clients.counts[kind] if security else 0

    return _unlabeled(read)


COMPUTED: Final = (
    MetricDefinition(
        "node_info",
        "gauge",
        (
            "member",
            "name",
            "cluster",
            "store",
            "engine",
            "version",
            "build",
            "python",
            "machine",
            "zone",
            "region",
        ),
        "always 1; the labels describe the node",
        _info,
    ),
    MetricDefinition(
        "peer_info",
        "gauge",
        ("peer", "machine", "zone", "region"),
        "always 1; the labels say where the peer runs",
        _peer_info,
    ),
    MetricDefinition(
        "request_duration_seconds",
        "histogram",
        ("operation", "table"),
        "duration of successful requests, measured at the node that received them from the "
        "client. If a write has to read the key first, the time for that read is included only "
        "when the write is forwarded to another node",
        _durations,
    ),
    MetricDefinition(
        "requests_total",
        "counter",
        ("operation", "table", "outcome"),
        "requests that clients sent to this node, including those that it forwarded. The label "
        "`operation` is get, put, delete or range. The label `outcome` is ok, refused, unknown, "
        "conflict (the condition of a write was not met) or denied (the user lacked permission, "
        "or a rate limit was exceeded). The last two appear once they have occurred",
        _requests,
    ),
    MetricDefinition(
        "loop_lag_seconds",
        "histogram",
        (),
        "event loop lag: how late timers fire, which is how long a request can wait before "
        "the node starts to process it",
        lambda seen: [((), histogram_of(seen.node.driver.lags))],
    ),
    MetricDefinition(
        "client_connections",
        "gauge",
        (),
        "open connections from clients and from nodes that forward requests",
        _unlabeled(lambda seen: seen.node.driver.accepted.client_count),
    ),
    MetricDefinition(
        "connections",
        "gauge",
        (),
        "all open inbound connections",
        _unlabeled(lambda seen: len(seen.node.driver.accepted.open)),
    ),
    MetricDefinition(
        "plain_connections",
        "gauge",
        (),
        "open connections that do not use TLS although the node was started with `--secure`",
        _unlabeled(_plain_connections),
    ),
    MetricDefinition(
        "plain_clients_total",
        "counter",
        (),
        "rises while clients without TLS or credentials use a node that has `--secure`",
        _noted_clients(PLAIN_CLIENT),
    ),
    MetricDefinition(
        "tls_clients_total",
        "counter",
        (),
        "rises while clients with TLS use a node that has `--allow-insecure-network`",
        _noted_clients(TLS_CLIENT),
    ),
    MetricDefinition(
        "old_key_clients_total",
        "counter",
        (),
        "rises while clients use a key or a cluster file that is being replaced",
        _noted_clients(OLD_KEY),
    ),
    MetricDefinition(
        "certificate_ends_seconds",
        "gauge",
        (),
        "Unix time at which the node's certificate expires; 0 without TLS",
        _unlabeled(lambda seen: seen.node.security.ends if seen.node.security else 0),
    ),
    MetricDefinition(
        "busy_ratio",
        "gauge",
        (),
        "share of a core that the event loop has used in the last 30 seconds, without background "
        "work",
        _unlabeled(lambda seen: seen.status.load.busy / FULL if seen.status.load else None),
    ),
    MetricDefinition(
        "load_ratio",
        "gauge",
        (),
        "number of nodes that this region needs for its requests and data, divided by the number "
        "that are running; an autoscaler should keep it at 1",
        _unlabeled(lambda seen: seen.sizing.ratio),
    ),
    MetricDefinition(
        "load_ratio_held",
        "gauge",
        (),
        "1 while the load ratio is held at 1 whatever the load, for example during rebalancing",
        _unlabeled(lambda seen: int(seen.sizing.is_held)),
    ),
    MetricDefinition(
        "background_share_ratio",
        "gauge",
        (),
        "share of the node's time that background work, such as anti-entropy, may currently use",
        _unlabeled(lambda seen: seen.node.driver.node.background.share / FULL_SHARE),
    ),
    MetricDefinition(
        "background_latency_seconds",
        "gauge",
        (),
        "99th percentile of the latency of client requests; the node slows down background work "
        "that raises it. Absent if there are too few requests",
        _unlabeled(_background_latency),
    ),
    MetricDefinition(
        "background_work_total",
        "counter",
        (),
        "background work done, such as anti-entropy, measured in estimated microseconds of CPU "
        "time",
        _unlabeled(lambda seen: seen.node.driver.node.background.spent),
    ),
    MetricDefinition(
        "backup_latest_restorable_seconds",
        "gauge",
        (),
        "latest Unix time to which a continuous backup can restore; 0 if it has none yet. Absent "
        "if no continuous backup has reported for two days",
        _unlabeled(lambda seen: seen.status.restorable.latest if seen.status.restorable else None),
    ),
    MetricDefinition(
        "backup_retained_log_bytes",
        "gauge",
        (),
        "size of the write-ahead log segments that are kept only until a backup has saved them",
        _unlabeled(_retained_log_bytes),
    ),
    MetricDefinition(
        "log_entries_total",
        "counter",
        (),
        "entries written to the write-ahead log",
        _unlabeled(lambda seen: seen.node.opened.store.written_position),
    ),
    MetricDefinition(
        "log_durable_entries_total",
        "counter",
        (),
        "entries of the write-ahead log that are synced to disk",
        _unlabeled(lambda seen: seen.node.opened.store.durable_position),
    ),
    MetricDefinition(
        "engine_records",
        "gauge",
        (),
        "approximate number of records in the storage engine",
        _unlabeled(lambda seen: seen.engine and seen.engine.records),
    ),
    MetricDefinition(
        "engine_used_bytes",
        "gauge",
        (),
        "disk space that the storage engine uses",
        _unlabeled(lambda seen: seen.engine and seen.engine.used_bytes),
    ),
    MetricDefinition(
        "members",
        "gauge",
        ("state",),
        "nodes in this node's region, by state: staying (normal), leaving, or lost (being "
        "force-removed)",
        _members,
    ),
    MetricDefinition(
        "partitions_sharing_machine",
        "gauge",
        (),
        "partitions of this node's region that have several replicas on one machine",
        _unlabeled(_partitions_sharing_machine),
    ),
    MetricDefinition(
        "copies_missing",
        "gauge",
        (),
        "partitions for which this node does not have all of the data yet; the number falls to "
        "0 as the node catches up",
        _unlabeled(_copies_missing),
    ),
    MetricDefinition(
        "reaping_blocked_partitions",
        "gauge",
        ("peer",),
        "partitions whose tombstones (delete markers) cannot be removed until the peer responds",
        _blocked,
    ),
    MetricDefinition(
        "peer_equal_seconds",
        "gauge",
        ("peer",),
        "how long this node and the peer have had identical records, according to anti-entropy; "
        "absent if the records differ or have not been compared",
        _equal,
    ),
    MetricDefinition(
        "region_behind_seconds",
        "gauge",
        ("region",),
        "replication lag from this node's region to the other region: writes older than this "
        "have all arrived there; +Inf if unknown",
        _outgoing_lag,
    ),
    MetricDefinition(
        "region_incoming_lag_seconds",
        "gauge",
        ("region",),
        "replication lag from the other region to this node's region; +Inf if unknown",
        _incoming_lag,
    ),
    MetricDefinition(
        "region_atomic_lag_seconds",
        "gauge",
        ("region",),
        "replication lag of atomic and DynamoDB tables between this node's region and the other, "
        "if one of them is the primary region; +Inf if unknown",
        _atomic_lag,
    ),
    MetricDefinition(
        "region_kept_bytes",
        "gauge",
        ("region",),
        "approximate size of the tombstones (delete markers) that this node keeps until the "
        "other region has received them",
        _tombstones_kept,
    ),
    MetricDefinition(
        "disk_free_bytes",
        "gauge",
        (),
        "free space on the file system of the data directory",
        _unlabeled(_disk_free),
    ),
    MetricDefinition(
        "disk_available_bytes",
        "gauge",
        (),
        "free space on the file system, plus the reusable space in the storage engine's files",
        _unlabeled(_disk_available),
    ),
    MetricDefinition(
        "data_bytes",
        "gauge",
        (),
        "uncompressed size of this node's records; absent until the node has counted them",
        _unlabeled(lambda seen: seen.status.data_bytes if seen.status.data_bytes >= 0 else None),
    ),
)


DYNAMODB: Final = (
    MetricDefinition(
        "dynamodb_requests_total",
        "counter",
        ("operation", "outcome", "error"),
        "requests to the DynamoDB port. The label `outcome` is `ok`, `client_error` (status "
        "4xx), `server_error` (status 5xx) or `disconnected` (the client disconnected before "
        "the response). The label `error` is the error's name, such as "
        "`ConditionalCheckFailedException`",
        lambda seen: dynamodb.request_samples(seen.node.driver.env.counters),
    ),
    MetricDefinition(
        "dynamodb_request_duration_seconds",
        "histogram",
        ("operation",),
        "time from the start of a DynamoDB operation to its response, including errors",
        lambda seen: (
            (labels, histogram_of(durations))
            for labels, durations in dynamodb.duration_samples(seen.node.driver.env.counters)
        ),
    ),
)


def _local_consumers(node: RunningNode) -> list[Consumer]:
    """Describe every consumer, counting only the partitions whose first owner is this node."""
    entries = node.driver.node.feature(Consumers).local_entries()
    return [consumer_document(consumer) for consumer in describe_consumers(entries)]


def _consumer_backlogs(scrape: Scrape) -> Samples:
    """Yield the known backlogs. An unknown backlog has no sample, because it is not zero."""
    for consumer in scrape.consumers + scrape.stored.readers:
        if consumer.backlog is not None:
            yield (consumer.table, consumer.name), consumer.backlog


def _consumer_exactness(scrape: Scrape) -> Samples:
    for consumer in scrape.consumers + scrape.stored.readers:
        yield (consumer.table, consumer.name), float(consumer.is_exact)


def _consumer_idle_times(scrape: Scrape) -> Samples:
    """Yield the idle times. Infinity is the only true bound if the node has seen no request."""
    for consumer in scrape.consumers:
        seconds = float("inf") if consumer.idle_us is None else consumer.idle_us / MICROSECONDS
        yield (consumer.table, consumer.name), seconds


def _consumer_lags(scrape: Scrape) -> Samples:
    for reader in scrape.stored.readers:
        seconds = float("nan") if reader.lag_us is None else reader.lag_us / MICROSECONDS
        yield (reader.table, reader.name), float("inf") if reader.has_lost_changes else seconds


def _dead_letters(scrape: Scrape) -> Samples:
    logged = {(reader.table, reader.name) for reader in scrape.stored.readers}
    for (table, name), count in (scrape.stored.dead_letters or {}).items():
        listed = (table, TRIGGER + name)
        yield listed if listed in logged else (table, name), count


def _change_retention(scrape: Scrape) -> float:
    """Estimate the age at which changes are discarded, from how fast the largest log has grown."""
    core = scrape.node.driver.node
    groups, retention_us = core.feature(AtomicTables).groups, RETENTION_US.value
    size, limit = groups.retention.size_bytes, groups.retention.bytes_max
    logs = [log for log in groups.logs.values() if log.first_stored_time]
    if logs and 2 * size > limit:
        largest = max(logs, key=lambda log: log.retained_bytes)
        age_us = max(0, core.env.wall - largest.first_stored_time)
        retention_us = min(retention_us, age_us * limit // size)
    return retention_us / MICROSECONDS


CONSUMERS: Final = (
    MetricDefinition(
        "consumer_backlog_keys",
        "gauge",
        ("table", "consumer"),
        "changed keys that are known to be waiting for delivery to a consumer. Each partition is "
        "counted only by the first node in its list of owners. For `trigger/NAME` and "
        "`feed/NAME`, one node of each region counts all changes. Absent if the number is "
        "unknown",
        _consumer_backlogs,
    ),
    MetricDefinition(
        "consumer_backlog_exact",
        "gauge",
        ("table", "consumer"),
        "1 if `kvorum_consumer_backlog_keys` is exact, and 0 if it is a lower bound or unknown",
        _consumer_exactness,
    ),
    MetricDefinition(
        "consumer_idle_seconds",
        "gauge",
        ("table", "consumer"),
        "time since a consumer of `follow()` last asked this node for changes; infinite if the "
        "consumer has not asked since the node started",
        _consumer_idle_times,
    ),
    MetricDefinition(
        "consumer_lag_seconds",
        "gauge",
        ("table", "consumer"),
        "age of the oldest change that `trigger/NAME` or `feed/NAME` has not handled; +Inf if it "
        "has lost changes, and NaN if unknown. One node of each region reports it",
        _consumer_lags,
    ),
    MetricDefinition(
        "consumer_dead_letters",
        "gauge",
        ("table", "consumer"),
        "dead letters of a trigger. One node of each region reports them",
        _dead_letters,
    ),
    MetricDefinition(
        "change_retention_seconds",
        "gauge",
        (),
        "how long this node keeps changes: one day, or an estimate for the busiest tables if their "
        "changes approach the size limit",
        _unlabeled(_change_retention),
    ),
)


def _reached_limits(scrape: Scrape) -> Samples:
    for reached in scrape.status.limits_reached:
        yield (reached.resource, reached.tenant), reached.held / reached.limit


LARGEST_TENANTS: Final = MetricDefinition(
    "largest_tenant_ratio",
    "gauge",
    ("resource", "tenant"),
    "share of a limit that its largest user or address held. Absent unless the limit was reached "
    "in the last five minutes",
    _reached_limits,
)


def _node_gauge(gauge: Gauge) -> MetricDefinition:
    def read(scrape: Scrape) -> float:
        return float(getattr(scrape.status, gauge.field)) / gauge.divisor

    return MetricDefinition(gauge.metric, "gauge", (), gauge.meaning, _unlabeled(read))


def _peer_gauge(gauge: Gauge) -> MetricDefinition:
    def read(scrape: Scrape) -> Samples:
        return (
            ((peer.name,), getattr(peer, gauge.field) / gauge.divisor)
            for peer in scrape.status.peers
        )

    return MetricDefinition(gauge.metric, "gauge", ("peer",), gauge.meaning, read)


def _counter(name: str, meaning: str) -> MetricDefinition:
    read = _unlabeled(lambda scrape: scrape.status.counters[name])
    return MetricDefinition(f"{name}_total", "counter", (), meaning, read)


def describe() -> list[MetricDefinition]:
    """Return all of kvorum's metrics in the order in which the reference lists them."""
    metrics = [*COMPUTED, *DYNAMODB, *CONSUMERS, LARGEST_TENANTS]
    metrics += [*map(_node_gauge, GAUGES), *map(_peer_gauge, PEER_GAUGES)]
    metrics += [_counter(name, meaning) for name, meaning in MEANINGS.items()]
    return [metric._replace(name=PREFIX + metric.name) for metric in metrics]


def begin_scrape(node: RunningNode, stored: ConsumerState) -> Scrape:
    engine: EngineStats | None = None
    with suppress(EngineFailed):
        engine = node.opened.engine.stats()
    core = node.driver.node
    sizing = core.feature(LoadMonitor).sizing()
    return Scrape(node, summary_of(core), engine, _local_consumers(node), stored, sizing)


def histogram_of(durations: list[int]) -> tuple[list[tuple[str, float]], float]:
    """Convert bucket counts to Prometheus's cumulative buckets and a sum in seconds.

    The sum is an estimate that counts each duration as the midpoint of its bucket.
    """
    cumulated: list[tuple[str, float]] = []
    count = 0
    total = 0
    low = 0
    for index, bucket_count in enumerate(durations):
        count += bucket_count
        bound = DURATION_BOUNDS[index] if index < len(DURATION_BOUNDS) else low
        total += bucket_count * (low + bound) // 2
        low = bound
        if bound in EXPORTED_BOUNDS and index < len(DURATION_BOUNDS):
            cumulated.append((str(bound / MICROSECONDS), count))
    for bound in EXPORTED_BOUNDS[len(cumulated) :]:
        cumulated.append((str(bound / MICROSECONDS), count))
    cumulated.append(("+Inf", count))
    return cumulated, total / MICROSECONDS
