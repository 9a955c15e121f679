"""Measure single components in nanoseconds per call, as the median of several runs.

Use this to see the effect of a change that is too small for the macro benchmark to detect. Each
result includes the overhead of the calling loop, about 20 to 40 ns.
"""

import statistics
import time
from pathlib import Path
from typing import Annotated, Any, Final

import typer
from rich.console import Console
from rich.table import Table

from benchmarks.harness import micro_cases
from benchmarks.harness.micro_case import Case, Repeat
from benchmarks.harness.options import Results, Seconds, require_some
from benchmarks.harness.results import RESULTS, append, commit, machine
from benchmarks.requests import coordination

DEFAULT_SECONDS: Final = 0.5
RUNS: Final = 7
FIRST_CALLS: Final = 64
CASES: Final = [
    value
    for module in (micro_cases, coordination)
    for value in vars(module).values()
    if isinstance(value, Case)
]


def measure(case: Case, seconds: float) -> dict[str, Any]:
    """Time ``case`` for about ``seconds``, in runs of equal length."""
    with case.prepare() as repeat:
        calls = FIRST_CALLS
        elapsed = _timed(repeat, calls)
        while elapsed < seconds / RUNS / 4:
            calls *= 2
            elapsed = _timed(repeat, calls)
        calls = max(1, int(calls * seconds / RUNS / elapsed))
        samples = sorted(_timed(repeat, calls) / calls / case.entries for _ in range(RUNS))
    return {
        "component": case.component,
        "case": case.name,
        "ns_per_call": round(statistics.median(samples) * 1e9, 1),
        "ns_fastest": round(samples[0] * 1e9, 1),
        "calls": calls * RUNS * case.entries,
    }


def _timed(repeat: Repeat, calls: int) -> float:
    start = time.perf_counter()
    repeat(calls)
    return time.perf_counter() - start


def chosen(only: tuple[str, ...]) -> list[Case]:
    """Return the cases whose names contain every word in ``only``."""
    return [case for case in CASES if all(word in f"{case.component} {case.name}" for word in only)]


def run(seconds: float, only: tuple[str, ...], console: Console, results: Path | None) -> None:
    """Measure the cases that ``only`` selects, and print and save the results."""
    rows = [measure(case, seconds) for case in chosen(only)]
    console.print(f"kvorum {commit()} on {machine()['processor']}, {machine()['python']}")
    table = Table("component", "case", title="Nanoseconds per call")
    table.add_column("median", justify="right")
    table.add_column("fastest", justify="right")
    for row in rows:
        table.add_row(
            row["component"],
            row["case"],
            f"{row['ns_per_call']:,.0f}",
            f"{row['ns_fastest']:,.0f}",
        )
    console.print(table)
    if results is not None:
        append("micro", rows, results)


def command(
    seconds: Seconds = DEFAULT_SECONDS,
    only: Annotated[
        list[str] | None,
        typer.Option(
            help="Select cases whose name contains this text. If repeated, all must match."
        ),
    ] = None,
    results: Results = RESULTS,
) -> None:
    """Measure single components, in nanoseconds per call."""
    words = tuple(only or ())
    require_some(chosen(words), words)
    run(seconds, words, Console(), results)
