"""The iterator of ``changes()``: outages, saved positions, timeouts and cancellation."""

import asyncio
import copy
import dataclasses
import gc
import pickle
from collections.abc import AsyncIterator
from contextlib import closing
from itertools import islice

import pytest

import kvorum
from kvorum.testing import Cluster


@pytest.fixture
def cluster():
    with Cluster() as cluster:
        with kvorum.connect() as client:
            client.create_table("jobs", resolution="atomic")
        yield cluster


@pytest.fixture
def client(cluster):
    with kvorum.connect() as client:
        yield client


@pytest.fixture
def jobs(client):
    return client.table("jobs", values=kvorum.JSON)


def fill(jobs, count=5):
    for number in range(count):
        jobs["job"] = number


def drain(jobs, name="worker", **options):
    return [change.value for change in jobs.changes(name, timeout_seconds=0.5, **options)]


# Saved positions.


def test_feed_resumes_after_the_last_change_if_a_with_block_exits_early(jobs):
    jobs.set_many({f"job {number}": number for number in range(40)})
    seen = []
    for _ in range(6):
        with jobs.changes("worker", timeout_seconds=0.5) as feed:
            seen += [change.value for change in islice(feed, 7)]
    assert sorted(seen) == list(range(40))


def test_breaking_out_of_a_feed_loop_saves_all_but_the_last_change(jobs):
    fill(jobs)
    for change in jobs.changes("worker"):
        if change.value == 2:
            break
    assert drain(kvorum.connect().table("jobs", values=kvorum.JSON)) == [2, 3, 4]


@pytest.mark.parametrize("wrap", [lambda feed: feed, closing], ids=["with", "close"])
def test_change_whose_handler_raises_is_delivered_again(jobs, wrap):
    fill(jobs)
    with pytest.raises(ZeroDivisionError), wrap(jobs.changes("worker")) as feed:
        _ = [1 / (change.value - 2) for change in feed]
    assert drain(jobs) == [2, 3, 4]


def test_commit_saves_the_feed_position_immediately(jobs):
    fill(jobs)
    feed = jobs.changes("worker")
    next(feed)
    feed.commit()
    assert drain(jobs) == [1, 2, 3, 4]


def test_closing_the_client_saves_the_positions_of_open_feeds(jobs):
    fill(jobs)
    with kvorum.connect() as other:
        feed = other.table("jobs").changes("worker")
        list(islice(feed, 4))
    assert drain(jobs) == [3, 4]


def test_slow_consumer_saves_its_position_in_the_middle_of_a_batch(cluster, jobs):
    fill(jobs)
    feed = jobs.changes("worker")
    for _ in range(4):
        next(feed)
        cluster.sleep(2)
    assert drain(jobs) == [3, 4]


def test_next_feed_saves_the_position_of_a_garbage_collected_feed(cluster, jobs):
    fill(jobs)
    cycle = [jobs.changes("worker")]
    cycle.append(cycle)
    list(islice(cycle[0], 3))
    steps = cluster.steps
    del cycle
    gc.collect()
    assert cluster.steps == steps
    assert drain(jobs) == [2, 3, 4]


def test_consumers_with_the_same_name_each_receive_every_change(jobs):
    feeds = [jobs.changes("worker", timeout_seconds=0.5) for _ in range(2)]
    assert [list(feed) for feed in feeds] == [[], []]
    fill(jobs)
    assert [[change.value for change in feed] for feed in feeds] == 2 * [[0, 1, 2, 3, 4]]


@pytest.mark.parametrize("resolution", ["lww", "map"])
def test_application_can_have_its_own_consumers_table(client, jobs, resolution):
    fill(jobs, 2)
    assert drain(jobs) == [0, 1]
    client.create_table("consumers", resolution=resolution)
    if resolution == "map":
        client.maps("consumers")["jobs/second"]["name"] = "ann"
    else:
        client.table("consumers")["jobs/second"] = b'{"name": "ann"}'
    before = client.table("consumers").get("jobs/second")
    assert drain(jobs, "second") == [0, 1]
    assert drain(jobs, "second") == drain(jobs) == []
    assert list(client.table("consumers").items()) == [(b"jobs/second", before)]


def test_feed_position_saved_by_an_earlier_release_is_updated_in_place(client, jobs):
    fill(jobs, 2)
    drain(jobs)
    position = client.table("kvorum.consumers")["jobs/worker"]
    client.drop_table("kvorum.consumers")
    client.create_table("consumers")
    client.table("consumers")["jobs/worker"] = position
    jobs["job"] = 2
    assert drain(jobs) == [2]
    assert client.table("consumers")["jobs/worker"] != position
    assert "kvorum.consumers" not in [table.name for table in client.tables()]


# Outages and timeouts.


@pytest.mark.parametrize(("fault", "nodes"), [("kill", "bc"), ("kill", "abc"), ("pause", "abc")])
def test_feed_survives_an_outage(cluster, jobs, monkeypatch, caplog, fault, nodes):
    fill(jobs, 1)
    feed = jobs.changes("worker")
    next(feed)
    getattr(cluster, fault)(nodes, at_once=True)
    failures = []

    def recover_after_first_failure(record):
        if record.name == "kvorum.changes" and not failures:
            failures.append(record.getMessage())
            cluster.start(nodes)
            cluster.sleep(5)
            jobs["job"] = "after"
        return True

    monkeypatch.setattr(caplog.handler, "filters", [recover_after_first_failure])
    assert next(feed).value == "after"
    assert "cannot save the position of consumer 'jobs/worker'" in failures[0]


def test_feed_can_be_resumed_after_it_times_out_during_an_outage(cluster, jobs):
    feed = jobs.changes(timeout_seconds=20)
    cluster.kill("abc", at_once=True)
    began = cluster.now
    with pytest.raises(kvorum.NoNodeReachable):
        next(feed)
    assert 20 <= (cluster.now - began) / 1e6 < 22
    cluster.start("abc")
    cluster.sleep(5)
    jobs["job"] = 1
    assert [change.value for change in feed] == [1]


def test_feed_timeout_does_not_treat_unreachable_partitions_as_fully_read():
    with Cluster(5) as cluster, kvorum.connect() as client:
        client.create_table("jobs", resolution="atomic")
        feed = client.table("jobs").changes(timeout_seconds=1)
        cluster.kill("bcde")
        with pytest.raises(kvorum.QuorumNotMet, match="more changes"):
            next(feed)


def test_feed_with_a_timeout_reads_past_a_backlog_of_other_tables(
    cluster, client, jobs, monkeypatch
):
    monkeypatch.setattr("kvorum.features.atomic.change_reader.READ_BYTES", 1)
    client.create_table("other", resolution="atomic")
    client.table("other").set_many({str(number): b"" for number in range(50)})
    jobs["job"] = 1
    cluster.sleep(1)
    assert [change.value for change in jobs.changes(anew=True, timeout_seconds=0)] == [1]


def test_feed_raises_permanent_errors_on_the_first_iteration(client, jobs):
    missing = client.table("missing").changes()
    with pytest.raises(kvorum.UnknownTable):
        next(missing)
    feed = jobs.changes()
    client.close()
    with pytest.raises(kvorum.Refused, match="closed"):
        next(feed)


def test_feed_starts_when_it_is_created_rather_than_when_it_is_first_read(cluster, jobs):
    jobs["job"] = "before"
    cluster.sleep(1)
    feed = jobs.changes(timeout_seconds=1)
    jobs["job"] = "after"
    cluster.sleep(1)
    assert [change.value for change in feed] == ["after"]


# Values.


def test_undecodable_value_raises_an_error_only_when_it_is_accessed(client, jobs):
    client.table("jobs")["job"] = b"not json"
    jobs["job"] = 1
    bad, good = jobs.changes("worker", timeout_seconds=0.5)
    for change in (bad, pickle.loads(pickle.dumps(bad))):
        with pytest.raises(kvorum.UndecodableValue, match="'job'") as raised:
            _ = change.value
        assert (raised.value.key, raised.value.data) == ("job", b"not json")
    assert (bad.deleted, bad.data, good.value) == (False, b"not json", 1)
    assert "not json" in repr(bad)


def test_feed_distinguishes_a_delete_from_a_json_null_value(jobs):
    jobs["job"] = None
    jobs.delete("job")
    changes = jobs.changes("worker", timeout_seconds=0.5)
    assert [(change.value, change.deleted) for change in changes] == [(None, False), (None, True)]


def test_old_value_is_provided_if_the_raft_log_contains_it(cluster, jobs):
    jobs["job"] = 1
    jobs.set("job", 3, ttl_seconds=5)
    cluster.later(10)
    changes = islice(jobs.changes("worker"), 3)
    assert [(change.has_old_value, change.old_value, change.value) for change in changes] == [
        (False, None, 1),
        (False, None, 3),
        (True, 3, None),
    ]


def test_change_event_is_a_dataclass_with_five_fields(client):
    jobs = client.table("jobs", values=kvorum.Codec(str.encode, lambda data: data.decode()))
    index = jobs.set("job", "new").index
    change = next(jobs.changes("worker"))
    built = kvorum.Change("job", "", "new", index, False)
    assert pickle.loads(pickle.dumps(change)) == copy.deepcopy(change) == change == built
    assert hash(change) == hash(built)
    assert dataclasses.astuple(change) == ("job", "", "new", index, False)
    assert dataclasses.replace(change, value=None).deleted
    assert kvorum.Change[str]("job", "", None, 1, False).deleted
    assert kvorum.Change.__match_args__ == ("key", "sort_key", "value", "index", "expired")
    with pytest.raises(dataclasses.FrozenInstanceError):
        change.value = "other"


# asyncio.


def run(test):
    async def main():
        async with kvorum.aconnect() as client:
            return await test(client.table("jobs", values=kvorum.JSON))

    return asyncio.run(main())


def test_async_feed_starts_before_later_requests_of_its_client(cluster):
    async def test(jobs):
        await jobs.get("job")
        # With a paused node, starting the feed takes longer than a write.
        cluster.pause("a", at_once=True)
        feed = jobs.changes(timeout_seconds=1)
        assert isinstance(feed, AsyncIterator)
        await jobs.set_many({str(number): number for number in range(20)})
        cluster.start("a")
        return sorted([change.value async for change in feed])

    assert run(test) == list(range(20))


def test_async_feed_survives_cancellation_of_a_pending_read(cluster):
    async def test(jobs):
        feed = await jobs.changes()
        for _ in range(2):
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(anext(feed), 0.01)
        await jobs.set("job", 1)
        return (await anext(feed)).value

    assert run(test) == 1


def test_async_feed_saves_its_position_after_an_early_break(jobs):
    async def test(jobs):
        seen = []
        for last in (1, 3):
            async for change in jobs.changes("worker"):
                seen.append(change.value)
                if change.value == last:
                    break
        return seen

    fill(jobs)
    assert run(test) == [0, 1, 1, 2, 3]
    assert drain(jobs) == [3, 4]


def test_async_feed_retries_until_the_cluster_is_back(cluster):
    async def test(jobs):
        async with jobs.changes("worker") as feed:
            cluster.kill("abc", at_once=True)
            waiting = asyncio.create_task(anext(feed))
            await asyncio.wait([waiting], timeout=0.05)
            assert not waiting.done()
            cluster.start("abc")
            cluster.sleep(5)
            await jobs.set("job", 1)
            return (await waiting).value

    assert run(test) == 1


def test_consumer_waits_for_the_owners_of_its_saved_position():
    with Cluster(5) as cluster:
        client = cluster.client()
        client.create_table("users", resolution="atomic")
        users = client.table("users")
        users.set_many({f"user {number}": b"new" for number in range(20)})
        with users.changes("welcome", timeout_seconds=2) as feed:
            assert len(list(feed)) == 20
        ids = client.explain("kvorum.consumers", "users/welcome").owners
        owners = "".join(member.name for member in client.topology.members if member.id in ids)
        cluster.kill(owners)
        with users.changes("welcome", timeout_seconds=2) as feed:
            with pytest.raises((kvorum.NoNodeReachable, kvorum.QuorumNotMet)):
                next(feed)
            cluster.start(owners)
            assert list(feed) == []
