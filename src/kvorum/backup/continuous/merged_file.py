"""A merged file, ``log/LAST.merged-FIRST``, which replaces a run of small log files.

    file     "KVLM" | u16 format | u32 length of the run | checksum 16 | run | headers
    run      a ``Run`` in MessagePack, compressed with zstd
    headers  a list of ``Header`` in MessagePack, compressed with zstd

The records come first, because a replay does not need the headers. The name sorts after the names
of the replaced files, so a listing that misses those during the merge finds the merged file.
"""

from typing import Final

import msgspec
from msgspec.structs import replace
from xxhash import xxh3_128_digest

from kvorum.backup.compression import zstd
from kvorum.backup.continuous.log_file import (
    FOLDER,
    Header,
    LogFile,
    LogFileInvalid,
    first_part,
    first_part_end,
    with_prefix,
)

MAGIC: Final = b"KVLM"


class Run(msgspec.Struct):
    """The records of consecutive log files, and their place in the chain of checksums."""

    first: int
    previous: bytes  # The field of this name in the first file's header.
    checksum: bytes  # The checksum of the last file.
    bodies: list[bytes]
    headers_checksum: bytes = b""


def merged_name(first: int, last: int) -> str:
    return f"{FOLDER}/{last:012}.merged-{first:012}"


def pack_merged_file(files: list[LogFile]) -> bytes:
    """Merge files that form a chain. Their own checksums are dropped, to save space."""
    stripped = [replace(file.header, previous=b"", body_checksum=b"") for file in files]
    headers = zstd.compress(msgspec.msgpack.encode(stripped))
    first, bodies = files[0].header, [file.body for file in files]
    run = Run(first.number, first.previous, files[-1].checksum, bodies, xxh3_128_digest(headers))
    return with_prefix(MAGIC, zstd.compress(msgspec.msgpack.encode(run)))[0] + headers


def unpack_run(first: int, last: int, data: bytes) -> Run:
    run = msgspec.msgpack.decode(zstd.decompress(first_part(MAGIC, data)), type=Run)
    if (run.first, len(run.bodies)) != (first, last - first + 1):
        raise LogFileInvalid(f"has the contents of {len(run.bodies)} files from {run.first} on")
    return run


def unpack_headers(run: Run, data: bytes) -> list[Header]:
    packed = data[first_part_end(data) :]
    if xxh3_128_digest(packed) != run.headers_checksum:
        raise LogFileInvalid("is damaged")
    headers = msgspec.msgpack.decode(zstd.decompress(packed), type=list[Header])
    for header in headers:
        # An empty field would mean a break in the chain, which a run never has after its start.
        header.previous = run.previous if header.number == run.first else run.checksum
    return headers
