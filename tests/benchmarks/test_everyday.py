"""The benchmarks that compare two builds still work, and their check notices a regression."""

from pathlib import Path
from unittest.mock import MagicMock, call

import pytest
from rich.console import Console
from typer.testing import CliRunner

import kvorum
from benchmarks.__main__ import app_of
from benchmarks.everyday import comparison
from benchmarks.requests import flushed_nodes
from tests.support.requirements import requires

PACKAGE = Path(kvorum.__file__).parent


@requires("linux")
@pytest.mark.timeout(600)
def test_everyday_benchmark_measures_the_selected_steps_with_both_builds():
    plan = comparison.Plan(PACKAGE, PACKAGE, rounds=1, records=500, only=("export", "refill"))

    export, refill = comparison.measure(plan, Console(quiet=True))

    assert export["old_cpu_s"] > 0 < export["new_cpu_s"]
    assert refill["wall_ratio"] > 0 < refill["p99_ratio"]
    assert refill["new_failed"] == 0


@pytest.mark.parametrize(
    ("old", "new", "regressions"),
    [
        ({}, {"wall_s": 1.4, "cpu_s": 0.2}, 0),
        ({}, {"wall_s": 2}, 1),
        ({}, {"cpu_s": 2}, 1),
        ({"cpu_s": 0.01}, {"cpu_s": 0.03}, 0),
        ({}, {"failed": 1}, 1),
    ],
)
def test_check_fails_if_a_step_costs_much_more_or_fails_requests(old, new, regressions):
    usual = {"wall_s": 1, "cpu_s": 1}
    row = comparison.summarize("join", [usual | old], [usual | new])
    assert len(list(comparison.regressions([row]))) == regressions


def test_directory_without_kvorum_and_unknown_step_are_rejected(tmp_path):
    for options in ([tmp_path], [PACKAGE.parent, "--only", "join", "--only", "jion"]):
        result = CliRunner().invoke(app_of("everyday"), ["--baseline", *map(str, options)])
        assert result.exit_code == 2


def test_instructions_are_counted_with_flushed_lmdb_files_and_while_idle(tmp_path):
    """A mock takes the place of valgrind, which the tests do not install."""
    nodes, profiler = flushed_nodes.FlushedNodes(tmp_path, records=1), MagicMock()
    case = flushed_nodes.Case("get", "lww", "large keys", flushed_nodes.LOW_RATE)

    nodes.run(case, profiler)

    assert profiler.profile.call_args_list == [call(case.name), call(f"idle after {case.name}")]
    for process in nodes._world.running:
        engine = process.store.buffer.engine
        assert engine.capabilities.name == "lmdb"
        assert engine.stats().records > 4 * flushed_nodes.USED_RECORDS
        engine.close()
