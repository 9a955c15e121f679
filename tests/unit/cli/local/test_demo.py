"""The data set of ``kvorum demo``, and the files that a failed demo leaves behind."""

import json
import tempfile
from pathlib import Path

import pytest

from kvorum.cli import main
from kvorum.cli.local.demo import DemoScript, _cities
from kvorum.errors import CommandFailed


def test_bundled_data_set_has_34006_distinct_cities() -> None:
    cities = _cities(None)
    assert len(cities) == len(dict(cities)) == 34_006
    assert _cities(100) == cities[:100]
    assert json.loads(cities[0][1])["name"]


def test_failed_demo_keeps_its_data_directory_and_prints_the_path(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    def fail(_: DemoScript) -> None:
        raise CommandFailed("a write is missing")

    monkeypatch.setattr(DemoScript, "run", fail)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    assert main.run(["demo"]) == 1
    (data_dir,) = tmp_path.iterdir()
    stderr = capsys.readouterr().err
    assert "a write is missing" in stderr
    assert str(data_dir) in stderr
