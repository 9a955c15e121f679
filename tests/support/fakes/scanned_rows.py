"""Records the rows that range reads take from the stores of all nodes in this process."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

from kvorum.protocol.requests.range_chunks import ChunkReader, RangeChunk


@contextmanager
def scanned_rows() -> Iterator[list[bytes]]:
    """Yield a list that receives the engine key of each row."""
    keys: list[bytes] = []
    read = ChunkReader.read

    def recording(*arguments: Any) -> RangeChunk:
        chunk = read(*arguments)
        keys.extend(chunk.stored_records)
        return chunk

    with patch.object(ChunkReader, "read", recording):
        yield keys
