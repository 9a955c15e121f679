"""Makes leaders refuse DynamoDB writes that are based on an outdated table description.

A node prepares a write from its cached description, which may lack a new index or time to live.
Each write therefore carries the *version* of that description, which is the record index of the
description in the catalog table. A *fence* is the lowest version that one partition accepts for one
table. ``dynamodb/operations/store/fences.py`` raises the fences before a backfill.

Normally, every node stores the fence once for all its partitions (``node_fences.py``). If a node
does not respond, each partition gets its own fence instead.

Such a fence is an ordinary record of the catalog table, with a key that falls into the partition.
It is thus ordered with the writes in the partition's Raft log, and survives elections, restarts and
moves like any other record.

A write with the version 0 is not checked. The fences of partitions have format 1:

- Key: ``fence N``, where ``N`` is the lowest decimal number, from 0, with which the key falls into
  the partition.
- Sort key: The id (8 bytes) of the native table that stores the items.
- Value: The version, as a decimal number.

They remain until the table is deleted. A restore skips them.
"""

from typing import Final

from kvorum.errors import BAD_CONTEXT, OVERLOADED
from kvorum.features.atomic.mutations import is_alive
from kvorum.features.atomic.node_fences import NodeFences
from kvorum.features.atomic.raft.leader import RaftLeader
from kvorum.model.dynamodb_names import CATALOG_TABLE
from kvorum.model.records.record import HEAD_BYTES, Value
from kvorum.model.records.stored_record import record_of
from kvorum.protocol.core import Core
from kvorum.protocol.replicas.version_writer import NotWritten
from kvorum.wire.client_frames import PutRequest

FENCE_PREFIX: Final = b"fence "
# The name of an internal failure that is never sent to clients.
OUTDATED: Final = "DescriptionOutdated"


class _CachedFences:
    """The fences that one leader has read in its term, by table id."""

    __slots__ = ("leader", "versions")

    def __init__(self, leader: RaftLeader) -> None:
        self.leader = leader
        self.versions: dict[bytes, int] = {}


class DescriptionFences:
    """Locates fences, and enforces those of the partitions that this node leads."""

    __slots__ = (
        "_cached",
        "_catalog_id",
        "_core",
        "_keys_tried",
        "_node_versions",
        "_partition_keys",
        "of_node",
    )

    def __init__(self, core: Core) -> None:
        self._core = core
        # The cached fences of each partition.
        self._cached: dict[int, _CachedFences] = {}
        self._catalog_id = b""  # The table for which ``_partition_keys`` is valid.
        self._partition_keys: dict[int, bytes] = {}
        self._keys_tried = 0
        self.of_node = NodeFences(core)
        self._node_versions: dict[bytes, int] = self.of_node.versions

    def partition_key(self, catalog_id: bytes, partition: int) -> bytes:
        """Return the partition key of a partition's fences. The sort key is a table's id."""
        if catalog_id != self._catalog_id:
            self._catalog_id, self._keys_tried = catalog_id, 0
            self._partition_keys.clear()
        core = self._core
        while partition not in self._partition_keys:
            key = FENCE_PREFIX + str(self._keys_tried).encode()
            self._keys_tried += 1
            engine_key = core.requests.locator.engine_key(catalog_id, key, b"")
            self._partition_keys.setdefault(core.ring.partition_of_engine_key(engine_key), key)
        return self._partition_keys[partition]

    def check(self, put: PutRequest, leader: RaftLeader) -> None:
        """Examine a call of a leader function before it is appended. Raises ``NotWritten``."""
        partition, version = leader.log.partition, put.description_version
        if not version:
            if put.partition_key.startswith(FENCE_PREFIX):
                self._cached.pop(partition, None)
            return
        cached = self._cached.get(partition)
        if cached is None or cached.leader is not leader:
            cached = _CachedFences(leader)
            self._cached[partition] = cached
        table_id = put.table_id
        fence = cached.versions.get(table_id)
        if fence is None:
            fence = self._read(table_id, leader)
            cached.versions[table_id] = fence
        fence = max(fence, self._node_versions.get(table_id, 0))
        if version < fence:
            raise NotWritten(BAD_CONTEXT, f'["{OUTDATED}","",{{"Version":{fence}}}]')

    def _read(self, table_id: bytes, leader: RaftLeader) -> int:
        core = self._core
        catalog = core.registry.by_name(CATALOG_TABLE)
        if catalog is None:
            raise NotWritten(OVERLOADED, "the leader has not received all tables yet; try again")
        partition_key = self.partition_key(catalog.id, leader.log.partition)
        key = core.requests.locator.engine_key(catalog.id, partition_key, table_id)
        stored = leader.unapplied_records.get(key) or core.records.get(key)
        if stored is None:
            return 0
        if not stored or leader.groups.replaced_records.is_in_doubt(leader.log.partition, key):
            raise NotWritten(
                OVERLOADED,
                "the table's version is damaged on the leader and is being repaired; try again",
            )
        record = record_of(stored)
        return int(Value(record[HEAD_BYTES:]).data.decode()) if is_alive(record) else 0
