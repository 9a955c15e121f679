"""The few seconds for which an item stays readable if it is written after its expiry time."""

import json

import pytest

from tests.support.fakes.dynamodb import DynamoNode, table


def exists(name):
    return {
        "TableName": "tokens",
        "Key": {"id": {"S": name}},
        "ConditionExpression": "attribute_exists(id)",
    }


@pytest.mark.parametrize(("names", "status"), [(["old"], 200), (["old", "missing"], 400)])
def test_transaction_that_leaves_an_item_unchanged_does_not_prolong_its_life(names, status):
    node = DynamoNode()
    client = node.boto3()
    client.create_table(**table("tokens", "id"))
    client.update_time_to_live(
        TableName="tokens", TimeToLiveSpecification={"Enabled": True, "AttributeName": "until"}
    )
    until = {"N": str(node.one.env.wall // 1_000_000 - 100)}
    client.put_item(TableName="tokens", Item={"id": {"S": "old"}, "until": until})
    node.pass_time(3_000_000)
    kind = "ConditionCheck" if status == 200 else "Delete"
    request = {"TransactItems": [{kind: exists(name)} for name in names]}
    assert node.call("TransactWriteItems", json.dumps(request).encode()).status == status
    node.pass_time(3_000_000)
    assert client.scan(TableName="tokens")["Items"] == []
