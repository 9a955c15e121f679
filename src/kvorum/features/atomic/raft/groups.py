"""All Raft groups of one node: the follower side of the protocol, elections and upkeep.

**Disruptive candidates.** An owner that is in contact with a leader rejects other candidates, so
that one broken connection does not make two owners depose each other in turn. Idle leaders send no
heartbeats. An owner that has not heard from its leader recently therefore asks it for one, and
votes in the next election unless the leader responds.

**Non-voting replicas.** A disk that is new, or was rolled back to a state older than the one that
its peers have seen, has forgotten its votes and the entries that it acknowledged. Its replica is
not counted in any quorum until both of these have happened since the loss:

- Every other replica has sent its terms and has completed anti-entropy with this one.
- The replica has been *in sync*, which means that it had the leader's entire log.

A replica that has never heard of a log is *uninitialized*. It becomes voting as soon as its copy of
the partition is complete. If the voting replicas are not a majority, the owners can still elect a
leader unanimously. If fewer than half of them are voting, the log then continues after a gap. A new
cluster would look like that case, because its copies are not complete yet. A non-voting replica
therefore takes part in a log's first election only after anti-entropy has completed its copy.

**Rebalancing.** Any change to a partition's assignment makes its leader step down, and the owners
hold a new election. A future owner is ready once it has been in sync in the new epoch.

**Changing the primary region.** The owners in the next primary region receive all entries that are
on disk, including compacted ones, so that change feeds continue. These learners become voting once
they have been in sync and have completed anti-entropy with the current primary region.

**Leadership transfer.** The first owner of a partition should be its leader, so that all nodes have
an equal load. Any other leader transfers the leadership back to it, for one partition in each probe
interval. A leader that the other owners find slow (``features/slow_peers.py``) hands its partitions
to the next owner, many at a time. A leader steps down if its disk is full, or if it finds a corrupt
record. It appoints a successor as soon as a request needs one. A leader whose disk hangs cannot
vote, so it leads until the other owners are able to elect a successor (``hung_disks.py``).
"""

from collections import deque
from collections.abc import Callable
from heapq import heappop, heappush
from typing import Final

from kvorum.config import NodeConfig
from kvorum.features.atomic.raft.append_entries import (
    COMPACTED,
    HAS_CHECKS,
    IN_SYNC,
    LOG_MISMATCH,
    LOG_START,
    NON_VOTING,
    READS_DIFFER,
    READS_UNCHECKED,
    STALE_TERM,
    decode_append_entries,
    encode_rejection,
)
from kvorum.features.atomic.raft.apply import StateMachine
from kvorum.features.atomic.raft.cross_checks import Comparison, CrossChecks
from kvorum.features.atomic.raft.hung_disks import HungDisks
from kvorum.features.atomic.raft.leader import RaftLeader
from kvorum.features.atomic.raft.log import (
    NEVER,
    NO_LEADER_ID,
    RaftLog,
    Role,
    is_stored_as_voting,
    leader_of_term,
    prefetch_log,
    raft_state_key,
    stored_history,
    stored_term,
)
from kvorum.features.atomic.raft.primary_region import PrimaryRegion
from kvorum.features.atomic.raft.retention import Retention
from kvorum.model.cluster.ring import Ring
from kvorum.model.keyspace import SPACE_RAFT_STATE
from kvorum.model.records.record import RecordInvalid
from kvorum.protocol.clock_monitor import PeerClocks
from kvorum.protocol.disk_space import DiskSpace
from kvorum.protocol.durability_queue import DurabilityQueue
from kvorum.protocol.environment import Environment
from kvorum.protocol.members.handshake import Handshakes
from kvorum.protocol.members.refills import Refills
from kvorum.protocol.peer_features import PeerFeatures
from kvorum.protocol.replicas.catch_up import CatchUp
from kvorum.protocol.replicas.partition_state import WRITABLE_STATES, Partitions, ReplicaRole
from kvorum.protocol.requests.replica_set import ReplicaSets
from kvorum.protocol.timers import Timers
from kvorum.storage.prefetch import Wait
from kvorum.storage.store import Store
from kvorum.thresholds import RAFT_LOG_BYTES
from kvorum.wire.batch_client import LATER, MALFORMED, NOT_READY, OK, RECORD
from kvorum.wire.messages.raft import (
    RaftMessage,
    RaftTerms,
    RaftWakeUp,
    RequestVote,
    RequestVoteResponse,
)

# A leader that was heard from within this time is assumed to be alive.
LEADER_CONTACT_US: Final = 300_000
# How long a leader may take to respond when it is asked for a heartbeat.
HEARTBEAT_RESPONSE_TIMEOUT_US: Final = 50_000
# The minimum time between two elections. The actual timeout is random, up to twice as long.
ELECTION_TIMEOUT_US: Final = 100_000
# An election waits for the candidate's disk and then for the voters' disks. On a slow disk, the
# timeout is therefore this many times the latest such wait, up to the following limit. Otherwise,
# the owners would keep interrupting each other's elections.
ELECTION_TIMEOUT_SYNCS: Final = 3
SLOW_ELECTION_TIMEOUT_US_MAX: Final = 1_600_000
# How many leaderships a slow node hands over in one probe interval.
URGENT_TRANSFERS_MAX: Final = 32
# The election timeout doubles after each failed election, because disks may be slow. This is the
# maximum number of doublings.
ELECTION_BACKOFFS_MAX: Final = 5
# The highest index at which a Raft log may start. A new log starts at the current time in
# microseconds, and this value corresponds to the year 2112. It is half of the largest integer that
# JavaScript represents exactly.
START_INDEX_MAX: Final = 1 << 52
PREFETCHED_LOGS: Final = 8  # The number of logs that are read from the disk at the same time.
LOGS_PER_CHECK: Final = 32  # The number of logs that are checked in one event loop iteration.
# A batch also ends after this many elections. Each costs all replicas several messages and writes,
# and a join needs one for every partition that moves. Elections for requests are not limited.
ELECTIONS_PER_CHECK: Final = 4
COUNTED_PER_CHECK: Final = 512  # A batch also ends when retention has read this many entries.
# The periodic check of the Raft logs pauses this long after each batch of logs.
CHECK_PAUSE_US: Final = 5_000
# A node with a corrupt record leaves the leadership to others until the record is repaired, but at
# most this long, and only once in the following interval. The others may have corrupt records too.
CORRUPT_PAUSE_US: Final = 3_000_000
CORRUPT_PAUSE_INTERVAL_US: Final = 60_000_000


class RaftGroups:
    """This node's replicas of all Raft groups. There is one group for each partition."""

    __slots__ = (
        "_awaited_witnesses",
        "_catch_up",
        "_check_queue",
        "_clocks",
        "_corrupt_since",
        "_election_timeout_us",
        "_failed_elections",
        "_handshaken",
        "_handshakes",
        "_heartbeat_requested_at",
        "_just_moved",
        "_known_terms",
        "_logs",
        "_next_appointment_at",
        "_next_election_at",
        "_on_leader",
        "_on_leader_known_to",
        "_partitions",
        "_random",
        "_refills",
        "_remote_logs",
        "_reported_terms",
        "_resting",
        "_space",
        "_start_repair",
        "_started_at",
        "_store",
        "_stored_states",
        "_timers",
        "_wake_ups",
        "active_leaders",
        "active_logs",
        "config",
        "cross_checks",
        "env",
        "hung_disks",
        "leaders",
        "me",
        "primary_region",
        "replica_sets",
        "retention",
        "ring",
        "state_machine",
        "when_durable",
    )

    def __init__(
        self,
        *,
        me: int,
        config: NodeConfig,
        env: Environment,
        timers: Timers,
        store: Store,
        when_durable: DurabilityQueue,
        ring: Ring,
        partitions: Partitions,
        replica_sets: ReplicaSets,
        primary_region: PrimaryRegion,
        state_machine: StateMachine,
        cross_checks: CrossChecks,
        retention: Retention,
        catch_up: CatchUp,
        handshakes: Handshakes,
        awaited_witnesses: dict[int, None],
        peer_features: PeerFeatures,
        clocks: PeerClocks,
        hung_disks: HungDisks,
        space: DiskSpace,
        refills: Refills,
        start_repair: Callable[[int], None],
        on_leader: Callable[[RaftLog], None],
        on_leader_known_to: Callable[[RaftLog, int], None],
    ) -> None:
        """Find the logs in the store. Their entries are loaded when they are first used.

        ``on_leader`` is called when a log's leader becomes known. ``on_leader_known_to`` is called
        when another member refuses to vote for this node because that member can still reach a
        leader. ``start_repair`` fetches a partition's corrupt records from the other owners.
        """
        self.me = me
        self.config = config
        self.env = env
        self._random = env.random_of("atomic")
        self._timers = timers
        self._store = store
        self.when_durable = when_durable
        self.ring = ring
        self._partitions = partitions
        self.replica_sets = replica_sets
        self.primary_region = primary_region
        self.state_machine = state_machine
        self.cross_checks = cross_checks
        # When a corrupt record last made this node give up each partition's leadership.
        self._corrupt_since: dict[int, int] = {}
        # The earliest time at which this node may appoint a successor again, by partition.
        self._next_appointment_at: dict[int, int] = {}
        self._catch_up = catch_up
        self._handshakes = handshakes
        self._started_at: int = handshakes.steady
        self._awaited_witnesses = awaited_witnesses  # See ``Rollbacks.awaited``.
        self._clocks = clocks
        self.hung_disks = hung_disks
        self._space = space
        self._refills = refills
        self._start_repair = start_repair
        self._on_leader = on_leader
        self._on_leader_known_to = on_leader_known_to
        # The keys are the members with which this process has completed a handshake.
        self._handshaken = peer_features.volatile
        # The logs that were opened since the node started, by partition.
        self._logs: dict[int, RaftLog] = {}
        # The partitions whose Raft logs have unfinished work, and are therefore checked
        # periodically.
        self.active_logs: dict[int, None] = {}
        # The logs that wait for their put ids to expire, and a heap of the times (on the clock of
        # ``_put_id_time``) at which they become active again.
        self._resting: set[int] = set()
        self._wake_ups: list[tuple[int, int]] = []
        # The partitions that the current periodic check has not reached yet.
        self._check_queue: deque[int] = deque()
        # The partitions whose logs were not checked since their assignments changed. The
        # first check leaves the election to the preferred leader, so that owners do not compete.
        self._just_moved: set[int] = set()
        # The persistent state of logs that have not been opened yet, by partition.
        self._stored_states: dict[int, bytes] = {}
        # The highest terms that other members have reported for those logs.
        self._reported_terms: dict[int, int] = {}
        # Every partition that has a log on this node, with the log's term when it was loaded.
        self._known_terms: dict[int, int] = {}
        # For each partition that has no Raft log on this node, the other members that have reported
        # having a log for it.
        self._remote_logs: dict[int, dict[int, None]] = {}
        self.leaders: dict[int, RaftLeader] = {}  # The groups that this node leads, by partition.
        # The subset of ``leaders`` that has entries to send or requests to respond to.
        self.active_leaders: dict[int, RaftLeader] = {}
        # When each partition's leader was last asked for a heartbeat.
        self._heartbeat_requested_at: dict[int, int] = {}
        # The earliest time at which this node may start an election, by partition.
        self._next_election_at: dict[int, int] = {}
        # The number of elections that this node has started without a result, by partition.
        self._failed_elections: dict[int, int] = {}
        self._election_timeout_us = ELECTION_TIMEOUT_US
        self.retention = retention
        end = SPACE_RAFT_STATE + b"\xff" * 3
        for key, state in self._store.scan(SPACE_RAFT_STATE, end, self.ring.partitions + 1):
            partition = int.from_bytes(key[len(SPACE_RAFT_STATE) :], "big")
            self._known_terms[partition] = stored_term(state)
            self._stored_states[partition] = state
            retention.add_unopened(partition, state)
            if stored_history(state).joined_at:
                self.active_logs[partition] = None

    @property
    def partitions(self) -> list[int]:
        """The partitions for which this node has a Raft log."""
        return list(self._known_terms)

    @property
    def undrained_partitions(self) -> list[int]:
        """The partitions whose logs have unapplied entries, or have not been read yet."""
        return list(self._stored_states) + [
            log.partition
            for log in self._logs.values()
            if not log.is_readable or log.applied_index < log.last_index
        ]

    def is_loaded(self, partition: int) -> bool:
        """Return whether the partition's log has been opened since this node started."""
        return partition in self._logs

    def find(self, partition: int) -> RaftLog | None:
        """Return a partition's log, or None if this node knows of no log for it."""
        if partition in self._known_terms or partition in self._logs:
            return self.open(partition)
        return None

    def open(self, partition: int) -> RaftLog:
        """Return a partition's log, and create an uninitialized one if there is none."""
        log = self._logs.get(partition)
        if log is None:
            state = self._stored_states.pop(partition, b"")
            # An empty ``state`` can mean that the stored state is either missing or damaged. Check
            # the store directly, because a log with a damaged state must not be mistaken for a new
            # log.
            is_uninitialized = self._store.get(raft_state_key(partition)) is None
            log = self._logs[partition] = RaftLog(
                self._store, partition, state, is_uninitialized, self._put_id_time
            )
            # A log can be opened long after the start, but has no put that was sent since then.
            log.put_ids_since = min(log.put_ids_since, self._started_at)
            self._known_terms[partition] = log.term
            self._on_term_reported(log, self._reported_terms.pop(partition, 0))
        elif not log.is_readable:
            log.load_entries()
        if log.is_uninitialized:
            log.is_voting = self.primary_region.is_here and (
                self._partitions.get(partition).complete
                or partition in self._refills.lost_only_records
            )
        self.active_logs[partition] = None
        return log

    def prefetch(self, partition: int, wait: Wait | None) -> bool:
        """Return whether ``open`` can do without the disk. If not, threads read the log."""
        state = self._stored_states.get(partition)
        return state is None or prefetch_log(self._store, partition, state, wait)

    def may_have_unapplied(self, table_id: bytes) -> list[int]:
        """Return the partitions whose logs may have changes of a table that the store lacks.

        This includes the logs whose entries are unknown, and those that may have lost entries.
        """
        return list(self._stored_states) + [
            log.partition
            for log in self._logs.values()
            if not (log.is_readable and log.is_voting)
            or (log.unapplied and log.has_unapplied_changes(table_id))
        ]

    def loaded(self, partition: int) -> RaftLog | None:
        """Return a partition's log if it is in memory. Unlike ``find``, this has no effects."""
        return self._logs.get(partition)

    def may_report_to(self, member: int) -> bool:
        """Return whether a member may count this node toward the majority of a read."""
        return (
            self._store.writable
            and not self.primary_region.is_moving
            and (member == self.me or self._has_handshake(member))
        )

    def is_reliable(self, partition: int) -> bool:
        """Return whether this owner has all entries that it has acknowledged, and their records.

        The result is False while the partition moves, and until its log has been loaded.
        """
        return self._is_reliable(partition, self._logs.get(partition), self._partitions.behind)

    def reliable_logs(self, first: int, count: int) -> list[RaftLog | None]:
        """Return the loaded logs of consecutive partitions, with None unless ``is_reliable``."""
        behind: list[int] = self._partitions.behind
        logs: list[RaftLog | None] = []
        for partition in range(first, first + count):
            log = self._logs.get(partition)
            logs.append(
                log if log is not None and self._is_reliable(partition, log, behind) else None
            )
        return logs

    def _is_reliable(self, partition: int, log: RaftLog | None, behind: list[int]) -> bool:
        if not (
            0 <= partition < self.ring.partitions
            and self.primary_region.owns(partition)
            and not behind[partition]
            and self.ring.is_settled(partition)
            and not self._awaits_witness(partition)
        ):
            return False
        if log is None:
            return partition not in self._known_terms and self._partitions.get(partition).complete
        return log.is_readable and log.is_voting

    def _put_id_time(self) -> int:
        """Return the current time on the clock that measures the age of retried puts.

        This clock never jumps, even if the wall clock is changed.
        """
        return self._handshakes.steady

    @property
    def start_index(self) -> int:
        """The index after which a new log starts: the current wall time in microseconds.

        The local clock may be wrong, so the time is corrected using the clocks of the other nodes.
        """
        return min(max(self._clocks.best_guess, 1), START_INDEX_MAX)

    def epoch_of(self, partition: int) -> int:
        """Return the topology version (epoch) in which a Raft group's members last changed."""
        return self.primary_region.epoch_of(partition)

    def repair(self, key: bytes) -> None:
        """Restore a damaged record from the log, if the log still has its entry."""
        log = self.find(self.ring.partition_of_engine_key(key))
        if log is not None:
            self.state_machine.repair(log, key)

    # Log replication, follower side (section 5.3).

    def on_append_entries(self, partition: int, epoch: int, body: bytes) -> tuple[int, bytes]:
        """Handle AppendEntries (figure 2), and return the response's status and payload."""
        if not self.primary_region.accepts_entries(partition):
            return NOT_READY, b""
        term, prev_index, prev_term, commit_index, min_match_index, flags, entries = (
            decode_append_entries(body)
        )
        if not self._has_handshake(leader_of_term(term)) or self._awaits_witness(partition):
            return LATER, b""
        log = self.open(partition)
        if not log.is_readable:
            return LATER, b""
        if term < log.term:
            return _rejection(STALE_TERM, log, 0)
        if term > log.term:
            self.enter_term(log, term)
        if log.role is Role.LEADER:
            # This node is the leader, so only a faulty peer can have sent this request. Reject it,
            # so that it cannot overwrite the leader's log.
            return _rejection(STALE_TERM, log, 0)
        if log.leader_id == NO_LEADER_ID:
            log.leader_id = leader_of_term(term)
            self._reset_election_timeout(partition)
            self._on_leader(log)
        log.leader_contact_at = self.env.now
        if flags & HAS_CHECKS and entries:
            comparison = self._compare(log, entries.pop(0), prev_index, prev_term, commit_index)
            if comparison is not Comparison.EQUAL:
                is_different = comparison is Comparison.DIFFERENT
                return _rejection(READS_DIFFER if is_different else READS_UNCHECKED, log, 0)
        try:
            if not log.append_entries(prev_index, prev_term, entries):
                if not flags & LOG_START:
                    # Tell the leader to resend the entries that follow this node's last applied
                    # entry. If this node's log starts later than ``prev_index``, the leader must
                    # resend its whole log.
                    retry_after = min(log.last_index, prev_index - 1, log.applied_index)
                    if log.starts_after(prev_index, prev_term):
                        retry_after = 0
                    return _rejection(LOG_MISMATCH, log, retry_after)
                self._restart_log(log, prev_index, prev_term)
                log.append_entries(prev_index, prev_term, entries)
        except RecordInvalid as error:
            return MALFORMED, str(error).encode()
        if flags & IN_SYNC:
            log.truncate_stale(prev_index + len(entries), term)
        if flags & IN_SYNC and log.in_sync_epoch != epoch:
            log.in_sync_epoch = epoch
            log.save()
        self.state_machine.apply(
            log, min(commit_index, prev_index + len(entries)), flags & COMPACTED != 0
        )
        log.min_match_index = max(log.min_match_index, min_match_index)
        if (
            self._try_become_voting(log)
            or self._is_future_owner(partition, self.me)
            or self.primary_region.is_moving_here
        ):
            return OK, b""
        return _rejection(NON_VOTING, log, log.last_index)

    def _compare(
        self, log: RaftLog, checks: bytes, prev_index: int, prev_term: int, commit_index: int
    ) -> Comparison:
        """Compare the leader's reads with the local records as of the leader's commit index."""
        if not (log.is_voting and log.append_entries(prev_index, prev_term, [])):
            return Comparison.UNKNOWN
        self.state_machine.apply(log, min(commit_index, prev_index))
        if log.applied_index < commit_index:
            return Comparison.UNKNOWN
        return self.cross_checks.compare(checks)

    def _restart_log(self, log: RaftLog, prev_index: int, prev_term: int) -> None:
        """Discard the local log, and restart it at the oldest entry that the leader can send."""
        if self.primary_region.is_moving_here:
            log.become_non_voting()
            log.start_after(prev_index, prev_term, self._clocks.latest_wall)
            self.primary_region.sync_learner(log.partition, restart=True)
        elif log.is_new and not prev_term:
            # The leader is sending its log from the very first entry, so this replica misses no
            # entries.
            log.start_after(prev_index)
        else:
            log.restart_after(prev_index, prev_term, self._clocks.latest_wall)
            # This replica skips entries that the leader can no longer send, so it must fetch their
            # records through anti-entropy.
            self._catch_up.on_record_lost(log.partition)

    def _has_handshake(self, member: int) -> bool:
        """Return whether this process has completed a handshake with a member.

        In the handshake, the member reports the last startup of this node that it knows of. This
        node needs that report to detect that its own disk was rolled back to an older state.
        """
        return member in self._handshaken

    def _awaits_witness(self, partition: int) -> bool:
        """Return whether an owner has yet to confirm that a copied data directory is current."""
        awaited = self._awaited_witnesses
        return len(awaited) > 0 and any(owner in awaited for owner in self.ring.owners(partition))

    def must_hand_over(self, partition: int) -> bool:
        """Return whether requests should go to the other owners, because this node cannot lead.

        Such a node cannot campaign and may reject AppendEntries, so it would not learn
        of a leader by waiting.
        """
        return (
            (
                self._store.buffer.has_storage_fault
                or self.hung_disks.is_own_hung
                or self._refills.lacks_records(partition)
                or self._space.sits_out(partition)
                or self._awaits_witness(partition)
                or self._awaits_repair(partition)
            )
            and len(self.ring.owners(partition)) > 1
            and not self.primary_region.missing_majority(partition)
        )

    def appoint_successor(self, log: RaftLog) -> None:
        """Ask another owner to campaign, if this node has had to give up the current term.

        This node remains reachable, so its followers would otherwise keep forwarding requests to
        it, and reject all candidates, until they have missed its heartbeats. The appointment is
        repeated, because an owner ignores it until it has received an entry of this term.
        """
        partition, now = log.partition, self.env.now
        if leader_of_term(log.term) != self.me or now < self._next_appointment_at.get(partition, 0):
            return
        for owner in self.ring.owners(partition):
            link = self.env.links.get(owner)
            if (
                link is not None
                and link.alive
                and not (link.silent or self.hung_disks.hangs(owner))
            ):
                self._next_appointment_at[partition] = now + HEARTBEAT_RESPONSE_TIMEOUT_US
                self.env.send(owner, RaftWakeUp(partition))
                return

    def on_corrupt_record(self, log: RaftLog) -> bool:
        """Step down if another owner is likely to serve the record. Return whether that is so."""
        partition, now = log.partition, self.env.now
        since = self._corrupt_since.get(partition)
        if since is not None and now - since < CORRUPT_PAUSE_INTERVAL_US:
            return False
        self._corrupt_since[partition] = now
        if not self.must_hand_over(partition):
            del self._corrupt_since[partition]
            return False
        self._start_repair(partition)
        self.step_down(log)
        return True

    def _awaits_repair(self, partition: int) -> bool:
        since = self._corrupt_since.get(partition)
        if since is None or self.env.now - since >= CORRUPT_PAUSE_US:
            return False
        low, high = self.ring.partition_range(partition)
        return self._store.buffer.holds_damaged(low, high)

    def _can_take_part(self, partition: int) -> bool:
        """Return whether the state of this node's disk allows it to vote and to lead."""
        return self._store.writable and not self._awaits_witness(partition)

    def _is_future_owner(self, partition: int, member: int) -> bool:
        """Return whether the partition is moving to a member that is not an owner yet."""
        ring = self.ring
        return member in ring.next_owners(partition) and member not in ring.owners(partition)

    def _try_become_voting(self, log: RaftLog) -> bool:
        """Let a non-voting replica vote once it has caught up. Return whether it may vote."""
        if not log.is_readable:
            return False
        if not log.is_voting and log.in_sync_epoch != NEVER:
            replica = self._partitions.get(log.partition)
            unsynced_peers = len({*replica.awaited, *replica.unsynced_owners})
            # If the partition is moving to this node, tolerate one peer with which anti-entropy has
            # not finished. That peer may be a dead owner, and a dead owner must not block the move.
            tolerated = 1 if self._is_future_owner(log.partition, self.me) else 0
            if unsynced_peers <= tolerated and log.in_sync_epoch == self.epoch_of(log.partition):
                log.is_voting = True
                log.save()
        return log.is_voting

    def is_ready(self, partition: int) -> bool:
        """Return whether this node has the committed entries that it needs to become an owner.

        This matters when a partition is moving to this node within the primary region, and when
        this node's region is being promoted to primary.
        """
        primary_region = self.primary_region
        if not primary_region.is_here and (
            not primary_region.is_moving_here or self._is_future_owner(partition, self.me)
        ):
            return True
        log = self.find(partition)
        if log is None:
            members_with_log = self._remote_logs.get(partition, ())
            return primary_region.is_here and not any(
                self.ring.is_owner(member, partition) for member in members_with_log
            )
        return self._try_become_voting(log) and log.in_sync_epoch == self.epoch_of(partition)

    # Terms and leader election (sections 5.1, 5.2 and 5.4.1).

    def enter_term(self, log: RaftLog, term: int) -> None:
        """Enter a higher term, and become a follower."""
        log.enter_term(term)
        self.step_down(log)

    def step_down(self, log: RaftLog) -> None:
        """Become a follower, if this node is the leader or a candidate."""
        leader = log.leadership
        if leader is not None:
            log.become_follower()
            self.leaders.pop(log.partition, None)
            self.active_leaders.pop(log.partition, None)
            leader.release_pending()

    def on_higher_term(self, log: RaftLog, term: int) -> None:
        """Handle a term that a follower has reported in a rejection."""
        if term > log.term:
            self.enter_term(log, term)

    def campaign(
        self, log: RaftLog, transferred_by: int = NO_LEADER_ID, is_needed: bool = False
    ) -> None:
        """Start an election, unless one has started recently or this node cannot win it.

        ``transferred_by`` is the leader that has handed its leadership to this node, if any.
        ``is_needed`` says that another candidate lacks entries which this node has.
        """
        partition = log.partition
        if (
            self.env.now < self._next_election_at.get(partition, 0)
            or not self.primary_region.owns(partition)
            or not self._can_take_part(partition)
            or self.primary_region.missing_majority(partition)
            or (not log.is_voting and self._partitions.behind[partition])
            or not log.is_readable
            or self.hung_disks.is_own_hung
            or (self._refills.lacks_records(partition) and not is_needed)
            or self._clocks.is_waiting
            or self._awaits_repair(partition)
            or self._space.sits_out(partition)
        ):
            return
        self.step_down(log)
        self._postpone_election(partition)
        self._failed_elections[partition] = self._failed_elections.get(partition, 0) + 1
        self.env.counters.log_claims += 1
        RaftLeader(self, log, transferred_by).campaign()
        self._adapt_election_timeout(log)

    def _adapt_election_timeout(self, log: RaftLog) -> None:
        """Measure how long a new term takes to reach the disk, and allow elections enough time."""
        began = self.env.now

        def on_durable() -> None:
            needed_us = ELECTION_TIMEOUT_SYNCS * (self.env.now - began)
            self._election_timeout_us = min(
                max(needed_us, ELECTION_TIMEOUT_US), SLOW_ELECTION_TIMEOUT_US_MAX
            )
            if needed_us > ELECTION_TIMEOUT_US and log.leader_id == NO_LEADER_ID:
                self._postpone_election(log.partition)

        if not self.when_durable.all_on_disk:
            self.when_durable.then(on_durable)

    def _postpone_election(self, partition: int) -> None:
        """Postpone this node's next election, so that the current candidate has time to win."""
        backoffs = min(self._failed_elections.get(partition, 0), ELECTION_BACKOFFS_MAX)
        timeout_us = max(ELECTION_TIMEOUT_US << backoffs, self._election_timeout_us)
        delay_us = timeout_us + self._random.randrange(timeout_us)
        self._next_election_at[partition] = self.env.now + delay_us

    def _reset_election_timeout(self, partition: int) -> None:
        """Reset the election timeout, because there is a leader or the owners have changed."""
        self._next_election_at.pop(partition, None)
        self._failed_elections.pop(partition, None)

    def on_elected(self, log: RaftLog) -> None:
        """Resume the waiting requests after this node has won an election."""
        self._reset_election_timeout(log.partition)
        if self._refills.lacks_records(log.partition):
            # This node serves nothing, and leads only until a follower has its entries.
            self.leaders.pop(log.partition, None)
        else:
            self._on_leader(log)

    def reachable_leader(self, log: RaftLog) -> int:
        """Return the member id of the known leader if it is reachable, or else ``NO_LEADER_ID``."""
        leader_id = log.leader_id
        if leader_id in (NO_LEADER_ID, self.me):
            return leader_id
        link = self.env.links.get(leader_id)
        if link is None or not link.alive:
            return NO_LEADER_ID
        # A full link delays responses, and an election would void the entries on their way.
        return NO_LEADER_ID if link.silent and self.env.now >= link.congested_until else leader_id

    def _active_leader(self, log: RaftLog) -> int:
        """Return the member id of the leader if it may still be active, or else ``NO_LEADER_ID``.

        A leader that has been quiet is asked for a heartbeat, and counts as active until the
        response is overdue.
        """
        leader_id, now, partition = self.reachable_leader(log), self.env.now, log.partition
        leader = log.leadership
        if leader is not None and log.role is Role.LEADER:
            log.leader_contact_at = leader.confirmed_at
        if leader_id == NO_LEADER_ID or now - log.leader_contact_at < LEADER_CONTACT_US:
            return leader_id
        asked_at = self._heartbeat_requested_at.get(partition, NEVER)
        if asked_at > log.leader_contact_at and now - asked_at < 2 * LEADER_CONTACT_US:
            return NO_LEADER_ID if now - asked_at > HEARTBEAT_RESPONSE_TIMEOUT_US else leader_id
        self._heartbeat_requested_at[partition] = now
        self._request_heartbeat(log, leader_id)
        return leader_id

    def _request_heartbeat(self, log: RaftLog, leader_id: int) -> None:
        if leader_id != self.me:
            self.env.send(leader_id, RaftWakeUp(log.partition))
        elif log.leadership is not None:
            log.leadership.send_heartbeats(log.leadership.followers)

    def campaign_if_leaderless(self, log: RaftLog) -> None:
        """Start an election, unless another node is the leader.

        A quiet leader is first given time to respond to a request for a heartbeat.
        """
        if self._active_leader(log) in (NO_LEADER_ID, self.me):
            self.campaign(log)
        elif self.env.now - log.leader_contact_at < LEADER_CONTACT_US:
            self._on_leader(log)

    @property
    def logs_behind(self) -> int:
        """The number of this node's Raft logs that are not fully available.

        A log is included if this replica may not vote yet, is copying older changes, or cannot
        reach a majority. In a region that is being promoted to primary, a log is included until it
        has caught up with the leader.
        """
        if self.primary_region.is_moving_here:
            owned = self.ring.partitions_of(self.me)
            copying = {log.partition for log in self._logs.values() if log.awaits_history}
            return sum(not self.is_ready(partition) or partition in copying for partition in owned)
        return sum(
            not log.is_voting
            or log.awaits_history
            or self.primary_region.missing_majority(partition) is not None
            for partition, log in self._logs.items()
            if self.ring.is_owner(self.me, partition)
        )

    def on_message(self, member: int, message: RaftMessage) -> None:
        """Handle a Raft control message."""
        if isinstance(message, RaftTerms):
            self._on_terms(member, message.terms)
            return
        partition = message.partition
        if not 0 <= partition < self.ring.partitions or not self.primary_region.accepts_entries(
            partition
        ):
            return
        match message:
            case RequestVote():
                self._on_request_vote(member, message)
            case RequestVoteResponse():
                self._on_vote(member, message)
            case _:
                # This message has two meanings. A follower sends it to ask the leader for a
                # heartbeat. The leader sends it to transfer its leadership to the receiver.
                leader = self.leaders.get(partition)
                if leader is not None:
                    leader.send_heartbeats(leader.followers)
                elif (log := self.find(partition)) is not None and log.leader_id == member:
                    self._next_election_at.pop(partition, None)
                    self.campaign(log, member)
                elif log and log.role is Role.FOLLOWER and leader_of_term(log.term) == self.me:
                    # This node has stopped leading, for example by a restart. Without an election,
                    # the follower would wait for a commit index until the next request.
                    self.campaign(log)

    def _on_request_vote(self, member: int, request: RequestVote) -> None:
        """Handle a RequestVote request (figure 2)."""
        partition = request.partition
        if (
            request.epoch != self.epoch_of(partition)
            or not self.primary_region.owns(partition)
            or not self._has_handshake(member)
            or not self._can_take_part(partition)
        ):
            return
        log = self.open(partition)
        if not log.is_readable:
            # This node cannot read its own log, so it cannot tell whether the candidate's log is up
            # to date, and does not vote.
            return
        if not request.last_index and not log.is_voting and self._partitions.behind[partition]:
            # Do not vote in a log's first election while this replica is still fetching records
            # from its peers. The new leader would take such a vote as a sign that data was lost.
            # The candidate will try again.
            return
        leader_id = self._active_leader(log)
        if leader_id not in (NO_LEADER_ID, member, request.transferred_by):
            vote = RequestVoteResponse(
                partition, request.epoch, request.term, False, log.term, leader_id, log.is_voting
            )
            self.env.send(member, vote)
            return
        if request.term > log.term:
            self.enter_term(log, request.term)
        is_candidate_behind = log.is_more_up_to_date(request.last_term, request.last_index)
        granted = request.term == log.term and not is_candidate_behind
        vote = RequestVoteResponse(
            partition, request.epoch, request.term, granted, log.term, NO_LEADER_ID, log.is_voting
        )
        vote.is_only_behind = log.is_only_behind
        self.when_durable.then(lambda: self.env.send(member, vote))
        if granted:
            self._postpone_election(partition)
            self._adapt_election_timeout(log)
        elif is_candidate_behind and request.term == log.term and log.leader_id != member:
            # This node's log is more up to date than the candidate's. Clear the election timeout,
            # so that this node can start an election before that candidate tries again. A candidate
            # that has already won only seems to be behind, because its entries use another
            # connection and have overtaken this request.
            self._next_election_at.pop(partition, None)
            self.campaign(log, is_needed=True)

    def _on_vote(self, member: int, vote: RequestVoteResponse) -> None:
        """Handle the response to a RequestVote request."""
        log = self.find(vote.partition)
        if log is None or vote.epoch != self.epoch_of(log.partition):
            return
        if vote.current_term > log.term:
            self.enter_term(log, vote.current_term)
        elif log.leadership is not None and vote.leader:
            self._on_leader_known_to(log, member)
        elif log.leadership is not None:
            log.leadership.on_vote(member, vote)

    # Changes to connections, disks and the topology.

    def on_connected(self, member: int) -> None:
        """Send the terms of all logs to a newly connected member, which may have a new disk."""
        for members in self._remote_logs.values():
            # Forget which Raft logs the member has reported, because the member will send a new
            # report on the new connection.
            members.pop(member, None)
        logs = self._logs
        terms = [
            (partition, logs[partition].term if partition in logs else term)
            for partition, term in sorted(self._known_terms.items())
        ]
        if terms:
            self.env.send(member, RaftTerms(terms))

    def _on_terms(self, member: int, terms: list[tuple[int, int]]) -> None:
        """Record the Raft logs and terms that another member has reported.

        If this node owns a reported partition and lacks some of its records, it may have lost its
        log, so its replica starts as non-voting. A log that a future owner reports is always
        created, because that member waits for the owners to elect a leader.
        """
        for partition, term in terms:
            if not 0 <= partition < self.ring.partitions:
                continue
            if (
                not self.primary_region.is_here
                or self._partitions.get(partition).role < ReplicaRole.PENDING
            ):
                # Remember that the log exists, in case the partition moves to this node later.
                self._remote_logs.setdefault(partition, {})[member] = None
                continue
            if (
                partition not in self._known_terms
                and self._partitions.get(partition).complete
                and not self._is_future_owner(partition, member)
            ):
                # This node has all of the partition's records, which shows that its disk was not
                # replaced. It therefore cannot have lost the partition's Raft log.
                continue
            state = self._stored_states.get(partition, b"")
            if self._store.buffer.is_cold and is_stored_as_voting(state):
                # Opening all logs here would stall the node for seconds. The periodic check opens
                # them after threads have read them.
                self._reported_terms[partition] = max(term, self._reported_terms.get(partition, 0))
                self.active_logs[partition] = None
            else:
                self._on_term_reported(self.open(partition), term)

    def _on_term_reported(self, log: RaftLog, term: int) -> None:
        if term > log.term and not log.is_voting:
            self.enter_term(log, term)

    def on_data_lost(self, partitions: list[int] | None = None) -> None:
        """Make replicas non-voting, because the disk may have lost acknowledged entries.

        If ``partitions`` is None, this applies to all partitions.
        """
        for partition in list(self._known_terms) if partitions is None else partitions:
            log = self.find(partition)
            if log is not None:
                log.become_non_voting()
                self.step_down(log)

    def on_disconnected(self, member: int) -> None:
        """Tell the Raft groups that this node leads that the connection to a member has closed."""
        for leader in self.leaders.values():
            leader.on_disconnected(member)

    def on_primary_region_changed(self) -> None:
        """Keep or delete the Raft logs when a change of the primary region starts or completes.

        Only the current and the next primary region have logs. If the former primary region was
        declared lost, all logs start afresh, because that region's last committed entries are
        unknown.
        """
        primary_region = self.primary_region
        if (primary_region.is_here or primary_region.is_moving_here) and not primary_region.is_lost:
            self.on_topology(list(self._known_terms))
        else:
            for partition in list(self._known_terms):
                self.drop(partition)

    def on_topology(self, changed: list[int]) -> None:
        """Step down in partitions whose assignment has changed, and announce their logs.

        A node to which a partition is moving normally learns of the log from its leader. If there
        is no leader, only this announcement keeps that node from starting a second log.
        """
        terms: dict[int, list[tuple[int, int]]] = {}
        for partition in changed:
            log = self.find(partition)
            if log is not None:
                for member in self.ring.write_replicas(partition) + self.primary_region.learners(
                    partition
                ):
                    terms.setdefault(member, []).append((partition, log.term))
                self.step_down(log)
                log.leader_id = NO_LEADER_ID
                self._reset_election_timeout(partition)
                self._just_moved.add(partition)
        terms.pop(self.me, None)
        for member, member_terms in terms.items():
            self.env.send(member, RaftTerms(member_terms))

    def drop(self, partition: int) -> None:
        """Delete the log of a partition that has moved away from this node."""
        log = self.find(partition)
        if log is not None:
            self.step_down(log)
            self.retention.forget(log)
            log.delete()
            del self._logs[partition], self._known_terms[partition], self.active_logs[partition]

    # Periodic work.

    def resend(self) -> bool:
        """Let the active leaders send outstanding entries. Return whether any work remains."""
        busy = False
        for partition, leader in list(self.active_leaders.items()):
            if leader.resend():
                busy = True
            elif leader.has_no_retries:
                self.active_leaders.pop(partition, None)
        return busy

    def check_logs(self) -> None:
        """Run the periodic check: compact logs, and start elections where a leader is needed.

        This is called once in each probe interval. It covers all active logs, but only one of the
        idle ones. The work is spread over several event loop iterations, so that it does not delay
        client requests.
        """
        self._transfer_leadership()
        self.retention.renew_budget(self.config.probe_interval_ms)
        if self.primary_region.is_here and self.primary_region.is_moving:
            self._create_all_logs()
        # Check the idle logs in rotation, one at a time, because loading a log may read many
        # entries. Skip this while the store is unavailable.
        if self._known_terms and self._store.writable:
            partition = next(iter(self._known_terms))
            self._known_terms[partition] = self._known_terms.pop(partition)
            self.active_logs[partition] = None
        while self._wake_ups and self._wake_ups[0][0] < self._put_id_time():
            partition = heappop(self._wake_ups)[1]
            self._resting.remove(partition)
            if partition in self._logs:
                self.active_logs[partition] = None
        if not self._check_queue:
            self._check_queue = deque(self.active_logs)
            self._check_next_batch()

    def spread_commit_indexes(self, overdue: list[int]) -> None:
        """Send the commit indexes that followers lack, and ask for those of ``overdue`` logs."""
        for leader in list(self.leaders.values()):
            if leader.log.partition in self.active_logs:
                leader.send_commit_index()
        for partition in overdue:
            log = self._logs.get(partition)
            if log is None or self._partitions.get(partition).state not in WRITABLE_STATES:
                continue
            leader_id = self.reachable_leader(log)
            if leader_id == NO_LEADER_ID:
                self.campaign(log)
            elif leader_id != self.me and self._is_stalled(log):
                # A leader that has restarted is reachable, but sends no heartbeat.
                self.campaign_if_leaderless(log)
            elif leader_id != self.me:
                self._request_heartbeat(log, leader_id)

    def _create_all_logs(self) -> None:
        """Create a Raft log for every partition, to be replicated to the future primary region."""
        for partition in self.ring.partitions_of(self.me):
            if (
                partition not in self._known_terms
                and self.primary_region.preferred_leader(partition) == self.me
            ):
                self.open(partition)

    def _check_next_batch(self) -> None:
        counters = self.env.counters
        limit = counters.log_claims + ELECTIONS_PER_CHECK
        least_budget = self.retention.count_budget - COUNTED_PER_CHECK
        for _ in range(self._count_checkable()):
            partition = self._check_queue.popleft()
            if partition in self.active_logs:
                self._check_log(partition)
            if counters.log_claims >= limit or self.retention.count_budget <= least_budget:
                break
        if self._check_queue:
            self._timers.at(self.env.now + CHECK_PAUSE_US, self._check_next_batch)

    def _count_checkable(self) -> int:
        """Prefetch the next logs in the queue, and return how many can be checked now."""
        count, unopened = min(LOGS_PER_CHECK, len(self._check_queue)), 0
        for index in range(count if self._store.buffer.is_cold else 0):
            partition = self._check_queue[index]
            if partition in self._stored_states:
                unopened += 1
                if unopened > PREFETCHED_LOGS:
                    return min(count, index)
                if not self.prefetch(partition, None):
                    count = min(count, index)
        return count

    def _check_log(self, partition: int) -> None:
        """Apply and compact one Raft log, and start an election if the log needs a leader."""
        put_id_lifetime_us = 2 * self.config.retry_window_ms * 1000
        log = self.open(partition)
        if self._partitions.get(partition).state not in WRITABLE_STATES or not log.is_readable:
            return
        self._try_become_voting(log)
        has_just_moved = partition in self._just_moved
        self._just_moved.discard(partition)
        leader = log.leadership
        if leader is not None and log.role is Role.LEADER:
            self.state_machine.apply(log, leader.commit_index)
            leader.send_commit_index()
            if partition not in self.leaders:
                self._end_interim_leadership(leader)
                return
        elif self._needs_leader(log):
            leader_id = self.reachable_leader(log)
            if leader_id == NO_LEADER_ID:
                if not has_just_moved or self.primary_region.preferred_leader(partition) == self.me:
                    self.campaign(log)
                if not has_just_moved and self._is_future_owner(partition, self.me):
                    # A former owner may have the only log, and cannot campaign. Announce the log
                    # again, because the owners may not have known of the move the first time.
                    for owner in self.ring.owners(partition):
                        self.env.send(owner, RaftTerms([(partition, log.term)]))
            elif not log.is_voting:
                # Ask the leader for a heartbeat, because an idle leader sends no messages to a
                # replica that the leader considers up to date.
                self.env.send(leader_id, RaftWakeUp(partition))
                if self.primary_region.is_moving_here:
                    self.primary_region.sync_learner(partition)
            elif self._is_stalled(log):
                self.env.send(leader_id, RaftWakeUp(partition))
        oldest_put_time = self._put_id_time() - put_id_lifetime_us
        has_recent_puts = log.compact(oldest_put_time, RAFT_LOG_BYTES.value)
        is_busy = log.awaits_compaction_point or self._needs_leader(log)
        is_busy |= self.retention.enforce(log, self._clocks.wall, len(self._logs))
        is_busy |= log.history.joined_at != 0
        if not is_busy and (leader is None or leader.followers_are_current):
            self.active_logs.pop(partition, None)
            if has_recent_puts and partition not in self._resting:
                self._resting.add(partition)
                heappush(self._wake_ups, (log.oldest_put_time + put_id_lifetime_us, partition))

    def _end_interim_leadership(self, leader: RaftLeader) -> None:
        """Pass on a leadership that this node has taken only to replicate its entries."""
        partition = leader.log.partition
        for owner in self.primary_region.owners(partition):
            if leader.can_transfer_to(owner) and self.env.reaches(owner):
                self.step_down(leader.log)
                self.env.send(owner, RaftWakeUp(partition))
                return
        if not self._refills.lacks_records(partition):
            self.step_down(leader.log)

    def _is_stalled(self, log: RaftLog) -> bool:
        """Return whether a follower has unapplied entries although its leader has gone quiet.

        An idle leader sends its commit index only once. If the follower could not apply the entries
        at that time, for example because its storage engine had failed, it must ask for the commit
        index again.
        """
        quiet_us = self.env.now - log.leader_contact_at
        return (
            log.applied_index < log.last_index
            and quiet_us > 2 * self.config.probe_interval_ms * 1000
        )

    def _transfer_leadership(self) -> None:
        """Hand one leadership to its preferred leader, or many if this node is slow."""
        if self.hung_disks.is_own_hung:
            self.hung_disks.send_probes()
            for leader in self.leaders.values():
                self._offer_leadership(leader)
            return
        transfers = 0
        for partition, leader in list(self.leaders.items()):
            first_owner = self.primary_region.preferred_leader(partition)
            if leader.has_taken_over_from(first_owner, self.env.now - CORRUPT_PAUSE_US):
                continue  # That owner may still refuse to campaign, which would leave no leader.
            if (
                first_owner != self.me
                and leader.can_transfer_to(first_owner)
                and not self.hung_disks.hangs(first_owner)
            ):
                self.step_down(leader.log)
                self._next_election_at[partition] = self.env.now + 2 * self._election_timeout_us
                self.env.send(first_owner, RaftWakeUp(partition))
                transfers += 1
                is_urgent = self.primary_region.is_too_slow_to_lead(partition)
                if transfers >= (URGENT_TRANSFERS_MAX if is_urgent else 1):
                    return

    def _offer_leadership(self, leader: RaftLeader) -> None:
        """Ask a follower to campaign, if it can win without this node's vote.

        This node remains the leader until it hears of the new term.
        """
        partition = leader.log.partition
        owners = self.primary_region.owners(partition)
        voters = [
            follower
            for follower in leader.followers
            if follower.member in owners
            and follower.is_voting
            and self.hung_disks.works(follower.member)
        ]
        if 2 * len(voters) > len(owners):
            successor = max(voters, key=lambda follower: follower.match_index)
            self.env.send(successor.member, RaftWakeUp(partition))

    def _needs_leader(self, log: RaftLog) -> bool:
        """Return whether a log has work that only a leader can finish."""
        return (
            log.applied_index < log.last_index
            or not log.is_voting
            # Some node has started an election in the current term, but this log has no entry from
            # that term. The candidate may be unable to win, because its log may lack entries that
            # this replica has.
            or log.term > log.last_term
            or not self.ring.is_settled(log.partition)
            or self.primary_region.learners(log.partition) != ()
        )


def _rejection(reason: int, log: RaftLog, index: int) -> tuple[int, bytes]:
    """Return the status and payload of a response that rejects AppendEntries."""
    return RECORD, encode_rejection(reason, log.term, index)
