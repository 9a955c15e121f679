"""Test in simulation that a client that knows its zone has lower get latency."""

from pathlib import Path

from rich.console import Console

from benchmarks.zones import run


def test_zone_aware_clients_read_from_their_own_zone(tmp_path: Path) -> None:
    results = {
        (row["zones"], row["r"], row["clients_name_their_zone"]): (
            row["percent_within_the_zone"],
            row["p50_ms"],
        )
        for row in run(80, 20, Console(quiet=True), tmp_path)
    }
    assert results[3, 1, "yes"][0] == 100
    assert results[3, 1, "yes"][1] < 2, "the median get stays in the zone"
    assert results[3, 1, "no"][0] < 50
    assert results[3, 1, "no"][1] > 80
    assert results[3, 2, "yes"][1] < 100 < results[3, 2, "no"][1], "one remote round trip, not two"
    assert results[2, 2, "yes"][0] > results[2, 2, "no"][0]
