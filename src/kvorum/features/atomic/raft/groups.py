"""This node's part in the change logs of all its partitions.

**Who is heard.** An owner that hears a leader refuses the claims of others, so that one broken
connection does not have two owners depose each other. If it has heard nothing lately, it asks the
leader, and agrees to the next claim unless that answers.

**Who counts.** A disk that is new, or older than one that others have met, has forgotten what it
has promised and acknowledged. Its seat votes and counts again when, since then,

- every other holder has told it its terms, and has been exchanged with, and
- it has been *level*: it had all that a leader had.

A seat that has heard of no log is *blank*. It counts once its copy is complete. Where no majority
counts, all owners together may choose a leader. If fewer than half count, the log goes on behind a
gap. A new cluster would look like that, as its copies are not complete yet. So a seat that does not
count votes for a log's first leader only once its copy has been exchanged.

**Moves.** A new entry of a partition ends its lead; its owners claim it again. A next owner is
ready once it has been level in that epoch.

**Another home.** The owners in the region that is to be home take all rows on disk, also old ones,
for the programs that follow. Their seats count once they have been level and have met home.

**Way back.** The first owner of a partition should lead it, so that all nodes have equal work. Who
leads in its place gives the lead back, one partition at every probe interval.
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

HEARD_LATELY: Final = 300_000  # a leader that was heard in this time still leads
ANSWER_TIME: Final = 50_000  # for a leader that is asked whether it does
CLAIM_PATIENCE: Final = 100_000  # for votes, before the next claim; up to twice that
DOUBLED_MAX: Final = 5  # times that the patience is doubled, as disks may be slow
FIRST_ROW_MAX: Final = 1 << 52  # the year 2112; JavaScript counts to twice as much
LOG_BYTES_MAX: Final = 16 << 20  # of one partition, where a taker is away for long
WATCHED_AT_ONCE: Final = 64  # seats in one turn
WATCH_PAUSE: Final = 5_000  # between two such turns


class Seats:
    """The seats of one node, and its leads."""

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
        self._met = core.peer_features.volatile  # has those that this process has met
        self.replica_sets = core.requests.replica_sets
        self._seats: dict[int, Seat] = {}  # by partition, those in use since the start
        self.used: dict[int, None] = {}  # partitions whose seats are watched until nothing is due
        self._round: deque[int] = deque()  # partitions whose seats are still to be watched
        self._states: dict[int, bytes] = {}  # by partition: what is stored of seats not loaded yet
        self._known: dict[int, int] = {}  # partitions with a seat: its term when it was last loaded
        self._elsewhere: dict[int, dict[int, None]] = {}  # by partition without a seat: who has one
        self.leads: dict[int, Lead] = {}  # by partition
        self.restless: dict[int, Lead] = {}  # those that still have to send, or to answer
        self._asked_at: dict[int, int] = {}  # by partition: when its leader was asked to speak
        self._claim_again: dict[int, int] = {}  # by partition: not before this time
        self._claims: dict[int, int] = {}  # by partition: how many were in vain
        self._old_rows = OldRows()
        self.applying = Applying(core)
        self.payload = b""  # of the answer to the last entry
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
        """Return the seat in a partition; None if no log of it has been heard of."""
        if number in self._known or number in self._seats:
            return self.open(number)
        return None

    def open(self, number: int) -> Seat:
        """Return the seat in a partition, a new one if there is none."""
        seat = self._seats.get(number)
        if seat is None:
            state = self._states.pop(number, b"")
            # A state that is damaged was not among those that the start has found.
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
        return self._core.handshakes.steady

    @property
    def wall(self) -> int:
        """The time at which a log begins now: by the clocks of most, as this one may be wrong."""
        now = self.env.wall + self._core.clocks.offset
        return min(max(now, 1), FIRST_ROW_MAX)

    def take_any_row(self, members: list[int]) -> bool:
        """Return whether members take a log that begins with any row; early releases want row 1."""
        return all(self._core.peer_features.any_first_index.get(member, True) for member in members)

    def epoch_of(self, number: int) -> int:
        """Return the epoch in which the holders of a partition's log were last changed."""
        return self.home.epoch_of(number)

    def repair(self, key: bytes) -> None:
        """Write a record anew that was damaged, if the log still has its row."""
        seat = self.find(self.ring.partition_of_engine_key(key))
        if seat is not None:
            self.applying.repair(seat, key)

    # Rows of leaders.

    def on_rows(self, number: int, epoch: int, body: bytes) -> int:
        """Take rows of a leader; return the status of the answer, with ``payload`` set."""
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
                elif seat.is_new and not before_term:  # Nothing came before.
                    seat.begin(before)
                else:
                    seat.begin_anew(before, before_term)
                    self._core.catch_up.on_record_lost(number)  # Exchange brings what came before.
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
        self.payload = pack_log_answer(what, seat.term, last)
        return RECORD

    def _has_met(self, member: int) -> bool:
        """Return whether a member has told this process which start of its store it knows.

        Without that, this node cannot know whether its own disk was rolled back.
        """
        return member in self._met

    def _is_next(self, number: int) -> bool:
        """Return whether this node is to own the partition, and does not yet."""
        return self.me in self.ring.next_owners(number) and self.me not in self.ring.owners(number)

    def _settle(self, seat: Seat) -> bool:
        """Let a seat count again once it has caught up; return whether it counts."""
        if not seat.is_read:
            return False
        if not seat.counts and seat.level_in >= 0:
            partition = self._partitions.get(seat.number)
            lacking = len({*partition.awaited, *partition.unmet})
            # A dead owner may be passed over at the end of a move.
            if lacking <= self._is_next(seat.number) and seat.level_in == self.epoch_of(
                seat.number
            ):
                seat.counts = True
                seat.save()
        return seat.counts

    def is_ready(self, number: int) -> bool:
        """Return whether this node has all that the partition's log has decided, if it should.

        That is asked of next owners at home, and of the owners in the region that is to be home.
        """
        home = self.home
        if not home.is_here and (not home.comes or self._is_next(number)):
            return True
        seat = self.find(number)
        if seat is None:
            others = self._elsewhere.get(number, ())
            return home.is_here and not any(self.ring.is_owner(each, number) for each in others)
        return self._settle(seat) and seat.level_in == self.epoch_of(number)

    # Terms.

    def enter(self, seat: Seat, term: int) -> None:
        """Enter a higher term, which ends this node's lead."""
        seat.enter(term)
        self.step_down(seat)

    def step_down(self, seat: Seat) -> None:
        """End this node's lead of a partition, or its claim."""
        lead, seat.lead = seat.lead, None
        if lead is not None:
            if seat.leader == self.me:
                seat.leader = NOBODY
            self.leads.pop(seat.number, None)
            self.restless.pop(seat.number, None)
            lead.end()

    def on_higher(self, seat: Seat, term: int) -> None:
        """Enter the higher term of another owner."""
        if term > seat.term:
            self.enter(seat, term)

    def claim(self, seat: Seat, given_by: int = 0) -> None:
        """Claim the lead of a partition, unless a claim is under way or has just failed."""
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
        """Put off the next claim, so that one that is under way, here or elsewhere, can succeed."""
        patience = CLAIM_PATIENCE << min(self._claims.get(number, 0), DOUBLED_MAX)
        wait = patience + self._random.randrange(patience)
        self._claim_again[number] = self.env.now + wait

    def _end_claims(self, number: int) -> None:
        """Forget how claims went: there is a leader, or the owners have changed."""
        self._claim_again.pop(number, None)
        self._claims.pop(number, None)

    def on_led(self, seat: Seat) -> None:
        """Act on a claim that has succeeded."""
        self._end_claims(seat.number)
        self._requests.on_leader(seat)

    def led_by(self, seat: Seat) -> int:
        """Return the leader that this node knows, if it is in reach; else ``NOBODY``."""
        leader = seat.leader
        if leader in (NOBODY, self.me):
            return leader
        link = self.env.links.get(leader)
        return leader if link is not None and link.alive and not link.silent else NOBODY

    def _hears(self, seat: Seat) -> int:
        """Return the leader that this node hears, after asking it if need be; else ``NOBODY``."""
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
        """Claim the lead of a partition, unless its leader is heard, or may answer yet."""
        if self._hears(seat) in (NOBODY, self.me):
            self.claim(seat)
        elif self.env.now - seat.heard_at < HEARD_LATELY:
            self._requests.on_leader(seat)

    @property
    def behind(self) -> int:
        """Number of own logs that have yet to come, or where this node has no vote or majority."""
        if self.home.comes:
            return sum(not self.is_ready(each) for each in self.ring.partitions_of(self.me))
        return sum(
            not seat.counts or self.home.missing(number) != ""
            for number, seat in self._seats.items()
            if self.ring.is_owner(self.me, number)
        )

    def on_message(self, member: int, message: Logging) -> None:
        """Take a message about a log."""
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
            return  # Nobody can say whether the claimant lacks any of its rows.
        if not asked.last and not seat.counts and self._partitions.behind[number]:
            return  # By the next claim it may have caught up.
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
            # It cannot lead, and might claim the lead again before this node does.
            self._claim_again.pop(number, None)
            self.claim(seat)

    def _on_vote(self, member: int, vote: LogVote) -> None:
        seat = self.find(vote.partition)
        if seat is None or vote.epoch != self.epoch_of(seat.number):
            return
        if vote.entered > seat.term:
            self.enter(seat, vote.entered)
        elif seat.lead is not None and vote.leader:
            self._requests.on_led_elsewhere(seat, member)
        elif seat.lead is not None:
            seat.lead.on_vote(member, vote)

    # What happens to copies, disks and connections.

    def on_open(self, member: int) -> None:
        """Tell a member which logs there are: it may have a new disk."""
        for members in self._elsewhere.values():
            members.pop(member, None)  # It tells this node anew.
        seats = self._seats
        terms = [
            (number, seats[number].term if number in seats else term)
            for number, term in sorted(self._known.items())
        ]
        if terms:
            self.env.send(member, LogTerms(terms))

    def _on_terms(self, member: int, terms: list[tuple[int, int]]) -> None:
        """Learn the terms of another member. A copy that is not complete begins without a vote."""
        for number, term in terms:
            if not 0 <= number < self.ring.partitions:
                continue
            if not self.home.is_here or self._partitions.get(number).part < Part.TAKER:
                self._elsewhere.setdefault(number, {})[member] = None  # This node may get it.
                continue
            if number not in self._known and self._partitions.get(number).complete:
                continue  # It has forgotten nothing.
            seat = self.open(number)
            if term > seat.term and not seat.counts:
                self.enter(seat, term)

    def on_forgotten(self, numbers: list[int] | None = None) -> None:
        """Take back the votes of this disk: it may have forgotten what it has acknowledged.

        None stands for all partitions.
        """
        for number in list(self._known) if numbers is None else numbers:
            seat = self.find(number)
            if seat is not None:
                seat.take_back_vote()
                self.step_down(seat)

    def on_closed(self, member: int) -> None:
        """Note the end of the connection to a member."""
        for lead in self.leads.values():
            lead.on_closed(member)

    def follow_home(self) -> None:
        """Go on where home is, or comes to be, another region; elsewhere there are no logs.

        If home was lost, logs begin anew: nobody knows what was decided last.
        """
        home = self.home
        if (home.is_here or home.comes) and not home.is_lost:
            self.on_topology(list(self._known))
        else:
            for number in list(self._known):
                self.drop(number)

    def on_topology(self, changed: list[int]) -> None:
        """End the leads of partitions whose entries have changed, and tell the takers of the logs.

        While nobody leads, a next owner would otherwise not know of a log, and begin another.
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
        """Forget the log of a partition that has left this node."""
        seat = self.find(number)
        if seat is not None:
            self.step_down(seat)
            self._old_rows.forget(seat)
            seat.forget()
            del self._seats[number], self._known[number], self.used[number]

    # Time.

    def look(self) -> bool:
        """Send what leaders still have to send; return whether there is any."""
        busy = False
        for number, lead in list(self.restless.items()):
            if lead.look():
                busy = True
            elif lead.is_at_rest:
                self.restless.pop(number, None)
        return busy

    def watch(self) -> None:
        """Do what is due at every probe interval: drop old rows, and claim what needs a leader.

        Only one of the seats that nobody uses is watched each time. The others take several turns,
        so that clients need not wait for all of them.
        """
        self._give_back()
        if self.home.is_here and self.home.moves:
            self._begin_all()
        # One of the others in turn, if it can be read. It may have many rows to be loaded.
        if self._known and self._store.writable:
            number = next(iter(self._known))
            self._known[number] = self._known.pop(number)
            self.used[number] = None
        if not self._round:
            self._round = deque(self.used)
            self._watch_some()

    def _begin_all(self) -> None:
        """Have each partition get a log, so that none begins unseen by the next home."""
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
            elif not seat.counts:  # The leader may take it for level, and say nothing more.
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
        """Leave the lead of one partition to its first owner."""
        for number, lead in self.leads.items():
            first = self.home.first_in_reach(number)
            if first != self.me and lead.may_give_to(first):
                self.step_down(lead.seat)
                self._claim_again[number] = self.env.now + 2 * CLAIM_PATIENCE
                self.env.send(first, LogWake(number))
                return

    def _needs_leader(self, seat: Seat) -> bool:
        return (
            seat.applied < seat.last
            or not seat.counts
            or seat.term > seat.last_term  # Who has claimed the lead may lack what is here.
            or not self.ring.is_settled(seat.number)
            or self.home.learners(seat.number) != ()
        )
