"""Tells users what the emulator has done to their calls, in the log and in test reports.

A program that reacts correctly is not blamed. An explanation can name the *follow-ups* that it
expects, such as a request for the next page, and is withdrawn when all of them have arrived.
"""

from collections.abc import Collection, Hashable
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple

import msgspec
import structlog

from kvorum.dynamodb.emulator.behaviors import Behavior
from kvorum.dynamodb.emulator.trial import Cause, Trial
from kvorum.dynamodb.operations.runtime import ApiRuntime

KEPT_MAX: Final = 100
FOLLOW_UPS_MAX: Final = 10_000  # Beyond this number, the oldest can no longer withdraw anything.
LOG_INTERVAL_US: Final = 5_000_000  # The same explanation is logged at most this often.
# A log line cannot be withdrawn, so an explanation waits this long for its follow-ups.
LOG_DELAY_SECONDS: Final = 2.0


class Explanation(msgspec.Struct, frozen=True):
    """Something that the emulator did on purpose, and how a program should handle it."""

    cause: str  # The name of a behavior of strict mode, or "fault".
    problem: str
    fix: str
    caller: str  # The file and line that made the call, if the request has named them.

    @property
    def text(self) -> str:
        return f"{self.problem}; {self.fix}" if self.fix else self.problem


@dataclass(slots=True)
class _Tally:
    """How often an explanation has occurred without being withdrawn."""

    count: int = 0
    quiet_until: int = 0  # The time until which it is not logged again.


@dataclass(slots=True, eq=False)
class _Occurrence:
    explanation: Explanation
    tally: _Tally
    missing_follow_ups: int


class Explanations:
    """The latest distinct explanations."""

    def __init__(self, runtime: ApiRuntime) -> None:
        self._runtime = runtime
        self._tallies: dict[Explanation, _Tally] = {}  # The most recent is last.
        self._expected: dict[Hashable, list[_Occurrence]] = {}  # By follow-up.
        self._expected_count = 0
        self._unlogged: list[_Occurrence] = []

    def add(self, explanation: Explanation, follow_ups: Collection[Hashable] = ()) -> None:
        """Add an explanation, which is withdrawn if it has ``follow_ups`` and all arrive."""
        tally = self._tallies[explanation] = self._tallies.pop(explanation, _Tally())
        tally.count += 1
        if len(self._tallies) > KEPT_MAX:
            del self._tallies[next(iter(self._tallies))]
        occurrence = _Occurrence(explanation, tally, len(follow_ups))
        if not follow_ups:
            self._log(occurrence)
            return
        for follow_up in follow_ups:
            self._expected.setdefault(follow_up, []).append(occurrence)
        self._expected_count += len(follow_ups)
        while self._expected_count > FOLLOW_UPS_MAX:
            self._expected_count -= len(self._expected.pop(next(iter(self._expected))))
        self._unlogged.append(occurrence)
        self._runtime.call_later(LOG_DELAY_SECONDS, partial(self._log_if_due, occurrence))

    def on_follow_up(self, follow_up: Hashable, caller: str) -> None:
        """Count a request as the follow-up of one occurrence, if any expects it.

        That is the latest occurrence of the same caller, or else the latest of all, because a
        program may request the first page in one line and the other pages in another.
        """
        waiting = self._expected.get(follow_up)
        if waiting is None:
            return
        occurrence = ([one for one in waiting if one.explanation.caller == caller] or waiting)[-1]
        waiting.remove(occurrence)
        if not waiting:
            del self._expected[follow_up]
        self._expected_count -= 1
        occurrence.missing_follow_ups -= 1
        if not occurrence.missing_follow_ups:
            occurrence.tally.count -= 1
            if occurrence in self._unlogged:
                self._unlogged.remove(occurrence)

    def is_withdrawn(self, explanation: Explanation) -> bool:
        """Return whether all occurrences of an explanation have got their follow-ups."""
        return explanation in self._tallies and not self._tallies[explanation].count

    def recent(self) -> list[dict[str, object]]:
        """Return the explanations as documents, of which the last has occurred most recently."""
        return [
            msgspec.structs.asdict(one) | {"text": one.text, "count": tally.count}
            for one, tally in self._tallies.items()
            if tally.count
        ]

    def clear(self) -> None:
        """Forget all explanations, and log those that were still waiting for follow-ups."""
        for occurrence in self._unlogged:
            self._log(occurrence)
        self._unlogged.clear()
        self._tallies.clear()
        self._expected.clear()
        self._expected_count = 0

    def _log_if_due(self, occurrence: _Occurrence) -> None:
        if occurrence in self._unlogged:
            self._unlogged.remove(occurrence)
            self._log(occurrence)

    def _log(self, occurrence: _Occurrence) -> None:
        now, explanation = self._runtime.node.env.now, occurrence.explanation
        if now >= occurrence.tally.quiet_until:
            occurrence.tally.quiet_until = now + LOG_INTERVAL_US
            caller = {"caller": explanation.caller} if explanation.caller else {}
            structlog.get_logger("kvorum").warning(
                "dynamodb_emulated", cause=explanation.cause, text=explanation.text, **caller
            )


class Explainer(NamedTuple):
    """Adds and withdraws explanations on behalf of one call."""

    explanations: Explanations
    caller: str
    program_call: str = ""  # As in the request header.
    trial: Trial | None = None

    def allows(self, behavior: Behavior, is_between_calls: bool = False) -> bool:
        """Return whether the running trial, if any, allows a behavior at this call's line."""
        trial = self.trial
        return not trial or trial.selection.allows(Cause(self.caller, behavior, is_between_calls))

    def is_other_call(self, program_call: str) -> bool:
        """Return whether a request with this header may be from another call of the program."""
        return not program_call or program_call != self.program_call

    def misbehave(
        self,
        behavior: Behavior,
        problem: str,
        fix: str,
        follow_ups: Collection[Hashable] = (),
        is_between_calls: bool = False,
    ) -> bool:
        """Return whether a behavior may use an opportunity, and explain the behavior if so."""
        is_allowed = self.allows(behavior, is_between_calls)
        explanation = Explanation(str(behavior), problem, fix, self.caller)
        if is_allowed:
            self.explanations.add(explanation, follow_ups)
        if self.trial is not None:
            cause = Cause(self.caller, behavior, is_between_calls)
            if is_allowed:
                is_handled = partial(self.explanations.is_withdrawn, explanation)
                self.trial.on_effect(cause, problem, fix, is_handled)
            else:
                self.trial.on_prevented(cause)
        return is_allowed

    def add(
        self, cause: str, problem: str, fix: str, follow_ups: Collection[Hashable] = ()
    ) -> None:
        """Explain something that has occurred."""
        if isinstance(cause, Behavior):
            self.misbehave(cause, problem, fix, follow_ups)
        else:
            self.explanations.add(Explanation(cause, problem, fix, self.caller), follow_ups)

    def add_possible(self, behavior: Behavior, problem: str, fix: str) -> None:
        """Tell the running trial, if any, that this call's result could be partial."""
        if self.trial is not None:
            self.trial.on_possible(Cause(self.caller, behavior), problem, fix)

    def on_follow_up(self, follow_up: Hashable) -> None:
        self.explanations.on_follow_up(follow_up, self.caller)
