"""Identifies the tables whose changes no consumer can ask for, so that they need not be kept.

These are dropped tables, and the storage of the DynamoDB API apart from tables with a stream. A
stream stays readable after its table has been deleted.

The catalog table has both kinds of changes: consumers read the order of a stream's records from its
changes (``dynamodb/operations/streams/shard_order.py``), but nobody reads the others, such as
commit records.
"""

from typing import Final

from kvorum.base.durations import STREAM_START_MARGIN
from kvorum.features.atomic.raft.entry import changed_table_of, records_of
from kvorum.model.dynamodb_names import CATALOG_TABLE, STREAM_ORDER_PREFIX, parse_storage_name
from kvorum.model.records.liveness import NEVER
from kvorum.model.records.stored_record import partition_key_of
from kvorum.model.table_registry import TableRegistry

# Takes the place of a table id for the changes of the catalog table that no stream needs.
UNREAD_CATALOG_ID: Final = b"catalog\0"


class UnreadChanges:
    """What one node knows about the tables without possible consumers."""

    def __init__(self, registry: TableRegistry) -> None:
        self._registry = registry
        self._streamless: frozenset[str] = frozenset()
        self._streamless_before = 0
        # For each deleted DynamoDB table that has been looked up: whether it has left a stream.
        self._has_left_stream: dict[bytes, bool] = {}

    def set_streamless(self, names: frozenset[str], read_at: int) -> None:
        """Record the storage tables that had no readable stream at the wall time ``read_at``."""
        self._streamless = names
        self._streamless_before = read_at - STREAM_START_MARGIN.us

    def newly_deleted(self) -> list[bytes]:
        """Return the ids of the deleted DynamoDB tables that ``set_deleted`` has not described."""
        return [
            table_id
            for table_id in self._registry.dropped_ids
            if table_id not in self._has_left_stream and not self.before(table_id)
        ]

    def set_deleted(self, table_ids: list[bytes], streamed: frozenset[str]) -> None:
        """Record which deleted tables have a readable stream. ``streamed`` has storage names."""
        for table_id in table_ids:
            table = self._registry.by_id(table_id)
            self._has_left_stream[table_id] = table is not None and table.name in streamed

    @property
    def may_discard(self) -> bool:
        """Whether any such table may exist, and its changes may be discarded early."""
        registry = self._registry
        return bool(registry.dropped_ids) or registry.by_name(CATALOG_TABLE) is not None

    def is_catalog(self, table_id: bytes) -> bool:
        table = self._registry.by_id(table_id)
        return table is not None and table.name == CATALOG_TABLE

    def table_of(self, entry: bytes) -> bytes:
        """Return the table id under which an entry is kept, or ``b""`` if it changes nothing."""
        table_id = changed_table_of(entry)
        if self.is_catalog(table_id):
            key = partition_key_of(records_of(entry)[0][1])
            return table_id if key.startswith(STREAM_ORDER_PREFIX) else UNREAD_CATALOG_ID
        return table_id

    def before(self, table_id: bytes) -> int:
        """Return the wall time before which nobody can read a table's changes, or 0."""
        table = self._registry.by_id(table_id)
        if table is None:
            return NEVER if table_id == UNREAD_CATALOG_ID else 0
        parts = parse_storage_name(table.name)
        if parts is None:
            return NEVER if table.dropped else 0
        if parts.is_index:
            return NEVER
        if table.dropped:
            return 0 if self._has_left_stream.get(table_id, True) else NEVER
        return self._streamless_before if table.name in self._streamless else 0
