"""Decides which runs a test needs, and which causes they prove.

The first run allows all behaviors that can reveal a bug, and most tests need no other. If the test
fails, the causes that have occurred are omitted until it passes, so that none can hide another.
Each of them is then tried alone. The same search follows for the risks of the passing run.
"""

from collections.abc import Generator
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final, NamedTuple

from msgspec.structs import replace

from kvorum.dynamodb.check.repeated.page_keys import KeyUse, Usage
from kvorum.dynamodb.check.strict.call_sites import Line
from kvorum.dynamodb.emulator.behaviors import Behavior
from kvorum.dynamodb.emulator.trial import Cause, Effect, Result, Selection

# A test that fails with one of these behaviors may be at fault itself: it expects an order that the
# program never promised, runs calls at the same time, or has created a table with little capacity.
RISKY: Final = frozenset(
    (Behavior.SCAN_ORDER, Behavior.BATCH_ORDER, Behavior.CONFLICTS, Behavior.CAPACITY)
)
STALE: Final = frozenset((Behavior.STALE_READS, Behavior.STALE_INDEXES))
ALL_BUGS: Final = Selection(everywhere=frozenset(Behavior) - RISKY)
# The control for a proof. It differs from the plain node only in deleting expired items at once,
# and not after some seconds.
NOTHING: Final = Selection()


class Run(NamedTuple):
    """One run of a test."""

    number: int
    has_failed: bool
    is_skipped: bool
    trial: Result  # Empty for a run on the plain node.
    key_uses: dict[Cause, KeyUse]  # For the partial results.

    def effect_of(self, cause: Cause) -> Effect | None:
        return next((effect for effect in self.trial.effects if effect.cause == cause), None)


class Proof(NamedTuple):
    """A cause that makes the test fail, and a run that shows it."""

    effect: Effect
    run: Run
    is_bug: bool
    line: Line | None  # The line at fault, if that is not the line which made the request.


class Conclusion(StrEnum):
    CHECKED = "checked"
    FAILS_ANYWAY = "fails anyway"
    # The test has failed in some run, but it is flaky, cannot be repeated, or needs several causes.
    INCONCLUSIVE = "inconclusive"


class Verdict(NamedTuple):
    conclusion: Conclusion
    shown: Run  # The run that pytest reports.
    proofs: list[Proof]


# Yields the selection for the next run, or None for the plain node, and receives that run.
Plan = Generator[Selection | None, Run, Verdict]


@dataclass
class Knowledge:
    """The bugs and risks that earlier tests in this process have proved or tried."""

    fails_on_risks: bool
    # The proved causes.
    bugs: set[Cause] = field(default_factory=set)
    risks: set[Cause] = field(default_factory=set)
    # The risks that any test has been repeated with, whatever the result.
    tried_risks: set[Cause] = field(default_factory=set)


class Prover:
    """The search for the causes of one test."""

    def __init__(self, knowledge: Knowledge) -> None:
        self._knowledge = knowledge
        self._proofs: dict[Cause, Proof] = {}
        self._harmless: set[Cause] = set()  # These fail the test, though no line is at fault.
        self._has_unexplained_failure = False
        self._has_last_run_failed = False
        self._has_passed_without_effects = False

    def plan(self) -> Plan:
        first = yield from self._run(ALL_BUGS)
        if first.is_skipped:
            return Verdict(Conclusion.CHECKED, first, [])
        passing = yield from self._search(ALL_BUGS, first)
        if passing.has_failed:
            passing = yield from self._run(None)
            if passing.has_failed:
                return Verdict(Conclusion.FAILS_ANYWAY, passing, [])
            # Strict mode has made a difference that no effect explains, or the test is flaky.
            conclusion = Conclusion.INCONCLUSIVE if first.trial.effects else Conclusion.CHECKED
            return Verdict(conclusion, passing, [])
        if any(effect.cause.behavior in STALE for effect in passing.trial.effects):
            # A stale page may have been too small to be cut, in a test that tolerates staleness.
            fresh = Selection(everywhere=ALL_BUGS.everywhere - STALE, omitted=self._judged)
            yield from self._search(fresh, (yield from self._run(fresh)))
        if risks := self._risks_in(passing):
            yield from self._search(risks, (yield from self._run(risks)))
        # The last run must pass. That shows that the test can be repeated, and leaves the state
        # that the following tests expect.
        is_new = not self._proofs.keys() <= self._knowledge.bugs | self._knowledge.risks
        needs_control = self._has_last_run_failed or (
            is_new and not self._has_passed_without_effects
        )
        if needs_control and (yield from self._run(NOTHING)).has_failed:
            return Verdict(Conclusion.INCONCLUSIVE, passing, [])
        return self._verdict(passing)

    def _verdict(self, passing: Run) -> Verdict:
        proofs = [*self._proofs.values()]
        for cause, proof in self._proofs.items():
            (self._knowledge.bugs if proof.is_bug else self._knowledge.risks).add(cause)
        failing = [proof for proof in proofs if proof.is_bug]
        if self._knowledge.fails_on_risks:
            failing += proofs
        is_open = self._has_unexplained_failure and not failing
        conclusion = Conclusion.INCONCLUSIVE if is_open else Conclusion.CHECKED
        return Verdict(conclusion, failing[0].run if failing else passing, proofs)

    @property
    def _judged(self) -> frozenset[Cause]:
        return frozenset(self._proofs.keys() | self._harmless)

    def _risks_in(self, run: Run) -> Selection | None:
        """Select the risks that a run has met, unless they cannot change the test's result."""
        knowledge = self._knowledge
        risks = {cause for cause in run.trial.prevented if _is_risk(cause)}
        if not knowledge.fails_on_risks:
            bugs = knowledge.bugs | {cause for cause, one in self._proofs.items() if one.is_bug}
            risks -= knowledge.risks | {replace(bug, is_between_calls=True) for bug in bugs}
        if not knowledge.bugs.isdisjoint(self._proofs):
            # If one bug fails most tests of a suite, this keeps each of them at two runs.
            risks -= knowledge.tried_risks
        knowledge.tried_risks |= risks
        return Selection(frozenset(risks)) if risks else None

    def _run(self, selection: Selection | None) -> Generator[Selection | None, Run, Run]:
        run = yield selection
        self._has_last_run_failed = run.has_failed
        self._has_passed_without_effects |= not run.has_failed and not run.trial.effects
        return run

    def _search(self, selection: Selection, run: Run) -> Generator[Selection | None, Run, Run]:
        """Prove the causes of a run's failure, and return the run without any of them."""
        failures: list[tuple[Run, list[Effect]]] = []
        while run.has_failed and (effects := run.trial.effects):
            known = [effect for effect in effects if self._shows_known_bug(run, effect)]
            # A program that has sent all follow-ups is suspected only if nothing else is.
            suspects = known or [effect for effect in effects if not effect.is_handled] or effects
            failures.append((run, suspects))
            causes = {effect.cause for effect in suspects}
            if len(effects) == len(known) == 1:
                causes |= self._knowledge.bugs  # One is enough to fail the test.
            selection = replace(
                selection, causes=selection.causes - causes, omitted=selection.omitted | causes
            )
            run = yield from self._run(selection)
        if run.has_failed:
            self._has_unexplained_failure = True
            return run
        for failure, suspects in failures:
            for effect in suspects:
                yield from self._try_alone(effect, failure)
            if self._judged.isdisjoint(effect.cause for effect in suspects):
                self._has_unexplained_failure = True
        return run

    def _shows_known_bug(self, run: Run, effect: Effect) -> bool:
        proof = _proof_in(run, effect.cause) if effect.cause in self._knowledge.bugs else None
        return proof is not None and proof.is_bug

    def _try_alone(self, effect: Effect, failure: Run) -> Generator[Selection | None, Run, None]:
        cause = effect.cause
        selection, run = Selection(frozenset([cause])), failure
        if len(failure.trial.effects) > 1:
            run = yield from self._run(selection)
            if not run.effect_of(cause) and not effect.is_handled and not _is_risk(cause):
                # The line is reached only after the same behavior elsewhere, as a request for the
                # second page is.
                selection = Selection(everywhere=frozenset([cause.behavior]), omitted=self._judged)
                run = yield from self._run(selection)
        proof = _proof_in(run, cause)
        if proof is None:
            if run.has_failed and run.effect_of(cause):
                self._harmless.add(cause)
            return
        if proof.is_bug and cause not in self._knowledge.bugs:
            # A bug fails the run, so a flaky test must not produce one by chance. The test
            # therefore has to fail three times in all, and to pass in between.
            for expects_failure in (True, False, True) if run is failure else (False, True):
                again = yield from self._run(selection if expects_failure else NOTHING)
                if again.has_failed != expects_failure:
                    return
        self._proofs[cause] = proof


def _is_risk(cause: Cause) -> bool:
    return cause.is_between_calls or cause.behavior in RISKY


def _proof_in(run: Run, cause: Cause) -> Proof | None:
    """Return what a run with a single cause proves against the program, if anything."""
    effect = run.effect_of(cause)
    if effect is None or not run.has_failed:
        return None
    use = run.key_uses.get(cause)
    if use is None:
        return Proof(effect, run, not _is_risk(cause), None)
    if cause.behavior is Behavior.UNPROCESSED_ITEMS:
        return Proof(effect, run, True, use.line)
    if use.usage is Usage.HANDED_OVER:
        return None
    return Proof(effect, run, use.usage is not Usage.NOTICED, use.line)
