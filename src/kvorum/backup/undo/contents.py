"""The contents of a key as applications see them, without versions and tombstones."""

from collections.abc import Iterable
from typing import Final, NamedTuple

from kvorum.model.quorum import Resolution
from kvorum.model.records.crdt_counter import as_one_value
from kvorum.model.records.crdt_set_map import unpack_field
from kvorum.model.records.liveness import is_live
from kvorum.model.records.merge import visible_values
from kvorum.model.records.record import Value, split_values


class Entry(NamedTuple):
    """A value, a sibling, a set's element, a map's field, a counter's sum or a DynamoDB item."""

    data: bytes
    content_type: bytes = b""
    expiry: int = 0  # In microseconds since 1970, or 0 if the entry does not expire.


Contents = tuple[Entry, ...]  # Sorted. Only siblings can occur more than once.
NO_CONTENTS: Final[Contents] = ()


def entry_of(value: Value) -> Entry:
    return Entry(value.data, value.content_type, value.expiry)


def contents_of(values: Iterable[Value]) -> Contents:
    return tuple(sorted(map(entry_of, values)))


def visible(versions: Iterable[Value], resolution: Resolution, wall: int) -> list[Value]:
    """Return the values that a reader sees at the time ``wall``, oldest first."""
    values = [value for value in versions if not value.tombstone]
    values.sort(key=lambda value: (value.clock, value.dot))
    unexpired = [value for value in values if not 0 < value.expiry <= wall]
    if not unexpired or resolution not in (Resolution.SET, Resolution.MAP):
        return unexpired
    # A set or map expires as a whole, together with its last element.
    if resolution is Resolution.SET:
        return values
    return list({unpack_field(value.data)[0]: value for value in values}.values())


def visible_in(record: bytes | None, resolution: Resolution, wall: int) -> list[Value]:
    """Like ``visible``, for a record of a backup, or None if the backup has no record."""
    if record is None or not is_live(record, 0, wall):
        return []
    if resolution is Resolution.COUNTER:
        record = as_one_value(record)
    if resolution is Resolution.SIBLINGS:  # Readers see a retried put only once.
        return visible(visible_values(record, wall), resolution, wall)
    return visible(map(Value, split_values(record)), resolution, wall)
