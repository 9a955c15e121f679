"""The operations of the DynamoDB Streams API, with which consumers read a table's changes.

The logs of many partitions are presented as one shard, because that is what consumers expect of a
small table (see ``shard_reader.py``).
"""

from base64 import urlsafe_b64decode, urlsafe_b64encode
from binascii import Error as Base64Error
from collections.abc import Iterable
from functools import wraps
from operator import add, itemgetter
from typing import Annotated, Any, Final, Literal

import msgspec
from msgspec import Meta
from msgspec.structs import replace

from kvorum.dynamodb.operations.api_call import ApiCall, Operation
from kvorum.dynamodb.operations.errors import RESOURCE_NOT_FOUND, Failure, invalid
from kvorum.dynamodb.operations.leader_functions import encode
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.schema.request_types import Name, Shape
from kvorum.dynamodb.operations.schema.request_validation import decode, table_named
from kvorum.dynamodb.operations.store.catalog import DynamoTable, StreamRecord, TableRecord
from kvorum.dynamodb.operations.store.log_reader import FEW_LOGS, LOG_INDEX_MAX, LOGS_AT_ONCE
from kvorum.dynamodb.operations.streams.log_merger import survey_logs
from kvorum.dynamodb.operations.streams.records import FIRST_RUN, PAGE_DIGITS, sequence_number
from kvorum.dynamodb.operations.streams.shard_order import order_of, partitions_of, shards_of
from kvorum.dynamodb.operations.streams.shard_reader import RECORDS_MAX, ShardReader, StreamEnded
from kvorum.dynamodb.operations.tables.control_plane import arn_of
from kvorum.dynamodb.operations.tables.deleted_tables import find_deleted_table, list_deleted_tables
from kvorum.dynamodb.operations.tables.index_definitions import described_keys
from kvorum.dynamodb.operations.tables.stream_specification import readable_streams
from kvorum.model.users import AccessLevel

LISTED_MAX: Final = 100  # Maximum number of streams or shards in one response.
TABLES_PER_READ: Final = 100  # Number of table descriptions that are read at a time.
ITERATOR_SECONDS: Final = 900  # How long a shard iterator stays valid.
# A sequence number that is higher than that of any record.
SEQUENCE_NUMBER_MAX: Final = sequence_number(10**PAGE_DIGITS - 1, FIRST_RUN, 0)

Arn = Annotated[str, Meta(min_length=37, max_length=1024)]
ShardId = Annotated[str, Meta(min_length=28, max_length=65)]
ShardIteratorType = Literal[
    "TRIM_HORIZON", "LATEST", "AT_SEQUENCE_NUMBER", "AFTER_SEQUENCE_NUMBER", "AT_TIMESTAMP"
]


class ListStreams(Shape):
    table_name: Name | None = None
    limit: Annotated[int, Meta(ge=1, le=LISTED_MAX)] | None = None
    exclusive_start_stream_arn: Arn | None = None


class ShardFilter(Shape):
    type: Literal["CHILD_SHARDS"] | None = None
    shard_id: ShardId | None = None


class DescribeStream(Shape):
    stream_arn: Arn
    limit: Annotated[int, Meta(ge=1, le=LISTED_MAX)] | None = None
    exclusive_start_shard_id: ShardId | None = None
    shard_filter: ShardFilter | None = None


class GetShardIterator(Shape):
    stream_arn: Arn
    shard_id: ShardId
    shard_iterator_type: ShardIteratorType
    sequence_number: Annotated[str, Meta(min_length=21, max_length=40)] | None = None
    timestamp: float | None = None


class GetRecords(Shape):
    shard_iterator: Annotated[str, Meta(min_length=1, max_length=20480)]
    limit: Annotated[int, Meta(ge=1, le=RECORDS_MAX)] | None = None
    # An extension for triggers, which save an iterator as their position while a shard is idle.
    ignore_expiry: bool | None = None
    # Another extension: adds ``IsAtEnd`` to the response, with which a trigger can stop polling.
    report_end: bool | None = None


class ShardPosition(msgspec.Struct, array_like=True):
    """The content of a shard iterator, which is a position in a shard."""

    table: str
    label: str
    shard: Annotated[int, Meta(ge=0)]
    created: int  # When the iterator was issued, in seconds since 1970.
    # For each log, the number of entries consumed since the start of the stream.
    passed: list[Annotated[int, Meta(ge=0, le=LOG_INDEX_MAX // 2)]]
    # Identifies the last batch of changes (page) that was delivered, by its Raft log index. It is
    # -1 in an iterator from an earlier release, which had no pages.
    page: int = -1
    is_fresh: bool = False
    at_once: Annotated[int, Meta(ge=1, le=LOGS_AT_ONCE)] = FEW_LOGS
    # The id of the cluster whose logs the position refers to. A restored stream has different logs.
    cluster: bytes = b""
    has_skipped: bool = False  # See ``ShardReader.has_skipped``.


_pack: Final = msgspec.msgpack.Encoder().encode
_unpack: Final = msgspec.msgpack.Decoder(ShardPosition).decode


def _decode_iterator(text: str) -> ShardPosition:
    try:
        return _unpack(urlsafe_b64decode(text.rpartition("|")[2]))
    except (Base64Error, ValueError):  # msgspec's errors are subclasses of ValueError.
        raise invalid("Invalid ShardIterator") from None


# Streams and their shards.


def _not_found(why: str) -> Failure:
    return Failure(RESOURCE_NOT_FOUND, f"Requested resource not found: {why}")


def _find(call: ApiCall, name: str, label: str) -> Steps[tuple[DynamoTable, StreamRecord]]:
    """Return a stream and its table, even if the table has been deleted.

    Raises ``Failure`` if the stream does not exist.
    """
    try:
        table = yield from call.api.catalog.find(call, name, AccessLevel.READ, stream=label)
        for stream in readable_streams(table.streams, call.env.wall):
            if stream.label == label:
                return table, stream
    except Failure as failure:
        if failure.name != RESOURCE_NOT_FOUND:
            raise
    deleted = yield from find_deleted_table(call, name, label)
    if deleted is not None:
        return deleted, deleted.streams[0]
    raise _not_found(f"Stream: {arn_of(call, name)}/stream/{label} not found")


def _parse_stream_arn(arn: str) -> tuple[str, str]:
    """Return the table name and the stream label in a stream ARN. Raises ``Failure`` if invalid."""
    name, _, label = arn.rpartition(":table/")[2].partition("/stream/")
    if not label:
        raise invalid(f"Invalid StreamArn: {arn}")
    return name, label


def _shard_id(stream: StreamRecord, shard: int) -> str:
    return f"shardId-{int(stream.created * 1000):020}-{shard:08x}"


def _shard_named(stream: StreamRecord, name: str) -> int:
    """Return the number of the shard with this id. Raises ``Failure`` if there is none."""
    for shard in shards_of(stream):
        if _shard_id(stream, shard) == name:
            return shard
    raise _not_found("Shard does not exist")


def _first_number(stream: StreamRecord, shard: int) -> str:
    """Return a lower bound on the sequence numbers of a shard's records."""
    return sequence_number(int(stream.created * 1_000_000), partitions_of(stream, shard)[0], 0)


def _described_shard(stream: StreamRecord, shard: int) -> dict[str, Any]:
    numbers = {"StartingSequenceNumber": _first_number(stream, shard)}
    if stream.ends:
        numbers["EndingSequenceNumber"] = SEQUENCE_NUMBER_MAX
    return {"ShardId": _shard_id(stream, shard), "SequenceNumberRange": numbers}


def describe_stream(call: ApiCall) -> Steps[bytes]:
    """DescribeStream: return a stream's status and a page of its shards."""
    request = decode(DescribeStream, call.body)
    name, label = _parse_stream_arn(request.stream_arn)
    table, stream = yield from _find(call, name, label)
    shards = shards_of(stream)
    if request.exclusive_start_shard_id is not None:
        names = [_shard_id(stream, shard) for shard in shards]
        is_known = request.exclusive_start_shard_id in names
        shards = (
            shards[names.index(request.exclusive_start_shard_id) + 1 :] if is_known else shards[:0]
        )
    if request.shard_filter is not None:
        # The request asks for the children of a shard, and kvorum's shards never have children.
        shards = shards[:0]
    page = shards[: request.limit or LISTED_MAX]
    description: dict[str, Any] = {
        "StreamArn": f"{arn_of(call, name)}/stream/{label}",
        "StreamLabel": label,
        "StreamStatus": "DISABLED" if stream.ended else "ENABLED",
        "StreamViewType": stream.view,
        "CreationRequestDateTime": stream.created,
        "TableName": table.name,
        "KeySchema": described_keys(table.schema.names),
        "Shards": [_described_shard(stream, shard) for shard in page],
    }
    if len(page) < len(shards):
        description["LastEvaluatedShardId"] = _shard_id(stream, page[-1])
    return encode({"StreamDescription": description})


def list_streams(call: ApiCall) -> Steps[bytes]:
    """ListStreams: list the readable streams, including those of recently deleted tables."""
    request = decode(ListStreams, call.body)
    limit = request.limit or LISTED_MAX
    start = request.exclusive_start_stream_arn
    after = ("", "") if start is None else _parse_stream_arn(start)
    catalog = call.api.catalog
    records: list[TableRecord] = []
    wanted = None if request.table_name is None else table_named(request.table_name)
    # Start with the table at which the previous response ended, because that table may have more
    # streams.
    if wanted:
        _, record = yield from catalog.read(call, wanted, AccessLevel.READ)
        records = [] if record is None else [record]
    elif after[0] and call.may_list(after[0]):
        _, record = yield from catalog.read(call, after[0], AccessLevel.NONE)
        records = [] if record is None else [record]
    streams = _stream_summaries(call, records, after)
    name = after[0]
    while wanted is None and len(streams) <= limit:
        records = yield from catalog.records(call, name, TABLES_PER_READ)
        if not records:
            break
        streams += _stream_summaries(call, records, after)
        name = records[-1].name
    deleted = _stream_summaries(call, (yield from list_deleted_tables(call, wanted)), after)
    # Skip duplicates. After a failed DeleteTable, a stream can be listed for both the existing
    # table and the deleted table.
    streams += [stream for stream in deleted if stream not in streams]
    streams.sort(key=itemgetter("TableName", "StreamLabel"))
    response: dict[str, Any] = {"Streams": streams[:limit]}
    if len(streams) > limit:
        response["LastEvaluatedStreamArn"] = streams[limit - 1]["StreamArn"]
    return encode(response)


def _stream_summaries(
    call: ApiCall, records: Iterable[TableRecord], after: tuple[str, str]
) -> list[dict[str, str]]:
    """List the streams of these tables whose (table name, label) sorts after ``after``."""
    return [
        {
            "StreamArn": f"{arn_of(call, record.name)}/stream/{stream.label}",
            "TableName": record.name,
            "StreamLabel": stream.label,
        }
        for record in records
        for stream in readable_streams(record.streams, call.env.wall)
        if (record.name, stream.label) > after
    ]


# Shard iterators.


def _repeated_if_stream_ended(operation: Operation) -> Operation:
    """Run an operation again, with the stream's end, if it finds that the stream was disabled."""

    @wraps(operation)
    def repeated(call: ApiCall) -> Steps[bytes]:
        try:
            return (yield from operation(call))
        except StreamEnded:
            return (yield from operation(call))

    return repeated


@_repeated_if_stream_ended
def get_shard_iterator(call: ApiCall) -> Steps[bytes]:
    """GetShardIterator: return an iterator for the requested position in a shard."""
    request = decode(GetShardIterator, call.body)
    name, label = _parse_stream_arn(request.stream_arn)
    table, stream = yield from _find(call, name, label)
    shard = _shard_named(stream, request.shard_id)
    wall = call.env.wall
    reader = ShardReader(call, table, stream, (yield from order_of(call, table.id, stream, shard)))
    kind, number = request.shard_iterator_type, request.sequence_number
    if number is not None and not kind.endswith("SEQUENCE_NUMBER"):
        raise invalid(f"SequenceNumber cannot be used with the ShardIteratorType {kind}")
    if kind == "LATEST" or (stream.ends and number == SEQUENCE_NUMBER_MAX):
        yield from reader.go_to_latest()
    elif kind == "AT_TIMESTAMP":
        if request.timestamp is None:
            raise invalid("Timestamp is required for the ShardIteratorType AT_TIMESTAMP")
        if not 0 <= request.timestamp * 1_000_000 <= wall:
            raise invalid("Timestamp must not be in the future")
        yield from reader.go_to_time(int(request.timestamp * 1_000_000))
    elif kind != "TRIM_HORIZON":
        if number is None:
            raise invalid(f"SequenceNumber is required for the ShardIteratorType {kind}")
        if number != _first_number(stream, shard):
            try:
                yield from reader.go_to_number(number, kind == "AFTER_SEQUENCE_NUMBER")
            except ValueError:
                raise invalid(f"Invalid SequenceNumber: {number}") from None
    return encode({"ShardIterator": _iterator_of(call, reader, name, label, shard)})


def _iterator_of(call: ApiCall, reader: ShardReader, name: str, label: str, shard: int) -> str:
    """Encode a reader's position as a shard iterator, which starts with the stream's ARN."""
    begin = name, label, shard, call.env.wall // 1_000_000, reader.passed
    # Compatibility with data of 0199deb: the stream of a table that it deleted has no stored order.
    if not reader.has_order:
        return urlsafe_b64encode(_pack(begin)).decode()
    position = reader.page, reader.is_fresh, reader.at_once, call.node.ring.cluster_id
    return _encode_iterator(call, ShardPosition(*begin, *position, reader.has_skipped))


def _encode_iterator(call: ApiCall, position: ShardPosition) -> str:
    packed = urlsafe_b64encode(_pack(position)).decode()
    return f"{arn_of(call, position.table)}/stream/{position.label}|1|{packed}"


# Records.


@_repeated_if_stream_ended
def get_records(call: ApiCall) -> Steps[bytes]:
    """GetRecords: return the records that are available now, which may be none."""
    request = decode(GetRecords, call.body)
    iterator = _decode_iterator(request.shard_iterator)
    env = call.env
    table, stream = yield from _find(call, iterator.table, iterator.label)
    is_old = iterator.page < 0
    cluster = call.node.ring.cluster_id
    is_this_cluster = (
        (stream.ordered or not stream.cluster) if is_old else iterator.cluster == cluster
    )
    has_expired = env.wall // 1_000_000 > iterator.created + ITERATOR_SECONDS
    if not is_this_cluster or (has_expired and not request.ignore_expiry):
        raise Failure("ExpiredIteratorException", "Shard iterator has expired")
    partitions = partitions_of(stream, iterator.shard)
    if not partitions or len(partitions) != len(iterator.passed):
        raise invalid("Invalid ShardIterator")
    survey = None
    if not (is_old or iterator.is_fresh or stream.ends):
        # Most polls find nothing, and can respond without setting up a cursor for each log.
        positions = [*map(add, stream.starts[partitions.start : partitions.stop], iterator.passed)]
        survey = yield from survey_logs(call, table.id, partitions.start, positions)
        if survey.is_quiet:
            return _empty_response(call, request, iterator, survey.skippable)
    order = yield from order_of(call, table.id, stream, iterator.shard)
    position = iterator.passed, max(0, iterator.page), iterator.is_fresh, iterator.at_once
    reader = ShardReader(call, table, stream, order, *position, iterator.has_skipped)
    if is_old:
        yield from reader.join_order()
    response: dict[str, Any] = {
        "Records": (yield from reader.read_records(request.limit or RECORDS_MAX, survey))
    }
    if request.report_end:
        # After a page of records, the reader may not have looked at the rest of the logs.
        response["IsAtEnd"] = not response["Records"] and reader.is_at_end
    if not reader.is_finished:
        shard_identity = iterator.table, iterator.label, iterator.shard
        response["NextShardIterator"] = _iterator_of(call, reader, *shard_identity)
    return encode(response)


def _empty_response(
    call: ApiCall, request: GetRecords, iterator: ShardPosition, skipped: list[int]
) -> bytes:
    passed = [*map(add, iterator.passed, skipped)] if any(skipped) else iterator.passed
    advanced = replace(iterator, created=call.env.wall // 1_000_000, passed=passed)
    response = {"Records": [], "NextShardIterator": _encode_iterator(call, advanced)}
    return encode({**response, "IsAtEnd": True} if request.report_end else response)


OPERATIONS: Final[dict[bytes, Operation]] = {
    b"DescribeStream": describe_stream,
    b"GetRecords": get_records,
    b"GetShardIterator": get_shard_iterator,
    b"ListStreams": list_streams,
}
