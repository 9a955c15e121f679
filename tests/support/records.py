"""Dots, values and records for tests, with few actors and small counters so that they collide.

A value's bytes are derived from its dot, which preserves the invariant that no dot identifies two
different values.
"""

from hypothesis import strategies as st

from kvorum.model.records.merge import encode
from kvorum.model.records.record import first_record, pack_value
from kvorum.model.records.version_vector import DotSet, make_actor, make_dot

HASH_KEY = b"a cluster's key."
TABLE_ID = b"a table!"


def actor(store: int, stamp: int = 1) -> bytes:
    """Return the actor id of store number ``store``."""
    return make_actor(store.to_bytes(8, "big"), stamp)


def dot(store: int, counter: int, stamp: int = 1) -> bytes:
    return make_dot(actor(store, stamp), counter)


def value(
    under: bytes,
    data: bytes = b"v",
    clock: int = 1,
    expiry: int = 0,
    put_id: bytes = b"",
    tombstone: bool = False,
    content_type: bytes = b"",
) -> bytes:
    """Return an encoded value with the dot ``under``, which is also its default put id."""
    return pack_value(under, clock, expiry, put_id or under, tombstone, content_type, data)


def value_of(under: bytes) -> bytes:
    """Return the value that tests always use for this dot. Some are tombstones, and some expire."""
    kind = under[-1] ^ under[7]
    return value(
        under,
        b"" if kind % 3 == 0 else under * (kind % 4),
        clock=1_000 + kind,
        expiry=2_000 if kind % 5 == 0 else 0,
        tombstone=kind % 3 == 0,
        content_type=b"text/plain" if kind % 4 == 1 else b"",
    )


def seen_of_dots(dots: list[bytes]) -> DotSet:
    seen = DotSet()
    for seen_dot in dots:
        seen.add(seen_dot)
    return seen


def dots_of(seen: DotSet) -> set[bytes]:
    """Expand ``seen`` to a plain set of dots."""
    return {
        make_dot(actor_id, counter)
        for actor_id, runs in seen.runs.items()
        for first, last in runs
        for counter in range(first, last + 1)
    }


def record_of_dots(seen: list[bytes], alive: list[bytes]) -> bytes:
    """Return a record with a sibling for each dot in ``alive``, which has also seen ``seen``."""
    return encode(
        seen_of_dots([*seen, *alive]), {alive_dot: value_of(alive_dot) for alive_dot in alive}
    )


BOOK = first_record(value(dot(8, 1), b"book"))
PEN = first_record(value(dot(9, 1), b"pen"))  # This record is concurrent with BOOK.

dots = st.builds(dot, st.integers(1, 3), st.integers(1, 9), st.integers(1, 2))
dot_lists = st.lists(dots, max_size=14)
records = st.builds(record_of_dots, dot_lists, st.lists(dots, max_size=3))
# There are few distinct timestamps, so that ties occur and are broken by the dot.
lww_values = st.builds(
    lambda under, clock: value(under, under[-1:] * 3, clock=clock), dots, st.integers(0, 3)
)
