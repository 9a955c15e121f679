"""The time to live of DynamoDB tables, for the commands that recover from a wrong one."""

from kvorum.client.dynamodb import ItemTable
from kvorum.client.sync_client import Client
from kvorum.dynamodb.native_access import run_operation
from kvorum.dynamodb.operations.leader_functions import decode_item
from kvorum.dynamodb.operations.store.index_maintenance import expiry_of


def is_past_ttl(item: bytes, attribute: str, wall: int) -> bool:
    """Return whether a time to live on ``attribute`` deletes an item that is written now."""
    if not (item and attribute):
        return False
    decoded = decode_item(item)
    # With the time 0, ``expiry_of`` does not postpone a time in the past.
    is_valid = expiry_of(decoded, attribute, wall // 1_000_000) > 0
    return is_valid and expiry_of(decoded, attribute, 0) <= wall


def disable_ttl(client: Client, table: ItemTable) -> None:
    """Disable a table's time to live, so that no node applies it to new writes."""
    run_operation(client, "DisableTimeToLive", {"TableName": table.name}, writes=True)
