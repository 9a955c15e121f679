"""The commands ``kvorum dead-letters list``, ``retry`` and ``discard``."""

from typing import Annotated

from kvorum.api.openapi_schemas import bytes_document
from kvorum.base.quantities import counted
from kvorum.cli.framework.common_options import DEFAULT_NODES, Nodes, TableName, Yes, connect_to
from kvorum.cli.framework.output import out, require_consent, shown
from kvorum.cli.framework.time_arguments import local_text
from kvorum.client.sync_client import Client
from kvorum.errors import CommandFailed
from kvorum.triggers.dead_letters import DeadLetter, DeadLetters

TriggerName = Annotated[str, "--name NAME", "The name of the trigger."]
Ids = Annotated[
    list[str] | None,
    "--id ID",
    "Select only the dead letter (a change that the trigger failed to handle) with this ID. Can "
    "be repeated. By default, all dead letters are selected.",
]


def _letters_of(client: Client, table: str, name: str) -> DeadLetters:
    """Raises ``BadRequest`` for an unknown trigger, so that a typo does not look like success."""
    letters = DeadLetters(client, table, name)
    letters.check_known()
    return letters


def list_letters(table: TableName, name: TriggerName, nodes: Nodes = DEFAULT_NODES) -> None:
    """List the changes that a trigger has failed to handle, oldest first.

    With --json, each dead letter is one line, which also has the values of the change.
    """
    with connect_to(nodes) as client:
        letters = _letters_of(client, table, name).all()
    for letter in letters:
        out.json(_document_of(letter))
    if not letters:
        out.note(f"the trigger {name} on {table} has no dead letters")
        return
    rows = [
        (
            letter.id,
            local_text(letter.failed_at),
            shown(letter.event.key),
            shown(letter.event.sort_key),
            "queued" if letter.is_queued else "superseded" if letter.is_superseded else "failed",
            letter.error,
        )
        for letter in letters
    ]
    out.table(("!id", "!failed at", "key", "sort key", "state", "error"), rows)


def _document_of(letter: DeadLetter) -> dict[str, object]:
    event = letter.event
    return {
        "id": letter.id,
        "failed_at": letter.failed_at.isoformat(),
        "key": bytes_document(event.key),
        "sort_key": bytes_document(event.sort_key),
        "values": [bytes_document(value) for value in event.values],
        "deleted": event.deleted,
        "index": event.index,
        "queued": letter.is_queued,
        "superseded": letter.is_superseded,
        "error": letter.error,
    }


def retry(
    table: TableName,
    name: TriggerName,
    ids: Ids = None,
    force: Annotated[
        bool,
        "--force",
        "Also deliver superseded changes, which can overwrite newer data in the target.",
    ] = False,
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """Ask a trigger to deliver its dead letters again.

    A running trigger does so within seconds, and a stopped one at its next start. A dead letter is
    removed when its delivery succeeds. For an atomic or DynamoDB table, the stored change is
    delivered, unless it is superseded because a newer change of its key has been delivered since.
    The exit code is then 1. For other tables, the key's current state is delivered.
    """
    with connect_to(nodes) as client:
        letters = _letters_of(client, table, name)
        chosen = letters.select(ids or None)
        count = letters.retry(chosen, force=force)
    out.line(f"queued {counted(count, 'dead letter')} for the trigger {name} to retry")
    superseded = len(chosen) - count
    out.json({"queued": count, "superseded": superseded})
    if superseded:
        raise CommandFailed(
            f"skipped {counted(superseded, 'dead letter')}, because newer changes of the same "
            "keys have been delivered. Use `kvorum dead-letters discard`, or --force to deliver "
            "the old changes"
        )


def discard(
    table: TableName,
    name: TriggerName,
    ids: Ids = None,
    yes: Yes = False,
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """Permanently delete dead letters, so that their changes are never delivered.

    The records in the table itself are not affected.
    """
    with connect_to(nodes) as client:
        letters = _letters_of(client, table, name)
        chosen = letters.select(ids or None)
        if chosen:
            require_consent(
                f"The trigger {name} will never handle the changes in "
                f"{counted(len(chosen), 'dead letter')}. Discard them?",
                yes,
                "nothing was discarded",
            )
        count = letters.discard(chosen)
    out.line(f"discarded {counted(count, 'dead letter')}")
    out.json({"discarded": count})
