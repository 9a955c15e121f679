"""A failing change with real sources. ``test_trigger_delivery_laws.py`` covers the rules."""

import asyncio
import math
import threading

import pytest

import kvorum
from kvorum.triggers import TriggerResult, run_trigger


@pytest.fixture(params=["atomic", "lww"])
def table(client, request):
    client.create_table("orders", resolution=request.param)
    return client.table("orders", values=kvorum.JSON)


def test_changes_that_are_written_after_a_failure_show_that_the_change_is_bad(table):
    later = ["a", "b", "c", "d"]

    def handle(change):
        if change.key == "bad":
            if later:
                table[later.pop()] = 1
            raise ConnectionResetError

    table["bad"] = 1
    result = run_trigger(table, "t", handle, until_idle=True, retry_for_seconds=math.inf)
    assert result == TriggerResult(handled=4, dead_letters=1)
    assert run_trigger(table, "t", handle, until_idle=True) == TriggerResult()


def test_overtaken_change_is_delivered_after_a_restart(table):
    stop, seen = threading.Event(), []

    def handle(change):
        if change.key == "first":
            table["second"] = 1
            raise ValueError
        stop.set()

    table["first"] = 1
    assert run_trigger(table, "t", handle, stop=stop) == TriggerResult(handled=1)
    run_trigger(table, "t", lambda change: seen.append(change.key), until_idle=True)
    assert "first" in seen


def test_waiting_trigger_keeps_its_failing_change_across_a_restart(table, caplog):
    stop, attempts = threading.Event(), []

    def handle(change):
        attempts.append(change.key)
        if len(attempts) == 7:
            stop.set()
        raise ValueError

    table["a"] = 1
    assert run_trigger(table, "t", handle, stop=stop, on_failure="wait") == TriggerResult()
    assert "later changes wait" in caplog.text
    assert run_trigger(table, "t", repr, until_idle=True) == TriggerResult(handled=1)


@pytest.mark.parametrize(
    "options", [{"on_failure": "skip"}, {"on_failure": "wait", "retry_for_seconds": 1}]
)
def test_invalid_failure_policy_is_refused(jobs, options):
    with pytest.raises(kvorum.BadRequest, match="on_failure"):
        run_trigger(jobs, "t", repr, until_idle=True, **options)


@pytest.mark.parametrize("on_failure", ["dead-letter", "wait"])
def test_corrected_state_replaces_a_failing_one(client, on_failure):
    client.create_table("prices", resolution="lww")
    prices = client.table("prices", values=kvorum.JSON)

    def handle(change):
        if change.value == 0:
            prices["lamp"] = 1
            raise ValueError

    prices["lamp"] = 0
    result = run_trigger(prices, "t", handle, until_idle=True, on_failure=on_failure)
    assert result == TriggerResult(handled=1)


@pytest.mark.parametrize("error", [SystemExit, asyncio.CancelledError])
def test_handler_that_exits_has_failed(jobs, error):
    def handle(change):
        raise error

    async def handle_async(change):
        handle(change)

    for function in (handle, handle_async):
        jobs["job"] = 1
        assert run_trigger(jobs, "t", function, until_idle=True) == TriggerResult(dead_letters=1)
