"""The help lists every benchmark, and each name starts the command of its module."""

import re
import subprocess
import sys

import pytest
from typer.testing import CliRunner

from benchmarks.__main__ import MODULES, app_of, help_text, main, summary_of
from benchmarks.harness.results import ROOT


def test_help_lists_every_module_that_declares_a_command():
    folder = ROOT / "benchmarks"
    declaring = {
        ".".join(file.relative_to(folder).with_suffix("").parts)
        for file in folder.rglob("*.py")
        if "\ndef command(" in file.read_text()
    }
    assert declaring == set(MODULES.values())
    listed = " ".join(help_text().split())
    assert all(f" {name} {summary_of(module)}" in listed for name, module in MODULES.items())


@pytest.mark.pure  # CI runs only the pure tests of this folder.
def test_readme_names_the_command_of_every_benchmark():
    readme = (ROOT / "benchmarks" / "README.md").read_text()
    named = set(re.findall(r"python -m benchmarks ([a-z][a-z-]*)", readme))
    assert named == set(MODULES), "a benchmark needs a published figure or a stated use"


def test_help_imports_no_benchmark():
    command = [sys.executable, "-X", "importtime", "-m", "benchmarks", "--help"]
    shown = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True)
    assert "sweep" in shown.stdout
    assert " benchmarks." not in shown.stderr


@pytest.mark.pure  # CI runs only the pure tests of this folder.
@pytest.mark.parametrize("name", MODULES)
def test_name_or_alias_selects_its_benchmark(name: str):
    shown = CliRunner().invoke(app_of(name), ["--help"])
    summary = summary_of(MODULES[name])
    assert summary
    assert "".join(summary.split()) in "".join(shown.output.split())


def test_unknown_name_is_rejected(capsys: pytest.CaptureFixture[str]):
    with pytest.raises(SystemExit) as exit_:
        main(["seewp"])
    assert exit_.value.code == 2
    assert "'seewp'" in capsys.readouterr().err
