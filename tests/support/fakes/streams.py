"""A DynamoDB table with a stream, and boto3 calls that consume the stream."""

from collections.abc import Iterator
from typing import Any

from kvorum.base.thresholds import RETENTION_US
from kvorum.features.atomic.feature import AtomicTables
from tests.support.fakes.dynamodb import DynamoNode, table

BOTH = "NEW_AND_OLD_IMAGES"


class StreamedTable:
    """A table with a stream, on a node of its own."""

    def __init__(self, view: str = BOTH) -> None:
        self.node = DynamoNode()
        self.client = self.node.boto3()
        self.streams = self.node.boto3("dynamodbstreams", checked=False)
        specification = {"StreamEnabled": True, "StreamViewType": view} if view else None
        description = self.create("things", specification)
        self.arn = description.get("LatestStreamArn", "")

    def create(self, name: str, specification: dict[str, Any] | None = None) -> dict[str, Any]:
        options = {} if specification is None else {"StreamSpecification": specification}
        description: dict[str, Any] = self.client.create_table(**table(name, "Id:N", **options))[
            "TableDescription"
        ]
        return description

    def put(self, number: int, **values: str) -> None:
        item = {"Id": {"N": str(number)}} | {name: {"S": text} for name, text in values.items()}
        self.client.put_item(TableName="things", Item=item)

    def delete(self, number: int) -> None:
        self.client.delete_item(TableName="things", Key={"Id": {"N": str(number)}})

    def expire_logs(self) -> None:
        """Discard all Raft entries, as if they had become too old."""
        groups = self.node.one.node.feature(AtomicTables).groups
        for log in groups.logs.values():
            log.compact(0, -1)
            groups.retention.enforce(log, groups.env.wall + 2 * RETENTION_US.value, 1)
            assert log.first_stored_index > log.last_index

    def set_stream(self, enabled: bool, **view: str) -> None:
        specification = {"StreamEnabled": enabled} | view
        response = self.client.update_table(TableName="things", StreamSpecification=specification)
        self.arn = response["TableDescription"]["LatestStreamArn"]

    @property
    def shards(self) -> list[dict[str, Any]]:
        shards = self.streams.describe_stream(StreamArn=self.arn)["StreamDescription"]["Shards"]
        return list(shards)

    def iterator(self, shard: dict[str, Any], kind: str = "TRIM_HORIZON", **position: Any) -> str:
        text: str = self.streams.get_shard_iterator(
            StreamArn=self.arn, ShardId=shard["ShardId"], ShardIteratorType=kind, **position
        )["ShardIterator"]
        return text

    def iterators(self, kind: str = "TRIM_HORIZON") -> list[str]:
        return [self.iterator(shard, kind) for shard in self.shards]

    def follow(self, iterators: list[str], **limit: int) -> Iterator[dict[str, Any]]:
        """Yield the records of shards until there are no more."""
        for iterator in iterators:
            response = self.streams.get_records(ShardIterator=iterator, **limit)
            while response["Records"]:
                yield from response["Records"]
                if "NextShardIterator" not in response:
                    break
                iterator = response["NextShardIterator"]
                response = self.streams.get_records(ShardIterator=iterator, **limit)


def event_names_and_keys(records: Iterator[dict[str, Any]]) -> list[tuple[str, str]]:
    return [(record["eventName"], record["dynamodb"]["Keys"]["Id"]["N"]) for record in records]
