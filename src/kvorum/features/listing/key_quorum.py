"""Decides which owners must list a segment of the ring, and merges their keys.

A *segment* is a run of partitions with the same owners. The rules follow those of a get
(``protocol/requests/quorum_read.py``):

- ``r`` owners must respond that have caught up. A damaged record does not count for its key.
- If there are too few, all other owners are asked, and one complete owner in another region. An
  owner that has merely crashed then counts. One that has lost its data counts only if all owners
  have responded, or if none of them has data and the other region has responded.
- Fallback nodes do not count, because they lack all but the latest writes. With fewer than ``r``
  owners, the listing fails unless the client accepts a partial result.
- The nodes that have hints for the owners are asked first, and the keys of those hints are read
  with gets (``protocol/requests/hint_read.py``).
- An atomic table needs a majority of voting owners in the primary region, or else all its owners,
  as an election does. They need not have caught up after a crash (``health/synced_writes.py``).

If only some owners have a value for a key, the node reads the key with a get, which tells a new key
from a deleted one. On an atomic table, a majority of the owners also report the keys of their
unapplied Raft entries, so the listing sees every acknowledged write without a leader for each
partition.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Callable
from typing import NamedTuple

from kvorum.errors import QuorumNotMet
from kvorum.wire.client_frames import FALLBACK_READ, MAY_MISS
from kvorum.wire.messages.listing import KeyPair, ScannedRange, Standing


class Quorum(NamedTuple):
    """The quorum that a listing requires in each segment."""

    r: int
    is_atomic: bool
    is_synced: bool  # Whether the table's writes are on the disks of a quorum when they succeed.
    allows_partial: bool  # Whether one owner is enough, and unreadable records are skipped.


class Segment:
    """One segment, and the results of the owners that have scanned it."""

    def __init__(
        self,
        quorum: Quorum,
        partitions: range,
        start: bytes,
        end: bytes,
        owners: list[int],
        remote: list[int],
    ) -> None:
        """``owners`` count toward the quorum, and ``remote`` do not. The best come first."""
        self.quorum = quorum
        self.partitions = partitions
        self.start = start
        # The end of the listed range. It is lowered if an owner's scan ends early.
        self.end = end
        self.owners = owners
        self.remote = remote
        self.r = len(owners) // 2 + 1 if quorum.is_atomic else min(quorum.r, len(owners))
        self.tried: set[int] = set()
        self.results: dict[int, ScannedRange] = {}
        self.asked_holders: set[int] = set()
        self.hinted: list[KeyPair] = []  # The keys for which those members have hints.

    def next_holders(self, known: list[int]) -> list[int]:
        """Return the holders of hints that must be asked next. The owners are then asked again."""
        named = [one for result in self.results.values() for one in result.hint_holders]
        holders = sorted({*known, *named} - self.asked_holders)
        if holders:
            self.asked_holders.update(holders)
            self.tried, self.results = set(), {}
        return holders

    def add_hints(self, result: ScannedRange) -> None:
        self.hinted += result.pending
        self.end = min(self.end, result.end)

    def add(self, member: int, result: ScannedRange) -> None:
        self.results[member] = result
        self.end = min(self.end, result.end)

    def _with_standing(self, members: list[int], lowest: Standing) -> list[ScannedRange]:
        return [
            result
            for member, result in self.results.items()
            if member in members and result.standing >= lowest
        ]

    @property
    def _with_data(self) -> list[int]:
        """The owners that have responded, and have kept their data."""
        results = self.results
        return [one for one in self.owners if one in results and not results[one].is_incomplete]

    def _count(self, members: list[int], lowest: Standing) -> int:
        """Return how many of the members have read every key, with at least the given standing."""
        results = self._with_standing(members, lowest)
        damaged = [key for result in results for key in result.damaged if key < self.end]
        return len(results) - (max(Counter(damaged).values()) if damaged else 0)

    @property
    def missing(self) -> int:
        """The number of further owners that a full quorum needs."""
        return self.r - self._count(self.owners, Standing.COMPLETE)

    def next_members(self, excluded: dict[int, str]) -> list[int]:
        """Return the members to ask next, or an empty list if the outcome is decided."""
        missing = self.missing
        if missing <= 0:
            return []
        local = [one for one in self.owners if one not in self.tried and one not in excluded]
        if local or self._count(self.remote, Standing.COMPLETE):
            return local[:missing]
        return [one for one in self.remote if one not in self.tried and one not in excluded][:1]

    def flags(self) -> int:
        """Return the response flags that qualify the result. Raises ``QuorumNotMet``."""
        if self.missing <= 0:
            return 0
        quorum, owners = self.quorum, self.owners
        responded = len(self._with_standing(owners, Standing.UNFILLED))
        intact = self._count(owners, Standing.UNFILLED)
        has_remote = self._count(self.remote, Standing.COMPLETE) > 0
        has_history = has_remote or bool(self._with_standing(owners, Standing.CATCHING_UP))
        if quorum.is_atomic:
            if intact == len(owners):
                return 0
            if intact and responded == len(owners) and has_history:
                return MAY_MISS  # Records are damaged on most owners, but each has an intact one.
        elif intact and responded == len(owners) and (has_history or not self.remote):
            return 0  # Catching up could only bring writes from the replicas that were read.
        elif self._count(self._with_data, Standing.CATCHING_UP) >= self.r or (
            intact >= self.r and has_remote and not self._with_data
        ):
            return 0 if quorum.is_synced else MAY_MISS
        if quorum.allows_partial and has_history:
            return MAY_MISS if intact >= self.r and not quorum.is_atomic else FALLBACK_READ
        if responded < self.r:
            cause = f"only {responded} of the required {self.r} responded"
        elif intact < self.r:
            cause = "a record is damaged on too many of them"
        else:
            cause = "they are still catching up"
        partition = self.partitions.start
        raise QuorumNotMet(f"too few owners of partition {partition} can list its keys: {cause}")

    def merge(self, position_of: Callable[[KeyPair], bytes]) -> tuple[list[KeyPair], set[KeyPair]]:
        """Return all keys in ring order, and those of them that may have no value."""
        results = list(self.results.values())
        if self.missing <= 0:
            results = self._with_standing(self.owners, Standing.COMPLETE)
        lists = [self._before_end(result, position_of) for result in results]
        pending = self.hinted + [key for one in results for key in one.pending]
        disputed = {key for key in pending if position_of(key) < self.end}
        if not disputed and lists.count(lists[0]) == len(lists):
            return lists[0], disputed
        keys = disputed.union(*lists)
        disputed |= keys - keys.intersection(*lists)
        return sorted(keys, key=position_of), disputed

    def _before_end(
        self, result: ScannedRange, position_of: Callable[[KeyPair], bytes]
    ) -> list[KeyPair]:
        if result.end == self.end:
            return result.keys
        return result.keys[: bisect_left(result.keys, self.end, key=position_of)]
