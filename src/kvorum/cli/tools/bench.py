"""The ``kvorum bench`` command, which measures a cluster's throughput and latency under load."""

import multiprocessing
import os
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from multiprocessing import resource_tracker
from multiprocessing.connection import Connection, wait
from multiprocessing.process import BaseProcess
from typing import Annotated, Any, Final, Literal

from kvorum.base.operating_system import IS_POSIX, interrupts_deferred
from kvorum.cli.framework.common_options import (
    DEFAULT_NODES,
    Durability,
    Nodes,
    TableName,
    connect_to,
    table_named,
)
from kvorum.cli.framework.output import out
from kvorum.cli.framework.read_warnings import printed_warnings
from kvorum.cli.tools.load_generator import Histogram, Load, Measured, generate, merge_histograms
from kvorum.errors import CommandFailed, SettingsInvalid, UnknownTable

TABLE: Final = "bench"
SAFE_PATH: Final = "PYTHONSAFEPATH"
PERCENTILES: Final = (50.0, 90.0, 99.0, 99.9)


def bench(
    keys: Annotated[int, "--keys N", "The number of distinct keys.", {"min": 1}] = 10_000,
    value_bytes: Annotated[int, "--value-bytes BYTES", "The size of each value.", {"min": 0}] = 100,
    read_share: Annotated[
        float,
        "--read-share SHARE",
        "The fraction of requests that are gets, from 0 to 1.",
        {"min": 0, "max": 1},
    ] = 0.5,
    distribution: Annotated[
        Literal["zipfian", "uniform"],
        "--distribution",
        "The distribution from which keys are chosen.",
    ] = "zipfian",
    connections: Annotated[
        int,
        "--connections N",
        "The number of clients in each process. Each client connects to every node.",
        {"min": 1},
    ] = 4,
    pipeline: Annotated[
        int, "--pipeline N", "The number of requests that each client keeps in flight.", {"min": 1}
    ] = 16,
    processes: Annotated[
        int, "--processes N", "The number of processes that generate load.", {"min": 1}
    ] = 1,
    seconds: Annotated[float, "--seconds SECONDS", "How long to measure.", {"min": 0.1}] = 10.0,
    table: TableName = TABLE,
    durability: Durability = None,
    keep: Annotated[bool, "--keep", f"Keep the table {TABLE} and its records afterwards."] = False,
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """Measure throughput and latency under a load of gets and puts.

    Every key is written once before the measurement starts. If the load generator uses nearly 100 %
    of a core per process, it is the bottleneck, so increase --processes.
    """
    slots = processes * connections * pipeline
    if slots > keys:
        raise SettingsInvalid(
            f"--keys must be at least {slots} (the number of concurrent requests), but is {keys}"
        )
    with connect_to(nodes) as client, printed_warnings():
        is_new_table = all(existing.name != table for existing in client.tables())
        addresses: str | list[str] = nodes
        # Use the addresses of the cluster's actual members, because some of the default addresses
        # may belong to another cluster.
        if nodes == DEFAULT_NODES:
            addresses = [member.address for member in client.runtime.local_topology.members]
        load = Load(
            addresses,
            table,
            keys,
            value_bytes,
            read_share,
            distribution,
            connections,
            pipeline,
            processes,
            seconds,
            durability,
        )
        try:
            if is_new_table:
                client.create_table(table, durability=durability)
            show(load, run_load(load), durability or table_named(client, table).durability)
        finally:
            if is_new_table and not keep:
                with suppress(UnknownTable):  # The table does not exist if its creation failed.
                    client.drop_table(table)


def run_load(load: Load) -> list[Measured]:
    """Run the load generator's processes with live progress, and return their measurements."""
    context = multiprocessing.get_context("spawn")
    started: list[tuple[BaseProcess, Connection]] = []
    try:
        for number in range(load.processes):
            parent_end: (
                Any  # Typed as Any because Windows uses a different class for the ends of a pipe.
            )
            parent_end, child_end = context.Pipe()
            process: BaseProcess = context.Process(
                target=generate, args=(load, number, child_end), daemon=True
            )
            with _quiet_start():
                process.start()
            child_end.close()
            started.append((process, parent_end))
        return _collect_results(load, [pipe for _, pipe in started])
    finally:
        for process, pipe in started:
            pipe.close()
            process.join(5)
            if process.is_alive():
                process.kill()
                process.join()


@contextmanager
def _quiet_start() -> Iterator[None]:
    """Block Ctrl-C while a child process starts. The child unblocks the signal once it is ready.

    Otherwise, a child that is interrupted during its imports would print a traceback. This function
    also keeps the child from importing modules from the current folder, as
    ``kvorum.base.build_info.started_by`` does.
    """
    safe_path = os.environ.get(SAFE_PATH, "")
    os.environ[SAFE_PATH] = "1"
    if IS_POSIX:
        # Start multiprocessing's resource tracker before blocking SIGINT, because starting the
        # tracker unblocks that signal.
        resource_tracker.ensure_running()
    try:
        with interrupts_deferred():
            yield
    finally:
        os.environ[SAFE_PATH] = safe_path  # Python treats an empty value as unset.


def _collect_results(load: Load, pipes: list[Connection]) -> list[Measured]:
    """Start the measurement when all processes are ready, show progress, and return the results."""
    results: list[Measured] = []
    waiting = list(pipes)
    ready = operations = errors = 0
    started_at = 0.0
    while waiting:
        readable = wait(waiting)
        for pipe in [pipe for pipe in waiting if pipe in readable]:
            try:
                message = pipe.recv()
            except EOFError:
                raise CommandFailed("a load generator process exited unexpectedly") from None
            if isinstance(message, str):
                raise CommandFailed(message)
            if isinstance(message, Measured):
                results.append(message)
                waiting.remove(pipe)
            elif message.phase == "run" and not started_at:
                ready += 1
            else:
                operations += message.operations
                errors += message.errors
        if ready == len(pipes) and not started_at:
            for pipe in pipes:
                pipe.send("go")
            started_at, operations = time.monotonic(), 0
        if not started_at:
            out.progress(f"{operations:,} of {load.keys:,} keys loaded")
            continue
        seconds = time.monotonic() - started_at
        out.progress(
            f"{seconds:.0f} of {load.seconds:g} s: "
            f"{operations / max(seconds, 0.001):,.0f} operations/s, {errors} errors"
        )
    return results


def show(load: Load, results: list[Measured], durability: str) -> None:
    gets = merge_histograms(result.gets for result in results)
    puts = merge_histograms(result.puts for result in results)
    errors = sum((result.errors for result in results), Counter[str]())
    seconds = max(result.seconds for result in results)
    cpu = sum(result.cpu_seconds for result in results) / seconds / load.processes
    operations = gets.total() + puts.total()
    rows = [("gets", gets), ("puts", puts)]
    out.json(
        {
            "load": {**load._asdict(), "durability": durability},
            "seconds": seconds,
            "operations_per_second": operations / seconds,
            **{name: _document(histogram, seconds) for name, histogram in rows},
            "errors": errors,
            "not_found": sum(result.not_found for result in results),
            "siblings": sum(result.siblings for result in results),
            "generator_cpu_share": cpu,
        }
    )
    out.table(
        ["", ">operations", ">per second", *[f">p{p:g} ms" for p in PERCENTILES], ">max ms"],
        [[name, *_row(histogram, seconds)] for name, histogram in rows],
    )
    failed = ", ".join(f"{count} {name}" for name, count in sorted(errors.items()))
    out.line(
        f"{operations / seconds:,.0f} operations/s over {seconds:.1f} s, durability "
        f"{durability}; errors: {failed or 'none'}; each load generator process used {cpu:.0%} "
        "of a core"
    )


def _row(histogram: Histogram, seconds: float) -> list[str]:
    count = histogram.total()
    if not count:
        return ["0", "0", *[""] * (len(PERCENTILES) + 1)]
    latencies = [histogram.percentile(percent) / 1000 for percent in (*PERCENTILES, 100)]
    return [f"{count:,}", f"{count / seconds:,.0f}", *[f"{latency:.2f}" for latency in latencies]]


def _document(histogram: Histogram, seconds: float) -> dict[str, float]:
    count = histogram.total()
    return {
        "operations": count,
        "per_second": count / seconds,
        **{f"p{p:g}_us": histogram.percentile(p) for p in PERCENTILES},
        "max_us": histogram.percentile(100),
    }
