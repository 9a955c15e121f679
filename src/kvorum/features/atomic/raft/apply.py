"""The state machine: applies committed log entries by writing their records to the store.

Gets, anti-entropy and backups see only these records, so they never see an uncommitted write.
"""

from collections.abc import Callable

from kvorum.features.atomic.mutations import index_of, log_index_of
from kvorum.features.atomic.raft.entry import EXPIRED, changes_of
from kvorum.features.atomic.raft.log import RaftLog
from kvorum.model.key_hashing import SECOND_HASH_OFFSET, TABLE_ID_OFFSET
from kvorum.model.keyspace import KEY_NOTE_SKIPPED
from kvorum.model.records.stored_record import record_of, record_offset
from kvorum.protocol.core import Core
from kvorum.protocol.requests.cross_region_write import replicate_to_regions


class StateMachine:
    """Applies committed entries to the records of this node's atomic tables."""

    __slots__ = ("_core", "_dropped_table_ids", "_records", "_store", "on_expiry")

    def __init__(self, core: Core) -> None:
        self._core = core
        self._store = core.store
        self._records = core.records
        self._dropped_table_ids = core.registry.dropped_ids
        # On the leader, receives each committed entry that deletes an expired value.
        self.on_expiry: Callable[[bytes], None] | None = None

    def apply(self, log: RaftLog, up_to: int) -> None:
        """Apply the entries of a log up to the committed index ``up_to``.

        A leader also sends the records to the other regions. If the storage engine is unavailable,
        this method stops before the affected entry, and the next call resumes there.
        """
        leader, applied_index = log.leadership, log.applied_index
        regions = leader.regions if leader is not None else []
        count = min(up_to, log.last_index) - applied_index
        if count <= 0:
            return
        if count > 1 and self._store.buffer.is_cold:
            entries = log.unapplied[:count]
            self._store.buffer.read_ahead([key for entry in entries for key, _ in entry[1]])
        # The records need no sync of their own, because a restart applies their entries again.
        position = self._store.buffer.position
        for offset in range(count):
            for key, stored in log.unapplied[offset][1]:
                if not self._write(key, stored):
                    log.mark_applied(offset)
                    # The entry is committed, so the client's write will be acknowledged. But the
                    # entry could not be applied, so its records were not sent to the other regions.
                    # Report those regions as lagging.
                    if regions:
                        self._core.anti_entropy.lag.record_unsent()
                    return
                if leader is not None and leader.unapplied_records.get(key) is stored:
                    del leader.unapplied_records[key]
                if regions:
                    generation = self._core.partitions.current[log.partition]
                    replicate_to_regions(self._core, key, stored, generation, regions)
            entry = log.unapplied[offset][0]
            if leader is not None and entry[1] & EXPIRED and self.on_expiry is not None:
                self.on_expiry(entry)
                position = self._store.buffer.position  # A restart would not repeat that call.
        log.mark_applied(count)
        self._store.buffer.postpone_sync(position)

    def _write(self, key: bytes, stored: bytes) -> bool:
        """Write a committed record, unless anti-entropy has already delivered a newer one.

        Return False if the current record cannot be read because the storage engine is unavailable.
        """
        if (
            self._dropped_table_ids
            and key[TABLE_ID_OFFSET:SECOND_HASH_OFFSET] in self._dropped_table_ids
        ):
            return True
        current, at = self._records.get(key), record_offset(stored)
        if current and index_of(current, record_offset(current)) >= index_of(stored, at):
            # A restore needs every version that holds a transaction's lock.
            self._store.log_note(KEY_NOTE_SKIPPED, key, stored)
            self._records.notify(key)  # Change feeds can read the entry only now.
            return True
        if current is not None and not current and self._store.buffer.unavailable_reason:
            return False
        # The entry replaces whatever the engine has returned, so that read needs no check.
        if read_keys := self._store.buffer.read_keys:
            read_keys.pop(key, None)
        self._records.write(key, current, stored)
        return True

    def repair(self, log: RaftLog, key: bytes) -> bool:
        """Restore a damaged record from the Raft log, if its entry is not compacted yet.

        The log is a better source than another owner, because the other owner may have an older
        version of the record. Return whether the stored record is known to be current now.
        """
        for index in range(log.applied_index, log.compacted_index, -1):
            entry = log.entry_at(index)
            for changed_key, stored in changes_of(entry) if entry else ():
                if changed_key == key:
                    return self._write(key, stored)
        current = self._records.get(key)
        return bool(current and log_index_of(record_of(current)) >= log.compacted_index)
