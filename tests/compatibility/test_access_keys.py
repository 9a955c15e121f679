"""Access keys work at every step of a rolling upgrade and of a rollback, with real nodes."""

import os
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest

import kvorum
from kvorum.cli.cluster.certificates import make_file
from kvorum.client.net.credentials import format_connection_url, read_ca
from tests.compatibility.release_order import EARLIER_SUPPORTED
from tests.support import command_line
from tests.support.processes.cluster import RunningCluster, running_cluster
from tests.support.simulated_users import login_of
from tests.support.waiting import wait_until

Login = tuple[str, str]


class Operator:
    """Changes users through a chosen node, and remembers the keys that must work."""

    def __init__(self, cluster: RunningCluster) -> None:
        self._cluster = cluster
        self.logins: list[Login] = []

    def url_of(self, login: Login, node: str) -> str:
        address = self._cluster.processes[node].address
        return format_connection_url(address, b"".join(read_ca(self._cluster.secure)), *login)

    def accepting(self, login: Login) -> str:
        """Return the names of the nodes that accept a key."""
        names = ""
        for node in "abc":
            with (
                suppress(kvorum.NotAllowed),
                kvorum.connect(self.url_of(login, node), secure="", only_given=True) as client,
            ):
                client.tables()
                names += node
        return names

    def check_logins(self) -> None:
        assert {self.accepting(login) for login in self.logins} == {"abc"}

    def change(self, node: str, name: str, action: str, **options):
        with kvorum.connect(self._cluster.processes[node].address, only_given=True) as client:
            return client.change_user(name, action, **options)

    def add(self, node: str) -> Login:
        name = f"user-{len(self.logins)}"
        return login_of(self.change(node, name, "add", rights={"default": "read"}))

    def restart(self, node: str, source: Path | None = None) -> None:
        """Restart a node with today's code, or with that in ``source``."""
        self._cluster.processes[node].stop()
        with pytest.MonkeyPatch.context() as environment:
            if source is not None:
                environment.setenv("PYTHONPATH", str(source))
            self._cluster.processes[node].start()
        self._cluster.wait_until_ready()

    def status(self) -> str:
        return command_line.kvorum("status", f"--nodes={self._cluster.addresses[0]}").out


def upgrade(operator: Operator) -> None:
    assert kvorum.__version__ not in operator.status()
    for node in "abc":
        for issuer in "ac":
            operator.logins.append(operator.add(issuer))
        revoked = operator.add("b")
        operator.change("a", revoked[0].partition(".")[0], "remove")
        operator.check_logins()
        operator.restart(node)
        assert operator.accepting(revoked) == ""


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize("release", EARLIER_SUPPORTED, ids=lambda path: path.name)
def test_keys_stay_valid_during_a_rolling_upgrade_and_a_rollback(
    release: Path,
    source_of: Callable[[Path], Path],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    file, source = str(tmp_path / "cluster.pem"), source_of(release)
    make_file(file)
    monkeypatch.setenv("KVORUM_SECURE", file)
    with pytest.MonkeyPatch.context() as first_start:
        first_start.setenv("PYTHONPATH", str(source))
        with running_cluster(3, "lmdb", partitions=16, secure=file) as cluster:
            first_start.undo()
            upgrade(operator := Operator(cluster))
            wait_until(lambda: "upgrade_finished" in cluster.logs(), "the upgrade does not finish")
            assert "rollback:" not in operator.status()
            operator.logins.append(new := login_of(operator.change("a", "user-0", "key")))
            old_client = {"PYTHONPATH": str(source), "KVORUM_NODES": operator.url_of(new, "a")}
            command = [sys.executable, "-m", "kvorum", "table", "list"]
            subprocess.run(command, env=os.environ | old_client | {"KVORUM_SECURE": ""}, check=True)
            for node in "abc":
                operator.restart(node, source)
                operator.check_logins()
