"""Starts the example web applications as their docstrings describe, and sends them requests."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.error import HTTPError, URLError
from urllib.request import Request, urlopen

import pytest

from tests.support.processes.cluster import running_cluster
from tests.support.processes.ports import free_port_range
from tests.support.waiting import wait_until

EXAMPLES = Path(__file__).resolve().parent.parent.parent / "examples"


@contextmanager
def serving(folder: Path, module: str, *options: str) -> Iterator[str]:
    """Run a web server with a cluster behind it, and yield its address."""
    port = free_port_range(1)
    with running_cluster() as cluster, (folder / "server.log").open("wb") as log:
        server = subprocess.Popen(
            [sys.executable, "-m", module, *options, f"--port={port}"],
            env=os.environ | {"KVORUM_NODES": ",".join(cluster.addresses)},
            stdout=log,
            stderr=log,
        )

        def answers() -> bool:
            assert server.poll() is None, (folder / "server.log").read_text()
            try:
                send_request("GET", f"http://127.0.0.1:{port}/none")
            except URLError:
                return False
            return True

        try:
            wait_until(answers, "the web server answers", 60.0)
            yield f"http://127.0.0.1:{port}"
        finally:
            server.terminate()
            server.wait()


def send_request(
    method: str, url: str, body: bytes | None = None, cookie: str = ""
) -> tuple[int, str, str]:
    """Send a request, and return the response's status, body and cookie."""
    request = Request(url, body, {"Cookie": cookie}, method=method)
    try:
        with urlopen(request) as response:
            new_cookie = response.headers.get("Set-Cookie", "").partition(";")[0]
            return response.status, response.read().decode(), new_cookie
    except HTTPError as error:
        with error:
            return error.code, error.read().decode(), ""


@pytest.mark.long
def test_fastapi_example_serves_shopping_carts(tmp_path: Path) -> None:
    with serving(tmp_path, "uvicorn", f"--app-dir={EXAMPLES}", "web_fastapi:app") as url:
        assert send_request("PUT", f"{url}/carts/alice/book?quantity=2")[0] == 204
        assert send_request("PUT", f"{url}/carts/alice/pen?quantity=1")[0] == 204
        assert send_request("DELETE", f"{url}/carts/alice/pen")[0] == 204
        assert send_request("GET", f"{url}/carts/alice")[:2] == (200, '{"book":2}')
        assert send_request("GET", f"{url}/carts/bob")[:2] == (200, "{}")


@pytest.mark.long
def test_flask_example_keeps_the_session_after_login(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("FLASK_SECRET_KEY", "secret")
    with serving(tmp_path, "flask", f"--app={EXAMPLES / 'web_flask'}", "run") as url:
        status, _, cookie = send_request("POST", f"{url}/login", b"name=alice")
        assert status == 200
        assert send_request("GET", url, cookie=cookie)[:2] == (200, "Hello alice, visit 1.\n")
        assert send_request("GET", url, cookie=cookie)[:2] == (200, "Hello alice, visit 2.\n")
        assert send_request("GET", url)[0] == 401
