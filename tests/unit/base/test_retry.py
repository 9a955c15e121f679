"""Retries and timeouts that restart whenever there is progress."""

import os
import time
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from kvorum.base import operating_system
from kvorum.base.retry import ProgressTimeout, Retry, retry_transient, work_done
from kvorum.errors import BadRequest, Overloaded, Throttled
from tests.support.requirements import requires


def test_progress_timeout_counts_only_time_without_progress(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    clock = count()
    monkeypatch.setattr(time, "monotonic", lambda: next(clock))
    two_seconds = ProgressTimeout(2)
    expired = [two_seconds.is_over(state) for state in "aabbbccccc"]
    assert expired == [False] * 8 + [True] * 2


@pytest.fixture
def pauses(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """The pauses so far, in seconds. The system's clock advances only by them."""
    slept: list[float] = []
    monkeypatch.setattr(time, "sleep", slept.append)
    monkeypatch.setattr(time, "monotonic", lambda: sum(slept))
    return slept


def test_retry_backs_off_and_gives_up_without_progress(pauses: list[float]) -> None:
    retry = Retry(None, seconds=3)
    assert [retry.pause() for _ in range(7)] == [True] * 6 + [False]
    assert pauses == [0.1, 0.2, 0.4, 0.8, 1.0, 1.0]


def test_progress_restarts_the_timeout_and_the_backoff(pauses: list[float]) -> None:
    retry = Retry(None, seconds=1)
    assert all(retry.pause(remaining=left) for left in range(50, 0, -1) for _ in range(2))
    assert pauses == [0.1, 0.2] * 50


def test_work_before_the_first_failure_does_not_count_as_a_stall(pauses: list[float]) -> None:
    retry = Retry(None, seconds=1)
    pauses.append(100)
    assert retry.pause()


def test_call_is_repeated_until_the_timeout_and_reported_once(pauses: list[float]) -> None:
    reported: list[Exception] = []
    error = Overloaded("full")
    with pytest.raises(Overloaded):
        retry_transient(Mock(side_effect=error), reported.append)
    assert (int(sum(pauses)), reported) == (60, [error])


def test_call_is_not_repeated_after_other_errors(pauses: list[float]) -> None:
    with pytest.raises(BadRequest):
        retry_transient(Mock(side_effect=BadRequest("no")))
    with pytest.raises(Overloaded):
        retry_transient(Mock(side_effect=Overloaded("full")), retried=(Throttled,))
    assert not pauses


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
    times = SimpleNamespace(user=0.05, system=0.05)
    monkeypatch.setattr("psutil.Process", lambda pid: SimpleNamespace(cpu_times=lambda: times))
    for thread, schedstat in (("7", "100000000 600000000 3\n"), ("8", "0 400000000 1\n")):
        folder = tmp_path / "7" / "task" / thread
        folder.mkdir(parents=True)
        (folder / "schedstat").write_text(schedstat)
    assert work_done(7) == 2
