"""The settings of a node, with their defaults, descriptions and validation.

This module only validates values. The command line reads them from files and environment variables.
Table settings are in ``model/tables.py``, and cluster settings are in the topology.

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
GOSSIP_BYTES_LEAST: Final = 300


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
    exchange_interval_ms: int = 5_000
    scrub_interval_s: int = 7 * 24 * 3600

    # Background work, which slows down when the 99th percentile of request latency nears the limit.
    background_latency_limit_ms: int = 20
    background_share_min_percent: int = 5
    background_share_max_percent: int = 40
    reap_interval_ms: int = 1_000
    replace_after_s: int = 600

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

    # The storage engine.
    engine: str = ""
    engine_url: str = ""

    # The origin of web pages that may call the DynamoDB API from a browser.
    dynamodb_cors_origin: str = ""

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
        """The maximum payload of a client's frame: a put whose fields all have
        their maximum size.
        """
        keys = self.partition_key_bytes_max + self.sort_key_bytes_max
        return max(self.value_bytes_max + self.context_bytes_max + keys + 1024, 1 << 16)


# The description of each setting, grouped by the sections of the reference page.
SECTIONS: Final[dict[str, dict[str, str]]] = {
    "Settings that people change": {
        "engine": "the storage engine, if --engine names none",
        "engine_url": "the database of an engine that has a server",
        "value_bytes_max": "longest value that is taken",
        "overlay_bytes_max": "memory for writes not yet in the engine",
        "clients_max": "connections of clients",
        "request_timeout_ms": "after which the outcome of a request is unknown",
        "replace_after_s": "silence of a node after which others copy what it had; 0: never",
    },
    "Requests": {
        "partition_key_bytes_max": "longest partition key that is taken",
        "sort_key_bytes_max": "longest sort key that is taken; 0: none is",
        "context_bytes_max": "longest context that is taken",
        "requests_in_flight_max": "requests of all clients under way, forwarded ones included",
        "requests_in_flight_per_client_max": "requests of one connection under way",
        "client_output_bytes_max": "unread answers past which a client's requests wait",
        "unread_timeout_ms": "how long a client may leave its answers unread",
        "remembered_puts_max": "put ids remembered, to recognise repetitions",
        "retry_window_ms": "how long a put may be sent again under its id",
        "stop_timeout_ms": "how long a stopping node lets requests finish",
        "http_head_bytes_max": "longest path and headers of an HTTP request",
        "http_body_bytes_max": "bodies of all HTTP requests together",
        "http_request_timeout_ms": "how long an HTTP request may take to arrive; large bodies "
        "longer",
        "http_idle_timeout_ms": "how long an HTTP connection may be idle",
        "dynamodb_cors_origin": "origin of web pages that may call DynamoDB's API, such as "
        "http://localhost:3000; *: all",
    },
    "Copies and repair": {
        "hint_bytes_max": "hints kept for all absent nodes",
        "hint_bytes_per_peer_max": "hints accepted for one of them; a move may bring it more",
        "background_latency_limit_ms": "99th percentile of clients' latency; background work "
        "gives way from half of it on",
        "background_share_min_percent": "least share of its time for background work",
        "background_share_max_percent": "greatest share",
        "exchange_interval_ms": "how often two owners compare equal copies",
        "scrub_interval_s": "in which every record is read and checked once",
        "reap_interval_ms": "how often tombstones that can go are looked for",
        "flush_bytes": "writes gathered before they move into the engine; at most half of "
        "overlay_bytes_max",
    },
    "Between nodes": {
        "max_clock_skew_ms": "how far clocks may differ before puts that depend on them are "
        "refused",
        "peer_queue_bytes_max": "what may wait for one other node",
        "batch_bytes_max": "bytes of one batch to another node",
        "large_bytes": "size from which records travel on a connection of their own",
        "probe_interval_ms": "how often another node is probed",
        "probe_timeout_ms": "how long it has to answer until others probe it, too",
        "indirect_probes": "how many others probe a node that does not answer",
        "suspicion_factor": "probe intervals, times log10 of the number of nodes, that a suspect "
        "has to refute a confirmed suspicion",
        "suspicion_max_factor": "how many times as long it has for one that is not confirmed",
        "push_pull_interval_ms": "how often all beliefs are compared with one member",
        "gossip_bytes_max": "bytes of gossip in one message between nodes",
        "mesh_members_max": "in larger clusters a node stays connected only to those with which it "
        "shares data, and a few more",
        "peer_dead_timeout_ms": "silence that ends a connection to another node",
        "reconnect_first_ms": "first pause before a lost connection is opened again",
        "reconnect_last_ms": "longest pause; each is twice the one before",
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
)

# Matches the empty string, "*", or a value of the HTTP header Origin.
_ORIGIN: Final = re.compile(r"|\*|[a-z][a-z0-9+.-]*://[a-z0-9.:\[\]_-]+")


def check_config(config: NodeConfig) -> None:
    """Validate the settings. Raises ``SettingsInvalid`` for the first invalid setting."""
    for name, value in msgspec.structs.asdict(config).items():
        if name in _MAY_BE_ZERO and value < 0:
            raise SettingsInvalid(f"{name} must not be negative")
        if name not in _MAY_BE_ZERO and isinstance(value, int) and value <= 0:
            raise SettingsInvalid(f"{name} must be above 0, not {value}")
    if not _ORIGIN.fullmatch(config.dynamodb_cors_origin):
        raise SettingsInvalid(
            "dynamodb_cors_origin must be * or one origin, such as http://localhost:3000, without "
            "a path"
        )
    if config.partition_key_bytes_max > 0xFFFF:
        raise SettingsInvalid("partition_key_bytes_max must be at most 65535: its field is 16 bits")
    if config.sort_key_bytes_max > 1024:
        raise SettingsInvalid("sort_key_bytes_max must be at most 1024: engines count on it")
    if config.value_bytes_max > 256 << 20:
        raise SettingsInvalid("value_bytes_max must be at most 268435456 (256 MiB)")
    if config.peer_queue_bytes_max < 2 * config.value_bytes_max:
        raise SettingsInvalid("peer_queue_bytes_max must be at least twice value_bytes_max")
    if config.batch_bytes_max > config.frame_bytes_max // 4:
        raise SettingsInvalid(
            f"batch_bytes_max must be at most {config.frame_bytes_max // 4}: other nodes take no "
            "longer frames; they would with a larger value_bytes_max"
        )
    if config.reconnect_last_ms < config.reconnect_first_ms:
        raise SettingsInvalid("reconnect_last_ms must be at least reconnect_first_ms")
    if config.peer_dead_timeout_ms < 3 * config.probe_interval_ms:
        raise SettingsInvalid("peer_dead_timeout_ms must be at least 3 times probe_interval_ms")
    if config.probe_interval_ms < 2 * config.probe_timeout_ms:
        raise SettingsInvalid("probe_interval_ms must be at least twice probe_timeout_ms")
    if config.gossip_bytes_max < GOSSIP_BYTES_LEAST:
        raise SettingsInvalid(f"gossip_bytes_max must be at least {GOSSIP_BYTES_LEAST}")
    shares = (config.background_share_min_percent, config.background_share_max_percent)
    if not shares[0] <= shares[1] <= 90:
        raise SettingsInvalid(
            "background_share_max_percent must be at most 90, and at least "
            "background_share_min_percent"
        )
