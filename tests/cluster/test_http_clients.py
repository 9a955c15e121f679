"""The HTTP API with clients that we did not write: Chromium, Node.js, Go and Python packages."""

import os
import socket
import subprocess
import sys
import threading
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from socketserver import BaseRequestHandler, ThreadingTCPServer

import pytest

from tests.support import leaks
from tests.support.processes.browser import open_browser
from tests.support.processes.cluster import running_cluster
from tests.support.processes.haproxy import haproxy
from tests.support.requirements import EVENTSOURCE, HAPROXY, requires
from tests.support.waiting import wait_until

PROGRAMS = Path(__file__).with_name("http_clients")
READ_FEED_IN_BROWSER = """
const lines = window.lines = [];
const feed = new EventSource(arguments[0]);
feed.onopen = () => lines.push("open");
feed.addEventListener("position", () => lines.push("position"));
feed.onmessage = event => lines.push(JSON.parse(event.data).key.text);
"""


@pytest.fixture(scope="module")
def nodes():
    config = {"request_timeout_ms": 60_000}
    with running_cluster(1, config=config, partitions=4, admin=True, http=True) as cluster:
        leaks.spared.append(cluster.processes["a"])
        yield cluster
        leaks.spared.remove(cluster.processes["a"])


class Wire(ThreadingTCPServer):
    """Forwards bytes unchanged to a port. The test can break and hold up its connections."""

    def __init__(self, port):
        super().__init__(("127.0.0.1", 0), Forwarding)
        self.target, self.sockets = ("127.0.0.1", port), []
        self.is_up = threading.Event()
        self.is_up.set()

    def break_connections(self):
        for each in list(self.sockets):
            with suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)

    @contextmanager
    def running(self):
        thread = threading.Thread(target=self.serve_forever, args=[0.05])
        thread.start()
        with self:
            try:
                yield self
            finally:
                self.shutdown()
                thread.join()
                self.is_up.set()
                self.break_connections()


class Forwarding(BaseRequestHandler):
    def handle(self):
        first = self.request.recv(65536)
        self.server.is_up.wait()
        with socket.create_connection(self.server.target) as upstream:
            self.server.sockets += [self.request, upstream]
            upstream.sendall(first)
            back = threading.Thread(target=copy, args=[upstream, self.request])
            back.start()
            copy(self.request, upstream)
            back.join()


def copy(source, target):
    with suppress(OSError):
        while data := source.recv(65536):
            target.sendall(data)
    with suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)


@contextmanager
def program_reader(command, output):
    """Run a program that reads the feed, and yield a function that returns its lines."""
    with output.open("w") as file, subprocess.Popen(command, stdout=file) as process:
        try:
            yield lambda: output.read_text().split()
        finally:
            process.kill()


@contextmanager
def node_reader(url, folder):
    command = ["node", PROGRAMS / "read_feed.cjs", EVENTSOURCE, url]
    with program_reader(command, folder / "lines") as lines:
        yield lines


@contextmanager
def python_reader(url, folder):
    with program_reader(
        [sys.executable, PROGRAMS / "read_feed.py", url], folder / "lines"
    ) as lines:
        yield lines


@contextmanager
def chromium_reader(url, folder):
    with open_browser(400, 300) as browser:
        browser.get(url.partition("tables/")[0])  # The page must have the origin of the feed.
        browser.driver.execute_script(READ_FEED_IN_BROWSER, url)
        yield lambda: browser.run("return window.lines")


@pytest.mark.parametrize("route", ["direct", pytest.param("haproxy", marks=requires("haproxy"))])
@pytest.mark.parametrize(
    "reader",
    [
        pytest.param(chromium_reader, marks=requires("chromium")),
        pytest.param(node_reader, marks=requires("eventsource")),
        python_reader,
    ],
)
def test_event_reader_keeps_its_connection_and_misses_nothing_when_it_breaks(
    nodes, tmp_path, reader, route
):
    with ExitStack() as stack:
        client = stack.enter_context(nodes.connect(timeout_seconds=60))
        name = client.create_table(f"{reader.__name__}-{route}", resolution="atomic").name
        client.table(name).set("earlier", b"")
        port = nodes.processes["a"].http.port
        if route == "haproxy":
            port = stack.enter_context(haproxy(HAPROXY, nodes, tmp_path))
        wire = stack.enter_context(Wire(port).running())
        url = f"http://127.0.0.1:{wire.server_address[1]}/tables/{name}/changes"
        lines = stack.enter_context(reader(url, tmp_path))

        def write(*keys):
            client.table(name).set_many(dict.fromkeys(keys, b"1"))
            wire.is_up.set()
            wait_until(lambda: set(keys) <= set(lines()), f"the reader has missed one of {keys}")

        wait_until(lambda: "position" in lines(), "the reader has not connected")
        # The first break comes before the first change.
        for number in range(2):
            wire.is_up.clear()
            wire.break_connections()
            write(*(f"away{number}-{each}" for each in range(10)))
            connections = lines().count("open")
            for each in range(3):
                write(f"connected{number}-{each}")
            assert lines().count("open") == connections
        assert "earlier" not in lines()


def output_of(*command, **options):
    return subprocess.run(command, check=True, text=True, stdout=subprocess.PIPE, **options).stdout


@requires("node")
def test_node_example_chains_conditional_writes_and_a_long_poll(nodes):
    example = Path(__file__).parents[2] / "examples" / "seats.mjs"
    printed = output_of("node", example, nodes.http_url("a")).splitlines()
    assert printed == ["404 204 412 conflict", "cleo"]
    assert all(f"`{line}`" in example.read_text() for line in printed)


@requires("go")
def test_go_program_chains_conditional_writes_and_long_polls(nodes):
    with nodes.connect(timeout_seconds=60) as client:
        client.create_table("go", resolution="atomic")
    environment = os.environ | {"CGO_ENABLED": "0"}
    printed = output_of("go", "run", PROGRAMS / "etags.go", nodes.http_url("a"), env=environment)
    assert printed.splitlines() == [
        "conditional writes: 404 204 204 412 204 204",
        "poll after a put: 304, waited: true",
        "poll after a delete: 404, waited: true",
        "poll during a put: 200 pen",
        "keep-alive: timeout=75",
    ]
