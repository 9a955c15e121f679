"""Benchmarks show the stalls of their nodes."""

import pytest

from benchmarks.harness.stalls import showing_stalls


def stall(ms):
    return f"2030-01-01T00:00:00Z [info     ] stalled    cause=input cpu_ms=999 ms={ms} node=a\n"


def test_only_new_and_long_stalls_are_shown_after_a_success(tmp_path, capsys):
    log = tmp_path / "a.log"
    log.write_text(stall(700))
    with showing_stalls(tmp_path):
        log.write_text(stall(700) + stall(60) + stall(150) + '{"ms": 300, "event": "stalled"}\n')
    first, second = capsys.readouterr().err.splitlines()
    assert '"ms": 300' in first
    assert "ms=150" in second


def test_short_stalls_are_shown_beside_a_failure(tmp_path, capsys):
    def fail():
        (tmp_path / "a.log").write_text(stall(60))
        raise TimeoutError

    with pytest.raises(TimeoutError), showing_stalls(tmp_path):
        fail()
    assert "ms=60" in capsys.readouterr().err
