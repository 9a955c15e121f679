"""A DynamoDB table with a stream, and boto3 calls that consume the stream."""

from collections.abc import Iterator
from typing import Any

from tests.support.fakes.dynamodb import DynamoNode, table

BOTH = "NEW_AND_OLD_IMAGES"


class Streamed:
    """A table with a stream, on a node of its own."""

    def __init__(self, view: str = BOTH) -> None:
        self.node = DynamoNode()
        self.client = self.node.boto3()
        self.streams = self.node.boto3("dynamodbstreams", checked=False)
        specification = {"StreamEnabled": True, "StreamViewType": view} if view else None
        made = self.create("things", specification)
        self.arn = made.get("LatestStreamArn", "")

    def create(self, name: str, specification: dict[str, Any] | None = None) -> dict[str, Any]:
        wish = {} if specification is None else {"StreamSpecification": specification}
        made: dict[str, Any] = self.client.create_table(**table(name, "Id:N", **wish))[
            "TableDescription"
        ]
        return made

    def put(self, number: int, **values: str) -> None:
        item = {"Id": {"N": str(number)}} | {name: {"S": text} for name, text in values.items()}
        self.client.put_item(TableName="things", Item=item)

    def delete(self, number: int) -> None:
        self.client.delete_item(TableName="things", Key={"Id": {"N": str(number)}})

    def set_stream(self, enabled: bool, **view: str) -> None:
        wish = {"StreamEnabled": enabled} | view
        told = self.client.update_table(TableName="things", StreamSpecification=wish)
        self.arn = told["TableDescription"]["LatestStreamArn"]

    @property
    def shards(self) -> list[dict[str, Any]]:
        found = self.streams.describe_stream(StreamArn=self.arn)["StreamDescription"]["Shards"]
        return list(found)

    def iterator(self, shard: dict[str, Any], kind: str = "TRIM_HORIZON", **place: Any) -> str:
        text: str = self.streams.get_shard_iterator(
            StreamArn=self.arn, ShardId=shard["ShardId"], ShardIteratorType=kind, **place
        )["ShardIterator"]
        return text

    def iterators(self, kind: str = "TRIM_HORIZON") -> list[str]:
        return [self.iterator(shard, kind) for shard in self.shards]

    def follow(self, iterators: list[str], **limit: int) -> Iterator[dict[str, Any]]:
        """Yield the records of shards until there are no more."""
        for iterator in iterators:
            answer = self.streams.get_records(ShardIterator=iterator, **limit)
            while answer["Records"]:
                yield from answer["Records"]
                if "NextShardIterator" not in answer:
                    break
                iterator = answer["NextShardIterator"]
                answer = self.streams.get_records(ShardIterator=iterator, **limit)


def told(records: Iterator[dict[str, Any]]) -> list[tuple[str, str]]:
    return [(each["eventName"], each["dynamodb"]["Keys"]["Id"]["N"]) for each in records]
