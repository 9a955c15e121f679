"""Looks up the native or DynamoDB table whose changes a trigger delivers."""

from contextlib import suppress
from typing import NamedTuple

import msgspec

from kvorum.client.dynamodb import DynamoRequest, ItemTable, body_of
from kvorum.client.ops.control_requests import make_table_request
from kvorum.client.sync_client import Client
from kvorum.errors import QuorumNotMet, UnknownTable
from kvorum.model.dynamodb_names import PREFIX
from kvorum.model.quorum import Resolution
from kvorum.model.tables import TABLE_NAME
from kvorum.wire.messages import TableAnswer


class SourceTable(NamedTuple):
    """One table, as opposed to an earlier or later table of the same name."""

    name: str
    id: bytes  # For a DynamoDB table, the id of the native table that stores its items.
    resolution: Resolution
    items: ItemTable | None = None  # Set for a DynamoDB table.

    @property
    def has_log(self) -> bool:
        """Whether a trigger receives every change, and not only the latest state of each key."""
        return self.resolution is Resolution.ATOMIC

    def check_id(self, current_id: bytes) -> None:
        """Raise ``UnknownTable`` if the table's name has been found to belong to another id."""
        if current_id != self.id:
            raise UnknownTable(
                f"table {self.name!r} was dropped, and its name now belongs to another table; "
                "start the trigger again to deliver the changes of that table"
            )


def find_table(client: Client, name: str) -> SourceTable:
    """Return the table that has this name now. Raises ``UnknownTable``."""
    if name.startswith(PREFIX) and TABLE_NAME.fullmatch(name) is None:
        return _dynamodb_table(client, name)  # DynamoDB allows longer names.
    try:
        settings = client.runtime.run(make_table_request(name)).tables[0]
    except UnknownTable:
        if not name.startswith(PREFIX):
            raise
    except QuorumNotMet:
        # Only the voters can rule out a native table, but a DynamoDB table does not need them.
        if name.startswith(PREFIX):
            with suppress(UnknownTable):
                return _dynamodb_table(client, name)
        raise
    else:
        return SourceTable(name, settings.id, settings.resolution)
    return _dynamodb_table(client, name)


def _dynamodb_table(client: Client, name: str) -> SourceTable:
    short_name = name.removeprefix(PREFIX)
    # Without limits, ConfigureStorage changes nothing, and needs only read access to the table.
    keys, storage = (
        body_of(client.runtime.run(DynamoRequest(operation, {"TableName": short_name})), short_name)
        for operation in ("DescribeKeys", "ConfigureStorage")
    )
    table_id = msgspec.json.decode(storage, type=TableAnswer).tables[0].id
    return SourceTable(name, table_id, Resolution.ATOMIC, msgspec.json.decode(keys, type=ItemTable))
