"""A Scan of a small table reads only the partitions that hold items, and misses none of them."""

from contextlib import ExitStack, closing
from typing import Any

import boto3
import pytest

import kvorum
from tests.cluster.dynamodb.test_node_failure import boto3_options
from tests.support.fakes.dynamodb import table
from tests.support.processes.cluster import ON_DISK, running_cluster
from tests.support.waiting import wait_until

PARTITIONS = 128


def scan(client: Any, **options: Any) -> list[str]:
    """Return the keys of all items in the order of the pages."""
    pages = client.get_paginator("scan").paginate(TableName="carts", ConsistentRead=True, **options)
    return [item["id"]["S"] for page in pages for item in page["Items"]]


def test_scan_skips_empty_partitions_and_sees_every_acknowledged_write(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    with (
        running_cluster(engine=ON_DISK, partitions=PARTITIONS, dynamodb=True) as cluster,
        ExitStack() as clients,
    ):

        def connect(name: str) -> Any:
            client = boto3.client("dynamodb", **boto3_options(cluster, name))
            return clients.enter_context(closing(client))

        a, b, c = map(connect, "abc")
        a.create_table(**table("carts", "id"))
        names: list[str] = []

        def put(name: str) -> None:
            a.put_item(TableName="carts", Item={"id": {"S": name}})
            names.append(name)

        for number in range(8):
            put(f"cart {number}")
            assert sorted(scan((b, c)[number % 2])) == names
        in_order = scan(a)
        assert scan(b, Limit=3) == in_order
        segments = [scan(c, Segment=segment, TotalSegments=3, Limit=2) for segment in range(3)]
        assert [name for segment in segments for name in segment] == in_order

        with kvorum.connect(cluster.addresses) as native:

            def reads() -> int:
                return sum(native.status(name).counters["gets_ok"] for name in "abc")

            def is_cheap() -> bool:
                before = reads()
                assert scan(b) == in_order
                return reads() - before < PARTITIONS // 4

            # A node that responds late makes a single Scan read every partition.
            wait_until(is_cheap, "every Scan reads the empty partitions")

        cluster.kill("c")
        put("written without c")
        assert sorted(scan(b)) == names
        cluster.start_again("c")
        assert sorted(scan(connect("c"))) == names
