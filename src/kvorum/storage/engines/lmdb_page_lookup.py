"""Tells whether a get of LMDB would wait for the disk, without waiting.

A read in a thread costs several times as much as one from memory, and even a store that is far
larger than memory has its busy records there. This module therefore follows the B-tree in the data
file with reads that fail if their page is not in the page cache. The result is only advice, so a
damaged page or a concurrent commit can do no more than make it wrong.
"""

import os
from struct import error as struct_error
from typing import Final

from kvorum.base.operating_system import disable_read_ahead, read_cached
from kvorum.storage.engine import EngineFailed
from kvorum.storage.engines.lmdb_file_check import (
    BRANCH,
    IN_OVERFLOW_PAGES,
    LEAF,
    NO_PAGE,
    NUMBER,
    PAGE_HEADER_BYTES,
    TREE,
    read_meta,
)

NODE_BYTES: Final = 8
DEPTH_MAX: Final = 32  # LMDB's own limit. A damaged file can claim more.
BRANCH_PAGES_MAX: Final = 256  # This many pages are kept, which saves most of the system calls.
# A larger value always counts as being on the disk, because the test would copy all of it.
TESTED_VALUE_BYTES_MAX: Final = 32 << 10
UNREADABLE: Final = (OSError, EngineFailed, IndexError, OverflowError, ValueError, struct_error)


class _Tree:
    """A named database as of one commit."""

    def __init__(self, page_bytes: int) -> None:
        self.page_bytes = page_bytes
        self.root = -1  # The number of the root page, or -1 if the database is empty.
        self.branches: dict[int, bytes] = {}


class PageLookup:
    """An open data file. Only one thread at a time may call ``is_cached``."""

    def __init__(self, path: str, database: bytes) -> None:
        self._file = os.open(path, os.O_RDONLY)
        disable_read_ahead(self._file)
        self._database = database
        self._tree: _Tree | None = None
        self._buffers: dict[int, bytearray] = {}  # By size, which is a multiple of the page size.
        self.on_commit()

    def on_commit(self) -> None:
        """Find the new root. This may wait for the disk."""
        self._tree = None
        try:
            meta = read_meta(self._file)
            if meta is None:
                return
            tree = _Tree(meta.page_bytes)
            catalog = self._read(tree, meta.root, 1, True)
            node = _find(catalog, self._database)
            if node >= 0:
                root: int = TREE.unpack_from(catalog, node + NODE_BYTES + len(self._database))[0]
                tree.root = -1 if root == NO_PAGE else root
                self._tree = tree
        except UNREADABLE:
            return  # LMDB's own read reports the error.

    def close(self) -> None:
        self._tree = None
        if self._file >= 0:
            os.close(self._file)
            self._file = -1

    def is_cached(self, key: bytes) -> bool:
        """Return whether all pages that a get of the key reads are known to be in memory."""
        tree = self._tree
        if tree is None:
            return False
        if tree.root < 0:
            return True
        try:
            leaf = self._leaf(tree, key, False)
            if not leaf:
                return False
            node = _find(leaf, key)
            if node < 0 or not _u16(leaf, node + 4) & IN_OVERFLOW_PAGES:
                return True
            size = _u32(leaf, node)
            if size > TESTED_VALUE_BYTES_MAX:
                return False
            first: int = NUMBER.unpack_from(leaf, node + NODE_BYTES + len(key))[0]
            count = (PAGE_HEADER_BYTES + size - 1) // tree.page_bytes + 1
            return len(self._read(tree, first, count, False)) > 0
        except UNREADABLE:
            return False

    def has_several_pages(self, key: bytes) -> bool:
        """Return whether the key's value spans several pages. This may wait for the disk."""
        tree = self._tree
        if tree is None or tree.root < 0:
            return False
        try:
            leaf = self._leaf(tree, key, True)
            node = _find(leaf, key)
            return node >= 0 and PAGE_HEADER_BYTES + _u32(leaf, node) > tree.page_bytes
        except UNREADABLE:
            return False

    def _leaf(self, tree: _Tree, key: bytes, may_wait: bool) -> bytes:
        """Return the leaf page for a key, or ``b""`` if a page on the way is not in memory."""
        number, branches = tree.root, tree.branches
        for _ in range(DEPTH_MAX):
            page = branches.get(number, b"")
            if not page:
                page = self._read(tree, number, 1, may_wait)
                if not page or page[10] & LEAF:
                    return page
                if not page[10] & BRANCH:
                    break
                if len(branches) >= BRANCH_PAGES_MAX:
                    branches.clear()
                branches[number] = page
            # The first node of a branch has no key, and leads to everything below the second.
            node = _u16(page, PAGE_HEADER_BYTES + 2 * (_count_up_to(page, key, 1) - 1))
            number = _u32(page, node) | _u16(page, node + 4) << 32
        raise ValueError("the B-tree is damaged")

    def _read(self, tree: _Tree, first: int, count: int, may_wait: bool) -> bytes:
        """Return some pages, or ``b""`` if they are not in memory and the read may not wait."""
        offset, size = first * tree.page_bytes, count * tree.page_bytes
        if may_wait:
            return os.pread(self._file, size, offset)
        buffer = self._buffers.get(size)
        if buffer is None:
            buffer = self._buffers[size] = bytearray(size)
        return bytes(buffer) if read_cached(self._file, buffer, offset) else b""


def _u16(page: bytes, offset: int) -> int:
    return page[offset] | page[offset + 1] << 8


def _u32(page: bytes, offset: int) -> int:
    return _u16(page, offset) | _u16(page, offset + 2) << 16


def _key_at(page: bytes, node: int) -> bytes:
    return page[node + NODE_BYTES : node + NODE_BYTES + _u16(page, node + 6)]


def _count_up_to(page: bytes, key: bytes, low: int) -> int:
    """Return the number of nodes whose keys are at most ``key``. The first ``low`` nodes count."""
    high = (_u16(page, 12) - PAGE_HEADER_BYTES) // 2
    while low < high:
        middle = (low + high) // 2
        if key < _key_at(page, _u16(page, PAGE_HEADER_BYTES + 2 * middle)):
            high = middle
        else:
            low = middle + 1
    return low


def _find(leaf: bytes, key: bytes) -> int:
    """Return the offset of a key's node in a leaf page, or -1 if the key is not there."""
    count = _count_up_to(leaf, key, 0)
    node = _u16(leaf, PAGE_HEADER_BYTES + 2 * (count - 1)) if count else -1
    return node if count and _key_at(leaf, node) == key else -1
