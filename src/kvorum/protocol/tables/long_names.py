"""The full names of the DynamoDB tables whose storage tables have only the first 95 characters.

Rights refer to full names, which only the DynamoDB API's catalog has. A node learns a name when it
opens the table, or reads the catalog when a user who needs the name logs in. The name of a storage
table contains the id of its DynamoDB table, so a name that has been read stays valid.
"""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

from kvorum.base.durations import DESCRIPTION_CACHE
from kvorum.errors import Overloaded
from kvorum.model.dynamodb_names import PREFIX, STORED_NAME_MAX
from kvorum.model.tables import TableSettings
from kvorum.protocol.shared_state import SharedState

# The length of the name of the table with the items. An index's table has a further suffix.
_STORAGE_NAME_LENGTH: Final = len(PREFIX) + STORED_NAME_MAX + len(".0123456789ab")
# The names of each storage table and of its DynamoDB table, or None if the catalog is unavailable.
CatalogNames = Iterable[tuple[str, str]] | None


class LongNames:
    def __init__(self, shared: SharedState) -> None:
        self._shared = shared
        # Reads the catalog, and passes the result to a callback. The DynamoDB API installs this.
        self.read_catalog: Callable[[Callable[[CatalogNames], None]], None] = lambda then: then(())
        self._names: dict[str, str] = {}
        # The storage tables that the catalog did not have, and until when that counts as current.
        # Such a table may still be in the middle of its creation.
        self._absent: set[str] = set()
        self._absent_until = 0
        self._is_reading = False

    def public_name(self, table: TableSettings) -> str:
        """Return the name by which rights refer to a storage table, or "" if it has none.

        Raises ``Overloaded`` while the catalog is being read, so that the client retries.
        """
        storage = table.name[:_STORAGE_NAME_LENGTH]
        if storage in self._names:
            return PREFIX + self._names[storage]
        if storage in self._absent and self._shared.env.now < self._absent_until:
            return ""
        if not self._is_reading:
            self._is_reading = True
            tables = [*self._shared.registry.tables(), table]
            wanted = {each.name[:_STORAGE_NAME_LENGTH] for each in tables}
            self.read_catalog(partial(self._on_read, wanted))
        raise Overloaded(f"this node is looking up the full name of the table {storage}; retry")

    def remember(self, storage: str, name: str) -> None:
        """Record which DynamoDB table a storage table belongs to, if its name does not say so."""
        if len(storage) == _STORAGE_NAME_LENGTH:
            self._names[storage] = name

    def _on_read(self, wanted: set[str], names: CatalogNames) -> None:
        self._is_reading = False
        if names is not None:
            for storage, name in names:
                self.remember(storage, name)
            self._absent = wanted - self._names.keys()
            self._absent_until = self._shared.env.now + DESCRIPTION_CACHE.us
