"""The counter CRDT: the encoding of values in counter tables.

Each store has its own value in the record, its *slot*, which holds the sum of all increments made
at that store. The value of the counter is the sum of all slots. A store only updates the slot of
its local actor (``stored_record.py``), never a slot that it merely finds in the record. Otherwise
an increment could be counted twice, because two stores would both have built on it.

A store gets a new slot after each unclean shutdown. When a record has many values, the next
increment packs the other slots into its own value. They stay unchanged and keep their dots, so that
the later of two versions of a slot can still be identified.

A delete writes a *delete marker* with the slot sums that it has read, and these sums are subtracted
from then on. As a result, concurrent increments survive without bringing back the old sum, and two
concurrent deletes have the same effect as one. The marker is a tombstone with data, which occurs in
no other kind of table.

    slot value:     i64 sum | packed slots
    delete marker:  packed slots
    packed slot:    dot 16 | i64 sum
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
from kvorum.model.records.version_vector import ACTOR_BYTES, DOT_BYTES, DotSet

SUM_MAX: Final = (1 << 63) - 1
SUM_BYTES: Final = 8
SLOT_BYTES: Final = DOT_BYTES + SUM_BYTES
# If a record has more values than this, the next increment combines the partial sums of all stores
# into a single value.
UNPACKED_VALUES_MAX: Final = 16
CONTENT_TYPE: Final = b"application/json"  # The content type with which readers receive the sum.

# Maps each actor (a store that has incremented the counter) to a pair: the dot (write id) of the
# actor's last increment, and the sum of all its increments.
Slots = dict[bytes, tuple[bytes, int]]

_pack_sum: Final = Struct("<q").pack
_unpack_sum: Final[Unpack[tuple[int]]] = Struct("<q").unpack_from


def amount_of(change: bytes) -> int:
    """Parse the amount of an increment. Raises ``ValueError`` unless it is a 63-bit integer."""
    amount = int(change) if change.lstrip(b"-").isdigit() and len(change) <= 20 else SUM_MAX + 1
    if abs(amount) > SUM_MAX:
        shown = change[:40].decode("utf-8", "backslashreplace")
        raise ValueError(
            f"{shown!r}: a counter increment must be an integer between -(2**63 - 1) and 2**63 - 1"
        )
    return amount


def increment_counter(record: bytes, amount: int, dot: bytes, clock: int) -> bytes:
    """Return ``record`` after adding ``amount``. ``dot`` is the id of this write.

    Raises ``ValueError`` if the partial sum of the writing store would overflow.
    """
    actor = dot[:ACTOR_BYTES]
    values = split_values(record) if record else []
    slots: Slots = {}
    # The partial sums in the values that are replaced. The new value must include them.
    carried: Slots = {}
    replaced = DotSet()
    for value in map(Value, values):
        if not value.tombstone:
            value_slots = _slots_of(value)
            _merge_slots(slots, value_slots)
            if value.dot.startswith(actor) or len(values) > UNPACKED_VALUES_MAX:
                _merge_slots(carried, value_slots)
                replaced.add(value.dot)
    carried.pop(actor, None)
    amount += slots.get(actor, (dot, 0))[1]
    if abs(amount) > SUM_MAX:
        raise ValueError("the counter would exceed 63 bits (about 9.2e18, positive or negative)")
    slot = pack_value(
        dot, clock, 0, NO_PUT_ID, False, b"", _pack_sum(amount) + _pack_slots(carried)
    )
    return update(record or None, replaced, slot)


def clear_counter(record: bytes, read: bytes, dot: bytes, clock: int) -> bytes:
    """Return the counter's record after a delete.

    ``read`` is the record that was read from the replicas before the delete.
    """
    seen: Slots = {}
    replaced = DotSet()
    for source in (record, read):
        if source:
            slots, deleted = _decode_slots(source)
            _merge_slots(seen, slots)
            _merge_slots(seen, deleted)
            for value in map(Value, split_values(source)):
                if value.tombstone:
                    replaced.add(value.dot)
    # Give the delete marker one zero entry if it would be empty. Without data, it would look like
    # an ordinary tombstone.
    data = _pack_slots(seen or {dot[:ACTOR_BYTES]: (dot, 0)})
    marker = pack_value(dot, clock, 0, NO_PUT_ID, True, b"", data)
    return update(record or None, replaced, marker)


def total_of(record: bytes) -> int:
    """Return the current value of the counter."""
    slots, deleted = _decode_slots(record)
    total = 0
    for actor, (dot, count) in slots.items():
        deleted_slot = deleted.get(actor)
        if deleted_slot is None:
            total += count
        elif deleted_slot[0] < dot:
            # This store has incremented the counter since the delete. Subtract the partial sum that
            # the delete saw, so that only the later increments count.
            total += count - deleted_slot[1]
    return total


def is_cleared(record: bytes) -> bool:
    """Return whether the record is a counter that was deleted and whose value is zero."""
    if not record_flags(record, 0) & HAS_TOMBSTONE:
        return False
    _, deleted = _decode_slots(record)
    return bool(deleted) and total_of(record) == 0


def as_one_value(record: bytes) -> bytes:
    """Return the record as readers receive it, with the sum as its only value."""
    latest = max(split_values(record))[:DOT_BYTES]
    is_deleted = is_cleared(record)
    data = b"" if is_deleted else b"%d" % total_of(record)
    content_type = b"" if is_deleted else CONTENT_TYPE
    value = pack_value(latest, highest_clock(record), 0, NO_PUT_ID, is_deleted, content_type, data)
    return assemble(0, 0, 0, b"", [value])


def _decode_slots(record: bytes) -> tuple[Slots, Slots]:
    """Return each store's current partial sum, and the partial sums that deletes have seen."""
    slots: Slots = {}
    deleted: Slots = {}
    for value in map(Value, split_values(record)):
        _merge_slots(deleted if value.tombstone else slots, _slots_of(value))
    return slots, deleted


def _slots_of(value: Value) -> Slots:
    """Decode the per-store partial sums (slots) in one value or delete marker."""
    data = value.data
    slots: Slots = {}
    start = 0
    if not value.tombstone and len(data) >= SUM_BYTES:
        slots[value.dot[:ACTOR_BYTES]] = value.dot, int(_unpack_sum(data, 0)[0])
        start = SUM_BYTES
    for position in range(start, len(data) - SLOT_BYTES + 1, SLOT_BYTES):
        dot = data[position : position + DOT_BYTES]
        slots[dot[:ACTOR_BYTES]] = dot, int(_unpack_sum(data, position + DOT_BYTES)[0])
    return slots


def _pack_slots(slots: Slots) -> bytes:
    """Encode per-store partial sums (slots) as the data of a value."""
    return b"".join([slots[actor][0] + _pack_sum(slots[actor][1]) for actor in sorted(slots)])


def _merge_slots(slots: Slots, more: Slots) -> None:
    """Merge the partial sums ``more`` into ``slots``, keeping the newest one of each actor."""
    for actor, slot in more.items():
        current = slots.get(actor)
        if current is None or current[0] < slot[0]:
            slots[actor] = slot
