"""Indexes, stream positions and ranges keep working during a rolling upgrade."""

import os
from contextlib import closing
from functools import partial
from unittest.mock import patch

import boto3
import pytest

import kvorum
from tests.compatibility.features import ANY_LOGIN
from tests.compatibility.release_order import EARLIER_SUPPORTED
from tests.compatibility.sources import extract_source
from tests.support.fakes.dynamodb import index, table
from tests.support.processes.cluster import running_cluster

pytestmark = pytest.mark.long
TABLE = table(
    "jobs",
    "id:N",
    "phase",
    GlobalSecondaryIndexes=[index("queue", "phase", "id")],
    StreamSpecification={"StreamEnabled": True, "StreamViewType": "KEYS_ONLY"},
)
PENDING = {"phase": {"ComparisonOperator": "EQ", "AttributeValueList": [{"S": "new"}]}}


def aws(node, service="dynamodb"):
    return closing(boto3.client(service, endpoint_url=f"http://{node.dynamodb}", **ANY_LOGIN))


def numbers_in(items):
    return sorted(int(item["id"]["N"]) for item in items)


def pass_jobs(node, first):
    """Add four jobs, finish the earlier ones, and check all reads. Return the changed jobs."""
    added, finished = list(range(first, first + 4)), list(range(max(0, first - 4), first))
    keys = [{"id": {"N": str(number)}} for number in range(first + 4)]
    with aws(node) as client:
        for number in added:
            client.put_item(TableName="jobs", Item=keys[number] | {"phase": {"S": "new"}})
        for number in finished:
            client.delete_item(TableName="jobs", Key=keys[number])
        for page in (
            client.query(TableName="jobs", IndexName="queue", KeyConditions=PENDING, Limit=4),
            client.scan(TableName="jobs", IndexName="queue"),
            client.scan(TableName="jobs"),
        ):
            assert numbers_in(page["Items"]) == added
        items, unprocessed = [], {"jobs": {"Keys": keys}}
        while unprocessed:
            batch = client.batch_get_item(RequestItems=unprocessed)
            items, unprocessed = items + batch["Responses"]["jobs"], batch["UnprocessedKeys"]
        assert numbers_in(items) == added
    return finished + added


def follow_stream(node, iterator, expected):
    """Read the expected records and an empty page, and return the next iterator."""
    keys = []
    with aws(node, "dynamodbstreams") as streams:
        while True:
            page = streams.get_records(ShardIterator=iterator, Limit=5)
            iterator = page["NextShardIterator"]
            keys += [record["dynamodb"]["Keys"] for record in page["Records"]]
            if len(keys) >= len(expected) and not page["Records"]:
                assert numbers_in(keys) == expected
                return iterator


def check_native_range(node, key):
    with kvorum.connect(node.address) as client:
        jobs = client.table("default")
        rows = [(key, f"{number:03}") for number in range(161)]
        jobs.put_many(dict.fromkeys(rows, b"job"))
        jobs.delete_many(rows[:80] + rows[81:])
        for reverse in (False, True) * 2:
            assert [row.sort_key for row in jobs.range(key, reverse=reverse)] == [b"080"]


@pytest.mark.parametrize("release", EARLIER_SUPPORTED, ids=lambda release: release.name)
def test_reads_are_correct_on_every_node_during_a_rolling_upgrade(release, tmp_path):
    extract_source(release, tmp_path)
    old = set("abc")

    def start_release(name, start, *arguments):
        with patch.dict(os.environ, {"PYTHONPATH": str(tmp_path)} if name in old else {}):
            start(*arguments)

    def prepare(cluster):
        for name, node in cluster.processes.items():
            node.start = partial(start_release, name, node.start)

    with running_cluster(3, "lmdb", partitions=8, dynamodb=True, prepare=prepare) as cluster:
        nodes = cluster.processes
        with aws(nodes["a"]) as client, aws(nodes["a"], "dynamodbstreams") as streams:
            arn = client.create_table(**TABLE)["TableDescription"]["LatestStreamArn"]
            (shard,) = streams.describe_stream(StreamArn=arn)["StreamDescription"]["Shards"]
            iterator = streams.get_shard_iterator(
                StreamArn=arn, ShardId=shard["ShardId"], ShardIteratorType="LATEST"
            )["ShardIterator"]
        iterator, first = follow_stream(nodes["a"], iterator, pass_jobs(nodes["a"], 0)), 4
        for name in "abc":
            assert nodes[name].stop() == 0
            old.remove(name)
            cluster.start_again(name)
            for node in nodes.values():
                iterator = follow_stream(node, iterator, pass_jobs(node, first))
                check_native_range(node, f"queue {first}")
                first += 4
