"""One owner of a Raft group, whose peers the test plays."""

from msgspec.structs import replace

from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.atomic.raft.append_entries import IN_SYNC, LOG_START, encode_append_entries
from kvorum.features.atomic.raft.entry import FIRST_ENTRY_ID, encode_entry
from kvorum.features.atomic.raft.leader import PendingRequest
from kvorum.protocol.replicas.reap_generations import make_generation as term_of
from kvorum.wire.messages.raft import RequestVote, RequestVoteResponse
from tests.support.fakes.recording import OneNode

PARTITION = 0


class Read(PendingRequest):
    outcome = "waiting"

    def on_committed(self, leader):
        self.outcome = "served"

    def on_leadership_lost(self):
        self.outcome = "refused"


class Owner(OneNode):
    """One member of a Raft group. The test plays the other owners."""

    def __init__(self, owners=3, topology=None, me=1):
        super().__init__(me, count=owners, n=owners, topology=topology)
        self.connect()
        self.node.confirmation.met |= dict.fromkeys(self.others, False)

    @property
    def raft(self):
        return self.node.feature(AtomicTables)

    @property
    def log(self):
        return self.raft.groups.open(PARTITION)

    @property
    def epoch(self):
        return self.raft.groups.epoch_of(PARTITION)

    @property
    def has_committed(self):
        return self.log.applied_index == self.log.last_index

    def sent(self, kind):
        return [message for _, message in self.env.sent if isinstance(message, kind)]

    def with_entries(self):
        """Receive two entries from member 2 in its fifth term."""
        term = term_of(5, 2)
        entries = [
            encode_entry(term, self.env.wall, FIRST_ENTRY_ID),
            encode_entry(term, self.env.wall),
        ]
        body = encode_append_entries(term, 0, 0, 0, 0, LOG_START | IN_SYNC, entries)
        self.raft.follower.on_append_entries(PARTITION, self.epoch, body)
        self.sync()
        return self

    def campaign(self):
        self.raft.elections.campaign(self.log)
        self.sync()
        return self

    def receive_vote(self, member, **fields):
        vote = RequestVoteResponse(PARTITION, self.epoch, self.log.term, True, self.log.term)
        self.node.on_control(member, replace(vote, **fields))

    def receive_request(self, member=2, **fields):
        request = RequestVote(PARTITION, self.epoch, term_of(9, member), term_of(5, 2), 2)
        self.node.on_control(member, replace(request, **fields))

    def elect(self):
        self.campaign()
        for member in self.ring.owners(PARTITION):
            if member != self.me:
                self.receive_vote(member)
        return self

    def replicate_to(self, *members):
        for member in members:
            self.accepts(member)
            self.marks(member)

    def begin_read(self):
        self.sync()
        self.replicate_to(*self.others)
        read = Read()
        self.log.leadership.wait_for_commit(read, written=False)
        return read
