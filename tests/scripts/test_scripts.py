"""Golden scripts: short scenarios whose message traces are compared with the stored text."""

from pathlib import Path

import pytest

from tests.support.scripts import played

SCRIPTS = sorted(Path(__file__).parent.rglob("*.script"))
OF_PARTS = ("after", "atomic", "range", "reaping", "reaping_waits")


@pytest.mark.parametrize("path", SCRIPTS, ids=lambda path: path.stem)
def test_the_story_is_told_as_before(path: Path, update_scripts: bool) -> None:
    now = played(path)
    if update_scripts:
        path.write_text(now)
    assert now == path.read_text(), "if the change is meant, rewrite with --update-scripts"


@pytest.mark.parametrize(
    "path", [path for path in SCRIPTS if path.stem not in OF_PARTS], ids=lambda path: path.stem
)
def test_the_spine_alone_tells_the_same_story(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The core protocol, which is Dynamo as in the paper, needs none of the optional features."""
    monkeypatch.setattr("kvorum.simulator.runtime.process.FEATURES", ())
    assert played(path) == path.read_text()


def test_there_are_stories() -> None:
    assert len(SCRIPTS) >= 6
