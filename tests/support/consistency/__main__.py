"""``python -m tests.support.consistency``: run many seeds, or show one."""

import argparse
import logging
import random
import sys
import traceback
from collections import Counter
from dataclasses import replace

from kvorum.simulator.simulation import checker_of
from tests.support.consistency.plans import draw_scenario
from tests.support.consistency.run import Run


def show(text):
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()


def failures_of(run):
    try:
        return run.run()
    except Exception:
        return [f"exception: {traceback.format_exc()}"]


def show_seed(seed, with_trace):
    run = Run(draw_scenario(seed), with_trace)
    failures = failures_of(run)
    if with_trace:
        show(run.trace)
    show(replace(run.scenario, faults=(), tasks=()))
    for (_, key), placement in run.history.placements.items():
        owners, fallbacks = ("".join(sorted(nodes)) for nodes in placement)
        show(f"{'/'.join(key)} has the owners {owners} and the fallback nodes {fallbacks}")
    events = [(at, f"fault at {at} us: {kind} {nodes}") for at, kind, nodes in run.scenario.faults]
    for call in run.history.calls:
        found = "; ".join(f"{'/'.join(key)} {contents}" for key, contents in call.found.items())
        events.append((call.start, f"{call} {call.error or found}"))
    show("\n".join([text for _, text in sorted(events, key=lambda event: event[0])] + failures))
    return 1 if failures else 0


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=100)
    parser.add_argument("--from", dest="first", type=int, default=random.randrange(1 << 30))
    parser.add_argument("--seed", type=int, help="run only this seed, and print its calls")
    parser.add_argument("--trace", action="store_true", help="with --seed: print all messages too")
    options = parser.parse_args()
    logging.getLogger("kvorum").addHandler(logging.NullHandler())
    if options.seed is not None:
        return show_seed(options.seed, options.trace)
    failed, checks = 0, Counter()
    for seed in range(options.first, options.first + options.seeds):
        first_failures = {}
        for failure in failures_of(Run(draw_scenario(seed))):
            first_failures.setdefault(checker_of(failure), failure)
        failed += bool(first_failures)
        checks.update(first_failures.keys())
        for failure in first_failures.values():
            show(f"seed {seed}: {failure}")
    for check, count in checks.most_common():
        show(f"{check}: {count} seeds")
    show(f"{failed} of {options.seeds} seeds from {options.first} have failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
