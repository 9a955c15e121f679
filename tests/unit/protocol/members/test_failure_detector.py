"""Tests the SWIM failure detector: probe rounds, indirect probes, suspicion and refutation."""

import pytest

from kvorum.model.cluster.member_status import MemberState
from kvorum.protocol.members.failure_detector import CONFIRMATIONS, HEALTH_MAX
from kvorum.wire.messages.gossip import Probe, ProbeAck, ProbeNack, ProbeRelayed, ProbeRequest
from tests.support.fakes.membership import OneMember, initial_belief, news_of

SECOND = 1_000_000


def ack(harness: OneMember, member: int, probe: Probe) -> None:
    harness.hear(member, ProbeAck(probe.number, probe.sent_at, harness.env.wall, news_of(member)))


def test_traffic_on_the_data_link_counts_as_a_probe_ack() -> None:
    harness = OneMember()
    target, _ = harness.next_probe()
    harness.env.links[target].last_response_at = harness.env.now + 1
    harness.advance(harness.round)
    assert harness.state(target) == MemberState.ALIVE


def test_failed_probe_is_ignored_if_the_member_refuted_suspicion_in_the_meantime() -> None:
    harness = OneMember()
    target, _ = harness.next_probe()
    other = 2 if target != 2 else 3
    harness.learn(initial_belief(target, incarnation=2), teller=other)
    harness.advance(harness.round)
    assert harness.env.counters.probes_failed == 1
    assert harness.state(target) == MemberState.ALIVE


def test_member_is_suspected_if_no_direct_or_indirect_probe_can_be_sent() -> None:
    harness = OneMember()
    harness.env.unreachable = dict.fromkeys([2, 3, 4, 5])
    deadline = harness.timers.next_deadline()
    harness.advance(deadline - harness.env.now)
    harness.env.unreachable.clear()
    harness.advance(harness.round)
    assert harness.env.counters.suspicions == 1
    assert harness.detector.health == 1, "no indirect probe could be sent"


def test_member_is_probed_early_after_its_connection_is_lost() -> None:
    harness = OneMember(members=30)
    harness.detector.probe_soon(17)
    target, probe = harness.next_probe()
    assert target == 17
    ack(harness, target, probe)
    harness.detector.probe_soon(17)
    harness.detector.probe_soon(18)
    prioritized = []
    for _ in range(4):
        target, probe = harness.next_probe()
        ack(harness, target, probe)
        prioritized.append(target in (17, 18))
    assert prioritized == [False, True, False, True], "early and regular probes alternate"


def test_confirmations_by_other_members_shorten_the_suspicion_timeout() -> None:
    harness = OneMember(members=8)
    timeouts = [harness.detector.suspicion_timeout(count) for count in range(CONFIRMATIONS + 1)]
    assert timeouts == sorted(timeouts, reverse=True)
    assert timeouts[0] == harness.config.suspicion_max_factor * timeouts[-1]
    harness.learn(initial_belief(3, state=MemberState.SUSPECT, by=2))
    began = harness.env.now
    for by in (4, 5, 5, 2, 6, 7):
        harness.learn(initial_belief(3, state=MemberState.SUSPECT, by=by))
    while harness.state(3) == MemberState.SUSPECT and harness.env.now < began + timeouts[0]:
        harness.advance(10_000)
        harness.learn(teller=2)
    assert harness.env.now - began == pytest.approx(timeouts[-1], abs=10_000)


def test_suspicion_timeout_needs_no_confirmations_in_a_three_node_cluster() -> None:
    harness = OneMember(members=3)
    assert harness.detector.suspicion_timeout(0) == harness.detector.suspicion_timeout(
        CONFIRMATIONS
    )


def test_isolated_node_declares_no_member_dead() -> None:
    """Otherwise an isolated node would rejoin and spread the claim that all others are dead."""
    harness = OneMember()
    for _ in range(20):
        harness.advance(10 * SECOND)
    assert {harness.state(member) for member in (2, 3, 4, 5)} == {MemberState.SUSPECT}
    assert harness.detector.health == HEALTH_MAX
    harness.learn(teller=2)
    for _ in range(20):
        harness.advance(SECOND)
        harness.learn(teller=2)
    assert [harness.state(member) for member in (3, 4, 5)] == [MemberState.DEAD] * 3


def test_node_that_was_paused_during_a_probe_suspects_no_peer() -> None:
    harness = OneMember()
    harness.next_probe()
    harness.hang(30 * SECOND)
    assert harness.env.counters.suspicions == 0
    assert harness.detector.health == 1


def test_poor_local_health_lengthens_probe_interval_and_timeout() -> None:
    harness = OneMember(members=20)
    for _ in range(3):
        harness.next_probe()
        harness.advance(harness.timeout * (1 + harness.detector.health))
        assert len(harness.sent(ProbeRequest)) == 3
    target, probe = harness.next_probe()
    assert harness.detector.health == HEALTH_MAX, "neither acks nor nacks came"
    began = harness.env.now
    harness.advance(harness.timeout * (1 + HEALTH_MAX) - 1)
    assert harness.env.sent == []
    ack(harness, target, probe)
    harness.next_probe()
    assert harness.env.now - began == harness.round * (1 + HEALTH_MAX)
    assert harness.detector.health == HEALTH_MAX - 1


def test_indirect_probe_reports_a_timeout_and_still_relays_a_late_ack() -> None:
    harness = OneMember()
    harness.hear(2, ProbeRequest(77, 3, news_of(2)))
    probe = next(message for to, message in harness.sent(Probe) if to == 3)
    harness.advance(harness.timeout * 8 // 10)
    assert harness.sent(ProbeNack) == [(2, ProbeNack(77))]
    ack(harness, 3, probe)
    assert [(to, message.number) for to, message in harness.sent(ProbeRelayed)] == [(2, 77)]
    harness.hear(2, ProbeRequest(78, 3, news_of(2)))
    forgotten = next(message for to, message in harness.sent(Probe) if to == 3)
    harness.advance(10 * SECOND)
    harness.env.sent.clear()
    ack(harness, 3, forgotten)
    assert harness.sent(ProbeRelayed) == []


def test_dead_members_are_probed_outside_the_regular_rounds() -> None:
    harness = OneMember()
    harness.learn(
        initial_belief(3, state=MemberState.DEAD), initial_belief(4, state=MemberState.LEFT)
    )
    harness.env.sent.clear()
    probed_dead: list[int] = []
    for _ in range(4):
        harness.advance(harness.timers.next_deadline() - harness.env.now)
        probes = harness.sent(Probe)
        probed_dead += [to for to, _ in probes if to in (3, 4)]
        for to, probe in probes:
            assert to in (2, 3, 4, 5)
            if to in (2, 5):
                ack(harness, to, probe)
    assert set(probed_dead) == {3, 4}
    assert harness.env.counters.probes_failed == 0


def test_node_in_large_cluster_probes_only_its_neighbors() -> None:
    harness = OneMember(members=30)
    harness.env.on_demand = dict.fromkeys(range(6, 31))
    harness.detector.on_topology()
    harness.detector.probe_soon(17)
    probed = []
    for _ in range(8):
        target, probe = harness.next_probe()
        ack(harness, target, probe)
        probed.append(target)
    assert sorted(probed) == [2, 2, 3, 3, 4, 4, 5, 5]


def test_node_stops_probing_after_it_leaves_the_cluster() -> None:
    harness = OneMember(members=30)
    harness.next_probe()
    harness.env.on_demand = dict.fromkeys(range(2, 31))
    harness.detector.on_topology()
    harness.advance(5 * SECOND)
    assert harness.env.counters.probes == 1


def test_early_probe_is_canceled_when_member_is_no_longer_a_neighbor() -> None:
    """When a region is removed, its nodes lose their connections and neighbors simultaneously."""
    harness = OneMember(members=30)
    harness.detector.probe_soon(17)
    harness.env.on_demand = dict.fromkeys(range(2, 31))
    harness.detector.on_topology()
    harness.advance(5 * SECOND)
    assert harness.env.counters.probes == 0
