"""``python -m tests.support.damage``: run the damage drill with many faults."""

import argparse
import sys

from tests.support.damage.drill import run_drill


def report(text):
    sys.stdout.write(text + "\n")
    sys.stdout.flush()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("engines", nargs="*", default=["lmdb", "rocksdb"])
    parser.add_argument("--faults", type=int, default=300, help="for each engine")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--release", default="", help="the folder of another build for the nodes")
    options = parser.parse_args()
    for engine in options.engines:
        outcomes = run_drill(engine, options.faults, options.seed, report, options.release)
        report(f"{engine} passed: " + ", ".join(f"{n} {text}" for text, n in outcomes.items()))
