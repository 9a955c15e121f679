"""``python -m tests.support.api_model``: run many seeds, or shrink and trace one."""

import argparse
import random
import sys
import time
from functools import partial

from kvorum.simulator.exemptions import describe_uses
from kvorum.simulator.plans.plan_file import write_plan
from kvorum.simulator.plans.shrink import Shrinker
from kvorum.simulator.run import Totals, run_seeds
from tests.support.api_model.plans import TYPES
from tests.support.api_model.simulated import UNJUDGED, draw_seed, run_program, run_seed
from tests.support.api_model.waiting.plans import KINDS


def show(text):
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()


def run_one(plan, shrink, trace):
    result = run_program(plan)
    if shrink and result.failures:
        shrinker = Shrinker(plan, result, show, run_program)
        shrinker.shrink()
        plan = shrinker.plan
        show(write_plan(plan, []))
    if shrink or trace:
        result = run_program(plan, keep_trace=trace)
    show("\n".join([result.text, result.plan, *describe_uses(result.exemptions), *result.failures]))
    return bool(result.failures)


def run_many(run, seeds, processes, failures_max):
    totals, started_at = Totals(), time.monotonic()
    for result in run_seeds(seeds, processes, run):
        totals.add(result)
        if result.failures:
            show(f"seed {result.seed}: {result.failures[0]}")
        elif totals.seeds % 100 == 0:
            show(f"{totals.seeds} seeds, {len(totals.failed)} failed")
        if len(totals.failed) == failures_max:
            break
    for line in describe_uses(totals.exemptions):
        show(line)
    show(
        f"{len(totals.failed)} of {totals.seeds} seeds from {seeds[0]} have failed: "
        f"{totals.operations} steps ({totals.counts[UNJUDGED]} not judged), "
        f"{totals.fault_count} faults, {totals.exemptions.total()} "
        f"uses of exemptions, {totals.virtual_hours:.2f} virtual hours in "
        f"{time.monotonic() - started_at:.0f} s"
    )
    return bool(totals.failed)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=100)
    parser.add_argument("--from", dest="first", type=int, default=random.randrange(1 << 30))
    parser.add_argument("--processes", type=int, default=1)
    parser.add_argument("--failures", type=int, default=20, help="stop after this many")
    parser.add_argument("--seed", type=int, help="run only this seed")
    parser.add_argument("--shrink", action="store_true", help="with --seed: print a minimal plan")
    parser.add_argument("--trace", action="store_true", help="with --seed: print all events")
    parser.add_argument("--types", nargs="+", default=TYPES, help="use only these types of table")
    parser.add_argument(
        "--waiting", nargs="+", choices=KINDS, default=(), help="add such steps to every seed"
    )
    parser.add_argument("--steps", nargs="+", help="use only these steps, which must suit --types")
    options = parser.parse_args()
    choices = {"types": options.types, "waiting_kinds": options.waiting, "kinds": options.steps}
    if options.seed is not None:
        return run_one(draw_seed(options.seed, **choices), options.shrink, options.trace)
    seeds = range(options.first, options.first + options.seeds)
    return run_many(partial(run_seed, **choices), seeds, options.processes, options.failures)


if __name__ == "__main__":
    sys.exit(int(main()))
