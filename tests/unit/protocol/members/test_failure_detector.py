"""Tests the SWIM failure detector: probe rounds, indirect probes, suspicion and refutation."""

import pytest

from kvorum.model.cluster.member_status import MemberState
from kvorum.protocol.members.failure_detector import CONFIRMATIONS, HEALTH_MAX
from kvorum.wire.messages.gossip import Probe, ProbeAck, ProbeNack, ProbeRelayed, ProbeRequest
from tests.support.fakes.membership import OneMember, news_of, word_of

SECOND = 1_000_000


def ack(one: OneMember, member: int, probe: Probe) -> None:
    one.hear(member, ProbeAck(probe.number, probe.sent_at, one.env.wall, news_of(member)))


def test_a_sign_of_life_on_the_data_link_is_as_good_as_an_ack() -> None:
    one = OneMember()
    target, _ = one.next_probe()
    one.env.links[target].last_response_at = one.env.now + 1
    one.advance(one.round)
    assert one.state(target) == MemberState.ALIVE


def test_who_has_refuted_since_a_round_began_is_not_suspected_by_it() -> None:
    one = OneMember()
    target, _ = one.next_probe()
    other = 2 if target != 2 else 3
    one.learn(word_of(target, incarnation=2), teller=other)
    one.advance(one.round)
    assert one.env.counters.probes_failed == 1
    assert one.state(target) == MemberState.ALIVE


def test_a_member_without_a_connection_is_asked_by_others_at_once() -> None:
    one = OneMember()
    one.env.unreachable = dict.fromkeys([2, 3, 4, 5])
    deadline = one.timers.next_deadline()
    one.advance(deadline - one.env.now)
    one.env.unreachable.clear()
    one.advance(one.round)
    assert one.env.counters.suspicions == 1
    assert one.detector.health == 1, "no helper could be asked"


def test_a_lost_connection_brings_its_member_forward() -> None:
    one = OneMember(members=30)
    one.detector.probe_soon(17)
    target, probe = one.next_probe()
    assert target == 17
    ack(one, target, probe)
    one.detector.probe_soon(17)
    one.detector.probe_soon(18)
    brought_forward = []
    for _ in range(4):
        target, probe = one.next_probe()
        ack(one, target, probe)
        brought_forward.append(target in (17, 18))
    assert brought_forward == [False, True, False, True], "and the others have their turn, too"


def test_confirmations_by_others_shorten_the_suspicion() -> None:
    one = OneMember(members=8)
    timeouts = [one.detector.suspicion_timeout(count) for count in range(CONFIRMATIONS + 1)]
    assert timeouts == sorted(timeouts, reverse=True)
    assert timeouts[0] == one.config.suspicion_max_factor * timeouts[-1]
    one.learn(word_of(3, state=MemberState.SUSPECT, by=2))
    began = one.env.now
    for by in (4, 5, 5, 2, 6, 7):
        one.learn(word_of(3, state=MemberState.SUSPECT, by=by))
    while one.state(3) == MemberState.SUSPECT and one.env.now < began + timeouts[0]:
        one.advance(10_000)
        one.learn(teller=2)
    assert one.env.now - began == pytest.approx(timeouts[-1], abs=10_000)


def test_in_the_smallest_clusters_nobody_can_confirm_and_nobody_is_waited_for() -> None:
    one = OneMember(members=3)
    assert one.detector.suspicion_timeout(0) == one.detector.suspicion_timeout(CONFIRMATIONS)


def test_a_node_that_hears_from_nobody_declares_nobody_dead() -> None:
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


def test_a_round_that_this_node_slept_through_judges_nobody() -> None:
    one = OneMember()
    one.next_probe()
    one.hang(30 * SECOND)
    assert one.env.counters.suspicions == 0
    assert one.detector.health == 1


def test_a_node_that_is_unwell_probes_more_slowly_and_patiently() -> None:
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


def test_a_helper_that_hears_nothing_says_so_and_passes_a_late_ack_on() -> None:
    one = OneMember()
    one.hear(2, ProbeRequest(77, 3, news_of(2)))
    probe = next(each for to, each in one.sent(Probe) if to == 3)
    one.advance(one.timeout * 8 // 10)
    assert one.sent(ProbeNack) == [(2, ProbeNack(77))]
    ack(one, 3, probe)
    assert [(to, each.number) for to, each in one.sent(ProbeRelayed)] == [(2, 77)]
    one.hear(2, ProbeRequest(78, 3, news_of(2)))
    forgotten = next(each for to, each in one.sent(Probe) if to == 3)
    one.advance(10 * SECOND)
    one.env.sent.clear()
    ack(one, 3, forgotten)
    assert one.sent(ProbeRelayed) == []


def test_whoever_is_dead_is_probed_beside_the_rounds_and_not_by_them() -> None:
    one = OneMember()
    one.learn(word_of(3, state=MemberState.DEAD), word_of(4, state=MemberState.LEFT))
    one.env.sent.clear()
    beside: list[int] = []
    for _ in range(4):
        one.advance(one.timers.next_deadline() - one.env.now)
        probes = one.sent(Probe)
        beside += [to for to, _ in probes if to in (3, 4)]
        for to, probe in probes:
            assert to in (2, 3, 4, 5)
            if to in (2, 5):
                ack(one, to, probe)
    assert set(beside) == {3, 4}
    assert one.env.counters.probes_failed == 0


def test_a_node_of_a_large_cluster_probes_its_neighbours_alone() -> None:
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


def test_a_member_that_has_left_its_cluster_probes_nobody() -> None:
    one = OneMember(members=30)
    one.next_probe()
    one.env.on_demand = dict.fromkeys(range(2, 31))
    one.detector.on_topology()
    one.advance(5 * SECOND)
    assert one.env.counters.probes == 1


def test_who_is_no_neighbour_any_more_is_not_brought_forward() -> None:
    """When a region is removed, its nodes lose their connections and neighbors simultaneously."""
    one = OneMember(members=30)
    one.detector.probe_soon(17)
    one.env.on_demand = dict.fromkeys(range(2, 31))
    one.detector.on_topology()
    one.advance(5 * SECOND)
    assert one.env.counters.probes == 0
