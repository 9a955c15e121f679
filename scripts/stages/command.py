"""The command line of the runner, which selects the stages and decides the exit code."""

import argparse
import os
import signal
import time
from collections.abc import Sequence
from pathlib import Path
from types import FrameType

import scripts.stages
from scripts.stage_list import Stage, Tier, stages_of
from scripts.stages import report
from scripts.stages.processes import Processes
from scripts.stages.schedule import run_stages
from scripts.stages.verdicts import REQUIRE, Outcome, Verdict, Verdicts
from scripts.stages.working_tree import changed_files, read_tree


class Signalled(BaseException):
    """A signal asks the runner to stop. The argument is its number."""


def main(words: Sequence[str], known: Sequence[Stage], root: Path) -> int:
    parser = _parser(known)
    arguments = parser.parse_args(words)
    names = [stage.name for stage in known]
    if unknown := [name for name in arguments.stages if name not in names]:
        parser.error(f"unknown stage {', '.join(unknown)}; the stages are {', '.join(names)}")
    only_reports = arguments.status or arguments.json
    tier = arguments.tier or (Tier.ALL if only_reports else Tier.QUICK)
    named = [stage for stage in known if stage.name in arguments.stages]
    stages = named or stages_of(tier, known)
    tree = read_tree(root)
    verdicts = Verdicts(root, tree) if tree else None
    is_gate = only_reports or (tier in (Tier.ALL, Tier.SPEED) and not named)
    if is_gate and not verdicts:
        parser.error(f"verdicts belong to a Git checkout, and Git finds none in {root}")
    if only_reports:
        assert verdicts
        return _report_gate(stages, verdicts, arguments.json)
    _stop_on_signals()
    try:
        if verdicts and is_gate:
            return _resume(stages, root, verdicts)
        return _run_afresh(stages, root, verdicts)
    except Signalled as stop:
        print("\nInterrupted. The stages that were running have no verdict.", flush=True)
        return 128 + int(stop.args[0])


def _parser(known: Sequence[Stage]) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser("python -m scripts.stages", description=scripts.stages.__doc__)
    names = ", ".join(stage.name for stage in known)
    parser.add_argument("stages", nargs="*", metavar="STAGE", help=f"any of {names}")
    tiers = parser.add_mutually_exclusive_group()
    for option, tier, text in (
        ("--ci", Tier.CI, "run the stages of CI"),
        ("--all", Tier.ALL, "run or resume all stages that do not depend on the machine's speed"),
        ("--speed", Tier.SPEED, "run or resume the stages that depend on the machine's speed"),
    ):
        tiers.add_argument(option, dest="tier", action="store_const", const=tier, help=text)
    parser.add_argument(
        "--status", action="store_true", help="only print the verdicts, by default those of --all"
    )
    parser.add_argument("--json", action="store_true", help="like --status, but print JSON")
    return parser


def _stop_on_signals() -> None:
    numbers = [signal.SIGINT, signal.SIGTERM]
    if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:  # nohup ignores it.
        numbers.append(signal.SIGHUP)

    def stop(number: int, frame: FrameType | None) -> None:
        # A second signal must not interrupt the cleanup.
        for each in numbers:
            signal.signal(each, lambda *_: None)
        raise Signalled(number)

    for number in numbers:
        signal.signal(number, stop)


def _run(stages: Sequence[Stage], root: Path, verdicts: Verdicts | None) -> list[Outcome]:
    outcomes: dict[str, Outcome] = {}

    def record(outcome: Outcome) -> None:
        outcomes[outcome.stage] = outcome
        if not verdicts:
            return
        if changed := changed_files(root, verdicts.tree):
            files = ", ".join(changed[:5])
            print(f"== {outcome.stage} gets no verdict, because {files} changed", flush=True)
        else:
            verdicts.record(outcome)

    run_stages(stages, Processes(root), record)
    return [outcomes[stage.name] for stage in stages]


def _run_afresh(stages: Sequence[Stage], root: Path, verdicts: Verdicts | None) -> int:
    """Run all stages, and judge only this run."""
    start = time.monotonic()
    outcomes = _run(stages, root, verdicts)
    report.print_table(outcomes, time.monotonic() - start)
    for stage, outcome in zip(stages, outcomes, strict=True):
        has_failed = verdicts and verdicts.state_of(stage).verdict is Verdict.FAILED
        if has_failed and outcome.verdict is not Verdict.FAILED:
            print(f"\n{stage.name} has FAILED earlier on this tree, so its gate stays red.")
    report.print_counts(outcomes)
    accepted = [Verdict.PASSED]
    if os.environ.get(REQUIRE) != "all":
        accepted.append(Verdict.INCOMPLETE)
    return 0 if all(outcome.verdict in accepted for outcome in outcomes) else 1


def _resume(stages: Sequence[Stage], root: Path, verdicts: Verdicts) -> int:
    """Run the stages that have neither passed nor failed, and judge all runs on this tree."""
    left = []
    for stage in stages:
        verdict = verdicts.state_of(stage).verdict
        if verdict in (Verdict.PASSED, Verdict.FAILED):
            print(f"== {stage.name} has already {verdict.value} on this tree", flush=True)
        else:
            left.append(stage)
    _run(left, root, verdicts)
    return _report_gate(stages, verdicts, as_json=False)


def _report_gate(stages: Sequence[Stage], verdicts: Verdicts, as_json: bool) -> int:
    states = [verdicts.state_of(stage) for stage in stages]
    if as_json:
        report.print_json(states, verdicts.tree)
    else:
        report.print_table(states, None)
        report.print_gate(states, verdicts.tree)
        report.print_counts(states)
    return 0 if report.is_green(states) else 1
