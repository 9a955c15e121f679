"""The rows of the node's own state that the engine must have.

A row's checksum proves neither that the row is the newest, nor that another row is absent. For
records, the Merkle leaves prove that (``protocol/replicas/read_checks.py``). This module covers
the rows whose silent loss would make the node break a promise, such as a vote, a revoked key or the
last entry of a Raft log. The list is stored as a section of the summary (``summary.py``).

The list says nothing about keys that a memtable overrides, because a flush may be incomplete.
"""

from typing import TYPE_CHECKING, Final
from zlib import crc32

import msgspec

from kvorum.model.keyspace import SPACE_DUE, SPACE_LOG, SPACE_RECORDS

if TYPE_CHECKING:
    from kvorum.storage.write_buffer import Memtable, WriteBuffer

SECTION: Final = b"rows"
FIRST_STATE_KEY: Final = b"\0\1"  # Lower keys belong to the storage layer.
LOG_PREFIX_BYTES: Final = 3  # The key space and the partition.
SCAN_ROWS: Final = 1024

_decode: Final = msgspec.msgpack.Decoder(tuple[dict[bytes, int], list[bytes]]).decode


class ExpectedRows:
    """The checksum of each row of the node's state, and the last key of each Raft log."""

    def __init__(self) -> None:
        self.checksums: dict[bytes, int] = {}
        self._log_ends: dict[bytes, bytes] = {}  # By the prefix of the log's keys.

    def encoded(self) -> bytes:
        return msgspec.msgpack.encode((self.checksums, list(self._log_ends.values())))

    def load(self, buffer: "WriteBuffer", encoded: bytes | None) -> list[bytes]:
        """Read the state after the WAL was replayed, and return the keys whose rows are wrong.

        ``encoded`` is the stored list, or None if there is none. Raises `EngineFailed`.
        """
        start = FIRST_STATE_KEY
        while rows := buffer.scan(start, SPACE_RECORDS, SCAN_ROWS):
            self.checksums.update((key, crc32(value)) for key, value in rows)
            start = rows[-1][0] + b"\0"
        if encoded is None:
            return []
        stored, log_ends = _decode(encoded)
        self._log_ends = {key[:LOG_PREFIX_BYTES]: key for key in log_ends}
        differences = stored.items() ^ self.checksums.items()
        return sorted({key for key, _ in differences if not buffer.overrides(key)})

    def is_wrong(self, key: bytes, value: bytes | None) -> bool:
        """Return whether a key belongs to the node's state, and should have another value."""
        return FIRST_STATE_KEY <= key < SPACE_RECORDS and self.checksums.get(key) != (
            None if value is None else crc32(value)
        )

    def log_end(self, key: bytes) -> bytes:
        """Return the last flushed key of the Raft log that ``key`` belongs to, or ``b""``."""
        return self._log_ends.get(key[:LOG_PREFIX_BYTES], b"")

    def add(self, memtable: "Memtable") -> None:
        """Account for the writes of a memtable that is about to be flushed."""
        entries, order = memtable.entries, memtable.order
        if memtable.drops and memtable.drops[0][0] < SPACE_RECORDS:
            for key in list(filter(memtable.hides, self.checksums)):
                del self.checksums[key]
        for key in order.between(FIRST_STATE_KEY, SPACE_RECORDS, len(entries)):
            if entries[key]:
                self.checksums[key] = crc32(entries[key])
            else:
                self.checksums.pop(key, None)
        for key in list(filter(memtable.hides, self._log_ends.values())):
            del self._log_ends[key[:LOG_PREFIX_BYTES]]
        end = SPACE_DUE
        while last := order.between(SPACE_LOG, end, 1, True):
            end = last[0][:LOG_PREFIX_BYTES]
            self._add_log(memtable, end)

    def _add_log(self, memtable: "Memtable", prefix: bytes) -> None:
        # Spared entries have the highest index, and deleted ones follow a truncated log's end.
        for limit in (1, SCAN_ROWS):
            for key in memtable.order.between(prefix, prefix + b"\xff", limit, True):
                if memtable.entries[key]:
                    self._log_ends[prefix] = max(key, self.log_end(key))
                    return
