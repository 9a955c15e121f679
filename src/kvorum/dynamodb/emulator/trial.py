"""Limits strict mode to selected lines, so that a test harness can prove what makes a test fail.

A *trial* is one run of a test. It allows only some *causes*, and reports those that have occurred,
and those that would have occurred if they had been allowed. No behavior ends with time during a
trial, so that its result does not depend on the speed of the machine.
"""

from collections.abc import Callable

import msgspec

from kvorum.dynamodb.emulator.behaviors import Behavior
from kvorum.protocol.environment import Environment


class Cause(msgspec.Struct, frozen=True, order=True, forbid_unknown_fields=True):
    """One behavior of strict mode at one line."""

    caller: str  # As in the request header. It is empty for all requests without that header.
    behavior: Behavior
    # Whether the behavior concerns a write or a new table from an earlier call of the program.
    is_between_calls: bool = False


class Selection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The causes that a trial allows."""

    causes: frozenset[Cause] = frozenset()
    # These behaviors are allowed at all lines, though not between calls, and not for ``omitted``.
    everywhere: frozenset[Behavior] = frozenset()
    omitted: frozenset[Cause] = frozenset()

    def allows(self, cause: Cause) -> bool:
        if cause in self.causes:
            return True
        is_everywhere = cause.behavior in self.everywhere and not cause.is_between_calls
        return is_everywhere and cause not in self.omitted


class Effect(msgspec.Struct, frozen=True):
    """What a cause has done in a trial."""

    cause: Cause
    problem: str
    fix: str
    is_handled: (
        bool  # Whether the program has sent all follow-ups, such as the next page's request.
    )


class Result(msgspec.Struct):
    """The causes that a trial has met, in the order of their first occurrence."""

    effects: list[Effect] = []
    prevented: list[Cause] = []
    # The partial results that a line could get with more data, whether or not it has got any.
    possible: list[Effect] = []


class Trial:
    """The running trial."""

    def __init__(self, selection: Selection) -> None:
        self.selection = selection
        # For each cause and problem: the fix, and a function that tells whether it was handled.
        self._effects: dict[Cause, dict[str, tuple[str, Callable[[], bool]]]] = {}
        self._prevented: dict[Cause, None] = {}
        self._possible: dict[Cause, Effect] = {}

    def on_effect(
        self, cause: Cause, problem: str, fix: str, is_handled: Callable[[], bool]
    ) -> None:
        self._effects.setdefault(cause, {})[problem] = fix, is_handled

    def on_prevented(self, cause: Cause) -> None:
        self._prevented[cause] = None

    def on_possible(self, cause: Cause, problem: str, fix: str) -> None:
        self._possible.setdefault(cause, Effect(cause, problem, fix, is_handled=False))

    def result(self) -> Result:
        """Return one effect for each cause, which is an unhandled one if there is any."""
        effects = [
            min(
                (
                    Effect(cause, text, fix, is_handled())
                    for text, (fix, is_handled) in all_.items()
                ),
                key=lambda effect: effect.is_handled,
            )
            for cause, all_ in self._effects.items()
        ]
        return Result(effects, [*self._prevented], [*self._possible.values()])


class Clock:
    """The monotonic clock by which the behaviors of strict mode end. A trial stops it."""

    def __init__(self, env: Environment) -> None:
        self._env = env
        self.is_stopped = False

    @property
    def now(self) -> int:
        return 0 if self.is_stopped else self._env.now
