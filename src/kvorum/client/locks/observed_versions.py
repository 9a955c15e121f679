"""Remembers since when a client has seen leases unchanged, and when it has released them."""

from enum import Enum, auto
from typing import Final

LEASES_MAX: Final = 10_000
# A client that asks for a lock this soon after releasing it could overtake the next waiter.
JUST_RELEASED_US: Final = 50_000
# For this long, a lock that nobody else was using is assumed to be free after its release. The time
# is short, because a write that meets an outage may leave the lock taken, which a read cannot.
PROBABLY_FREE_US: Final = 1_000_000


class _Release(Enum):
    """Stands in for the version of a lease that this client has released."""

    CONTENDED = auto()
    UNCONTENDED = auto()


class ObservedVersions:
    """Shared by a client's leases, so that many short attempts count as one long wait."""

    def __init__(self) -> None:
        self._seen: dict[tuple[str, str], tuple[object, int]] = {}

    def note_release(self, table: str, key: str, now: int, was_contended: bool) -> None:
        self._seen.pop((table, key), None)
        release = _Release.CONTENDED if was_contended else _Release.UNCONTENDED
        self.unchanged_for_us(table, key, release, now)

    def has_just_released(self, table: str, key: str, now: int) -> bool:
        seen = self._seen.get((table, key))
        if seen is None or not isinstance(seen[0], _Release):
            return False
        return now < seen[1] + JUST_RELEASED_US

    def guess_free(self, table: str, key: str, now: int) -> bool:
        """Return whether a lock is probably free. Each release allows only one such guess."""
        seen = self._seen.get((table, key))
        if seen is None or seen[0] is not _Release.UNCONTENDED:
            return False
        self._seen.pop((table, key), None)
        return seen[1] + JUST_RELEASED_US <= now < seen[1] + PROBABLY_FREE_US

    def unchanged_for_us(self, table: str, key: str, version: object, now: int) -> int:
        """Note the version that a read has returned, and return how long ago it was first seen."""
        seen = self._seen.get((table, key))
        if seen is None and len(self._seen) >= LEASES_MAX:
            self._seen.clear()  # Forgetting a version only delays a takeover.
        if seen is None or seen[0] != version:
            self._seen[table, key] = seen = (version, now)
        return now - seen[1]
