"""What the three APIs can do on a node that has only its reserve of disk space left."""

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from kvorum.errors import Overloaded
from tests.support.processes.cluster import ON_DISK, running_cluster
from tests.support.processes.http import ask

pytestmark = pytest.mark.long


def test_all_apis_refuse_new_data_but_read_and_delete(monkeypatch, request):
    with running_cluster(1, ON_DISK, admin=True, http=True, dynamodb=True) as cluster:
        node = cluster.processes["a"]
        sdk = boto3.Session("id", "key", region_name="local").resource(
            "dynamodb",
            endpoint_url=f"http://{node.dynamodb}",
            config=Config(retries={"total_max_attempts": 1}),
        )
        request.addfinalizer(sdk.meta.client.close)
        index = {
            "IndexName": "by-owner",
            "KeySchema": [{"AttributeName": "owner", "KeyType": "HASH"}],
            "Projection": {"ProjectionType": "ALL"},
        }
        items = sdk.create_table(
            TableName="items",
            KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
            AttributeDefinitions=[
                {"AttributeName": name, "AttributeType": "S"} for name in ("id", "owner")
            ],
            GlobalSecondaryIndexes=[index],
            BillingMode="PAY_PER_REQUEST",
        )
        items.put_item(Item=(item := {"id": "old", "owner": "x"}))
        path = "/tables/default/keys/old?replace=true"
        assert ask(node.http, path, method="PUT", body=b"v").status < 300
        node.stop()
        monkeypatch.setenv("KVORUM_DISK_RESERVE_BYTES", str(1 << 60))
        cluster.start_again("a")

        with cluster.connect(timeout_seconds=3) as client:
            assert client.table("default")["old"] == b"v"
            with pytest.raises(Overloaded, match="disk full"):
                client.table("default").put("new", b"v")
        refusal = ask(node.http, path, method="PUT", body=b"w")
        assert (refusal.status, b"disk full" in refusal.body) == (503, True)
        assert ask(node.http, path.partition("?")[0], method="DELETE").status < 300
        assert ask(node.admin, "/health/ready").status == 200
        with pytest.raises(ClientError, match=r"ServiceUnavailable.*disk full"):
            items.put_item(Item={"id": "new", "owner": "x"})
        assert items.scan(IndexName="by-owner")["Items"] == [item]
        get = {"Get": {"TableName": "items", "Key": {"id": "old"}}}
        assert sdk.meta.client.transact_get_items(TransactItems=[get])["Responses"] == [
            {"Item": item}
        ]
        items.delete_item(Key={"id": "old"})
        assert items.scan()["Items"] == []
        items.delete()
        assert not list(sdk.tables.all())
