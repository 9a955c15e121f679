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


class Story:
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

    def show(self, values: list[bytes], put_id: bytes = b"p" * 16) -> None:
        member = self.world.owners_of(b"alice")[0]
        self.world.show(member, self.world.one_asked(member), values, put_id)

    def go_on(self) -> bool:
        assert self.update.request.done
        going_on = self.update.advance()
        if going_on:
            self.world.session.submit(self.update.request)
        return going_on

    def doubt(self) -> bytes:
        """Let the pending put time out without a response, and return its put id."""
        put = self.update.request
        assert isinstance(put, Put)
        self.world.pass_time(10 * SECOND)
        assert isinstance(error_of(put), OutcomeUnknown)
        self.world.session.advance()
        self.reconnect()
        return put.put_id

    def leave_the_first_in_doubt(self) -> bytes:
        """Read, merge and put, let the put time out, and return its put id."""
        self.show([b"old"])
        self.go_on()
        return self.doubt()

    def reconnect(self) -> None:
        for member in (1, 2, 3):
            if not self.world.is_open(member):
                self.world.pass_time(2 * SECOND)
            if not self.world.session.routes.connections[member - 1].ready:
                self.world.welcome(member)


def test_a_write_in_doubt_that_is_seen_is_asked_for_again(world: ScriptedIoAdapter) -> None:
    story = Story(world)
    put_id = story.leave_the_first_in_doubt()
    story.go_on()
    story.show([b"merged", b"somebody else's"], put_id)
    assert story.go_on()
    member = world.owners_of(b"alice")[0]
    asked = world.one_asked(member)
    assert asked.client + asked.counter.to_bytes(8, "little") == put_id
    assert (asked.value, asked.context) == (b"merged", b"context")
    assert asked.lowest_open == asked.counter, "a held put stays open"
    world.confirm(member, asked)
    assert not story.go_on()
    assert story.update.outcome()
    assert story.merged == [(b"old",)]


def test_a_write_in_doubt_that_is_not_seen_is_merged_anew(world: ScriptedIoAdapter) -> None:
    story = Story(world)
    story.leave_the_first_in_doubt()
    story.go_on()
    story.show([b"newer"])
    story.go_on()
    member = world.owners_of(b"alice")[0]
    asked = world.one_asked(member)
    assert (asked.counter, asked.lowest_open) == (2, 1)
    world.confirm(member, asked)
    assert not story.go_on()
    assert story.merged == [(b"old",), (b"newer",)]
    for put in story.update.puts:
        world.session.release(put)
    put = world.put()
    assert put.counter == 3
    assert world.one_asked(member).lowest_open == 3


def test_an_update_needs_an_attempt(world: ScriptedIoAdapter) -> None:
    with pytest.raises(BadRequest, match="attempts=0"):
        Story(world, attempts=0)


def test_an_update_whose_second_put_is_refused_stays_in_doubt_over_the_first(
    world: ScriptedIoAdapter,
) -> None:
    """The first put may still be applied, so the client cannot claim that nothing was written."""
    story = Story(world)
    put_id = story.leave_the_first_in_doubt()
    story.go_on()
    story.show([b"newer"])
    assert story.go_on()
    second = story.update.request
    for member in world.owners_of(b"alice"):
        world.refuse_request(member, world.one_asked(member).number, OVERLOADED)
    assert isinstance(error_of(second), Overloaded)
    assert not story.go_on()
    with pytest.raises(
        OutcomeUnknown, match="may have been applied, and the last attempt failed: no"
    ) as caught:
        story.update.outcome()
    assert caught.value.put_id == put_id


def test_an_update_finds_each_of_its_puts_again(world: ScriptedIoAdapter) -> None:
    """The first put appears while the second is also in doubt, and must not be merged again."""
    story = Story(world)
    first = story.leave_the_first_in_doubt()
    story.go_on()
    story.show([b"newer"])
    story.go_on()
    assert story.doubt() != first
    story.go_on()
    story.show([b"merged"], first)
    assert story.go_on()
    assert story.update.request is story.update.puts[0]
    assert story.merged == [(b"old",), (b"newer",)]


def finish(requests: list[Any], answer_bytes: int = 100) -> None:
    for request in requests:
        request.answer_bytes = answer_bytes
        request.done = True


def fill(pipeline: Pipeline[T]) -> list[Request[T]]:
    """Return all requests that the pipeline allows to be sent now."""
    return [request for part in pipeline.refill() for request in part]


def gets() -> Pipeline[Found]:
    return Pipeline(gets_of("default", (f"key-{n}" for n in range(WINDOW * 5)), None, None))


def test_a_pipeline_keeps_a_bounded_number_in_flight() -> None:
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


def test_the_parts_of_a_pipeline_are_made_while_nodes_are_at_work() -> None:
    source = gets_of("default", iter(keys := [f"key-{n}" for n in range(WINDOW * 2)]), None, None)
    pipeline = Pipeline(source)
    finish(fill(pipeline))
    part = next(pipeline.refill())
    assert 0 < len(part) < WINDOW // 4
    assert len(list(source)) > len(keys) - WINDOW // 2, "the others are yet to be made"


def test_a_part_is_as_large_as_what_the_nodes_have_to_work_on() -> None:
    pipeline = gets()
    finish(fill(pipeline))
    assert [len(part) for part in pipeline.refill()] == [16, 16, 32, 64, 128]


@pytest.mark.parametrize(("answer_bytes", "expected"), [(2 << 20, 4), (100_000, 84), (9 << 20, 1)])
def test_a_pipeline_asks_for_as_much_as_the_last_answers_let_it_expect(
    answer_bytes: int, expected: int
) -> None:
    pipeline = gets()
    for _ in range(4):
        made = fill(pipeline)
        finish(made, answer_bytes)
    assert len(made) == expected


def test_what_replaces_a_value_waits_for_whatever_replaces_the_same_one() -> None:
    """Two concurrent read-then-write requests would not see each other, and would
    create siblings.
    """
    items = [("a", b"1"), ("b", b"1"), ("a", b"2"), ("c", b"1")]
    pipeline = Pipeline(puts_of("t", items, flags=READ_FIRST))
    made: list[list[tuple[bytes, bytes]]] = []
    while not pipeline.finished:
        requests = cast(list[Put], fill(pipeline))
        made.append([(one.partition_key, one.value) for one in requests])
        for request in requests:
            request.done = True
    assert made == [[(b"a", b"1"), (b"b", b"1")], [(b"a", b"2"), (b"c", b"1")], []]


def test_results_stand_in_the_order_of_the_requests() -> None:
    def items() -> Iterator[tuple[str, bytes]]:
        yield "a", b"1"
        yield "", b"2"
        yield "c", b"3"

    pipeline = Pipeline(puts_of("default", items()))
    made = fill(pipeline)
    stored = [Stored(b"%d" % number, (), 1, 1, b"") for number in range(2)]
    made[1].finish(stored[1])
    made[0].finish(stored[0])
    assert fill(pipeline) == []
    assert pipeline.finished
    results: list[Stored | KvorumError] = pipeline.results()
    assert (results[0], results[2]) == (stored[0], stored[1])
    assert isinstance(results[1], BadRequest)
    with pytest.raises(BadRequest):
        all_succeeded(results)


@pytest.mark.parametrize("key", ["alice", b"alice"])
def test_one_key_is_not_taken_for_a_key_a_letter(key: Any) -> None:
    with pytest.raises(BadRequest, match="not the single key"):
        list(gets_of("default", key, None, None))
    with pytest.raises(BadRequest, match="not the single key"):
        make_local_get("default", key, b"", 1)
