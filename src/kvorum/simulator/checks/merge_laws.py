"""Checks the laws of merging on records of real runs.

Replicas become equal in whatever order and however often records arrive, because merging is
idempotent, commutative and associative, and loses nothing. Some of the records that are new to a
world are merged with two earlier ones of their key.
"""

from typing import TYPE_CHECKING, Final

from kvorum.model.records import merge as siblings
from kvorum.model.records.record import supersedes

if TYPE_CHECKING:
    from kvorum.simulator.simulation import World

ONE_OF: Final = 4  # new records, one is taken


class MergeLaws:
    """The checker of merging in one world."""

    def __init__(self, world: "World") -> None:
        self._world = world
        self._seen = 0
        self._taken: dict[bytes, tuple[bytes, bytes]] = {}  # by key, the last two

    def on_record(self, key: bytes, record: bytes) -> None:
        """Take a record that no node has held before."""
        self._seen += 1
        if self._seen % ONE_OF:
            return
        one, other = self._taken.get(key, (record, record))
        self._taken[key] = (other, record)
        broken = broken_law(record, one, other)
        if broken:
            texts = ", ".join(each.hex() for each in (record, one, other))
            self._world.fail(f"merge: it is not {broken} on {texts}")
        self._world.count("records merged by law")


def broken_law(a: bytes, b: bytes, c: bytes) -> str:
    """Return the law that merging breaks on these records of one key; empty if none."""
    merge = siblings.merge
    both = merge(a, b)
    if merge(a, a) != a or merge(both, b) != both:
        return "idempotent"
    if merge(b, a) != both:
        return "commutative"
    if merge(both, c) != merge(a, merge(b, c)):
        return "associative"
    if not supersedes(both, a) or not supersedes(both, b):
        return "without loss"
    return ""
