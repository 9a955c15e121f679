"""Asks the operating system for the pages that a read or a commit of LMDB is about to touch.

The kernel's own read-ahead is off for LMDB's memory map, because it would read many unrelated pages
for each small record. A large value or a scan would then wait for the disk once per page. LMDB does
not tell where its pages are, so this module follows the B-tree in the data file, and requests the
right pages together.
"""

import os
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice, pairwise
from operator import itemgetter
from struct import error as struct_error
from typing import Final

from kvorum.base.operating_system import disable_read_ahead, read_ahead
from kvorum.storage.engine import EngineFailed, Ranges
from kvorum.storage.engines.lmdb_file_check import (
    BRANCH,
    IN_OVERFLOW_PAGES,
    NO_PAGE,
    NODE,
    NUMBER,
    PAGE_HEADER_BYTES,
    TREE,
    Meta,
    read_meta,
    read_page,
)
from kvorum.storage.engines.lmdb_page_lookup import DEPTH_MAX
from kvorum.storage.scan_window import Scan

# This many reads in flight saturate a cloud volume, and delay a request by about 10 ms there.
PAGES_AT_ONCE: Final = 32
# Two pages with at most this many others between them are read with one request.
GAP_PAGES_MAX: Final = 4

# The pages of one level of the tree, in the order of the scan, each with the runs that touch it.
_Level = Iterator[tuple[int, Ranges]]


def request_pages(path: str, database: bytes, depth: int, scan: Scan, values: bool = True) -> None:
    """Request the pages for a scan of a named database whose tree has ``depth`` levels.

    Without ``values``, the pages of large values are left out, and the scan's limits are ignored.
    The caller must hold a read transaction, so that LMDB does not reuse the pages.
    """
    # Read-ahead is only advice. If the file is unreadable, LMDB's own read reports the error.
    with suppress(OSError, EngineFailed, IndexError, ValueError, OverflowError, struct_error):
        file = os.open(path, os.O_RDONLY)
        try:
            disable_read_ahead(file)
            meta = read_meta(file)
            if meta is not None and depth > 0:
                _TreeWalk(file, meta, scan).run(database, depth, values)
        finally:
            os.close(file)


class _Page:
    """A page of the B-tree. Its nodes are identified by their offsets."""

    def __init__(self, file: int, number: int, meta: Meta) -> None:
        self.data, self.flags, self.nodes = read_page(file, number, meta)

    def end_of_key(self, node: int) -> int:
        return node + NODE.size + int(NODE.unpack_from(self.data, node)[3])

    def key(self, node: int) -> bytes:
        return self.data[node + NODE.size : self.end_of_key(node)]

    def child(self, node: int) -> int:
        low, middle, high, _ = NODE.unpack_from(self.data, node)
        return int(low | middle << 16 | high << 32)

    def between(self, lo: bytes, hi: bytes) -> list[int]:
        """Return the nodes that hold or lead to the keys with ``lo <= key < hi``."""
        first, end = self._span(lo, hi)
        return self.nodes[first:end].tolist()

    def divide(self, runs: Ranges) -> dict[int, Ranges]:
        """Return the nodes of a branch that ascending runs touch, each with its runs.

        A commit has a run for each key, so the page is searched once for each child, not each run.
        """
        children: dict[int, Ranges] = {}
        at = 0
        while at < len(runs):
            first, end = self._span(*runs[at])
            for node in self.nodes[first:end]:
                children.setdefault(node, []).append(runs[at])
            beyond = len(runs)
            if end < len(self.nodes):
                beyond = bisect_right(runs, self.key(self.nodes[end]), at + 1, key=itemgetter(1))
            children[self.nodes[end - 1]] += runs[at + 1 : beyond]
            at = beyond
        return children

    def _span(self, lo: bytes, hi: bytes) -> tuple[int, int]:
        if self.flags & BRANCH:
            # The first node of a branch has no key, and leads to everything below the second.
            first = bisect_right(self.nodes, lo, 1, key=self.key) - 1
            end = first + 1
            if end < len(self.nodes) and self.key(self.nodes[end]) < hi:
                end = bisect_left(self.nodes, hi, end, key=self.key)
        else:
            first = bisect_left(self.nodes, lo, key=self.key)
            end = bisect_left(self.nodes, hi, first, key=self.key)
        return first, end


class _TreeWalk:
    """Visits the pages of one scan, until the scan's limits are reached."""

    def __init__(self, file: int, meta: Meta, scan: Scan) -> None:
        self._file = file
        self._meta = meta
        self._scan = scan
        self._rows_left = scan.limit
        self._bytes_left = scan.most_bytes

    def run(self, database: bytes, depth: int, values: bool) -> None:
        catalog = self._page(self._meta.root)
        for node in catalog.between(database, database + b"\0"):
            (root,) = TREE.unpack_from(catalog.data, catalog.end_of_key(node))
            level: _Level = iter([(root, self._scan.runs)])
            for _ in range(min(depth, DEPTH_MAX) - 1):
                level = self._children(level)
            if values:
                self._visit_leaves(level)
            else:
                while leaves := self._request(level, PAGES_AT_ONCE):
                    self._page(max(leaves)[0])  # Waiting limits the reads in flight.

    def _page(self, number: int) -> _Page:
        return _Page(self._file, number, self._meta)

    def _request(self, level: _Level, count: int) -> list[tuple[int, Ranges]]:
        """Start to read the next pages of a level, and return them."""
        batch = list(islice(level, min(count, PAGES_AT_ONCE)))
        if len(batch) > 1:
            numbers, size = sorted(number for number, _ in batch), self._meta.page_bytes
            first = numbers[0]
            for last, following in pairwise([*numbers, NO_PAGE]):
                if following - last > GAP_PAGES_MAX + 1:
                    read_ahead(self._file, first * size, (last + 1 - first) * size)
                    first = following
        return batch

    def _nodes(self, page: _Page, run: tuple[bytes, bytes]) -> list[int]:
        nodes = page.between(*run)
        return nodes[::-1] if self._scan.reverse else nodes

    def _children(self, branches: _Level) -> _Level:
        # A run rarely needs more than one branch before it reaches the scan's limits.
        while batch := self._request(branches, len(self._scan.runs)):
            for number, runs in batch:
                page = self._page(number)
                if not page.flags & BRANCH:
                    return  # A commit has changed the depth of the tree.
                children = page.divide(runs).items()
                for node, child_runs in reversed(children) if self._scan.reverse else children:
                    yield page.child(node), child_runs

    def _visit_leaves(self, leaves: _Level) -> None:
        while batch := self._request(leaves, self._rows_left):
            for number, runs in batch:
                page = self._page(number)
                for run in runs:
                    for node in self._nodes(page, run):
                        self._request_value(page, node)
                        if self._rows_left <= 0 or self._bytes_left < 0:
                            return

    def _request_value(self, page: _Page, node: int) -> None:
        low, middle, flags, _ = NODE.unpack_from(page.data, node)
        size = low | middle << 16
        self._rows_left -= 1
        self._bytes_left -= size
        if flags & IN_OVERFLOW_PAGES:
            (first,) = NUMBER.unpack_from(page.data, page.end_of_key(node))
            read_ahead(self._file, first * self._meta.page_bytes, PAGE_HEADER_BYTES + size)
