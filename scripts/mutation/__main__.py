"""Mutate source files, and run their nearest tests. See docs/internals/testing.md."""

import argparse
import random
import re
import sys
from functools import cache
from itertools import chain
from pathlib import Path
from typing import Final

import pytest

from scripts.mutation.patching import Module
from scripts.mutation.runner import NOTICED, Mutant, Runner, Verdict
from scripts.mutation.targets import GROUPS, expand, nearest_tests

PYTEST_OPTIONS: Final = [
    "-qq",
    "--tb=native",
    "--timeout=0",  # The runner has its own time limits.
    "--assert=plain",  # kvorum has a pytest plugin, and is imported too early to be rewritten.
]


def find_mutants(targets: list[str], tests: list[Path]) -> list[Mutant]:
    load = cache(Module)
    mutants: list[Mutant] = []
    for target in chain.from_iterable(map(expand, targets)):
        file, _, name = target.partition("::")
        module = load(Path(file).resolve(strict=True).relative_to(Path.cwd()))
        nearest = tuple(path.resolve() for path in tests or nearest_tests(module.path, name))
        found = [
            Mutant(module, function, mutation, nearest)
            for function, mutation in module.mutations()
            if name in ("", function)
        ]
        if not found:
            raise ValueError(f"{target} has no function that can be mutated")
        mutants += found
    return mutants


def survivors_among(mutants: list[Mutant], output: str) -> list[Mutant]:
    """Return the mutants that no test noticed in an earlier run, even if their lines have moved."""
    position = re.compile(r":\d+:\d+")
    lines = position.sub("", output).splitlines()
    unnoticed = "\n".join(line for line in lines if not line.startswith(NOTICED))
    survivors = [one for one in mutants if position.sub("", one.label) in unnoticed]
    if not survivors:
        raise ValueError("the output names no survivor among these targets")
    return survivors


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m scripts.mutation", description=__doc__)
    parser.add_argument(
        "targets", nargs="*", metavar="FILE[::FUNCTION]", help=f"or any of {', '.join(GROUPS)}"
    )
    parser.add_argument("--tests", nargs="*", type=Path, default=[], help="files or directories")
    parser.add_argument("--sample", type=int, default=200, help="the number of mutants; 0 for all")
    parser.add_argument("--seed", type=int, default=0, help="selects the sample")
    parser.add_argument(
        "--survivors", type=Path, metavar="OUTPUT", help="only those unnoticed in an earlier run"
    )
    parser.add_argument("--long", action="store_true", help="also run the long simulations")
    options = parser.parse_args()
    try:
        mutants = find_mutants(options.targets or list(GROUPS), options.tests)
        if options.survivors:
            mutants = survivors_among(mutants, options.survivors.read_text())
        size = min(options.sample or len(mutants), len(mutants))
        drawn = random.Random(options.seed).sample(range(len(mutants)), size)
    except (OSError, ValueError) as error:
        parser.error(str(error))
    print(f"Testing {size} of {len(mutants)} mutants, with seed {options.seed}", flush=True)
    sample = [mutants[number] for number in sorted(drawn)]
    runner = Runner(sample, options.long)
    tests = sorted({str(path) for mutant in sample for path in mutant.tests})
    if pytest.main([*PYTEST_OPTIONS, *tests], plugins=[runner]) != pytest.ExitCode.OK:
        return 2
    caught = sum(runner.verdicts[verdict] for verdict in NOTICED)
    print(", ".join(f"{runner.verdicts[verdict]} {verdict}" for verdict in Verdict))
    print(f"The tests noticed {caught} of {size} mutants ({caught / size:.1%})")
    return 0


if __name__ == "__main__":
    sys.exit(main())
