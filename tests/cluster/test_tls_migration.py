"""Enables TLS on a running cluster, rotates its CA and user keys, and disables TLS again.

An operator follows ``docs/operate/security.md`` one node at a time, while current clients and
clients of the last release read and write. Requests may fail only for clients that were
deliberately not migrated, and their errors must explain the cause.

Starting nodes is slow, so by default only one node is restarted in each step, and the others accept
both TLS and plain connections throughout. Set ``KVORUM_CHANGES_OVER`` to a number of rounds to
restart all nodes in every step, with the normal polling interval for certificate files.
"""

import os
import re
import shutil
import time
from itertools import count
from pathlib import Path
from typing import Self

import pytest

import kvorum
from kvorum.cli import main
from kvorum.client.net.credentials import blocks_in, pem_of, read_connection_config
from tests.compatibility.release_order import PREVIOUS
from tests.compatibility.sources import extract_source
from tests.support.mentions import assert_mentions
from tests.support.processes.broken_node import break_nodes
from tests.support.processes.cluster import ON_DISK, RunningCluster, running_cluster
from tests.support.processes.traffic import Curl, Native, Traffic, curl
from tests.support.waiting import wait_for

ROUNDS = int(os.environ.get("KVORUM_CHANGES_OVER", "0"))
RESTARTED = "abc" if ROUNDS else "a"
REQUESTS_PER_STEP = 2  # The number of requests that each client makes between two steps.
NO_TLS = "this cluster accepts only TLS connections: set KVORUM_SECURE"
NO_SECURITY = "without --secure"
OTHER_CA = "another cluster's CA"
NO_LOGIN = "the key is wrong or was revoked"
PLAIN_CONNECTIONS = re.compile(r"^kvorum_plain_connections (\d+)", re.MULTILINE)


class Operator:
    """Administers the cluster with the command line, while ``clients`` send requests."""

    def __init__(self, cluster: RunningCluster, capsys: pytest.CaptureFixture[str]) -> None:
        self.cluster = cluster
        self.clients: dict[str, Traffic] = {}
        # The cluster file. Each node gets its own copy.
        self._file = cluster.folder / "cluster.pem"
        self._ca = cluster.folder / "ca.pem"
        self._capsys = capsys
        self._commands = {name: node._command for name, node in cluster.processes.items()}
        self._is_secure = False  # Whether the restarted nodes currently use TLS.
        self._step_times: list[float] = []  # The time at which the last step began on each node.
        # The keys that were written by clients that have since stopped.
        self._written: list[str] = []
        self._numbers = count()  # Gives each client a unique key prefix.
        self.addresses = ",".join(cluster.addresses)
        self.restarted = ",".join(cluster.processes[name].address for name in RESTARTED)

    def begin(self) -> None:
        """Create the cluster file, and enable TLS on the nodes that are never restarted."""
        self.kvorum("secure", "init")
        for name in self.cluster.processes.keys() - set(RESTARTED):
            self._set_options(name, secure=True, plain_too=True)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for client in self.clients.values():
            client.end()

    def kvorum(self, *words: str) -> str:
        """Run a command and return its output."""
        self._capsys.readouterr()
        with pytest.MonkeyPatch.context() as shell:
            shell.chdir(self.cluster.folder)
            shell.setenv("KVORUM_NODES", self.addresses)
            shell.setenv("KVORUM_SECURE", str(self._file))
            assert main.run([*words]) == 0
        return self._capsys.readouterr().out

    def login(self, *words: str) -> str:
        """Run a ``kvorum user`` command that creates a key, and return the connection URL."""
        written = self._ca.with_suffix(".new")
        written.write_text(self.kvorum("secure", "ca"))
        written.replace(self._ca)  # A running client must not find the file empty.
        return self.kvorum("user", *words).splitlines()[-1]

    # Operations on nodes.

    def restart(self, *, secure: bool, plain_too: bool = False) -> None:
        """Perform a rolling restart with new TLS options."""
        # Connect in a way that the nodes accept both before and after their restart.
        self.cluster.secure = str(self._file) if secure and self._is_secure else ""
        self._is_secure = secure
        self._step_times = []
        self.wait_for_traffic()
        for name in RESTARTED:
            self._step_times.append(time.time())
            assert self.cluster.processes[name].stop() == 0
            self._set_options(name, secure, plain_too)
            self.cluster.start_again(name)
            self.wait_for_traffic()

    def _set_options(self, name: str, secure: bool, plain_too: bool) -> None:
        self.cluster.processes[name]._command = [
            *self._commands[name],
            *(["--secure", self._copy_for(name)] if secure else []),
            *(["--allow-insecure-network"] if plain_too else []),
        ]

    def copy_file(self) -> None:
        """Copy the cluster file to one node at a time, and wait until that node has reloaded it."""
        self._step_times = []
        for name, node in self.cluster.processes.items():
            self._step_times.append(time.time())
            renewed = node.log.read_text().count("certificate_renewed")
            self._copy_for(name)
            while node.log.read_text().count("certificate_renewed") == renewed:
                self.wait_for_traffic()

    def _copy_for(self, name: str) -> str:
        return str(shutil.copy(self._file, self.cluster.folder / f"{name}.pem"))

    def plain_connections(self, login: str) -> int:
        """Return the total number of connections without TLS, according to the nodes' metrics."""
        total = 0
        for node in self.cluster.processes.values():
            result = curl(*self._curl_credentials(login), f"https://{node.admin}/metrics")
            total += int(PLAIN_CONNECTIONS.findall(result.stdout)[0])
        return total

    # Operations on clients.

    def start_client(self, name: str, addresses: str, source: Path | None = None) -> None:
        """Start a native client, using the code in ``source`` or else the current code."""
        prefix = f"{name}-{next(self._numbers)}"
        self.clients[name] = Native(self.cluster.folder, prefix, addresses, source)

    def start_http_client(self, name: str, login: str = "") -> None:
        """Start a client of the HTTP API."""
        scheme = "https" if login else "http"
        urls = [f"{scheme}://{node.http}" for node in self.cluster.processes.values()]
        self.clients[name] = Curl(
            f"{name}-{next(self._numbers)}", urls, *self._curl_credentials(login)
        )

    def _curl_credentials(self, login: str) -> list[str]:
        """Return the curl options that authenticate with the credentials of a connection URL."""
        user = login.removeprefix("kvorum://").partition("@")[0]
        return ["--cacert", str(self._ca), "--user", user] if login else []

    def wait_for_traffic(self) -> None:
        """Wait until every client has made a few more requests."""
        for client in self.clients.values():
            client.wait_for(REQUESTS_PER_STEP)

    def end(self, *names: str) -> None:
        """Stop clients, and assert that none of their requests has failed."""
        for name in names:
            client = self.clients.pop(name)
            client.end()
            assert client.failed == []
            self._written += client.written

    def end_forgotten(self, *expected_errors: str, turn: int = -1) -> None:
        """Stop the client that was not migrated, and check when and why its requests failed.

        Requests may fail only after the last step reached the node with index ``turn``. The default
        is the last node, because until then another node can serve the client.
        """
        client = self.clients.pop("forgotten")
        wait_for(
            f"it is told: {expected_errors[0]}",
            lambda: client.look() or expected_errors[0] in str(client.failed),
        )
        client.end()
        for request in client.failed:
            # All nodes that the client knows may be down for a moment during a restart.
            causes = (*expected_errors, "Connection refused")
            assert any(text in request.error for text in causes), request.error
            assert request.ended > self._step_times[turn]
        self._written += client.written

    def check_written(self) -> None:
        """Assert that every acknowledged write can be read."""
        with self.cluster.connect() as client:
            results = client.table("default").get_many(self._written)
        for key, result in zip(self._written, results, strict=True):
            assert result.values == (key.encode(),)


def test_clients_keep_working_while_tls_is_enabled_then_rotated_then_disabled(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    if not ROUNDS:
        break_nodes(monkeypatch, tmp_path, "poll_certificate_often")
    extract_source(PREVIOUS, tmp_path / "release")

    def prepare(cluster: RunningCluster) -> None:
        Operator(cluster, capsys).begin()

    with (
        running_cluster(engine=ON_DISK, admin=True, http=True, prepare=prepare) as cluster,
        Operator(cluster, capsys) as operator,
    ):
        for _ in range(ROUNDS or 1):
            login = enable_tls(operator, tmp_path / "release")
            for options in ([], ["--keys"]) if ROUNDS else (["--keys"],):
                login = rotate_ca(operator, login, *options)
            disable_tls(operator, login, tmp_path / "release")
        operator.check_written()
        for node in cluster.processes.values():
            assert "unexpected" not in node.log.read_text()


def enable_tls(operator: Operator, release: Path) -> str:
    """Enable TLS and migrate all clients. Return the connection URL that they now use."""
    operator.start_client("old", operator.addresses, release)
    operator.start_client("new", operator.addresses)
    operator.start_http_client("http")
    operator.restart(secure=True, plain_too=True)
    login = operator.login("add", "shop", "--write", "def*", "--monitor")
    operator.start_client("logged in", login)
    operator.start_http_client("https", login)
    operator.end("new", "http")
    assert operator.plain_connections(login) > 0
    operator.end("old")
    wait_for("no plain connections", lambda: operator.plain_connections(login) == 0)
    operator.start_client("forgotten", operator.restarted, release)
    operator.restart(secure=True)
    operator.end_forgotten(NO_TLS)
    return login


def rotate_ca(operator: Operator, login: str, *options: str) -> str:
    """Rotate the CA, and with ``--keys`` also the user keys. Return the new connection URL."""
    operator.kvorum("secure", "rotate", *options)
    operator.copy_file()
    if "--keys" in options:
        wait_for("nodes name the old login", lambda: "old_key" in operator.cluster.logs())
    new = operator.login("key", "shop", "--new")
    assert len(blocks_in(operator.kvorum("secure", "ca"))) == 1, "an old CA may be a thief's"
    assert pem_of(read_connection_config(new).ca) == operator.kvorum("secure", "ca")
    operator.end("https")
    operator.clients["forgotten"] = operator.clients.pop("logged in")
    operator.start_client("logged in", new)
    operator.start_http_client("https", new)
    output = operator.kvorum("secure", "rotate", "--finish")
    assert_mentions(output, "URLs", "ca.pem", "stop working")
    operator.copy_file()
    if "--keys" in options:
        operator.end_forgotten(NO_LOGIN, OTHER_CA, turn=0)
    else:
        operator.end_forgotten(OTHER_CA)
    operator.kvorum("user", "key", "shop", "--end", login.split(":")[1].rpartition(".")[2])
    return new


def disable_tls(operator: Operator, login: str, release: Path) -> None:
    """Migrate all clients back to plain connections, and disable TLS."""
    operator.restart(secure=True, plain_too=True)
    operator.start_client("old", operator.addresses, release)
    operator.start_client("new", operator.addresses)
    operator.start_http_client("http")
    operator.end("logged in", "https")
    operator.kvorum("user", "remove", "shop")
    operator.restart(secure=False)
    with pytest.raises(kvorum.NotAllowed, match=NO_SECURITY):
        kvorum.connect(re.sub("@.*/", f"@{operator.restarted}/", login))
    operator.end("old", "new", "http")
