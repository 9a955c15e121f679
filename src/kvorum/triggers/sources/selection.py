"""Chooses the source that fits a table."""

from typing import Any

import msgspec

from kvorum.client.arguments import Codec
from kvorum.client.dynamodb import DynamoRequest, ItemTable, body_of
from kvorum.client.inspection_results import describe_tables
from kvorum.client.ops.control_requests import make_table_request
from kvorum.client.sync_client import Client
from kvorum.errors import BadRequest, UnknownTable
from kvorum.model.dynamodb_names import PREFIX, parse_storage_name
from kvorum.model.tables import TABLE_NAME
from kvorum.triggers.sources.change_feed import ChangeFeedSource
from kvorum.triggers.sources.dynamodb_stream import DynamoDBStreamSource
from kvorum.triggers.sources.latest_state import LatestStateSource
from kvorum.triggers.sources.source import Source, Start


def source_for(client: Client, table: str, name: str, codec: Codec[Any], start: Start) -> Source:
    """Return the source for a native or DynamoDB table. Raises ``UnknownTable``."""
    resolution = _resolution_of(client, table)
    if resolution not in (None, "atomic"):
        return LatestStateSource(client, table, name, codec, start, resolution == "siblings")
    if start.skip_existing:
        raise BadRequest(
            "existing keys cannot be skipped in an atomic or DynamoDB table, because a trigger "
            "on such a table reads a log of changes and never lists the existing keys"
        )
    if resolution is None:
        items = table.removeprefix(PREFIX)
        body = body_of(client._run(DynamoRequest("DescribeKeys", {"TableName": items})), items)
        described = msgspec.json.decode(body, type=ItemTable)
        return DynamoDBStreamSource(client, described, name, start.anew)
    if (storage := parse_storage_name(table)) is not None:
        raise BadRequest(f"{table} is internal to the DynamoDB API: use {PREFIX}{storage.table}")
    return ChangeFeedSource(client, table, name, codec, start.anew)


def _resolution_of(client: Client, table: str) -> str | None:
    """Return the type of a native table, or None if the name can only mean a DynamoDB table."""
    if table.startswith(PREFIX) and TABLE_NAME.fullmatch(table) is None:
        return None  # DynamoDB allows longer names.
    try:
        return describe_tables(client._run(make_table_request(table)))[0].resolution
    except UnknownTable:
        if table.startswith(PREFIX):
            return None
        raise
