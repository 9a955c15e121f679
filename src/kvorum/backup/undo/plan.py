"""Collects the keys that an undo has to look at, in a temporary file.

The whole period is read before the first write, so a damaged backup cannot leave an undo half done.
"""

from collections.abc import Iterable, Iterator
from typing import IO, Final, NamedTuple

import msgspec

from kvorum.backup.restoring.expired_values import without_expiry
from kvorum.backup.undo.changes import Change
from kvorum.backup.undo.later_writes import LaterWrites
from kvorum.backup.undo.reverter import KeyChange, TableUndo
from kvorum.model.key_hashing import SECOND_HASH_OFFSET, SORT_KEY_OFFSET, TABLE_ID_OFFSET

LENGTH_BYTES: Final = 8
_decode: Final = msgspec.msgpack.Decoder(KeyChange).decode


class Selection(NamedTuple):
    """The keys to revert. An empty field does not restrict them."""

    prefixes: tuple[bytes, ...] = ()
    keys: frozenset[bytes] = frozenset()
    sort_keys: frozenset[bytes] = frozenset()

    def in_table(self, table: TableUndo) -> "Selection":
        """Return the selection with its keys spelled as the table stores them."""
        keys = frozenset(table.canonical_key(0, key) for key in self.keys)
        sort_keys = frozenset(table.canonical_key(1, key) for key in self.sort_keys)
        return Selection(self.prefixes, keys, sort_keys)

    def includes(self, change: KeyChange) -> bool:
        return (
            (not self.prefixes or change.key.startswith(self.prefixes))
            and (not self.keys or change.key in self.keys)
            and (not self.sort_keys or change.sort_key in self.sort_keys)
        )


class Plan:
    """The selected keys whose contents have changed in the period. It can be read repeatedly."""

    def __init__(
        self, file: IO[bytes], tables: list[TableUndo], selection: Selection, later: LaterWrites
    ) -> None:
        self._later = later
        self._file = file
        self._tables = {table.table_id: (table, selection.in_table(table)) for table in tables}
        self.count = 0

    def fill(self, changes: Iterable[Change], wall: int, ignores_expiry: bool = False) -> None:
        for stored in changes:
            table_id = stored.engine_key[TABLE_ID_OFFSET:SECOND_HASH_OFFSET]
            sort_key = stored.engine_key[SORT_KEY_OFFSET:]
            table, selection = self._tables[table_id]
            change = KeyChange(
                table_id,
                stored.partition_key,
                sort_key,
                stored.before,
                stored.after,
                stored.engine_key,
            )
            before, after = table.contents(change, wall)
            has_changed = not table.are_equal(before, after)
            if ignores_expiry and change.before is not None:
                change = change._replace(before=without_expiry(change.before))
                has_changed |= len(table.contents(change, wall)[0]) > len(before)
            if has_changed and selection.includes(change := table.with_typed_keys(change)):
                if table.needs_log(after):
                    self._later.watch(table, change)
                encoded = msgspec.msgpack.encode(change)
                self._file.write(len(encoded).to_bytes(LENGTH_BYTES) + encoded)
                self.count += 1
        self._file.flush()

    def __iter__(self) -> Iterator[KeyChange]:
        self._file.seek(0)
        for _ in range(self.count):
            change = _decode(self._file.read(int.from_bytes(self._file.read(LENGTH_BYTES))))
            yield change._replace(has_later_write=self._later.has_write(change.engine_key))
