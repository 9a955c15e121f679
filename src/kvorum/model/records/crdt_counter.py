"""Counters: what the values of a record are where its table counts.

Each store counts in a value of its own, its *slot*: the sum of all that it has added. It goes on
from the slot of its local actor, and never from one that it merely finds (``stored_record.py``): else an add
that two stores have continued would count twice. The counter is the sum of all slots.

A store gets a new slot after each unclean stop. Where there are many, the next add puts the others
into its own value, as they are: each under its dot, so that of two copies of a slot the later one
counts.

A delete notes which sums it has read, and what was added before does not count any more. So what is
added at the same time stays, the old sum cannot come back with it, and two deletes at the same time
are like one. The note is a tombstone with data, which no other table has.

    slot:  i64 sum | other slots      note:  slots      each of these:  dot 16 | i64 sum
"""

from struct import Struct
from typing import Final

from kvorum.model.binary import Unpack
from kvorum.model.records.merge import update
from kvorum.model.records.record import (
    HAS_TOMBSTONE,
    NO_PUT_ID,
    Value,
    assemble,
    highest_clock,
    pack_value,
    record_flags,
    split_values,
)
from kvorum.model.records.version_vector import ACTOR_BYTES, DOT_BYTES, Seen

SUM_MAX: Final = (1 << 63) - 1
SUM_BYTES: Final = 8
SLOT_BYTES: Final = DOT_BYTES + SUM_BYTES
VALUES_USUAL: Final = 16  # beyond them, one holds the slots of the others
CONTENT_TYPE: Final = b"application/json"  # of the sum, as readers are given it

Slots = dict[bytes, tuple[bytes, int]]  # by actor: dot and sum

_pack_sum: Final = Struct("<q").pack
_unpack_sum: Final[Unpack[tuple[int]]] = Struct("<q").unpack_from


def amount_of(change: bytes) -> int:
    """Return the number that a change adds. Raises ``ValueError`` if it is none that can be."""
    amount = int(change) if change.lstrip(b"-").isdigit() and len(change) <= 20 else SUM_MAX + 1
    if abs(amount) > SUM_MAX:
        shown = change[:40].decode("utf-8", "backslashreplace")
        raise ValueError(f"{shown!r}: a counter takes a whole number of at most 63 bits")
    return amount


def counted(record: bytes, amount: int, dot: bytes, clock: int) -> bytes:
    """Return ``record`` after an add by the store whose next dot is ``dot``.

    Raises ``ValueError`` if the slot cannot hold the sum.
    """
    actor = dot[:ACTOR_BYTES]
    values = split_values(record) if record else []
    slots: Slots = {}
    taken: Slots = {}  # what the new value has to hold in place of others
    replaced = Seen()
    for value in map(Value, values):
        if not value.tombstone:
            found = _slots_of(value)
            _take_latest(slots, found)
            if value.dot.startswith(actor) or len(values) > VALUES_USUAL:
                _take_latest(taken, found)
                replaced.add(value.dot)
    taken.pop(actor, None)
    amount += slots.get(actor, (dot, 0))[1]
    if abs(amount) > SUM_MAX:
        raise ValueError("the counter would exceed 63 bits")
    slot = pack_value(dot, clock, 0, NO_PUT_ID, False, b"", _pack_sum(amount) + _packed(taken))
    return update(record or None, replaced, slot)


def cleared(record: bytes, read: bytes, dot: bytes, clock: int) -> bytes:
    """Return ``record`` after a delete that has read ``read``."""
    seen: Slots = {}
    replaced = Seen()
    for each in (record, read):
        if each:
            slots, notes = _parts(each)
            _take_latest(seen, slots)
            _take_latest(seen, notes)
            for value in map(Value, split_values(each)):
                if value.tombstone:
                    replaced.add(value.dot)
    # Also a delete of nothing has data, or it would be that of a plain value.
    data = _packed(seen or {dot[:ACTOR_BYTES]: (dot, 0)})
    note = pack_value(dot, clock, 0, NO_PUT_ID, True, b"", data)
    return update(record or None, replaced, note)


def total_of(record: bytes) -> int:
    """Return what the counter shows."""
    slots, notes = _parts(record)
    total = 0
    for actor, (dot, count) in slots.items():
        note = notes.get(actor)
        if note is None:
            total += count
        elif note[0] < dot:  # Else the delete has seen this slot, or a later one.
            total += count - note[1]
    return total


def is_cleared(record: bytes) -> bool:
    """Return whether the record is that of a counter which was deleted and shows nothing."""
    if not record_flags(record, 0) & HAS_TOMBSTONE:
        return False
    _, notes = _parts(record)
    return bool(notes) and total_of(record) == 0


def as_one_value(record: bytes) -> bytes:
    """Return a record with the sum as its one value, for readers."""
    latest = max(split_values(record))[:DOT_BYTES]
    gone = is_cleared(record)
    data = b"" if gone else b"%d" % total_of(record)
    kind = b"" if gone else CONTENT_TYPE
    value = pack_value(latest, highest_clock(record), 0, NO_PUT_ID, gone, kind, data)
    return assemble(0, 0, 0, b"", [value])


def _parts(record: bytes) -> tuple[Slots, Slots]:
    """Return the slots, and what deletes have noted of them."""
    slots: Slots = {}
    notes: Slots = {}
    for value in map(Value, split_values(record)):
        _take_latest(notes if value.tombstone else slots, _slots_of(value))
    return slots, notes


def _slots_of(value: Value) -> Slots:
    """Return the slots in one value, or those that a delete has noted."""
    data = value.data
    found: Slots = {}
    start = 0
    if not value.tombstone and len(data) >= SUM_BYTES:
        found[value.dot[:ACTOR_BYTES]] = value.dot, int(_unpack_sum(data, 0)[0])
        start = SUM_BYTES
    for position in range(start, len(data) - SLOT_BYTES + 1, SLOT_BYTES):
        dot = data[position : position + DOT_BYTES]
        found[dot[:ACTOR_BYTES]] = dot, int(_unpack_sum(data, position + DOT_BYTES)[0])
    return found


def _packed(slots: Slots) -> bytes:
    """Return slots as they stand in the data of a value."""
    return b"".join([slots[actor][0] + _pack_sum(slots[actor][1]) for actor in sorted(slots)])


def _take_latest(known: Slots, more: Slots) -> None:
    """Merge slots into ``known``: each actor keeps the one with the latest dot."""
    for actor, slot in more.items():
        held = known.get(actor)
        if held is None or held[0] < slot[0]:
            known[actor] = slot
