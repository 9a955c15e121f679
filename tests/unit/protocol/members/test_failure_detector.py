"""Tests the SWIM failure detector: probe rounds, indirect probes, suspicion and refutation."""

import pytest

from kvorum.model.cluster.member_status import MemberState
from kvorum.protocol.members.failure_detector import CONFIRMATIONS, HEALTH_MAX
from kvorum.wire.messages.gossip import Probe, ProbeAck, ProbeNack, ProbeRelayed, ProbeRequest
from tests.support.fakes.membership import OneMember, initial_belief, news_of

SECOND = 1_000_000


def ack(one: OneMember, member: int, probe: Probe) -> None:
    one.hear(member, ProbeAck(probe.number, probe.sent_at, one.env.wall, news_of(member)))


def test_traffic_on_the_data_link_counts_as_a_probe_ack() -> None:
    one = OneMember()
    target, _ = one.next_probe()
    one.env.links[target].last_response_at = one.env.now + 1
    one.advance(one.round)
    assert one.state(target) == MemberState.ALIVE


def test_failed_probe_does_not_suspect_member_that_refuted_during_the_round() -> None:
    one = OneMember()
    target, _ = one.next_probe()
    other = 2 if target != 2 else 3
    one.learn(initial_belief(target, incarnation=2), teller=other)
    one.advance(one.round)
    assert one.env.counters.probes_failed == 1
    assert one.state(target) == MemberState.ALIVE


def test_member_is_suspected_if_neither_it_nor_any_helper_is_connected() -> None:
    one = OneMember()
    one.env.unreachable = dict.fromkeys([2, 3, 4, 5])
    deadline = one.timers.next_deadline()
    one.advance(deadline - one.env.now)
    one.env.unreachable.clear()
    one.advance(one.round)
    assert one.env.counters.suspicions == 1
    assert one.detector.health == 1, "no helper could be asked"


def test_member_is_probed_early_after_its_connection_is_lost() -> None:
    one = OneMember(members=30)
    one.detector.probe_soon(17)
    target, probe = one.next_probe()
    assert target == 17
    ack(one, target, probe)
    one.detector.probe_soon(17)
    one.detector.probe_soon(18)
    prioritized = []
    for _ in range(4):
        target, probe = one.next_probe()
        ack(one, target, probe)
        prioritized.append(target in (17, 18))
    assert prioritized == [False, True, False, True], "and the others have their turn, too"


def test_confirmations_by_other_members_shorten_the_suspicion_timeout() -> None:
    one = OneMember(members=8)
    timeouts = [one.detector.suspicion_timeout(count) for count in range(CONFIRMATIONS + 1)]
    assert timeouts == sorted(timeouts, reverse=True)
    assert timeouts[0] == one.config.suspicion_max_factor * timeouts[-1]
    one.learn(initial_belief(3, state=MemberState.SUSPECT, by=2))
    began = one.env.now
    for by in (4, 5, 5, 2, 6, 7):
        one.learn(initial_belief(3, state=MemberState.SUSPECT, by=by))
    while one.state(3) == MemberState.SUSPECT and one.env.now < began + timeouts[0]:
        one.advance(10_000)
        one.learn(teller=2)
    assert one.env.now - began == pytest.approx(timeouts[-1], abs=10_000)


def test_suspicion_timeout_needs_no_confirmations_in_a_three_node_cluster() -> None:
    one = OneMember(members=3)
    assert one.detector.suspicion_timeout(0) == one.detector.suspicion_timeout(CONFIRMATIONS)


def test_isolated_node_declares_no_member_dead() -> None:
    """Otherwise an isolated node would rejoin and spread the claim that all others are dead."""
    one = OneMember()
    for _ in range(20):
        one.advance(10 * SECOND)
    assert {one.state(member) for member in (2, 3, 4, 5)} == {MemberState.SUSPECT}
    assert one.detector.health == HEALTH_MAX
    one.learn(teller=2)
    for _ in range(20):
        one.advance(SECOND)
        one.learn(teller=2)
    assert [one.state(member) for member in (3, 4, 5)] == [MemberState.DEAD] * 3


def test_no_member_is_suspected_if_this_node_was_paused_during_the_round() -> None:
    one = OneMember()
    one.next_probe()
    one.hang(30 * SECOND)
    assert one.env.counters.suspicions == 0
    assert one.detector.health == 1


def test_poor_local_health_lengthens_probe_interval_and_timeout() -> None:
    one = OneMember(members=20)
    for _ in range(3):
        one.next_probe()
        one.advance(one.timeout * (1 + one.detector.health))
        assert len(one.sent(ProbeRequest)) == 3
    target, probe = one.next_probe()
    assert one.detector.health == HEALTH_MAX, "neither acks nor nacks came"
    began = one.env.now
    one.advance(one.timeout * (1 + HEALTH_MAX) - 1)
    assert one.env.sent == []
    ack(one, target, probe)
    one.next_probe()
    assert one.env.now - began == one.round * (1 + HEALTH_MAX)
    assert one.detector.health == HEALTH_MAX - 1


def test_indirect_probe_sends_nack_on_timeout_and_still_relays_a_late_ack() -> None:
    one = OneMember()
    one.hear(2, ProbeRequest(77, 3, news_of(2)))
    probe = next(message for to, message in one.sent(Probe) if to == 3)
    one.advance(one.timeout * 8 // 10)
    assert one.sent(ProbeNack) == [(2, ProbeNack(77))]
    ack(one, 3, probe)
    assert [(to, message.number) for to, message in one.sent(ProbeRelayed)] == [(2, 77)]
    one.hear(2, ProbeRequest(78, 3, news_of(2)))
    forgotten = next(message for to, message in one.sent(Probe) if to == 3)
    one.advance(10 * SECOND)
    one.env.sent.clear()
    ack(one, 3, forgotten)
    assert one.sent(ProbeRelayed) == []


def test_dead_members_are_probed_outside_the_regular_rounds() -> None:
    one = OneMember()
    one.learn(initial_belief(3, state=MemberState.DEAD), initial_belief(4, state=MemberState.LEFT))
    one.env.sent.clear()
    probed_dead: list[int] = []
    for _ in range(4):
        one.advance(one.timers.next_deadline() - one.env.now)
        probes = one.sent(Probe)
        probed_dead += [to for to, _ in probes if to in (3, 4)]
        for to, probe in probes:
            assert to in (2, 3, 4, 5)
            if to in (2, 5):
                ack(one, to, probe)
    assert set(probed_dead) == {3, 4}
    assert one.env.counters.probes_failed == 0


def test_node_in_large_cluster_probes_only_its_neighbors() -> None:
    one = OneMember(members=30)
    one.env.on_demand = dict.fromkeys(range(6, 31))
    one.detector.on_topology()
    one.detector.probe_soon(17)
    probed = []
    for _ in range(8):
        target, probe = one.next_probe()
        ack(one, target, probe)
        probed.append(target)
    assert sorted(probed) == [2, 2, 3, 3, 4, 4, 5, 5]


def test_node_stops_probing_after_it_leaves_the_cluster() -> None:
    one = OneMember(members=30)
    one.next_probe()
    one.env.on_demand = dict.fromkeys(range(2, 31))
    one.detector.on_topology()
    one.advance(5 * SECOND)
    assert one.env.counters.probes == 1


def test_early_probe_is_canceled_when_member_is_no_longer_a_neighbor() -> None:
    """When a region is removed, its nodes lose their connections and neighbors simultaneously."""
    one = OneMember(members=30)
    one.detector.probe_soon(17)
    one.env.on_demand = dict.fromkeys(range(2, 31))
    one.detector.on_topology()
    one.advance(5 * SECOND)
    assert one.env.counters.probes == 0
