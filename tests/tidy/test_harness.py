"""Tests of the test harness: leak detection, and skipping or failing on missing requirements."""

import socket
import subprocess
import threading

import pytest
from _pytest.outcomes import Failed, Skipped

from tests.support import leaks, requirements


def test_what_a_test_leaves_behind_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leaks, "PATIENCE_SECONDS", 0.0)
    before = leaks.snapshot()
    stop = threading.Event()
    thread = threading.Thread(target=stop.wait, name="left-behind")
    thread.start()
    child = subprocess.Popen(["cat"], stdin=subprocess.PIPE)
    with socket.socket():
        found = " ".join(leaks.leaks_since(before))
    child.communicate()
    stop.set()
    thread.join()
    for leak in ("thread left-behind", f"child process {child.pid}", "open file socket:"):
        assert leak in found
    assert leaks.leaks_since(before) == []


def test_what_is_missing_skips_a_test_and_fails_it_where_all_is_required(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(requirements, "missing", lambda name: "there is none")
    monkeypatch.delenv("KVORUM_REQUIRE", raising=False)
    with pytest.raises(Skipped, match="requires loop-mounts: there is none"):
        requirements.require("loop-mounts")
    monkeypatch.setenv("KVORUM_REQUIRE", "all")
    with pytest.raises(Failed, match="requires loop-mounts: there is none"):
        requirements.require("loop-mounts")
