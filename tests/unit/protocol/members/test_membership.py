"""Tests how changes of member state affect connections, and how new topologies are accepted."""

import msgspec

from kvorum.model.cluster.member_status import MemberState
from kvorum.model.cluster.topology import encode_topology
from kvorum.protocol.members.membership import SHUTDOWN_NOTICES_MAX
from kvorum.wire.batch_client import UNRESPONSIVE_AFTER_US
from kvorum.wire.messages.gossip import Probe, TopologyPush
from tests.support.fakes.membership import OneMember, initial_belief
from tests.support.fakes.recording import OneNode


def test_connections_to_a_dead_member_are_reset_once() -> None:
    one = OneMember()
    one.learn(initial_belief(3, state=MemberState.DEAD, by=2))
    assert one.env.dropped == [3]
    one.learn(initial_belief(3, state=MemberState.LEFT))
    assert one.env.dropped == [3], "once"


def test_responsive_member_reported_dead_stays_connected_and_is_notified() -> None:
    one = OneMember()
    link = one.env.links[3]
    link.open(one.env.now)
    one.env.now += UNRESPONSIVE_AFTER_US - 1
    one.learn(initial_belief(3, state=MemberState.DEAD, by=2))
    assert one.env.dropped == []
    (sent_probe,) = [probe for to, probe in one.sent(Probe) if to == 3]
    assert initial_belief(3, state=MemberState.DEAD, by=2) in sent_probe.gossip.statuses


def test_reconnecting_member_is_told_immediately_that_it_was_declared_dead() -> None:
    one = OneMember()
    dead = initial_belief(3, state=MemberState.DEAD, by=2)
    one.learn(dead)
    one.env.sent.clear()
    one.membership.on_control_open(3)
    (probe,) = [probe for to, probe in one.sent(Probe) if to == 3]
    assert dead in probe.gossip.statuses


def test_stopping_node_notifies_a_limited_number_of_members_once() -> None:
    one = OneMember(members=30)
    one.membership.leave()
    notices = one.sent(Probe)
    assert len(notices) == SHUTDOWN_NOTICES_MAX
    assert {probe.gossip.sender_status.state for _, probe in notices} == {MemberState.LEFT}
    one.membership.leave()
    assert one.sent(Probe) == []


def test_newer_topology_is_recorded_and_logged() -> None:
    one = OneNode()
    newer = msgspec.structs.replace(one.topology, epoch=one.topology.epoch + 1)
    one.learn(newer)
    assert "topology_learned" in one.env.events
    assert one.node.topology_sync.newest == newer
    assert one.ring.epoch == one.topology.epoch, "this node goes on as it was started"


def test_unchanged_foreign_or_malformed_topology_is_ignored() -> None:
    one = OneNode()
    same = encode_topology(one.topology)
    foreign = msgspec.structs.replace(one.topology, epoch=9, cluster_id=b"another!")
    for document in (same, encode_topology(foreign), b"nonsense"):
        one.node.on_control(2, TopologyPush(document))
    assert one.node.topology_sync.newest == one.topology
    assert one.env.events == ["topology_refused"]
