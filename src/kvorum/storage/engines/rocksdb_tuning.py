"""The options with which RocksDB is opened. The folder ``rocksdb_options`` has a few more."""

import os
from typing import Any, Final, cast

import rocksdict

from kvorum.base.config import ROCKSDB_CACHE_BYTES

OPTIONS_FOLDER: Final = os.path.join(os.path.dirname(__file__), "rocksdb_options")
# The format of the sorted files. Later releases of RocksDB default to formats that earlier ones
# cannot read, so an upgrade of the binding would otherwise prevent a rollback.
FORMAT_VERSION: Final = 6
# RocksDB's own write buffer holds a whole flush of the node, which thus becomes one sorted file.
WRITE_BUFFER_BYTES: Final = 80 << 20
LOG_RESERVED_BYTES: Final = 4 << 20
TEXT_LOG_BYTES: Final = 1 << 20  # The limit for the file ``LOG``, and for its one predecessor.
STALL_RUNS: Final = 40  # The number of sorted runs at which RocksDB stalls writes.
FILE_BYTES: Final = 256 << 20  # Large files keep the number of open files low.
BLOCK_BYTES: Final = 8192
IO_BYTES: Final = 256 << 10  # The size of sequential reads and writes: 2 ms on a cloud volume.
# In blocks and in their indexes, one of this many keys is stored in full. A search must decode the
# keys between two of those one by one.
RESTART_KEYS: Final = 4
BLOOM_BITS: Final = 10  # Bloom filter bits per key, which gives about 1% false positives.


def new_cache() -> rocksdict.Cache:
    """Return a block cache of the default size."""
    # RocksDB divides a cache into shards by its initial size, and keeps no block that exceeds a
    # shard. A cache that starts empty has a single shard, instead of 64 with 1 MiB each.
    cache = rocksdict.Cache(0)
    cache.set_capacity(ROCKSDB_CACHE_BYTES)
    return cache


def database_options() -> rocksdict.Options:
    """Return the options of the database as a whole."""
    options, _ = rocksdict.Options.load_latest(OPTIONS_FOLDER)
    # With ``strict_bytes_per_sync`` from that folder, a compaction waits for each write before the
    # next. Unlike a rate limit, this leaves room for requests on a disk of any speed.
    options.set_bytes_per_sync(IO_BYTES)
    options.set_writable_file_max_buffer_size(IO_BYTES)
    options.set_compaction_readahead_size(IO_BYTES)
    options.create_if_missing(True)
    options.set_wal_recovery_mode(rocksdict.DBRecoveryMode.point_in_time())
    # With a single column family, this limits only the space that the log reserves in advance.
    options.set_max_total_wal_size(LOG_RESERVED_BYTES)
    # Keep all files open, because reopening one means reading its index and its filter again.
    options.set_max_open_files(-1)
    options.set_max_background_jobs(4)  # Small merges must continue beside a large one.
    options.set_keep_log_file_num(2)
    options.set_max_log_file_size(TEXT_LOG_BYTES)
    return options


def family_options(compaction_runs: int, cache: rocksdict.Cache) -> rocksdict.Options:
    """Return the options of the only column family, which merges at this many sorted runs."""
    options = rocksdict.Options.load_latest(OPTIONS_FOLDER)[1]["default"]
    options.set_write_buffer_size(WRITE_BUFFER_BYTES)
    options.set_target_file_size_base(FILE_BYTES)
    # Keys are hashed, so each new file overlaps all others. Leveled compaction would then rewrite
    # each record about twice as often.
    options.set_compaction_style(rocksdict.DBCompactionStyle.universal())
    universal = cast("Any", rocksdict).UniversalCompactOptions()
    universal.max_size_amplification_percent = 100
    options.set_universal_compaction_options(universal)
    options.set_level_zero_file_num_compaction_trigger(compaction_runs)
    options.set_level_zero_slowdown_writes_trigger(STALL_RUNS)
    options.set_level_zero_stop_writes_trigger(STALL_RUNS)
    options.set_compression_type(rocksdict.DBCompressionType.lz4())
    options.set_bottommost_compression_type(rocksdict.DBCompressionType.zstd())
    options.set_bottommost_compression_options(-14, 1, 0, 0, True)  # Level 1, without a dictionary.
    blocks = rocksdict.BlockBasedOptions()
    blocks.set_format_version(FORMAT_VERSION)
    blocks.set_block_cache(cache)
    blocks.set_block_size(BLOCK_BYTES)
    blocks.set_block_restart_interval(RESTART_KEYS)
    blocks.set_index_block_restart_interval(RESTART_KEYS)
    blocks.set_bloom_filter(BLOOM_BITS, False)
    options.set_block_based_table_factory(blocks)
    return options
