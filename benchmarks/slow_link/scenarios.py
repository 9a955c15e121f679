"""Runs one transfer over a slow link, and prints the result as JSON.

    unshare --net python -m benchmarks.slow_link.scenarios NAME MBIT

The client and the nodes come from the kvorum package on ``PYTHONPATH``. That may be an earlier
release, so this module uses only public interfaces.
"""

import base64
import http.client
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import Any, Final

import kvorum
from benchmarks.slow_link.shaped_link import FAR, NEAR, SECOND_NEAR, ShapedLink, shaped_link

KVORUM: Final = [sys.executable, "-m", "kvorum"]
# The data takes about this long to cross the link, within the bounds below.
TRANSFER_SECONDS: Final = 4
BYTES_MIN: Final = 2_000_000
BYTES_MAX: Final = 30_000_000
WAIT_SECONDS: Final = 90
DYNAMODB_PORT: Final = 8000

Transfer = Callable[[], object]


class TransferFailed(RuntimeError):
    """A command or a DynamoDB request has failed."""


class Site:
    """The nodes on both sides of the link. The client is always on the near side."""

    def __init__(self, stack: ExitStack, link: ShapedLink, total_bytes: int) -> None:
        self._stack = stack
        self.link = link
        self._total_bytes = total_bytes
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.hosts: dict[str, str] = {}
        self._nodes: dict[str, subprocess.Popen[bytes]] = {}
        self._secure = ""
        self.needed = 0

    def values(self, size: int) -> dict[str, bytes]:
        """Return the values that have to cross the link."""
        count = self._total_bytes // size
        self.needed = count * size
        return {f"key {number}": os.urandom(size) for number in range(count)}

    def address(self, name: str) -> str:
        return f"{self.hosts[name]}:{7401 + ord(name) - ord('a')}"

    def use_tls(self) -> None:
        self._secure = str(self.folder / "cluster.pem")
        _command("secure", "init", self._secure)
        os.environ["KVORUM_SECURE"] = self._secure

    def create(self, near: str, far: str, are_regions: bool = False) -> kvorum.Client:
        """Start a cluster with one node for each letter, and return a client."""
        self.hosts = dict.fromkeys(near, NEAR) | dict.fromkeys(far, FAR)
        if len(near) == 2:  # On one machine, they would refuse writes without the far node.
            self.hosts[near[1]] = SECOND_NEAR
        regions = {NEAR: ",region=near", FAR: ",region=far"} if are_regions else {}
        nodes = [
            f"--node={one}={self.address(one)}{regions.get(host, '')}"
            for one, host in self.hosts.items()
        ]
        topology = str(self.folder / "topology.json")
        _command("init", topology, "--n=3", *nodes)
        for name in self.hosts:
            self.start(name, f"--topology={topology}")
        if len(self.hosts) >= 3:
            self.wait_until_replicated()
        else:  # Two nodes never pass the check.
            for name in self.hosts:
                self._wait_until_listening(name)
        return self._stack.enter_context(kvorum.connect(self.address("a")))

    def start(self, name: str, *options: str) -> None:
        words = ["serve", f"--name={name}", f"--data={self.folder / name}", *options]
        words.append(f"--secure={self._secure}" if self._secure else "--allow-insecure-network")
        if name == "a":
            words.append(f"--dynamodb={self.hosts[name]}:{DYNAMODB_PORT}")
        with (self.folder / f"{name}.log").open("ab") as log:
            side = FAR if self.hosts[name] == FAR else NEAR
            command = [*self.link.prefixes[side], *KVORUM, *words]
            self._nodes[name] = node = subprocess.Popen(command, stdout=log, stderr=log)
        self._stack.enter_context(node)
        self._stack.callback(node.kill)

    def _wait_until_listening(self, name: str) -> None:
        while self._nodes[name].poll() is None:
            try:
                kvorum.connect(self.address(name)).close()
                return
            except kvorum.NoNodeReachable:
                time.sleep(0.3)
        raise TransferFailed((self.folder / f"{name}.log").read_text())

    def stop(self, name: str) -> None:
        self._nodes[name].terminate()
        self._nodes[name].wait()

    def command(self, *words: str) -> None:
        _command(*words, f"--nodes={self.address('a')}")

    def wait_until_replicated(self) -> None:
        self.command("status", "--check", f"--wait={WAIT_SECONDS}s")

    def wait_for_data(self) -> None:
        """Wait until the nodes have sent the data. Polling their status would load the link."""
        deadline = time.monotonic() + WAIT_SECONDS
        while self.link.carried() < self.needed:
            if time.monotonic() > deadline:
                raise TransferFailed("the nodes have not sent the data")
            time.sleep(0.3)
        self.wait_until_replicated()

    def dynamodb(self, operation: str, **request: Any) -> None:
        headers = {
            "X-Amz-Target": f"DynamoDB_20120810.{operation}",
            "Content-Type": "application/x-amz-json-1.0",
        }
        with closing(http.client.HTTPConnection(self.hosts["a"], DYNAMODB_PORT, 60)) as connection:
            connection.request("POST", "/", json.dumps({"TableName": "items", **request}), headers)
            response = connection.getresponse()
            if response.status != 200:
                raise TransferFailed(f"{operation}: {response.read()!r}")


def _command(*words: str) -> None:
    done = subprocess.run([*KVORUM, *words], capture_output=True, text=True, check=False)
    if done.returncode:
        raise TransferFailed(f"kvorum {words[0]}: {done.stdout} {done.stderr}")


def _table(client: kvorum.Client, resolution: Any = "lww") -> Any:
    client.create_table("files", resolution=resolution)
    return client.table("files")


def _create_items(site: Site) -> None:
    site.dynamodb(
        "CreateTable",
        BillingMode="PAY_PER_REQUEST",
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
    )


def _put_items(site: Site) -> None:
    for key, value in site.values(200_000).items():
        text = base64.b64encode(value)[: len(value)].decode()
        site.dynamodb("PutItem", Item={"id": {"S": key}, "text": {"S": text}})


# Each scenario prepares a cluster at full speed, and returns the transfer to measure.


def reads(site: Site) -> Transfer:
    table, values = _table(site.create("", "abc")), site.values(900_000)
    table.set_many(values, w=3)
    return lambda: [table.get(key) for key in values]


def bulk_reads(site: Site) -> Transfer:
    table, values = _table(site.create("", "abc")), site.values(50_000)
    table.set_many(values, w=3)
    return partial(table.get_many, list(values))


def bulk_writes(site: Site) -> Transfer:
    return partial(_table(site.create("", "abc")).set_many, site.values(50_000))


def atomic_writes_with_tls(site: Site) -> Transfer:
    site.use_tls()
    table, values = _table(site.create("", "abc"), "atomic"), site.values(500_000)
    return lambda: [table.set(key, value) for key, value in values.items()]


def dynamodb_writes(site: Site) -> Transfer:
    site.create("", "abc")
    _create_items(site)
    return partial(_put_items, site)


def backup(site: Site) -> Transfer:
    _table(site.create("", "abc")).set_many(site.values(50_000), w=3)
    return partial(site.command, "backup", str(site.folder / "backup"))


def _start_far_node(site: Site, *options: str) -> None:
    site.start("c", *options)
    site.wait_for_data()


def catch_up(site: Site) -> Transfer:
    table = _table(site.create("ab", "c"))
    site.stop("c")
    table.set_many(site.values(650_000))
    return partial(_start_far_node, site)


def dynamodb_catch_up(site: Site) -> Transfer:
    site.create("ab", "c")
    _create_items(site)
    site.stop("c")
    _put_items(site)
    return partial(_start_far_node, site)


def join(site: Site) -> Transfer:
    """The new node is the third, so it needs all the data."""
    _table(site.create("ab", "")).set_many(site.values(50_000))
    site.hosts["c"] = FAR
    options = (f"--join={site.address('a')}", f"--listen={site.address('c')}")
    return partial(_start_far_node, site, *options)


def regions(site: Site) -> Transfer:
    table = _table(site.create("abc", "def", are_regions=True))

    def replicate() -> None:
        table.set_many(site.values(100_000))
        site.wait_for_data()

    return replicate


SCENARIOS: Final[dict[str, Callable[[Site], Transfer]]] = {
    "get": reads,
    "get_many": bulk_reads,
    "set_many": bulk_writes,
    "atomic-tls": atomic_writes_with_tls,
    "dynamodb": dynamodb_writes,
    "backup": backup,
    "catch-up": catch_up,
    "dynamodb-catch-up": dynamodb_catch_up,
    "join": join,
    "regions": regions,
}


def measure(name: str, mbit: float) -> dict[str, Any]:
    bytes_per_second = mbit * 125_000
    total_bytes = min(max(int(bytes_per_second * TRANSFER_SECONDS), BYTES_MIN), BYTES_MAX)
    with shaped_link() as link, ExitStack() as stack:
        site = Site(stack, link, total_bytes)
        transfer = SCENARIOS[name](site)
        link.limit(mbit)
        began, error = time.monotonic(), ""
        try:
            transfer()
        except (kvorum.KvorumError, TransferFailed) as failure:
            error = " ".join(str(failure).split())
        seconds = time.monotonic() - began
        return {
            "carried_per_needed": link.drain() / site.needed,
            "time_per_needed": seconds * bytes_per_second / site.needed,
            "error": error,
        }


if __name__ == "__main__":
    sys.stdout.write(json.dumps(measure(sys.argv[1], float(sys.argv[2]))) + "\n")
