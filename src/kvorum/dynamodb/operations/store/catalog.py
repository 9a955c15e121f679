"""The catalog of DynamoDB tables.

The items of each DynamoDB table are stored in an atomic kvorum table, called its *storage table*.
The name of the storage table includes part of the DynamoDB table's id, so a table that is deleted
and created again never sees the old items.

Table descriptions are stored in the atomic table ``dynamodb``, called the *catalog table*. They all
have the same partition key, and the table name is the sort key.

A node caches a description for a second. If it then cannot read the catalog, it continues with the
newest description that any reachable node has seen (``features/atomic/last_descriptions.py``), and
tries to confirm that one in the background. No guarantee depends on the age of a description:

- Leaders refuse a write that does not know of an index or a time to live whose backfill has begun
  (``features/atomic/description_fences.py``).
- Deleting a table or an index drops its storage table, which an unconfirmed description never
  creates again. ``tables/deleted_tables.py`` covers the reuse of a deleted table's name.
- A stream is a range of the Raft logs, so it includes the writes of nodes that do not know of it.
  Its readers consult the catalog before they deliver new records.
"""

from collections.abc import Callable, Collection, Sequence
from datetime import UTC, datetime
from functools import partial
from typing import Final

import msgspec

from kvorum.base.durations import DESCRIPTION_CACHE
from kvorum.dynamodb.operations.errors import RESOURCE_NOT_FOUND, Failure, invalid
from kvorum.dynamodb.operations.leader_functions import CHANGE_TABLE, TABLE_CHANGED
from kvorum.dynamodb.operations.node_call import NodeCall
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.schema.attribute_values import Item
from kvorum.dynamodb.operations.schema.key_encoding import KeyAttribute, KeySchema
from kvorum.dynamodb.operations.schema.request_validation import table_named
from kvorum.dynamodb.operations.store.index_maintenance import check_keys
from kvorum.dynamodb.operations.store.index_types import IndexKeys, VectorKeys
from kvorum.dynamodb.operations.store.lineage import (
    Lineage,
    lineage_of,
    may_have_lost_writes,
    may_have_lost_writes_since,
)
from kvorum.dynamodb.operations.store.log_reader import read_log_ends
from kvorum.dynamodb.operations.store.vector_entries import check_vector
from kvorum.features.atomic.feature import AtomicTables
from kvorum.model.records.causal_context import context_clock
from kvorum.model.tables import TableSettings
from kvorum.model.users import AccessLevel
from kvorum.protocol.node import Node
from kvorum.protocol.requests.range_chunks import end_of_key
from kvorum.wire.messages import TableAnswer, TableCreate, TableDrop, TableQuery
from kvorum.wire.scan_result import decode_scan_result

CATALOG: Final = "dynamodb"
DESCRIPTIONS_KEY: Final = b"tables"  # The partition key of all table descriptions.
# The name of the native table that stores a DynamoDB table's items includes at most this many
# characters of the DynamoDB table's name.
NAME_PREFIX_LENGTH: Final = 95
GIGABYTE: Final = 1 << 30
# Maximum number of attempts to update a description that other calls keep changing.
UPDATE_ATTEMPTS: Final = 8
# No Raft log ever grows by this many entries. If two log indexes are farther apart, the log must
# have been recreated, for example by a restore.
LOG_GROWTH_MAX: Final = 1 << 48


class VectorRecord(msgspec.Struct):
    """The stored settings that only a vector index has."""

    dimensions: int
    distance: str  # "COSINE", "DOT_PRODUCT" or "EUCLIDEAN"
    hash_key: str  # The name of the search schema's HASH attribute, or "" if there is none.
    shards: int  # See ``vector_entries.py``.


class IndexRecord(msgspec.Struct, omit_defaults=True):
    """The stored description of a secondary index or a vector index."""

    number: int  # Identifies the index within its table.
    name: str
    # For a vector index, the vector attribute followed by the attributes of the search schema. The
    # vector attribute has no type definition, so a release without vector indexes fails to open the
    # table, instead of writing items without their entries.
    keys: list[str]
    projection: str  # "ALL", "KEYS_ONLY" or "INCLUDE"
    attributes: list[str] = []  # The non-key attributes of an "INCLUDE" projection.
    is_global: bool = True
    read_units: int = 0
    write_units: int = 0
    # When the provisioned throughput was last increased, in seconds since 1970.
    raised: float = 0.0
    lowered: float = 0.0
    decreases: int = 0  # Number of throughput decreases on the day of the last decrease.
    on_demand: dict[str, int] = {}  # The OnDemandThroughput limits, if any are set.
    warm: dict[str, int] = {}  # The requested WarmThroughput, in units per second.
    created: float = 0.0  # When the index was added to an existing table, in seconds since 1970.
    # The position, in hex, up to which existing items have been added to the index (the backfill).
    # None if the index is complete.
    filled_to: str | None = None
    hashes: int = 1  # Number of leading attributes in ``keys`` that form the partition key.
    vector: VectorRecord | None = None

    @property
    def defined_keys(self) -> list[str]:
        """The attributes in ``keys`` that need an attribute definition."""
        return self.keys if self.vector is None else self.keys[1:]

    @property
    def filters(self) -> list[str]:
        """The inline filter attributes of a vector index."""
        vector = self.vector
        return [] if vector is None else [one for one in self.keys[1:] if one != vector.hash_key]

    @property
    def projected_count(self) -> int:
        """How many attributes count toward the table's limit on projected attributes."""
        return len(self.attributes) + (self.vector is not None) + len(self.filters)


class StreamRecord(msgspec.Struct, omit_defaults=True):
    """The stored description of a stream.

    A stream consists of the table's changes between a start index and an end index in each
    partition's Raft log.
    """

    created: float  # Creation time, in seconds since 1970.
    view: str  # "KEYS_ONLY", "NEW_IMAGE", "OLD_IMAGE" or "NEW_AND_OLD_IMAGES"
    starts: list[int]  # For each partition, the log index at which the stream starts.
    # When the stream was disabled, in seconds since 1970, or 0 while it is enabled.
    ended: float = 0.0
    ends: list[int] = []  # For each partition, the first log index after the end of the stream.
    # The id of the cluster whose Raft logs ``starts`` and ``ends`` refer to, in hex. Earlier
    # releases left it empty.
    cluster: str = ""
    # For each partition, the first Raft log index whose stream record has a sequence number in the
    # current format. Set only for a stream that an earlier release created.
    ordered: list[int] = []

    def belongs_to(self, cluster: str, ends: list[int]) -> bool:
        """Return whether the stream was recorded in this cluster, and not restored from a backup.

        ``cluster`` is this cluster's id, and ``ends`` are the end indexes of its Raft logs.
        """
        if self.cluster:
            return self.cluster == cluster
        return len(self.starts) == len(ends) and all(
            0 <= end - start < LOG_GROWTH_MAX for start, end in zip(self.starts, ends, strict=True)
        )

    @property
    def label(self) -> str:
        """The stream label, which distinguishes the streams of one table."""
        moment = datetime.fromtimestamp(self.created, UTC).replace(tzinfo=None)
        return moment.isoformat(timespec="milliseconds")


class TableRecord(msgspec.Struct, omit_defaults=True):
    """The stored description of a table."""

    name: str
    id: str  # A UUID.
    created: float  # Creation time, in seconds since 1970.
    definitions: dict[str, str]  # The type of each key attribute, by name.
    # The name of the partition key, followed by the name of the sort key if there is one.
    keys: list[str]
    billing: str = "PROVISIONED"
    read_units: int = 0
    write_units: int = 0
    # When the provisioned throughput was last increased, in seconds since 1970.
    raised: float = 0.0
    lowered: float = 0.0
    decreases: int = 0  # Number of throughput decreases on the day of the last decrease.
    on_demand: dict[str, int] = {}  # The OnDemandThroughput limits, if any are set.
    warm: dict[str, int] = {}  # The requested WarmThroughput, in units per second.
    # The ARN or id of the KMS key from the SSESpecification. The value has no effect, except that
    # it is reported back to clients.
    key_arn: str = ""
    is_protected: bool = False
    table_class: str = ""
    tags: dict[str, str] = {}
    expiry: str = ""  # The name of the time-to-live attribute, or "" if time to live is disabled.
    # When time to live was last enabled or disabled, in seconds since 1970.
    expiry_set: float = 0.0
    # The position, in hex, up to which existing items have been updated after a change of the
    # time-to-live setting. None if all items are up to date.
    expiry_filled_to: str | None = None
    indexes: list[IndexRecord] = []
    last_index: int = 0  # The highest index number ever assigned, so that numbers are not reused.
    # The table's streams, oldest first. Only the last can be enabled.
    streams: list[StreamRecord] = []
    # When the billing mode became PAY_PER_REQUEST, in seconds since 1970.
    on_demand_from: float = 0.0
    # The requested point-in-time recovery period. The value has no effect, except that it is
    # reported back to clients.
    recovery_days: int = 0
    recovery_declined: bool = False  # Whether a client has disabled point-in-time recovery.
    # Identifies the most recent restore or failover that this description has been adjusted for. A
    # later restore or failover means that the indexes may be incomplete. None if an earlier release
    # wrote the description.
    lineage: Lineage | None = None
    # Whether the pending pass that indexes existing items (the backfill) was caused by a restore or
    # a failover.
    is_repairing: bool = False
    # When to remove the orphaned index entries that a restore or failover may have left, in seconds
    # since 1970. 0 if no such cleanup is pending.
    cleanup_at: float = 0.0
    # The number of the index from which orphaned entries are being removed, or 0 while the cleanup
    # is still checking the table's items.
    cleanup_index: int = 0
    # How far the removal of orphaned index entries has got: a position, in hex, in the table's
    # items or in the index with the number ``cleanup_index``.
    cleanup_position: str = ""
    # The record index under which this description is stored, or 0 if that is not known. The
    # catalog does not store this field.
    version: int = 0

    @property
    def needs_backfill(self) -> bool:
        """Whether some items may still lack their index entries or expiry times."""
        is_indexing = any(index.filled_to is not None for index in self.indexes)
        return is_indexing or self.expiry_filled_to is not None

    @property
    def has_pending_work(self) -> bool:
        """Whether background work on the table's indexes or expiry times has yet to finish."""
        return self.needs_backfill or self.cleanup_at > 0

    @property
    def stored_in(self) -> str:
        """The name of the native table that stores the items."""
        return f"{CATALOG}.{self.name[:NAME_PREFIX_LENGTH]}.{self.id[-12:]}"

    def entries_in(self, index: IndexRecord) -> str:
        """Return the name of the native table that stores the entries of an index."""
        return f"{self.stored_in}.{index.number}"

    @property
    def schema(self) -> KeySchema:
        return self.schema_of(self.keys)

    def schema_of(self, keys: list[str], hashes: int = 1) -> KeySchema:
        """Return the key schema of the table or index that has these key attributes."""
        attributes = tuple([KeyAttribute(name, self.definitions[name]) for name in keys])
        return KeySchema(attributes[:hashes], attributes[hashes:])


class SecondaryIndex:
    """A secondary index or vector index of an open table."""

    def __init__(
        self, record: IndexRecord, table: TableRecord, table_id: bytes, gigabytes: int
    ) -> None:
        """``gigabytes`` is an upper bound on the size of the table."""
        self.id = table_id  # The id of the native table that stores the index entries.
        self.number = record.number
        self.name = record.name
        vector = None
        if (stored := record.vector) is None:
            self.schema = table.schema_of(record.keys, record.hashes)
        else:
            self.schema = table.schema_of([stored.hash_key] if stored.hash_key else [])
            filters = list(table.schema_of(record.filters).attributes)
            vector = VectorKeys(
                record.keys[0], stored.dimensions, stored.distance, filters, stored.shards
            )
        self.is_global = record.is_global
        self.is_filled = record.filled_to is None
        self.is_repairing = table.is_repairing and not self.is_filled
        # The names of the projected attributes, or None if all attributes are projected.
        self.attributes: dict[str, None] | None = None
        if record.projection != "ALL":
            self.attributes = dict.fromkeys([*table.keys, *record.keys, *record.attributes])
        attributes = None if self.attributes is None else list(self.attributes)
        # The definition of the index, as it is sent to the Raft leader with each write.
        self.keys = IndexKeys(
            self.number, self.name, self.schema, self.is_global, attributes, gigabytes, vector
        )


class DynamoTable:
    """An open DynamoDB table, with the information that operations on its items need."""

    def __init__(
        self, record: TableRecord, table_id: bytes, indexes: list[SecondaryIndex], read_at: int
    ) -> None:
        self.id = table_id  # The id of the native table that stores the items.
        self.record = record
        self.name = record.name
        self.schema = record.schema
        self.indexes = indexes
        self.index_keys = [index.keys for index in indexes]
        self.index_ids = {index.number: index.id for index in indexes}
        # How many of the latest puts through this node have created an item with index entries.
        self.inserts_in_a_row = 0
        self.expiry = record.expiry
        self.streams = record.streams
        # True if the table has neither indexes nor a time to live, so that a write takes a single
        # step.
        self.is_plain = not indexes and not record.expiry
        self.read_at = read_at  # When the table's description was read.
        self.version = record.version
        self.is_confirmed = True  # False if the catalog could not be read at that time.

    def check_indexed(self, item: Item, is_update: bool = False) -> None:
        """Raise ``Failure`` if the item has a value that is invalid as an index key."""
        for index in reversed(self.indexes):
            check_keys(index.name, index.schema, item, is_update)
            # The values of an update are only samples, so its vector is left to the leader.
            if index.keys.vector is not None and not is_update:
                check_vector(index.name, index.keys.vector, item)

    def check_scalars(self, nested: Collection[str]) -> None:
        """Raise ``Failure`` if an expression uses a key attribute as a map or list.

        ``nested`` has the names of all attributes that are used in that way.
        """
        if not nested:
            return
        schemas = [self.schema, *[index.schema for index in self.indexes]]
        for name in [name for schema in schemas for name in schema.names if name in nested]:
            raise invalid(
                "Key attributes must be scalars; list random access '[]' and map lookup '.' are not"
                f" allowed: {'Key' if name in self.schema.names else 'IndexKey'}: {name}"
            )

    def has(self, index_name: str | None, stream: str | None) -> bool:
        """Return whether the table has the readable index and the stream label, where given."""
        return (
            not index_name or any(one.name == index_name and one.is_filled for one in self.indexes)
        ) and (stream is None or any(one.label == stream for one in self.streams))

    def index(self, name: str) -> SecondaryIndex:
        """Return the named index. Raises ``Failure`` if it is missing or not readable yet."""
        for index in self.indexes:
            if index.name == name:
                if index.is_repairing:
                    raise Failure(
                        "ServiceUnavailable",
                        f"The index {name} is being checked against its table after a restore or a"
                        " failover, and may lack items until then. Try again later",
                    )
                if not index.is_filled:
                    raise backfilling(name, is_vector=index.keys.vector is not None)
                return index
        raise invalid(f"The table does not have the specified index: {name}")


def _decoded(version: int, stored: bytes) -> TableRecord:
    record = msgspec.json.decode(stored, type=TableRecord)
    record.version = version
    return record


def backfilling(index: str, is_vector: bool) -> Failure:
    action = "search backfilling vector" if is_vector else "read from backfilling global secondary"
    return invalid(f"Cannot {action} index: {index}")


def not_found(name: str = "") -> Failure:
    """Return the error for a missing table. As in AWS, item operations omit the table's name."""
    text = f": Table: {name} not found" if name else ""
    return Failure(RESOURCE_NOT_FOUND, f"Requested resource not found{text}")


class Catalog:
    """Reads and changes table descriptions, and caches the open tables of one node."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._last = node.feature(AtomicTables).last_descriptions
        self._open: dict[str, DynamoTable] = {}
        self.postpones_expiry = False  # Whether items are written without their expiry times.
        # The version number (epoch) of the cluster topology when the cached tables were read.
        self._epoch = self._node.ring.topology.epoch

    def find(
        self,
        call: NodeCall,
        name: str,
        level: AccessLevel,
        index_name: str | None = None,
        stream: str | None = None,
    ) -> Steps[DynamoTable]:
        """Return an open table. Raises ``Failure`` if it is missing or the caller lacks ``level``.

        The description is read again if the cached copy is too old, or if it lacks the index
        ``index_name`` or the stream with the label ``stream``.
        """
        name = table_named(name)
        call.check(level, name)
        epoch = self._node.ring.topology.epoch
        # Clear the cache when the cluster topology changes. The change may be a failover, after
        # which indexes that are cached as complete can lack entries.
        if epoch != self._epoch:
            self._epoch = epoch
            self._open.clear()
        cached = self._open.get(name)
        live = self._node.registry.live
        if (
            cached is not None
            and live(cached.id) is not None
            and (not cached.indexes or all(live(index.id) is not None for index in cached.indexes))
            and ((not index_name and stream is None) or cached.has(index_name, stream))
        ):
            if self._node.env.now - cached.read_at < DESCRIPTION_CACHE.us:
                return cached
            if not cached.is_confirmed:
                cached.read_at = self._node.env.now
                call.run_in_background(partial(self._confirm, name))
                return cached
        table, outage = yield from self._load(call, name)
        if outage is not None and not table.has(index_name, stream):
            raise outage
        return table

    def renew(self, call: NodeCall, outdated: DynamoTable, version: int) -> Steps[DynamoTable]:
        """Open a table again, because a leader demands ``version``. Raises ``Failure``."""
        table = self._open.get(outdated.name)
        if table is None or table.version < version:
            table, outage = yield from self._load(call, outdated.name)
            if outage is not None and table.version < version:
                raise outage
        if table.id != outdated.id:
            raise not_found()
        # The current description is older than a fence if a failover has lost its last change.
        table.version = max(table.version, version)
        return table

    def _load(self, call: NodeCall, name: str) -> Steps[tuple[DynamoTable, Failure | None]]:
        record, outage = yield from self._read_or_recall(call, name)
        if record is None:
            self.forget(name)
            raise not_found()
        table = yield from self.open(call, record)
        table.is_confirmed = outage is None
        return table, outage

    def _confirm(self, name: str, call: NodeCall) -> Steps[bytes]:
        """Stop using an unconfirmed description if the catalog can be read again."""
        yield from self._read(call, name)
        self.forget(name)
        return b""

    def last_known(self, call: NodeCall, name: str) -> Steps[TableRecord]:
        """Return a description even if the catalog is unavailable. Raises ``Failure``."""
        call.check(AccessLevel.READ, name)
        record, _ = yield from self._read_or_recall(call, name)
        if record is None:
            raise not_found(name)
        return record

    def _read_or_recall(
        self, call: NodeCall, name: str
    ) -> Steps[tuple[TableRecord | None, Failure | None]]:
        """Return the current description, or the last known one with the catalog's failure."""
        try:
            return (yield from self._read(call, name))[1], None
        except Failure as failure:
            if failure.status < 500:
                raise
            outage = Failure(
                failure.name,
                f"The description of the table {name} is unavailable: {failure.message}",
            )
        by_name = self._node.registry.by_name
        settings = by_name(CATALOG)
        if settings is None:
            raise outage
        found: tuple[int, bytes] = yield from call.wait_for(
            partial(self._last.find, self._engine_key(settings.id, name))
        )
        if not found[1]:
            raise outage
        record = self.in_current_lineage(_decoded(*found))
        storage = [record.stored_in, *map(record.entries_in, record.indexes)]
        if not all(map(by_name, storage)) or not self._has_adopted_streams(record):
            raise outage
        return record, outage

    def _engine_key(self, catalog_id: bytes, name: str) -> bytes:
        return self._node.requests.locator.engine_key(catalog_id, DESCRIPTIONS_KEY, name.encode())

    def open(self, call: NodeCall, record: TableRecord) -> Steps[DynamoTable]:
        """Open a table, and create its storage tables if they do not exist yet."""
        read_at = self._node.env.now
        self._node.tables.long_names.remember(record.stored_in, record.name)
        table_id = yield from self._ensure_storage_table(call, record.stored_in)
        indexes = []
        # Computing the table's size takes time, so skip it for a table without indexes. The size is
        # needed only for responses about local indexes.
        gigabytes = self.size_of(record.stored_in)[1] // GIGABYTE + 1 if record.indexes else 0
        for index in record.indexes:
            index_id = yield from self._ensure_storage_table(call, record.entries_in(index))
            indexes.append(SecondaryIndex(index, record, index_id, gigabytes))
        table = DynamoTable(record, table_id, indexes, read_at)
        if self.postpones_expiry:
            table.expiry = ""
        if record.version:  # Leaders do not check writes without a version.
            self._open[record.name] = table
        return table

    def postpone_expiry(self, is_postponed: bool) -> None:
        """Set whether items outlive their time to live, which only the emulator allows."""
        self.postpones_expiry = is_postponed
        self._open.clear()

    def cached(self, name: str) -> DynamoTable | None:
        """Return a table if it is open, however old its description is."""
        return self._open.get(name)

    def forget(self, name: str) -> None:
        """Remove a table from the cache, so that its description is read again on next use."""
        self._open.pop(name, None)

    def _ensure_storage_table(self, call: NodeCall, name: str) -> Steps[bytes]:
        settings = self._node.registry.by_name(name)
        if settings is None:
            # A restore fills a temporary table and then renames it. Do not create a table under the
            # final name in the meantime, because the new, empty table would hide the restored
            # items.
            working_name = f"{name[:90]}.restoring-"
            if any(table.name.startswith(working_name) for table in self._node.registry.tables()):
                raise Failure(
                    "ServiceUnavailable",
                    "The table is being restored. Try again when the restore has finished",
                )
            request = TableCreate.of(name, {"resolution": "atomic"}, [])
            response: TableAnswer = yield from call.send_control(request)
            settings = response.tables[0]
        return settings.id

    def catalog_table_id(self, call: NodeCall) -> Steps[bytes]:
        """Return the id of the catalog table, creating the table if necessary."""
        return (yield from self._ensure_storage_table(call, CATALOG))

    def log_ends(self, call: NodeCall, partitions: Sequence[int] = ()) -> Steps[list[int]]:
        """Return the next log index of each given partition, or of all partitions by default."""
        table = yield from self.catalog_table_id(call)
        partitions = partitions or range(self._node.ring.partitions)
        return (yield from read_log_ends(call, table, partitions))

    def _catalog_table(self, call: NodeCall) -> Steps[TableSettings | None]:
        """Return the catalog table, or None if it certainly does not exist. Raises ``Failure``."""
        node = self._node
        settings = node.registry.by_name(CATALOG)
        if settings is None:
            # This node may have missed the creation, for example during a freeze. The query makes
            # it ask the voters.
            try:
                yield from call.send_control(TableQuery(0, CATALOG))
            except Failure as failure:
                if failure.name != RESOURCE_NOT_FOUND:
                    raise
            settings = node.registry.by_name(CATALOG)
        return settings

    def read(
        self, call: NodeCall, name: str, level: AccessLevel
    ) -> Steps[tuple[bytes | None, TableRecord | None]]:
        """Return a table's description, both encoded and decoded, or two Nones if missing.

        Raises ``Failure`` if the caller lacks ``level`` on the table.
        """
        name = table_named(name)
        call.check(level, name)
        return (yield from self._read(call, name))

    def _read(self, call: NodeCall, name: str) -> Steps[tuple[bytes | None, TableRecord | None]]:
        settings = yield from self._catalog_table(call)
        if settings is None:
            return None, None
        (context,), (stored,) = yield from call.send_all_with_contexts(
            [call.get_request(settings.id, (DESCRIPTIONS_KEY, name.encode()))]
        )
        version = context_clock(context)
        self._last.remember(self._engine_key(settings.id, name), version, stored)
        if stored is None:
            return None, None
        record = self.in_current_lineage(_decoded(version, stored))
        if self._has_adopted_streams(record):
            return stored, record
        try:
            yield from self._adopt_streams(call, stored, record, self._node.ring.cluster_id.hex())
        except Failure as failure:
            if failure.name != TABLE_CHANGED:
                raise
        return (yield from self._read(call, name))

    def _has_adopted_streams(self, record: TableRecord) -> bool:
        return all(stream.cluster == self._node.ring.cluster_id.hex() for stream in record.streams)

    @property
    def lineage(self) -> Lineage | None:
        """A value that changes with each restore or failover. None if no table was ever created."""
        settings = self._node.registry.by_name(CATALOG)
        return None if settings is None else lineage_of(self._node.ring.topology, settings)

    def in_current_lineage(self, record: TableRecord) -> TableRecord:
        """Mark a table's indexes as incomplete if a restore or failover has happened.

        Such indexes must be rebuilt from the beginning. If nothing has changed, the same
        description object is returned.
        """
        settings = self._node.registry.by_name(CATALOG)
        if settings is None:
            return record
        before, now = record.lineage, lineage_of(self._node.ring.topology, settings)
        if before is None:
            is_suspect = may_have_lost_writes_since(record.created, now, settings)
        elif before == now or now.precedes(before):
            # The indexes need no rebuild. Either no restore or failover has happened, or the
            # description was written by a node with a newer cluster topology than this node has.
            return record
        else:
            is_suspect = may_have_lost_writes(before, now)
        if not is_suspect:
            return msgspec.structs.replace(record, lineage=now)
        return msgspec.structs.replace(
            record,
            lineage=now,
            indexes=[msgspec.structs.replace(index, filled_to="") for index in record.indexes],
            expiry_filled_to=None if record.expiry_filled_to is None else "",
            is_repairing=bool(record.indexes),
            cleanup_at=0.0,
            cleanup_index=0,
            cleanup_position="",
        )

    def _adopt_streams(
        self, call: NodeCall, stored: bytes, record: TableRecord, cluster: str
    ) -> Steps[None]:
        """Record this cluster's id in a table's streams, before anything is written to the table.

        The stream of a restored table restarts at the current ends of the Raft logs, because its
        earlier changes are in the logs of another cluster.
        """
        ends = yield from self.log_ends(call)
        streams = []
        for stream in record.streams:
            if stream.belongs_to(cluster, ends):
                streams.append(msgspec.structs.replace(stream, cluster=cluster, ordered=ends))
            elif not stream.ended:
                streams.append(msgspec.structs.replace(stream, cluster=cluster, starts=ends))
        adopted = msgspec.structs.replace(record, streams=streams)
        yield from self.replace(call, record.name, stored, adopted, call.new_put_id())

    def replace(
        self,
        call: NodeCall,
        name: str,
        expected: bytes | None,
        record: TableRecord | None,
        put_id: bytes = b"",
    ) -> Steps[int]:
        """Replace a table's description. Raises ``Failure`` if the stored one is not ``expected``.

        Without a ``put_id``, all retries of the call count as the same write. Return the new
        version, or 0 if an earlier attempt has made the change.
        """
        # Finish this call even if the client disconnects, because the underlying native tables are
        # created or dropped only after the description has changed.
        call.outlive_connection()
        self._open.pop(name, None)
        table_id = yield from self._ensure_storage_table(call, CATALOG)
        if record is not None and record.lineage is None:
            # The table is new, because the description of an existing table gets its ``lineage``
            # when it is read. Record the current value, so that a later restore or failover can be
            # detected.
            record = msgspec.structs.replace(record, lineage=self.lineage)
        encoded = (
            None
            if record is None
            else msgspec.json.encode(msgspec.structs.replace(record, version=0))
        )
        argument = msgspec.msgpack.encode([expected, encoded])
        key, put_id = (DESCRIPTIONS_KEY, name.encode()), put_id or call.next_put_id()
        (context,), _ = yield from call.send_all_with_contexts(
            [call.change_request(table_id, key, CHANGE_TABLE, argument, put_id)]
        )
        if version := context_clock(context):
            self._last.remember(self._engine_key(table_id, name), version, encoded)
        return version

    def update(
        self,
        call: NodeCall,
        name: str,
        level: AccessLevel,
        changed: Callable[[TableRecord], TableRecord],
        is_repeatable: bool = False,
    ) -> Steps[TableRecord]:
        """Apply ``changed`` to a table's description, and return the result. Raises ``Failure``.

        If the description changes concurrently, for example because a backfill saves its position,
        ``changed`` is applied to the new description. With ``is_repeatable``, the write uses a
        random put id instead of one that a retry of the call would reuse.
        """
        attempts = 0
        while True:
            stored, record = yield from self.read(call, name, level)
            if stored is None or record is None:
                raise not_found(name)
            updated = changed(record)
            if updated == _decoded(record.version, stored):
                return updated
            put_id = call.new_put_id() if is_repeatable or attempts else b""
            try:
                version = yield from self.replace(call, record.name, stored, updated, put_id)
                if version:
                    return msgspec.structs.replace(updated, version=version)
                _, current = yield from self._read(call, record.name)
                if current is None or current.id != record.id:
                    raise not_found(name)
                return current
            except Failure as failure:
                attempts += 1
                if failure.name != TABLE_CHANGED or attempts == UPDATE_ATTEMPTS:
                    raise

    def drop(self, call: NodeCall, record: TableRecord) -> Steps[None]:
        """Drop the native tables that store a DynamoDB table's items and index entries."""
        self._open.pop(record.name, None)
        for name in (record.stored_in, *[record.entries_in(index) for index in record.indexes]):
            yield from self.drop_table(call, name)

    def drop_table(self, call: NodeCall, name: str) -> Steps[None]:
        """Drop a storage table if it exists."""
        settings = self._node.registry.by_name(name)
        if settings is not None:
            yield from call.send_control(TableDrop(0, settings.name, settings.id))

    def records(self, call: NodeCall, after: str, count: int) -> Steps[list[TableRecord]]:
        """Return up to ``count`` table descriptions in name order, starting after ``after``.

        Tables that the caller may not see are skipped.
        """
        settings = yield from self._catalog_table(call)
        if settings is None:
            return []
        prefix = self._node.requests.locator.engine_key(settings.id, DESCRIPTIONS_KEY, b"")
        start = prefix + after.encode() + b"\0" if after else prefix
        end = end_of_key(prefix)
        records: list[TableRecord] = []
        while start < end and len(records) < count:
            (payload,) = yield from call.send_all(
                [call.scan_request(settings.id, start, end, False)]
            )
            assert payload is not None
            read = decode_scan_result(payload)
            decoded = [msgspec.json.decode(value, type=TableRecord) for _, value in read.rows]
            records += [record for record in decoded if call.may_list(record.name)]
            start = read.end
        return records[:count]

    def digest(self, call: NodeCall) -> Steps[int]:
        """Return a number that changes whenever any description does, or 0 if there is none.

        This reads no description. It uses the hash of the Merkle leaf that contains all of them.
        """
        settings = yield from self._catalog_table(call)
        if settings is None:
            return 0
        prefix = self._node.requests.locator.engine_key(settings.id, DESCRIPTIONS_KEY, b"")
        (payload,) = yield from call.send_all(
            [call.scan_request(settings.id, prefix, prefix + b"\0", False)]
        )
        assert payload is not None
        return decode_scan_result(payload).leaf_hash

    def size_of(self, name: str) -> tuple[int, int]:
        """Return the approximate number of records in a storage table, and their size in bytes."""
        settings = self._node.registry.by_name(name)
        return (0, 0) if settings is None else self._node.tables.counting.size_of(settings)
