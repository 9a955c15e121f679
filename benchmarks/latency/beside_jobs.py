"""Measure how jobs and a steady client delay each other, and compare that with an earlier build.

Each build has three LMDB nodes, which are filled and flushed once. Every round runs the
jobs twice: without clients, and beside 500 gets and puts a second. The commands ``backup`` and
``export`` compete with the nodes for the cores. They therefore run a second time with the
scheduling policy ``SCHED_IDLE``, which leaves the delay that the nodes themselves cause.

The jobs are a backup, an export, a refill, a catch-up, a join, a leave, a drop, mass expiry and a
new index.
"""

from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Annotated, Any, Final, NamedTuple

import typer
from rich.console import Console

from benchmarks.everyday.session import Session
from benchmarks.harness.options import BASELINE, Build, Records, Results, Rounds
from benchmarks.harness.results import RESULTS, append, show
from benchmarks.harness.stalls import showing_stalls
from benchmarks.latency.clients import FAILED
from benchmarks.latency.jobs import TABLE, Jobs, select_jobs
from benchmarks.latency.tail_latency import client_program
from scripts import compiled

FIGURE: Final = "Jobs beside a steady client"
JOBS: Final = (
    "expiry", "backup", "backup_nodes_only", "export", "export_nodes_only", "catch_up", "refill",
    "join", "leave", "drop", "index", "freeze",
)  # fmt: skip
# The jobs that also run without the client.
ALONE: Final = tuple(job for job in JOBS if job != "freeze" and not job.endswith("_nodes_only"))


class Plan(NamedTuple):
    """The directories with the builds' packages, by name, and the parameters."""

    builds: dict[str, Path]
    jobs: tuple[str, ...] = JOBS
    rounds: int = 5
    records: int = 100_000
    rate: int = 500
    rest_seconds: float = 3.0


def _run_jobs(jobs: Jobs, plan: Plan, has_client: bool) -> Iterator[tuple[str, dict[str, float]]]:
    """Run the jobs, and yield the figures of each."""
    names = ["rest", *plan.jobs] if has_client else [one for one in plan.jobs if one in ALONE]
    jobs.prepare(names)
    with ExitStack() as stack:
        if has_client:
            arguments = TABLE, jobs.session.addresses, plan.rate, plan.records
            samples = stack.enter_context(client_program("steady", *arguments))
        periods = jobs.run(names)
    for name, (began, ended) in periods.items():
        if not has_client:
            yield name, {"alone_s": ended - began}
            continue
        latencies = [latency for due, latency in samples[0] if began <= due < ended]
        served = sorted(1000 * latency for latency in latencies if latency != FAILED)
        yield name, {
            "seconds": ended - began,
            "p50_ms": served[len(served) // 2],
            "p99_ms": served[len(served) * 99 // 100],
            "max_ms": served[-1],
            "failed": len(latencies) - len(served),
        }  # fmt: skip


def measure(plan: Plan, console: Console) -> list[dict[str, Any]]:
    """Return one row of medians for each job and build."""
    samples: dict[tuple[str, str], dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    with ExitStack() as stack:
        clusters = {}
        for build, source in plan.builds.items():
            folder = Path(stack.enter_context(TemporaryDirectory(prefix="kvorum-bench-")))
            session = stack.enter_context(closing(Session(folder, plan.records, source)))
            clusters[build] = Jobs(session, plan.rest_seconds)
        for number in range(1, plan.rounds + 1):
            for build in list(clusters)[:: 1 if number % 2 else -1]:
                console.log(f"round {number} of {plan.rounds}: {build}")
                for has_client in (True, False) if set(ALONE) & set(plan.jobs) else (True,):
                    with showing_stalls(clusters[build].session.folder):
                        results = list(_run_jobs(clusters[build], plan, has_client))
                    for job, figures in results:
                        for column, value in figures.items():
                            samples[job, build][column].append(value)
    return [summarize(job, build, samples) for job in ("rest", *plan.jobs) for build in plan.builds]


def summarize(
    job: str, build: str, samples: dict[tuple[str, str], dict[str, list[float]]]
) -> dict[str, Any]:
    """Return the medians, and the medians of the ratios within each round."""
    own, rest = samples[job, build], samples["rest", build]
    baseline = samples[job, "baseline"] if build == "new" else defaultdict(list)

    def ratio(values: list[float], references: list[float]) -> float | str:
        ratios = [value / other for value, other in zip(values, references, strict=False)]
        return median(ratios) if ratios else ""

    row: dict[str, Any] = {"figure": FIGURE, "job": job, "build": build}
    for column in ("alone_s", "seconds", "p50_ms", "p99_ms", "max_ms"):
        row[column] = median(own[column]) if own[column] else ""
    return row | {
        "seconds_to_alone": ratio(own["seconds"], own["alone_s"]),
        "p99_to_rest": ratio(own["p99_ms"], rest["p99_ms"]),
        "alone_to_baseline": ratio(own["alone_s"], baseline["alone_s"]),
        "seconds_to_baseline": ratio(own["seconds"], baseline["seconds"]),
        "p99_to_baseline": ratio(own["p99_ms"], baseline["p99_ms"]),
        "failed": sum(own["failed"]),
    }


def run(plan: Plan, console: Console, results: Path) -> list[dict[str, Any]]:
    """Run the benchmark, print and save the results, and return them."""
    rows = measure(plan, console)
    show(FIGURE, rows, console)
    append("beside-jobs", rows, results)
    return rows


def command(
    baseline: Annotated[Path | None, BASELINE] = None,
    build: Build = None,
    rounds: Rounds = 5,
    records: Records = 100_000,
    only: Annotated[
        list[str] | None,
        typer.Option(help="Add the jobs with this text, such as refill or rest. Repeatable."),
    ] = None,
    rest_seconds: Annotated[
        float, typer.Option(min=1, help="Duration of the measurement without a job.")
    ] = 3.0,
    results: Results = RESULTS,
) -> None:
    """Measure the duration of jobs, and the latency of a client beside them."""
    jobs = select_jobs(("rest", *JOBS), only)
    builds = {"baseline": baseline.parent} if baseline else {}
    builds["new"] = build.parent if build else compiled.folder()
    plan = Plan(builds, tuple(job for job in jobs if job != "rest"), rounds, records)
    run(plan._replace(rest_seconds=rest_seconds), Console(), results)
