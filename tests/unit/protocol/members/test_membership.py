"""Tests how changes of member state affect connections, and how new topologies are accepted."""

import msgspec

from kvorum.base.durations import UNRESPONSIVE_AFTER
from kvorum.model.cluster.member_status import MemberState
from kvorum.model.cluster.topology import encode_topology
from kvorum.protocol.members.membership import SHUTDOWN_NOTICES_MAX
from kvorum.wire.messages.gossip import Probe, TopologyPush
from tests.support.fakes.membership import OneMember, initial_belief
from tests.support.fakes.recording import OneNode


def test_connections_to_a_dead_member_are_reset_once() -> None:
    harness = OneMember()
    harness.learn(initial_belief(3, state=MemberState.DEAD, by=2))
    assert harness.env.dropped == [3]
    harness.learn(initial_belief(3, state=MemberState.LEFT))
    assert harness.env.dropped == [3], "this happens only once"


def test_responsive_member_stays_connected_when_others_report_it_dead() -> None:
    harness = OneMember()
    link = harness.env.links[3]
    link.open(harness.env.now)
    harness.env.now += UNRESPONSIVE_AFTER.us - 1
    harness.learn(initial_belief(3, state=MemberState.DEAD, by=2))
    assert harness.env.dropped == []
    (sent_probe,) = [probe for to, probe in harness.sent(Probe) if to == 3]
    assert initial_belief(3, state=MemberState.DEAD, by=2) in sent_probe.gossip.statuses


def test_reconnecting_member_is_told_immediately_that_it_was_declared_dead() -> None:
    harness = OneMember()
    dead = initial_belief(3, state=MemberState.DEAD, by=2)
    harness.learn(dead)
    harness.env.sent.clear()
    harness.membership.on_control_open(3)
    (probe,) = [probe for to, probe in harness.sent(Probe) if to == 3]
    assert dead in probe.gossip.statuses


def test_stopping_node_notifies_a_limited_number_of_members_once() -> None:
    harness = OneMember(members=30)
    harness.membership.leave()
    notices = harness.sent(Probe)
    assert len(notices) == SHUTDOWN_NOTICES_MAX
    assert {probe.gossip.sender_status.state for _, probe in notices} == {MemberState.LEFT}
    harness.membership.leave()
    assert harness.sent(Probe) == []


def test_newer_topology_is_recorded_and_logged() -> None:
    harness = OneNode()
    newer = msgspec.structs.replace(harness.topology, epoch=harness.topology.epoch + 1)
    harness.learn(newer)
    assert "topology_learned" in harness.env.events
    assert harness.node.topology_sync.newest == newer
    assert harness.ring.epoch == harness.topology.epoch, "the topology is not applied yet"


def test_topology_is_ignored_unless_it_is_new_and_valid_for_this_cluster() -> None:
    harness = OneNode()
    same = encode_topology(harness.topology)
    foreign = msgspec.structs.replace(harness.topology, epoch=9, cluster_id=b"another!")
    for document in (same, encode_topology(foreign), b"nonsense"):
        harness.node.on_control(2, TopologyPush(document))
    assert harness.node.topology_sync.newest == harness.topology
    assert harness.env.events == ["topology_refused"]
