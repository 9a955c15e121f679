"""One node's lead of a partition's change log: it claims it, sends rows, and decides them.

**Claim.** The node enters a higher term, and asks the owners to do so. An owner agrees if the
claimer's log ends no earlier than its own. With a majority the node leads. So it has every decided
row. It begins with an empty row: once that is decided, all before it is, too.

**Send.** Each row goes to all takers at once. A follower takes rows only behind those that it has.

**Decide.** A row of the leader's own term is decided when a majority of the owners has it on disk,
and while the partition moves also a majority of its next or last owners.

**Answer.** Every answer rests on the last row of the log at that moment, and waits until that is
decided. If no row was written for the request, another node may lead by now, unseen. So the answer
also waits until a majority has answered an entry that was sent after the request came; no clock is
trusted for that. One such entry does for all requests of a turn. It goes to just enough owners, and
to the others only if one of them is late.
"""

from abc import ABC, abstractmethod
from collections import deque
from typing import TYPE_CHECKING, Final

from kvorum.features.atomic.raft.append_entries import (
    BASE,
    HIGHER,
    LACKS,
    LEVEL,
    OLD,
    pack_rows,
    unpack_log_answer,
)
from kvorum.features.atomic.raft.entry import FIRST_ROW, Records, pack_row
from kvorum.features.atomic.raft.log import Seat
from kvorum.features.atomic.raft.primary_region import Home
from kvorum.model.binary import count_bits
from kvorum.model.records.record import NO_PUT_ID
from kvorum.protocol.durability_queue import AwaitsDisk
from kvorum.protocol.replicas.reap_generations import make_generation, number_of
from kvorum.protocol.requests.replica_set import RemoteReplica, ReplicaSet
from kvorum.wire.batch_client import ReplyHandler, pack_log
from kvorum.wire.messages.raft import LogClaim, LogVote

if TYPE_CHECKING:
    from kvorum.features.atomic.raft.groups import Seats

SENT_BYTES: Final = 64 << 10  # of rows in one entry, if there are several
ASK_ALL_AFTER: Final = 10_000  # if too few owners say so soon that they follow
PAUSE_MAX: Final = 100_000  # between attempts to send to a follower that takes nothing
BEGUN_ANEW: Final = 1 << 32  # rows skipped where most disks have forgotten what was decided


class Resting(ABC):
    """A request whose answer rests on the end of the log."""

    __slots__ = ("beat", "row")

    def __init__(self) -> None:
        self.row = 0  # it can be answered once this one is decided
        self.beat: int = 0  # and a majority has answered this sending; 0: that does not matter

    @abstractmethod
    def on_decided(self, lead: "Lead") -> None:
        """Answer the client."""

    @abstractmethod
    def on_lost(self) -> None:
        """Go on elsewhere: this node leads no more, and the row may be decided or not."""


class Follower:
    """Another taker, as a leader knows it."""

    __slots__ = (
        "attempt", "beat", "bit", "counts", "learns", "link", "match", "member", "next", "paused",
        "paused_at", "told", "try_at",
    )  # fmt: skip

    def __init__(self, other: RemoteReplica) -> None:
        self.member = other.member
        self.bit = other.bit
        self.link = other.link
        self.next = 0  # number of the row to be sent next
        self.match = 0  # it has all rows up to this one on its disk
        self.beat = 0  # the last sending that it has answered
        self.told = 0  # the last decided row of which it knows
        self.attempt = 0  # raised when rows have to be sent again: older answers do not matter
        self.paused = False  # it could take nothing; it is tried again later
        self.paused_at = 0  # since when it takes nothing; 0: it does
        self.try_at = 0
        self.counts = True  # it says so
        self.learns = False  # it is to own the log when its region is home

    def pause(self, now: int) -> None:
        """Try again later, the longer it takes nothing, the more rarely."""
        self.paused = True
        self.paused_at = self.paused_at or now
        self.try_at = now + min((now - self.paused_at) >> 1, PAUSE_MAX)


class _Sending(ReplyHandler):
    """Some rows, or none, on their way to a follower."""

    __slots__ = ("_attempt", "_beat", "_decided", "_follower", "_lead", "_upto")

    def __init__(self, lead: "Lead", follower: Follower, upto: int) -> None:
        super().__init__()
        self._lead = lead
        self._follower = follower
        self._upto = upto  # the follower has all rows up to this one if it agrees
        self._attempt = follower.attempt
        self._beat = lead.beat
        self._decided = lead.decided
        self.wants_disk = follower.match < upto and not lead.volatile & follower.bit

    def on_ok(self, peer: int) -> None:
        follower = self._follower
        follower.counts = True
        follower.beat = max(follower.beat, self._beat)
        follower.told = max(follower.told, self._decided)
        follower.paused_at = 0
        if self.wants_disk:
            if self._lead.heard < self._lead.beat:
                self._lead.decide()
        else:
            self.on_disk(peer)

    def on_disk(self, peer: int) -> None:
        if self._attempt == self._follower.attempt:
            self._follower.match = max(self._follower.match, self._upto)
        self._lead.decide()

    def on_record(self, peer: int, generation: int, record: bytes) -> None:
        """Take an answer that is not ``OK``."""
        follower = self._follower
        what, term, last = unpack_log_answer(record)
        if what == HIGHER:
            self._lead.seats.on_higher(self._lead.seat, term)
        elif what == LACKS:
            if self._attempt == follower.attempt:
                follower.attempt += 1
                follower.match = min(follower.match, last)
                follower.next = last + 1
                self._lead.send([follower])
        else:
            follower.counts = False
            follower.told = max(follower.told, self._decided)

    def on_refusal(self, peer: int, status: int, payload: bytes) -> None:
        self._give_up()

    def on_lost(self, peer: int) -> None:
        """Begin anew: the follower may come back with another disk."""
        if self._attempt == self._follower.attempt:
            self._follower.match = 0
        self._give_up()

    def _give_up(self) -> None:
        follower = self._follower
        if self._attempt == follower.attempt:
            follower.attempt += 1
            follower.next = min(follower.next, self._lead.decided + 1)
            self._lead.pause(follower)


class _Storing(AwaitsDisk):
    """A row on its way to this node's own disk."""

    __slots__ = ("_lead", "_row")

    def __init__(self, lead: "Lead", row: int) -> None:
        self._lead = lead
        self._row = row

    def on_durable(self) -> None:
        self._lead.on_stored(self._row)


class Lead:
    """This node's lead of one partition in one term, or its claim to it."""

    __slots__ = (
        "_beat_at", "_first", "_given_by", "_me", "_owners", "_place", "_sets", "_stored", "_votes",
        "beat", "confirmed_at", "decided", "followers", "heard", "is_ready", "learners", "newest",
        "replicas", "resting", "seat", "seats", "term", "volatile",
    )  # fmt: skip

    def __init__(self, seats: "Seats", seat: Seat, given_by: int = 0) -> None:
        self.seats = seats
        self.seat = seat
        self._given_by = given_by
        self._me = seats.me
        self._place = seats.ring.partition_range(seat.number)[0].ljust(33, b"\0")  # of entries
        self._owners = seats.home.owners(seat.number)
        self.replicas: ReplicaSet = seats.replica_sets.of(self._place)
        replicas = self.replicas
        self.followers = [Follower(each) for each in replicas.remote_replicas]
        self._sets = replicas.sets or (replicas.owner_mask,)  # a row needs a majority of each
        self.volatile: int = replicas.volatile
        # A bit for each owner in the region that is to be home, if answers need a majority of them.
        self.learners = 0
        self._add_learners(seats.home)
        self.term = make_generation(number_of(seat.term) + 1, seats.me)
        self._votes: dict[int, bool] = {}  # who agrees, and whether its vote counts
        self.is_ready = False  # it leads
        self._first = 0  # its first row
        self._stored = 0  # its own rows are on its disk up to this one
        # By engine key: its copy in the last row that changes it, if that is not applied yet.
        self.newest: dict[bytes, bytes] = {}
        self.decided: int = seat.applied
        self.beat: int = 0  # number of the last sending that answers wait for
        self.heard = 0  # the last one that a majority has answered
        self._beat_at = -1
        self.confirmed_at = -1  # when a majority last answered
        self.resting: deque[Resting] = deque()

    @property
    def regions(self) -> list[list[RemoteReplica]]:
        """The partition's owners in each other region, which receive the committed records.

        They are looked up each time, because a leader stays in office when a region is added or
        the partition moves within another region.
        """
        return self.seats.replica_sets.of(self._place).regions

    def _add_learners(self, home: Home) -> None:
        """Have the owners in the region that is to be home get all rows, too."""
        bit = 1 << len(self.replicas.bits)
        for member in home.learners(self.seat.number):
            env = self.seats.env
            link = env.link_to(member)
            assert link is not None
            learner = Follower(RemoteReplica(member, bit, link, env.large_links[member]))
            learner.learns = True
            self.followers.append(learner)
            if home.is_volatile(member):
                self.volatile |= bit
            if home.is_joint:
                self.learners |= bit
            bit <<= 1
        if self.learners:
            self._sets = (*self._sets, self.learners)

    # The claim.

    def claim(self) -> None:
        """Enter the term, and ask the other owners to."""
        seat = self.seat
        seat.enter(self.term)
        seat.lead = self
        self.seats.when_durable.then(self._ask_for_votes)

    def _ask_for_votes(self) -> None:
        seat = self.seat
        if seat.lead is not self or self.is_ready:
            return
        epoch = self.seats.epoch_of(seat.number)
        asked = LogClaim(seat.number, epoch, self.term, seat.last_term, seat.last, self._given_by)
        for owner in self._owners:
            if owner != self._me:
                self.seats.env.send(owner, asked)
        self.take_vote(self._me, seat.counts)

    def on_vote(self, member: int, vote: LogVote) -> None:
        """Take the answer of an owner."""
        if vote.term == self.term and not self.is_ready and vote.granted:
            self.take_vote(member, vote.counts)

    def take_vote(self, member: int, counts: bool) -> None:
        """Count a vote; begin to lead if there are enough."""
        self._votes[member] = counts
        counting = sum(1 for each in self._votes.values() if each)
        if 2 * counting > len(self._owners):
            self._begin()
        elif len(self._votes) == len(self._owners):
            # All owners are here: nobody knows more. If a majority has forgotten something, their
            # records may be of any row, so the next one stands above all.
            seat = self.seat
            if seat.last and 2 * counting < len(self._owners):
                self.seats.applying.apply(seat, seat.last)
                if seat.applied < seat.last:
                    return  # The engine is away. The next claim goes on from here.
                seat.skip(seat.last + BEGUN_ANEW)
                self.seats.env.report("changes_forgotten", partition=seat.number)
            seat.counts = True
            seat.save()
            self._begin()

    def _begin(self) -> None:
        self.is_ready = True
        seat, seats = self.seat, self.seats
        seat.leader = self._me
        seat.level_in = seats.epoch_of(seat.number)
        first_id = NO_PUT_ID if seat.last_term else FIRST_ROW
        if not seat.last and seats.take_any_row([each.member for each in self.followers]):
            seat.begin(seats.wall)
        else:
            seat.save()
        self._first = seat.last + 1
        for each in self.followers:
            each.next = self._first
        for _, changes in seat.tail:
            self.newest.update(changes)
        seats.leads[seat.number] = self
        seats.env.counters.log_leads += 1
        self.append(first_id, [])
        seats.on_led(seat)

    # Rows.

    def append(self, put_id: bytes, records: Records, flags: int = 0) -> None:
        """Write a row here, and send it to all takers."""
        seat, seats = self.seat, self.seats
        row = pack_row(self.term, seats.env.wall, put_id, records, flags)
        number = seat.append(row, records)
        for key, copy in seat.tail[-1][1]:
            self.newest[key] = copy
        seats.used[seat.number] = None
        self.send([each for each in self.followers if each.next == number and not each.paused])
        if not seats.when_durable.wait(_Storing(self, number)):
            self.on_stored(number)

    def on_stored(self, row: int) -> None:
        """Note that a row is on this node's disk."""
        self._stored = max(self._stored, min(row, self.seat.last))
        if self.seat.lead is self:
            self.decide()

    def send(self, followers: list[Follower]) -> None:
        """Send each follower the rows that it has not been sent yet, and which row is decided."""
        seat, seats = self.seat, self.seats
        if seat.lead is not self:
            return  # The log may have rows of another leader by now.
        entry, entry_first, upto = b"", -1, 0
        for follower in followers:
            least = seat.kept if follower.learns else seat.base + 1
            first = follower.next = max(follower.next, least)
            if first != entry_first:
                entry_first = first
                entry, upto = self._entry(first, least)
                if not entry:
                    seats.step_down(seat)  # Another owner may have a better copy of the row.
                    return
            link = follower.link
            if link.connected and link.ask_entry(entry, _Sending(self, follower, upto)):
                follower.next = upto + 1
                follower.paused = False
                if upto < seat.last:
                    seats.restless[seat.number] = self
            else:
                self.pause(follower)

    def _entry(self, first: int, least: int) -> tuple[bytes, int]:
        """Return an entry with rows from this one on, and the last of them; empty if it is gone.

        The receiver may begin its log with the row ``least``.
        """
        seat = self.seat
        rows: list[bytes] = []
        size = 0
        is_old = first <= seat.base
        last = seat.base if is_old else seat.last
        while first + len(rows) <= last and size < SENT_BYTES:
            row = seat.row(first + len(rows))
            if not row:
                return b"", 0
            rows.append(row)
            size += len(row)
        before, upto = first - 1, first - 1 + len(rows)
        before_term = self.term if before >= self._first else seat.term_at(before)
        if first == least <= seat.base and not seat.is_whole:
            before_term = seat.term_at(first)  # The row before is gone. Any term says that it was.
        flags = (LEVEL if upto == seat.last else 0) | (BASE if first == least else 0)
        flags |= OLD if is_old else 0
        body = pack_rows(
            self.term,
            before,
            before_term,
            self.decided,
            seat.everywhere,
            flags,
            rows,
        )
        return pack_log(self._place, body, self.seats.epoch_of(seat.number)), upto

    def pause(self, follower: Follower) -> None:
        """Try a follower again later that can take nothing now."""
        follower.pause(self.seats.env.now)
        if self.seat.lead is self:
            self.seats.restless[self.seat.number] = self

    def confirm(self) -> int:
        """Return the number of the turn's sending, whose answers prove that this node leads."""
        if self._beat_at != self.seats.env.now:
            near = [
                each
                for each in self.followers
                if each.bit & self.replicas.owner_mask
                if each.counts and not each.paused and not each.link.silent
            ]
            enough = len(self._owners) // 2
            is_enough = len(near) >= enough and not self.learners
            self.speak(near[:enough] if is_enough else self.followers)
        return self.beat

    def speak(self, followers: list[Follower]) -> None:
        """Send followers an entry, perhaps without rows: by answering they confirm the leader."""
        self._beat_at = self.seats.env.now
        self.beat += 1
        self.send(followers)

    def may_give_to(self, member: int) -> bool:
        """Return whether another owner has the whole log on its disk, and so can lead at once."""
        last = self.seat.last
        return any(
            each.member == member and each.counts and each.match == last for each in self.followers
        )

    def tell(self) -> None:
        """Tell followers what is decided, if they do not know, and ask again those without a vote.

        Each new row tells them the same. So where many are written, nothing is left to be sent.
        """
        everywhere = min([each.match for each in self.followers], default=self.decided)
        self.seat.everywhere = max(self.seat.everywhere, min(everywhere, self.decided))
        self.send(
            [
                each
                for each in self.followers
                if not each.paused and (each.told < self.decided or not each.counts)
            ]
        )

    def look(self) -> bool:
        """Send again what was lost or is late; return whether there is any, or a request waits."""
        now, last = self.seats.env.now, self.seat.last
        if (
            self.resting
            and self.resting[0].beat > self.heard
            and now - self._beat_at >= ASK_ALL_AFTER
        ):
            self.speak([each for each in self.followers if each.beat < self.beat])
        lacking = [
            each
            for each in self.followers
            if (each.try_at <= now if each.paused else each.next <= last)
        ]
        self.send(lacking)
        # Who takes nothing is tried again when it connects, and at every probe interval.
        return len(self.resting) > 0 or any(not each.paused for each in lacking)

    @property
    def is_at_rest(self) -> bool:
        """Whether nobody has to be tried again."""
        return not any(each.paused for each in self.followers)

    @property
    def is_told(self) -> bool:
        """Whether all takers know of all that is decided, and count."""
        return all(each.counts and each.told >= self.decided for each in self.followers)

    # Decisions.

    def rest(self, request: Resting, written: bool) -> None:
        """Have a request answered when the end of the log, as it is now, is decided."""
        request.row = self.seat.last
        if not written:
            request.beat = self.confirm()
        if self.seat.lead is not self:
            request.on_lost()
            return
        self.resting.append(request)
        self.seats.restless[self.seat.number] = self
        if len(self._owners) == 1:
            self.decide()

    def decide(self) -> None:
        """Find the last row that a majority has; apply it, and answer who rests on it."""
        seat = self.seat
        if seat.lead is not self or not self.is_ready:
            return
        before = upto = max(self.decided, self._first - 1)
        while upto < seat.last and self._is_stored(upto + 1):
            upto += 1
        if upto > before:
            self.decided = upto
            self.confirmed_at = self.seats.env.now
            self.seats.applying.apply(seat, upto)
        if self.heard < self.beat:
            self._hear()
        resting = self.resting
        while resting and seat.lead is self:
            request = resting[0]
            if request.row > self.decided or request.beat > self.heard:
                return
            resting.popleft()
            request.on_decided(self)

    def _is_stored(self, row: int) -> bool:
        """Return whether a majority has a row on disk, of both sets while the partition moves."""
        holders = self.holders(row)
        for members in self._sets:
            if 2 * count_bits(holders & members) <= count_bits(members):
                return False
        return True

    def _hear(self) -> None:
        """Find the last sending that a majority of the owners has answered."""
        found = [each.beat for each in self.followers if each.bit & self.replicas.owner_mask]
        found.append(self.beat)
        found.sort()
        self.heard = found[(len(found) - 1) // 2]
        if self.learners:
            learnt = sorted([each.beat for each in self.followers if each.bit & self.learners])
            self.heard = min(self.heard, learnt[(len(learnt) - 1) // 2])
        if self.heard == self.beat:
            self.confirmed_at = self.seats.env.now

    def holders(self, row: int) -> int:
        """Return who is known to have a row on disk, a bit of ``replicas`` for each."""
        found = self.replicas.my_bit if self._stored >= row else 0
        for each in self.followers:
            if each.match >= row:
                found |= each.bit
        return found

    def on_closed(self, member: int) -> None:
        """Forget what a follower has acknowledged: it may come back with another disk."""
        for follower in self.followers:
            if follower.member == member:
                follower.attempt += 1
                follower.match = 0
                follower.next = min(follower.next, self.decided + 1)
                follower.paused_at = 0  # It is tried as soon as it is back.
                self.pause(follower)

    def end(self) -> None:
        """End the lead, and let the requests that wait here ask the next leader."""
        resting, self.resting = self.resting, deque()
        for request in resting:
            request.on_lost()
