"""The ``kvorum simulate`` command, which checks clusters under faults in virtual time."""

import time
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any

from kvorum.base.bounded_input import read_file
from kvorum.base.fault_points import POINTS
from kvorum.base.file_errors import using
from kvorum.base.operating_system import usable_cores
from kvorum.base.terminal_text import Multiline
from kvorum.base.text_encoding import as_utf8
from kvorum.base.thresholds import THRESHOLDS
from kvorum.cli.framework.output import out
from kvorum.errors import CommandFailed, SettingsInvalid
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.plans.generate import draw_plan
from kvorum.simulator.plans.generate_backup import draw_backup
from kvorum.simulator.plans.generate_continuous import draw_continuous
from kvorum.simulator.plans.generate_dynamodb import draw_dynamodb
from kvorum.simulator.plans.generate_feeds import draw_feeds
from kvorum.simulator.plans.generate_follow import draw_follow
from kvorum.simulator.plans.generate_forgetting import draw_forgetting
from kvorum.simulator.plans.generate_listings import draw_listings
from kvorum.simulator.plans.generate_machines import draw_machines
from kvorum.simulator.plans.generate_multi_region import draw_regions
from kvorum.simulator.plans.generate_snapshots import draw_snapshots
from kvorum.simulator.plans.generate_space import draw_space
from kvorum.simulator.plans.plan import Plan
from kvorum.simulator.plans.plan_file import PlanInvalid, read_plan, write_plan
from kvorum.simulator.plans.shrink import Shrinker
from kvorum.simulator.plans.variations import with_variations
from kvorum.simulator.run import Result, RunStats, Totals, run_plan, run_seeds

FAILURES_SHOWN = 20
SEEDS = 100
PROCESSES_MAX = 256
# A run with at least this many seeds fails by default if some fault injection point was never
# reached. Shorter runs are exempt, because they can easily miss a point by chance.
POINTS_REQUIRED_FROM = 1_000
# With at least this many seeds, a run fails by default if some event counter stayed at zero. The
# threshold is high because a few events are very rare.
COUNTERS_REQUIRED_FROM = 10_000

First = Annotated[int | None, "--from SEED", "The first seed to run. The default is 1.", {"min": 0}]
Minutes = Annotated[
    float | None,
    "--minutes MINUTES",
    "Keep running new seeds for this many minutes.",
    {"min": 0.01},
]
RequirePoints = Annotated[
    bool | None,
    "--require-points/--no-require-points",
    "Check coverage: fail if one of the simulator's fault injection points is never reached, or "
    "if an expected event counter stays at zero. By default, injection points are checked in "
    "runs of at least 1,000 seeds, and counters in runs of at least 10,000 seeds.",
]
Regions = Annotated[
    bool,
    "--regions",
    "Simulate clusters with two regions. The simulation disconnects, adds and removes regions.",
]
Continuous = Annotated[
    bool,
    "--continuous",
    "Run a continuous backup during the faults, and check its restore points. The simulated "
    "clusters have one or two regions.",
]
Backups = Annotated[
    bool,
    "--backups",
    "Also make backups during the faults, and restore one of them into a second cluster. The "
    "simulated clusters have one or two regions.",
]
DynamoDb = Annotated[
    bool,
    "--dynamodb",
    "Simulate applications that use the DynamoDB API, with indexes, transactions and a stream.",
]
Feeds = Annotated[
    bool,
    "--feeds",
    "Also simulate consumers that read several atomic tables with changes(), while tables are "
    "recreated and changes are discarded. The simulated clusters have one or two regions.",
]
Follow = Annotated[
    bool,
    "--follow",
    "Also simulate consumers that read a table's changes with follow(), and make them crash and "
    "hang. The simulated clusters have one or two regions.",
]
Forgetting = Annotated[
    bool,
    "--forgetting",
    "Keep nodes down for so long that the cluster forgets them (see the setting forget_after_s).",
]
Machines = Annotated[
    bool, "--machines", "Run several nodes on each machine, and make them fail together."
]
Snapshots = Annotated[
    bool, "--snapshots", "Restore a snapshot of a disk while other nodes stall or are down."
]
Space = Annotated[bool, "--space", "Use small disks, which clients or repairs would fill."]
Listings = Annotated[
    bool,
    "--listings",
    "Also list and export tables during the faults. The simulated clusters have one or two "
    "regions.",
]
ScaleDurations = Annotated[
    bool,
    "--scale-durations",
    "In every seed, multiply the internal timeouts and intervals by factors between a quarter and "
    "four. By default, a third of the seeds do this.",
]
# The functions that generate the plan of a seed, by the option that selects them.
VARIANTS = {
    "": draw_plan,
    " --regions": draw_regions,
    " --follow": draw_follow,
    " --backups": draw_backup,
    " --continuous": draw_continuous,
    " --dynamodb": draw_dynamodb,
    " --feeds": draw_feeds,
    " --forgetting": draw_forgetting,
    " --machines": draw_machines,
    " --space": draw_space,
    " --listings": draw_listings,
    " --snapshots": draw_snapshots,
}


@dataclass(frozen=True, slots=True)
class Workload:
    """The options that determine, together with a seed, which plan is run."""

    # The key in ``VARIANTS``.
    variant: str
    scale_durations: bool

    @property
    def options(self) -> str:
        return self.variant + (" --scale-durations" if self.scale_durations else "")

    def plan(self, seed: int) -> Plan:
        return with_variations(VARIANTS[self.variant](seed), self.scale_durations)

    def run(self, seed: int) -> Result:
        return run_plan(self.plan(seed))


def simulate(
    seeds: Annotated[
        int | None, "--seeds N", f"The number of seeds to run. The default is {SEEDS}.", {"min": 1}
    ] = None,
    first: First = None,
    seed: Annotated[
        int | None, "--seed N", "Run only this seed, and print its result.", {"min": 0}
    ] = None,
    plan_file: Annotated[
        Path | None,
        "--plan FILE",
        "Run the simulation plan (cluster, workload and faults) in this file, instead of "
        "generating plans from seeds.",
    ] = None,
    trace: Annotated[
        bool, "--trace", "With --seed or --plan, print every event of the simulation."
    ] = False,
    shrink: Annotated[
        bool,
        "--shrink",
        "With --seed or --plan: if the run fails, search for the smallest simulation plan that "
        "still fails.",
    ] = False,
    output: Annotated[
        Path | None,
        "--output FILE",
        (
            "With --seed or --plan: save the simulation plan to this file, for a later run "
            "with --plan."
        ),
    ] = None,
    minutes: Minutes = None,
    processes: Annotated[
        int,
        "--processes N",
        "The number of parallel processes, or 0 for one per core.",
        {"min": 0, "max": PROCESSES_MAX},
    ] = 0,
    require_points: RequirePoints = None,
    regions: Regions = False,
    follow: Follow = False,
    backups: Backups = False,
    listings: Listings = False,
    feeds: Feeds = False,
    continuous: Continuous = False,
    dynamodb: DynamoDb = False,
    forgetting: Forgetting = False,
    machines: Machines = False,
    space: Space = False,
    snapshots: Snapshots = False,
    scale_durations: ScaleDurations = False,
) -> None:
    """Run simulated clusters with injected faults, and check that all guarantees hold.

    The simulation is deterministic: a seed determines the cluster, its workload, and every fault
    and delay. If a seed fails, the command prints how to reproduce the failure. A plan is the
    scenario that a seed generates. It can be shrunk, and saved as a TOML file.
    """
    option = _variant(
        {
            "--backups": backups,
            "--continuous": continuous,
            "--dynamodb": dynamodb,
            "--feeds": feeds,
            "--follow": follow,
            "--forgetting": forgetting,
            "--machines": machines,
            "--space": space,
            "--snapshots": snapshots,
            "--listings": listings,
            "--regions": regions,
        },
        plan_file,
    )
    if scale_durations and plan_file is not None:
        raise SettingsInvalid(
            "--scale-durations cannot be combined with --plan, because a plan defines its own "
            "durations"
        )
    workload = Workload(option, scale_durations)
    if seed is not None or plan_file is not None:
        _check_single_run_options(
            seed, plan_file, {"--seeds": seeds, "--from": first, "--minutes": minutes}
        )
        if output is not None:
            _check_output(output)
        plan = workload.plan(seed or 0) if plan_file is None else _read(plan_file)
        _run_one(plan, trace, shrink, output)
        return
    if shrink or output is not None or trace:
        raise SettingsInvalid("--trace, --shrink and --output require --seed or --plan")
    first = 1 if first is None else first
    count = seeds or (SEEDS if minutes is None else 1 << 30)
    totals = _run_many(range(first, first + count), processes, minutes, workload)
    _check_totals(totals, require_points)


def _variant(options: dict[str, bool], plan_file: Path | None) -> str:
    """Return the key in ``VARIANTS`` that the options select. Raises ``SettingsInvalid``."""
    given = [name for name, is_given in options.items() if is_given]
    if len(given) > 1:
        raise SettingsInvalid(f"{given[0]} cannot be combined with {given[1]}")
    if given and plan_file is not None:
        raise SettingsInvalid(
            f"{given[0]} cannot be combined with --plan, because a plan defines its own regions "
            "and workload"
        )
    return f" {given[0]}" if given else ""


def _check_single_run_options(
    seed: int | None, plan_file: Path | None, others: dict[str, object]
) -> None:
    """Raise ``SettingsInvalid`` if another option conflicts with ``--seed`` or ``--plan``."""
    if seed is not None and plan_file is not None:
        raise SettingsInvalid(
            "--seed and --plan cannot be combined, because a plan contains its own seed"
        )
    for option, value in others.items():
        if value is not None:
            raise SettingsInvalid(f"{option} cannot be combined with --seed or --plan")


def _check_output(file: Path) -> None:
    """Check before the run that the output file is writable, so that no result is lost."""
    existed = file.exists()
    with using(f"--output {file}"):
        file.open("a").close()
        if not existed:
            file.unlink()


def _check_totals(totals: Totals, require_points: bool | None) -> None:
    if totals.failed:
        raise CommandFailed(f"{len(totals.failed)} of {totals.seeds} seeds failed")
    unset = require_points is None
    points = require_points or (unset and totals.seeds >= POINTS_REQUIRED_FROM)
    if points and totals.points_never_hit:
        raise CommandFailed(
            f"fault injection points never hit: {', '.join(totals.points_never_hit)}"
        )
    counters = require_points or (unset and totals.seeds >= COUNTERS_REQUIRED_FROM)
    if counters and totals.counters_at_zero:
        raise CommandFailed(f"counters that stayed at zero: {', '.join(totals.counters_at_zero)}")


def _read(file: Path) -> Plan:
    try:
        return read_plan(as_utf8(read_file(file)).decode())
    except (OSError, UnicodeDecodeError) as error:
        raise SettingsInvalid(f"{file} cannot be read: {error}") from error
    except PlanInvalid as error:
        raise PlanInvalid(f"{file}: {error}") from error


def _run_one(plan: Plan, trace: bool, shrink: bool, output: Path | None) -> None:
    result = run_plan(plan, keep_trace=trace and not shrink)
    if shrink and result.failures:
        shrinker = Shrinker(plan, result, out.note)
        shrinker.shrink()
        plan = shrinker.plan
        result = run_plan(plan, keep_trace=trace)
        if output is None:
            out.line(Multiline(write_plan(plan, result.failures[0].splitlines())))
    elif shrink:
        out.note("nothing to shrink, because the run did not fail")
    if output is not None:
        comments = (
            result.failures[0].splitlines() if result.failures else ["This plan passes all checks."]
        )
        with using(f"cannot write the plan to {output}", CommandFailed):
            output.write_text(write_plan(plan, comments), encoding="utf-8")
        out.note(f"wrote the plan to {output}. To run it: kvorum simulate --plan {output}")
    _show_one(result, trace)


def _run_many(seeds: range, processes: int, minutes: float | None, workload: Workload) -> Totals:
    """Run the seeds and print the results, even if the run is interrupted."""
    totals = Totals()
    started_at = time.monotonic()
    try:
        _accumulate_results(totals, seeds, processes, minutes, workload)
    except KeyboardInterrupt:
        out.note("interrupted; the results so far:")
        raise
    finally:
        _show_many(totals, time.monotonic() - started_at)
    return totals


def _accumulate_results(
    totals: Totals, seeds: range, processes: int, minutes: float | None, workload: Workload
) -> None:
    end = time.monotonic() + minutes * 60 if minutes is not None else None
    results = run_seeds(seeds, processes or usable_cores(), workload.run)
    with closing(results):
        for result in results:
            totals.add(result)
            if result.failures and len(totals.failed) <= FAILURES_SHOWN:
                _show_failure(result, workload.options)
            of_total = f" of {len(seeds):,}" if end is None else ""
            out.progress(f"{totals.seeds:,}{of_total} seeds, {len(totals.failed)} failed")
            if end is not None and time.monotonic() > end:
                break


def _show_failure(result: Result, option: str) -> None:
    for failure in result.failures:
        out.note(Multiline(f"seed {result.seed}: {failure}"))
    out.note(f"replay it: kvorum simulate --seed {result.seed}{option} --trace")
    out.note(f"shrink it: kvorum simulate --seed {result.seed}{option} --shrink")


def _show_one(result: Result, trace: bool) -> None:
    out.json(_document(result))
    if trace:
        out.line(Multiline(result.text))
    out.line(f"seed {result.seed}: {result.plan}")
    out.line(
        f"{result.operations} operations, {sum(result.faults.values())} faults, "
        f"{result.virtual_microseconds / 1e6:.1f} virtual seconds, trace hash {result.digest}"
    )
    _show_exemptions(result)
    for failure in result.failures:
        out.line(Multiline(failure))
    if result.failures:
        raise CommandFailed(f"seed {result.seed} failed")


def _show_exemptions(stats: RunStats) -> None:
    rows = [
        [label, str(stats.exemptions[label]), one.link, one.kind]
        for one in Exemption
        for label in (one.label, one.avoided_label)
        if stats.exemptions[label]
    ]
    if rows:
        out.table(["exemption", ">uses", "manual", "kind"], rows)
    out.line(
        f"{stats.fully_checked_keys} of {stats.keys} keys ({stats.fully_checked_share:.1%}) were "
        "fully checked, without an exemption"
    )


def _figures(stats: RunStats) -> dict[str, Any]:
    return {
        "operations": stats.operations,
        "outcomes": stats.counts,
        "faults": stats.faults,
        "fault_points": stats.points,
        "counters": stats.counters,
        "exemptions": {one.label: stats.exemptions[one.label] for one in Exemption},
        "avoided_exemptions": {one.label: stats.exemptions[one.avoided_label] for one in Exemption},
        "exemption_kinds": {one.label: one.kind for one in Exemption},
        "keys": stats.keys,
        "fully_checked_keys": stats.fully_checked_keys,
        "fully_checked_share": stats.fully_checked_share,
        "threshold_crossings": {name: stats.crossings[name] for name in THRESHOLDS},
        "seeds_with_scaled_durations": int(stats.scaled),
        "inside_the_promise": stats.inside,
        "lost_outside_the_promise": stats.outside_promise,
    }


def _document(result: Result) -> dict[str, Any]:
    return {
        "seed": result.seed,
        "plan": result.plan,
        "failures": result.failures,
        "trace_hash": result.digest,
        "virtual_seconds": result.virtual_microseconds / 1e6,
        **_figures(result),
    }


def _show_many(totals: Totals, seconds: float) -> None:
    out.json(
        {
            "seeds": totals.seeds,
            "failed": [_document(result) for result in totals.failed],
            "fault_points_never_hit": totals.points_never_hit,
            "counters_at_zero": totals.counters_at_zero,
            "virtual_hours": totals.virtual_hours,
            "seconds": seconds,
            **_figures(totals),
        }
    )
    points = {name: totals.points.get(name, 0) for name in POINTS}
    for what, number, counts in (
        ("fault", ">times", totals.faults),
        ("fault point", ">hits", points),
        ("threshold", ">crossings", {name: totals.crossings[name] for name in THRESHOLDS}),
        ("outcome", ">times", totals.counts),
    ):
        out.table([what, number], [[name, str(counts[name])] for name in sorted(counts)])
    _show_exemptions(totals)
    out.line(
        f"{totals.seeds} seeds ({totals.inside} of them within the fault model that the "
        f"guarantees cover), {totals.operations} operations, {totals.fault_count} faults, "
        f"{totals.virtual_hours:.2f} virtual hours in {seconds:.0f} s"
    )
    out.line(f"{totals.scaled} of {totals.seeds} seeds had scaled durations")
    out.line(
        f"{len(totals.failed)} seeds failed; {totals.outside_promise} writes were lost to faults "
        "that the guarantees do not cover"
    )
    if totals.points_never_hit:
        out.line(f"fault injection points never hit: {', '.join(totals.points_never_hit)}")
    if totals.counters_at_zero:
        out.line(f"counters that stayed at zero: {', '.join(totals.counters_at_zero)}")
