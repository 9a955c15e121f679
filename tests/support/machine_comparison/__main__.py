"""``python -m tests.support.machine_comparison``: show the outcomes of one seed."""

import argparse
import sys

from tests.support.machine_comparison.plans import draw_comparison
from tests.support.machine_comparison.run import failures_of, run_both


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, required=True)
    parser.add_argument("--trace", action="store_true", help="print all events of the machines")
    options = parser.parse_args()
    plan = draw_comparison(options.seed)
    nodes, machines = run_both(plan, options.trace)
    lines = [machines.trace.text(), str(plan), f"{'':<66}{'nodes':<9}machines"]
    for (phase, probe), (outcome, _) in machines.outcomes.items():
        expected = nodes.outcomes[phase, probe][0]
        lines.append(f"{phase:<18}{probe:<48}{expected.name.lower():<9}{outcome.name.lower()}")
    failures = failures_of(nodes, machines)
    sys.stdout.write("\n".join([*lines, *failures]) + "\n")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
