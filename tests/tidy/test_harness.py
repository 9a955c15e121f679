"""Tests of the test harness: leak detection, and skipping or failing on missing requirements."""

import socket
import subprocess
import threading

import pytest
from _pytest.outcomes import Failed, Skipped

from kvorum.errors import CommandFailed
from scripts import compiled, stages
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


def test_stage_fails_if_the_compiled_build_cannot_be_made(monkeypatch, tmp_path):
    def fail():
        raise CommandFailed("there is no compiler")

    monkeypatch.setattr(compiled, "folder", fail)
    assert not stages.run(stages.Stage("empty", compiled=True), tmp_path / "tally").passed


@pytest.mark.long
def test_stage_for_the_compiled_build_refuses_to_run_pure_python(monkeypatch, tmp_path, capfd):
    monkeypatch.setattr(compiled, "folder", lambda: compiled.SOURCE)
    stage = stages.Stage("frames", folders=("golden/test_frames.py",), compiled=True)
    assert not stages.run(stage, tmp_path / "tally").passed
    assert "PYTHONPATH" in capfd.readouterr().err
