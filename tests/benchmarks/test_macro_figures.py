"""Test how the macro benchmark summarizes its samples."""

from typing import Any

from benchmarks.requests.macro import METRICS, rows_of

NODES, SHAPE, LOAD = "memory", "256x1", "mix"


def samples(*costs: float) -> list[dict[str, Any]]:
    return [dict.fromkeys(METRICS, cost) | {"operations": 10} for cost in costs]


def test_ratio_compares_measurements_from_the_same_round() -> None:
    """The machine runs at half speed in the last two rounds, which must not distort the ratio."""
    limit, measured = rows_of(
        {
            ("limit", SHAPE, LOAD): samples(10, 20, 20),
            (NODES, SHAPE, LOAD): samples(40, 82, 84),
        }
    )
    assert limit["ratio"] == limit["ratio_lowest"] == limit["ratio_highest"] == 1
    assert (measured["ratio"], measured["ratio_lowest"], measured["ratio_highest"]) == (4.1, 4, 4.2)
    assert measured["server_cpu_us_per_op"] == 82
    assert measured["operations"] == 30
