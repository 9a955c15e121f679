"""Tests how changes of member state affect connections, and how new topologies are accepted."""

import msgspec

from kvorum.model.cluster.member_status import MemberState
from kvorum.model.cluster.topology import encode_topology
from kvorum.protocol.members.membership import SHUTDOWN_NOTICES_MAX
from kvorum.wire.batch_client import UNRESPONSIVE_AFTER_US
from kvorum.wire.messages.gossip import Probe, TopologyPush
from tests.support.fakes.membership import OneMember, word_of
from tests.support.fakes.recording import OneNode


def test_the_connections_to_a_member_that_is_dead_are_made_anew() -> None:
    one = OneMember()
    one.learn(word_of(3, state=MemberState.DEAD, by=2))
    assert one.env.dropped == [3]
    one.learn(word_of(3, state=MemberState.LEFT))
    assert one.env.dropped == [3], "once"


def test_whoever_answers_us_keeps_its_connections_and_is_told_of_the_rumour() -> None:
    one = OneMember()
    link = one.env.links[3]
    link.open(one.env.now)
    one.env.now += UNRESPONSIVE_AFTER_US - 1
    one.learn(word_of(3, state=MemberState.DEAD, by=2))
    assert one.env.dropped == []
    (told,) = [probe for to, probe in one.sent(Probe) if to == 3]
    assert word_of(3, state=MemberState.DEAD, by=2) in told.gossip.statuses


def test_a_member_that_comes_back_hears_at_once_what_is_believed_of_it() -> None:
    one = OneMember()
    dead = word_of(3, state=MemberState.DEAD, by=2)
    one.learn(dead)
    one.env.sent.clear()
    one.membership.on_control_open(3)
    (probe,) = [probe for to, probe in one.sent(Probe) if to == 3]
    assert dead in probe.gossip.statuses


def test_a_node_that_stops_says_so_to_some_others_once() -> None:
    one = OneMember(members=30)
    one.membership.leave()
    told = one.sent(Probe)
    assert len(told) == SHUTDOWN_NOTICES_MAX
    assert {probe.gossip.sender_status.state for _, probe in told} == {MemberState.LEFT}
    one.membership.leave()
    assert one.sent(Probe) == []


def test_a_newer_topology_is_kept_passed_on_and_reported() -> None:
    one = OneNode()
    newer = msgspec.structs.replace(one.topology, epoch=one.topology.epoch + 1)
    one.learn(newer)
    assert "topology_learned" in one.env.events
    assert one.node.topology_sync.newest == newer
    assert one.ring.epoch == one.topology.epoch, "this node goes on as it was started"


def test_a_topology_that_is_older_foreign_or_none_is_not_taken() -> None:
    one = OneNode()
    same = encode_topology(one.topology)
    foreign = msgspec.structs.replace(one.topology, epoch=9, cluster_id=b"another!")
    for document in (same, encode_topology(foreign), b"nonsense"):
        one.node.on_control(2, TopologyPush(document))
    assert one.node.topology_sync.newest == one.topology
    assert one.env.events == ["topology_refused"]
