"""Stores the settings of tables that have no effect on an emulator, such as resource policies.

They are not part of a table's description, so that a cluster can never report one of them.
"""

from collections.abc import Callable
from copy import deepcopy
from typing import Any

import msgspec
import structlog

from kvorum.dynamodb.emulator.records import (
    SETTINGS_KEY,
    delete_records,
    read_records,
    write_record,
)
from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.leader_functions import encode
from kvorum.dynamodb.operations.runtime import Steps


class ReplicaSettings(msgspec.Struct, omit_defaults=True):
    """The settings of a replica that are independent of those of the original table."""

    recovery_days: int = 0  # 0 if point-in-time recovery is disabled.
    is_protected: bool = False
    tags: dict[str, str] = {}


class Settings(msgspec.Struct, omit_defaults=True):
    """The settings of one table. The innermost dictionaries are members of responses."""

    table_id: str
    # By the label of the stream, or "" for the table.
    policies: dict[str, dict[str, str]] = {}
    # The enabled insights, by the name of the index, or "" for the table.
    insights: dict[str, dict[str, Any]] = {}
    destinations: dict[str, dict[str, str]] = {}  # By the ARN of the Kinesis stream.
    # The regions of a global table, including the original one. All serve the same items.
    replicas: dict[str, dict[str, Any]] = {}
    of_replicas: dict[str, ReplicaSettings] = {}  # By region, without the original one.
    consistency: str = "EVENTUAL"  # The MultiRegionConsistency of a global table.
    restore: dict[str, Any] = {}  # The RestoreSummary of a table that came from a backup.


class SettingsStore:
    """The settings of all tables, which are read once and then kept in memory."""

    def __init__(self) -> None:
        self._by_id: dict[str, Settings] | None = None
        self._logged: set[str] = set()

    def forget(self) -> None:
        """Read the settings again when they are next needed."""
        self._by_id = None

    def all(self, call: ApiCall) -> Steps[dict[str, Settings]]:
        """Return the settings of the tables that have any, by the id of the table."""
        if self._by_id is None:
            values = yield from read_records(call, SETTINGS_KEY)
            stored = [msgspec.json.decode(value, type=Settings) for value in values]
            if self._by_id is None:  # Another call may have loaded and changed them meanwhile.
                self._by_id = {settings.table_id: settings for settings in stored}
        return self._by_id

    def of(self, call: ApiCall, table_id: str) -> Steps[Settings]:
        return (yield from self.all(call)).get(table_id) or Settings(table_id)

    def change(
        self, call: ApiCall, table_id: str, edit: Callable[[Settings], None]
    ) -> Steps[Settings]:
        """Let ``edit`` modify a table's settings or raise ``Failure``, and return the result."""

        def steps() -> Steps[Settings]:
            old = yield from self.of(call, table_id)
            settings = deepcopy(old)
            edit(settings)
            if settings != old:
                yield from write_record(call, (SETTINGS_KEY, table_id.encode()), encode(settings))
                (yield from self.all(call))[table_id] = settings
            return settings

        call.outlive_connection()
        return (yield from call.run_exclusively(steps()))

    def delete(self, call: ApiCall, table_id: str) -> Steps[None]:
        if (yield from self.all(call)).pop(table_id, None) is not None:
            yield from delete_records(call, [(SETTINGS_KEY, table_id.encode())])

    def log_once(self, text: str) -> None:
        """Say in the log, once for each kind of setting, that the setting has no effect."""
        if text not in self._logged:
            self._logged.add(text)
            structlog.get_logger("kvorum").warning("dynamodb_setting_without_effect", text=text)
