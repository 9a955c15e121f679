"""Lists the keys that this node writes while another replica of them is unavailable.

A Merkle diff reads all records of each leaf that differs, so its cost grows with the size of the
store, and with the number of records under one partition key. After an outage, a diff therefore
first compares and repairs only the listed keys. Nearly all leaves are then equal, and the cost
depends only on the number of missed writes.

Every replica lists the keys of all its writes, whether they come from a put, a Raft log, a restore
or another region. Unlike a hint, a listed key is never needed for correctness and does not count
toward a quorum. The diff finds all other differences by comparing records. A list may therefore be
incomplete or outdated, as after damage, on a full disk, or after a rollback to an earlier release.

**Each flush stores the keys of its memtable** that a peer has missed, so only the keys since the
last flush are in memory. Those need no entries in the write-ahead log (WAL), which has their
records. A *marker* in the WAL shows where the outage began, and a start lists the keys of the
replayed records that follow it. The rest of the memtable would often be far larger.

The rows have format 1. Their numbers are big-endian:

    marker key   08, u16 member id
    list key     08, u16 member id, u16 block of Merkle leaves, u64 WAL position, u32 part,
                 u16 number of keys

A marker's value is the engine key of the first missed write, which precedes the marker in the WAL.
A list's value is a msgpack array of engine keys.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from struct import Struct
from typing import Final

import msgspec

from kvorum.base.thresholds import MISSED_KEYS_MAX
from kvorum.model.key_hashing import is_in_record_space, table_id_of
from kvorum.model.keyspace import BEYOND_MISSED, SPACE_MISSED
from kvorum.model.merkle import leaf_of
from kvorum.protocol.disk.space import Write
from kvorum.protocol.replicas.record_store import RecordStore
from kvorum.protocol.replicas.scanner import ROWS_MAX, Scanner
from kvorum.protocol.shared_state import SharedState
from kvorum.storage.engine import EngineFailed, Rows

# The total length of the keys that one query compares. Between regions, where round trips are slow,
# queries are larger.
QUERY_KEY_BYTES: Final = 16 << 10
REMOTE_QUERY_KEY_BYTES: Final = 128 << 10
LIST_KEYS_MAX: Final = 256
# Several lists of a block are read together, so that a key which they repeat is compared only once.
LISTS_READ_TOGETHER: Final = 32
# More lists of a block are dropped as one range. A long outage can leave a million lists, and
# deleting each would stall the node and fill its write buffer.
SINGLE_DELETES_MAX: Final = 32
# A large store lists up to one key for this many records. With more missed keys, reading all
# records costs about as much as repairing those keys.
RECORDS_PER_KEY: Final = 50

_marker_key: Final = Struct(">cH")
_list_key: Final = Struct(">cHHQIH")
_decode_keys: Final = msgspec.msgpack.Decoder(list[bytes]).decode


class _Backlog:
    """The keys that one peer may have missed. Each dict is indexed by block of Merkle leaves."""

    def __init__(self) -> None:
        self.unflushed: dict[int, dict[bytes, None]] = {}
        self.lists: dict[int, list[bytes]] = {}  # The keys of the rows that flushes have stored.
        # The keys from deleted lists, which a diff is comparing. If a flush stored them again, a
        # diff might never finish while flushes are frequent.
        self.loaded: dict[int, dict[bytes, None]] = {}
        self.count = 0  # A key that occurs in several lists counts several times.


class MissedWrites:
    """The keys that each peer may have missed."""

    def __init__(
        self,
        shared: SharedState,
        records: RecordStore,
        peers: Mapping[int, tuple[int, ...]],
        block_shift: int,
    ) -> None:
        """``peers`` has the members with which this node compares each partition."""
        self._shared = shared
        self._store = shared.store
        self._records = records
        self._peers = peers
        self._partition_shift = shared.ring.shift
        self._block_shift = block_shift
        self._keys_max = MISSED_KEYS_MAX.value
        self._unavailable: Collection[int] = ()
        self._backlogs: dict[int, _Backlog] = {}  # Each of these members has a marker.
        shared.store.buffer.derived_rows = self._rows_for_flush

    def count(self, member: int) -> int:
        """Return the number of keys that are listed for a member."""
        return self._backlogs[member].count if member in self._backlogs else 0

    # Listing keys.

    def set_unavailable(self, members: Collection[int]) -> None:
        """List the keys of all further writes for exactly these members."""
        self._unavailable = members
        self._records.observe_all_tables(self._on_write if members else None)
        if members:
            records = self._records.table_stats.records
            self._keys_max = max(MISSED_KEYS_MAX.value, records // RECORDS_PER_KEY)

    def _on_write(self, key: bytes) -> None:
        leaf = leaf_of(key)
        for member in self._peers.get(leaf >> self._partition_shift, ()):
            if member in self._unavailable and not MISSED_KEYS_MAX.note(
                self.count(member) >= self._keys_max
            ):
                if member not in self._backlogs:
                    self._backlogs[member] = _Backlog()
                    self._store.put(_marker_key.pack(SPACE_MISSED, member), key)
                self._add(self._backlogs[member], leaf >> self._block_shift, key)

    @staticmethod
    def _add(backlog: _Backlog, block: int, key: bytes) -> None:
        keys = backlog.unflushed.setdefault(block, {})
        if key not in keys:
            keys[key] = None
            backlog.count += 1

    def _rows_for_flush(self) -> Rows:
        """Turn the keys in memory into lists, which are flushed with their records."""
        rows: Rows = []
        position = self._store.position
        has_room = not self._shared.space.refuses(Write.HINT)
        for member, backlog in self._backlogs.items():
            for block, unflushed in backlog.unflushed.items():
                backlog.count -= len(unflushed)
                keys = list(unflushed) if has_room else []
                for part, at in enumerate(range(0, len(keys), LIST_KEYS_MAX)):
                    listed = keys[at : at + LIST_KEYS_MAX]
                    row = _list_key.pack(SPACE_MISSED, member, block, position, part, len(listed))
                    rows.append((row, msgspec.msgpack.encode(listed)))
                    backlog.lists.setdefault(block, []).append(row)
                    backlog.count += len(listed)
            backlog.unflushed = {}
        return rows

    def recover(self) -> None:
        """Continue the lists of the last start. ``peers`` must be known by now."""
        store = self._store
        replayed = store.buffer.take_replayed_keys()
        obsolete: list[bytes] = []
        for row, value in self._stored_rows():
            if len(row) == _marker_key.size:
                member = _marker_key.unpack(row)[1]
                backlog = self._backlogs[member] = _Backlog()
                for key in _keys_since(row, value, replayed):
                    if self._shares(member, block := leaf_of(key) >> self._block_shift):
                        self._add(backlog, block, key)
                continue
            _, member, block, _, _, count = _list_key.unpack(row)
            if member in self._backlogs and self._shares(member, block):
                self._backlogs[member].lists.setdefault(block, []).append(row)
                self._backlogs[member].count += count
            else:
                obsolete.append(row)
        corrupt = [row for row in store.buffer.quarantined() if row.startswith(SPACE_MISSED)]
        self._delete(obsolete + corrupt)
        for member in list(self._backlogs):
            self._close_if_empty(member)

    def _stored_rows(self) -> Iterator[tuple[bytes, bytes]]:
        scanner = Scanner(self._store, SPACE_MISSED, BEYOND_MISSED)
        # The store reports the failure, and the Merkle diff does not depend on the remaining rows.
        with suppress(EngineFailed):
            while not scanner.done:
                yield from scanner.read(ROWS_MAX)

    def _shares(self, member: int, block: int) -> bool:
        return member in self._peers.get(block << self._block_shift >> self._partition_shift, ())

    # Reading the lists.

    def next_keys(self, member: int, blocks: Iterable[int]) -> list[bytes]:
        """Return as many of a member's keys in these blocks as one query should compare."""
        backlog = self._backlogs.get(member)
        if backlog is None:
            return []
        room = REMOTE_QUERY_KEY_BYTES if self._shared.ring.is_remote(member) else QUERY_KEY_BYTES
        keys: dict[bytes, None] = {}
        for block in blocks:
            while block in backlog.lists and block not in backlog.loaded:
                self._load(backlog, block)
            for by_block in (backlog.loaded, backlog.unflushed):
                for key in by_block.get(block, ()):
                    keys[key] = None
                    room -= len(key)
                    if room <= 0:
                        return list(keys)
        self._close_if_empty(member)
        return list(keys)

    def _load(self, backlog: _Backlog, block: int) -> None:
        """Move some lists of a block into memory, without the keys of dropped tables."""
        rows = self._take_lists(backlog, block, LISTS_READ_TOGETHER)
        dropped = self._shared.registry.dropped_ids
        keys = {
            key: None
            for value in filter(None, map(self._store.get, rows))
            for key in _decode_keys(value)
            if table_id_of(key) not in dropped
        }
        self._delete(rows)
        if keys:
            backlog.loaded[block] = keys
            backlog.count += len(keys)

    # Forgetting keys.

    def forget_keys(self, member: int, keys: list[bytes]) -> None:
        """Forget keys that have been compared."""
        if (backlog := self._backlogs.get(member)) is None:
            return
        for key in keys:
            block = leaf_of(key) >> self._block_shift
            for by_block in (backlog.loaded, backlog.unflushed):
                if key in by_block.get(block, ()):
                    backlog.count -= 1
                    del by_block[block][key]
                    if not by_block[block]:
                        del by_block[block]
        self._close_if_empty(member)

    def forget_blocks(self, member: int, blocks: Iterable[int]) -> None:
        if (backlog := self._backlogs.get(member)) is None:
            return
        for block in blocks:
            for by_block in (backlog.loaded, backlog.unflushed):
                backlog.count -= len(by_block.pop(block, ()))
            if block in backlog.lists:
                self._delete_lists(backlog, block)
        self._close_if_empty(member)

    def _delete_lists(self, backlog: _Backlog, block: int) -> None:
        rows = self._take_lists(backlog, block, len(backlog.lists[block]))
        if len(rows) <= SINGLE_DELETES_MAX:
            self._delete(rows)
        elif self._store.writable:
            self._store.drop_range(min(rows), max(rows) + b"\0")

    def forget_partition(self, member: int, partition: int) -> None:
        shift = self._partition_shift - self._block_shift
        self.forget_blocks(member, range(partition << shift, partition + 1 << shift))

    def forget_all(self, member: int) -> None:
        if (backlog := self._backlogs.get(member)) is not None:
            self.forget_blocks(member, [*backlog.unflushed, *backlog.lists, *backlog.loaded])

    def free_space_if_full(self) -> None:
        """Delete the stored lists if the disk is full, because clients' writes matter more."""
        if self._backlogs and self._shared.space.refuses(Write.HINT) and self._store.writable:
            for member, backlog in list(self._backlogs.items()):
                self.forget_blocks(member, list(backlog.lists))

    @staticmethod
    def _take_lists(backlog: _Backlog, block: int, most: int) -> list[bytes]:
        """Remove a block's newest lists from a backlog, and return the keys of their rows."""
        lists = backlog.lists[block]
        rows = lists[-most:]
        del lists[-most:]
        if not lists:
            del backlog.lists[block]
        backlog.count -= sum([_list_key.unpack(row)[-1] for row in rows])
        return rows

    def _close_if_empty(self, member: int) -> None:
        if not self._backlogs[member].count:
            del self._backlogs[member]
            self._delete([_marker_key.pack(SPACE_MISSED, member)])

    def _delete(self, rows: list[bytes]) -> None:
        # If the store refuses writes, the next start finds the rows again.
        if self._store.writable:
            for row in rows:
                self._store.delete(row)


def _keys_since(marker: bytes, first_key: bytes, replayed: list[bytes]) -> Iterable[bytes]:
    """Return the keys of the replayed records that were written since an outage began."""
    if marker in replayed:
        replayed = [first_key, *replayed[len(replayed) - replayed[::-1].index(marker) :]]
    return filter(is_in_record_space, replayed)
