"""Tracks tables and users through the nodes' logs, so that they are cut like the records."""

from collections.abc import Iterable

import msgspec

from kvorum.backup.consumers import names_by_table
from kvorum.backup.continuous.log_file import SavedCatalog
from kvorum.backup.creation.catalog import Catalog
from kvorum.backup.formats.manifest import SavedUsers
from kvorum.model.dynamodb_names import parse_storage_name
from kvorum.model.keyspace import SPACE_TABLES
from kvorum.model.quorum import Resolution
from kvorum.model.rate_limits import subject_of, table_of
from kvorum.model.table_registry import TableRegistry
from kvorum.model.tables import TableSettings
from kvorum.model.users import AclRegister, UserRegistry
from kvorum.wire.messages.backup import NodeCatalog
from kvorum.wire.messages.user_admin import UserAnswer


class LoggedCatalog:
    """The newest table settings and users that any node has reported or logged."""

    def __init__(self) -> None:
        self._tables = TableRegistry()
        self._users = UserRegistry()
        self._secret_id = ""
        self._saved: SavedCatalog | None = None
        self.stored: set[bytes] = set()  # The ids of the tables that are known to have records.
        # The tables whose records are not saved: DynamoDB indexes, which a restore rebuilds, and
        # the internal tables of consumers.
        self.omitted: set[bytes] = set()
        self._lowest_w: dict[bytes, int] = {}

    def add_report(self, catalog: NodeCatalog, users: UserAnswer) -> None:
        self.stored.update(catalog.stored)
        self._secret_id, self._saved = users.secret_id, None
        self._merge(catalog.tables, [*catalog.limits, *users.users])

    def add_entry(self, key: bytes, value: bytes) -> None:
        """Merge an entry of a node's log."""
        if key.startswith(SPACE_TABLES):
            self._merge([msgspec.msgpack.decode(value, type=TableSettings)], [])
        else:
            self._merge([], [msgspec.msgpack.decode(value, type=AclRegister)])

    def _merge(self, tables: Iterable[TableSettings], registers: Iterable[AclRegister]) -> None:
        for table in tables:
            # A node that lags behind acknowledges writes under its older settings.
            self._lowest_w[table.id] = min(table.w, self._lowest_w.get(table.id, table.w))
            if self._tables.merge(table):
                self._saved = None
                parts = parse_storage_name(table.name)
                if parts and parts.is_index and table.resolution is Resolution.ATOMIC:
                    self.omitted.add(table.id)
        self.omitted.update(table.id for table in self._tables.internal_tables())
        for register in registers:
            if self._users.merge(register):
                self._saved = None

    def take_lowest_w(self) -> dict[bytes, int]:
        """Return the lowest write quorums in the settings that were seen since the last call."""
        lowest, self._lowest_w = self._lowest_w, {}
        return lowest

    @property
    def lacks_settings(self) -> bool:
        """Whether there are records of a table that no node has reported."""
        return any(self._tables.by_id(table_id) is None for table_id in self.stored)

    def saved(self) -> SavedCatalog:
        """Return the current state. The object is shared until the state changes."""
        if self._saved is None:
            tables, users = self._tables.all_settings(), self._users
            limits = [limit for table in tables for limit in users.limits(subject_of(table.id))]
            catalog = Catalog()
            catalog.add(0, NodeCatalog(tables, limits, []))
            registers = [register for register in users.all() if not table_of(register.user)]
            self._saved = SavedCatalog(
                catalog.saved_tables,
                catalog.saved_limits,
                SavedUsers(registers, has_removed=True, secret_id=self._secret_id),
                names_by_table(catalog.consumers),
            )
        return self._saved
