"""Leader elections (sections 5.2 and 5.4.1): when this node campaigns, and for whom it votes.

``leader.py`` counts the votes, and ``protocol/health/conditions.py`` lists the conditions under
which this node stays out of an election.

**Disruptive candidates.** An owner that is in contact with a leader rejects other candidates, so
that one broken connection does not make two owners depose each other in turn. Idle leaders send no
heartbeats. An owner that has not heard from its leader recently therefore asks it for one, and
votes in the next election unless the leader responds.
"""

from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from kvorum.base.backoff import Backoff
from kvorum.base.durations import (
    ELECTION_BACKOFF_MAX,
    ELECTION_TIMEOUT,
    HEARTBEAT_RESPONSE,
    LEADER_CONTACT,
    SLOW_ELECTION_TIMEOUT,
)
from kvorum.features.atomic.raft.groups import RaftGroups
from kvorum.features.atomic.raft.hung_disks import HungDisks
from kvorum.features.atomic.raft.leader import RaftLeader
from kvorum.features.atomic.raft.log import NEVER, NO_LEADER_ID, RaftLog, Role
from kvorum.features.atomic.raft.terms import leader_of_term
from kvorum.protocol.core import Core
from kvorum.protocol.health.conditions import Condition
from kvorum.protocol.replicas.actions import CAMPAIGN, FIRST_VOTE
from kvorum.wire.batch_client import RESPONSIVE
from kvorum.wire.messages.raft import RaftWakeUp, RequestVote, RequestVoteResponse

# An election waits for the candidate's disk and then for the voters' disks. On a slow disk, the
# timeout is therefore this many times the latest such wait, up to the following limit. Otherwise,
# the owners would keep interrupting each other's elections.
ELECTION_TIMEOUT_SYNCS: Final = 3


class _Election:
    """The timing of this node's elections for one partition."""

    __slots__ = (
        "backoff", "has_just_moved", "heartbeat_requested_at", "next_appointment_at", "not_before",
        "timeout_us",
    )  # fmt: skip

    def __init__(self) -> None:
        # The earliest time at which this node may start an election.
        self.not_before = 0
        self.timeout_us = ELECTION_TIMEOUT.us
        self.backoff = Backoff(2 * ELECTION_TIMEOUT.us, ELECTION_BACKOFF_MAX.us)
        # When the leader was last asked for a heartbeat.
        self.heartbeat_requested_at = NEVER
        # The earliest time at which this node may appoint a successor again.
        self.next_appointment_at = 0
        # Whether the assignment has changed since the last periodic check of the log.
        self.has_just_moved = False

    def reset(self) -> None:
        """Reset the election timeout, because there is a leader or the owners have changed."""
        self.not_before = 0
        self.timeout_us = ELECTION_TIMEOUT.us
        self.backoff.reset()


class Elections:
    """This node's part in the elections of all Raft groups."""

    __slots__ = (
        "_core",
        "_election_timeout_us",
        "_elections",
        "_env",
        "_groups",
        "_held_requests",
        "_on_leader",
        "_on_leader_known_to",
        "_random",
        "hung_disks",
    )  # fmt: skip

    def __init__(
        self,
        core: Core,
        groups: RaftGroups,
        on_leader: Callable[[RaftLog], None],
        on_leader_known_to: Callable[[RaftLog, int], None],
    ) -> None:
        """``on_leader`` is called when a log's leader becomes known.

        ``on_leader_known_to`` is called when another member refuses to vote for this node because
        that member can still reach a leader.
        """
        self._core = core
        self._env = core.env
        self._groups = groups
        self._on_leader = on_leader
        self._on_leader_known_to = on_leader_known_to
        self._random = core.env.random_of("atomic")
        self.hung_disks = HungDisks(core)
        self._elections: dict[int, _Election] = {}
        # By partition, the latest request for a vote while this node was waiting for witnesses.
        self._held_requests: dict[int, tuple[int, RequestVote]] = {}
        # The least election timeout that the speed of this node's disk allows.
        self._election_timeout_us = ELECTION_TIMEOUT.us

    def _election_of(self, partition: int) -> _Election:
        election = self._elections.get(partition)
        if election is None:
            election = self._elections[partition] = _Election()
        return election

    def campaign(
        self, log: RaftLog, transferred_by: int = NO_LEADER_ID, is_needed: bool = False
    ) -> None:
        """Start an election, unless one has started recently or this node cannot win it.

        ``transferred_by`` is the leader that has handed its leadership to this node, if any.
        ``is_needed`` says that another candidate lacks entries which this node has. This node
        then campaigns even if it has lost records, and leads only to replicate those entries.
        """
        partition = log.partition
        election = self._election_of(partition)
        excused = Condition.LOST_RECORDS if is_needed else None
        if (
            self._env.now < election.not_before
            or not self._groups.primary_region.owns(partition)
            or self._core.conditions.find(CAMPAIGN, partition, excused)
        ):
            return
        self._groups.outrank_forgotten_terms(log)
        self._groups.step_down(log)
        self._postpone_election(partition)
        election.timeout_us = election.backoff.next_pause_us()
        self._env.counters.log_claims += 1
        RaftLeader(self._groups, log, transferred_by, self._on_elected).campaign()
        self._adapt_election_timeout(log)

    def campaign_if_leaderless(self, log: RaftLog) -> None:
        """Start an election, unless another node is the leader.

        A quiet leader is first given time to respond to a request for a heartbeat.
        """
        if self._active_leader(log) in (NO_LEADER_ID, self._core.me):
            self.campaign(log)
        elif self._env.now - log.leader_contact_at < LEADER_CONTACT.us:
            self._on_leader(log)

    def _adapt_election_timeout(self, log: RaftLog) -> None:
        """Measure how long a new term takes to reach the disk, and allow elections enough time."""
        began = self._env.now

        def on_durable() -> None:
            needed_us = ELECTION_TIMEOUT_SYNCS * (self._env.now - began)
            self._election_timeout_us = min(
                max(needed_us, ELECTION_TIMEOUT.us), SLOW_ELECTION_TIMEOUT.us
            )
            if needed_us > ELECTION_TIMEOUT.us and log.leader_id == NO_LEADER_ID:
                self._postpone_election(log.partition)

        if not self._core.when_durable.all_on_disk:
            self._core.when_durable.then(on_durable)

    def _postpone_election(self, partition: int) -> None:
        """Postpone this node's next election, so that the current candidate has time to win."""
        election = self._election_of(partition)
        timeout_us = max(election.timeout_us, self._election_timeout_us)
        election.not_before = self._env.now + timeout_us + self._random.randrange(timeout_us)

    def _on_elected(self, log: RaftLog) -> None:
        """Resume the waiting requests after this node has won an election."""
        self._election_of(log.partition).reset()
        if self._core.conditions.has(Condition.LOST_RECORDS, log.partition):
            # This node serves nothing, and leads only until a follower has its entries.
            self._groups.leaders.pop(log.partition, None)
        else:
            self._on_leader(log)

    def on_leader_found(self, log: RaftLog) -> None:
        """Resume the waiting requests after the first message from another node as the leader."""
        self._election_of(log.partition).reset()
        self._on_leader(log)

    def reset_timeout(self, partition: int) -> None:
        """Allow an election at once, and forget the backoff of the earlier ones."""
        self._election_of(partition).reset()

    def on_topology(self, changed: list[int]) -> None:
        """Allow an election at once in the partitions whose assignments have changed."""
        for partition in changed:
            if self._groups.has_log(partition):
                election = self._election_of(partition)
                election.reset()
                election.has_just_moved = True

    def take_has_just_moved(self, partition: int) -> bool:
        """Return whether the partition's assignment has changed since the previous call."""
        election = self._election_of(partition)
        has_just_moved, election.has_just_moved = election.has_just_moved, False
        return has_just_moved

    def yield_to(self, log: RaftLog, successor: int) -> None:
        """Step down, ask another owner to campaign, and give that owner time to win."""
        self._groups.step_down(log)
        self._election_of(log.partition).not_before = self._env.now + 2 * self._election_timeout_us
        self._env.send(successor, RaftWakeUp(log.partition))

    def appoint_successor(self, log: RaftLog) -> None:
        """Ask another owner to campaign, if this node has had to give up the current term.

        This node remains reachable, so its followers would otherwise keep forwarding requests to
        it, and reject all candidates, until they have missed its heartbeats. The appointment is
        repeated, because an owner ignores it until it has received an entry of this term.
        """
        partition, now = log.partition, self._env.now
        election = self._election_of(partition)
        if leader_of_term(log.term) != self._core.me or now < election.next_appointment_at:
            return
        for owner in self._core.ring.owners(partition):
            link = self._env.links.get(owner)
            if link is not None and link.state == RESPONSIVE and not self.hung_disks.hangs(owner):
                election.next_appointment_at = now + HEARTBEAT_RESPONSE.us
                self._env.send(owner, RaftWakeUp(partition))
                return

    def _active_leader(self, log: RaftLog) -> int:
        """Return the member id of the leader if it may still be active, or else ``NO_LEADER_ID``.

        A leader that has been quiet is asked for a heartbeat, and counts as active until the
        response is overdue.
        """
        leader_id, now = self._groups.reachable_leader(log), self._env.now
        leader = log.leadership
        if leader is not None and log.role is Role.LEADER:
            log.leader_contact_at = leader.confirmed_at
        if leader_id == NO_LEADER_ID or now - log.leader_contact_at < LEADER_CONTACT.us:
            return leader_id
        election = self._election_of(log.partition)
        asked_at = election.heartbeat_requested_at
        if asked_at > log.leader_contact_at and now - asked_at < 2 * LEADER_CONTACT.us:
            return NO_LEADER_ID if now - asked_at > HEARTBEAT_RESPONSE.us else leader_id
        election.heartbeat_requested_at = now
        self.request_heartbeat(log, leader_id)
        return leader_id

    def request_heartbeat(self, log: RaftLog, leader_id: int) -> None:
        if leader_id != self._core.me:
            self._env.send(leader_id, RaftWakeUp(log.partition))
        elif log.leadership is not None:
            log.leadership.send_heartbeats(log.leadership.followers)

    def on_message(
        self, member: int, message: RequestVote | RequestVoteResponse | RaftWakeUp
    ) -> None:
        """Handle a message about one partition's leadership."""
        groups = self._groups
        partition = message.partition
        if (
            not 0 <= partition < self._core.ring.partitions
            or not groups.primary_region.accepts_entries(partition)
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
                leader = groups.leaders.get(partition)
                if leader is not None:
                    leader.send_heartbeats(leader.followers)
                elif (log := groups.find(partition)) is not None and log.leader_id == member:
                    self._election_of(partition).not_before = 0
                    self.campaign(log, member)
                elif (
                    log and log.role is Role.FOLLOWER and leader_of_term(log.term) == self._core.me
                ):
                    # This node has stopped leading, for example by a restart. Without an election,
                    # the follower would wait for a commit index until the next request.
                    self.campaign(log)

    def resume_held_requests(self) -> None:
        """Respond to the candidates that have waited, because they may not ask again for long."""
        held, self._held_requests = self._held_requests, {}
        for member, request in held.values():
            self.on_message(member, request)

    def _on_request_vote(self, member: int, request: RequestVote) -> None:
        """Handle a RequestVote request (figure 2)."""
        groups = self._groups
        partition = request.partition
        if (
            request.epoch != groups.epoch_of(partition)
            or member not in self._core.confirmation.met
            or not groups.primary_region.owns(partition)
        ):
            return
        if groups.conditions.has(Condition.UNCONFIRMED_START, partition):
            self._held_requests[partition] = member, request
            return
        log = groups.open_to_vote(partition)
        if log is None or (
            not request.last_index and groups.conditions.find(FIRST_VOTE, partition)
        ):
            return
        groups.outrank_forgotten_terms(log)
        leader_id = self._active_leader(log)
        if leader_id not in (NO_LEADER_ID, member, request.transferred_by):
            vote = RequestVoteResponse(
                partition, request.epoch, request.term, False, log.term, leader_id, log.is_voting
            )
            self._env.send(member, vote)
            return
        groups.enter_term(log, request.term)
        is_candidate_behind = log.is_more_up_to_date(request.last_term, request.last_index)
        granted = request.term == log.term and not is_candidate_behind
        vote = RequestVoteResponse(
            partition, request.epoch, request.term, granted, log.term, NO_LEADER_ID, log.is_voting
        )
        vote.is_only_behind = log.is_only_behind
        self._core.when_durable.then(lambda: self._env.send(member, vote))
        if granted:
            if self.hung_disks.is_own_hung:
                self._env.send(member, replace(vote, granted=False, is_unsynced=True))
            self._postpone_election(partition)
            self._adapt_election_timeout(log)
        elif is_candidate_behind and request.term == log.term and log.leader_id != member:
            # This node's log is more up to date than the candidate's. Clear the election timeout,
            # so that this node can start an election before that candidate tries again. A candidate
            # that has already won only seems to be behind, because its entries use another
            # connection and have overtaken this request.
            self._election_of(partition).not_before = 0
            self.campaign(log, is_needed=True)

    def _on_vote(self, member: int, vote: RequestVoteResponse) -> None:
        """Handle the response to a RequestVote request."""
        groups = self._groups
        log = groups.find(vote.partition)
        if log is None or vote.epoch != groups.epoch_of(log.partition):
            return
        if vote.current_term > log.term:
            groups.enter_term(log, vote.current_term)
            if leader_of_term(log.term) == NO_LEADER_ID:
                # The voter has begun timed terms, so there is no other candidate to wait for.
                self._election_of(log.partition).reset()
                self.campaign(log)
        elif log.leadership is not None and vote.leader:
            self._on_leader_known_to(log, member)
        elif log.leadership is not None:
            log.leadership.on_vote(member, vote)
