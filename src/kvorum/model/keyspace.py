"""The names of all stored keys, and what stands under them.

An engine is one ordered map. The first byte of a key is its *space*; within space 0 the node keeps
its own state under names. Names with two zero bytes belong to the storage itself; the protocol
never sees them. The other formats are described in docs/reference/storage.md.

Integers are little-endian but where BE is said. Members and partitions in keys are u16 BE. In a bit
map partition p is bit p mod 8 of byte p / 8. A generation is a u64 (``protocol/replicas/reap_generations.py``).
"""

from typing import Final

# Spaces.
SPACE_META: Final = b"\x00"  # the node's own state, under the names below
SPACE_RECORDS: Final = b"\x01"
SPACE_HINTS: Final = b"\x02"
BEYOND_HINTS: Final = b"\x03"  # the first key after all hints
SPACE_ASIDE: Final = b"\x04"  # stale copies: prefix of the key that the record or hint had
SPACE_LOG: Final = b"\x05"  # change logs: partition (2 bytes) and number (8) of each row

# Of the storage.
KEY_ENGINE: Final = b"\0\0engine"  # data id (8 bytes), start count (u64) of the last opening
# Start count, log position (u64 each): the engine has everything that was logged up to there.
KEY_MOVED: Final = b"\0\0moved"

# Of the protocol: single keys, and prefixes that a number or an id follows.
KEY_ASIDE: Final = b"\x00aside"  # u64 BE: the number of stale copies
KEY_BACKUP: Final = b"\x00backup"  # when the last backup ended, and how often there is one; s, u64
# When a later, incomplete backup ended, and the regions that it lacks; msgpack.
KEY_BACKUP_INCOMPLETE: Final = b"\x00backup-incomplete"
KEY_COMPLETE: Final = b"\x00complete"  # bit map: partitions that this store has once held in full
KEY_EPOCH: Final = b"\x00epoch"  # u64: topology epoch of the notes on partitions; absent: 1
# msgpack: id, then host, port and zone of each member in the topology file of the last start.
KEY_FILE: Final = b"\x00file"
KEY_GIVEN_UP: Final = b"\x00given"  # the topology that gave up this node's region; it stands still
KEY_LEASE: Final = b"\x00lease"  # u64 BE: the highest time that the hybrid clock may issue
KEY_TOPOLOGY: Final = b"\x00topology"  # the newest document put in force
KEY_UNADOPTED: Final = b"\x00unadopted"  # bit map: partitions that have yet to adopt a generation
KEY_VOTE: Final = b"\x00vote"  # msgpack: this node's ``AcceptorState`` on the next topology
# By partition: the last generation here, and the last one that dropped something; absent: 0.
SPACE_GENERATIONS: Final = b"\x00gen"
SPACE_RAISED: Final = b"\x00raised"  # by partition: u64 BE, the last generation raised here
SPACE_SEATS: Final = b"\x00seat"  # by partition: this node's ``RaftLog`` in its change log
# By member: msgpack, a list that ends with the last start seen: store id, start count, nonce.
SPACE_STARTS: Final = b"\x00start"
SPACE_SWEPT: Final = b"\x00swept"  # by table id: 01, no record of this dropped table is left
SPACE_TABLES: Final = b"\x00table"  # by table id: msgpack, ``TableSettings``
# By user, 0 and table: msgpack, ``Register`` (``users.py``). It is a user if there is no table, a
# right, or under @ and the table's id a limit; never a key.
SPACE_USERS: Final = b"\x00user"
