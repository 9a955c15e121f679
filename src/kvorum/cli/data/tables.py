"""The ``kvorum table`` commands, which create, list, show, change and drop tables."""

from typing import Annotated

from kvorum.base.quantities import size_text
from kvorum.cli.framework.common_options import (
    DEFAULT_NODES,
    Limit,
    Nodes,
    Yes,
    connect_to,
    dynamodb_table,
    tables_named,
    utf8,
)
from kvorum.cli.framework.output import out, printed_warnings, require_consent
from kvorum.client.arguments import table_id_bytes
from kvorum.client.inspection_results import TableDescription
from kvorum.client.sync_client import Client
from kvorum.dynamodb import native_access
from kvorum.errors import BadRequest, SettingsInvalid
from kvorum.model.cluster.topology import Topology
from kvorum.model.rate_limits import limits_text
from kvorum.model.table_options import OPTIONS, OptionValue, TableChanges, TableOptions, unit_of
from kvorum.status.hidden_tables import hidden_tables
from kvorum.status.json_views import member_name, table_document

Name = Annotated[str, "NAME", "The name of the table.", {"check": utf8}]


def create(
    name: Name, options: TableOptions, limit: Limit = None, nodes: Nodes = DEFAULT_NODES
) -> None:
    """Create a table. Settings that you omit have the same values as in the table "default".

    If the table already exists, the command succeeds unless the table's settings differ from those
    that you specify.
    """
    with connect_to(nodes) as client:
        created = client.create_table(name, limits=dict(limit or ()), **options)
        _show(client, created)


def size_cells(table: TableDescription) -> list[str]:
    """Return the cells for a table's record count and size, or empty cells if they are unknown."""
    if table.records is None or table.record_bytes is None:
        return ["", ""]
    about = "about " if table.about else ""
    return [f"{about}{table.records:,}", size_text(table.record_bytes)]


def list_tables(nodes: Nodes = DEFAULT_NODES) -> None:
    """List all tables with their settings, record counts and sizes before replication."""
    with connect_to(nodes) as client, printed_warnings():
        tables = client.tables()
        topology = client.topology
    out.json([table_document(table, topology) for table in tables])
    out.table(
        [
            "table",
            ">r",
            ">w",
            "resolution",
            "durability",
            "sloppy",
            ">ttl s",
            "",
            "limits",
            ">records",
            ">size",
        ],
        [
            [
                table.name,
                str(table.r),
                str(table.w),
                table.resolution,
                table.durability,
                _sloppy_text(table),
                str(table.ttl_seconds or ""),
                f"conflict: id {table.table_id.hex()}" if table.conflict else "",
                limits_text(table.limits),
                *size_cells(table),
            ]
            for table in tables
        ],
    )


def show(name: Name, nodes: Nodes = DEFAULT_NODES) -> None:
    """Show one table with all its settings."""
    with connect_to(nodes) as client:
        if (items := dynamodb_table(client, name)) is not None:
            _show(client, native_access.configure(client, items, {}))
        else:
            _show(client, *tables_named(client, name))


def set_table(
    name: Name, options: TableChanges, limit: Limit = None, nodes: Nodes = DEFAULT_NODES
) -> None:
    """Change the settings of a table. Settings that you omit are kept.

    The conflict resolution mode of a table is fixed when the table is created. For a DynamoDB table
    (dynamodb.NAME), you can only change --limit, and disable the time to live with --ttl 0.
    """
    given = {option: value for option, value in options.items() if value is not None}
    with connect_to(nodes) as client:
        if (items := dynamodb_table(client, name)) is None:
            changed = client.set_table(name, limits=dict(limit or ()), **options)
        elif given and given != {"ttl_seconds": 0}:
            raise SettingsInvalid(
                f"{name} is a DynamoDB table, so only --limit and --ttl 0 can be set here. "
                "Change its other settings with UpdateTable or UpdateTimeToLive in the DynamoDB API"
            )
        else:
            if given:
                request = {"TableName": items.name}
                native_access.run_operation(client, "DisableTimeToLive", request, writes=True)
            changed = native_access.configure(client, items, dict(limit or ()))
        _show(client, changed)


def drop(
    name: Name,
    table_id: Annotated[
        str | None, "--id HEX", "The ID of the table to drop, if two tables have the same name."
    ] = None,
    yes: Yes = False,
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """Drop a table and permanently delete all of its records.

    The command asks for confirmation. If there is no terminal, for example in a script, pass --yes.
    """
    try:
        id_bytes = None if table_id is None else table_id_bytes(table_id)
    except BadRequest:
        text = (
            f"--id {table_id!r}: must be 16 hexadecimal digits, as printed by `kvorum table show`"
        )
        raise SettingsInvalid(text) from None
    question = f"Drop the table {name} and permanently delete all of its records?"
    require_consent(question, yes, "nothing was dropped")
    with connect_to(nodes) as client:
        if id_bytes is None and (items := dynamodb_table(client, name)) is not None:
            request = {"TableName": items.name}
            native_access.run_operation(client, "DeleteTable", request, writes=True)
        else:
            client.drop_table(name, table_id=id_bytes)
    out.json({"outcome": "ok", "dropped": name})
    out.line(f"dropped {name}")


def _show(client: Client, *tables: TableDescription) -> None:
    """Show all tables of one name, and say which of them are hidden."""
    topology = client.topology
    documents = [table_document(table, topology) for table in tables]
    out.json(documents[0] if len(documents) == 1 else documents)
    for table in tables:
        _show_one(table, topology)
    for hidden in hidden_tables(tables):
        out.note(hidden.warning)


def _option_row(name: str, value: OptionValue) -> list[str]:
    option, unit = OPTIONS[name], unit_of(name)
    label = option.label or name
    if isinstance(value, bool):
        text = "yes" if value else "no"
    elif isinstance(value, str) or not unit:
        text = str(value)
    elif value:
        text = size_text(value) if unit == "bytes" else f"{value} s"
    else:
        return [label, "none"]
    return [label, option.template.format(text)]


def _show_one(table: TableDescription, topology: Topology) -> None:
    unreached = ", ".join(member_name(topology, member) for member in table.unreached)
    out.table(
        ["setting", "of " + table.name],
        [
            ["r, w", f"{table.r}, {table.w} of n={topology.n}"],
            *(
                _option_row(name, getattr(table, name))
                for name in OPTIONS
                if name not in ("r", "w")
            ),
            *(
                [name, f"{value} (a setting of a newer release)"]
                for name, value in table.extra_options.items()
                if name not in OPTIONS
            ),
            ["limits", f"{limits_text(table.limits)} at each node" if table.limits else "none"],
            ["id", table.table_id.hex()],
        ],
    )
    if unreached:
        out.note(f"not yet applied on: {unreached}")


def _sloppy_text(table: TableDescription) -> str:
    if table.extra_options.get("sloppy_reads"):
        return "also reads" if table.sloppy else "only reads"
    return "yes" if table.sloppy else "no"
