"""A writer and a stream consumer of a DynamoDB table, which use boto3 as an application would."""

import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import cycle
from typing import Any

from botocore import exceptions

from tests.support.fakes.dynamodb import table
from tests.support.processes.runbooks import TIMEOUT_SECONDS
from tests.support.waiting import wait_until

TABLE = "orders"


def create_streamed_table(dynamodb: Any) -> str:
    """Create the table, and return the ARN of its stream."""
    stream = {"StreamEnabled": True, "StreamViewType": "KEYS_ONLY"}
    created = dynamodb.create_table(**table(TABLE, "id:N", StreamSpecification=stream))
    return created["TableDescription"]["LatestStreamArn"]


def stored_ids(dynamodb: Any) -> list[int]:
    pages = dynamodb.get_paginator("scan").paginate(TableName=TABLE)
    return sorted(int(item["id"]["N"]) for page in pages for item in page["Items"])


@contextmanager
def writing_items(clients: Sequence[Any]) -> Iterator[list[int]]:
    """Put new items through each client in turn. Yields the growing list of acknowledged ids."""
    stop = threading.Event()
    acknowledged: list[int] = []

    def write() -> None:
        for number, client in enumerate(cycle(clients)):
            if stop.wait(0.1):
                return
            try:
                client.put_item(TableName=TABLE, Item={"id": {"N": str(number)}})
            except (exceptions.ConnectionError, exceptions.HTTPClientError):
                continue  # This node is restarting.
            except exceptions.ClientError as error:
                if error.response["ResponseMetadata"]["HTTPStatusCode"] < 500:
                    raise
            else:
                acknowledged.append(number)

    with ThreadPoolExecutor(1) as threads:
        writer = threads.submit(write)
        try:
            wait_until(lambda: acknowledged, "no item is written", TIMEOUT_SECONDS)
            yield acknowledged
        finally:
            stop.set()
            writer.result()


class StreamConsumer:
    """Reads a stream of one shard from its beginning, and keeps its iterator between calls."""

    def __init__(self, streams: Any, arn: str) -> None:
        (shard,) = streams.describe_stream(StreamArn=arn)["StreamDescription"]["Shards"]
        self._streams = streams
        self._iterator = streams.get_shard_iterator(
            StreamArn=arn, ShardId=shard["ShardId"], ShardIteratorType="TRIM_HORIZON"
        )["ShardIterator"]
        self.ids: list[int] = []

    def read_until(self, ids: Sequence[int]) -> None:
        """Poll until the records of these items have arrived."""
        wanted = set(ids)

        def has_all() -> bool:
            page = self._streams.get_records(ShardIterator=self._iterator)
            self._iterator = page["NextShardIterator"]
            self.ids += [int(record["dynamodb"]["Keys"]["id"]["N"]) for record in page["Records"]]
            return wanted <= set(self.ids)

        wait_until(has_all, "the stream lacks records", TIMEOUT_SECONDS)
