"""Measure how jobs and a steady client delay each other, and compare that with an earlier build.

Each build has three LMDB nodes, which are filled and flushed once. Every round runs the
jobs twice: without clients, and beside 500 gets and puts a second. The commands ``backup`` and
``export`` compete with the nodes for the cores. They therefore run a second time with the
scheduling policy ``SCHED_IDLE``, which leaves the delay that the nodes themselves cause.
"""

import os
import shutil
import signal
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Annotated, Any, Final, NamedTuple

import typer
from rich.console import Console

import kvorum
from benchmarks.everyday.servers import NAMES, SMALL_FLUSH_BYTES
from benchmarks.everyday.session import HOST, Session, StepFailed
from benchmarks.harness.options import BASELINE, Build, Records, Results, Rounds, require_some
from benchmarks.harness.results import RESULTS, append, show
from benchmarks.harness.stalls import showing_stalls
from benchmarks.latency.clients import FAILED, VALUE
from benchmarks.latency.tail_latency import client_program
from scripts import compiled

FIGURE: Final = "Jobs beside a steady client"
TABLE: Final = "ordinary"
MOVES: Final = ("refill", "join", "leave")
JOBS: Final = ("backup", "backup_nodes_only", "export", "export_nodes_only", *MOVES, "freeze")
POLL_SECONDS: Final = 0.15


class Plan(NamedTuple):
    """The directories with the builds' packages, by name, and the parameters."""

    builds: dict[str, Path]
    jobs: tuple[str, ...] = JOBS
    rounds: int = 5
    records: int = 100_000
    rate: int = 500
    rest_seconds: float = 3.0


class Jobs:
    """A cluster of one build. Each name in ``JOBS`` is a method."""

    def __init__(self, session: Session, plan: Plan) -> None:
        self.session, self._plan = session, plan
        self.began = 0.0  # A job that needs preparation moves this time forward.
        addresses = zip(NAMES, session.addresses.split(","), strict=False)
        session.run("init", "topology.json", *(f"--node={name}={at}" for name, at in addresses))
        self._start("abc", KVORUM_FLUSH_BYTES=str(SMALL_FLUSH_BYTES))
        session.wait_until_healthy()
        with kvorum.connect(session.addresses, timeout_seconds=60) as client:
            client.create_table(TABLE, resolution="lww")
            records = {f"key {number}": VALUE for number in range(plan.records)}
            client.table(TABLE).put_many(records, retry=True)
        session.stop(*"abc")
        self._start("abc")
        session.wait_until_healthy()

    def _start(self, names: str, **variables: str) -> None:
        session = self.session
        for name in names:
            origin = ["--topology", "topology.json"]
            if name == "d":
                origin = ["--join", session.addresses, "--listen", f"{HOST}:{session.port + 3}"]
            session.start(name, "serve", "--name", name, "--data", name, *origin, **variables)
        for name in names:
            session.wait_for_port(session.port + NAMES.index(name))

    def _wait_until(self, is_done: Callable[[kvorum.Client], bool]) -> None:
        def poll() -> bool:
            with suppress(kvorum.KvorumError):  # A node that is starting may not respond yet.
                return is_done(client)
            return False

        with kvorum.connect(self.session.addresses) as client:
            self.session.wait_until(poll, POLL_SECONDS)

    def _wait_for_owners(self, count: int) -> None:
        def has_moved(client: kvorum.Client) -> bool:
            partitions = client.learn_topology().partitions
            owners = {owner for partition in partitions for owner in partition.owners}
            return len(owners) == count and not any(partition.others for partition in partitions)

        self._wait_until(has_moved)

    def _run(self, policy: int, *words: str) -> None:
        self.session.start("job", *words)
        process = self.session.process("job")
        os.sched_setscheduler(process.pid, policy, os.sched_param(0))
        if process.wait():
            raise StepFailed(f"kvorum {words[0]} has failed:\n{self.session.output('job')[-2000:]}")

    def rest(self) -> None:
        time.sleep(self._plan.rest_seconds)

    def backup(self, policy: int = os.SCHED_OTHER) -> None:
        self._run(policy, "backup", "backup")
        shutil.rmtree(self.session.folder / "backup")

    def backup_nodes_only(self) -> None:
        self.backup(os.SCHED_IDLE)

    def export(self, policy: int = os.SCHED_OTHER) -> None:
        self._run(policy, "export", "--table", TABLE, "export.jsonl")
        (self.session.folder / "export.jsonl").unlink()

    def export_nodes_only(self) -> None:
        self.export(os.SCHED_IDLE)

    def refill(self) -> None:
        def has_caught_up(client: kvorum.Client) -> bool:
            status = client.status("c")
            is_behind = status.partitions_behind or status.partitions_not_ready
            return bool(status.records) and not is_behind

        self.session.run("topology", "--write", "topology.json")
        self.session.process("c").kill()
        self.session.stop("c")
        shutil.rmtree(self.session.folder / "c")
        self._start("c")
        self.began = time.monotonic()
        self._wait_until(has_caught_up)

    def join(self) -> None:
        shutil.rmtree(self.session.folder / "d", ignore_errors=True)
        self._start("d")
        self.began = time.monotonic()
        self._wait_for_owners(4)

    def leave(self) -> None:
        self._run(os.SCHED_OTHER, "leave", "d")
        self._wait_for_owners(3)
        self.session.process("d").wait()

    def freeze(self) -> None:
        process = self.session.process("c")
        process.send_signal(signal.SIGSTOP)
        try:
            time.sleep(self._plan.rest_seconds / 3)
        finally:
            process.send_signal(signal.SIGCONT)


def _run_jobs(jobs: Jobs, plan: Plan, has_client: bool) -> Iterator[tuple[str, dict[str, float]]]:
    """Run the jobs, and yield the figures of each."""
    names = ["rest", *plan.jobs] if has_client else [one for one in plan.jobs if one in MOVES]
    periods: dict[str, tuple[float, float]] = {}
    with ExitStack() as stack:
        if has_client:
            arguments = TABLE, jobs.session.addresses, plan.rate, plan.records
            samples = stack.enter_context(client_program("steady", *arguments))
        for name in names:
            time.sleep(plan.rest_seconds / 5)
            jobs.began = time.monotonic()
            getattr(jobs, name)()
            periods[name] = jobs.began, time.monotonic()
        time.sleep(plan.rest_seconds / 5)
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
            clusters[build] = Jobs(session, plan)
        for number in range(1, plan.rounds + 1):
            for build in list(clusters)[:: 1 if number % 2 else -1]:
                console.log(f"round {number} of {plan.rounds}: {build}")
                for has_client in (True, False) if set(MOVES) & set(plan.jobs) else (True,):
                    with showing_stalls(clusters[build].session.folder):
                        results = list(_run_jobs(clusters[build], plan, has_client))
                    for job, figures in results:
                        for column, value in figures.items():
                            samples[job, build][column].append(value)
    return [
        summarize(job, build, samples[job, build], samples["rest", build])
        for job in ("rest", *plan.jobs)
        for build in plan.builds
    ]


def summarize(
    job: str, build: str, own: dict[str, list[float]], rest: dict[str, list[float]]
) -> dict[str, Any]:
    """Return the medians, and the medians of the ratios within each round."""

    def ratio(values: list[float], references: list[float]) -> float | str:
        ratios = [value / other for value, other in zip(values, references, strict=False)]
        return median(ratios) if ratios else ""

    row: dict[str, Any] = {"figure": FIGURE, "job": job, "build": build}
    for column in ("alone_s", "seconds", "p50_ms", "p99_ms", "max_ms"):
        row[column] = median(own[column]) if own[column] else ""
    return row | {
        "seconds_to_alone": ratio(own["seconds"], own["alone_s"]),
        "p99_to_rest": ratio(own["p99_ms"], rest["p99_ms"]),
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
        typer.Option(help="Add the jobs with this text, such as refill or backup. Repeatable."),
    ] = None,
    results: Results = RESULTS,
) -> None:
    """Measure the duration of backups and moves, and the latency of a client beside them."""
    for text in only or ():
        require_some([job for job in JOBS if text in job], [text])
    jobs = tuple(job for job in JOBS if any(text in job for text in only or [""]))
    if ("join" in jobs) != ("leave" in jobs):
        raise typer.BadParameter("select join and leave together", param_hint="--only")
    builds = {"baseline": baseline.parent} if baseline else {}
    builds["new"] = build.parent if build else compiled.folder()
    run(Plan(builds, jobs, rounds, records), Console(), results)
