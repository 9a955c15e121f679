"""Runs ``make soak`` for a minute."""

import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

import pytest

from tests.support.requirements import requires

ROOT = Path(__file__).parents[2]


@pytest.mark.long
@pytest.mark.timeout(600)
@requires("linux", "compiler")
def test_all_features_work_together_during_faults(tmp_path: Path) -> None:
    folder = tmp_path / "soak"
    options = ["--minutes=1", "--seed=1", f"--output={folder}"]
    with subprocess.Popen([sys.executable, "-m", "tests.support.soak", *options], cwd=ROOT) as soak:
        try:
            code = soak.wait()
        finally:
            soak.terminate()
    for log in sorted(folder.rglob("*.log")):  # They remain only after a failure.
        sys.stdout.write(f"--- {log}\n{log.read_text()[-3000:]}\n")
    assert code == 0
    assert len(ElementTree.parse(folder / "resources.svg").getroot()) == 4
