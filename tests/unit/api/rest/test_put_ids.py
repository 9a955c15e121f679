"""Tests for allocating put ids to HTTP writes, and for tracking which ids are settled."""

from itertools import count

from kvorum.api.rest.put_ids import PutIdGenerator


def some_put_ids() -> PutIdGenerator:
    drawn = count(1)
    return PutIdGenerator(lambda size: next(drawn).to_bytes(size, "big"))


def test_put_ids_can_be_released_out_of_order() -> None:
    put_ids = some_put_ids()
    first, second, third = (put_ids.send(None, now, now) for now in (10, 20, 30))
    assert first.put_id.client == second.put_id.client
    counter = first.put_id.counter
    assert [second.put_id.counter, third.put_id.counter] == [counter + 1, counter + 2]
    assert third.put_id.first_sent == 30
    second.end(True)
    assert third.lowest_open == counter
    first.end(True)
    assert third.lowest_open == counter + 2
    third.end(True)
    assert put_ids.send(None, 40, 40).lowest_open == counter + 3


def test_put_with_unknown_outcome_keeps_its_id_and_later_puts_use_a_new_client_id() -> None:
    put_ids = some_put_ids()
    doubtful, another, other, last = (put_ids.send(None, 10, 10) for _ in range(4))
    doubtful.end(False)
    other.end(True)
    assert last.lowest_open == doubtful.put_id.counter
    later = put_ids.send(None, 20, 20)
    assert later.put_id.client != doubtful.put_id.client
    assert later.lowest_open == later.put_id.counter
    # This put belongs to the old client id, so it must not cause another change of client id.
    another.end(False)
    assert put_ids.send(None, 20, 20).put_id.client == later.put_id.client
