"""Runs ``kvorum`` commands inside the test process."""

import io
import json
from contextlib import nullcontext, redirect_stderr, redirect_stdout
from functools import partial
from typing import Any, NamedTuple
from unittest.mock import patch

import pytest

from kvorum.cli import main
from kvorum.cli.framework import common_options
from kvorum.testing import Cluster
from kvorum.testing.clients import SimulatedClient


class CommandResult(NamedTuple):
    """The exit code and output of a command."""

    code: int
    out: str
    err: str


def kvorum(*words: str, stdin: bytes | None = None) -> CommandResult:
    """Run a command and capture its output. ``stdin`` replaces its standard input."""
    out, err = io.TextIOWrapper(io.BytesIO(), "utf-8"), io.StringIO()
    given = (
        nullcontext() if stdin is None else patch("sys.stdin", io.TextIOWrapper(io.BytesIO(stdin)))
    )
    with given, redirect_stdout(out), redirect_stderr(err):
        code = main.run(words)
        out.seek(0)
        return CommandResult(code, out.read(), err.getvalue())


def connect_commands_to(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """Make commands connect to a simulated cluster, as if ``KVORUM_NODES`` named it."""
    monkeypatch.setattr(common_options, "Client", partial(SimulatedClient, cluster))
    monkeypatch.setenv("KVORUM_NODES", ",".join(cluster.addresses))


class Terminal:
    """Runs commands, and keeps the output of the most recent one."""

    def __init__(self, captured: pytest.CaptureFixture[bytes]) -> None:
        self._captured = captured
        self.stdout = b""
        self.stderr = ""

    def run(self, *words: str) -> int:
        """Run a command and return its exit code."""
        code = main.run(words)
        captured = self._captured.readouterr()
        self.stdout = captured.out
        self.stderr = captured.err.decode()
        return code

    def document(self) -> dict[str, Any]:
        document: dict[str, Any] = json.loads(self.stdout)
        return document
