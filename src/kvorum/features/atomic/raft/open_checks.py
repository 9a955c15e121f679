"""The reads of one leader that still await their confirmation (see ``cross_checks.py``)."""

from collections.abc import Callable
from functools import partial
from typing import Final

from kvorum.features.atomic.raft.cross_checks import CrossChecks
from kvorum.protocol.replicas.dead_ranges import DeadRun

NO_ENTRY: Final = 0
# If no follower has confirmed a read within this time, the leader verifies the read itself.
SCRUB_AFTER_US: Final = 300_000


class Check:
    """One read that needs a confirmation."""

    __slots__ = (
        "asked", "created_at", "dead_runs", "encoded", "index", "is_late", "is_open",
        "is_scrubbing",
    )  # fmt: skip

    def __init__(self, encoded: bytes, index: int, created_at: int) -> None:
        self.encoded = encoded
        self.index = index  # The log entry that was computed from the read, or ``NO_ENTRY``.
        self.created_at = created_at
        self.is_open = True
        self.asked = 0  # Bit mask of the followers that were asked first.
        self.is_late = False  # Whether the check has been sent to all followers.
        self.is_scrubbing = False
        # The tombstones that later scans may skip once a follower has confirmed this read.
        self.dead_runs: list[DeadRun] | None = None


class OpenChecks:
    """One leader's unconfirmed checks."""

    __slots__ = ("_cross_checks", "of_entries", "of_responses")

    def __init__(self, cross_checks: CrossChecks) -> None:
        self._cross_checks = cross_checks
        self.of_entries: dict[int, Check] = {}  # By log index, in ascending order.
        # The checks of gets, scans and failed conditions, oldest first.
        self.of_responses: dict[Check, None] = {}

    def add(self, encoded: bytes, index: int, now: int) -> Check:
        check = Check(encoded, index, now)
        if index == NO_ENTRY:
            self.of_responses[check] = None
        else:
            self.of_entries[index] = check
        return check

    def attach(self, check: Check, dead_runs: list[DeadRun]) -> None:
        """Let the check of a scan decide whether later scans may skip its tombstones."""
        check.dead_runs = dead_runs
        self._cross_checks.propose(dead_runs)

    def _resolve_runs(self, check: Check, is_confirmed: bool) -> None:
        if check.dead_runs is not None:
            self._cross_checks.resolve(check.dead_runs, is_confirmed)
            check.dead_runs = None

    def abandon(self) -> None:
        """Withdraw the proposed dead ranges, because the leader has stepped down."""
        for check in self.of_responses:
            self._resolve_runs(check, False)

    def close(self, check: Check) -> None:
        """Close a check that has been confirmed."""
        self._resolve_runs(check, True)
        check.is_open = False
        if check.index == NO_ENTRY:
            self.of_responses.pop(check, None)
        else:
            self.of_entries.pop(check.index, None)

    def between(self, first: int, last: int) -> list[Check]:
        """Return the checks of the entries from ``first`` to ``last``."""
        checks = self.of_entries
        if last - first >= len(checks):  # A log's first commit spans about 2**50 indexes.
            return [check for check in checks.values() if first <= check.index <= last]
        return [checks[index] for index in range(first, last + 1) if index in checks]

    def last_confirmed(self, first: int, last: int) -> int:
        """Return the index up to which the entries from ``first`` to ``last`` need no check."""
        for index in self.of_entries:
            if index >= first:
                return min(index - 1, last)
        return last

    def take_late(self, created_by: int) -> list[Check]:
        """Return the checks of responses that have become late since the last call."""
        late = [
            one for one in self.of_responses if one.created_at <= created_by and not one.is_late
        ]
        for check in late:
            check.is_late = True
        return late

    def scrub(self, check: Check, on_closed: Callable[[], None]) -> None:
        """Verify a read against the Merkle tree, and close its check afterwards."""
        if check.is_open and not check.is_scrubbing:
            check.is_scrubbing = True
            self._cross_checks.scrub(check.encoded, partial(self._finish_scrub, check, on_closed))

    def _finish_scrub(self, check: Check, on_closed: Callable[[], None]) -> None:
        # A scrub also ends if it had no leaf to compare with, or if a damaged node must continue.
        # That is not enough to exempt the range from all later checks.
        self._resolve_runs(check, False)
        self.close(check)
        on_closed()

    def scrub_overdue(self, now: int, on_closed: Callable[[], None]) -> None:
        """Verify the reads that no follower has confirmed in time."""
        for check in [*self.of_entries.values(), *self.of_responses]:
            if now - check.created_at >= SCRUB_AFTER_US:
                self.scrub(check, on_closed)
