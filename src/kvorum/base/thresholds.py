"""The sizes, counts and ages at which a node trims, evicts, overflows, compacts or gives up.

A test rarely has enough data to reach them, so each seed of the simulator lowers some, as
FoundationDB does with its knobs. The code counts each crossing, and the full run of seeds fails if
a threshold was never crossed. Values and counts belong to the process, not to one node.

Declare a new threshold here with its small values, and compare with ``is_reached_by``, which counts
the crossings. The list omits the limits of the real storage engines, disk prefetching and HTTP,
which are not simulated, and limits that only reject input or pace work. It also omits the sizes of
caches, of Merkle queries and of the topology's history, and the lifetimes of DynamoDB tokens and
index claims.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Final

THRESHOLDS: Final[dict[str, "Threshold"]] = {}


class Threshold:
    """A threshold. Unless it is a ``Constant``, its value is the node setting of the same name."""

    __slots__ = ("crossings", "name", "small_values")

    def __init__(self, name: str, small_values: tuple[int, ...]) -> None:
        self.name = name
        # The values that seeds draw. If there are none, the generators of plans choose values that
        # suit their workloads.
        self.small_values = small_values
        self.crossings = 0
        THRESHOLDS[name] = self

    def note(self, is_crossed: bool = True) -> bool:
        """Count a crossing if there is one, and return the argument."""
        if is_crossed:
            self.crossings += 1
        return is_crossed


class Constant(Threshold):
    """A threshold that only tests change. It is an object, because mypyc inlines plain numbers."""

    __slots__ = ("value",)

    def __init__(self, name: str, value: int, small_values: tuple[int, ...]) -> None:
        super().__init__(name, small_values)
        self.value = value

    def is_reached_by(self, amount: int) -> bool:
        return amount >= self.value and self.note()

    def is_exceeded_by(self, amount: int) -> bool:
        return amount > self.value and self.note()


# Storage.

# The memtable is flushed to the engine.
FLUSH_BYTES: Final = Threshold("flush_bytes", ())
# The write buffer refuses writes.
OVERLAY_BYTES_MAX: Final = Threshold("overlay_bytes_max", ())
# A flush commits this many records to the engine at a time.
FLUSH_CHUNK_RECORDS: Final = Constant("flush_chunk_records", 1024, (2, 5))
# The write buffer remembers the keys of this many damaged records, and only counts the others.
QUARANTINE_MAX: Final = Constant("quarantine_max", 4096, (1, 2))
# Reads are checked against the Merkle tree until this many rows a second have been read for that.
CHECKED_ROWS_PER_SECOND: Final = Constant("checked_rows_per_second", 4_000, (0,))
# A Merkle leaf is read again for such a check only if it has at most this many rows and KiB. One
# event loop iteration reads at most half as many leaves.
CHECKED_LEAF_ROWS: Final = Constant("checked_leaf_rows", 16, (2,))
# Flushed segments of the write-ahead log are kept for continuous backups up to this size. A value
# below the size of a segment would leave a gap after every flush.
RETAINED_WAL_BYTES: Final = Constant("retained_wal_bytes", 1 << 30, (20_000,))
# The number of ring positions that are tracked individually, for all tables together. Each takes
# about 12 bytes of memory, and 4 bytes in the stored summary. Larger tables get a bitmap.
POSITIONS_MAX: Final = Constant("positions_max", 1 << 20, (0, 4))
# Scans remember a range of this many dead records. Fewer are cheaper to read than to track.
DEAD_RANGE_RECORDS: Final = Constant("dead_range_records", 16, (1,))
# Beyond this many such ranges in a table, the least recently used half is discarded.
DEAD_RANGES_MAX: Final = Constant("dead_ranges_max", 1024, (0, 2))

# Requests and connections.

# A node refuses requests.
REQUESTS_IN_FLIGHT_MAX: Final = Threshold("requests_in_flight_max", ())
# A node refuses puts, because it could not recognize their retries.
REMEMBERED_PUTS_MAX: Final = Threshold("remembered_puts_max", (20,))
# Finished puts are archived if more puts or more clients than this are objects.
LIVE_PUTS_MAX: Final = Constant("live_puts_max", 1024, (0, 2))
# A connection that was opened on demand is closed after this time without a message.
IDLE_PEER_US: Final = Constant("idle_peer_us", 60_000_000, (2_000_000,))
# Further messages are dropped while such a connection is being opened.
QUEUED_MESSAGES_MAX: Final = Constant("queued_messages_max", 64, (1, 2))
# A peer that is more topologies behind gets the whole topology instead of a diff.
DIFF_BASES_MAX: Final = Constant("diff_bases_max", 16, (1,))
# The partitions of a dead member move to other nodes.
REPLACE_AFTER_S: Final = Threshold("replace_after_s", ())
# A dead member is removed.
FORGET_AFTER_S: Final = Threshold("forget_after_s", ())
# A node forgets the puts of an idle client.
RETRY_WINDOW_MS: Final = Threshold("retry_window_ms", ())

# Hints and anti-entropy.

# Hints are evicted as they approach this limit or ``hint_bytes_per_peer_max``.
HINT_BYTES_MAX: Final = Threshold("hint_bytes_max", ())
# The number of hints that one round of eviction examines.
EVICTED_HINTS_MAX: Final = Constant("evicted_hints_max", 64, (1,))
# A node stops listing the keys that an unavailable peer misses. A large store lists more.
MISSED_KEYS_MAX: Final = Constant("missed_keys_max", 1_000_000, (0, 3, 10))
# A query counts as a bulk transfer if the peer sends at least this many records in response.
BULK_RECORDS_MIN: Final = Constant("bulk_records_min", 64, (1, 3))
# A restore sends this many records of a partition as a run. Fewer are cheaper to send as puts.
RESTORE_RUN_RECORDS: Final = Constant("restore_run_records", 24, (2,))
# A node sends about this many bytes of records for one query, which bounds both nodes' memory.
REPAIR_BYTES_MAX: Final = Constant("repair_bytes_max", 4 << 20, (1, 2_000))
# A Merkle leaf that keeps changing during a comparison is skipped until the next comparison. After
# being skipped this many times, the leaf is compared key by key anyway.
BUSY_ROUNDS_MAX: Final = Constant("busy_rounds_max", 6, (0, 1))

# Deletes and expiry.

# The contents of an expired value are kept this long before they may be discarded to save space.
# The clocks of two regions must differ by less than this.
EXPIRED_DATA_GRACE_US: Final = Constant("expired_data_grace_us", 3_600_000_000, (0,))
# Due records wait while their handler has this many unfinished calls.
RUNNING_DUE_CALLS_MAX: Final = Constant("running_due_calls_max", 16, (1,))
# The number of keys in one round of tombstone removal. The limit is low because each node reads all
# keys of a round in one event loop iteration.
REAP_KEYS_MAX: Final = Constant("reap_keys_max", 64, (1, 2))
# The number of such rounds that a node coordinates at the same time.
REAP_ROUNDS_MAX: Final = Constant("reap_rounds_max", 16, (2,))

# Raft logs and stored changes.

# A larger Raft log is compacted, even if an unavailable replica has not received its entries.
RAFT_LOG_BYTES: Final = Constant("raft_log_bytes", 16 << 20, (1, 2_000, 20_000))
# The put ids of entries that are compacted early are stored and copied in batches of this size.
PUT_IDS_PER_ROW: Final = Constant("put_ids_per_row", 4096, (1, 4))
# The applied index is saved whenever this many entries have been applied. After a restart, the
# entries since the last save are applied again, which is harmless.
SAVE_AFTER_ENTRIES: Final = Constant("save_after_entries", 256, (1, 4))
# The number of tables whose last change a log remembers.
TRACKED_TABLES_MAX: Final = Constant("tracked_tables_max", 128, (0, 1))
# No further entry is added to an AppendEntries request of this size.
APPEND_BYTES_MAX: Final = Constant("append_bytes_max", 64 << 10, (1, 1_000))
# The total size of the compacted entries that a node keeps for change feeds and streams.
RETAINED_CHANGES_BYTES: Final = Constant("retained_changes_bytes", 1 << 30, ())
# The age at which these entries are discarded.
RETENTION_US: Final = Constant("retention_us", 86_400_000_000, (5_000_000,))
# Beyond this many tables without stored changes, a log merges their expired horizons into one.
HORIZONS_MAX: Final = Constant("horizons_max", 256, (1,))
# The number of horizons that a log keeps for tables whose changes nobody can read.
UNREAD_HORIZONS_MAX: Final = Constant("unread_horizons_max", 16, (1,))
# A page of the stored changes that are copied to a new replica ends after this many entries.
HISTORY_PAGE_ENTRIES: Final = Constant("history_page_entries", 256, (1, 3))
# The same limit in bytes.
HISTORY_PAGE_BYTES: Final = Constant("history_page_bytes", 64 << 10, (1, 1_000))
# The approximate size of the changes in one response to a consumer.
CHANGES_PAGE_BYTES: Final = Constant("changes_page_bytes", 256 << 10, (1, 1_000))
# A node stops noting the changed keys of a partition for ``follow()``, and scans it instead.
CONSUMER_NOTES_MAX: Final = Threshold("consumer_notes_max", (1, 2))

# Scans, listings and backups.

# A replica of an atomic table ends its response to a batch of reads beyond this size.
REPLICA_READ_BYTES: Final = Constant("replica_read_bytes", 384 << 10, (1, 500))
# A list of a table's nonempty partitions ends at this length. This limits the cost of a query for a
# large table, of which the scan might read only one page.
OCCUPIED_MAX: Final = Constant("occupied_max", 128, (1, 2))
# A page of a range read ends beyond this size.
RANGE_PAGE_BYTES: Final = Constant("range_page_bytes", 1 << 20, (1,))
# A page of listed keys ends beyond this size.
KEY_PAGE_BYTES: Final = Constant("key_page_bytes", 256 << 10, (1, 100))
# A page of listed records ends at this size.
RECORD_PAGE_BYTES: Final = Constant("record_page_bytes", 512 << 10, (100, 1_000))
# A listing leaves it to the client to get a larger record.
LISTED_RECORD_BYTES: Final = Constant("listed_record_bytes", 64 << 10, (200,))
# A page of a backup ends after this many records.
BACKUP_PAGE_ROWS: Final = Constant("backup_page_rows", 2_000, (1, 3))
# A page of the write-ahead log is larger only if it consists of a single frame.
WAL_PAGE_BYTES: Final = Constant("wal_page_bytes", 256 << 10, (2_000,))

# The DynamoDB API.

# A page of a Query or Scan ends at this size.
ITEM_PAGE_BYTES: Final = Constant("item_page_bytes", 1 << 20, (1, 200))
# Such a page also ends after this many index entries without an item, or as much work on
# tombstones.
SKIPPED_MAX: Final = Constant("skipped_max", 16_384, (1,))
# At least one in this many stored pages of a stream's order records the position in every Raft log.
CHECKPOINT_EVERY: Final = Constant("checkpoint_every", 16, (2,))
# A transaction that is still undecided after this time is aborted. The value allows for clock skew.
TRANSACTION_TIMEOUT_US: Final = Constant("transaction_timeout_us", 20_000_000, (300_000, 2_000_000))
# A backfill gathers this many items of several partitions, so that they share their round trips and
# syncs.
BACKFILL_ITEMS: Final = Constant("backfill_items", 256, (1,))

# Recovery.

# The summary of the records is amended after this many writes. A start after a crash reads at most
# as many records.
AMENDMENT_WRITES: Final = Constant("amendment_writes", 1024, (3, 20))

CONSTANTS: Final = {name: one for name, one in THRESHOLDS.items() if isinstance(one, Constant)}


@contextmanager
def lowered(values: Mapping[str, int]) -> Iterator[None]:
    """Change some constants, by name, for the duration of a block."""
    before = {name: CONSTANTS[name].value for name in values}
    try:
        for name, value in values.items():
            CONSTANTS[name].value = value
        yield
    finally:
        for name, value in before.items():
            CONSTANTS[name].value = value


def crossings() -> Counter[str]:
    """Return how often this process has crossed each threshold."""
    return Counter({name: one.crossings for name, one in THRESHOLDS.items()})
