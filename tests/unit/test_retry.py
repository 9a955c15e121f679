"""Timeouts that restart whenever there is progress."""

import os
import time
from itertools import count
from pathlib import Path

import pytest

from kvorum import operating_system
from kvorum.retry import ProgressTimeout, work_done
from tests.support.requirements import requires


def test_progress_timeout_counts_only_time_without_progress(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    clock = count()
    monkeypatch.setattr(time, "monotonic", lambda: next(clock))
    two_seconds = ProgressTimeout(2)
    expired = [two_seconds.is_over(state) for state in "aabbbccccc"]
    assert expired == [False] * 8 + [True] * 2


def test_cpu_time_of_a_process_counts_as_progress() -> None:
    before = work_done(os.getpid())
    while work_done(os.getpid()) == before:
        pass
    assert work_done(0) == 0


@requires("linux")
def test_waiting_for_a_cpu_counts_as_progress(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(operating_system, "PROC", str(tmp_path))
    for thread, schedstat in (("7", "100000000 600000000 3\n"), ("8", "0 400000000 1\n")):
        folder = tmp_path / "7" / "task" / thread
        folder.mkdir(parents=True)
        (folder / "schedstat").write_text(schedstat)
    assert work_done(7) == 2
