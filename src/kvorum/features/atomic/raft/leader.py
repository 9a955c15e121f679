"""The candidate and leader roles of one Raft group, for one term.

**Election (sections 5.2 and 5.4.1).** The candidate enters a higher term and sends RequestVote to
the other owners. An owner grants its vote if the candidate's log is at least as up to date as its
own. A candidate with the votes of a majority therefore has every committed entry, and becomes the
leader. It first appends a no-op entry. Once that entry is committed, all earlier entries are
committed too.

**Replication (section 5.3).** A follower accepts entries only if they continue its own log. After
a failure, the leader therefore *probes* the follower with an empty request before it sends many
bytes, which might be rejected.

**Deferred entries.** On a busy node, a new entry goes at once only to the fastest followers that
make a majority. The others get it in a batch with the entries of other groups, which saves them
most of their wake-ups and syncs. They get it earlier if the commit is late or a follower fails.
They also get it before any follower learns that it is committed. If the leader dies with deferred
entries, a follower thus has an unapplied entry, which makes it start an election, and the next
leader completes all logs.

**Commit (section 5.4.2).** An entry of the leader's own term is committed when a majority of the
owners has it on disk. While the partition moves, a majority of its future or former owners must
have it as well.

**Responses (section 8).** Every response depends on the log as it was when the request was served,
so it waits until the last entry of that moment is committed. If the request appended no entry, that
is not enough, because another node may have become the leader unnoticed. Such a response also waits
until a majority has acknowledged a heartbeat that was sent after the request arrived. This does not
rely on clocks. One round of heartbeats serves all requests of an event loop iteration. It goes to
the fastest owners that make a majority, and to the others only if one of them is late.

A response that waits only for the check of its own read (``cross_checks.py``) lets later responses
pass. Their requests have already been run in order, and none of them relies on that check.
"""

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable
from enum import Enum
from typing import TYPE_CHECKING, Final

from kvorum.base.overrides import override
from kvorum.base.thresholds import APPEND_BYTES_MAX
from kvorum.features.atomic.raft.append_entries import (
    HAS_CHECKS,
    HAS_SAVED_IDS,
    IN_SYNC,
    LOG_MISMATCH,
    LOG_START,
    READS_DIFFER,
    READS_UNCHECKED,
    STALE_TERM,
    decode_rejection,
    encode_append_entries,
)
from kvorum.features.atomic.raft.entry import (
    FIRST_ENTRY_ID,
    Records,
    encode_entry,
    records_of,
    term_and_time,
)
from kvorum.features.atomic.raft.log import NEVER, RaftLog, Role
from kvorum.features.atomic.raft.open_checks import NO_ENTRY, Check, OpenChecks
from kvorum.features.atomic.raft.primary_region import PrimaryRegion
from kvorum.features.atomic.raft.terms import leader_of_term
from kvorum.model.binary import count_bits
from kvorum.model.latency_estimator import HEDGE_MIN_US
from kvorum.model.records.record import NO_PUT_ID
from kvorum.protocol.disk.durability_queue import AwaitsDisk
from kvorum.protocol.replicas.dead_ranges import DeadRun
from kvorum.protocol.requests.replica_set import RemoteReplica, ReplicaSet
from kvorum.wire.batch_client import ReplyHandler, pack_append_entries
from kvorum.wire.messages.raft import RequestVote, RequestVoteResponse

if TYPE_CHECKING:
    from kvorum.features.atomic.raft.groups import RaftGroups

# A heartbeat is first sent to just enough followers for a majority. If they do not acknowledge it
# within this time, it is sent to all followers.
HEARTBEAT_ALL_AFTER_US: Final = 10_000
# A follower is preferred for heartbeats only if it is this much faster, so that equal followers
# share the load.
FASTER_BY_US: Final = 1_000
# The longest pause between two attempts to reach a follower that accepts nothing.
FOLLOWER_PAUSE_MAX_US: Final = 100_000
# A follower that has just connected refuses entries until its own handshake has finished. Retry
# without a pause for this long, or else anti-entropy would send the same records first.
EAGER_RETRY_US: Final = 100_000
# If most replicas have lost their disks, the new leader skips this many log indexes. New records
# then have higher indexes than any records that survived.
DATA_LOSS_INDEX_GAP: Final = 1 << 32
# A follower that has not confirmed a check is sent no further checks for this long.
CHECK_PAUSE_US: Final = 100_000
# A smaller request is sent without a probe, because that saves a round trip.
PROBED_BYTES_MIN: Final = 4096
# Larger entries are never deferred, because their cost is in their bytes and not in wake-ups.
DEFERRED_BYTES_MAX: Final = 4096
# For new entries, a follower is preferred if it syncs a third faster, and by this much more.
SYNCS_FASTER_BY_US: Final = 300


class Flow(Enum):
    """Whether a follower can be expected to accept the next entries."""

    REPLICATING = 0
    UNCERTAIN = 1  # The last request has failed.
    PROBING = 2  # An empty request is on its way.


class PendingRequest(ABC):
    """A request whose response waits for a commit, and possibly for a round of heartbeats."""

    __slots__ = ("check", "log_index", "read_seq")

    def __init__(self) -> None:
        self.log_index = 0  # The entry at this index must be committed before the response is sent.
        # The sequence number of the round of heartbeats that a majority must acknowledge before the
        # response is sent, or 0 if no heartbeat is needed.
        self.read_seq: int = 0
        self.check: Check | None = None  # The request's read, if a follower must confirm it.

    @abstractmethod
    def on_committed(self, leader: "RaftLeader") -> None:
        """Send the response, because everything that it depends on is committed."""

    @abstractmethod
    def on_leadership_lost(self) -> None:
        """Hand the request to the next leader. Its log entry may or may not be committed."""


class FollowerProgress:
    """The leader's view of one follower or learner."""

    __slots__ = (
        "attempt",
        "bit",
        "checks_from",
        "commit_index",
        "flow",
        "is_deferred",
        "is_voting",
        "link",
        "match_index",
        "member",
        "min_match_index",
        "next_index",
        "paused",
        "paused_at",
        "read_seq",
        "retry_at",
    )  # fmt: skip

    def __init__(self, replica: RemoteReplica) -> None:
        self.member = replica.member
        self.bit = replica.bit
        self.link = replica.link
        self.next_index = 0  # The index of the next entry to send (``nextIndex`` in the paper).
        # The highest index known to be on the follower's disk (``matchIndex`` in the paper).
        self.match_index = 0
        self.read_seq = 0  # The latest round of heartbeats that the follower has acknowledged.
        # The highest commit index that the follower is known to have received.
        self.commit_index = 0
        # The same for the highest index that all replicas have. The follower compacts up to it.
        self.min_match_index = 0
        # Whether the entries from ``next_index`` on are waiting for the next batch.
        self.is_deferred = False
        # Incremented whenever entries must be sent again, so that responses to earlier requests can
        # be ignored.
        self.attempt = 0
        self.flow = Flow.REPLICATING
        # Whether the last request to this follower failed. If so, nothing more is sent to the
        # follower until ``retry_at``.
        self.paused = False
        # The time of the first failure since the last successful response, or 0 if there was none.
        self.paused_at = 0
        self.retry_at = 0
        # Whether the follower may be counted in a quorum, according to its last response.
        self.is_voting = True
        self.checks_from = 0  # The time from which the follower may be sent checks.

    def is_current(self, index: int) -> bool:
        """Return whether all entries before ``index`` have been sent or deferred."""
        return self.is_deferred or (self.next_index == index and not self.paused)

    def is_retry_due(self, now: int) -> bool:
        link = self.link
        return self.retry_at <= now or (link.connected and now - link.opened_at < EAGER_RETRY_US)

    def pause(self, now: int) -> None:
        """Schedule a retry. The longer this follower has been failing, the longer the delay."""
        self.paused = True
        self.is_deferred = False
        self.flow = Flow.UNCERTAIN
        self.paused_at = self.paused_at or now
        self.retry_at = now + min((now - self.paused_at) >> 1, FOLLOWER_PAUSE_MAX_US)


class _AppendResponseHandler(ReplyHandler):
    """Handles the responses to one AppendEntries request.

    A follower responds once when it has accepted the entries (``on_ok``), and again when they are
    on its disk (``on_disk``), if the leader has asked for that.
    """

    __slots__ = (
        "_attempt",
        "_checks",
        "_commit_index",
        "_follower",
        "_last_index",
        "_leader",
        "_min_match_index",
        "_read_seq",
    )

    def __init__(
        self,
        leader: "RaftLeader",
        follower: FollowerProgress,
        last_index: int,
        min_match_index: int,
        checks: list[Check] | None,
    ) -> None:
        super().__init__()
        self._checks = checks
        self._leader = leader
        self._follower = follower
        # If the follower accepts the request, its log matches the leader's up to this index.
        self._last_index = last_index
        self._attempt = follower.attempt
        self._read_seq = leader.read_seq
        self._commit_index = leader.commit_index
        self._min_match_index = min_match_index
        self.wants_disk = (
            follower.match_index < last_index and not leader.volatile_mask & follower.bit
        )

    @override
    def on_ok(self, peer: int) -> None:
        follower = self._follower
        follower.is_voting = True
        follower.read_seq = max(follower.read_seq, self._read_seq)
        follower.commit_index = max(follower.commit_index, self._commit_index)
        follower.min_match_index = max(follower.min_match_index, self._min_match_index)
        follower.paused_at = 0
        if self._checks is not None:
            for check in self._checks:
                self._leader.checks.close(check)
        self._on_accepted()
        if self.wants_disk:
            if self._checks is not None or self._leader.confirmed_read_seq < self._leader.read_seq:
                self._leader.advance_commit_index()
        else:
            self.on_disk(peer)

    @override
    def on_disk(self, peer: int) -> None:
        if self._attempt == self._follower.attempt:
            self._follower.match_index = max(self._follower.match_index, self._last_index)
        self._leader.advance_commit_index()

    @override
    def on_record(self, peer: int, generation: int, record: bytes) -> None:
        """Handle a rejection (see ``append_entries.py``)."""
        follower = self._follower
        reason, term, retry_after = decode_rejection(record)
        if reason == STALE_TERM:
            self._leader.groups.enter_term(self._leader.log, term)
            return
        self._leader.send_deferred()
        if reason == LOG_MISMATCH:
            if self._attempt == follower.attempt:
                follower.attempt += 1
                follower.match_index = min(follower.match_index, retry_after)
                follower.next_index = retry_after + 1
                follower.flow = Flow.UNCERTAIN
                self._leader.send_entries([follower])
        elif reason in (READS_DIFFER, READS_UNCHECKED):
            self._retry_later()
            self._leader.on_unconfirmed(follower, self._checks or [], reason == READS_DIFFER)
        else:
            follower.is_voting = False
            follower.commit_index = max(follower.commit_index, self._commit_index)
            self._on_accepted()

    def _on_accepted(self) -> None:
        follower = self._follower
        if follower.flow is not Flow.REPLICATING and self._attempt == follower.attempt:
            follower.flow = Flow.REPLICATING

    @override
    def on_refusal(self, peer: int, status: int, payload: bytes) -> None:
        self._retry_later()

    @override
    def on_lost(self, peer: int) -> None:
        """Forget which entries the follower has, because it may reconnect with a different disk."""
        if self._attempt == self._follower.attempt:
            self._follower.match_index = 0
        self._retry_later()

    def _retry_later(self) -> None:
        """Pause the follower, and send the uncommitted entries again later."""
        follower = self._follower
        if self._attempt == follower.attempt:
            follower.attempt += 1
            follower.next_index = min(follower.next_index, self._leader.commit_index + 1)
            self._leader.pause(follower)


class _LocalSync(AwaitsDisk):
    """Notifies the leader when an entry has been synced to the leader's own disk."""

    __slots__ = ("_index", "_leader")

    def __init__(self, leader: "RaftLeader", index: int) -> None:
        self._leader = leader
        self._index = index

    @override
    def on_durable(self) -> None:
        self._leader.on_synced(self._index)


class RaftLeader:
    """This node's state as the candidate, and then the leader, of one group in one term."""

    __slots__ = (
        "_campaigned_at",
        "_deferrable",
        "_heartbeat_at",
        "_intact_voters",
        "_late_at",
        "_me",
        "_on_elected",
        "_owners",
        "_quorum_masks",
        "_routing_key",
        "_synced_index",
        "_term_start_index",
        "_transferred_by",
        "_unsynced_voters",
        "_votes",
        "checks",
        "commit_index",
        "confirmed_at",
        "confirmed_read_seq",
        "followers",
        "groups",
        "learner_mask",
        "log",
        "pending",
        "read_seq",
        "replicas",
        "term",
        "unapplied_records",
        "volatile_mask",
    )

    def __init__(
        self,
        groups: "RaftGroups",
        log: RaftLog,
        transferred_by: int,
        on_elected: Callable[[RaftLog], None],
    ) -> None:
        self.groups = groups
        self.log = log
        self._transferred_by = transferred_by
        self._on_elected = on_elected
        self._campaigned_at: int = groups.env.now
        self._me = groups.me
        # The key that identifies the partition in AppendEntries requests.
        self._routing_key = groups.ring.partition_range(log.partition)[0].ljust(33, b"\0")
        self._owners = groups.primary_region.owners(log.partition)
        self.replicas: ReplicaSet = groups.replica_sets.of(self._routing_key)
        replicas = self.replicas
        self.followers = [FollowerProgress(replica) for replica in replicas.remote_replicas]
        # Each bit mask is a set of replicas, and a commit requires a majority of every set. There
        # are two sets (the old and the new owners) while the partition moves.
        self._quorum_masks = replicas.sets or (replicas.owner_mask,)
        self.volatile_mask: int = replicas.volatile
        # Bit mask of the learners, which are the owners in the region that is being promoted to
        # primary. It is set only in the last phase of the promotion, when commits and reads also
        # need a majority of the learners. Otherwise it is 0.
        self.learner_mask = 0
        self._add_learners(groups.primary_region)
        self._deferrable: list[FollowerProgress] = self._order_for_deferring()
        # While entries are deferred, the time at which their commit is late. Otherwise ``NEVER``.
        self._late_at: int = NEVER
        self.term = groups.next_term_of(log)
        # The members that have granted their vote, and whether each of them is a voting replica.
        self._votes: dict[int, bool] = {}
        # The voters whose disks have lost nothing, and the voters that have not synced the term.
        self._intact_voters: set[int] = set()
        self._unsynced_voters: set[int] = set()
        # The index of the no-op entry with which this term began.
        self._term_start_index = 0
        # The highest index that has been synced to this node's own disk in this term.
        self._synced_index = 0
        # The newest record of each key that was changed by a log entry that is not applied yet.
        self.unapplied_records: dict[bytes, bytes] = {}
        self.commit_index: int = log.applied_index
        # The sequence number of the latest round of heartbeats.
        self.read_seq: int = 0
        # The latest round of heartbeats that a majority has acknowledged.
        self.confirmed_read_seq = 0
        self._heartbeat_at = NEVER
        # When a majority last confirmed this leader, by a commit or a heartbeat.
        self.confirmed_at = NEVER
        self.pending: deque[PendingRequest] = deque()
        self.checks: OpenChecks = OpenChecks(groups.cross_checks)

    @property
    def role(self) -> Role:
        """This node's role in the term for which this object was created.

        After the node steps down, the role is always ``FOLLOWER``. Responses and disk syncs can
        still arrive then, so their handlers must check the role.
        """
        log = self.log
        return log.role if log.leadership is self else Role.FOLLOWER

    @property
    def regions(self) -> list[list[RemoteReplica]]:
        """The partition's owners in each other region, which receive the committed records.

        The result is not cached, because these owners can change during the leader's term, for
        example when a region is added.
        """
        return self.groups.replica_sets.of(self._routing_key).regions

    def _add_learners(self, primary_region: PrimaryRegion) -> None:
        """Add the owners in the region being promoted as learners, which receive all entries."""
        bit = 1 << len(self.replicas.bits)
        for member in primary_region.learners(self.log.partition):
            env = self.groups.env
            link = env.link_to(member)
            assert link is not None
            learner = FollowerProgress(RemoteReplica(member, bit, link, env.large_links[member]))
            self.followers.append(learner)
            if primary_region.is_volatile(member):
                self.volatile_mask |= bit
            if primary_region.is_joint:
                self.learner_mask |= bit
            bit <<= 1
        if self.learner_mask:
            self._quorum_masks = (*self._quorum_masks, self.learner_mask)

    def _order_for_deferring(self) -> list[FollowerProgress]:
        """Return the followers in the order in which they get new entries, or none if all must.

        All groups of a node prefer the same members, so that their entries share batches and syncs.
        Each node begins with the member after itself, so that all members have an equal load.
        """
        owners, replicas = self._owners, self.replicas
        if (
            len(owners) < 3
            or len(self.followers) != len(owners) - 1
            or replicas.sets
            # A majority might be on a single machine.
            or replicas.owner_machines < len(owners)
        ):
            return []
        by_member = {follower.member: follower for follower in self.followers}
        members = sorted(by_member)
        first = len([member for member in members if member < self._me])
        return [by_member[member] for member in members[first:] + members[:first]]

    # Leader election (section 5.2).

    def campaign(self) -> None:
        """Enter the new term, and request votes as soon as the term is on disk."""
        self.log.become_candidate(self)
        self.groups.when_durable.then(self._request_votes)

    def _request_votes(self) -> None:
        log = self.log
        if self.role is not Role.CANDIDATE:
            return
        epoch = self.groups.epoch_of(log.partition)
        request = RequestVote(
            log.partition, epoch, self.term, log.last_term, log.last_index, self._transferred_by
        )
        for owner in self._owners:
            if owner != self._me:
                self.groups.request_vote(owner, request)
        self.record_vote(self._me, log.is_voting, log.is_only_behind)

    def on_vote(self, member: int, vote: RequestVoteResponse) -> None:
        """Handle an owner's response to RequestVote."""
        if vote.term != self.term or self.role is not Role.CANDIDATE:
            return
        if vote.granted:
            self._unsynced_voters.discard(member)
            self.record_vote(member, vote.is_voting, vote.is_only_behind)
        elif vote.is_unsynced and member not in self._votes:
            # A crash would undo this vote, so it counts only in a unanimous election.
            self._unsynced_voters.add(member)
            self.record_vote(member, False, vote.is_voting or vote.is_only_behind)

    def record_vote(self, member: int, is_voting: bool, has_lost_nothing: bool) -> None:
        """Record a granted vote, and become the leader if there are enough votes."""
        self._votes[member] = is_voting
        if is_voting or has_lost_nothing:
            self._intact_voters.add(member)
        voting = sum(1 for voter_is_voting in self._votes.values() if voter_is_voting)
        if 2 * voting > len(self._owners):
            self._become_leader()
        elif len(self._votes) == len(self._owners) > 2 * len(self._unsynced_voters):
            # All owners have voted for this node, so no log is more up to date than this one, and
            # a majority has the term on disk, so no leader of an earlier term can be elected. But
            # if most owners have lost data, some log entries may be gone while the records that
            # they wrote still exist. In that case, skip far ahead in the log, so that new records
            # get higher indexes than those old ones.
            log = self.log
            if log.last_index and 2 * len(self._intact_voters) < len(self._owners):
                self.groups.state_machine.apply(log, log.last_index)
                if log.applied_index < log.last_index:
                    # The storage engine is unavailable, so this node cannot become the leader now.
                    # A later election will try again.
                    return
                log.skip_to(log.last_index + DATA_LOSS_INDEX_GAP)
                self.groups.env.report("changes_forgotten", partition=log.partition)
            log.is_voting = True
            log.save()
            self._become_leader()

    def _become_leader(self) -> None:
        """Become the leader, and append the no-op entry that begins this term (section 8)."""
        log, groups = self.log, self.groups
        log.in_sync_epoch = groups.epoch_of(log.partition)
        put_id = NO_PUT_ID if log.last_term else FIRST_ENTRY_ID
        if not log.last_index:
            log.start_after(groups.start_index)
        else:
            log.save()
        assert self.term == log.term, "an election is won only in the current term"
        log.become_leader()
        # Lower the commit index if necessary. During the election, another leader may have replaced
        # this node's log with a log that has lower indexes. The old commit index would then make
        # entries appear committed although no follower has them.
        self.commit_index = min(self.commit_index, log.applied_index)
        self._term_start_index = log.last_index + 1
        for follower in self.followers:
            follower.next_index = self._term_start_index
        for index, (entry, changes) in enumerate(log.unapplied, log.applied_index + 1):
            if leader_of_term(term_and_time(entry)[0]) == self._me:
                # This node has computed the entry, and no follower may have confirmed its read.
                for key, _ in records_of(entry)[:1]:
                    self._open_check(self.check_of(key), index)
            self.unapplied_records.update(changes)
        groups.leaders[log.partition] = self
        groups.env.counters.log_leads += 1
        self.append(put_id, [])
        self._on_elected(log)

    # Log replication (section 5.3).

    def append(self, put_id: bytes, records: Records, flags: int = 0, check: bytes = b"") -> None:
        """Append an entry to the local log, and send it to the followers that are up to date.

        ``check`` describes the read from which the entry was computed.
        """
        log, groups = self.log, self.groups
        entry = encode_entry(self.term, groups.env.wall, put_id, records, flags)
        index = log.append(entry, records)
        if check:
            self._open_check(check, index)
        for key, stored in log.unapplied[-1][1]:
            self.unapplied_records[key] = stored
        groups.active_logs[log.partition] = None
        may_defer = (
            len(records) > 0 and len(entry) <= DEFERRED_BYTES_MAX and groups.offer_for_batch()
        )
        followers = self._defer_spare_followers(index, len(check) > 0) if may_defer else []
        self.send_entries(followers or [one for one in self.followers if one.is_current(index)])
        if not groups.when_durable.wait(_LocalSync(self, index)):
            self.on_synced(index)

    def _defer_spare_followers(self, index: int, has_check: bool) -> list[FollowerProgress]:
        """Return the followers that are enough to commit an entry, and defer it for the others.

        The result is empty if the entry must go to all followers.
        """
        now, was_deferring = self.groups.env.now, False
        for follower in self._deferrable:
            was_deferring |= follower.is_deferred
            if not (
                follower.is_current(index)
                and follower.is_voting
                and follower.flow is Flow.REPLICATING
                and follower.next_index > self.commit_index
                and (follower.checks_from <= now or not has_check)
            ):
                return []
        if not self._deferrable:
            return []
        spare = self._deferrable.copy()
        chosen = [_take_fastest_to_sync(spare, now) for _ in range(len(self._owners) // 2)]
        for follower in spare:
            follower.is_deferred = True
        if not was_deferring:
            spare_us = spare[0].link.expected_sync_us(now)
            self._late_at = now + max(spare_us + (spare_us >> 1), HEDGE_MIN_US)
            self.groups.on_deferred(self)
        return chosen

    def send_deferred(self) -> None:
        """Send the deferred entries now, if there are any."""
        if self._late_at == NEVER:
            return
        self._late_at = NEVER
        for follower in self.followers:
            if follower.is_deferred:
                # Once this follower has the entries, all replicas may have them. Saying so now
                # saves a further request.
                self._send([follower], None, self._min_match_without(follower))

    def _min_match_without(self, excluded: FollowerProgress | None) -> int:
        """Return the highest committed index that all other followers have."""
        index = self.commit_index
        for follower in self.followers:
            if follower is not excluded:
                index = min(index, follower.match_index)
        return max(index, self.log.min_match_index)

    def on_synced(self, index: int) -> None:
        """Record that the local log has been synced to disk up to ``index``."""
        self._synced_index = max(self._synced_index, min(index, self.log.last_index))
        if self.role is Role.LEADER:
            self.advance_commit_index()

    def send_entries(
        self, followers: list[FollowerProgress], reads: list[Check] | None = None
    ) -> None:
        """Send AppendEntries to each follower, starting at its next index.

        ``reads`` are checks to include in addition to those of the entries.
        """
        self._send(followers, reads, self.log.min_match_index)
        if self._late_at != NEVER and followers and self._has_committed_deferred():
            self.send_deferred()  # The request has revealed the commit index.

    def _has_committed_deferred(self) -> bool:
        for follower in self.followers:
            if follower.is_deferred and follower.next_index <= self.commit_index:
                return True
        return False

    def _send(
        self, followers: list[FollowerProgress], reads: list[Check] | None, min_match: int
    ) -> None:
        """Send AppendEntries. All replicas that are not receivers have the entry ``min_match``."""
        log, groups = self.log, self.groups
        if self.role is not Role.LEADER:
            # This node has stepped down, and its log may contain another leader's entries by now.
            return
        operation, operation_first, last_index = b"", -1, 0
        has_checks, operation_compares = bool(reads or self.checks.of_entries), False
        checks: list[Check] | None = None
        for follower in followers:
            follower.is_deferred = False
            first = follower.next_index = max(follower.next_index, log.compacted_index + 1)
            compares = has_checks and self._can_compare(follower)
            if first != operation_first or compares != operation_compares:
                operation_first, operation_compares = first, compares
                checks = list(reads or ()) if compares else None
                operation, last_index = self._build_append_entries(first, min_match, checks)
                if not operation:
                    # An entry is damaged on this node, so it cannot be sent. Step down, so that an
                    # owner with an intact copy can become the leader.
                    groups.step_down(log)
                    return
            if len(operation) >= PROBED_BYTES_MIN and follower.flow is not Flow.REPLICATING:
                follower.flow, operation_first = Flow.PROBING, -1
                # The response must not confirm the checks of entries that the probe leaves out.
                checks = list(reads or ()) if compares else None
                operation, last_index = self._build_append_entries(first, min_match, checks, True)
            link = follower.link
            stated = min(min_match, last_index)
            if link.connected and link.send_op(
                operation, _AppendResponseHandler(self, follower, last_index, stated, checks)
            ):
                follower.next_index = last_index + 1
                follower.paused = False
                if last_index < log.last_index:
                    groups.active_leaders[log.partition] = self
            else:
                self.pause(follower)

    def _build_append_entries(
        self, first: int, min_match: int, checks: list[Check] | None, is_probe: bool = False
    ) -> tuple[bytes, int]:
        """Return an AppendEntries operation that starts at index ``first``, and its last index.

        The operation is empty if an entry cannot be read. The entries' open checks are added to
        ``checks``. If that is None, the operation ends before the first entry that has an open
        check. A probe has no entries.
        """
        log = self.log
        entries: list[bytes] = []
        size = 0
        end = log.last_index
        if checks is None and self.checks.of_entries:
            end = self.checks.last_confirmed(first, end)
        limit = first - 1 if is_probe else end
        while first + len(entries) <= limit and not APPEND_BYTES_MAX.is_reached_by(size):
            entry = log.entry_at(first + len(entries))
            if not entry:
                return b"", 0
            entries.append(entry)
            size += len(entry)
        prev_index, last_index = first - 1, first - 1 + len(entries)
        prev_term = self.term if prev_index >= self._term_start_index else log.term_at(prev_index)
        flags = IN_SYNC if last_index == end >= self._term_start_index else 0
        if prev_index == log.compacted_index:
            flags |= LOG_START | HAS_SAVED_IDS if log.saved_put_ids.is_in_use else LOG_START
        if checks is not None:
            checks += self.checks.between(first, last_index)
            if checks:
                flags |= HAS_CHECKS
                entries.insert(0, b"".join([check.encoded for check in checks]))
        body = encode_append_entries(
            self.term,
            prev_index,
            prev_term,
            self.commit_index,
            min(min_match, last_index),
            flags,
            entries,
        )
        return pack_append_entries(
            self._routing_key, body, self.groups.epoch_of(log.partition)
        ), last_index

    def pause(self, follower: FollowerProgress) -> None:
        """Schedule a retry for a follower that cannot accept entries now."""
        follower.pause(self.groups.env.now)
        if self.role is Role.LEADER:
            self.groups.active_leaders[self.log.partition] = self
            self.send_deferred()

    def confirm_leadership(self, check: Check | None = None) -> int:
        """Return the sequence number of the heartbeats that a read must wait for.

        Once a majority acknowledges these heartbeats, this node is known to still be the leader.
        One round serves all reads of an event loop iteration, except that each check has its own.
        """
        if check is not None or self._heartbeat_at != self.groups.env.now:
            responsive = [
                follower
                for follower in self.followers
                if follower.bit & self.replicas.owner_mask
                if follower.is_voting and not follower.paused and follower.link.is_preferred
            ]
            if check is not None:
                responsive = [follower for follower in responsive if self._can_compare(follower)]
                if not responsive:
                    self.checks.scrub(check, self.advance_commit_index)
            needed = len(self._owners) // 2
            if len(responsive) > needed:
                _move_fastest_first(responsive, needed)
            is_enough = len(responsive) >= needed and not self.learner_mask
            asked = responsive[:needed] if is_enough else self.followers
            if check is not None and is_enough:
                for follower in asked:
                    check.asked |= follower.bit
            self.send_heartbeats(asked, None if check is None else [check])
        return self.read_seq

    def send_heartbeats(
        self, followers: list[FollowerProgress], reads: list[Check] | None = None
    ) -> None:
        """Start a round of heartbeats: send AppendEntries, even if there are no new entries."""
        self._heartbeat_at = self.groups.env.now
        self.read_seq += 1
        self.send_entries(followers, reads)

    def has_taken_over_from(self, member: int, since: int) -> bool:
        """Return whether a member has transferred the leadership to this node after a time."""
        return member == self._transferred_by and self._campaigned_at > since

    def can_transfer_to(self, member: int) -> bool:
        """Return whether a member can lead at once: it may vote and has the whole log on disk."""
        last = self.log.last_index
        return any(
            follower.member == member and follower.is_voting and follower.match_index == last
            for follower in self.followers
        )

    def send_commit_index(self) -> None:
        """Send the commit index to followers that lack it, and poll the non-voting followers.

        Every AppendEntries request carries the commit index, so a busy leader has nothing to send
        here.
        """
        self.log.min_match_index = self._min_match_without(None)
        self.send_entries(
            [one for one in self.followers if not (one.paused or self._is_informed(one))]
        )

    def _is_informed(self, follower: FollowerProgress) -> bool:
        """Return whether a follower votes, and knows how far it may apply and compact its log.

        The limit for compaction is worth a request only once all replicas have caught up.
        """
        index = self.commit_index
        return (
            follower.is_voting
            and follower.commit_index >= index
            and not follower.min_match_index < index <= self.log.min_match_index
        )

    def resend(self) -> bool:
        """Resend overdue heartbeats and missing entries. Return whether any work remains."""
        now, last = self.groups.env.now, self.log.last_index
        if now - self._heartbeat_at >= HEARTBEAT_ALL_AFTER_US and self._awaits_heartbeat():
            self.send_heartbeats(
                [follower for follower in self.followers if follower.read_seq < self.read_seq]
            )
        if self._late_at != NEVER and now >= self._late_at and self.commit_index < last:
            self.send_deferred()
        if self._has_nothing_to_resend:
            return len(self.pending) > 0
        has_checks = self._resend_checks(now)
        due = [
            follower
            for follower in self.followers
            if not follower.is_deferred
            if (follower.is_retry_due(now) if follower.paused else follower.next_index <= last)
        ]
        self.send_entries([follower for follower in due if self._may_send_more(follower, now)])
        # Followers that are waiting for a retry do not count as remaining work. Sending to them
        # resumes when they reconnect, or at the next periodic check of the Raft logs.
        return has_checks or len(self.pending) > 0 or any(not follower.paused for follower in due)

    def _awaits_heartbeat(self) -> bool:
        """Return whether the next response to be sent needs a heartbeat's acknowledgment."""
        for request in self.pending:
            if request.read_seq > self.confirmed_read_seq:
                return True
            if request.check is None or not request.check.is_open:
                break
        return False

    def _may_send_more(self, follower: FollowerProgress, now: int) -> bool:
        if follower.flow is Flow.PROBING:
            return False
        # Unless a request is waiting, a follower catches up only as fast as its link allows.
        return len(self.pending) > 0 or follower.paused or not follower.link.is_backed_up(now)

    @property
    def has_no_retries(self) -> bool:
        """Whether no follower is waiting for a retry."""
        return not any(follower.paused for follower in self.followers)

    @property
    def followers_are_current(self) -> bool:
        """Whether ``send_commit_index`` has nothing to tell any follower."""
        return all(self._is_informed(follower) for follower in self.followers)

    # Confirming reads with a second disk (``cross_checks.py``).

    @property
    def has_second_reader(self) -> bool:
        """Whether followers confirm reads. If not, ``ReadChecks`` treats them like any others."""
        return len(self._owners) > 1

    def check_of(self, key: bytes) -> bytes:
        """Return the check for the key's newest record, or ``b""`` if it needs none."""
        if key in self.unapplied_records or not self.has_second_reader:
            return b""
        return self.groups.cross_checks.of_key(key)

    def _open_check(self, encoded: bytes, index: int) -> Check | None:
        if not encoded:
            return None
        groups = self.groups
        groups.active_leaders[self.log.partition] = self
        return self.checks.add(encoded, index, groups.env.now)

    def _can_compare(self, follower: FollowerProgress) -> bool:
        """Return whether a follower is likely to have the records that this node has applied."""
        return (
            follower.is_voting
            and follower.bit & self.replicas.owner_mask != 0
            and follower.next_index > self.commit_index
            and follower.checks_from <= self.groups.env.now
        )

    def on_unconfirmed(self, follower: FollowerProgress, checks: list[Check], differ: bool) -> None:
        """Handle a follower's refusal to confirm some checks."""
        follower.checks_from = self.groups.env.now + CHECK_PAUSE_US
        if differ:
            self.groups.env.counters.reads_disputed += 1
        if differ or not any(
            one.link.connected and self._can_compare(one) for one in self.followers
        ):
            for check in checks:
                self.checks.scrub(check, self.advance_commit_index)

    def _resend_checks(self, now: int) -> bool:
        """Seek another confirmation for the overdue checks. Return whether any check is open."""
        checks = self.checks
        if not (checks.of_entries or checks.of_responses):
            return False
        if late := checks.take_late(now - HEARTBEAT_ALL_AFTER_US):
            for follower in self.followers:
                unasked = [check for check in late if not check.asked & follower.bit]
                if unasked and not follower.paused:
                    self.send_entries([follower], unasked)
        checks.scrub_overdue(now, self.advance_commit_index)
        return True

    # Committing entries and confirming reads (sections 5.4.2 and 8).

    def wait_for_commit(
        self,
        request: PendingRequest,
        written: bool,
        check: bytes = b"",
        dead_runs: list[DeadRun] | None = None,
    ) -> None:
        """Queue a request until the entry that is now last in the log has been committed.

        If the request has appended no entry (``written`` is false), it also waits until a majority
        has acknowledged a heartbeat, and until its ``check`` has been confirmed.
        ``dead_runs`` are the tombstones that the check covers.
        """
        request.log_index = self.log.last_index
        request.check = self._open_check(check, NO_ENTRY) if check else None
        if dead_runs and request.check is not None:
            self.checks.attach(request.check, dead_runs)
        if not written:
            request.read_seq = self.confirm_leadership(request.check)
        if self.role is not Role.LEADER:
            request.on_leadership_lost()
            return
        self.pending.append(request)
        self.groups.active_leaders[self.log.partition] = self
        if len(self._owners) == 1:
            self.advance_commit_index()

    def advance_commit_index(self) -> None:
        """Advance the commit index, apply the new entries, and respond to waiting requests.

        Entries of earlier terms are never committed by counting replicas. They are committed
        together with the first entry of this term (section 5.4.2).
        """
        log = self.log
        if self.role is not Role.LEADER:
            return
        start = last_index = max(self.commit_index, self._term_start_index - 1)
        while last_index < log.last_index and self._is_on_quorum(last_index + 1):
            last_index += 1
        if last_index > start:
            self._commit(last_index)
        if self.confirmed_read_seq < self.read_seq:
            self._update_confirmed_read_seq()
        pending, passed = self.pending, 0
        while passed < len(pending) and self.role is Role.LEADER:
            request = pending[passed]
            if request.log_index > self.commit_index or request.read_seq > self.confirmed_read_seq:
                return
            if request.check is not None and request.check.is_open:
                passed += 1
            else:
                del pending[passed]
                request.on_committed(self)
        if self._has_nothing_to_resend:
            self.groups.active_leaders.pop(log.partition, None)

    @property
    def _has_nothing_to_resend(self) -> bool:
        if self.role is not Role.LEADER or self.checks.of_entries or self.checks.of_responses:
            return False
        return all(follower.is_current(self.log.last_index + 1) for follower in self.followers)

    def _commit(self, index: int) -> None:
        """Commit and apply the entries up to ``index``."""
        assert index > self.commit_index, "the commit index never decreases"
        assert index >= self._term_start_index, "a commit ends with an entry of the current term"
        if self.checks.of_entries:
            # A follower has stored these entries, so it has confirmed their reads at some time.
            for check in self.checks.between(self.commit_index + 1, index):
                self.checks.close(check)
        self.commit_index = index
        self.confirmed_at = self.groups.env.now
        self.groups.state_machine.apply(self.log, index)

    def _is_on_quorum(self, index: int) -> bool:
        """Return whether an entry is on disk on a majority of each required set of replicas."""
        holders = self.replicas_with(index)
        return all(2 * count_bits(holders & mask) > count_bits(mask) for mask in self._quorum_masks)

    def _update_confirmed_read_seq(self) -> None:
        """Find the latest round of heartbeats that a majority has acknowledged."""
        rounds = [
            follower.read_seq
            for follower in self.followers
            if follower.bit & self.replicas.owner_mask
        ]
        rounds.append(self.read_seq)
        rounds.sort()
        self.confirmed_read_seq = rounds[(len(rounds) - 1) // 2]
        if self.learner_mask:
            learner_rounds = sorted(
                [
                    follower.read_seq
                    for follower in self.followers
                    if follower.bit & self.learner_mask
                ]
            )
            self.confirmed_read_seq = min(
                self.confirmed_read_seq, learner_rounds[(len(learner_rounds) - 1) // 2]
            )
        if self.confirmed_read_seq == self.read_seq:
            self.confirmed_at = self.groups.env.now

    def replicas_with(self, index: int) -> int:
        """Return the bit mask of the replicas that are known to have an entry on disk."""
        mask = self.replicas.my_bit if self._synced_index >= index else 0
        for follower in self.followers:
            if follower.match_index >= index:
                mask |= follower.bit
        return mask

    def on_disconnected(self, member: int) -> None:
        """Forget which entries a follower has, because it may reconnect with a different disk."""
        for follower in self.followers:
            if follower.member == member:
                follower.attempt += 1
                follower.match_index = 0
                follower.next_index = min(follower.next_index, self.commit_index + 1)
                # Reset the backoff, so that entries are sent to the follower as soon as it
                # reconnects.
                follower.paused_at = 0
                self.pause(follower)

    def release_pending(self) -> None:
        """Release the requests that wait for a commit, so that they go to the next leader."""
        self.checks.abandon()
        pending, self.pending = self.pending, deque()
        for request in pending:
            request.on_leadership_lost()


def _take_fastest_to_sync(followers: list[FollowerProgress], now: int) -> FollowerProgress:
    """Remove and return the first follower, or a later one that syncs clearly faster."""
    best, best_us = 0, followers[0].link.expected_sync_us(now)
    for index in range(1, len(followers)):
        sync_us = followers[index].link.expected_sync_us(now)
        if sync_us + (sync_us >> 1) + SYNCS_FASTER_BY_US < best_us:
            best, best_us = index, sync_us
    return followers.pop(best)


def _move_fastest_first(followers: list[FollowerProgress], count: int) -> None:
    """Move the ``count`` fastest followers to the front. This is cheaper than a sort with a key."""
    for offset in range(count):
        for index in range(offset + 1, len(followers)):
            one, other = followers[offset], followers[index]
            if other.link.expected_us + FASTER_BY_US < one.link.expected_us:
                followers[offset], followers[index] = other, one
