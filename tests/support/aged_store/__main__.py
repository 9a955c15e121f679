"""``python -m tests.support.aged_store``: run the aged-store drill. It needs root, for a tmpfs."""

import argparse
import sys

from tests.support.aged_store.contents import Size
from tests.support.aged_store.drill import PLANNED_SHARES, run_drill


def report(text):
    sys.stdout.write(text + "\n")
    sys.stdout.flush()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("engines", nargs="*", default=list(PLANNED_SHARES))
    for name, default in Size()._asdict().items():
        parser.add_argument(f"--{name}", type=int, default=default, help="default: %(default)s")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    size = Size(*(getattr(options, name) for name in Size._fields))
    for engine in options.engines:
        writes = run_drill(engine, size, options.seed, report)
        report(f"{engine} passed, with {writes:,} writes")
