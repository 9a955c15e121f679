"""The data set of ``kvorum demo``, and the files that a failed demo leaves behind."""

import json
import tempfile
from pathlib import Path

import pytest

from kvorum.cli import main
from kvorum.cli.local.demo import DemoScript, _cities
from kvorum.errors import CommandFailed


def test_the_packed_extract_has_the_34006_cities_that_the_readme_names() -> None:
    cities = _cities(None)
    assert len(cities) == len(dict(cities)) == 34_006
    assert _cities(100) == cities[:100]
    assert json.loads(cities[0][1])["name"]


def test_a_demo_that_fails_keeps_data_and_logs_and_says_where(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    def fail(_: DemoScript) -> None:
        raise CommandFailed("a write is missing")

    monkeypatch.setattr(DemoScript, "run", fail)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    assert main.run(["demo"]) == 1
    (kept,) = tmp_path.iterdir()
    said = capsys.readouterr().err
    assert "a write is missing" in said
    assert str(kept) in said
