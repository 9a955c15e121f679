"""Tests of ``kvorum simulate`` with one or many seeds, and with text or JSON output."""

import json
import multiprocessing
import os
import signal
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from kvorum.base.fault_points import POINTS
from kvorum.cli.framework.error_handling import INTERRUPTED, OK, REFUSED, USAGE
from kvorum.cli.main import run
from kvorum.cli.tools import simulate
from kvorum.simulator import run as simulated
from tests.simulation.mistakes.core import responds_at_the_first_ack
from tests.support.waiting import wait_until


@pytest.fixture(scope="module")
def two_results() -> list[simulated.Result]:
    return [simulated.run_seed(seed) for seed in (40, 41)]


@pytest.fixture
def two_seeds(two_results: list[simulated.Result], monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Return the arguments for a run of two seeds, whose results come from a cache."""
    monkeypatch.setattr(simulate, "run_seeds", lambda *_: (result for result in two_results))
    return ["simulate", "--seeds", "2", "--from", "40"]


@pytest.mark.long
def test_trace_option_prints_the_trace_of_a_seed(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["simulate", "--seed", "5", "--trace"]) == OK
    output = capsys.readouterr().out
    assert "ReplicaPut" in output
    assert "everything is healed" in output
    assert "trace hash" in output


def test_regions_option_generates_clusters_with_two_regions(
    capsys: pytest.CaptureFixture[str],
) -> None:
    options = ["simulate", "--regions", "--seeds", "1", "--from", "6", "--processes", "1"]
    assert run([*options, "--json"]) == OK
    assert json.loads(capsys.readouterr().out)["faults"]["cut_regions"]
    assert run(["simulate", "--regions", "--seed", "6"]) == OK
    assert "regions eu us" in capsys.readouterr().out


@pytest.mark.long
def test_json_output_has_the_totals_of_all_seeds(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["simulate", "--seeds", "3", "--from", "40", "--processes", "2", "--json"]) == OK
    totals = json.loads(capsys.readouterr().out)
    assert totals["seeds"] == 3
    assert totals["failed"] == []
    assert totals["operations"] > 0
    assert sum(totals["faults"].values()) > 0
    assert totals["virtual_hours"] > 0
    assert totals["exemptions"]["failed_request"] > 0
    assert totals["exemption_kinds"]["failed_request"] == "limit"
    assert totals["fully_checked_share"] == totals["fully_checked_keys"] / totals["keys"]
    assert any(totals["threshold_crossings"].values())


@pytest.mark.long
def test_workers_are_forked_before_the_caller_starts_threads() -> None:
    """The progress bar runs in a thread. A worker forked after that may deadlock on its lock."""
    before = multiprocessing.active_children()
    results = simulated.run_seeds(range(1, 3), 2)
    assert len(multiprocessing.active_children()) == len(before) + 2
    assert sorted(result.seed for result in results) == [1, 2]


def _cpu_seconds(processes: list[psutil.Process]) -> float:
    return sum(sum(process.cpu_times()[:2]) for process in processes)


@pytest.mark.long
def test_interrupted_run_prints_its_partial_results() -> None:
    # A test run in the background inherits an ignored SIGINT, so restore the default handler.
    setup = "import signal; signal.signal(signal.SIGINT, signal.default_int_handler)"
    program = f"{setup}; import sys; from kvorum.cli.main import run; sys.exit(run(sys.argv[1:]))"
    options = ["simulate", "--minutes", "30", "--processes", "2"]
    simulation = subprocess.Popen(
        [sys.executable, "-c", program, *options],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
    )
    try:
        process = psutil.Process(simulation.pid)
        wait_until(lambda: _cpu_seconds(process.children()) > 15, "the workers do nothing")
        os.killpg(simulation.pid, signal.SIGINT)
        stdout, stderr = simulation.communicate()
    finally:
        if simulation.poll() is None:
            os.killpg(simulation.pid, signal.SIGKILL)  # Kill the workers too.
        simulation.wait()
    assert simulation.returncode == INTERRUPTED
    assert "interrupted; the results so far:" in stderr
    assert "Traceback" not in stderr
    (totals,) = [line for line in stdout.splitlines() if "virtual hours in" in line]
    assert int(totals.split()[0]) > 0


@pytest.mark.long
def test_a_failing_seed_is_printed_with_the_command_that_replays_it(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    responds_at_the_first_ack(monkeypatch)
    assert run(["simulate", "--seeds", "1", "--processes", "1"]) == REFUSED
    stderr = capsys.readouterr().err
    assert "hollow ack" in stderr
    assert "replay it: kvorum simulate --seed" in stderr


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        (["--seed", "1", "--seeds", "5"], "--seeds"),
        (["--seed", "1", "--from", "5"], "--from"),
        (["--seed", "1", "--minutes", "5"], "--minutes"),
        (["--seed", "1", "--plan", "plan.toml"], "--plan"),
        (["--plan", "plan.toml", "--seeds", "5"], "--seeds"),
        (["--plan", "plan.toml", "--regions"], "--regions"),
        (["--processes", "100000"], "--processes"),
    ],
)
def test_conflicting_or_out_of_range_options_are_usage_errors(
    options: list[str], reason: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["simulate", *options, "--json"]) == USAGE
    assert reason in json.loads(capsys.readouterr().err)["message"]


def test_unwritable_output_path_is_rejected_before_the_run(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    monkeypatch.setattr(simulate, "run_plan", None)  # The test fails if the simulation is started.
    for output in (tmp_path / "nowhere" / "x.toml", tmp_path):
        assert run(["simulate", "--seed", "1", "--output", str(output)]) == USAGE
        assert f"--output {output}: " in capsys.readouterr().err
    assert list(tmp_path.iterdir()) == []


@pytest.mark.long
def test_unreached_fault_points_are_listed_and_can_fail_the_run(
    two_seeds: list[str], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setitem(POINTS, "nowhere.at_all", "nothing asks for it")
    assert run(two_seeds) == OK
    assert "nowhere.at_all" in capsys.readouterr().out
    assert run([*two_seeds, "--require-points"]) == REFUSED
    assert "never hit: " in capsys.readouterr().err


def test_large_simulation_must_reach_all_fault_points_by_default(
    two_seeds: list[str], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setitem(POINTS, "nowhere.at_all", "nothing asks for it")
    monkeypatch.setattr(simulate, "POINTS_REQUIRED_FROM", 3)
    assert run(two_seeds) == OK
    monkeypatch.setattr(simulate, "POINTS_REQUIRED_FROM", 2)
    assert run([*two_seeds, "--no-require-points"]) == OK
    assert "never hit: " in capsys.readouterr().out
    assert run(two_seeds) == REFUSED
    assert "nowhere.at_all" in capsys.readouterr().err


def test_very_large_simulation_fails_if_a_counter_stays_at_zero(
    two_seeds: list[str], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(
        simulated, "UNCOVERED_COUNTERS", ("bad_frames",)
    )  # No simulated node sends malformed frames.
    monkeypatch.setattr(simulate, "COUNTERS_REQUIRED_FROM", 3)
    assert run(two_seeds) == OK
    monkeypatch.setattr(simulate, "COUNTERS_REQUIRED_FROM", 2)
    assert run([*two_seeds, "--no-require-points"]) == OK
    (line,) = (
        text for text in capsys.readouterr().out.splitlines()[-1:] if "stayed at zero" in text
    )
    assert "leaves_mended" in line
    assert "bad_frames" not in line
    assert run(two_seeds) == REFUSED
    assert "stayed at zero: " in capsys.readouterr().err
