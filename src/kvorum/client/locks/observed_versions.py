"""Remembers since when a client has seen leases unchanged, and when it has released them."""

from typing import Final

LEASES_MAX: Final = 10_000
# A client that asks for a lock this soon after releasing it could overtake the next waiter.
JUST_RELEASED_US: Final = 50_000


class ObservedVersions:
    """Shared by a client's leases, so that many short attempts count as one long wait."""

    def __init__(self) -> None:
        self._seen: dict[tuple[str, str], tuple[object, int]] = {}

    def note_release(self, table: str, key: str, now: int) -> None:
        self._seen.pop((table, key), None)
        self.unchanged_for_us(table, key, None, now)

    def has_just_released(self, table: str, key: str, now: int) -> bool:
        seen = self._seen.get((table, key))
        return seen is not None and seen[0] is None and now < seen[1] + JUST_RELEASED_US

    def unchanged_for_us(self, table: str, key: str, version: object, now: int) -> int:
        """Note the version that a read has returned, and return how long ago it was first seen."""
        seen = self._seen.get((table, key))
        if seen is None and len(self._seen) >= LEASES_MAX:
            self._seen.clear()  # Forgetting a version only delays a takeover.
        if seen is None or seen[0] != version:
            self._seen[table, key] = seen = (version, now)
        return now - seen[1]
