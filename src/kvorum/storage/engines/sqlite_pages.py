"""Frees the pages of an SQLite table that deletes have left partly empty.

SQLite appends new rows to the table's last page, and merges other pages only if they are two thirds
empty. Deleting scattered small records therefore makes no room for new ones. ``VACUUM`` would, but
it needs free space for two more copies of the data.

Instead, a **window** of neighboring rows gets new rowids, which moves the rows to the end of the
table without gaps. That also rewrites a page of the index for each row, so the engine does it only
when it is short of space, and only for the pages that its next commit needs.
"""

import sqlite3
from typing import Final, NamedTuple

WINDOW_ROWS: Final = 256
WINDOW_BYTES: Final = 256 << 10
GAIN_DIVISOR: Final = 16  # A move is undone unless it frees this fraction of the window's bytes.
FAILURES_MAX: Final = 4  # After this many windows without such a gain, the search ends.
# After such a window, the search skips this share of the rowids. Steps of the golden ratio spread
# evenly over the table, however many there are.
STRIDE_PER_MILLE: Final = 618

# These sizes include the pages that are only in the log.
_SIZES: Final = (
    "SELECT page_count * page_size, freelist_count * page_size "
    "FROM pragma_page_count, pragma_freelist_count, pragma_page_size"
)
_ROWID_RANGE: Final = "SELECT (SELECT min(rowid) FROM records), (SELECT max(rowid) FROM records)"
# The length of a damaged row can be NULL.
_WINDOW: Final = (
    "SELECT rowid, ifnull(length(key) + length(value), 0) FROM records "
    "WHERE rowid >= ? ORDER BY rowid LIMIT ?"
)
_MOVE: Final = "UPDATE records SET rowid = ? WHERE rowid = ?"


class PageBytes(NamedTuple):
    """The size of all pages of a database, and of the free ones among them."""

    total: int
    free: int


def page_bytes(connection: sqlite3.Connection) -> PageBytes:
    return PageBytes(*connection.execute(_SIZES).fetchall()[0])


class Packer:
    """Searches the table for partly empty pages, and continues where it last found some."""

    def __init__(self, writer: sqlite3.Connection) -> None:
        self._writer = writer
        self._next_rowid = 0

    def move_window(self) -> bool:
        """Move the next window in the caller's transaction, and return whether that is a gain."""
        writer = self._writer
        ((first, last),) = writer.execute(_ROWID_RANGE).fetchall()
        if first is None:
            return False
        start = first + max(self._next_rowid - first, 0) % (last - first + 1)
        rowids, size = [], 0
        for rowid, row_bytes in writer.execute(_WINDOW, (start, WINDOW_ROWS)).fetchall():
            if size + row_bytes > WINDOW_BYTES:
                break
            rowids.append(rowid)
            size += row_bytes
        before = page_bytes(writer)
        writer.executemany(_MOVE, enumerate(rowids, last + 1))
        after = page_bytes(writer)
        if (before.total - before.free) - (after.total - after.free) > size // GAIN_DIVISOR:
            self._next_rowid = rowids[-1] + 1
            return True
        self._next_rowid = start + (last - first) * STRIDE_PER_MILLE // 1000 + 1
        return False
