"""Named counts of what a node has done and met: the operator's metrics, and the tests' probes.

Each node has one ``Counters`` of its own, handed to whoever counts; nothing here is global.
Every name has its meaning beside it, and the reference page of counters is made from these.

Beside the plain counts stand those of each table and operation: how many requests were refused
or in doubt, and how long each answered one took. Counting one costs its coordinator a look into
a table of bytes and one increment in a list, so the durations lie in buckets: 64 us wide at
first, then four to an octave.
"""

from typing import Final

MEANINGS: Final[dict[str, str]] = {
    "puts": "puts and deletes coordinated here",
    "gets": "gets coordinated here",
    "puts_ok": "puts answered ok",
    "puts_refused": "puts refused: nothing was written",
    "puts_unknown": "puts answered unknown",
    "gets_ok": "gets answered",
    "gets_refused": "gets refused",
    "gets_that_may_miss": "gets answered with the help of owners that are behind",
    "range_pages": "pages of ranges answered",
    "range_pages_refused": "pages of ranges refused",
    "forwarded": "requests relayed to an owner",
    "forwarded_again": "of these, sent to a second owner because the first was slow",
    "retries_known": "repeated puts, known by their id",
    "retries_found": "repeated puts, known by a value that another node had written",
    "retries_expired": "repeated puts that came after the retry window",
    "siblings_seen": "gets answered with more than one value",
    "siblings_made": "puts that left a sibling",
    "lww_dropped": "last-write-wins writes that came after a later one",
    "read_repairs": "records sent to replicas that a get found behind",
    "own_repairs": "own records repaired by a get",
    "hedged_gets": "gets that asked another replica because one was slow",
    "silences": "answers later than the adaptive timeout",
    "resent_puts": "puts sent again to an owner after a lost connection",
    "hints_sent": "records given to fallbacks",
    "hint_refusals_met": "of these, refused for want of room",
    "fallback_puts": "puts coordinated here because no owner answers",
    "fallback_reads": "fallbacks asked by gets",
    "hints_taken": "hints stored here",
    "hints_refused": "hints refused here for want of room",
    "hints_offered": "hints sent to their owner, repetitions included",
    "hints_put_off": "of these, refused by the owner for now",
    "hints_damaged": "hints lost to damage on the disk",
    "hints_shed": "hints dropped for want of room; enough owners hold them",
    "hints_handed": "hints that their owner has on disk",
    "replica_puts": "records taken from coordinators",
    "replica_merges": "of these, merged with another version",
    "replica_gets": "reads answered to coordinators",
    "replica_refusals": "requests of coordinators refused here",
    "quarantined": "damaged records found",
    "incarnations_ended": "new store ids drawn",
    "clock_refusals": "puts refused because this clock is off",
    "overloads": "requests refused because a bound was reached",
    "bad_frames": "connections ended because of malformed bytes",
    "handshakes_refused": "connections refused at their first message",
    "logins_refused": "logins with a wrong or ended key",
    "not_allowed": "requests refused for want of a right",
    "throttled": "requests refused because their user or table was over its limit",
    "log_refusals": "turns whose log write the disk refused",
    "peer_connects": "connections to peers made",
    "peer_losses": "connections to peers lost",
    "dropped_records": "records of dropped tables removed",
    "exchange_rounds": "hashes of all shared records, sent to another owner",
    "exchange_equal": "hashes received that were equal to ours",
    "exchange_narrowed": "searches for the records in which another owner differs",
    "exchange_leaves": "leaves of the hash trees compared record by record",
    "exchange_sent": "records sent to owners that lacked them",
    "exchange_bytes": "their bytes",
    "exchange_received": "records received in searches begun here",
    "caught_up": "partitions that count for r again",
    "records_scanned": "records read to check them or their hash tree",
    "leaves_mended": "what was wrong in hash trees and lists of places; report it if it is not 0",
    "stale_generations": "records refused because of an older generation",
    "reap_rounds": "rounds begun here to remove tombstones",
    "reap_rounds_void": "of these, rounds that proved nothing",
    "reaped_records": "deleted or expired records removed",
    "retired_actors": "actors removed from records that stay",
    "topologies_followed": "newer topologies put in force while running",
    "partitions_left": "partitions handed to other members",
    "partitions_set_aside": "partitions set aside because their copy was outdated",
    "records_set_aside": "records and hints in them",
    "log_claims": "attempts to lead the change log of a partition",
    "log_leads": "of these, successful ones",
    "probes": "members probed",
    "probes_failed": "of these, reached by nobody",
    "indirect_probes": "requests to others to probe a silent member",
    "suspicions": "members that this node began to suspect",
    "false_suspicions": "of these, refuted",
    "refutations": "suspicions about this node that it refuted",
    "deaths_declared": "members that this node declared dead",
    "push_pulls": "full comparisons of beliefs with another member",
}

_STEP_BITS: Final = 6
_OVERFLOW: Final = 72
# Where the buckets of durations end, in microseconds, the end not included; the last has none.
DURATION_BOUNDS: Final = tuple(
    (index + 1) << _STEP_BITS if index < 4 else ((index & 3) + 5) << (_STEP_BITS + (index >> 2) - 1)
    for index in range(_OVERFLOW)
)


def bucket_of(duration: int) -> int:
    """The bucket of a duration in microseconds. Coordinators look it up in ``BUCKETS``."""
    steps = duration >> _STEP_BITS
    shift = steps.bit_length() - 3
    if shift <= 0:
        return steps
    return min((shift << 2) + (steps >> shift), _OVERFLOW)


BUCKETS: Final = bytes(bucket_of(steps << _STEP_BITS) for steps in range(4096))
BUCKETS_END: Final = len(BUCKETS) << _STEP_BITS  # what lasted longer is asked of ``bucket_of``


class OperationCounts:
    """The outcomes of one operation on one table at this node."""

    __slots__ = ("conflicts", "denied", "durations", "refused", "unknown")

    def __init__(self) -> None:
        self.durations = [0] * (_OVERFLOW + 1)  # of what was answered ok; bucket -> how many
        self.refused = 0
        self.unknown = 0
        self.conflicts = 0  # The condition of an atomic write did not hold.
        self.denied = 0  # The user lacked a right, or a rate limit was exceeded.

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
    """The counts of each table by its id, which must exist: a look-up makes what is missing."""

    __slots__ = ()

    def __missing__(self, table_id: bytes) -> TableCounts:
        counts = self[table_id] = TableCounts()
        return counts


class DynamoCounts:
    """The requests for one operation of the DynamoDB API at this node."""

    __slots__ = ("durations", "results")

    def __init__(self) -> None:
        self.durations = [0] * (_OVERFLOW + 1)  # The number of responses in each bucket.
        self.results: dict[tuple[str, str], int] = {}  # By outcome and error name.

    def add(self, outcome: str, error: str = "", duration: int = -1) -> None:
        """Count a request. ``duration`` is in microseconds, or negative if it is not known."""
        self.results[outcome, error] = self.results.get((outcome, error), 0) + 1
        if duration >= 0:
            self.durations[bucket_of(duration)] += 1


class Counters:
    """One node's counts, by attribute."""

    __slots__ = (*MEANINGS, "dynamodb", "tables")

    puts: int
    gets: int
    puts_ok: int
    puts_refused: int
    puts_unknown: int
    gets_ok: int
    gets_refused: int
    gets_that_may_miss: int
    range_pages: int
    range_pages_refused: int
    forwarded: int
    forwarded_again: int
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
        self.dynamodb: dict[str, DynamoCounts] = {}  # By the name of the operation.

    def snapshot(self) -> dict[str, int]:
        return {name: getattr(self, name) for name in MEANINGS}
