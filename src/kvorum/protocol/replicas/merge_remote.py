"""Merges records that were received from other nodes into the local store.

A received record is stored unchanged if it supersedes the local one. Otherwise the two are merged.
Merging never creates a version, and is never refused because of the record's size. The local actor
of the key is preserved in the stored record.
"""

from kvorum.model.records.merge import lacks_data, merge
from kvorum.model.records.record import EXPIRES, LWW, record_flags, supersedes_at
from kvorum.model.records.record import HEAD_BYTES as RECORD_HEAD_BYTES
from kvorum.model.records.stored_record import (
    HEAD_BYTES,
    NO_LOCAL_DOT,
    is_damaged,
    local_dot_of,
    record_offset,
    with_local_dot,
)
from kvorum.model.records.version_vector import DOT_BYTES
from kvorum.protocol.replicas.due_index import RETIRE
from kvorum.protocol.replicas.reap_generations import ReapGenerations
from kvorum.protocol.replicas.record_store import RecordStore
from kvorum.protocol.replicas.version_writer import VersionWriter
from kvorum.protocol.shared_state import SharedState


class Merger:
    """Merges the records that arrive through puts, read repair, anti-entropy and hints."""

    __slots__ = ("_buffer", "_env", "_generations", "_records", "_version_writer")

    def __init__(
        self,
        shared: SharedState,
        records: RecordStore,
        generations: ReapGenerations,
        version_writer: VersionWriter,
    ) -> None:
        self._env = shared.env
        self._buffer = shared.store.buffer
        self._records = records
        self._generations = generations
        self._version_writer = version_writer

    def merge_received(self, key: bytes, copy: bytes) -> bool:
        """Merge a received record into the local record.

        Returns False if the local record cannot be read now.
        """
        held = self._records.get(key)
        if is_damaged(held) and self._buffer.unavailable_reason:
            # The local record appears damaged, but the real cause is that the storage engine is
            # unavailable.
            return False
        self.merge_in(key, held, copy, record_offset(copy))
        return True

    def merge_in(self, key: bytes, held: bytes | None, copy: bytes, offset: int) -> None:
        """Merge the received record ``copy`` into the local record ``held``.

        A version that the owners have just agreed to remove is ignored.
        """
        generations = self._generations
        if generations.recently_reaped and generations.was_reaped(key, copy[offset:]):
            # The owners agreed to remove this version, but the sender missed that removal. If the
            # whole record was removed here, the sender will remove its own record later. If a local
            # record remains, the removal affected only old version vector entries, and the two
            # replicas would keep differing. In that case, queue the key for another removal.
            if held:
                self._records.due.add(RETIRE, 0, key)
            return
        if not held:
            self._records.write(key, held, copy)
        elif held != copy:
            self._merge(key, held, copy, offset)

    def _merge(self, key: bytes, held: bytes, copy: bytes, offset: int) -> None:
        """Store whichever of the two records is newer, or their merge if neither is."""
        own = local_dot_of(held)
        if held[HEAD_BYTES:offset] != copy[HEAD_BYTES:offset] or record_offset(held) != offset:
            # The two records have the same storage key but different partition keys. A collision of
            # the 192-bit hash is practically impossible, so the sender's data is corrupt.
            self._env.report("key_mismatch", engine_key=key.hex())
            return
        if held[offset:] == copy[offset:]:
            return
        if own != NO_LOCAL_DOT:
            self._version_writer.check_received(own, copy[offset:])
        if lacks_data(copy, offset) or lacks_data(held, offset):
            # Merge the two records, because one replica has discarded the contents of an expired
            # value to save space. The other replica may still have the contents, and they are
            # needed if the value's expiry was extended.
            merged = held[:offset] + merge(held[offset:], copy[offset:])
            merged = self._records.without_data(key, merged)
            if merged != held:
                self._records.write(key, held, merged)
            return
        if supersedes_at(copy, offset, held, offset) and not _is_tie(held, copy, offset):
            stored = copy if own == NO_LOCAL_DOT else with_local_dot(copy, own)
            self._records.write(key, held, stored)
            return
        if supersedes_at(held, offset, copy, offset) and not _is_tie(held, copy, offset):
            if record_flags(copy, offset) & LWW:
                self._env.counters.lww_dropped += 1
            return
        self._env.counters.replica_merges += 1
        merged = merge(held[offset:], copy[offset:])
        if merged != held[offset:]:
            self._records.write(key, held, held[:offset] + merged)


def _is_tie(held: bytes, copy: bytes, offset: int) -> bool:
    """Return whether two different records have seen the same writes.

    Replicas that only replaced such records would swap them forever.
    """
    flags = record_flags(held, offset) | record_flags(copy, offset)
    if flags & LWW:
        # A Raft leader whose disk was rolled back may have given one dot to two writes.
        dot_at = offset + RECORD_HEAD_BYTES
        return held[dot_at : dot_at + DOT_BYTES] == copy[dot_at : dot_at + DOT_BYTES]
    # Compatibility with data of 0.4.0: its merges of concurrent changes of a set or map kept either
    # expiry of an element.
    return (
        flags & EXPIRES != 0
        and supersedes_at(held, offset, copy, offset)
        and supersedes_at(copy, offset, held, offset)
    )
