"""Checks that a DynamoDB item is readable until its expiry time, and no longer.

Each item is a *token* that is written once, so no later write can remove a forgotten lock or supply
a missing expiry time. All times are those of the simulation.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from kvorum.simulator.checks.linearizable import NEVER
from kvorum.simulator.plans.plan import SECOND

# According to the manual, an item is deleted within a second of its expiry time, or within a few
# seconds of the write if that time had already passed.
DELETION_US: Final = SECOND
LATE_WRITE_US: Final = 5 * SECOND


@dataclass
class Token:
    expires: int
    # When a client first knew that the token was written, from an acknowledgment or a read.
    written: int = NEVER
    # When each read began and ended, and whether it found the token.
    reads: list[tuple[int, int, bool]] = field(default_factory=list)

    def record_read(self, began: int, ended: int, is_found: bool) -> None:
        self.reads.append((began, ended, is_found))
        if is_found:
            self.written = min(self.written, ended)


class ExpiryHistory:
    """The tokens of one simulation, in which no clock is off by more than ``skew_us``."""

    def __init__(self, skew_us: int) -> None:
        self._skew_us = skew_us
        self.tokens: dict[str, Token] = {}
        self.enabled = NEVER  # When the table's time to live was reported as enabled.

    def deadline(self, token: Token) -> int:
        """Return the time after which no read may find a token."""
        expires, written = token.expires, token.written + self._skew_us
        if written >= expires:
            expires = written + LATE_WRITE_US
        return max(expires, self.enabled + self._skew_us) + self._skew_us + DELETION_US

    def problems(self) -> Iterator[str]:
        for key, token in self.tokens.items():
            for began, ended, is_found in token.reads:
                if is_found and began > self.deadline(token):
                    yield f"expiry: {key} has expired at {token.expires}, but was read at {began}"
                if not is_found and token.written < began and ended + self._skew_us < token.expires:
                    yield f"expiry: {key} expires at {token.expires}, but was missing at {ended}"
