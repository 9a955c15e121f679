"""The tables: each is an atomic table of kvorum, and has a description.

The name of kvorum's table has part of the table's id. So a table that is created anew never has
items of an earlier one. Descriptions are values in the atomic table ``dynamodb``, all under one
partition key, with the names as sort keys.
"""

from collections.abc import Callable, Collection
from datetime import UTC, datetime
from typing import Final

import msgspec

from kvorum.dynamodb.api_call import TABLE_GONE, Call, Steps
from kvorum.dynamodb.errors import Failure, invalid
from kvorum.dynamodb.leader_functions import CHANGE_TABLE, TABLE_CHANGED
from kvorum.dynamodb.schema.attribute_values import Item
from kvorum.dynamodb.schema.key_encoding import KeyAttribute, KeySchema
from kvorum.dynamodb.schema.request_validation import table_named
from kvorum.dynamodb.store.index_maintenance import IndexKeys, check_keys
from kvorum.dynamodb.store.lineage import (
    Lineage,
    lineage_of,
    may_have_lost_writes,
    may_have_lost_writes_since,
)
from kvorum.dynamodb.store.log_reader import log_ends
from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.atomic.leader_scan import decode_scan_result
from kvorum.model.users import MONITOR, Level
from kvorum.protocol.requests.range_chunks import end_of_key
from kvorum.server.node_driver import Turns
from kvorum.wire.messages import TableAnswer, TableCreate, TableDrop

CATALOG: Final = "dynamodb"
TABLES: Final = b"tables"  # the partition key of all descriptions
NAME_SHOWN: Final = 95  # characters of the name in that of kvorum's table
GIGABYTE: Final = 1 << 30
FRESH: Final = 1_000_000  # microseconds after which a description is read again
UPDATE_ATTEMPTS: Final = 8  # For a description that other calls keep changing.
ROWS_MAX: Final = 1 << 48  # of a log; a log made anew begins further on


class IndexRecord(msgspec.Struct, omit_defaults=True):
    """The stored description of a secondary index."""

    number: int  # among the indexes of the table
    name: str
    keys: list[str]
    projection: str  # "ALL", "KEYS_ONLY" or "INCLUDE"
    attributes: list[str] = []  # that are included
    is_global: bool = True
    read_units: int = 0
    write_units: int = 0
    raised: float = 0.0  # when it was last given more units, in seconds since 1970
    lowered: float = 0.0
    decreases: int = 0  # on the day when it was last given less
    on_demand: dict[str, int] = {}  # the most units, if there are such limits
    warm: dict[str, int] = {}  # units a second that it was wished to be ready for
    created: float = 0.0  # seconds since 1970, of an index that came later
    filled_to: str | None = None  # how far it has the items that were there, in hex; None: all
    hashes: int = 1  # how many of the keys make up the partition key


class StreamRecord(msgspec.Struct, omit_defaults=True):
    """The stored description of a stream.

    It has the changes between two rows of each partition's log; partitions are its shards.
    """

    created: float  # seconds since 1970
    view: str  # "KEYS_ONLY", "NEW_IMAGE", "OLD_IMAGE" or "NEW_AND_OLD_IMAGES"
    starts: list[int]  # by partition: its first row
    ended: float = 0.0  # when it was disabled, in seconds since 1970
    ends: list[int] = []  # by partition: the first row behind it
    cluster: str = ""  # whose rows these are, in hex; an earlier release did not say
    # By partition: the first row whose sequence number is not of such a release.
    ordered: list[int] = []

    def is_of(self, cluster: str, ends: list[int]) -> bool:
        """Return whether its rows are of a cluster whose logs end there."""
        if self.cluster:
            return self.cluster == cluster
        return len(self.starts) == len(ends) and all(
            0 <= end - start < ROWS_MAX for start, end in zip(self.starts, ends, strict=True)
        )

    @property
    def label(self) -> str:
        """The name by which clients tell the streams of a table apart."""
        moment = datetime.fromtimestamp(self.created, UTC).replace(tzinfo=None)
        return moment.isoformat(timespec="milliseconds")


class TableRecord(msgspec.Struct, omit_defaults=True):
    """The stored description of a table."""

    name: str
    id: str  # a UUID
    created: float  # seconds since 1970
    definitions: dict[str, str]  # types of key attributes
    keys: list[str]  # of the partition key, and of the sort key if there is one
    billing: str = "PROVISIONED"
    read_units: int = 0
    write_units: int = 0
    raised: float = 0.0  # when it was last given more units, in seconds since 1970
    lowered: float = 0.0
    decreases: int = 0  # on the day when it was last given less
    on_demand: dict[str, int] = {}  # the most units, if there are such limits
    warm: dict[str, int] = {}  # units a second that it was wished to be ready for
    key_arn: str = ""  # or the id of the key that is to encrypt it
    is_protected: bool = False
    table_class: str = ""
    tags: dict[str, str] = {}
    expiry: str = ""  # the attribute that says when items expire
    expiry_set: float = 0.0  # when that was last changed, in seconds since 1970
    # How far the items that were there then have been written again, in hex; None: all.
    expiry_filled_to: str | None = None
    indexes: list[IndexRecord] = []
    last_index: int = 0  # the highest number that any index had
    streams: list[StreamRecord] = []  # the last one may be enabled
    on_demand_from: float = 0.0  # when that became its billing mode, in seconds since 1970
    recovery_days: int = 0  # for which it was wished that any moment can be restored
    # Under which the indexes and backfill positions are valid; earlier releases stored none.
    lineage: Lineage | None = None
    is_repairing: bool = False  # The pending backfill follows a restore or a failover.
    cleanup_at: float = 0.0  # When the cleanup after a repair is due, in seconds; 0: none is.
    cleanup_index: int = 0  # The number of the index that the cleanup has reached; 0: the items.
    cleanup_position: str = ""  # Its position there, in hex.

    @property
    def needs_backfill(self) -> bool:
        """Whether some items may still lack their index entries or expiry times."""
        is_indexing = any(each.filled_to is not None for each in self.indexes)
        return is_indexing or self.expiry_filled_to is not None

    @property
    def has_pending_work(self) -> bool:
        """Whether a backfill or a cleanup has yet to finish."""
        return self.needs_backfill or self.cleanup_at > 0

    @property
    def stored_in(self) -> str:
        """The name of kvorum's table."""
        return f"{CATALOG}.{self.name[:NAME_SHOWN]}.{self.id[-12:]}"

    def entries_in(self, index: IndexRecord) -> str:
        """Return the name of kvorum's table with the entries of an index."""
        return f"{self.stored_in}.{index.number}"

    @property
    def schema(self) -> KeySchema:
        return self.schema_of(self.keys)

    def schema_of(self, keys: list[str], hashes: int = 1) -> KeySchema:
        """Return the keys of the table or of an index, with their types."""
        attributes = tuple([KeyAttribute(name, self.definitions[name]) for name in keys])
        return KeySchema(attributes[:hashes], attributes[hashes:])


class Index:
    """An open index."""

    __slots__ = (
        "attributes", "gigabytes", "id", "is_filled", "is_global", "is_repairing", "name", "number",
        "schema",
    )  # fmt: skip

    def __init__(
        self, record: IndexRecord, table: TableRecord, table_id: bytes, gigabytes: int
    ) -> None:
        self.id = table_id  # of kvorum's table with its entries
        self.number = record.number
        self.name = record.name
        self.schema = table.schema_of(record.keys, record.hashes)
        self.is_global = record.is_global
        self.is_filled = record.filled_to is None
        self.is_repairing = table.is_repairing and not self.is_filled
        self.gigabytes = gigabytes  # which the table has not reached yet
        # Names of the attributes that it shows; None: all.
        self.attributes: dict[str, None] | None = None
        if record.projection != "ALL":
            self.attributes = dict.fromkeys([*table.keys, *record.keys, *record.attributes])

    @property
    def keys(self) -> IndexKeys:
        """The index as leaders have to know it."""
        attributes = None if self.attributes is None else list(self.attributes)
        return IndexKeys(
            self.number, self.name, self.schema, self.is_global, attributes, self.gigabytes
        )


class Table:
    """An open table, for operations on its items."""

    __slots__ = ("expiry", "id", "indexes", "is_plain", "name", "read_at", "schema", "streams")

    def __init__(
        self, record: TableRecord, table_id: bytes, indexes: list[Index], read_at: int
    ) -> None:
        self.id = table_id  # of kvorum's table
        self.name = record.name
        self.schema = record.schema
        self.indexes = indexes
        self.expiry = record.expiry
        self.streams = record.streams
        self.is_plain = not indexes and not record.expiry  # A write is one step then.
        self.read_at = read_at  # when its description was read

    def check_indexed(self, item: Item, is_update: bool = False) -> None:
        """Refuse an item whose values cannot be keys of the table's indexes."""
        for index in reversed(self.indexes):
            check_keys(index.name, index.schema, item, is_update)

    def check_scalars(self, nested: Collection[str]) -> None:
        """Refuse expressions that name parts of these attributes if one of them is a key."""
        if not nested:
            return
        schemas = [self.schema, *[index.schema for index in self.indexes]]
        for name in [name for schema in schemas for name in schema.names if name in nested]:
            raise invalid(
                "Key attributes must be scalars; list random access '[]' and map lookup '.' are not"
                f" allowed: {'Key' if name in self.schema.names else 'IndexKey'}: {name}"
            )

    def has_index(self, name: str) -> bool:
        """Return whether there is an index of this name that can be read."""
        return any(index.name == name and index.is_filled for index in self.indexes)

    def index(self, name: str) -> Index:
        """Return an index by its name. Raises ``Failure``."""
        for index in self.indexes:
            if index.name == name:
                if index.is_repairing:
                    raise Failure(
                        "ServiceUnavailable",
                        f"The index {name} is being checked against its table after a restore or a"
                        " failover, and may lack items until then. Try again later",
                    )
                if not index.is_filled:
                    raise invalid(f"Cannot read from backfilling global secondary index: {name}")
                return index
        raise invalid(f"The table does not have the specified index: {name}")


def not_found(name: str = "") -> Failure:
    """Return the failure of a request for a missing table; only those about tables name it."""
    text = f": Table: {name} not found" if name else ""
    return Failure(TABLE_GONE, f"Requested resource not found{text}")


class Catalog:
    """The tables as one node knows them."""

    def __init__(self, turns: Turns) -> None:
        self._node = turns.node
        self._open: dict[str, Table] = {}
        # The epoch of the topology under which the open tables were read.
        self._epoch = self._node.ring.topology.epoch

    def find(
        self,
        call: Call,
        name: str,
        level: Level,
        index_name: str | None = None,
        stream: str | None = None,
    ) -> Steps[Table]:
        """Return the table of a name, if the caller has this right on it. Raises ``Failure``.

        Its description is read again if it is old, or has no such index yet, or no stream with this
        label.
        """
        name = table_named(name)
        call.check(level, name)
        epoch = self._node.ring.topology.epoch
        if epoch != self._epoch:  # The lineage may have changed.
            self._epoch = epoch
            self._open.clear()
        known = self._open.get(name)
        live = self._node.registry.live
        if (
            known is not None
            and self._node.env.now - known.read_at < FRESH
            and live(known.id) is not None
            and (not known.indexes or all(live(index.id) is not None for index in known.indexes))
            and (not index_name or known.has_index(index_name))
            and (stream is None or any(each.label == stream for each in known.streams))
        ):
            return known
        self._open.pop(name, None)
        _, record = yield from self.read(call, name, level)
        if record is None:
            raise not_found()
        return (yield from self.open(call, record))

    def open(self, call: Call, record: TableRecord) -> Steps[Table]:
        """Return an open table. Makes kvorum's table if whoever described it has not."""
        read_at = self._node.env.now
        table_id = yield from self._table(call, record.stored_in)
        indexes = []
        # Counting takes a while, and only answers about local indexes have it.
        gigabytes = self.size_of(record.stored_in)[1] // GIGABYTE + 1 if record.indexes else 0
        for index in record.indexes:
            index_id = yield from self._table(call, record.entries_in(index))
            indexes.append(Index(index, record, index_id, gigabytes))
        table = self._open[record.name] = Table(record, table_id, indexes, read_at)
        return table

    def forget(self, name: str) -> None:
        """Have the description of a table read again when it is needed."""
        self._open.pop(name, None)

    def _table(self, call: Call, name: str) -> Steps[bytes]:
        settings = self._node.registry.by_name(name)
        if settings is None:
            # A restore renames its tables one by one at its end. An empty table of the same name
            # would hide the restored items.
            working_name = f"{name[:90]}.restoring-"
            if any(each.name.startswith(working_name) for each in self._node.registry.tables()):
                raise Failure(
                    "ServiceUnavailable", "The table is being restored. Try again when that is done"
                )
            wish = TableCreate.of(name, {"resolution": "atomic"}, [])
            answer: TableAnswer = yield from call.tell(wish)
            settings = answer.tables[0]
        return settings.id

    def table_of_all(self, call: Call) -> Steps[bytes]:
        """Return the id of kvorum's table with what the API stores of its own."""
        return (yield from self._table(call, CATALOG))

    def read(
        self, call: Call, name: str, level: Level
    ) -> Steps[tuple[bytes | None, TableRecord | None]]:
        """Return the description of a table as it is stored, and decoded. Raises as ``find``."""
        name = table_named(name)
        call.check(level, name)
        settings = self._node.registry.by_name(CATALOG)
        if settings is None:
            return None, None
        (stored,) = yield from call.ask([call.get(settings.id, (TABLES, name.encode()))])
        if stored is None:
            return None, None
        record = self.in_current_lineage(msgspec.json.decode(stored, type=TableRecord))
        cluster = self._node.ring.cluster_id.hex()
        foreign = [each for each in record.streams if each.cluster != cluster]
        if not foreign or (not self._is_upgraded and not any(each.cluster for each in foreign)):
            return stored, record
        try:
            yield from self._adopt_streams(call, stored, record, cluster)
        except Failure as failure:
            if failure.name != TABLE_CHANGED:
                raise
        return (yield from self.read(call, name, level))

    @property
    def lineage(self) -> Lineage | None:
        """The current lineage of the cluster's tables; None if there has never been a table."""
        settings = self._node.registry.by_name(CATALOG)
        return None if settings is None else lineage_of(self._node.ring.topology, settings)

    def in_current_lineage(self, record: TableRecord) -> TableRecord:
        """Return a stored description as it holds now; the same object if nothing has changed.

        After a restore or a failover, all indexes need a backfill from the beginning.
        """
        settings = self._node.registry.by_name(CATALOG)
        if settings is None:
            return record
        before, now = record.lineage, lineage_of(self._node.ring.topology, settings)
        if before is None:
            is_suspect = may_have_lost_writes_since(record.created, now, settings)
        elif before == now or now.precedes(before):
            return record  # In the second case, this node's topology is outdated.
        else:
            is_suspect = may_have_lost_writes(before, now)
        if not is_suspect:
            return msgspec.structs.replace(record, lineage=now)
        return msgspec.structs.replace(
            record,
            lineage=now,
            indexes=[msgspec.structs.replace(each, filled_to="") for each in record.indexes],
            expiry_filled_to=None if record.expiry_filled_to is None else "",
            is_repairing=bool(record.indexes),
            cleanup_at=0.0,
            cleanup_index=0,
            cleanup_position="",
        )

    @property
    def stream_cluster(self) -> str:
        """Return what a new stream has for ``cluster``.

        Empty while some node is of an earlier release, which knows neither the order of changes
        nor the sequence numbers and iterators that come with it.
        """
        ring, seats = self._node.ring, self._node.feature(AtomicTables).groups
        return ring.cluster_id.hex() if seats.support_any_start_index([*ring.member_ids]) else ""

    @property
    def _is_upgraded(self) -> bool:
        """Whether every other node has said that it is of no earlier release.

        Those on call need not say so (``PeerFeatures.resolutions_of``).
        """
        node = self._node
        on_call, any_row = node.env.on_demand, node.peer_features.any_first_index
        others = [member for member in node.ring.member_ids if member != node.me]
        return all(any_row.get(member, member in on_call) for member in others)

    def _adopt_streams(
        self, call: Call, stored: bytes, record: TableRecord, cluster: str
    ) -> Steps[None]:
        """Have the streams of a restored table begin here, before anything is written to it.

        What they had before is in the logs of another cluster.
        """
        ends = yield from log_ends(call)
        streams = []
        for each in record.streams:
            if each.is_of(cluster, ends):
                streams.append(msgspec.structs.replace(each, cluster=cluster, ordered=ends))
            elif not each.ended:
                streams.append(msgspec.structs.replace(each, cluster=cluster, starts=ends))
        adopted = msgspec.structs.replace(record, streams=streams)
        yield from self.replace(call, record.name, stored, adopted, call.new_put_id())

    def replace(
        self,
        call: Call,
        name: str,
        expected: bytes | None,
        record: TableRecord | None,
        put_id: bytes = b"",
    ) -> Steps[None]:
        """Store another description. Raises ``Failure`` if there is not the expected one.

        Without a ``put_id``, each copy of the call makes the same write.
        """
        call.outlive_connection()  # Tables are created or dropped after the description changes.
        self._open.pop(name, None)
        table_id = yield from self._table(call, CATALOG)
        if record is not None and record.lineage is None:
            record = msgspec.structs.replace(record, lineage=self.lineage)  # The table is new.
        wanted = None if record is None else msgspec.json.encode(record)
        argument = msgspec.msgpack.encode([expected, wanted])
        place, put_id = (TABLES, name.encode()), put_id or call.next_put_id()
        yield from call.ask([call.change(table_id, place, CHANGE_TABLE, argument, put_id)])

    def update(
        self,
        call: Call,
        name: str,
        level: Level,
        changed: Callable[[TableRecord], TableRecord],
        is_repeatable: bool = False,
    ) -> Steps[TableRecord]:
        """Apply ``changed`` to a table's description, and return the result. Raises ``Failure``.

        If the description changes meanwhile, for example because a backfill saves its position,
        ``changed`` is applied to the new one. With ``is_repeatable``, the write takes none of the
        put ids that a retry of the call would use again.
        """
        attempts = 0
        while True:
            stored, record = yield from self.read(call, name, level)
            if stored is None or record is None:
                raise not_found(name)
            made = changed(record)
            if made == msgspec.json.decode(stored, type=TableRecord):
                return made
            put_id = call.new_put_id() if is_repeatable or attempts else b""
            try:
                yield from self.replace(call, record.name, stored, made, put_id)
                return made
            except Failure as failure:
                attempts += 1
                if failure.name != TABLE_CHANGED or attempts == UPDATE_ATTEMPTS:
                    raise

    def drop(self, call: Call, record: TableRecord) -> Steps[None]:
        """Drop kvorum's tables, with all items and entries."""
        self._open.pop(record.name, None)
        for name in (record.stored_in, *[record.entries_in(each) for each in record.indexes]):
            yield from self.drop_table(call, name)

    def drop_table(self, call: Call, name: str) -> Steps[None]:
        """Drop one of kvorum's tables, if it is there."""
        settings = self._node.registry.by_name(name)
        if settings is not None:
            yield from call.tell(TableDrop(0, settings.name, settings.id))

    def records(self, call: Call, after: str, count: int) -> Steps[list[TableRecord]]:
        """Return the descriptions of the next tables behind ``after``, in the order of names."""
        call.check(Level.READ, MONITOR)
        settings = self._node.registry.by_name(CATALOG)
        if settings is None:
            return []
        prefix = self._node.requests.locator.engine_key(settings.id, TABLES, b"")
        start = prefix + after.encode() + b"\0" if after else prefix
        end = end_of_key(prefix)
        records: list[TableRecord] = []
        while start < end and len(records) < count:
            (found,) = yield from call.ask([call.slice(settings.id, start, end, False)])
            assert found is not None
            read = decode_scan_result(found)
            records += [msgspec.json.decode(value, type=TableRecord) for _, value in read.rows]
            start = read.end
        return records[:count]

    def is_empty(self, name: str) -> bool:
        """Return whether one of kvorum's tables has no records, as far as this node can tell."""
        settings = self._node.registry.by_name(name)
        inventory = self._node.records.table_stats
        return not inventory.is_partial and (settings is None or inventory.of(settings.id)[0] == 0)

    def size_of(self, name: str) -> tuple[int, int]:
        """Return about how many records one of kvorum's tables has, and their bytes."""
        settings = self._node.registry.by_name(name)
        return (0, 0) if settings is None else self._node.tables.counting.size_of(settings)
