"""Count how many versions a get returns (Dynamo paper, section 6.3).

Simulated people each change their own cart occasionally. Robots share one cart and change it
constantly. The paper found that such robots cause most divergent versions, and that people and
failures rarely do.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from kvorum.base.quantities import plural
from kvorum.evaluate.plot import Panel, draw, log_axis, low_axis
from kvorum.evaluate.report import SEED, Section, percent
from kvorum.evaluate.workload import ExperimentCluster, SimulatedUser, WorkloadStats

NODES: Final = 3
CLIENTS: Final = 4
PEOPLE: Final = 100
ROBOTS: Final = 3
PERSON_PAUSE: Final = 30.0  # The mean time between two changes by one simulated person, in seconds.
ROBOT_PAUSES: Final = (0.02, 0.06, 0.2, 0.6, 2.0)
# The seconds of virtual time to simulate for each of the tested pauses between a robot's writes.
SECONDS: Final = (8.0, 20.0, 60.0, 200.0, 400.0)
PAPER: Final = {1: "99.94 %", 2: "0.00057 %", 3: "0.00047 %", 4: "0.00009 %"}
WORDS: Final = ("", "one", "two", "three", "four")


def count_versions(seed: int, pause: float, seconds: float, carts: int = 1) -> Mapping[int, int]:
    """Run the shopping cart workload, and count the gets by how many versions they returned.

    The robots, which are automated clients that write constantly, share ``carts``.
    """
    cluster, stats = ExperimentCluster(NODES, seed), WorkloadStats()
    clients = [cluster.client() for _ in range(CLIENTS)]
    for number in range(PEOPLE):
        SimulatedUser(cluster, clients[number % CLIENTS], stats, [f"person {number}"], PERSON_PAUSE)
    for number in range(ROBOTS):
        SimulatedUser(
            cluster, clients[number % CLIENTS], stats, [f"robots {number % carts}"], pause
        )
    cluster.run(seconds)
    return stats.versions


def evaluate_versions(seed: int, effort: float) -> Section:
    counts_by_pause = [
        count_versions(seed, pause, seconds * effort)
        for pause, seconds in zip(ROBOT_PAUSES, SECONDS, strict=True)
    ]
    separate_carts = count_versions(seed, ROBOT_PAUSES[0], SECONDS[0] * effort, carts=ROBOTS)
    shown = (counts_by_pause[0], counts_by_pause[-1], separate_carts)
    rows = [
        (
            f"{WORDS[count] if count < len(WORDS) else count} {plural('version', count)}",
            *(percent(counts.get(count, 0), sum(counts.values())) for counts in shown),
            PAPER.get(count, ""),
        )
        for count in range(1, max(4, *counts_by_pause[0]) + 1)
    ]
    return Section(
        "6.3",
        "Divergent versions",
        SEED,
        f"{PEOPLE} people each change their own cart every {PERSON_PAUSE:.0f} s on average, and "
        f"{ROBOTS} robots change one shared cart. The table shows the share of gets that return "
        "each number of versions. The paper also found that robots cause most divergent versions.",
        rows,
        _picture(counts_by_pause),
        (
            "",
            f"Robots every {1000 * ROBOT_PAUSES[0]:.0f} ms",
            f"Every {ROBOT_PAUSES[-1]:.0f} s",
            "Each with a cart",
            "Dynamo paper",
        ),
    )


def _picture(counts_by_pause: Sequence[Mapping[int, int]]) -> str:
    points = [
        (1000 * pause, 100 - 100 * counts.get(1, 0) / max(1, sum(counts.values())))
        for pause, counts in zip(ROBOT_PAUSES, counts_by_pause, strict=True)
    ]
    panel = Panel("", {"gets that see several versions": points})
    x_axis = log_axis("Mean pause of a robot, in ms", [pause for pause, _ in points])
    return draw(
        [panel], x_axis, low_axis("Share of all gets, in %", [share for _, share in points])
    )
