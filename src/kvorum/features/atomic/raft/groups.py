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
interval.
"""

from collections import deque
from typing import TYPE_CHECKING, Final

from kvorum.features.atomic.raft.append_entries import (
    BASE,
    HIGHER,
    LACKS,
    LEVEL,
    OLD,
    UNCOUNTED,
    pack_log_answer,
    unpack_rows,
)
from kvorum.features.atomic.raft.apply import Applying
from kvorum.features.atomic.raft.leader import Lead
from kvorum.features.atomic.raft.log import NOBODY, Seat, key_of_seat, stored_term
from kvorum.features.atomic.raft.primary_region import Home
from kvorum.features.atomic.raft.retention import OldRows
from kvorum.model.keyspace import SPACE_SEATS
from kvorum.model.records.record import RecordInvalid
from kvorum.protocol.core import Core
from kvorum.protocol.replicas.partition_state import OPEN, Part
from kvorum.wire.batch_client import LATER, MALFORMED, NOT_READY, OK, RECORD
from kvorum.wire.messages.raft import LogClaim, Logging, LogTerms, LogVote, LogWake

if TYPE_CHECKING:
    from kvorum.features.atomic.requests import AtomicRequests

# A leader that was heard from within this time is assumed to be alive.
HEARD_LATELY: Final = 300_000
# How long a leader may take to respond when it is asked for a heartbeat.
ANSWER_TIME: Final = 50_000
# The minimum time between two elections. The actual timeout is random, up to twice as long.
CLAIM_PATIENCE: Final = 100_000
# The election timeout doubles after each failed election, because disks may be slow. This is the
# maximum number of doublings.
DOUBLED_MAX: Final = 5
# The highest index at which a log may start. As a time in microseconds, it is in the year 2112.
# JavaScript can represent integers up to twice this value.
FIRST_ROW_MAX: Final = 1 << 52
# A log larger than this is compacted even if an unavailable replica still lacks its entries.
LOG_BYTES_MAX: Final = 16 << 20
WATCHED_AT_ONCE: Final = 64  # The number of logs that are checked in one event loop iteration.
WATCH_PAUSE: Final = 5_000  # The pause between two such batches.


class Seats:
    """This node's replicas of all Raft groups. There is one group for each partition."""

    __slots__ = (
        "_asked_at", "_claim_again", "_claims", "_core", "_dropped", "_elsewhere", "_known", "_met",
        "_old_rows", "_partitions", "_random", "_records", "_requests", "_round", "_seats",
        "_states", "_store", "applying", "config", "env", "home", "leads", "me", "payload",
        "replica_sets", "restless", "ring", "used", "when_durable",
    )  # fmt: skip

    def __init__(self, core: Core, requests: "AtomicRequests") -> None:
        self._core = core
        self._requests = requests
        self.env = core.env
        self._random = core.env.random_of("atomic")
        self.me = core.me
        self.ring = core.ring
        self.config = core.config
        self.when_durable = core.when_durable
        self._store = core.store
        self._records = core.records
        self._partitions = core.partitions
        self.home = Home(core)
        self._dropped = core.registry.dropped_ids
        # The keys are the members with which this process has completed a handshake.
        self._met = core.peer_features.volatile
        self.replica_sets = core.requests.replica_sets
        # The logs that were opened since the node started, by partition.
        self._seats: dict[int, Seat] = {}
        # The partitions whose logs are checked periodically until they have no work left.
        self.used: dict[int, None] = {}
        # The partitions that the current periodic check has not reached yet.
        self._round: deque[int] = deque()
        # The persistent state of logs that have not been opened yet, by partition.
        self._states: dict[int, bytes] = {}
        # Every partition that has a log on this node, with the log's term when it was loaded.
        self._known: dict[int, int] = {}
        # For partitions without a local log: the members that have reported one.
        self._elsewhere: dict[int, dict[int, None]] = {}
        self.leads: dict[int, Lead] = {}  # The groups that this node leads, by partition.
        # The leaders that have entries to send or requests to respond to, by partition.
        self.restless: dict[int, Lead] = {}
        # When each partition's leader was last asked for a heartbeat.
        self._asked_at: dict[int, int] = {}
        # The earliest time at which this node may start an election, by partition.
        self._claim_again: dict[int, int] = {}
        # The number of elections that this node has started without a result, by partition.
        self._claims: dict[int, int] = {}
        self._old_rows = OldRows()
        self.applying = Applying(core)
        self.payload = b""  # The payload of the response to the latest AppendEntries request.
        end = SPACE_SEATS + b"\xff" * 3
        for key, state in self._store.scan(SPACE_SEATS, end, self.ring.partitions + 1):
            number = int.from_bytes(key[len(SPACE_SEATS) :], "big")
            self._known[number] = stored_term(state)
            self._states[number] = state

    @property
    def partitions(self) -> list[int]:
        """The partitions for which this node has a Raft log."""
        return list(self._known)

    def is_loaded(self, number: int) -> bool:
        """Return whether the partition's log has been opened since this node started."""
        return number in self._seats

    def find(self, number: int) -> Seat | None:
        """Return a partition's log, or None if this node knows of no log for it."""
        if number in self._known or number in self._seats:
            return self.open(number)
        return None

    def open(self, number: int) -> Seat:
        """Return a partition's log, and create an uninitialized one if there is none."""
        seat = self._seats.get(number)
        if seat is None:
            state = self._states.pop(number, b"")
            # The scan at startup skips damaged states, so an empty ``state`` does not prove that
            # the log is new.
            is_blank = self._store.get(key_of_seat(number)) is None
            seat = self._seats[number] = Seat(self._store, number, state, is_blank, self._steady)
            self._known[number] = seat.term
        elif not seat.is_read:
            seat.read_rows()
        if seat.is_blank:
            seat.counts = self.home.is_here and self._partitions.get(number).complete
        self.used[number] = None
        return seat

    def _steady(self) -> int:
        """Return the current time on this node's clock for put ids."""
        return self._core.handshakes.steady

    @property
    def wall(self) -> int:
        """The index after which a new log starts: the current wall time in microseconds.

        The time is corrected by the clocks of the other nodes, because the local clock may be
        wrong.
        """
        now = self.env.wall + self._core.clocks.offset
        return min(max(now, 1), FIRST_ROW_MAX)

    def take_any_row(self, members: list[int]) -> bool:
        """Return whether all members accept a log that starts at any index.

        Early releases require every log to start at index 1.
        """
        return all(self._core.peer_features.any_first_index.get(member, True) for member in members)

    def epoch_of(self, number: int) -> int:
        """Return the topology epoch in which the members of a Raft group last changed."""
        return self.home.epoch_of(number)

    def repair(self, key: bytes) -> None:
        """Restore a damaged record from the log, if the log still has its entry."""
        seat = self.find(self.ring.partition_of_engine_key(key))
        if seat is not None:
            self.applying.repair(seat, key)

    # Log replication, follower side (section 5.3).

    def on_rows(self, number: int, epoch: int, body: bytes) -> int:
        """Handle an AppendEntries request (figure 2).

        Return the status of the response, and leave its payload in ``response_payload``.
        """
        self.payload = b""
        if self.home.taken[number] < 0:
            return NOT_READY
        term, before, before_term, decided, everywhere, flags, rows = unpack_rows(body)
        if not self._has_met(term & 0xFFFF):
            return LATER
        seat = self.open(number)
        if not seat.is_read:
            return LATER
        if term < seat.term:
            return self._answer(HIGHER, seat, 0)
        if term > seat.term:
            self.enter(seat, term)
        if seat.leader == NOBODY:
            seat.leader = term & 0xFFFF
            self._end_claims(number)
            self._requests.on_leader(seat)
        seat.heard_at = self.env.now
        try:
            if not seat.store_rows(before, before_term, rows):
                if not flags & BASE:
                    is_other = seat.begins_behind(before, before_term)
                    last = 0 if is_other else min(seat.last, before - 1, seat.applied)
                    return self._answer(LACKS, seat, last)
                if self.home.comes:
                    seat.take_back_vote()
                    seat.begin(before, before_term)
                    self.home.meet(number, anew=True)
                elif seat.is_new and not before_term:
                    # The leader's log has no earlier entries, so nothing is missing here.
                    seat.begin(before)
                else:
                    seat.begin_anew(before, before_term)
                    # Anti-entropy delivers the records of the missing entries.
                    self._core.catch_up.on_record_lost(number)
                seat.store_rows(before, before_term, rows)
        except RecordInvalid as error:
            self.payload = str(error).encode()
            return MALFORMED
        if flags & LEVEL:
            seat.cut_stale(before + len(rows), term)
        if flags & LEVEL and seat.level_in != epoch:
            seat.level_in = epoch
            seat.save()
        self.applying.apply(seat, min(decided, before + len(rows)), flags & OLD != 0)
        seat.everywhere = max(seat.everywhere, everywhere)
        if self._settle(seat) or self._is_next(number) or self.home.comes:
            return OK
        return self._answer(UNCOUNTED, seat, seat.last)

    def _answer(self, what: int, seat: Seat, last: int) -> int:
        """Prepare the payload of a rejection, and return its status."""
        self.payload = pack_log_answer(what, seat.term, last)
        return RECORD

    def _has_met(self, member: int) -> bool:
        """Return whether this process has completed a handshake with a member.

        In the handshake, the member reports the latest start of this node's store that it has seen.
        Without that report, this node cannot know whether its own disk was rolled back.
        """
        return member in self._met

    def _is_next(self, number: int) -> bool:
        """Return whether the partition is moving to this node, which is not an owner yet."""
        return self.me in self.ring.next_owners(number) and self.me not in self.ring.owners(number)

    def _settle(self, seat: Seat) -> bool:
        """Make a non-voting replica voting if it has caught up. Return whether it is voting."""
        if not seat.is_read:
            return False
        if not seat.counts and seat.level_in >= 0:
            partition = self._partitions.get(seat.number)
            lacking = len({*partition.awaited, *partition.unmet})
            # A future owner may lack one peer, because a move can finish without a dead owner.
            if lacking <= self._is_next(seat.number) and seat.level_in == self.epoch_of(
                seat.number
            ):
                seat.counts = True
                seat.save()
        return seat.counts

    def is_ready(self, number: int) -> bool:
        """Return whether this node has the committed entries that it needs to become an owner.

        This matters for future owners in the primary region, and for the owners in the next primary
        region.
        """
        home = self.home
        if not home.is_here and (not home.comes or self._is_next(number)):
            return True
        seat = self.find(number)
        if seat is None:
            others = self._elsewhere.get(number, ())
            return home.is_here and not any(self.ring.is_owner(each, number) for each in others)
        return self._settle(seat) and seat.level_in == self.epoch_of(number)

    # Terms and leader election (sections 5.1, 5.2 and 5.4.1).

    def enter(self, seat: Seat, term: int) -> None:
        """Enter a higher term, and become a follower."""
        seat.enter(term)
        self.step_down(seat)

    def step_down(self, seat: Seat) -> None:
        """Become a follower, if this node is the leader or a candidate."""
        lead, seat.lead = seat.lead, None
        if lead is not None:
            if seat.leader == self.me:
                seat.leader = NOBODY
            self.leads.pop(seat.number, None)
            self.restless.pop(seat.number, None)
            lead.end()

    def on_higher(self, seat: Seat, term: int) -> None:
        """Handle a term that a follower has reported in a rejection."""
        if term > seat.term:
            self.enter(seat, term)

    def claim(self, seat: Seat, given_by: int = 0) -> None:
        """Start an election, unless one has started recently or this node cannot win it.

        ``transferred_by`` is the leader that has handed its leadership to this node, if any.
        """
        number = seat.number
        if (
            self.env.now < self._claim_again.get(number, 0)
            or self.home.owned[number] < 0
            or not self._store.writable
            or self.home.missing(number)
            or not (seat.counts or not self._partitions.behind[number])
            or not seat.is_read
        ):
            return
        self.step_down(seat)
        self._await_votes(number)
        self._claims[number] = self._claims.get(number, 0) + 1
        self.env.counters.log_claims += 1
        Lead(self, seat, given_by).claim()

    def _await_votes(self, number: int) -> None:
        """Postpone this node's next election, so that the current candidate has time to win."""
        patience = CLAIM_PATIENCE << min(self._claims.get(number, 0), DOUBLED_MAX)
        wait = patience + self._random.randrange(patience)
        self._claim_again[number] = self.env.now + wait

    def _end_claims(self, number: int) -> None:
        """Reset the election timeout, because there is a leader or the owners have changed."""
        self._claim_again.pop(number, None)
        self._claims.pop(number, None)

    def on_led(self, seat: Seat) -> None:
        """Resume the waiting requests after this node has won an election."""
        self._end_claims(seat.number)
        self._requests.on_leader(seat)

    def led_by(self, seat: Seat) -> int:
        """Return the member id of the known leader if it is reachable, or else ``NO_LEADER_ID``."""
        leader = seat.leader
        if leader in (NOBODY, self.me):
            return leader
        link = self.env.links.get(leader)
        return leader if link is not None and link.alive and not link.silent else NOBODY

    def _hears(self, seat: Seat) -> int:
        """Return the member id of the leader if it may still be active, or else ``NO_LEADER_ID``.

        A leader that has been quiet is asked for a heartbeat, and counts as active until the
        response is overdue.
        """
        leader, now, number = self.led_by(seat), self.env.now, seat.number
        lead = seat.lead
        if lead is not None and lead.is_ready:
            seat.heard_at = lead.confirmed_at
        if leader == NOBODY or now - seat.heard_at < HEARD_LATELY:
            return leader
        asked_at = self._asked_at.get(number, -1)
        if asked_at > seat.heard_at and now - asked_at < 2 * HEARD_LATELY:
            return NOBODY if now - asked_at > ANSWER_TIME else leader
        self._asked_at[number] = now
        self._ask_leader(seat, leader)
        return leader

    def _ask_leader(self, seat: Seat, leader: int) -> None:
        if leader != self.me:
            self.env.send(leader, LogWake(seat.number))
        elif seat.lead is not None:
            seat.lead.speak(seat.lead.followers)

    def claim_if_unheard(self, seat: Seat) -> None:
        """Start an election, unless another node is the leader or may still prove to be."""
        if self._hears(seat) in (NOBODY, self.me):
            self.claim(seat)
        elif self.env.now - seat.heard_at < HEARD_LATELY:
            self._requests.on_leader(seat)

    @property
    def behind(self) -> int:
        """The number of this node's logs that are not fully available.

        A log counts if this replica is non-voting or cannot reach a majority. In the next primary
        region, a log counts until it has caught up.
        """
        if self.home.comes:
            return sum(not self.is_ready(each) for each in self.ring.partitions_of(self.me))
        return sum(
            not seat.counts or self.home.missing(number) != ""
            for number, seat in self._seats.items()
            if self.ring.is_owner(self.me, number)
        )

    def on_message(self, member: int, message: Logging) -> None:
        """Handle a Raft control message."""
        if isinstance(message, LogTerms):
            self._on_terms(member, message.terms)
            return
        number = message.partition
        if not 0 <= number < self.ring.partitions or self.home.taken[number] < 0:
            return
        match message:
            case LogClaim():
                self._on_claim(member, message)
            case LogVote():
                self._on_vote(member, message)
            case _:
                lead = self.leads.get(number)
                if lead is not None:
                    lead.speak(lead.followers)
                elif (seat := self.find(number)) is not None and seat.leader == member:
                    self._claim_again.pop(number, None)
                    self.claim(seat, member)

    def _on_claim(self, member: int, asked: LogClaim) -> None:
        """Handle a RequestVote request (figure 2)."""
        number = asked.partition
        if (
            asked.epoch != self.epoch_of(number)
            or self.home.owned[number] < 0
            or not self._has_met(member)
            or not self._store.writable
        ):
            return
        seat = self.open(number)
        if not seat.is_read:
            # Without reading the log, this node cannot tell whether the candidate is up to date.
            return
        if not asked.last and not seat.counts and self._partitions.behind[number]:
            # This is the log's first election. The replica may have caught up by the next attempt.
            return
        leader = self._hears(seat)
        if leader not in (NOBODY, member, asked.given_by):
            vote = LogVote(number, asked.epoch, asked.term, False, seat.term, leader, seat.counts)
            self.env.send(member, vote)
            return
        if asked.term > seat.term:
            self.enter(seat, asked.term)
        lacks_rows = seat.ends_later(asked.last_term, asked.last)
        granted = asked.term == seat.term and not lacks_rows
        vote = LogVote(number, asked.epoch, asked.term, granted, seat.term, 0, seat.counts)
        self.when_durable.then(lambda: self.env.send(member, vote))
        if granted:
            self._await_votes(number)
        elif lacks_rows and asked.term == seat.term:
            # The candidate's log is behind this one. Start an election at once, before that
            # candidate tries again.
            self._claim_again.pop(number, None)
            self.claim(seat)

    def _on_vote(self, member: int, vote: LogVote) -> None:
        """Handle the response to a RequestVote request."""
        seat = self.find(vote.partition)
        if seat is None or vote.epoch != self.epoch_of(seat.number):
            return
        if vote.entered > seat.term:
            self.enter(seat, vote.entered)
        elif seat.lead is not None and vote.leader:
            self._requests.on_led_elsewhere(seat, member)
        elif seat.lead is not None:
            seat.lead.on_vote(member, vote)

    # Changes to connections, disks and the topology.

    def on_open(self, member: int) -> None:
        """Send the terms of all logs to a newly connected member, which may have a new disk."""
        for members in self._elsewhere.values():
            members.pop(member, None)  # The member reports its logs again on this connection.
        seats = self._seats
        terms = [
            (number, seats[number].term if number in seats else term)
            for number, term in sorted(self._known.items())
        ]
        if terms:
            self.env.send(member, LogTerms(terms))

    def _on_terms(self, member: int, terms: list[tuple[int, int]]) -> None:
        """Record the logs and terms that another member has reported.

        If the local copy of such a partition is incomplete, its replica starts as non-voting.
        """
        for number, term in terms:
            if not 0 <= number < self.ring.partitions:
                continue
            if not self.home.is_here or self._partitions.get(number).part < Part.TAKER:
                # The partition may move to this node later.
                self._elsewhere.setdefault(number, {})[member] = None
                continue
            if number not in self._known and self._partitions.get(number).complete:
                continue  # The local copy is complete, so this node has not lost a log.
            seat = self.open(number)
            if term > seat.term and not seat.counts:
                self.enter(seat, term)

    def on_forgotten(self, numbers: list[int] | None = None) -> None:
        """Make replicas non-voting, because the disk may have lost acknowledged entries.

        If ``partitions`` is None, this applies to all partitions.
        """
        for number in list(self._known) if numbers is None else numbers:
            seat = self.find(number)
            if seat is not None:
                seat.take_back_vote()
                self.step_down(seat)

    def on_closed(self, member: int) -> None:
        """Notify the leaders that the connection to a member has closed."""
        for lead in self.leads.values():
            lead.on_closed(member)

    def follow_home(self) -> None:
        """Keep or drop the logs after the primary region has changed or started to change.

        Only the current and the next primary region have logs. If the former primary region was
        declared lost, all logs start afresh, because its last committed entries are unknown.
        """
        home = self.home
        if (home.is_here or home.comes) and not home.is_lost:
            self.on_topology(list(self._known))
        else:
            for number in list(self._known):
                self.drop(number)

    def on_topology(self, changed: list[int]) -> None:
        """Step down in partitions whose assignment has changed, and announce their logs.

        Without the announcement, a future owner would not learn of a log that has no leader, and
        might start a second one.
        """
        terms: dict[int, list[tuple[int, int]]] = {}
        for number in changed:
            seat = self.find(number)
            if seat is not None:
                for member in self.ring.takers(number) + self.home.learners(number):
                    terms.setdefault(member, []).append((number, seat.term))
                self.step_down(seat)
                seat.leader = NOBODY
                self._end_claims(number)
        terms.pop(self.me, None)
        for member, told in terms.items():
            self.env.send(member, LogTerms(told))

    def drop(self, number: int) -> None:
        """Delete the log of a partition that has moved away from this node."""
        seat = self.find(number)
        if seat is not None:
            self.step_down(seat)
            self._old_rows.forget(seat)
            seat.forget()
            del self._seats[number], self._known[number], self.used[number]

    # Periodic work.

    def look(self) -> bool:
        """Let the active leaders send outstanding entries. Return whether any work remains."""
        busy = False
        for number, lead in list(self.restless.items()):
            if lead.look():
                busy = True
            elif lead.is_at_rest:
                self.restless.pop(number, None)
        return busy

    def watch(self) -> None:
        """Run the periodic check: compact logs, and start elections where a leader is needed.

        This is called once in each probe interval. It covers all active logs, but only one of the
        idle ones. The work is spread over several event loop iterations, so that it does not delay
        client requests.
        """
        self._give_back()
        if self.home.is_here and self.home.moves:
            self._begin_all()
        # Check the idle logs in rotation, one at a time, because loading a log may read many
        # entries. Skip this while the store is unavailable.
        if self._known and self._store.writable:
            number = next(iter(self._known))
            self._known[number] = self._known.pop(number)
            self.used[number] = None
        if not self._round:
            self._round = deque(self.used)
            self._watch_some()

    def _begin_all(self) -> None:
        """Create a log for every partition, so that the next primary region cannot miss one."""
        for number in self.ring.partitions_of(self.me):
            if number not in self._known and self.home.first_in_reach(number) == self.me:
                self.open(number)

    def _watch_some(self) -> None:
        for _ in range(min(WATCHED_AT_ONCE, len(self._round))):
            number = self._round.popleft()
            if number in self.used:
                self._watch_seat(number)
        if self._round:
            self._core.timers.at(self.env.now + WATCH_PAUSE, self._watch_some)

    def _watch_seat(self, number: int) -> None:
        window = 2 * self.config.retry_window_ms * 1000
        seat = self.open(number)
        if self._partitions.get(number).state not in OPEN or not seat.is_read:
            return
        self._settle(seat)
        lead = seat.lead
        if lead is not None and lead.is_ready:
            self.applying.apply(seat, lead.decided)
            lead.tell()
        elif self._needs_leader(seat):
            leader = self.led_by(seat)
            if leader == NOBODY:
                self.claim(seat)
            elif not seat.counts:
                # The leader may believe that this replica is in sync, and would then send nothing
                # more.
                self.env.send(leader, LogWake(number))
                if self.home.comes:
                    self.home.meet(number)
            elif self._is_stalled(seat):
                self.env.send(leader, LogWake(number))
        is_busy = seat.trim(self._steady() - window, LOG_BYTES_MAX) or self._needs_leader(seat)
        is_busy |= self._old_rows.drop(seat, self.env.wall, len(self._seats))
        if not is_busy and (lead is None or lead.is_told):
            self.used.pop(number, None)

    def _is_stalled(self, seat: Seat) -> bool:
        """Return whether a follower has unapplied entries although its leader has gone quiet.

        An idle leader sends its commit index only once. A follower that could not apply the entries
        then, for example because its engine had failed, must ask again.
        """
        quiet_for = self.env.now - seat.heard_at
        return seat.applied < seat.last and quiet_for > 2 * self.config.probe_interval_ms * 1000

    def _give_back(self) -> None:
        """Transfer the leadership of at most one partition to its first reachable owner."""
        for number, lead in self.leads.items():
            first = self.home.first_in_reach(number)
            if first != self.me and lead.may_give_to(first):
                self.step_down(lead.seat)
                self._claim_again[number] = self.env.now + 2 * CLAIM_PATIENCE
                self.env.send(first, LogWake(number))
                return

    def _needs_leader(self, seat: Seat) -> bool:
        """Return whether a log has work that only a leader can finish."""
        return (
            seat.applied < seat.last
            or not seat.counts
            # An election was started, and its candidate may lack entries that this replica has.
            or seat.term > seat.last_term
            or not self.ring.is_settled(seat.number)
            or self.home.learners(seat.number) != ()
        )
