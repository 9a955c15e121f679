"""Checks LMDB's data file before it is mapped into memory.

The file's length is always checked. ``lmdb_page_check.py`` checks its pages.

LMDB lists free pages in a separate tree that its API does not expose. The value of each record in
that tree is a list of page numbers.

The layouts are those of LMDB 0.9 on 64-bit little-endian machines, as described in its `mdb.c`.
"""

import os
from collections.abc import Iterator
from struct import Struct
from struct import error as struct_error
from typing import Final, NamedTuple

from kvorum.storage.engine import RECOVERY_ADVICE, EngineDamaged

PAGE_HEADER_BYTES: Final = 16
NUMBER_BYTES: Final = 8
NO_PAGE: Final = (1 << 64) - 1
_META_MAGIC: Final = 0xBEEFC0DE
BRANCH, LEAF, OVERFLOW = 1, 2, 4  # Page flags.
IN_OVERFLOW_PAGES, IS_TREE = 1, 2  # Node flags, which say how the node's value is stored.

# Meta page: page header, magic, version, page size, root of the free-page tree, root of the main
# tree, last page, transaction id.
_meta = Struct("<16xII16xI36xQ40xQQQ")
_page = Struct("<Q2xHHxx")  # Page header: page number, flags, end of the node offset list.
# The fields that are equal in both meta pages: version, address, page size, flags of both trees.
_settings = Struct("<20xIQ8xIH46xH")
TREE = Struct("<40xQ")  # Database record: root page number.
# Node header: the value size and flags, or a child page number in three parts; then the key size.
NODE = Struct("<HHHH")
NUMBER = Struct("<Q")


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
    """Return the newer meta page of an open data file, or None if either meta page is damaged."""
    first = os.pread(file, _meta.size, 0)
    page_bytes = _meta.unpack(first)[2] if len(first) == _meta.size else 0
    second = os.pread(file, _meta.size, page_bytes)
    metas = [_meta.unpack(page) for page in (first, second) if len(page) == _meta.size]
    if page_bytes < 512 or [meta[0] for meta in metas] != [_META_MAGIC] * 2:
        return None
    settings = [_settings.unpack_from(page) for page in (first, second)]
    if settings[0] != settings[1]:
        return None
    return max((Meta(*meta[2:]) for meta in metas), key=lambda meta: meta.transaction)


def read_page(file: int, number: int, meta: Meta) -> tuple[bytes, int, memoryview]:
    """Return a B-tree page, its flags, and the offsets of its nodes.

    Raises `ValueError` or `struct.error` if the page is damaged.
    """
    page = read_exactly(file, number * meta.page_bytes, meta.page_bytes)
    stored_number, flags, end = _page.unpack_from(page)
    if stored_number != number or flags & (BRANCH | LEAF) not in (BRANCH, LEAF):
        raise ValueError("it is not a B-tree page")
    return page, flags, memoryview(page)[PAGE_HEADER_BYTES:end].cast("H")


def free_pages(file: int, meta: Meta) -> Iterator[int]:
    """Yield the numbers of the free pages."""
    unvisited = [meta.free_root] if meta.free_root != NO_PAGE else []
    while unvisited:
        number = unvisited.pop()
        page, flags, nodes = read_page(file, number, meta)
        for node_offset in nodes:
            low, middle, high, key_bytes = NODE.unpack_from(page, node_offset)
            if flags & BRANCH:
                unvisited.append(low | middle << 16 | high << 32)
                continue
            offset = node_offset + NODE.size + key_bytes
            if high & IN_OVERFLOW_PAGES:
                (overflow,) = NUMBER.unpack_from(page, offset)
                offset = overflow * meta.page_bytes + PAGE_HEADER_BYTES
            else:
                offset += number * meta.page_bytes
            (count,) = NUMBER.unpack(read_exactly(file, offset, NUMBER_BYTES))
            if (count + 1) * NUMBER_BYTES > low | middle << 16:
                raise ValueError("a list of free pages is longer than its record")
            numbers = read_exactly(file, offset + NUMBER_BYTES, count * NUMBER_BYTES)
            yield from memoryview(numbers).cast("Q")


def read_exactly(file: int, offset: int, size: int) -> bytes:
    data = os.pread(file, size, offset)
    if len(data) != size:
        raise EngineDamaged(f"LMDB's data file ends before byte {offset + size}")
    return data


def check_and_fix_length(path: str, read_only: bool = False) -> None:
    """Extend a data file to the length that its meta page declares, or raise `EngineDamaged`.

    Reading a page past the end of the file would kill the process. LMDB counts pages that a
    transaction allocated and freed again, but does not write them, so an intact file may be a few
    pages short after a commit. The file is damaged only if one of the missing pages is not free.

    With ``read_only``, the file is checked but not extended, which is safe because free pages are
    never read.
    """
    if not os.path.exists(path) or os.path.getsize(path) == 0:
        return
    file = os.open(path, os.O_RDONLY)
    try:
        meta = read_meta(file)
        if meta is None:
            raise EngineDamaged(
                f"{path} is not an LMDB file for this machine's architecture, or its first pages "
                "are damaged. " + RECOVERY_ADVICE
            )
        size = os.fstat(file).st_size
        if size >= meta.file_bytes:
            return
        present = size // meta.page_bytes
        missing = meta.last_page + 1 - present
        try:
            free = sum(number >= present for number in free_pages(file, meta))
        except (struct_error, ValueError, IndexError, EngineDamaged):
            # Assume that none of the missing pages is free, because the list of free pages is
            # damaged or is itself in the missing part of the file.
            free = 0
        if free < missing:
            raise EngineDamaged(
                f"{path} is truncated: it has {size} bytes and should have {meta.file_bytes}; "
                f"{missing - free} of the missing pages held data. " + RECOVERY_ADVICE
            )
        if not read_only:
            os.truncate(path, meta.file_bytes)
    finally:
        os.close(file)
