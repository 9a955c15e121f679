"""Explains why a command for a single key has found no value.

Such a command addresses only the record without a sort key. A key whose records all have sort keys
therefore looks missing, although ``kvorum range`` would list them.
"""

from typing import Final

from kvorum.cli.framework.common_options import RecordName
from kvorum.cli.framework.error_handling import NotFound
from kvorum.cli.framework.output import out
from kvorum.client.arguments import table_name
from kvorum.client.ops.control_requests import CONTROL_HEDGE_DELAY_US, ControlRequest
from kvorum.client.results import Found
from kvorum.client.sync_client import Client
from kvorum.errors import KvorumError
from kvorum.wire.messages.ranges import RangeAnswer, RangeQuery

SORT_KEYS_NOTE: Final = (
    "The key has records with sort keys. List them with `kvorum range`, or select one with "
    "--sort-key."
)
LOWEST_SORT_KEY: Final = b"\0"


def no_value_error(record: RecordName, found: Found) -> NotFound:
    state = "was deleted or has expired" if found.deleted else "has no value"
    if found.fallback_read:
        state += " on the nodes that responded, but too few owners were reachable to be sure"
    return NotFound(f"{record} {state}")


def with_sort_keys_note(error: NotFound, client: Client, record: RecordName) -> NotFound:
    """Return ``error``, with a note if the key has records that the command did not address."""
    # An error in JSON has no notes, so scripts that use --json are spared the request.
    if not record.sort_key and not out.as_json and _has_sort_keys(client, record):
        error.add_note(SORT_KEYS_NOTE)
    return error


def _has_sort_keys(client: Client, record: RecordName) -> bool:
    """Ask one replica for the key's first sort key, which needs the same right as a get.

    The response only improves a message. The request is therefore not worth a second node or a wait
    for a rate limit, and its failure must not replace the command's own error.
    """
    key = record.keys[0]
    query = RangeQuery(0, b"", key, LOWEST_SORT_KEY, None, False, limit=1, values=False, r=1)
    request = ControlRequest(query, RangeAnswer, table_name(record.table), key)
    request.timeout = CONTROL_HEDGE_DELAY_US
    try:
        return bool(client.runtime.run(request).rows)
    except KvorumError:
        return False
