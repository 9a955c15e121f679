"""Finds the lines that ignore further pages or unprocessed items, although their test has passed.

Most tests store one or two items, or check only a part of a result, so strict mode cannot make them
fail. The node knows which responses were partial, or could have been with more data, and
``page_keys.py`` knows what the program did with each response.
"""

from collections.abc import Iterable, Iterator
from enum import Enum, auto
from typing import NamedTuple

from kvorum.api.emulator.behaviors import Behavior
from kvorum.api.emulator.trial import Cause, Effect, Result
from kvorum.testing.strict.call_sites import Line


class Handling(Enum):
    """What a program did about the rest of a result: its next page, or its unprocessed items."""

    HANDLED = auto()  # It asked for the rest, or handed it to the test.
    IGNORED = auto()  # It never asked whether there is a rest.
    # It saw unprocessed items, and may have reported them in a way that cannot be followed.
    NOTICED = auto()
    DROPPED = auto()  # Its function returned without the unprocessed items.


class Observation(NamedTuple):
    """The handling of one response."""

    cause: Cause  # With the line that made the request.
    line: Line  # The innermost line whose function has not returned the response.
    handling: Handling


class Neglect(NamedTuple):
    """A line that has neglected the rest of a result."""

    effect: Effect
    line: Line
    is_bug: bool  # Otherwise, it is unproved.


def neglects_in(result: Result, observations: Iterable[Observation]) -> Iterator[Neglect]:
    """Judge the responses of a run that has passed."""
    possible = {effect.cause: effect for effect in result.possible}
    effects = {effect.cause: effect for effect in result.effects}
    for cause, line, handling in observations:
        effect = effects.get(cause)
        if handling is Handling.HANDLED:
            continue
        if effect is None or cause.behavior is Behavior.SHORT_PAGES:
            # A program may also continue with a key condition, which the node recognizes.
            if cause in possible and not (effect and effect.is_handled):
                yield Neglect(possible[cause], line, is_bug=False)
        elif not effect.is_handled:
            yield Neglect(effect, line, is_bug=handling is Handling.DROPPED)
