"""The results that a read may have, according to the calls that clients made and their outcomes.

A write with an unknown outcome may take effect at any later time, or never.
"""

import threading
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import NamedTuple


class Outcome(Enum):
    """What a client was told about its write."""

    OK = "ok"
    REFUSED = "refused"
    UNKNOWN = "unknown"


@dataclass
class ExpectedNumbers:
    """A key with one writer, which adds unique numbers and removes numbers that it has read."""

    # Whether the key has at most one value, so that a delayed write can replace a later one.
    is_register: bool = False
    # The numbers whose write was acknowledged, and whose removal was not.
    acknowledged: set[int] = field(default_factory=set)
    # The writes with an unknown outcome: the number that each adds, and those that it removes.
    uncertain: list[tuple[int | None, Sequence[int]]] = field(default_factory=list)

    def on_write(self, added: int | None, removed: Sequence[int], outcome: Outcome) -> None:
        if outcome is Outcome.UNKNOWN:
            self.uncertain.append((added, removed))
        elif outcome is Outcome.OK:
            self.acknowledged -= set(self.acknowledged if self.is_register else removed)
            if added is not None:
                self.acknowledged.add(added)

    def problems(self, found: Sequence[int]) -> Iterator[str]:
        possible = {added for added, _ in self.uncertain}
        if len(found) > (1 if self.is_register else len(set(found))):
            yield f"duplicate values in {found}"
        if surplus := set(found) - self.acknowledged - possible:
            yield f"unexpected values {sorted(surplus)}, which were removed, refused or never sent"
        missing = self.acknowledged - set(found)
        if self.is_register:
            if possible.intersection(found or [None]):
                return
        else:
            missing = missing.difference(*(removed for _, removed in self.uncertain))
        if missing:
            yield f"lost the acknowledged values {sorted(missing)}"


class ExpectedCount:
    """A number that several threads increment."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self.acknowledged = 0
        self._possible = 0

    def on_begin(self) -> None:
        with self._lock:
            self._possible += 1

    def on_end(self, outcome: Outcome) -> None:
        with self._lock:
            self.acknowledged += outcome is Outcome.OK
            self._possible -= outcome is Outcome.REFUSED

    def problems(self, found: int, acknowledged_before: int) -> Iterator[str]:
        """``acknowledged_before`` is the value of ``acknowledged`` when the read began."""
        if found < acknowledged_before:
            yield f"lost {acknowledged_before - found} acknowledged increments"
        if found > self._possible:
            yield f"unexpected increments: {found - self._possible} more than can have succeeded"


class ExpectedExpiry(NamedTuple):
    """An acknowledged value that expires between two times."""

    earliest: float
    latest: float

    def problems(self, is_found: bool, began: float, ended: float) -> Iterator[str]:
        if not is_found and ended < self.earliest:
            yield f"lost {self.earliest - ended:.1f} s before its expiry"
        if is_found and began > self.latest:
            yield f"unexpected value {began - self.latest:.1f} s after its expiry"


def differences(original: Mapping[str, object], copy: Mapping[str, object]) -> Iterator[str]:
    """Describe each key for which a copy differs from the original."""
    for key in sorted(original.keys() | copy.keys()):
        if original.get(key) != copy.get(key):
            yield f"{key} is {copy.get(key)!r} instead of {original.get(key)!r}"
