"""The writes to atomic tables that may use the reserve of full disks."""

from typing import Final

from kvorum.model.dynamodb_names import CATALOG_TABLE
from kvorum.model.tables import CONSUMERS, LEASES, LOCKS, TableSettings
from kvorum.wire.client_frames import CHANGE, PutRequest

# Dropping a DynamoDB table, reading a stream and running a consumer all write to these tables.
BOOKKEEPING_TABLES: Final = (CATALOG_TABLE, CONSUMERS, LEASES, LOCKS)
# These functions of ``dynamodb/operations/leader_functions.py`` finish earlier writes, or let items
# expire.
CLEANUP_FUNCTIONS: Final = (
    b"dynamodb.unlock",
    b"dynamodb.release",
    b"dynamodb.touch",
    b"dynamodb.undo",
)


def is_housekeeping(table: TableSettings, put: PutRequest) -> bool:
    """Return whether reads or removals depend on a put, although it stores a value."""
    return table.name in BOOKKEEPING_TABLES or (
        put.flags & CHANGE != 0 and put.content_type in CLEANUP_FUNCTIONS
    )
