"""The settings of a node, with their defaults, descriptions and validation.

This module only validates values. The command line reads them from files and environment variables.
Table settings are in ``model/table_options.py``, and cluster settings are in the topology.

``docs/reference/settings.md`` is generated from ``SECTIONS``.
"""

import re
from typing import Final

import msgspec

from kvorum.errors import SettingsInvalid

# A table's default limit on the size of a record. It leaves room for two siblings of the maximum
# value size, their headers, and the longest version vector that three owners can produce.
RECORD_BYTES: Final = (32 << 20) + (1 << 20)
# The largest gossip update, which contains the settings of one table, must fit into a message.
GOSSIP_BYTES_MIN: Final = 300
VALUE_BYTES_LIMIT: Final = 256 << 20  # The highest allowed ``value_bytes_max``.
ROCKSDB_CACHE_BYTES: Final = 64 << 20


class NodeConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The settings of one node. ``SECTIONS`` describes each of them."""

    # Size limits for requests.
    partition_key_bytes_max: int = 2048
    sort_key_bytes_max: int = 1024
    value_bytes_max: int = 16 << 20
    context_bytes_max: int = 1 << 20

    # Resource limits. A request that would exceed a limit is refused immediately with Overloaded.
    requests_in_flight_max: int = 20_000
    requests_in_flight_per_client_max: int = 4096
    clients_max: int = 4096
    client_output_bytes_max: int = 64 << 20
    unread_timeout_ms: int = 10_000
    http_head_bytes_max: int = 64 << 10
    http_body_bytes_max: int = 256 << 20
    http_request_timeout_ms: int = 10_000
    http_idle_timeout_ms: int = 75_000
    peer_queue_bytes_max: int = 256 << 20
    batch_bytes_max: int = 1 << 20
    overlay_bytes_max: int = 256 << 20
    hint_bytes_max: int = 1 << 30
    hint_bytes_per_peer_max: int = 256 << 20
    vector_cache_bytes_max: int = 512 << 20
    remembered_puts_max: int = 1_000_000

    # Timeouts and intervals.
    request_timeout_ms: int = 5_000
    retry_window_ms: int = 60_000
    max_clock_skew_ms: int = 10_000
    probe_interval_ms: int = 500
    probe_timeout_ms: int = 200
    push_pull_interval_ms: int = 60_000
    peer_dead_timeout_ms: int = 5_000
    reconnect_first_ms: int = 50
    reconnect_last_ms: int = 2_000
    stop_timeout_ms: int = 5_000
    stop_drain_ms: int = 8_000
    exchange_interval_ms: int = 5_000
    scrub_interval_s: int = 7 * 24 * 3600

    # Background work, which uses the time that requests leave free.
    background_latency_limit_ms: int = 20
    background_share_min_percent: int = 5
    background_share_moves_percent: int = 30
    background_share_max_percent: int = 40
    background_share_idle_percent: int = 100
    reap_interval_ms: int = 1_000
    replace_after_s: int = 600
    refills_per_day_max: int = 3
    forget_after_s: int = 0
    consumer_notes_max: int = 256

    # Autoscaling.
    busy_target_percent: int = 60

    # Gossip and failure detection.
    indirect_probes: int = 3
    suspicion_factor: int = 4
    suspicion_max_factor: int = 6
    gossip_bytes_max: int = 1_000
    mesh_members_max: int = 64

    # Larger records use a separate connection, so that they do not delay small ones.
    large_bytes: int = 64 << 10

    # The size at which the write buffer is flushed to the storage engine.
    flush_bytes: int = 64 << 20
    disk_reserve_bytes: int = 0

    # The storage engine.
    engine: str = ""
    engine_url: str = ""
    rocksdb_cache_bytes: int = ROCKSDB_CACHE_BYTES
    disk_encryption: str = ""

    # The origin of web pages that may call the DynamoDB API from a browser.
    dynamodb_cors_origin: str = ""
    # The origins of web pages that may call the HTTP API, separated by commas.
    http_cors_origins: str = ""
    # Further names that the Host header of a request may have, separated by commas.
    http_hosts: str = ""

    @property
    def http_host_names(self) -> list[str]:
        return self.http_hosts.lower().replace(",", " ").split()

    @property
    def http_origins(self) -> list[str]:
        return self.http_cors_origins.replace(",", " ").split()

    @property
    def frame_bytes_max(self) -> int:
        """The maximum payload of a frame between nodes.

        It is large enough for the merge of three replicas that have each independently grown to
        ``record_bytes_max``.
        """
        return max(8 * self.value_bytes_max, 4 * RECORD_BYTES)

    @property
    def record_bytes_max(self) -> int:
        """The largest record that this node creates, regardless of the table's limit.

        Peers might be unable to receive a larger record.
        """
        return min(self.frame_bytes_max // 4, self.peer_queue_bytes_max // 2)

    @property
    def client_frame_bytes_max(self) -> int:
        """The maximum payload of a client's frame, which is that of the largest valid put."""
        keys = self.partition_key_bytes_max + self.sort_key_bytes_max
        return max(self.value_bytes_max + self.context_bytes_max + keys + 1024, 1 << 16)


# The description of each setting, grouped by the sections of the reference page.
SECTIONS: Final[dict[str, dict[str, str]]] = {
    "Commonly changed settings": {
        "engine": "Storage engine to use if --engine is not given.",
        "engine_url": "URL of the database, for a storage engine that uses a database server.",
        "value_bytes_max": "Maximum size of a value.",
        "overlay_bytes_max": (
            "Maximum memory for recent writes that have not been flushed to the storage engine yet."
        ),
        "clients_max": "Maximum number of client connections.",
        "request_timeout_ms": (
            "Time after which the node gives up on a request. The outcome of a write is then "
            "unknown."
        ),
        "replace_after_s": (
            "Time that a node may be unreachable before its data is re-replicated to other "
            "nodes. A whole machine or zone is replaced only if enough others remain. If 0, this "
            "never happens automatically."
        ),
        "forget_after_s": (
            "Time after which an unreachable node is removed from the cluster, provided that its "
            "data is fully replicated again, and that no crash, lost disk or table with w=1 may "
            "have left a write only on that node. If 0, this never happens automatically. Set it "
            "on every node."
        ),
    },
    "Requests": {
        "partition_key_bytes_max": "Maximum size of a partition key.",
        "sort_key_bytes_max": "Maximum size of a sort key. 0 disallows sort keys.",
        "context_bytes_max": (
            "Maximum size of the context in a request. The context tells the node which "
            "versions of a key the client has read."
        ),
        "requests_in_flight_max": (
            "Maximum total number of requests in progress on this node, including requests that "
            "other nodes forwarded to it."
        ),
        "requests_in_flight_per_client_max": (
            "Maximum number of requests in progress on one client connection."
        ),
        "client_output_bytes_max": (
            "If a client has this many bytes of responses that it has not read yet, the node "
            "pauses that client's requests."
        ),
        "unread_timeout_ms": (
            "Time after which a client that does not read its responses is disconnected."
        ),
        "remembered_puts_max": (
            "Maximum number of recent puts that the node remembers, so that it does not apply a "
            "retried put twice."
        ),
        "retry_window_ms": (
            "Time during which the node recognizes a retried put, so that it does not apply "
            "the put twice."
        ),
        "stop_timeout_ms": "Time that a stopping node waits for requests in progress to finish.",
        "stop_drain_ms": (
            "Time that a stopping node keeps serving while it fails its readiness check, so that "
            "a load balancer can move its HTTP clients. The node waits only if it has had both "
            "HTTP clients and readiness checks recently. If 0, it never waits."
        ),
        "http_head_bytes_max": (
            "Maximum combined size of the URL path and the headers in an HTTP request."
        ),
        "http_body_bytes_max": (
            "Maximum combined size of the bodies of all HTTP requests in progress."
        ),
        "http_request_timeout_ms": (
            "Time limit for receiving an HTTP request. Large bodies get additional time."
        ),
        "http_idle_timeout_ms": "Time after which an idle HTTP connection is closed.",
        "http_hosts": (
            "Further host names under which clients reach the HTTP, DynamoDB and admin ports, such "
            "as that of a load balancer, separated by commas, or * for any name. The admin port, "
            "and any port on loopback or without authentication, refuses unknown names."
        ),
        "http_cors_origins": (
            "Origins of the web pages that may call the HTTP API (CORS), separated by commas, such "
            "as http://localhost:3000, or * for any origin."
        ),
        "vector_cache_bytes_max": (
            "Maximum memory for the vectors of DynamoDB vector indexes. Each search reads the "
            "vectors that do not fit from the store, which is much slower."
        ),
        "disk_encryption": (
            "kvorum does not encrypt its files. Set this to external, on all nodes, to declare "
            "that all their disks are encrypted. Only then does the DynamoDB API accept and report "
            "the encryption of a table."
        ),
        "dynamodb_cors_origin": (
            "Origin of the web pages that may call the DynamoDB API (CORS), such as "
            "http://localhost:3000, or * for any origin."
        ),
    },
    "Replication and repair": {
        "hint_bytes_max": (
            "Maximum total size of the hints (writes held for later delivery) that this node "
            "stores for unavailable nodes."
        ),
        "hint_bytes_per_peer_max": (
            "Maximum size of the hints (writes held for later delivery) that this node accepts "
            "for one unavailable node. When a partition moves, its stored hints go to the new "
            "owners even if that exceeds this limit, because discarding them could lose writes. "
            "The total never exceeds `hint_bytes_max`."
        ),
        "background_latency_limit_ms": (
            "Target for the 99th percentile of request latency. The node slows down background "
            "work when that work raises the latency above half of this value."
        ),
        "background_share_min_percent": (
            "Minimum share of the node's time for background work, such as anti-entropy."
        ),
        "background_share_moves_percent": (
            "Minimum share of the node's time for background work while partitions move in a busy "
            "cluster. It is limited to `background_share_max_percent`."
        ),
        "busy_target_percent": (
            "Share of a core that requests should use on each node. Above it, `kvorum status` and "
            "the metric `kvorum_load_ratio` ask for more nodes."
        ),
        "background_share_max_percent": (
            "Maximum share of the node's time for background work while the node serves requests."
        ),
        "background_share_idle_percent": (
            "Share of the node's time for long background work, such as a refill, while the node "
            "serves no gets or puts. A value below `background_share_max_percent` has no effect."
        ),
        "exchange_interval_ms": (
            "Interval at which the node compares its records with another replica "
            "(anti-entropy). This interval applies while the comparisons find no differences."
        ),
        "scrub_interval_s": (
            "Time that the node takes for one background pass in which it reads and verifies "
            "every stored record."
        ),
        "refills_per_day_max": (
            "How often in one day a node with damaged files may set them aside and refill itself "
            "from the other replicas. It then runs on its verified files, or refuses to start if "
            "it cannot open them. With 0, the node does not restart when it finds damage, which "
            "can harm the other replicas."
        ),
        "reap_interval_ms": (
            "Interval between checks for tombstones (delete markers) that can be removed."
        ),
        "consumer_notes_max": (
            "Number of changed keys that the node remembers, per partition, for each change "
            "feed consumer. If more keys change, the node finds them by scanning the partition."
        ),
        "disk_reserve_bytes": (
            "Disk space that new data may not use, for all nodes on a file system together. With "
            "0, it follows from the size of the disk, and includes the space for RocksDB's "
            "compactions."
        ),
        "rocksdb_cache_bytes": (
            "Memory in which RocksDB keeps the blocks that it has recently read and decompressed. "
            "A read of any other block costs more CPU time, even if it is in the page cache."
        ),
        "flush_bytes": (
            "Amount of buffered writes that triggers a flush to the storage engine. The "
            "effective value is at most half of overlay_bytes_max."
        ),
    },
    "Communication between nodes": {
        "max_clock_skew_ms": (
            "Maximum difference between this node's clock and the other nodes' clocks. If the "
            "difference is larger, the node refuses writes that depend on the time."
        ),
        "peer_queue_bytes_max": "Maximum size of the data that is queued for one other node.",
        "batch_bytes_max": "Maximum size of a batch of requests to another node.",
        "large_bytes": (
            "Records larger than this size are replicated over a separate connection, so that "
            "they do not delay small records."
        ),
        "probe_interval_ms": (
            "Interval between probes of the failure detector. Each probe goes to one other node."
        ),
        "probe_timeout_ms": (
            "Time to wait for a node to respond to a probe of the failure detector. After this "
            "time, other nodes are asked to probe the unresponsive node."
        ),
        "indirect_probes": "Number of other nodes that are asked to probe an unresponsive node.",
        "suspicion_factor": (
            "Controls how soon an unresponsive node is declared down once several nodes suspect "
            "that it has failed. The delay is this factor times probe_interval_ms, and grows "
            "with the logarithm of the cluster size."
        ),
        "suspicion_max_factor": (
            "If only one node suspects that another node is down, the timeout set by "
            "suspicion_factor is multiplied by this factor."
        ),
        "push_pull_interval_ms": (
            "Interval at which the node exchanges its full list of members and their states "
            "with one other node."
        ),
        "gossip_bytes_max": (
            "Maximum size of the gossip (membership updates) in one message between nodes."
        ),
        "mesh_members_max": (
            "Maximum number of nodes for which every node stays connected to every other node. "
            "In a larger cluster, a node stays connected to the nodes with which it shares "
            "data, and to a few others."
        ),
        "peer_dead_timeout_ms": (
            "The connection to another node is closed if no data arrives on it for this long."
        ),
        "reconnect_first_ms": "Initial delay before reconnecting to another node.",
        "reconnect_last_ms": (
            "Maximum delay before reconnecting. The delay doubles after each failed attempt."
        ),
    },
}
MEANINGS: Final[dict[str, str]] = {
    name: meaning for section in SECTIONS.values() for name, meaning in section.items()
}

# All other numeric settings must be positive.
_MAY_BE_ZERO: Final = (
    "sort_key_bytes_max",
    "hint_bytes_max",
    "hint_bytes_per_peer_max",
    "replace_after_s",
    "refills_per_day_max",
    "forget_after_s",
    "disk_reserve_bytes",
    "stop_drain_ms",
)

# Matches the empty string, "*", or a value of the HTTP header Origin.
_HOST_NAME: Final = re.compile(r"\*|[a-z0-9_-]+(\.[a-z0-9_-]+)*")
_ORIGIN: Final = re.compile(r"|\*|[a-z][a-z0-9+.-]*://[a-z0-9.:\[\]_-]+")
_DEFAULT_PORT: Final = re.compile(r"http://.*:80|https://.*:443")


def check_config(config: NodeConfig) -> None:
    """Validate the settings. Raises ``SettingsInvalid`` for the first invalid setting."""
    for name, value in msgspec.structs.asdict(config).items():
        if name in _MAY_BE_ZERO and value < 0:
            raise _invalid(name, "must not be negative")
        if name not in _MAY_BE_ZERO and isinstance(value, int) and value <= 0:
            raise _invalid(name, f"must be above 0, not {value}")
    if config.disk_encryption not in ("", "external"):
        raise _invalid(
            "disk_encryption", "must be external if all disks are encrypted, and otherwise not set"
        )
    if not _ORIGIN.fullmatch(config.dynamodb_cors_origin):
        raise _invalid(
            "dynamodb_cors_origin",
            "must be * or one origin, such as http://localhost:3000, without a path",
        )
    for host in config.http_host_names:
        if not _HOST_NAME.fullmatch(host):
            raise _invalid(
                "http_hosts",
                f"contains {host!r}, but a name must be * or like db.example.com, without a "
                "scheme or port",
            )
    for origin in config.http_origins:
        # Browsers omit the default port, so such an origin would never match.
        if not _ORIGIN.fullmatch(origin) or _DEFAULT_PORT.fullmatch(origin):
            raise _invalid(
                "http_cors_origins",
                f"contains {origin!r}, but an origin must be * or like http://localhost:3000: in "
                "lowercase, without a path, and without the default port",
            )
    if config.partition_key_bytes_max > 0xFFFF:
        raise _invalid(
            "partition_key_bytes_max",
            "must be at most 65535, because key lengths are stored in 16 bits",
        )
    if config.sort_key_bytes_max > 1024:
        raise _invalid(
            "sort_key_bytes_max",
            "must be at most 1024, because the storage engines rely on this limit",
        )
    if config.value_bytes_max > VALUE_BYTES_LIMIT:
        raise _invalid("value_bytes_max", "must be at most 268435456 (256 MiB)")
    if config.peer_queue_bytes_max < 2 * config.value_bytes_max:
        raise _invalid("peer_queue_bytes_max", "must be at least twice value_bytes_max")
    if config.batch_bytes_max > config.frame_bytes_max // 4:
        raise _invalid(
            "batch_bytes_max",
            f"must be at most {config.frame_bytes_max // 4}, because other nodes "
            "do not accept larger messages. Raising value_bytes_max also raises this limit",
        )
    if config.reconnect_last_ms < config.reconnect_first_ms:
        raise _invalid("reconnect_last_ms", "must be at least reconnect_first_ms")
    if config.peer_dead_timeout_ms < 3 * config.probe_interval_ms:
        raise _invalid("peer_dead_timeout_ms", "must be at least 3 times probe_interval_ms")
    if config.probe_interval_ms < 2 * config.probe_timeout_ms:
        raise _invalid("probe_interval_ms", "must be at least twice probe_timeout_ms")
    if config.forget_after_s and not config.replace_after_s:
        raise _invalid(
            "forget_after_s",
            "requires replace_after_s above 0, because a node's data must be re-replicated first",
        )
    if config.gossip_bytes_max < GOSSIP_BYTES_MIN:
        raise _invalid("gossip_bytes_max", f"must be at least {GOSSIP_BYTES_MIN}")
    shares = (config.background_share_min_percent, config.background_share_max_percent)
    if not shares[0] <= shares[1] <= 90:
        raise _invalid(
            "background_share_max_percent",
            "must be at most 90, and at least background_share_min_percent",
        )
    if config.busy_target_percent > 90:
        raise _invalid("busy_target_percent", "must be at most 90, so that a node can exceed it")
    if config.background_share_idle_percent > 100:
        raise _invalid("background_share_idle_percent", "must be at most 100")


def _invalid(setting: str, requirement: str) -> SettingsInvalid:
    error = SettingsInvalid(f"{setting} {requirement}")
    error.setting = setting
    return error
