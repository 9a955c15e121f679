"""Tests that running nodes of a region that was declared lost stay fenced until an
operator acts.
"""

import msgspec
import pytest

from kvorum.errors import QUORUM_NOT_MET, SettingsInvalid
from kvorum.features.rebalancing.paxos import STARTUP_WAIT_US
from kvorum.features.rebalancing.transitions import recovered, successor_of
from kvorum.model.cluster.topology import PartitionEntry, decode_topology
from kvorum.model.keyspace import KEY_FENCED_BY
from kvorum.protocol.topology.sync import newest_topology
from kvorum.wire.messages import ControlRefused, Reject, TableCreate, TopologyAnswer, TopologyQuery
from kvorum.wire.messages.membership_changes import MemberChanged, RecoverQuery
from tests.support.fakes.recording import OneNode, Refusal
from tests.support.members import some_topology

SECOND = 1_000_000
REGIONS = ("eu", "us")
# Nodes a and c are in eu, and nodes b and d are in us.
TOPOLOGY = some_topology(4, n=2, regions=REGIONS)


class Four:
    """Two regions with two nodes each, and no connections between the nodes."""

    def __init__(self) -> None:
        self.a, self.b, self.c, self.d = self.all = [
            OneNode(member, topology=TOPOLOGY) for member in (1, 2, 3, 4)
        ]


@pytest.fixture
def four() -> Four:
    return Four()


def greet(one: OneNode, other: OneNode) -> bool:
    """Attempt a control handshake with ``other``, and return whether it succeeded."""
    answer = other.node.handshakes.on_hello(one.node.handshakes.hello(other.me, "control"))
    if isinstance(answer, Reject):
        one.node.on_reject(other.me, answer)
        one.sync()  # A topology from the rejection takes effect only after a sync.
        return False
    return one.node.handshakes.on_welcome(other.me, answer, one.env.now) == ""


def give_up(one: OneNode, region: str) -> None:
    # A node does not vote right after its start, because its disk may be outdated.
    one.advance(STARTUP_WAIT_US)
    one.question(RecoverQuery(1, [], [region]))
    while not one.client.payloads:  # Any remaining voters must first write the decision to disk.
        one.sync()
        one.advance(SECOND // 4)
    answer = one.client.message(MemberChanged)
    assert answer.epoch <= one.node.ring.epoch
    assert one.node.ring.topology.removals[-1] == region
    assert one.node.ring.topology.regions == (REGIONS[region == "eu"],)


def stands(one: OneNode) -> bool:
    return one.node.fencing.by is not None


def test_who_was_given_up_stands_still_and_keeps_everything(four: Four) -> None:
    a, b = four.a, four.b
    a.hold(b"alice")
    a.sync()
    give_up(b, "eu")
    before = dict(a.store.scan(b"", b"\xff", 10_000))
    assert not greet(a, b)
    a.advance(100 * SECOND)
    a.sync()
    after = dict(a.store.scan(b"", b"\xff", 10_000))
    assert decode_topology(after.pop(KEY_FENCED_BY)) == b.node.ring.topology
    assert after == before
    assert a.node.ring.topology == TOPOLOGY
    assert a.node.next_deadline() < 0, "nothing runs there any more"


def test_it_answers_only_with_the_reason_and_who_goes_on(four: Four) -> None:
    a, b = four.a, four.b
    give_up(b, "eu")
    greet(a, b)
    a.client.take()
    a.put()
    code, text = a.client.refused()
    assert code == QUORUM_NOT_MET
    assert "given up as lost by us at 2023-11-14 22:13 UTC. This node is fenced" in text
    assert "Connect to us at 127.0.0.1:7402, 127.0.0.1:7404" in text
    assert "recover" not in text, "applications are not told to run a destructive command"
    advice = "eu as a separate cluster instead, use kvorum topology recover --without-region us"
    assert advice in a.node.status(1).unwritable_reason
    a.get()
    assert a.client.outcome() == Refusal(code, text)
    assert a.answer_to(TableCreate(1, "carts"), ControlRefused).text == text
    assert a.answer_to(RecoverQuery(1, []), ControlRefused).text == text
    told = a.answer_to(TopologyQuery(2, 3), TopologyAnswer)
    assert decode_topology(told.document) == TOPOLOGY
    status = a.node.status(1)
    assert (status.writable, status.unwritable_reason) == (False, a.node.fencing.reason)


@pytest.mark.parametrize("clean", [True, False])
def test_a_restart_changes_nothing(four: Four, clean: bool) -> None:
    a, b = four.a, four.b
    give_up(b, "eu")
    greet(a, b)
    a.sync()
    a.restart(clean=clean)
    assert stands(a)
    a.put()
    assert "This node is fenced" in a.client.refused().text


@pytest.mark.parametrize("member", [4, 6])
def test_whom_only_the_other_side_has_let_in_is_told_to_join_anew(four: Four, member: int) -> None:
    """The surviving region may have assigned the same member id to another node."""
    let_in = some_topology(member, n=2, regions=REGIONS)
    *others, newcomer = let_in.members
    renamed = msgspec.structs.replace(newcomer, name="newcomer")
    one = OneNode(member, topology=msgspec.structs.replace(let_in, members=(*others, renamed)))
    give_up(four.b, "eu")
    assert not greet(one, four.b)
    one.put()
    assert "This node is fenced" in one.client.refused().text
    text = one.node.status(1).unwritable_reason
    assert text.startswith("given up as lost by us at 2023-11-14 22:13 UTC: eu. The surviving")
    assert "Join this node again with an empty data directory" in text
    one.restart()
    assert stands(one)


def test_its_region_hears_of_it_from_the_first_that_knows(four: Four) -> None:
    a, b, c = four.a, four.b, four.c
    give_up(b, "eu")
    greet(a, b)
    assert not greet(c, a)
    assert stands(c)
    assert not greet(c, a)


def test_the_same_command_brings_it_back_and_then_there_are_two_clusters(four: Four) -> None:
    a, b, c, d = four.all
    give_up(b, "eu")
    for one in (a, c):
        greet(one, b)
    give_up(a, "us")
    assert not stands(a)
    assert a.store.get(KEY_FENCED_BY) is None
    assert not greet(c, a), "it has yet to put the new topology in force"
    assert not stands(c)
    assert greet(c, a)
    assert not greet(d, b)
    assert greet(d, b)
    for one, other in ((a, b), (b, a), (c, d), (d, c)):
        assert not greet(one, other)
        assert not stands(one)
    a.put(w=1, durability=0)
    a.client.stored()


def test_a_node_that_hears_the_other_side_first_goes_on_with_its_own_region(four: Four) -> None:
    a, b, c = four.a, four.b, four.c
    give_up(a, "us")
    give_up(b, "eu")
    greet(c, b)
    assert stands(c)
    assert not greet(a, c), "the caller cannot tell it"
    assert not greet(c, a), "so it asks itself"
    assert not stands(c)
    assert greet(c, a)


def test_connections_end_when_regions_are_given_up(four: Four) -> None:
    """A connection is valid only between nodes that agree on which regions were declared lost."""
    a, b = four.a, four.b
    ended: list[int] = []
    a.node.close_inbound = lambda: ended.append(a.me)
    a.connect(3)
    give_up(b, "eu")
    greet(a, b)
    a.advance(0)
    assert sorted(a.env.dropped) == [2, 3, 4]
    assert ended == [1]


def test_an_old_disk_of_the_other_side_is_refused(four: Four) -> None:
    """Both sides assign the same ids to new nodes, so only the stored topology reveals the side."""
    a, b = four.a, four.b
    give_up(a, "us")
    give_up(b, "eu")
    with pytest.raises(SettingsInvalid, match="to the region us, which was given up as lost"):
        newest_topology(b.store, a.node.ring.topology)
    assert newest_topology(a.store, TOPOLOGY) == a.node.ring.topology
    assert newest_topology(four.c.store, a.node.ring.topology) == a.node.ring.topology


def test_who_has_left_just_stops(four: Four) -> None:
    """The members that would confirm the node's departure are fenced themselves."""
    a = four.a
    members = [each for each in TOPOLOGY.members if each.id != a.me]
    entry = PartitionEntry((3,), fallbacks=())
    entries = tuple([entry if 1 in each.owners else each for each in TOPOLOGY.partitions])
    a.learn(successor_of(TOPOLOGY, 3, members, entries))
    lost = [
        msgspec.structs.replace(each, state="lost" * (each.region == "eu"))
        for each in TOPOLOGY.members
    ]
    a.learn(recovered(TOPOLOGY, 2, lost))
    assert not stands(a)
    assert a.env.stopped == ["it has left the cluster"]
