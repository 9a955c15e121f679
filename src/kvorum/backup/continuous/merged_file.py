"""A merged file, ``log/LAST.merged-FIRST``, which replaces a run of small log files.

    file     "KVLM" | u16 format | u32 length of the summary | checksum 16 |
             summary | bodies | headers
    summary  a ``Summary``
    bodies   a list with the uncompressed body of each log file
    headers  a list of ``Header``

The three parts are MessagePack, compressed with zstd. A replay does not read the headers, and a
replay of a few keys reads only the summary of most files. The name sorts after the names of the
replaced files, so a listing that misses those during the merge finds the merged file.
"""

from collections.abc import Set
from typing import Final, NamedTuple, TypeVar

import msgspec
from msgspec.structs import replace
from xxhash import xxh3_128_digest

from kvorum.backup.continuous.log_file import (
    FOLDER,
    Header,
    LogFile,
    LogFileInvalid,
    decode_body,
    first_part,
    first_part_end,
    with_prefix,
)
from kvorum.backup.formats.compression import zstd
from kvorum.model.merkle import LEAVES, leaf_of

MAGIC: Final = b"KVLM"
NO_BATCHES: Final = msgspec.msgpack.encode([])

T = TypeVar("T")


class Summary(msgspec.Struct):
    """Describes the rest of the file. The field names are part of the format."""

    first: int
    last: int
    previous: bytes  # The field of this name in the first file's header.
    checksum: bytes  # The checksum of the last file.
    leaves: bytes  # A bit for each Merkle tree leaf that has a record or a reap note.
    bodies_length: int
    bodies_checksum: bytes
    headers_checksum: bytes

    def has_any(self, leaves: Set[int] | None) -> bool:
        """Return whether the file has records in some leaves. None stands for all leaves."""
        return leaves is None or any(self.leaves[leaf // 8] >> leaf % 8 & 1 for leaf in leaves)


class Run(NamedTuple):
    """The contents of consecutive log files, and their place in the chain of checksums."""

    first: int
    previous: bytes
    checksum: bytes
    bodies: list[bytes]
    headers: list[Header]  # May be empty if they were not wanted.


class Wanted(NamedTuple):
    """The parts of a merged file that a reader needs."""

    headers: bool = True
    leaves: Set[int] | None = None


EVERYTHING: Final = Wanted()


def merged_name(first: int, last: int) -> str:
    return f"{FOLDER}/{last:012}.merged-{first:012}"


def pack_merged_file(files: list[LogFile]) -> bytes:
    """Merge files that form a chain. Their own checksums are dropped, to save space."""
    leaves = bytearray(LEAVES // 8)
    for batch in (batch for file in files for batch in decode_body(file.body)):
        for key, _, _ in batch.records + batch.reap_notes:
            index, bit = divmod(leaf_of(key), 8)
            leaves[index] |= 1 << bit
    bodies = _pack([file.body for file in files])
    headers = _pack([replace(file.header, previous=b"", body_checksum=b"") for file in files])
    summary = Summary(
        files[0].header.number,
        files[-1].header.number,
        files[0].header.previous,
        files[-1].checksum,
        bytes(leaves),
        len(bodies),
        xxh3_128_digest(bodies),
        xxh3_128_digest(headers),
    )
    return with_prefix(MAGIC, _pack(summary))[0] + bodies + headers


def end_of_records(data: bytes, leaves: Set[int] | None) -> int:
    """Return how much of a file a replay of some leaves must read, given its first part."""
    summary = _unpack(first_part(MAGIC, data), Summary)
    return first_part_end(data) + (summary.bodies_length if summary.has_any(leaves) else 0)


def unpack_run(first: int, last: int, data: bytes, wanted: Wanted) -> Run:
    summary = _unpack(first_part(MAGIC, data), Summary)
    if (summary.first, summary.last) != (first, last):
        raise LogFileInvalid(f"has the contents of the files {summary.first} to {summary.last}")
    start = first_part_end(data)
    end = start + summary.bodies_length
    bodies, headers = [NO_BATCHES] * (last - first + 1), []
    if summary.has_any(wanted.leaves):
        bodies = _unpack(_checked(data[start:end], summary.bodies_checksum), list[bytes])
    if wanted.headers:
        headers = _unpack(_checked(data[end:], summary.headers_checksum), list[Header])
    for header in headers:
        # An empty field would mean a break in the chain, which a run never has after its start.
        header.previous = summary.previous if header.number == first else summary.checksum
    return Run(first, summary.previous, summary.checksum, bodies, headers)


def _pack(part: object) -> bytes:
    return zstd.compress(msgspec.msgpack.encode(part))


def _unpack(part: bytes, kind: type[T]) -> T:
    return msgspec.msgpack.decode(zstd.decompress(part), type=kind)


def _checked(part: bytes, checksum: bytes) -> bytes:
    if xxh3_128_digest(part) != checksum:
        raise LogFileInvalid("is damaged")
    return part
