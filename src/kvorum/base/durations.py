"""The durations that interact across modules, and the order that they must keep.

A duration belongs here if code in another module, or on another node, relies on its value. A
duration that follows from others is ``Derived`` from them. Any other relation is listed in
``ORDER`` with its reason, and is checked on import. Durations that concern only one module stay in
that module, and so do those that every put or get reads.

Seeds of the simulator multiply each ``Scalable`` duration by a factor between a quarter and four,
as far as the order allows. Code must therefore read ``us`` whenever it needs a value, and must not
copy it into a constant or a default argument. Values belong to the process, not to one node. The
latencies that the manual states apply to the defaults.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Final

from kvorum.base.config import NodeConfig

DURATIONS: Final[dict[str, "Duration"]] = {}
PERCENT_MIN: Final = 25
PERCENT_MAX: Final = 400
DAY_SECONDS: Final = 86_400
DAY_US: Final = DAY_SECONDS * 1_000_000


class Duration:
    """A duration in microseconds. It is an object, because mypyc inlines plain numbers."""

    __slots__ = ("name", "us")

    def __init__(self, name: str, us: int) -> None:
        self.name = name
        self.us = us
        DURATIONS[name] = self


class Scalable(Duration):
    """A duration that is chosen freely. Safety must not depend on its value."""

    __slots__ = ("default_us",)

    def __init__(self, name: str, us: int) -> None:
        super().__init__(name, us)
        self.default_us = us


class Derived(Duration):
    """A duration that is computed from those declared before it."""

    __slots__ = ("formula",)

    def __init__(self, name: str, formula: Callable[[], int]) -> None:
        super().__init__(name, formula())
        self.formula = formula


# A client cannot know the settings of a node, so the durations below assume the defaults.
_SETTINGS: Final = NodeConfig()

# Connections between nodes.

# The pause between attempts to connect to a member grows at least to this length.
RECONNECT_PAUSE: Final = Scalable("reconnect_pause", 100_000)
# A request that cannot succeed without an unreachable peer waits this long for it. If the network
# has recovered, this is enough time for the next connection attempt to start and succeed.
PEER_WAIT: Final = Derived("peer_wait", lambda: RECONNECT_PAUSE.us * 3 // 2)
# The pause between connection attempts while requests are waiting for the member.
WAITING_RETRY: Final = Derived("waiting_retry", lambda: PEER_WAIT.us // 3)
# A node treats a peer that has not responded for this long as down.
UNRESPONSIVE_AFTER: Final = Scalable("unresponsive_after", 500_000)
# A connection or handshake without a response for this long may be stuck in TCP's retransmission
# backoff after a network partition. Its replacement can open before the peer counts as down.
STALLED_AFTER: Final = Derived("stalled_after", lambda: UNRESPONSIVE_AFTER.us // 2)
# The time limit for connecting to a peer and receiving its handshake.
HANDSHAKE_TIMEOUT: Final = Scalable("handshake_timeout", 3_000_000)
# A node stops if members reject it for this long because another process runs as the same member.
# After a normal restart, the members notice within this time that the previous process is gone.
DUPLICATE_TIMEOUT: Final = Scalable("duplicate_timeout", 3_000_000)
# The longest pause after which a transfer over a slow link still counts as advancing.
TRANSFER_PAUSE: Final = Scalable("transfer_pause", 3_000_000)
# For this long after a process was frozen, input that looks new may have been waiting in the
# kernel's buffers, so its sender may have given up.
FREEZE_BACKLOG: Final = Scalable("freeze_backlog", 2_000_000)

# Queries between nodes.

# A node waits this long for another node's response before it continues without the response.
QUERY_TIMEOUT: Final = Scalable("query_timeout", 1_000_000)
# The timeout of a query for which the other node must examine a page of records.
CHECK_TIMEOUT: Final = Derived("check_timeout", lambda: 2 * QUERY_TIMEOUT.us)
# The timeout of a query for which the other node must scan, as background work.
SCAN_TIMEOUT: Final = Derived("scan_timeout", lambda: 3 * QUERY_TIMEOUT.us)
# A request may take this long beyond its wait, so that its node can try three owners in turn.
OVERTIME: Final = Derived("overtime", lambda: 3 * QUERY_TIMEOUT.us)
# A node responds to a long poll after this time, even if nothing has changed. The next poll catches
# what a node can overlook, such as an expired value, a missed write or a silent region.
LONG_POLL: Final = Scalable("long_poll", 5_000_000)
# While a table is not written, its consumers cause no message between nodes for this long.
QUIET_PERIOD: Final = Derived("quiet_period", lambda: 12 * LONG_POLL.us)

# Clients. A hedge delay is the time after which a request is also sent to another node.

# The default timeout of a request. The manual states it, so seeds do not scale it.
CLIENT_TIMEOUT: Final = Duration("client_timeout", 10_000_000)
# The hedge delay of a long poll, which must not expire while the node is still waiting.
LONG_POLL_HEDGE: Final = Derived("long_poll_hedge", lambda: LONG_POLL.us + 2 * QUERY_TIMEOUT.us)
# The hedge delay of a request that may wait for other members or run as background work. If the
# node sends nothing at all, the client waits only an eighth of this time.
SLOW_REQUEST_HEDGE: Final = Derived(
    "slow_request_hedge", lambda: _SETTINGS.request_timeout_ms * 1000 + OVERTIME.us
)
# A client closes a connection on which a request has had no response, and nothing else has arrived,
# for this long. A working node has responded by then, also to a long poll.
SILENCE_LIMIT: Final = Derived(
    "silence_limit",
    lambda: max(_SETTINGS.request_timeout_ms * 1000, LONG_POLL.us) + 2 * QUERY_TIMEOUT.us,
)
# The record of a lock expires this long after its lease. The leader that sets the expiry time may
# be behind by the permitted clock skew, and the next leader may be ahead by as much.
LOCK_EXPIRY_MARGIN: Final = Derived(
    "lock_expiry_margin", lambda: 2 * _SETTINGS.max_clock_skew_ms * 1000
)

# Membership changes.

# The hedge delay of a membership change. It leaves the client time to ask a second node.
MEMBER_CHANGE_HEDGE: Final = Derived(
    "member_change_hedge", lambda: CLIENT_TIMEOUT.us - QUERY_TIMEOUT.us
)
# The voters must agree on a change within this time. The node then waits for the other members to
# confirm the change, and still responds before the client turns to another node.
MEMBER_CHANGE_TIMEOUT: Final = Derived(
    "member_change_timeout", lambda: MEMBER_CHANGE_HEDGE.us - QUERY_TIMEOUT.us
)
# A proposer waits this long for one ballot to succeed.
BALLOT_TIMEOUT: Final = Scalable("ballot_timeout", 1_000_000)
# A voter that starts after a crash or on a new disk may have forgotten its votes. Before it votes,
# it waits up to this long for all other members to confirm that they know no newer topology.
VOTER_STARTUP: Final = Scalable("voter_startup", 10_000_000)
# The same wait if the voter's topology lists no other members. It gives the members that are
# missing from that topology time to connect.
LONE_VOTER_STARTUP: Final = Scalable("lone_voter_startup", 3_000_000)
# The longest time between two progress reports of a member, and between two rounds of the planner
# (the member that plans partition moves).
MOVE_STEP: Final = Scalable("move_step", 500_000)

# Raft.

# After a restart, a node waits this long for the other owners, which could reveal that its disk was
# rolled back. It leaves a request time for an election before the node's timeout.
WITNESS_WAIT: Final = Duration("witness_wait", _SETTINGS.request_timeout_ms * 1000 * 4 // 5)
# A leader that was heard from within this time is assumed to be alive.
LEADER_CONTACT: Final = Scalable("leader_contact", 300_000)
# A leader may take this long to respond when it is asked for a heartbeat.
HEARTBEAT_RESPONSE: Final = Scalable("heartbeat_response", 50_000)
# The minimum time between two elections. The actual timeout is random, up to twice as long.
ELECTION_TIMEOUT: Final = Scalable("election_timeout", 100_000)
# The election timeout grows with the time that votes take on slow disks, up to this limit.
SLOW_ELECTION_TIMEOUT: Final = Derived("slow_election_timeout", lambda: 16 * ELECTION_TIMEOUT.us)
# The timeout doubles after each failed election, until it covers the slowest election.
ELECTION_BACKOFF_MAX: Final = Derived("election_backoff_max", lambda: 2 * SLOW_ELECTION_TIMEOUT.us)
# All owners notice an expiry together. They leave the election to the preferred leader this long,
# which is time for several attempts.
PREFERRED_LEADER_WAIT: Final = Derived("preferred_leader_wait", lambda: 7 * ELECTION_TIMEOUT.us)

# Anti-entropy and hints.

# The delay before an anti-entropy round that is needed early, for example after a peer connects.
EARLY_ROUND_DELAY: Final = Scalable("early_round_delay", 100_000)
# After a Merkle tree comparison, the two nodes wait this long and then compare their digests (one
# hash over all shared records), to check that the replicas are now equal.
VERIFY_DELAY: Final = Scalable("verify_delay", 500_000)
# A Merkle leaf that differs is compared again after this delay, because the cause might be a write
# that is still in flight.
RECHECK_DELAY: Final = Scalable("recheck_delay", 400_000)
# A node works on the records of one query of a comparison for at most this long, and then sends
# what it has.
DIFF_QUERY_WORK: Final = Scalable("diff_query_work", 1_000_000)
# A comparison counts as running, and keeps its claim on a bulk transfer, for this long after its
# last query. This is longer than the peer may work on that query.
DIFF_CLAIM: Final = Derived("diff_claim", lambda: 2 * DIFF_QUERY_WORK.us)
# The claim of a query that is not known to be a bulk transfer. It lasts just long enough for the
# first records to begin arriving.
SHORT_CLAIM: Final = Scalable("short_claim", 250_000)
# A comparison is abandoned if it makes no progress for this long.
DIFF_TIMEOUT: Final = Scalable("diff_timeout", 10_000_000)
# A node that stores hints offers them to their owner this often.
HINT_OFFER_INTERVAL: Final = Scalable("hint_offer_interval", 1_000_000)
# The owner's permission to send hints outlasts two offers that get no response.
HINT_CREDIT: Final = Derived("hint_credit", lambda: 3 * HINT_OFFER_INTERVAL.us)

# Regions.

# A new region delays requests for this long in each step of its start. The client then still has
# time to receive the refusal (``protocol/replicas/new_region.py``).
NEW_REGION_WAIT: Final = Derived("new_region_wait", lambda: CLIENT_TIMEOUT.us // 2)
# The shortest interval between two probes of the replication lag.
LAG_PROBE_INTERVAL: Final = Scalable("lag_probe_interval", 250_000)
# Up to this replication lag, each write is assumed to reach the other region as it happens, without
# help from anti-entropy.
CURRENT_LAG: Final = Scalable("current_lag", 2_000_000)
# A write that the other region has not confirmed within this time counts as missed, so anti-entropy
# must deliver it. The time in which the write crosses a slow link is added.
REGION_CONFIRMATION: Final = Scalable("region_confirmation", 10_000_000)
# A node that receives records from another region tells its neighbors so this often. Each notice is
# valid for ``TRANSFER_PAUSE``.
INFLOW_NOTICE_INTERVAL: Final = Scalable("inflow_notice_interval", 500_000)

# Tombstones and disks.

# A round of tombstone removal is aborted if it takes longer than this.
REAP_ROUND_TIMEOUT: Final = Scalable("reap_round_timeout", 5_000_000)
# Owners take turns, so that their rounds do not collide. Before it starts a round, an owner waits
# this long for each reachable owner that is ahead of it in the preference list.
REAP_RANK_DELAY: Final = Scalable("reap_rank_delay", 4_000_000)
# A new or restarted replica waits at most this long for the other owners to report which tombstones
# they have removed (``protocol/replicas/reap_generations.py``).
REAP_REPORT_WAIT: Final = Scalable("reap_report_wait", 1_000_000)
# A disk counts as hung if a sync takes this long.
DISK_HUNG_AFTER: Final = Scalable("disk_hung_after", 5_000_000)
# A damaged node asks the other owners this often whether it may refill itself.
REFILL_SURVEY_INTERVAL: Final = Scalable("refill_survey_interval", 500_000)
# Status mentions a damaged peer for this long after the peer's last survey.
PEER_DAMAGE_SHOWN: Final = Derived("peer_damage_shown", lambda: 30 * REFILL_SURVEY_INTERVAL.us)

# Continuous backups.

# A restore to some time has every write, and every table, that was acknowledged more than this long
# before. The manual promises it, so seeds do not scale it.
RESTORE_PRECISION: Final = Duration("restore_precision", 2_000_000)
# The backup service waits this long for a node's response to a poll.
BACKUP_POLL_TIMEOUT: Final = Scalable("backup_poll_timeout", 1_000_000)
# A polled node waits this long for its Raft logs. If it outwaited the service, one log without a
# leader would make the node seem unreachable, and the restore point would be lost for all tables.
BACKUP_DRAIN: Final = Derived("backup_drain", lambda: BACKUP_POLL_TIMEOUT.us * 3 // 4)

# The DynamoDB API.

# A cached table description is read again after this time.
DESCRIPTION_CACHE: Final = Scalable("description_cache", 1_000_000)
# A generous bound on the difference between the clocks of two nodes.
CLOCK_SKEW_BOUND: Final = Scalable("clock_skew_bound", 60_000_000)
# A reservation of an index entry (a claim) that no item uses counts as abandoned after this time.
CLAIM_ABANDONED_AFTER: Final = Scalable("claim_abandoned_after", 300_000_000)
# An index entry is compared with its item this long after it was written. An unused entry then
# counts as abandoned by every node's clock.
INDEX_CONFIRM_AFTER: Final = Derived(
    "index_confirm_after", lambda: CLAIM_ABANDONED_AFTER.us + CLOCK_SKEW_BOUND.us
)
# A stream begins shortly before its description is stored, and the leaders' clocks may differ. A
# description without a stream therefore says nothing about changes that are younger than this.
STREAM_START_MARGIN: Final = Derived("stream_start_margin", lambda: 2 * CLOCK_SKEW_BOUND.us)

# Each rule is a condition, and what would go wrong without it.
ORDER: Final[tuple[tuple[Callable[[], bool], str], ...]] = (
    (
        lambda: STALLED_AFTER.us < HANDSHAKE_TIMEOUT.us,
        "a handshake would time out before it is checked for being stuck",
    ),
    (
        lambda: UNRESPONSIVE_AFTER.us < DUPLICATE_TIMEOUT.us,
        "a restarted node would stop before the members notice that its previous process is gone",
    ),
    (
        lambda: BALLOT_TIMEOUT.us < MEMBER_CHANGE_TIMEOUT.us,
        "a membership change would time out before a lost ballot is repeated",
    ),
    (
        lambda: _SETTINGS.reconnect_last_ms * 1000 < min(VOTER_STARTUP.us, LONE_VOTER_STARTUP.us),
        "a voter with an outdated topology would vote before the other members have reconnected",
    ),
    (
        lambda: HEARTBEAT_RESPONSE.us < 2 * LEADER_CONTACT.us,
        "a request for a heartbeat would be forgotten before a dead leader has failed to respond",
    ),
    (
        lambda: SHORT_CLAIM.us < DIFF_CLAIM.us,
        "a small query would hold up other comparisons for longer than a bulk transfer",
    ),
    (
        lambda: RECHECK_DELAY.us < DIFF_CLAIM.us,
        "a comparison that waits to compare a leaf again would count as ended",
    ),
    (
        lambda: DIFF_CLAIM.us + TRANSFER_PAUSE.us < DIFF_TIMEOUT.us,
        "a comparison would be abandoned while its records are still expected",
    ),
    (
        lambda: INFLOW_NOTICE_INTERVAL.us < TRANSFER_PAUSE.us,
        "a notice would expire before the next one, so neighbors would fetch the same records",
    ),
    (
        lambda: 2 * LAG_PROBE_INTERVAL.us < CURRENT_LAG.us,
        "the age of the last probe alone would make a region seem to lag",
    ),
    (
        lambda: CURRENT_LAG.us < REGION_CONFIRMATION.us,
        "a write would count as missed while its region still counts as current",
    ),
    (
        lambda: 2 * _SETTINGS.max_clock_skew_ms * 1000 <= CLOCK_SKEW_BOUND.us,
        "two clocks that are both within max_clock_skew_ms could differ by more than the bound",
    ),
    (
        lambda: (
            DESCRIPTION_CACHE.us + _SETTINGS.request_timeout_ms * 1000 + CLOCK_SKEW_BOUND.us
            < CLAIM_ABANDONED_AFTER.us
        ),
        "an index entry would be removed while the write that claimed it can still succeed",
    ),
)

# The number of round trips that must fit into each timeout that does not adapt to the network. With
# a shorter timeout, every attempt between two distant regions would fail.
ROUND_TRIPS: Final[dict[Duration, int]] = {
    UNRESPONSIVE_AFTER: 1,
    HANDSHAKE_TIMEOUT: 2,
    QUERY_TIMEOUT: 1,
    BALLOT_TIMEOUT: 2,
    BACKUP_POLL_TIMEOUT: 1,
}

SCALABLE: Final = {name: one for name, one in DURATIONS.items() if isinstance(one, Scalable)}


def broken_rules() -> list[str]:
    """Return the reason of each rule in ``ORDER`` that the current values break."""
    return [reason for holds, reason in ORDER if not holds()]


@contextmanager
def scaled(percents: Mapping[str, int]) -> Iterator[None]:
    """Set some durations, by name, to a percentage of their defaults for the length of a block."""
    before = {name: one.us for name, one in DURATIONS.items()}
    try:
        for name, percent in percents.items():
            SCALABLE[name].us = SCALABLE[name].default_us * percent // 100
        for one in DURATIONS.values():
            if isinstance(one, Derived):
                one.us = one.formula()
        yield
    finally:
        for name, us in before.items():
            DURATIONS[name].us = us


assert not broken_rules(), broken_rules()
