"""The comparison of RocksDB with LMDB runs every load, and reports the ratios above its limits."""

import pytest
from rich.console import Console

from benchmarks.harness import cpu_time
from benchmarks.harness.results import ROOT
from benchmarks.requests import engines
from benchmarks.requests.engines import Sample
from tests.support.requirements import requires


@requires("linux")
@requires("compiler")
@pytest.mark.timeout(600)
def test_every_load_is_measured_on_both_engines(monkeypatch):
    monkeypatch.setattr(cpu_time, "SETTLE_SECONDS", 0.0)
    plan = engines.Plan(ROOT / "src", rounds=1, records=500, seconds=0.2)

    rows = engines.measure(plan, Console(quiet=True))

    assert [row["load"] for row in rows] == list(engines.LOADS)
    assert all(row["lmdb_cpu"] > 0 and row["rocksdb_p99"] > 0 for row in rows)


@pytest.mark.parametrize(
    ("rocksdb", "problems"), [(Sample(129, 119), 0), (Sample(131, 100), 1), (Sample(131, 121), 2)]
)
def test_ratios_above_their_limits_are_reported(rocksdb, problems):
    row = engines.summarize("get", [Sample(100, 100)], [rocksdb])
    assert len(engines.exceeded([row])) == problems
