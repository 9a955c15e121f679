"""The command line of the comparison. It prints each failing sequence, and then the counts."""

import argparse
import json
import logging
import secrets
import sys
from collections import Counter

from kvorum.testing import Cluster
from tests.support.session_comparison.comparison import Comparison

SEEDS_PER_CLUSTER = 50  # A cluster keeps its trace and its clients.


def main() -> int:
    parser = argparse.ArgumentParser(prog=f"python -m {__package__}")
    parser.add_argument("framework", choices=("flask", "django"))
    parser.add_argument("--seeds", type=int, default=1)
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10**9), help="the first seed")
    options = parser.parse_args()
    logging.disable()  # Many views raise on purpose, and the status codes show all other errors.
    seeds, counts = range(options.seed, options.seed + options.seeds), Counter[str]()
    for start in range(0, len(seeds), SEEDS_PER_CLUSTER):
        with Cluster(1, engine="memory") as cluster:
            comparison = Comparison(options.framework, cluster, counts)
            for seed in seeds[start : start + SEEDS_PER_CLUSTER]:
                if report := comparison.run_seed(seed):
                    counts["failed"] += 1
                    sys.stdout.write("\n    ".join([f"--seed {seed}", *report]) + "\n\n")
    sys.stdout.write(json.dumps({"first seed": options.seed, **counts}) + "\n")
    return 1 if counts["failed"] else 0


if __name__ == "__main__":
    sys.exit(main())
