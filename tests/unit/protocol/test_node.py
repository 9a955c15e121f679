"""Tests a whole node: message dispatch, periodic checks, and the clock lease."""

import pytest

from kvorum.client.results import Stored
from kvorum.config import NodeConfig
from kvorum.model.cluster.topology import decode_topology
from kvorum.model.keyspace import KEY_LEASE
from kvorum.protocol.node import SWEEP_INTERVAL_US
from kvorum.protocol.tables.table_service import CONFIRM_TIMEOUT_US
from kvorum.wire.batch_client import OK, UNRESPONSIVE_AFTER_US
from kvorum.wire.framing import FrameInvalid
from kvorum.wire.messages import (
    NOT_COMPARED,
    UNEQUAL,
    TableAnswer,
    TableCreate,
    TopologyAnswer,
    TopologyQuery,
)
from kvorum.wire.messages.anti_entropy import AntiEntropyDigest
from tests.support.fakes import recording
from tests.support.fakes.recording import WALL, OneNode, RecordingHandler, Refusal
from tests.support.members import next_epoch, some_topology

PROBE_INTERVAL_US = NodeConfig().probe_interval_ms * 1000
PEER_DEAD_TIMEOUT_US = NodeConfig().peer_dead_timeout_ms * 1000


def test_client_frame_of_unknown_kind_is_rejected() -> None:
    one = OneNode()
    with pytest.raises(FrameInvalid, match="unknown kind 153"):
        one.node.on_client(one.client, b"\x99")


def test_clock_offset_of_peer_is_forgotten_on_disconnect() -> None:
    one = OneNode().connect()
    one.node.clocks.on_response(2, one.env.now, one.env.wall + 50)
    assert one.node.clocks.offsets == {2: 50}
    one.disconnect(2)
    assert one.node.clocks.offsets == {}
    assert one.env.counters.peer_losses == 1


def test_client_receives_topology_in_the_format_that_it_requests() -> None:
    one = OneNode(topology=next_epoch(some_topology(3, 3)))
    formats = []
    for requested_format in (1, 2):
        response = one.answer_to(TopologyQuery(4, requested_format), TopologyAnswer)
        formats.append(decode_topology(response.document).format)
    assert formats == [1, 2]


def test_idle_links_are_probed() -> None:
    one = OneNode().connect(2)
    one.advance(2 * PROBE_INTERVAL_US)
    assert len(one.unanswered[(2, False)]) == 1, "one probe is under way, not two"
    assert (3, False) not in one.unanswered


def test_peer_is_disconnected_after_the_dead_peer_timeout() -> None:
    one = OneNode().connect()
    one.put(durability=0)
    one.answers(3, OK)
    one.advance(UNRESPONSIVE_AFTER_US + SWEEP_INTERVAL_US)
    assert not one.env.links[2].alive
    assert one.env.dropped == []
    one.advance(PEER_DEAD_TIMEOUT_US - UNRESPONSIVE_AFTER_US + PROBE_INTERVAL_US)
    assert 2 in one.env.dropped
    assert "peer_mute" in one.env.events


def test_slow_peer_callback_can_open_a_link_to_an_on_demand_member() -> None:
    class Turning(RecordingHandler):
        def on_slow(self, peer: int) -> None:
            assert one.env.link_to(3) is not None

    one = OneNode().connect(2)
    del one.env.links[3], one.env.large_links[3]
    one.env.on_demand = {3: None}
    one.env.links[2].get(one.key(), 1, 0, Turning())
    one.node.schedule_sweep()
    one.end_turn().advance(UNRESPONSIVE_AFTER_US)
    assert 3 in one.env.links


def test_sweep_checks_only_links_with_pending_requests() -> None:
    one = OneNode().connect()
    env = one.env
    env.large_links[3].get(one.key(), 1, 0, RecordingHandler())
    one.node.schedule_sweep()
    one.end_turn().advance(SWEEP_INTERVAL_US)
    assert env.links_in_use(env.large_links) == [env.large_links[3]]
    env.large_links[3].close()
    one.advance(SWEEP_INTERVAL_US)
    assert not env.in_use


def test_local_clock_is_trusted_again_after_the_disagreeing_peer_disconnects() -> None:
    one = OneNode()
    clocks = one.node.clocks
    clocks.on_response(2, one.env.now, one.env.wall + 60_000_000)
    assert clocks.ours_is_skewed
    one.node.on_data_closed(2)
    one.advance(PROBE_INTERVAL_US)
    assert not clocks.ours_is_skewed


def lease_of(one: OneNode) -> int:
    stored = one.store.get(KEY_LEASE)
    return int.from_bytes(stored, "big") if stored else 0


def with_lease() -> OneNode:
    one = OneNode().connect()
    one.question(TableCreate(1, "clocked", resolution="lww", durability="none", w=1))
    one.sync()
    return one


def put_to_lww_table(one: OneNode) -> object:
    table = one.node.registry.by_name("clocked")
    one.client.take()
    one.put(table=table.id)
    return one.client.outcome()


def test_clock_lease_is_renewed_when_half_of_it_is_used() -> None:
    one = with_lease()
    first = lease_of(one)
    one.advance(PROBE_INTERVAL_US)
    assert lease_of(one) == first
    one.advance(one.node.clock.lease_span // 2 + PROBE_INTERVAL_US)
    assert lease_of(one) > first
    assert one.node.clock.lease == first, "not before it is on disk"
    one.sync()
    assert one.node.clock.lease == lease_of(one)


def test_clock_resumes_from_lease_after_crash_and_from_last_value_after_clean_stop() -> None:
    one = with_lease()
    lease = lease_of(one)
    one.env.wall -= 60_000_000
    one.sync()
    one.restart(clean=False)
    assert one.node.clock.last == lease
    assert isinstance(put_to_lww_table(one.connect()), Refusal)
    one.sync()
    assert isinstance(put_to_lww_table(one), Stored)
    last = one.node.clock.last
    one.restart()
    assert one.node.clock.last == last


def test_lease_from_a_boot_with_a_fast_clock_is_not_used_after_a_crash(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Otherwise the other nodes would refuse to write the keys that this node has written."""
    hours = 8 * 3_600_000_000
    one = with_lease()
    with monkeypatch.context() as booting:
        booting.setattr(recording, "WALL", WALL + hours)
        one.restart()
    one.sync()
    assert one.node.clock.lease > WALL + hours
    one.env.wall -= hours  # Time synchronization corrects the clock.
    one.connect().advance(PROBE_INTERVAL_US)
    one.sync()
    one.restart(clean=False).connect()
    one.sync()
    one.advance(PROBE_INTERVAL_US)
    one.sync()
    assert isinstance(put_to_lww_table(one), Stored)
    assert one.node.clock.last < one.env.wall + 2 * one.node.clock.lease_span


def test_status_distinguishes_unequal_digests_from_no_comparison() -> None:
    one = OneNode().connect()
    anti_entropy = one.node.anti_entropy

    def equal_for() -> int:
        return {peer.member: peer.equal_for for peer in one.node.status(1).peers}[2]

    assert equal_for() == NOT_COMPARED
    digest = anti_entropy._digest(anti_entropy.sessions[2])
    one.node.on_control(2, AntiEntropyDigest(1, digest, True))
    one.env.now += 5
    assert equal_for() == 5
    one.node.on_control(2, AntiEntropyDigest(1, digest ^ 1, True))
    assert equal_for() == UNEQUAL
    anti_entropy.on_lost(2)
    assert equal_for() == NOT_COMPARED


def test_table_change_counts_as_a_pending_request_until_its_response() -> None:
    """A shutdown waits for pending requests, including those that arrived over HTTP."""
    one = OneNode(durable=False).connect()
    assert not one.node.has_pending_requests
    one.question(TableCreate(1, "carts", durability="none"))
    assert one.node.has_pending_requests
    one.advance(CONFIRM_TIMEOUT_US)
    assert isinstance(one.client.message(), TableAnswer)
    assert not one.node.has_pending_requests
