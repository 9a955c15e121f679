"""A scenario does not depend on a particular seed, unless it says why.

Seeds of generated plans, as in ``run_seed(109109)``, are not checked. Such a seed is the test's
input, and reproduces a past bug or exposes a deliberate mistake.
"""

import re
from pathlib import Path

import pytest

SCENARIOS = Path(__file__).parents[1] / "simulation"
# A cluster or plan with a literal seed other than the default, or a constant for one seed.
NAMED_SEED = re.compile(r"\b(?:Cluster|Plan)\(.*?\s*\bseed=(?!1\b)\d|SEED = \d")
# The files that may name a seed, with their reasons. That other seeds fail is not a reason: fix the
# product or the test, or declare a known fault in ``simulator/exemptions.py``.
ALLOWED = {"simulator/test_plans.py": "tests how plans store seeds"}


@pytest.mark.parametrize(
    ("source", "is_named"),
    [
        ("Cluster(4, seed=8)", True),
        ("Plan(\n    seed=15,", True),
        ("CATCH_UP_SEED = 8", True),
        ("Cluster(seed=1)", False),
        ("Cluster(seed=seed)", False),
        ("SEEDS = 4", False),
    ],
)
def test_named_seed_is_recognized(source, is_named):
    assert bool(NAMED_SEED.search(source)) is is_named


def test_only_the_listed_scenarios_name_a_seed():
    files = {
        path.relative_to(SCENARIOS).as_posix()
        for path in SCENARIOS.rglob("*.py")
        if NAMED_SEED.search(path.read_text(encoding="utf-8"))
    }
    assert files == ALLOWED.keys()
