"""Merges the table lists of all nodes that a backup reads.

One node is not enough, because it may not have heard yet that a table was created, changed or
dropped, and a restore skips the records of every table that the manifest does not list.
"""

from kvorum.backup.formats.manifest import BackupTable
from kvorum.client.inspection_results import TableDescription, describe_tables
from kvorum.model.consumers import ConsumerId, consumer_of
from kvorum.model.table_registry import TableRegistry
from kvorum.wire.messages import TableAnswer
from kvorum.wire.messages.backup import NodeCatalog


class Catalog:
    """The newest settings of every table that any node has reported."""

    def __init__(self) -> None:
        self._registry = TableRegistry()
        self._descriptions: dict[bytes, TableDescription] = {}
        self.members: set[int] = set()  # The members that have reported their tables.
        # The ids of the tables of which some node stores records or hints.
        self.stored: set[bytes] = set()

    def add(self, member: int, catalog: NodeCatalog) -> None:
        self.members.add(member)
        self.stored.update(catalog.stored)
        changed = {table.id for table in catalog.tables if self._registry.merge(table)}
        merged = [table for table in self._registry.tables() if table.id in changed]
        for description in describe_tables(TableAnswer(0, merged, limits=catalog.limits)):
            self._descriptions[description.table_id] = description

    @property
    def tables(self) -> list[TableDescription]:
        """The tables that no node knows to be dropped, sorted by name."""
        return [self._descriptions[table.id] for table in self._registry.tables()]

    @property
    def saved_tables(self) -> list[BackupTable]:
        """The tables in the form of a manifest."""
        return [
            {"name": table.name, "id": table.table_id.hex(), **table.options, **table.extra_options}
            for table in self.tables
        ]

    @property
    def saved_limits(self) -> dict[str, dict[str, int]]:
        return {table.table_id.hex(): table.limits for table in self.tables if table.limits}

    @property
    def consumers(self) -> list[ConsumerId]:
        names = [table.name for table in self._registry.internal_tables()]
        return [
            found for name in names if (found := consumer_of(name)) and found.receipts_table == name
        ]

    @property
    def min_w(self) -> int:
        """The smallest write quorum of any table."""
        return min((table.w for table in self._registry.tables()), default=1)

    @property
    def lacks_settings(self) -> bool:
        """Whether there are records of a table that no node has reported.

        This can happen because a replica accepts records before it has heard of their table.
        """
        return any(self._registry.by_id(table_id) is None for table_id in self.stored)
