"""The commands ``kvorum consumer list`` and ``kvorum consumer drop``."""

from contextlib import suppress
from typing import Annotated, Final

from kvorum.admin.consumer_status import (
    activity_text,
    backlog_text,
    consumer_document,
    log_triggers,
)
from kvorum.cli.framework.common_options import (
    DEFAULT_NODES,
    Nodes,
    TableName,
    Yes,
    connect_to,
    table_named,
    utf8,
)
from kvorum.cli.framework.output import out, require_consent
from kvorum.errors import BadRequest, NotAllowed, UnknownTable
from kvorum.model.tables import LEASES
from kvorum.triggers.backlog import logged_tables
from kvorum.triggers.source_table import find_table
from kvorum.triggers.state.removal import drop_trigger, has_trigger
from kvorum.triggers.state_tables import check_name

NOT_LISTED: Final = "triggers on atomic and DynamoDB tables are not listed"


def list_consumers(
    table: Annotated[
        str | None, "--table, -t NAME", "List only the consumers of this table.", {"check": utf8}
    ] = None,
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """List the consumers and triggers, with the backlog of each.

    A consumer is created by follow() in Python, and by kvorum trigger or kvorum watch on a table
    that is not atomic. A trigger on an atomic or DynamoDB table is listed as trigger/NAME, with the
    number of changes that it has left. Other readers of change feeds and streams are not listed.

    The backlog is "at least N" or "unknown" if the nodes have not counted all keys, for example
    because there are very many, or because the table is being written to.
    """
    with connect_to(nodes) as client:
        tables = client.tables()
        if logged_tables(tables) and all(other.name != LEASES for other in tables):
            try:
                with suppress(UnknownTable):  # No such trigger has ever run.
                    table_named(client, LEASES)
            except NotAllowed as error:
                out.note(f"{NOT_LISTED}, because {error}")
        is_dynamodb = table is not None and logged_tables(tables).get(table, False)
        followers = [] if is_dynamodb else client.consumers(table)
        consumers = [*map(consumer_document, followers), *log_triggers(client, tables, table)]
    out.json(consumers)
    out.table(
        ["table", "consumer", ">backlog", "last active"],
        [
            [consumer.table, consumer.name, backlog_text(consumer), activity_text(consumer)]
            for consumer in consumers
        ],
    )


def drop(
    name: Annotated[str, "NAME", "The name of the consumer or trigger.", {"check": utf8}],
    table: TableName,
    yes: Yes = False,
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """Drop a consumer or trigger, and permanently delete its progress and its dead letters.

    Its running processes stop with an error. If the name is used again, the new consumer receives
    all existing keys, but never learns of keys that were deleted in the meantime. The table's
    records are not affected.

    If an atomic table has both a consumer and a trigger of this name, trigger/NAME is the trigger.

    The command asks for confirmation. If there is no terminal, for example in a script, pass --yes.
    """
    trigger = name.removeprefix("trigger/")
    with connect_to(nodes) as client:
        source = find_table(client, table)
        followers = [] if source.items else client.consumers(table)
        follower = next((consumer for consumer in followers if consumer.name == name), None)
        is_trigger = False
        if follower is None:
            check_name(trigger)
            is_trigger = has_trigger(client, source, trigger)
        elif not source.has_log:
            try:
                is_trigger = has_trigger(client, source, trigger)
            except NotAllowed as error:
                out.note(f"if this consumer is a trigger, its dead letters remain, because {error}")
        if follower is not None:
            consumer = consumer_document(follower)
            out.note(
                f"Dropping the consumer {name} of table {table} permanently deletes its saved "
                f"progress (backlog: {backlog_text(consumer)}; last active: "
                f"{activity_text(consumer)}){' and its dead letters' if is_trigger else ''}. "
                "Processes that are running as this consumer stop. A new consumer of that name "
                "receives all keys again, but is not told about the deletes that the old consumer "
                "had not yet received."
            )
        elif is_trigger:
            out.note(
                f"Dropping the trigger {trigger} of table {table} permanently deletes its position "
                "and its dead letters. Processes that are running this trigger stop."
            )
        else:
            raise BadRequest(
                f"table {table!r} has no consumer {name!r}; see `kvorum consumer list`"
            )
        require_consent(f"Drop the consumer {name}?", yes, "nothing was dropped")
        if is_trigger:
            drop_trigger(client, table, trigger)
        else:
            client.drop_consumer(table, name)
    out.json({"outcome": "ok", "table": table, "dropped": name})
    out.line(f"dropped the consumer {name} of table {table}")
