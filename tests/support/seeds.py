"""The seeds that the tests run.

They are fixed, so that no commit fails by chance. ``make sim`` explores fresh seeds, and
``make torture`` sets ``KVORUM_FIRST_SEED`` to run these tests on fresh seeds too.
"""

import os
import subprocess
import sys
from collections.abc import Callable
from random import Random

from kvorum.simulator.plans.plan import Plan
from kvorum.simulator.plans.variations import with_variations
from kvorum.simulator.run import run_plan

FIRST_FIXED_SEED = 1_000_000
PROGRAM = """
import sys
from kvorum.simulator.run import run_seed
for seed in range(int(sys.argv[1]), int(sys.argv[1]) + int(sys.argv[2])):
    result = run_seed(seed)
    sys.stdout.write(f"{seed} {result.digest} {result.events} {result.counts}\\n")
"""


def first_seed() -> int:
    return int(os.environ.get("KVORUM_FIRST_SEED", FIRST_FIXED_SEED))


def seeded_random() -> Random:
    """Return a generator with the first seed, and print that seed for the report of a failure."""
    sys.stdout.write(f"KVORUM_FIRST_SEED={first_seed()}\n")
    return Random(first_seed())


def assert_seeds_pass(draw: Callable[[int], Plan], seeds: int) -> None:
    """Assert that no checker finds a violation in the plans of ``seeds`` seeds."""
    for seed in range(first_seed(), first_seed() + seeds):
        result = run_plan(with_variations(draw(seed)))
        assert not result.failures, "\n".join([*result.failures, f"{draw.__name__}({seed})"])


def traces(count: int, **environment: str) -> list[str]:
    """Run ``count`` seeds in a new process, and return a line with the trace digest for each."""
    command = [sys.executable, "-c", PROGRAM, str(first_seed()), str(count)]
    done = subprocess.run(
        command, env=os.environ | environment, stdout=subprocess.PIPE, text=True, check=True
    )
    return done.stdout.splitlines()
