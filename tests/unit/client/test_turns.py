"""Threads and tasks of one client wake each other directly, and no wait outlasts its timeout."""

import asyncio
import threading

import pytest

import kvorum
from kvorum.client.runtime.base import AsyncPauses, Pauses
from kvorum.client.runtime.turns import Signal, Turns
from kvorum.testing import Cluster

SECOND = 1_000_000


class RealWaits(Pauses):
    session = release = draw_id = None


class RealAsyncWaits(AsyncPauses):
    session = release = draw_id = None


def test_end_of_a_turn_wakes_only_the_next_waiter():
    turns = Turns()
    first, second, third, fourth = (turns.join() for _ in range(4))
    second.end()
    assert [first.is_set, third.is_set] == [True, False]
    first.end()
    first.end()
    assert [third.is_first, third.is_set, fourth.is_set] == [True, True, False]


def test_threads_get_their_turns_in_order():
    runtime, turns, order = RealWaits(SECOND), Turns(), []

    def work(number, turn):
        with turn:
            runtime.wait_for(turn, None)
            order.append(number)

    threads = [threading.Thread(target=work, args=(number, turns.join())) for number in range(20)]
    for thread in reversed(threads):
        thread.start()
    for thread in threads:
        thread.join()
    assert order == list(range(20))


@pytest.mark.parametrize("duration", [-1, 0, 1_000])
def test_wait_for_a_signal_ends_at_its_timeout(duration):
    signal = Signal()
    RealWaits(SECOND).wait_for(signal, duration)
    asyncio.run(RealAsyncWaits(SECOND).wait_for(signal, duration))
    assert not signal.is_set


def test_instant_turns_pass_in_order_within_few_iterations_of_the_event_loop():
    runtime, turns, order = RealAsyncWaits(SECOND), Turns(are_instant=True), []

    async def work(number):
        with turns.join() as turn:
            await runtime.wait_for(turn, None)
            assert turn.is_first
            order.append(number)

    async def main():
        with turns.join():
            tasks = [asyncio.create_task(work(number)) for number in range(100)]
            await asyncio.sleep(0)
            tasks[0].cancel()
        tasks[50].cancel()
        for _ in range(5):
            await asyncio.sleep(0)
        assert order == [*range(1, 50), *range(51, 100)]

    asyncio.run(main())


def run_with_a_set(scenario):
    async def main():
        async with kvorum.aconnect(timeout_seconds=2) as client:
            await client.create_table("online", resolution="set")
            await scenario(cluster, client, client.sets("online")["lobby"])

    with Cluster() as cluster:
        asyncio.run(main())


def test_concurrent_changes_of_a_set_take_milliseconds():
    async def scenario(cluster, client, room):
        began = cluster.now
        await asyncio.gather(*[(room.discard, room.add)[n % 2](n // 2) for n in range(100)])
        assert cluster.now - began < SECOND // 20
        assert await room.read() == set(range(50))

    run_with_a_set(scenario)


def test_wait_for_earlier_changes_of_a_set_counts_toward_the_timeout():
    async def scenario(cluster, client, room):
        cluster.pause("abc", at_once=True)
        began = cluster.now
        calls = room.discard("ann"), room.add("bob"), room.clear()
        errors = await asyncio.gather(*calls, return_exceptions=True)
        assert cluster.now - began <= 2 * SECOND
        assert all(isinstance(error, kvorum.Refused) for error in errors)

    run_with_a_set(scenario)


def test_wait_for_a_starting_feed_counts_toward_the_timeout():
    async def scenario(cluster, client, room):
        await client.create_table("orders", resolution="atomic")
        cluster.pause("abc", at_once=True)
        began, feed = cluster.now, client.table("orders").changes()
        with pytest.raises(kvorum.Refused):
            await room.add("ann")
        assert cluster.now - began <= 2 * SECOND
        cluster.start("abc", at_once=True)
        await feed

    run_with_a_set(scenario)
