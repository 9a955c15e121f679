"""Replaces the stored plans that are stale, and finds those that are missing.

Each plan is saved as soon as it is found, so an interrupted run loses little. Further arguments go
to pytest, such as ``-n 2``, ``-k NAME`` or a test file.
"""

import argparse
import os
import subprocess
import sys

from tests.support.stored_plans.files import PLANS, mistake_files
from tests.support.stored_plans.search import LIMITS_VARIABLE, Limits

SIMULATION = PLANS.parent
WITHOUT_MISTAKE = f"{SIMULATION}/simulator/test_plans.py::test_plan_passes_without_its_mistake"


def _pytest(*arguments: str, **environment: str) -> int:
    command = [sys.executable, "-m", "pytest", *arguments]
    return subprocess.run(command, env=os.environ | environment, check=False).returncode


def main() -> int:
    parser = argparse.ArgumentParser("python -m tests.support.stored_plans", description=__doc__)
    for name, meaning in {
        "reseeds": "how many other seeds to try with a stale plan",
        "seeds": "how many plans to generate after that",
        "trials": "how many runs to spend on shrinking a generated plan",
    }.items():
        default = getattr(Limits, name)
        parser.add_argument(f"--{name}", type=int, default=default, help=f"{meaning} ({default})")
    options, further = parser.parse_known_args()
    before = {file: file.read_bytes() for file in mistake_files()}
    status = _pytest(
        *("-v", "-m", "stored_plan", "--timeout", "0", "-o", f"testpaths={SIMULATION}", *further),
        **{LIMITS_VARIABLE: Limits(**vars(options)).encoded()},
    )
    # A plan that also fails without its mistake would prove nothing.
    if new := [file for file in mistake_files() if file.read_bytes() != before.get(file)]:
        status |= _pytest("-q", *(f"{WITHOUT_MISTAKE}[{file.stem}]" for file in new))
    return status


if __name__ == "__main__":
    sys.exit(main())
