"""Measure the CPU time of each feature through each interface, and rank the largest gaps.

Each group gets three new nodes from ``kvorum up``, with the default settings. A row
is the CPU time for one call, record or megabyte, in the client and in all servers,
in the median of three rounds. Bulk jobs and calls of over 0.4 s are measured once.
A row includes the background work that follows at once. It leaves out the CPU time
of idle servers, and usually the later flush of its writes. Each row has a reference
from the same run:

Redis        The equivalent job on a primary with two replicas, which syncs its log
             before it responds. Each write waits for one replica.
floor        Work that the job cannot avoid, such as starting Python.
Any other    The same work on kvorum, through a faster interface or on a small input.

The ratio counts the client and the servers together. Where the client is not kvorum's
(HTTP and DynamoDB), it counts only the servers, and is marked with "s".

The benchmark needs Linux and redis-server. Use an idle machine. On a busy one, rows
of single calls vary by a factor of three, and bulk rows by a third. The exit code is
1 if a row failed, for example because an older build lacks its feature.
"""

import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Annotated, Final

import msgspec
import typer
from rich.console import Console

import kvorum
from benchmarks.harness.clusters import NODES
from benchmarks.harness.installations import running_build
from benchmarks.harness.options import Build, IsCompiled, Results, require_some
from benchmarks.harness.other_stores import redis_servers
from benchmarks.harness.progress import reporting
from benchmarks.harness.results import RESULTS, ROOT, append
from benchmarks.sweep.groups import GROUPS, WITH_REDIS
from benchmarks.sweep.plan import Plan
from benchmarks.sweep.rows import HEADING, Row, builds_of, changes, read_rows, summary

QUICK_RECORDS: Final = 200
# Redis would rewrite its log in a child process, in the middle of some later row.
NO_REWRITES: Final = ("--auto-aof-rewrite-percentage", "0")


def _selection(only: Sequence[str]) -> dict[str, tuple[str, ...]]:
    """Return the selected groups, each with the texts of which a row's name must contain one."""
    chosen = [one.partition("/") for one in only or GROUPS]
    if unknown := [group for group, _, _ in chosen if group not in GROUPS]:
        raise typer.BadParameter(f"there is no group {unknown[0]!r}", param_hint="--only")
    texts = {name: tuple(text for group, _, text in chosen if group == name) for name in GROUPS}
    return {name: some for name, some in texts.items() if some}


def _saved(file: Path, option: str) -> list[Row]:
    try:
        return read_rows(file)
    except (OSError, msgspec.DecodeError) as error:
        message = f"{file} cannot be read as the output of --json: {error}"
        raise typer.BadParameter(message, param_hint=option) from None


def _run_worker(plan: Plan, on_row: Callable[[Row], None]) -> bool:
    """Measure one group in a child process. Return whether all its rows succeeded."""
    with ExitStack() as stack:
        if plan.group in WITH_REDIS:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kvorum-bench-")))
            servers = redis_servers(None, folder, NODES - 1, "always", NO_REWRITES)
            ports, pids, _ = stack.enter_context(servers)
            plan = msgspec.structs.replace(plan, redis_port=ports[0], redis_pids=tuple(pids))
        program = [sys.executable, "-m", "benchmarks.sweep.worker", msgspec.json.encode(plan)]
        worker = stack.enter_context(subprocess.Popen(program, cwd=ROOT, stdout=subprocess.PIPE))
        assert worker.stdout is not None
        for line in worker.stdout:
            on_row(msgspec.json.decode(line, type=Row))
    return worker.returncode == 0


def _run_workers(plans: Sequence[Plan], on_row: Callable[[Row], None]) -> list[str]:
    """Measure the groups one after the other, and return those in which a row failed."""
    if any(plan.group in WITH_REDIS for plan in plans) and not shutil.which("redis-server"):
        raise typer.BadParameter("redis-server is not on the PATH. Install it, or use --only")
    console, failed, began = Console(stderr=True), [], time.monotonic()
    for number, plan in enumerate(plans, 1):
        title = f"{plan.group}, group {number} of {len(plans)}"
        with reporting(console, title) as progress:
            if not _run_worker(plan, on_row):
                failed.append(plan.group)
        times = f"took {progress.seconds:.0f} s, {time.monotonic() - began:.0f} s in all"
        console.print(f"  {title}: {times}", style="dim")
    return failed


def command(
    only: Annotated[
        list[str] | None,
        typer.Option(
            metavar="GROUP[/TEXT]",
            help=f"Select a group ({', '.join(GROUPS)}), or those of its rows whose names "
            "contain TEXT. Repeatable.",
        ),
    ] = None,
    as_json: Annotated[
        bool,
        typer.Option("--json", help="Print rows as JSON Lines, and the summary on standard error."),
    ] = False,
    load: Annotated[
        Path | None, typer.Option(help="Show a saved output of --json, and measure nothing.")
    ] = None,
    against: Annotated[
        Path | None, typer.Option(help="Compare the rows with a saved output of --json.")
    ] = None,
    is_compiled: IsCompiled = False,
    build: Build = None,
    seconds: Annotated[float, typer.Option(min=0, help="CPU time for each repeated job.")] = 0.2,
    records: Annotated[
        int, typer.Option(min=QUICK_RECORDS, help="Size of the large tables and files.")
    ] = 20_000,
    is_quick: Annotated[
        bool,
        typer.Option("--quick", help="Only check that the jobs run. The figures mean nothing."),
    ] = False,
    port: Annotated[int, typer.Option(help="The first of 100 free ports on loopback.")] = 17_400,
    results: Results = RESULTS,
) -> None:
    """Measure every feature through every interface, each relative to a reference."""
    selection = _selection(only or ())
    baseline = _saved(against, "--against") if against else None
    rows: list[Row] = []
    failed: list[str] = []

    def show(row: Row) -> None:
        if not rows and not as_json:
            print(HEADING)
        rows.append(row)
        print(msgspec.json.encode(row).decode() if as_json else row, flush=True)

    if load:
        for row in _saved(load, "--load"):
            if any(text in row.name for text in selection.get(row.group, ())):
                show(row)
    else:
        size = QUICK_RECORDS if is_quick else records
        plans = [Plan(*chosen, seconds, size, port, is_quick) for chosen in selection.items()]
        imported = None if is_compiled else Path(kvorum.__file__).parent
        with running_build(build or imported, is_compiled):
            failed = _run_workers(plans, show)
        if not is_quick:
            append("sweep", [msgspec.structs.asdict(row) for row in rows], results)
    if rows:
        lines = ["", builds_of(rows), *summary(rows)]
        lines += changes(rows, baseline) if baseline is not None else []
        print(*lines, sep="\n", file=sys.stderr if as_json else sys.stdout)
    if failed:
        print(f"Rows are missing, because jobs failed in: {', '.join(failed)}", file=sys.stderr)
        raise typer.Exit(1)
    require_some(rows, only or GROUPS)
