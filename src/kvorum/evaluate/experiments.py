"""The list of experiments, by section of the Dynamo paper, and the function that runs them."""

from collections.abc import Callable, Collection, Iterator
from typing import Final

from kvorum.client.sync_client import Client
from kvorum.evaluate.daily_cycle import evaluate_daily_cycle
from kvorum.evaluate.divergent_versions import evaluate_versions
from kvorum.evaluate.latency import (
    NODES,
    Progress,
    evaluate_buffer,
    evaluate_coordination,
    evaluate_day,
)
from kvorum.evaluate.load_balance import evaluate_load_balance, evaluate_strategies
from kvorum.evaluate.report import Section
from kvorum.evaluate.scalability import DEFAULT_NODES_MAX, evaluate_growth
from kvorum.local.child_processes import LocalCluster
from kvorum.model.tables import DEFAULT_TABLE
from kvorum.server.disk.engine_registry import development_engine
from kvorum.testing.processes import running

MEASURED: Final[dict[str, tuple[Callable[[list[str], float, Progress], Section], ...]]] = {
    "6.1": (evaluate_day, evaluate_buffer),
    "6.4": (evaluate_coordination,),
}
SIMULATED: Final[dict[str, tuple[Callable[[int, float], Section], ...]]] = {
    "6.2": (evaluate_load_balance, evaluate_strategies),
    "6.3": (evaluate_versions,),
    "autoscaling": (evaluate_daily_cycle,),
}
GROWTH: Final = "growth"
NAMES: Final = tuple(sorted([*MEASURED, *SIMULATED, GROWTH]))


def run_experiments(
    names: Collection[str] = NAMES,
    seed: int = 1,
    effort: float = 1.0,
    nodes: int = DEFAULT_NODES_MAX,
    regions: int = 1,
    on_progress: Callable[[str], None] = lambda _: None,
    on_load_progress: Progress = lambda _: None,
) -> Iterator[Section]:
    """Run the named experiments, and yield each result as soon as it is ready.

    ``effort`` scales the duration of the experiments. In the ``GROWTH`` experiment, the largest
    cluster has ``nodes`` nodes in each of ``regions`` regions, and ``on_progress`` receives
    progress messages. ``on_load_progress`` receives those of the experiments on real nodes.
    """
    measured = [
        experiment
        for name, experiments in MEASURED.items()
        if name in names
        for experiment in experiments
    ]
    if measured:
        with running(LocalCluster, NODES, development_engine()) as cluster:
            with Client(cluster.addresses) as client:
                # In the paper, fallback nodes count toward the quorum of a read too.
                client.set_table(DEFAULT_TABLE, sloppy_reads=True)
            for measure in measured:
                yield measure(cluster.addresses, effort, on_load_progress)
    for name, experiments in SIMULATED.items():
        if name in names:
            for simulate in experiments:
                yield simulate(seed, effort)
    if GROWTH in names:
        yield from evaluate_growth(seed, effort, nodes, regions, on_progress)
