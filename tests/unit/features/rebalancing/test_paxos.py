"""Paxos chooses a single topology for each epoch, despite lost messages, crashes and lost disks.

The tests run the real ``TopologyPaxos`` inside a minimal fake node: a store that can lose unsynced
writes, a clock, and gossip that occasionally passes one member's topology to another.
"""

from collections.abc import Callable
from random import Random
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from kvorum.base.durations import BALLOT_TIMEOUT, VOTER_STARTUP
from kvorum.features.rebalancing import paxos
from kvorum.features.rebalancing.controller import RebalanceController
from kvorum.features.rebalancing.paxos import Proposal, TopologyPaxos
from kvorum.features.rebalancing.transitions import successor_of
from kvorum.model.cluster.ring import Ring
from kvorum.model.cluster.topology import Topology, Word, decode_topology, encode_topology
from kvorum.model.keyspace import KEY_TOPOLOGY
from kvorum.protocol.peers.confirmation import Confirmation
from kvorum.protocol.timers import Timers
from kvorum.storage.damage_report import DamageReport, Votes
from kvorum.wire.messages.paxos import Accept, Accepted, Ballot, PaxosMessage, Prepare, Promise
from tests.support.members import some_topology, with_entry


class Forked(AssertionError):
    """Two different topologies were chosen for the same epoch."""


class FakeStore:
    """A fake store whose writes become durable only when ``sync`` is called."""

    volatile = False
    clean_start = False

    def __init__(self, data: str, draw: Callable[[], int]) -> None:
        self.identity = SimpleNamespace(data=data)
        self.start_count = 0
        self.inherited_votes: Votes | None = None
        self.draw = draw
        self.durable: dict[bytes, bytes] = {}
        self.start()

    def start(self) -> None:
        """Restart the store, keeping only the durable writes."""
        self.start_count += 1
        self.nonce = self.draw().to_bytes(8, "big")
        self.current = dict(self.durable)
        self.waiting: list[Callable[[], object]] = []

    def get(self, key: bytes) -> bytes | None:
        return self.current.get(key)

    def put(self, key: bytes, value: bytes) -> None:
        self.current[key] = value

    def then(self, call: Callable[[], object]) -> None:
        self.waiting.append(call)

    def sync(self) -> None:
        self.durable = dict(self.current)
        waiting, self.waiting = self.waiting, []
        for call in waiting:
            call()


class FakeNode:
    """A fake node with the attributes that ``TopologyPaxos`` uses."""

    def __init__(self, world: "PaxosCluster", me: int, store: FakeStore) -> None:
        self.world, self.me, self.store = world, me, store
        self.env: Any = SimpleNamespace(now=world.now, wall=0, send=self._send, report=self._report)
        self.env.reaches = lambda member: member not in world.unreachable
        self.when_durable = store
        self.timers = Timers(self.env)
        self.topology_sync: Any = SimpleNamespace(spread=self._on_chosen)
        self.peer_ids: list[int] = []
        self.conditions: Any = SimpleNamespace(find=lambda actions: None)
        self.refills: Any = SimpleNamespace(
            report=DamageReport(), inherited_votes=store.inherited_votes
        )
        document = store.get(KEY_TOPOLOGY)
        self.ring = Ring(decode_topology(document) if document else world.founding)
        self.confirmation = Confirmation(self.env, self.timers, self.ring, me, False)
        self.paxos = TopologyPaxos(self)

    def _send(self, member: int, message: PaxosMessage) -> None:
        self.world.messages.append((self.me, member, message))

    def _report(self, event: str, **detail: Any) -> None:
        self.world.refused.append(f"{event}: {detail}")

    def learn(self, topology: Topology) -> None:
        """Apply the topology if it is newer than the current one."""
        if topology.epoch > self.ring.epoch:
            self.store.put(KEY_TOPOLOGY, encode_topology(topology))
            self.ring.apply_topology(topology)
            self.paxos.on_topology()

    def _on_chosen(self, topology: Topology, others: list[int]) -> None:
        self.world.record_chosen(encode_topology(topology))
        self.learn(topology)

    def propose(self, **changes: Any) -> None:
        """Propose the next topology, which records the members' current disks."""
        members = [
            msgspec.structs.replace(member, disk=self.world.members[member.id].paxos.disk)
            for member in self.ring.topology.members
        ]
        proposal = successor_of(self.ring.topology, self.me, members)
        self.paxos.propose(msgspec.structs.replace(proposal, **changes))


class PaxosCluster:
    """All members, and the messages in flight between them."""

    def __init__(self, founding: Topology, seed: int = 0) -> None:
        self.random = Random(seed)
        self.founding = founding
        self.first = encode_topology(founding)
        self.now = 0
        self.messages: list[tuple[int, int, PaxosMessage]] = []
        self.chosen: dict[int, bytes] = {}
        self.refused: list[str] = []
        self.unreachable: list[int] = []
        self.disks = 0
        self.members: dict[int, FakeNode] = {}
        for member in founding.members:
            self.replace_disk(member.id)

    def draw(self) -> int:
        return self.random.getrandbits(64)

    def replace_disk(self, member: int) -> None:
        """Start a member with an empty disk."""
        self.disks += 1
        self.members[member] = FakeNode(self, member, FakeStore(f"{self.disks:016x}", self.draw))

    def refill(self, member: int) -> None:
        """Start a member with new files, after a repair has set the old ones aside."""
        votes = self.members[member].refills.current_votes()
        self.replace_disk(member)
        self.members[member].store.inherited_votes = votes
        self.crash(member)

    def crash(self, member: int) -> None:
        """Restart a member, losing its unsynced writes."""
        store = self.members[member].store
        store.start()
        self.members[member] = FakeNode(self, member, store)

    def is_known_without(self, member: int) -> bool:
        """Return whether the newest topology is on the disk of another member."""
        newest = max(self.chosen, default=1)
        return any(
            decode_topology(node.store.durable.get(KEY_TOPOLOGY, self.first)).epoch >= newest
            for node in self.members.values()
            if node.me != member
        )

    def record_chosen(self, document: bytes) -> None:
        epoch = decode_topology(document).epoch
        if self.chosen.setdefault(epoch, document) != document:
            raise Forked(f"two topologies of epoch {epoch}")

    def deliver(self, index: int = 0) -> None:
        """Deliver one message."""
        sender, receiver, message = self.messages.pop(index)
        self.members[receiver].paxos.on_message(sender, message)

    def gossip(self, source: int, other: int) -> None:
        """Pass the first member's topology to the second member."""
        sender, receiver = self.members[source], self.members[other]
        receiver.learn(sender.ring.topology)
        receiver.confirmation.on_epoch(source, sender.ring.epoch)

    def gossip_all(self) -> None:
        for source in self.members:
            for other in self.members:
                if source != other:
                    self.gossip(source, other)

    def settle(self) -> None:
        """Deliver messages and sync disks until nothing is pending."""
        while self.messages or any(node.store.waiting for node in self.members.values()):
            while self.messages:
                self.deliver()
            for node in self.members.values():
                node.store.sync()

    def pass_time(self, microseconds: int) -> None:
        self.now += microseconds
        for node in self.members.values():
            node.env.now = self.now
            node.timers.fire(self.now)


# A deliberate bug, which is injected after each restart of a member.
Mistake = Callable[[PaxosCluster, int], None]


def bootstrapped_cluster(members: int, seed: int = 0, planner: int = 1) -> PaxosCluster:
    """Return a cluster that has agreed on its second topology, with the first members as voters."""
    world = PaxosCluster(some_topology(members, n=1, partitions=1), seed)
    world.gossip_all()
    world.members[planner].propose()
    world.settle()
    world.gossip_all()
    assert [node.ring.epoch for node in world.members.values()] == [2] * members
    return world


def run_random_events(world: PaxosCluster, steps: int, mistake: Mistake) -> None:
    """Run random proposals, crashes and disk losses on a network that drops and duplicates
    messages.
    """
    random, ids = world.random, list(world.members)
    for _ in range(steps):
        event = random.random()
        member = random.choice(ids)
        if event < 0.06:
            world.members[member].propose()
        elif event < 0.10:
            if event < 0.07 and world.is_known_without(member):
                world.replace_disk(member)
            elif event < 0.08 and world.is_known_without(member):
                world.refill(member)
            else:
                world.crash(member)
            mistake(world, member)
            for other in ids:
                if other != member:
                    world.gossip(other, member)
        elif event < 0.40:
            world.members[member].store.sync()
        elif event < 0.42:
            world.pass_time(random.randrange(BALLOT_TIMEOUT.us))
        elif world.messages:
            index = random.randrange(len(world.messages))
            if event > 0.94:
                world.messages.pop(index)
            else:
                if event > 0.88:
                    world.messages.append(world.messages[index])
                world.deliver(index)


def count_forks(seeds: range, members: int, mistake: Mistake) -> int:
    """Return the number of seeds in which two topologies were chosen for one epoch."""
    fork_count = 0
    for seed in seeds:
        world = bootstrapped_cluster(members, seed)
        try:
            run_random_events(world, 250, mistake)
        except Forked:
            fork_count += 1
    return fork_count


def no_mistake(world: PaxosCluster, member: int) -> None:
    """Inject no bug."""


def forget_vote(world: PaxosCluster, member: int) -> None:
    world.members[member].store.durable.pop(paxos.KEY_VOTE, None)
    world.crash(member)


@pytest.mark.long
@pytest.mark.parametrize("members", [2, 3])
def test_each_epoch_has_one_topology_unless_an_acceptor_forgets_its_vote(members: int) -> None:
    assert count_forks(range(40), members, no_mistake) == 0
    assert any(count_forks(range(seed, seed + 1), members, forget_vote) for seed in range(100))


def pending_indexes(world: PaxosCluster, kind: type[PaxosMessage], sender: int = 0) -> list[int]:
    """Return the indexes of the pending messages of this kind, in reverse order."""
    indexes = [
        index
        for index, (source, _, message) in enumerate(world.messages)
        if isinstance(message, kind) and sender in (0, source)
    ]
    return indexes[::-1]


def deliver(world: PaxosCluster, kind: type[PaxosMessage], sender: int = 0) -> None:
    """Deliver the pending messages of this kind, and then sync all disks."""
    for index in pending_indexes(world, kind, sender):
        world.deliver(index)
    for node in world.members.values():
        node.store.sync()


def test_voter_with_a_replaced_disk_cannot_vote_until_the_disk_is_registered() -> None:
    world = bootstrapped_cluster(3)
    world.replace_disk(1)
    world.gossip(2, 1)
    world.gossip(3, 1)
    world.members[1].propose()
    deliver(world, Prepare)
    assert [sender for sender, _, message in world.messages] == [2, 3]
    world.settle()
    world.gossip_all()
    world.members[2].propose()
    deliver(world, Prepare)
    assert {sender for sender, _, message in world.messages} == {1, 3}


def propose_that_third_member_leaves(node: FakeNode) -> None:
    *staying, third = node.ring.topology.members
    members = [*staying, msgspec.structs.replace(third, state="leaving")]
    node.paxos.propose(successor_of(node.ring.topology, node.me, members))


@pytest.mark.parametrize("proposer", [1, 2])
def test_member_becomes_sole_voter_only_after_its_new_disk_is_registered(proposer: int) -> None:
    world = bootstrapped_cluster(3)
    world.replace_disk(1)
    world.gossip_all()
    propose_that_third_member_leaves(world.members[proposer])
    world.settle()
    assert 3 not in world.chosen
    world.pass_time(BALLOT_TIMEOUT.us)
    for propose in (FakeNode.propose, propose_that_third_member_leaves, FakeNode.propose):
        propose(world.members[proposer])
        world.settle()
        world.gossip_all()
    assert decode_topology(world.chosen[5]).voters == (1,)


def test_leave_does_not_wait_for_an_unreachable_voter() -> None:
    world = bootstrapped_cluster(3)
    world.unreachable = [1]
    propose_that_third_member_leaves(world.members[2])
    world.messages = [envelope for envelope in world.messages if envelope[1] != 1]
    world.settle()
    assert 3 in world.chosen


def test_sole_voter_with_new_disk_waits_for_gossip_before_voting() -> None:
    world = bootstrapped_cluster(2)
    world.replace_disk(1)
    world.members[1].propose(planner=2)
    world.settle()
    assert world.members[1].ring.epoch == 1
    world.gossip(2, 1)
    assert world.members[1].ring.epoch == 2


@pytest.mark.parametrize(("renew", "epoch"), [("refill", 3), ("replace_disk", 2)])
def test_sole_voter_keeps_its_vote_in_a_refill_but_not_with_a_new_disk(renew, epoch) -> None:
    world = bootstrapped_cluster(2)
    getattr(world, renew)(1)
    world.gossip_all()
    world.members[2].propose()
    world.settle()
    assert max(world.chosen) == epoch


def test_refilled_voter_continues_with_the_topology_that_it_had_accepted() -> None:
    world = bootstrapped_cluster(2)
    world.members[2].propose(planner=2)
    for kind in (Prepare, Promise, Accept):
        deliver(world, kind)
    world.refill(1)
    world.gossip_all()
    for _ in range(2):  # The first ballot is lower than the inherited promise.
        world.members[1].propose(planner=1)
        world.members[1].store.sync()
        world.members[1].store.sync()
    assert decode_topology(world.chosen[3]).planner == 2
    world.settle()  # The other proposer learns that the same topology was chosen.


def test_refilled_voter_does_not_vote_on_a_topology_older_than_that_of_its_old_files() -> None:
    world = bootstrapped_cluster(2)
    older = world.members[2].ring.topology
    world.members[1].propose()
    world.settle()
    world.refill(1)
    world.gossip(2, 1)
    assert world.members[1].ring.topology == older
    world.members[2].propose()
    deliver(world, Prepare)
    assert world.messages == []


def test_voter_stops_voting_once_its_refill_is_confirmed() -> None:
    world = bootstrapped_cluster(2)
    world.members[1].refills.report = DamageReport().confirmed(0, False, ())
    world.members[2].propose()
    deliver(world, Prepare)
    assert world.messages == []


def test_first_topology_change_needs_all_voters() -> None:
    world = PaxosCluster(some_topology(3, n=1, partitions=1))
    world.gossip_all()
    world.members[1].propose()
    world.messages = [envelope for envelope in world.messages if envelope[1] != 3]
    world.settle()
    assert world.chosen == {}


def test_voters_reject_a_topology_that_drops_a_node_that_may_hold_records() -> None:
    world = bootstrapped_cluster(3)
    forgetful = with_entry(world.members[1].ring.topology, 0, fallbacks=())
    world.members[1].paxos.propose(forgetful)
    world.settle()
    assert 3 not in world.chosen
    assert "is no longer assigned to it" in world.refused[0]


def test_voter_that_detects_conflicting_topologies_reports_it_and_stops_voting() -> None:
    world, other = bootstrapped_cluster(3), bootstrapped_cluster(3, planner=2)
    other.members[2].propose()
    _, _, foreign = other.messages[0]
    world.members[1].paxos.on_message(2, foreign)
    world.members[1].paxos.on_message(2, foreign)
    assert len(world.refused) == 1
    assert "topology_forked" in world.refused[0]
    world.members[3].propose()
    deliver(world, Prepare)
    assert 1 not in [sender for sender, _, message in world.messages]


@pytest.mark.parametrize("waits", [True, False])
def test_paxos_stalls_if_old_voter_leaves_before_new_voters_learn_the_topology(waits: bool) -> None:
    world = bootstrapped_cluster(2)
    world.members[1].propose(voters=(2,))
    world.settle()
    if waits:
        world.gossip(1, 2)
    world.members[2].propose()
    world.messages = [
        envelope for envelope in world.messages if envelope[1] != 1
    ]  # Member 1 has left.
    world.settle()
    assert (4 in world.chosen) == waits


@pytest.mark.parametrize("refused", [False, True])
def test_departed_member_stops_once_most_voters_have_persisted_its_removal(refused: bool) -> None:
    left: list[str] = []
    queried: list[int] = []
    env = SimpleNamespace(leave=left.append, send=lambda member, message: queried.append(member))
    handshakes = SimpleNamespace(left_behind_by={})
    node = SimpleNamespace(env=env, ring=SimpleNamespace(epoch=5), handshakes=handshakes)
    reports = {1: Word(5), 2: Word(4)}
    planning: Any = SimpleNamespace(
        _core=node, reports=reports, voters=(1, 2, 3), wake=lambda: None
    )
    RebalanceController._finish_leaving(planning)
    assert (left, queried) == ([], [1, 2, 3])
    if refused:  # The member cannot query a voter that rejects connections from former members.
        handshakes.left_behind_by[2] = None
    else:
        reports[2] = Word(5)
    RebalanceController._finish_leaving(planning)
    assert len(left) == 1


def test_paxos_promise_without_its_accepted_topology_is_ignored() -> None:
    world = bootstrapped_cluster(3)
    world.members[1].propose()
    deliver(world, Prepare)
    for index in pending_indexes(world, Promise):
        sender, receiver, message = world.messages[index]
        assert isinstance(message, Promise)
        garbage = msgspec.structs.replace(message, accepted=Ballot(1, 2, b"other"))
        world.messages[index] = (sender, receiver, garbage)
    deliver(world, Promise)
    assert any("topology_refused" in event for event in world.refused)
    assert not pending_indexes(world, Accept)


def test_promises_for_an_abandoned_ballot_do_not_count_for_the_next() -> None:
    world = bootstrapped_cluster(3)
    world.members[1].propose()
    deliver(world, Prepare)
    world.pass_time(BALLOT_TIMEOUT.us)
    world.members[1].propose()
    deliver(world, Promise)
    assert not pending_indexes(world, Accept)


def test_promise_after_the_majority_does_not_start_a_second_accept_phase() -> None:
    world = bootstrapped_cluster(3)
    world.members[1].propose()
    deliver(world, Prepare)
    deliver(world, Promise)
    assert sorted(world.messages[index][1] for index in pending_indexes(world, Accept)) == [2, 3]


def test_voter_rejects_an_overtaken_ballot_by_naming_the_higher_one() -> None:
    world = bootstrapped_cluster(3)
    world.members[1].propose()
    deliver(world, Prepare)
    deliver(world, Promise)
    world.members[2].propose()
    higher = world.messages[-1][2].ballot
    deliver(world, Prepare)
    deliver(world, Accept)
    responses = [(type(one), one.ballot) for _, receiver, one in world.messages if receiver == 1]
    assert responses == [(Promise, higher)] * 2


def test_restarted_voter_responds_to_a_waiting_proposer_once_it_has_heard_the_others() -> None:
    world = bootstrapped_cluster(3)
    world.crash(2)
    world.gossip(1, 2)
    world.members[1].propose()
    deliver(world, Prepare)
    assert not pending_indexes(world, Promise, sender=2)
    world.gossip_all()
    for _ in range(2):
        world.members[2].paxos.vote_if_possible()
    world.members[2].store.sync()
    assert len(pending_indexes(world, Promise, sender=2)) == 1


def test_voter_that_has_long_been_running_drops_a_prepare_that_it_may_not_grant() -> None:
    world = bootstrapped_cluster(3)
    world.pass_time(VOTER_STARTUP.us + 1)
    voter = world.members[2]
    voter.conditions.find = lambda actions: "a condition"
    world.members[1].propose()
    deliver(world, Prepare)
    voter.conditions.find = lambda actions: None
    voter.paxos.vote_if_possible()
    voter.store.sync()
    assert not pending_indexes(world, Promise, sender=2)


@pytest.mark.parametrize("is_offered", [False, True])
def test_proposal_can_be_withdrawn_only_until_voters_are_asked_to_accept_it(is_offered) -> None:
    world, proposal = bootstrapped_cluster(3), Proposal()
    proposer = world.members[1]
    topology = proposer.ring.topology
    proposer.paxos.propose(successor_of(topology, 1, list(topology.members)), proposal)
    deliver(world, Prepare)
    if is_offered:
        deliver(world, Promise)
    assert proposer.paxos.withdraw(proposal) != is_offered
    world.settle()
    assert (3 in world.chosen) == is_offered


def in_accept_phase(members: int) -> PaxosCluster:
    """Return a cluster of voters in which only member 1 has accepted its own proposal so far."""
    world = bootstrapped_cluster(members)
    world.members[1].propose()
    deliver(world, Prepare)
    deliver(world, Promise)
    return world


def test_topology_is_chosen_only_once_a_majority_has_accepted_it() -> None:
    world = in_accept_phase(3)
    deliver(world, Accept)
    assert 3 not in world.chosen
    deliver(world, Accepted, sender=2)
    assert 3 in world.chosen


def test_chosen_topology_is_spread_once_although_further_voters_accept_it() -> None:
    world, spread = in_accept_phase(3), []
    world.members[1].topology_sync.spread = lambda topology, others: spread.append(topology.epoch)
    world.settle()
    assert spread == [3]


def test_acceptances_of_an_abandoned_ballot_do_not_count_for_the_next() -> None:
    world = in_accept_phase(3)
    deliver(world, Accept)
    world.pass_time(BALLOT_TIMEOUT.us)
    world.members[1].propose()
    deliver(world, Accepted)
    assert 3 not in world.chosen


def test_voter_that_has_lost_its_promise_with_its_disk_accepts_nothing() -> None:
    world = in_accept_phase(3)
    world.replace_disk(2)
    world.gossip_all()
    deliver(world, Accept)
    assert [sender for sender, _, one in world.messages if isinstance(one, Accepted)] == [3]


@pytest.mark.parametrize(("disks", "needed"), [("12", 2), ("123", 2), ("1234", 3), ("12 ", 3)])
def test_quorum_is_a_majority_or_all_voters_while_a_disk_is_unknown(
    disks: str, needed: int
) -> None:
    topology = some_topology(len(disks), n=1, partitions=1)
    members = tuple(
        msgspec.structs.replace(member, disk=disk.strip())
        for member, disk in zip(topology.members, disks, strict=True)
    )
    voters = tuple(member.id for member in members)
    proposer = PaxosCluster(
        msgspec.structs.replace(topology, members=members, voters=voters)
    ).members[1]
    assert proposer.paxos.is_quorum(dict.fromkeys(voters[:needed]))
    assert not proposer.paxos.is_quorum(dict.fromkeys(voters[: needed - 1]))


@pytest.mark.parametrize("order", [(1, 2), (2, 1)])
def test_proposer_completes_the_accepted_topology_with_the_highest_ballot(order) -> None:
    world = bootstrapped_cluster(3)
    for proposer in (1, 2):  # Each has the promise of member 3, but accepts its topology alone.
        world.members[proposer].propose(voters=(proposer,))
        world.messages = [envelope for envelope in world.messages if envelope[1] == 3]
        deliver(world, Prepare)
        deliver(world, Promise)
        world.messages.clear()
    world.members[3].propose()
    while world.messages:
        world.deliver()
    for voter in order:
        world.members[voter].store.sync()
    world.settle()
    assert decode_topology(world.chosen[3]).voters == (2,)
