"""Creates the new version for a put. This is the one step in which a put becomes a write.

``VersionWriter.create_version`` reads this node's record of the key, removes the values that the
client's context covers, adds the new value under a new dot, and stores the result. A dot identifies
one write forever, and consists of an actor and that actor's counter. If a dot were ever used twice,
replicas would mistake two different writes for one and silently lose one of them. Five rules
prevent this:

1. *One step.* Reading, merging, assigning the dot and storing happen in one call, with no wait in
   between. The whole resulting record is replicated.
2. *Actors belong to a store.* An actor consists of a store id and a stamp. A store id is on disk
   before any dot is created under it, and its stamps only increase.
3. *Only the local actor is continued.* Each stored record has a field for the actor that this store
   uses for the key. The field is never sent to other nodes, and becomes invalid when the store id
   changes. Without a valid local actor the store takes a new stamp. It never continues an actor
   that it merely finds in a record.
4. *A store that may have forgotten a write gets a new id.* This happens after a crash, when a
   context or a record shows a later write by this store than the store holds, and when another
   owner has not responded since the start, because the store could then be a clone or a snapshot.
5. *A retried put creates no second version* if its id is remembered
   (``protocol/requests/deduplication.py``) or its value is found in the record. If the retry may
   arrive under a different id, its value replaces the equal values in the record.

References to "rule 3" and so on elsewhere in the code mean these rules.
"""

from typing import Any, Final

from mypy_extensions import mypyc_attr
from xxhash import xxh3_128_digest

from kvorum.errors import BAD_CONTEXT, BAD_REQUEST, OVERLOADED, TOO_LARGE, TOO_MANY_SIBLINGS
from kvorum.model.key_hashing import table_id_of
from kvorum.model.quorum import Resolution
from kvorum.model.records.causal_context import (
    CHECKSUM_BYTES,
    ContextInvalid,
    check_context,
    context_clock,
    context_dots,
    context_of_dot,
    context_of_dots,
    context_of_record,
    has_same_dots,
    has_valid_checksum,
)
from kvorum.model.records.causal_context import HEAD_BYTES as CONTEXT_HEAD_BYTES
from kvorum.model.records.crdt_counter import amount_of, clear_counter, increment_counter
from kvorum.model.records.crdt_set_map import (
    EXACT_LIFETIME,
    REMOVE_EQUAL_JSON,
    apply_element_change,
    decode_change,
    has_option,
)
from kvorum.model.records.element_json import with_equal_removals
from kvorum.model.records.hybrid_clock import HybridClock
from kvorum.model.records.liveness import is_live
from kvorum.model.records.merge import (
    context_after_put,
    merge,
    replace_equal_values,
    touch,
    update,
    update_lww,
)
from kvorum.model.records.record import (
    EXPIRES,
    HAS_TOMBSTONE,
    LWW,
    NO_PUT_ID,
    RecordInvalid,
    Value,
    count_siblings,
    entry_counter,
    first_record,
    has_one_value,
    head_of,
    highest_clock,
    pack_value,
    record_flags,
    split_values,
)
from kvorum.model.records.stored_record import (
    NO_LOCAL_DOT,
    STORE_ID_BYTES,
    encode_stored_record,
    fast_overwrite,
    fast_overwrite_with_new_actor,
    has_local_actor,
    is_damaged,
    local_dot_of,
    partition_key_of,
    record_of,
    record_offset,
)
from kvorum.model.records.version_vector import (
    ACTOR_BYTES,
    COUNTER_MAX,
    ENTRY_BYTES,
    DotSet,
    counter_of,
    make_actor,
    make_dot,
)
from kvorum.model.request_settings import RequestSettings
from kvorum.model.tables import TableSettings, is_internal
from kvorum.protocol.clock_monitor import PeerClocks
from kvorum.protocol.disk.space import Write
from kvorum.protocol.replicas.catch_up import CatchUp
from kvorum.protocol.replicas.record_store import RecordStore
from kvorum.protocol.shared_state import SharedState
from kvorum.wire.client_frames import RESENT, PutRequest

SIBLINGS_TABLE: Final = Resolution.SIBLINGS
MAP: Final = Resolution.MAP
COUNTER: Final = Resolution.COUNTER
# Limit on the number of entries in a record's version vector, including its extra ranges of
# counters. That number is stored in 16 bits, and must still fit after the records of three replicas
# are merged. Only a forged context can come near this limit.
VERSION_VECTOR_SIZE_MAX: Final = 16_384
CONTEXT_BYTES_USUAL: Final = 4_096
CONTEXT_BYTES_MIN: Final = CONTEXT_HEAD_BYTES + CHECKSUM_BYTES
# A completed put is remembered, so that retries are recognized. The record that the put wrote is
# kept in memory too, but only if the record has at most this many bytes.
RETAINED_RECORD_BYTES_MAX: Final = 1024
# In a last-write-wins table, a touch raises the value's timestamp by one. A delete with a context
# raises it just beyond this many touches, and so removes no later value. Other writes raise it by
# more, so that they win over both even if their node's clock is behind.
TOUCHES_UNSEEN_MAX: Final = 16
DELETE_STEP: Final = TOUCHES_UNSEEN_MAX + 1
HASH_COLLISION: Final = "this key cannot be stored, because a different key has the same hash"


class NotWritten(Exception):
    """A request was refused and nothing was written. ``code`` is an error code from
    ``errors.py``.
    """

    def __init__(self, code: int, text: str) -> None:
        super().__init__(text)
        self.code = code
        self.text = text


@mypyc_attr(acyclic=True, free_list_len=1)
class CreatedVersion:
    """The version that a put has created, kept in memory while the put can still be retried."""

    __slots__ = ("_created", "_response", "_write", "clock", "copy", "dot")

    def __init__(self, dot: bytes, clock: int, copy: bytes) -> None:
        """``clock`` is the new value's timestamp, and ``copy`` is the key's whole stored record."""
        self.dot = dot
        self.clock = clock
        # The record to send to the other replicas. The record is read from the store again if a
        # peer refuses it as outdated, or if the method ``release`` has freed it.
        self.copy = copy
        self._created = copy
        # The cached result of the method ``response``. This result and a summary of the write
        # remain available after ``release`` has freed the record.
        self._response = (b"", 0)
        self._write = (False, b"", b"")

    @property
    def record(self) -> bytes:
        """The record that the put created, or empty bytes once ``release`` has freed it."""
        return record_of(self._created) if self._created else b""

    def response(self, key: bytes, wall: int) -> tuple[bytes, int]:
        """Return the context for the client, and the number of siblings beside the new value.

        The context covers what the client had already seen, plus its own new value.
        """
        new_record = self._created
        if not new_record:
            return self._response
        at = record_offset(new_record)
        if has_one_value(new_record, at):
            return context_of_record(key, new_record, self.clock, at), 0
        record = new_record[at:]
        seen = context_after_put(record, self.dot)
        return context_of_dots(key, seen, self.clock), count_siblings(record, self.dot, wall)

    def release(self, key: bytes, wall: int) -> None:
        """Free the memory of a completed put's record.

        If the record must be sent again, it is read from the store.
        """
        self._response = self.response(key, wall)
        self._write = self._written()
        self._created = self.copy = b""

    def state(self) -> tuple[Any, ...]:
        """Return the version as plain values, for ``restore``."""
        return self.dot, self.clock, self.copy, self._created, self._response, self._write

    def restore(self, state: tuple[Any, ...]) -> None:
        self.dot, self.clock, self.copy, self._created, self._response, self._write = state

    def remember_crdt_update(self, put: PutRequest, key: bytes) -> None:
        """Remember the response to an update of a set, map or counter, for retries.

        The context in that response covers only this update, because the client has read nothing.
        """
        self._response = context_of_dot(key, self.dot, self.clock), 0
        self._created = b""
        self.remember_write(put)

    def remember_write(self, put: PutRequest) -> None:
        """Remember a write whose value the record does not show, to recognize its retries."""
        self._write = (put.is_delete, put.content_type, xxh3_128_digest(put.value))

    def remember_touch(self, key: bytes) -> None:
        """Remember the response to a touch, whose context covers the value that was touched."""
        record = self.record
        self._response = context_of_record(key, record, highest_clock(record)), 0
        self._created = b""

    def is_same_write(self, put: PutRequest) -> bool:
        """Return whether ``put`` has the same operation, content type and value as this write."""
        if put.is_record or put.is_touch:
            # Skip the comparison for a write of a whole record, and for a write that changes only
            # the expiry time. Both are idempotent, so repeating them is harmless.
            return True
        return self._written() == (put.is_delete, put.content_type, xxh3_128_digest(put.value))

    def _written(self) -> tuple[bool, bytes, bytes]:
        """Return a summary of the write: whether it is a delete, its content type, and a digest."""
        for encoded in split_values(self.record) if self._created else ():
            if encoded.startswith(self.dot):
                value = Value(encoded)
                return value.tombstone, value.content_type, xxh3_128_digest(value.data)
        return self._write


class VersionWriter:
    """Creates the new versions of keys in one store."""

    __slots__ = (
        "_catch_up",
        "_clocks",
        "_env",
        "_record_bytes_max",
        "_records",
        "_registry",
        "_renewal_reason",
        "_space",
        "_store",
        "clock",
        "confirmed",
        "plain_clock",
    )

    def __init__(
        self, shared: SharedState, records: RecordStore, catch_up: CatchUp, clocks: PeerClocks
    ) -> None:
        clock = shared.clock
        self._catch_up = catch_up
        self._clocks = clocks
        self._env = shared.env
        self._registry = shared.registry
        self._space = shared.space
        self._store = shared.store
        self._records = records
        self.clock = clock
        # The clock for tables that keep siblings, where timestamps do not resolve conflicts.
        # Last-write-wins tables use the separate ``clock``, so that writes to other tables cannot
        # push their timestamps ahead while the wall clock is wrong.
        self.plain_clock = HybridClock(clock.last, clock.max_clock_skew)
        # Whether the id of this data store is known to be unique. The id is part of every version
        # that the store creates. An id that was generated at this startup is unique, but an id from
        # an earlier startup might also be in use on a copy of the disk.
        self.confirmed = not shared.store.clean_start
        # The maximum size of a record in bytes. Peers cannot receive a larger record.
        self._record_bytes_max = shared.config.record_bytes_max
        # The reason why this data store needs a new id before it creates another version, or an
        # empty string if it needs none.
        self._renewal_reason = ""

    def create_version(
        self, key: bytes, table: RequestSettings, context: bytes, ttl: int, put: PutRequest
    ) -> CreatedVersion:
        """Create and store the new version for a put. Raises ``NotWritten``.

        ``context`` is the client's causal context, or empty. ``ttl`` is in microseconds, and 0
        means no expiry.
        """
        if not self.confirmed:
            self._renew_unconfirmed_id()
        held = self._records.get(key)
        if (
            held
            and len(context) >= CONTEXT_BYTES_MIN
            and table.resolution is SIBLINGS_TABLE
            and not put.is_touch
        ):
            version = self._create_fast_path(held, key, context, ttl, put, False)
            if version is not None:
                return version
        return self._create_slow_path(held, key, table, context, ttl, put)

    def overwrite_if_unchanged(
        self, key: bytes, read: bytes, ttl: int, put: PutRequest
    ) -> CreatedVersion | None:
        """Try the fast path for a put that replaces the siblings in the record that it has read.

        This saves building and checking a context. Returns None if ``create_version`` is needed.
        """
        held = self._records.get(key)
        if not (held and self.confirmed and has_local_actor(held, self._store.store_id)):
            return None
        return self._create_fast_path(held, key, read, ttl, put, True)

    def _create_fast_path(
        self, held: bytes, key: bytes, context: bytes, ttl: int, put: PutRequest, is_record: bool
    ) -> CreatedVersion | None:
        """Try the fast path for a read-modify-write, which edits the encoded record directly.

        Returns None if the put needs the general path.
        """
        wall = self._env.wall
        clock = self.plain_clock.tick(wall)
        expiry = wall + ttl if ttl and not put.is_delete else 0
        if has_local_actor(held, self._store.store_id):
            copy = fast_overwrite(
                held,
                put.partition_key,
                context,
                clock,
                expiry,
                put.put_id,
                put.is_delete,
                put.content_type,
                put.value,
                is_record,
            )
        else:
            copy = self._put_with_new_actor(held, context, clock, expiry, put)
        if copy is None:
            return None
        self._admit(key, copy, put.is_delete)
        self._records.write(key, held, copy)
        return CreatedVersion(local_dot_of(copy), clock, copy)

    def _admit(self, key: bytes, copy: bytes, is_delete: bool) -> None:
        """Raise ``NotWritten`` if the disk has no room for the record that a put has produced."""
        space = self._space
        if space.admit(Write.CLIENT, len(copy)) or (is_delete and self._store.writable):
            return
        table = self._registry.live(table_id_of(key))
        if table is None or not (is_internal(table) and space.admit(Write.RECEIPT, len(copy))):
            refusal = space.own_refusal_text(Write.CLIENT, len(copy))
            raise NotWritten(OVERLOADED, f"{refusal}; nothing was written")

    def _put_with_new_actor(
        self, held: bytes, context: bytes, clock: int, expiry: int, put: PutRequest
    ) -> bytes | None:
        """Apply a plain put to a record that this node has no writer id for yet.

        This creates the writer id (actor) under which this node appears in the record's version
        vector.
        """
        store = self._store
        if not store.upcoming_stamp:
            return None
        dot = make_dot(make_actor(store.store_id, store.upcoming_stamp), 1)
        value = pack_value(
            dot, clock, expiry, put.put_id, put.is_delete, put.content_type, put.value
        )
        flags = (HAS_TOMBSTONE if put.is_delete else 0) | (EXPIRES if expiry else 0)
        seen = context[CONTEXT_HEAD_BYTES:-CHECKSUM_BYTES]
        copy = fast_overwrite_with_new_actor(held, put.partition_key, seen, flags, value)
        if copy is None or not has_valid_checksum(context):
            return None
        store.next_stamp()
        return copy

    def _create_slow_path(
        self,
        held: bytes | None,
        key: bytes,
        table: RequestSettings,
        context: bytes,
        ttl: int,
        put: PutRequest,
    ) -> CreatedVersion:
        """Create and store a version in the general case, when the fast path does not apply."""
        if is_damaged(held):
            self.check_readable()
        if held and put.put_id in held:
            existing = self._find_written(held, put)
            if existing is not None:
                return existing
        version = self._build_version(held, key, table.settings, context, ttl, put)
        self._admit(key, version.copy, put.is_delete)
        self._records.write(key, held, version.copy)
        return version

    def create_hinted_version(
        self,
        held: bytes,
        key: bytes,
        table: TableSettings,
        context: bytes,
        ttl: int,
        put: PutRequest,
    ) -> CreatedVersion:
        """Create a new version of ``held``, which is the record in a hint.

        A hint is written under its own actor. The caller must store the result before it handles
        anything else. Raises ``NotWritten``.
        """
        if not self.confirmed:
            self._renew_unconfirmed_id()
        version = self._build_version(held, key, table, context, ttl, put)
        self._admit(key, version.copy, put.is_delete)
        return version

    def restore_record(self, key: bytes, partition_key: bytes, record: bytes) -> CreatedVersion:
        """Merge a whole record from a backup into this node's record. Raises ``NotWritten``.

        No version is created, and the values keep their dots. This node does not resume writing
        under an actor in the record, even one that it has used before. The backup may be older than
        that actor's last writes, so their dots would be used twice.
        """
        held = self._store.get(key)
        if is_damaged(held):
            self.check_readable()
        own, merged = NO_LOCAL_DOT, record
        if held:
            if partition_key_of(held) != partition_key:
                raise NotWritten(BAD_REQUEST, HASH_COLLISION)
            own = local_dot_of(held)
            self.check_received(own, record)
            merged = merge(record_of(held), record)
        copy = encode_stored_record(own, partition_key, merged)
        if copy != held:
            self._admit(key, copy, not is_live(record, 0, 0))
            self._records.write(key, held, copy)
        first = Value(split_values(record)[0])
        return CreatedVersion(first.dot, first.clock, copy)

    def check_readable(self) -> None:
        """Raise ``NotWritten`` if the storage engine is unavailable.

        A record that cannot be read in that state must not be treated as damaged and overwritten.
        """
        reason = self._store.buffer.unavailable_reason
        if reason:
            raise NotWritten(OVERLOADED, str(reason))

    def _find_written(self, held: bytes, put: PutRequest) -> CreatedVersion | None:
        """Return the put's version if the record already contains it, written by another node.

        This keeps a retried put from being written twice (rule 5 in the module docstring). A put
        with the same id but a different value is a different write, and is stored.
        """
        if partition_key_of(held) != put.partition_key:
            return None
        value = earlier_attempt(put, record_of(held))
        if value is None:
            return None
        self._env.counters.retries_found += 1
        return CreatedVersion(value.dot, value.clock, held)

    def _build_version(
        self,
        held: bytes | None,
        key: bytes,
        table: TableSettings,
        context: bytes,
        ttl: int,
        put: PutRequest,
    ) -> CreatedVersion:
        """Assign the write a unique id (a dot) and build the new record, without storing it."""
        record = b""
        own = NO_LOCAL_DOT
        if held:
            if partition_key_of(held) != put.partition_key:
                raise NotWritten(BAD_REQUEST, HASH_COLLISION)
            record = record_of(held)
            own = local_dot_of(held)
        if table.resolution is COUNTER:
            return self._update_counter(record, own, table, context, put)
        if table.resolution >= Resolution.SET and not put.is_delete:
            return self._update_elements(record, own, table, context, ttl, put)
        if put.is_touch:
            return self._touch(record, own, context, ttl, put)
        if context:
            try:
                check_context(key, context)
            except ContextInvalid as error:
                raise NotWritten(BAD_CONTEXT, str(error)) from error
            if len(context) > CONTEXT_BYTES_USUAL:
                self._check_bounded(record, context)
        wall = self._env.wall
        dot = self._next_dot(own, record, context)
        lww = table.resolution == Resolution.LWW
        clock = self._lww_timestamp(record, context, put) if lww else self.plain_clock.tick(wall)
        expiry = wall + ttl if ttl and not put.is_delete else 0
        encoded = pack_value(
            dot, clock, expiry, put.put_id, put.is_delete, put.content_type, put.value
        )
        if lww:
            new_record = update_lww(record or None, encoded)
        else:
            new_record = self._with_siblings(record, context, encoded)
            if head_of(new_record)[4] > 1:
                self._check_size(record, new_record, table)
        copy = encode_stored_record(dot, put.partition_key, new_record)
        version = CreatedVersion(dot, clock, copy)
        if new_record is record:
            version.remember_write(put)  # A later value has won, and is replicated instead.
        return version

    def _lww_timestamp(self, record: bytes, context: bytes, put: PutRequest) -> int:
        """Return the timestamp of a write to a last-write-wins table. Raises ``NotWritten``."""
        seen = context_clock(context) if context else 0
        floor = highest_clock(record) if record else 0
        if put.retry_flags & RESENT and not put.is_delete:
            # An earlier attempt may be hidden on a node whose clock is ahead. If it had the later
            # timestamp, it would outlive a delete that has seen this attempt.
            floor = max(floor, self._env.wall + self._clocks.largest_lead_us() - DELETE_STEP - 2)
        self._tick_lww(floor, seen, DELETE_STEP + 1)
        if put.is_delete and put.context_length and not put.is_conditional:
            return seen + DELETE_STEP
        if put.after:
            # A touch or a possible duplicate gets the lowest timestamp that wins over the writes
            # before it, so that any write that has followed those still wins.
            return max(put.after, seen + DELETE_STEP if put.context_length else seen) + 1
        return self.clock.last

    def _touch(
        self, record: bytes, own: bytes, read: bytes, ttl: int, put: PutRequest
    ) -> CreatedVersion:
        """Return the version that gives a new expiry to the value in a table with siblings."""
        if read != record:
            self.check_received(own, read)
            if not self.confirmed:
                self._renew_unconfirmed_id()
        wall = self._env.wall
        dot = self._next_dot(own, record, b"")
        clock = self.plain_clock.tick(wall)
        new_record = touch(
            merge(record, read) if record else read,
            pack_value(dot, clock, 0, put.put_id, True, b"", b""),
            wall + ttl if ttl else 0,
            self._clocks.wall,
        )
        return CreatedVersion(dot, clock, encode_stored_record(dot, put.partition_key, new_record))

    def _update_elements(
        self,
        record: bytes,
        own: bytes,
        table: TableSettings,
        read: bytes,
        ttl: int,
        put: PutRequest,
    ) -> CreatedVersion:
        """Return the version that results from adding or removing elements of a set or map.

        ``read`` is the record that a preceding quorum read returned, or empty. A touch is a change
        without elements.
        """
        try:
            elements = {} if put.is_touch else decode_change(put.value, table.resolution)
        except RecordInvalid as error:
            raise NotWritten(BAD_REQUEST, str(error)) from error
        if read and read != record:
            self.check_received(own, read)
            if not self.confirmed:
                self._renew_unconfirmed_id()
        wall = self._env.wall
        dot = self._next_dot(own, record, b"", max(1, len(elements)))
        if table.resolution is MAP:
            self._tick_lww(
                highest_clock(record) if record else 0, highest_clock(read) if read else 0
            )
            clock = put.after + 1 if put.after else self.clock.last
        else:
            clock = self.plain_clock.tick(wall)
            if elements and has_option(put.value, REMOVE_EQUAL_JSON):
                elements = with_equal_removals(elements, [each for each in (record, read) if each])
        new_record, dot = apply_element_change(
            record,
            read,
            table.resolution,
            elements,
            dot,
            clock,
            wall + ttl if ttl else 0,
            put.put_id,
            self._clocks.wall,
            put.is_touch or (put.ttl > 0 and has_option(put.value, EXACT_LIFETIME)),
        )
        self._check_elements(max(record, read, key=len), new_record, table)
        return CreatedVersion(dot, clock, encode_stored_record(dot, put.partition_key, new_record))

    def _update_counter(
        self, record: bytes, own: bytes, table: TableSettings, read: bytes, put: PutRequest
    ) -> CreatedVersion:
        """Return the version that results from incrementing a counter, or from deleting it."""
        if read and read != record:
            self.check_received(own, read)
            if not self.confirmed:
                self._renew_unconfirmed_id()
        dot = self._next_dot(own, record, b"")
        clock = self.plain_clock.tick(self._env.wall)
        try:
            if put.is_delete:
                new_record = clear_counter(record, read, dot, clock)
            else:
                new_record = increment_counter(record, amount_of(put.value), dot, clock)
        except ValueError as error:
            raise NotWritten(BAD_REQUEST, str(error)) from error
        self._check_elements(record, new_record, table)
        return CreatedVersion(dot, clock, encode_stored_record(dot, put.partition_key, new_record))

    def _check_elements(self, record: bytes, new_record: bytes, table: TableSettings) -> None:
        """Raise ``NotWritten`` if an updated set, map or counter exceeds the table's limits."""
        count = head_of(new_record)[4]
        bytes_max = min(table.max_record_bytes, self._record_bytes_max)
        if count > table.max_siblings and count > (head_of(record)[4] if record else 0):
            text = f"the key would have {count} elements, but its table allows only "
            text += f"{table.max_siblings} (max_siblings)"
        elif len(new_record) > bytes_max and len(new_record) > len(record):
            text = f"the key's elements would take {len(new_record)} bytes, "
            text += f"but only {bytes_max} are allowed"
        else:
            return
        text += ": remove some, or spread them over several keys; nothing was written"
        raise NotWritten(TOO_LARGE, text)

    def _check_bounded(self, record: bytes, context: bytes) -> None:
        """Raise ``NotWritten`` if a causal context would make the version vector too large."""
        known = 0
        if record:
            if has_same_dots(context, record):
                return
            _, _, entries, runs, _ = head_of(record)
            known = entries + runs
        if known + len(context) // ENTRY_BYTES > VERSION_VECTOR_SIZE_MAX:
            text = (
                "the context is too large to be stored; read the key again and use the new context"
            )
            raise NotWritten(TOO_LARGE, text)

    def _tick_lww(self, floor: int, read: int, room: int = 0) -> None:
        """Advance the clock past the timestamps of the record and the context, plus ``room``.

        The clock must stay below the upper bound that is stored on disk (the lease). A timestamp
        that is too far in the future is refused with ``NotWritten``. The exception is a timestamp
        that this node's own clock has already reached, because refusing it would only make the key
        unwritable.
        """
        clock = self.clock
        wall = self._env.wall
        limit = wall + clock.lease_span
        if floor > clock.last and clock.is_ahead(floor, limit):
            raise NotWritten(
                OVERLOADED,
                "the key's last write has a timestamp too far ahead of this node's clock; check "
                "that the clocks of all nodes are synchronized",
            )
        floor = max(floor, read)
        if floor > clock.last and clock.is_ahead(floor, limit):
            text = (
                "the context's timestamp is too far ahead of this node's clock; check that "
                "the clocks of all nodes are synchronized"
            )
            raise NotWritten(BAD_CONTEXT, text)
        # Timestamps must not exceed the upper bound that is stored on disk (the lease). Check the
        # wall time against that bound before advancing the clock, because a wall time beyond the
        # bound could be wrong by hours.
        if wall > clock.lease or clock.tick_above(wall, floor + room) > clock.lease:
            raise NotWritten(
                OVERLOADED,
                "this node cannot timestamp the write until it has saved its clock state "
                "to disk; retry the request",
            )

    def _next_dot(self, own: bytes, record: bytes, context: bytes, count: int = 1) -> bytes:
        """Return the dot for a new write to this record. Raises ``NotWritten``.

        A dot is an actor and a counter. This node continues its own actor for the key if it has
        one, and otherwise creates a new actor (rule 3 in the module docstring). The actor is
        guaranteed to have ``count`` unused dots, starting with this one.
        """
        store = self._store
        try:
            if own[:STORE_ID_BYTES] == store.store_id:
                counter = counter_of(own)
                actor = own[:ACTOR_BYTES]
                if self._is_ahead(actor, counter, record, context):
                    self.renew_store_id(
                        "a context or record refers to a write by this node that is missing "
                        "from its disk"
                    )
                elif counter <= COUNTER_MAX - count:
                    return make_dot(actor, counter + 1)
            stamp = store.next_stamp()
        except OSError as error:
            raise _no_new_id(error) from error
        # Read ``store_id`` only after ``stamp`` has been allocated, because the allocation can
        # change the id of the data store.
        return make_dot(make_actor(store.store_id, stamp), 1)

    def _is_ahead(self, actor: bytes, counter: int, record: bytes, context: bytes) -> bool:
        """Return whether the record or context shows a write that this node made but has lost.

        Such a write has this node's actor and a counter above ``counter`` (rule 4 in the module
        docstring).
        """
        if record and entry_counter(record, actor) > counter:
            return True
        if not context or (record and has_same_dots(context, record)):
            return False
        runs = context_dots(context).runs.get(actor)
        return runs is not None and runs[-1][1] > counter

    def _with_siblings(self, record: bytes, context: bytes, encoded: bytes) -> bytes:
        """Return the record in which the new value replaces the values that the context covers."""
        if not record:
            if not context and encoded[ACTOR_BYTES:16] == b"\0\0\0\x01":
                return first_record(encoded)
            return update(None, context_dots(context) if context else None, encoded)
        seen: DotSet | None = context_dots(context) if context else None
        seen, encoded = replace_equal_values(record, seen, encoded)
        return update(record, seen, encoded)

    def _check_size(self, record: bytes, new_record: bytes, table: TableSettings) -> None:
        """Raise ``NotWritten`` if the new record exceeds a limit.

        The table's limits apply only to a put that adds a sibling, so that a put that merges
        siblings always succeeds. No record may grow beyond the size that peers can receive.
        """
        if len(new_record) > len(record) and len(new_record) > self._record_bytes_max:
            raise NotWritten(
                TOO_LARGE,
                f"the record would take {len(new_record)} bytes, but this node allows only "
                f"{self._record_bytes_max}; read the key, merge its values, and put the result "
                "with the context",
            )
        before = head_of(record)[4] if record else 0
        after = head_of(new_record)[4]
        if after <= before:
            return
        if after > table.max_siblings:
            raise NotWritten(
                TOO_MANY_SIBLINGS,
                f"the key already has {before} siblings, and its table allows only "
                f"{table.max_siblings}; read the key, merge its values, and put the result with "
                "the context",
            )
        if len(new_record) > table.max_record_bytes:
            raise NotWritten(
                TOO_LARGE,
                f"the record would take {len(new_record)} bytes, but its table allows only "
                f"{table.max_record_bytes}; read the key, merge its values, and put the result "
                "with the context",
            )
        self._env.counters.siblings_made += 1

    def check_received(self, own: bytes, record: bytes) -> None:
        """Give the store a new id if a received record shows that it has lost one of its writes.

        That is the case if the record contains a later write by this node than ``own``, the last
        one that it remembers (rule 4 in the module docstring).
        """
        if own[:STORE_ID_BYTES] == self._store.store_id and not record_flags(record, 0) & LWW:
            actor = own[:ACTOR_BYTES]
            if entry_counter(record, actor) > counter_of(own):
                self.renew_store_id_soon(
                    "another replica has a write by this node that is missing from this node's disk"
                )

    def renew_store_id(self, reason: str, lost: bool = True) -> None:
        """Give this data store a new id, so that its future writes cannot reuse old version ids.

        The id is synced to disk, and the event is logged. ``lost`` says that the store may lack
        data that it once wrote. Raises ``OSError`` if the id cannot be stored. No version is
        created until that succeeds.
        """
        self.confirmed = False
        self._renewal_reason = reason
        if lost:
            self._catch_up.clear_complete_flags()
            self._store.drop_log_readers()
        self._store.renew(reason)
        self._renewal_reason = ""
        self.confirmed = True  # A newly generated id is unique.
        self._env.counters.incarnations_ended += 1
        self._env.report("incarnation_ended", reason=reason, store_id=self._store.store_id.hex())

    def renew_store_id_soon(self, reason: str) -> None:
        """Give the data store a new id now or, if the disk fails, before the next write."""
        try:
            self.renew_store_id(reason)
        except OSError as error:
            self._env.report("incarnation_not_ended", reason=reason, error=str(error))

    def confirm(self) -> None:
        """Record that all other owners have responded, and know of no copy of this data store."""
        self.confirmed = not self._renewal_reason

    def _renew_unconfirmed_id(self) -> None:
        """Give the data store a new id, because writing under the current id might be unsafe.

        Raises ``NotWritten``.
        """
        try:
            if self._renewal_reason:
                self.renew_store_id(self._renewal_reason)
            else:
                self.renew_store_id(
                    "some nodes have not responded since this node started, so it cannot rule out "
                    "that its disk is a copy of another disk",
                    lost=False,
                )
        except OSError as error:
            raise _no_new_id(error) from error


def earlier_attempt(put: PutRequest, record: bytes) -> Value | None:
    """Return the value in a record that an earlier attempt of a put has written, if any."""
    if put.put_id == NO_PUT_ID:
        return None
    write = (put.is_delete, put.content_type, put.value)
    for encoded in split_values(record):
        value = Value(encoded)
        if value.put_id == put.put_id and value.write[1:] == write:
            return value
    return None


def _no_new_id(error: OSError) -> NotWritten:
    """Return the error for a put that fails because the data store cannot save its new id."""
    return NotWritten(OVERLOADED, f"this node's data directory cannot be written: {error}")
