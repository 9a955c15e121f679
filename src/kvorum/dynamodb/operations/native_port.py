"""Serves DynamoDB operations on the native port, and protects their storage tables.

kvorum's commands and the admin page use only the native port. They send ``DynamoQuery``, which
every node handles, whether or not its DynamoDB port is open. Both ports run the same code, so
validation, indexes, streams and access rights are the same too.

Native puts to storage tables are rejected in ``features/atomic/requests.py``. This feature rejects
the native requests that would drop, rename or reconfigure a storage table that is in use.
"""

from collections.abc import Callable, Mapping
from functools import cached_property, partial
from typing import TYPE_CHECKING

from kvorum.base.overrides import override
from kvorum.dynamodb.operations.cut_feature import TransactionCuts
from kvorum.dynamodb.operations.leader_functions import register_functions
from kvorum.dynamodb.operations.runtime import ApiRuntime
from kvorum.dynamodb.operations.store.index_maintenance import ITEM_END
from kvorum.dynamodb.operations.vectors.feature import VectorSearch
from kvorum.errors import BadRequest, UnknownTable
from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.atomic.raft.entry import changed_table_of, records_of
from kvorum.model.dynamodb_cuts import without_undo
from kvorum.model.dynamodb_names import PREFIX, is_storage_name, parse_storage_name
from kvorum.model.records.record import HEAD_BYTES, Value
from kvorum.model.records.stored_record import record_of
from kvorum.model.table_options import FIXED_FOR_ATOMIC
from kvorum.model.tables import TableSettings, is_dynamodb_storage, options_of
from kvorum.protocol.environment import ClientChannel
from kvorum.protocol.feature import Feature
from kvorum.protocol.replicas.due_index import CONCLUDE, CONFIRM, RELEASE, UNDO, UNLOCK, DueRow
from kvorum.protocol.request_handlers import RequestHandler, anybody
from kvorum.wire.messages import Message, TableCreate, TableDrop, TableQuery, TableSet
from kvorum.wire.messages.dynamodb import DynamoQuery

if TYPE_CHECKING:
    from kvorum.dynamodb.operations.native_calls import NativeCalls


class NativePort(Feature):
    """The node feature through which native clients reach DynamoDB tables."""

    def __init__(self, runtime: ApiRuntime) -> None:
        self._runtime = runtime
        self._registry = runtime.node.registry
        self._core_handlers = dict(runtime.node.request_handlers)
        self._has_calls = False

    @classmethod
    def add_to(cls, runtime: ApiRuntime) -> None:
        """Add this feature and the API's leader functions to a node that has no connections yet."""
        register_functions()
        feature = cls(runtime)
        runtime.node.add_feature(feature)
        runtime.node.add_feature(VectorSearch(runtime))
        runtime.node.feature(AtomicTables).groups.state_machine.on_expiry = feature._on_expiry
        runtime.node.tables.long_names.read_catalog = lambda then: feature.calls.read_names(then)
        for queue in (UNLOCK, CONFIRM, RELEASE):
            runtime.node.due_work.add_handler(queue, partial(feature._on_due, queue))
        cuts = TransactionCuts(runtime.node, lambda: feature.calls.api)
        runtime.node.add_feature(cuts)
        for queue, clock in ((UNDO, cuts.due_cut), (CONCLUDE, cuts.replicated_wall)):
            runtime.node.due_work.add_handler(queue, partial(feature._on_due, queue), clock)

    @override
    def request_handlers(self) -> Mapping[type[Message], RequestHandler]:
        core = self._core_handlers
        return {
            # Each operation checks the rights on the tables that its body names.
            DynamoQuery: RequestHandler(self._on_operation, anybody),
            TableQuery: core[TableQuery]._replace(handle=self._on_table_query),
            TableCreate: core[TableCreate]._replace(handle=self._on_table_create),
            TableSet: core[TableSet]._replace(handle=self._on_table_set),
            TableDrop: core[TableDrop]._replace(handle=self._on_table_drop),
        }

    @property
    @override
    def has_pending_requests(self) -> bool:
        return self._has_calls and self.calls.open_count + self.calls.api.uninterruptible_calls > 0

    @cached_property
    def calls(self) -> "NativeCalls":
        # Imported on first use, so that a node without a DynamoDB port does not load the operations
        # at startup.
        from kvorum.dynamodb.operations.native_calls import NativeCalls

        self._has_calls = True
        return NativeCalls(self._runtime)

    def _on_expiry(self, entry: bytes) -> None:
        """Have an expired item's index entries removed, even on a node without a DynamoDB port."""
        node, table = self._runtime.node, self._registry.live(changed_table_of(entry))
        if table is not None and parse_storage_name(table.name) is not None:
            key, previous = records_of(entry)[-1]
            item = without_undo(Value(record_of(previous)[HEAD_BYTES:]).data) or b""
            if ITEM_END in item:
                node.records.due.add(RELEASE, node.env.wall, key, item)

    def _on_due(
        self, queue: int, partition: int, rows: list[DueRow], done: Callable[[bool], None]
    ) -> None:
        from kvorum.dynamodb.operations.tables.due_cleanup import begin_cleanup

        begin_cleanup(self.calls.api, queue, partition, rows, done)

    def _on_operation(self, client: ClientChannel, query: DynamoQuery) -> None:
        self.calls.answer(client, query)

    def _storage_table(self, name: str) -> TableSettings | None:
        settings = self._registry.by_name(name)
        return settings if settings is not None and is_dynamodb_storage(settings) else None

    def _means_dynamodb_table(self, name: str) -> bool:
        """Return whether a name like ``dynamodb.carts`` refers to a DynamoDB table."""
        if not name.startswith(PREFIX) or self._registry.by_name(name) is not None:
            return False
        stored = (parse_storage_name(table.name) for table in self._registry.tables())
        return any(parsed is not None and PREFIX + parsed.table == name for parsed in stored)

    def _on_table_query(self, client: ClientChannel, query: TableQuery) -> None:
        """Look up a native table, with a specific error if the name belongs to a DynamoDB table."""
        name = query.name
        if self._means_dynamodb_table(name):
            raise UnknownTable(
                f"{name} is a DynamoDB table, which native requests cannot read or write. Use the "
                "DynamoDB API, or kvorum get, keys, import and export"
            )
        # The error mentions a DynamoDB table of this name only if the cluster has no
        # authentication. With authentication, the caller might lack the right to know that the
        # table exists.
        is_missing = self._runtime.access() is None and self._registry.by_name(name) is None
        if is_missing and self._means_dynamodb_table(PREFIX + name):
            raise UnknownTable(
                f"there is no table {name!r}; the DynamoDB table of that name is {PREFIX}{name}"
            )
        self._core_handlers[TableQuery].handle(client, query)

    def _on_table_create(self, client: ClientChannel, request: TableCreate) -> None:
        """Create a native table, unless the requested name already refers to a DynamoDB table."""
        if not is_storage_name(request.name) and self._means_dynamodb_table(request.name):
            raise BadRequest(f"{request.name} is the name of a DynamoDB table; choose another name")
        self._core_handlers[TableCreate].handle(client, request)

    def _on_table_set(self, client: ClientChannel, request: TableSet) -> None:
        """Change a table's settings. A table with DynamoDB data accepts only new rate limits."""
        settings = self._storage_table(request.name)
        if settings is not None:
            changed = [
                option
                for option, value in options_of(settings).items()
                if option not in FIXED_FOR_ATOMIC and request.options.get(option, value) != value
            ]
            if request.new_name or changed:
                raise BadRequest(
                    f"table {request.name!r} belongs to the DynamoDB API, so its "
                    f"{', '.join(changed) or 'name'} cannot be changed; only limits can. To let "
                    "items expire, call UpdateTimeToLive"
                )
        self._core_handlers[TableSet].handle(client, request)

    def _on_table_drop(self, client: ClientChannel, request: TableDrop) -> None:
        """Drop a native table, unless it stores the data of an existing DynamoDB table."""
        drop = self._core_handlers[TableDrop].handle
        # Requests from the DynamoDB API need no check, because the API drops a native table only
        # when no DynamoDB table uses that native table any more.
        if self._storage_table(request.name) is None or self.calls.is_api(client):
            drop(client, request)
        else:
            self.calls.drop_if_unused(client, request, drop)
