"""Reads the totals of RocksDB's sorted files, which it reports only as text."""

from typing import Final, NamedTuple

from kvorum.storage.engine import CHECKSUM_BYTES

TABLE_PROPERTIES: Final = "rocksdb.aggregated-table-properties"
# A merge of all files writes its result to the last of RocksDB's seven levels.
LAST_RUN_PROPERTIES: Final = f"{TABLE_PROPERTIES}-at-level6"


class FileContents(NamedTuple):
    """The rows of some sorted files. The sizes are uncompressed, as in ``RunStats``."""

    blocks: int
    average_key_bytes: int
    value_bytes: int
    key_bytes: int
    markers: int
    marker_bytes: int


def file_contents(properties: str) -> FileContents:
    """Parse the value of one of the properties above."""
    fields = dict(field.partition("=")[::2] for field in properties.split("; "))
    entries, markers = int(fields["# entries"]), int(fields["# deletions"])
    key_bytes = int(fields["raw key size"])
    average_key_bytes = key_bytes // max(entries, 1)
    return FileContents(
        int(fields["# data blocks"]),
        average_key_bytes,
        max(int(fields["raw value size"]) - CHECKSUM_BYTES * (entries - markers), 0),
        key_bytes - markers * average_key_bytes,
        markers,
        markers * average_key_bytes,
    )
