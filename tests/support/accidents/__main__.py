"""``python -m tests.support.accidents``: run many seeds, or trace one."""

import argparse
import random
import sys
import traceback
from collections import Counter

from kvorum.simulator.exemptions import describe_uses
from tests.support.accidents.plans import draw_accidents
from tests.support.accidents.run import Run


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=100)
    parser.add_argument("--from", dest="first", type=int, default=random.randrange(1 << 30))
    parser.add_argument("--seed", type=int, help="run only this seed, and print its trace")
    options = parser.parse_args()
    is_traced = options.seed is not None
    seeds = [options.seed] if is_traced else range(options.first, options.first + options.seeds)
    failed, uses = 0, Counter()
    for seed in seeds:
        run = Run(draw_accidents(seed))
        try:
            failures = run.run()
        except Exception:
            failures = [traceback.format_exc(limit=4)]
        uses += run.world.exemptions.uses
        if is_traced:
            sys.stdout.write(run.cluster.trace + "\n")
        if failures:
            failed += 1
            sys.stdout.write(f"{run.plan}\n    {failures[0]} ({len(failures)} in all)\n")
    sys.stdout.writelines(f"{line}\n" for line in describe_uses(uses))
    sys.stdout.write(f"{failed} of {len(seeds)} seeds from {seeds[0]} have failed\n")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
