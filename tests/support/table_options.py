"""Gives tables the options of a later release."""

from kvorum import Client, TableDescription
from kvorum.client.inspection_results import describe_tables
from kvorum.client.ops.control_requests import ControlRequest
from kvorum.model.table_options import OptionValue
from kvorum.wire.messages import OptionsRestore, TableAnswer, TableQuery


def restore_options(client: Client, table: str, options: dict[str, OptionValue]) -> None:
    client.runtime.run(ControlRequest(OptionsRestore(0, table, options), TableAnswer))


def table_at(client: Client, member: int, table: str) -> TableDescription:
    """Return a table as one member knows it."""
    request = ControlRequest(TableQuery(0, table), TableAnswer, target=member)
    return describe_tables(client.runtime.run(request))[0]
