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

# Key spaces.
SPACE_META: Final = b"\x00"  # The node's own state, under the keys below.
SPACE_RECORDS: Final = b"\x01"
SPACE_HINTS: Final = b"\x02"
BEYOND_HINTS: Final = b"\x03"  # The first key after all hints.
# Stale records and hints that were set aside. Their original key follows this prefix.
SPACE_ASIDE: Final = b"\x04"
# Raft log entries, keyed by partition (2 bytes) and log index (8 bytes).
SPACE_LOG: Final = b"\x05"

# Keys of the storage layer.
# The data id (8 bytes), and the start count (u64) at which the engine was last opened.
KEY_ENGINE: Final = b"\0\0engine"
# A start count and a write-ahead log position (u64 each). All writes up to that position have been
# flushed to the engine.
KEY_FLUSHED: Final = b"\0\0moved"

# Keys of the protocol. ``KEY_*`` are single keys, and ``SPACE_*`` are prefixes that are followed by
# a number or an id.
KEY_ASIDE: Final = b"\x00aside"  # The number of stale records that were set aside (u64 BE).
# The end time of the last backup, and the interval between backups (seconds, u64 each).
KEY_BACKUP: Final = b"\x00backup"
# The end time of a later, incomplete backup, and the regions that it lacks (msgpack).
KEY_BACKUP_INCOMPLETE: Final = b"\x00backup-incomplete"
# A bitmap of the partitions that this store has held completely at some time.
KEY_COMPLETE: Final = b"\x00complete"
# The topology epoch to which the stored partition state refers (u64). The default is 1.
KEY_EPOCH: Final = b"\x00epoch"
# The id, host, port and zone of each member in the topology file of the last start (msgpack).
KEY_FILE: Final = b"\x00file"
# The topology that declared this node's region lost. The node is fenced while this key exists.
KEY_FENCED_BY: Final = b"\x00given"
KEY_LEASE: Final = b"\x00lease"  # The highest timestamp that the hybrid clock may issue (u64 BE).
KEY_TOPOLOGY: Final = b"\x00topology"  # The most recently applied topology document.
# A bitmap of the partitions that have not adopted a reap generation yet.
KEY_UNADOPTED: Final = b"\x00unadopted"
# This node's Paxos ``AcceptorState`` for the next topology (msgpack).
KEY_VOTE: Final = b"\x00vote"
# For each partition: its current reap generation, and the last generation that removed records.
# Both default to 0.
SPACE_GENERATIONS: Final = b"\x00gen"
# For each partition: the last reap generation that was raised on this node (u64 BE).
SPACE_RAISED: Final = b"\x00raised"
# For each partition: the persistent state of this node's ``RaftLog``.
SPACE_RAFT_STATE: Final = b"\x00seat"
# For each member: a msgpack list that ends with the store id, start count and nonce of its last
# known start.
SPACE_STARTS: Final = b"\x00start"
# For each dropped table id: the byte 01, once all records of the table have been removed.
SPACE_SWEPT: Final = b"\x00swept"
SPACE_TABLES: Final = b"\x00table"  # For each table id: its ``TableSettings`` (msgpack).
# For each user name, followed by a zero byte and a table: an ``AclRegister`` (msgpack, see
# ``users.py``). Without a table, the value describes the user, and otherwise a right. The limits of
# a table use "@" and the table id as the user name. Users' secret keys are never stored.
SPACE_USERS: Final = b"\x00user"
