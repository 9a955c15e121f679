"""Golden scripts: short scenarios whose message traces are compared with the stored text."""

from pathlib import Path

import pytest

from tests.support.scripts import run_script

SCRIPTS = sorted(Path(__file__).parent.rglob("*.script"))
NEED_FEATURES = (
    "after",
    "atomic",
    "damaged_leader",
    "stored_changes",
    "descriptions",
    "follow",
    "forgetting",
    "list",
    "log",
    "range",
    "reaping",
    "reaping_waits",
    "restore",
    "slow_leader",
)


@pytest.mark.parametrize("path", SCRIPTS, ids=lambda path: path.stem)
def test_script_produces_its_golden_trace(path: Path, update_scripts: bool) -> None:
    now = run_script(path)
    if update_scripts:
        path.write_text(now)
    assert now == path.read_text(), "if the change is intended, rerun with --update-scripts"


@pytest.mark.long
@pytest.mark.parametrize(
    "path", [path for path in SCRIPTS if path.stem not in NEED_FEATURES], ids=lambda path: path.stem
)
def test_core_protocol_produces_the_same_trace_without_features(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The core protocol, which is Dynamo as in the paper, needs none of the optional features."""
    monkeypatch.setattr("kvorum.simulator.runtime.process.FEATURES", ())
    assert run_script(path) == path.read_text()


def test_scripts_are_discovered() -> None:
    assert len(SCRIPTS) >= 6
