"""Validates and applies a table's StreamSpecification, and describes its streams.

A stream consists of the changes between two indexes in each partition's Raft log. Leaders store the
previous value in each Raft entry anyway (see ``features/atomic/raft/entry.py``), and keep the
entries for a day. Nothing extra is therefore written for a stream until a consumer reads it (see
``dynamodb/streams/shard_order.py``).
"""

from typing import Any, Final

import msgspec

from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.errors import invalid, invalid_parameter
from kvorum.dynamodb.operations.schema.request_types import StreamSpecification
from kvorum.dynamodb.operations.store.catalog import StreamRecord, TableRecord

STREAM_RETENTION_SECONDS: Final = 86_400  # How long a stream stays readable after it is disabled.


def check_specification(specification: StreamSpecification | None) -> None:
    """Raise ``Failure`` unless a view type is given if and only if the stream is enabled."""
    if specification is None or specification.stream_enabled == (
        specification.stream_view_type is not None
    ):
        return
    raise invalid_parameter(
        "Table is being created with a stream enabled, UpdateViewType must be specified"
        if specification.stream_enabled
        else "Table is being created with a stream disabled, UpdateViewType should not be specified"
    )


def with_stream(
    call: ApiCall, record: TableRecord, specification: StreamSpecification, ends: list[int]
) -> TableRecord:
    """Return the description with a stream started or ended at the log indexes ``ends``.

    Raises ``Failure`` if the stream is already enabled or already disabled.
    """
    wall = call.env.wall
    now = wall // 1000 / 1000
    enabled = record.streams[-1] if record.streams and not record.streams[-1].ended else None
    streams = readable_streams(record.streams, wall)
    if call.is_retry and specification.stream_view_type == (enabled.view if enabled else None):
        return record  # An earlier attempt of this call has already made the change.
    if specification.stream_enabled:
        if enabled is not None:
            raise invalid(f"Table already has an enabled stream: TableName: {record.name}")
        cluster = call.node.ring.cluster_id.hex()
        streams.append(
            StreamRecord(now, specification.stream_view_type or "", ends, cluster=cluster)
        )
    else:
        if enabled is None:
            raise invalid(f"Table has no stream to disable: TableName: {record.name}")
        streams[-1] = msgspec.structs.replace(enabled, ended=now, ends=ends)
    return msgspec.structs.replace(record, streams=streams)


def readable_streams(streams: list[StreamRecord], wall: int) -> list[StreamRecord]:
    """Return the streams that are still readable at time ``wall``, oldest first."""
    ended_before = wall / 1_000_000 - STREAM_RETENTION_SECONDS
    return [stream for stream in streams if not stream.ended or stream.ended > ended_before]


def described_streams(record: TableRecord, table_arn: str) -> dict[str, Any]:
    """Return the members of a TableDescription that describe the table's latest stream."""
    if not record.streams:
        return {}
    latest = record.streams[-1]
    members: dict[str, Any] = {
        "LatestStreamLabel": latest.label,
        "LatestStreamArn": f"{table_arn}/stream/{latest.label}",
    }
    if not latest.ended:
        members["StreamSpecification"] = {"StreamEnabled": True, "StreamViewType": latest.view}
    return members
