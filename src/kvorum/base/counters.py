"""A node's event counters, which operators read as metrics and tests use as probes.

Each node has its own ``Counters`` object, so nothing here is global. ``MEANINGS`` describes each
counter, and the metrics reference is generated from it.

Requests are also counted by table and operation: how many were refused, how many had an unknown
outcome, and how long each successful request took. Durations go into a histogram, so that recording
one costs only a table lookup and an increment. The first buckets are 64 microseconds wide. After
those, there are four buckets for each doubling of the duration.
"""

from typing import Final

MEANINGS: Final[dict[str, str]] = {
    "puts": "puts and deletes that this node coordinated",
    "gets": "gets that this node coordinated",
    "puts_ok": "puts that succeeded",
    "puts_refused": "puts that were refused, so that nothing was written",
    "puts_unknown": "puts whose outcome is unknown",
    "partial_writes": (
        "writes that went ahead although fewer than r replicas responded to the read before them"
    ),
    "gets_ok": "gets that succeeded",
    "gets_refused": "gets that were refused",
    "gets_that_may_miss": (
        "gets that may have missed writes, because they read from replicas that were still "
        "catching up"
    ),
    "range_pages": "pages of range reads that succeeded",
    "range_pages_refused": "pages of range reads that were refused",
    "forwarded": "requests that were forwarded to a node that owns the key",
    "forwarded_again": (
        "forwarded requests that were sent to a second owner because the first was slow"
    ),
    "disk_waits": "times that the event loop was found to have waited for a read from the disk",
    "thread_reads": "reads from the storage engine that ran in threads instead of the event loop",
    "retries_known": "retried puts that this node remembered, and so did not apply twice",
    "retries_found": (
        "retried puts that were not applied again, because an earlier attempt through another "
        "node had already stored the value"
    ),
    "retries_expired": (
        "retried puts that arrived later than retry_window_ms after their first attempt"
    ),
    "siblings_seen": "gets that returned siblings",
    "siblings_made": "puts that created a sibling",
    "lww_dropped": (
        "writes to last-write-wins tables that were discarded because a later write was already "
        "stored"
    ),
    "read_repairs": "records sent to stale replicas by read repair",
    "own_repairs": "out-of-date records on this node that were updated by read repair",
    "hedged_gets": "gets that queried an additional replica because a replica was slow to respond",
    "silences": ("times that another node took much longer to respond than it usually does"),
    "resent_puts": (
        "puts that were sent to a replica again because the connection to it had been lost"
    ),
    "hints_sent": (
        "writes that were sent to a fallback node, which holds them until an unreachable "
        "replica is back (hinted handoff)"
    ),
    "hint_refusals_met": (
        "writes for an unreachable replica that a fallback node refused to hold, because its "
        "storage for such writes (hints) was full"
    ),
    "fallback_puts": (
        "puts that this node coordinated although it does not own the key, because none of the "
        "key's owners responded"
    ),
    "fallback_reads": "reads sent to fallback nodes, which stand in for unreachable replicas",
    "hints_taken": "hints (writes held for an unreachable node) that this node stored",
    "hints_refused": (
        "hints (writes held for an unreachable node) that this node refused because its hint "
        "storage was full"
    ),
    "hints_offered": (
        "attempts to deliver a hint (a write held for an unreachable node) to that node, "
        "including retries"
    ),
    "hints_put_off": (
        "deliveries of hints (writes held for an unreachable node) that the receiving node "
        "temporarily refused"
    ),
    "hints_damaged": (
        "hints (writes held for an unreachable node) that were lost to disk corruption"
    ),
    "hints_shed": (
        "hints (writes held for an unreachable node) that were dropped to make room for new "
        "hints; enough replicas already had the dropped writes"
    ),
    "hints_handed": (
        "hints (writes held for an unreachable node) that were delivered to that node and "
        "are on its disk"
    ),
    "replica_puts": ("records that other nodes sent to this node to replicate a write"),
    "replica_merges": (
        "records received from other nodes that had to be merged with the stored record, "
        "because neither was newer"
    ),
    "replica_gets": (
        "reads that this node served as a replica, at the request of a node that coordinated a get"
    ),
    "replica_refusals": (
        "requests that this node refused as a replica; they came from nodes that coordinate "
        "client requests"
    ),
    "quarantined": "corrupt records found",
    "incarnations_ended": (
        "times that this node detected that it might have lost writes; each time, it labels "
        "later writes with a new identifier, so that they cannot be mistaken for the lost ones"
    ),
    "clock_refusals": "puts that were refused because this node's clock is skewed",
    "overloads": "requests and connections that were refused because a limit was reached",
    "internal_errors": (
        "unexpected exceptions that made a request or a background task fail; report a bug if "
        "this is not 0"
    ),
    "bad_frames": "connections that were closed because of malformed data",
    "handshakes_refused": "connections that were refused during the handshake",
    "logins_refused": "authentication attempts with an invalid or revoked access key",
    "not_allowed": "requests that were refused because the user lacked the required permission",
    "throttled": "requests that were refused because their user or table exceeded its rate limit",
    "log_refusals": (
        "failed attempts to write to the write-ahead log, for example because the disk was full"
    ),
    "peer_connects": "connections to peers that were established",
    "peer_losses": "connections to peers that were lost",
    "dropped_records": "records of dropped tables that were removed",
    "exchange_rounds": (
        "anti-entropy rounds, in which this node sends another replica a hash of the records "
        "that both should have"
    ),
    "exchange_equal": (
        "anti-entropy checks that found no difference between the records of this node and "
        "another replica"
    ),
    "exchange_narrowed": (
        "times that this node compared Merkle trees (hashes of the data) with another replica "
        "to find the records that differ"
    ),
    "exchange_leaves": (
        "key ranges (Merkle tree leaves) that anti-entropy compared record by record"
    ),
    "exchange_sent": "records that anti-entropy sent to replicas that lacked them",
    "exchange_bytes": "bytes of the records that anti-entropy sent",
    "exchange_received": "records received in anti-entropy comparisons that this node started",
    "caught_up": "partitions in which this node finished catching up",
    "records_scanned": (
        "records that were read in the background to check them for corruption or to check "
        "their hashes in the Merkle tree"
    ),
    "leaves_mended": (
        "errors that this node found and corrected in its Merkle trees (hashes of its data) or "
        "in its statistics about keys; report a bug if this is not 0"
    ),
    "stale_generations": (
        "records from other nodes that were refused because they might contain deleted values. "
        "This happens if tombstones (delete markers) are removed while a record is in transit"
    ),
    "reap_rounds": "rounds of tombstone removal that this node started",
    "reap_rounds_void": "rounds of tombstone removal that ended without removing anything",
    "reaped_records": "tombstones and expired records that were removed",
    "retired_actors": (
        "version vector entries that were removed from records to keep the records small; each "
        "entry belonged to an identifier that no node writes with anymore"
    ),
    "topologies_followed": (
        "changes to the cluster topology (members and partition owners) that this node has "
        "applied since it started"
    ),
    "partitions_left": "partitions that were handed over to other nodes",
    "partitions_set_aside": (
        "partitions in which this node stopped serving its out-of-date records and set them "
        "aside, because they may contain deleted values; see `kvorum aside list`"
    ),
    "records_set_aside": (
        "out-of-date records, including writes held for other nodes, that this node stopped "
        "serving and set aside because they may contain deleted values"
    ),
    "log_claims": "leader elections that this node started in Raft groups",
    "log_leads": "leader elections that this node won in Raft groups",
    "reads_disputed": (
        "reads of this node as a Raft leader that differed from a follower's records, so that "
        "both nodes verified their disks"
    ),
    "probes": "probes sent by the failure detector",
    "probes_failed": (
        "probes of the failure detector that got no response, either directly or through "
        "other nodes"
    ),
    "indirect_probes": "requests to other nodes to probe an unresponsive member",
    "suspicions": "times that this node began to suspect that another node is down",
    "false_suspicions": (
        "times that this node suspected another node to be down, but that node was alive"
    ),
    "refutations": "times that this node was suspected to be down and announced that it is alive",
    "deaths_declared": "times that this node declared another node down",
    "push_pulls": (
        "times that this node exchanged its full list of members and their states with another node"
    ),
}

_STEP_BITS: Final = 6
_OVERFLOW: Final = 72
# The exclusive upper bound of each histogram bucket, in microseconds. The last bucket is unbounded.
DURATION_BOUNDS: Final = tuple(
    (index + 1) << _STEP_BITS if index < 4 else ((index & 3) + 5) << (_STEP_BITS + (index >> 2) - 1)
    for index in range(_OVERFLOW)
)


def bucket_of(duration: int) -> int:
    """Return the histogram bucket of a duration in microseconds.

    Coordinators use the precomputed table ``BUCKETS`` instead, which is faster.
    """
    steps = duration >> _STEP_BITS
    shift = steps.bit_length() - 3
    if shift <= 0:
        return steps
    return min((shift << 2) + (steps >> shift), _OVERFLOW)


BUCKETS: Final = bytes(bucket_of(steps << _STEP_BITS) for steps in range(4096))
# The lookup table ``BUCKETS`` covers durations below this limit. For longer ones, call
# ``bucket_of``.
BUCKETS_END: Final = len(BUCKETS) << _STEP_BITS


class OperationCounts:
    """The outcomes of one operation on one table at this node."""

    __slots__ = ("conflicts", "denied", "durations", "refused", "unknown")

    def __init__(self) -> None:
        self.durations = [0] * (_OVERFLOW + 1)  # The number of successful requests in each bucket.
        self.refused = 0
        self.unknown = 0
        # The number of writes to an atomic table that failed because their condition did not hold.
        self.conflicts = 0
        # The number of requests that were denied because of a missing access right or a rate limit.
        self.denied = 0

    def by_outcome(self) -> dict[str, int]:
        """Return the number of requests for each value of the metric label ``outcome``."""
        return {
            "ok": sum(self.durations),
            "refused": self.refused,
            "unknown": self.unknown,
            "conflict": self.conflicts,
            "denied": self.denied,
        }


class TableCounts:
    """The outcomes of the requests for one table that clients have sent to this node."""

    __slots__ = ("delete", "get", "put", "range")

    def __init__(self) -> None:
        self.get = OperationCounts()
        self.put = OperationCounts()
        self.delete = OperationCounts()
        self.range = OperationCounts()

    def by_operation(self) -> dict[str, OperationCounts]:
        return {"get": self.get, "put": self.put, "delete": self.delete, "range": self.range}


class TablesCounts(dict[bytes, TableCounts]):
    """The counts of each table, by table id.

    A lookup creates a missing entry, so callers must only use the ids of existing tables.
    """

    __slots__ = ()

    def __missing__(self, table_id: bytes) -> TableCounts:
        counts = self[table_id] = TableCounts()
        return counts


class DynamoCounts:
    """The requests for one operation of the DynamoDB API at this node."""

    __slots__ = ("durations", "results")

    def __init__(self) -> None:
        self.durations = [0] * (_OVERFLOW + 1)  # The number of responses in each bucket.
        # The number of requests for each outcome and error name.
        self.results: dict[tuple[str, str], int] = {}

    def add(self, outcome: str, error: str = "", duration: int = -1) -> None:
        """Count a request. ``duration`` is in microseconds, or negative if it is not known."""
        self.results[outcome, error] = self.results.get((outcome, error), 0) + 1
        if duration >= 0:
            self.durations[bucket_of(duration)] += 1


class Counters:
    """The counters of one node. Each name in ``MEANINGS`` is an attribute."""

    __slots__ = (*MEANINGS, "dynamodb", "tables")

    puts: int
    gets: int
    puts_ok: int
    puts_refused: int
    puts_unknown: int
    partial_writes: int
    gets_ok: int
    gets_refused: int
    gets_that_may_miss: int
    range_pages: int
    range_pages_refused: int
    forwarded: int
    forwarded_again: int
    disk_waits: int
    thread_reads: int
    retries_known: int
    retries_found: int
    retries_expired: int
    siblings_seen: int
    siblings_made: int
    lww_dropped: int
    read_repairs: int
    own_repairs: int
    hedged_gets: int
    silences: int
    resent_puts: int
    hints_sent: int
    hint_refusals_met: int
    fallback_puts: int
    fallback_reads: int
    hints_taken: int
    hints_refused: int
    hints_offered: int
    hints_put_off: int
    hints_damaged: int
    hints_shed: int
    hints_handed: int
    replica_puts: int
    replica_merges: int
    replica_gets: int
    replica_refusals: int
    quarantined: int
    incarnations_ended: int
    clock_refusals: int
    overloads: int
    internal_errors: int
    bad_frames: int
    handshakes_refused: int
    logins_refused: int
    not_allowed: int
    throttled: int
    log_refusals: int
    peer_connects: int
    peer_losses: int
    dropped_records: int
    exchange_rounds: int
    exchange_equal: int
    exchange_narrowed: int
    exchange_leaves: int
    exchange_sent: int
    exchange_bytes: int
    exchange_received: int
    caught_up: int
    records_scanned: int
    leaves_mended: int
    stale_generations: int
    reap_rounds: int
    reap_rounds_void: int
    reaped_records: int
    retired_actors: int
    topologies_followed: int
    partitions_left: int
    partitions_set_aside: int
    records_set_aside: int
    log_claims: int
    log_leads: int
    reads_disputed: int
    probes: int
    probes_failed: int
    indirect_probes: int
    suspicions: int
    false_suspicions: int
    refutations: int
    deaths_declared: int
    push_pulls: int

    def __init__(self) -> None:
        for name in MEANINGS:
            setattr(self, name, 0)
        self.tables = TablesCounts()
        self.dynamodb: dict[str, DynamoCounts] = {}  # Keyed by the name of the DynamoDB operation.

    def snapshot(self) -> dict[str, int]:
        return {name: getattr(self, name) for name in MEANINGS}
