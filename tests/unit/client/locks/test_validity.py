"""A holder stops relying on its lock before anyone else can take it, also with late responses."""

import asyncio
import os
from concurrent.futures import ThreadPoolExecutor

import pytest

import kvorum
from kvorum.client.locks import observed_versions
from kvorum.client.locks.lease import Lease
from kvorum.client.locks.observed_versions import ObservedVersions
from kvorum.client.locks.renewal import Renewal
from kvorum.client.ops.requests import Put
from kvorum.client.runtime.call_deadline import SHORTEST_LIMIT_US
from kvorum.model.lease_record import RESERVED, LeaseRecord
from kvorum.model.table_options import LONGEST_TTL_SECONDS
from kvorum.model.tables import LOCKS
from kvorum.testing import Cluster

SECOND = 1_000_000
TTL = 2 * SECOND


@pytest.fixture
def cluster():
    with Cluster() as cluster:
        yield cluster


@pytest.fixture
def client(cluster):
    return cluster.client()


@pytest.fixture(autouse=True)
def renewals(monkeypatch):
    """The steps of the renewal threads, which run only when a test calls them."""
    steps = []
    monkeypatch.setattr(Renewal, "start", lambda self, renew, pause_us: steps.append(renew))
    return steps


def acquired(client, **options):
    lease = Lease(client.runtime, LOCKS, "job", TTL, **options)
    assert lease.acquire(0)
    return lease


def after_next_put(client, action):
    """Call ``action`` after the client's next put is stored, and before its response arrives."""
    run = client.runtime.run

    def run_and_act(request):
        result = run(request)
        if isinstance(request, Put):
            client.runtime.run = run
            action()
        return result

    client.runtime.run = run_and_act


@pytest.mark.parametrize("late", ["acquisition", "renewal"])
def test_late_response_does_not_give_a_lock_two_holders(cluster, client, renewals, late):
    first, second = (one.lock("job", ttl_seconds=2) for one in (client, cluster.client("b")))

    def contend():
        assert not second.acquire(timeout=0.8)

    if late == "renewal":
        first.acquire()
        cluster.sleep(0.7)
        after_next_put(client, contend)
        renewals[0]()
    else:
        after_next_put(client, contend)
        first.acquire()
    assert first.is_held
    assert second.acquire(timeout=5)
    assert not first.is_held
    with pytest.raises(kvorum.LockLost):
        first.check()
    second.release()


def test_late_response_does_not_give_a_lock_of_the_asyncio_client_two_holders(cluster):
    async def main():
        async with kvorum.aconnect() as one, kvorum.aconnect() as other:
            first, second = one.lock("job", ttl_seconds=2), other.lock("job", ttl_seconds=2)
            run = one.runtime.run

            async def refuse(request):
                raise kvorum.QuorumNotMet("the client is cut off")

            async def respond_late(request):
                result = await run(request)
                if isinstance(request, Put):
                    assert not await second.acquire(timeout=0.8)
                    one.runtime.run = refuse
                return result

            one.runtime.run = respond_late
            assert await first.acquire()
            async with second:
                assert not first.is_held
            with pytest.raises(kvorum.LockLost):
                await first.release()

    asyncio.run(main())


def test_acquisition_fails_if_its_response_arrives_after_a_takeover(cluster, client):
    first, second = (one.lock("job", ttl_seconds=2) for one in (client, cluster.client("b")))
    after_next_put(client, second.acquire)
    assert not first.acquire(blocking=False)
    assert (first.is_held, first.token, second.is_held) == (False, 0, True)
    second.release()


def test_holder_does_not_rely_on_the_last_tenth_of_the_time_to_live(cluster, client):
    lease = acquired(client)
    began = cluster.now
    lease.write(b"position")
    assert cluster.now + lease.remaining_us == began + TTL * 9 // 10


def test_lease_that_was_reported_lost_is_not_revived_by_a_late_response(cluster, client):
    lease = acquired(client)
    cluster.sleep(1)

    def expire():
        cluster.sleep(1)
        assert not lease.remaining_us

    after_next_put(client, expire)
    with pytest.raises(kvorum.LockLost):
        lease.write(b"position")
    assert not lease.remaining_us


def test_deleted_lease_is_lost_at_its_next_write_and_keeps_that_reason(cluster, client, renewals):
    losses = []
    lease = acquired(client, on_lost=lambda: losses.append(cluster.now))
    client.table(LOCKS).delete("job")
    began = cluster.now
    with pytest.raises(kvorum.LockLost, match="deleted"):
        lease.write(b"position")
    assert renewals[0]() is None
    assert losses[0] - began < TTL // 10
    cluster.sleep(2)
    with pytest.raises(kvorum.LockLost, match="deleted"):
        lease.check()


def test_write_in_an_outage_ends_with_the_lease(cluster, client, renewals):
    lease = acquired(client)
    began = cluster.now
    cluster.pause("abc", at_once=True)
    with pytest.raises(kvorum.LockLost):
        lease.write(b"position")
    assert cluster.now - began < TTL
    assert renewals[0]() is None


def test_single_attempt_gets_a_free_lock_although_its_node_dies_during_the_write(cluster, client):
    lock, run = client.lock("job"), client.runtime.run

    def kill_and_run(request):
        if isinstance(request, Put):
            assert request.repeatable, "otherwise a lost response would end the attempt"
            cluster.kill(node, at_once=True)
        return run(request)

    for node in "abc":
        client.runtime.run = kill_and_run
        assert lock.acquire(blocking=False)
        client.runtime.run = run
        lock.release()
        cluster.start(node)


def test_forked_child_does_not_hold_the_lease_of_its_parent(client, monkeypatch):
    lease, parent = acquired(client), os.getpid()
    with monkeypatch.context() as child:
        child.setattr(os, "getpid", lambda: parent + 1)
        assert not lease.remaining_us
    assert lease.remaining_us


def test_waiter_that_takes_its_turn_keeps_the_rest_of_the_queue(client, monkeypatch):
    acquired(client).release()
    monkeypatch.setattr(client.runtime, "draw_id", lambda: b"first")
    locks = client.table(LOCKS)
    locks.put("job", LeaseRecord(b"first".hex(), "", TTL, b"", RESERVED, ("second",)).encode())
    acquired(client, has_queue=True).release()
    assert LeaseRecord.decode(locks.get("job").value).holder == "second"


def test_client_forgets_observed_leases_only_to_make_room_for_another(monkeypatch):
    monkeypatch.setattr(observed_versions, "LEASES_MAX", 2)
    seen = ObservedVersions()
    ages = [seen.unchanged_for_us(LOCKS, key, "version", now) for now, key in enumerate("ababca")]
    assert ages == [0, 0, 2, 2, 0, 0]


def test_lock_is_owned_only_by_its_acquiring_thread_and_only_while_it_is_valid(cluster, client):
    lock = client.lock("job", ttl_seconds=2)
    with pytest.raises(kvorum.LockLost):
        lock.check()
    lock.acquire()
    lock.check()
    with ThreadPoolExecutor(1) as other:
        assert (lock.owned(), other.submit(lock.owned).result()) == (True, False)
    cluster.sleep(2)
    assert not lock.owned()


def test_lease_is_lost_at_once_if_its_renewal_finds_the_table_dropped(cluster, client, renewals):
    lease = acquired(client)
    client.drop_table(LOCKS)
    cluster.sleep(0.7)
    assert lease.remaining_us
    assert renewals[0]() is None
    assert not lease.remaining_us


def test_outage_during_the_write_of_an_acquisition_is_reported_within_its_timeout(cluster, client):
    lock, run = client.lock("job"), client.runtime.run

    def pause_and_run(request):
        if isinstance(request, Put):
            client.runtime.run = run
            cluster.pause("abc", at_once=True)
        return run(request)

    client.runtime.run = pause_and_run
    began = cluster.now
    with pytest.raises(kvorum.KvorumError):
        lock.acquire(timeout=0.5)
    assert cluster.now - began < SHORTEST_LIMIT_US + SECOND // 2


def test_write_pauses_between_attempts_that_are_refused(client):
    lease, attempts = acquired(client), []

    def refuse(request):
        attempts.append(request)
        assert len(attempts) < 100
        raise kvorum.QuorumNotMet("the client is cut off")

    client.runtime.run = refuse
    with pytest.raises(kvorum.LockLost):
        lease.write(b"position")


@pytest.mark.parametrize("is_released", [False, True])
def test_expiry_is_reported_but_a_release_is_not(cluster, client, renewals, caplog, is_released):
    losses = []
    lease = acquired(client, on_lost=lambda: losses.append(lease.loss))
    if is_released:
        lease.release()
    cluster.sleep(2)
    assert not lease.remaining_us
    reason = lease.loss
    assert renewals[0]() is None
    assert losses == ([] if is_released else [reason])
    assert ("was lost" in caplog.text) != is_released


@pytest.mark.parametrize(("has_queue", "count"), [(False, 0), (True, 2)])
def test_only_a_lease_with_a_queue_counts_its_writes_for_the_waiters(client, has_queue, count):
    acquired(client, has_queue=has_queue).write(b"")
    assert LeaseRecord.decode(client.table(LOCKS).get("job").value).renewal == count


def test_lease_can_have_the_longest_time_to_live_of_a_record(client):
    assert Lease(client.runtime, LOCKS, "job", LONGEST_TTL_SECONDS * SECOND).acquire(0)


def test_lease_that_is_checked_before_its_acquisition_is_not_lost(client):
    lease = Lease(client.runtime, LOCKS, "job", TTL)
    assert not lease.remaining_us
    assert lease.acquire(0)
    assert lease.remaining_us


def test_lease_need_not_wait_for_its_predecessor_whose_release_has_failed(client, monkeypatch):
    def refuse(request):
        raise kvorum.QuorumNotMet("the client is cut off")

    predecessor = acquired(client)
    with monkeypatch.context() as outage:
        outage.setattr(client.runtime, "run", refuse)
        predecessor.release()
    assert client.table(LOCKS).get("job")
    assert acquired(client, predecessor=predecessor).token > predecessor.token
