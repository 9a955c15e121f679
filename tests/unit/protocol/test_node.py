"""Tests a whole node: message dispatch, periodic checks, and the clock lease."""

import pytest

from kvorum.base.config import NodeConfig
from kvorum.base.durations import QUERY_TIMEOUT, UNRESPONSIVE_AFTER
from kvorum.client.results import Stored
from kvorum.model.cluster.topology import decode_topology
from kvorum.model.keyspace import KEY_LEASE
from kvorum.protocol.clock_monitor import LEASE_WAIT_US
from kvorum.protocol.node import SWEEP_INTERVAL_US
from kvorum.wire.batch_client import OK, OVERDUE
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
    harness = OneNode()
    with pytest.raises(FrameInvalid, match="unknown kind 153"):
        harness.node.on_client(harness.client, b"\x99")


def test_clock_offset_of_peer_is_forgotten_on_disconnect() -> None:
    harness = OneNode().connect()
    harness.node.peer_clocks.on_response(2, harness.env.now, harness.env.wall + 50)
    assert harness.node.peer_clocks.offsets == {2: 50}
    harness.disconnect(2)
    assert harness.node.peer_clocks.offsets == {}
    assert harness.env.counters.peer_losses == 1


def test_client_receives_topology_in_the_format_that_it_requests() -> None:
    harness = OneNode(topology=next_epoch(some_topology(3, 3)))
    formats = []
    for requested_format in (1, 2):
        response = harness.answer_to(TopologyQuery(4, requested_format), TopologyAnswer)
        formats.append(decode_topology(response.document).format)
    assert formats == [1, 2]


def test_idle_links_are_probed() -> None:
    harness = OneNode().connect(2)
    harness.advance(2 * PROBE_INTERVAL_US)
    assert len(harness.unanswered[(2, False)]) == 1, "only one probe is in flight"
    assert (3, False) not in harness.unanswered


def test_peer_is_disconnected_after_the_dead_peer_timeout() -> None:
    harness = OneNode().connect()
    harness.put(durability=0)
    harness.answers(3, OK)
    harness.advance(UNRESPONSIVE_AFTER.us + SWEEP_INTERVAL_US)
    assert harness.env.links[2].state < OVERDUE
    assert harness.env.dropped == []
    harness.advance(PEER_DEAD_TIMEOUT_US - UNRESPONSIVE_AFTER.us + PROBE_INTERVAL_US)
    assert 2 in harness.env.dropped
    assert "peer_mute" in harness.env.events


def test_handler_for_a_slow_peer_can_open_a_new_on_demand_connection() -> None:
    class Turning(RecordingHandler):
        def on_slow(self, peer: int) -> None:
            assert harness.env.link_to(3) is not None

    harness = OneNode().connect(2)
    del harness.env.links[3], harness.env.large_links[3]
    harness.env.on_demand = {3: None}
    harness.env.links[2].get(harness.key(), 1, 0, Turning())
    harness.node.schedule_sweep()
    harness.end_turn().advance(UNRESPONSIVE_AFTER.us)
    assert 3 in harness.env.links


def test_timeout_check_visits_only_connections_with_pending_requests() -> None:
    harness = OneNode().connect()
    env = harness.env
    env.large_links[3].get(harness.key(), 1, 0, RecordingHandler())
    harness.node.schedule_sweep()
    harness.end_turn().advance(SWEEP_INTERVAL_US)
    assert env.links_in_use(env.large_links) == [env.large_links[3]]
    env.large_links[3].close()
    harness.advance(SWEEP_INTERVAL_US)
    assert not env.in_use


def has_sweep_pending(harness: OneNode) -> bool:
    harness.end_turn().node.stop_idle_sweep()
    return harness.node.next_deadline() == harness.env.now + SWEEP_INTERVAL_US


def test_sweep_is_canceled_when_the_last_response_has_arrived() -> None:
    harness = OneNode().connect()
    harness.put()
    assert has_sweep_pending(harness)
    harness.accepts(2)
    harness.sync()
    assert harness.client.stored()
    assert has_sweep_pending(harness), "the third owner can still become overdue"
    harness.accepts(3)
    assert not has_sweep_pending(harness)


def test_get_after_a_canceled_sweep_is_hedged_on_time() -> None:
    harness = OneNode().connect()
    for link in harness.env.links.values():
        link.latency.p95 = 0
    assert not has_sweep_pending(harness)
    harness.get()
    assert has_sweep_pending(harness)
    assert sum(len(harness.asked(member)) for member in (2, 3)) == 1
    harness.advance(SWEEP_INTERVAL_US)
    assert sum(len(harness.asked(member)) for member in (2, 3)) == 2


def test_sweep_stays_for_a_forwarded_request() -> None:
    harness = OneNode(count=5).connect()
    harness.get(harness.owned_key(owned=False))
    assert has_sweep_pending(harness)


def test_local_clock_is_trusted_again_after_the_disagreeing_peer_disconnects() -> None:
    harness = OneNode()
    clocks = harness.node.peer_clocks
    clocks.on_response(2, harness.env.now, harness.env.wall + 60_000_000)
    assert clocks.ours_is_skewed
    harness.node.on_data_closed(2)
    harness.advance(PROBE_INTERVAL_US)
    assert not clocks.ours_is_skewed


def lease_of(harness: OneNode) -> int:
    stored = harness.store.get(KEY_LEASE)
    return int.from_bytes(stored, "big") if stored else 0


def with_lease() -> OneNode:
    harness = OneNode().connect()
    harness.question_as_only_voter(
        TableCreate(1, "clocked", resolution="lww", durability="none", w=1)
    )
    harness.sync()
    return harness


def put_to_lww_table(harness: OneNode) -> object:
    table = harness.node.registry.by_name("clocked")
    harness.client.take()
    harness.put(table=table.id)
    return harness.client.outcome()


def test_clock_lease_is_renewed_when_half_of_it_is_used() -> None:
    harness = with_lease()
    first = lease_of(harness)
    harness.advance(PROBE_INTERVAL_US)
    assert lease_of(harness) == first
    harness.advance(harness.node.clock.lease_span // 2 + PROBE_INTERVAL_US)
    assert lease_of(harness) > first
    assert harness.node.clock.lease == first, "the new lease applies only once it is on disk"
    harness.sync()
    assert harness.node.clock.lease == lease_of(harness)


def with_lapsed_lease() -> OneNode:
    harness = with_lease()
    for _ in range(3 * harness.node.clock.lease_span // PROBE_INTERVAL_US):
        harness.advance(PROBE_INTERVAL_US)
        harness.sync()
    assert lease_of(harness) < harness.env.wall
    harness.client.take()
    harness.put(table=harness.node.registry.by_name("clocked").id)
    assert not harness.client.take()
    return harness


def test_idle_node_lets_its_lease_lapse_and_the_next_put_waits_for_a_new_one() -> None:
    harness = with_lapsed_lease()
    harness.sync()
    assert isinstance(harness.client.outcome(), Stored)
    assert harness.env.wall <= harness.node.clock.last <= lease_of(harness)


def test_put_is_refused_if_the_new_lease_does_not_reach_the_disk() -> None:
    harness = with_lapsed_lease()
    harness.advance(LEASE_WAIT_US)
    assert isinstance(harness.client.outcome(), Refusal)


def test_crashes_do_not_move_timestamps_ahead_of_a_correct_clock() -> None:
    harness = with_lease()
    for _ in range(3):
        harness.restart(clean=False).connect()
        harness.sync()
        assert isinstance(put_to_lww_table(harness), Stored)
        assert harness.env.wall <= harness.node.clock.last < harness.env.wall + 1_000


def test_hybrid_clock_resumes_correctly_after_a_crash_and_after_a_clean_stop(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    harness = with_lease()
    lease = lease_of(harness)
    monkeypatch.setattr(recording, "WALL", WALL - 60_000_000)
    harness.sync()
    harness.restart(clean=False)
    assert harness.node.clock.last == lease
    assert isinstance(put_to_lww_table(harness.connect()), Refusal)
    harness.sync()
    assert isinstance(put_to_lww_table(harness), Stored)
    last = harness.node.clock.last
    harness.restart()
    assert harness.node.clock.last == last


def test_crash_recovery_ignores_timestamps_reserved_while_the_clock_was_fast(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Otherwise the other nodes would refuse to write the keys that this node has written."""
    hours = 8 * 3_600_000_000
    harness = with_lease()
    with monkeypatch.context() as booting:
        booting.setattr(recording, "WALL", WALL + hours)
        harness.restart()
    harness.sync()
    assert harness.node.clock.lease > WALL + hours
    harness.env.wall -= hours  # Time synchronization corrects the clock.
    harness.connect().advance(PROBE_INTERVAL_US)
    harness.sync()
    harness.restart(clean=False).connect()
    harness.sync()
    harness.advance(PROBE_INTERVAL_US)
    harness.sync()
    assert isinstance(put_to_lww_table(harness), Stored)
    assert harness.node.clock.last < harness.env.wall + 2 * harness.node.clock.lease_span


def test_status_distinguishes_diverged_replicas_from_uncompared_ones() -> None:
    harness = OneNode().connect()
    anti_entropy = harness.node.anti_entropy

    def equal_for() -> int:
        return {peer.member: peer.equal_for for peer in harness.node.status(1).peers}[2]

    assert equal_for() == NOT_COMPARED
    digest = anti_entropy._digest(anti_entropy.sessions[2])
    harness.node.on_control(2, AntiEntropyDigest(1, digest, True))
    harness.env.now += 5
    assert equal_for() == 5
    harness.node.on_control(2, AntiEntropyDigest(1, digest ^ 1, True))
    assert equal_for() == UNEQUAL
    anti_entropy.on_lost(2)
    assert equal_for() == NOT_COMPARED


def test_table_change_counts_as_a_pending_request_until_its_response() -> None:
    """A shutdown waits for pending requests, including those that arrived over HTTP."""
    harness = OneNode(durable=False).connect()
    assert not harness.node.has_pending_requests
    harness.question_as_only_voter(TableCreate(1, "carts", durability="none"))
    assert harness.node.has_pending_requests
    harness.confirm_tables(2)
    harness.advance(QUERY_TIMEOUT.us)
    assert isinstance(harness.client.message(), TableAnswer)
    assert not harness.node.has_pending_requests


def test_action_waits_for_a_sync_only_if_a_write_is_not_on_disk() -> None:
    harness, done = OneNode(), []
    harness.sync()
    harness.node.when_durable.then(lambda: done.append("before"))
    assert done == ["before"]
    harness.hold()
    harness.node.when_durable.then(lambda: done.append("after"))
    harness.end_turn().node.on_durable()
    assert done == ["before"]
    harness.sync()
    assert done == ["before", "after"]


def test_waiting_action_ends_the_postponement_of_a_sync() -> None:
    harness = OneNode()
    harness.sync()
    buffer = harness.store.buffer
    harness.hold()
    buffer.postpone_sync(buffer.durable_position)
    assert buffer.is_sync_postponed
    harness.node.when_durable.then(lambda: None)
    assert not buffer.is_sync_postponed
