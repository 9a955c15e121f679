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

import pytest

import kvorum
from kvorum.server.tls.certificates import new_cluster
from tests.support.processes.cluster import RunningCluster, running_cluster
from tests.support.requirements import requires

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
    environment = os.environ | variables
    environment |= {"KVORUM_NODES": cluster.addresses[0], "KVORUM_SECURE": cluster.secure}
    # gunicorn creates its sockets in these directories.
    environment |= {"HOME": str(folder), "XDG_RUNTIME_DIR": str(folder)}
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
