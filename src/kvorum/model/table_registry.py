"""The settings of all tables, indexed by id and by name. ``tables.py`` has the rule for merging."""

from collections.abc import Callable, Iterable
from typing import Final

import msgspec

from kvorum.model.key_hashing import blake2b
from kvorum.model.quorum import Resolution
from kvorum.model.request_settings import RequestSettings
from kvorum.model.tables import (
    DEFAULT_TABLE,
    DEFAULT_TABLE_ID,
    TableSettings,
    encodable,
    is_internal,
    merged,
    without_resets,
)

VERSION_BYTES: Final = 8


class TableRegistry:
    """All tables that this node knows, including dropped ones.

    Two registries that have merged the same settings are equal, regardless of the order of the
    merges.
    """

    def __init__(self, known: Iterable[TableSettings] = ()) -> None:
        self._by_id: dict[bytes, TableSettings] = {}
        self._live: dict[bytes, TableSettings] = {}
        self._internal: dict[bytes, TableSettings] = {}  # The live tables of consumers.
        # Looks up a table by id, and returns None if it is unknown or dropped.
        self.live: Callable[[bytes], TableSettings | None] = self._live.get
        # For each existing table, by id, the settings that every request needs. Atomic tables are
        # left out, because their requests take a separate code path.
        self.plain: dict[bytes, RequestSettings] = {}
        # The ids of the live tables that order writes by timestamp.
        self.timestamp_ordered_ids: dict[bytes, None] = {}
        # The ids of dropped tables. They are kept separately for fast lookups, because the table of
        # every outgoing record is checked against them.
        self.dropped_ids: dict[bytes, None] = {}
        # The ids of the live tables with each name, in ascending order. Several ids mean a name
        # conflict.
        self._by_name: dict[str, list[bytes]] = {}
        # The ids of the live tables whose name refers to another table.
        self.hidden_ids: dict[bytes, None] = {}
        self._version = 0  # The cached ``version``, or 0 if it must be recomputed.
        self._sorted: list[TableSettings] | None = None  # The cached result of ``tables``.
        for settings in known:
            self.merge(settings)

    def merge(self, settings: TableSettings) -> bool:
        """Merge a table's settings into the registry; return whether the known ones changed."""
        if settings.id == DEFAULT_TABLE_ID and (settings.dropped or settings.name != DEFAULT_TABLE):
            # Ignore an update that drops or renames the table ``default``. Only a faulty node would
            # send one.
            return False
        current = self._by_id.get(settings.id)
        settings = merged(current or settings, settings)
        if settings == current:
            return False
        self._by_id[settings.id] = settings
        self._version = 0
        self._sorted = None
        if current is not None and not current.dropped:
            self._forget_name(current)
        if settings.dropped:
            self.dropped_ids[settings.id] = None
        else:
            self._live[settings.id] = settings
            if is_internal(settings):
                self._internal[settings.id] = settings
            if settings.resolution != Resolution.ATOMIC:
                self.plain[settings.id] = RequestSettings(settings)
            if settings.resolution in (Resolution.LWW, Resolution.MAP):
                self.timestamp_ordered_ids[settings.id] = None
            ids = self._by_name.setdefault(settings.name, [])
            ids.append(settings.id)
            ids.sort()
            self.hidden_ids.update(dict.fromkeys(ids[1:]))
        return True

    def _forget_name(self, settings: TableSettings) -> None:
        del self._live[settings.id]
        self._internal.pop(settings.id, None)
        outdated = self.plain.pop(settings.id, None)
        if outdated is not None:
            outdated.is_current = False
        self.timestamp_ordered_ids.pop(settings.id, None)
        ids = self._by_name[settings.name]
        ids.remove(settings.id)
        self.hidden_ids.pop(settings.id, None)
        if ids:
            self.hidden_ids.pop(ids[0], None)
        else:
            del self._by_name[settings.name]

    def by_id(self, table_id: bytes) -> TableSettings | None:
        """Return the settings of a table id, even if the table was dropped."""
        return self._by_id.get(table_id)

    def by_name(self, name: str) -> TableSettings | None:
        """Return the existing table with this name, or None.

        If several tables have the name, every node picks the one with the lowest id.
        """
        ids = self._by_name.get(name)
        return None if ids is None else self._live[ids[0]]

    def conflicts(self, name: str) -> tuple[TableSettings, ...]:
        """Return the tables that share this name, or an empty tuple if there is no conflict."""
        ids = self._by_name.get(name, [])
        return tuple(self._live[table_id] for table_id in ids) if len(ids) > 1 else ()

    def tables(self) -> list[TableSettings]:
        """Return the live tables except the internal ones, sorted by name and id for display."""
        if self._sorted is None:
            visible = [table for table in self._live.values() if table.id not in self._internal]
            self._sorted = sorted(visible, key=lambda table: (table.name, table.id))
        return self._sorted.copy()

    @property
    def table_count(self) -> int:
        """The number of tables that ``tables`` returns."""
        return len(self._live) - len(self._internal)

    def internal_tables(self) -> list[TableSettings]:
        """Return the live internal tables of consumers."""
        return list(self._internal.values())

    @property
    def version(self) -> int:
        """A hash of all settings, which is equal on nodes that know the same settings.

        Options that were reset do not count, so that a reset option hashes like an absent one.
        """
        if not self._version:
            encoded = msgspec.msgpack.encode(
                [encodable(without_resets(settings)) for settings in self.all_settings()]
            )
            digest = blake2b(encoded, digest_size=VERSION_BYTES).digest()
            self._version = int.from_bytes(digest, "little") | 1
        return self._version

    def all_settings(self) -> list[TableSettings]:
        """Return the settings of all tables, including dropped ones, sorted by id.

        Members exchange this list in the handshake.
        """
        return [self._by_id[table_id] for table_id in sorted(self._by_id)]
