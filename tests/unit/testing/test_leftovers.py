"""A test may end while its locks, consumers, threads and tasks still use the simulated cluster."""

import asyncio
import queue
import subprocess
import sys
import threading
from concurrent.futures import CancelledError, ThreadPoolExecutor
from pathlib import Path

import pytest

import kvorum
from kvorum.testing import Cluster

THEIR_TESTS = """
import asyncio, contextlib, threading, time
import pytest
import kvorum
from kvorum.testing.async_clients import SimulatedAsyncClient

losses, threads = [], []

def table(cluster):
    client = cluster.client()
    client.create_table("jobs", resolution="atomic")
    return client.table("jobs")

def hold_lock(cluster):
    with cluster.client().lock("job", on_lost=lambda: losses.append("thread")):
        cluster.sleep(10**6)

def wait_for_lock(cluster):
    held = cluster.client().lock("job")
    held.acquire()
    cluster.client().lock("job").acquire()

def read_changes(cluster):
    with table(cluster).changes("reader") as feed:
        list(feed)

def follow(cluster):
    jobs = table(cluster)
    jobs.set("a", b"1")
    for change in jobs.follow("follower"):
        jobs.wait("never", timeout_seconds=3600)

def retry_forever(cluster):
    jobs = table(cluster)
    while True:
        with contextlib.suppress(Exception):
            jobs.get("a")

def poll_in_real_time(cluster):
    jobs = table(cluster)
    while not jobs.get("a"):
        time.sleep(0.05)

def run_event_loop(cluster):
    async def main():
        async with SimulatedAsyncClient(cluster, cluster.addresses) as client, client.lock("job"):
            await client.table("default").wait("never", timeout_seconds=3600)
    asyncio.run(main())

def test_lock(kvorum_cluster):
    lock = kvorum.connect().lock("leader", on_lost=lambda: losses.append("lock"))
    assert lock.acquire(blocking=False)

def test_consumers(kvorum_cluster):
    jobs = table(kvorum_cluster)
    jobs.set("a", b"1")
    test_consumers.kept = jobs.follow("follower"), jobs.changes("reader")
    for consumer in test_consumers.kept:
        assert next(consumer).key == b"a"

@pytest.mark.parametrize("seconds", [0, 1])
@pytest.mark.parametrize("work", [
    hold_lock, wait_for_lock, read_changes, follow, retry_forever, poll_in_real_time, run_event_loop
])
@pytest.mark.kvorum(nodes=1)
def test_thread(kvorum_cluster, work, seconds):
    threads.append(threading.Thread(target=work, args=[kvorum_cluster]))
    threads[-1].start()
    if seconds:
        kvorum_cluster.sleep(0.3)

@pytest.fixture(scope="module")
def anyio_backend():
    return "asyncio"

@pytest.fixture(scope="module")
async def shared_loop():
    yield

@pytest.mark.anyio
@pytest.mark.parametrize("number", range(2))
async def test_tasks(kvorum_cluster, shared_loop, number):
    await asyncio.sleep(0.05)
    assert "kvorum lease renewal" not in [task.get_name() for task in asyncio.all_tasks()]
    client = await kvorum.aconnect()
    assert await client.lock("leader", on_lost=lambda: losses.append("task")).acquire()

def test_nothing_is_left(kvorum_cluster):
    del test_consumers.kept
    table(kvorum_cluster).set("a", b"1")
    for thread in threads:
        thread.join()
    assert threading.enumerate() == [threading.current_thread()]
    assert not losses
"""


@pytest.mark.long
def test_pytest_ends_without_warnings_after_tests_that_leave_work_running(tmp_path: Path) -> None:
    (tmp_path / "test_theirs.py").write_text(THEIR_TESTS)
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "-W", "error"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert "19 passed in" in done.stdout, done.stdout
    assert (done.returncode, done.stderr) == (0, "")


def test_renewal_of_a_held_lock_ends_with_the_cluster_and_reports_no_loss() -> None:
    before, losses = set(threading.enumerate()), []
    with Cluster(1):
        lock = kvorum.connect().lock("leader", on_lost=lambda: losses.append("lost"))
        assert lock.acquire(blocking=False)
        (renewal,) = set(threading.enumerate()) - before
    renewal.join()
    lock.release()  # A fixture may do this after the cluster has ended.
    assert not losses


def test_worker_thread_finishes_its_job_and_serves_the_next_cluster() -> None:
    def job(cluster: Cluster) -> bytes:
        with cluster.client() as client:
            client.table("default").set("alice", b"book")
            return client.table("default")["alice"]

    with ThreadPoolExecutor(1) as pool:
        for _ in range(2):
            with Cluster(1) as cluster:
                future = pool.submit(job, cluster)
            assert future.result() == b"book"


def test_waiting_task_is_cancelled_and_its_event_loop_keeps_running() -> None:
    async def main() -> None:
        with Cluster(1):
            table = (await kvorum.aconnect()).table("default")
            waiting = asyncio.create_task(table.wait("never", timeout_seconds=3600))
            await table.get("alice")
        await asyncio.wait([waiting])
        assert waiting.cancelled()

    asyncio.run(main())


def test_task_that_waits_in_a_thread_is_cancelled_and_its_event_loop_keeps_running() -> None:
    async def main() -> None:
        with Cluster(1):
            table = kvorum.connect().table("default")
            waiting = asyncio.create_task(asyncio.to_thread(table.wait, "never"))
            await asyncio.sleep(0)
        await asyncio.wait([waiting])
        assert waiting.cancelled()

    asyncio.run(main())


def test_daemon_thread_that_is_older_than_the_cluster_is_refused_and_keeps_running() -> None:
    def work() -> None:
        for table in iter(tables.get, None):
            try:
                table.wait("never", timeout_seconds=3600)
            except kvorum.Refused as error:
                errors.append(error)

    tables: queue.Queue[kvorum.Table | None] = queue.Queue()
    errors: list[kvorum.Refused] = []
    worker = threading.Thread(target=work, daemon=True)
    worker.start()
    for _ in range(2):
        with Cluster(1) as cluster:
            tables.put(cluster.client().table("default"))
    tables.put(None)
    worker.join()
    assert len(errors) == 2


def test_sleep_of_an_older_daemon_thread_ends_without_an_error() -> None:
    """If a test replaces ``time.sleep``, the threads of other libraries also sleep this way."""

    def work() -> None:
        cluster = clusters.get()
        while not has_ended.is_set():
            cluster.sleep(1)
        has_woken.set()

    clusters: queue.Queue[Cluster] = queue.Queue()
    has_ended, has_woken = threading.Event(), threading.Event()
    thread = threading.Thread(target=work, daemon=True)
    thread.start()
    with Cluster(1) as cluster:
        clusters.put(cluster)
    has_ended.set()
    thread.join()
    assert has_woken.is_set()


def test_task_in_an_older_daemon_thread_is_cancelled_and_its_event_loop_keeps_running() -> None:
    async def connect() -> kvorum.AsyncTable:
        table = (await kvorum.aconnect()).table("default")
        await table.get("never")
        return table

    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()
    with Cluster(1):
        table = asyncio.run_coroutine_threadsafe(connect(), loop).result()
        waiting = asyncio.run_coroutine_threadsafe(table.wait("never"), loop)
    with pytest.raises(CancelledError):
        waiting.result()
    loop.call_soon_threadsafe(loop.stop)
    thread.join()
    loop.close()


def test_error_in_the_cleanup_of_a_stopped_thread_is_still_reported(monkeypatch) -> None:
    def work() -> None:
        try:
            cluster.client().table("default").wait("never")
        finally:
            raise ValueError

    reports: list[threading.ExceptHookArgs] = []
    monkeypatch.setattr(threading, "excepthook", reports.append)
    with Cluster(1) as cluster:
        thread = threading.Thread(target=work)
        thread.start()
    thread.join()
    assert [report.exc_type for report in reports] == [ValueError]


def test_cluster_runs_while_a_lock_is_held_in_another_cluster() -> None:
    with Cluster(1) as outer:
        lock = outer.client().lock("leader")
        assert lock.acquire()
        with Cluster(1) as inner:
            inner.client().table("default")["alice"] = b"book"
        lock.check()
        lock.release()
