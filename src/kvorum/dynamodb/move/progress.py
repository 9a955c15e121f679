"""The progress of a table's move, which is saved in the target."""

import zlib
from base64 import b64decode, b64encode
from enum import StrEnum
from typing import TYPE_CHECKING, Any, Final, Self

import msgspec
from msgspec.structs import replace

from kvorum.dynamodb.move.remote.errors import NOT_FOUND, RequestFailed
from kvorum.dynamodb.operations.schema.attribute_values import Item

if TYPE_CHECKING:
    from kvorum.dynamodb.move.remote.endpoint import Endpoint

PROGRESS_TABLE: Final = "kvorum-moves"  # It has an item for each table that was moved there.
SEGMENTS: Final = 8
ENCODED_BYTES_MAX: Final = 300_000  # An item can have 400 KB.


class Stage(StrEnum):
    """What a move is doing. Until the cutover, it also follows the stream."""

    COPYING = "copying"
    COMPARING = "comparing"  # Scans the source, and repairs missing and different items.
    SWEEPING = "looking for extra items"  # Scans the target, and deletes extra items.
    FOLLOWING = "following"
    CUT_OVER = "cut over"


class Segment(msgspec.Struct, frozen=True):
    """The position of one segment of a parallel Scan."""

    after: Item | None = None
    items: int = 0
    is_done: bool = False


class Pass(msgspec.Struct):
    """A stage with the positions of its Scan. A save must never see only one change."""

    stage: Stage
    segments: list[Segment] = msgspec.field(default_factory=lambda: [Segment()] * SEGMENTS)

    @property
    def items(self) -> int:
        return sum(segment.items for segment in self.segments)


class Shard(msgspec.Struct, frozen=True, omit_defaults=True):
    """The position in one shard. All earlier records have been handled."""

    after: str = ""  # The sequence number of the last record, if there has been one.
    # Continues more exactly and quickly than the sequence number, but expires in AWS.
    iterator: str = ""
    read_until: float = 0  # The time of that position, or 0 if it is not known yet.
    is_finished: bool = False


class StreamPosition(msgspec.Struct):
    """How far a stream has been read."""

    arn: str
    began_at: float  # Earlier changes do not matter, because a Scan has begun afterwards.
    listed_at: float  # When the shards were last listed.
    shards: dict[str, Shard]


class Progress(msgspec.Struct):
    """Everything that a move of one table needs to resume."""

    source: str  # The ``RemoteTable.identity`` of each table.
    target: str
    # Counts the moves between the two tables in both directions, so that the latest is known.
    number: int
    # The view type of the stream that the source had before the move, or an empty string.
    own_stream: str
    current: Pass
    stream: StreamPosition | None = None
    # The number of writes that have reached the source after the cutover.
    late_writes: int = 0

    @property
    def stage(self) -> Stage:
        return self.current.stage

    def encoded(self) -> dict[str, str]:
        """Return the progress as an attribute value."""
        json = msgspec.json.encode(self)  # One call, so that other threads cannot intervene.
        data = zlib.compress(json)
        if len(data) > ENCODED_BYTES_MAX:
            copy = msgspec.json.decode(json, type=Progress)
            assert copy.stream is not None
            shards = copy.stream.shards
            copy.stream.shards = {name: replace(one, iterator="") for name, one in shards.items()}
            data = zlib.compress(msgspec.json.encode(copy))
        return {"B": b64encode(data).decode()}

    @classmethod
    def in_item(cls, item: Item) -> Self | None:
        if "progress" not in item:
            return None
        try:
            return msgspec.json.decode(zlib.decompress(b64decode(item["progress"]["B"])), type=cls)
        except (KeyError, zlib.error, msgspec.DecodeError) as error:
            raise RequestFailed(
                f"the item {item['table']['S']} of the table {PROGRESS_TABLE} is not the progress "
                f"of a move ({error}). Delete that item to start again"
            ) from None


def progress_key(table: str) -> dict[str, Any]:
    """Return the members of a request that name a table's item in ``PROGRESS_TABLE``."""
    return {"TableName": PROGRESS_TABLE, "Key": {"table": {"S": table}}}


def read_progress(endpoint: "Endpoint", table: str, source: str, target: str) -> Progress | None:
    """Return the move that is saved at an endpoint, if it is between the tables with these ids."""
    try:
        response = endpoint.call("GetItem", progress_key(table) | {"ConsistentRead": True})
    except RequestFailed as error:
        if error.name == NOT_FOUND:
            return None
        raise
    progress = Progress.in_item(response.get("Item", {}))
    return progress if progress and (progress.source, progress.target) == (source, target) else None
