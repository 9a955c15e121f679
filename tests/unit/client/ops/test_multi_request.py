"""Operations that consist of several requests: updates with puts in doubt, and pipelines."""

from collections.abc import Iterator
from typing import Any, TypeVar, cast

import pytest

from kvorum.client.arguments import PutOptions
from kvorum.client.ops.control_requests import make_local_get
from kvorum.client.ops.multi_request import (
    WINDOW,
    Pipeline,
    Update,
    all_succeeded,
    gets_of,
    puts_of,
)
from kvorum.client.ops.requests import Put, Request, make_get
from kvorum.client.results import Found, Stored
from kvorum.errors import OVERLOADED, BadRequest, KvorumError, OutcomeUnknown, Overloaded
from kvorum.wire.client_frames import READ_FIRST
from tests.support.fakes.scripted_session import SECOND, ScriptedIoAdapter, error_of

T = TypeVar("T")


class UpdateDriver:
    """Drives an ``Update`` through its requests, one step at a time."""

    def __init__(self, world: ScriptedIoAdapter, attempts: int = 5) -> None:
        self.world = world
        self.merged: list[tuple[bytes, ...]] = []
        options = PutOptions(retry=True)
        get = make_get("default", "alice", b"", None, None)
        self.update = Update(get, self._merge, options, attempts)
        world.session.submit(self.update.request)

    def _merge(self, values: tuple[bytes, ...]) -> bytes:
        self.merged.append(values)
        return b"merged"

    def respond_to_get(self, values: list[bytes], put_id: bytes = b"p" * 16) -> None:
        member = self.world.owners_of(b"alice")[0]
        self.world.show(member, self.world.one_asked(member), values, put_id)

    def advance(self) -> bool:
        assert self.update.request.done
        has_next_request = self.update.advance()
        if has_next_request:
            self.world.session.submit(self.update.request)
        return has_next_request

    def time_out_put(self) -> bytes:
        """Let the pending put time out without a response, and return its put id."""
        put = self.update.request
        assert isinstance(put, Put)
        self.world.pass_time(10 * SECOND)
        assert isinstance(error_of(put), OutcomeUnknown)
        self.world.session.advance()
        self.reconnect()
        return put.put_id

    def time_out_first_put(self) -> bytes:
        """Read, merge and put, let the put time out, and return its put id."""
        self.respond_to_get([b"old"])
        self.advance()
        return self.time_out_put()

    def reconnect(self) -> None:
        for member in (1, 2, 3):
            if not self.world.is_open(member):
                self.world.pass_time(2 * SECOND)
            if not self.world.session.routes.connections[member - 1].ready:
                self.world.welcome(member)


def test_update_resends_an_unconfirmed_put_if_a_read_finds_its_value(
    world: ScriptedIoAdapter,
) -> None:
    driver = UpdateDriver(world)
    put_id = driver.time_out_first_put()
    driver.advance()
    driver.respond_to_get([b"merged", b"somebody else's"], put_id)
    assert driver.advance()
    member = world.owners_of(b"alice")[0]
    sent = world.one_asked(member)
    assert sent.client + sent.counter.to_bytes(8, "little") == put_id
    assert (sent.value, sent.context) == (b"merged", b"context")
    assert sent.lowest_open == sent.counter, "a held put stays open"
    world.confirm(member, sent)
    assert not driver.advance()
    assert driver.update.outcome()
    assert driver.merged == [(b"old",)]


def test_update_resends_an_unconfirmed_put_if_the_key_is_unchanged(
    world: ScriptedIoAdapter,
) -> None:
    driver = UpdateDriver(world)
    driver.time_out_first_put()
    driver.advance()
    driver.respond_to_get([b"old"])
    driver.advance()
    member = world.owners_of(b"alice")[0]
    sent = world.one_asked(member)
    assert (sent.counter, sent.lowest_open) == (1, 1)
    world.confirm(member, sent)
    assert not driver.advance()
    assert driver.merged == [(b"old",)]
    for put in driver.update.puts:
        world.session.release(put)
    put = world.put()
    assert put.counter == 2
    assert world.one_asked(member).lowest_open == 2


@pytest.mark.parametrize("first_read", [[b"old"], []])
def test_update_outcome_is_unknown_if_another_write_may_have_replaced_its_put(
    world: ScriptedIoAdapter, first_read: list[bytes]
) -> None:
    driver = UpdateDriver(world)
    driver.respond_to_get(first_read)
    driver.advance()
    put_id = driver.time_out_put()
    driver.advance()
    driver.respond_to_get([b"merged, and changed again"], b"q" * 16)
    assert not driver.advance()
    with pytest.raises(OutcomeUnknown) as caught:
        driver.update.outcome()
    assert caught.value.put_id == put_id
    assert driver.merged == [tuple(first_read)]


def test_update_rejects_zero_attempts(world: ScriptedIoAdapter) -> None:
    with pytest.raises(BadRequest, match="attempts=0"):
        UpdateDriver(world, attempts=0)


def test_update_outcome_stays_unknown_if_its_retry_is_refused(
    world: ScriptedIoAdapter,
) -> None:
    """The first attempt may have been applied, so the client cannot report a refusal."""
    driver = UpdateDriver(world, attempts=2)
    put_id = driver.time_out_first_put()
    driver.advance()
    driver.respond_to_get([b"old"])
    assert driver.advance()
    for member in world.owners_of(b"alice"):
        world.refuse_request(member, world.one_asked(member).number, OVERLOADED)
    assert not driver.advance()
    with pytest.raises(OutcomeUnknown, match=r"last one failed: no") as caught:
        driver.update.outcome()
    assert caught.value.put_id == put_id


def test_update_outcome_stays_unknown_if_the_next_read_is_refused(
    world: ScriptedIoAdapter,
) -> None:
    driver = UpdateDriver(world)
    put_id = driver.time_out_first_put()
    driver.advance()
    for member in world.owners_of(b"alice"):
        world.refuse_request(member, world.one_asked(member).number, OVERLOADED)
    assert isinstance(error_of(driver.update.request), Overloaded)
    assert not driver.advance()
    with pytest.raises(OutcomeUnknown) as caught:
        driver.update.outcome()
    assert caught.value.put_id == put_id


def finish(requests: list[Any], answer_bytes: int = 100) -> None:
    for request in requests:
        request.answer_bytes = answer_bytes
        request.finish(request.result)


def fill(pipeline: Pipeline[T]) -> list[Request[T]]:
    """Return all requests that the pipeline allows to be sent now."""
    return [request for part in pipeline.refill() for request in part]


def gets() -> Pipeline[Found]:
    return Pipeline(gets_of("default", (f"key-{n}" for n in range(WINDOW * 5)), None, None))


def test_pipeline_bounds_the_number_of_requests_in_flight() -> None:
    pipeline = gets()
    first = fill(pipeline)
    finish(first)
    second = fill(pipeline)
    assert len(first) < 20, "nobody knows yet how long the answers are"
    assert len(second) > 100
    finish(second[:10])
    third = fill(pipeline)
    assert len(second) - 10 + len(third) == WINDOW
    assert fill(pipeline) == []
    finish(third[:10])
    assert len(fill(pipeline)) == 10
    assert not pipeline.finished


def test_pipeline_builds_requests_lazily_in_batches() -> None:
    source = gets_of("default", iter(keys := [f"key-{n}" for n in range(WINDOW * 2)]), None, None)
    pipeline = Pipeline(source)
    finish(fill(pipeline))
    part = next(pipeline.refill())
    assert 0 < len(part) < WINDOW // 4
    assert len(list(source)) > len(keys) - WINDOW // 2, "the others are yet to be made"


def test_pipeline_batches_grow_with_the_number_of_requests_in_flight() -> None:
    pipeline = gets()
    finish(fill(pipeline))
    assert [len(part) for part in pipeline.refill()] == [16, 16, 32, 64, 128]


@pytest.mark.parametrize(("answer_bytes", "expected"), [(2 << 20, 4), (100_000, 84), (9 << 20, 1)])
def test_pipeline_window_adapts_to_the_size_of_recent_responses(
    answer_bytes: int, expected: int
) -> None:
    pipeline = gets()
    for _ in range(4):
        issued = fill(pipeline)
        finish(issued, answer_bytes)
    assert len(issued) == expected


def test_pipeline_does_not_wait_at_a_repeated_key() -> None:
    items = [("a", b"1"), ("b", b"1"), ("a", b"2"), ("c", b"1")]
    pipeline = Pipeline(puts_of("t", items, flags=READ_FIRST))
    issued = cast(list[Put], fill(pipeline))
    assert [(put.partition_key.decode(), put.value) for put in issued] == items


def test_pipeline_returns_results_in_request_order() -> None:
    def items() -> Iterator[tuple[str, bytes]]:
        yield "a", b"1"
        yield "", b"2"
        yield "c", b"3"

    pipeline = Pipeline(puts_of("default", items()))
    issued = fill(pipeline)
    stored = [Stored(b"%d" % number, (), 1, 1, b"") for number in range(2)]
    issued[1].finish(stored[1])
    issued[0].finish(stored[0])
    assert fill(pipeline) == []
    assert pipeline.finished
    results: list[Stored | KvorumError] = pipeline.results()
    assert (results[0], results[2]) == (stored[0], stored[1])
    assert isinstance(results[1], BadRequest)
    with pytest.raises(BadRequest):
        all_succeeded(results)


@pytest.mark.parametrize("key", ["alice", b"alice"])
def test_single_key_is_not_treated_as_a_sequence_of_keys(key: Any) -> None:
    with pytest.raises(BadRequest, match="not the single key"):
        list(gets_of("default", key, None, None))
    with pytest.raises(BadRequest, match="not the single key"):
        make_local_get("default", key, b"", 1)
