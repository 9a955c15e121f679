"""``python -m tests.support.exploration``: run fresh seeds of all workloads, or trace one."""

import argparse
import random
import sys
import time
from collections import Counter
from contextlib import closing, suppress
from pathlib import Path

from kvorum.base.operating_system import usable_cores
from kvorum.simulator.plans.plan_file import write_plan
from kvorum.simulator.plans.variations import with_variations
from kvorum.simulator.run import run_plan
from kvorum.simulator.worker_pool import run_in_workers
from tests.support.exploration.workloads import SPECIALIZED, WORKLOADS, rotation

SEEDS = 100
FRESH_SEEDS = 1 << 30
PROGRESS_EVERY = 50


def show(text):
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()


def trace(draw, seed, output):
    plan = with_variations(draw(seed))
    result = run_plan(plan, keep_trace=True)
    show("\n".join([result.text, result.plan, *result.failures]))
    if output:
        output.write_text(write_plan(plan, []), encoding="utf-8")
        show(f"To shrink the plan: kvorum simulate --plan {output} --shrink")
    return bool(result.failures)


def explore(turns, seeds, processes, minutes):
    """Run each seed on the workload whose turn it is, and return whether one has failed."""

    def workload_of(seed):
        return turns[(seed - seeds.start) % len(turns)]

    def run(seed):
        return seed, workload_of(seed).failures_of(seed)

    show(f"Running seeds from {seeds.start}.")
    started_at, runs, failed, commands = time.monotonic(), Counter(), Counter(), []
    results = run_in_workers(run, seeds, processes, "seed {}")
    with closing(results), suppress(KeyboardInterrupt):
        for seed, failures in results:
            workload = workload_of(seed)
            runs[workload.name] += 1
            if failures:
                failed[workload.name] += 1
                commands.append(workload.command.format(seed))
                show(f"{workload.name}, seed {seed}: {failures[0]}\n    {commands[-1]}")
            if runs.total() % PROGRESS_EVERY == 0:
                show(f"{runs.total()} seeds, {failed.total()} failed")
            if minutes is not None and time.monotonic() - started_at > minutes * 60:
                break
    show(f"\n{'workload':<20}{'seeds':>6}{'failed':>8}")
    for name in dict.fromkeys(one.name for one in turns):
        show(f"{name:<20}{runs[name]:>6}{failed[name]:>8}")
    seconds = time.monotonic() - started_at
    show(f"\n{failed.total()} of {runs.total()} seeds have failed, in {seconds:.0f} s.")
    if commands:
        show("\n    ".join(["These commands repeat the failures:", *commands]))
    return bool(commands)


def main(arguments=None):
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, help=f"the number of seeds; the default is {SEEDS}")
    parser.add_argument("--minutes", type=float, help="stop after this time")
    parser.add_argument("--from", dest="first", type=int, default=random.randrange(FRESH_SEEDS))
    parser.add_argument("--processes", type=int, default=usable_cores())
    parser.add_argument(
        "--only",
        nargs="+",
        choices=WORKLOADS,
        default=list(WORKLOADS),
        metavar="WORKLOAD",
        help=f"any of {', '.join(WORKLOADS)}",
    )
    parser.add_argument("--seed", type=int, help="with one workload: trace only this seed")
    parser.add_argument("--output", type=Path, help="with --seed: save the plan to this file")
    options = parser.parse_args(arguments)
    if options.seed is not None:
        name = options.only[0]
        if len(options.only) > 1:
            parser.error("--seed needs --only with the name of one workload")
        if name not in SPECIALIZED:
            parser.error(f"trace this seed with: {WORKLOADS[name].command.format(options.seed)}")
        return trace(SPECIALIZED[name], options.seed, options.output)
    if min(options.processes, 1 if options.seeds is None else options.seeds) < 1:
        parser.error("--seeds and --processes must be at least 1")
    count = options.seeds or (SEEDS if options.minutes is None else FRESH_SEEDS)
    seeds = range(options.first, options.first + count)
    return explore(rotation(options.only), seeds, options.processes, options.minutes)


if __name__ == "__main__":
    sys.exit(int(main()))
