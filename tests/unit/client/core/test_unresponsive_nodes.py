"""Unresponsive nodes: when the session tries another node, and how it handles late responses."""

from collections import Counter, defaultdict
from collections.abc import Callable
from functools import partial
from itertools import pairwise
from typing import Any

import pytest

from kvorum.client.core.node_connection import OVERDUE_AFTER_US
from kvorum.client.core.session import ClientSession
from kvorum.client.ops.control_requests import (
    CONTROL_HEDGE_DELAY_US,
    make_explain_request,
    make_member_change,
)
from kvorum.client.ops.requests import FIRST_ATTEMPT_TIMEOUT_US, RETRY_ATTEMPT_TIMEOUT_US
from kvorum.errors import QUORUM_NOT_MET, UNKNOWN_TABLE, OutcomeUnknown, QuorumNotMet, UnknownTable
from kvorum.features.atomic.requests import MAJORITY_TIMED_OUT
from kvorum.wire.messages import (
    ControlRefused,
    ExplainAnswer,
    ExplainQuery,
    Message,
    TableAnswer,
    TableQuery,
)
from kvorum.wire.messages.membership_changes import MemberChange
from tests.support.fakes.scripted_session import (
    SECOND,
    DecodedRequest,
    ScriptedIoAdapter,
    error_of,
    only,
)


def test_get_fails_over_after_the_attempt_timeout(world: ScriptedIoAdapter) -> None:
    get = world.get()
    first, second = world.owners_of(b"alice")[:2]
    late = world.one_asked(first)
    world.pass_time(FIRST_ATTEMPT_TIMEOUT_US)
    world.show(second, world.one_asked(second), [b"x"])
    assert get.outcome().value == b"x"
    world.show(first, late, [b"late"])
    assert get.outcome().value == b"x"


def test_late_refusal_is_reported_if_no_other_node_is_reachable() -> None:
    """On the minority side of a network partition, a node waits for its peers before it refuses."""
    world = ScriptedIoAdapter()
    world.connect_all()
    for gone in (2, 3):
        world.lose(gone)
        world.pass_time(SECOND)
        world.refuse(gone)
    get = world.get()
    late = world.one_asked(1)
    world.pass_time(FIRST_ATTEMPT_TIMEOUT_US)
    assert not get.done
    world.refuse_request(1, late.number, QUORUM_NOT_MET)
    assert isinstance(error_of(get), QuorumNotMet)


def refuse_late(world: ScriptedIoAdapter, texts: dict[int, str], duration_us: int) -> None:
    """Let members refuse all gets and lookups, but only after the client has moved on."""
    step_us = RETRY_ATTEMPT_TIMEOUT_US // 2
    due: defaultdict[int, list[Callable[[], None]]] = defaultdict(list)
    for step in range(duration_us // step_us):
        later = due[step + 5]
        for member in (1, 2, 3):
            text = texts.get(member)
            for get in world.asked(member):
                if text:
                    refusal = ControlRefused(get.number, QUORUM_NOT_MET, text)
                    later.append(partial(world.reply, member, refusal))
            for query in world.questions(member):
                if text and isinstance(query, TableQuery) and query.name == "carts":
                    refusal = ControlRefused(query.request, QUORUM_NOT_MET, text)
                    later.append(partial(world.reply, member, refusal))
                else:
                    world.reply(member, TableAnswer(query.request, []))
        for respond in due[step]:
            respond()
        world.pass_time(step_us)


@pytest.mark.parametrize("table", ["default", "carts"])
def test_read_fails_early_if_all_nodes_refuse_it_late(world: ScriptedIoAdapter, table: str) -> None:
    get = world.get("alice", table)
    refuse_late(world, dict.fromkeys((1, 2, 3), "d is unreachable"), 2 * SECOND)
    assert isinstance(error_of(get), QuorumNotMet)


def test_read_waits_for_the_node_that_has_not_refused_it(world: ScriptedIoAdapter) -> None:
    get = world.get()
    refuse_late(world, dict.fromkeys((1, 2), "d is unreachable"), 2 * SECOND)
    assert not get.done


@pytest.mark.parametrize("table", ["default", "carts"])
def test_read_is_retried_while_nodes_only_time_out(world: ScriptedIoAdapter, table: str) -> None:
    """The nodes may be waiting for an election. At its timeout, the read reports their refusal."""
    get = world.get("alice", table)
    refuse_late(world, dict.fromkeys((1, 2, 3), MAJORITY_TIMED_OUT), 2 * SECOND)
    assert not get.done
    world.pass_time(get.deadline - world.now)
    assert isinstance(error_of(get), QuorumNotMet)


def test_unknown_table_is_reported_even_if_every_response_is_late(world: ScriptedIoAdapter) -> None:
    """With high latency, each response arrives after the request was also sent to another node."""
    get = world.get("alice", "carts")
    asked: list[tuple[int, int]] = []
    for _ in range(4):
        for member in (1, 2, 3):
            for question in world.questions(member):
                if isinstance(question, TableQuery) and question.name == "carts":
                    asked.append((member, question.request))
        if len(asked) > 1:
            late, request = asked.pop(0)
            world.reply(late, ControlRefused(request, UNKNOWN_TABLE, "no table"))
        world.pass_time(CONTROL_HEDGE_DELAY_US)
    assert isinstance(error_of(get), UnknownTable)


def test_node_with_overdue_responses_is_avoided_until_it_responds(world: ScriptedIoAdapter) -> None:
    world.get()
    first, second = world.owners_of(b"alice")[:2]
    late = world.one_asked(first)
    world.pass_time(OVERDUE_AFTER_US)
    world.get()
    assert only(world)[0] == first, "an answer may take so long"
    world.pass_time(1)
    world.get()
    assert only(world)[0] == second
    world.show(first, late, [])
    world.get()
    assert only(world)[0] == first


def test_responsive_node_gets_more_time_for_control_requests_than_for_gets(
    world: ScriptedIoAdapter,
) -> None:
    """A responsive node may be cut off from its peers, but a control request may just be slow."""
    first, second = world.owners_of(b"alice")[:2]
    world.get()
    quick = world.one_asked(first)
    world.get()
    world.one_asked(first)
    world.submitted(make_explain_request("default", "alice", b""))
    world.pass_time(1)
    world.show(first, quick, [])
    world.pass_time(FIRST_ATTEMPT_TIMEOUT_US - 1)
    assert only(world)[0] == second
    world.pass_time(CONTROL_HEDGE_DELAY_US - FIRST_ATTEMPT_TIMEOUT_US - 1)
    others = [member for member in (1, 2, 3) if member != first]
    assert not [member for member in others if world.questions(member)]
    world.pass_time(1)
    assert [member for member in others if world.questions(member)]


def test_retries_of_a_get_rotate_among_responsive_nodes() -> None:
    """During a network partition, reachable nodes may need a moment to detect the
    unreachable ones.
    """
    world = ScriptedIoAdapter()
    world.connect_all()
    first, *others = world.owners_of(b"alice")
    get = world.get()
    visited = []
    for _ in range(20):
        for member in (first, *others):
            visited += [member] * len(world.asked(member))
            for probe in world.questions(member) if member != first else ():
                world.reply(member, TableAnswer(probe.request, []))
        world.pass_time(RETRY_ATTEMPT_TIMEOUT_US // 2)
    assert visited[0] == first
    assert len(visited) > 5
    assert sorted(set(visited[1:])) == sorted(others)
    assert all(one != other for one, other in pairwise(visited))
    assert not get.done


def test_slow_nodes_do_not_cause_a_retry_storm(world: ScriptedIoAdapter) -> None:
    """Otherwise a brief overload would cause a retry storm that never ends."""
    gets = [world.get(f"key-{number}") for number in range(2000)]
    queues: dict[int, list[DecodedRequest]] = {1: [], 2: [], 3: []}
    sent = 0
    while any(not get.done for get in gets):
        world.pass_time(RETRY_ATTEMPT_TIMEOUT_US)
        for member, queue in queues.items():
            arrived = world.asked(member)
            sent += len(arrived)
            queue += arrived
            for request in queue[:60]:
                world.show(member, request, [])
            del queue[:60]
    assert sent < 2 * len(gets)


def test_late_response_to_a_control_request_is_accepted(world: ScriptedIoAdapter) -> None:
    """A node may need longer for a control request than the session waits for any single node."""
    explain_request = world.submitted(make_explain_request("default", "alice", b""))
    member = world.owners_of(b"alice")[0]
    (question,) = world.questions(member)
    assert isinstance(question, ExplainQuery)
    world.pass_time(CONTROL_HEDGE_DELAY_US)
    assert not explain_request.done
    assert [other for other in (1, 2, 3) if other != member and world.questions(other)]
    answer = ExplainAnswer(question.request, b"p" * 16, 0, 1, [member], [], [])
    world.reply(member, answer)
    assert explain_request.outcome() == answer


def test_responsive_node_gets_extra_time_for_a_membership_change(
    world: ScriptedIoAdapter,
) -> None:
    world.submitted(make_member_change("b", "leave", "", None, None, False))
    target = next(member for member in (1, 2, 3) if world.questions(member))
    others = [member for member in (1, 2, 3) if member != target]
    world.pass_time(FIRST_ATTEMPT_TIMEOUT_US)
    (probe,) = world.questions(target)
    world.reply(target, TableAnswer(probe.request, []))
    world.pass_time(8 * SECOND)
    assert not [query for member in others for query in world.questions(member) if is_change(query)]
    world.pass_time(SECOND)
    assert [query for member in others for query in world.questions(member) if is_change(query)]


def is_change(question: Message) -> bool:
    return isinstance(question, MemberChange)


def test_retried_put_succeeds_with_the_first_confirmation_that_arrives(
    world: ScriptedIoAdapter,
) -> None:
    put = world.put(retry=True)
    first = world.owners_of(b"alice")[0]
    late = world.one_asked(first)
    world.pass_time(put.harmless_at - world.now)
    other, resent = only(world)
    world.confirm(first, late)
    world.pass_time(put.harmless_at - world.now)
    assert put.outcome().coordinator == first
    world.confirm(other, resent)
    assert put.outcome().coordinator == first


def test_puts_waiting_for_an_unresponsive_node_are_checked_only_when_due(
    world: ScriptedIoAdapter, monkeypatch: pytest.MonkeyPatch
) -> None:
    check_counts: Counter[int] = Counter()
    check_request = ClientSession._check_request

    def counted(session: ClientSession, request: Any, now: int) -> None:
        check_counts[request.sequence] += 1
        check_request(session, request, now)

    monkeypatch.setattr(ClientSession, "_check_request", counted)
    puts = [world.put() for _ in range(20)]
    unresponsive, second = world.owners_of(b"alice")[:2]
    world.pass_time(2 * FIRST_ATTEMPT_TIMEOUT_US)
    for _ in range(50):
        get = world.get()
        world.show(second, world.one_asked(second), [b"x"])
        assert get.done
        world.pass_time(SECOND // 50)
    assert len(world.asked(unresponsive)) == len(puts)
    # One check marks the node as slow, and one finds the attempt overdue.
    assert max(check_counts[put.sequence] for put in puts) == 2
    world.pass_time(10 * SECOND)
    assert all(isinstance(error_of(put), OutcomeUnknown) for put in puts)
