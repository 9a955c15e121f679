"""Run the anti-entropy benchmark on small clusters, and check its traffic and repair rate."""

import json
from pathlib import Path

import pytest
from rich.console import Console

from benchmarks.maintenance.anti_entropy import DIFFERS, EQUAL, SECOND, Cluster, Plan, Shape, run


def test_anti_entropy_traffic_between_equal_replicas_does_not_grow_with_data_size(tmp_path: Path):
    shapes = (Shape(3, 8, 20), Shape(3, 64, 600), Shape(3, 8, 20, tables=9), Shape(5, 8, 20))

    rows = run(Plan(shapes, differences=1), Console(quiet=True), tmp_path)

    saved = [json.loads(line) for line in (tmp_path / "exchange.jsonl").read_text().splitlines()]
    assert [row["figure"] for row in saved] == [row["figure"] for row in rows]
    equal = [row for row in rows if row["figure"] == EQUAL]
    assert [row["messages"] for row in equal] == [1] * len(shapes), "one digest per pair and round"
    assert [row["bytes_ratio"] for row in equal] == pytest.approx([1] * len(shapes), abs=0.1)
    for row in rows:
        assert row["cpu_us"] > 0
        if row["figure"] == DIFFERS:
            assert 10 < row["messages"] < 200
            assert row["bytes"] < 65_536 * 8, "less than sending all Merkle leaves"
            assert 0 < row["seconds"] < 30


def test_empty_node_catches_up_at_over_20_000_records_per_second() -> None:
    """On virtual time, the rate is limited only by the background work budget of an idle node."""
    records = 8_000
    cluster = Cluster(Shape(3, 64, records), interval_ms=30_000)
    cluster.run(5 * SECOND)
    machine = cluster.world.machines[3]
    # The node keeps its data in memory, so it restarts empty.
    machine.stop_clean()
    cluster.run(SECOND // 10)
    machine.start()
    began = 0
    while machine.process is None or machine.process.node.catch_up.count:
        cluster.run(SECOND // 100)
        if machine.process is not None and machine.process.env.counters.replica_puts and not began:
            began = cluster.world.schedule.now - SECOND // 100
        assert cluster.world.schedule.now < 60 * SECOND
    assert machine.process.env.counters.replica_puts < records * 1.1, "few duplicate records"
    assert records / (cluster.world.schedule.now - began) * SECOND > 20_000
