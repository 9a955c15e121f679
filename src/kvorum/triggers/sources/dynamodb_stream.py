"""The source for a DynamoDB table, which reads the table's stream through the native port."""

import time
from collections import deque
from typing import Any, Final

import msgspec

from kvorum.base.overrides import override
from kvorum.client.arguments import JSON
from kvorum.client.dynamodb import DynamoRequest, error_of
from kvorum.client.follow.requests import make_list_request
from kvorum.client.sync_client import Client
from kvorum.errors import BadRequest, ChangesLost, QuorumNotMet
from kvorum.model.tables import LEASES
from kvorum.triggers.event import Event
from kvorum.triggers.log import logger
from kvorum.triggers.source_table import SourceTable, find_table
from kvorum.triggers.sources.idle_watch import IdleWatch
from kvorum.triggers.sources.leased import SAVE_INTERVAL_US, LeasedSource
from kvorum.triggers.sources.source import EVERY_CHANGE, Start

POLL_INTERVAL_US: Final = 100_000
IDLE_SEARCH_INTERVAL_US: Final = 300_000_000  # A search asks the leader of every partition.
IDLE_SAVE_SECONDS: Final = 600  # How often an idle trigger records that it is still up to date.
RETENTION_SECONDS: Final = 86_400
START_OVER: Final = (
    "To restart from the oldest available change, start the trigger once with --anew (in Python, "
    "anew=True)"
)


class ShardPosition(msgspec.Struct):
    """How far one shard has been handled."""

    sequence_number: str = ""  # That of the last handled record.
    # A Unix time up to which all changes have been handled, or 0 if nothing has been read yet.
    complete_until: int = 0
    # The position of an idle shard. With it, the nodes can tell whether there is a gap even if the
    # last handled record is no longer stored, or if there was none.
    iterator: str = ""


class StreamPosition(msgspec.Struct):
    """The payload of the lease."""

    stream_arn: str
    shards: dict[str, ShardPosition]
    # If earlier changes were skipped, the time of the first start, in microseconds since 1970.
    starts_at_us: int = 0


def iterator_request(position: StreamPosition, shard: str) -> dict[str, Any]:
    """Return the GetShardIterator request for the unhandled records of a shard."""
    request = {"StreamArn": position.stream_arn, "ShardId": shard}
    if number := position.shards[shard].sequence_number:
        return request | {"ShardIteratorType": "AFTER_SEQUENCE_NUMBER", "SequenceNumber": number}
    if seconds := position.starts_at_us / 1_000_000:
        return request | {"ShardIteratorType": "AT_TIMESTAMP", "Timestamp": seconds}
    return request | {"ShardIteratorType": "TRIM_HORIZON"}


class _IteratorExpired(Exception):
    """A shard iterator is no longer valid, because it comes from another cluster."""


class DynamoDBStreamSource(LeasedSource):
    """Every change of a DynamoDB table that has a stream."""

    promise = EVERY_CHANGE

    def __init__(self, client: Client, table: SourceTable, name: str, start: Start) -> None:
        super().__init__(client, table, name, JSON, start)
        assert table.items is not None
        self._items = table.items
        self._position = StreamPosition("", {})
        # The shards that have not ended, in the order in which they are polled, with their
        # iterators. An iterator is empty until it has been requested.
        self._iterators: dict[str, str] = {}
        # The unacknowledged events, each with its shard and its Unix time.
        self._pending: deque[tuple[str, int, Event]] = deque()
        self._is_at_end = False  # Whether the last poll is known to have found all records.
        self._save_due_at = 0
        self._watch = IdleWatch(client, table.id, IDLE_SEARCH_INTERVAL_US)

    def _call(self, operation: str, **request: Any) -> dict[str, Any]:
        answer = self.client.runtime.run(DynamoRequest(operation, request))
        document: dict[str, Any] = msgspec.json.decode(answer.body)
        if answer.status == 200:
            return document
        kind = document.get("__type", "").rpartition("#")[2]
        if kind == "ExpiredIteratorException":
            raise _IteratorExpired
        if kind == "TrimmedDataAccessException":
            raise ChangesLost(
                f"changes of {self.table} that the trigger has not handled may have been removed "
                f"from its stream, or lost in a failover. {START_OVER}"
            )
        raise error_of(document, self._items.name)

    def _enabled_stream(self) -> str:
        """Return the ARN of the table's current stream. Raises ``BadRequest`` if it has none."""
        table = self._call("DescribeTable", TableName=self._items.name)["Table"]
        if not table.get("StreamSpecification", {}).get("StreamEnabled"):
            raise BadRequest(
                f"{self.table} has no enabled stream, which a trigger needs. Enable one with: aws "
                f"dynamodb update-table --table-name {self._items.name} --stream-specification "
                "StreamEnabled=true,StreamViewType=NEW_AND_OLD_IMAGES"
            )
        return str(table["LatestStreamArn"])

    def _streams(self) -> list[str]:
        """Return the ARNs of the table's readable streams, oldest first."""
        streams = self._call("ListStreams", TableName=self._items.name)["Streams"]
        return [stream["StreamArn"] for stream in streams]

    @override
    def prepare(self) -> None:
        if not self._streams():  # A disabled stream may still have unhandled changes.
            self._enabled_stream()
        super().prepare()

    # The position.

    @override
    def _copy_legacy_position(self, payload: bytes) -> None:
        if payload:
            self.lease.write(payload)

    @override
    def _begin(self, at_latest: bool) -> None:
        position = self._open(StreamPosition(self._enabled_stream(), {}))
        if not at_latest:
            return
        # A shard without a valid iterator starts at this time. The time is taken from a node,
        # because the client's clock may be wrong.
        position.starts_at_us = self.client.runtime.run(make_list_request(LEASES, False)).wall
        for shard in self._iterators:
            position.shards[shard].iterator = self._call(
                "GetShardIterator",
                StreamArn=position.stream_arn,
                ShardId=shard,
                ShardIteratorType="LATEST",
            )["ShardIterator"]

    @override
    def _resume(self) -> None:
        position = msgspec.json.decode(self.lease.payload, type=StreamPosition)
        if position.stream_arn not in self._streams():
            raise BadRequest(
                f"the stream of {self.table} that this trigger was reading no longer exists. "
                "Either the stream was disabled, or the table was restored. "
                f"{START_OVER}"
            )
        self._open(position)

    def _open(self, position: StreamPosition) -> StreamPosition:
        stream = self._call("DescribeStream", StreamArn=position.stream_arn)["StreamDescription"]
        self._iterators = {shard["ShardId"]: "" for shard in stream["Shards"]}
        for shard in self._iterators:
            position.shards.setdefault(shard, ShardPosition())
        self._position = position
        return position

    def _open_next_stream(self, ended: StreamPosition) -> None:
        self.source_table.check_id(find_table(self.client, self.table).id)
        self._enabled_stream()
        later = [arn for arn in self._streams() if arn > ended.stream_arn]
        self._open(StreamPosition(later[0] if later else self._enabled_stream(), {}))
        logger.warning(
            "the stream of %s has ended, and the trigger continues with the table's next "
            "stream. Changes that were made while no stream was enabled are not delivered",
            self.table,
        )

    @override
    def _save(self) -> None:
        payload = msgspec.json.encode(self._position)
        if payload != self.lease.payload:
            self.lease.write(payload)
        self._save_due_at = self.client.runtime.now() + SAVE_INTERVAL_US

    # Reading.

    @override
    def read(self, limit: int) -> list[Event]:
        if not self._pending or self.client.runtime.now() >= self._save_due_at:
            self._save()
        if not self._pending:
            self._watch.search_unless_quiet(self._search, self.is_endless)
        return [self._pending[at][2] for at in range(min(limit, len(self._pending)))]

    def _search(self, wait_us: int) -> bool:
        """Poll the shards for up to ``wait_us``. Return whether they certainly have no records.

        A trigger that would stop at an empty result polls until it has records or is certain.
        """
        deadline = self.client.runtime.now() + wait_us
        while True:
            if not self._iterators:
                self._open_next_stream(self._position)
            is_last_round, is_complete = self.client.runtime.now() >= deadline, True
            for shard in list(self._iterators):
                if self._poll(self._position, shard):
                    return False
                is_complete &= self._is_at_end
            is_idle = is_complete and bool(self._iterators)
            if is_idle and (is_last_round or self._watch.can_wait):
                return True
            if is_last_round and self.is_endless:
                return False
            if self.client.runtime.now() >= deadline + self.client.runtime.timeout_us:
                raise QuorumNotMet(
                    f"the stream of {self.table} has not been read to its end in time, so there "
                    "may be more changes"
                )
            self.client.runtime.idle(POLL_INTERVAL_US)

    def _poll(self, position: StreamPosition, shard: str) -> bool:
        """Fetch the next records of a shard, and return whether there were any."""
        progress, now = position.shards[shard], int(time.time())
        try:
            iterator = self._iterators[shard] or self._new_iterator(position, shard)
            page = self._call(
                "GetRecords", ShardIterator=iterator, IgnoreExpiry=True, ReportEnd=True
            )
        except _IteratorExpired:
            progress.iterator = ""
            iterator = self._new_iterator(position, shard)
            page = self._call("GetRecords", ShardIterator=iterator, ReportEnd=True)
        self._is_at_end = page.get("IsAtEnd", False)
        del self._iterators[shard]  # A busy shard goes to the end, so that the others get a turn.
        if "NextShardIterator" in page:
            self._iterators[shard] = page["NextShardIterator"]
        for record in page["Records"]:
            written_at = record["dynamodb"]["ApproximateCreationDateTime"]
            self._pending.append((shard, written_at, self._event_of(record, position.stream_arn)))
        if not self._pending and now - progress.complete_until >= IDLE_SAVE_SECONDS:
            progress.complete_until, progress.iterator = now, self._iterators.get(shard, "")
        return bool(page["Records"])

    def _new_iterator(self, position: StreamPosition, shard: str) -> str:
        progress = position.shards[shard]
        # Compatibility with data of 4a426a3: its positions have no iterator that reveals a gap.
        if progress.complete_until and time.time() - progress.complete_until > RETENTION_SECONDS:
            raise BadRequest(
                "the trigger is more than a day behind, so some unhandled changes may already "
                f"have been removed from the stream of {self.table}. {START_OVER}"
            )
        if progress.iterator:
            return progress.iterator
        response = self._call("GetShardIterator", **iterator_request(position, shard))
        return str(response["ShardIterator"])

    def _event_of(self, record: dict[str, Any], stream_arn: str) -> Event:
        change = record["dynamodb"]
        record["eventSourceARN"] = stream_arn
        if "userIdentity" in record:  # Lambda spells these fields differently from GetRecords.
            identity = record["userIdentity"]
            record["userIdentity"] = {
                "type": identity["Type"],
                "principalId": identity["PrincipalId"],
            }
        return Event(
            self._items.key_bytes(0, change["Keys"]),
            self._items.key_bytes(1, change["Keys"]),
            change["SequenceNumber"],
            (msgspec.json.encode(change["NewImage"]),) if "NewImage" in change else (),
            deleted=record["eventName"] == "REMOVE",
            expired="userIdentity" in record,
            is_new=record["eventName"] == "INSERT",
            old_value=msgspec.json.encode(change["OldImage"]) if "OldImage" in change else None,
            stream_record=msgspec.json.encode(record),
        )

    @override
    def read_ahead(self) -> None:
        for shard in list(self._iterators):
            if self._poll(self._position, shard):
                return

    @override
    def acknowledge(self, count: int) -> None:
        for _ in range(count):
            shard, written_at, event = self._pending.popleft()
            self._position.shards[shard] = ShardPosition(event.index, written_at)

    @override
    def release(self) -> None:
        self._pending.clear()
        self._watch.wake()
        super().release()
