"""A cluster changes over to TLS and logins, renews its CA and its users' keys, and ends all that.

An operator does what ``docs/operate/security.md`` says, at one node after the other, while clients
of the first release and of today write and read. No request fails but those of clients that were
forgotten with what has ended, and these are told what to do.

Starting nodes takes long. So only one of them is started again for each step here: the others have
taken the step before it, or take it later. ``KVORUM_CHANGES_OVER`` has all of them take every step,
so many times, and look at their files as seldom as they always do.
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
from tests.compatibility.make import extract
from tests.support.processes.broken_node import break_nodes
from tests.support.processes.cluster import RunningCluster, running_cluster
from tests.support.processes.traffic import Curl, Native, Traffic, curl
from tests.support.waiting import wait_for

RELEASE = Path(__file__).parent.parent / "compatibility" / "releases" / "0.1.0.dev0"
ROUNDS = int(os.environ.get("KVORUM_CHANGES_OVER", "0"))
RESTARTED = "abc" if ROUNDS else "a"
BUSY = 2  # requests of each client between two steps
NO_TLS = "this cluster accepts only TLS connections: set KVORUM_SECURE"
NO_SECURITY = "the node does not use TLS, because it runs without --secure"
OTHER_CA = "another cluster's CA"
NO_LOGIN = "the key is wrong or was revoked"
PLAIN_CONNECTIONS = re.compile(r"^kvorum_plain_connections (\d+)", re.MULTILINE)


class Operator:
    """Who runs the cluster by the command line, while ``clients`` are at work."""

    def __init__(self, cluster: RunningCluster, capsys: pytest.CaptureFixture[str]) -> None:
        self.cluster = cluster
        self.clients: dict[str, Traffic] = {}
        self._file = cluster.folder / "cluster.pem"  # of which each node has a copy
        self._ca = cluster.folder / "ca.pem"
        self._capsys = capsys
        self._commands = {name: node._command for name, node in cluster.processes.items()}
        self._is_secure = False  # the nodes that are restarted speak TLS
        self._turns: list[float] = []  # when that of each node came in the last step
        self._written: list[str] = []  # by clients that have ended
        self._numbers = count()  # of clients
        self.addresses = ",".join(cluster.addresses)
        self.restarted = ",".join(cluster.processes[name].address for name in RESTARTED)

    def begin(self) -> None:
        """Make the file, and have the nodes that are never restarted speak TLS, too."""
        self.kvorum("secure", "init")
        for name in self.cluster.processes.keys() - set(RESTARTED):
            self._set_options(name, secure=True, plain_too=True)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for client in self.clients.values():
            client.end()

    def kvorum(self, *words: str) -> str:
        """Run a command; return what it prints."""
        self._capsys.readouterr()
        with pytest.MonkeyPatch.context() as shell:
            shell.chdir(self.cluster.folder)
            shell.setenv("KVORUM_NODES", self.addresses)
            shell.setenv("KVORUM_SECURE", str(self._file))
            assert main.run([*words]) == 0
        return self._capsys.readouterr().out

    def login(self, *words: str) -> str:
        """Run a command that makes a login; return that."""
        self._ca.write_text(self.kvorum("secure", "ca"))
        return self.kvorum("user", *words).splitlines()[-1]

    # At the nodes.

    def restart(self, *, secure: bool, plain_too: bool = False) -> None:
        """Start one node after the other, with other options."""
        # Any node is asked in a way that it takes before its turn and after.
        self.cluster.secure = str(self._file) if secure and self._is_secure else ""
        self._is_secure = secure
        self._turns = []
        self.go_on()
        for name in RESTARTED:
            self._turns.append(time.time())
            assert self.cluster.processes[name].stop() == 0
            self._set_options(name, secure, plain_too)
            self.cluster.start_again(name)
            self.go_on()

    def _set_options(self, name: str, secure: bool, plain_too: bool) -> None:
        self.cluster.processes[name]._command = [
            *self._commands[name],
            *(["--secure", self._copy_for(name)] if secure else []),
            *(["--allow-insecure-network"] if plain_too else []),
        ]

    def copy_file(self) -> None:
        """Copy the file to one node after the other, which take it over."""
        self._turns = []
        for name, node in self.cluster.processes.items():
            self._turns.append(time.time())
            renewed = node.log.read_text().count("certificate_renewed")
            self._copy_for(name)
            while node.log.read_text().count("certificate_renewed") == renewed:
                self.go_on()

    def _copy_for(self, name: str) -> str:
        return str(shutil.copy(self._file, self.cluster.folder / f"{name}.pem"))

    def plain_connections(self, login: str) -> int:
        """How many the nodes have, by the metric."""
        found = 0
        for node in self.cluster.processes.values():
            done = curl(*self._secrets(login), f"https://{node.admin}/metrics")
            found += int(PLAIN_CONNECTIONS.findall(done.stdout)[0])
        return found

    # At the clients.

    def use(self, name: str, addresses: str, source: Path | None = None) -> None:
        """Start a client of the native protocol, by the code in ``source`` or today's."""
        prefix = f"{name}-{next(self._numbers)}"
        self.clients[name] = Native(self.cluster.folder, prefix, addresses, source)

    def use_http(self, name: str, login: str = "") -> None:
        """Start a client of the HTTP API."""
        scheme = "https" if login else "http"
        urls = [f"{scheme}://{node.http}" for node in self.cluster.processes.values()]
        self.clients[name] = Curl(f"{name}-{next(self._numbers)}", urls, *self._secrets(login))

    def _secrets(self, login: str) -> list[str]:
        """What curl is to be told for a login."""
        user = login.removeprefix("kvorum://").partition("@")[0]
        return ["--cacert", str(self._ca), "--user", user] if login else []

    def go_on(self) -> None:
        """Let every client work for a while."""
        for client in self.clients.values():
            client.wait_for(BUSY)

    def end(self, *names: str) -> None:
        """End clients, of which no request has failed."""
        for name in names:
            client = self.clients.pop(name)
            client.end()
            assert client.failed == []
            self._written += client.written

    def end_forgotten(self, *told: str, turn: int = -1) -> None:
        """End the client that should have been ended before the last step.

        Requests fail from the turn of one node on: of the last one, where any other takes them.
        """
        client = self.clients.pop("forgotten")
        wait_for(f"it is told: {told[0]}", lambda: client.look() or told[0] in str(client.failed))
        client.end()
        for request in client.failed:
            # Of the nodes that it knows none may run for a moment.
            assert any(text in request.error for text in (*told, "Connection refused"))
            assert request.ended > self._turns[turn]
        self._written += client.written

    def check_written(self) -> None:
        """Everything that was acknowledged is there."""
        with self.cluster.connect() as client:
            found = client.table("default").get_many(self._written)
        for key, each in zip(self._written, found, strict=True):
            assert each.values == (key.encode(),)


def test_no_request_fails_that_need_not(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    if not ROUNDS:
        break_nodes(monkeypatch, tmp_path, "poll_certificate_often")
    extract(RELEASE / "source.tar.xz", tmp_path / "release")

    def prepare(cluster: RunningCluster) -> None:
        Operator(cluster, capsys).begin()

    with (
        running_cluster(engine="lmdb", admin=True, http=True, prepare=prepare) as cluster,
        Operator(cluster, capsys) as operator,
    ):
        for _ in range(ROUNDS or 1):
            login = turn_on(operator, tmp_path / "release")
            for options in ([], ["--keys"]) if ROUNDS else (["--keys"],):
                login = change_ca(operator, login, *options)
            turn_off(operator, login, tmp_path / "release")
        operator.check_written()
        for node in cluster.processes.values():
            assert "unexpected" not in node.log.read_text()


def turn_on(operator: Operator, release: Path) -> str:
    """Have all clients log in; return the login of those that are at work then."""
    operator.use("old", operator.addresses, release)
    operator.use("new", operator.addresses)
    operator.use_http("http")
    operator.restart(secure=True, plain_too=True)
    login = operator.login("add", "shop", "--write", "def*", "--monitor")
    operator.use("logged in", login)
    operator.use_http("https", login)
    operator.end("new", "http")
    assert operator.plain_connections(login) > 0
    operator.end("old")
    wait_for("no plain connections", lambda: operator.plain_connections(login) == 0)
    operator.use("forgotten", operator.restarted, release)
    operator.restart(secure=True)
    operator.end_forgotten(NO_TLS)
    return login


def change_ca(operator: Operator, login: str, *options: str) -> str:
    """Change the CA, with ``--keys`` the users' keys as well; return the new login."""
    operator.kvorum("secure", "rotate", *options)
    operator.copy_file()
    if "--keys" in options:
        wait_for("nodes name the old login", lambda: "old_key" in operator.cluster.logs())
    new = operator.login("key", "shop", "--new")
    assert len(blocks_in(operator.kvorum("secure", "ca"))) == 1, "an old CA may be a thief's"
    assert pem_of(read_connection_config(new).ca) == operator.kvorum("secure", "ca")
    operator.end("https")
    operator.clients["forgotten"] = operator.clients.pop("logged in")
    operator.use("logged in", new)
    operator.use_http("https", new)
    said = operator.kvorum("secure", "rotate", "--finish")
    assert "URLs and ca.pem files from before the rotation then stop working" in said
    operator.copy_file()
    if "--keys" in options:
        operator.end_forgotten(NO_LOGIN, OTHER_CA, turn=0)
    else:
        operator.end_forgotten(OTHER_CA)
    operator.kvorum("user", "key", "shop", "--end", login.split(":")[1].rpartition(".")[2])
    return new


def turn_off(operator: Operator, login: str, release: Path) -> None:
    """Have clients work without logins again."""
    operator.restart(secure=True, plain_too=True)
    operator.use("old", operator.addresses, release)
    operator.use("new", operator.addresses)
    operator.use_http("http")
    operator.end("logged in", "https")
    operator.kvorum("user", "remove", "shop")
    operator.restart(secure=False)
    with pytest.raises(kvorum.NotAllowed, match=NO_SECURITY):
        kvorum.connect(re.sub("@.*/", f"@{operator.restarted}/", login))
    operator.end("old", "new", "http")
