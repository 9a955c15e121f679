"""Checks the structure of LMDB's pages, without mapping the file.

LMDB trusts the numbers, offsets and lengths in its pages. A wrong one can kill the process, or make
a later commit overwrite other records, although all records are still readable until then.

Every check must read the whole list of free pages, however few other pages it covers. Callers
should therefore pass all their ranges at once.
"""

import os
from bisect import bisect_right
from collections.abc import Callable, Iterator
from itertools import islice
from operator import itemgetter
from struct import Struct
from struct import error as struct_error
from typing import Final, NamedTuple

from kvorum.storage.engine import RECOVERY_ADVICE, EngineDamaged, Ranges
from kvorum.storage.engines.lmdb_file_check import (
    BRANCH,
    IN_OVERFLOW_PAGES,
    IS_TREE,
    LEAF,
    NO_PAGE,
    NODE,
    NUMBER,
    OVERFLOW,
    PAGE_HEADER_BYTES,
    TREE,
    Meta,
    free_pages,
    read_exactly,
    read_meta,
    read_page,
)

BEYOND_ALL: Final = b"\xff" * 512
ALL_KEYS: Final[Ranges] = [(b"", BEYOND_ALL)]
FIRST_DATA_PAGE: Final = 2
FREE_PAGES_AT_ONCE: Final = 4096  # A check can be interrupted after this many free pages.
_MALFORMED: Final = (struct_error, ValueError, TypeError, IndexError, OverflowError, EngineDamaged)

_nodes_start: Final = Struct("<14xH")  # In a page header.
_overflow_header: Final = Struct("<Q2xHI")  # Page number, flags, number of pages.
_tree_shape: Final = Struct("<4xHH")  # In a database record: flags and depth.


class _Subtree(NamedTuple):
    page: int
    depth: int = 0  # The number of levels, or 0 or less in LMDB's own trees.
    # The bounds of its keys, or no upper bound in the tree of free pages, whose keys are numbers.
    lo: bytes = b""
    hi: bytes = BEYOND_ALL


def never() -> bool:
    return False


def check_pages(
    path: str, ranges: Ranges = ALL_KEYS, is_interrupted: Callable[[], bool] = never
) -> Ranges:
    """Raise `EngineDamaged` if a page that leads to keys in some sorted ranges is damaged.

    Return the ranges that remain because the check was interrupted. No commit may run meanwhile.
    """
    if not os.path.exists(path) or not os.path.getsize(path):
        return []
    with open(path, "rb") as file:
        meta = read_meta(file.fileno())
        if meta is None:
            raise EngineDamaged(f"the first pages of {path} are damaged. {RECOVERY_ADVICE}")
        walk = PageWalk(file.fileno(), meta, is_interrupted)
        try:
            for _ in walk.pages(ranges):
                pass
        except _MALFORMED as error:
            raise EngineDamaged(
                f"page {walk.number} of {path} is damaged: {error}. {RECOVERY_ADVICE}"
            ) from error
        except OSError as error:
            # Errors are classified by their text, so that of this one would make the corruption
            # look like a transient disk problem.
            raise EngineDamaged(
                f"page {walk.number} of {path} cannot be read. {RECOVERY_ADVICE}"
            ) from error
    return [(lo, min(hi, walk.checked_from)) for lo, hi in ranges if lo < walk.checked_from]


class PageWalk:
    """One pass over the B-trees of an open data file, in descending order of the keys."""

    def __init__(self, file: int, meta: Meta, is_interrupted: Callable[[], bool] = never) -> None:
        self._file = file
        self._meta = meta
        self._is_interrupted = is_interrupted
        self._is_taken = bytearray()  # For each page, whether it was found to be used or free.
        self.number = 0  # The page that is being checked.
        # The walk has finished with all keys from this one on. The database of long values comes
        # after that of the records, which fits this order because its keys are small numbers.
        self.checked_from = BEYOND_ALL

    def pages(self, ranges: Ranges = ALL_KEYS) -> Iterator[int]:
        """Check the pages of LMDB's own trees and those of the ranges, and yield their numbers."""
        meta = self._meta
        # An intact file can lack only some free pages at its end.
        if meta.file_bytes > 2 * os.fstat(self._file).st_size + (1 << 30):
            raise ValueError("it declares more pages than the file has")
        self._is_taken = bytearray(meta.last_page + 1)
        # The free pages come first, so that an interrupted walk has compared its pages with them.
        yield from self._tree_pages(_Subtree(meta.free_root, hi=b""), ranges)
        self.number = meta.free_root
        free = free_pages(self._file, meta)
        while not self._is_interrupted() and (numbers := list(islice(free, FREE_PAGES_AT_ONCE))):
            for number in numbers:
                self._take(number)
        yield from self._tree_pages(_Subtree(meta.root), ranges)

    def _tree_pages(self, root: _Subtree, ranges: Ranges) -> Iterator[int]:
        unvisited = [root]
        while unvisited:
            tree = unvisited.pop()
            if tree.page == NO_PAGE:
                continue
            if tree.depth > 0:
                self.checked_from = min(self.checked_from, tree.hi)
                at = bisect_right(ranges, tree.lo, key=itemgetter(1))
                if at == len(ranges) or ranges[at][0] >= tree.hi:
                    continue
            if self._is_interrupted():
                return
            self.number = tree.page
            unvisited += self._check(tree)
            yield tree.page
        if root.hi:  # This was the list of databases, which leads to all keys.
            self.checked_from = b""

    def _take(self, number: int) -> None:
        if not FIRST_DATA_PAGE <= number <= self._meta.last_page or self._is_taken[number]:
            raise ValueError(f"page {number} does not exist, or is referenced twice")
        self._is_taken[number] = True

    def _check(self, tree: _Subtree) -> list[_Subtree]:
        """Check the top page of a subtree, and return its children."""
        self._take(tree.page)
        page, flags, nodes = read_page(self._file, tree.page, self._meta)
        kinds = (BRANCH, LEAF) if tree.depth <= 0 else (LEAF if tree.depth == 1 else BRANCH,)
        if flags not in kinds or _nodes_start.unpack_from(page)[0] != min(nodes):
            raise ValueError("its header does not match its contents")
        keys: list[bytes] = []
        children: list[int] = []
        trees: list[_Subtree] = []
        used = min(nodes)
        for offset in nodes:
            low, middle, high, key_bytes = NODE.unpack_from(page, offset)
            value_at, size = offset + NODE.size + key_bytes, low | middle << 16
            keys.append(page[offset + NODE.size : value_at])
            if flags == BRANCH:
                children.append(size | high << 32)
                size = 0
            elif high == IN_OVERFLOW_PAGES:
                self._check_large_value(NUMBER.unpack_from(page, value_at)[0], size)
                size = NUMBER.size
            elif high == IS_TREE and tree.depth <= 0:
                trees.append(_database_at(page, value_at))
            elif high:
                raise ValueError("a value has unknown flags")
            used += NODE.size + key_bytes + size + 1 & ~1  # Nodes have even lengths.
        if used != len(page):
            raise ValueError("the lengths of its keys and values do not add up")
        if flags == BRANCH:
            keys[0] = tree.lo  # LMDB ignores the first key of a branch.
        if not tree.hi:
            return [_Subtree(child, hi=b"") for child in children]
        keys.append(tree.hi)
        if keys[0] < tree.lo or keys != sorted(set(keys)):
            raise ValueError("a key is out of order")
        return trees + [
            _Subtree(child, tree.depth - 1, keys[at], keys[at + 1])
            for at, child in enumerate(children)
        ]

    def _check_large_value(self, first: int, size: int) -> None:
        page_bytes = self._meta.page_bytes
        self._take(first)
        header = read_exactly(self._file, first * page_bytes, PAGE_HEADER_BYTES)
        number, flags, count = _overflow_header.unpack(header)
        if (number, flags) != (first, OVERFLOW) or count * page_bytes < PAGE_HEADER_BYTES + size:
            raise ValueError("a value refers to the wrong pages")
        for page in range(first + 1, first + count):
            self._take(page)
        read_exactly(self._file, first * page_bytes, PAGE_HEADER_BYTES + size)


def _database_at(page: bytes, offset: int) -> _Subtree:
    (flags, depth), (root,) = _tree_shape.unpack_from(page, offset), TREE.unpack_from(page, offset)
    if flags or (depth == 0) != (root == NO_PAGE):
        raise ValueError("the description of a database is invalid")
    return _Subtree(root, depth)
