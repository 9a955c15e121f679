"""Reads a file that the user has named, which by mistake may be huge or endless."""

import errno
import os
from typing import IO, Final

# For settings, topologies, certificates and keys.
CONFIGURATION_BYTES_MAX: Final = 128 << 20
CHUNK_BYTES: Final = 1 << 20


def read_stream(stream: IO[bytes], limit: int) -> bytes:
    """Return the rest of a stream. Raises ``OSError`` if that is more than ``limit`` bytes."""
    chunks, size = [], 0
    while True:
        chunks.append(stream.read(CHUNK_BYTES))
        size += len(chunks[-1])
        if size > limit:
            text = f"larger than the limit of {limit >> 20} MiB; check that this is the right input"
            raise OSError(errno.EFBIG, text)
        if len(chunks[-1]) < CHUNK_BYTES:  # At a terminal, another read would wait for more input.
            return b"".join(chunks)


def read_file(file: str | os.PathLike[str], limit: int = CONFIGURATION_BYTES_MAX) -> bytes:
    """Return the contents of a file. Raises ``OSError``, also if they exceed ``limit`` bytes."""
    with open(file, "rb") as stream:
        return read_stream(stream, limit)
