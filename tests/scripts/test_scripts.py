"""Golden scripts: short scenarios whose message traces are compared with the stored text."""

import re
from pathlib import Path

import pytest

from kvorum.features.atomic import raft
from tests.support.scripts import run_script

SCRIPTS = sorted(Path(__file__).parent.rglob("*.script"))
RAFT_TRACES = [path.stem for path in SCRIPTS if path.parent.name == "raft"]
NEED_FEATURES = (
    "after",
    "atomic",
    "claim_batches",
    "descriptions",
    "follow",
    "forgetting",
    "list",
    "log",
    "range",
    "reaping",
    "reaping_waits",
    "restore",
    *RAFT_TRACES,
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


def test_every_departure_from_the_raft_paper_names_its_traces() -> None:
    # Read the source, because compiled modules have no docstrings.
    source = Path(raft.__file__).with_name("__init__.py").read_text()
    departures = re.split(r"^\d+\. ", source, flags=re.MULTILINE)[1:]
    traces = [re.findall(r"``(\w+)``", text.partition("  Trace")[2]) for text in departures]
    assert traces
    assert all(traces)
    assert sorted(name for names in traces for name in names) == RAFT_TRACES


def test_scripts_are_discovered() -> None:
    assert len(SCRIPTS) >= 6
