"""The restart command that a node publishes, so that ``kvorum status`` can show it."""

import shlex
from pathlib import Path

import pytest

from kvorum.cli.node.join import JoinOptions
from kvorum.cli.node.serve import _cluster_options, _restart_command
from kvorum.client.net.addresses import Address


def test_restart_command_uses_absolute_paths_and_hides_secrets(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("KVORUM_ENGINE_URL", "mysql://root:secret@db/kvorum")
    monkeypatch.setenv("KVORUM_FLUSH_BYTES", "1000")
    addresses = {"--listen": Address("10.0.0.1", 7401), "--http": Address("::1", 7480)}
    command = _restart_command(
        [], addresses, name="c", data=Path("my data"), secure=Path("cluster.pem"), log_json=True
    )
    here = Path.cwd()
    assert shlex.split(command) == [
        "KVORUM_ENGINE_URL=...",
        "KVORUM_FLUSH_BYTES=1000",
        "kvorum",
        "serve",
        "--name",
        "c",
        "--data",
        f"{here}/my data",
        "--secure",
        f"{here}/cluster.pem",
        "--log-json",
        "--http",
        "[::1]:7480",
    ]
    origin = _cluster_options(
        None, "kvorum://shop.1:secret@10.0.0.2:7401/?ca=M", JoinOptions(weight=2)
    )
    volatile = shlex.split(_restart_command(origin, addresses, name="c", engine="memory"))
    assert volatile[2:] == [
        "kvorum",
        "serve",
        "--join",
        "10.0.0.2:7401",
        "--weight",
        "2",
        "--name",
        "c",
        "--engine",
        "memory",
        "--listen",
        "10.0.0.1:7401",
        "--http",
        "[::1]:7480",
    ]
