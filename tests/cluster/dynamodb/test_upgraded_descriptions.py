"""Indexes that are added during a rolling upgrade, or during a rollback, have all items."""

import os
from contextlib import closing
from functools import partial
from unittest.mock import patch

import boto3
import pytest

from tests.compatibility.features import ANY_LOGIN
from tests.compatibility.release_order import EARLIER_SUPPORTED
from tests.compatibility.sources import extract_source
from tests.support.fakes.dynamodb import defined, index, table
from tests.support.processes.cluster import running_cluster

pytestmark = pytest.mark.long


def call(node, operation, **request):
    with closing(
        boto3.client("dynamodb", endpoint_url=f"http://{node.dynamodb}", **ANY_LOGIN)
    ) as client:
        return getattr(client, operation)(**{"TableName": "people"} | request)


@pytest.mark.parametrize("release", EARLIER_SUPPORTED, ids=lambda release: release.name)
def test_indexes_are_complete_during_a_rolling_upgrade_and_the_way_back(release, tmp_path):
    extract_source(release, tmp_path)
    old, written, indexes = set("abc"), [], []

    def start_release(name, start, *arguments):
        with patch.dict(os.environ, {"PYTHONPATH": str(tmp_path)} if name in old else {}):
            start(*arguments)

    def prepare(cluster):
        for name, node in cluster.processes.items():
            node.start = partial(start_release, name, node.start)

    def write_through_all():
        for node in [*nodes.values()] * 3:
            written.append(len(written))
            call(node, "put_item", Item={"id": {"N": str(written[-1])}, "city": {"S": "Oslo"}})

    def add_index(node):
        indexes.append(f"index{len(indexes)}")
        updates = [{"Create": index(indexes[-1], "city", "id")}]
        call(
            node,
            "update_table",
            AttributeDefinitions=defined("city id:N"),
            GlobalSecondaryIndexUpdates=updates,
        )
        call(node, "describe_table")

    with running_cluster(3, "lmdb", partitions=8, dynamodb=True, prepare=prepare) as cluster:
        nodes = cluster.processes
        call(nodes["a"], "create_table", **table("people", "id:N"))
        for step, name in enumerate("abccba"):
            assert nodes[name].stop() == 0
            old ^= {name}
            cluster.start_again(name)
            write_through_all()
            if step in (0, 2, 3):  # By the first new node, by the last, and by an old one.
                add_index(nodes[name])
                write_through_all()
            for node in nodes.values():
                for index_name in indexes:
                    items = call(node, "scan", IndexName=index_name)["Items"]
                    assert [int(item["id"]["N"]) for item in items] == written
