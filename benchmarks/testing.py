"""Measure how long pytest takes for application tests that each use a simulated cluster."""

import subprocess
import sys
import tempfile
import time
from pathlib import Path
from resource import RUSAGE_CHILDREN, getrusage
from typing import Annotated, Any, Final

import typer
from rich.console import Console

from benchmarks.harness.options import Results
from benchmarks.harness.results import RESULTS, append, show

FIGURE: Final = "Tests that each use a simulated cluster"
# The example from docs/testing.md: four nodes, a network partition, writes on both sides, and
# healing.
TEST: Final = """
import kvorum
import pytest


def add(client, item):
    carts = client.table("default", values=kvorum.JSON)
    carts.update("alice", lambda found: sorted({item}.union(*found)))


@pytest.mark.kvorum(nodes=4)
@pytest.mark.parametrize("number", range(%d))
def test_nothing_is_lost(kvorum_cluster, number):
    left, right = kvorum_cluster.client("a"), kvorum_cluster.client("c")
    add(left, "book")
    kvorum_cluster.partition("ab", "cd")
    add(left, "pen")
    add(right, "lamp")
    kvorum_cluster.heal()
    found = right.table("default", values=kvorum.JSON).get("alice").values
    assert set().union(*found) == {"book", "lamp", "pen"}
"""


def run(tests: int, processes: int, console: Console, results: Path) -> list[dict[str, Any]]:
    """Run the tests once, print and save their run time, and return it as a result row."""
    with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as folder:
        Path(folder, "test_cart.py").write_text(TEST % tests)
        before, start = getrusage(RUSAGE_CHILDREN), time.monotonic()
        command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider"]
        subprocess.run([*command, f"-n{processes}"], cwd=folder, check=True)
        seconds, after = time.monotonic() - start, getrusage(RUSAGE_CHILDREN)
    cpu = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
    row = {
        "figure": FIGURE,
        "tests": tests,
        "processes": processes,
        "seconds": seconds,
        "cpu_seconds": cpu,
    }
    show(FIGURE, [row], console)
    append("testing", [row], results)
    return [row]


def command(
    tests: Annotated[int, typer.Option(min=1, help="Number of tests, each with four nodes.")] = 100,
    processes: Annotated[int, typer.Option(min=1, help="Number of pytest worker processes.")] = 2,
    results: Results = RESULTS,
) -> None:
    """Measure the run time of application tests that each use a simulated cluster."""
    run(tests, processes, Console(), results)
