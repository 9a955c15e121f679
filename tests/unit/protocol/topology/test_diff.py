"""Tests topology diffs, and the fallback to full documents for members that cannot use a diff."""

from itertools import combinations

import msgspec
import pytest

from kvorum.base.thresholds import DIFF_BASES_MAX
from kvorum.features.rebalancing.transitions import recovered, successor_of
from kvorum.model.cluster.topology import Member, Topology, TopologyInvalid, encode_topology
from kvorum.model.cluster.topology_history import with_note
from kvorum.protocol.topology.diff import apply_change, make_change
from kvorum.wire.messages.gossip import (
    Probe,
    PushPull,
    PushPullResponse,
    TopologyDelta,
    TopologyPull,
    TopologyPush,
)
from tests.support.fakes.membership import news_of
from tests.support.fakes.recording import OneNode
from tests.support.members import next_epoch, some_topology, with_entry


def some_epochs() -> list[Topology]:
    """Return the topologies of a cluster in which a member joins, a partition moves, and so on."""
    founding = some_topology(4, 3)
    joined = successor_of(founding, 1, [*founding.members, Member(9, "i", "10.0.0.9", 7401)])
    filled = with_entry(joined, 5, owners=(1, 2, 3), next_owners=(1, 2, 9), fallbacks=(4,))
    turned = with_entry(filled, 5, owners=(1, 2, 9), next_owners=(), last_owners=(1, 2, 3))
    settled = with_entry(turned, 5, last_owners=(), keepers=(3,))
    leaving = [msgspec.structs.replace(member, state="lost") for member in settled.members[-1:]]
    lost = successor_of(settled, 2, [*settled.members[:-1], *leaving])
    without = with_entry(lost, 5, owners=(1, 2, 4), fallbacks=(), keepers=())
    gone = successor_of(without, 1)
    rescued = recovered(gone, 3, gone.members)
    epochs = [founding]
    for epoch in (joined, filled, turned, settled, lost, without, gone, rescued):
        noted = with_note(epochs[-1], epoch, 1_700_000_000_000_000 + len(epochs))
        epochs.append(noted)
    return epochs


def test_topology_diff_transforms_any_topology_into_any_later_one() -> None:
    for before, after in combinations(some_epochs(), 2):
        change = make_change(before.epoch, before.members, after)
        assert apply_change(before, change) == after


def test_topology_diff_with_wrong_base_or_invalid_partition_is_rejected() -> None:
    founding, joined, filled, *_ = some_epochs()
    change = make_change(joined.epoch, joined.members, filled)
    other = with_entry(founding, 7, owners=(4, 1, 2), fallbacks=())
    for before in (founding, other):
        with pytest.raises(TopologyInvalid, match="based on a different topology"):
            apply_change(before, change)
    change.entries[0].partition_gaps[0] = 1 << 20
    with pytest.raises(TopologyInvalid, match="there is no partition"):
        apply_change(joined, change)


# Sending diffs between nodes.


def node_at(topology: Topology) -> OneNode:
    return OneNode(topology=topology, adopts=False)


def test_full_topology_is_sent_only_to_members_that_cannot_use_a_diff() -> None:
    first = next_epoch(some_topology(4, 3))
    epochs = [first]
    for _ in range(DIFF_BASES_MAX.value + 1):
        epochs.append(next_epoch(epochs[-1]))
    new = node_at(first)
    new.learn(*epochs[1:])
    late, latest = epochs[1].epoch, epochs[-1].epoch
    assert isinstance(new.node.topology_sync.topology_since(late), TopologyDelta)
    for epoch in (late - 1, 0):
        assert new.node.topology_sync.topology_since(epoch) == TopologyPush(
            encode_topology(epochs[-1])
        )
    request = PushPull(1, msgspec.structs.replace(news_of(2), topology_epoch=latest - 1))
    response = new.node.on_control(2, request)
    assert isinstance(response, PushPullResponse)
    assert response.change
    assert not response.document


def test_member_at_an_epoch_that_the_sender_has_skipped_gets_a_diff() -> None:
    _, joined, filled, turned, settled, *_ = some_epochs()
    sender, receiver = node_at(joined), node_at(joined)
    sender.learn(settled)
    receiver.learn(filled, turned)
    change = sender.node.topology_sync.topology_since(turned.epoch)
    assert isinstance(change, TopologyDelta)
    assert receiver.node.on_control(2, change) is None
    assert receiver.node.topology_sync.newest == settled


def test_node_without_the_base_of_a_diff_requests_the_missing_topology() -> None:
    _, joined, filled, turned, settled, *_ = some_epochs()
    last = with_entry(settled, 6, owners=(4, 1, 2), fallbacks=())
    sender, outdated, forked = node_at(joined), node_at(joined), node_at(joined)
    sender.learn(filled, turned, settled, last)
    forked.learn(with_entry(joined, 7, owners=(4, 1, 2), fallbacks=()))
    change = sender.node.topology_sync.topology_since(settled.epoch)
    wanted = outdated.node.on_control(2, change)
    assert wanted == TopologyPull(joined.epoch)
    response = sender.node.on_control(2, wanted)
    assert isinstance(response, TopologyDelta)
    assert outdated.node.on_control(2, response) is None

    since = sender.node.topology_sync.topology_since(filled.epoch)
    wanted = forked.node.on_control(2, PushPullResponse(1, news_of(2), b"", since))
    assert wanted == TopologyPull(0), "the node has a different topology for that epoch"
    response = sender.node.on_control(2, wanted)
    assert isinstance(response, TopologyPush)
    assert forked.node.on_control(2, response) is None
    for harness in (outdated, forked):
        assert harness.node.ring.topology == last
        assert harness.node.on_control(2, change) is None, "a diff that is not newer is ignored"


def test_node_fetches_the_topology_when_gossip_mentions_a_newer_epoch() -> None:
    _, joined, filled, *_ = some_epochs()
    harness = node_at(joined)
    harness.env.sent.clear()
    news = msgspec.structs.replace(
        news_of(2), topology_epoch=filled.epoch, tables_version=harness.node.tables.version
    )
    harness.node.on_control(2, Probe(1, 0, news))
    assert [type(message) for _, message in harness.env.sent] == [TopologyPull]
