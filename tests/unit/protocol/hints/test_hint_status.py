"""Tests how hints appear in the node status and in ``explain``."""

from kvorum.model.records.stored_record import record_of
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.wire.messages import ExplainAnswer, ExplainQuery, StatusAnswer, StatusQuery
from tests.support.fakes.wired_nodes import Cluster

NONE = 0


def cluster_with_hint(key: bytes = b"alice") -> tuple[Cluster, int, int, int]:
    """Write ``key`` to a cluster of five nodes while one of its owners is stopped.

    Returns the cluster, the coordinator, the stopped owner and the fallback node.
    """
    cluster = Cluster(count=5)
    coordinator, stopped = cluster[1].owners_of(key)[:2]
    (fallback, _) = cluster[1].fallbacks_of(key)
    cluster.stop(stopped)
    cluster[coordinator].put(key=key, w=3, durability=NONE)
    cluster.settle()
    cluster[coordinator].client.take()
    return cluster, coordinator, stopped, fallback


def test_status_summarizes_the_pending_hints_for_each_peer() -> None:
    cluster, _, stopped, fallback = cluster_with_hint()
    cluster.advance(3_000_000)
    harness = cluster[fallback]
    response = harness.answer_to(StatusQuery(1), StatusAnswer)
    assert response.hints == 1
    assert response.hint_bytes > 100
    peers = {
        peer.member: (peer.hints, peer.hint_bytes, peer.hints_waiting) for peer in response.peers
    }
    assert peers.pop(stopped) == (1, response.hint_bytes, 3_000_000)
    assert set(peers.values()) == {(0, 0, 0)}
    assert response.counters["hints_taken"] == 1


def test_hint_ends_the_idle_time_of_a_fallback_node() -> None:
    cluster, _, _, fallback = cluster_with_hint()
    assert cluster[fallback].env.last_request_at == cluster[fallback].env.now


def test_explain_shows_where_a_hint_is_stored_and_for_which_owner() -> None:
    cluster, coordinator, stopped, fallback = cluster_with_hint()
    cluster.advance(2_000_000)
    cluster[coordinator].question(ExplainQuery(7, DEFAULT_TABLE_ID, b"alice", b""))
    cluster.settle()
    response = cluster[coordinator].client.message(ExplainAnswer)
    texts = {replica.member: replica.text for replica in response.replicas}
    assert texts[stopped] == "not connected"
    record = record_of(cluster[coordinator].store.get(cluster[coordinator].key()) or b"")
    (with_hint,) = [harness for harness in response.fallbacks if harness.hint is not None]
    assert with_hint.member == fallback
    assert with_hint.hint == record
    assert with_hint.hint_for == [stopped]
    assert with_hint.hint_age == 2_000_000
    assert with_hint.record is None
    assert len(response.fallbacks) == 2
