"""All keys and key prefixes that a node stores, and the formats of their values.

A storage engine is a single ordered map. The first byte of a key is its *space*. Space 0 holds the
node's own state under named keys. Keys that start with two zero bytes belong to the storage layer,
and the protocol never sees them. The formats of the other spaces are described in
docs/reference/storage.md.

Integers are little-endian unless marked BE. Member ids and partition numbers in keys are u16 BE. In
a bitmap, partition p is bit p mod 8 of byte p / 8. A reap generation is a u64 (see
``protocol/replicas/reap_generations.py``).
"""

from typing import Final

# Key spaces. The keys of the node's own state, which are listed below, begin with a zero byte.
SPACE_RECORDS: Final = b"\x01"
SPACE_HINTS: Final = b"\x02"
BEYOND_HINTS: Final = b"\x03"  # The first key after all hints.
# Records and hints that were set aside because their replica missed a tombstone removal. The
# original key follows this prefix.
SPACE_ASIDE: Final = b"\x04"
# Raft log entries, keyed by partition (2 bytes) and log index (8 bytes).
SPACE_LOG: Final = b"\x05"
SPACE_DUE: Final = b"\x06"  # The rows of ``protocol/replicas/due_index.py``.
BEYOND_DUE: Final = b"\x07"
# The records in an engine. Only the storage layer sees these keys (``storage/layout.py``).
SPACE_BY_TABLE: Final = b"\x07"
BEYOND_BY_TABLE: Final = b"\x08"
SPACE_MISSED: Final = b"\x08"  # The rows of ``protocol/anti_entropy/missed_writes.py``.
BEYOND_MISSED: Final = b"\x09"

# Keys of the storage layer. The first holds the id of the data directory (8 bytes), and the node's
# start count (u64) when the engine was last opened.
KEY_ENGINE: Final = b"\0\0engine"
# The value is the node's start count and a write-ahead log position (u64 each). All writes up to
# that position have been flushed to the engine.
KEY_FLUSHED: Final = b"\0\0moved"
# The header of the summary of all records, and the prefix of its blocks (``storage/summary.py``).
KEY_SUMMARY: Final = b"\0\0summary"
# The latest amendment to that summary. It is read only from the write-ahead log.
KEY_AMENDMENT: Final = b"\0\0amendment"
# The position of a copy from another engine (``storage/migrations/engine_copy.py``).
KEY_CONVERSION: Final = b"\0\0conversion"
# Present if damage has left rows in the ring layout (``storage/migrations/table_layout.py``).
KEY_STRANDED: Final = b"\0\0stranded"

# Keys of the protocol. ``KEY_*`` are single keys, and ``SPACE_*`` are prefixes that are followed by
# a number or an id.
# The number of records that were set aside because their replica was stale (u64 BE).
KEY_ASIDE: Final = b"\x00aside"
# The end time of the last backup, and the interval between backups (seconds, u64 each).
KEY_BACKUP: Final = b"\x00backup"
# This key is set if an incomplete backup was made after the last complete one. The value is the
# incomplete backup's end time and the regions that it lacks (msgpack).
KEY_BACKUP_INCOMPLETE: Final = b"\x00backup-incomplete"
# The last ``RestorablePeriod`` that a continuous backup has reported (msgpack).
KEY_BACKUP_RESTORABLE: Final = b"\x00backup-restorable"
# The ``History`` of ``storage/compaction.py``, with a u8 for the level and a u64 for each size.
KEY_COMPACTION: Final = b"\x00compaction"
# A bitmap of the partitions of which this store has, at some time, held a complete copy.
KEY_COMPLETE: Final = b"\x00complete"
# This key is never stored. A node deletes it to find out whether its disk hangs.
KEY_DISK_PROBE: Final = b"\x00disk-probe"
# The lost Merkle leaves (u16 BE each, ``protocol/replicas/lost_leaves.py``). This key is also the
# prefix for the hashes of their keys whose records have been removed since.
KEY_DOUBTS: Final = b"\x00doubt"
BEYOND_DOUBTS: Final = b"\x00doubu"
# The format of the due index (u8), and the nonce of the last start in which it was complete.
KEY_DUE: Final = b"\x00due"
# The epoch to which the stored partition state refers (u64). The default is 1.
KEY_EPOCH: Final = b"\x00epoch"
# The id, host, port and zone of each member, as listed in the topology file with which the node was
# last started (msgpack).
KEY_FILE: Final = b"\x00file"
# The topology that declared this node's region lost. The node refuses requests while this key
# exists.
KEY_FENCED_BY: Final = b"\x00given"
KEY_LEASE: Final = b"\x00lease"  # The highest timestamp that the hybrid clock may issue (u64 BE).
# A bitmap of the partitions that have lost records to damage, and have not caught up since. The key
# is absent if there are none.
KEY_LOST: Final = b"\x00lost"
# These two keys are never stored. They mark notes in the write-ahead log
# (``storage/wal_records.py``) about reaped data and about skipped Raft entries.
KEY_NOTE_REAPED: Final = b"\x00note-reaped"
KEY_NOTE_SKIPPED: Final = b"\x00note-skipped"
# The sizes of the engine and of its records when disk space was shortest (u64 each).
KEY_PEAK: Final = b"\x00peak"
# The highest revision of the protocol with which the store has been opened (u8). Releases before
# 0.9.0 did not store it (``protocol/tables/upgrade.py``).
KEY_REVISION: Final = b"\x00revision"
# The ``RollbackState`` (msgpack), which has the rollbacks of this disk that the node has found.
KEY_ROLLBACK: Final = b"\x00rollback"
KEY_SCRUB: Final = b"\x00scrub"  # The Merkle leaf at which the scrub continues (u32).
# The members that may have the last replica of a write, as a msgpack map from the member id to the
# cause, such as the name of a node that has lost data (``features/rebalancing/disk_losses.py``).
KEY_SURVIVORS: Final = b"\x00survivors"
KEY_TOPOLOGY: Final = b"\x00topology"  # The most recently applied topology document.
# A bitmap of the partitions whose reap generation this node has yet to learn from the other
# replicas.
KEY_UNADOPTED: Final = b"\x00unadopted"
# This node's Paxos ``AcceptorState`` for the next topology (msgpack).
KEY_VOTE: Final = b"\x00vote"
# For each table id: the lowest version of its DynamoDB description that writes must have (u64).
SPACE_FENCES: Final = b"\x00fence"
# For each partition: its current reap generation, and the last generation in which records were
# removed. Both default to 0.
SPACE_GENERATIONS: Final = b"\x00gen"
# For each member: the last ``DiskMark`` that it has sent (msgpack).
SPACE_MARKS: Final = b"\x00mark"
# For each partition: the put ids of recent log entries that have been compacted
# (``features/atomic/raft/saved_put_ids.py``).
SPACE_PUT_IDS: Final = b"\x00puts"
# For each partition: the last reap generation that was raised on this node (u64 BE).
SPACE_RAISED: Final = b"\x00raised"
# For each partition: the persistent state of this node's ``RaftLog``.
SPACE_RAFT_STATE: Final = b"\x00seat"
# For each member: a msgpack list that ends with the three values that identify its last known start
# (store id, start count and nonce).
SPACE_STARTS: Final = b"\x00start"
# For each dropped table id: the byte 01, which is written when all records of the table have been
# removed.
SPACE_SWEPT: Final = b"\x00swept"
SPACE_TABLES: Final = b"\x00table"  # For each table id: its ``TableSettings`` (msgpack).
# Users, access rights and rate limits, each as an ``AclRegister`` (msgpack, see ``users.py``). The
# key continues with a user name, a zero byte and a table name. An entry with an empty table name
# describes the user, and any other entry describes a right. For the rate limits of a table, the
# user name is "@" followed by the table id. Users' secret keys are never stored.
SPACE_USERS: Final = b"\x00user"
