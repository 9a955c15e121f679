"""Creating, describing and deleting vector indexes."""

import pytest

from tests.support.fakes.dynamodb import DynamoNode, defined, index, refused, table
from tests.support.fakes.vectors import INDEX, NAME, VectorTable, vector_index
from tests.support.mentions import assert_mentions

MANY = " ".join(f"f{number}" for number in range(19))


@pytest.fixture(scope="module")
def client():
    return DynamoNode().boto3(checked=False)


@pytest.mark.parametrize(
    ("indexes", "others", "mentioned"),
    [
        ([vector_index(dimensions=4097)], "", "4096"),
        ([vector_index(dimensions=0)], "", "dimensions"),
        ([vector_index(distance="MANHATTAN")], "", "MANHATTAN"),
        ([vector_index(f"index{number}") for number in range(6)], "", "limit of 5"),
        ([vector_index(), vector_index()], "", "Duplicate"),
        ([vector_index(), vector_index("other", dimensions=3)], "", "same dimensions"),
        ([vector_index(key="tenant")], "", "not defined"),
        ([vector_index(key="a b")], "a b", "1 HASH"),
        ([vector_index(filters=MANY)], MANY, "18 INLINE_FILTER"),
        ([vector_index()], "unused", "not used"),
        ([vector_index(filters="vector")], "vector", "'vector'"),
        ([vector_index(VectorAttribute={"AttributeName": "id"})], "", "'id'"),
        ([vector_index(Projection={"ProjectionType": "INCLUDE"})], "", "NonKeyAttributes"),
    ],
)
def test_invalid_definition_is_refused(client, indexes, others, mentioned):
    text = refused(client.create_table, **table(NAME, "id", others, VectorIndexes=indexes))
    assert_mentions(text, "ValidationException", mentioned)


def test_vector_index_needs_on_demand_billing():
    docs = VectorTable(vector_index())
    units = {"ReadCapacityUnits": 1, "WriteCapacityUnits": 1}
    provisioned = {"BillingMode": "PROVISIONED", "ProvisionedThroughput": units}
    docs.client.create_table(**table("other", "id", **provisioned))
    creation = [{"Create": vector_index()}]
    for text in (
        refused(docs.client.update_table, TableName=NAME, **provisioned),
        refused(docs.client.update_table, TableName="other", VectorIndexUpdates=creation),
        refused(
            docs.client.create_table,
            **table("new", "id", VectorIndexes=[vector_index()], **provisioned),
        ),
    ):
        assert_mentions(text, "ValidationException", "PAY_PER_REQUEST")


def test_added_index_gets_the_valid_items_and_can_be_deleted():
    docs, definition = VectorTable(), vector_index(key="tenant", filters="price")
    docs.put("valid", (3, 4), tenant="t")
    docs.put("too short", (1,), tenant="t")
    docs.put("wrong filter", (0, 0), tenant="t", price="low")

    def update(**action):
        types = {"AttributeDefinitions": defined("tenant price:N")} if "Create" in action else {}
        response = docs.client.update_table(TableName=NAME, VectorIndexUpdates=[action], **types)
        return response["TableDescription"]["VectorIndexes"][0]["IndexStatus"]

    assert update(Create=definition) == "CREATING"
    assert docs.search((0, 0), 5, "tenant = :t", t="t") == [("valid", 5)]
    description = docs.describe()
    (described,) = description["VectorIndexes"]
    assert described.items() >= (definition | {"IndexStatus": "ACTIVE"}).items()
    assert described["IndexArn"] == f"{description['TableArn']}/index/{INDEX}"
    assert "Backfilling" not in described
    assert "GlobalSecondaryIndexes" not in description
    assert "already exists" in refused(update, Create=definition)
    assert update(Delete={"IndexName": INDEX}) == "DELETING"
    assert docs.describe()["AttributeDefinitions"] == defined("id")
    assert "ResourceNotFoundException" in refused(update, Delete={"IndexName": INDEX})
    docs.put("now allowed", (1,))


def test_updates_do_not_confuse_the_kinds_of_index():
    docs = VectorTable(vector_index())

    def update(**members):
        docs.client.update_table(
            TableName=NAME, AttributeDefinitions=defined("tag vector"), **members
        )

    creation, deletion = {"Create": index("by_tag", "tag")}, {"Delete": {"IndexName": INDEX}}
    assert "ResourceNotFound" in refused(update, GlobalSecondaryIndexUpdates=[deletion])
    on_vector = {"Create": index("by_vector", "vector")}
    assert "'vector'" in refused(update, GlobalSecondaryIndexUpdates=[on_vector])
    both = {"GlobalSecondaryIndexUpdates": [creation], "VectorIndexUpdates": [deletion]}
    assert "LimitExceeded" in refused(update, **both)
    assert "Exactly one" in refused(update, VectorIndexUpdates=[{}])
    update(GlobalSecondaryIndexUpdates=[creation])
    other_kind = [{"Delete": {"IndexName": "by_tag"}}]
    assert "ResourceNotFound" in refused(update, VectorIndexUpdates=other_kind)
