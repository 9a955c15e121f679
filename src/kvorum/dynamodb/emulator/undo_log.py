"""Remembers the items that a test overwrites, so that it can be repeated on the same data."""

from kvorum.dynamodb.emulator.item_calls import WRITES, Part, current_items, read_call
from kvorum.dynamodb.emulator.records import all_tables, write_items
from kvorum.dynamodb.operations.api_call import ApiCall, Operation
from kvorum.dynamodb.operations.items.single_item import write_of
from kvorum.dynamodb.operations.leader_functions import decode_item
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.schema.request_types import DeleteItem, PutItem
from kvorum.dynamodb.operations.store.index_maintenance import StorageKey
from kvorum.model.users import AccessLevel


class UndoLog:
    """The state of each written item at the time of the checkpoint."""

    def __init__(self) -> None:
        self.is_recording = False
        # By the UUID of the table. The JSON is None if the item did not exist.
        self._tables: dict[str, dict[StorageKey, tuple[Part, bytes | None]]] = {}

    def checkpoint(self, call: ApiCall) -> Steps[None]:
        """Start to record the writes to the tables that exist now."""
        self._tables = {record.id: {} for record in (yield from all_tables(call))}
        self.is_recording = True

    def clear(self) -> None:
        self._tables, self.is_recording = {}, False

    def run(self, call: ApiCall, name: str, operation: Operation) -> Steps[bytes]:
        """Run the operation ``name``, after recording the items that it may change."""
        if name in WRITES and (items := (yield from read_call(call, name))):
            values = yield from current_items(call, items.parts)
            for part, json in zip(items.parts, values, strict=True):
                self._tables.get(part.table.record.id, {}).setdefault(part.key, (part, json))
        return (yield from operation(call))

    def roll_back(self, call: ApiCall) -> Steps[None]:
        """Restore the items of the checkpoint, in those of its tables that still exist."""
        for record in (yield from all_tables(call)):
            if items := self._tables.get(record.id):
                table = yield from call.api.catalog.find(call, record.name, AccessLevel.WRITE)
                requests = [
                    DeleteItem(table_name=table.name, key=table.schema.only(part.item))
                    if json is None
                    else PutItem(table_name=table.name, item=decode_item(json))
                    for part, json in items.values()
                ]
                yield from write_items(call, [write_of(table, one) for one in requests])
        self.clear()
