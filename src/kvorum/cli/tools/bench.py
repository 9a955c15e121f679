"""The ``kvorum bench`` command, which measures a cluster's throughput and latency under load."""

from collections import Counter
from contextlib import suppress
from typing import Annotated, Final, Literal

from kvorum.cli.framework.common_options import (
    DEFAULT_NODES,
    Durability,
    Nodes,
    TableName,
    connect_to,
    table_named,
)
from kvorum.cli.framework.output import out, printed_warnings
from kvorum.errors import SettingsInvalid, UnknownTable
from kvorum.local.load_generator import Histogram, Load, Measured, merge_histograms
from kvorum.local.load_processes import run_load

TABLE: Final = "bench"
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
            show(
                load,
                run_load(load, out.progress),
                durability or table_named(client, table).durability,
            )
        finally:
            if is_new_table and not keep:
                with suppress(UnknownTable):  # The table does not exist if its creation failed.
                    client.drop_table(table)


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
