"""Damages one file of a data directory, at bytes that are in use."""

import os
from pathlib import Path
from random import Random

from kvorum.storage.engines import lmdb_file_check
from kvorum.storage.engines.lmdb_page_check import PageWalk

PAGE_BYTES = 4096
KINDS = {"flip": 8, "zero": 3, "truncate": 2, "delete": 2, "replace": 2}
# The files that a node reads, with their weights. Lock files and RocksDB's text log hold no data.
FILES = {
    "engine/data.mdb": 14,
    "engine-rocksdb/*.sst": 8,
    "engine-rocksdb/*.log": 3,
    "engine-rocksdb/MANIFEST-*": 2,
    "engine-rocksdb/CURRENT": 0.5,
    "engine-rocksdb/manifest-check": 0.3,
    "engine-rocksdb/OPTIONS-*": 0.5,
    "engine-rocksdb/*.json": 0.3,
    "store/log-*": 4,
    "store/identity": 1,
    "store/synced": 0.3,
    "store/clean-stop": 0.5,
    "store/parting": 0.5,
}


def read_files(data: Path) -> dict[Path, bytes]:
    """Return the files that have content. The node must be stopped or paused."""
    contents = {file: file.read_bytes() for pattern in FILES for file in sorted(data.glob(pattern))}
    return {file: content for file, content in contents.items() if content.strip(b"\0")}


def damage_a_file(data: Path, earlier: dict[Path, bytes], random: Random) -> tuple[str, str]:
    """Return the kind of fault and its place. ``earlier`` has older versions of the files."""
    files = read_files(data)
    while True:
        (kind,) = random.choices(list(KINDS), list(KINDS.values()))
        (pattern,) = random.choices(list(FILES), list(FILES.values()))
        candidates = [file for file in files if file.match(pattern)]
        if kind == "replace":
            candidates = [file for file in candidates if _other_version(file, files, earlier)]
        if candidates:
            break
    file = random.choice(candidates)
    content = files[file]
    at = _used_offset(file, content, random)
    if kind == "flip":
        _overwrite(file, at, bytes([content[at] ^ 1 << random.randrange(8)]))
    elif kind == "zero":
        at -= at % PAGE_BYTES
        _overwrite(file, at, bytes(len(content[at : at + PAGE_BYTES])))
    elif kind == "truncate":
        os.truncate(file, at)
    elif kind == "delete":
        file.unlink()
    else:
        file.write_bytes(_other_version(file, files, earlier))
    return kind, f"{file.relative_to(data)} at {at}"


def _other_version(file, files, earlier):
    """Return the older content of a file, or else that of an older file of the same type."""
    names = [file, *(name for name in earlier if file.suffix and name.suffix == file.suffix)]
    return next((earlier[n] for n in names if n in earlier and earlier[n] != files[file]), b"")


def _overwrite(file, at, data):
    with file.open("r+b") as opened:
        opened.seek(at)
        opened.write(data)


def _used_offset(file, content, random):
    if file.name != "data.mdb":
        return random.randrange(len(content.rstrip(b"\0")))
    with file.open("rb") as opened:
        descriptor = opened.fileno()
        meta = lmdb_file_check.read_meta(descriptor)
        if random.random() < 0.05:
            return meta.transaction % 2 * meta.page_bytes + random.randrange(16, 152)
        pages = list(PageWalk(descriptor, meta).pages())
        # The first pages are the roots, on which the most rows depend.
        number = random.choice(pages[:3] if random.random() < 0.15 else pages)
        _, _, nodes = lmdb_file_check.read_page(descriptor, number, meta)
    # Values have checksums, so half of the faults aim at the page's index and at the keys.
    node = random.choice(nodes)
    index = range(lmdb_file_check.PAGE_HEADER_BYTES + nodes.nbytes)
    key, anything = range(node, min(node + 41, meta.page_bytes)), range(min(nodes), meta.page_bytes)
    return number * meta.page_bytes + random.choice(random.choice((index, key, anything, anything)))
