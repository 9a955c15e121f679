"""A client that was connected at import time is safe in the workers of real web servers."""

import os
import shutil
import signal
import socket
import subprocess
import sys
import sysconfig
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from threading import Event
from urllib.error import HTTPError
from urllib.request import HTTPCookieProcessor, ProxyHandler, build_opener

import pytest

import kvorum
from kvorum.server.tls.certificates import new_cluster
from tests.support.processes.cluster import RunningCluster, running_cluster
from tests.support.requirements import requires
from tests.support.waiting import wait_until

APP = Path(__file__).resolve().parent.parent / "support" / "processes" / "web_app.py"
USERS = [f"user{number}" for number in range(8)]


@contextmanager
def one_node(secure: str = "") -> Iterator[RunningCluster]:
    with running_cluster(1, secure=secure) as cluster:
        with cluster.connect() as client:
            client.create_table("hits", resolution="counter")
            client.table("default").set_many({user: user.encode() for user in USERS})
        yield cluster


@pytest.fixture(scope="module")
def node() -> Iterator[RunningCluster]:
    with one_node() as cluster:
        yield cluster


def uwsgi(descriptor: int, *options: str) -> list[str]:
    paths = (".", Path(kvorum.__file__).parent.parent, sysconfig.get_path("platlib"))
    return [
        *("uwsgi", "--plugin", "python3", "--master", "--processes", "4", "--disable-logging"),
        *("--http-socket", f"fd://{descriptor}", "--module", "web_app:wsgi", "--need-app"),
        *(f"--pythonpath={path}" for path in paths),
        *options,
    ]


def gunicorn(descriptor: int, *options: str) -> list[str]:
    return [
        *(sys.executable, "-m", "gunicorn", "--workers", "2", "--timeout", "120"),
        *("--bind", f"fd://{descriptor}"),
        *options,
    ]


@contextmanager
def serving(cluster: RunningCluster, folder: Path, server, *options: str, **variables: str):
    """Run a web server, and yield its port. Requests wait in the backlog until it has started."""
    shutil.copy(APP, folder)
    environment = os.environ | {
        "KVORUM_NODES": cluster.addresses[0],
        "KVORUM_SECURE": cluster.secure,
    }
    # gunicorn creates its sockets in these directories.
    environment |= {"HOME": str(folder), "XDG_RUNTIME_DIR": str(folder)} | variables
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        process = subprocess.Popen(
            server(listener.fileno(), *options),
            cwd=folder,
            env=environment,
            stdin=subprocess.DEVNULL,
            pass_fds=[listener.fileno()],
            start_new_session=True,
        )
    try:
        yield port
    finally:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def check_requests(cluster: RunningCluster, port: int, counter: str, at_least: int = 160) -> None:
    """Let all users browse at once, until more than one worker has served them."""
    workers: set[str] = set()

    def browse(user: str) -> int:
        request_count = 0
        while request_count < at_least // len(USERS) or len(workers) < 2:
            with closing(HTTPConnection("127.0.0.1", port, timeout=90)) as connection:
                connection.request("GET", f"/{counter}/{user}")
                response = connection.getresponse()
                worker, _, session = response.read().decode().partition(" ")
            assert (response.status, session) == (200, user)
            workers.add(worker)
            request_count += 1
        return request_count

    with ThreadPoolExecutor(len(USERS)) as pool:
        request_count = sum(pool.map(browse, USERS))
    with cluster.connect() as client:
        total = client.counters("hits")[counter].read()
    assert total == request_count


@requires("uwsgi")
@pytest.mark.parametrize("options", ["", "--threads 4", "--lazy-apps"])
def test_uwsgi_workers_lose_no_write_and_mix_up_no_sessions(node, tmp_path, options):
    with serving(node, tmp_path, uwsgi, *options.split()) as port:
        check_requests(node, port, tmp_path.name)


@requires("uwsgi")
def test_uwsgi_workers_open_their_own_tls_connections(tmp_path):
    file = tmp_path / "cluster.pem"
    file.touch(0o600)
    file.write_bytes(new_cluster().encode())
    with one_node(str(file)) as cluster, serving(cluster, tmp_path, uwsgi) as port:
        check_requests(cluster, port, "tls")


@pytest.mark.long
@requires("uwsgi")
def test_ten_thousand_increments_under_uwsgi_add_up(node, tmp_path):
    with serving(node, tmp_path, uwsgi) as port:
        check_requests(node, port, "many", at_least=10_000)


@pytest.mark.parametrize("preload", ["", "--preload"])
@pytest.mark.parametrize("workers", ["-k sync", "-k gthread --threads 4", "-k gevent"])
def test_gunicorn_workers_lose_no_write_and_mix_up_no_sessions(node, tmp_path, workers, preload):
    options = f"{workers} {preload} web_app:wsgi".split()
    with serving(node, tmp_path, gunicorn, *options) as port:
        check_requests(node, port, tmp_path.name)


@pytest.mark.parametrize("before_fork", ["", "yes"])
def test_asyncio_client_works_in_forked_workers(node, tmp_path, before_fork):
    options = ("-k", "uvicorn.workers.UvicornWorker", "--preload", "web_app:asgi")
    variables = {"CONNECT_ASYNC_CLIENT_AT_IMPORT": before_fork}
    with serving(node, tmp_path, gunicorn, *options, **variables) as port:
        check_requests(node, port, tmp_path.name)


@pytest.mark.long
@pytest.mark.timeout(600)
def test_sessions_cause_no_error_page_while_nodes_are_killed_in_turn(tmp_path):
    shutil.copy(APP.with_name("session_app.py"), tmp_path)
    statuses, lost_visits, finished = [], [], Event()

    def browse(url: str) -> None:
        browser, visits = build_opener(ProxyHandler({}), HTTPCookieProcessor()), 0
        while not finished.wait(0.01):
            try:
                response = browser.open(url, timeout=90)
            except HTTPError as error:
                response = error
            with response:
                statuses.append(response.status)
                if response.status == 200:
                    before, visits = visits, int(response.read())
                    if visits <= before:
                        lost_visits.append((url, before, visits))

    def serve_more_requests() -> None:
        goal = len(statuses) + 150
        wait_until(lambda: len(statuses) >= goal, "the requests have stopped", 120)

    options = ("-k", "gthread", "--threads", "4", "session_app:wsgi")
    with running_cluster(3) as cluster, ThreadPoolExecutor(8) as pool:
        nodes = ",".join(cluster.addresses)
        with serving(cluster, tmp_path, gunicorn, *options, KVORUM_NODES=nodes) as port:
            urls = [f"http://127.0.0.1:{port}/{name}" for name in ("flask", "django") * 4]
            browsers = pool.map(browse, urls)
            try:
                for name in "abcabc":
                    serve_more_requests()
                    cluster.kill(name)
                    serve_more_requests()
                    cluster.restore_all_nodes()
            finally:
                finished.set()
                list(browsers)
    sys.stdout.write(f"{len(statuses)} requests\n")
    assert [status for status in statuses if status != 200] == []
    assert lost_visits == []
