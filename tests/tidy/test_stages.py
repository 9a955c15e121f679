"""The stages leave out no test, and run none twice."""

from itertools import product
from pathlib import Path

from scripts.stage_list import STAGES

TESTS = Path(__file__).parents[1]
MARKS = ("long", "pure", "exhaustive")


def test_every_test_belongs_to_exactly_one_stage_whatever_its_marks():
    files = [path.relative_to(TESTS) for path in TESTS.rglob("test_*.py")]
    assert files
    for file in files:
        stages = [
            stage
            for stage in STAGES
            if stage.name != "golden"  # It repeats tests on the other build.
            and any(map(file.is_relative_to, stage.folders))
            and file.as_posix() not in stage.ignored
        ]
        for values in product((False, True), repeat=len(MARKS)):
            marks = dict(zip(MARKS, values, strict=True))
            names = [stage.name for stage in stages if eval(stage.marks or "True", {}, marks)]
            assert len(names) == 1, (file, marks, names)
