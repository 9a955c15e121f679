"""Timeouts that restart whenever there is progress."""

import os
import time
from itertools import count
from pathlib import Path

import pytest

from kvorum import operating_system
from kvorum.retry import ProgressTimeout, work_done
from tests.support.requirements import requires


def test_only_time_without_progress_counts(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = count()
    monkeypatch.setattr(time, "monotonic", lambda: next(clock))
    two_seconds = ProgressTimeout(2)
    looks = [two_seconds.is_over(state) for state in "aabbbccccc"]
    assert looks == [False] * 8 + [True] * 2


def test_the_work_of_a_process_is_progress() -> None:
    before = work_done(os.getpid())
    while work_done(os.getpid()) == before:
        pass
    assert work_done(0) == 0


@requires("linux")
def test_so_is_its_waiting_for_a_processor(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(operating_system, "PROC", str(tmp_path))
    for thread, told in (("7", "100000000 600000000 3\n"), ("8", "0 400000000 1\n")):
        folder = tmp_path / "7" / "task" / thread
        folder.mkdir(parents=True)
        (folder / "schedstat").write_text(told)
    assert work_done(7) == 2
