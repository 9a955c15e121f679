"""Refuses native puts to the atomic tables in which the DynamoDB API stores its data."""

from kvorum.model.dynamodb_names import (
    CATALOG_TABLE,
    FUNCTION_PREFIX,
    is_storage_name,
    native_write_refusal,
)
from kvorum.model.tables import TableSettings
from kvorum.wire.client_frames import CHANGE, WHOLE_RECORD, PutRequest


def dynamodb_storage_refusal(table: TableSettings | None, put: PutRequest) -> str:
    """Return why a put to an atomic table is refused, or an empty string if it is allowed.

    The API of every release writes only through its leader functions, and a restore writes only
    whole records. Any other write would bypass the item format, the indexes and the locks.
    """
    if table is None or not table.name.startswith(CATALOG_TABLE) or put.flags & WHOLE_RECORD:
        return ""
    if put.flags & CHANGE and put.content_type.startswith(FUNCTION_PREFIX):
        return ""
    return native_write_refusal(table.name) if is_storage_name(table.name) else ""
