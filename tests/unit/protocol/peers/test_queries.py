"""Tests that each query between nodes ends exactly once, and only with its own response."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.base.durations import QUERY_TIMEOUT
from kvorum.protocol.peers.queries import NoResponse
from kvorum.testing import Cluster
from kvorum.wire.messages import LocalRead, LocalRecord, TablesUpdated
from kvorum.wire.messages.occupancy import OccupancyQuery, OccupancyResponse
from kvorum.wire.progress import PAUSE_MIN_US, TRANSFER_US_MAX, PeerProgress
from tests.support.fakes.recording import OneNode

TIMEOUT_US = 50_000
READ = LocalRead(0, b"key")


def ask(harness, member):
    """Return the matching response, and the list that receives the query's results."""
    results = []
    assert harness.node.queries.ask(member, READ, LocalRecord, results.append, TIMEOUT_US)
    return LocalRecord(harness.env.sent[-1][1].request, member, None), results


@given(st.permutations(["response", "duplicate", "timeout", "disconnection"]))
def test_first_event_ends_a_query_and_later_ones_are_ignored(events):
    harness = OneNode().connect()
    response, results = ask(harness, 2)
    for event in events:
        if event == "timeout":
            harness.advance(TIMEOUT_US)
        elif event == "disconnection":
            harness.disconnect(2)
            harness.advance(1)
        else:
            harness.node.on_control(2, response)
    failures = {"timeout": NoResponse.TIMED_OUT, "disconnection": NoResponse.DISCONNECTED}
    assert results == [failures.get(events[0], response)]
    assert len(harness.node.queries) == 0


def test_query_ignores_other_members_and_other_types_of_response():
    harness = OneNode().connect()
    response, results = ask(harness, 2)
    harness.node.on_control(3, response)
    harness.node.on_control(2, TablesUpdated(response.request))
    harness.disconnect(3)
    harness.advance(1)
    assert results == []
    harness.node.on_control(2, response)
    assert results == [response]


def test_response_to_the_previous_process_is_discarded():
    harness = OneNode().connect()
    stale, _ = ask(harness, 2)
    harness = harness.restart().connect()
    _, results = ask(harness, 2)
    harness.node.on_control(2, stale)
    assert results == []


def test_query_that_cannot_be_sent_has_no_result():
    harness, results = OneNode(), []
    harness.env.unreachable[2] = None
    assert not harness.node.queries.ask(2, READ, LocalRecord, results.append, TIMEOUT_US)
    harness.advance(TIMEOUT_US)
    assert results == []


def test_query_to_several_members_reports_the_result_of_each():
    harness, results = OneNode(count=4).connect(), []
    harness.env.unreachable[2] = None
    queries = dict.fromkeys((2, 3, 4), OccupancyQuery(b"", b"table id", 1, 0))
    harness.node.queries.ask_all(queries, OccupancyResponse, results.append, TIMEOUT_US)
    response = OccupancyResponse(harness.env.sent[-1][1].query_id, [], 0)
    assert isinstance(response.query_id, bytes)
    harness.node.on_control(4, response)
    assert results == []
    harness.advance(TIMEOUT_US)
    assert results == [{2: NoResponse.DISCONNECTED, 3: NoResponse.TIMED_OUT, 4: response}]


def transfer_for(harness, member, duration_us):
    """Let a transfer with a member advance, so fast that it allows only the shortest pause."""
    for _ in range(duration_us // PAUSE_MIN_US):
        harness.advance(PAUSE_MIN_US)
        harness.node.on_transfer(member, 1 << 30)


def test_timeout_counts_from_the_last_progress_of_the_same_member():
    harness, results = OneNode().connect(), {2: [], 3: []}
    for member, received in results.items():
        harness.node.queries.ask(member, READ, LocalRecord, received.append)
    transfer_for(harness, 2, 2 * QUERY_TIMEOUT.us)
    harness.advance(QUERY_TIMEOUT.us - 1)
    assert results == {2: [], 3: [NoResponse.TIMED_OUT]}
    harness.advance(1)
    assert results[2] == [NoResponse.TIMED_OUT]


@pytest.mark.parametrize("has_fallback", [False, True])
def test_progress_extends_a_query_to_several_members_unless_it_has_a_fallback(has_fallback):
    harness, results = OneNode().connect(), []
    harness.node.queries.ask_all({2: READ}, LocalRecord, results.append, has_fallback=has_fallback)
    transfer_for(harness, 2, 2 * QUERY_TIMEOUT.us)
    assert results == ([{2: NoResponse.TIMED_OUT}] if has_fallback else [])


def test_progress_extends_a_timeout_only_up_to_the_overall_limit():
    progress = PeerProgress()
    progress.any_connection.record(1, 2 * TRANSFER_US_MAX)
    assert progress.deadline(5, TIMEOUT_US) == 5 + TRANSFER_US_MAX


def test_open_queries_without_a_fallback_are_sent_again_when_their_member_reconnects():
    harness, results = OneNode().connect(), []
    queries, sent = harness.node.queries, harness.env.sent
    queries.ask(2, READ, LocalRecord, results.append, has_fallback=True)
    queries.ask(3, READ, LocalRecord, results.append)
    queries.ask(2, READ, LocalRecord, results.append)
    _, query = sent[-1]
    sent.clear()
    queries.on_member_reconnected(2)
    assert sent == [(2, query)]
    response = LocalRecord(query.request, 2, None)
    harness.node.on_control(2, response)
    harness.node.on_control(2, response)
    queries.on_member_reconnected(2)
    assert (results, sent) == ([response], [(2, query)])


@pytest.mark.parametrize("has_fallback", [False, True])
@pytest.mark.parametrize("restarts", [False, True])
def test_response_does_not_count_if_its_member_restarts_before_the_others_respond(
    restarts, has_fallback
):
    harness, results = OneNode().connect(), {}
    queries = harness.node.queries
    queries.on_handshake(2, b"first")
    queries.ask_all({2: READ, 3: READ}, LocalRecord, results.update, has_fallback=has_fallback)
    early, late = (LocalRecord(query.request, to, None) for to, query in harness.env.sent[-2:])
    harness.node.on_control(2, early)
    queries.on_handshake(2, b"second" if restarts else b"first")
    harness.node.on_control(3, late)
    assert results == {2: NoResponse.RESTARTED if restarts and not has_fallback else early, 3: late}


def test_confirmation_outlasts_a_new_connection_but_not_a_restart():
    with Cluster() as cluster:
        confirmed = cluster._world.process(1).node.queries.confirmations()
        assert 2 not in confirmed
        confirmed.add(2)
        confirmed.add(3)
        cluster.partition("a", "bc")
        cluster.kill("c", at_once=True)
        cluster.start("c", at_once=True)
        cluster.heal()
        assert (2 in confirmed, 3 in confirmed) == (True, False)
