"""The reads and writes that revert a key, for each kind of native table.

An atomic table gets a conditional put. The other tables have no conditions, and their usual writes
are not safe to interrupt: several siblings would need several puts, a repeated put would leave two
equal siblings, and a repeated addition would count twice. The undo therefore builds the next
version of the record itself, under an actor of its own, and a node merges that record like one from
another replica. Writes that the undo has not read survive the merge.
"""

import os
from hashlib import blake2b
from itertools import count
from typing import Any, Final

from kvorum.backup.undo.contents import (
    NO_CONTENTS,
    Contents,
    contents_of,
    entry_of,
    visible,
    visible_in,
)
from kvorum.backup.undo.later_writes import has_unseen_write
from kvorum.backup.undo.reverter import KeyChange, TableUndo
from kvorum.base.overrides import override
from kvorum.client.arguments import PutOptions
from kvorum.client.inspection_results import TableDescription
from kvorum.client.ops.requests import Put, Request, make_delete, make_get
from kvorum.client.results import Found, live_versions
from kvorum.errors import QuorumNotMet, TooLarge
from kvorum.model.quorum import Resolution
from kvorum.model.records.causal_context import context_clock, context_dots, has_seen
from kvorum.model.records.crdt_counter import clear_counter, increment_counter
from kvorum.model.records.liveness import is_live
from kvorum.model.records.merge import dot_set_of, encode, values_by_dot, with_expiry
from kvorum.model.records.record import NO_PUT_ID, Value, highest_clock, lww_record, pack_value
from kvorum.model.records.version_vector import ACTOR_BYTES, make_dot, next_dot
from kvorum.model.table_options import LONGEST_TTL_US
from kvorum.wire.client_frames import ABSOLUTE_EXPIRY, NO_EXPIRY, TOMBSTONE, WHOLE_RECORD


class NativeUndo(TableUndo):
    """The reads, which are the same for all native tables."""

    def __init__(self, table: TableDescription, n: int) -> None:
        super().__init__(table.name, table.table_id, Resolution[table.resolution.upper()])
        self._has_default_ttl = table.ttl_seconds > 0
        # A stale replica could make a damaged key look reverted, so read at least a majority.
        self._r = None if table.r > n // 2 else n // 2 + 1

    @override
    def contents(self, change: KeyChange, wall: int) -> tuple[Contents, Contents]:
        after = visible_in(change.after, self.resolution, wall)
        return self._compared(self._earlier(change, wall), wall), self._compared(after, wall)

    @override
    def read_request(self, change: KeyChange) -> Request[Any]:
        return self._by_id(make_get(self.name, change.key, change.sort_key, self._r, False))

    @override
    def current(self, read: Found[bytes], wall: int) -> Contents:
        if read.may_miss_acknowledged:
            raise QuorumNotMet(f"replicas of table {self.name!r} are still catching up")
        return self._compared(visible(live_versions(read), self.resolution, wall), wall)

    @override
    def was_written_again(self, change: KeyChange, read: Found[bytes], wall: int) -> bool:
        if read.known and change.after is not None and not has_seen(change.after, read.context):
            return True
        return change.has_later_write

    @override
    def needs_log(self, after: Contents) -> bool:
        # A deleted key loses its history when its tombstone is reaped.
        return self.are_equal(after, NO_CONTENTS)

    @override
    def is_later_write(self, logged: bytes, after: bytes | None) -> bool:
        return is_live(logged, 0, 0) and has_unseen_write(logged, after)

    def _compared(self, values: list[Value], wall: int) -> Contents:
        """Hook: return values in the form in which they are compared."""
        return contents_of(values)

    def _earlier(self, change: KeyChange, wall: int) -> list[Value]:
        return visible_in(change.before, self.resolution, wall)

    def _merge_request(self, change: KeyChange, record: bytes) -> Request[Any]:
        flags, options = TOMBSTONE | WHOLE_RECORD, PutOptions(retry=True)
        return self._by_id(Put(self.name, change.key, change.sort_key, record, b"", flags, options))

    def _by_id(self, request: Request[Any]) -> Request[Any]:
        """Keep a request from reaching a table that was created again during the undo."""
        request.table_id = self.table_id
        request.table_retried = True
        return request


class AtomicUndo(NativeUndo):
    """Reverts a key on the condition that it still has the version that was read."""

    @override
    def write_request(self, change: KeyChange, read: Found[bytes], wall: int) -> Request[Any]:
        key, sort_key = change.key, change.sort_key
        earlier = self._earlier(change, wall)
        if not earlier:
            return self._by_id(make_delete(self.name, key, read.context, sort_key))
        (value,) = earlier
        unlimited = NO_EXPIRY if self._has_default_ttl else 0
        ttl = ABSOLUTE_EXPIRY + value.expiry if value.expiry else unlimited
        options = PutOptions(ttl=ttl, content_type=value.content_type)
        return self._by_id(Put(self.name, key, sort_key, value.data, read.context, 0, options))

    @override
    def _compared(self, values: list[Value], wall: int) -> Contents:
        """Treat the longest time to live, which an undo of 0.4.0 gave, as none."""
        return tuple(
            entry._replace(expiry=0) if entry.expiry > wall + LONGEST_TTL_US // 2 else entry
            for entry in contents_of(values)
        )


class LastWriteUndo(NativeUndo):
    """Reverts a key with a timestamp from before the read, so that a write after the read wins."""

    @override
    def write_request(self, change: KeyChange, read: Found[bytes], wall: int) -> Request[Any]:
        dot, clock = _first_dot(), _timestamp(change, read, wall)
        earlier = self._earlier(change, wall)
        value = _encoded(earlier[0], dot, clock) if earlier else _tombstone(dot, clock)
        return self._merge_request(change, lww_record(value))


class SiblingsUndo(NativeUndo):
    """Reverts siblings, the elements of a set, or the fields of a map.

    Values that need no change keep their dots, so that a concurrent removal still removes them.
    """

    @override
    def write_request(self, change: KeyChange, read: Found[bytes], wall: int) -> Request[Any]:
        live = {self._identity(value): value for value in live_versions(read)}
        dot = first = _first_dot()
        clock = _timestamp(change, read, wall)
        seen = context_dots(read.context)
        seen.add(dot)
        values: dict[bytes, bytes] = {}
        earlier = self._earlier(change, wall)
        other_expiry = self._with_other_expiry(live, earlier)
        for value in earlier:
            if (kept := live.get(self._identity(value))) is not None:
                values[kept.dot] = _encoded(kept, kept.dot, kept.clock)
                continue
            if (kept := other_expiry.pop((value.data, value.content_type), None)) is not None:
                # With the higher timestamp, the earlier expiry wins when the node merges.
                encoded = _encoded(kept, kept.dot, kept.clock + 1)
                values[kept.dot] = with_expiry(encoded, value.expiry)
                continue
            values[dot] = _encoded(value, dot, clock)
            seen.add(dot)
            dot, clock = next_dot(dot), clock + 1
        # A record must keep at least one value, even if a concurrent change removes all elements
        # that the undo has kept.
        has_only_kept = dot == first
        if not values or (has_only_kept and self.resolution is not Resolution.SIBLINGS):
            values[dot] = _tombstone(dot, clock)
        return self._merge_request(change, encode(seen, values))

    def _with_other_expiry(
        self, live: dict[object, Value], earlier: list[Value]
    ) -> dict[tuple[bytes, bytes], Value]:
        """Return the elements that may differ from earlier ones only in their expiry."""
        if self.resolution is Resolution.SIBLINGS:
            return {}
        unchanged = set(map(self._identity, earlier))
        return {
            (value.data, value.content_type): value
            for identity, value in live.items()
            if identity not in unchanged
        }

    def _identity(self, value: Value) -> object:
        """Equal siblings are different values if they come from different writes."""
        return entry_of(value), value.write if self.resolution is Resolution.SIBLINGS else None

    @override
    def _compared(self, values: list[Value], wall: int) -> Contents:
        return contents_of({self._identity(value): value for value in values}.values())


class CounterUndo(NativeUndo):
    """Adds the difference to a counter exactly once.

    A counter has one partial sum for each actor. The undo's actor is derived from the change that
    it reverts, so all attempts write the same partial sum, even if they cannot see each other.
    """

    @override
    def are_equal(self, contents: Contents, other: Contents) -> bool:
        """A deleted counter reads as zero, and looks deleted again when it returns to zero."""
        return sum(int(each.data) for each in contents) == sum(int(each.data) for each in other)

    @override
    def write_request(self, change: KeyChange, read: Found[bytes], wall: int) -> Request[Any]:
        earlier = self._earlier(change, wall)
        amount = sum(int(value.data) for value in earlier) - sum(map(int, read.data))
        # If the counter has changed since an earlier undo, that undo's actor is used up.
        used = context_dots(read.context).runs
        actor = next(each for turn in count() if (each := _actor_for(change, turn)) not in used)
        # Attempts can differ in their amounts and timestamps, so they must not share a dot. The
        # attempt with the highest number replaces the others.
        number = 1 + int.from_bytes(os.urandom(4)) // 2
        dot, clock = make_dot(actor, number), _timestamp(change, read, wall)
        try:
            if earlier:
                record = increment_counter(b"", amount, dot, clock)
            elif change.after is not None and has_seen(change.after, read.context):
                record = clear_counter(b"", change.after, dot, clock)
            else:
                # Only the nodes know the partial sums of the additions after the period.
                return self._by_id(make_delete(self.name, change.key, None, change.sort_key))
        except ValueError as error:
            raise TooLarge(str(error)) from None
        seen = dot_set_of(record)
        seen.runs[actor] = [(1, number)]
        return self._merge_request(change, encode(seen, values_by_dot(record)))


_KINDS: Final[dict[str, type[NativeUndo]]] = {
    "atomic": AtomicUndo,
    "counter": CounterUndo,
    "lww": LastWriteUndo,
    "map": SiblingsUndo,
    "set": SiblingsUndo,
    "siblings": SiblingsUndo,
}


def native_undo(table: TableDescription, n: int) -> TableUndo:
    """Return the undo for a table. ``n`` is the replication factor."""
    return _KINDS[table.resolution](table, n)


def _first_dot() -> bytes:
    return make_dot(os.urandom(ACTOR_BYTES), 1)


def _actor_for(change: KeyChange, turn: int) -> bytes:
    """Return an actor that depends only on the counter's additions at both ends of the period."""
    hashing = blake2b(b"+" * turn, digest_size=ACTOR_BYTES)
    for record in (change.before, change.after):
        # Skip a deleted counter, because a backup may or may not still have its record.
        if record is not None and visible_in(record, Resolution.COUNTER, 0):
            hashing.update(b"".join(values_by_dot(record)))
        hashing.update(b"/")
    return hashing.digest()


def _timestamp(change: KeyChange, read: Found[bytes], wall: int) -> int:
    """Return a timestamp that wins against the versions to replace, even if they were reaped."""
    replaced = max(context_clock(read.context), highest_clock(change.after) if change.after else 0)
    return max(wall, replaced + 1)


def _encoded(value: Value, dot: bytes, clock: int) -> bytes:
    """Encode a value under a dot.

    The value keeps its put id. If two attempts have written the value, readers therefore take them
    for one put that was retried, and see the value once.
    """
    put_id = value.dot if value.put_id == NO_PUT_ID and dot != value.dot else value.put_id
    return pack_value(dot, clock, value.expiry, put_id, False, value.content_type, value.data)


def _tombstone(dot: bytes, clock: int) -> bytes:
    # Without a put id, the tombstone would look like that of an expired value.
    return pack_value(dot, clock, 0, dot, True, b"", b"")
