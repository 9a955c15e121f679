"""The state machine: applies committed log entries by writing their records to the store.

Gets, anti-entropy and backups see only these records, so they never see an uncommitted write.
"""

from kvorum.features.atomic.mutations import index_of
from kvorum.features.atomic.raft.entry import changes_of
from kvorum.features.atomic.raft.log import Seat
from kvorum.model.key_hashing import SECOND_HASH_OFFSET, TABLE_ID_OFFSET
from kvorum.model.records.record import EXPIRES, HEAD_BYTES, Value
from kvorum.model.records.stored_record import record_offset
from kvorum.protocol.core import Core
from kvorum.protocol.requests.cross_region_write import replicate_to_regions


class Applying:
    """Applies committed entries to the records of this node's atomic tables."""

    __slots__ = ("_core", "_dropped", "_max_clock_skew", "_records", "_store")

    def __init__(self, core: Core) -> None:
        self._core = core
        self._dropped = core.registry.dropped_ids
        self._max_clock_skew = core.config.max_clock_skew_ms * 1000
        self._records = core.records
        self._store = core.store

    def apply(self, seat: Seat, upto: int, is_old: bool = False) -> None:
        """Apply the entries of a log up to the committed index ``up_to``.

        A leader also sends the records to the other regions. If the storage engine is unavailable,
        this method stops before the affected entry, and the next call resumes there.

        Entries that the leader has already compacted are marked as applied without writing
        anything, because their records may have been deleted and their tombstones removed since.
        Anti-entropy delivers the records that still exist.
        """
        lead, applied = seat.lead, seat.applied
        regions = lead.regions if lead is not None else []
        rows = min(upto, seat.last) - applied
        if rows <= 0:
            return
        if is_old:
            seat.note_applied(rows)
            return
        for index in range(rows):
            for key, copy in seat.tail[index][1]:
                if not self._write(key, copy):
                    seat.note_applied(index)
                    # The leader acknowledges committed entries even if it cannot apply them, so the
                    # other regions now lack acknowledged writes.
                    if regions:
                        self._core.anti_entropy.lag.note_unsent()
                    return
                if lead is not None and lead.newest.get(key) is copy:
                    del lead.newest[key]
                if regions:
                    generation = self._core.partitions.current[seat.number]
                    replicate_to_regions(self._core, key, copy, generation, regions)
        seat.note_applied(rows)

    def _write(self, key: bytes, copy: bytes) -> bool:
        """Write a committed record, unless anti-entropy has already delivered a newer one.

        Return False if the storage engine is unavailable, so that the current record is unknown.
        """
        if self._dropped and key[TABLE_ID_OFFSET:SECOND_HASH_OFFSET] in self._dropped:
            return True
        held, at = self._records.get(key), record_offset(copy)
        if held and index_of(held, record_offset(held)) >= index_of(copy, at):
            return True
        if held is not None and not held and self._store.buffer.away:
            return False
        self._records.write(key, held, copy)
        if copy[at + 1] & EXPIRES:
            # The leader deletes an expired value by its own clock, so the usual allowance for clock
            # skew is subtracted here.
            expiry = Value(copy[at + HEAD_BYTES :]).expiry
            self._records.note_due(key, expiry - self._max_clock_skew)
        return True

    def repair(self, seat: Seat, key: bytes) -> None:
        """Restore a damaged record from the log, if the entry that wrote it is not compacted yet.

        The log is preferred because the record that another owner sends as a repair may be older.
        """
        for number in range(seat.applied, seat.base, -1):
            row = seat.row(number)
            for changed, copy in changes_of(row) if row else ():
                if changed == key:
                    self._write(key, copy)
                    return
