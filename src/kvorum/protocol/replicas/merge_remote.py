"""Merges records that other nodes have made into this node's own.

A received record is stored as it is if it supersedes the one that is there, and otherwise the two
are merged. Merging creates no new version and is never refused for size. The local actor for the
key stays with the stored entry.
"""

from kvorum.model.records.merge import lacks_data, merge
from kvorum.model.records.record import LWW, supersedes_at
from kvorum.model.records.stored_record import HEAD_BYTES, NO_OWN, own_dot, record_offset, with_own
from kvorum.protocol.core import Core


class Merger:
    """Takes entries without a local actor: of puts, repairs, exchanges and hints."""

    __slots__ = ("_buffer", "_env", "_generations", "_minter", "_records")

    def __init__(self, core: Core) -> None:
        self._env = core.env
        self._buffer = core.store.buffer
        self._records = core.records
        self._generations = core.generations
        self._minter = core.minter

    def keep(self, key: bytes, copy: bytes) -> bool:
        """Merge an entry into this node's record; return False if that cannot be read now."""
        held = self._records.get(key)
        if held is not None and not held and self._buffer.away:
            return False  # It only looks damaged.
        self.merge_in(key, held, copy, record_offset(copy))
        return True

    def merge_in(self, key: bytes, held: bytes | None, copy: bytes, offset: int) -> None:
        """Store ``copy`` or merge it into ``held``, unless a round has just reaped it."""
        generations = self._generations
        if generations.reaped_lately and generations.was_reaped(key, copy[offset:]):
            # All owners agreed to reap this version, but the sender has missed that. It will find a
            # reaped delete by itself. If only retired actors went, the two copies would differ
            # until the next round, which this note brings about.
            if held:
                self._records.note_difference(key)
            return
        if not held:
            self._records.write(key, held, copy)
        elif held != copy:
            self._merge(key, held, copy, offset)

    def _merge(self, key: bytes, held: bytes, copy: bytes, offset: int) -> None:
        """Store whichever of the two records supersedes the other, or else both merged."""
        own = own_dot(held)
        if held[HEAD_BYTES:offset] != copy[HEAD_BYTES:offset] or record_offset(held) != offset:
            # Two partition keys cannot share a 192-bit keyed hash, so the sender's data is damaged.
            self._env.report("key_mismatch", engine_key=key.hex())
            return
        if held[offset:] == copy[offset:]:
            return
        if own != NO_OWN:
            self._minter.check_received(own, copy[offset:])
        if lacks_data(copy, offset) or lacks_data(held, offset):
            # The other one may have the data yet, and need it, as the record has got more time.
            merged = held[:offset] + merge(held[offset:], copy[offset:])
            merged = self._records.without_data(key, merged)
            if merged != held:
                self._records.write(key, held, merged)
            return
        if supersedes_at(copy, offset, held, offset):
            kept = copy if own == NO_OWN else with_own(copy, own)
            self._records.write(key, held, kept)
            return
        if supersedes_at(held, offset, copy, offset):
            if copy[offset + 1] & LWW:
                self._env.counters.lww_dropped += 1
            return
        self._env.counters.replica_merges += 1
        merged = merge(held[offset:], copy[offset:])
        self._records.write(key, held, held[:offset] + merged)
