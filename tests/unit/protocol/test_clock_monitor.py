"""Tests the detection of clock skew from peers' reports, and its effect on expiry times."""

import pytest

from kvorum.model.cluster.ring import Ring
from kvorum.model.records.record import Value, split_values
from kvorum.model.records.stored_record import record_of
from kvorum.protocol.clock_monitor import ROUND_TRIP_MAX_US, PeerClocks
from tests.support.fakes.recording import OneNode, RecordingEnvironment
from tests.support.members import some_topology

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


def test_ttl_corrected_for_skew_never_becomes_zero(
    env: RecordingEnvironment, clocks: PeerClocks
) -> None:
    assert clocks.corrected_ttl(HOUR) == HOUR, "no correction without skew"
    for member in (2, 3):
        clocks.on_response(member, env.now, env.wall - HOUR)
    clocks.on_response(4, env.now, env.wall - SKEW)
    assert clocks.ours_is_skewed
    assert clocks.corrected_ttl(SKEW) == 1, "a TTL of 0 would mean no expiry"


def test_ttl_is_not_shortened_because_a_single_peer_has_a_slow_clock() -> None:
    """Otherwise the value would expire as soon as the peer's clock is corrected."""
    harness = OneNode().connect(2)
    harness.node.clocks.on_response(2, harness.env.now, harness.env.wall - HOUR)
    assert harness.node.clocks.ours_is_skewed
    harness.put(ttl=HOUR // 60, w=1, durability=0)
    (encoded,) = split_values(record_of(harness.store.get(harness.key()) or b""))
    assert Value(encoded).expiry == harness.env.wall + HOUR // 60
