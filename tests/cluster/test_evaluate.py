"""Runs the experiments of ``kvorum evaluate`` that use real local nodes."""

import json
import subprocess
import sys
from pathlib import Path


def test_evaluate_reports_nonzero_measurements_from_local_nodes(tmp_path: Path) -> None:
    page = tmp_path / "page.html"
    command = [sys.executable, "-m", "kvorum", "evaluate", "--effort", "0.05", "--json"]
    command += ["--only", "6.1", "--only", "6.4", "--output", str(page)]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    sections = json.loads(result.stdout)["sections"]
    assert [section["section"] for section in sections] == ["6.1", "6.1", "6.4"]
    figures = [row[1] for section in sections for row in section["rows"]]
    assert all(figure and not figure.startswith("0.00") for figure in figures), figures
    assert "measured on this machine" in page.read_text()
