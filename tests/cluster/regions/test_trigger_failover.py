"""A failover loses the stored changes, so triggers must stop instead of skipping them."""

import pytest

import kvorum
from kvorum.client.dynamodb import DynamoRequest
from kvorum.client.net.addresses import Address
from kvorum.local.child_processes import free_ports
from kvorum.triggers import run_trigger
from tests.support.fakes.dynamodb import table
from tests.support.processes.cluster import ON_DISK, running_cluster
from tests.support.waiting import wait_until

STREAM = {"StreamEnabled": True, "StreamViewType": "NEW_IMAGE"}


def put(client: kvorum.Client, key: str) -> bool:
    request = {"TableName": "items", "Item": {"id": {"S": key}}}
    return client.runtime.run(DynamoRequest("PutItem", request)).status == 200


def delivered(client: kvorum.Client, name: str, anew: bool = False) -> list[str]:
    keys: list[str] = []
    items = client.table("dynamodb.items")
    run_trigger(items, name, lambda change: keys.append(change.key), until_idle=True, anew=anew)
    return keys


def test_stream_triggers_stop_after_a_failover_until_they_start_over() -> None:
    with running_cluster(1, ON_DISK, partitions=4) as cluster:
        with cluster.connect() as client:
            definition = table("items", "id:S", StreamSpecification=STREAM)
            assert client.runtime.run(DynamoRequest("CreateTable", definition)).status == 200
            assert delivered(client, "without-record") == []
            assert put(client, "handled")
            assert delivered(client, "with-record") == ["handled"]
            assert put(client, "unhandled")
        cluster.add_node("b", Address("127.0.0.1", free_ports(1)[0]), region="us")
        cluster.wait_until_ready(whole=True)
        cluster.kill("a")
        with cluster.connect("b") as client:
            client.recover_topology(regions=["home"])
            wait_until(lambda: put(client, "later"), "the new primary region takes no writes", 60)
            for name in ("without-record", "with-record"):
                with pytest.raises(kvorum.ChangesLost, match="--anew"):
                    delivered(client, name)
                assert delivered(client, name, anew=True) == ["later"]
                assert delivered(client, name) == []
