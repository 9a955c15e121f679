"""Prints the outcomes of stages, for people or as JSON."""

from collections.abc import Sequence

import msgspec

from scripts.stages.verdicts import Outcome, Verdict, total
from scripts.stages.working_tree import WorkingTree


def is_green(outcomes: Sequence[Outcome]) -> bool:
    return all(outcome.verdict is Verdict.PASSED for outcome in outcomes)


def print_table(outcomes: Sequence[Outcome], seconds: float | None) -> None:
    """``seconds`` is the wall time of this run, if it has run all these stages."""
    print(f"{'stage':<18}{'wall':>8}{'CPU':>9}")
    for outcome in outcomes:
        times = f"{outcome.seconds:>6.0f} s{outcome.cpu_seconds:>7.0f} s"
        if outcome.verdict is Verdict.NOT_RUN:
            times = ""
        verdict = "FAILED" if outcome.verdict is Verdict.FAILED else outcome.verdict.value
        if outcome.other_passes:
            verdict += f", although {outcome.other_passes} of its runs passed"
        print(f"{outcome.stage:<18}{times:17}  {verdict}")
    wall = "" if seconds is None else f"{seconds:.0f} s"
    print(f"{'all':<18}{wall:>8}{sum(outcome.cpu_seconds for outcome in outcomes):>7.0f} s")
    counts = total(outcome.counts for outcome in outcomes)
    if counts.lacking:
        print("\nNot run, because this machine lacks a requirement:", *counts.lacking, sep="\n  ")
    if counts.failures:
        print("\nFailed tests:", *counts.failures, sep="\n  ")


def print_gate(states: Sequence[Outcome], tree: WorkingTree) -> None:
    verdicts = [state.verdict for state in states]
    passed = f"{verdicts.count(Verdict.PASSED)} of {len(states)} stages have passed"
    print(f"\n{'GREEN' if is_green(states) else 'RED'}: {passed} on {tree.describe()}.")
    if Verdict.FAILED in verdicts:
        print("A stage that has failed stays red on this tree, so fix the cause of its failure.")
    if Verdict.INCOMPLETE in verdicts:
        print('Incomplete stages run again. As root, "make system-packages" installs their tools.')


def print_counts(outcomes: Sequence[Outcome]) -> None:
    counts = total(outcome.counts for outcome in outcomes)
    print(f"\n{counts.passed} passed, {counts.failed} failed, {counts.skipped} skipped", flush=True)


def print_json(states: Sequence[Outcome], tree: WorkingTree) -> None:
    commit = None if tree.is_dirty else tree.commit
    state = {"green": is_green(states), "commit": commit, "tree": tree.digest, "stages": states}
    print(msgspec.json.encode(state).decode())
