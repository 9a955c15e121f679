"""Tests the detection of clock skew from peers' reports, and its effect on expiry times."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.model.cluster.ring import Ring
from kvorum.model.cluster.topology import make_topology
from kvorum.model.records.record import Value, split_values
from kvorum.model.records.stored_record import record_of
from kvorum.protocol.clock_monitor import ROUND_TRIP_MAX_US, TOLERANCE_US, PeerClocks
from tests.support.fakes.recording import OneNode, RecordingEnvironment
from tests.support.members import ENTROPY, machine_members, some_topology

SKEW = 10_000_000
HOUR = 3_600_000_000


@pytest.fixture
def env() -> RecordingEnvironment:
    return OneNode().env


@pytest.fixture
def clocks(env: RecordingEnvironment) -> PeerClocks:
    return PeerClocks(env, SKEW, Ring(some_topology()))


def test_clock_offset_from_response_is_corrected_by_half_the_round_trip(
    env: RecordingEnvironment, clocks: PeerClocks
) -> None:
    sent_at = env.now
    env.now += 2_000
    env.wall += 2_000
    clocks.on_response(2, sent_at, env.wall + 7_000)
    assert clocks.offsets == {2: 8_000}, "half the round trip is added"
    clocks.on_response(3, env.now + 10, env.wall)
    assert clocks.offsets == {2: 8_000}, "a response that predates its request is ignored"
    clocks.on_response(2, env.now - ROUND_TRIP_MAX_US - 1, env.wall)
    assert clocks.offsets == {2: 8_000}, "a slow response is ignored"
    assert clocks.offset == 8_000
    assert not clocks.ours_is_skewed
    clocks.forget(2)
    clocks.forget(3)
    assert clocks.offset == 0


def test_unsolicited_message_gives_only_a_lower_bound_for_the_peer_clock(
    env: RecordingEnvironment, clocks: PeerClocks
) -> None:
    """A node that was paused reads old messages, which must not make its own clock look skewed."""
    clocks.on_unsolicited(2, env.wall - SKEW - 1)
    assert clocks.offsets == {}
    clocks.on_unsolicited(2, env.wall + SKEW + 1)
    assert clocks.offsets == {2: SKEW + 1}
    assert clocks.ours_is_skewed
    clocks.on_response(2, env.now, env.wall + 5)
    clocks.on_unsolicited(2, env.wall + SKEW + 1)
    assert clocks.offsets == {2: 5}, "a measured offset takes precedence"
    assert not clocks.ours_is_skewed


def test_ttl_counts_from_the_later_clock_if_the_clocks_are_evenly_split(
    env: RecordingEnvironment, clocks: PeerClocks
) -> None:
    assert clocks.corrected_ttl(HOUR) == HOUR, "no correction without skew"
    for member in (2, 3):
        clocks.on_response(member, env.now, env.wall - HOUR)
    clocks.on_response(4, env.now, env.wall - SKEW)
    assert clocks.ours_is_skewed
    assert env.wall + clocks.corrected_ttl(SKEW) == env.system_wall + SKEW


def test_ttl_is_not_shortened_because_a_single_peer_has_a_slow_clock() -> None:
    """Otherwise the value would expire as soon as the peer's clock is corrected."""
    harness = OneNode().connect(2)
    harness.node.peer_clocks.on_response(2, harness.env.now, harness.env.wall - HOUR)
    assert harness.node.peer_clocks.ours_is_skewed
    harness.put(ttl=HOUR // 60, w=1, durability=0)
    (encoded,) = split_values(record_of(harness.store.get(harness.key()) or b""))
    assert Value(encoded).expiry == harness.env.wall + HOUR // 60


def waiting_clocks(error: int) -> tuple[RecordingEnvironment, PeerClocks]:
    """Return a node that has just started with a clock that is off by ``error``."""
    env = OneNode().env
    env.wall += error
    env.clock_wait_us = 3_000_000
    return env, PeerClocks(env, SKEW, Ring(some_topology()))


ERRORS = st.sampled_from([0, 1_000_000, -7_000_000, HOUR, -HOUR, 2_000 * HOUR, -2_000 * HOUR])
EVENTS = st.sampled_from(["jump", "handshake", "ack", "unsure ack", "disconnect"])


@given(st.integers(1, 2), ERRORS, st.lists(st.tuples(EVENTS, st.integers(2, 4), ERRORS)))
def test_node_has_the_true_time_or_waits_whichever_one_clock_is_wrong(wrong, error, events):
    """The node under test is member 1."""
    env, clocks = waiting_clocks(error if wrong == 1 else 0)
    true_time = env.wall - (error if wrong == 1 else 0)
    for event, member, new_error in events:
        env.now, env.wall, true_time = env.now + 1, env.wall + 1, true_time + 1
        if event == "jump":
            env.wall += new_error - error if wrong == 1 else 0
            error = new_error
        elif event == "disconnect":
            clocks.forget(member)
        else:
            confirmed = {"handshake": None, "ack": true_time, "unsure ack": 0}[event]
            clocks.on_response(member, env.now, true_time + error * (member == wrong), confirmed)
        clocks.refresh()
        assert clocks.is_waiting or abs(clocks.wall - true_time) <= TOLERANCE_US
    for member in (2, 3, 4):
        clocks.on_response(member, env.now, true_time + error * (member == wrong))
    assert clocks.wall == true_time


def test_node_without_peers_assumes_its_own_clock_after_the_wait() -> None:
    env, clocks = waiting_clocks(0)
    clocks.on_probe_interval(env.clock_wait_us - 1)
    assert (clocks.is_waiting, clocks.wall) == (True, 0)
    clocks.on_probe_interval(1)
    assert (clocks.is_waiting, clocks.wall, clocks.confirmed_wall) == (False, env.wall, 0)


def test_two_confirmed_clocks_that_drift_apart_expire_nothing() -> None:
    env, clocks = waiting_clocks(0)
    clocks.on_response(2, env.now, env.wall)
    clocks.on_response(2, env.now, env.wall + HOUR, 0)
    assert clocks.wall == env.wall, "a peer that is unsure of its time does not count"
    clocks.on_response(2, env.now, env.wall + HOUR, env.wall + HOUR)
    assert (clocks.wall, clocks.is_waiting) == (0, True)
    clocks.on_probe_interval(env.clock_wait_us)
    assert (clocks.wall, clocks.is_waiting) == (0, False)


def clocks_on_machines(env: RecordingEnvironment, me: int) -> PeerClocks:
    """Return the clocks of a starting node. Nodes 1 to 5 share a machine, and 6 and 7 do not."""
    env.clock_wait_us = 3_000_000
    ring = Ring(make_topology(machine_members(5, 1, 1), 3, 8, ENTROPY))
    return PeerClocks(env, SKEW, ring, me=me)


def test_nodes_of_a_machine_do_not_confirm_its_wrong_clock(env: RecordingEnvironment) -> None:
    clocks = clocks_on_machines(env, me=1)
    for neighbor in (2, 3, 4, 5):
        clocks.on_response(neighbor, env.now, env.system_wall)
    assert clocks.is_waiting
    assert clocks.wall == 0, "nothing expires"
    for member in (6, 7):
        clocks.on_response(member, env.now, env.system_wall - HOUR)
    assert clocks.wall == env.system_wall - HOUR


def test_machine_with_most_nodes_does_not_outvote_the_others(env: RecordingEnvironment) -> None:
    clocks = clocks_on_machines(env, me=7)
    for member in (1, 2, 3, 4, 5):
        clocks.on_response(member, env.now, env.system_wall + HOUR)
    clocks.on_response(6, env.now, env.system_wall)
    assert clocks.wall == env.system_wall
