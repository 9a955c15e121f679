"""A lock object can be acquired again after a loss, and an outage does not prolong a timeout."""

import asyncio
import runpy
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import kvorum
from kvorum.client.runtime.call_deadline import SHORTEST_LIMIT_US
from kvorum.testing import Cluster

SECOND = 1_000_000
RECIPE = str(Path(__file__).parents[4] / "examples" / "leader_election.py")


@pytest.fixture
def cluster():
    with Cluster() as cluster:
        yield cluster


def lose(cluster, lock):
    cluster.pause("abc", at_once=True)
    cluster.sleep(2)
    assert not lock.is_held
    cluster.start("abc")


@pytest.mark.parametrize("options", [{}, {"blocking": False}, {"timeout": 0.5}, {"timeout": -1}])
def test_lost_lock_is_acquired_again_at_once(cluster, options):
    lock = cluster.client().lock("leader", ttl_seconds=2)
    lock.acquire()
    token = lock.token
    lose(cluster, lock)
    began = cluster.now
    assert lock.acquire(**options)
    assert cluster.now - began < SECOND // 2
    assert lock.owned()
    assert lock.token > token
    lock.release()
    assert not lock.locked()


def test_former_holder_neither_sees_nor_releases_the_lease_of_another_thread(cluster):
    lock = cluster.client().lock("leader", ttl_seconds=2)
    lock.acquire()
    token = lock.token
    lose(cluster, lock)
    with ThreadPoolExecutor(1) as other:
        assert other.submit(lock.acquire, blocking=False).result()
        assert (lock.is_held, lock.token) == (False, token)
        with pytest.raises(kvorum.LockLost):
            lock.release()
        assert other.submit(lock.owned).result()
        other.submit(lock.release).result()
    assert not lock.locked()


def test_loss_wakes_a_task_that_waits_for_the_same_object(cluster):
    async def main():
        async with kvorum.aconnect() as client:
            lock = client.lock("leader", ttl_seconds=2)
            await asyncio.create_task(lock.acquire())
            waiter = asyncio.create_task(lock.acquire(timeout=10))
            await client.table("kvorum.locks").delete("leader")
            assert await waiter
            assert lock.is_held
            await lock.release()

    asyncio.run(main())


def test_block_keeps_its_object_after_a_loss(cluster):
    lock = cluster.client().lock("leader", ttl_seconds=2)

    def work():
        with lock, ThreadPoolExecutor(1) as other:
            lose(cluster, lock)
            assert not other.submit(lock.acquire, blocking=False).result()
            with pytest.raises(kvorum.BadRequest, match="not reentrant"), lock:
                pass

    with pytest.raises(kvorum.LockLost):
        work()


@pytest.mark.parametrize("frozen_after_us", [0, 300_000])
def test_short_timeout_of_acquire_ends_with_the_shortest_limit_in_an_outage(
    cluster, frozen_after_us
):
    async def main():
        # The holder is a task too, because a second thread could advance the virtual time.
        async with kvorum.aconnect() as holder, holder.lock("job"), kvorum.aconnect() as client:
            began = cluster.now
            waiters = [asyncio.create_task(client.lock("job").acquire(timeout=0.4)) for _ in "abc"]
            await client.runtime.sleep(frozen_after_us)
            cluster.pause("abc", at_once=True)
            errors = await asyncio.gather(*waiters, return_exceptions=True)
            assert all(isinstance(error, kvorum.Refused) for error in errors)
            assert cluster.now - began <= SHORTEST_LIMIT_US + 1_000
            cluster.start("abc")

    asyncio.run(main())


@pytest.mark.long
def test_election_recipe_keeps_one_leader_through_repeated_outages(cluster):
    names = runpy.run_path(RECIPE)
    locks = [
        cluster.client(node, timeout_seconds=0.5).lock("leader", ttl_seconds=2) for node in "ab"
    ]

    def leaders_after(rounds):
        for _ in range(rounds):
            cluster.sleep(1)
            for lock in locks:
                names["is_leader"](lock)
            count = sum(lock.is_held for lock in locks)
            assert count <= 1
        return count

    for _ in range(3):
        assert leaders_after(4) == 1
        cluster.pause("abc", at_once=True)
        assert leaders_after(2) == 0
        cluster.start("abc")


def test_election_recipe_ends_cleanly_after_the_lock_was_lost(cluster):
    rounds = []

    def lead(text):
        rounds.append(text)
        if len(rounds) == 2:
            cluster.pause("abc", at_once=True)
            cluster.sleep(10)
            cluster.start("abc")

    names = runpy.run_path(RECIPE, {"print": lead}, "__main__")
    assert len(rounds) == 2
    with pytest.raises(kvorum.LockLost):
        names["lock"].check()
