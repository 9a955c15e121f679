"""Computes what of a record can be removed: expired values, tombstones, retired actors.

Whether it *is* removed is decided in a reap round among all holders
(``features/tombstones/reap_rounds.py``).
"""

from typing import Final

from kvorum.model.records.crdt_counter import is_cleared
from kvorum.model.records.merge import alive, encode, seen_of
from kvorum.model.records.record import LWW, Value, highest_clock, record_flags, split_values
from kvorum.model.records.version_vector import ACTOR_BYTES

NEVER: Final = 1 << 63  # later than any wall clock


def gone_at(record: bytes, max_clock_skew: int) -> int:
    """Return the wall clock, in microseconds, from which on the whole record can be removed.

    That is when its last value expires: 0 if it has only tombstones, or is a deleted counter, and
    ``NEVER`` if a value does not expire. The record of a last-write-wins table must also stay until
    every clock in the cluster has passed its time. Otherwise a node whose clock is behind could
    write a later put at an earlier time, and that would lose to a copy which some owner still has.
    """
    last = highest_clock(record) + max_clock_skew + 1 if record_flags(record, 0) & LWW else 0
    if is_cleared(record):
        return 0
    for encoded in split_values(record):
        value = Value(encoded)
        if not value.tombstone:
            if not value.expiry:
                return NEVER
            last = max(last, value.expiry)
    return last


def is_gone(record: bytes, expired_by: int, max_clock_skew: int) -> bool:
    """Return whether the whole record can be removed now.

    ``expired_by`` is the wall clock in microseconds, less ``max_clock_skew``.
    """
    return gone_at(record, max_clock_skew) <= expired_by


def dead_actors(record: bytes, minting: dict[bytes, None]) -> list[bytes]:
    """Return the retired actors of a record, which no owner will use and no value has.

    ``minting`` are the owners' local actors for this key.
    """
    if record_flags(record, 0) & LWW:
        return []
    resting = {dot[:ACTOR_BYTES] for dot in alive(record)}
    return [
        actor
        for actor in sorted(seen_of(record).runs)
        if actor not in minting and actor not in resting
    ]


def without_actors(record: bytes, actors: list[bytes]) -> bytes:
    """Return ``record`` without these actors, except those that have a value in it."""
    seen = seen_of(record)
    values = alive(record)
    resting = {dot[:ACTOR_BYTES] for dot in values}
    for actor in actors:
        if actor not in resting:
            seen.runs.pop(actor, None)
    return encode(seen, values)
