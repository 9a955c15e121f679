"""Unresponsive nodes: when the session tries another node, and how it handles late responses."""

from collections import Counter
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
from kvorum.errors import (
    QUORUM_NOT_MET,
    UNKNOWN_TABLE,
    OutcomeUnknown,
    QuorumNotMet,
    UnknownTable,
)
from kvorum.wire.messages import (
    ControlRefused,
    ExplainAnswer,
    ExplainQuery,
    TableAnswer,
    TableQuery,
)
from kvorum.wire.messages.membership_changes import MemberChange
from kvorum.wire.messages.union import Control
from tests.support.fakes.scripted_session import (
    SECOND,
    DecodedRequest,
    ScriptedIoAdapter,
    error_of,
    only,
)


def test_a_get_goes_on_elsewhere_when_it_waits_too_long(world: ScriptedIoAdapter) -> None:
    get = world.get()
    first, second = world.owners_of(b"alice")[:2]
    late = world.one_asked(first)
    world.pass_time(FIRST_ATTEMPT_TIMEOUT_US)
    world.show(second, world.one_asked(second), [b"x"])
    assert get.outcome().value == b"x"
    world.show(first, late, [b"late"])
    assert get.outcome().value == b"x"


def test_a_late_refusal_counts_where_only_that_node_is_in_reach() -> None:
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


def test_an_unknown_table_is_told_where_every_answer_is_late(world: ScriptedIoAdapter) -> None:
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


def test_a_node_that_owes_answers_is_avoided_until_it_is_heard(world: ScriptedIoAdapter) -> None:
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


def test_a_question_is_left_longer_with_a_node_that_is_heard_and_a_get_is_not(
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
    others = [one for one in (1, 2, 3) if one != first]
    assert not [one for one in others if world.questions(one)]
    world.pass_time(1)
    assert [one for one in others if world.questions(one)]


def test_a_get_goes_round_among_those_that_live() -> None:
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


def test_busy_nodes_are_not_asked_more_than_before(world: ScriptedIoAdapter) -> None:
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
            for one in queue[:60]:
                world.show(member, one, [])
            del queue[:60]
    assert sent < 2 * len(gets)


def test_a_late_answer_to_a_question_is_an_answer(world: ScriptedIoAdapter) -> None:
    """A node may need longer for a control request than the session waits for any single node."""
    ask = world.submitted(make_explain_request("default", "alice", b""))
    member = world.owners_of(b"alice")[0]
    (question,) = world.questions(member)
    assert isinstance(question, ExplainQuery)
    world.pass_time(CONTROL_HEDGE_DELAY_US)
    assert not ask.done
    assert [one for one in (1, 2, 3) if one != member and world.questions(one)]
    answer = ExplainAnswer(question.request, b"p" * 16, 0, 1, [member], [], [])
    world.reply(member, answer)
    assert ask.outcome() == answer


def test_a_node_that_shows_signs_of_life_has_time_to_decide_a_change(
    world: ScriptedIoAdapter,
) -> None:
    world.submitted(make_member_change("b", "leave", "", None, None, False))
    asked = next(one for one in (1, 2, 3) if world.questions(one))
    others = [one for one in (1, 2, 3) if one != asked]
    world.pass_time(FIRST_ATTEMPT_TIMEOUT_US)
    (probe,) = world.questions(asked)
    world.reply(asked, TableAnswer(probe.request, []))
    world.pass_time(8 * SECOND)
    assert not [each for one in others for each in world.questions(one) if is_change(each)]
    world.pass_time(SECOND)
    assert [each for one in others for each in world.questions(one) if is_change(each)]


def is_change(question: Control) -> bool:
    return isinstance(question, MemberChange)


def test_with_retry_a_put_takes_whichever_node_confirms_it(world: ScriptedIoAdapter) -> None:
    put = world.put(retry=True)
    first = world.owners_of(b"alice")[0]
    late = world.one_asked(first)
    world.pass_time(FIRST_ATTEMPT_TIMEOUT_US)
    other, again = only(world)
    world.confirm(first, late)
    assert put.outcome().coordinator == first
    world.confirm(other, again)
    assert put.outcome().coordinator == first


def test_puts_that_wait_for_a_mute_node_are_only_looked_at_when_they_are_due(
    world: ScriptedIoAdapter, monkeypatch: pytest.MonkeyPatch
) -> None:
    looks: Counter[int] = Counter()
    attend = ClientSession._check_request

    def counted(session: ClientSession, request: Any, now: int) -> None:
        looks[request.sequence] += 1
        attend(session, request, now)

    monkeypatch.setattr(ClientSession, "_check_request", counted)
    puts = [world.put() for _ in range(20)]
    mute, second = world.owners_of(b"alice")[:2]
    world.pass_time(2 * FIRST_ATTEMPT_TIMEOUT_US)
    for _ in range(50):
        get = world.get()
        world.show(second, world.one_asked(second), [b"x"])
        assert get.done
        world.pass_time(SECOND // 50)
    assert len(world.asked(mute)) == len(puts)
    assert max(looks[put.sequence] for put in puts) == 1
    world.pass_time(10 * SECOND)
    assert all(isinstance(error_of(put), OutcomeUnknown) for put in puts)
