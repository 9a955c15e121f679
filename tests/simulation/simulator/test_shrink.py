"""Shrinking reduces a failing plan to a small one that fails for the same reason."""

import re
from pathlib import Path

import pytest

from kvorum.cli.framework.error_handling import OK, REFUSED, USAGE
from kvorum.cli.main import run
from kvorum.simulator.plans.generate import draw_plan
from kvorum.simulator.plans.plan_file import read_plan
from kvorum.simulator.plans.shrink import kind_of
from kvorum.simulator.plans.variations import with_variations
from tests.simulation.mistakes.core import responds_at_the_first_ack


@pytest.mark.long
def test_failing_simulation_plan_shrinks_to_a_small_plan_that_still_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "found.toml"
    responds_at_the_first_ack(monkeypatch)
    assert run(["simulate", "--seed", "3", "--shrink", "--output", str(file)]) == REFUSED
    stderr = capsys.readouterr().err
    assert f"run it: kvorum simulate --plan {file}" in stderr
    assert 1 < max(map(int, re.findall(r"(\d+) trials", stderr))) < 400
    assert file.read_text().startswith("# hollow ack: ")
    small = read_plan(file.read_text())
    assert (small.seed, small.keys) == (3, 1)
    assert len(small.work) <= 3
    assert len(small.faults) <= 1
    assert small.members <= 3
    assert run(["simulate", "--plan", str(file), "--trace"]) == REFUSED
    assert "FAILURE hollow ack" in capsys.readouterr().out
    monkeypatch.undo()
    assert run(["simulate", "--plan", str(file)]) == OK, "it must pass without the mistake"


def test_failure_caused_by_an_exception_is_classified_by_exception_type() -> None:
    text = "exception: Traceback (most recent call last):\n  File x\n{}: why\n (at 1.000000 s)"
    assert kind_of(text.format("KeyError")) == "exception KeyError"
    assert kind_of(text.format("a.b.EngineFull")) == "exception a.b.EngineFull"
    assert kind_of("lost: client1 put 3 was acknowledged") == "lost"


@pytest.mark.long
def test_passing_simulation_plan_is_not_shrunk(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "good.toml"
    assert run(["simulate", "--seed", "3", "--shrink", "--output", str(file)]) == OK
    assert "nothing to shrink" in capsys.readouterr().err
    assert read_plan(file.read_text()) == with_variations(draw_plan(3))


def test_invalid_or_missing_simulation_plan_is_a_usage_error(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "bad.toml"
    file.write_text("seed = 3\nmembers = 9\n")
    assert run(["simulate", "--plan", str(file)]) == USAGE
    assert "bad.toml" in capsys.readouterr().err
    assert run(["simulate", "--plan", str(tmp_path / "none.toml")]) == USAGE
    assert run(["simulate", "--shrink"]) == USAGE
