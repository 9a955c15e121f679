"""The candidate and leader roles of one Raft group, for one term.

**Election (sections 5.2 and 5.4.1).** The candidate enters a higher term and sends RequestVote to
the other owners. An owner grants its vote if the candidate's log is at least as up to date as its
own. A candidate with the votes of a majority therefore has every committed entry, and becomes the
leader. It first appends a no-op entry. Once that entry is committed, all earlier entries are
committed too.

**Replication (section 5.3).** The leader sends each new entry to all replicas at once. A follower
accepts entries only if they continue its own log.

**Commit (section 5.4.2).** An entry of the leader's own term is committed when a majority of the
owners has it on disk. While the partition moves, a majority of its future or former owners must
have it as well.

**Responses (section 8).** Every response depends on the log as it was when the request was served,
so it waits until the last entry of that moment is committed. If the request appended no entry, that
is not enough, because another node may have become the leader unnoticed. Such a response also waits
until a majority has acknowledged a heartbeat that was sent after the request arrived. This does not
rely on clocks. One round of heartbeats serves all requests of an event loop iteration. It goes to
just enough owners for a majority, and to the others only if one of them is late.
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

# No further entry is added to an AppendEntries request that has reached this size.
SENT_BYTES: Final = 64 << 10
# If a majority has not acknowledged a heartbeat within this time, all followers get one.
ASK_ALL_AFTER: Final = 10_000
# The longest pause between two attempts to reach a follower that accepts nothing.
PAUSE_MAX: Final = 100_000
# The number of indexes that are skipped when most disks have lost committed entries.
BEGUN_ANEW: Final = 1 << 32


class Resting(ABC):
    """A request whose response waits for a commit, and possibly for a round of heartbeats."""

    __slots__ = ("beat", "row")

    def __init__(self) -> None:
        self.row = 0  # The entry at this index must be committed before the response is sent.
        # A majority must also have acknowledged this round of heartbeats, unless it is 0.
        self.beat: int = 0

    @abstractmethod
    def on_decided(self, lead: "Lead") -> None:
        """Send the response, because everything that it depends on is committed."""

    @abstractmethod
    def on_lost(self) -> None:
        """Continue with the next leader. The request's entry may or may not be committed."""


class Follower:
    """The leader's view of one follower or learner."""

    __slots__ = (
        "attempt", "beat", "bit", "counts", "learns", "link", "match", "member", "next", "paused",
        "paused_at", "told", "try_at",
    )  # fmt: skip

    def __init__(self, other: RemoteReplica) -> None:
        self.member = other.member
        self.bit = other.bit
        self.link = other.link
        self.next = 0  # The index of the next entry to send (``nextIndex`` in the paper).
        # The highest index known to be on the follower's disk (``matchIndex`` in the paper).
        self.match = 0
        self.beat = 0  # The latest round of heartbeats that the follower has acknowledged.
        self.told = 0  # The highest commit index that the follower is known to have received.
        # Incremented whenever entries must be sent again, so that responses to earlier requests can
        # be ignored.
        self.attempt = 0
        # Whether the last send failed. The leader then waits until ``retry_at``.
        self.paused = False
        # The time of the first failure since the last successful response, or 0 if there was none.
        self.paused_at = 0
        self.try_at = 0
        # Whether the follower may be counted in a quorum, according to its last response.
        self.counts = True
        self.learns = False  # Whether this is an owner in the next primary region.

    def pause(self, now: int) -> None:
        """Schedule a retry. The delay grows with the time for which sends have been failing."""
        self.paused = True
        self.paused_at = self.paused_at or now
        self.try_at = now + min((now - self.paused_at) >> 1, PAUSE_MAX)


class _Sending(ReplyHandler):
    """Handles the responses to one AppendEntries request.

    A follower responds once when it has accepted the entries (``on_ok``), and again when they are
    on its disk (``on_disk``), if the leader has asked for that.
    """

    __slots__ = ("_attempt", "_beat", "_decided", "_follower", "_lead", "_upto")

    def __init__(self, lead: "Lead", follower: Follower, upto: int) -> None:
        super().__init__()
        self._lead = lead
        self._follower = follower
        # If the follower accepts the request, its log matches the leader's up to this index.
        self._upto = upto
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
        """Handle a rejection (see ``append_entries.py``)."""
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
        """Reset the match index, because the follower may come back with a different disk."""
        if self._attempt == self._follower.attempt:
            self._follower.match = 0
        self._give_up()

    def _give_up(self) -> None:
        """Pause the follower, and send the uncommitted entries again later."""
        follower = self._follower
        if self._attempt == follower.attempt:
            follower.attempt += 1
            follower.next = min(follower.next, self._lead.decided + 1)
            self._lead.pause(follower)


class _Storing(AwaitsDisk):
    """Notifies the leader when an entry has been synced to its own disk."""

    __slots__ = ("_lead", "_row")

    def __init__(self, lead: "Lead", row: int) -> None:
        self._lead = lead
        self._row = row

    def on_durable(self) -> None:
        self._lead.on_stored(self._row)


class Lead:
    """This node's state as the candidate, and then the leader, of one group in one term."""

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
        # The key that identifies the partition in AppendEntries requests.
        self._place = seats.ring.partition_range(seat.number)[0].ljust(33, b"\0")
        self._owners = seats.home.owners(seat.number)
        self.replicas: ReplicaSet = seats.replica_sets.of(self._place)
        replicas = self.replicas
        self.followers = [Follower(each) for each in replicas.remote_replicas]
        # Bit masks of replicas. A commit requires a majority of each mask.
        self._sets = replicas.sets or (replicas.owner_mask,)
        self.volatile: int = replicas.volatile
        # Bit mask of the owners in the next primary region. It is 0 unless commits and reads
        # require a majority of them.
        self.learners = 0
        self._add_learners(seats.home)
        self.term = make_generation(number_of(seat.term) + 1, seats.me)
        # The members that have granted their vote, and whether each of them is a voting replica.
        self._votes: dict[int, bool] = {}
        self.is_ready = False  # Whether the election has been won.
        self._first = 0  # The index of the no-op entry with which this term began.
        # The highest index that has been synced to this node's own disk in this term.
        self._stored = 0
        # The newest stored record of each engine key that is changed by an unapplied entry.
        self.newest: dict[bytes, bytes] = {}
        self.decided: int = seat.applied
        self.beat: int = 0  # The sequence number of the latest round of heartbeats.
        self.heard = 0  # The latest round of heartbeats that a majority has acknowledged.
        self._beat_at = -1
        # When a majority last confirmed this leader, by a commit or a heartbeat.
        self.confirmed_at = -1
        self.resting: deque[Resting] = deque()

    @property
    def regions(self) -> list[list[RemoteReplica]]:
        """The partition's owners in each other region, which receive the committed records.

        They are looked up each time, because a leader stays in office when a region is added or
        the partition moves within another region.
        """
        return self.seats.replica_sets.of(self._place).regions

    def _add_learners(self, home: Home) -> None:
        """Add the owners in the next primary region as learners, which receive all entries."""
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

    # Leader election (section 5.2).

    def claim(self) -> None:
        """Enter the new term, and request votes as soon as the term is on disk."""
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
        """Handle an owner's response to RequestVote."""
        if vote.term == self.term and not self.is_ready and vote.granted:
            self.take_vote(member, vote.counts)

    def take_vote(self, member: int, counts: bool) -> None:
        """Record a granted vote, and become the leader if there are enough votes."""
        self._votes[member] = counts
        counting = sum(1 for each in self._votes.values() if each)
        if 2 * counting > len(self._owners):
            self._begin()
        elif len(self._votes) == len(self._owners):
            # All owners have voted, so no other log can be more up to date. If most of them have
            # lost data, their records may come from entries at any index. The log then skips far
            # ahead, so that new records supersede all of those.
            seat = self.seat
            if seat.last and 2 * counting < len(self._owners):
                self.seats.applying.apply(seat, seat.last)
                if seat.applied < seat.last:
                    # The storage engine is unavailable. The next election continues from here.
                    return
                seat.skip(seat.last + BEGUN_ANEW)
                self.seats.env.report("changes_forgotten", partition=seat.number)
            seat.counts = True
            seat.save()
            self._begin()

    def _begin(self) -> None:
        """Take office, and append the no-op entry of this term (section 8)."""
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

    # Log replication (section 5.3).

    def append(self, put_id: bytes, records: Records, flags: int = 0) -> None:
        """Append an entry to the local log, and send it to the followers that are up to date."""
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
        """Record that the local log has been synced to disk up to ``index``."""
        self._stored = max(self._stored, min(row, self.seat.last))
        if self.seat.lead is self:
            self.decide()

    def send(self, followers: list[Follower]) -> None:
        """Send AppendEntries to each follower, starting at its next index."""
        seat, seats = self.seat, self.seats
        if seat.lead is not self:
            # This node has stepped down, and its log may contain another leader's entries by now.
            return
        entry, entry_first, upto = b"", -1, 0
        for follower in followers:
            least = seat.kept if follower.learns else seat.base + 1
            first = follower.next = max(follower.next, least)
            if first != entry_first:
                entry_first = first
                entry, upto = self._entry(first, least)
                if not entry:
                    # An entry is damaged on this node. Another owner may have an intact copy.
                    seats.step_down(seat)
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
        """Return an AppendEntries operation that starts at index ``first``, and its last index.

        ``oldest`` is the lowest index that this follower can be sent. The operation is empty if an
        entry cannot be read.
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
            # The previous entry has been deleted. Any nonzero term tells the follower that it
            # existed.
            before_term = seat.term_at(first)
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
        """Schedule a retry for a follower that cannot accept entries now."""
        follower.pause(self.seats.env.now)
        if self.seat.lead is self:
            self.seats.restless[self.seat.number] = self

    def confirm(self) -> int:
        """Return the round of heartbeats whose acknowledgment proves that this node still leads.

        This starts a new round, unless one was already sent in this event loop iteration.
        """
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
        """Start a round of heartbeats: send AppendEntries, even if there are no new entries."""
        self._beat_at = self.seats.env.now
        self.beat += 1
        self.send(followers)

    def may_give_to(self, member: int) -> bool:
        """Return whether a voting member has the entire log on disk, and so can lead at once."""
        last = self.seat.last
        return any(
            each.member == member and each.counts and each.match == last for each in self.followers
        )

    def tell(self) -> None:
        """Send the commit index to followers that lack it, and poll the non-voting followers.

        Every AppendEntries request carries the commit index, so a busy leader has nothing to send
        here.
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
        """Resend overdue heartbeats and missing entries. Return whether any work remains."""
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
        # Paused followers do not count as remaining work. They are retried when they reconnect, and
        # in every probe interval.
        return len(self.resting) > 0 or any(not each.paused for each in lacking)

    @property
    def is_at_rest(self) -> bool:
        """Whether no follower is waiting for a retry."""
        return not any(each.paused for each in self.followers)

    @property
    def is_told(self) -> bool:
        """Whether all followers are voting and know the current commit index."""
        return all(each.counts and each.told >= self.decided for each in self.followers)

    # Committing entries and confirming reads (sections 5.4.2 and 8).

    def rest(self, request: Resting, written: bool) -> None:
        """Queue a request until the current last entry is committed.

        A request that has not ``written`` an entry also waits for a round of heartbeats.
        """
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
        """Advance the commit index, apply the new entries, and respond to waiting requests.

        Entries of earlier terms are never committed by counting replicas. They are committed
        together with the first entry of this term (section 5.4.2).
        """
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
        """Return whether an entry is on the disks of a majority of every quorum mask."""
        holders = self.holders(row)
        for members in self._sets:
            if 2 * count_bits(holders & members) <= count_bits(members):
                return False
        return True

    def _hear(self) -> None:
        """Find the latest round of heartbeats that a majority has acknowledged."""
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
        """Return the bit mask of the replicas that are known to have an entry on disk."""
        found = self.replicas.my_bit if self._stored >= row else 0
        for each in self.followers:
            if each.match >= row:
                found |= each.bit
        return found

    def on_closed(self, member: int) -> None:
        """Reset a follower's match index, because it may come back with a different disk."""
        for follower in self.followers:
            if follower.member == member:
                follower.attempt += 1
                follower.match = 0
                follower.next = min(follower.next, self.decided + 1)
                # Reset the backoff, so that the follower is retried as soon as it is back.
                follower.paused_at = 0
                self.pause(follower)

    def end(self) -> None:
        """Hand the pending requests back, so that they are sent to the next leader."""
        resting, self.resting = self.resting, deque()
        for request in resting:
            request.on_lost()
