"""Stores this node's hints, the records that it keeps for owners that did not respond.

A hint is stored under the key of its record, in a separate key space of the engine. There is one
hint per key, however many puts and owners it represents (``model/records/hint.py``). ``handoff.py``
sends the hints to their owners. For that purpose, an in-memory index lists the keys that wait for
each owner, oldest first. The index is rebuilt incrementally at every start.

The size of the hints is limited, both in total and per owner. A hint that would exceed a limit is
refused, and the coordinator tries another fallback node.
"""

from bisect import bisect_left, insort
from collections import defaultdict
from collections.abc import Callable
from itertools import islice
from typing import Final

from kvorum.errors import OVERLOADED as REFUSED
from kvorum.model.key_hashing import SPACE_HINTS, SPACE_RECORDS, partition_range
from kvorum.model.keyspace import BEYOND_HINTS
from kvorum.model.records.hint import Hint, PartitionKeyMismatch, decode_hint, merge_hints
from kvorum.model.records.record import RecordInvalid
from kvorum.model.records.stored_record import (
    HEAD_BYTES,
    NO_LOCAL_DOT,
    checked_record_offset,
    local_dot_of,
    record_if_key_matches,
    record_offset,
)
from kvorum.model.tables import TableSettings
from kvorum.protocol.replicas.record_store import RecordStore
from kvorum.protocol.replicas.scanner import Scanner
from kvorum.protocol.replicas.version_writer import CreatedVersion, NotWritten, VersionWriter
from kvorum.protocol.shared_state import SharedState
from kvorum.storage.engine import EngineFailed
from kvorum.wire.batch_client import MALFORMED, NOT_ASSIGNED, OK, OVERLOADED, UNWRITABLE
from kvorum.wire.client_frames import PutRequest

# Hints are grouped by creation time into intervals of 2**24 microseconds, or about 17 seconds.
AGE_SHIFT: Final = 24


class Backlog:
    """The keys of the hints that wait for one owner, ordered by age.

    An owner that is down for hours can have a million hints waiting, so no method visits or sorts
    all of them. Keys are grouped by creation time, and only the groups are sorted. The groups
    contain only bytes, which the garbage collector does not need to visit.
    """

    def __init__(self) -> None:
        self._since: dict[bytes, int] = {}
        # The keys, grouped by the time interval in which their hints were created. Within a group,
        # they are in order of arrival.
        self._groups: dict[int, dict[bytes, None]] = {}
        self._ages: list[int] = []  # The keys of ``_groups``, oldest interval first.
        # Total size of the hints in bytes. The ``Hints`` class updates this total whenever a hint
        # changes.
        self.bytes = 0

    def __len__(self) -> int:
        return len(self._since)

    def __contains__(self, key: bytes) -> bool:
        return key in self._since

    def add(self, key: bytes, since: int) -> None:
        """Add a key that is not in the backlog.

        ``since`` is the wall time at which its hint was created.
        """
        age = since >> AGE_SHIFT
        group = self._groups.get(age)
        if group is None:
            group = self._groups[age] = {}
            insort(self._ages, age)
        group[key] = None
        self._since[key] = since

    def remove(self, key: bytes) -> None:
        """Remove a key, which must be in the backlog."""
        age = self._since.pop(key) >> AGE_SHIFT
        group = self._groups[age]
        del group[key]
        if not group:
            del self._groups[age]
            del self._ages[bisect_left(self._ages, age)]

    def oldest_keys(self, begin: int, count: int) -> list[bytes]:
        """Return up to ``count`` keys, oldest first, after skipping ``begin`` keys."""
        keys: list[bytes] = []
        for age in self._ages:
            group = self._groups[age]
            if begin >= len(group):
                begin -= len(group)
                continue
            keys += islice(group, begin, begin + count - len(keys))
            begin = 0
            if len(keys) >= count:
                break
        return keys

    @property
    def oldest(self) -> int:
        """The approximate creation time of the oldest hint, or 0 if there are no hints."""
        for key in self.oldest_keys(0, 1):
            return self._since[key]
        return 0


# When a put is merged into a hint, the result is at most this many bytes larger than the old hint
# plus the put's payload.
NEW_VERSION_OVERHEAD_BYTES: Final = 1024
HINTS_PER_LOAD_STEP: Final = 128  # Number of hints that are indexed in one step after a start.
FOREVER: Final = 1 << 60
NO_BACKLOG: Final = Backlog()


class Hints:
    """All hints in one store. A hint is identified by the engine key of its record."""

    def __init__(
        self,
        shared: SharedState,
        records: RecordStore,
        version_writer: VersionWriter,
        on_full: Callable[[], None],
        on_first_hint: Callable[[int], None],
    ) -> None:
        """``on_first_hint`` is called with an owner whose backlog is no longer empty."""
        self._on_first_hint = on_first_hint
        self._shared = shared
        self._on_full = on_full
        self._records = records
        self._version_writer = version_writer
        self._bytes_max = shared.config.hint_bytes_max
        self._bytes_per_peer_max = shared.config.hint_bytes_per_peer_max
        # For each partition, the size of each hint by key.
        self._by_partition: dict[int, dict[bytes, int]] = {}
        # The keys of the hints that wait for each owner. Use the ``backlog`` method for lookups,
        # because subscripting this defaultdict creates an empty entry.
        self.backlogs: defaultdict[int, Backlog] = defaultdict(Backlog)
        self.bytes = 0  # Total size of all hints.
        # The reason for the last refusal by ``keep_hint``.
        self.refusal = ""
        # The time at which a hint was last refused for lack of space.
        self.refused_at = -FOREVER
        # The partitions whose hints might still be addressed to former owners. Each partition maps
        # to the keys that remain to be checked, or to None if all its keys must be checked.
        self.outdated: dict[int, list[bytes] | None] = {}
        # Scans the stored hints, so that ``load`` can rebuild the in-memory index one chunk at a
        # time.
        self._load_scanner = Scanner(shared.store, SPACE_HINTS, BEYOND_HINTS)
        self.loaded = False  # Whether the index has been fully rebuilt since the start.

    # Reading.

    def read(self, key: bytes, partition_key: bytes) -> bytes | None:
        """Return the record in a key's hint.

        The result is None if there is no hint, and ``b""`` if the hint is damaged.
        """
        stored = self._records.get_hinted(key)
        if not stored:
            return stored
        return record_if_key_matches(stored, partition_key)

    def hint(self, key: bytes) -> Hint | None:
        """Return the hint for a key, or None if it is missing or damaged."""
        stored = self._shared.store.get(SPACE_HINTS + key[1:])
        return decode_hint(stored) if stored else None

    def holds(self, key: bytes) -> bool:
        """Return whether there is a hint for a key, damaged or not."""
        return self._shared.store.get(SPACE_HINTS + key[1:]) is not None

    def may_hold_any(self, partition: int) -> bool:
        """Return whether a partition has hints, or the hints have not been indexed yet."""
        return not self.loaded or partition in self._by_partition

    def keys_of(self, partition: int) -> list[bytes]:
        """Return the keys of all hints in one partition."""
        if self.loaded:
            return list(self._by_partition.get(partition, ()))
        shared = self._shared
        scanner = Scanner(shared.store, *partition_range(partition, shared.ring.shift, SPACE_HINTS))
        keys: list[bytes] = []
        while rows := scanner.read(HINTS_PER_LOAD_STEP):
            keys += [SPACE_RECORDS + key[1:] for key, _ in rows]
        return keys

    @property
    def count(self) -> int:
        """The number of hints that this node keeps."""
        return sum(map(len, self._by_partition.values()))

    def backlog(self, owner: int) -> Backlog:
        """Return the keys of the hints that wait for an owner."""
        return self.backlogs.get(owner, NO_BACKLOG)

    # Writing.

    def keep_hint(self, key: bytes, owner: int, w: int, disks: int, copy: bytes) -> int:
        """Store a record as a hint for an owner. Returns ``OK`` or a refusal status.

        ``w`` and ``disks`` are the numbers of replicas and disks that the put required. They
        determine when the hint may be evicted.
        """
        shared = self._shared
        partition = shared.ring.partition_of_engine_key(key)
        if owner not in shared.ring.write_replicas(partition):
            self.refusal = f"member {owner} does not own the key's partition"
            return NOT_ASSIGNED
        if shared.me not in shared.ring.fallbacks(partition):
            self.refusal = "this node is not a fallback node for the key's partition"
            return NOT_ASSIGNED
        try:
            checked_record_offset(copy)
        except RecordInvalid as error:
            self.refusal = str(error)
            return MALFORMED
        if local_dot_of(copy) != NO_LOCAL_DOT:
            self.refusal = (
                "another node sent an invalid record (it contains the sender's local actor, a "
                "writer id that must stay private); check that all nodes run compatible kvorum "
                "versions"
            )
            return MALFORMED
        stored = shared.store.get(SPACE_HINTS + key[1:])
        hint = Hint(w, disks, shared.env.wall, (owner,), copy)
        if stored:
            existing = decode_hint(stored)
            local_dot = local_dot_of(existing.copy)
            if local_dot != NO_LOCAL_DOT:
                self._version_writer.check_received(local_dot, copy[record_offset(copy) :])
            try:
                hint = merge_hints(existing, hint)
            except PartitionKeyMismatch:
                shared.env.report("key_mismatch", engine_key=key.hex())
                self.refusal = "this key cannot be stored, because another key has the same hash"
                return NOT_ASSIGNED
        elif stored is not None:
            if reason := shared.store.buffer.unavailable_reason:
                self.refusal = str(reason)
                return UNWRITABLE
            hint.owners = tuple(sorted({*self._owners_by_index(key), owner}))
        encoded = hint.encode()
        if not self.has_room(key, hint.owners, len(encoded)):
            self.record_refusal()
            self.refusal = (
                "this node's hint storage is full, because the owners have been unavailable "
                "for too long"
            )
            return OVERLOADED
        shared.env.counters.hints_taken += 1
        shared.env.last_request_at = shared.env.now
        if encoded != stored:
            self._write(key, hint.owners, hint.created, encoded)
            shared.env.faults.crash("hint.before_ack")
        return OK

    def create_version(
        self,
        key: bytes,
        table: TableSettings,
        context: bytes,
        ttl: int,
        put: PutRequest,
        w: int,
        disks: int,
    ) -> CreatedVersion:
        """Store the new version for a put that this node coordinates as a fallback node.

        The version is stored in a hint that is addressed to all owners. The hint writes under its
        own actor. Raises ``NotWritten`` if the put is refused.
        """
        shared = self._shared
        stored = shared.store.get(SPACE_HINTS + key[1:])
        existing = decode_hint(stored) if stored else None
        if existing is None and stored is not None:
            self._version_writer.check_readable()
        copy = existing.copy if existing is not None else b""
        owners = tuple(sorted(shared.ring.write_replicas(shared.ring.partition_of_engine_key(key))))
        if not self.has_room(
            key, owners, len(copy) + len(put.payload) + NEW_VERSION_OVERHEAD_BYTES
        ):
            self.record_refusal()
            text = "no owner of the key is reachable, and this node's hint storage is full"
            raise NotWritten(REFUSED, text)
        version = self._version_writer.create_hinted_version(copy, key, table, context, ttl, put)
        created = shared.env.wall
        if existing is not None:
            w, disks = max(w, existing.w), max(disks, existing.disks)
            created = min(created, existing.created)
        shared.env.counters.fallback_puts += 1
        shared.env.counters.hints_taken += 1
        shared.env.last_request_at = shared.env.now
        self._write(key, owners, created, Hint(w, disks, created, owners, version.copy).encode())
        return version

    def on_topology(self, changed: list[int]) -> None:
        """Mark the changed partitions, so that their hints are readdressed to the new owners."""
        self.outdated |= dict.fromkeys(
            partition for partition in changed if partition in self._by_partition
        )

    def reassign(self, key: bytes, hint: Hint) -> None:
        """If a hint is addressed to a former owner, readdress the hint to all current owners."""
        shared = self._shared
        partition = shared.ring.partition_of_engine_key(key)
        write_replicas = shared.ring.write_replicas(partition)
        owners = [owner for owner in hint.owners if owner in write_replicas]
        if len(owners) < len(hint.owners):
            owners += [owner for owner in shared.ring.owners(partition) if owner != shared.me]
            self._set_owners(sorted({*owners}), key, hint)

    def drop(self, partition: int) -> None:
        """Remove all hints of a partition that this node no longer holds."""
        for key in self.keys_of(partition):
            self.forget(key)

    def record_refusal(self) -> None:
        """Record that a hint was refused for lack of space, and trigger eviction."""
        self._shared.env.counters.hints_refused += 1
        self.refused_at = self._shared.env.now
        self._on_full()

    def has_room(self, key: bytes, owners: tuple[int, ...], size: int) -> bool:
        """Return whether the size limits allow the key's hint to grow to ``size`` bytes."""
        partition = self._shared.ring.partition_of_engine_key(key)
        size += len(key)
        before = self._by_partition.get(partition, {}).get(key, 0)
        backlogs = [self.backlog(owner) for owner in owners]
        if size <= before and all(key in backlog for backlog in backlogs):
            return True
        return self.bytes + size - before <= self._bytes_max and all(
            backlog.bytes + size - (before if key in backlog else 0) <= self._bytes_per_peer_max
            for backlog in backlogs
        )

    def _owners_by_index(self, key: bytes) -> list[int]:
        """Return the owners to which a key's hint is addressed, without reading the hint."""
        return [owner for owner, keys in self.backlogs.items() if key in keys]

    # Removing.
    def mark_delivered(self, key: bytes, owner: int, copy: bytes) -> bool:
        """Remove an owner from a hint, because the owner has stored the record ``copy``.

        Returns False, and changes nothing, if another write has been merged into the hint since
        then.
        """
        hint = self.hint(key)
        if hint is None or owner not in hint.owners:
            return True
        if hint.copy[HEAD_BYTES:] != copy[HEAD_BYTES:]:
            return False
        self._shared.env.faults.crash("hint.before_drop")
        self._shared.env.counters.hints_handed += 1
        self._set_owners([other for other in hint.owners if other != owner], key, hint)
        return True

    def _set_owners(self, owners: list[int], key: bytes, hint: Hint) -> None:
        """Address a hint to exactly these owners, or remove it if there are none."""
        hint.owners = tuple(owners)
        if owners:
            self._write(key, hint.owners, hint.created, hint.encode())
        else:
            self.forget(key)

    def discard_damaged(self, key: bytes) -> None:
        """Remove a damaged hint. Anti-entropy will bring its owners up to date instead."""
        if self._shared.store.buffer.unavailable_reason:
            return  # The read failed because the engine is unavailable, so the hint may be intact.
        self._shared.env.counters.hints_damaged += 1
        self.forget(key)

    def evict(self, key: bytes) -> None:
        """Remove an undelivered hint whose write is already stored on enough other owners."""
        self._shared.env.counters.hints_shed += 1
        self._shared.env.faults.crash("hint.before_shed")
        self.forget(key)

    def forget(self, key: bytes) -> None:
        """Remove a hint."""
        self._shared.store.delete(SPACE_HINTS + key[1:])
        self._update_index(key, (), 0, 0)

    def _write(self, key: bytes, owners: tuple[int, ...], created: int, encoded: bytes) -> None:
        self._shared.store.put(SPACE_HINTS + key[1:], encoded)
        self._update_index(key, owners, created, len(key) + len(encoded))

    def _update_index(self, key: bytes, owners: tuple[int, ...], created: int, size: int) -> None:
        """Update the index: the hint for ``key`` has ``size`` bytes and waits for ``owners``."""
        partition = self._shared.ring.partition_of_engine_key(key)
        sizes = self._by_partition.setdefault(partition, {})
        before = sizes.pop(key, 0)
        if size:
            sizes[key] = size
        elif not sizes:
            del self._by_partition[partition]
        self.bytes += size - before
        affected = dict.fromkeys((*self._shared.ring.write_replicas(partition), *owners))
        if partition in self.outdated:
            affected |= dict.fromkeys(self.backlogs)
        for owner in affected:
            backlog = self.backlogs[owner]
            if key in backlog:
                backlog.bytes -= before
                if owner not in owners:
                    backlog.remove(key)
            elif owner in owners:
                backlog.add(key, created)
                if len(backlog) == 1 and self.loaded:
                    self._on_first_hint(owner)
            if owner in owners:
                backlog.bytes += size

    # Rebuilding the index after a start.
    def load(self) -> None:
        """Index the next chunk of hints, and set ``loaded`` after the last chunk."""
        shared = self._shared
        if not self._load_scanner.prefetch(HINTS_PER_LOAD_STEP):
            return
        try:
            rows = self._load_scanner.read(HINTS_PER_LOAD_STEP)
        except EngineFailed:
            return
        for stored_key, stored in rows:
            hint = decode_hint(stored)
            key = SPACE_RECORDS + stored_key[1:]
            self._update_index(key, hint.owners, hint.created, len(key) + len(stored))
            partition = shared.ring.partition_of_engine_key(key)
            write_replicas = shared.ring.write_replicas(partition)
            if any(owner not in write_replicas for owner in hint.owners):
                # This hint is addressed to a member that no longer owns the partition, because the
                # topology changed before this node started. Mark the partition, so that its hints
                # are readdressed to the current owners.
                self.outdated[partition] = None
        if rows:
            return
        damaged = [key for key in shared.store.buffer.quarantined() if key[:1] == SPACE_HINTS]
        if damaged and not shared.store.writable:
            return
        # Remove damaged hints now. Hinted handoff would never remove them, because they are not in
        # the index. If they stayed, they would prevent the removal of their keys' tombstones.
        for stored_key in damaged:
            self.discard_damaged(SPACE_RECORDS + stored_key[1:])
        self.loaded = True
