"""Messages with which a client takes or restores a backup, by transferring complete records.

A partition is divided into Merkle tree leaves (``model/merkle.py``). Their hashes tell the client
which records it needs to fetch, and whether the records that it has fetched form a consistent
snapshot.
"""

from typing import Final

import msgspec

from kvorum.model.tables import TableSettings
from kvorum.model.users import AclRegister
from kvorum.wire.messages import Message, RestorablePeriod
from kvorum.wire.messages.base import ChangeRequest, ClientAnswer, ReadRequest

# The limits of one ``RestoreQuery``: the number of rows, and the total size of their fields. A node
# stores all rows in one step, and serves no other request in the meantime.
RUN_ROWS_MAX: Final = 128
RUN_BYTES_MAX: Final = 48 << 10
# The purposes of a ``HashesQuery``.
RESTORE: Final = "restore"
UNDO: Final = "undo"


class HashesQuery(ReadRequest, tag=94):
    """Client to node: requests the leaf hashes of some partitions.

    The response is ``HashesAnswer``. At the end of a backup, the client sends every node a final
    query without partitions, to report that the backup has ended.
    """

    request: int
    partitions: list[int]
    ended: int = 0  # The Unix time in seconds at which the backup ended.
    # The number of seconds until the next backup, or 0 to leave the interval unchanged.
    every: int = 0
    # The Unix time at which an incomplete backup ended. It is sent in place of ``ended``, which
    # dates only complete backups.
    incomplete_ended: int = 0
    missing_regions: list[str] = []  # The regions whose writes the incomplete backup may lack.
    # A random id of the running backup. With an id, former owners report their hashes too, and the
    # node applies the Raft entries that it has when it first sees the id.
    backup: bytes = b""
    wants_catalog: bool = False
    # A continuous backup reports this to every node after it has saved a log file.
    restorable: RestorablePeriod | None = None
    accepts_compressed: bool = False
    # For the audit log: the command that sends this query if it is not a backup, ``RESTORE`` or
    # ``UNDO``, and the tables that it is about to write, each with its name in the backup.
    purpose: str = ""
    tables: dict[str, str] = {}
    # With ``restorable``: how long the backup keeps its data, or 0 if it removes nothing.
    keep_seconds: int = 0

    has_large_response = True


class RestorableNews(Message, tag=224):
    """Member to member: passes on the report of a continuous backup. There is no response."""

    period: RestorablePeriod


class NodeCatalog(msgspec.Struct, array_like=True):
    """The tables that one node knows."""

    tables: list[TableSettings]  # Including dropped and internal tables.
    limits: list[AclRegister]  # The rate limits of these tables.
    stored: list[bytes]  # The ids of the tables, known or not, of which the node has records.


class HashesAnswer(ClientAnswer, tag=95):
    """The response to ``HashesQuery``, with the node's current hashes."""

    tables_path = ("catalog", "tables")

    request: int
    partitions: list[int]  # The requested partitions whose hashes the node knows.
    hashes: bytes  # The hash of each leaf of these partitions, as eight little-endian bytes.
    # Those of the listed partitions in which the node might lack acknowledged writes.
    behind: list[int]
    wall: int = 0  # The node's clock in microseconds since 1970.
    # The remaining fields are set only if the query has the id of a backup.
    epoch: int = 0  # The version of the node's topology.
    # Whether writes from before the backup may still be only in the node's Raft logs.
    is_draining: bool = False
    damaged: list[int] = []  # The partitions in which the node knows of a damaged record.
    # The requested partitions of which the node may have hints, and those of which it has none. A
    # partition that the node does not serve at the moment is in neither list.
    with_hints: list[int] = []
    without_hints: list[int] = []
    catalog: NodeCatalog | None = None
    is_compressed: bool = False  # Whether ``hashes`` is compressed with zlib.
    # If nodes share machines: ``DiskProgress.has_no_older_writes`` of this node and its peers.
    has_no_older_writes: dict[int, bool] = {}
    # Those of ``behind`` in which the node has all writes that it has synced, and therefore all
    # writes to atomic tables that it has acknowledged.
    restarted: list[int] = []
    awaited: list[int] = []  # The unreachable members that its catching up needs.
    nonce: bytes = b""  # Changes with each start of the node.


class CopyQuery(ReadRequest, tag=96):
    """Client to node: requests the records in some leaves.

    The response is ``CopyAnswer``. The node serves the request as background work.
    """

    request: int
    leaves: list[int]  # The Merkle tree leaves to read, in ascending order.
    # The engine key at which to resume, or empty to start at the beginning of the first leaf.
    start: bytes = b""
    hints: bool = False  # Read the records inside hints, and return them under their record keys.

    has_large_response = True


class CopyAnswer(ClientAnswer, tag=97):
    """The response to ``CopyQuery``, with one page of records."""

    request: int
    # Pairs of engine key and stored record, in the form that nodes send to each other.
    rows: list[tuple[bytes, bytes]]
    next: bytes  # The start of the next page, or empty if this is the last page.
    # The partitions of which the page may lack records, because of damage or a recent crash.
    unreliable: list[int] = []


class RestoreQuery(ChangeRequest, tag=98):
    """Client to owner: merges whole records of one partition into a table, on all owners.

    The response is ``RestoreAnswer``. Send it only to nodes that announce it in ``Welcome``. It can
    have up to 128 rows, with 48 KiB in all. It needs the admin right for the table, and counts as
    one request for rate limits.
    """

    request: int
    table_id: bytes
    rows: list[tuple[bytes, bytes, bytes]]  # Partition key, sort key and record, in any order.

    is_audited = False


class RestoreAnswer(ClientAnswer, tag=99):
    """The response to ``RestoreQuery``."""

    request: int
    # True if all owners have the records, on disk unless the table's durability is ``none``.
    # Otherwise any of the records may have been stored, and the client must send each as a put.
    stored: bool


BackupQuery = HashesQuery | CopyQuery
