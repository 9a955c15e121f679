"""The corrections of invalid tables, compared with what the emulator accepts and says."""

import json

import pytest
from botocore.exceptions import ClientError

from kvorum.dynamodb.check.table_mistakes import corrected
from tests.support.fakes.emulator import EmulatorNode

UNITS = {"ProvisionedThroughput": {"ReadCapacityUnits": 1, "WriteCapacityUnits": 1}}
PROVISIONED = {"BillingMode": "PROVISIONED"}


def table(defined="pk", **members):
    return {
        "TableName": "orders",
        "BillingMode": "PAY_PER_REQUEST",
        "KeySchema": [{"AttributeName": "pk", "KeyType": "HASH"}],
        "AttributeDefinitions": [
            {"AttributeName": name, "AttributeType": "S"} for name in defined.split()
        ],
    } | members


def indexed(projection=None, defined="pk day", **members):
    index = {
        "IndexName": "by-day",
        "KeySchema": [{"AttributeName": "day", "KeyType": "HASH"}],
        "Projection": projection or {"ProjectionType": "ALL"},
    }
    return table(defined, GlobalSecondaryIndexes=[index | members])


@pytest.mark.parametrize(
    "definition",
    [
        table(**PROVISIONED),
        table(**UNITS),
        table(GlobalSecondaryIndexes=[]),
        table(LocalSecondaryIndexes=[]),
        table("pk day"),
        indexed(defined="pk day price"),
        indexed(**UNITS),
        indexed() | PROVISIONED | UNITS,
        indexed({"ProjectionType": "INCLUDE"}),
        indexed({"ProjectionType": "ALL", "NonKeyAttributes": ["price"]}),
    ],
)
def test_mistake_has_the_error_of_the_emulator_which_accepts_the_correction(definition):
    db = EmulatorNode().db
    with pytest.raises(ClientError) as refusal:
        db.create_table(**definition)
    body, mistakes = corrected(json.dumps(definition).encode())
    assert mistakes == [{"table": "orders", "error": refusal.value.response["Error"]["Message"]}]
    assert db.create_table(**json.loads(body))["TableDescription"]["TableName"] == "orders"


@pytest.mark.parametrize(
    "document", [indexed(), indexed(defined="pk"), [], {}, table(GlobalSecondaryIndexes=[1])]
)
def test_valid_tables_and_other_mistakes_stay_as_they_are(document):
    body = json.dumps(document).encode()
    assert corrected(body) == (body, [])
