"""Compare one cluster of many nodes with independent clusters of three, under the same load.

Both sides have the same number of LMDB nodes, partitions, keys and requests in flight (32 for each
node), and share all cores with the load generators. The large cluster has three zones, like three
machines with several nodes each. The ratio of the nodes' CPU time for each request is the price of
being one cluster. Native requests go to the key's first owner, as kvorum's client sends them, and
PutItem goes to any node.

Nodes that share a core wait for it, and then find several requests at once. Batches are therefore
larger than with a core for each node, on both sides. The benchmark needs gcc and wrk.

With --explain, it divides the CPU time of a put among the kinds of work, on both sides and in
control experiments that each change one factor.
"""

import statistics
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Annotated, Any, Final

import typer
from rich.console import Console

from benchmarks.harness.clusters import NODES
from benchmarks.harness.installations import running_build
from benchmarks.harness.options import Build, IsCompiled, Results, Rounds, require_some
from benchmarks.harness.results import RESULTS, append, show
from benchmarks.requests.many_nodes import accounting
from benchmarks.requests.many_nodes.profile import perf_problem
from benchmarks.requests.many_nodes.sides import LOADS, WARM_SECONDS, Plan, Side

FIGURE: Final = "One cluster, relative to independent clusters of three nodes"


def run(plan: Plan, console: Console, results: Path) -> list[dict[str, Any]]:
    """Run the benchmark, print and save the results, and return them."""
    rows = []
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kvorum-bench-")))
        one, many = (Side(stack, plan, count, folder) for count in (1, plan.groups))
        for load in plan.loads:
            for side in (one, many):  # Open the connections between nodes, and write the keys.
                side.measure("put" if load == "get" else load, WARM_SECONDS)
            rounds = []
            for number in range(plan.rounds):
                console.log(f"{load}: round {number + 1} of {plan.rounds}")
                order = (many, one) if number % 2 else (one, many)
                sample = {side: side.measure(load, plan.seconds) for side in order}
                rounds.append((sample[one], sample[many]))
            rows.append(_row(load, plan, rounds))
    show(FIGURE, rows, console)
    append("many_nodes", rows, results)
    return rows


def _row(
    load: str, plan: Plan, rounds: list[tuple[tuple[float, float], tuple[float, float]]]
) -> dict[str, Any]:
    ratios = [one[0] / many[0] for one, many in rounds]
    return {
        "figure": FIGURE,
        "load": load,
        "nodes": NODES * plan.groups,
        "one_cluster_us": statistics.median(one[0] for one, _ in rounds),
        "independent_us": statistics.median(many[0] for _, many in rounds),
        "one_cluster_per_second": round(statistics.median(one[1] for one, _ in rounds)),
        "ratio": statistics.median(ratios),
        "lowest": min(ratios),
        "highest": max(ratios),
    }


def command(
    groups: Annotated[
        int, typer.Option(help="Number of clusters of three nodes: 2, 4 or 8.")
    ] = Plan().groups,
    seconds: Annotated[int, typer.Option(min=1, help="Duration of each measurement.")] = 3,
    rounds: Rounds = 3,
    only: Annotated[
        list[str] | None, typer.Option(help=f"Select a load: {', '.join(LOADS)}. Repeatable.")
    ] = None,
    explain: Annotated[
        bool, typer.Option("--explain", help="Profile puts with perf instead. Needs root.")
    ] = False,
    is_compiled: IsCompiled = False,
    build: Build = None,
    results: Results = RESULTS,
) -> None:
    """Compare a cluster of 24 nodes with eight clusters of three, under the same total load."""
    if groups not in (2, 4, 8):
        raise typer.BadParameter("it must be 2, 4 or 8", param_hint="--groups")
    loads = tuple(load for load in LOADS if not only or load in only)
    require_some(loads, only or ())
    if explain:
        if not (is_compiled or build):
            raise typer.BadParameter("it needs --compiled or --build", param_hint="--explain")
        if problem := perf_problem():
            raise typer.BadParameter(problem, param_hint="--explain")
    with running_build(build, is_compiled):
        benchmark = accounting.run if explain else run
        benchmark(Plan(groups, seconds, rounds, loads), Console(), results)
