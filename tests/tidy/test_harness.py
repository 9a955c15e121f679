"""Tests of the test harness: leak detection, and skipping or failing on missing requirements."""

import socket
import subprocess
import threading

import pytest
from _pytest.outcomes import Failed, Skipped

from tests.support import leaks, requirements


def test_leaked_threads_processes_and_sockets_are_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leaks, "GRACE_SECONDS", 0.0)
    before = leaks.snapshot()
    stop = threading.Event()
    thread = threading.Thread(target=stop.wait, name="left-behind")
    thread.start()
    child = subprocess.Popen(["cat"], stdin=subprocess.PIPE)
    with socket.socket():
        report = " ".join(leaks.leaks_since(before))
    child.communicate()
    stop.set()
    thread.join()
    for leak in ("thread left-behind", f"child process {child.pid}", "open file socket:"):
        assert leak in report
    assert leaks.leaks_since(before) == []


def test_missing_test_dependency_causes_a_skip_or_a_failure_in_strict_mode(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(requirements, "missing", lambda name: "there is none")
    monkeypatch.delenv("KVORUM_REQUIRE", raising=False)
    with pytest.raises(Skipped, match="requires loop-mounts: there is none"):
        requirements.require("loop-mounts")
    monkeypatch.setenv("KVORUM_REQUIRE", "all")
    with pytest.raises(Failed, match="requires loop-mounts: there is none"):
        requirements.require("loop-mounts")
