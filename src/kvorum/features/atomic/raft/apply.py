"""Writes the records of decided rows: what a get reads, and what exchange and backup see."""

from kvorum.features.atomic.mutations import index_of
from kvorum.features.atomic.raft.entry import changes_of
from kvorum.features.atomic.raft.log import Seat
from kvorum.model.key_hashing import SECOND_HASH_OFFSET, TABLE_ID_OFFSET
from kvorum.model.records.record import EXPIRES, HEAD_BYTES, Value
from kvorum.model.records.stored_record import record_offset
from kvorum.protocol.core import Core
from kvorum.protocol.requests.cross_region_write import replicate_to_regions


class Applying:
    """The records of one node's atomic tables."""

    __slots__ = ("_core", "_dropped", "_max_clock_skew", "_records", "_store")

    def __init__(self, core: Core) -> None:
        self._core = core
        self._dropped = core.registry.dropped_ids
        self._max_clock_skew = core.config.max_clock_skew_ms * 1000
        self._records = core.records
        self._store = core.store

    def apply(self, seat: Seat, upto: int, is_old: bool = False) -> None:
        """Write the records of a seat's rows up to a decided one.

        A leader hands them to other regions, too. It stops before a record that cannot be read for
        now, and goes on from there the next time. What old rows have written may be gone by now,
        deletes included, so they write nothing: exchange brings what is left.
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
                    if regions:  # The leader acknowledges committed entries, applied or not.
                        self._core.anti_entropy.lag.note_unsent()
                    return
                if lead is not None and lead.newest.get(key) is copy:
                    del lead.newest[key]
                if regions:
                    generation = self._core.partitions.current[seat.number]
                    replicate_to_regions(self._core, key, copy, generation, regions)
        seat.note_applied(rows)

    def _write(self, key: bytes, copy: bytes) -> bool:
        """Write an applied record, unless a newer one has come by exchange.

        Return False if the engine is away, so that nobody knows what is there.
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
            # The leader deletes it by its own clock, and waits for no other.
            expiry = Value(copy[at + HEAD_BYTES :]).expiry
            self._records.note_due(key, expiry - self._max_clock_skew)
        return True

    def repair(self, seat: Seat, key: bytes) -> None:
        """Write a record anew that was damaged, if the log still has its row.

        What another owner has sent in its place may be older.
        """
        for number in range(seat.applied, seat.base, -1):
            row = seat.row(number)
            for changed, copy in changes_of(row) if row else ():
                if changed == key:
                    self._write(key, copy)
                    return
