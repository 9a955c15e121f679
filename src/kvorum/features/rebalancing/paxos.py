"""Chooses the next topology: one instance of single-decree Paxos for each epoch.

The acceptors are the voters of the current topology. A proposer first asks them to *promise* its
ballot, and then to *accept* its topology. If a voter has already accepted another topology, the
proposer must continue with that one. A topology that a majority has accepted is chosen, and no
other topology can succeed the current one. See Lamport, "Paxos Made Simple", 2001.

A voter syncs its state to disk before it responds. Its vote is bound to the topology that is being
succeeded, by epoch and hash, and to the disk that this topology names for the voter. A new disk
knows nothing of earlier votes, so its node may vote again only after a topology names that disk.
The initial topology names no disks, and therefore needs the acceptance of all its voters, and
the confirmations that ``fork_rule.py`` describes.

A voter that refills itself passes its state on to its new files (``protocol/health/repair.py``).
Otherwise the refill of the only voter of two nodes would block all membership changes.
"""

from collections.abc import Collection
from functools import partial
from typing import Final

import msgspec

from kvorum.base.durations import BALLOT_TIMEOUT, LONE_VOTER_STARTUP, VOTER_STARTUP
from kvorum.features.rebalancing.fork_rule import awaited_members
from kvorum.features.rebalancing.transitions import choose_voters, transition_error
from kvorum.model.cluster.topology import (
    VOLATILE,
    Member,
    Topology,
    TopologyInvalid,
    decode_topology,
    encode_topology,
    topology_hash,
)
from kvorum.model.cluster.topology_history import with_note
from kvorum.model.keyspace import KEY_VOTE
from kvorum.protocol.core import Core
from kvorum.protocol.replicas.actions import CHOOSE_TOPOLOGY
from kvorum.protocol.timers import Timer
from kvorum.protocol.topology.diff import apply_change, make_change
from kvorum.storage.damage_report import RepairStage, Votes
from kvorum.wire.messages.gossip import TopologyDelta
from kvorum.wire.messages.paxos import Accept, Accepted, Ballot, PaxosMessage, Prepare, Promise

NO_BALLOT: Final = Ballot()


class AcceptorState(msgspec.Struct, array_like=True, gc=False):
    """A voter's durable Paxos state for the vote on the next topology."""

    epoch: int
    promised: Ballot = NO_BALLOT
    accepted: Ballot = NO_BALLOT
    document: bytes = b""


_encode_vote: Final = msgspec.msgpack.Encoder().encode
_decode_vote: Final = msgspec.msgpack.Decoder(AcceptorState).decode


class Proposal:
    """A change that may be proposed in several ballots, and whose outcome a client awaits."""

    def __init__(self) -> None:
        # The epoch of the last topology with this change that the voters were asked to accept.
        self.offered_epoch = 0


class _Attempt:
    """The proposer's state for one ballot."""

    def __init__(self, ballot: Ballot, topology: Topology, proposal: Proposal | None) -> None:
        self.ballot = ballot
        self.proposal = proposal
        # The topology to propose: this node's own, or one that a voter has already accepted.
        self.topology = topology
        # The highest ballot under which any responding voter has accepted a topology.
        self.best = NO_BALLOT
        # Whether Paxos phase 2 (accept) has begun. From then on, ``topology`` cannot change.
        self.is_in_phase_2 = False
        self.promised_by: dict[int, None] = {}
        self.accepted_by: dict[int, None] = {}


class TopologyPaxos:
    """This node's proposer and acceptor for the successor of the current topology."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._attempt: _Attempt | None = None
        self._ballot_timer = Timer(core.timers, self._end_attempt)
        # The highest ballot number that this node has seen.
        self._highest = 0
        store = core.store
        stored = store.get(KEY_VOTE)
        self._vote = _decode_vote(stored) if stored else AcceptorState(0)
        # Do not vote immediately, because this node may have forgotten earlier votes if its disk is
        # new or was rolled back. Wait for the other members to report their topologies. Even if no
        # other members are known, wait briefly in case one exists and connects.
        wait_us = VOTER_STARTUP.us if len(core.ring.member_ids) > 1 else LONE_VOTER_STARTUP.us
        self._votes_from = 0 if store.clean_start else core.env.now + wait_us
        self._hash = b""
        self._is_forked = False
        self.disk = (VOLATILE if store.volatile else "") + store.identity.data
        core.refills.current_votes = self._votes_for_refill
        self.on_topology()

    def on_topology(self) -> None:
        """Start a new Paxos instance, because the current topology has changed."""
        topology = self._core.ring.topology
        self.voters = topology.voters or choose_voters(topology.members, ())
        self._end_attempt()
        # The latest ``Prepare`` that arrived during the wait after the start, with its sender.
        self._postponed: tuple[int, Prepare] | None = None
        self._hash = topology_hash(topology)
        # Whether another member has a different topology with the same epoch.
        self._is_forked = False
        if self._vote.epoch != topology.epoch:
            self._vote = AcceptorState(topology.epoch)

    def is_quorum(self, votes: dict[int, None]) -> bool:
        """Return whether these voters form a quorum."""
        voters = self.voters
        ring = self._core.ring
        if any((member := ring.member(voter)) is None or not member.disk for voter in voters):
            return len(votes) == len(voters)
        return 2 * len(votes) > len(voters)

    # Proposing.

    def propose(self, topology: Topology, proposal: Proposal | None = None) -> None:
        """Propose a successor topology, unless a ballot is already in progress.

        A ballot that takes too long is abandoned, and the caller must then propose its change
        again.
        """
        core = self._core
        if self._attempt is not None or topology.epoch != core.ring.epoch + 1:
            return
        self._highest += 1
        ballot = Ballot(self._highest, core.me, core.store.nonce)
        attempt = _Attempt(ballot, with_note(core.ring.topology, topology, core.env.wall), proposal)
        self._attempt = attempt
        self._ballot_timer.start(BALLOT_TIMEOUT.us)
        for voter in self.voters:
            self.send(voter, Prepare(core.ring.epoch, self._hash, ballot))

    def withdraw(self, proposal: Proposal) -> bool:
        """Stop proposing a change, and return whether it is certain that it will not be chosen.

        Once a voter may have accepted the change, any later proposer can have to complete it.
        """
        if proposal.offered_epoch > self._core.ring.epoch:
            return False
        if self._attempt is not None and self._attempt.proposal is proposal:
            self._end_attempt()
        return True

    def _as_change(self, topology: Topology) -> TopologyDelta:
        """Encode a proposed topology as a difference from the current one."""
        present = self._core.ring.topology
        return make_change(present.epoch, present.members, topology)

    def _read(self, member: int, message: Accept | Promise) -> Topology:
        """Return the topology in a message. Raises ``TopologyInvalid``."""
        attempt = self._attempt
        if member == self._core.me and attempt is not None and attempt.is_in_phase_2:
            # The message contains this node's own proposal. Reuse that object, because decoding a
            # large topology would delay client requests.
            return attempt.topology
        if message.change is None:
            raise TopologyInvalid(
                "another node sent an invalid vote on a membership change (the message "
                "refers to a topology but does not contain it); check that all nodes run "
                "compatible kvorum versions"
            )
        return apply_change(self._core.ring.topology, message.change)

    def send(self, member: int, message: PaxosMessage) -> None:
        """Send a message to a member. A message to this node itself is handled immediately."""
        core = self._core
        if member != core.me:
            core.env.send(member, message)
        else:
            self.on_message(member, message)

    def _end_attempt(self) -> None:
        self._attempt = None
        self._ballot_timer.stop()

    # Messages.

    def on_message(self, member: int, message: PaxosMessage) -> None:
        """Handle a Paxos message from a proposer or a voter."""
        if message.epoch != self._core.ring.epoch:
            return
        if message.hash != self._hash:
            self._on_fork(member)
            return
        self._highest = max(self._highest, message.ballot.number)
        self._inherit_vote()
        match message:
            case Prepare():
                self._on_prepare(member, message)
            case Accept():
                self._on_accept(member, message)
            case Promise():
                self._on_promise(member, message)
            case _:
                self._on_accepted(member, message)

    def _on_fork(self, member: int) -> None:
        """Record that a member has a different topology with the same epoch.

        If both topologies were agreed by vote, some voters must have lost their votes. This node
        then stops voting until a newer topology arrives, so that the cluster does not split.

        Initial topologies come from files, and may differ simply because one file was edited. No
        vote on them succeeds until all voters have the same file.
        """
        if self._is_forked:
            return
        self._is_forked = True
        core = self._core
        core.env.report("topology_forked", member=member, epoch=core.ring.epoch)

    @property
    def _may_vote(self) -> bool:
        """Whether this node is a voter whose disk holds all of its earlier votes."""
        core = self._core
        return (
            self._has_all_votes
            and not (self._is_forked and core.ring.topology.previous)
            and (core.env.now >= self._votes_from or self._has_heard_all)
            # A ``Prepare`` does not name the change, so the proposer checks the rule's exception.
            and not self.awaited(gone=core.ring.member_ids)
            and core.conditions.find(CHOOSE_TOPOLOGY) is None
        )

    @property
    def _has_all_votes(self) -> bool:
        """Whether this node is a voter, and has the votes of the disk that the topology names."""
        core = self._core
        member, inherited = core.ring.member(core.me), core.refills.inherited_votes
        if core.me not in self.voters or member is None:
            return False
        if core.refills.report.stage is RepairStage.CONFIRMED:
            return False  # The new files would not inherit a further vote.
        return member.disk in ("", self.disk) or (
            inherited is not None
            and member.disk == inherited.disk
            and core.ring.epoch >= inherited.epoch
        )

    def _inherit_vote(self) -> None:
        """Continue with the vote of the files that a refill has replaced, if it is still open."""
        inherited, vote = self._core.refills.inherited_votes, self._vote
        if inherited is not None and inherited.epoch == vote.epoch and vote.promised == NO_BALLOT:
            self._vote = _decode_vote(inherited.state)

    def _votes_for_refill(self) -> Votes | None:
        """Return this node's state as a voter, or None if it may not vote with its files."""
        member = self._core.ring.member(self._core.me)
        if member is None or not self._may_vote:
            return None
        self._inherit_vote()
        return Votes(member.disk or self.disk, self._vote.epoch, _encode_vote(self._vote))

    @property
    def _has_heard_all(self) -> bool:
        """Whether every other member has confirmed that it knows no newer topology."""
        members = self._core.ring.member_ids
        return len(members) > 1 and self._confirming().issuperset(members)

    def _confirming(self) -> set[int]:
        """Return this node, and the members that have reported no newer topology than it has."""
        return {self._core.me} | self._core.confirmation.of_topology()

    def awaited(self, gone: Collection[int] = ()) -> list[Member]:
        """Return members of which one must confirm the topology first (``fork_rule.py``)."""
        return awaited_members(self._core.ring.topology, self.voters, self._confirming(), gone)

    def vote_if_possible(self) -> None:
        """Respond to a postponed ``Prepare``, so that its proposer need not wait for a timeout."""
        if self._postponed is not None:
            self._on_prepare(*self._postponed)

    def _on_prepare(self, member: int, prepare: Prepare) -> None:
        if not self._may_vote:
            is_starting = self._core.env.now < self._votes_from
            self._postponed = (member, prepare) if is_starting else None
            return
        self._postponed = None
        if prepare.ballot > self._vote.promised:
            self._vote.promised = prepare.ballot
        self._send_promise(member)

    def _send_promise(self, member: int) -> None:
        """Send a proposer the ballots that this node has promised and accepted."""
        vote = self._vote
        promise = Promise(vote.epoch, self._hash, vote.promised, vote.accepted, b"")
        if vote.document:
            promise.change = self._as_change(decode_topology(vote.document))
        self._respond_when_durable(member, promise)

    def _respond_when_durable(self, member: int, message: Promise | Accepted) -> None:
        """Store the voter's state, and send the response once that state is on disk."""
        core = self._core
        core.store.put(KEY_VOTE, _encode_vote(self._vote))
        core.when_durable.then(partial(self.send, member, message))

    def _on_accept(self, member: int, accept: Accept) -> None:
        if not self._may_vote:
            return
        vote = self._vote
        if accept.ballot < vote.promised:
            self._send_promise(member)
            return
        try:
            proposed = self._read(member, accept)
            reason = transition_error(self._core.ring.topology, proposed)
        except TopologyInvalid as error:
            reason = error
        if reason:
            self._core.env.report("topology_refused", reason=str(reason), member=member)
            return
        vote.promised = vote.accepted = accept.ballot
        vote.document = encode_topology(proposed)
        self._respond_when_durable(member, Accepted(vote.epoch, self._hash, accept.ballot))

    def _on_promise(self, member: int, promise: Promise) -> None:
        attempt = self._attempt
        if attempt is None:
            return
        if promise.ballot > attempt.ballot:
            self._end_attempt()  # Another proposer has a higher ballot.
            return
        if promise.ballot != attempt.ballot or attempt.is_in_phase_2:
            return
        if promise.accepted > attempt.best:
            try:
                attempt.topology = self._read(member, promise)
            except TopologyInvalid as error:
                self._core.env.report("topology_refused", reason=str(error), member=member)
                return
            attempt.best = promise.accepted
        attempt.promised_by[member] = None
        if self.is_quorum(attempt.promised_by) and not self._awaits_sole_voter(attempt):
            attempt.is_in_phase_2 = True
            if attempt.proposal is not None:
                attempt.proposal.offered_epoch = attempt.topology.epoch
            epoch, change = self._core.ring.epoch, self._as_change(attempt.topology)
            for voter in self.voters:
                self.send(voter, Accept(epoch, self._hash, attempt.ballot, b"", change))

    def _awaits_sole_voter(self, attempt: _Attempt) -> bool:
        """Return whether a proposal would keep only one voter, which runs but has not promised.

        That voter may have a new disk, and cannot vote until a topology names the disk. As the only
        voter, it would block all later changes. An already accepted topology is never held back.
        """
        if attempt.best != NO_BALLOT or len(attempt.topology.voters) != 1:
            return False
        core, voter = self._core, attempt.topology.voters[0]
        return (
            voter in self.voters
            and voter not in attempt.promised_by
            and (voter == core.me or core.env.reaches(voter))
        )

    def _on_accepted(self, member: int, accepted: Accepted) -> None:
        attempt = self._attempt
        if attempt is None or accepted.ballot != attempt.ballot:
            return
        attempt.accepted_by[member] = None
        if self.is_quorum(attempt.accepted_by):
            self._end_attempt()
            self._core.topology_sync.spread(attempt.topology, self._core.peer_ids)
