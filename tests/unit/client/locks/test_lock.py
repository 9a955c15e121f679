"""``client.lock`` and the lease under it, in both clients, on simulated time."""

import asyncio
import gc
import itertools
import threading
import time
from contextlib import closing

import pytest

import kvorum
from kvorum.client.locks.lease import Lease
from kvorum.client.runtime.base import BaseRuntime
from kvorum.model.lease_record import LeaseRecord
from kvorum.model.tables import LEASES, LOCKS
from kvorum.testing import Cluster
from tests.support.mentions import assert_mentions
from tests.support.requirements import requires

SECOND = 1_000_000


@pytest.fixture
def cluster():
    with Cluster() as cluster:
        yield cluster


@pytest.fixture
def client(cluster):
    with kvorum.connect() as client:
        yield client


def test_lock_is_renewed_and_excludes_others_until_it_is_released(cluster, client):
    with client.lock("job", ttl_seconds=2) as lock:
        token = lock.token
        began = cluster.now
        with pytest.raises(kvorum.LockTimeout, match="within 5 seconds"):
            client.lock("job", timeout_seconds=5).acquire()
        assert 5 * SECOND <= cluster.now - began < 6 * SECOND
        assert lock.is_held
        assert lock.token == token
    assert not lock.is_held
    with client.lock("job", timeout_seconds=0) as second:
        assert second.token > token


def test_threads_take_turns_with_increasing_tokens(cluster, client):
    events = []

    def work():
        with client.lock("job") as lock:
            events.append(lock.token)
            cluster.sleep(0.2)
            events.append(lock.token)

    threads = [threading.Thread(target=work) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert events == sorted(events)
    assert len(set(events)) == 4


async def contend(new_lock, workers, waiters, job_seconds=0.3):
    """Return how many turns looping workers take while each of some waiters waits for one."""
    turns, is_over = 0, False

    async def work(client):
        nonlocal turns
        while not is_over:
            async with new_lock(client):
                turns += 1
                await client.runtime.sleep(round(job_seconds * SECOND))

    async def wait(client):
        await client.runtime.sleep(SECOND)
        before, lock = turns, new_lock(client)
        assert await lock.acquire(timeout=20)
        waited = turns - before
        await lock.release()
        return waited

    async with kvorum.aconnect() as one, kvorum.aconnect() as other:
        tasks = [asyncio.create_task(work(one)) for _ in range(workers)]
        try:
            return await asyncio.gather(*[wait(other) for _ in range(waiters)])
        finally:
            is_over = True
            await asyncio.gather(*tasks)


@pytest.mark.parametrize(
    ("workers", "waiters", "job_seconds", "turns_max"),
    [(1, 1, 0.3, 3), (3, 3, 0.3, 5), (1, 1, 0.02, 50)],
)
def test_waiters_get_their_turns_beside_looping_holders(
    cluster, workers, waiters, job_seconds, turns_max
):
    waits = asyncio.run(contend(lambda client: client.lock("job"), workers, waiters, job_seconds))
    assert max(waits) <= turns_max


def test_task_gets_its_turn_beside_a_looping_task_with_the_same_lock_object(cluster):
    shared = {}
    waits = asyncio.run(contend(lambda client: shared.setdefault(0, client.lock("job")), 1, 1))
    assert max(waits) <= 1


def test_waiter_that_gives_up_leaves_the_queue(cluster, client):
    async def give_up():
        async with kvorum.aconnect() as other:
            impatient = asyncio.create_task(other.lock("job").acquire(timeout=2))
            waiter = asyncio.create_task(other.lock("job").acquire())
            await other.runtime.sleep(SECOND)
            (first,) = stored_lease(client).waiters
            assert not await impatient
            await other.runtime.sleep(2 * SECOND)
            assert first not in stored_lease(client).waiters
            assert len(stored_lease(client).waiters) == 1
            waiter.cancel()
            await asyncio.gather(waiter, return_exceptions=True)

    with client.lock("job"):
        expires_at = client.table(LOCKS).get("job").expires_at
        asyncio.run(give_up())
        assert client.table(LOCKS).get("job").expires_at == expires_at
    assert not client.lock("job").locked()


def stored_lease(client):
    return LeaseRecord.decode(client.table(LOCKS).get("job").value)


def hand_over_to_dead_waiter(client):
    with client.lock("job"):
        found = client.table(LOCKS).get("job")
        queued = stored_lease(client)._replace(waiters=("dead",))
        client.table(LOCKS).put("job", queued.encode(), context=found.context)


def test_dead_waiter_delays_the_next_holder_only_briefly(cluster, client):
    hand_over_to_dead_waiter(client)
    assert not client.lock("job").acquire(blocking=False)
    with client.lock("job", timeout_seconds=4):
        assert not stored_lease(client).waiters


def test_waiter_joins_the_queue_during_a_handover_without_prolonging_it(cluster, client):
    async def wait():
        async with kvorum.aconnect() as other:
            waiter = asyncio.create_task(other.lock("job").acquire())
            await other.runtime.sleep(SECOND)
            assert (stored_lease(client).holder, len(stored_lease(client).waiters)) == ("dead", 1)
            assert await waiter

    hand_over_to_dead_waiter(client)
    began = cluster.now
    asyncio.run(wait())
    assert 2 * SECOND <= cluster.now - began < 2.9 * SECOND


def test_joining_the_queue_does_not_delay_the_takeover_from_a_dead_holder(cluster, client):
    client.create_table(LOCKS, resolution="atomic")
    client.table(LOCKS).put("job", LeaseRecord("dead", "", 3 * SECOND, b"", 1).encode())
    began = cluster.now
    with client.lock("job"):
        assert 3 * SECOND <= cluster.now - began < 3.9 * SECOND


def test_holder_is_told_before_its_time_to_live_ends_in_an_outage(cluster, client):
    told_at = []
    lock = client.lock("job", ttl_seconds=3, on_lost=lambda: told_at.append(cluster.now))
    began = cluster.now
    lock.acquire()
    acquired = cluster.now
    cluster.kill("bc", at_once=True)
    cluster.sleep(4)
    assert len(told_at) == 1
    assert began + 2 * SECOND < told_at[0] < acquired + 3 * SECOND
    assert not lock.is_held
    with pytest.raises(kvorum.LockLost, match="could not be renewed"):
        lock.release()


def test_lock_survives_the_crash_of_any_one_node(cluster, client):
    with client.lock("job", ttl_seconds=10) as lock:
        for node in "abc":
            cluster.kill(node, at_once=True)
            cluster.sleep(5)
            cluster.start(node)
        assert lock.is_held


def test_former_holder_does_not_release_the_lock_of_its_successor(cluster, client):
    first, second = client.lock("job", ttl_seconds=30), client.lock("job", timeout_seconds=0)
    first.acquire()
    cluster.later(60)
    second.acquire()
    with pytest.raises(kvorum.LockLost, match="has expired"):
        first.release()
    second.release()


def test_exception_of_the_block_is_not_replaced_by_the_loss(client):
    def work():
        with client.lock("job"):
            client.table(LOCKS).delete("job")
            raise ValueError("from the block")

    with pytest.raises(ValueError, match="was lost"):  # The pattern also searches the notes.
        work()


def test_lock_waits_for_a_key_that_was_locked_by_a_plain_put(cluster, client):
    client.create_table("locks", resolution="atomic")
    client.table("locks").put("job", b"ann", if_absent=True, ttl_seconds=3)
    began = cluster.now
    with client.lock("job", table="locks", ttl_seconds=1):
        assert cluster.now - began > 2.9 * SECOND


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"ttl_seconds": 0.1}, "at least 1"),
        ({"ttl_seconds": None}, "at least 1"),
        ({"timeout_seconds": -1}, "timeout_seconds"),
        ({"on_lost": asyncio.sleep}, "ordinary function"),
        ({"table": "default"}, "not atomic"),
    ],
)
def test_invalid_argument_is_refused(client, options, message):
    with pytest.raises(kvorum.BadRequest, match=message):
        client.lock("job", **options).acquire()


def test_entering_a_lock_twice_is_refused_instead_of_deadlocking(client):
    with client.lock("job") as lock, pytest.raises(kvorum.BadRequest, match="not reentrant"):
        lock.acquire()


def test_asyncio_tasks_take_turns_and_a_lost_lock_can_cancel_its_holder(cluster):
    events = []

    async def work(client):
        async with client.lock("job", ttl_seconds=1) as lock:
            events.append(lock.token)
            await client.runtime.sleep(2 * SECOND)
            events.append(lock.token)

    async def lose(client):
        async with client.lock("job", ttl_seconds=1, on_lost=asyncio.current_task().cancel):
            await client.table(LOCKS).delete("job")
            await client.runtime.sleep(5 * SECOND)

    async def main():
        async with kvorum.aconnect() as client:
            await client.create_table(LOCKS, resolution="atomic")
            await asyncio.gather(work(client), work(client))
            with pytest.raises(asyncio.CancelledError):
                await asyncio.create_task(lose(client))
            assert len(asyncio.all_tasks()) == 1

    asyncio.run(main())
    assert events == sorted(events)
    assert len(set(events)) == 2


def test_payload_survives_a_release_and_a_crash(cluster, client):
    first = Lease(client.runtime, LEASES, "worker", 2 * SECOND)
    assert first.acquire()
    assert first.write(b"one") > first.token
    first.release()

    second = Lease(client.runtime, LEASES, "worker", 2 * SECOND, description="second")
    assert second.acquire(0)
    assert second.payload == b"one"
    second.write(b"two")
    second._renewal.stop()  # As if its process had crashed.
    cluster.later(3600)

    third = Lease(client.runtime, LEASES, "worker", 2 * SECOND)
    assert not third.acquire(0)
    assert third.other_holder == "second"
    assert third.acquire(4 * SECOND)
    assert third.payload == b"two"
    with pytest.raises(kvorum.LockLost):
        second.write(b"late")
    third.release()


def test_lease_continues_after_a_write_whose_response_was_lost(client):
    lease = Lease(client.runtime, LEASES, "worker", 30 * SECOND)
    lease.acquire()
    context = lease._puts.context
    lease.write(b"one")
    lease._puts.context = context
    lease.write(b"two")
    lease.release()
    assert lease.loss is None
    assert client.table(LEASES)["worker"].endswith(b"\ntwo")


def test_acquire_returns_whether_it_got_the_lock(client):
    lock, other = client.lock("job"), client.lock("job")
    assert not other.locked()
    assert lock.acquire() is True
    assert (other.locked(), other.owned(), lock.owned()) == (True, False, True)
    for options in ({"blocking": False}, {"timeout": 0.1}, {"blocking_timeout": 0.1}):
        assert (other.acquire(**options), lock.acquire(**options)) == (False, False)
    lock.release()
    assert other.acquire(False) is True
    other.release()


def test_tasks_that_share_a_lock_object_take_turns(cluster):
    async def work(client, lock):
        async with lock:
            token = lock.token
            await client.runtime.sleep(SECOND // 10)
            assert lock.token == token
            return token

    async def main():
        async with kvorum.aconnect() as client:
            lock = client.lock("job")
            return await asyncio.gather(*(work(client, lock) for _ in range(3)))

    assert len(set(asyncio.run(main()))) == 3


@pytest.mark.parametrize("is_repeated", [False, True])  # anyio cancels at every await.
def test_task_that_is_cancelled_at_any_step_leaves_the_lock_free(cluster, is_repeated):
    async def work(client):
        async with client.lock("job"):
            pass

    async def main():
        async with kvorum.aconnect() as client:
            await work(client)
            for steps in itertools.count():
                task = asyncio.create_task(work(client))
                for _ in range(steps):
                    await asyncio.sleep(0)
                if task.done():
                    return steps
                while task.cancel() and is_repeated:
                    await asyncio.sleep(0)
                await asyncio.wait([task])
                await client.runtime.sleep(SECOND // 5)
                assert task.cancelled()
                assert not await client.table(LOCKS).get("job")

    assert asyncio.run(main()) > 3


def test_lock_is_kept_when_the_clocks_of_the_nodes_are_ahead(cluster, client):
    with client.lock("job", ttl_seconds=5):
        cluster.later(19)
        assert not client.lock("job").acquire(blocking=False)


def test_repeated_attempts_get_the_lock_of_a_crashed_holder_after_its_time_to_live(cluster, client):
    crashed = Lease(client.runtime, LOCKS, "job", 2 * SECOND)
    crashed.acquire()
    crashed._renewal.stop()
    assert not client.lock("job").acquire(blocking=False)
    cluster.sleep(2)
    with client.lock("job", timeout_seconds=0) as lock:
        assert lock.token > crashed.token


def test_waiting_task_gets_the_lock_when_its_table_is_dropped(cluster):
    async def main():
        async with kvorum.aconnect() as client:
            first, second = client.lock("job"), client.lock("job")
            await first.acquire()
            waiting = asyncio.create_task(second.acquire())
            await client.runtime.sleep(SECOND)
            await client.drop_table(LOCKS)
            await client.runtime.sleep(3 * SECOND)
            assert await waiting
            assert second.token > first.token
            with pytest.raises(kvorum.LockLost):
                await first.release()
            await second.release()

    asyncio.run(main())


def test_attempt_with_an_unknown_outcome_frees_the_lease_and_can_be_repeated(client, monkeypatch):
    lease = Lease(client.runtime, LEASES, "worker", 30 * SECOND)

    def lose_response(write):
        write()
        raise kvorum.OutcomeUnknown("the response was lost")

    with monkeypatch.context() as patch:
        patch.setattr(lease._renewal, "shielded", lose_response)
        with pytest.raises(kvorum.OutcomeUnknown):
            lease.acquire(0)
    assert "worker" not in client.table(LEASES)
    assert lease.acquire(0)
    assert lease.remaining_us > 0
    lease.release()


def suspend(client, monkeypatch, seconds):
    """Advance only the clock that keeps running while the client's machine is suspended."""
    runtime = client.runtime
    monkeypatch.setattr(runtime, "lease_now", lambda: runtime.now() + seconds * SECOND)


def test_lock_is_lost_at_once_after_a_long_suspend(cluster, client, monkeypatch):
    told = threading.Event()
    lock = client.lock("job", ttl_seconds=60, on_lost=told.set)
    lock.acquire()
    suspend(client, monkeypatch, 3600)
    assert not lock.is_held
    cluster.sleep(2)
    assert told.is_set()


def test_lock_is_renewed_in_time_after_a_short_suspend(cluster, client, monkeypatch):
    with client.lock("job", ttl_seconds=60) as lock:
        suspend(client, monkeypatch, 50)
        cluster.sleep(10)
        assert lock.is_held


def test_consumer_does_not_rely_on_its_lease_after_a_suspend(client, monkeypatch):
    client.table("default").put("cart", b"book")
    with closing(client.table("default").follow("search", lease_seconds=60)) as changes:
        next(changes)
        (reader,) = client.runtime.readers
        assert reader.worker.has_valid_lease
        suspend(client, monkeypatch, 3600)
        assert not reader.worker.has_valid_lease


@requires("linux")
def test_real_clients_time_leases_with_the_clock_that_includes_suspends(client, monkeypatch):
    monkeypatch.setattr(time, "clock_gettime_ns", {time.CLOCK_BOOTTIME: 7_000}.get)
    assert BaseRuntime.lease_now(client.runtime) == 7


def test_forgotten_lock_is_logged_and_stays_held(cluster, client, caplog):
    assert client.lock("report", ttl_seconds=2).acquire(blocking=False)
    gc.collect()
    client.lock("report").release()
    collected, released = caplog.messages
    assert_mentions(collected, "'report'", "garbage collected")
    assert_mentions(released, "'report'", "another object")
    cluster.sleep(5)
    assert not cluster.client("b").lock("report").acquire(timeout=3)


def test_forgotten_lock_of_a_task_is_logged(cluster, caplog):
    async def work():
        async with kvorum.aconnect() as client:
            await client.lock("report").acquire()
            gc.collect()
            await client.lock("report").release()

    asyncio.run(work())
    assert len([text for text in caplog.messages if "'report'" in text]) == 2


def test_released_lock_causes_no_warning(client, caplog):
    with client.lock("report") as lock:
        client.lock("other").release()
        client.lock("report", table="others").release()
    lock.release()
    client.lock("report").release()
    del lock
    gc.collect()
    assert not caplog.messages


def test_forgotten_lock_of_a_failed_task_is_logged(cluster, caplog):
    async def fail(client):
        lock = client.lock("report")
        await lock.acquire()
        raise ValueError

    async def work():
        async with kvorum.aconnect() as client:
            await asyncio.gather(fail(client), return_exceptions=True)
            await asyncio.sleep(0)
            gc.collect()

    asyncio.run(work())
    (collected,) = caplog.messages
    assert_mentions(collected, "'report'", "garbage collected")


def reads_of_locks(cluster):
    return cluster.steps.count(f"get {LOCKS}/")


@pytest.mark.parametrize(("pause_seconds", "reads"), [(0, 0), (0.5, 0), (1.5, 1)])
def test_lock_is_acquired_without_a_read_soon_after_its_release(
    cluster, client, pause_seconds, reads
):
    with client.lock("job") as first:
        cluster.sleep(0.1)
    cluster.sleep(pause_seconds)
    before = reads_of_locks(cluster)
    with client.lock("job") as second:
        assert second.token > first.token
    assert reads_of_locks(cluster) - before == reads


def test_lock_that_is_wrongly_assumed_to_be_free_stays_with_its_holder(cluster, client):
    with client.lock("job"):
        pass
    with cluster.client("b").lock("job") as other:
        cluster.sleep(0.1)
        before = reads_of_locks(cluster)
        for reads in (0, 1):
            assert not client.lock("job").acquire(blocking=False)
            assert reads_of_locks(cluster) - before == reads
        other.check()
    with client.lock("job", timeout_seconds=0) as lock:
        assert lock.token > other.token


@pytest.mark.parametrize("pause_seconds", [0, 0.1])
def test_lock_refuses_a_table_that_was_replaced_just_after_a_release(
    cluster, client, pause_seconds
):
    with client.lock("job", table="locks"):
        pass
    client.drop_table("locks")
    client.create_table("locks", resolution="lww")
    cluster.sleep(pause_seconds)
    with pytest.raises(kvorum.BadRequest):
        client.lock("job", table="locks").acquire()
    assert not client.table("locks").get("job")
