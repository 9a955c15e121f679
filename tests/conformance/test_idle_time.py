"""A long poll in the background does not advance virtual time faster than real time."""

import asyncio
import threading
import time

import pytest

import kvorum
from kvorum.testing import Cluster

SLACK_SECONDS = 0.5


@pytest.fixture
def cluster():
    with Cluster() as cluster:
        kvorum.connect().create_table("jobs", resolution="atomic")
        yield cluster


def start_stopwatch(cluster):
    """Return a function that tells by how many seconds virtual time has outrun real time."""
    virtual, real = cluster.now, time.monotonic()
    return lambda: (cluster.now - virtual) / 1e6 - (time.monotonic() - real)


@pytest.mark.parametrize("poll", ["changes", "wait"])
def test_waiting_task_does_not_fast_forward_virtual_time(cluster, poll):
    async def main():
        async with kvorum.aconnect() as client:
            jobs = client.table("jobs")
            await jobs.get("job")
            polling = anext(await jobs.changes()) if poll == "changes" else jobs.wait("job")
            lead = start_stopwatch(cluster)
            worker = asyncio.create_task(polling)
            await asyncio.sleep(0.1)
            assert lead() < SLACK_SECONDS
            await jobs.set("job", b"new")
            assert (await worker).value == b"new"

    asyncio.run(main())


def test_waiting_thread_does_not_fast_forward_virtual_time(cluster):
    jobs = kvorum.connect().table("jobs")
    feed, seen = jobs.changes(), []
    lead = start_stopwatch(cluster)
    worker = threading.Thread(target=lambda: seen.append(next(feed).value), daemon=True)
    worker.start()
    time.sleep(0.1)
    assert lead() < SLACK_SECONDS
    jobs["job"] = b"new"
    worker.join()
    assert seen == [b"new"]


def test_background_wait_still_reaches_its_timeout(cluster):
    async def main():
        async with kvorum.aconnect() as client:
            return await asyncio.create_task(client.table("jobs").wait("job", timeout_seconds=0.3))

    assert not asyncio.run(main())
