"""Tests when a session repeats a large request, and when it keeps waiting."""

import pytest

from kvorum.base.durations import TRANSFER_PAUSE
from kvorum.client.core.repeat_budget import WASTE_MEMORY_US, RepeatBudget
from kvorum.client.ops.requests import make_put
from kvorum.wire.messages.retries import Progress
from tests.support.fakes.scripted_session import SECOND, ScriptedIoAdapter, everywhere, only


def start_upload(world):
    """Send a large put that, as in an atomic table, may move before its attempt has expired."""
    put = make_put("default", "alice", bytes(500_000))
    put.repeatable = put.is_idempotent = True
    return world.submitted(put)


def test_upload_moves_only_when_its_progress_reports_have_stopped():
    world = ScriptedIoAdapter()
    world.connect_all()
    put = start_upload(world)
    member, _ = only(world)
    for _ in range(8):
        world.pass_time(SECOND // 2)
        world.reply(member, Progress(0, 100_000))
    world.pass_time(TRANSFER_PAUSE.us - 1000)
    assert not put.in_doubt
    assert len(world.channels(member)) == 1
    world.pass_time(2000)
    assert put.in_doubt


def test_upload_moves_if_no_progress_report_arrives():
    world = ScriptedIoAdapter()
    world.connect_all()
    put = start_upload(world)
    world.pass_time(4 * SECOND)
    assert put.in_doubt


@pytest.mark.parametrize(("responses", "attempts"), [(1, 2), (2, 1)])
def test_large_get_is_not_repeated_after_a_repeat_has_proved_needless(responses, attempts):
    world = ScriptedIoAdapter()
    world.connect_all()
    world.get()
    world.pass_time(150_000)
    for member, asked in everywhere(world)[:responses]:
        world.show(member, asked, [bytes(100_000)])
    world.get()
    world.pass_time(150_000)
    assert len(everywhere(world)) == attempts


def test_waste_is_paid_off_by_other_traffic_or_forgotten():
    budget = RepeatBudget()
    budget.on_wasted(1_000_000, 0)
    budget.carried_bytes += 10_000_000
    assert budget.is_overdrawn(SECOND)
    assert not budget.is_overdrawn(WASTE_MEMORY_US)
    budget.carried_bytes += 6_000_000
    assert not budget.is_overdrawn(SECOND)


def test_get_that_seems_large_is_sent_to_each_node_only_once():
    world = ScriptedIoAdapter()
    world.connect_all()
    world.get()
    world.show(*only(world), [bytes(100_000)])
    get = world.get()
    world.pass_time(2 * SECOND)
    attempts = everywhere(world)
    assert [member for member, _ in attempts] == [1, 2, 3]
    world.show(*attempts[1], [b"book"])
    assert get.outcome().value == b"book"
