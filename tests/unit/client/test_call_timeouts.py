"""Calls that consist of several requests keep their timeouts, also in an outage."""

import asyncio
from contextlib import contextmanager

import pytest

import kvorum
from kvorum.client.locks.lease import Lease
from kvorum.errors import TRANSIENT_ERRORS
from kvorum.testing import Cluster

PRECISION = 0.002


@pytest.fixture
def cluster():
    with Cluster() as cluster:
        yield cluster


@pytest.fixture
def client(cluster):
    return cluster.client(timeout_seconds=3)


@contextmanager
def lasting(cluster, at_least=0, *, at_most):
    began = cluster.now
    yield
    assert at_least <= (cluster.now - began) / 1e6 <= at_most + PRECISION


def freeze(cluster):
    cluster.pause("abc", at_once=True)


@pytest.mark.parametrize("seconds", [2, 3.5])
def test_waiting_calls_end_exactly_at_their_timeout(cluster, client, seconds):
    table = client.table("default")
    with cluster.client().lock("job"):
        with lasting(cluster, seconds, at_most=seconds):
            assert not client.lock("job").acquire(timeout=seconds)
        with lasting(cluster, seconds, at_most=seconds):
            assert not table.wait("key", timeout_seconds=seconds)
    assert not client.lock("job").locked(), "the waiter has left the queue"


def test_tiny_timeout_still_acquires_a_free_lock_and_reads_a_key(client):
    lock, table = client.lock("job"), client.table("default")
    table.set("key", b"1")
    assert lock.acquire(timeout=0.0001)
    assert table.wait("key", timeout_seconds=0.0001).value == b"1"
    lock.release()


@pytest.mark.parametrize(("frozen_after", "raises"), [(0, True), (3.9, False)])
def test_outage_does_not_prolong_acquire_or_wait(cluster, frozen_after, raises):
    async def main():
        async with kvorum.aconnect() as client, kvorum.aconnect() as rival, rival.lock("job"):
            with lasting(cluster, 3.9, at_most=4):
                calls = asyncio.gather(
                    client.lock("job").acquire(timeout=4),
                    client.table("default").wait("key", timeout_seconds=4),
                    return_exceptions=True,
                )
                await client.runtime.sleep(round(frozen_after * 1e6))
                freeze(cluster)
                results = await calls
            cluster.start("abc")
            return results

    for result in asyncio.run(main()):
        assert isinstance(result, kvorum.Refused) if raises else not result


def test_attempt_that_its_timeout_cuts_off_is_undone_before_the_client_closes(
    cluster, client, monkeypatch
):
    put = Lease._put

    def lose_the_response(lease, payload, timeout_us):
        put(lease, payload, timeout_us)
        client.runtime.sleep(lease._deadline.limit_left_us)
        raise kvorum.OutcomeUnknown("no response", b"")

    with monkeypatch.context() as patch:
        patch.setattr(Lease, "_put", lose_the_response)
        with lasting(cluster, 2, at_most=2), pytest.raises(kvorum.OutcomeUnknown):
            client.lock("job").acquire(timeout=2)
    client.close()
    assert not cluster.client().lock("job").locked()


@pytest.mark.parametrize("resolution", ["atomic", "lww", "siblings"])
@pytest.mark.parametrize(("options", "seconds"), [({}, 3), ({"attempts": 2}, 6)])
def test_update_has_one_timeout_unless_attempts_are_given(
    cluster, client, resolution, options, seconds
):
    client.create_table("sums", resolution=resolution)

    def merge(values):
        freeze(cluster)
        return b"1"

    with lasting(cluster, at_most=seconds), pytest.raises(kvorum.OutcomeUnknown):
        client.table("sums").update("sum", merge, **options)


def test_slow_merge_does_not_use_up_the_timeout_of_an_update(cluster, client):
    def merge(values):
        cluster.sleep(4)
        return b"1"

    assert client.table("default").update("sum", merge).value == b"1"


def test_bulk_call_ends_one_timeout_after_the_last_response(cluster, client):
    def keys():
        for number in range(1000):
            if number == 300:
                freeze(cluster)
            yield str(number)

    with lasting(cluster, 3, at_most=3.1):
        results = client.table("default").get_many(keys(), return_exceptions=True)
    assert len(results) == 1000
    assert isinstance(results[0], kvorum.Found)
    assert all(isinstance(result, kvorum.NoNodeReachable) for result in results[300:])


def test_bulk_call_outlasts_the_timeout_while_any_node_responds(cluster, client):
    def items():
        for number in range(300):
            if number == 0:
                cluster.pause("a", at_once=True)
            if number % 100 == 99:
                cluster.sleep(2)
            yield str(number), b"1"

    with lasting(cluster, 6, at_most=60):
        results = client.table("default").put_many(items(), return_exceptions=True)
    assert not any(isinstance(result, kvorum.Refused) for result in results)
    assert all(isinstance(result, kvorum.Stored) for result in results[-50:])


@pytest.mark.parametrize("listing", ["keys", "items", "records"])
def test_listing_fails_after_one_timeout_in_an_outage(cluster, client, listing):
    table = client.table("default")
    table.set("key", b"1")
    freeze(cluster)
    with lasting(cluster, at_most=3), pytest.raises(kvorum.NoNodeReachable):
        list(getattr(table, listing)())


@pytest.mark.parametrize("kind", ["changes", "follow"])
def test_consumer_fails_one_client_timeout_after_its_own(cluster, client, kind):
    client.create_table("jobs", resolution="atomic")
    table = client.table("jobs")
    table.set("key", b"1")
    with getattr(table, kind)("worker", timeout_seconds=1) as changes:
        next(changes)
        freeze(cluster)
        with lasting(cluster, 1, at_most=4), pytest.raises(TRANSIENT_ERRORS):
            next(changes)
        cluster.start("abc")


def test_standby_takes_over_at_once_without_polling(cluster):
    async def main():
        async with kvorum.aconnect() as active, kvorum.aconnect() as standby:
            await active.table("default").set("key", b"1")
            first = active.table("default").follow("worker")
            await anext(first)
            requests, submit = [], standby.runtime.submit
            standby.runtime.submit = lambda batch, call: (
                requests.extend(batch),
                submit(batch, call),
            )
            async with standby.table("default").follow("worker") as second:
                change = asyncio.ensure_future(anext(second))
                await active.runtime.sleep(1_000_000)
                requests.clear()
                await active.runtime.sleep(13_100_000)
                assert len(requests) <= 4
                with lasting(cluster, at_most=0.15):
                    await first.aclose()
                    assert (await change).key == b"key"

    asyncio.run(main())
