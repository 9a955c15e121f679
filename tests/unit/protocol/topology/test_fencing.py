"""Tests that running nodes of a region that was declared lost stay fenced until an
operator acts.
"""

import msgspec
import pytest

from kvorum.base.durations import VOTER_STARTUP
from kvorum.errors import QUORUM_NOT_MET, SettingsInvalid
from kvorum.features.rebalancing.transitions import recovered, successor_of
from kvorum.model.cluster.topology import PartitionEntry, decode_topology
from kvorum.model.keyspace import KEY_FENCED_BY
from kvorum.protocol.topology.sync import newest_topology
from kvorum.wire.messages import ControlRefused, Reject, TableCreate, TopologyAnswer, TopologyQuery
from kvorum.wire.messages.membership_changes import MemberChanged, RecoverQuery
from tests.support.fakes.recording import OneNode, Refusal
from tests.support.members import some_topology
from tests.support.mentions import assert_mentions

SECOND = 1_000_000
REGIONS = ("eu", "us")
# Nodes a and c are in eu, and nodes b and d are in us.
TOPOLOGY = some_topology(4, n=2, regions=REGIONS)


class FourNodes:
    """Two regions with two nodes each, and no connections between the nodes."""

    def __init__(self) -> None:
        self.a, self.b, self.c, self.d = self.all = [
            OneNode(member, topology=TOPOLOGY) for member in (1, 2, 3, 4)
        ]


@pytest.fixture
def four() -> FourNodes:
    return FourNodes()


def try_handshake(harness: OneNode, other: OneNode) -> bool:
    """Attempt a control handshake with ``other``, and return whether it succeeded."""
    response = other.node.handshakes.on_hello(harness.node.handshakes.hello(other.me, "control"))
    if isinstance(response, Reject):
        harness.node.on_reject(other.me, response)
        harness.sync()  # A topology from the rejection takes effect only after a sync.
        return False
    return harness.node.handshakes.on_welcome(other.me, response, harness.env.now) is None


def declare_lost(harness: OneNode, region: str) -> None:
    # A node does not vote right after its start, because its disk may be outdated.
    harness.advance(VOTER_STARTUP.us)
    harness.question(RecoverQuery(1, [], [region]))
    while (
        not harness.client.payloads
    ):  # Any remaining voters must first write the decision to disk.
        harness.sync()
        harness.advance(SECOND // 4)
    response = harness.client.message(MemberChanged)
    assert response.epoch <= harness.node.ring.epoch
    assert harness.node.ring.topology.removals[-1] == region
    assert harness.node.ring.topology.regions == (REGIONS[region == "eu"],)


def is_fenced(harness: OneNode) -> bool:
    return harness.node.fencing.by is not None


def test_node_of_lost_region_is_fenced_and_keeps_its_data(four: FourNodes) -> None:
    a, b = four.a, four.b
    a.hold(b"alice")
    a.sync()
    declare_lost(b, "eu")
    before = dict(a.store.scan(b"", b"\xff", 10_000))
    assert not try_handshake(a, b)
    a.advance(100 * SECOND)
    a.sync()
    after = dict(a.store.scan(b"", b"\xff", 10_000))
    assert decode_topology(after.pop(KEY_FENCED_BY)) == b.node.ring.topology
    assert after == before
    assert a.node.ring.topology == TOPOLOGY
    assert a.node.next_deadline() < 0, "a fenced node runs no timers"


def test_fenced_node_refuses_requests_and_points_to_the_surviving_region(four: FourNodes) -> None:
    a, b = four.a, four.b
    declare_lost(b, "eu")
    try_handshake(a, b)
    a.client.take()
    a.put()
    code, text = a.client.refused()
    assert code == QUORUM_NOT_MET
    assert_mentions(text, "lost by us", "2023-11-14 22:13 UTC", "fenced")
    assert "Connect to us at 127.0.0.1:7402, 127.0.0.1:7404" in text
    assert "recover" not in text, "applications are not told to run a destructive command"
    advice = ("eu", "separate cluster", "kvorum region split eu")
    assert_mentions(a.node.status(1).unwritable_reason, *advice)
    a.get()
    assert a.client.outcome() == Refusal(code, text)
    assert a.answer_to(TableCreate(1, "carts"), ControlRefused).text == text
    assert a.answer_to(RecoverQuery(1, []), ControlRefused).text == text
    response = a.answer_to(TopologyQuery(2, 3), TopologyAnswer)
    assert decode_topology(response.document) == TOPOLOGY
    status = a.node.status(1)
    assert (status.writable, status.unwritable_reason) == (False, str(a.node.fencing.reason))


@pytest.mark.parametrize("clean", [True, False])
def test_node_stays_fenced_after_a_restart(four: FourNodes, clean: bool) -> None:
    a, b = four.a, four.b
    declare_lost(b, "eu")
    try_handshake(a, b)
    a.sync()
    a.restart(clean=clean)
    assert is_fenced(a)
    a.put()
    assert "This node is fenced" in a.client.refused().text


@pytest.mark.parametrize("member", [4, 6])
def test_node_that_joined_only_the_lost_region_is_told_to_rejoin(
    four: FourNodes, member: int
) -> None:
    """The surviving region may have assigned the same member id to another node."""
    extended = some_topology(member, n=2, regions=REGIONS)
    *others, newcomer = extended.members
    renamed = msgspec.structs.replace(newcomer, name="newcomer")
    harness = OneNode(
        member, topology=msgspec.structs.replace(extended, members=(*others, renamed))
    )
    declare_lost(four.b, "eu")
    assert not try_handshake(harness, four.b)
    harness.put()
    assert "This node is fenced" in harness.client.refused().text
    text = harness.node.status(1).unwritable_reason
    assert_mentions(text, "lost by us", "2023-11-14 22:13 UTC: eu", "Join", "empty data directory")
    harness.restart()
    assert is_fenced(harness)


def test_fencing_spreads_between_nodes_of_the_lost_region(four: FourNodes) -> None:
    a, b, c = four.a, four.b, four.c
    declare_lost(b, "eu")
    try_handshake(a, b)
    assert not try_handshake(c, a)
    assert is_fenced(c)
    assert not try_handshake(c, a)


def test_declaring_the_other_region_lost_lifts_fencing_and_splits_the_cluster(
    four: FourNodes,
) -> None:
    a, b, c, d = four.all
    declare_lost(b, "eu")
    for harness in (a, c):
        try_handshake(harness, b)
    declare_lost(a, "us")
    assert not is_fenced(a)
    assert a.store.get(KEY_FENCED_BY) is None
    assert not try_handshake(c, a), "c has not applied the new topology yet"
    assert not is_fenced(c)
    assert try_handshake(c, a)
    assert not try_handshake(d, b)
    assert try_handshake(d, b)
    for harness, other in ((a, b), (b, a), (c, d), (d, c)):
        assert not try_handshake(harness, other)
        assert not is_fenced(harness)
    a.put(w=1, durability=0)
    a.client.stored()


def test_after_a_split_brain_a_fenced_node_rejoins_its_own_region(
    four: FourNodes,
) -> None:
    a, b, c = four.a, four.b, four.c
    declare_lost(a, "us")
    declare_lost(b, "eu")
    try_handshake(c, b)
    assert is_fenced(c)
    assert not try_handshake(a, c), "c learns nothing from an inbound handshake"
    assert not try_handshake(c, a), "c learns the topology from its own handshake"
    assert not is_fenced(c)
    assert try_handshake(c, a)


def test_fenced_node_closes_all_its_connections(four: FourNodes) -> None:
    """A connection is valid only between nodes that agree on which regions were declared lost."""
    a, b = four.a, four.b
    ended: list[int] = []
    a.node.close_inbound = lambda: ended.append(a.me)
    a.connect(3)
    declare_lost(b, "eu")
    try_handshake(a, b)
    a.advance(0)
    assert sorted(a.env.dropped) == [2, 3, 4]
    assert ended == [1]


def test_data_directory_from_the_other_side_of_a_split_is_refused(four: FourNodes) -> None:
    """Both sides assign the same ids to new nodes, so only the stored topology reveals the side."""
    a, b = four.a, four.b
    declare_lost(a, "us")
    declare_lost(b, "eu")
    with pytest.raises(SettingsInvalid, match=r"region us\b.* lost"):
        newest_topology(b.store, a.node.ring.topology)
    assert newest_topology(a.store, TOPOLOGY) == a.node.ring.topology
    assert newest_topology(four.c.store, a.node.ring.topology) == a.node.ring.topology


def test_node_that_has_left_the_cluster_stops_instead_of_being_fenced(four: FourNodes) -> None:
    """The members that would confirm the node's departure are fenced themselves."""
    a = four.a
    members = [item for item in TOPOLOGY.members if item.id != a.me]
    entry = PartitionEntry((3,), fallbacks=())
    entries = tuple([entry if 1 in item.owners else item for item in TOPOLOGY.partitions])
    a.learn(successor_of(TOPOLOGY, 3, members, entries))
    lost = [
        msgspec.structs.replace(item, state="lost" * (item.region == "eu"))
        for item in TOPOLOGY.members
    ]
    a.learn(recovered(TOPOLOGY, 2, lost))
    assert not is_fenced(a)
    assert a.env.stopped == ["it has left the cluster"]
