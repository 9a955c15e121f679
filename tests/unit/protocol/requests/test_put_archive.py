"""Remembered puts that are stored as bytes behave like those that are stored as objects."""

import gc

import pytest

from kvorum.base.thresholds import LIVE_PUTS_MAX
from kvorum.errors import BAD_REQUEST
from kvorum.model.quorum import Durability
from kvorum.protocol.requests.deduplication import PUT_FORWARDED, SETTLED
from kvorum.protocol.requests.put import PutCoordinator
from kvorum.wire.batch_client import OK
from tests.support.fakes.recording import CLIENT_ID, OneNode


def crowd(one: OneNode) -> None:
    """Remember so many other puts that all earlier finished ones are archived."""
    for number in range(3 * LIVE_PUTS_MAX.value):
        one.node.requests.put_ids.add(b"%08d" % number, 1, PUT_FORWARDED, one.env.now)


@pytest.mark.parametrize("clients", [1, 100, 10**6])
def test_remembered_puts_leave_a_bounded_number_of_objects(clients: int) -> None:
    one = OneNode(count=1, n=1, durable=False)
    for number in range(3 * LIVE_PUTS_MAX.value):
        one.put(b"k%d" % number, durability=0, client_id=b"%08d" % (number % clients))
    requests = one.node.requests
    assert requests.put_ids.count == 3 * LIVE_PUTS_MAX.value
    live = [o for o in gc.get_objects() if type(o) is PutCoordinator and o.requests is requests]
    assert len(live) < 1.2 * LIVE_PUTS_MAX.value
    for _ in range(10):
        requests.put_ids.sweep(one.env.now + 2 * requests.put_ids.window_us)
    assert requests.put_ids.count == 0


@pytest.mark.parametrize("size", [4, 5000])
def test_retry_of_an_archived_put_gets_the_same_response_and_writes_nothing(size: int) -> None:
    one = OneNode(count=1, n=1, durable=False)
    one.put(value=bytes(size), durability=0, counter=7)
    first, position = one.client.stored(), one.store.position
    crowd(one)
    one.put(value=bytes(size), durability=0, counter=7)
    assert one.client.stored().context == first.context
    one.put(value=b"other", durability=0, counter=7)
    assert one.client.refused().code == BAD_REQUEST
    assert one.store.position == position


@pytest.mark.pure
def test_archive_keeps_every_attribute_of_a_put_with_fallback_nodes() -> None:
    one = OneNode(count=4).connect()
    one.disconnect(2)
    one.disconnect(3)
    one.put(one.owned_keys(1)[0], w=1, durability=0, counter=7)
    before = one.node.requests.put_ids.find(CLIENT_ID, 7)
    assert isinstance(before, PutCoordinator)
    assert before.put_fallbacks is not None
    crowd(one)
    after = one.node.requests.put_ids.find(CLIENT_ID, 7)

    def state(value: object) -> dict[str, object]:
        names = {name for cls in type(value).__mro__ for name in getattr(cls, "__slots__", ())}
        fields = {name: getattr(value, name) for name in names - {"client"}}
        return fields | {name: state(fields[name]) for name in names & {"version", "put_fallbacks"}}

    assert after is not before
    assert state(after) == state(before)


def test_put_in_progress_is_not_archived() -> None:
    one = OneNode().connect()
    one.put(durability=0, counter=7)
    put = one.node.requests.put_ids.find(CLIENT_ID, 7)
    crowd(one)
    assert one.node.requests.put_ids.find(CLIENT_ID, 7) is put


def test_retry_of_an_archived_put_asks_again_for_a_missing_sync_ack() -> None:
    one = OneNode(count=2, n=2).connect()
    one.put(w=2, durability=Durability.ALL, counter=7)
    one.answers(2, OK)
    one.sync()
    one.env.now += one.node.requests.timeout_us
    one.node.requests.sweep()
    one.client.unknown()
    crowd(one)
    one.put(w=2, durability=Durability.ALL, counter=7)
    one.answers(2, OK)
    assert one.client.take() == []
    one.marks(2)
    assert len(one.client.stored().acks) == 2


def test_archived_puts_are_settled_and_an_archived_client_rejects_duplicates() -> None:
    one = OneNode()
    put_ids = one.node.requests.put_ids
    for counter in range(1, 2 * LIVE_PUTS_MAX.value):
        put_ids.add(CLIENT_ID, counter, PUT_FORWARDED, one.env.now)
    for _ in range(100):
        put_ids.recall(CLIENT_ID, 2 * LIVE_PUTS_MAX.value, 2 * LIVE_PUTS_MAX.value)
    assert put_ids.count == 0
    one.env.now += put_ids.window_us
    crowd(one)
    assert put_ids.recall(CLIENT_ID, 5, 0) is SETTLED
