"""Chooses the layout of RocksDB's blocks, so that reads do not pay for large values nearby.

RocksDB reads and decompresses whole blocks, and a block is at least as large as its largest value.
Two of its defaults would make a small read as expensive as reading such a value:

- A large value is appended to the block of the small rows before it. Here it gets its own block.
- The index has only an approximate boundary between two blocks. A scan must then read the next
  block of every sorted run, only to find that the block is beyond the scan's range. An **exact
  index** has the first and the last key of each block, so that a forward scan can skip that read.

Indexes stay in memory, and an exact one takes about 1% of the size of small records. New files
therefore get one only while the store has few blocks, as a store of large values does. Reverse
scans and files without an exact index rely on the block cache, which can hold large blocks.

Each file describes its own layout, so RocksDB reads it whatever these options are.
"""

from typing import Final

from kvorum.storage.engines.rocksdb_properties import FileContents

EXACT_INDEX_BYTES_MAX: Final = 32 << 20

# A block that is more than 1% full ends before a row that does not fit. Every record exceeds 1%.
_SEPARATE_BLOCKS: Final = "block_size_deviation=99"
_EXACT_INDEX: Final = "index_type=kBinarySearchWithFirstKey;index_shortening=kNoShortening"
_SHORT_INDEX: Final = "index_type=kBinarySearch;index_shortening=kShortenSeparators"


def block_options(files: FileContents) -> str:
    """Return the table options for new files, given the contents of the existing ones."""
    fits = files.blocks * 2 * files.average_key_bytes <= EXACT_INDEX_BYTES_MAX
    return f"{{{_SEPARATE_BLOCKS};{_EXACT_INDEX if fits else _SHORT_INDEX}}}"
