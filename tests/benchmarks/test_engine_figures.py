"""Test that ``kvorum bench-engine`` reports and plots every metric."""

import json
from pathlib import Path
from xml.etree import ElementTree

import pytest

from kvorum.cli.main import run
from kvorum.cli.tools.bench_engine import MEASURES


def test_engine_benchmark_reports_and_plots_every_metric(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    plot = tmp_path / "plot.svg"
    options = ["--records", "1000", "--value-bytes", "100", "--seconds", "0.01", "--json"]
    options += ["--data", str(tmp_path), "--plot", str(plot)]
    assert run(["bench-engine", "lmdb,sqlite", *options]) == 0
    engines = json.loads(capsys.readouterr().out)["engines"]
    for name in ("lmdb", "sqlite"):
        assert all(engines[name][measure] > 0 for measure in MEASURES)
    texts = {
        element.text for element in ElementTree.parse(plot).iter() if element.tag.endswith("text")
    }
    assert {title for title, _ in MEASURES.values()} <= texts
    assert list(tmp_path.iterdir()) == [plot]
