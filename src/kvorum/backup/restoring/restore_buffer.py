"""Groups the records of a restore by their new partitions, in a bounded amount of memory."""

from typing import Final

import msgspec

from kvorum.backup.formats.data_file import BackupRow

# Each call of ``take_largest`` removes about this share of the buffer's capacity.
TAKEN_SHARE: Final = 0.125

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(BackupRow).decode


class RestoreBuffer:
    """Records that wait to be written. They are encoded, which takes less memory.

    Only the largest groups are written when the buffer is full. They are nearly twice as large as
    the groups would be if the whole buffer were written at once.
    """

    def __init__(self, rows_max: int, bytes_max: int) -> None:
        self._rows_max = rows_max
        self._bytes_max = bytes_max
        self._groups: dict[tuple[str, int], list[bytes]] = {}
        self.rows = 0
        self._bytes = 0

    def add(self, table: str, group: int, row: BackupRow) -> bool:
        """Add a record, and return whether the buffer is now full."""
        # The copy has the exact size, whereas the encoder allocates more.
        encoded = bytes(memoryview(_encode(row)))
        self._groups.setdefault((table, group), []).append(encoded)
        self.rows += 1
        self._bytes += len(encoded)
        return self.rows >= self._rows_max or self._bytes >= self._bytes_max

    def take_largest(self) -> dict[str, list[list[BackupRow]]]:
        """Remove some groups, and return them by table."""
        rows_left = self.rows - TAKEN_SHARE * self._rows_max
        bytes_left = self._bytes - TAKEN_SHARE * self._bytes_max
        taken: dict[str, list[list[BackupRow]]] = {}
        for key in sorted(self._groups, key=lambda key: -len(self._groups[key])):
            group = self._groups.pop(key)
            self.rows -= len(group)
            self._bytes -= sum(map(len, group))
            taken.setdefault(key[0], []).append(list(map(_decode, group)))
            if self.rows <= rows_left or self._bytes <= bytes_left:
                break
        return taken
