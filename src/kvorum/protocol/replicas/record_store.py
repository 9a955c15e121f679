"""This node's records, with the indexes that each write updates.

Every write of a record goes through ``Records.write``, every removal through ``forget``. Each gets
the entry that was stored before, so that it can update what would otherwise take a walk through all
records:

- the hash trees for exchange (``model/merkle.py``);
- the records of each table (``table_stats.py``);
- the notes for reaping: keys of records with a tombstone, and of records that have seen more actors
  than the key has owners.

Notes are limited for each partition. If there are more such records, or if values expire later,
only the partition is noted as **due**, with a time. ``features/tombstones/reap_scan.py`` then reads it once
and notes what it finds. So no delete is forgotten, and partitions without deletes cost nothing.

While another region is away nothing can be reaped. Then each owner drops the **data** of what has
expired over an hour ago, and about as much stays as of a delete. The record wins and loses against
others as before (``without_data`` in ``model/records/merge.py``), so owners need not agree on it. If the
other region has given the record more time, its version is newer and comes with the data.
"""

from itertools import chain, islice
from typing import Final

from librt.strings import read_i64_le
from mypy_extensions import i64

from kvorum.model.key_hashing import SPACE_HINTS, partition_range
from kvorum.model.merkle import LEAVES, Trees
from kvorum.model.records.hint import hinted_copy
from kvorum.model.records.merge import without_data
from kvorum.model.records.reapable import NEVER, gone_at, is_gone
from kvorum.model.records.record import EXPIRES, HAS_TOMBSTONE, holds_value
from kvorum.model.records.stored_record import ENTRIES_SHIFT, HEAD_BYTES
from kvorum.protocol.core import Core
from kvorum.protocol.replicas.table_stats import Inventory

NOTES_KEPT: Final = 4096  # keys in a checkpoint
NOTED_MAX: Final = 256  # keys noted for one partition; a scan finds the others
NOW: Final = 0  # time in ``due`` of a partition that should be scanned at once
HOUR: Final = 3_600_000_000  # The clocks of two regions should differ by less.
GOES: Final = EXPIRES | HAS_TOMBSTONE  # record flags: it can be reaped some day


class Records:
    """The records of one store, and their indexes."""

    __slots__ = (
        "_actors_usual", "_buffer", "_core", "_is_watched", "_max_clock_skew", "_partitions",
        "_put", "_store", "data_due", "due", "inventory", "many_actors", "trees", "unreaped",
    )  # fmt: skip

    def __init__(self, core: Core) -> None:
        store, ring = core.store, core.ring
        self._core = core
        self._store = store
        self._max_clock_skew = core.config.max_clock_skew_ms * 1000
        self.trees = Trees()
        self.inventory = Inventory()
        self._partitions = ring.partitions
        self._actors_usual: i64 = ring.n
        self._buffer = store.buffer
        self._put = store.put  # The simulator watches it ...
        self._is_watched = store.put != store.buffer.put  # ... and else a direct call costs less.
        # Notes: partition -> keys. They may be out of date, so the record is examined again.
        self.unreaped: dict[int, dict[bytes, None]] = {}  # records with a tombstone
        self.many_actors: dict[int, dict[bytes, None]] = {}  # records with more actors than owners
        # Partition -> wall clock from which on a record without a note can be reaped.
        self.due: dict[int, int] = {}
        # Partition -> wall clock from which on a scan may find data to drop.
        self.data_due: dict[int, int] = {}

    def get(self, key: bytes) -> bytes | None:
        """Return the stored entry, None if there is none, or ``b""`` if it is damaged."""
        return self._buffer.get(key)

    def get_hinted(self, key: bytes) -> bytes | None:
        """Return the entry in the hint for a key: None if there is none, empty if it is damaged."""
        stored = self._store.get(SPACE_HINTS + key[1:])
        return hinted_copy(stored) if stored else stored

    def write(self, key: bytes, held: bytes | None, copy: bytes) -> None:
        """Store ``copy`` in place of ``held``, which must be what ``get`` returns now."""
        head = read_i64_le(copy, HEAD_BYTES + (copy[2] | copy[3] << 8))  # of the record
        if head >> 8 & GOES or head >> ENTRIES_SHIFT & 0xFFFF > self._actors_usual:
            self.note(key, copy)
        self.trees.change(key, held, copy)
        if (
            held is None
            or len(held) != len(copy)
            # With tombstones, equal lengths do not tell whether there is a value.
            or (head | read_i64_le(held, HEAD_BYTES + (held[2] | held[3] << 8))) >> 8
            & HAS_TOMBSTONE
        ):  # Most puts change no figure.
            self.inventory.change(key, held, copy)
        if self._is_watched:
            self._put(key, copy)
        else:
            self._buffer.put(key, copy)
        if held is not None and len(held) == 0:
            # This copy has lost something, and does not count for reads until it has caught up.
            self._core.catch_up.on_record_lost(self._core.ring.partition_of_engine_key(key))
            kind = self._core.kind_of(key)
            if kind is not None:
                kind.repair(key)

    def forget(self, key: bytes, held: bytes | None) -> None:
        """Remove a record entirely. (A client's delete stores a tombstone instead.)"""
        self.trees.change(key, held, None)
        self.inventory.change(key, held, None)
        self._store.delete(key)
        self.done(self.unreaped, key)
        self.done(self.many_actors, key)

    def drop(self, partition: int) -> None:
        """Remove all records of a partition, by one log entry."""
        shift = self._core.ring.shift
        low, high = partition_range(partition, shift)
        self._store.drop_range(low, high)
        first, end = partition << shift, partition + 1 << shift
        if part := self.trees.filled(first, end):
            self.inventory.drop(part, self.trees.filled(0, LEAVES))
        self.trees.clear(first, end)
        for notes in (self.unreaped, self.many_actors, self.due, self.data_due):
            notes.pop(partition, None)

    def done(self, notes: dict[int, dict[bytes, None]], key: bytes) -> None:
        """Remove the note of a key. The partition stays in ``notes`` until it is next examined."""
        noted = notes.get(self._core.ring.partition_of_engine_key(key))
        if noted:
            noted.pop(key, None)

    def note(self, key: bytes, copy: bytes) -> None:
        """Note a record if anything of it can be reaped, now or later."""
        offset = HEAD_BYTES + (copy[2] | copy[3] << 8)
        flags = copy[offset + 1]
        if flags & HAS_TOMBSTONE:
            self._note(self.unreaped, key)
        elif flags & EXPIRES:
            self.note_expiry(key, copy[offset:])
        if copy[offset + 2] > self._actors_usual or copy[offset + 3]:
            self._note(self.many_actors, key)

    def note_scanned(self, key: bytes, copy: bytes, expired_by: int) -> None:
        """Note a record found by a scan, also if its value has expired. There must be room."""
        offset = HEAD_BYTES + (copy[2] | copy[3] << 8)
        if copy[offset + 1] & EXPIRES and self.is_gone(key, copy[offset:], expired_by):
            self._note(self.unreaped, key)
            if holds_value(copy, offset, 0):
                partition = self._core.ring.partition_of_engine_key(key)
                _put_earlier(self.data_due, partition, self._core.env.wall + HOUR)
        else:
            self.note(key, copy)

    def is_gone(self, key: bytes, record: bytes, expired_by: int) -> bool:
        """Return whether a round may remove the record, once all owners agree on it."""
        if is_gone(record, expired_by, self._max_clock_skew):
            return True
        kind = self._core.kind_of(key)
        return kind is not None and kind.is_deleted(record)

    def note_expiry(self, key: bytes, record: bytes) -> None:
        """Note from when on the record can be reaped, if that time ever comes."""
        self.note_due(key, gone_at(record, self._max_clock_skew), HOUR)

    def note_due(self, key: bytes, at: int, longer: int = 0) -> None:
        """Have the key's partition scanned once values of this time have expired everywhere.

        While another region is away, the scan waits ``longer``.
        """
        partition = self._core.ring.partition_of_engine_key(key)
        _put_earlier(self.due, partition, at)
        _put_earlier(self.data_due, partition, at + longer)

    def without_data(self, key: bytes, copy: bytes) -> bytes:
        """Return an entry without its data if that expired over an hour ago, else as it is."""
        at = HEAD_BYTES + (copy[2] | copy[3] << 8)
        if (
            not copy[at + 1] & EXPIRES
            or not is_gone(copy[at:], self._core.clocks.expired_by - HOUR, self._max_clock_skew)
            or self._core.kind_of(key) is not None
        ):
            return copy
        return copy[:at] + without_data(copy[at:])

    def drop_data(self, key: bytes, held: bytes) -> bytes:
        """Drop the data of an entry if it can go; return what is stored now."""
        copy = self.without_data(key, held)
        if copy == held or not self._store.writable:
            return held
        self.write(key, held, copy)
        return copy

    def note_difference(self, key: bytes) -> None:
        """Have the next round examine a record that another owner holds in another version."""
        self._note(self.many_actors, key)

    def room(self, partition: int) -> int:
        """Return how many more keys can be noted for the partition."""
        notes = (self.unreaped, self.many_actors)
        return NOTED_MAX - max(len(each.get(partition, ())) for each in notes)

    def checkpoint_notes(self) -> tuple[list[bytes], list[tuple[int, int]]]:
        """Return the noted keys and the due partitions for the checkpoint."""
        notes = (*self.unreaped.values(), *self.many_actors.values())
        keys = dict.fromkeys(chain.from_iterable(notes))
        due = {**self.due}
        for key in islice(keys, NOTES_KEPT, None):
            due[self._core.ring.partition_of_engine_key(key)] = NOW
        return list(islice(keys, NOTES_KEPT)), sorted(due.items())

    def take_notes(self, keys: list[bytes], due: list[tuple[int, int]]) -> None:
        """Restore the notes of a checkpoint, as far as the records still call for them."""
        for partition, at in due:
            if 0 <= partition < self._partitions:
                self.due[partition] = self.data_due[partition] = at
        for key in keys:
            held = self.get(key)
            if held:
                self.note_scanned(key, held, NEVER - 1)
            elif held is not None and self._buffer.away:
                self.due[self._core.ring.partition_of_engine_key(key)] = NOW

    @property
    def noted(self) -> int:
        """The number of records that are noted for reap rounds."""
        notes = (*self.unreaped.values(), *self.many_actors.values())
        return sum(len(noted) for noted in notes)

    def _note(self, notes: dict[int, dict[bytes, None]], key: bytes) -> None:
        partition = self._core.ring.partition_of_engine_key(key)
        noted = notes.get(partition)
        if noted is None:
            notes[partition] = {key: None}
        elif len(noted) < NOTED_MAX:
            noted[key] = None
        elif key not in noted:
            self.due[partition] = NOW


def _put_earlier(times: dict[int, int], partition: int, at: int) -> None:
    """Enter a time for a partition, unless there is an earlier one."""
    if at < times.get(partition, NEVER):
        times[partition] = at
