"""A test may end while its locks, consumers, threads and tasks still use the simulated cluster."""

import asyncio
import gc
import queue
import subprocess
import sys
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import kvorum
from kvorum.testing import Cluster
from kvorum.testing.leftover_threads import take_stopped_threads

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
    assert "(run_event_loop), after test_theirs.py::test_thread[run_event_loop-1]" in done.stdout


STOPPED_WORKER = """
import threading
import kvorum

def test_worker(kvorum_cluster):
    table = kvorum.connect().table("default")
    assert kvorum.connect().lock("leader").acquire()
    threading.Thread(target=table.wait, args=["never"], name="mailer").start()
    threading.Thread(target=table.get, args=["alice"], name="finished").start()
"""


@pytest.mark.parametrize("options", [[], ["-n", "1"]], ids=["one process", "xdist"])
def test_summary_of_pytest_names_only_the_stopped_threads_of_the_application(tmp_path, options):
    (tmp_path / "test_theirs.py").write_text(STOPPED_WORKER)
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", *options]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True)
    named = [line for line in done.stdout.splitlines() if ", after " in line]
    assert named == ["mailer, after test_theirs.py::test_worker"], done.stdout


def test_renewal_of_a_held_lock_ends_with_the_cluster_and_reports_no_loss() -> None:
    before, losses = set(threading.enumerate()), []
    with Cluster(1):
        lock = kvorum.connect().lock("leader", on_lost=lambda: losses.append("lost"))
        assert lock.acquire(blocking=False)
        (renewal,) = set(threading.enumerate()) - before
    renewal.join()
    lock.release()  # A fixture may do this after the cluster has ended.
    assert not losses


def test_lock_that_is_collected_after_its_cluster_has_ended_logs_no_warning(caplog) -> None:
    before = set(threading.enumerate())
    with Cluster(1):
        lock = kvorum.connect().lock("leader")
        assert lock.acquire(blocking=False)
        (renewal,) = set(threading.enumerate()) - before
    renewal.join()
    reference = weakref.ref(lock)
    del lock
    gc.collect()
    assert reference() is None
    assert "garbage collected" not in caplog.text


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


def test_task_in_an_older_daemon_thread_is_refused_and_its_event_loop_keeps_running() -> None:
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
    with pytest.raises(kvorum.Refused):
        waiting.result()
    loop.call_soon_threadsafe(loop.stop)
    thread.join()
    loop.close()


async def write(client: kvorum.AsyncClient) -> None:
    while True:
        await client.table("default").set("alice", b"book")


async def wait_in_child_task(client: kvorum.AsyncClient) -> None:
    await asyncio.gather(client.table("default").wait("never"))


async def read_changes(client: kvorum.AsyncClient) -> None:
    await client.create_table("jobs", resolution="atomic")
    async with client.table("jobs").changes("reader") as feed:
        await anext(feed)


async def follow(client: kvorum.AsyncClient) -> None:
    await anext(client.table("default").follow("follower"))


async def wait_with_lock(client: kvorum.AsyncClient) -> None:
    async with client.lock("job", on_lost=lambda: pytest.fail("the lock was reported as lost")):
        await client.table("default").wait("never")


async def wait_in_pool(client: kvorum.AsyncClient) -> None:
    await asyncio.to_thread(lambda: kvorum.connect().table("default").wait("never"))


@pytest.mark.parametrize(
    "job", [write, wait_in_child_task, read_changes, follow, wait_with_lock, wait_in_pool]
)
def test_asyncio_worker_in_an_older_daemon_thread_serves_the_next_cluster(job) -> None:
    async def work() -> None:
        for _ in range(2):
            has_cluster.acquire()
            try:
                async with kvorum.aconnect() as client:
                    has_connected.set()
                    await job(client)
            except kvorum.Refused:
                outcomes.put("refused")
            except BaseException as error:
                outcomes.put(repr(error))
                raise

    has_cluster, has_connected = threading.Semaphore(0), threading.Event()
    outcomes: queue.Queue[str] = queue.Queue()
    worker = threading.Thread(target=asyncio.run, args=[work()], daemon=True)
    worker.start()
    take_stopped_threads()
    for _ in range(2):
        with Cluster(1) as cluster:
            has_connected.clear()
            has_cluster.release()
            has_connected.wait()
            cluster.sleep(0.3)
        assert outcomes.get() == "refused"
    worker.join()
    assert take_stopped_threads() == []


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
