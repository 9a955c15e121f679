"""Handles client requests to look up, list, change and drop tables."""

from collections.abc import Callable
from functools import partial

from kvorum.errors import QuorumNotMet, UnknownTable
from kvorum.protocol.environment import ClientChannel, begin_request
from kvorum.protocol.shared_state import SharedState
from kvorum.protocol.tables import table_rules
from kvorum.protocol.tables.table_service import Tables, cannot_tell
from kvorum.protocol.tables.table_update import set_table
from kvorum.wire.codec import encode
from kvorum.wire.messages import Message, OptionsRestore, TableDrop, TableList, TableQuery, TableSet


class TableRequests:
    def __init__(self, shared: SharedState, tables: Tables) -> None:
        self._shared = shared
        self._tables = tables
        self._registry = shared.registry
        self._confirmation = shared.confirmation

    def on_query(self, client: ClientChannel, query: TableQuery) -> None:
        """Respond with the table that has the requested name."""
        settings = self._registry.by_name(query.name)
        if settings is None:
            raise UnknownTable(f"there is no table {query.name!r}; create it first")
        tables = list(self._registry.conflicts(query.name)) or [settings]
        client.send(encode(self._tables.described(client, query.request, tables)))

    def on_list(self, client: ClientChannel, query: TableList) -> None:
        """Respond with the tables that the client may see, once their records have been counted."""
        begin_request(client)
        send_list = partial(self._send_list, client, query.request)
        self._confirmation.after_sync(partial(self._tables.counting.count, send_list))

    def _send_list(self, client: ClientChannel, request: int) -> None:
        tables, policy = self._registry.tables(), self._shared.caller_policy
        if (caller := client.caller) is not None:
            tables = [table for table in tables if policy.may_list_table(caller, table)]
        response = self._tables.described(client, request, tables)
        voters, silent = self._tables.voters, self._tables.counting.silent
        heard = [voter for voter in voters.others if voter not in silent]
        response.is_unconfirmed = self._confirmation.is_blank or not voters.are_majority(
            list(filter(self._shared.env.reaches, heard))
        )
        client.answer(encode(response))

    def deny(
        self, client: ClientChannel, query: Message, error: UnknownTable, retry: Callable[[], None]
    ) -> None:
        """Refuse a request for an unknown table, unless a voter knows it. Raises ``Refused``."""
        registry, tables, request = self._registry, self._tables, getattr(query, "request", 0)
        table_id: bytes = getattr(query, "table_id", b"")

        def deny_name(name: str) -> None:
            if registry.by_name(name) is None and self._confirmation.is_blank:
                raise tables.voters.refusal_of_new_disk(cannot_tell(name))
            retry()

        def deny_id() -> None:
            if tables.is_unheard_of(table_id) and self._confirmation.is_blank:
                raise tables.voters.refusal_of_new_disk(cannot_tell(table_id.hex()))
            if registry.live(table_id) is None:
                raise error
            # The request cannot simply be repeated, because its access rights were not checked.
            raise QuorumNotMet(f"this node has only now heard of the table {table_id.hex()}; retry")

        ask_voters = partial(tables.changes.ask_voters, client, request)
        if isinstance(query, TableQuery | TableSet | OptionsRestore | TableDrop):
            name, ids = query.name, [table_id] if table_id else []
            ask_voters(([name], ids), partial(deny_name, name), cannot_tell(name))
        elif table_id and tables.is_unheard_of(table_id):
            ask_voters(([], [table_id]), deny_id, cannot_tell(table_id.hex()))
        else:
            raise error

    def on_set(self, client: ClientChannel, update: TableSet) -> None:
        """Change the settings of a table."""
        set_table(self._shared, self._tables, client, update)

    def on_restore(self, client: ClientChannel, restore: OptionsRestore) -> None:
        """Replace a table's extra options with those from a backup, even with unknown ones."""
        tables = self._tables
        settings = table_rules.after_restore(self._registry, restore, tables.next_version)
        table_rules.check_settings(self._shared, settings)
        tables.check_writable()
        tables.adopt(settings)
        respond = partial(tables.described, client, restore.request, [settings])
        tables.changes.replicate(client, restore.request, [settings], [], respond)

    def on_drop(self, client: ClientChannel, drop: TableDrop) -> None:
        tables, changes, request = self._tables, self._tables.changes, drop.request
        settings, limits = tables.as_dropped(table_rules.table_to_drop(self._registry, drop))
        table_rules.check_settings(self._shared, settings)
        tables.check_writable()
        retry = partial(self.on_drop, client, drop)
        if changes.has_voters(client, request, f"table {drop.name} was not dropped", retry):
            tables.adopt(settings)
            tables.learn([], limits)
            respond = partial(tables.described, client, request, [settings])
            changes.replicate(client, request, [settings], limits, respond, needs_majority=True)
