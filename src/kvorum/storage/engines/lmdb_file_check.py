"""Checks LMDB's data file before it is mapped: its length, and its pages if they may be damaged.

LMDB lists free pages in a tree of its own that its interface does not show. The value of each
record there is a list of page numbers.

Layouts are those of LMDB 0.9 on 64-bit little-endian machines, and described in its `mdb.c`.
"""

import os
from struct import Struct
from struct import error as struct_error
from typing import Final, NamedTuple

from kvorum.storage.engine import EngineFailed

PAGE_HEADER_BYTES: Final = 16
NUMBER_BYTES: Final = 8
NO_PAGE: Final = (1 << 64) - 1
REFILL: Final = (
    "Restore the data directory from a backup. Without one, move it away but keep it, and start "
    "the node with an empty one: the other owners refill it."
)
_META_MAGIC: Final = 0xBEEFC0DE
_BRANCH, _LEAF, _OVERFLOW = 1, 2, 4  # flags of pages
_ON_OTHER_PAGES, _IS_TREE = 1, 2  # flags of a node: what its value is

# Page header, magic, version, page size, roots of the trees of free pages and of databases, last
# page, transaction.
_meta = Struct("<16xII16xI36xQ40xQQQ")
_page = Struct("<Q2xHHxx")  # number, flags, end of the list of nodes
_tree = Struct("<40xQ")  # root
_node = Struct("<HHHH")  # size of the value or a page number in three parts, size of the key
_number = Struct("<Q")


class Meta(NamedTuple):
    """The contents of the newer of the two meta pages."""

    page_bytes: int
    free_root: int
    root: int
    last_page: int
    transaction: int

    @property
    def file_bytes(self) -> int:
        """The length that the file must have."""
        return (self.last_page + 1) * self.page_bytes


def read_meta(file: int) -> Meta | None:
    """Return the newer meta page of an open data file, or None if one of the two is damaged."""
    first = os.pread(file, _meta.size, 0)
    page_bytes = _meta.unpack(first)[2] if len(first) == _meta.size else 0
    second = os.pread(file, _meta.size, page_bytes)
    metas = [_meta.unpack(page) for page in (first, second) if len(page) == _meta.size]
    if page_bytes < 512 or [meta[0] for meta in metas] != [_META_MAGIC] * 2:
        return None
    return max((Meta(*meta[2:]) for meta in metas), key=lambda meta: meta.transaction)


def _read_page(file: int, number: int, meta: Meta) -> tuple[bytes, int, memoryview]:
    """Return a page of a tree with its flags, and where in it the nodes stand.

    Raises `ValueError` or `struct.error` if it is damaged.
    """
    page = _read(file, number * meta.page_bytes, meta.page_bytes)
    told, flags, end = _page.unpack_from(page)
    if told != number or flags & (_BRANCH | _LEAF) not in (_BRANCH, _LEAF):
        raise ValueError("it is not a page of a tree")
    return page, flags, memoryview(page)[PAGE_HEADER_BYTES:end].cast("H")


def _count_free(file: int, meta: Meta, first: int) -> int:
    """Return how many pages from number ``first`` on are listed as free."""
    found = 0
    waiting = [meta.free_root] if meta.free_root != NO_PAGE else []
    while waiting:
        number = waiting.pop()
        page, flags, nodes = _read_page(file, number, meta)
        for at in nodes:
            low, middle, high, key_bytes = _node.unpack_from(page, at)
            if flags & _BRANCH:
                waiting.append(low | middle << 16 | high << 32)
                continue
            offset = at + _node.size + key_bytes
            if high & _ON_OTHER_PAGES:
                (overflow,) = _number.unpack_from(page, offset)
                offset = overflow * meta.page_bytes + PAGE_HEADER_BYTES
            else:
                offset += number * meta.page_bytes
            (count,) = _number.unpack(_read(file, offset, NUMBER_BYTES))
            numbers = _read(file, offset + NUMBER_BYTES, count * NUMBER_BYTES)
            found += sum(each >= first for each in memoryview(numbers).cast("Q"))
    return found


def check_pages(path: str) -> None:
    """Raise `EngineFailed` if a page is damaged that records are in, or leads to them.

    LMDB believes what its pages say of places and lengths, and a wrong one kills the process
    (SIGSEGV, SIGBUS), as does a page that the disk cannot read. This reads all of them.
    """
    if not os.path.exists(path):
        return
    file = os.open(path, os.O_RDONLY)
    try:
        meta = read_meta(file)
        if meta is None:
            return  # `settle_length` says so.
        waiting = [meta.root] if meta.root != NO_PAGE else []
        seen = bytearray(meta.last_page + 1)
        while waiting:
            number = waiting.pop()
            try:
                if seen[number]:
                    raise ValueError("it has two places")
                seen[number] = True
                waiting += _check_page(file, number, meta)
            except (struct_error, ValueError, IndexError, EngineFailed) as error:
                raise EngineFailed(
                    f"page {number} of {path} is damaged: {error}. {REFILL}"
                ) from error
            except OSError as error:  # Its own text would pass for that of a full disk.
                raise EngineFailed(f"page {number} of {path} cannot be read. {REFILL}") from error
    finally:
        os.close(file)


def _check_page(file: int, number: int, meta: Meta) -> list[int]:
    """Return the pages below one. Raises `ValueError` or `struct.error` if it is damaged."""
    page, flags, nodes = _read_page(file, number, meta)
    end = PAGE_HEADER_BYTES + nodes.nbytes
    below: list[int] = []
    previous = b""
    for place, at in enumerate(nodes):
        low, middle, high, key_bytes = _node.unpack_from(page, at)
        value = at + _node.size + key_bytes
        key = page[at + _node.size : value]
        size = low | middle << 16
        if at < end or value > len(page) or (key <= previous and place):
            raise ValueError("a key is out of place")
        previous = key
        if flags & _BRANCH:
            below.append(size | high << 32)
        elif high & _ON_OTHER_PAGES:
            (overflow,) = _number.unpack_from(page, value)
            if not 0 < overflow <= meta.last_page:
                raise ValueError("a value is out of place")
            _read(file, overflow * meta.page_bytes, PAGE_HEADER_BYTES + size)
        elif value + size > len(page):
            raise ValueError("a value ends behind the page")
        elif high & _IS_TREE:
            (root,) = _tree.unpack_from(page, value)
            if root != NO_PAGE:
                below.append(root)
    return below


def _read(file: int, offset: int, size: int) -> bytes:
    data = os.pread(file, size, offset)
    if len(data) != size:
        raise EngineFailed(f"LMDB's data file ends before byte {offset + size}")
    return data


def settle_length(path: str, read_only: bool = False) -> None:
    """Make a data file as long as its meta page says, or raise `EngineFailed`.

    With ``read_only`` it stays as it is: nobody reads free pages.

    Reading a page behind the end would kill the process. LMDB counts the pages that a transaction
    has taken and freed again, but does not write them; so after a commit the file may be some pages
    short, with all records there. It is damaged if one of the missing pages is not free.
    """
    if not os.path.exists(path) or os.path.getsize(path) == 0:
        return
    file = os.open(path, os.O_RDONLY)
    try:
        meta = read_meta(file)
        if meta is None:
            raise EngineFailed(
                f"{path} is not an LMDB file of this kind of machine, or its first pages are "
                "damaged. " + REFILL
            )
        size = os.fstat(file).st_size
        if size >= meta.file_bytes:
            return
        present = size // meta.page_bytes
        missing = meta.last_page + 1 - present
        try:
            free = _count_free(file, meta, present)
        except (struct_error, ValueError, IndexError, EngineFailed):
            free = 0  # The list itself is in the missing part, or damaged.
        if free < missing:
            raise EngineFailed(
                f"{path} is cut short: it has {size} bytes and should have {meta.file_bytes}; "
                f"{missing - free} of the missing pages held data. " + REFILL
            )
        if not read_only:
            os.truncate(path, meta.file_bytes)
    finally:
        os.close(file)
