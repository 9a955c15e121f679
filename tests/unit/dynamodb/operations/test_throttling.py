"""A table's rate limit refuses requests with the error that AWS has for its billing mode."""

import json

import pytest
from botocore.exceptions import ClientError

from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.routes import OPERATIONS
from kvorum.dynamodb.operations.runtime import CallbackClient
from kvorum.model.rate_limits import REQUESTS
from kvorum.wire.messages import TableAnswer, TableSet
from tests.support.fakes.dynamodb import DynamoNode, table

KEY = {"id": {"S": "a"}}
PUT = {"TableName": "items", "Item": KEY}
PROVISIONED = {
    "BillingMode": "PROVISIONED",
    "ProvisionedThroughput": {"ReadCapacityUnits": 5, "WriteCapacityUnits": 5},
}
EXCEEDED = "ProvisionedThroughputExceededException"


def limited_node(**options):
    node = DynamoNode()
    node.boto3().create_table(**table("items", "id", **options))
    storage = node.api.state.catalog.cached("items").record.stored_in
    node.one.answer_to(TableSet.of(storage, {}, [(REQUESTS, 1)]), TableAnswer)
    return node


def first_error(call, **request):
    with pytest.raises(ClientError) as caught:
        [call(**request) for _ in range(10)]
    return caught.value.response


@pytest.mark.parametrize(
    ("operation", "request_", "kind"),
    [
        ("put_item", PUT, "Write"),
        ("get_item", {"TableName": "items", "Key": KEY}, "Read"),
        ("execute_statement", {"Statement": "SELECT * FROM items WHERE id = 'a'"}, "Read"),
        ("execute_statement", {"Statement": "DELETE FROM items WHERE id = 'a'"}, "Write"),
        ("batch_get_item", {"RequestItems": {"items": {"Keys": [KEY]}}}, "Read"),
        ("batch_write_item", {"RequestItems": {"items": [{"PutRequest": {"Item": KEY}}]}}, "Write"),
    ],
)
def test_provisioned_table_names_the_reason_and_the_table(operation, request_, kind):
    response = first_error(getattr(limited_node(**PROVISIONED).boto3(), operation), **request_)
    assert response["Error"]["Code"] == EXCEEDED
    assert response["ThrottlingReasons"] == [
        {
            "reason": f"Table{kind}ProvisionedThroughputExceeded",
            "resource": "arn:aws:dynamodb:eu-west-1:000000000000:table/items",
        }
    ]


def test_on_demand_table_fails_with_throttling_exception():
    response = first_error(limited_node().boto3().put_item, **PUT)
    assert response["Error"]["Code"] == "ThrottlingException"
    assert response["throttlingReasons"][0]["reason"] == "TableWriteMaxOnDemandThroughputExceeded"


@pytest.mark.parametrize(
    ("options", "code"), [(PROVISIONED, "ProvisionedThroughputExceeded"), ({}, "ThrottlingError")]
)
def test_transaction_is_canceled_with_the_code_of_the_billing_mode(options, code):
    client = limited_node(**options).boto3()
    response = first_error(client.transact_write_items, TransactItems=[{"Put": PUT}])
    assert [reason["Code"] for reason in response["CancellationReasons"]] == [code]


def test_native_clients_keep_getting_the_error_that_they_know():
    node, responses = limited_node(**PROVISIONED), []
    for _ in range(10):
        client = CallbackClient(lambda _, body: responses.append(json.loads(body)), "", 1)
        ApiCall(node.api.state, OPERATIONS[b"PutItem"], client, json.dumps(PUT).encode()).begin()
        node.run_for(0.002)
    assert responses[-1]["__type"].endswith("#ThrottlingException")
