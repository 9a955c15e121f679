"""The entries of one search key or shard in memory, with their vectors packed into blocks."""

from typing import Any, Final, TypeAlias

from kvorum.dynamodb.operations.store.vector_entries import FLOAT_BYTES

# A search scores one block in each step, so these limits bound how long it delays other requests.
BLOCK_BYTES_MAX: Final = 768 << 10
BLOCK_ROWS_MAX: Final = 256
# Upper bounds on the memory that Python needs beyond the data itself, on a 64-bit machine. They
# include the keys that a set may have in ``changed``.
ROW_OVERHEAD_BYTES: Final = 600
SET_OVERHEAD_BYTES: Final = 4096

# An index entry without its vector: its sort key, the JSON of its item's primary key, and the JSON
# of its inline filter attributes. Unlike a class, a plain tuple of bytes is not tracked by the
# garbage collector, whose pauses would otherwise grow with the cache.
Row: TypeAlias = tuple[bytes, bytes, bytes]


class Block:
    """Some rows, and their vectors in the same order."""

    __slots__ = ("norms", "rows", "vectors")

    def __init__(self) -> None:
        self.rows: list[Row] = []
        self.vectors = bytearray()
        # The lengths of the vectors, which a scorer may keep here. None after each change.
        self.norms: Any = None


class VectorSet:
    """A set of rows. All blocks but the last are full."""

    def __init__(self, dimensions: int) -> None:
        self.blocks: list[Block] = []
        self.size_bytes = SET_OVERHEAD_BYTES
        self.vector_bytes = dimensions * FLOAT_BYTES
        self._block_rows = min(BLOCK_ROWS_MAX, BLOCK_BYTES_MAX // self.vector_bytes)
        self._positions: dict[bytes, int] = {}  # By sort key.

    def __len__(self) -> int:
        return len(self._positions)

    def add(self, row: Row, vector: bytes) -> None:
        """Add a row, unless it is present. The same sort key always has the same content."""
        sort_key, _, _ = row
        if sort_key in self._positions:
            return
        if len(self) % self._block_rows == 0:
            self.blocks.append(Block())
        self._positions[sort_key] = len(self)
        self.size_bytes += self._size_of(row)
        block = self.blocks[-1]
        block.rows.append(row)
        block.vectors += vector
        block.norms = None
        if len(block.rows) == self._block_rows:
            block.vectors = block.vectors.copy()  # A growing array has spare capacity.

    def discard(self, sort_key: bytes) -> None:
        """Remove a row if it is present, and move the last row into its place."""
        position = self._positions.pop(sort_key, None)
        if position is None:
            return
        number, offset = divmod(position, self._block_rows)
        block, last, width = self.blocks[number], self.blocks[-1], self.vector_bytes
        self.size_bytes -= self._size_of(block.rows[offset])
        block.rows[offset] = last.rows[-1]
        block.vectors[offset * width : (offset + 1) * width] = last.vectors[-width:]
        moved_key, _, _ = last.rows.pop()
        del last.vectors[-width:]
        block.norms = last.norms = None
        if moved_key != sort_key:
            self._positions[moved_key] = position
        if not last.rows:
            self.blocks.pop()

    def _size_of(self, row: Row) -> int:
        _, item_key, filters = row
        return self.vector_bytes + len(item_key) + len(filters) + ROW_OVERHEAD_BYTES
