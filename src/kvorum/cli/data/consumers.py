"""The commands ``kvorum consumer list`` and ``kvorum consumer drop``."""

from contextlib import suppress
from typing import Annotated, Final

from kvorum.cli.framework.common_options import (
    DEFAULT_NODES,
    Nodes,
    TableName,
    Yes,
    connect_to,
    table_named,
    utf8,
)
from kvorum.cli.framework.output import out, printed_warnings, require_consent
from kvorum.client.sync_client import Client
from kvorum.errors import BadRequest, NotAllowed, UnknownTable
from kvorum.model.tables import CONSUMERS, LEASES, LEGACY_CONSUMERS
from kvorum.status.consumers import (
    activity_text,
    backlog_text,
    consumer_document,
    consumer_state,
    dead_letters_text,
    lag_text,
)
from kvorum.triggers.backlog import FEED, logged_tables, saved_position
from kvorum.triggers.source_table import find_table
from kvorum.triggers.state.removal import drop_trigger, has_trigger
from kvorum.triggers.state_tables import TRIGGER_NAME

NOT_LISTED: Final = "triggers on atomic and DynamoDB tables are not listed"
COLUMNS: Final = (backlog_text, activity_text, lag_text, dead_letters_text)


def list_consumers(
    table: Annotated[
        str | None, "--table, -t NAME", "List only the consumers of this table.", {"check": utf8}
    ] = None,
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """List the consumers and triggers, with their backlogs and dead letters.

    A consumer is created by follow() in Python, and by kvorum trigger or kvorum watch on a table
    that is not atomic. A trigger on an atomic or DynamoDB table is listed as trigger/NAME, and a
    named consumer of changes() as feed/NAME. Their lag is the age of the oldest change that they
    have not handled, and they lose changes that are older than a day.

    The backlog is "at least N" or "unknown" if the nodes have not counted all keys, for example
    because there are very many, or because the table is being written to.
    """
    with connect_to(nodes) as client, printed_warnings():
        tables = client.tables()
        if logged_tables(tables) and all(other.name != LEASES for other in tables):
            try:
                with suppress(UnknownTable):  # No such trigger has ever run.
                    table_named(client, LEASES)
            except NotAllowed as error:
                out.note(f"{NOT_LISTED}, because {error}")
        is_dynamodb = table is not None and logged_tables(tables).get(table, False)
        followers = [] if is_dynamodb else client.consumers(table)
        consumers = consumer_state(client, tables, table).with_followers(followers)
    out.json(consumers)
    out.table(
        ["table", "consumer", ">backlog", "last active", ">lag", ">dead letters"],
        [
            [consumer.table, consumer.name, *(text(consumer) for text in COLUMNS)]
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

    If an atomic table has several consumers of this name, trigger/NAME is the trigger, and
    feed/NAME is the consumer of changes(), which you must stop first.

    The command asks for confirmation. If there is no terminal, for example in a script, pass --yes.
    """
    trigger = name.removeprefix("trigger/")
    with connect_to(nodes) as client:
        source = find_table(client, table)
        followers = [] if source.items else client.consumers(table)
        follower = next((consumer for consumer in followers if consumer.name == name), None)
        is_trigger, feed_stores = False, []
        feed_key = f"{table}/{name.removeprefix(FEED)}"
        if follower is None:
            if TRIGGER_NAME.fullmatch(trigger):
                is_trigger = has_trigger(client, source, trigger)
            if not is_trigger and source.has_log:
                feed_stores = _tables_with_position(client, feed_key)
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
        elif feed_stores:
            out.note(
                f"Dropping the consumer {name} of table {table} permanently deletes its position. "
                "A new consumer of that name starts with the oldest stored change. A process that "
                "is still running saves its position again."
            )
        else:
            raise BadRequest(
                f"table {table!r} has no consumer {name!r}; see `kvorum consumer list`"
            )
        require_consent(f"Drop the consumer {name}?", yes, "nothing was dropped")
        if is_trigger:
            drop_trigger(client, table, trigger)
        elif feed_stores:
            for store in feed_stores:
                client.table(store).delete(feed_key)
        else:
            client.drop_consumer(table, name)
    out.json({"outcome": "ok", "table": table, "dropped": name})
    out.line(f"dropped the consumer {name} of table {table}")


def _tables_with_position(client: Client, key: str) -> list[str]:
    """Return the tables in which a consumer of ``changes()`` has saved its position."""
    stores = []
    with suppress(UnknownTable):
        if client.table(CONSUMERS).get(key, sloppy=False):
            stores.append(CONSUMERS)
    # A table with the old name may belong to an application.
    with suppress(UnknownTable, NotAllowed):
        if saved_position(client.table(LEGACY_CONSUMERS).get(key, sloppy=False)):
            stores.append(LEGACY_CONSUMERS)
    return stores
