"""Determines what can be reaped (removed for good): expired values, tombstones, retired actors.

The decision to remove them is made in a reap round, in which all nodes of the partition take part
(``features/tombstones/reap_rounds.py``).
"""

from kvorum.model.records.crdt_counter import is_cleared
from kvorum.model.records.liveness import live_until
from kvorum.model.records.merge import dot_set_of, encode, values_by_dot
from kvorum.model.records.record import LWW, highest_clock, record_flags
from kvorum.model.records.version_vector import ACTOR_BYTES, DotSet


def reapable_at(record: bytes, max_clock_skew: int) -> int:
    """Return the wall clock time, in microseconds, from which the whole record can be removed.

    This is the time at which its last value expires. It is 0 if the record has only tombstones or
    is a deleted counter, and ``NEVER`` if a value has no expiry.

    A last-write-wins record must also be kept until every clock in the cluster has passed its
    timestamp. Otherwise a node with a slow clock could give a later put an earlier timestamp, and
    that put would lose against the old record on an owner that still has it.
    """
    last = highest_clock(record) + max_clock_skew + 1 if record_flags(record, 0) & LWW else 0
    return max(last, live_until(record, 0))


def is_reapable(record: bytes, expired_by: int, max_clock_skew: int) -> bool:
    """Return whether the whole record can be removed now.

    ``expired_by`` is the wall clock time in microseconds, minus ``max_clock_skew``.
    """
    return reapable_at(record, max_clock_skew) <= expired_by


def retired_actors(record: bytes, local_actors: dict[bytes, None]) -> list[bytes]:
    """Return the actors that can be removed from a record's version vector.

    An actor can be removed if the record has no value written by that actor, and no owner will use
    the actor again. ``local_actors`` are the actors that the owners currently use for this key.
    """
    if record_flags(record, 0) & LWW:
        return []
    actors_with_values = {dot[:ACTOR_BYTES] for dot in values_by_dot(record)}
    return [
        actor
        for actor in sorted(dot_set_of(record).runs)
        if actor not in local_actors and actor not in actors_with_values
    ]


def without_actors(record: bytes, actors: list[bytes]) -> bytes:
    """Remove these writer ids from the version vector, except those with a value in the record."""
    seen = dot_set_of(record)
    values = values_by_dot(record)
    actors_with_values = {dot[:ACTOR_BYTES] for dot in values}
    for actor in actors:
        if actor not in actors_with_values:
            seen.runs.pop(actor, None)
    return encode(seen, values)


def reap_note(record: bytes, retired: list[bytes]) -> bytes:
    """Return a record that supersedes what reaping removes, when a restore merges the two.

    That is the ``retired`` actors, or the whole record if there are none. The result normally has
    no values, because the expired elements of a set would return when they are merged with elements
    that were added after the reaping. A counter keeps its delete marker, because an owner that
    misses the removal continues to add to the sums that the marker cancels.
    """
    if retired:
        seen, removed = dot_set_of(record), DotSet()
        removed.runs = {actor: runs for actor, runs in seen.runs.items() if actor in retired}
        return encode(removed, {})
    if record_flags(record, 0) & LWW or is_cleared(record):
        return record
    return encode(dot_set_of(record), {})
