"""Triggers on atomic tables: delivery, the handling of failures, dead letters and standbys."""

import asyncio
import random
import threading

import pytest

import kvorum
from kvorum.client.locks.renewal import Renewal
from kvorum.client.ops.control_requests import ControlRequest
from kvorum.model.tables import DEAD_LETTERS, LEASES
from kvorum.model.trigger_state import state_key
from kvorum.triggers import DeadLetters, TriggerResult, run_trigger
from kvorum.triggers.dead_letters import PART_BYTES
from kvorum.triggers.source_table import find_table
from kvorum.wire.messages import TableAnswer, TableSet


def fill(jobs, count):
    for number in range(count):
        jobs["job"] = number


def run(jobs, function, **options):
    return run_trigger(jobs, "worker", function, until_idle=True, **options)


def fail(change):
    raise ValueError("broken")


@pytest.fixture
def letters(client):
    return DeadLetters(client, "jobs", "worker")


def test_each_run_delivers_the_changes_since_the_last_run(cluster, jobs):
    seen = []
    jobs["a"] = None
    jobs.delete("a")
    assert run(jobs, seen.append) == TriggerResult(handled=2)
    jobs.set("b", {"n": 1}, sort_key="s", ttl_seconds=1)
    cluster.sleep(2)
    jobs.get("b", sort_key="s")
    run(jobs, seen.append)
    assert [(c.key, c.sort_key, c.value, c.deleted, c.expired, c.old_value) for c in seen] == [
        ("a", "", None, False, False, None),
        ("a", "", None, True, False, None),
        ("b", "s", {"n": 1}, False, False, None),
        ("b", "s", None, True, True, {"n": 1}),
    ]
    assert run(jobs, fail) == TriggerResult()
    assert run(jobs, seen.append, anew=True).handled == 4


def test_async_batch_function_gets_limited_lists_in_one_event_loop(jobs):
    batches, loops = [], set()

    async def handle(changes):
        loops.add(asyncio.get_running_loop())
        batches.append([change.value for change in changes])

    fill(jobs, 5)
    run(jobs, handle, batch=True, batch_size=2)
    assert batches == [[0, 1], [2, 3], [4]]
    assert len(loops) == 1


def test_failing_change_is_isolated_tried_five_times_and_stored(jobs, letters):
    handled, attempts = [], []

    def handle(changes):
        values = [change.value for change in changes]
        if 5 in values:
            attempts.append(values)
            raise ValueError("five")
        handled.extend(values)

    fill(jobs, 8)
    assert run(jobs, handle, batch=True) == TriggerResult(handled=7, dead_letters=1)
    assert handled == [0, 1, 2, 3, 4, 6, 7]
    assert attempts.count([5]) == 5
    (letter,) = letters.all()
    assert (letter.event.values, letter.error) == ((b"5",), "ValueError: five")


def test_large_undecodable_value_becomes_a_dead_letter_in_several_parts(client, jobs, letters):
    data = b"\xff" + random.Random(0).randbytes(3 * PART_BYTES)
    client.table("jobs")["bad"] = data
    assert run(jobs, lambda change: change.value).dead_letters == 1
    (letter,) = letters.all()
    assert letter.event.values == (data,)
    assert letter.error.startswith("UndecodableValue")
    letters.discard()
    assert [record.sort_key for record in client.table(DEAD_LETTERS).records()] == [
        b"worker#registered/",
        b"worker#streak/",
    ]


def test_retry_gets_a_value_that_the_failed_attempt_has_not_altered(jobs):
    seen = []

    def handle(change):
        seen.append(change.value.pop("n"))
        assert len(seen) > 1

    jobs["job"] = {"n": 1}
    assert run(jobs, handle) == TriggerResult(handled=1)


@pytest.mark.parametrize("outage", [kvorum.Later(), ConnectionRefusedError()])
def test_outage_of_the_target_is_retried_with_growing_pauses(cluster, jobs, outage):
    times = []

    def handle(change):
        times.append(cluster.now)
        if len(times) < 8:
            raise outage

    fill(jobs, 1)
    assert run(jobs, handle) == TriggerResult(handled=1)
    assert times[-1] - times[-2] == pytest.approx(6_400_000, rel=0.01)


@pytest.mark.long
def test_broken_handler_does_not_drain_the_table_even_if_it_is_restarted(jobs, letters):
    fill(jobs, 23)
    for _ in range(2):
        with pytest.raises(kvorum.TriggerFailed, match="20 changes in a row"):
            run(jobs, fail, batch=True)
        assert len(letters.all()) == 20
    seen = []
    assert letters.retry() == 20
    run(jobs, lambda change: seen.append(change.value))
    assert seen == list(range(23))
    assert letters.all() == []


def test_success_ends_a_streak_of_dead_letters(jobs, monkeypatch):
    monkeypatch.setattr("kvorum.triggers.delivery.STREAK_MAX", 2)
    fill(jobs, 5)
    result = run(jobs, lambda change: 1 / (change.value % 2))
    assert result == TriggerResult(handled=2, dead_letters=3)


def test_dead_letter_whose_retry_fails_is_kept_with_the_new_error(jobs, letters):
    fill(jobs, 2)
    run(jobs, fail)
    first, second = letters.all()
    letters.retry([first.id])
    assert [letter.is_queued for letter in letters.all()] == [True, False]
    run(jobs, lambda change: 1 / 0)
    assert [(letter.id, letter.is_queued, letter.error[:4]) for letter in letters.all()] == [
        (first.id, False, "Zero"),
        (second.id, False, "Valu"),
    ]


def test_standby_takes_over_without_repeating_a_change(cluster, jobs):
    seen = []
    stops = {name: threading.Event() for name in ("first", "second")}

    def work(name):
        run_trigger(jobs, "worker", lambda c: seen.append((name, c.value)), stop=stops[name])

    for name in stops:
        threading.Thread(target=work, args=(name,), name=name).start()
        cluster.sleep(2)
    threads = [thread for thread in threading.enumerate() if thread.name in stops]
    for number, stop in enumerate(stops.values()):
        jobs["job"] = number
        cluster.sleep(2)
        stop.set()
        cluster.sleep(2)
    for thread in threads:
        thread.join()
    assert seen == [("first", 0), ("second", 1)]


def test_trigger_waits_out_an_outage_that_costs_it_its_lease(cluster, jobs, caplog):
    seen, stop = [], threading.Event()
    thread = threading.Thread(
        target=lambda: run_trigger(jobs, "worker", lambda c: seen.append(c.value), stop=stop)
    )
    thread.start()
    jobs["job"] = 0
    cluster.sleep(2)
    cluster.kill("bc", at_once=True)
    cluster.sleep(25)
    cluster.start("bc")
    jobs["job"] = 1
    cluster.sleep(15)
    stop.set()
    cluster.sleep(2)
    thread.join()
    assert seen == [0, 1]
    assert caplog.text.count("the cluster is unavailable") == 1
    assert "lost its lease" in caplog.text


@pytest.mark.long
def test_handler_that_keeps_outlasting_the_lease_fails_the_trigger(cluster, jobs, monkeypatch):
    calls = []

    def handle(change):
        calls.append(change.value)
        assert len(calls) < 5, "the trigger repeats the change forever"
        cluster.sleep(11)

    # As if the handler ran native code that holds the interpreter's lock.
    monkeypatch.setattr(Renewal, "start", lambda *arguments: None)
    fill(jobs, 1)
    with pytest.raises(kvorum.TriggerFailed, match="'job'"):
        run(jobs, handle)
    assert calls == [0, 0, 0]


def test_handler_is_not_called_after_the_lease_was_lost(cluster, client, jobs):
    times = []

    def handle(change):
        times.append(cluster.now)
        if len(times) == 1:
            key = state_key(find_table(client, "jobs").id)
            client.table(LEASES).set(key, b"another process", sort_key="worker/", ttl_seconds=8)
            cluster.sleep(4)

    fill(jobs, 2)
    run(jobs, handle)
    assert len(times) == 3  # Without the lease, the first change could not be saved as handled.
    assert times[1] - times[0] >= 8_000_000


@pytest.mark.parametrize("name", ["leases", "dead-letters", "consumers", "dynamodb.native"])
def test_table_named_like_an_internal_one_is_an_ordinary_table(client, name):
    client.create_table(name, resolution="atomic")
    client.table(name)["key"] = b"value"
    assert run(client.table(name), fail).dead_letters == 1
    assert list(client.table(name).keys()) == [b"key"]


def test_bad_input_is_refused_before_anything_is_delivered(client, jobs):
    def generator(change):
        yield change

    with pytest.raises(kvorum.UnknownTable):
        run(client.table("jbos"), print)
    for function, options, message in [
        (generator, {}, "contains yield"),
        (lambda event, context: None, {}, "format lambda"),
        (fail, {"format": "lambda"}, r"fail\(event, context\)"),
        ("fail", {}, "must be a function"),
        (fail, {"batch_size": 0}, "positive"),
    ]:
        with pytest.raises(kvorum.BadRequest, match=message):
            run(jobs, function, **options)
    with pytest.raises(kvorum.BadRequest, match="blocking client"):
        run("jobs", fail)
    client.create_table("ordinary")  # Only earlier releases can create it under the final name.
    client.runtime.run(ControlRequest(TableSet(0, "ordinary", new_name=DEAD_LETTERS), TableAnswer))
    with pytest.raises(kvorum.BadRequest, match="an ordinary table has that name"):
        run(jobs, fail)
