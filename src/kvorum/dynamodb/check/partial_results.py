"""The rules for lines that ignore further pages or unprocessed items, although their tests pass.

Most tests store one or two items, or check only a part of a result, so strict mode cannot make them
fail. Both checks therefore collect ``Evidence`` of what the program does with each response: pytest
in ``page_keys.py``, and the command in ``command/verdicts.py``. Only this module judges it.

The *rest* of a response is its next page, or its unprocessed items.
"""

from collections.abc import Iterable, Iterator
from enum import Enum, IntEnum, auto
from typing import NamedTuple

from kvorum.dynamodb.check.strict.call_sites import Line
from kvorum.dynamodb.emulator.behaviors import Behavior
from kvorum.dynamodb.emulator.trial import Cause, Effect, Result


class Level(IntEnum):
    """A line is reported only with the lowest of its levels."""

    BUG = 0
    RISK = 1
    UNPROVED = 2


class Handling(Enum):
    """What a program did about the rest of a response."""

    HANDLED = auto()  # It asked for the rest, or handed it to the test.
    IGNORED = auto()  # It never asked whether there is a rest.
    # It saw unprocessed items, and may have reported them in a way that cannot be followed.
    NOTICED = auto()
    DROPPED = auto()  # Its function returned without the unprocessed items.


class Rest(Enum):
    """The evidence that the node has about the rest of a response."""

    POSSIBLE = auto()  # There was none, but there would be with more data.
    REQUESTED = auto()
    LEFT = auto()


class Evidence(NamedTuple):
    """What a check has observed of one response in the program."""

    has_unprocessed_items: bool
    # Whether the rest has reached the test, or the program has taken it apart, as for a token.
    is_handed_over: bool
    is_asked: bool  # Whether the program has looked for the rest. A log or a copy does not count.
    # Whether the function's code names the member that has the rest. A correct loop may end before
    # it reads that member, because it has found its item.
    is_prepared: bool
    is_gone: bool  # Whether the response is known to have been discarded.

    @property
    def handling(self) -> Handling:
        if self.is_handed_over:
            return Handling.HANDLED
        is_aware = self.is_asked or self.is_prepared
        if self.has_unprocessed_items:
            return Handling.DROPPED if self.is_gone and not is_aware else Handling.NOTICED
        return Handling.HANDLED if is_aware else Handling.IGNORED


def level_of(handling: Handling, rest: Rest) -> Level | None:
    """Return the level of a response's finding, or None if the program is correct.

    An ignored page is never a bug, because only the size of the real data decides whether it loses
    items. AWS may leave items of any batch unprocessed.
    """
    if handling is Handling.HANDLED or rest is Rest.REQUESTED:
        return None
    return Level.BUG if handling is Handling.DROPPED and rest is Rest.LEFT else Level.UNPROVED


class Observation(NamedTuple):
    """The handling of one response under pytest."""

    cause: Cause  # With the line that made the request.
    line: Line  # The innermost line whose function has not returned the response.
    handling: Handling


class Neglect(NamedTuple):
    """A line that has neglected the rest of a result."""

    effect: Effect
    line: Line
    is_bug: bool  # Otherwise, it is unproved.


def neglects_in(result: Result, observations: Iterable[Observation]) -> Iterator[Neglect]:
    """Judge the responses of a trial whose test has passed."""
    possible = {effect.cause: effect for effect in result.possible}
    effects = {effect.cause: effect for effect in result.effects}
    for cause, line, handling in observations:
        effect, rest = effects.get(cause), Rest.POSSIBLE
        if effect is not None:
            # A program may also continue with a key condition, which the node recognizes.
            rest = Rest.REQUESTED if effect.is_handled else Rest.LEFT
        if effect is None or cause.behavior is Behavior.SHORT_PAGES:
            effect = possible.get(cause)
        if effect is not None and (level := level_of(handling, rest)) is not None:
            yield Neglect(effect, line, is_bug=level is Level.BUG)
