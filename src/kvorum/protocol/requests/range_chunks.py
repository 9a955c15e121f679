"""Reads slices of a key's records, and compares them with what another node has.

A *slice* is the next part of a range: up to ``ROWS_MAX`` records, or about 64 KiB of them. It is
read within one turn of the loop. So many ranges at once, or a long one, do not hold other requests
up: beyond ``TURN_SLICES`` in one turn peers are asked to ask again.

The coordinator sends the hashes of its records. A replica whose records have the same hashes
answers with nothing; else it returns the records that are new to the coordinator, and names the
hashes that it does not know.
"""

from typing import Final

from kvorum.model.key_hashing import (
    SECOND_HASH_OFFSET,
    SORT_KEY_OFFSET,
    SPACE_HINTS,
    SPACE_RECORDS,
    TABLE_ID_OFFSET,
)
from kvorum.model.merkle import entry_hash
from kvorum.model.records.hint import hinted_copy
from kvorum.model.records.stored_record import record_of
from kvorum.protocol.environment import Environment
from kvorum.protocol.replicas.scanner import ROWS_MAX, Walk
from kvorum.protocol.replicas.table_scanner import TableWalk
from kvorum.protocol.replicas.table_stats import Inventory
from kvorum.storage.store import Store
from kvorum.wire.messages.ranges import SliceAnswer, SliceQuery

TURN_SLICES: Final = 4  # compared for peers in one turn
HASH_BYTES: Final = 8


class Slice:
    """One node's records of a part of a range."""

    __slots__ = ("copies", "damaged", "end", "start")

    def __init__(
        self, start: bytes, end: bytes, copies: dict[bytes, bytes], damaged: bool = False
    ) -> None:
        self.start = start  # all records from here ...
        self.end = end  # ... to here, excluded, are among ``copies``
        self.copies = copies  # stored entries by engine key, in the order of reading
        self.damaged = damaged  # there are records that cannot be read

    def hashes(self) -> bytes:
        """Return the hashes of the records, packed."""
        return b"".join(
            entry_hash(key, copy).to_bytes(HASH_BYTES, "little")
            for key, copy in self.copies.items()
        )


class Slices:
    """Reads this node's slices, for its own requests and for those of peers."""

    __slots__ = ("_back", "_counted_at", "_env", "_forth", "_inventory", "_served", "_store")

    def __init__(self, env: Environment, store: Store, inventory: Inventory) -> None:
        self._env = env
        self._store = store
        self._inventory = inventory
        self._forth = Walk(store)
        self._back = Walk(store, reverse=True)
        self._counted_at = -1  # the turn in which ``_served`` slices were compared
        self._served = 0

    def read(self, start: bytes, end: bytes, reverse: bool, hinted: bool) -> Slice:
        """Read the next slice between two engine keys; with ``hinted``, that of the hints.

        Raises ``EngineFailed``.
        """
        if hinted:
            start, end = _in_hints(start), _in_hints(end)
        walk = self._back if reverse else self._forth
        walk.begin(start, end)
        rows = walk.read(ROWS_MAX)
        low, high = (walk.end, end) if reverse else (start, walk.at)
        damaged = self._store.buffer.holds_damaged(low, high)
        if hinted:
            rows = [(SPACE_RECORDS + key[1:], hinted_copy(hint)) for key, hint in rows]
            low, high = _in_records(low), _in_records(high)
        return Slice(low, high, dict(rows), damaged)

    def read_table(self, table_id: bytes, start: bytes, end: bytes) -> Slice:
        """Read the next slice of one table's records. Raises ``EngineFailed``."""
        walk = TableWalk(self._store, self._inventory, table_id, start, end)
        rows = walk.read(ROWS_MAX)
        damaged = any(
            start <= key < walk.at and key[TABLE_ID_OFFSET:SECOND_HASH_OFFSET] == table_id
            for key in self._store.buffer.quarantined()
        )
        return Slice(start, walk.at, dict(rows), damaged)

    def take_turn(self) -> bool:
        """Count one slice for a peer; return False if there were enough in this turn."""
        now = self._env.now
        if now != self._counted_at:
            self._counted_at = now
            self._served = 0
        self._served += 1
        return self._served <= TURN_SLICES

    def compare(self, start: bytes, query: SliceQuery, behind: bool, hinted: bool) -> SliceAnswer:
        """Compare this node's slice with a query. Raises ``EngineFailed``."""
        found = self.read(start, query.end, query.reverse, hinted)
        hashes = query.hashes
        unknown = {
            int.from_bytes(hashes[at : at + HASH_BYTES], "little"): at // HASH_BYTES
            for at in range(0, len(hashes), HASH_BYTES)
        }
        rows: list[tuple[bytes, bytes]] = []
        for key, copy in found.copies.items():
            if unknown.pop(entry_hash(key, copy), None) is None:
                rows.append((key[SORT_KEY_OFFSET:], record_of(copy)))
        lacking = sorted(unknown.values())
        return SliceAnswer(found.start, found.end, behind or found.damaged, lacking, rows)


def is_equal(answer: SliceAnswer, start: bytes, end: bytes) -> bool:
    """Return whether an answer says only that the whole slice is the same on both nodes."""
    return (
        not answer.rows
        and not answer.lacking
        and not answer.behind
        and answer.start <= start
        and answer.end >= end
    )


def end_of_key(key: bytes) -> bytes:
    """Return the first engine key behind all records of a partition key.

    ``key`` is the engine key of its record without a sort key.
    """
    return (int.from_bytes(key, "big") + 1).to_bytes(len(key), "big")


def _in_hints(key: bytes) -> bytes:
    """Return where the hint for a record is stored; for the end of all records, of all hints."""
    return bytes((key[0] + 1,)) + key[1:]


def _in_records(key: bytes) -> bytes:
    """Do the reverse of ``_in_hints``."""
    return bytes((key[0] - 1,)) + key[1:]


assert SPACE_HINTS[0] == SPACE_RECORDS[0] + 1
