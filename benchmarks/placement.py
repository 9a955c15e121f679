"""Measure how much data moves while a cluster grows, and how well balanced the result is.

Members join one at a time, and each rebalancing starts from the previous placement. Only the CPU
time of the largest plan depends on the machine. The benchmark also compares the balance with that
of the Dynamo paper's partitioning strategies.

Efficiency is the mean load of the nodes divided by the highest load.
"""

import time
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated, Any, Final, NamedTuple

import typer
from rich.console import Console

from benchmarks.harness.options import Results
from benchmarks.harness.results import RESULTS, append, show
from kvorum.evaluate import partitioning_strategies
from kvorum.model.cluster.topology import Member
from kvorum.model.placement.rebalance import PartitionPlacement, least_moves, rebalance
from kvorum.model.placement.report import evaluate_placement
from kvorum.model.placement.validate import check_plan

N: Final = 3
# zones and weights, assigned round-robin
SHAPES: Final[dict[str, tuple[Sequence[str], Sequence[int]]]] = {
    "equal": (("",), (1,)),
    "weights 1 2 4": (("",), (1, 2, 4)),
    "3 zones": (("x", "y", "z"), (1,)),
    "4 zones, weights 1 2 4": (("w", "x", "y", "z"), (1, 2, 4)),
}


class Plan(NamedTuple):
    """The parameters of the benchmark."""

    # The cluster sizes to report. The cluster grows from 3 members to the last size.
    counts: tuple[int, ...] = (4, 5, 10, 30, 100)
    partitions: int = 1024
    large: tuple[int, int] = (1000, 16_384)  # members and partitions of the largest plan
    ways: partitioning_strategies.ComparisonSizes = partitioning_strategies.ComparisonSizes()


def some_members(count: int, zones: Sequence[str], weights: Sequence[int]) -> list[Member]:
    return [
        Member(
            index + 1,
            f"m{index}",
            "",
            index,
            zones[index % len(zones)],
            weights[index % len(weights)],
        )
        for index in range(count)
    ]


def moved(before: Sequence[PartitionPlacement], after: Sequence[PartitionPlacement]) -> int:
    """Return the number of partition replicas that move to a new owner."""
    return sum(
        len([owner for owner in new.owners if owner not in old.owners])
        for old, new in zip(before, after, strict=True)
    )


def grow(name: str, plan: Plan) -> list[dict[str, Any]]:
    """Return a row for each cluster size, with the number of moves since the previous row."""
    zones, weights = SHAPES[name]
    present = rebalance(
        some_members(N, zones, weights), N, [PartitionPlacement(())] * plan.partitions
    )
    rows = []
    moves = least = 0
    for count in range(N + 1, plan.counts[-1] + 1):
        members = some_members(count, zones, weights)
        planned = rebalance(members, N, present)
        assert not check_plan(members, N, present, planned)
        moves += moved(present, planned)
        least += least_moves(members, N, present)
        present = planned
        if count in plan.counts:
            report = evaluate_placement(members, present, N)
            rows.append(
                {
                    "figure": "growth",
                    "shape": name,
                    "members": count,
                    "copies_moved": moves,
                    "least_possible": least,
                    "balance": report.efficiency,
                    "balance_after_loss": report.after_loss,
                }
            )
            moves = least = 0
    return rows


def join_large(members: int, partitions: int) -> dict[str, Any]:
    """Plan one join into a large cluster."""
    present = rebalance(
        some_members(members - 1, ("",), (1,)), N, [PartitionPlacement(())] * partitions
    )
    cpu = time.process_time()
    planned = rebalance(some_members(members, ("",), (1,)), N, present)
    cpu = time.process_time() - cpu
    return {
        "figure": "large",
        "members": members,
        "partitions": partitions,
        "copies_moved": moved(present, planned),
        "cpu_seconds": cpu,
    }


def run(
    plan: Plan, console: Console, results: Path, picture: Path | None = None
) -> list[dict[str, Any]]:
    """Run the benchmark, print and save the results, and return them.

    The chart of the partitioning strategies goes to ``picture``, or by default into ``results``.
    """
    growth = [row for name in SHAPES for row in grow(name, plan)]
    large = [join_large(*plan.large)]
    show("growth", growth, console)
    show("one join into a large cluster", large, console)
    strategy_rows = partitioning_strategies.measure(plan.ways)
    show(partitioning_strategies.FIGURE, strategy_rows, console)
    append("placement", growth + large + strategy_rows, results)
    (picture or results / "placement.svg").write_text(
        partitioning_strategies.picture(strategy_rows)
    )
    return growth + large + strategy_rows


def command(
    partitions: Annotated[int, typer.Option(min=1, help="Number of partitions.")] = 1024,
    picture: Annotated[
        Path | None, typer.Option(help="SVG file for a chart of the partitioning strategies.")
    ] = None,
    results: Results = RESULTS,
) -> None:
    """Measure data movement and balance in a growing cluster, and the paper's strategies."""
    run(Plan(partitions=partitions), Console(), results, picture)
