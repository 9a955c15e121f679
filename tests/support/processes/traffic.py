"""Clients that continuously write and read, and record the outcome of each request.

    with Native(folder, "old", "127.0.0.1:7401", source) as old, Curl("curl", [url]) as curl:
        ...
    old.requests

A native client runs in its own process, so that it can use the code of any release. ``python -m
tests.support.processes.traffic ADDRESSES PREFIX`` runs until standard input is closed. With a third
argument ``THREADS``, it runs that many probing clients instead. They put their own keys and get
earlier ones, with a short timeout. A fourth argument ``sloppy`` makes these gets sloppy.
"""

import json
import os
import subprocess
import sys
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import count
from pathlib import Path
from select import select
from typing import NamedTuple, Self

import kvorum
from tests.support.waiting import wait_until

ROOT = Path(__file__).parents[3]
PAUSE_SECONDS = 0.05
PROBE_SECONDS = 3.0  # The request timeout of a probing client.
# After this many keys, the client also tests a new connection in addition to its existing one.
RECONNECT_EVERY = 10
NOT_CONNECTED = (7, 35)  # The exit codes of curl which mean that no request was sent.
STOPPING = '"code":"stopping"'
CURL_PAUSE_SECONDS = 0.2  # The pause is longer for curl, because each request starts a process.
CURL = ("curl", "--silent", "--show-error", "--fail-with-body", "--max-time", "20")


class Request(NamedTuple):
    """The outcome of one request."""

    began: float  # Unix time in seconds.
    seconds: float
    kind: str  # "connect", "put" or "get".
    key: str  # The key, which is also used as the value.
    error: str  # Empty if the request succeeded.

    @property
    def ended(self) -> float:
        return self.began + self.seconds


class Traffic(ABC):
    """A running client. ``requests`` lists its finished requests."""

    def __init__(self) -> None:
        self.requests: list[Request] = []

    def look(self) -> None:
        """Add the requests that have finished since the last call to ``requests``."""

    @abstractmethod
    def end(self) -> None:
        """Stop the client, and wait for its last request to finish."""

    def wait_for(self, more: int) -> None:
        """Wait until ``more`` additional requests have finished."""
        wanted = len(self.requests) + more

        def has_more() -> bool:
            self.look()
            return len(self.requests) >= wanted

        wait_until(has_more, "a client has stopped")

    @property
    def failed(self) -> list[Request]:
        return [request for request in self.requests if request.error]

    @property
    def written(self) -> list[str]:
        """The keys whose writes were acknowledged."""
        return [
            request.key for request in self.requests if request.kind == "put" and not request.error
        ]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.end()


class Program(Traffic):
    """Clients in a separate process, which writes the outcome of each request to a file."""

    def __init__(
        self, command: Sequence[str], file: Path, environment: dict[str, str] | None = None
    ) -> None:
        super().__init__()
        # The file is opened twice, because reading must not move the other process's write offset.
        with file.open("w") as output:
            self._process = subprocess.Popen(
                command, cwd=ROOT, stdin=subprocess.PIPE, stdout=output, env=environment
            )
        self._output = file.open()
        self._rest = ""

    def look(self) -> None:
        *lines, self._rest = (self._rest + self._output.read()).split("\n")
        self.requests += [Request(*json.loads(line)) for line in lines]

    def end(self) -> None:
        if not self._output.closed:
            self._process.communicate()
            self.look()
            self._output.close()
            assert (self._process.returncode, self._rest) == (0, ""), "a client has failed"


class Native(Program):
    """A client of the native protocol, which runs the current code or that of a release."""

    def __init__(self, folder: Path, name: str, addresses: str, source: Path | None = None) -> None:
        """``source`` is the directory with the release's code."""
        environment = {
            name: text for name, text in os.environ.items() if not name.startswith("KVORUM_")
        }
        if source is not None:
            environment["PYTHONPATH"] = str(source)
        command = [sys.executable, "-m", __name__, addresses, name]
        super().__init__(command, folder / f"{name}.told", environment)


def curl(*words: str) -> "subprocess.CompletedProcess[str]":
    return subprocess.run([*CURL, *words], capture_output=True, text=True, check=False)


class Curl(Traffic):
    """An HTTP client that tries the next node if a node is stopping or unreachable."""

    def __init__(self, name: str, urls: list[str], *options: str) -> None:
        super().__init__()
        self._name = name
        self._urls = urls
        self._options = options
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._work, name=f"curl {name}")
        self._thread.start()

    def _work(self) -> None:
        for number in count():
            key = f"{self._name}-{number}"
            for kind, data in (("put", ["-X", "PUT", "--data", key]), ("get", [])):
                began = time.time()
                error = self._ask(number, key if kind == "get" else "", key, data)
                self.requests.append(Request(began, time.time() - began, kind, key, error))
            if self._stopped.wait(CURL_PAUSE_SECONDS):
                return

    def _ask(self, number: int, expected: str, key: str, data: list[str]) -> str:
        """Send one request, and return its error, or an empty string if it succeeded."""
        for attempt in range(len(self._urls)):
            url = self._urls[(number + attempt) % len(self._urls)]
            done = curl(*self._options, *data, f"{url}/tables/default/keys/{key}")
            if done.returncode not in NOT_CONNECTED and STOPPING not in done.stdout:
                break
        if done.returncode or done.stdout != expected:
            return f"{done.returncode}: {done.stderr}{done.stdout}"
        return ""

    def end(self) -> None:
        self._stopped.set()
        self._thread.join()


# The code that runs in the process of the native clients.

_output_lock = threading.Lock()


def run_and_report(kind: str, key: str, ask: Callable[[], object]) -> bool:
    """Run a request, print its outcome, and return whether it has succeeded."""
    began, start = time.time(), time.monotonic()
    error = ""
    try:
        ask()
    except kvorum.KvorumError as failure:
        error = f"{type(failure).__name__}: {failure}"
    line = json.dumps([began, time.monotonic() - start, kind, key, error])
    with _output_lock:
        sys.stdout.write(line + "\n")
        sys.stdout.flush()
    return not error


def is_over() -> bool:
    """Pause briefly, and return whether standard input has been closed."""
    return bool(select([sys.stdin], [], [], PAUSE_SECONDS)[0])


def work(addresses: str, prefix: str) -> None:
    """Put and get keys until standard input is closed."""
    with ExitStack() as stack:
        clients: list[kvorum.Client] = []

        def connect() -> None:
            clients.append(stack.enter_context(kvorum.connect(addresses)))

        for number in count():
            key = f"{prefix}-{number}"
            if not clients:
                run_and_report("connect", key, connect)
            else:
                put_and_get(clients[0], key)
                if number % RECONNECT_EVERY == 0:
                    run_and_report(
                        "connect", key, partial(put_and_get_on_new_client, addresses, f"{key}-anew")
                    )
            if is_over():
                return


def put_and_get_on_new_client(addresses: str, key: str) -> None:
    with kvorum.connect(addresses) as client:
        put_and_get(client, key)


def put_and_get(client: kvorum.Client, key: str) -> None:
    table = client.table("default")
    value = key.encode()
    is_written = run_and_report("put", key, lambda: table.put(key, value))

    def get() -> None:
        values = table.get(key).values
        if values != (value,) and (is_written or values):
            raise kvorum.KvorumError(f"the get returned {values}")

    run_and_report("get", key, get)


def probe(addresses: str, prefix: str, sloppy: bool | None) -> None:
    """Put new keys and get earlier ones until standard input is closed."""
    with kvorum.connect(addresses, timeout_seconds=PROBE_SECONDS) as client:
        table = client.table("default")
        for number in count(1):
            key, earlier = f"{prefix}-{number}", f"{prefix}-{number // 2 + 1}"
            run_and_report("put", key, partial(table.put, key, key.encode(), retry=True))
            run_and_report("get", earlier, partial(table.get, earlier, sloppy=sloppy))
            if is_over():
                return


def main(addresses: str, prefix: str, threads: str = "", reads: str = "") -> None:
    if not threads:
        work(addresses, prefix)
    for number in range(int(threads or 0)):
        arguments = addresses, f"{prefix}-{number}", reads == "sloppy" or None
        threading.Thread(target=probe, args=arguments).start()


if __name__ == "__main__":
    main(*sys.argv[1:])
