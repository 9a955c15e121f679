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

from kvorum.features.rebalancing import paxos
from kvorum.features.rebalancing.controller import RebalanceController
from kvorum.features.rebalancing.paxos import TopologyPaxos
from kvorum.features.rebalancing.transitions import successor_of
from kvorum.model.cluster.ring import Ring
from kvorum.model.cluster.topology import Topology, Word, decode_topology, encode_topology
from kvorum.model.keyspace import KEY_TOPOLOGY
from kvorum.protocol.timers import Timers
from kvorum.wire.messages.paxos import Accept, Ballot, PaxosMessage, Prepare, Promise
from tests.support.members import some_topology, with_entry


class Forked(AssertionError):
    """Two different topologies were chosen for the same epoch."""


class SmallStore:
    """A fake store whose writes become durable only when ``sync`` is called."""

    volatile = False
    writable = True
    clean_start = False

    def __init__(self, data: str, draw: Callable[[], int]) -> None:
        self.identity = SimpleNamespace(data=data)
        self.start_count = 0
        self.draw = draw
        self.durable: dict[bytes, bytes] = {}
        self.start()

    def start(self) -> None:
        """Restart the store, keeping only the durable writes."""
        self.start_count += 1
        self.nonce = self.draw().to_bytes(8, "big")
        self.kept = dict(self.durable)
        self.waiting: list[Callable[[], object]] = []

    def get(self, key: bytes) -> bytes | None:
        return self.kept.get(key)

    def put(self, key: bytes, value: bytes) -> None:
        self.kept[key] = value

    def then(self, call: Callable[[], object]) -> None:
        self.waiting.append(call)

    def sync(self) -> None:
        self.durable = dict(self.kept)
        waiting, self.waiting = self.waiting, []
        for call in waiting:
            call()


class Decider:
    """A fake node with the attributes that ``TopologyPaxos`` uses."""

    def __init__(self, world: "World", me: int, store: SmallStore) -> None:
        self.world, self.me, self.store = world, me, store
        self.env: Any = SimpleNamespace(now=world.now, wall=0, send=self._send, report=self._report)
        self.when_durable = store
        self.timers = Timers()
        self.topology_sync: Any = SimpleNamespace(epochs={}, spread=self._take)
        self.peer_ids: list[int] = []
        kept = store.get(KEY_TOPOLOGY)
        self.ring = Ring(decode_topology(kept) if kept else world.founding)
        self.decree = TopologyPaxos(self)

    def _send(self, member: int, message: PaxosMessage) -> None:
        self.world.messages.append((self.me, member, message))

    def _report(self, event: str, **detail: Any) -> None:
        self.world.refused.append(f"{event}: {detail}")

    def learn(self, topology: Topology) -> None:
        """Apply the topology if it is newer than the current one."""
        if topology.epoch > self.ring.epoch:
            self.store.put(KEY_TOPOLOGY, encode_topology(topology))
            self.ring.apply_topology(topology)
            self.decree.on_topology()

    def _take(self, topology: Topology, others: list[int]) -> None:
        self.world.note(encode_topology(topology))
        self.learn(topology)

    def propose(self, **changes: Any) -> None:
        """Propose the next topology, which records the members' current disks."""
        members = [
            msgspec.structs.replace(each, disk=self.world.members[each.id].decree.disk)
            for each in self.ring.topology.members
        ]
        made = successor_of(self.ring.topology, self.me, members)
        self.decree.propose(msgspec.structs.replace(made, **changes))


class World:
    """All members, and the messages in flight between them."""

    def __init__(self, founding: Topology, seed: int = 0) -> None:
        self.random = Random(seed)
        self.founding = founding
        self.first = encode_topology(founding)
        self.now = 0
        self.messages: list[tuple[int, int, PaxosMessage]] = []
        self.decided: dict[int, bytes] = {}
        self.refused: list[str] = []
        self.disks = 0
        self.members: dict[int, Decider] = {}
        for member in founding.members:
            self.replace_disk(member.id)

    def draw(self) -> int:
        return self.random.getrandbits(64)

    def replace_disk(self, member: int) -> None:
        """Start a member with an empty disk."""
        self.disks += 1
        self.members[member] = Decider(self, member, SmallStore(f"{self.disks:016x}", self.draw))

    def crash(self, member: int) -> None:
        """Restart a member, losing its unsynced writes."""
        store = self.members[member].store
        store.start()
        self.members[member] = Decider(self, member, store)

    def is_known_without(self, member: int) -> bool:
        """Return whether the newest topology is on the disk of another member."""
        newest = max(self.decided, default=1)
        return any(
            decode_topology(each.store.durable.get(KEY_TOPOLOGY, self.first)).epoch >= newest
            for each in self.members.values()
            if each.me != member
        )

    def note(self, document: bytes) -> None:
        epoch = decode_topology(document).epoch
        if self.decided.setdefault(epoch, document) != document:
            raise Forked(f"two topologies of epoch {epoch}")

    def deliver(self, at: int = 0) -> None:
        """Deliver one message."""
        sender, receiver, message = self.messages.pop(at)
        self.members[receiver].decree.on_message(sender, message)

    def gossip(self, one: int, other: int) -> None:
        """Pass the first member's topology to the second member."""
        teller, hearer = self.members[one], self.members[other]
        hearer.learn(teller.ring.topology)
        hearer.topology_sync.epochs[one] = teller.ring.epoch

    def gossip_all(self) -> None:
        for one in self.members:
            for other in self.members:
                if one != other:
                    self.gossip(one, other)

    def settle(self) -> None:
        """Deliver messages and sync disks until nothing is pending."""
        while self.messages or any(each.store.waiting for each in self.members.values()):
            while self.messages:
                self.deliver()
            for each in self.members.values():
                each.store.sync()

    def pass_time(self, microseconds: int) -> None:
        self.now += microseconds
        for each in self.members.values():
            each.env.now = self.now
            each.timers.fire(self.now)


# A deliberate bug, which is injected after each restart of a member.
Mistake = Callable[[World, int], None]


def founded(members: int, seed: int = 0, planner: int = 1) -> World:
    """Return a cluster that has agreed on its second topology, with the first members as voters."""
    world = World(some_topology(members, n=1, partitions=1), seed)
    world.gossip_all()
    world.members[planner].propose()
    world.settle()
    world.gossip_all()
    assert [each.ring.epoch for each in world.members.values()] == [2] * members
    return world


def live(world: World, steps: int, mistake: Mistake) -> None:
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
            else:
                world.crash(member)
            mistake(world, member)
            for other in ids:
                if other != member:
                    world.gossip(other, member)
        elif event < 0.40:
            world.members[member].store.sync()
        elif event < 0.42:
            world.pass_time(random.randrange(paxos.BALLOT_TIMEOUT_US))
        elif world.messages:
            at = random.randrange(len(world.messages))
            if event > 0.94:
                world.messages.pop(at)
            else:
                if event > 0.88:
                    world.messages.append(world.messages[at])
                world.deliver(at)


def forks(seeds: range, members: int, mistake: Mistake) -> int:
    """Return the number of seeds in which two topologies were chosen for one epoch."""
    found = 0
    for seed in seeds:
        world = founded(members, seed)
        try:
            live(world, 250, mistake)
        except Forked:
            found += 1
    return found


def nothing(world: World, member: int) -> None:
    """Inject no bug."""


def forget_vote(world: World, member: int) -> None:
    world.members[member].store.durable.pop(paxos.KEY_VOTE, None)
    world.crash(member)


@pytest.mark.parametrize("members", [2, 3])
def test_no_epoch_has_two_topologies_and_a_forgotten_vote_is_convicted(members: int) -> None:
    assert forks(range(40), members, nothing) == 0
    assert any(forks(range(seed, seed + 1), members, forget_vote) for seed in range(100))


def sent(world: World, kind: type[PaxosMessage], sender: int = 0) -> list[int]:
    """Return the indexes of the pending messages of this kind, in reverse order."""
    found = [
        at
        for at, (each, _, message) in enumerate(world.messages)
        if isinstance(message, kind) and sender in (0, each)
    ]
    return found[::-1]


def deliver(world: World, kind: type[PaxosMessage], sender: int = 0) -> None:
    """Deliver the pending messages of this kind, and then sync all disks."""
    for at in sent(world, kind, sender):
        world.deliver(at)
    for each in world.members.values():
        each.store.sync()


def test_a_new_disk_votes_only_after_a_topology_has_named_it() -> None:
    world = founded(3)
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


def test_a_lone_voter_with_a_new_disk_first_hears_the_others() -> None:
    world = founded(2)
    world.replace_disk(1)
    world.members[1].propose(planner=2)
    world.settle()
    assert world.members[1].ring.epoch == 1
    world.gossip(2, 1)
    assert world.members[1].ring.epoch == 2


def test_the_first_topology_is_succeeded_only_if_all_its_voters_accept() -> None:
    world = World(some_topology(3, n=1, partitions=1))
    world.gossip_all()
    world.members[1].propose()
    world.messages = [each for each in world.messages if each[1] != 3]
    world.settle()
    assert world.decided == {}


def test_voters_refuse_a_topology_that_forgets_who_may_have_records() -> None:
    world = founded(3)
    forgetful = with_entry(world.members[1].ring.topology, 0, fallbacks=())
    world.members[1].decree.propose(forgetful)
    world.settle()
    assert 3 not in world.decided
    assert "is no longer assigned to it" in world.refused[0]


def test_who_meets_another_topology_of_its_epoch_says_so_and_votes_no_more() -> None:
    world, other = founded(3), founded(3, planner=2)
    other.members[2].propose()
    _, _, foreign = other.messages[0]
    world.members[1].decree.on_message(2, foreign)
    world.members[1].decree.on_message(2, foreign)
    assert len(world.refused) == 1
    assert "topology_forked" in world.refused[0]
    world.members[3].propose()
    deliver(world, Prepare)
    assert 1 not in [sender for sender, _, message in world.messages]


@pytest.mark.parametrize("waits", [True, False])
def test_a_voter_that_leaves_before_the_next_ones_know_it_ends_all_decisions(waits: bool) -> None:
    world = founded(2)
    world.members[1].propose(voters=(2,))
    world.settle()
    if waits:
        world.gossip(1, 2)
    world.members[2].propose()
    world.messages = [each for each in world.messages if each[1] != 1]  # Member 1 has left.
    world.settle()
    assert (4 in world.decided) == waits


@pytest.mark.parametrize("refused", [False, True])
def test_who_has_left_stops_when_most_voters_have_that_on_their_disks(refused: bool) -> None:
    left: list[str] = []
    asked: list[int] = []
    env = SimpleNamespace(leave=left.append, send=lambda member, message: asked.append(member))
    handshakes = SimpleNamespace(left_behind_by={})
    node = SimpleNamespace(env=env, ring=SimpleNamespace(epoch=5), handshakes=handshakes)
    words = {1: Word(5), 2: Word(4)}
    planning: Any = SimpleNamespace(_core=node, reports=words, voters=(1, 2, 3), wake=lambda: None)
    RebalanceController._finish_leaving(planning)
    assert (left, asked) == ([], [1, 2, 3])
    if refused:  # The member cannot query a voter that rejects connections from former members.
        handshakes.left_behind_by[2] = None
    else:
        words[2] = Word(5)
    RebalanceController._finish_leaving(planning)
    assert len(left) == 1


def test_a_promise_that_names_an_accepted_topology_and_has_none_does_not_count() -> None:
    world = founded(3)
    world.members[1].propose()
    deliver(world, Prepare)
    for at in sent(world, Promise):
        sender, receiver, message = world.messages[at]
        assert isinstance(message, Promise)
        garbage = msgspec.structs.replace(message, accepted=Ballot(1, 2, b"other"))
        world.messages[at] = (sender, receiver, garbage)
    deliver(world, Promise)
    assert any("topology_refused" in each for each in world.refused)
    assert not sent(world, Accept)
